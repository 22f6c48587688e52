"""Faults in splitbrain's own clients, which pause or abandon a transaction at a named step.

The faults act through ``RunningSystem.admin``, and need a transactional workload. The proof comes
from the clients' counters of how many transactions passed, paused at or were dropped at each step
while the fault was active. Clients run in splitbrain's own process, so these faults work on every
substrate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, ClassVar

import msgspec

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.env.random import Stream
from splitbrain.systems.minitikv.faults.base import MinitikvFault

_COMMON_STEPS = ("before-prewrite", "after-prewrite")
"""The steps that every writing transaction reaches, whatever its commit protocol."""
_OTHER_STEPS = (
    "after-begin",
    "before-lock",
    "after-lock",
    "before-commit-primary",
    "after-commit-primary",
    "before-commit-secondaries",
    "after-commit-secondaries",
    "before-rollback",
)
_SHORT_PAUSE_FRACTION = 0.3
"""The fraction of pauses that are shorter than the lock TTL, so that readers meet live locks."""
_POLLS = 20


class _StartState(msgspec.Struct, frozen=True):
    """The clients' counters at the start of a fault."""

    counts: Mapping[str, Any]
    steps: tuple[str, ...]


class _ClientFault(MinitikvFault):
    """Arms steps at the start, and disarms them and reads the counters at the stop.

    The parameters are ``steps``, ``count`` (the number of transactions to affect) and ``ttls`` (the
    length of a pause, as a multiple of the lock TTL). Transactions that are still paused at the
    stop resume on their own.
    """

    admin_action = "client-arm"
    needs_transactions = True
    needs_named_steps = True
    optional_parameters = ("steps", "count", "ttls")

    _do: ClassVar[str]
    """What a transaction does at an armed step."""
    _counter: ClassVar[str]

    def draw(self, stream: Stream) -> Injection:
        """Draw two steps, one of which every writing transaction reaches."""
        steps = [stream.choice(_COMMON_STEPS), stream.choice(_OTHER_STEPS)]
        return Injection(
            self.name, (), {"steps": steps, "count": stream.randint(1, 5)}, aimed=True
        )

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Arm the steps. The proof is collected at the stop."""
        steps = tuple(map(str, injection.parameters.get("steps", _COMMON_STEPS)))
        start_state = _StartState(await self._admin("client-steps"), steps)
        disarm = partial(self._admin, "client-disarm", id=injection.id)
        self.record(injection, undo=disarm, start_data=start_state)
        parameters = {"count": 1, "ttls": 1.5, **injection.parameters, "steps": list(steps)}
        sizes = {name: parameters[name] for name in ("steps", "count", "ttls")}
        injection.targets = ()
        await self._admin("client-arm", id=injection.id, do=self._do, **sizes)
        return ()

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Disarm the steps, wait for pauses to end, and count the affected transactions."""
        entry = self.entry(injection)
        await self.undo(injection)
        injection.targets = ()
        return [] if entry is None else [await self._proof(injection, entry.start_data)]

    async def _proof(self, injection: Injection, start_state: _StartState) -> Proof:
        counter = self._counter
        ttl_s = float(start_state.counts["ttl_ms"]) / 1000
        limit_s = (
            ttl_s * float(injection.parameters.get("ttls", 0.0)) if counter == "paused" else 0.0
        )
        for _ in range(_POLLS):
            counts = await self._admin("client-steps")
            passed_count, hit_count = (
                _count_since_start(start_state, counts, name) for name in ("passed", counter)
            )
            if hit_count or not passed_count:
                break
            await asyncio.sleep(limit_s / _POLLS)
        step_names = ", ".join(start_state.steps)
        observed_text = f"{hit_count} of {passed_count} transactions {counter} at {step_names}"
        if hit_count and counter == "paused":
            longest_ms, ttl_ms = counts["longest_ms"], counts["ttl_ms"]
            observed_text += (
                f"; the longest pause so far was {longest_ms} ms, and the lock TTL is "
                f"{ttl_ms} ms"
            )
        effective = True if hit_count else False if passed_count else None
        return Proof(target="clients", effective=effective, observed=observed_text)

    async def _admin(self, action: str, **arguments: Any) -> Mapping[str, Any]:
        return await self.run.running.admin(action, arguments)


class ClientPause(_ClientFault):
    """Makes clients pause in the middle of their next few transactions.

    The parameter ``steps`` lists the points at which a transaction pauses, such as
    ``after-prewrite``. Most pauses last longer than the time to live (TTL) of the transaction's
    locks, so other transactions can roll the paused transaction back before it resumes. To confirm
    that the fault took effect, splitbrain counts the paused transactions. After the fault ends, no
    further transactions are paused.

    On other systems, this fault pauses a client of the ``lock`` workload for longer than the lease
    of its lock. See docs/reference/client-faults.md.
    """

    name = "client-pause"
    description = "Pauses clients that hold locks, usually for longer than the lock TTL."
    legend = "clients paused in transactions"

    _do, _counter = "pause", "paused"

    def draw(self, stream: Stream) -> Injection:
        injection = super().draw(stream)
        is_short = stream.random() < _SHORT_PAUSE_FRACTION
        ttls = stream.uniform(0.2, 0.8) if is_short else stream.uniform(1.2, 2.5)
        injection.parameters["ttls"] = round(ttls, 2)
        return injection


class ClientDrop(_ClientFault):
    """Makes clients abandon their next few transactions midway, as if the clients had crashed.

    The parameter ``steps`` lists the points at which a transaction is abandoned, such as
    ``after-prewrite``. An abandoned transaction leaves its locks behind, and its outcome is
    unknown. To confirm that the fault took effect, splitbrain counts the abandoned transactions.
    When the fault ends, clients stop abandoning transactions.
    """

    name = "client-drop"
    description = "Makes clients abandon a transaction midway, leaving its locks behind."
    legend = "clients dropped in transactions"
    wording = FaultWording("client drop", "some clients abandoned their transactions midway")

    _do, _counter = "drop", "dropped"


def _count_since_start(start_state: _StartState, counts: Mapping[str, Any], name: str) -> int:
    before = start_state.counts[name]
    return sum(counts[name].get(step, 0) - before.get(step, 0) for step in start_state.steps)


NEMESES = {fault.name: fault for fault in (ClientPause, ClientDrop)}
