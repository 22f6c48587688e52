"""When an anomaly became visible, and in which period its damage was done."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from splitbrain.checkers.first_write import is_known_write, is_write
from splitbrain.checkers.kinds import LOST_WRITE, kind_id
from splitbrain.checkers.runs.replica_comparison import key_entry
from splitbrain.checkers.verdict import FAILED, Anomaly
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomalies import failing_operation, pick


class Symptom(NamedTuple):
    """When and where an anomaly became visible.

    Attributes:
        wrong: the completion with the wrong result, or None if no single result was wrong.
        earlier: the completions in the evidence that precede it.
        begin_ns, end_ns: the period in which the damage was done.
        invoked_ns: when the operation with the wrong result began.
        is_latent: whether the damage may have existed unnoticed for all of that period.
    """

    wrong: Op | None
    earlier: Sequence[Op]
    begin_ns: int
    end_ns: int
    invoked_ns: int = 0
    is_latent: bool = False


def symptom_of(anomaly: Anomaly, history: Sequence[Op]) -> Symptom | None:
    """Return None for an anomaly that refers to no event."""
    evidence = pick(history, sorted(anomaly.ops))
    operation = failing_operation(anomaly, evidence)
    if operation is None:
        return None
    first, last = operation
    if is_divergence(anomaly):
        since_ns = _unrepaired_since_ns(anomaly, history)
        return Symptom(None, (), since_ns, last.time_ns, is_latent=True)
    if last.process == NEMESIS:
        return Symptom(None, (), first.time_ns, last.time_ns)
    steps = step_events(anomaly, history)
    # The operation that observed a failed write can itself be a failed compare-and-swap.
    writes = [op for op in steps if op.type != "ok" and is_known_write(op) and op != last]
    if shows_failed_write(anomaly) and writes:
        # The rejection was wrong, not the read. The evidence may only have its invocation.
        wrong = next((op for op in writes if op.type == "fail"), writes[0])
        return Symptom(wrong, (wrong,), wrong.time_ns, wrong.time_ns, wrong.time_ns)
    is_only_operation = evidence.keys() <= {first.index, last.index}
    if kind_id(anomaly.kind) == LOST_WRITE and is_only_operation and is_write(first):
        return Symptom(None, (last,), first.time_ns, history[-1].time_ns)
    earlier = [op for op in evidence.values() if op.type == "ok" and op.index < first.index]
    earlier = [op for op in earlier if op in steps] or earlier
    has_lost_write = kind_id(anomaly.kind) == LOST_WRITE and bool(earlier)
    if has_lost_write and (symptom := _loss_of_append(earlier[-1], anomaly.key, history)):
        return symptom
    if anomaly.kind == "stale-read" and anomaly.write_outcome == "acknowledged":
        # A correct read may have come from another replica.
        earlier = list(filter(is_known_write, earlier)) or earlier
    if earlier and (anomaly.kind == "revoked-key" or earlier[0].f == "detach"):
        # Only a revocation shows which keys a node associates with the lease.
        written_ns = earlier[0].time_ns
        return Symptom(last, earlier, written_ns, last.time_ns, first.time_ns, is_latent=True)
    begin = earlier[-1] if earlier else first
    return Symptom(last, earlier, begin.time_ns, last.time_ns, first.time_ns)


def step_events(anomaly: Anomaly, history: Sequence[Op]) -> list[Op]:
    """Return the events that the lines of an anomaly's evidence describe."""
    return list(pick(history, (step.op for step in anomaly.steps if step.op >= 0)).values())


def _loss_of_append(write: Op, key: Any, history: Sequence[Op]) -> Symptom | None:
    """Return the period in which an element left a list. The evidence only has the final read."""
    elements = _micro_values(write, "append", key)
    seen, miss = write, None
    for op in history if elements else ():
        if op.type != "ok" or op.index <= write.index:
            continue
        for read in _micro_values(op, "r", key):
            if isinstance(read, list | tuple) and all(each in read for each in elements):
                seen, miss = op, None
            else:
                miss = miss or op
    if miss is None:
        return None
    return Symptom(miss, (seen,), seen.time_ns, miss.time_ns, miss.time_ns)


def _micro_values(op: Op, f: str, key: Any) -> list[Any]:
    """Return the values of a transaction's reads or appends of one key."""
    micros = op.value if op.f == "txn" and isinstance(op.value, list | tuple) else ()
    triples = (micro for micro in micros if isinstance(micro, list | tuple) and len(micro) == 3)
    return [value for name, its_key, value in triples if (name, its_key) == (f, key)]


def _unrepaired_since_ns(divergence: Anomaly, history: Sequence[Op]) -> int:
    """Return when the first of the differing keys had its last write, or -1."""
    entries = (divergence.picture or {}).get("entries") or [key_entry(divergence.key)]
    written_ns = {
        key_entry(op.key): op.time_ns
        for op in history
        if op.type == "ok" and op.key is not None and is_known_write(op)
    }
    return min((written_ns[name] for name in entries if name in written_ns), default=-1)


def declared_node(anomaly: Anomaly) -> str:
    """Return the only node that the checker blames, or ""."""
    match anomaly.picture:
        case {"node": str(node)}:
            return node
    return ""


def shows_failed_write(anomaly: Anomaly) -> bool:
    return kind_id(anomaly.kind) == "failed-write-visible" or anomaly.write_outcome == FAILED


def is_divergence(anomaly: Anomaly) -> bool:
    return kind_id(anomaly.kind) == "divergence"
