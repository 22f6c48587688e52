"""The base class of file models, which validates operations and checks each key separately."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from itertools import islice
from typing import Any, ClassVar, Final, TypeGuard

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.examples import keep_examples
from splitbrain.checkers.observations import (
    all_of,
    shortfalls,
)
from splitbrain.checkers.restating import restated, statement_of
from splitbrain.checkers.result_text import (
    LISTED_MAX,
    excerpt,
    key_prefix,
    total_stats,
    unknown_function,
)
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.verdict import VALID, Observation, Result, worst
from splitbrain.checkers.workloads.convergence import healed_ns
from splitbrain.errors import BadOperation
from splitbrain.history.contradictions import with_replaced
from splitbrain.history.history import UNPAIRED_EVENTS, History, freeze
from splitbrain.history.op import NEMESIS, Op

_HARNESS_FUNCTIONS: Final = ("dump", "replicas")
"""Operations that a run uses to inspect the stores. Only the checkers of a run can use them."""
_NOTES_MAX: Final = 10
_PARTITION_ENDS: Final = ("stop", "heal", "stop-partition")
_ENDS: Final = {
    **dict.fromkeys(("start", "partition", "start-partition", "isolate"), _PARTITION_ENDS),
    "kill": ("start", "restart", "heal"),
    "pause": ("resume", "heal"),
}
"""The nemesis functions that end each of Jepsen's usual faults."""


class Context:
    """The state of one check.

    Attributes:
        notes: messages for the user about what was inferred or assumed.
    """

    def __init__(self, history: History, budget: Budget) -> None:
        self._history = history
        self.budget = budget
        self.notes: list[str] = []

    @cached_property
    def last_fault_ns(self) -> int:
        """The time at which the last fault ended.

        Jepsen's faults have arbitrary names, so any nemesis event is taken into account.
        """
        events = (op for op in self._history.nemesis_ops() if op.f not in UNPAIRED_EVENTS)
        return max([healed_ns(self._history), *(op.time_ns for op in events)])

    @cached_property
    def has_active_fault(self) -> bool:
        """Whether the history ends during a fault with one of the usual names."""
        active: set[str] = set()
        events = list(self._history.nemesis_ops())
        # In Jepsen's combined nemesis, "start" restarts the nodes instead of starting a fault.
        restarts = any(op.f == "kill" or (op.f, op.value) == ("start", "all") for op in events)
        for op in events:
            active = {fault for fault in active if op.f not in (*_ENDS[fault], "heal-all")}
            if op.f in _ENDS and not (op.f == "start" and restarts):
                active.add(op.f)
        return bool(active)


class FileModel:
    """A checker for history files.

    Attributes:
        noun: the name of the data type in messages, such as "a bank".
        has_structured_values: valid values may look like ``[key value]`` or mix numbers and
            strings, so the heuristics that detect those mistakes are skipped.
        handles_keys: ``_check`` receives the whole history instead of one key at a time.
        has_keys: each key is a separate object, so a missing key changes the verdict.
        validates_keys: ``_validate`` decides which operations need a key.
        extra_fields: the nonstandard fields that the model reads.
        value_members: for each function whose value is a map, the members that the model reads.
    """

    noun: ClassVar[str]
    functions: ClassVar[tuple[str, ...]]
    has_structured_values: ClassVar[bool] = False
    handles_keys: ClassVar[bool] = False
    has_keys: ClassVar[bool] = True
    validates_keys: ClassVar[bool] = False
    extra_fields: ClassVar[tuple[str, ...]] = ()
    value_members: ClassVar[dict[str, tuple[str, ...]]] = {}

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        """Check a history, and return the notes in the result's ``assumed``.

        Raises:
            BadOperation: an operation is not in a format that the model supports.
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
                raise bad_value(
                    end, f"the same key as in the invocation, {excerpt(invoke.key)}", "key"
                )
            has_keys |= invoke.key is not None
            self._validate(invoke, end if end is not None and end.type == "ok" else None)
        if skipped:
            history = history.filter(lambda op: op.process == NEMESIS or op.f not in skipped)
            names = " and ".join(skipped)
            context.notes.append(
                f"the test harness's internal operations ({names}) are not checked"
            )
        history = with_replaced(history, self._translate(history))
        if has_keys and not self.handles_keys:
            parts = history.by_key().items()
            result = _merge({key: self._check(part, context) for key, part in parts}, context)
        else:
            result = self._check(history, context)
        notes = list(dict.fromkeys([*result.assumed, *context.notes]))
        if len(notes) > _NOTES_MAX:
            notes[_NOTES_MAX:] = [f"{len(notes) - _NOTES_MAX} similar notes are not shown"]
        return replace(result, assumed=tuple(notes))

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        """Raise BadOperation if an operation is malformed.

        ``ok`` is the completion if the operation succeeded, and None otherwise.
        """
        raise NotImplementedError

    def _translate(self, history: History) -> Mapping[int, Op]:
        """Return replacements, by index, for events that the checker needs in another format."""
        return {}

    def _check(self, history: History, context: Context) -> Result:
        raise NotImplementedError


def _merge(results: Mapping[Any, Result], context: Context) -> Result:
    """Merge the results of all keys, ignoring unobserved keys unless no key was observed."""
    observed = {key: part for key, part in results.items() if part.reason != "vacuous"}
    observations = (
        all_of("keys", len(results), len(results) - len(observed), "had no results to check"),
        *islice(_shortfalls_by_key(observed), _NOTES_MAX),
    )
    results = observed or results
    verdict = worst(part.verdict for part in results.values())
    key, decider = next(item for item in results.items() if item[1].verdict == verdict)
    anomalies = [
        replace(
            found, key=name, key_noun="key", explanation=key_prefix(name) + found.explanation
        )
        for name, part in results.items()
        for found in part.anomalies
    ]
    count = sum(part.stats.get("anomalies", len(part.anomalies)) for part in results.values())
    listed = keep_examples(anomalies, LISTED_MAX)
    statement = _about_key(key, decider)
    if verdict == VALID and len(results) > 1:
        statement = Statement(
            headline=f"no anomaly was found on any of the {len(results)} keys", has_counts=True
        )
    stats = {"keys": len(results), **total_stats(count, len(listed))}
    return restated(
        decider, statement, anomalies=listed, stats=stats, observations=observations
    )


def _about_key(key: Any, result: Result) -> Statement:
    """Return the statement of one key's result, with the key in front."""
    statement, prefix = statement_of(result), key_prefix(key)
    if key is None:
        return statement
    first, *others = statement.clauses or ("",)
    statement = replace(statement, summary=prefix + result.summary, has_counts=True)
    if result.verdict == VALID:
        return replace(statement, headline=prefix + first, details=tuple(others))
    return replace(statement, headline="", details=(prefix + first, *others))


