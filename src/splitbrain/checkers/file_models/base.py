"""What all file models share: the validation of operations, notes, and one object for each key."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, ClassVar, Final, TypeGuard

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.convergence import healed_ns
from splitbrain.checkers.isolation.levels import level_of, weaker
from splitbrain.checkers.result_text import (
    LISTED_MAX,
    excerpt,
    key_prefix,
    total_stats,
    unknown,
    unknown_function,
)
from splitbrain.checkers.verdict import VALID, Result, worst
from splitbrain.errors import BadOperation
from splitbrain.history.contradictions import with_replaced
from splitbrain.history.history import UNPAIRED_EVENTS, History, freeze
from splitbrain.history.op import NEMESIS, Op

_HARNESS_FUNCTIONS: Final = ("dump", "replicas")
"""Operations with which a run inspects the stores; only the run's own checkers can use them."""
_NOTES_MAX: Final = 10


class Context:
    """The state of one check.

    Attributes:
        notes: what was inferred or assumed, for the user.
    """

    def __init__(self, history: History, budget: Budget) -> None:
        self._history = history
        self.budget = budget
        self.notes: list[str] = []

    @cached_property
    def last_fault_ns(self) -> int:
        """When the last fault ended.  Jepsen's faults have arbitrary names, so any event counts."""
        events = (op for op in self._history.nemesis_ops() if op.f not in UNPAIRED_EVENTS)
        return max([healed_ns(self._history), *(op.time_ns for op in events)])


class FileModel:
    """A checker of history files.

    Attributes:
        noun: the object, for messages.
        has_structured_values: values may look like ``[key value]``, or mix numbers and text, without
            being a mistake; the heuristics for those are skipped.
        handles_keys: ``_check`` gets all keys at once instead of one at a time.
    """

    noun: ClassVar[str]
    functions: ClassVar[tuple[str, ...]]
    has_structured_values: ClassVar[bool] = False
    handles_keys: ClassVar[bool] = False

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        """Check a history; the notes are in ``assumed``.

        Raises:
            BadOperation: an operation does not have a form that the model knows.
        """
        context = Context(history, budget)
        skipped = Counter[str]()
        has_keys = False
        for invoke, end in history.invocations():
            if invoke.f in _HARNESS_FUNCTIONS:
                skipped[invoke.f] += 1
                continue
            if invoke.f not in self.functions:
                raise unknown_function(invoke, self.noun, self.functions)
            if (
                end is not None
                and end.key is not None
                and freeze(end.key) != freeze(invoke.key)
            ):
                raise bad_value(end, f"the key of its invocation, {excerpt(invoke.key)}", "key")
            has_keys |= invoke.key is not None
            self._validate(invoke, end if end is not None and end.type == "ok" else None)
        if skipped:
            history = history.filter(lambda op: op.process == NEMESIS or op.f not in skipped)
            names = " and ".join(skipped)
            context.notes.append(f"the harness's own operations ({names}) are not checked")
        history = with_replaced(history, self._translate(history))
        if has_keys and not self.handles_keys:
            parts = history.by_key().items()
            result = _merge({key: self._check(part, context) for key, part in parts}, context)
        else:
            result = self._check(history, context)
        notes = list(dict.fromkeys([*result.assumed, *context.notes]))
        if len(notes) > _NOTES_MAX:
            notes[_NOTES_MAX:] = [f"{len(notes) - _NOTES_MAX} similar notes are not shown"]
        return msgspec.structs.replace(result, assumed=tuple(notes))

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        """Raise BadOperation for a malformed operation; ``ok`` is its completion if it succeeded."""
        raise NotImplementedError

    def _translate(self, history: History) -> Mapping[int, Op]:
        """The events that the run's checker needs in another form, by index."""
        return {}

    def _check(self, history: History, context: Context) -> Result:
        raise NotImplementedError


