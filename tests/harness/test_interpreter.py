"""Jepsen's process semantics, tested step by step against the interpreter's actions."""

import pytest
from msgspec.structs import replace

from splitbrain.contracts.generator import PENDING, Emit
from splitbrain.env.random import Random
from splitbrain.errors import HarnessError
from splitbrain.harness.generator import (
    clients,
    concat,
    delay,
    lift,
    limit,
    nemesis,
    on_threads,
    repeat,
    sleep,
)
from splitbrain.harness.interpreter import (
    Done,
    Interpreter,
    Invoke,
    Pseudo,
    WaitForEvent,
    WaitUntil,
)
from splitbrain.history.op import NEMESIS, Op

MS = 10**6


class Recorded:
    """An interpreter, together with the events that it has recorded."""

    def __init__(self, generator, *, concurrency=2, nodes=(), with_nemesis=True):
        self.record = []
        self.interpreter = Interpreter(
            lift(generator),
            {},
            concurrency=concurrency,
            random=Random(1).stream("t"),
            record=self.record.append,
            nodes=nodes,
            nemesis=with_nemesis,
        )
        self.poll, self.complete = self.interpreter.poll, self.interpreter.complete

    def types(self):
        return [(op.index, op.process, op.type, op.f) for op in self.record]


class Fixed:
    """A generator that always returns the same offer, and records the events it receives."""

    def __init__(self, answer):
        self.answer = answer
        self.learned = []

    def op(self, test, ctx):
        return self.answer(ctx) if callable(self.answer) else self.answer

    def update(self, test, ctx, event):
        self.learned.append(
            (event.type, ctx.process(ctx.thread(event.process)), ctx.free_threads)
        )
        return self


def completion(action, kind, **fields):
    return replace(action.op, type=kind, **fields)


def test_info_starts_a_new_process_on_the_thread():
    run = Recorded(on_threads({1}, repeat({"f": "w"})), concurrency=3)
    processes = []
    for kind in ("ok", "info", "fail", "info", "info", "ok"):
        action = run.poll(0)
        assert action.thread == 1
        processes.append(action.op.process)
        run.complete(1, completion(action, kind), 0)
    assert processes == [1, 1, 4, 4, 7, 10]


def test_generator_receives_an_info_before_the_process_changes():
    gen = Fixed(lambda ctx: Emit(Op(time_ns=0, process=0, type="invoke", f="w"), gen))
    run = Recorded(gen, concurrency=1, with_nemesis=False)
    action = run.poll(0)
    run.complete(0, completion(action, "info"), 5)
    assert gen.learned == [("invoke", 0, ()), ("info", 0, (0,))]


def test_nemesis_events_are_info_and_its_process_never_changes():
    run = Recorded(nemesis(repeat({"f": "start-kill"})))
    for _ in range(2):
        action = run.poll(0)
        assert action.thread == NEMESIS
        run.complete(NEMESIS, completion(action, "info"), 0)
    assert run.types() == [(n, NEMESIS, "info", "start-kill") for n in range(4)]


def test_indexes_are_consecutive_and_times_never_decrease():
    run = Recorded(on_threads({0}, repeat({"f": "r"})))
    first = run.poll(100)
    run.complete(0, completion(first, "ok"), 90)  # the clock went backward
    second = run.poll(95)
    run.interpreter.record_event(Op(process=NEMESIS, type="info", f="phase"), 120)
    run.complete(0, completion(second, "ok"), 130)
    assert [(op.index, op.time_ns) for op in run.record] == [
        (0, 100), (1, 100), (2, 100), (3, 120), (4, 130),
    ]  # fmt: skip


def test_future_operation_waits_and_is_recorded_at_its_actual_time():
    run = Recorded(on_threads({0}, delay(1, repeat({"f": "r"}, times=2))))
    first = run.poll(7)
    run.complete(0, completion(first, "ok"), 8)
    assert run.poll(9) == WaitUntil(7 + 10**9)
    assert run.poll(10**9) == WaitUntil(7 + 10**9)
    late = run.poll(10**9 + 500)
    assert isinstance(late, Invoke)
    assert late.op.time_ns == 10**9 + 500


def test_generator_is_polled_again_after_an_event():
    """An offer for a later time is discarded at the next event, which may allow a better one."""
    calls = []

    class Watching:
        def __init__(self, informed=False):
            self.informed = informed

        def op(self, test, ctx):
            calls.append(self.informed)
            process = 1 if ctx.free_mask & 0b100 else 0
            op = Op(time_ns=0 if self.informed or process else 50 * MS, process=process,
                    type="invoke", f="r")  # fmt: skip
            return Emit(op, self)

        def update(self, test, ctx, event):
            return Watching(event.type == "ok")

    run = Recorded(Watching(), with_nemesis=False)
    first = run.poll(0)
    assert first.thread == 1
    assert run.poll(1) == WaitUntil(50 * MS)
    assert run.poll(2) == WaitUntil(50 * MS)
    assert calls == [False, False]  # not polled again without an event
    run.complete(1, completion(first, "ok"), 3)
    assert isinstance(run.poll(3), Invoke)


