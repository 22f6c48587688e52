"""Faults of our own clients: a transaction pauses, or its client vanishes, at a named step.

client-pause   the next few transactions that reach the step pause there, mostly for longer than the TTL
               of a lock: others roll them back, and then they resume
client-drop    the clients of these transactions vanish: locks stay, and the outcome is unknown

They act through ``RunningSystem.admin``.  The proof is what the clients counted at their steps
while the fault was active: how many transactions passed, how many paused, and how many were
dropped.  The workload must have transactions.  Clients run in splitbrain's own process, so this works
on every substrate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, ClassVar

import msgspec

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.env.random import Stream
from splitbrain.systems.minitikv.faults.base import MinitikvFault

_COMMON_STEPS = ("before-prewrite", "after-prewrite")
"""Steps that every writing transaction reaches, whatever its commit path."""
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
_SHORT_PAUSE_SHARE = 0.3
"""The share of pauses that are shorter than a lock's TTL, so that others read meanwhile."""
_POLLS = 20


class _StartState(msgspec.Struct, frozen=True):
    """The clients' counters when a fault started."""

    counts: Mapping[str, Any]
    steps: tuple[str, ...]


class _ClientFault(MinitikvFault):
    """The start arms steps; the stop disarms them and reads the counters.

    Parameters: steps; count, the number of transactions to hit; ttls, the length of a pause as a
    multiple of a lock's TTL.  Transactions that are paused when the fault stops resume by themselves.
    """

    admin_action = "client-arm"
    needs_transactions = True

    _do: ClassVar[str]
    """What a transaction does at an armed step."""
    _counter: ClassVar[str]

    def draw(self, stream: Stream) -> Injection:
        """Two steps, one of which every writing transaction reaches."""
        steps = [stream.choice(_COMMON_STEPS), stream.choice(_OTHER_STEPS)]
        return Injection(
            self.name, (), {"steps": steps, "count": stream.randint(1, 5)}, aimed=True
        )

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Arm the steps; the proof comes with the stop."""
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
        words = f"{hit_count} of {passed_count} transactions {counter} at {step_names}"
        if hit_count and counter == "paused":
            longest_ms, ttl_ms = counts["longest_ms"], counts["ttl_ms"]
            words += (
                f"; the longest pause yet took {longest_ms} ms, and a lock lives {ttl_ms} ms"
            )
        effective = True if hit_count else False if passed_count else None
        return Proof(target="clients", effective=effective, observed=words)

    async def _admin(self, action: str, **arguments: Any) -> Mapping[str, Any]:
        return await self.world.running.admin(action, arguments)


class ClientPause(_ClientFault):
    name = "client-pause"
    description = "clients pause within a transaction, mostly for longer than the TTL of a lock"
    legend = "clients paused in transactions"

    _do, _counter = "pause", "paused"

    def draw(self, stream: Stream) -> Injection:
        injection = super().draw(stream)
        is_short = stream.random() < _SHORT_PAUSE_SHARE
        ttls = stream.uniform(0.2, 0.8) if is_short else stream.uniform(1.2, 2.5)
        injection.parameters["ttls"] = round(ttls, 2)
        return injection


class ClientDrop(_ClientFault):
    name = "client-drop"
    description = "clients vanish within a transaction, and their locks stay"
    legend = "clients dropped in transactions"

    _do, _counter = "drop", "dropped"


def _count_since_start(start_state: _StartState, counts: Mapping[str, Any], name: str) -> int:
    before = start_state.counts[name]
    return sum(counts[name].get(step, 0) - before.get(step, 0) for step in start_state.steps)


NEMESES = {fault.name: fault for fault in (ClientPause, ClientDrop)}
