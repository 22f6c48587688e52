"""Runs the threads of a simulated process, one at a time, in an order that the seed chooses.

Each thread is a greenlet, and runs until it blocks or reaches a *preemption point*. Computation
takes no virtual time, but a process that makes calls faster than a real one could is put to sleep
briefly. Time therefore still advances in polling loops and message storms.
"""

from __future__ import annotations

import _random
import gc
import sys
from collections.abc import Callable, Iterable
from heapq import heapify, heappop, heappush
from typing import Any, Final, NoReturn

from greenlet import getcurrent, greenlet

from splitbrain.guest import channel, garbage

MAIN_IDENT: Final = 1

_CALLS_BEFORE_SLEEP: Final = 1000
_CALL_NS: Final = 25_000
"""About the CPU time that a real Python service uses for each call of a clock, lock or socket."""
_BUSY_SLEEP_NS: Final = 5_000_000
_CLOCK_READ_NS: Final = 250
"""The time that reading a clock takes. Two readings still differ after conversion to float."""
_TIMER_SLACK_NS: Final = 200_000
"""The maximum lateness of a timer. Without it, nodes would stay exactly in step."""
_PREEMPTION_RATES: Final = (0.02, 0.2, 0.5)
_STALE_TIMERS_MAX: Final = 1000

Waiter = list[Any]
"""A list that holds a blocked thread, or None once that thread has been woken."""
WaitQueue = dict[int, Waiter]


class Thread(greenlet):  # type: ignore[misc]
    """A simulated thread.

    Attributes:
        on_exit: functions to call when the thread ends.
        saved: its value for each of ``state.swaps``, while another thread runs.
        blocked_in: the greenlet to resume, which may be one that the program has created.
        c_depth: positive in a system call of C code, where no signal handler or finalizer may run.
    """

    def __init__(self, function: Callable[[], None], ident: int) -> None:
        super().__init__(parent=_hub)
        self.ident = ident
        self.on_exit: list[Callable[[], None]] = []
        self.saved: list[Any] = [None] * len(state.swaps)
        self.blocked_in: greenlet | None = None
        self.c_depth = 0
        self._function = function

    def run(self) -> None:
        try:
            self._function()
        finally:
            del self._function
            while self.on_exit:
                self.on_exit.pop()()
            del threads[self.ident]


class _State:
    """The mutable state of the scheduler.

    Attributes:
        thread: the running thread, or None while the scheduler itself runs.
        now_ns: the monotonic clock.
        calls: the number of recent calls. It decreases by one in each ``_CALL_NS``.
        wall_offset_ns: the difference between the wall clock and the monotonic clock.
        observer_generation: 0 unless disk calls and log lines are observed. See ``offer``.
        can_switch: False in the child of ``os.fork``, which has only one thread.
        is_frozen: whether the debugger has stopped the process. Threads then cannot switch.
        is_collecting: whether an incremental garbage collection is running.
        unpreemptible: while this is positive, a thread switches only if it has to block.
        swaps: the functions that exchange the state of the real thread. See ``thread_state``.
        interruption: a function that the main thread must call as soon as possible.
        early_calls: the zygote's uses of clocks, threads, randomness and its process ID.
        main_waiter: the main thread's latest waiter.
    """

    def __init__(self) -> None:
        self.thread: Thread | None = None
        self.now_ns = self.wall_offset_ns = self.calls = self.sequence = 0
        self.observer_generation = 0
        self.can_switch = True
        self.is_frozen = self.is_collecting = False
        self.unpreemptible = 0
        self.preemption_rate = 0.0
        self.timers_max = _STALE_TIMERS_MAX
        self.last_ident = self.early_calls = 0
        self.answer: Any = None
        self.interruption: Callable[[], None] | None = None
        self.main_waiter: Waiter = [None]
        self.swaps: list[Callable[[Any], Any]] = []
        self.on_spawn: Callable[[], None] = lambda: None


state: Final = _State()
random: Final = _random.Random(0)
"""The stream for all decisions of the simulated operating system."""
threads: Final[dict[int, Thread]] = {}
"""The threads that have not ended, by identifier."""
running_ident: Final = memoryview(bytearray(MAIN_IDENT.to_bytes(8, "little"))).cast("q")
"""The identifier of the thread that runs or ran last, in memory that C code can read."""

