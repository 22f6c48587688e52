"""Runs a generator without a cluster, to preview its operations and history.

It uses the same interpreter as real tests, with simulated time. A *completion* function decides how
each operation ends and how long it takes. All randomness comes from one seed, so the results are
reproducible.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from splitbrain.env.random import Random, Stream
from splitbrain.harness.generator.lift import lift
from splitbrain.harness.interpreter import Done, Interpreter, Invoke, Pseudo, WaitUntil
from splitbrain.history.op import Op

Completion = Callable[[Op, Stream], tuple[int, Op]]
"""Maps an invocation and a random stream to a duration in nanoseconds and the completed operation."""

_LATENCY_NS = 10
_IDLE_POLLS_MAX = 100_000
"""A simulation ends after this many consecutive polls that yield no operation."""


def instant(op: Op, random: Stream) -> tuple[int, Op]:
    """Pass this as ``completion`` to ``simulate`` to make every operation succeed instantly.

    >>> [op.time_ns for op in simulate([{"f": "a"}, {"f": "b"}], completion=instant)]
    [0, 0, 0, 0]
    """
    return 0, replace(op, type="ok")


def perfect(op: Op, random: Stream) -> tuple[int, Op]:
    """Pass this as ``completion`` to ``simulate`` to make every operation succeed after 10 ns.

    >>> [(op.time_ns, op.type) for op in simulate({"f": "a"}, completion=perfect)]
    [(0, 'invoke'), (10, 'ok')]
    """
    return _LATENCY_NS, replace(op, type="ok")


def perfect_info(op: Op, random: Stream) -> tuple[int, Op]:
    """Make each operation in ``simulate`` end after 10 ns with an unknown outcome (``info``).

    >>> [(op.time_ns, op.type) for op in simulate({"f": "a"}, completion=perfect_info, seed=3)]
    [(0, 'invoke'), (10, 'info')]
    """
    return _LATENCY_NS, replace(op, type="info")


def imperfect(op: Op, random: Stream) -> tuple[int, Op]:
    """Make each operation in ``simulate`` end after 10 ns with a random outcome (ok, fail or info).

    >>> history = simulate([{"f": "a"} for _ in range(99)], completion=imperfect)
    >>> sorted({op.type for op in history})
    ['fail', 'info', 'invoke', 'ok']
    """
    return _LATENCY_NS, replace(op, type=random.choice(("ok", "fail", "info")))


def simulate(
    generator: Any,
    *,
    completion: Completion = perfect,
    concurrency: int = 2,
    seed: int = 0,
    max_ops: int = 10_000,
    test: Mapping[str, Any] | None = None,
) -> list[Op]:
    """Run a generator against simulated clients, and return the resulting history.

    The history contains both invocations and completions. The simulation ends when the generator is
    exhausted, or after ``max_ops`` invocations.

    >>> [(op.time_ns, op.process, op.type, op.f) for op in simulate({"f": "read"}, seed=3)]
    [(0, 0, 'invoke', 'read'), (10, 0, 'ok', 'read')]
    """
    history: list[Op] = []
    random = Random(seed).child("simulate")
    completion_stream = random.stream("completions")
    interpreter = Interpreter(
        lift(generator),
        {"concurrency": concurrency} if test is None else test,
        concurrency=concurrency,
        random=random.stream("generator"),
        record=history.append,
    )
    in_flight: list[tuple[int, int, int, Op]] = []
    now = invoked_count = idle_polls = 0
    while idle_polls < _IDLE_POLLS_MAX:
        if in_flight and in_flight[0][0] <= now:
            _, _, thread, completed_op = heapq.heappop(in_flight)
            interpreter.complete(thread, completed_op, now)
            continue
        action = interpreter.poll(now)
        if isinstance(action, Invoke | Pseudo):
            idle_polls = 0
            if isinstance(action, Pseudo):
                duration_ns = (
                    round(float(action.op.value) * 1e9) if action.op.f == "sleep" else 0
                )
                completed_op = action.op
            elif invoked_count == max_ops:
                history.pop()
                break
            else:
                invoked_count += 1
                duration_ns, completed_op = completion(action.op, completion_stream)
            heapq.heappush(
                in_flight, (now + duration_ns, interpreter.count, action.thread, completed_op)
            )
        elif isinstance(action, Done):
            break
        else:
            idle_polls += 1
            until_ns = action.time_ns if isinstance(action, WaitUntil) else None
            if in_flight and (until_ns is None or in_flight[0][0] <= until_ns):
                until_ns = in_flight[0][0]
            if until_ns is None:
                break
            now = max(now, until_ns)
    return history


def invocations(generator: Any, **options: Any) -> list[Op]:
    """Run ``simulate`` with the given options, and return only the invocations.

    >>> [op.f for op in invocations([{"f": "a"}, {"f": "b"}])]
    ['a', 'b']
    """
    busy_processes: set[int] = set()
    invoked_ops = []
    for op in simulate(generator, **options):
        if op.process in busy_processes:
            busy_processes.discard(op.process)
        else:
            busy_processes.add(op.process)
            invoked_ops.append(op)
    return invoked_ops