def test_pending_generator_is_polled_with_exponential_backoff():
    gen = Fixed(PENDING)
    run = Recorded(gen)
    waits, now = [], 0
    for _ in range(8):
        action = run.poll(now)
        waits.append((action.time_ns - now) // MS)
        now = action.time_ns
    assert waits == [1, 2, 4, 8, 16, 16, 16, 16]


def test_generator_is_not_polled_while_all_threads_are_busy():
    run = Recorded(repeat({"f": "r"}), concurrency=1, with_nemesis=False)
    action = run.poll(0)
    run.interpreter.generator = Fixed(lambda ctx: pytest.fail("asked"))
    assert run.poll(1) == WaitForEvent()
    assert run.interpreter.op_in_flight(0) == action.op


def test_exhausted_generator_is_done_only_when_nothing_is_in_flight():
    run = Recorded({"f": "r"})
    action = run.poll(0)
    assert run.poll(1) == WaitForEvent()
    assert run.interpreter.outstanding_count == 1
    run.complete(action.thread, completion(action, "ok"), 2)
    assert run.poll(2) == Done()


def test_sleep_and_log_occupy_a_thread_but_are_not_recorded():
    run = Recorded(on_threads({0}, concat(sleep(2), {"f": "r"})))
    action = run.poll(0)
    assert isinstance(action, Pseudo)
    assert (action.op.f, action.op.value) == ("sleep", 2.0)
    assert isinstance(run.poll(1), WaitUntil)
    run.complete(0, action.op, 2 * 10**9)
    assert run.poll(2 * 10**9).op.index == 0
    assert [op.f for op in run.record] == ["r"]


def test_next_generator_continues_with_the_same_processes_and_indexes():
    run = Recorded(on_threads({0}, limit(1, repeat({"f": "a"}))))
    run.complete(0, completion(run.poll(0), "info"), 1)
    run.interpreter.begin(lift(on_threads({0}, {"f": "b"})))
    run.poll(2)
    assert run.types()[-1] == (2, 2, "invoke", "b")


def test_completion_without_an_invocation_is_reported():
    with pytest.raises(
        HarnessError, match=r"thread 1 .* 'r', but .* not running any operation"
    ):
        Recorded(None).complete(1, Op(process=1, type="ok", f="r"), 0)


# --- failures of generators --------------------------------------------------------------------------


def test_an_exception_names_generator_context_and_event():
    def boom(test, ctx):
        raise ValueError("no such thing")

    with pytest.raises(HarnessError) as info:
        Recorded(clients(boom)).poll(77)
    text = str(info.value)
    for part in (
        "op",
        "at 77 ns",
        "free threads [-1, 0, 1]",
        "ValueError: no such thing",
        "boom",
    ):
        assert part in text
    assert isinstance(info.value.__cause__, ValueError)


def test_exception_in_update_names_the_event_and_the_event_is_recorded():
    class Fails:
        def op(self, test, ctx):
            return Emit(Op(time_ns=0, process=0, type="invoke", f="w", value=3), self)

        def update(self, test, ctx, event):
            if event.type == "ok":
                raise KeyError("k")
            return self

    run = Recorded(Fails())
    action = run.poll(0)
    with pytest.raises(
        HarnessError, match=r"update\(\) for the event Op\(.*type='ok', f='w', value=3"
    ):
        run.complete(0, completion(action, "ok"), 4)
    assert [op.type for op in run.record] == ["invoke", "ok"]


@pytest.mark.parametrize(
    ("op", "problems"),
    [
        (
            Op(time_ns=0, process=1, type="invoke", f="r"),
            ["process 1 is busy (free threads: [-1, 0])"],
        ),
        (Op(time_ns=0, process=3, type="invoke", f="r"), ["process must be 1, not 3"]),
        (
            Op(time_ns=None, process=0, type="ok", f=None),
            [
                "type must be invoke, not 'ok'",
                "f must be a string",
                "time_ns must be an int",
            ],
        ),
        (Op(time_ns=0, process=0, type="info", f="r"), ["type must be invoke, not 'info'"]),
        (
            Op(time_ns=0, process=None, type="invoke", f="r"),
            ["process must be an integer >= -1"],
        ),
    ],
)
def test_invalid_operation_is_reported_with_all_its_problems(op, problems):
    run = Recorded(on_threads({1}, {"f": "r"}))
    run.poll(0)
    run.interpreter.generator = Fixed(Emit(op, None))
    with pytest.raises(HarnessError) as info:
        run.poll(1)
    for problem in problems:
        assert problem in str(info.value)


def test_invalid_offer_is_reported():
    with pytest.raises(HarnessError, match=r"must return PENDING, None, or Emit\(op, next\)"):
        Recorded(Fixed({"f": "read"})).poll(0)
