"""Tests of the edge checker, against a brute-force oracle and on small explicit histories."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.env.random import Random, Stream
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.systems.minitikv.checkers.edge import EdgeChecker

MS = 1_000_000


def check(ops: list[Op] | History) -> Result:
    history = ops if isinstance(ops, History) else History(ops)
    return EdgeChecker().check(history, {}, Budget(60))


class Devices:
    """Generates a random correct history of three devices that share one list."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.time_ns = 0
        self.ops: list[Op] = []
        self.cluster: list[int] = []
        self.queues: list[list[int]] = [[], [], []]
        self.caches: list[tuple[int, list[int]]] = [(0, []) for _ in self.queues]
        for element in range(1, 40):
            self.step(element)
        for device, queue in enumerate(self.queues):
            self.cluster += queue
            queue.clear()
            self.call(device, "read", None, lambda: (list(self.cluster), None))

    def step(self, element: int) -> None:
        device = self.stream.choice((0, 1, 2))
        queue, kind = self.queues[device], self.stream.random()
        if kind < 0.4:
            self.call(device, "write", element, lambda: (queue.append(element), None))
        elif kind < 0.7:
            delivered = int(self.stream.random() * (len(queue) + 1))
            self.cluster += queue[:delivered]
            del queue[:delivered]
            self.caches[device] = self.time_ns, list(self.cluster)
        else:
            self.call(device, "read", None, lambda: self.cached(device))

    def cached(self, device: int) -> tuple[list[int], int]:
        current_ns, elements = self.caches[device]
        return elements + self.queues[device], -(-(self.time_ns - current_ns) // MS)

    def call(self, device: int, f: str, value: Any, act: Any) -> None:
        invoke = Op(process=device, type="invoke", f=f, key=device, value=value)
        self.record(invoke)
        result, age_ms = act()
        self.record(
            msgspec.structs.replace(
                invoke,
                type="ok",
                value=value if f == "write" else result,
                ext=None if age_ms is None else {"age_ms": age_ms},
            )
        )

    def record(self, op: Op) -> None:
        self.time_ns += 1 + int(self.stream.random() * 3 * MS)
        self.ops.append(msgspec.structs.replace(op, time_ns=self.time_ns, index=len(self.ops)))


def with_error(stream: Stream, ops: list[Op]) -> list[Op]:
    """Corrupt one read by dropping, duplicating or swapping elements, or by understating its age."""
    reads = [op for op in ops if op.f == "read" and op.type == "ok" and len(op.value) > 1]
    op = stream.choice(reads)
    elements, position = list(op.value), int(stream.random() * (len(op.value) - 1))
    ext, error = op.ext, stream.choice(("lacks", "twice", "exchanged", "younger"))
    if error == "lacks":
        del elements[position]
    elif error == "twice":
        elements.append(elements[position])
    elif error == "exchanged":
        elements[position : position + 2] = elements[position + 1], elements[position]
    elif ext:
        ext = {"age_ms": 0}
    changed = msgspec.structs.replace(op, value=elements, ext=ext)
    return [changed if other is op else other for other in ops]


def is_correct(ops: list[Op]) -> bool:
    """The oracle, which checks each guarantee for every read and every pair of writes."""
    calls = list(History(ops).invocations())
    writes = {i.value: (i, c) for i, c in calls if i.f == "write" and c is not None}
    reads = [(i, c) for i, c in calls if i.f == "read" and c is not None]

    def is_known(element: int, before_ns: int) -> bool:
        return any(
            element in end.value and end.time_ns < before_ns
            for invoke, end in reads
            if end.ext is None or invoke.key != writes[element][0].key
        )

    for invoke, end in reads:
        as_of_ns = invoke.time_ns - (end.ext or {"age_ms": 0})["age_ms"] * MS
        if len(set(end.value)) < len(end.value):
            return False
        for element, (begun, done) in writes.items():
            if element not in end.value:
                own = begun.key == invoke.key and done.index < invoke.index
                later = [e for e in end.value if writes[e][0].key == begun.key]
                if (
                    own
                    or is_known(element, as_of_ns)
                    or any(done.index < writes[e][0].index for e in later)
                ):
                    return False
                continue
            for earlier in end.value[: end.value.index(element)]:
                other = writes[earlier][0]
                if other.key == begun.key and done.index < other.index:
                    return False
    return True


def test_checker_agrees_with_the_oracle() -> None:
    wrong = 0
    for seed in range(300):
        stream = Random(seed).stream("edge")
        ops = Devices(stream).ops
        assert check(ops).verdict == VALID, check(ops).summary
        ops = with_error(stream, ops)
        right = is_correct(ops)
        result = check(ops)
        assert (result.verdict == VALID) == right, f"seed {seed}: {result.summary}"
        wrong += not right
    assert 150 < wrong < 300


def call(device: int, f: str, value: Any, at_ms: int, **ext: Any) -> list[Op]:
    argument = value if f == "write" else None
    invoke = Op(
        process=device, type="invoke", f=f, key=device, value=argument, time_ns=at_ms * MS
    )
    end = msgspec.structs.replace(
        invoke, type="ok", value=value, time_ns=(at_ms + 1) * MS, ext=ext or None
    )
    return [invoke, end]


WRITTEN = [*call(0, "write", 1, 10), *call(0, "write", 2, 20), *call(1, "write", 3, 30)]


@pytest.mark.parametrize(
    ("reads", "kind"),
    [
        (call(0, "read", [1, 3], 40), "lost-element"),
        (call(0, "read", [1, 2, 2, 3], 40), "duplicate-element"),
        (call(0, "read", [1, 2, 3, 4], 40), "phantom-element"),
        (call(1, "read", [2, 1, 3], 40), "out-of-order"),
        (call(1, "read", [2, 3], 40, age_ms=30), "out-of-order"),
        (call(0, "read", [1], 40, age_ms=30), "stale-read"),
        (
            [*call(0, "read", [1, 2, 3], 40), *call(1, "read", [3], 60, age_ms=10)],
            "stale-beyond-bound",
        ),
    ],
)
def test_each_violation_has_its_anomaly_kind(reads: list[Op], kind: str) -> None:
    result = check([*WRITTEN, *reads])
    assert result.verdict == INVALID
    assert result.anomalies[0].kind == kind, result.summary


def test_verdict_is_unknown_without_a_final_read() -> None:
    result = check([*WRITTEN, *call(0, "read", [1, 2, 3], 40)])
    assert (result.verdict, result.reason) == (UNKNOWN, "unread")
    assert result.stats["unread"] == 1
