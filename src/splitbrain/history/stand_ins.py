"""Decides whether an unused field might stand for a standard field that is missing.

Such a field is an error, because the verdict would be about a different history. Every unused field
is tested by where it occurs and by its values. Its name only settles the cases that the data cannot.

- **Argument:** no invocation of a function has a value, but they have the field.
- **Result:** successful reads have the field instead of a value, and it holds what was written.
- **Outcome:** the field of a successful update is false, or reports a failure. If the events have
  types, no field is missing, so this is an error only if it changes the verdict.
- **Time:** the events have no times, and the field increases within each process but contradicts
  the order of the file. If it agrees with that order, the verdict does not depend on it.
- **Key:** the operations have no keys, and the field divides them into groups that reads stay within.
- **Process:** each transaction has its own process, and the field divides them into groups.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.history.edn_ops import is_transaction
from splitbrain.history.error_texts import stated_meaning
from splitbrain.history.field_sequences import GroupingCandidate
from splitbrain.history.field_tally import FieldTally, FieldValues
from splitbrain.history.functions import READS, WITH_ARGUMENT, WITHOUT_VALUE
from splitbrain.history.op import Op
from splitbrain.history.renaming import is_error, word_of

_SUCCESS: Final = re.compile(
    r"(is.?)?(ok|succe(ss|ssful|eded)|swapped|applied|committed|ack(ed|nowledged)?)\??"
)
_FAILURE: Final = re.compile(
    r"(is.?)?(err(ors?)?([^a-z].*)?|exception|fail(ed|ure)?|timed?.?out|unknown|indeterminate"
    r"|abort(ed)?|reject(ed)?|refused|denied|declined|conflict|mismatch|rolled.?back)\??"
)
_NO_EFFECT: Final = re.compile(
    r"(is.?)?(fail(ed|ure)?|abort(ed)?|reject(ed)?|refused|denied|declined|conflict|mismatch"
    r"|rolled.?back)\??"
)
_SERVER: Final = re.compile(
    r"(.*[-_])?(server|node|replica|host|endpoint)[-_]?(id|name|index|addr|address|url)?"
)
_EARLIER_ATTEMPTS: Final = re.compile(
    r"(last|prev|prior|first|earlier|retr[yi]|recovered).*|.*(count|retried|retries)"
)
_EVIDENCE_MIN: Final = 3
"""Fewer operations than this show nothing about a field."""
_EXPLAINED_MIN: Final = 20
"""If one object explains this many operations, they are not operations on several keys."""


class StandIn(msgspec.Struct, frozen=True):
    """A field that might stand for a standard one. ``option`` is the ``--field`` that maps it."""

    op: Op
    path: str
    problem: str
    option: str
    other_options: tuple[str, ...] = ()

    @property
    def is_outcome(self) -> bool:
        return self.option.startswith(("outcome=", "failed=", "error=", "output=cas:"))


def stand_ins(tally: FieldTally, *, has_keys: bool, is_custom: bool) -> list[StandIn]:
    """Return the fields that might stand for a missing one, whatever the verdict is.

    Args:
        has_keys: whether the model treats each key as a separate object.
        is_custom: whether the model may have functions with other names than the usual ones.
    """
    by_path: dict[str, list[FieldValues]] = defaultdict(list)
    for column in tally.columns.values():
        by_path[column.path].append(column)
    candidates = [*_arguments(tally, is_custom=is_custom), *_times(tally)]
    for columns in by_path.values():
        candidates += _results(tally, columns)
        candidates += _outcomes(tally, columns)
    if tally.with_error is not None:
        problem = f"this completion is ok, but has the error {tally.with_error.error!r:.60}"
        candidates.append(StandIn(tally.with_error, "error", problem, "error=error"))
    for path, partition in tally.sequences.partitions.items():
        if partition.changes:
            continue
        if set(partition.functions) == {"txn"} and _is_process(tally, path, partition):
            problem = f'the transactions have no process, but they have the field "{path}"'
            candidates.append(StandIn(partition.first, path, problem, f"process={path}"))
        elif has_keys and _name(path) in ("k", "key") and _varies(tally, path):
            candidates.append(_key(path, partition))
    first_uses: dict[str, StandIn] = {}
    for stand_in in candidates:
        is_member = any(stand_in.path.startswith(f"{path}.") for path in first_uses)
        if not is_member:
            first_uses.setdefault(stand_in.path, stand_in)
    return list(first_uses.values())


def absences(tally: FieldTally, stated: Mapping[str, str]) -> list[StandIn]:
    """Return the fields that may report an absent key, unless an option gives another meaning."""
    candidates: dict[str, StandIn] = {}
    for (path, text), op in tally.absences.items():
        if stated_meaning(text, stated) is None:
            problem = f'this {op.f} may have found no key, because its "{path}" is {text:.60}'
            meanings = ("error:absent=404",) if text == "404" else ()
            candidates.setdefault(path, StandIn(op, path, problem, f"error={path}", meanings))
    return list(candidates.values())


def describes_earlier_attempts(path: str) -> bool:
    """Return whether a field is named like a record of the retries that preceded the outcome.

    >>> [describes_earlier_attempts(path) for path in ("last_error", "errorCount", "error")]
    [True, True, False]
    """
    return any(_EARLIER_ATTEMPTS.fullmatch(name) for name in path.lower().split("."))


def possible_keys(tally: FieldTally, *, is_valid: bool, has_events: bool) -> Iterator[StandIn]:
    """Yield the fields that might be the key, given the verdict for a single object.

    Args:
        has_events: whether the file has separate records for requests, which must name their keys.
    """
    requested = {column.path for column in tally.columns.values() if column.type == "invoke"}
    for path, partition in tally.sequences.partitions.items():
        if partition.changes or names_server(path) or (has_events and path not in requested):
            continue
        is_constant_so_far = len(partition.values) == 1 and partition.is_complete
        if is_constant_so_far and not is_valid and _varies(tally, path):
            yield _key(path, partition)  # it changes only after the measured operations
        if not 1 < len(partition.values) < partition.count or partition.follows_function:
            continue  # it is constant, unique to each operation, or determined by the function
        if partition.across >= max(_EVIDENCE_MIN, partition.within + 1):
            continue  # reads mostly see the writes of other groups
        if partition.across and not partition.within and partition.count >= _EXPLAINED_MIN:
            continue
        if partition.follows_process:  # usually a server or a host
            if not is_valid and partition.within >= _EVIDENCE_MIN and not partition.across:
                yield _key(path, partition)
        elif partition.first.type != "invoke" and partition.within <= partition.across:
            continue  # a property of the response
        elif not is_valid or partition.count < _EXPLAINED_MIN:
            yield _key(path, partition)


def names_server(path: str) -> bool:
    """Return whether a field is named like a server.

    Such a field is never taken for a key: in the data, a split brain looks like separate objects.

    >>> [names_server(path) for path in ("server", "Input.NodeId", "inode", "node_path")]
    [True, True, False, False]
    """
    return _SERVER.fullmatch(_name(path)) is not None


def _varies(tally: FieldTally, path: str) -> bool:
    """Return whether a field has several values in the events of one kind, or in those measured."""
    columns = (column for column in tally.columns.values() if column.path == path)
    in_columns = any(len(column.sample) > 1 and bool not in column.types for column in columns)
    return in_columns or len(tally.sequences.partitions[path].values) > 1


def _key(path: str, partition: GroupingCandidate) -> StandIn:
    problem = f'the operations have no key, but they have the field "{path}"'
    return StandIn(partition.first, path, problem, f"key={path}")


def _name(path: str) -> str:
    return path.rpartition(".")[2].lower()


def _is_process(tally: FieldTally, path: str, partition: GroupingCandidate) -> bool:
    has_processes = len(partition.processes) < partition.count or tally.kinds.total() < 4
    if has_processes or len(partition.values) == partition.count:
        return False
    return len(partition.values) > 1 or _name(path) in ("process", "client", "session")


def _times(tally: FieldTally) -> Iterator[StandIn]:
    for (first, second), clock in tally.sequences.clocks.items():
        is_clock = clock.forward > 10 * clock.backward and not clock.numbers_events
        if clock.reordered is not None and is_clock and (first == second or clock.successors):
            problem = f'the events have no times, and the field "{first}" would reorder them'
            names = first if first == second else f"{first},{second}"
            yield StandIn(clock.reordered, first, problem, f"time={names}")


def argument_field(tally: FieldTally, f: str) -> str | None:
    """Return the field, or the two fields of a cas, that most likely hold a missing argument."""
    requests = [column for column in tally.columns.values() if column.type == "invoke"]
    general = {
        column.path
        for column in requests
        if column.differs and (column.has_value or column.f in READS | WITHOUT_VALUE)
    }
    own = [column for column in requests if column.f == f and not column.has_value]
    paths = [column.path for column in own if column.path not in general]
    if general:  # a map that reads also have is a request, and not a value
        paths = [path for path in paths if path.rpartition(".")[0] not in paths]
    for path in paths:
        if _name(path) in ("value", "val", "v") and f != "cas":
            return path
    has_pair = any(list in column.types for column in own if column.path in paths)
    if f == "cas" and len(paths) > 1 and not has_pair:
        return "+".join(paths[-2:])
    if not paths:
        return None
    return paths[0] if "." in paths[-1] else paths[-1]


def _arguments(tally: FieldTally, *, is_custom: bool) -> Iterator[StandIn]:
    functions = {f for f, type_, _ in tally.kinds if type_ == "invoke"}
    for f in sorted(functions - READS - WITHOUT_VALUE):
        path = argument_field(tally, f)
        if path is None or (tally.kinds[f, "invoke", True] and _name(path) != "value"):
            continue
        column = tally.columns[path.partition("+")[0], (f, "invoke", False)]
        if f not in WITH_ARGUMENT:
            users = {other.f for other in tally.columns.values() if other.path == path}
            if not is_custom or users == functions or len(column.sample) < 2:
                continue
        problem = f'this {f} has no value, but it has the field "{column.path}"'
        yield StandIn(column.first, column.path, problem, f"value={path}")


def _results(tally: FieldTally, columns: Sequence[FieldValues]) -> Iterator[StandIn]:
    for column in columns:
        f = column.f
        takes_argument = f in WITH_ARGUMENT - {"txn", "contains", "echo"}
        if column.type != "ok" or column.has_value or takes_argument or f in WITHOUT_VALUE:
            continue
        if _name(column.path) != "value" and _is_general(column, columns):
            continue
        fits = {list, dict, *tally.written_types}
        if f == "contains":
            fits.add(bool)
        has_results = tally.kinds[f, "ok", True] > 0
        if f == "txn":
            is_result = list in column.types and (column.written is not None or not has_results)
        else:
            is_fitting = not tally.written_types or not fits.isdisjoint(column.types)
            is_result = column.written is not None or (is_fitting and not has_results)
        if is_result or _name(column.path) == "value":
            op = column.written or column.first
            path = column.path
            is_member = "." in path and path in (op.ext or ())  # the reader split the object
            if is_member and dict in tally.written_types and dict not in column.types:
                path = path.rpartition(".")[0]
            problem = f'this {f} returned no value, but it has the field "{path}"'
            yield StandIn(op, path, problem, f"output={path}")


def _is_general(column: FieldValues, columns: Sequence[FieldValues]) -> bool:
    """Return whether a field also occurs where it cannot be the result of this function."""
    for other in columns:
        if other.f == column.f and other.type == "invoke" and other.f != "txn":
            return True
        if other.f == column.f and other.type == "ok" and other.has_value:
            if other.differs and not _repeats_transaction(other):
                return True
        elif other.f != column.f and other.type == "ok" and other.differs:
            varies = len(other.sample) > 1 or other.sample.keys() == column.sample.keys()
            if varies and other.types == column.types and bool not in other.types:
                return True
    return False


def _repeats_transaction(column: FieldValues) -> bool:
    return column.f == "txn" and is_transaction((column.first.ext or {}).get(column.path))


def _outcomes(tally: FieldTally, columns: Sequence[FieldValues]) -> Iterator[StandIn]:
    path = columns[0].path
    name = _name(columns[0].path)
    is_named = _SUCCESS.fullmatch(name) or _FAILURE.fullmatch(name)
    is_deep = "." in path and path.partition(".")[0].lower() not in ("value", "output")
    if is_deep and not is_named:
        return
    requested = {
        (column.f, value)
        for column in columns
        if column.type == "invoke"
        for value in column.sample
    }
    completions = [column for column in columns if column.type == "ok"]
    for column in sorted(completions, key=lambda column: column.f != "cas"):
        for (type_, value), op in column.sample.items():
            if (column.f, (type_, value)) in requested and not _SUCCESS.fullmatch(name):
                continue
            if option := _outcome_option(tally, column, completions, value, op):
                problem = (
                    f'this {column.f} is ok, but its field "{path}" is {word_of(value):.60}'
                )
                others = _other_outcomes(tally, completions) if "=cas:" in option else ()
                yield StandIn(op, path, problem, option, others)


def _other_outcomes(tally: FieldTally, completions: Sequence[FieldValues]) -> tuple[str, ...]:
    """Return the options for the other functions that use the flag of a cas to report failures."""
    options = set()
    for column in completions:
        op = column.sample.get((bool, False))
        if column.f == "cas" or op is None:
            continue
        if _outcome_option(tally, column, completions, False, op):
            options.add(f"outcome={column.f}:{column.path}")
    return tuple(sorted(options))


def _outcome_option(
    tally: FieldTally,
    column: FieldValues,
    completions: Sequence[FieldValues],
    value: Any,
    op: Op,
) -> str | None:
    """Return the option that maps a field, if this value of it may mean that ``op`` failed."""
    path = column.path
    name = _name(column.path)
    if _FAILURE.fullmatch(name):
        is_setting = type(value) in (int, float) and not name.startswith("err")
        if is_setting or not is_error(value, op.value):
            return None
        if value is True and _NO_EFFECT.fullmatch(name):
            return f"failed={path}"
        return f"error={path}"
    if type(value) is str:
        return f"outcome={path}" if _FAILURE.fullmatch(word_of(value).lower()) else None
    if value is not False:
        return None
    with_result = [other for other in completions if other.f in READS and other.has_value]
    is_false_with_result = any((bool, False) in other.sample for other in with_result)
    if _SUCCESS.fullmatch(name):
        if column.f in READS:  # it may only mean that the key was absent, or be unused
            is_empty = column.f in ("dequeue", "pop") and path.lower() == "output.ok"
            return None if is_false_with_result or is_empty else f"outcome={path}"
    elif column.f in READS or _is_unrelated_flag(tally, completions, with_result):
        return None
    if column.f == "cas":  # unlike a failure, false also says that the value was another one
        return f"output=cas:{path}"
    ever_true = {other.f for other in completions if (bool, True) in other.sample}
    is_shared = path.lower().startswith("output.")  # Go writes the members that it never set
    if column.f not in ever_true and (is_false_with_result or (is_shared and ever_true)):
        return None
    some_update_never_sets_it = any(other.f not in ever_true | READS for other in completions)
    if is_shared and ever_true and some_update_never_sets_it:
        return f"outcome={column.f}:{path}"
    return f"outcome={path}"


def _is_unrelated_flag(
    tally: FieldTally, completions: Sequence[FieldValues], with_result: Sequence[FieldValues]
) -> bool:
    """Return whether a flag is also false for reads with results, or for nearly all updates."""
    if any((bool, False) in column.sample for column in with_result):
        is_true = [column for column in completions if (bool, True) in column.sample]
        if {column.f for column in is_true} != {"cas"}:
            return True
    updates = [column for column in completions if column.f not in READS]
    total = sum(
        n for (f, type_, _), n in tally.kinds.items() if type_ == "ok" and f not in READS
    )
    is_never_true = not any((bool, True) in column.sample for column in updates)
    return is_never_true and sum(column.count for column in updates) == total
