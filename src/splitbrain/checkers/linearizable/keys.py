"""Divide the budget of a linearizability check among the keys.

In the first round, every key gets a limited number of steps, starting with the shortest keys.  This
keeps one hard key from using up the time of many easy ones.  The hard keys are then searched for
contradictions among two or three calls (``contradiction``), and share the remaining time
(``try_in_rounds``).

The first key that is not linearizable settles the verdict.  The first round still continues, in
order to report all keys with an obvious violation, and the hard keys get another HARD_SECONDS.

The constants are CPU times, so that the load of the machine affects only whether the check finishes
within the user's limit.  The calls of a key stay in memory only while it is undecided.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import Budget, BudgetExhausted, try_in_rounds
from splitbrain.checkers.linearizable.classify import contradiction
from splitbrain.checkers.linearizable.engines import SEARCHES, decide, try_distinct
from splitbrain.checkers.linearizable.final_states import final_states
from splitbrain.checkers.linearizable.model import (
    Model,
)
from splitbrain.checkers.linearizable.observing import observes_state
from splitbrain.checkers.linearizable.prepare import Calls, Outcome, calls_of
from splitbrain.checkers.linearizable.version_order import (
    ascends,
    check_growth,
    has_version,
    version_anomaly,
    versions_of,
)
from splitbrain.checkers.result_text import show
from splitbrain.checkers.verdict import (
    INVALID,
    UNKNOWN,
    VALID,
    Anomaly,
)
from splitbrain.errors import RequestError
from splitbrain.history.history import History

STEPS_FIRST: Final = 20_000
FIRST_SHARE: Final = 1 / 64
"""The fraction of the remaining time that a key may use in the first round, if there are few keys."""
FIRST_SECONDS: Final = 1.0
"""The time limit for a key in the first round.  It is needed because the cost of a step varies."""
HARD_SECONDS: Final = 1.0
"""The total time for all hard keys once another key is known to be invalid."""
EASY_KEY_SECONDS: Final = 0.02
"""The time for each further key after ``HARD_SECONDS`` is used up.  An easy key needs less."""
ALONE_SECONDS = 0.3
"""After searches have taken this long, the remaining keys are divided among several processes."""
SUSPENDED_MAX: Final = 16
"""The number of undecided searches that stay in memory to be resumed. The others restart."""
KEYS_LISTED: Final = 1_000


class HistoryKeys:
    """The keys of a history, and what is known about each.

    Attributes:
        parts: the history of each key.
        outcomes: the latest outcome of each key.  Its ``needed`` holds event indexes.
        broken: for each invalid key, the event that shows the violation.
        misordered: for each otherwise valid key whose versions contradict its operations, the
            anomaly.
        operations: the number of operations on all keys that were attempted.
        stopped_by: the limit that interrupted the check, or None.  Keys that were decided stay decided.
        keep_orders: whether outcomes keep their ``order``.
        keep_states: whether the ``states`` of a valid register are some of its final states.
        order_field: the field that holds versions.  See ``version_order``.
        order_unchecked: the number of keys whose version order was not decided.
        versions_used: the number of calls whose version was checked.
        versions_skipped: the number of calls whose version was ignored.
        is_observed: whether some call is known to depend on the state.
        unobserved: the keys without such a call, if they are counted.
    """

    def __init__(self, model: Model, engine: str, key_seconds: float) -> None:
        self.model = model
        self.engine = engine
        self.key_seconds = key_seconds
        self.parts: Mapping[Any, History] = {}
        self.outcomes: dict[Any, Outcome] = {}
        self.broken: dict[Any, int] = {}
        self.misordered: dict[Any, Anomaly] = {}
        self.order_field: str | None = None
        self.unobserved: set[Any] | None = None
        self.operations = self.order_unchecked = self.versions_used = self.versions_skipped = 0
        self.stopped_by: str | None = None
        self.keep_orders = self.keep_states = self.is_observed = False
        self._calls: dict[Any, Calls] = {}
        self._hard_s = HARD_SECONDS
        self._search_s = 0.0
        self._may_fork = True
        self._suspended: dict[Any, Callable[[Budget, int | None], Outcome]] = {}
        self._send: Callable[[Any], None] | None = None
        """In a forked process, passes each outcome to the parent."""

    def decide(self, budget: Budget) -> None:
        """Attempt every key once, then retry the undecided ones until the budget runs out."""
        short_first = sorted(self.parts, key=lambda key: len(self.parts[key]))
        if self.order_field is not None:
            short_first = [
                key
                for key in short_first
                if not self._decide_by_versions(key, self.order_field, budget)
            ]
        self._decide_all(short_first, budget)

    def _decide_all(self, keys: list[Any], budget: Budget) -> None:
        for number, key in enumerate(keys):
            if self._search_s > ALONE_SECONDS and self._may_fork:
                self._decide_in_parallel([*keys[number:], *self._calls], budget)
            if resource := budget.why():
                if self.undecided():
                    self.stopped_by = resource
                return
            if key not in self.outcomes:
                share = max(FIRST_SHARE, 0.5 / (len(keys) - number))
                first_s = min(FIRST_SECONDS, share * (budget.seconds - budget.used_cpu_s()))
                self._attempt(key, budget.effort(first_s), STEPS_FIRST)
        if self.engine == "auto":
            for key in list(self._calls):
                outcome = contradiction(self._calls[key], self.model)
                if outcome is not None:
                    self._record(key, self._calls[key], outcome)
        if self._may_fork:
            self._decide_in_parallel(list(self._calls), budget)
        try_in_rounds(list(self._calls), budget, self._attempt)

    def _decide_in_parallel(self, keys: list[Any], budget: Budget) -> None:
        """Divide the keys among processes. This one continues alone after a violation."""
        self._may_fork = False
        if self.broken or len(keys) < 2 or budget.processes is None:
            return
        from splitbrain.env.forks import messages

        def work(share: list[Any], send: Callable[[Any], None]) -> None:
            self._send = send
            self._calls = {key: self._calls[key] for key in share if key in self._calls}
            self._decide_all(share, budget.part(math.inf))  # the CPU clock has restarted

        count = min(budget.processes(), len(keys))
        if count < 2:
            return
        works = [partial(work, keys[first::count]) for first in range(count)]
        with closing(messages(works, budget.remaining_s)) as outcomes:
            for key, outcome in outcomes:
                self._record(key, self.calls(key), outcome)
                if self.broken:
                    break

    def _decide_by_versions(self, key: Any, field: str, budget: Budget) -> bool:
        """Return whether the key is linearizable in the order of its versions."""
        calls = self.calls(key)
        versions = versions_of(calls, self.model, field)
        versioned = {
            call.begin for call in calls if not call.crashed and has_version(call.last, field)
        }
        self.versions_used += len(versions)
        self.versions_skipped += len(versioned - {calls[number].begin for number in versions})
        if not versions:
            return False
        part = budget.part(budget.remaining_s() / 4)
        # The search is slow on long queues, and the order from the queue engine often fits.
        outcome = None
        if self.engine == "auto":
            outcome = try_distinct(calls, self.model, part, STEPS_FIRST)
        if outcome is not None and outcome.verdict == INVALID:
            return False
        if (
            outcome is None
            or outcome.order is None
            or not ascends(outcome.order, versions, calls, self.model)
        ):
            outcome = check_growth(calls, self.model, versions, part)
        if outcome.verdict == UNKNOWN:
            self.order_unchecked += 1
        if outcome.verdict == INVALID:
            self.misordered[key] = version_anomaly(
                key, calls, self.model, versions, outcome.blamed, field
            )
        if outcome.verdict != VALID or self.engine not in ("auto", "wgl"):
            return False  # an explicitly requested engine must also decide the key
        self._record(key, calls, outcome)
        return True

    def _attempt(self, key: Any, budget: Budget, steps_max: int | None = None) -> bool:
        """Try to decide a key, and return whether it needs no further attempt."""
        if self.broken:
            if self._hard_s <= 0 and steps_max is None:
                return True
            budget = budget.effort(max(EASY_KEY_SECONDS, self._hard_s))
        budget = budget.part(self.key_seconds)
        try:
            calls = self._calls[key] = self.calls(key)
            outcome = self._search(key, calls, budget, steps_max)
        except RequestError as error:
            if not self.broken:
                raise
            self.outcomes[key] = Outcome(verdict=UNKNOWN, engine=self.engine, why=str(error))
            self._calls.pop(key, None)
            return True
        if self.broken and outcome.verdict == UNKNOWN:
            self._hard_s -= budget.used_cpu_s()
        self._record(key, calls, outcome)
        return outcome.verdict != UNKNOWN or outcome.why == "memory"

    def _search(self, key: Any, calls: Calls, budget: Budget, steps_max: int | None) -> Outcome:
        start = partial(decide, calls, self.model, self.engine)
        resume_or_start = self._suspended.pop(key, start)
        outcome = resume_or_start(budget, steps_max)
        if outcome.why == "memory" and self._suspended:
            self._suspended.clear()
            outcome = start(budget, steps_max)
        # For other families, ``distinct`` must get another attempt first.
        may_resume = self.engine != "auto" or self.model.family in (None, "register")
        if outcome.resume and may_resume and len(self._suspended) < SUSPENDED_MAX:
            self._suspended[key] = outcome.resume
        if outcome.engine in SEARCHES and outcome.explored > len(calls):
            self._search_s += budget.used_cpu_s()
        return msgspec.structs.replace(outcome, resume=None)

    def _record(self, key: Any, calls: Calls, outcome: Outcome) -> None:
        """Record the outcome of a key, and release its calls unless it is undecided."""
        if self._send is not None:
            self._send((key, outcome))
        if key not in self.outcomes:
            self.operations += _operation_count(calls)
        self._calls[key] = calls
        has_states = self.keep_states and outcome.verdict == VALID and not self.order_field
        self.outcomes[key] = msgspec.structs.replace(
            outcome,
            order=outcome.order if self.keep_orders else None,
            states=final_states(calls, self.model, outcome) if has_states else (),
            needed=tuple(
                dict.fromkeys(calls[number].invoke.index for number in outcome.needed)
            ),
        )
        if outcome.verdict == VALID and (self.unobserved is not None or not self.is_observed):
            if observes_state(calls, self.model):
                self.is_observed = True
            elif self.unobserved is not None:
                self.unobserved.add(key)
        if outcome.verdict != UNKNOWN:
            del self._calls[key]
            self._suspended.pop(key, None)
        if outcome.verdict == INVALID:
            self.misordered.pop(key, None)
            failed = outcome.blamed if outcome.failed_at is None else (outcome.failed_at,)
            self.broken[key] = max(
                (calls[number].last.index for number in failed), default=calls[-1].last.index
            )

    def endings(self) -> dict[Any, tuple[str, tuple[Any, ...]]]:
        """See ``LinearizableResult.endings``."""
        if not self.keep_states or self.order_unchecked:
            return {}
        return {
            key: (INVALID if key in self.misordered else outcome.verdict, outcome.states)
            for key, outcome in self.outcomes.items()
        }

    def calls(self, key: Any) -> Calls:
        """Return the calls of a key, recomputing them if they were released."""
        calls = self._calls.get(key)
        return calls_of(self.parts[key], self.model) if calls is None else calls

    def witnesses(self, budget: Budget) -> list[dict[str, Any]]:
        """Return an order for each key of a valid history, unless it takes too long to find."""
        from splitbrain.checkers.linearizable.witness import witness  # rarely needed

        witnesses = []
        with suppress(BudgetExhausted):
            for number, key in enumerate(self.parts):
                part = budget.part(budget.remaining_s() / (len(self.parts) - number))
                order = self.outcomes[key].order
                witnesses.append(witness(self.calls(key), self.model, order, part))
        return [shown for shown in witnesses if shown is not None]

    def undecided(self) -> list[tuple[str, str]]:
        """Return the name of each undecided key, with the reason why its search ended."""
        keys = []
        for key in self.parts:
            outcome = self.outcomes.get(key)
            if outcome is None:
                keys.append((show(key), "not attempted"))
            elif outcome.verdict == UNKNOWN:
                keys.append((show(key), outcome.why or "time"))
        return keys

    def engines(self) -> str | None:
        """Return the engines that were used, or only those that found violations if there are any."""
        keys = self.broken or self.outcomes
        return "+".join(sorted({self.outcomes[key].engine for key in keys})) or None

    def stats(self) -> dict[str, Any]:
        """Return the statistics that are reported with every verdict."""
        outcomes = self.outcomes.values()
        decided_keys = [(key, self.outcomes[key]) for key in self.parts if key in self.outcomes]
        return {
            "keys": len(self.parts),
            "keys_decided": sum(outcome.verdict != UNKNOWN for outcome in outcomes),
            "engines": dict(sorted(Counter(outcome.engine for outcome in outcomes).items())),
            "explored": sum(outcome.explored for outcome in outcomes),
            "by_key": {
                show(key): {
                    "engine": outcome.engine,
                    "verdict": outcome.verdict,
                    "explored": outcome.explored,
                    "crashed_needed": len(outcome.needed),
                }
                for key, outcome in decided_keys[:KEYS_LISTED]
            },
        }


def _operation_count(calls: Calls) -> int:
    """Count operations.  A drain is one operation, but consists of several calls."""
    return len({call.begin for call in calls})
