"""The garbage collection fault."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.env.random import Stream
from splitbrain.errors import Definite
from splitbrain.systems.minitikv.faults.base import AdminActionFault

Reports = Mapping[str, Mapping[str, Any]]
"""The garbage collector's status on each store that has regions."""

_ATTEMPTS = 5
"""The number of attempts, two election timeouts apart. At first, no version may be old enough."""


class GarbageCollection(AdminActionFault):
    """Immediately runs one round of garbage collection, which removes old versions of keys.

    The parameter ``life_s`` is the minimum age, in seconds, of the versions to remove. Its default
    exceeds the maximum duration of a transaction, so no transaction is affected. When the fault is
    injected at random, ``life_s`` is set so low that versions are removed while running
    transactions still need them. Any further reads or lock requests from those transactions are
    rejected.

    To confirm that the fault took effect, splitbrain checks that each store reports having removed
    some versions. If a store ran the collection but found nothing to remove, the result for that
    store is inconclusive.
    """

    name = "gc"
    description = (
        "Garbage-collects old versions of keys immediately, even if running transactions "
        "still need them."
    )
    legend = "garbage collected"
    wording = FaultWording("garbage collection", "old versions of keys were garbage-collected")
    admin_action = "gc"
    needs_transactions = True
    slowness = 2
    optional_parameters = ("life_s",)
    recorded_parameters = ("running",)

    def draw(self, stream: Stream) -> Injection:
        """Target all stores. The minimum age is drawn when the fault starts."""
        return Injection(self.name, ("all",), {"running": True}, aimed=True)

    async def _execute(self, injection: Injection, stream: Stream) -> Sequence[Proof]:
        """Run a round, and wait until every store has removed something."""
        run = self.run
        before = await self._reports()
        parameters = injection.parameters
        if parameters.pop("running", False):
            # Between 0.01 election timeouts (shorter than a normal commit) and 1 election timeout.
            exponent = run.random.stream("gc", injection.id).uniform(-2.0, 0.0)
            parameters["life_s"] = round(run.election_s * 10.0**exponent, 4)
        request = {name: parameters[name] for name in ("life_s",) if name in parameters}

        async def run_gc() -> None:
            with suppress(Definite):  # the next attempt may succeed; only the effect counts
                await run.running.admin("gc", request)

        async def observe() -> str | None:
            now = await self._reports()
            collecting_stores = [name for name in now if _removed_count(before, now, name) > 0]
            return "collected" if now and collecting_stores == [*now] else None

        await self._repeat_until(run_gc, observe, rounds=_ATTEMPTS)
        now = await self._reports()
        injection.targets = run.client_nodes
        return [self._store_proof(name, before, now) for name in run.client_nodes]

    async def _reports(self) -> Reports:
        statuses = await self.ask_all("status")
        return {
            name: status["gc"] for name, status in statuses.items() if status.get("regions")
        }

    def _store_proof(self, name: str, before: Reports, now: Reports) -> Proof:
        if name not in now:
            return self._proof(name, None, f"{name} has no regions or did not respond")
        count = _removed_count(before, now, name)
        safe_point = now[name]["safe_point"]
        old_safe_point = before.get(name, {}).get("safe_point", 0)
        observed_text = f"{name} removed {count} versions up to safe point {safe_point}"
        return self._proof(
            name,
            True if count else None if safe_point > old_safe_point else False,
            observed_text,
        )


def _removed_count(before: Reports, now: Reports, name: str) -> int:
    """Count the versions that a store has removed since ``before``, allowing for a restart."""
    count = int(now[name]["collected"])
    old_count = int(before.get(name, {}).get("collected", 0))
    return count - old_count if count >= old_count else count


NEMESES = {"gc": GarbageCollection}
