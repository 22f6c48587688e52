"""The linearizability checker, which decides each key separately with the fastest engine.

A history is linearizable if and only if the history of each object is (locality, Herlihy & Wing
1990), and each key is an object.  For each key, ``auto`` uses the first engine that applies:

1. ``zones`` for a register, if each value that is read was written once: O(n log n);
2. ``distinct`` for a queue, stack, set or lock, if few elements were inserted twice;
3. ``jit`` for the register family, after a short attempt by ``depth_first``;
4. ``wgl`` for any other model.

In the first round, every key gets a limited number of steps, starting with the shortest keys.  This
keeps one hard key from using up the time of many easy ones.  The hard keys are then searched for
contradictions among two or three calls (``contradiction``), and share the remaining time
(``try_in_rounds``).

The first key that is not linearizable settles the verdict.  The first round still continues, in
order to report all keys with an obvious violation, and the hard keys get another HARD_SECONDS.

The first few invalid keys are reported with a diagram, up to KEYS_LISTED with an explanation, and
the rest are only counted.  The calls of a key stay in memory only while it is undecided.
"""

from __future__ import annotations

import inspect
import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import Budget, BudgetExhausted, try_in_rounds
from splitbrain.checkers.final_reads import keys_read_by
from splitbrain.checkers.linearizable.classify import contradiction
from splitbrain.checkers.linearizable.depth_first import find_order
from splitbrain.checkers.linearizable.explain import explain, unexplained
from splitbrain.checkers.linearizable.final_states import final_states
from splitbrain.checkers.linearizable.jit import check_jit, jit_applies
from splitbrain.checkers.linearizable.longest_order import LinearizableResult
from splitbrain.checkers.linearizable.model import (
    MODELS,
    Action,
    Model,
    make_model,
    observing_kinds,
    require_same_keys,
)
from splitbrain.checkers.linearizable.model_contract import run_with_values, with_contract
from splitbrain.checkers.linearizable.objects import OBJECTS
from splitbrain.checkers.linearizable.prepare import Calls, Outcome, calls_of, is_linearization
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.checkers.linearizable.version_order import (
    ascends,
    check_growth,
    declared_order,
    has_version,
    version_anomaly,
    versions_of,
    without_versions,
)
from splitbrain.checkers.linearizable.wgl import check_wgl
from splitbrain.checkers.linearizable.zones import check_zones, zones_apply
from splitbrain.checkers.observations import (
    all_of,
)
from splitbrain.checkers.result_text import counted, show, total_stats
from splitbrain.checkers.verdict import (
    INVALID,
    UNKNOWN,
    VALID,
    Anomaly,
    CheckSettings,
    Observation,
)
from splitbrain.errors import BadOperation, RequestError, UnknownName
from splitbrain.history.contradictions import with_failed_cas
from splitbrain.history.history import History

SEARCHES: Final[Mapping[str, Callable[..., Outcome]]] = {
    "jit": check_jit,
    "wgl": check_wgl,
    "reference": check_reference,
}
ENGINES: Final = ("auto", "zones", "distinct", *SEARCHES)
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
EXPLAIN_SHARE: Final = 0.1
"""The fraction of the time that is reserved for explanations."""
EXPLAIN_SECONDS: Final = 10.0
"""The time limit for all explanations.  Each invalid key gets half of what is left."""
PICTURES: Final = 5
"""The number of invalid keys that are reported with a diagram."""
KEYS_LISTED: Final = 1_000


