"""Helpers that give all checkers the same format for values, anomalies and summaries."""

from __future__ import annotations

import json
import shlex
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from splitbrain.checkers.examples import keep_examples, represented
from splitbrain.checkers.number_text import plural
from splitbrain.checkers.observations import (
    require_observed,
)
from splitbrain.checkers.restating import restated
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.time_text import TimeFormat
from splitbrain.checkers.verdict import (
    INVALID,
    UNKNOWN,
    VALID,
    Anomaly,
    Observation,
    Result,
    Step,
    WriteOutcome,
)
from splitbrain.errors import BadOperation
from splitbrain.history.history import Frozen, History, freeze
from splitbrain.history.op import Op

LISTED_MAX: Final = 50
NAMES_MAX: Final = 10
"""The maximum number of names in a list."""
_EXCERPT_MAX: Final = 80
_STRING_MAX: Final = 40
_STRING_END: Final = 18


def show(value: Any) -> str:
    """Format a frozen value for a message."""
    if isinstance(value, tuple) and value[:1] == (Frozen.MAP,):
        return "{" + ", ".join(f"{show(name)} {show(item)}" for name, item in value[1:]) + "}"
    if isinstance(value, tuple):
        return "[" + " ".join(show(item) for item in value) + "]"
    if isinstance(value, str):
        return _quoted(value)
    return "nil" if value is None else str(value)


def _quoted(text: str) -> str:
    """An abbreviated string gets a checksum, because two values may differ only in the middle."""
    if len(text) <= _STRING_MAX:
        return json.dumps(text, ensure_ascii=False)
    ends = f"{text[:_STRING_END]}...{text[-_STRING_END:]}"
    checksum = zlib.crc32(text.encode(errors="surrogatepass"))
    return f"{json.dumps(ends, ensure_ascii=False)} (CRC {checksum:08x})"


def excerpt(value: Any) -> str:
    """Format any value of a history for a message, truncated if it is long."""
    text = show(freeze(value))
    return text if len(text) <= _EXCERPT_MAX else f"{text[:_EXCERPT_MAX]}..."


def key_prefix(key: Any) -> str:
    """Return the prefix of a sentence about one key, or "" if the history has only one object."""
    return "" if key is None else f"key {show(key)}: "


def seconds(time_ns: int) -> float:
    return round(int(time_ns) / 1e9, 6)


def quantiles(times_ns: Sequence[int], shares: Sequence[float]) -> dict[str, float] | None:
    """Return the given quantiles of sorted times, in seconds, or None if there are no times."""
    count = len(times_ns)
    positions = {share: min(count - 1, int(count * share)) for share in shares}
    return {f"{q:g}": seconds(times_ns[p]) for q, p in positions.items()} if count else None


def step(op: Op, text: str, *, stated_outcome: WriteOutcome | None = None) -> Step:
    """Return a line of evidence about one event."""
    return Step(op.index, op.time_ns, text, stated_outcome=stated_outcome)


def process_step(
    op: Op, action: str, *, request: str = "", stated_outcome: WriteOutcome | None = None
) -> Step:
    """Return a line of evidence about what an event's process, or its ``request``, did.

    >>> op = Op(process=3, type="fail", f="cas")
    >>> process_step(op, "read 5").text, process_step(op, "failed", request="cas").text
    ('process 3 read 5', "process 3's cas failed")
    """
    phrase = f"process {op.process}'s {request}" if request else f"process {op.process}"
    return Step(
        op.index,
        op.time_ns,
        f"{phrase} {action}",
        process_phrase=phrase,
        stated_outcome=stated_outcome,
    )


def because(text: str, *, stated_outcome: WriteOutcome | None = None) -> Step:
    """Return a concluding line of evidence that belongs to no event."""
    return Step(-1, -1, text, stated_outcome=stated_outcome)


def anomaly_from_steps(
    kind: str,
    steps: Sequence[Step],
    *ops: Op | int,
    key: Any = None,
    noun: str = "key",
    culprit: int = -1,
    times: TimeFormat | None = None,
    **more: Any,
) -> Anomaly:
    """Create an anomaly whose explanation has one sentence for each step.

    ``noun`` is the kind of object that ``key`` identifies, such as a lock.  ``times`` is needed
    only if the text of a step has times of its own.  ``more`` is passed to ``anomaly``.

    >>> steps = [Step(5, -1, "process 1 acquired it"), Step(3, -1, "process 0 acquired it")]
    >>> anomaly_from_steps("two-holders", steps, 3, 5, key=7, noun="lock").explanation
    'lock 7: at event 3, process 0 acquired it. At event 5, process 1 acquired it'
    """
    steps = sorted(steps, key=lambda line: (line.op < 0, line.op))
    times = times or TimeFormat(line.time_ns for line in steps if line.op >= 0)
    first, *others = (
        line.text
        if line.op < 0
        else f"at {times.time_or_event(line.time_ns, line.op)}, {line.text}"
        for line in steps
    )
    prefix = key_prefix(key) if noun == "key" or key is None else f"{noun} {key}: "
    text = ". ".join([prefix + first, *(other[:1].upper() + other[1:] for other in others)])
    return anomaly(
        kind, text, *ops, key=key, key_noun=noun, culprit=culprit, steps=steps, **more
    )