def _merge(results: Mapping[Any, Result], context: Context) -> Result:
    """One result for all keys.  Keys that were never observed only count if all of them are."""
    observed = {key: part for key, part in results.items() if part.reason != "vacuous"}
    if observed and len(observed) < len(results):
        context.notes.append(
            f"nothing could be checked for {len(results) - len(observed)} of {len(results)} keys"
        )
    results = observed or results
    verdict = worst(part.verdict for part in results.values())
    key, decider = next(item for item in results.items() if item[1].verdict == verdict)
    anomalies = [
        msgspec.structs.replace(
            found, key=name, explanation=key_prefix(name) + found.explanation
        )
        for name, part in results.items()
        for found in part.anomalies
    ]
    count = sum(part.stats.get("anomalies", len(part.anomalies)) for part in results.values())
    listed = tuple(anomalies[:LISTED_MAX])
    summary = key_prefix(key) + decider.summary
    if verdict == VALID and len(results) > 1:
        summary = f"no anomaly in any of {len(results)} keys"
    stats = {"keys": len(results), **total_stats(count, len(listed))}
    return msgspec.structs.replace(decider, summary=summary, anomalies=listed, stats=stats)


def bad_value(op: Op, expected: str, field: str = "value") -> BadOperation:
    """The error for a field of an event that is not what the model expects."""
    event = "invocation" if op.type == "invoke" else f"{op.type} completion"
    found = getattr(op, field) if field in ("key", "value") else (op.ext or {}).get(field)
    return BadOperation(
        op, f"field {field}: the {event} of {op.f} must have {expected}, not {excerpt(found)}"
    )


def require_no_argument(invoke: Op, ok: Op | None) -> None:
    """Reject an argument of a function that has none.  Some tools copy the result there."""
    if invoke.value is not None and (ok is None or freeze(ok.value) != freeze(invoke.value)):
        error = bad_value(invoke, "nil")
        if is_pair(invoke.value):
            raise BadOperation(invoke, f"{error.problem}; for [key value], give --independent")
        raise error


def require_no_result(invoke: Op, ok: Op | None) -> None:
    """Reject a result of a function that has none; it may repeat the argument, or be true."""
    if ok is None or ok.value is None or ok.value is True:
        return
    if freeze(ok.value) != freeze(invoke.value):
        error = bad_value(ok, f"the value of its invocation ({excerpt(invoke.value)}) or nil")
        if ok.value is False:
            raise BadOperation(ok, f"{error.problem}; record a rejected {ok.f} with type fail")
        raise error


def is_integer(value: Any) -> TypeGuard[int]:
    """Whether a value is an integer; booleans are not."""
    return type(value) is int


def is_name(value: Any) -> bool:
    """Whether a value can name a key or an account: an integer or text."""
    return type(value) in (int, str)


def is_whole_number(value: Any) -> bool:
    """Whether a value is an integer, or a number such as 5.0 that is exactly one."""
    return is_integer(value) or (
        type(value) is float and value.is_integer() and abs(value) < 2**53
    )


def is_pair(value: Any) -> TypeGuard[Sequence[Any]]:
    """Whether a value is a list of two elements."""
    return isinstance(value, list | tuple) and len(value) == 2


def has_flag(name: str, invoke: Op, end: Op | None) -> bool:
    """Whether an event of an operation has an extra field such as ``final?`` that is true."""
    for op in (invoke, end):
        value = None if op is None or op.ext is None else op.ext.get(name)
        if op is not None and value is not None and not isinstance(value, bool):
            raise bad_value(op, "true or false", name)
        if value:
            return True
    return False


def unless_unobserved(result: Result, observations: int, problem: str) -> Result:
    """Unknown instead of valid if no operation observed the state."""
    if observations or result.verdict != VALID:
        return result
    return unknown("vacuous", problem, stats=result.stats, kernel=result.kernel)


def allows(level: str | None, forbidding_level: str) -> bool:
    """Whether a level allows what ``forbidding_level`` is the weakest to forbid; None allows nothing.

    Raises:
        UnknownName: there is no such level.
    """
    return level is not None and forbidding_level not in weaker(level_of(level))