class LinearizableChecker:
    """Checks that each operation appears to take effect at one instant between its start and end.

    The ``options`` passed to ``check`` override the constructor arguments of the same name.

    Set the option ``file`` to true for a history that another program recorded.  The checker is
    then stricter in two ways.  With a built-in model, it raises an error if an operation has a
    value that the model cannot interpret, instead of ignoring that value.  It also returns the
    verdict ``unknown`` if no operation, such as a read, observed the object's state.

    An operation whose outcome is unknown, for example after a timeout, may or may not have taken
    effect.  In a valid result, ``stats["crashed_needed"]`` counts those that must have taken effect
    to explain the reads, and ``stats["needed"]`` lists the indexes of some of them.

    Call ``longest_order()`` on the result to get the longest sequence of operations that is
    consistent with the model.  This works for any verdict.

    Args:
        model: a model, or the name of one.
        key_seconds: the maximum time in seconds for one attempt to check a key.  An attempt also
            ends when it has used that key's fraction of the total budget.
        witness: if true and the history is valid, ``stats["witness"]`` contains, for each key, an
            order of the operations that explains their results.
        order: the name of a completion field, such as ``revision``, in which the server reports the
            order of operations.  It defaults to the model's ``ordered_by``, or to the revisions
            that a run's client passed to ``report_revision``.
    """

    greedy = True

    def __init__(
        self,
        model: Model | str,
        *,
        engine: str = "auto",
        key_seconds: float = math.inf,
        witness: bool = False,
        order: str | None = None,
    ) -> None:
        self.model = _model_by_name(model) if isinstance(model, str) else with_contract(model)
        self.engine = _validate_engine(engine)
        self.key_seconds = key_seconds
        self.witness = witness
        self.order = order

    def check(
        self, history: History, options: Mapping[str, Any], budget: Budget
    ) -> LinearizableResult:
        with _original_events(history):
            return run_with_values(self.model, partial(self._check, history, options, budget))

    def _check(
        self, history: History, options: Mapping[str, Any], budget: Budget, model: Model
    ) -> LinearizableResult:
        settings = CheckSettings.of(
            options,
            engine=self.engine,
            order=self.order,
            key_seconds=self.key_seconds,
            witness=self.witness,
        )
        engine = _validate_engine(str(settings.engine))
        history, model = prepared(history, model, settings.order, is_file=settings.file)
        keys = _Keys(model, engine, float(settings.key_seconds))
        keys.keep_orders, keys.keep_states = settings.witness, settings.final_states
        keys.order_field = settings.order or getattr(model, "ordered_by", None)
        if keys.order_field is None and not settings.file:
            keys.order_field = declared_order(history)
        keys.is_observed = not settings.file
        keys.unobserved = (
            set() if settings.file and not getattr(model, "observing", True) else None
        )
        try:
            keys.parts = model.split(history)
            keys.decide(budget.part(budget.remaining_s() * (1 - EXPLAIN_SHARE)))
        except BudgetExhausted:
            keys.was_stopped = True
        reason: str | None = None
        undecided, total, stats = keys.undecided(), len(keys.parts), keys.stats()
        count = len(undecided)
        anomalies: tuple[Anomaly, ...] = ()
        if keys.broken:
            verdict = INVALID
            anomalies = (*_anomalies(keys, model, budget), *keys.misordered.values())
            summary = f"not linearizable: {anomalies[0].explanation}"
            if len(keys.broken) > 1:
                summary += f"; {_key_count(len(keys.broken))} are not linearizable"
            if undecided:
                summary += f"; {_key_count(count)} undecided"
            stats["keys_not_looked_at"] = total - len(keys.outcomes)
            stats |= total_stats(len(keys.broken) + len(keys.misordered), len(anomalies))
        elif keys.misordered:
            verdict = INVALID
            anomalies = tuple(keys.misordered.values())
            summary = (
                f"the reported {keys.order_field} contradicts the operations: "
                f"{anomalies[0].explanation}"
            )
        elif (
            withheld := _why_unknown(keys, settings.order if settings.file else None)
        ) is not None:
            verdict, (reason, summary) = UNKNOWN, withheld
        else:
            verdict = VALID
            needed = sorted(n for outcome in keys.outcomes.values() for n in outcome.needed)
            summary = "the history is linearizable"
            if total > 1:
                summary += f"; {_key_count(total)}, each checked separately"
            if needed:
                summary += f"; {counted(len(needed), 'indeterminate operation')} must have taken effect"
            if keys.versions_skipped and model.family != "register":
                summary += (
                    f"; the {keys.order_field} was ignored in "
                    f"{counted(keys.versions_skipped, 'result')}"
                )
            stats |= {"crashed_needed": len(needed), "needed": needed[:100]}
            stats["operations"] = keys.operations
            if keys.keep_orders:
                stats["witness"] = keys.witnesses(budget)
        initial_state = show(model.init())
        subject = "the object" if list(keys.parts) == [None] else "each key"
        result = LinearizableResult(
            verdict=verdict,
            summary=summary,
            reason=reason,
            anomalies=anomalies,
            stats=stats,
            kernel=keys.engines(),
            assumed=(
                f"{subject} follows the {model.name} model and starts as {initial_state}",
            ),
            undecided=tuple(f"key {name}: {why}" for name, why in undecided),
            observations=_observations(keys, model)
            if verdict == VALID or (reason == "vacuous" and keys.unobserved)
            else (),
        )
        result.remember(keys.parts, model, partial(decide, engine=engine), keys.endings())
        return result

    def decide_instants(self, history: History, budget: Budget) -> tuple[str, Any]:
        """Decide whether events with equal timestamps can be ordered to make the history valid."""
        # Imported here because it loads numpy.
        from splitbrain.checkers.linearizable.coarse_clocks import decide_instants

        def run(model: Model) -> tuple[str, Any]:
            return decide_instants(*prepared(history, model, self.order, is_file=True), budget)

        with _original_events(history):
            return run_with_values(self.model, run)