def _shortfalls_by_key(results: Mapping[Any, Result]) -> Iterator[Observation]:
    for key, part in results.items():
        for entry in shortfalls(part):
            if key is None:
                yield entry
            else:
                yield replace(entry, problem=key_prefix(key) + entry.problem, extent="key")


def bad_value(op: Op, expected: str, field: str = "value") -> BadOperation:
    """Return the error for an event with an invalid field."""
    event = "invocation" if op.type == "invoke" else f"{op.type} completion"
    found = getattr(op, field) if field in ("key", "value") else (op.ext or {}).get(field)
    return BadOperation(
        op, f"invalid {field} {excerpt(found)} in the {event} of {op.f}: expected {expected}"
    )


def require_no_argument(invoke: Op, ok: Op | None) -> None:
    """Reject an argument to a function that takes none.

    A copy of the result is accepted, because some tools write it into the invocation.
    """
    if invoke.value is not None and (ok is None or freeze(ok.value) != freeze(invoke.value)):
        error = bad_value(invoke, "nil")
        if is_pair(invoke.value):
            raise BadOperation(
                invoke,
                f"{error.problem}. If the values are [key value] pairs, use --independent",
            )
        raise error


def require_no_result(invoke: Op, ok: Op | None) -> None:
    """Reject a result from a function that returns none, except for true or the argument."""
    if ok is None or ok.value is None or ok.value is True:
        return
    if freeze(ok.value) != freeze(invoke.value):
        error = bad_value(
            ok, f"nil or the same value as in the invocation, {excerpt(invoke.value)}"
        )
        if ok.value is False:
            raise BadOperation(
                ok,
                f"{error.problem}. If the system rejected this {ok.f}, set the completion's "
                "type to fail instead of ok",
            )
        raise error


def is_integer(value: Any) -> TypeGuard[int]:
    """Return whether a value is an integer and not a boolean."""
    return type(value) is int


def is_name(value: Any) -> bool:
    """Return whether a value can name a key or an account, which takes an integer or a string."""
    return type(value) in (int, str)


def is_integral(value: Any) -> bool:
    """Return whether a value is an integer, or a float such as 5.0 that equals one."""
    return is_integer(value) or (
        type(value) is float and value.is_integer() and abs(value) < 2**53
    )


def is_pair(value: Any) -> TypeGuard[Sequence[Any]]:
    """Return whether a value is a list of two elements."""
    return isinstance(value, list | tuple) and len(value) == 2


def has_flag(name: str, invoke: Op, end: Op | None) -> bool:
    """Return whether an extra field such as ``final?`` is true in either event of an operation."""
    for op in (invoke, end):
        value = None if op is None or op.ext is None else op.ext.get(name)
        if op is not None and value is not None and not isinstance(value, bool):
            raise bad_value(op, "true or false", name)
        if value:
            return True
    return False