_hub: Final = getcurrent()
_runnable: Final[list[Thread]] = []
_timers: Final[list[tuple[int, int, Waiter]]] = []
_exemptions: Final[dict[object, int]] = {}
"""The observer generation in which each trigger point was last exempted."""
_EXEMPTIONS_MAX: Final = 1000


def seed(value: int) -> None:
    random.seed(value)
    state.preemption_rate = _PREEMPTION_RATES[int(random.random() * len(_PREEMPTION_RATES))]


def next_number() -> int:
    """Return a number that is unique in this process."""
    state.sequence += 1
    return state.sequence


def current_ident() -> int:
    """Return the running thread's identifier. Imports in the zygote count as the main thread."""
    return MAIN_IDENT if state.thread is None else state.thread.ident


def spawn(function: Callable[[], None]) -> Thread:
    """Start a thread. The first one is the main thread."""
    if not state.can_switch or not state.now_ns:
        _reject("started a thread")
    state.last_ident += 1
    thread = threads[state.last_ident] = Thread(function, state.last_ident)
    _runnable.append(thread)
    state.on_spawn()
    return thread


def wait(queues: Iterable[WaitQueue] = (), deadline_ns: int | None = None) -> None:
    """Block until one of the queues is woken or the deadline passes. The caller must check which."""
    thread = state.thread
    if thread is None or not state.can_switch:
        _reject("blocked")
    if state.is_collecting:
        escape("blocked in a finalizer", "Use Python 3.14.5 or later")
    waiter = [thread]
    if thread.ident == MAIN_IDENT and not thread.c_depth:
        state.main_waiter = waiter
        if state.interruption is not None:
            wake_all({0: waiter})
    key = state.sequence = state.sequence + 1
    for queue in queues:
        queue[key] = waiter
    if deadline_ns is not None:
        heappush(_timers, (deadline_ns, key, waiter))
    thread.blocked_in = getcurrent()
    _hub.switch()
    thread.blocked_in = None
    for queue in queues:
        queue.pop(key, None)
    if thread.c_depth:
        return
    if state.interruption is not None and thread.ident == MAIN_IDENT:
        interruption, state.interruption = state.interruption, None
        interruption()
    garbage.collect_if_due()


def make_collections_atomic() -> None:
    """Keep finalizers from switching threads during an incremental garbage collection.

    That collector keeps its list of surviving objects on the C stack, which a switch swaps out.
    Freeing one of those objects in another thread would then corrupt memory.
    """

    def on_collection(phase: str, info: dict[str, int]) -> None:
        if info["generation"] < 2:  # a full collection has no such list
            state.is_collecting = phase == "start"
            state.unpreemptible += 1 if state.is_collecting else -1

    gc.callbacks.append(on_collection)


def interrupt(function: Callable[[], None]) -> None:
    """Make the main thread call a function inside ``wait``, which then returns early."""
    state.interruption = function
    wake_all({0: state.main_waiter})


def _reject(action: str) -> NoReturn:
    if state.is_frozen:
        raise RuntimeError("cannot block or start a thread while the debugger has stopped time")
    if not state.now_ns:
        state.early_calls += 1
        raise RuntimeError(f"a preloaded module {action} while it was being imported")
    where = "in a finalizer" if state.can_switch else "in a child process"
    escape(f"{action} {where}")


def reject_in_child(action: str) -> None:
    """Stop the run if this is a child process, whose action the parent would never notice."""
    if not state.can_switch and not state.is_frozen:
        _reject(action)


def wake_all(queue: WaitQueue) -> None:
    for waiter in queue.values():
        if waiter[0] is not None:
            _runnable.append(waiter[0])
            waiter[0] = None


def deadline_after(seconds: float | None) -> int | None:
    """Return when a timeout expires, or None if there is no timeout."""
    if seconds is None:
        return None
    return state.now_ns + int(float(seconds) * 1e9) + 1 + int(random.random() * _TIMER_SLACK_NS)


def has_passed(deadline_ns: int | None) -> bool:
    return deadline_ns is not None and state.now_ns >= deadline_ns