def _observations(keys: _Keys, model: Model) -> tuple[Observation, ...]:
    """Count the keys with a final read. Objects without reads, such as locks, need none."""
    reads = getattr(model, "observing", ("read",))
    decided = all_of(
        "keys", len(keys.parts), len(keys.undecided()), "were not decided", "budget"
    )
    if keys.unobserved is not None:
        problem = f"had no operation that observed {_observable(model)}"
        return decided, all_of("keys", len(keys.parts), len(keys.unobserved), problem)
    return (decided, keys_read_by(keys.parts, reads)) if reads else (decided,)


def prepared(
    history: History, model: Model, order: str | None, *, is_file: bool
) -> tuple[History, Model]:
    """Adapt the history and the model to each other, and return both."""
    model.init()  # report an invalid initial state even if no operation needs it
    if order is not None and not any(has_version(op, order) for op in history):
        raise RequestError(
            f"cannot order operations by {order!r}: no completion has that field, either in "
            "its value or among its extra fields (ext)"
        )
    ordered_by = getattr(model, "ordered_by", None)
    field = order or ordered_by
    if field is not None and (field != ordered_by or model.family == "register"):
        history = without_versions(history, field)
    if not is_file:
        return history, model
    require_same_keys(history)
    if hasattr(model, "for_file"):
        model = model.for_file(history)
    return with_failed_cas(history) if model.family == "register" else history, model


@contextmanager
def _original_events(history: History) -> Iterator[None]:
    """Make errors refer to the original event, which a model may have rewritten."""
    try:
        yield
    except BadOperation as error:
        with suppress(LookupError):
            error.op = history.at(error.op.index)
        raise


def _why_unknown(keys: _Keys, requested_order: str | None) -> tuple[str, str] | None:
    """Return the reason and summary if the verdict is unknown although no violation was found.

    Raises:
        RequestError: the requested order applies to no operation.
    """
    undecided, total, model = keys.undecided(), len(keys.parts), keys.model
    if undecided or keys.was_stopped:
        count = len(undecided)
        listed = ", ".join(name for name, _ in undecided[:5]) + " ..." * (count > 5)
        scope = f" with {count} of {_key_count(total)} undecided ({listed})"
        if not undecided or list(keys.parts) == [None]:
            scope = ""
        resource = "memory" if {why for _, why in undecided} == {"memory"} else "time"
        return "budget", f"the search for a linearization ran out of {resource}{scope}"
    if keys.order_unchecked:
        return "budget", (
            "the history is linearizable, but the checker ran out of time before it had checked "
            f"the {keys.order_field} order of {_key_count(keys.order_unchecked)}"
        )
    if requested_order is not None and keys.is_observed and not keys.versions_used:
        raise RequestError(
            f"--order {requested_order} has no effect: no successful write has that field. "
            "The field is ignored in other responses, such as reads, where it could be user data "
            "rather than a version. Remove --order, or set ordered_by in a custom model"
        )
    if keys.operations and not keys.is_observed:
        return "vacuous", f"no successful operation observed {_observable(model)}"
    return None


