"""CPU throttling, as caused by a noisy neighbor or by a quota that is too low."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

import msgspec

from splitbrain.checkers.bands import IDLENESS
from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.testbed import Observation
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import FaultInjector, gather_in_order
from splitbrain.nemesis.ledger import HOLDS, Entry

_PROOF_MIN_NS = 20_000_000
_PERIOD_NS = 100_000_000
"""The kernel grants quota per period, so a node can get one extra period's worth at the end."""
_ROLES = ("leader", "leader", "one", "minority", "majority")


class _StartState(msgspec.Struct, frozen=True, kw_only=True):
    """The state at the time the limit was set."""

    time_ns: int
    cores: float
    observations: Mapping[str, Observation]


class CpuLimit(FaultInjector):
    """Limits the CPU use of each target node to the number of cores given by ``cores``.

    To confirm that the fault took effect, splitbrain checks how long the kernel throttled the node.
    A node that used less CPU than the limit is not expected to be throttled. When the fault ends,
    the limit is removed.
    """

    name = "cpu"
    description = "Throttles some nodes to a small fraction of one CPU core."
    legend = "node CPU throttled"
    wording = FaultWording("CPU shortage", "{nodes} {was} starved of CPU time")
    kind = Fault.CPU
    required_parameters = ("cores",)
    optional_parameters = ()

    def draw(self, stream: Stream) -> Injection:
        """Draw a role and a limit of 0.02 to 0.05 cores, which is less than an idle node needs."""
        role, cores = stream.choice(_ROLES), round(stream.uniform(0.02, 0.05), 3)
        return Injection(self.name, targets=(role,), parameters={"cores": cores})

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Throttle the targets. The proof is collected at the stop."""
        names = await self.resolve_targets(injection)
        cores = float(injection.parameters["cores"])
        entry = self.record(injection, nodes=names, undo=partial(self._limit, names, None))
        await self._limit(names, cores)
        # Observe after the limit is in place, so that earlier CPU usage does not count.
        time_ns = self.run.testbed.time_ns()
        entry.start_data = _StartState(
            time_ns=time_ns, cores=cores, observations=await self._observe(names)
        )
        return ()

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Remove the limit, and read how long each target was throttled."""
        entry = self.entry(injection)
        if entry is None:
            return await super().stop(injection)
        observations = await self._observe(injection.targets)
        duration_ns = self.run.testbed.time_ns() - entry.start_data.time_ns
        quota_ns = entry.start_data.cores * (duration_ns + _PERIOD_NS)
        await self.undo(injection)
        return [
            self._proof(name, entry, observations[name], quota_ns) for name in injection.targets
        ]

    async def _limit(self, names: tuple[str, ...], cores: float | None) -> None:
        await gather_in_order([self.run.testbed.node(n).throttle(cores) for n in names])

    async def _observe(self, names: tuple[str, ...]) -> Mapping[str, Observation]:
        """Read each node's CPU usage and throttled time."""
        observations = await gather_in_order(
            [self.run.testbed.node(n).observe() for n in names]
        )
        return dict(zip(names, observations, strict=True))

    def _proof(self, name: str, entry: Entry, after: Observation, quota_ns: float) -> Proof:
        before = entry.start_data.observations[name]
        other_fault = self.ledger.disturbance((name,), HOLDS, since_event=entry.start_event)
        if before.started != after.started:
            return Proof(
                target=name,
                masked=other_fault,
                observed="the node's process exited or restarted",
            )
        if before.throttled_ns is None or after.throttled_ns is None:
            return self.proof(
                name,
                None,
                "the fault cannot be confirmed, because the kernel does not report CPU "
                "throttling statistics",
            )
        throttled_ns = after.throttled_ns - before.throttled_ns
        observed_text = f"throttled for {throttled_ns / 1e9:.2f} s"
        if throttled_ns >= _PROOF_MIN_NS:
            return Proof(target=name, effective=True, observed=observed_text)
        if other_fault is None and _used_less_than_quota(before, after, quota_ns):
            other_fault = IDLENESS
        if other_fault is not None:
            return Proof(target=name, masked=other_fault, observed=observed_text)
        return Proof(target=name, effective=False, observed=observed_text)


def _used_less_than_quota(before: Observation, after: Observation, quota_ns: float) -> bool:
    if before.used_ns is None or after.used_ns is None:
        return False
    return after.used_ns - before.used_ns < quota_ns


NEMESES = {"cpu": CpuLimit}
