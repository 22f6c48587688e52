"""The result and the nodes in which one anomaly was observed."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.first_write import is_known_write, is_write
from splitbrain.checkers.kinds import LOST_WRITE, NODE_CRASH, kind_id
from splitbrain.checkers.runs.replica_comparison import REPLICA_COMPARISON, ComparisonRecord
from splitbrain.checkers.verdict import FAILED, Anomaly
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomalies import failing_operation, pick


def wrong_result(anomaly: Anomaly, history: Sequence[Op]) -> Op | None:
    """Return the completion with the wrong result, or None if no single result was wrong.

    If two results contradict each other, this is the later one. Its node may only have forwarded it.
    """
    evidence = pick(history, sorted(anomaly.ops))
    operation = failing_operation(anomaly, evidence)
    if operation is None or is_divergence(anomaly):
        return None
    _, last = operation
    if last.process == NEMESIS:
        return None
    if kind_id(anomaly.kind) == "failed-write-visible" or anomaly.write_outcome == FAILED:
        # The rejection was wrong, not the read. The evidence may only have its invocation, and the
        # operation that observed the write can itself be a failed compare-and-swap.
        steps = step_events(anomaly, history)
        if writes := [
            op for op in steps if op.type != "ok" and is_known_write(op) and op != last
        ]:
            return next((op for op in writes if op.type == "fail"), writes[0])
    return None if is_lone_write(anomaly, history) else last


def observed_nodes(anomaly: Anomaly, history: Sequence[Op]) -> tuple[str, ...]:
    """Return the node that crashed, or all nodes whose data differs from that of a majority."""
    node = (anomaly.picture or {}).get("node")
    if not isinstance(node, str):
        return ()
    if not is_divergence(anomaly):
        return (node,) if anomaly.kind == NODE_CRASH else ()
    for op in pick(history, anomaly.ops).values():
        if op.f == "phase" and (record := value_of(op).get(REPLICA_COMPARISON)):
            return msgspec.convert(record, ComparisonRecord).dissenters()
    return (node,)


def is_lone_write(anomaly: Anomaly, history: Sequence[Op]) -> bool:
    """Whether the evidence of a lost write consists only of that write."""
    evidence = pick(history, anomaly.ops)
    operation = failing_operation(anomaly, evidence)
    if operation is None or kind_id(anomaly.kind) != LOST_WRITE:
        return False
    return is_write(operation[0]) and evidence.keys() <= {op.index for op in operation}


def step_events(anomaly: Anomaly, history: Sequence[Op]) -> list[Op]:
    """Return the events that the lines of an anomaly's evidence describe."""
    return list(pick(history, (step.op for step in anomaly.steps if step.op >= 0)).values())


def is_divergence(anomaly: Anomaly) -> bool:
    return kind_id(anomaly.kind) == "divergence"
