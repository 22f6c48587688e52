"""The linearizability checker: decides each key separately, by the fastest engine and within a budget.

A history is linearizable if and only if the part of each object is (locality, Herlihy & Wing 1990),
and each key is an object.  For each key ``auto`` takes the first engine that applies:

1. ``zones`` for a register, if each value that is read was written once: O(n log n);
2. ``distinct`` for a queue, stack, set or lock, if few elements were put in twice;
3. ``jit`` for the register family;
4. ``wgl`` for any other model.

In a first round every key gets a limited number of steps, the shortest keys first, so that one hard
key does not use up the time of many easy ones.  The hard keys are then searched for contradictions of
two or three calls (``contradiction``), and share the time that is left (``try_in_rounds``).

The first key that is not linearizable settles the verdict.  The first round continues, to report all
keys with an obvious violation; hard keys get HARD_SECONDS more.

The first few broken keys are reported with a picture, up to KEYS_LISTED with a sentence, and the
others are counted.  The calls of a key are kept in memory only while it is undecided.
"""

from __future__ import annotations

import inspect
import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import Budget, BudgetExhausted, try_in_rounds
from splitbrain.checkers.linearizable.classify import contradiction
from splitbrain.checkers.linearizable.explain import explain, unexplained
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
from splitbrain.checkers.linearizable.prepare import Calls, Outcome, calls_of
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.checkers.linearizable.version_order import (
    ascends,
    check_growth,
    has_version,
    version_anomaly,
    versions_of,
    without_versions,
)
from splitbrain.checkers.linearizable.wgl import check_wgl
from splitbrain.checkers.linearizable.zones import check_zones, zones_apply
from splitbrain.checkers.result_text import counted, show, total_stats
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, CheckSettings
from splitbrain.errors import BadOperation, RequestError, UnknownName
from splitbrain.history.contradictions import with_refused_cas
from splitbrain.history.history import History

SEARCHES: Final[Mapping[str, Callable[..., Outcome]]] = {
    "jit": check_jit,
    "wgl": check_wgl,
    "reference": check_reference,
}
ENGINES: Final = ("auto", "zones", "distinct", *SEARCHES)
STEPS_FIRST: Final = 20_000
FIRST_SHARE: Final = 1 / 64
"""The share of the remaining time that a key may use in the first round, if there are few keys."""
FIRST_SECONDS: Final = 1.0
"""The most that it may use then, as the cost of a step varies."""
HARD_SECONDS: Final = 1.0
"""Time for all hard keys together once another key is known to be broken."""
EASY_KEY_SECONDS: Final = 0.02
"""Time for each further key after that; an easy one needs less."""
EXPLAIN_SHARE: Final = 0.1
"""The share of the time that is reserved for explanations."""
EXPLAIN_SECONDS: Final = 10.0
"""The most that explanations may take; each broken key gets half of what is left."""
PICTURES: Final = 5
"""The number of broken keys that are reported with a picture."""
KEYS_LISTED: Final = 1_000


class LinearizableChecker:
    """Each operation has a linearization point between its invocation and its completion.

    Args:
        model: a model, or the name of one.
        key_seconds: most time for one attempt at a key, if less than its share of the budget.
        witness: if the history is valid, show an order of each key in ``stats["witness"]``.
        order: the field of completions by which the server tells the order, such as ``revision``; by
            default the model's ``ordered_by``, if it has one.

    The options of these names of ``check`` override them.  The option ``file`` is for histories of
    other programs: a value that a bundled model would ignore is rejected, and the verdict is unknown if
    no operation observed the state.  If the verdict is valid,
    ``stats["crashed_needed"]`` counts the operations of unknown outcome that must have taken effect to
    explain the reads, and ``stats["needed"]`` lists the indexes of some.  Whatever the verdict is, the
    result's ``longest_order()`` gives the operations in an order that fits.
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
        history, model = _prepared(history, model, settings.order, is_file=settings.file)
        keys = _Keys(model, engine, float(settings.key_seconds))
        keys.keep_orders = settings.witness
        keys.order_field = settings.order or getattr(model, "ordered_by", None)
        keys.is_observed = not settings.file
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
                f"{keys.order_field} contradicts the operations: {anomalies[0].explanation}"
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
        )
        result.remember(keys.parts, model, partial(decide, engine=engine))
        return result

    def decide_instants(self, history: History, budget: Budget) -> tuple[str, Any]:
        """Whether some order of simultaneous events explains a file; see ``coarse_clocks``."""
        # This module loads numpy.
        from splitbrain.checkers.linearizable.coarse_clocks import decide_instants

        def run(model: Model) -> tuple[str, Any]:
            return decide_instants(*_prepared(history, model, self.order, is_file=True), budget)

        with _original_events(history):
            return run_with_values(self.model, run)


def _prepared(
    history: History, model: Model, order: str | None, *, is_file: bool
) -> tuple[History, Model]:
    """The history as the model reads it, and the model for it."""
    model.init()  # a wrong initial state is reported even if no operation needs it
    if order is not None and not any(has_version(op, order) for op in history):
        raise RequestError(
            f"no completion has a field {order!r} in its ext, or in a map as value"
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
    return with_refused_cas(history) if model.family == "register" else history, model


@contextmanager
def _original_events(history: History) -> Iterator[None]:
    """Errors name the event as it is in the history, which a model may have rewritten."""
    try:
        yield
    except BadOperation as error:
        if 0 <= error.op.index < len(history.whole):
            error.op = history.at(error.op.index)
        raise


def _why_unknown(keys: _Keys, requested_order: str | None) -> tuple[str, str] | None:
    """The reason and the summary if keys without a violation still do not make a valid verdict.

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
            f"--order {requested_order} has no effect: no successful change has that field, and in "
            "other responses it may belong to the result; leave it out, or set ordered_by in a custom "
            "model"
        )
    if keys.operations and not keys.is_observed:
        what = "a fence" if model.name == "fenced-lock" else f"the state of the {model.name}"
        text = f"no successful operation observed {what}"
        return "vacuous", text
    return None


