"""Queue guarantees in examples, and FIFO order compared with a search through every order."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

import splitbrain
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import result_problems
from splitbrain.checkers.workloads.queue import TAKEN, QueueChecker, checker_of_promise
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
        # an indeterminate dequeue explains the gap only if it began early enough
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
def test_queue_is_checked_against_its_guarantee(
    promise: str, script: str, expected: str
) -> None:
    assert kinds(checker_of_promise(promise), scripted(script, key=1)) == (
        {expected} if expected else set()
    )


def test_element_of_an_indeterminate_dequeue_is_not_lost_and_may_be_redelivered() -> None:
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


def test_unknown_guarantee_is_rejected() -> None:
    with pytest.raises(UnknownName, match="at-least-once"):
        checker_of_promise("at-least-twice")


def is_linearizable(history: History) -> bool:
    """Return whether the history has a linearization, by trying every order."""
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
    """Simulate a queue that sometimes loses an element or returns one out of order."""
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


def test_real_time_order_matches_brute_force() -> None:
    stream = Random(5).stream("queues")
    verdicts = [0, 0]
    for _ in range(1000):
        history = random_history(stream)
        right = is_linearizable(history)
        verdicts[right] += 1
        assert (not kinds(FIFO, history)) == right, "\n".join(map(repr, history))
    assert min(verdicts) > 100


def test_stepwise_drains_agree_with_the_linearizability_model() -> None:
    stream = Random(6).stream("queues")
    for _ in range(300):
        history = random_history(stream)
        # Only a linearizable queue may not appear empty.
        ops = [msgspec.structs.replace(op, error=None) for op in history]
        is_wrong = splitbrain.check(ops, model="fifo-queue").verdict == "invalid"
        assert bool(kinds(checker_of_promise("fifo"), history)) == is_wrong, ops
