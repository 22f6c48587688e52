"""Checks a file again under its other readings, and rejects it if the verdict depends on one.

A reading is a set of options, so a rejection suggests the very options that were tried. Those for
unused fields come from ``history.field_roles``, and those for errors and initial values from here.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import le
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import BudgetExhausted
from splitbrain.checkers.restating import with_notes
from splitbrain.checkers.result_text import excerpt
from splitbrain.checkers.statement import hint
from splitbrain.checkers.verdict import INVALID, VALID, Result
from splitbrain.errors import RequestError
from splitbrain.history.conditions import MAYBE, VERSIONED_KV
from splitbrain.history.contradictions import Contradiction
from splitbrain.history.error_texts import meaning_of, typed_part
from splitbrain.history.excerpt import Unsplittable
from splitbrain.history.field_map import FieldMap, parse_fields
from splitbrain.history.field_roles import ANY_VERDICT, Reading, rejection
from splitbrain.history.field_sample import flattened
from splitbrain.history.formats import OPERATIONS, Recorded
from splitbrain.history.functions import READS
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.history.operation_records import expects_zero
from splitbrain.history.renaming import flags, matching_name, word_of

Recheck = Callable[[FieldMap, Mapping[str, Any]], Result]
"""Checks the file again, with these fields and with additional options of the model."""

_TEXTS_MAX: Final = 5
_INITIAL: Final = (
    r"\w*(init(ial)?|default)(val(ue)?s?|state|data|contents?|register|kv|count(er)?)?"
)


def require_same_verdict(
    result: Result, readings: Iterable[Reading], fields: FieldMap, recheck: Recheck
) -> None:
    """Try each reading, and then one reading of each field together.

    Raises:
        Contradiction: the verdict changes, or a reading explains one of the anomalies.
    """
    if result.reason == "budget":
        return
    relevant = [reading for reading in readings if result.verdict in reading.verdicts]
    trials = [[reading] for reading in relevant]
    together = {tuple(reading.paths): reading for reading in reversed(relevant)}
    if len(together) > 1:
        trials.append([*together.values()])
    for trial in trials:
        options = [option for reading in trial for option in reading.options]
        other_fields, settings = fields.joined(parse_fields(options)), dict[str, Any]()
        for reading in trial:
            settings |= reading.settings
            if reading.errors:
                other_fields = other_fields.joined(FieldMap(words={"error": reading.errors}))
        try:
            other = recheck(other_fields, settings)
        except RequestError:  # the file cannot be read in this way
            continue
        if any(
            option.startswith("key=") for option in options
        ):  # more keys have more anomalies
            is_explained = any(map(_is_likely_key, trial)) and _onset(other) > _onset(result)
        else:
            is_explained = _explains_anomaly(other, result)
        if other.verdict != result.verdict or is_explained:
            raise Contradiction(trial[0].op, rejection(trial))


def _explains_anomaly(other: Result, result: Result) -> bool:
    """Return whether another result has fewer or later anomalies, and no earlier ones."""
    if other.undecided or other.reason == "budget":
        return False
    before = sorted(anomaly.detected_at for anomaly in result.evidence)
    after = sorted(anomaly.detected_at for anomaly in other.evidence)
    return after != before and len(after) <= len(before) and all(map(le, before, after))


def with_initial_hint(
    result: Result, history: History, fields: FieldMap, recheck: Recheck
) -> Result:
    """Suggest an initial value if that explains the first read of a value that was never written.

    The verdict stays invalid, because a system may also return garbage before its first write.
    """
    garbage = [found.blamed for found in result.evidence if found.kind == "garbage-read"]
    index = min((index for index in garbage if index is not None), default=None)
    if index is None:
        return result
    end = history.at(history.completion(index) or index)
    request = history.at(history.invocation(end.index) or 0).value
    if end.type == "ok" and end.f in READS:
        value = end.value
    elif end.type == "ok" and end.f == "cas" and isinstance(request, list):
        value = request[0]
    elif "observed" in (ext := end.ext or {}):
        value = ext["observed"]
    else:
        return result
    try:
        other = recheck(fields, {"initial": value})
    except (RequestError, BudgetExhausted, Unsplittable):
        return result
    if not _explains_anomaly(other, result):
        return result
    option = f"--initial {shlex.quote(msgspec.json.encode(value).decode())}"
    outcome = "has no anomaly" if other.verdict != INVALID else "has only its other anomalies"
    advice = f"if {excerpt(value)} is the value before the first write, add {option}"
    return with_notes(result, hint(f"{advice}; the history then {outcome}"))


def _is_likely_key(reading: Reading) -> bool:
    """Return whether a reading supplies a missing key, or extends one with a name such as table."""
    keys = [option for option in reading.options if option.startswith("key=")]
    return any("+" not in key or reading.verdicts == ANY_VERDICT for key in keys)


def _onset(result: Result) -> int:
    """Return the index of the event that completes the first anomaly."""
    return min((max(anomaly.ops, default=0) for anomaly in result.evidence), default=0)


def error_readings(recorded: Recorded, fields: FieldMap) -> Iterator[Reading]:
    """Yield the other meanings of uncertain errors, unless the file gives the types itself."""
    if recorded.format != OPERATIONS and not fields.derives_types:
        return
    stated = fields.error_meanings
    uncertain = [
        op
        for op in recorded.history
        if op.error is not None and op.type != "ok" and op.process != NEMESIS
        if meaning_of(op.error, stated) is None
    ]
    if reads := [op for op in uncertain if op.f in READS]:
        yield _error_reading(reads, VALID, "found no value", "absent", tried="absent")
    if failed := [op for op in uncertain if op.type == "fail" and op.f not in READS]:
        yield _error_reading(failed, INVALID, "certainly had no effect", "fail", tried="info")


def _error_reading(
    ops: Sequence[Op], verdict: str, claim: str, meaning: str, *, tried: str
) -> Reading:
    texts = [*dict.fromkeys(op.error or "" for op in ops)]
    listed = ", ".join(f'"{text:.80}"' for text in texts[:_TEXTS_MAX])
    if len(texts) > _TEXTS_MAX:
        listed += f" and {len(texts) - _TEXTS_MAX:,} more"
    part = typed_part(texts[0])
    return Reading(
        ops[0],
        f"the verdict depends on what these errors mean: {listed}",
        verdicts=(verdict,),
        advice=f"If this {ops[0].f} {claim}, add {flags(f'error:{meaning}={part}')}. "
        f"Otherwise, add {flags(f'error:info={part}')}",
        errors=dict.fromkeys(texts, tried),
    )


def maybe_readings(history: Iterable[Op]) -> Iterator[Reading]:
    """Yield the reading in which ``ErrMaybe`` is an ordinary unknown outcome."""
    if op := next((op for op in history if op.value == MAYBE), None):
        yield Reading(
            op,
            f"the verdict depends on what {MAYBE} means",
            verdicts=(INVALID,),
            advice="If the server processed such a put before it returned, as MIT's 6.5840 "
            f"requires, add --model {VERSIONED_KV}. Otherwise, add {flags(f'error:info={MAYBE}')}",
            errors={MAYBE: "info"},
        )


def initial_readings(recorded: Recorded, fields: FieldMap, verdict: str) -> Iterator[Reading]:
    """Yield the initial values that the wrapper may state, or that a cas or a read suggests.

    Raises:
        Contradiction: the wrapper may state another initial value for each key.
    """
    history, wrapper = recorded.history, recorded.settled.remarks.wrapper
    is_go = recorded.format == OPERATIONS and recorded.model == "kv"
    if not history or not (wrapper or is_go):
        return
    results = [op.value for op in history if op.type == "ok" and op.f in READS]
    if is_go and None not in results and "initial" not in recorded.options:
        swaps = (op for op in history if op.f == "cas" and expects_zero(op.value))
        if op := next(swaps, None):
            yield _initial(op, op.value[0], "Go's zero value")
    if verdict == INVALID:
        texts = dict.fromkeys(result for result in results if type(result) is str)
        for text in texts:
            if meaning_of(text) == "absent" or text.strip("<()>") in ("nil", "null"):
                yield _initial(history[0], text, "the text that reads return for an absent key")
    if wrapper:
        yield from _wrapper_readings(recorded, fields, verdict, results)


def _wrapper_readings(
    recorded: Recorded, fields: FieldMap, verdict: str, results: Sequence[Any]
) -> Iterator[Reading]:
    """Yield the members that may be initial values.

    Such a member is named like one, or holds a value that was never written, but was read or is
    paired with a key.
    """
    history, wrapper = recorded.history, recorded.settled.remarks.wrapper
    arguments = [op.value for op in history if op.type == "invoke" and op.value is not None]
    written, types = _words(arguments), set(map(type, arguments))
    keys = {word_of(op.key) for op in history if op.key is not None}
    unexplained = (
        set(map(word_of, results)) - written - {"null"} if verdict == INVALID else set()
    )
    for path, value in flattened(wrapper).items():
        is_named = matching_name([path.rpartition(".")[2]], [_INITIAL]) is not None
        is_read = not unexplained.isdisjoint(_words(value))
        by_key = _by_key(value, keys)
        is_data = bool(by_key) and all(
            type(v) in types and word_of(v) not in written for v in by_key.values()
        )
        if fields.ignores(path) or not (is_read or is_data or is_named):
            continue
        if not isinstance(value, dict | list) or keys.isdisjoint([*by_key, *_words(value)]):
            if value not in ({}, []):
                yield _initial(history[0], value, f'the wrapper\'s "{path}"', path)
        elif keys <= by_key.keys() and len({word_of(by_key[key]) for key in keys}) == 1:
            yield _initial(history[0], by_key[min(keys)], f'the wrapper\'s "{path}"', path)
        elif is_read or not all(results):
            problem = f'the wrapper\'s "{path}" may hold an initial value for each key'
            advice = "Record these values as writes that precede the other operations"
            reading = Reading(history[0], problem, [path], advice=advice)
            raise Contradiction(reading.op, rejection([reading]))


def _by_key(value: Any, keys: set[str]) -> dict[str, Any]:
    """Return the values that a map, or a list of pairs, assigns to these keys."""
    rows = [*map(list, value.items())] if isinstance(value, dict) else value
    if not isinstance(rows, list):
        return {}
    found = {}
    for row in rows:
        cells = [*row.values()] if isinstance(row, dict) else row
        match cells:
            case [key, item] if word_of(key) in keys:
                found[word_of(key)] = item
    return found


def _words(value: Any) -> set[str]:
    """Return the texts of a value and of everything in it."""
    items = [*value.values()] if isinstance(value, dict) else value
    return {word_of(value)}.union(*map(_words, items if isinstance(items, list) else ()))


def _initial(op: Op, value: Any, origin: str, *paths: str) -> Reading:
    text = msgspec.json.encode(value).decode()
    advice = f"If it is {origin}, add --initial {shlex.quote(text)}"
    if not paths:
        advice += ". If a key starts without a value, add --initial null"
    problem = "the verdict depends on the initial value"
    return Reading(
        op, problem, paths, verdicts=ANY_VERDICT, advice=advice, settings={"initial": value}
    )
