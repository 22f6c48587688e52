"""Lists the other ways to read a file whose error texts or unused fields have no certain meaning.

The history is checked again under each reading that could change its verdict. If the verdict does
change, the file is refused with the options that choose a reading. No verdict ever comes from such
a reading, so a wrong guess here can cause a refusal, but never a wrong verdict.

- **Valid:** the reads with an uncertain error were dropped, but may have found the key absent.
- **Invalid:** the failed updates with an uncertain error may have taken effect, an unused field may
  report errors, or an unused field may be the key, or a part of it.
- **Either:** a key may start as Go's zero value, which only a cas would reveal, or an unused field
  may override the type of a completion.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from splitbrain.history.contradictions import Contradiction, with_replaced
from splitbrain.history.error_texts import meaning_of
from splitbrain.history.field_map import FieldMap, parse_fields
from splitbrain.history.formats import OPERATIONS, Recorded
from splitbrain.history.functions import READS
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.history.operation_records import expects_zero
from splitbrain.history.renaming import FieldFinder, record_of, renamed_event, word_of
from splitbrain.history.stand_ins import describes_earlier_attempts, names_server

_OUTCOME_NAME: Final = re.compile(r"err|status|code|exception|outcome|reason|(^|[._])(rc|ret)$")
_SUCCESS_NAME: Final = re.compile(r"(^|\.)(ok|success)$")
_CONTAINER_NAME: Final = re.compile(
    r"(^|\.)(table|bucket|collection|namespace|keyspace|database|db|schema|tenant|column)"
    r"[-_]?(id|name)?$"
)
_READINGS_MAX: Final = 3
"""The number of fields that are tried as an outcome, and as a key."""
_TEXTS_MAX: Final = 5
_VALUES_MAX: Final = 16
_OPERATIONS_MIN: Final = 20
"""In fewer operations than this, a harmless field may well separate the ones that conflict."""


class AlternativeReading(msgspec.Struct, frozen=True):
    """Another meaning of a file.

    Attributes:
        op: an event that the reading changes.
        problem: the refusal, for the case that the reading has another verdict.
        change: returns an event as the reading has it, given the invocation and the completion.
        options: the options of the model that the reading sets.
    """

    op: Op
    problem: str
    change: Callable[[Op, Op, Op], Op] = lambda op, _invoke, _end: op
    options: Mapping[str, Any] = {}

    def apply(self, history: History) -> History:
        changed = {}
        for invoke, end in _operations(history):
            for op in (invoke, end):
                if (other := self.change(op, invoke, end)) is not op:
                    changed[op.index] = other
        return with_replaced(history, changed)


def _operations(history: History) -> Iterator[tuple[Op, Op]]:
    """Yield each invocation with its completion, or with itself if it has none."""
    return ((invoke, end or invoke) for invoke, end in history.invocations())


def _option(text: str) -> str:
    return f"--field {shlex.quote(text)}"


def _uncertain_errors(recorded: Recorded, fields: FieldMap) -> list[Op]:
    """Return the completions with an uncertain error, unless the file gives their types itself."""
    if recorded.format != OPERATIONS and not fields.derives_types:
        return []
    stated = fields.words.get("error", {})
    return [
        op
        for op in recorded.history
        if op.error is not None and op.type != "ok" and op.process != NEMESIS
        if meaning_of(op.error, stated) is None
    ]


def _quoted(ops: Sequence[Op]) -> tuple[str, str]:
    """Return the errors as a list, and a part of the first that an option can name."""
    texts = [*dict.fromkeys(op.error or "" for op in ops)]
    listed = ", ".join(f'"{text:.80}"' for text in texts[:_TEXTS_MAX])
    if len(texts) > _TEXTS_MAX:
        listed += f" and {len(texts) - _TEXTS_MAX:,} more"
    longest_part = max(texts[0].split(","), key=len)
    return listed, longest_part.strip()[:80]


def with_options(first: Op, problem: str, options: Sequence[str]) -> AlternativeReading:
    """Return the reading in which these values of ``--field`` determine the outcomes."""
    finder = FieldFinder(parse_fields(options))

    def change(op: Op, _invoke: Op, _end: Op) -> Op:
        if op.type not in ("ok", "fail") or (op.ext is None and op.error is None):
            return op
        try:
            event = renamed_event(record_of(op), finder)
        except ValueError:  # the field has a value without a known meaning
            raise Contradiction(first, problem) from None
        ext = op.ext
        if "observed" in event:
            ext = {**(ext or {}), "observed": event["observed"]}
        return replace(op, type=event["type"], value=event.get("value"), ext=ext)

    return AlternativeReading(first, problem, change)


def initial_readings(recorded: Recorded) -> Iterator[AlternativeReading]:
    """Yield the reading that keys start as a zero value that a cas expects, if no read found nil."""
    if recorded.format != OPERATIONS or recorded.model != "kv":
        return
    if any(op.type == "ok" and op.f in READS and op.value is None for op in recorded.history):
        return
    for op in recorded.history:
        if op.type == "invoke" and op.f == "cas" and expects_zero(op.value):
            zero = msgspec.json.encode(op.value[0]).decode()
            problem = (
                f"the verdict depends on the initial value, which no read shows. If a key starts "
                f"as {zero}, as in Go, add --initial {shlex.quote(zero)}. If it starts without a "
                "value, add --initial null"
            )
            yield AlternativeReading(op, problem, options={"initial": op.value[0]})
            return


def stricter_readings(recorded: Recorded, fields: FieldMap) -> Iterator[AlternativeReading]:
    """Yield the readings under which a valid history may be invalid."""
    reads = [op for op in _uncertain_errors(recorded, fields) if op.f in READS]
    if not reads:
        return
    texts = {op.error for op in reads}
    absent = recorded.options.get("initial")

    def change(op: Op, _invoke: Op, _end: Op) -> Op:
        if op.f in READS and op.type in ("fail", "info") and op.error in texts:
            return replace(op, type="ok", value=absent, error=None)
        return op

    listed, text = _quoted(reads)
    problem = (
        f"the verdict depends on what the errors of reads mean: {listed}. If a read with such an "
        f"error found no value, add {_option(f'error:absent={text}')}. If it failed, add "
        f"{_option(f'error:fail={text}')}"
    )
    yield AlternativeReading(reads[0], problem, change)


def weaker_readings(
    recorded: Recorded, fields: FieldMap, unused: Iterable[str], *, has_keys: bool
) -> Iterator[AlternativeReading]:
    """Yield the readings under which an invalid history may be valid."""
    uncertain = _uncertain_errors(recorded, fields)
    failed = [op for op in uncertain if op.type == "fail" and op.f not in READS]
    if failed:
        yield _unknown_failures(failed)
    paths = [*unused]
    if not paths:
        return
    operations = [*_operations(recorded.history)]
    has_types = recorded.format != OPERATIONS
    outcomes = (
        _as_outcome(path, operations, has_types=has_types)
        for path in paths
        if not (has_types and describes_earlier_attempts(path))
    )
    yield from islice(filter(None, outcomes), _READINGS_MAX)
    lacks_keys = has_keys and all(invoke.key is None for invoke, _ in operations)
    if lacks_keys and (not has_types or len(operations) >= _OPERATIONS_MIN):
        keys = (
            _as_key(path, operations, has_types=has_types)
            for path in paths
            if not names_server(path)
        )
        yield from islice(filter(None, keys), _READINGS_MAX)
    elif has_keys and not lacks_keys:
        key_field = fields.sources.get("key", ("key",))[0]
        keys = (
            _as_key(path, operations, has_types=has_types, prefix=f"{key_field}+")
            for path in paths
            if _CONTAINER_NAME.search(path.lower())
        )
        yield from islice(filter(None, keys), _READINGS_MAX)


def _unknown_failures(failed: Sequence[Op]) -> AlternativeReading:
    texts = {op.error for op in failed}

    def change(op: Op, _invoke: Op, _end: Op) -> Op:
        return replace(op, type="info") if op.type == "fail" and op.error in texts else op

    listed, text = _quoted(failed)
    problem = (
        f"the verdict depends on what the errors of failed updates mean: {listed}. If such an "
        f"update certainly had no effect, add {_option(f'error:fail={text}')}. Otherwise, add "
        f"{_option(f'error:info={text}')}"
    )
    return AlternativeReading(failed[0], problem, change)


def _field(op: Op, path: str) -> Any:
    if path == "error":
        return op.error
    return None if op.ext is None else op.ext.get(path)


def _as_outcome(
    path: str, operations: Sequence[tuple[Op, Op]], *, has_types: bool
) -> AlternativeReading | None:
    """Read the unusual values of a response's field as errors.

    If the file gives types itself, the name or the values of the field must also suggest errors.
    """
    ends = [
        end
        for invoke, end in operations
        if end.type in ("ok", "fail") and _field(invoke, path) is None
    ]
    counts = Counter(word_of(_field(end, path)) for end in ends if end.type == "ok")
    is_flag = bool(counts.keys() & {"true", "false"} and _SUCCESS_NAME.search(path.lower()))
    usual = {text for text in counts if meaning_of(text) == "ok"}
    if is_flag:
        if _is_left_unset(path, ends):
            return None
        usual = {"true", "null"}
    else:
        if counts and not usual:
            most_common, _ = counts.most_common(1)[0]
            usual = {most_common}
        usual |= _usual_with_results(path, ends)
    usual.add("null")

    def is_unusual(op: Op) -> bool:
        text = word_of(_field(op, path))
        if op.type == "fail" and not has_types:
            return meaning_of(text) == "info"
        return op.type == "ok" and text not in usual and meaning_of(text) != "absent"

    unusual = [end for end in ends if is_unusual(end)]
    if not unusual:
        return None
    texts = {word_of(_field(op, path)) for op in unusual}
    has_few_values = len(counts) <= max(_VALUES_MAX, len(ends) // 2)
    is_named = has_few_values and _OUTCOME_NAME.search(path.lower()) is not None
    has_errors = all(meaning_of(text) == "info" and not text.isdecimal() for text in texts)
    if has_types:
        is_likely = is_named or has_errors
    else:
        is_rare = 4 * len(unusual) <= len(ends)
        is_likely = is_named or has_errors or is_flag or is_rare
    if not is_likely:
        return None
    first = unusual[0]
    if is_flag:
        options = [f"outcome={path}"]
    else:
        successes = [text for text in sorted(usual) if meaning_of(text) != "ok"]
        options = [f"error={path}", *(f"error:ok={text}" for text in successes)]

    def change(op: Op, invoke: Op, _end: Op) -> Op:
        return replace(op, type="info", value=invoke.value) if is_unusual(op) else op

    problem = (
        f'the verdict depends on the field "{path}", which is {word_of(_field(first, path)):.60} '
        f"in this {first.f}. If it reports errors, add {' '.join(map(_option, options))}. If it "
        f"is harmless, add {_option(f'ignore={path}')}"
    )
    return AlternativeReading(first, problem, change)


def _usual_with_results(path: str, ends: Sequence[Op]) -> set[str]:
    """Return the value that a field has in most reads with a result, unless it is a known error."""
    reads = [end for end in ends if end.type == "ok" and end.f in READS and end.value]
    counts = Counter(word_of(_field(end, path)) for end in reads)
    return {
        text
        for text, n in counts.items()
        if 2 * n > len(reads) and meaning_of(text) not in ("fail", "info")
    }


def _is_left_unset(path: str, ends: Sequence[Op]) -> bool:
    """Return whether a flag is false in all of several updates of one function, but true elsewhere."""
    ever_true = {end.f for end in ends if _field(end, path) is True}
    if ever_true and ever_true <= {"dequeue", "pop"} and path.lower() == "output.ok":
        return True  # it only says whether there was an element
    counts = Counter(end.f for end in ends if _field(end, path) is False)
    return bool(ever_true) and any(
        n > 1 and f not in ever_true | READS for f, n in counts.items()
    )


def _as_key(
    path: str, operations: Sequence[tuple[Op, Op]], *, has_types: bool, prefix: str = ""
) -> AlternativeReading | None:
    """Read a field as the key, if it forms groups that are not those of the functions.

    A request must name its key, and the response cannot name another. ``prefix`` is set if the
    operations already have keys, which the field then extends.
    """

    def group_of(invoke: Op, end: Op) -> Any:
        value = _field(invoke, path)
        return _field(end, path) if value is None and not has_types else value

    if any(
        _field(end, path) not in (None, group_of(invoke, end)) for invoke, end in operations
    ):
        return None
    groups = [group_of(invoke, end) for invoke, end in operations]
    if not set(map(type, groups)) <= {int, str}:
        return None
    if not 1 < len(set(groups)) <= len(groups) // 2:  # a constant, or an ID of each request
        return None
    functions = [invoke.f for invoke, _ in operations]
    follows_function = len(set(zip(functions, groups, strict=True))) == len(set(functions))
    if follows_function:
        return None

    def change(op: Op, invoke: Op, end: Op) -> Op:
        group = group_of(invoke, end)
        return replace(op, key=[invoke.key, group] if prefix else group)

    first = operations[0][0]
    problem = (
        f'the verdict depends on whether the field "{path}" names separate objects. If it does, '
        f"add {_option(f'key={prefix}{path}')}. If it is harmless, add {_option(f'ignore={path}')}"
    )
    return AlternativeReading(first, problem, change)