counted = plural


def name_list(names: Sequence[str], *, has_more: bool = False) -> str:
    """List the first names, and count the others.

    >>> name_list(["a", "b"]), name_list(["a", "b"], has_more=True)
    ('a and b', 'a, b and others')
    """
    shown, unlisted = list(names[:NAMES_MAX]), len(names) - NAMES_MAX
    if has_more or unlisted > 0:
        shown.append("others" if has_more else f"{unlisted:,} more")
    return f"{', '.join(shown[:-1])} and {shown[-1]}" if len(shown) > 1 else "".join(shown)


def anomaly(
    kind: str,
    text: str,
    *ops: Op | int,
    key: Any = None,
    culprit: int = -1,
    steps: Iterable[Step] = (),
    write_outcome: WriteOutcome | None = None,
    key_noun: str = "key",
    kind_title: str = "",
    kind_description: str = "",
    hint_lines: tuple[str, ...] = (),
    **more: Any,
) -> Anomaly:
    """Create an anomaly that involves the given events.

    ``culprit`` is the index of the impossible event.  It defaults to the last one.  ``more`` is
    added to the picture.
    """
    indexes = tuple(sorted({op if isinstance(op, int) else op.index for op in ops}))
    picture = {"op": indexes[-1] if culprit < 0 else culprit, **more}
    return Anomaly(
        kind=kind,
        explanation=text,
        ops=indexes,
        key=key,
        picture=picture,
        steps=tuple(steps),
        write_outcome=write_outcome,
        key_noun=key_noun,
        kind_title=kind_title,
        kind_description=kind_description,
        hint_lines=hint_lines,
    )


def result(
    kernel: str,
    anomalies: Sequence[Anomaly],
    stats: Mapping[str, Any],
    summary: str | Statement,
    *,
    more: str | None = None,
    count: int = 0,
    assumed: tuple[str, ...] = (),
    observations: Iterable[Observation] = (),
) -> Result:
    """Return a valid result with ``summary``, or an invalid one if there are anomalies.

    The summary of an invalid result is the first anomaly's explanation, followed by ``more``.
    ``count`` is the total number of anomalies, if ``anomalies`` does not represent all of them.
    A shortfall in ``observations`` can change valid to unknown.
    """
    count = max(count, represented(anomalies))
    listed = keep_examples(anomalies, LISTED_MAX)
    if listed:
        more = (f"; {count} anomalies" if count > 1 else "") if more is None else more
        summary = f"{listed[0].explanation}{more}"
    outcome = Result(
        verdict=INVALID if listed else VALID,
        summary=str(summary),
        anomalies=listed,
        stats={**stats, **total_stats(count, len(listed))},
        kernel=kernel,
        assumed=assumed,
    )
    if isinstance(summary, Statement):
        outcome = restated(outcome, summary)
    return require_observed(outcome, *observations)


def unknown(reason: str, summary: str | Statement, **more: Any) -> Result:
    if isinstance(summary, Statement):
        return Result.of(UNKNOWN, summary, reason=reason, **more)
    return Result(verdict=UNKNOWN, summary=summary, reason=reason, **more)


def unknown_function(invoke: Op, what: str, functions: Iterable[str]) -> BadOperation:
    """Return the error for an operation that a model does not support.

    ``what`` names the modeled object, such as ``a set``.
    """
    option = shlex.quote(f"f:NAME={invoke.f}") if invoke.f.isprintable() else "f:NAME=FUNCTION"
    return BadOperation(
        invoke,
        f"{what} does not support the function {invoke.f!r}, only "
        f"{', '.join(sorted(functions))}. Choose another --model, or rename the function "
        f"with --field {option}",
    )


def total_stats(count: int, listed: int) -> dict[str, int]:
    """Return the ``stats`` entry for the number of anomalies, if not all of them are listed."""
    return {"anomalies": count} if count > listed else {}


def acknowledged(history: History, f: str) -> Iterator[tuple[Op, Op]]:
    """Yield the invocation and completion of each successful call of a function."""
    for invoke, end in history.invocations():
        if invoke.f == f and end is not None and end.type == "ok":
            yield invoke, end