def _anomalies(keys: _Keys, model: Model, budget: Budget) -> tuple[Anomaly, ...]:
    """The violations of the broken keys, in the order of the events that show them."""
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
        parts: key -> its history.
        outcomes: key -> the last outcome for it; ``needed`` are indexes.
        broken: key -> the event that shows the violation.
        misordered: key -> how versions contradict its operations, unless it is broken.
        operations: number of calls of all keys that were tried.
        was_stopped: whether the budget ended the check from outside; decided keys stay decided.
        keep_orders: whether outcomes keep their ``order``.
        order_field: the field that has versions, see ``version_order``.
        order_unchecked: number of keys whose versions were not decided.
        versions_used: number of calls whose version counts.
        versions_skipped: number of calls with a version that does not.
        is_observed: whether some call is known to depend on the state.
    """

    def __init__(self, model: Model, engine: str, key_seconds: float) -> None:
        self.model, self.engine, self.key_seconds = model, engine, key_seconds
        self.parts: Mapping[Any, History] = {}
        self.outcomes: dict[Any, Outcome] = {}
        self.broken: dict[Any, int] = {}
        self.misordered: dict[Any, Anomaly] = {}
        self.order_field: str | None = None
        self.operations = self.order_unchecked = self.versions_used = self.versions_skipped = 0
        self.was_stopped = self.keep_orders = self.is_observed = False
        self._calls: dict[Any, Calls] = {}
        self._hard_s = HARD_SECONDS

    def decide(self, budget: Budget) -> None:
        """Try all keys once, then the undecided ones until the budget ends."""
        short_first = sorted(self.parts, key=lambda key: len(self.parts[key]))
        if self.order_field is not None:
            short_first = [
                key
                for key in short_first
                if not self._decide_by_versions(key, self.order_field, budget)
            ]
        for number, key in enumerate(short_first):
            if budget.exceeded():
                return
            share = max(FIRST_SHARE, 0.5 / (len(short_first) - number))
            first_s = min(FIRST_SECONDS, share * budget.remaining_s())
            self._attempt(key, budget.part(first_s), STEPS_FIRST)
        for key in list(self._calls) if self.engine == "auto" else ():
            outcome = contradiction(self._calls[key], self.model)
            if outcome is not None:
                self._record(key, self._calls[key], outcome)
        try_in_rounds(list(self._calls), budget, self._attempt)

    def _decide_by_versions(self, key: Any, field: str, budget: Budget) -> bool:
        """Whether the key is linearizable in the order of its versions."""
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
            return False  # a requested engine decides too
        self.operations += _operation_count(calls)
        self._calls[key] = calls
        self._record(key, calls, outcome)
        return True

    def _attempt(self, key: Any, budget: Budget, steps_max: int | None = None) -> bool:
        """Whether the key needs no further attempt."""
        if self.broken:
            if self._hard_s <= 0 and steps_max is None:
                return True
            budget = budget.part(max(EASY_KEY_SECONDS, self._hard_s))
        budget = budget.part(self.key_seconds)
        try:
            calls = self._calls[key] = self.calls(key)
            if key not in self.outcomes:
                self.operations += _operation_count(calls)
            outcome = decide(calls, self.model, self.engine, budget, steps_max)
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

    def _record(self, key: Any, calls: Calls, outcome: Outcome) -> None:
        """Keep the outcome of a key, and its calls only if it is undecided."""
        self.outcomes[key] = msgspec.structs.replace(
            outcome,
            order=outcome.order if self.keep_orders else None,
            states=(),
            needed=tuple(
                dict.fromkeys(calls[number].invoke.index for number in outcome.needed)
            ),
        )
        if outcome.verdict == VALID and not self.is_observed:
            self.is_observed = observes_state(calls, self.model)
        if outcome.verdict != UNKNOWN:
            del self._calls[key]
        if outcome.verdict == INVALID:
            self.misordered.pop(key, None)
            failed = outcome.blamed if outcome.failed_at is None else (outcome.failed_at,)
            self.broken[key] = max(
                (calls[number].last.index for number in failed), default=calls[-1].last.index
            )

    def calls(self, key: Any) -> Calls:
        """The calls of a key, computed again if it was decided."""
        calls = self._calls.get(key)
        return calls_of(self.parts[key], self.model) if calls is None else calls

    def witnesses(self, budget: Budget) -> list[dict[str, Any]]:
        """An order of each key, if all are linearizable; without those that take too long to find."""
        from splitbrain.checkers.linearizable.witness import witness  # rarely asked for

        witnesses = []
        with suppress(BudgetExhausted):
            for number, key in enumerate(self.parts):
                part = budget.part(budget.remaining_s() / (len(self.parts) - number))
                order = self.outcomes[key].order
                witnesses.append(witness(self.calls(key), self.model, order, part))
        return [shown for shown in witnesses if shown is not None]

    def undecided(self) -> list[tuple[str, str]]:
        """The names of the undecided keys, and what ended the search in each."""
        keys = []
        for key in self.parts:
            outcome = self.outcomes.get(key)
            if outcome is None or outcome.verdict == UNKNOWN:
                keys.append(
                    (show(key), "not begun" if outcome is None else outcome.why or "time")
                )
        return keys

    def engines(self) -> str | None:
        """The engines used; if there are broken keys, those that found the violations."""
        keys = self.broken or self.outcomes
        return "+".join(sorted({self.outcomes[key].engine for key in keys})) or None

    def stats(self) -> dict[str, Any]:
        """The figures that every verdict has."""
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
    """Decide the calls of one key by an engine, or by the first that applies.

    Raises:
        RequestError: the requested engine does not apply to these calls.
    """
    if engine in ("auto", "zones") and zones_apply(calls, model):
        return check_zones(calls, model)
    if engine == "zones":
        raise RequestError(
            "engine zones needs reads and writes only, and each value that is read written "
            "once; use --engine auto"
        )
    if engine in ("auto", "distinct"):
        distinct = _distinct(calls, model, budget, steps_max)
        if distinct is not None and (distinct.verdict != UNKNOWN or engine == "distinct"):
            return distinct
    if engine == "distinct":
        raise RequestError(
            "engine distinct cannot decide this history: it needs a queue, stack, set or lock that is "
            "empty at first, with few repeated elements and few timeouts; use --engine auto"
        )
    register = jit_applies(model)
    if engine == "jit" and not register:
        raise RequestError(f"engine jit does not know model {model.name}; use --engine auto")
    if engine == "auto":
        engine = "jit" if register else "wgl"
    try:
        return SEARCHES[engine](calls, model, budget, steps_max)
    except OverflowError:  # too many equal calls of unknown outcome
        return Outcome(verdict=UNKNOWN, engine=engine, why="memory")


def _distinct(
    calls: Calls, model: Model, budget: Budget, steps_max: int | None
) -> Outcome | None:
    if model.family in (None, "register"):
        return None
    # Imported here, so that checks of registers start sooner.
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
    """A drain is one operation, and several calls."""
    return len({call.begin for call in calls})


def _key_count(number: int) -> str:
    return counted(number, "key")


def file_checker(
    make_model: Callable[..., Model], words: str | None
) -> Callable[..., LinearizableChecker]:
    """Makes checkers of history files, described by ``words``; takes the options of both.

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
    make_checker.__doc__ = words
    make_checker.__signature__ = inspect.Signature([*model_parameters.values(), *own_options])  # type: ignore[attr-defined]
    return make_checker


# --- whether anything observes the state ------------------------------------------------------


PROBED_MAX: Final = 1_000


def observes_state(calls: Calls, model: Model) -> bool:
    """Whether the result of some completed call could have contradicted the model."""
    actions = (call.action for call in calls if not call.crashed)
    observes = getattr(model, "observes", None)
    if observes is not None:
        return any(map(observes, actions))
    try:
        return _custom_model_observes(list(actions), model)
    except RequestError:  # the model rejects an action in some state, so it depends on it
        return True


def _custom_model_observes(actions: list[Action], model: Model) -> bool:
    """Try each action at the start, after the earlier actions, and after itself."""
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
    name: file_checker(partial(make_model, name), f"One value a key: {', '.join(functions)}.")
    for name, functions in MODELS.items()
} | {name: file_checker(model, model.__doc__) for name, model in OBJECTS.items()}
"""What ``splitbrain check --model`` may name; found in each module of the checkers."""