def _observable(model: Model) -> str:
    return "a fence" if model.name == "fenced-lock" else f"the state of the {model.name}"


def _anomalies(keys: _Keys, model: Model, budget: Budget) -> tuple[Anomaly, ...]:
    """Explain the violations of the invalid keys, in the order in which they became visible."""
    budget = budget.part(EXPLAIN_SECONDS)
    anomalies: list[Anomaly] = []
    for key in sorted(keys.broken, key=keys.broken.__getitem__)[:KEYS_LISTED]:
        calls, outcome = keys.calls(key), keys.outcomes[key]
        anomaly, pictured = None, len(anomalies) < PICTURES
        with suppress(BudgetExhausted):
            if not anomalies or not budget.exceeded():
                half = budget.part(budget.remaining_s() / 2)
                anomaly = explain(
                    key, keys.parts[key], calls, model, outcome, half, pictured=pictured
                )
        anomalies.append(anomaly or unexplained(key, calls, outcome))
    return tuple(anomalies)


class _Keys:
    """The keys of a history, and what is known about each.

    Attributes:
        parts: the history of each key.
        outcomes: the latest outcome of each key.  Its ``needed`` holds event indexes.
        broken: for each invalid key, the event that shows the violation.
        misordered: for each otherwise valid key whose versions contradict its operations, the
            anomaly.
        operations: the number of operations on all keys that were attempted.
        was_stopped: whether the budget interrupted the check.  Keys that were decided stay decided.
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
        self.model, self.engine, self.key_seconds = model, engine, key_seconds
        self.parts: Mapping[Any, History] = {}
        self.outcomes: dict[Any, Outcome] = {}
        self.broken: dict[Any, int] = {}
        self.misordered: dict[Any, Anomaly] = {}
        self.order_field: str | None = None
        self.unobserved: set[Any] | None = None
        self.operations = self.order_unchecked = self.versions_used = self.versions_skipped = 0
        self.was_stopped = self.keep_orders = self.keep_states = self.is_observed = False
        self._calls: dict[Any, Calls] = {}
        self._hard_s, self._search_s, self._may_fork = HARD_SECONDS, 0.0, True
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
            if budget.exceeded():
                return
            if key not in self.outcomes:
                share = max(FIRST_SHARE, 0.5 / (len(keys) - number))
                first_s = min(FIRST_SECONDS, share * budget.remaining_s())
                self._attempt(key, budget.part(first_s), STEPS_FIRST)
        for key in list(self._calls) if self.engine == "auto" else ():
            outcome = contradiction(self._calls[key], self.model)
            if outcome is not None:
                self._record(key, self._calls[key], outcome)
        if self._may_fork:
            self._decide_in_parallel(list(self._calls), budget)
        try_in_rounds(list(self._calls), budget, self._attempt)

    def _decide_in_parallel(self, keys: list[Any], budget: Budget) -> None:
        """Divide the keys among processes. Those that they leave undecided stay with this one."""
        self._may_fork = False
        if self.broken or len(keys) < 2 or budget.processes is None:
            return
        from splitbrain.env.forks import messages

        def work(share: list[Any], send: Callable[[Any], None]) -> None:
            self._send, self._calls = (
                send,
                {key: self._calls[key] for key in share if key in self._calls},
            )
            self._decide_all(share, budget)

        count, limits = min(budget.processes(), len(keys)), [budget]
        works = [partial(work, keys[first::count]) for first in range(count) if count > 1]
        with closing(
            messages(works, lambda: min(it.remaining_s() for it in limits))
        ) as outcomes:
            for key, outcome in outcomes:
                self._record(key, self.calls(key), outcome)
                if self.broken and self._hard_s:
                    limits.append(budget.part(self._hard_s))
                    self._hard_s = 0.0

    def _decide_by_versions(self, key: Any, field: str, budget: Budget) -> bool:
        """Return whether the key is linearizable in the order of its versions."""
        calls = self.calls(key)
        versions = versions_of(calls, self.model, field)
        versioned = {c.begin for c in calls if not c.crashed and has_version(c.last, field)}
        self.versions_used += len(versions)
        self.versions_skipped += len(versioned - {calls[number].begin for number in versions})
        if not versions:
            return False
        part = budget.part(budget.remaining_s() / 4)
        # The search is slow on long queues, and the order from the queue engine often fits.
        outcome = (
            _distinct(calls, self.model, part, STEPS_FIRST) if self.engine == "auto" else None
        )
        if outcome is not None and outcome.verdict == INVALID:
            return False
        if (
            outcome is None
            or outcome.order is None
            or not ascends(outcome.order, versions, calls, self.model)
        ):
            outcome = check_growth(calls, self.model, versions, part)
        self.order_unchecked += outcome.verdict == UNKNOWN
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
            budget = budget.part(max(EASY_KEY_SECONDS, self._hard_s))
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
            self._hard_s -= budget.seconds - budget.remaining_s()
        self._record(key, calls, outcome)
        return outcome.verdict != UNKNOWN or outcome.why == "memory"

    def _search(self, key: Any, calls: Calls, budget: Budget, steps_max: int | None) -> Outcome:
        start = partial(decide, calls, self.model, self.engine)
        outcome = self._suspended.pop(key, start)(budget, steps_max)
        if outcome.why == "memory" and self._suspended:
            self._suspended.clear()
            outcome = start(budget, steps_max)
        # For other families, ``distinct`` must get another attempt first.
        may_resume = self.engine != "auto" or self.model.family in (None, "register")
        if outcome.resume and may_resume and len(self._suspended) < SUSPENDED_MAX:
            self._suspended[key] = outcome.resume
        if outcome.engine in SEARCHES and outcome.explored > len(calls):
            self._search_s += budget.seconds - budget.remaining_s()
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
        return {
            key: (INVALID if key in self.misordered else outcome.verdict, outcome.states)
            for key, outcome in self.outcomes.items()
            if self.keep_states and not self.order_unchecked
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
            if outcome is None or outcome.verdict == UNKNOWN:
                keys.append(
                    (show(key), "not attempted" if outcome is None else outcome.why or "time")
                )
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


def decide(
    calls: Calls, model: Model, engine: str, budget: Budget, steps_max: int | None = None
) -> Outcome:
    """Decide the calls of one key with the given engine.  ``auto`` uses the first that applies.

    Raises:
        RequestError: the requested engine does not apply to these calls.
    """
    if engine in ("auto", "zones") and zones_apply(calls, model):
        return check_zones(calls, model)
    if engine == "zones":
        raise RequestError(
            "the zones engine cannot check this history: it supports only reads and writes, "
            "and each read must return a value that was written only once. Use --engine auto"
        )
    if engine in ("auto", "distinct"):
        distinct = _distinct(calls, model, budget, steps_max)
        if distinct is not None and (distinct.verdict != UNKNOWN or engine == "distinct"):
            return distinct
    if engine == "distinct":
        raise RequestError(
            "the distinct engine cannot decide this history: it needs an initially empty "
            "queue, stack, set or lock with few repeated elements and few timeouts. Use "
            "--engine auto"
        )
    register = jit_applies(model)
    if engine == "jit" and not register:
        raise RequestError(
            f"the jit engine does not support the {model.name} model. Use --engine auto"
        )
    if engine == "auto":
        engine = "jit" if register else "wgl"
        order = find_order(calls, model, budget) if register else None
        if order is not None and is_linearization(calls, order, model):
            return Outcome(verdict=VALID, engine=engine, order=order, explored=len(order))
    try:
        return SEARCHES[engine](calls, model, budget, steps_max)
    except OverflowError:  # too many identical indeterminate calls
        return Outcome(verdict=UNKNOWN, engine=engine, why="memory")


def _distinct(
    calls: Calls, model: Model, budget: Budget, steps_max: int | None
) -> Outcome | None:
    if model.family in (None, "register"):
        return None
    # Imported here so that register checks start faster.
    from splitbrain.checkers.linearizable.distinct import check_distinct

    return check_distinct(calls, model, budget, steps_max)


def _model_by_name(model: str) -> Model:
    if model in OBJECTS:
        return OBJECTS[model]()
    if model not in MODELS:
        raise UnknownName("model", model, [*MODELS, *OBJECTS])
    return make_model(model)


def _validate_engine(engine: str) -> str:
    if engine not in ENGINES:
        raise UnknownName("engine", engine, ENGINES)
    return engine


def _operation_count(calls: Calls) -> int:
    """Count operations.  A drain is one operation, but consists of several calls."""
    return len({call.begin for call in calls})


def _key_count(number: int) -> str:
    return counted(number, "key")


def file_checker(
    make_model: Callable[..., Model], description: str | None
) -> Callable[..., LinearizableChecker]:
    """Return a factory for checkers of history files, with ``description`` as its docstring.

    The factory accepts the options of both the model and the checker.

    >>> checker = file_checker(OBJECTS["fifo-queue"], "A queue.")(initial=[1], engine="wgl")
    >>> checker.model.init(), checker.engine
    ((1,), 'wgl')
    """
    model_parameters = inspect.signature(make_model).parameters
    checker_parameters = list(inspect.signature(LinearizableChecker).parameters.values())[1:]

    def make_checker(**options: Any) -> LinearizableChecker:
        model = make_model(
            **{name: options.pop(name) for name in model_parameters if name in options}
        )
        return LinearizableChecker(model, **options)

    own_options = [
        option for option in checker_parameters if option.name not in model_parameters
    ]
    make_checker.__doc__ = description
    make_checker.__signature__ = inspect.Signature([*model_parameters.values(), *own_options])  # type: ignore[attr-defined]
    return make_checker


# --- whether anything observes the state ------------------------------------------------------


PROBED_MAX: Final = 1_000


def observes_state(calls: Calls, model: Model) -> bool:
    """Return whether the result of any completed call could have contradicted the model."""
    actions = (call.action for call in calls if not call.crashed)
    observes = getattr(model, "observes", None)
    if observes is not None:
        return any(map(observes, actions))
    try:
        return _custom_model_observes(list(actions), model)
    # The model rejects an action in some state, so the action depends on the state
    except RequestError:
        return True


def _custom_model_observes(actions: list[Action], model: Model) -> bool:
    """Try each action in the initial state, after the earlier actions, and after itself."""
    kinds = observing_kinds(model)
    if any(action[0] in kinds for action in actions):
        return True
    state = first = model.init()
    for action in actions[:PROBED_MAX]:
        after, after_first = model.step(state, action), model.step(first, action)
        if after is None or after_first is None or model.step(after, action) is None:
            return True
        if (after, after_first) == (state, first) and _has_result(action, nil_counts=True):
            return True  # a read that is not declared as observing
        state = after
    return any(_has_result(action, nil_counts=False) for action in actions[PROBED_MAX:])


def _has_result(action: Action, *, nil_counts: bool) -> bool:
    if len(action) != 3:
        return True
    _, value, result = action
    if value is None and result is None:
        return nil_counts
    return result is not ANY and result is not None and result != value


CHECKERS = {"linearizable": LinearizableChecker}
FILE_MODELS = {
    name: file_checker(
        partial(make_model, name),
        f"One value per key, with the operations {', '.join(functions)}.",
    )
    for name, functions in MODELS.items()
} | {name: file_checker(model, model.__doc__) for name, model in OBJECTS.items()}
"""The models that ``splitbrain check --model`` accepts.  Any checker module can define some."""
