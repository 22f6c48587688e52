"""Determine whether the write that an anomaly is about was acknowledged.

A checker can set ``Anomaly.write_outcome`` itself. Otherwise the outcome comes from the history,
provided that the evidence leaves no doubt about it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress

from msgspec.structs import replace

from splitbrain.checkers.first_write import is_known_write
from splitbrain.checkers.kinds import concerns_a_write
from splitbrain.checkers.verdict import (
    ACKNOWLEDGED,
    FAILED,
    INDETERMINATE,
    INVALID,
    Anomaly,
    Result,
    WriteOutcome,
)
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op


def outcome_of(completions: Iterable[Op | None]) -> WriteOutcome:
    """Return the outcome of a write, given the last event of each attempt, or None if it is open.

    >>> failure = Op(process=0, type="fail", f="add")
    >>> outcome_of([failure]), outcome_of([failure, None])
    ('failed', 'unknown')
    """
    types = {"info" if end is None else end.type for end in completions}
    if "ok" in types:
        return ACKNOWLEDGED
    return FAILED if types == {"fail"} else INDETERMINATE


def with_write_outcomes(result: Result, history: History) -> Result:
    """Fill in the outcomes that the checkers of a result did not record."""
    if result.verdict != INVALID:
        return result
    anomalies = tuple(_with_outcome(anomaly, history) for anomaly in result.anomalies)
    checkers = {
        name: with_write_outcomes(inner, history) for name, inner in result.checkers.items()
    }
    if anomalies == tuple(result.anomalies) and checkers == result.checkers:
        return result
    return replace(result, anomalies=anomalies, checkers=checkers)


def _with_outcome(anomaly: Anomaly, history: History) -> Anomaly:
    if not isinstance(anomaly, Anomaly):  # a plugin's file model is not validated
        return anomaly
    if anomaly.write_outcome is not None or not concerns_a_write(anomaly.kind):
        return anomaly
    writes = _writes_among(anomaly.ops, history)
    if anomaly.kind == "stale-read" and _has_other_read(anomaly, history):
        return anomaly  # the write in question may be an unlisted one that another read saw
    # The operation that revealed the anomaly may also write, as a transaction or a cas does.
    ends = [end for end, indexes in writes.values() if anomaly.detected_at not in indexes]
    if not ends:
        ends = [end for end, _ in writes.values()]
    outcomes = {outcome_of([end]) for end in ends}
    return replace(anomaly, write_outcome=outcomes.pop()) if len(outcomes) == 1 else anomaly


def _has_other_read(anomaly: Anomaly, history: History) -> bool:
    """Whether the evidence includes a read that completed before the anomaly was revealed."""
    for index in anomaly.ops:
        with suppress(LookupError, TypeError):
            is_earlier = index < anomaly.detected_at and history.at(index).type == "ok"
            if is_earlier and not _writes_among([index], history):
                return True
    return False


def _writes_among(
    indexes: Collection[int], history: History
) -> dict[int, tuple[Op | None, tuple[int, int | None]]]:
    """Map the invocation of each write to its completion, and to the indexes of both events."""
    writes: dict[int, tuple[Op | None, tuple[int, int | None]]] = {}
    for index in indexes:
        try:
            op = history.at(index)
        except (LookupError, TypeError):  # a plugin's checker may refer to anything
            continue
        begin = index if op.type == "invoke" else history.invocation(index)
        if op.process != NEMESIS and begin is not None and is_known_write(history.at(begin)):
            end = history.completion(begin)
            completion = None if end is None else history.at(end)
            writes[begin] = completion, (begin, end)
    return writes
