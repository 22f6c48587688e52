"""A node gets little CPU time, as with a noisy neighbour or a quota that is too low.

The proof is how long the kernel throttled the node while the fault was active.  A node that
needed less than its quota was not throttled, and no proof is required of it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

import msgspec

from splitbrain.checkers.bands import IDLENESS
from splitbrain.contracts.fault import Fault, Injection, Proof
from splitbrain.contracts.testbed import Observation
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import FaultInjector, gather_in_order
from splitbrain.nemesis.ledger import HOLDS, Entry

_PROOF_MIN_NS = 20_000_000
_PERIOD_NS = 100_000_000
"""The kernel grants quotas by the period, so one more may fit in at the end."""
_ROLES = ("leader", "leader", "one", "minority", "majority")


class _StartState(msgspec.Struct, frozen=True, kw_only=True):
    """The state when a limit was set."""

    time_ns: int
    cores: float
    observations: Mapping[str, Observation]


class CpuLimit(FaultInjector):
    name = "cpu"
    description = "a node gets little CPU time"
    legend = "node short of CPU time"
    kind = Fault.CPU

    def draw(self, stream: Stream) -> Injection:
        """A role, and 0.02 to 0.05 cores: less than an idle cluster needs."""
        role, cores = stream.choice(_ROLES), round(stream.uniform(0.02, 0.05), 3)
        return Injection(self.name, targets=(role,), parameters={"cores": cores})

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Limit the targets; the proof comes with the stop."""
        names = await self.resolve_targets(injection)
        cores = float(injection.parameters["cores"])
        entry = self.record(injection, nodes=names, undo=partial(self._limit, names, None))
        await self._limit(names, cores)
        # Observed once the limit holds: what a node used before does not count.
        time_ns = self.world.testbed.time_ns()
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
        band_ns = self.world.testbed.time_ns() - entry.start_data.time_ns
        quota_ns = entry.start_data.cores * (band_ns + _PERIOD_NS)
        await self.undo(injection)
        return [
            self._proof(name, entry, observations[name], quota_ns) for name in injection.targets
        ]

    async def _limit(self, names: tuple[str, ...], cores: float | None) -> None:
        await gather_in_order([self.world.testbed.node(n).throttle(cores) for n in names])

    async def _observe(self, names: tuple[str, ...]) -> Mapping[str, Observation]:
        """The CPU time that each node has used, and how long it was throttled."""
        observations = await gather_in_order(
            [self.world.testbed.node(n).observe() for n in names]
        )
        return dict(zip(names, observations, strict=True))

    def _proof(self, name: str, entry: Entry, after: Observation, quota_ns: float) -> Proof:
        before = entry.start_data.observations[name]
        other_fault = self.ledger.disturbance((name,), HOLDS, since_event=entry.start_event)
        if before.started != after.started:
            return Proof(
                target=name, masked=other_fault, observed="not the same process any more"
            )
        if before.throttled_ns is None or after.throttled_ns is None:
            return self.proof(name, None, "the kernel tells nothing")
        throttled_ns = after.throttled_ns - before.throttled_ns
        words = f"held back for {throttled_ns / 1e9:.2f} s"
        if throttled_ns >= _PROOF_MIN_NS:
            return Proof(target=name, effective=True, observed=words)
        if other_fault is None and _used_less_than_quota(before, after, quota_ns):
            other_fault = IDLENESS
        if other_fault is not None:
            return Proof(target=name, masked=other_fault, observed=words)
        return Proof(target=name, effective=False, observed=words)


def _used_less_than_quota(before: Observation, after: Observation, quota_ns: float) -> bool:
    if before.used_ns is None or after.used_ns is None:
        return False
    return after.used_ns - before.used_ns < quota_ns


NEMESES = {"cpu": CpuLimit}
