"""Promises of queues: histories by hand, and FIFO order against a search through every order."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import result_problems
from splitbrain.checkers.queue import TAKEN, QueueChecker, checker_of_promise
from splitbrain.env.random import Random, Stream
from splitbrain.errors import UnknownName
from splitbrain.history.history import History, renumbered
from splitbrain.history.op import Op

from .scripts import atomic, scripted

FIFO = QueueChecker(in_time=True)


def kinds(checker: QueueChecker, history: History) -> set[str]:
    result = checker.check(history, {}, Budget(10))
    assert not result_problems(result, history)
    return {anomaly.kind for anomaly in result.anomalies}


@pytest.mark.parametrize(
    ("promise", "script", "expected"),
    [
        ("fifo", "enqueue 1, enqueue 2, dequeue 2, dequeue 1", "out-of-order"),
        ("exactly-once", "enqueue 1, enqueue 2, dequeue 2, dequeue 1", ""),
        ("fifo", "enqueue 1, enqueue 2, drain [2 1]", "out-of-order"),
        ("fifo", "7 enqueue 1 .., enqueue 2, 7 ok, drain [2 1]", ""),
        ("fifo", "enqueue 1, enqueue 2, dequeue 2", "out-of-order"),
        # it may have been taken before the other, but not by who came later
        ("fifo", "enqueue 1, enqueue 2, dequeue?, dequeue 2", ""),
        ("fifo", "enqueue 1, enqueue 2, dequeue 2, dequeue?, drain []", "out-of-order"),
        ("exactly-once", "enqueue 1, enqueue 2, dequeue 2, dequeue?, drain []", ""),
        ("at-least-once", "enqueue 1, drain [], dequeue?", "lost-element"),
        ("at-least-once", "enqueue 1, enqueue 2, dequeue?, drain []", "lost-element"),
        ("at-least-once", "enqueue 1, enqueue 2, drain?, drain []", ""),
        ("at-least-once", "enqueue? 1, enqueue! 2, drain []", ""),
        ("at-least-once", "enqueue 1, dequeue 1, dequeue 1", ""),
        ("exactly-once", "enqueue 1, dequeue 1, dequeue 1", "duplicate-element"),
        ("at-least-once", "dequeue 1, enqueue 1", "future-read"),
    ],
)
def test_a_queue_is_held_to_its_promise(promise: str, script: str, expected: str) -> None:
    assert kinds(checker_of_promise(promise), scripted(script, key=1)) == (
        {expected} if expected else set()
    )


def test_what_came_out_unacknowledged_is_not_lost_and_may_come_again() -> None:
    script = "enqueue 1, enqueue 2, dequeue?, drain"
    for taken, left, expected in (
        ([1], [2], set()),
        ([1], [1, 2], set()),
        ([1], [], {"lost-element"}),
        ([], [2], {"lost-element"}),
    ):
        ops = list(scripted(script, key=1))
        ops[5] = msgspec.structs.replace(ops[5], ext={TAKEN: taken})
        ops[7] = msgspec.structs.replace(ops[7], value=left)
        assert kinds(QueueChecker(), History(ops)) == expected


def test_an_unknown_promise_is_refused() -> None:
    with pytest.raises(UnknownName, match="at-least-once"):
        checker_of_promise("at-least-twice")


def is_linearizable(history: History) -> bool:
    """Whether the history has a linearization: tries every order."""
    calls = []
    for invoke, end in history.invocations():
        is_completed = end is not None and end.type == "ok"
        if is_completed or end is None or end.type == "info":
            value = end.value if is_completed and end else invoke.value
            calls.append(
                (invoke.index, end.index if is_completed and end else 1 << 30, invoke.f, value)
            )
    visited: set[Any] = set()
    todo: list[tuple[frozenset[int], tuple[Any, ...]]] = [(frozenset(), ())]
    while todo:
        state = done, elements = todo.pop()
        if state in visited:
            continue
        visited.add(state)
        open_ = [number for number in range(len(calls)) if number not in done]
        limit = min((calls[number][1] for number in open_), default=1 << 30)
        if limit == 1 << 30:
            return True
        for number in open_:
            begun, ended, f, value = calls[number]
            if begun > limit:
                continue
            is_completed = ended < 1 << 30
            new_elements: tuple[Any, ...] | None = None
            if f == "enqueue":
                new_elements = (*elements, value)
            elif f == "drain":
                new_elements = () if not is_completed or list(elements) == value else None
            elif elements and (not is_completed or elements[0] == value):
                new_elements = elements[1:]
            if new_elements is not None:
                todo.append((done | {number}, new_elements))
    return False


def random_history(stream: Stream) -> History:
    """Operations of a queue that sometimes loses an element, or returns another than the first."""
    elements: list[int] = []
    numbers = iter(range(100))

    def next_invocation() -> Op:
        f = "enqueue" if stream.random() < 0.55 else "dequeue"
        return Op(
            process=0, type="invoke", f=f, value=next(numbers) if f == "enqueue" else None
        )

    def execute(op: Op) -> Op:
        if op.f == "enqueue":
            if stream.random() < 0.95:
                elements.append(op.value)
            return msgspec.structs.replace(op, type="ok")
        if not elements:
            return msgspec.structs.replace(op, type="fail", error="empty")
        position = 0 if stream.random() < 0.6 else stream.randrange(len(elements))
        return msgspec.structs.replace(op, type="ok", value=elements.pop(position))

    ops = list(atomic(stream, next_invocation, execute, 7))
    if stream.random() < 0.7:
        last = Op(process=99, type="invoke", f="drain")
        ops += [last, msgspec.structs.replace(last, type="ok", value=elements)]
    return renumbered(msgspec.structs.replace(op, key=1) for op in ops)


def test_order_in_real_time_is_what_trying_every_order_finds() -> None:
    stream = Random(5).stream("queues")
    verdicts = [0, 0]
    for _ in range(1000):
        history = random_history(stream)
        right = is_linearizable(history)
        verdicts[right] += 1
        assert (not kinds(FIFO, history)) == right, "\n".join(map(repr, history))
    assert min(verdicts) > 100
