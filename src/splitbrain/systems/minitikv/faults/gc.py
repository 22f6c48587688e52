"""Garbage collection: one round at once, with a short minimum age.

The minimum age that a random fault uses is so short that running transactions are affected: their
later reads and locks are refused because the versions are already collected.  The parameter ``life_s``
is the minimum age of the versions to collect; by default it is longer than any transaction may take.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.env.random import Stream
from splitbrain.errors import Definite
from splitbrain.systems.minitikv.faults.base import AdminActionFault

Reports = Mapping[str, Mapping[str, Any]]
"""The garbage collector's status on each store that has regions."""

_TRIES = 5
"""Attempts, two election timeouts apart: at first no version may be old enough."""


class GarbageCollection(AdminActionFault):
    """Proven by how many versions each store reports as removed.

    A store that advanced its safe point without finding garbage proves nothing either way.
    """

    name = "gc"
    description = "versions older than a few seconds are collected at once"
    legend = "garbage collected"
    admin_action = "gc"
    needs_transactions = True
    slowness = 2

    def draw(self, stream: Stream) -> Injection:
        """All stores; the minimum age is drawn when the fault starts."""
        return Injection(self.name, ("all",), {"running": True}, aimed=True)

    async def _carry_out(self, injection: Injection, stream: Stream) -> Sequence[Proof]:
        """Run a round, and wait until every store has removed something."""
        world = self.world
        before = await self._reports()
        parameters = injection.parameters
        if parameters.pop("running", False):
            # From 0.01 election timeouts, shorter than an ordinary commit, to 1.
            exponent = world.random.stream("gc", injection.id).uniform(-2.0, 0.0)
            parameters["life_s"] = round(world.election_s * 10.0**exponent, 4)
        request = {name: parameters[name] for name in ("life_s",) if name in parameters}

        async def run_gc() -> None:
            with suppress(Definite):  # the next attempt may succeed; only the effect counts
                await world.running.admin("gc", request)

        async def observe() -> str | None:
            now = await self._reports()
            collecting_stores = [name for name in now if _removed_count(before, now, name) > 0]
            return "collected" if now and collecting_stores == [*now] else None

        await self._repeat_until(run_gc, observe, rounds=_TRIES)
        now = await self._reports()
        injection.targets = world.client_nodes
        return [self._store_proof(name, before, now) for name in world.client_nodes]

    async def _reports(self) -> Reports:
        statuses = await self.ask_all("status")
        return {
            name: status["gc"] for name, status in statuses.items() if status.get("regions")
        }

    def _store_proof(self, name: str, before: Reports, now: Reports) -> Proof:
        if name not in now:
            return self._proof(name, None, f"{name} holds nothing, or does not answer")
        count = _removed_count(before, now, name)
        safe_point = now[name]["safe_point"]
        old_safe_point = before.get(name, {}).get("safe_point", 0)
        words = f"{name} removed {count} versions up to {safe_point}"
        return self._proof(
            name, True if count else None if safe_point > old_safe_point else False, words
        )


def _removed_count(before: Reports, now: Reports, name: str) -> int:
    """How many versions a store has removed since ``before``; a restarted store counts from 0."""
    count = int(now[name]["collected"])
    old_count = int(before.get(name, {}).get("collected", 0))
    return count - old_count if count >= old_count else count


NEMESES = {"gc": GarbageCollection}