def preempt() -> None:
    """Mark a point at which CPython could switch threads, and sometimes switch."""
    state.calls += 1
    if state.calls > _CALLS_BEFORE_SLEEP:
        _sleep_if_possible(_BUSY_SLEEP_NS)
    elif _runnable and random.random() < state.preemption_rate:
        _sleep_if_possible(0)


def read_clock_ns() -> int:
    state.calls += 1
    if state.calls > _CALLS_BEFORE_SLEEP:
        _sleep_if_possible(_BUSY_SLEEP_NS)
    if not state.now_ns:  # the zygote has no time yet
        state.early_calls += 1
    elif not state.is_frozen:
        state.now_ns += _CLOCK_READ_NS
    return state.now_ns


def _sleep_if_possible(duration_ns: int) -> None:
    if state.can_switch and state.thread is not None and not state.unpreemptible:
        wait((), state.now_ns + duration_ns)


def call(*effect: Any) -> Any:
    """Hold the whole process until the simulator has handled an effect, and return its answer.

    No other thread runs meanwhile, so this is safe inside C code that holds a lock.
    """
    channel.effects.append(effect)
    channel.reply(None, is_held=True)
    state.answer = None
    _begin_step()
    return state.answer


def offer(key: object, *effect: Any) -> None:
    """Report a trigger point, and wait there unless the observers have exempted its ``key``.

    A point whose key is None cannot be exempted.
    """
    generation = state.observer_generation
    if not generation or _exemptions.get(key) == generation:
        channel.effects.append((*effect, False))
    elif call(*effect, True) and key is not None:
        if len(_exemptions) >= _EXEMPTIONS_MAX:
            _exemptions.clear()
        _exemptions[key] = generation


def escape(action: str, remedy: str = "") -> NoReturn:
    """Stop the run, because the program did something that cannot be simulated.

    Pass a ``remedy`` if the same program could be simulated with another Python.
    """
    if not state.now_ns:
        _reject(action)
    frame: Any = sys._getframe(1)
    stack = []
    while frame is not None:
        stack.append((frame.f_code.co_filename, frame.f_lineno or 0, frame.f_code.co_name))
        frame = frame.f_back
    while True:
        call("escape", action, stack, remedy)


def _begin_step() -> None:
    monotonic_ns, wall_ns, state.observer_generation, events = channel.receive()
    if monotonic_ns > state.now_ns:
        state.calls = max(0, state.calls - (monotonic_ns - state.now_ns) // _CALL_NS)
        state.now_ns = monotonic_ns
    state.wall_offset_ns = wall_ns - monotonic_ns
    handlers = channel.handlers
    for name, *arguments in events:
        handlers[name](*arguments)


def _set_answer(answer: Any) -> None:
    state.answer = answer


def _exchange_thread_state(previous: Thread | None, thread: Thread) -> None:
    """Switch the state that belongs to the real thread, which all greenlets share."""
    saved = thread.saved
    for index, swap in enumerate(state.swaps):
        value, saved[index] = swap(saved[index]), None
        if previous is not None:
            previous.saved[index] = value


def run_forever() -> NoReturn:
    """Run steps until the simulator kills the process."""
    channel.handlers["answer"] = _set_answer
    timers, runnable, draw = _timers, _runnable, random.random
    previous = None
    while True:
        _begin_step()
        while True:
            while timers and (timers[0][0] <= state.now_ns or timers[0][2][0] is None):
                waiter = heappop(timers)[2]
                if waiter[0] is not None:
                    runnable.append(waiter[0])
                    waiter[0] = None
            if not runnable:
                break
            thread = runnable.pop(int(draw() * len(runnable)))
            if thread is not previous:
                _exchange_thread_state(previous, thread)
                previous = thread
                running_ident[0] = thread.ident
            state.thread = thread
            (thread if thread.blocked_in is None else thread.blocked_in).switch()
            state.thread = None
        if len(timers) > state.timers_max:
            timers[:] = [timer for timer in timers if timer[2][0] is not None]
            heapify(timers)
            state.timers_max = 2 * len(timers) + _STALE_TIMERS_MAX
        channel.reply(timers[0][0] if timers else None)
