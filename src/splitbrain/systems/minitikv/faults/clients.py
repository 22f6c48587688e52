"""Faults of our own clients: a transaction pauses, or its client vanishes, at a named step.

client-pause   the next few transactions that reach the step pause there, mostly for longer than the TTL
               of a lock: others roll them back, and then they resume
client-drop    the clients of these transactions vanish: locks stay, and the outcome is unknown

They act through ``RunningSystem.admin``.  The proof is what the clients counted at their steps
while the fault was in force: how many transactions passed, how many paused, and how many were
dropped.  The workload must have transactions.  Clients run in splitbrain's own process, so this works
on every substrate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any

import msgspec

from splitbrain.contracts.fault import Proof
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import Act, Draft, Outcome
from splitbrain.nemesis.bundled import BundledFamily, Description
from splitbrain.nemesis.needs import Needs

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


class ClientFamily(BundledFamily):
    """start-client-pause and -drop arm steps; their stops disarm them and read the counters.

    Parameters: steps; count, the number of transactions to hit; ttls, the length of a pause as a
    multiple of a lock's TTL.  Transactions that are paused when the fault stops resume by themselves.
    """

    described = (
        Description(
            "client-pause",
            "clients pause within a transaction, mostly for longer than the TTL of a lock",
            "clients paused in transactions",
            in_sample=2,
            needs=Needs(action="client-arm", transactions=True),
        ),
        Description(
            "client-drop",
            "clients vanish within a transaction, and their locks stay",
            "clients dropped in transactions",
            in_sample=3,
            needs=Needs(action="client-arm", transactions=True),
        ),
    )

    def draft(self, name: str, stream: Stream) -> Draft:
        """Two steps, one of which every writing transaction reaches."""
        parameters: dict[str, Any] = {
            "steps": [stream.choice(_COMMON_STEPS), stream.choice(_OTHER_STEPS)],
            "count": stream.randint(1, 5),
        }
        if name == "client-pause":
            is_short = stream.random() < _SHORT_PAUSE_SHARE
            ttls = stream.uniform(0.2, 0.8) if is_short else stream.uniform(1.2, 2.5)
            parameters["ttls"] = round(ttls, 2)
        return Draft(fault=name, parameters=parameters, aimed=True)

    async def start(self, act: Act) -> Outcome:
        """Arm the steps; the proof comes with the stop."""
        steps = tuple(map(str, act.parameters.get("steps", _COMMON_STEPS)))
        start_state = _StartState(await self._admin("client-steps"), steps)
        self._record_start(
            act, undo=partial(self._admin, "client-disarm", id=act.id), start_data=start_state
        )
        parameters = {"count": 1, "ttls": 1.5, **act.parameters, "steps": list(steps)}
        sizes = {name: parameters[name] for name in ("steps", "count", "ttls")}
        do = act.fault.removeprefix("client-")
        await self._admin("client-arm", id=act.id, do=do, **sizes)
        return (), act.parameters, ()

    async def stop(self, act: Act) -> Outcome:
        """Disarm the steps, wait for pauses to end, and count the affected transactions."""
        entry = self._entry(act)
        await self._ledger.end(act.fault, act.id)
        proofs = () if entry is None else (await self._proof(act, entry.start_data),)
        return (), act.parameters, proofs

    async def _proof(self, act: Act, start_state: _StartState) -> Proof:
        counter = "paused" if act.fault == "client-pause" else "dropped"
        ttl_s = float(start_state.counts["ttl_ms"]) / 1000
        limit_s = ttl_s * float(act.parameters.get("ttls", 0.0)) if counter == "paused" else 0.0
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
        return await self._world.running.admin(action, arguments)


def _count_since_start(start_state: _StartState, counts: Mapping[str, Any], name: str) -> int:
    before = start_state.counts[name]
    return sum(counts[name].get(step, 0) - before.get(step, 0) for step in start_state.steps)
