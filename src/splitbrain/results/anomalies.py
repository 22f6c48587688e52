"""Collects the anomalies of all checkers, and the uncaught exceptions of a run."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from splitbrain.checkers.runs.unhandled import exception_class, is_mistake
from splitbrain.checkers.verdict import Anomaly, Result, sort_anomalies
from splitbrain.contracts.testbed import UNCAUGHT
from splitbrain.history.op import Op


class ReportedAnomaly(NamedTuple):
    """One anomaly and the name of the checker that found it."""

    checker: str
    anomaly: Anomaly


def all_results(result: Result, name: str = "") -> Iterator[tuple[str, Result]]:
    yield name, result
    for checker, inner in result.checkers.items():
        yield from all_results(inner, f"{name}/{checker}" if name else checker)


def leaves(result: Result) -> list[tuple[str, Result]]:
    """Return the results that have no nested checkers, named by path, such as ``keys/linear``."""
    return [(name, inner) for name, inner in all_results(result) if not inner.checkers]


def findings(result: Result) -> tuple[ReportedAnomaly, ...]:
    """Return all anomalies, most harmful first, each with its innermost checker."""
    by_identity: dict[tuple[str, str, str, tuple[int, ...]], ReportedAnomaly] = {}
    for name, inner in sorted(all_results(result), key=lambda item: bool(item[1].checkers)):
        for anomaly in inner.anomalies:
            identity = (
                anomaly.kind,
                anomaly.explanation,
                repr(anomaly.key),
                tuple(anomaly.ops),
            )
            by_identity.setdefault(identity, ReportedAnomaly(name, anomaly))
    checkers = {id(finding.anomaly): finding.checker for finding in by_identity.values()}
    ordered = sort_anomalies(
        (finding.anomaly for finding in by_identity.values()), result.checkers
    )
    return tuple(ReportedAnomaly(checkers[id(anomaly)], anomaly) for anomaly in ordered)


def failing_operation(anomaly: Anomaly, ops: Mapping[int, Op]) -> tuple[Op, Op] | None:
    """Return the first and last event of the operation that revealed the anomaly.

    This is the operation that the checker blames, or else the last operation in the evidence.
    ``ops`` holds the events of the evidence, by index.
    """
    evidence = [ops[index] for index in sorted(set(anomaly.ops)) if index in ops]
    if not evidence:
        return None
    blamed_index = anomaly.blamed
    culprit = next((op for op in evidence if op.index == blamed_index), evidence[-1])
    process_events = [op for op in evidence if op.process == culprit.process]
    position = process_events.index(culprit)
    if culprit.type == "invoke":
        next_event = process_events[position + 1] if process_events[position + 1 :] else culprit
        return culprit, next_event if next_event.type != "invoke" else culprit
    previous_event = process_events[position - 1] if position else culprit
    return previous_event if previous_event.type == "invoke" else culprit, culprit


def pick(history: Sequence[Op], indexes: Iterable[int]) -> dict[int, Op]:
    """Look up events by their index, which may differ from their position in the history."""
    unique_indexes = dict.fromkeys(indexes)
    ops = {
        index: history[index]
        for index in unique_indexes
        if 0 <= index < len(history) and history[index].index == index
    }
    missing_indexes = unique_indexes.keys() - ops.keys()
    if missing_indexes:
        ops.update({op.index: op for op in history if op.index in missing_indexes})
    return {index: ops[index] for index in unique_indexes if index in ops}


def uncaught_exceptions(
    history: Iterable[Op], events: Iterable[Mapping[str, Any]]
) -> list[str]:
    """List the exceptions caused by bugs in clients, faults or background tasks, in time order.

    Network and database driver errors are not listed. After an uncaught exception, the run
    continues with an indeterminate operation or without the fault, so its verdict may still be
    valid.

    >>> ops = [
    ...     Op(time_ns=1, process=0, type="info", f="read", error="TimeoutError"),
    ...     Op(time_ns=3, process=1, type="info", f="read", error="KeyError: 'value'"),
    ... ]
    >>> uncaught_exceptions(ops, [{"time_ns": 2, "kind": UNCAUGHT, "text": "IndexError in gc.round"}])
    ['IndexError in gc.round', "KeyError: 'value' in the operation read"]
    """
    in_operations = [
        (op.time_ns, f"{op.error} in the operation {op.f}")
        for op in history
        if op.error and is_mistake(exception_class(op) or "")
    ]
    return [text for _, text in sorted([*in_operations, *background_exceptions(events)])]


def background_exceptions(events: Iterable[Mapping[str, Any]]) -> list[tuple[int, str]]:
    """Return the time and text of exceptions outside operations. Only simulations record them."""
    return [
        (event["time_ns"], str(event.get("text")))
        for event in events
        if event.get("kind") == UNCAUGHT and isinstance(event.get("time_ns"), int)
    ]
