"""An asyncio event loop with virtual time. Instead of sleeping, it jumps to the next timer.

The harness and its clients are ordinary asyncio code, and ten simulated minutes take only as long
as their callbacks take to run. Nodes are scheduled on the same heap as plain callbacks, without
tasks, futures or contexts (see :meth:`SimLoop.schedule_ns` and :meth:`SimLoop.post_ns`).

    >>> import asyncio
    >>> async def main() -> float:
    ...     await asyncio.sleep(3600)
    ...     return asyncio.get_running_loop().time()
    >>> SimLoop().run(main)
    3600.0

The loop guarantees the following:

- Callbacks that are due at the same instant run in the order in which they were scheduled. Anything
  that they schedule for the same instant runs after them. With a *shuffle* stream, simultaneous
  events run in random order instead, except that events in the same *lane*, such as the messages on
  one link, stay in order.
- Time is an integer number of nanoseconds, which ``time()`` returns in seconds. A timer never fires
  early, not even by a rounding error.
- If nothing is ready and no timer is pending, the loop immediately raises :class:`Deadlock`, which
  lists the waiting tasks and their locations. Nodes with periodic timers would hide such a
  deadlock, so it is also raised when the time *horizon* is reached, or when too many callbacks run
  at one instant.
- Threads, processes, signals and sockets are not supported. Their methods raise an error that
  suggests an alternative.
- Runs are deterministic. Tasks are hashed by number instead of by address, so sets of tasks (in
  TaskGroup, as_completed and wait) have the same order in every run. Garbage is collected after a
  fixed number of events.

``async-solipsism`` and ``looptime`` implement the same idea on top of asyncio's selector loop. This
loop does not use a selector.
"""

from __future__ import annotations

import asyncio
import contextvars
import gc
import logging
import sys
import threading
from asyncio import events
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable
from heapq import heappop, heappush
from pathlib import PurePath
from typing import Any, NoReturn, TypeVar

from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError

_Entry = tuple[int, int, Callable[[Any], None] | None, Any]
"""(when_ns, sequence, function, argument). If the function is None, the argument is a _Handle."""


class _Handle:
    """A pending callback, which serves as asyncio's Handle and TimerHandle and as a node timer."""

    __slots__ = ("_args", "_callback", "_context", "_when_ns")

    def __init__(
        self,
        callback: Callable[..., Any],
        args: tuple[Any, ...],
        context: contextvars.Context | None,
        when_ns: int,
    ) -> None:
        self._callback: Callable[..., Any] | None = callback
        self._args = args
        self._context = context
        self._when_ns = when_ns

    def cancel(self) -> None:
        """Cancel the callback if it has not run yet."""
        self._callback = None
        self._args = ()

    def cancelled(self) -> bool:
        return self._callback is None

    def when(self) -> float:
        """Return the loop time at which the callback is due, in seconds."""
        return self._when_ns / 1e9


def _shuffle_lanes(batch: list[_Entry], stream: Stream) -> list[_Entry]:
    """Shuffle the entries, preserving the order within each lane (see ``_lane_of``)."""
    lanes: dict[int, list[_Entry]] = {}
    for entry in reversed(batch):
        lanes.setdefault(_lane_of(entry), []).append(entry)
    lane_order = [_lane_of(entry) for entry in batch]
    stream.shuffle(lane_order)
    return [lanes[lane].pop() for lane in lane_order]


def _lane_of(entry: _Entry) -> int:
    argument = entry[3]
    return id(argument[0]) if type(argument) is tuple and argument else id(entry)


T_co = TypeVar("T_co", covariant=True)

_LISTED_MAX = 12


class Deadlock(HarnessError):
    """The simulation is stuck or has passed its horizon. The message lists the waiting tasks."""


class _Task(asyncio.Task[T_co]):
    """A task that is hashed by its number, so that sets of tasks have a deterministic order.

    asyncio iterates over sets of tasks, for example when a TaskGroup cancels them. With the default
    hash by address, that order would differ between processes.
    """

    __slots__ = ("number",)

    def __init__(self, number: int, coro: Coroutine[Any, Any, T_co], **options: Any) -> None:
        self.number = number  # set first, because the base class hashes the task
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self.number


def _waiting_tasks_text(tasks: Iterable[asyncio.Task[Any]]) -> str:
    descriptions = [
        f"{task.get_name()} in {_location(task)}" for task in tasks if not task.done()
    ]
    if not descriptions:
        return "No tasks are waiting"
    omitted = (
        ""
        if len(descriptions) <= _LISTED_MAX
        else f", and {len(descriptions) - _LISTED_MAX} more"
    )
    return "Waiting tasks: " + ", ".join(descriptions[:_LISTED_MAX]) + omitted


def _location(task: asyncio.Task[Any]) -> str:
    """Return ``function (file:line)`` for the innermost coroutine of a suspended task."""
    coro: Any = task.get_coro()
    location = "its first step"
    for _ in range(100):
        frame = getattr(coro, "cr_frame", None) or getattr(coro, "gi_frame", None)
        if frame is None:
            break
        code = frame.f_code
        location = f"{code.co_name} ({PurePath(code.co_filename).name}:{frame.f_lineno})"
        coro = getattr(coro, "cr_await", None) or getattr(coro, "gi_yieldfrom", None)
    return location


class _UnsupportedOperations(asyncio.AbstractEventLoop):
    """The event loop methods that need the operating system. They raise an explanatory error."""

    get_debug = staticmethod(bool)
    """Always False, because debug mode reads real clocks. Every future calls this, so it must be
    fast.
    """

    def set_debug(self, enabled: bool) -> None:
        """Ignore the request, because debug mode is not supported."""

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Do nothing, because there is no executor."""

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Log a callback's exception to asyncio's logger, as other event loops do."""
        error = context.get("exception")
        exception = (type(error), error, error.__traceback__) if error else None
        logging.getLogger("asyncio").error("%s", context.get("message"), exc_info=exception)


_REMEDIES: dict[str, tuple[str, str]] = {
    "run_in_executor set_default_executor": (
        "threads and executors",
        "Use an async client, or run with --on local",
    ),
    "add_signal_handler remove_signal_handler": (
        "event loop signal handlers",
        "Use signal.signal and loop.call_soon_threadsafe",
    ),
    "subprocess_exec subprocess_shell connect_read_pipe connect_write_pipe": (
        "subprocesses",
        "Run with --on local",
    ),
    "add_reader remove_reader add_writer remove_writer": (
        "file descriptor watchers",
        "Run with --on local",
    ),
    "create_connection create_server create_unix_connection create_unix_server "
    "create_datagram_endpoint connect_accepted_socket start_tls sendfile getaddrinfo getnameinfo "
    "sock_accept sock_connect sock_recv sock_recv_into sock_recvfrom sock_recvfrom_into "
    "sock_sendall sock_sendto sock_sendfile": (
        "sockets",
        "Call nodes through testbed.caller(), or run with --on local",
    ),
}


def _unsupported_method(method: str, what: str, remedy: str) -> Callable[..., NoReturn]:
    def reject(*_: Any, **__: Any) -> NoReturn:
        raise HarnessError(
            f"{what} are not available in a simulation ({method} was called). {remedy}"
        )

    return reject


for _methods, (_what, _remedy) in _REMEDIES.items():
    for _method in _methods.split():
        setattr(_UnsupportedOperations, _method, _unsupported_method(_method, _what, _remedy))


T = TypeVar("T")
_EVENTS_PER_GC = 200_000
_GCS_PER_FULL_GC = 25  # other collections cover only the young generations
_INSTANT_MAX = 5_000_000  # more callbacks than this at one instant indicate an infinite loop
_TASKS_PER_SWEEP = 256  # how often finished tasks are dropped from the task list


class SimLoop(_UnsupportedOperations):
    """An event loop with virtual time. See the module docstring for its guarantees.

    Args:
        shuffle: a stream for shuffling simultaneous events. If None, they run in the order in which
            they were scheduled.
        horizon_ns: the loop time at which the run is aborted, or None for no limit.
    """

    def __init__(self, *, shuffle: Stream | None = None, horizon_ns: int | None = None) -> None:
        self.now_ns = 0
        self.shuffle = shuffle
        self.horizon_ns = horizon_ns
        self.events_run = 0
        self._heap: list[_Entry] = []
        self._ready: deque[_Entry] = deque()
        self._sequence = 0
        self._task_count = 0
        self._stopping = self._running = self._closed = False
        self._thread = threading.get_ident()
        self._asyncgens: dict[int, AsyncGenerator[Any, Any]] = {}
        self._exception_handler: Callable[[Any, dict[str, Any]], Any] | None = None
        self._task_factory: Any = None
        self._tasks: list[_Task[Any]] = []
        self._gc_count = 0
        self._next_gc_sequence = _EVENTS_PER_GC

    # -- scheduling callbacks ----------------------------------------------------------------

    def time(self) -> float:
        """Return the virtual seconds since the loop was created."""
        return self.now_ns / 1e9

    def post_ns(self, when_ns: int, function: Callable[[Any], None], argument: Any) -> None:
        """Run ``function(argument)`` at ``when_ns``. This is cheapest, but cannot be canceled."""
        self._sequence = sequence = self._sequence + 1
        if when_ns <= self.now_ns:
            self._ready.append((when_ns, sequence, function, argument))
        else:
            heappush(self._heap, (when_ns, sequence, function, argument))

    def schedule_ns(self, when_ns: int, callback: Callable[[], Any]) -> _Handle:
        """Run ``callback`` at ``when_ns``, and return a timer that can cancel it."""
        timer = _Handle(callback, (), None, when_ns)
        self.post_ns(when_ns, None, timer)  # type: ignore[arg-type]
        return timer

    def call_soon(  # type: ignore[override]
        self,
        callback: Callable[..., Any],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> _Handle:
        """Run the callback at the current instant, after everything that is already ready."""
        if context is None:
            context = contextvars.copy_context()
        handle = _Handle(callback, args, context, self.now_ns)
        self._ready.append((0, 0, None, handle))
        return handle

    def call_later(  # type: ignore[override]
        self,
        delay: float,
        callback: Callable[..., Any],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> _Handle:
        """Run the callback after ``delay`` virtual seconds."""
        return self.call_at(self.now_ns / 1e9 + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self,
        when: float,
        callback: Callable[..., Any],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> _Handle:
        """Run the callback once ``time() >= when``."""
        when_ns = round(when * 1e9)
        if when_ns / 1e9 < when:
            when_ns += 1  # round up, so that the timer never fires early
        if context is None:
            context = contextvars.copy_context()
        timer = _Handle(callback, args, context, when_ns)
        self.post_ns(when_ns, None, timer)  # type: ignore[arg-type]
        return timer

    def call_soon_threadsafe(  # type: ignore[override]
        self,
        callback: Callable[..., Any],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> _Handle:
        """Like ``call_soon``, for use in signal handlers. Calls from other threads are rejected."""
        if threading.get_ident() != self._thread:
            raise HarnessError(
                "code in another thread called the simulation's event loop, but a simulation "
                "supports only one thread. Use an async client, or run with --on local"
            )
        return self.call_soon(callback, *args, context=context)

    # -- tasks and futures -------------------------------------------------------------------

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(  # type: ignore[override]
        self, coro: Coroutine[Any, Any, T], *, name: object = None, context: Any = None
    ) -> asyncio.Task[T]:
        """Create a task. Tasks are numbered from 1."""
        if self._task_factory is not None:
            extra = {} if context is None else {"context": context}
            task: asyncio.Task[T] = self._task_factory(self, coro, **extra)
            return task
        self._task_count = number = self._task_count + 1
        task = _Task(
            number, coro, loop=self, name=str(name or f"task-{number}"), context=context
        )
        if number % _TASKS_PER_SWEEP == 0:
            self._tasks = [task for task in self._tasks if not task.done()]
        self._tasks.append(task)
        return task

    def set_task_factory(self, factory: Any) -> None:
        """Create tasks with ``factory``. The caller is responsible for determinism."""
        self._task_factory = factory

    def get_task_factory(self) -> Any:
        return self._task_factory

    # -- running -----------------------------------------------------------------------------

    def run(self, main: Callable[[], Awaitable[T]]) -> T:
        """Run ``main()`` to completion, then cancel the remaining tasks and close the loop."""
        gc_was_enabled = gc.isenabled()
        gc.disable()
        try:
            result: T = self.run_until_complete(_await_main(main))
            return result
        finally:
            try:
                self._end_tasks()
            finally:
                self.close()
                if gc_was_enabled:
                    gc.enable()

    def run_until_complete(self, future: Any) -> Any:
        """Run until ``future`` is done. Raise Deadlock if that can never happen."""
        self._check_open()
        is_new_task = not asyncio.isfuture(future)
        task: asyncio.Future[Any] = asyncio.ensure_future(future, loop=self)
        task.add_done_callback(self._stop_when_done)
        try:
            self.run_forever()
        except BaseException:
            if is_new_task and task.done() and not task.cancelled():
                task.exception()  # otherwise asyncio reports it as never retrieved
            raise
        finally:
            task.remove_done_callback(self._stop_when_done)
        if not task.done():
            raise HarnessError("the simulation loop was stopped before its main task finished")
        return task.result()

    def _stop_when_done(self, _: asyncio.Future[Any]) -> None:
        self._stopping = True

    def run_forever(self) -> None:
        """Run until :meth:`stop` is called. Raise Deadlock if the simulation is stuck."""
        self._check_open()
        if self._running or events._get_running_loop() is not None:
            raise HarnessError(
                "cannot start the simulation: another event loop is already running in this "
                "thread"
            )
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(
            firstiter=self._on_asyncgen_start, finalizer=self._on_asyncgen_finalize
        )
        self._running, self._thread = True, threading.get_ident()
        events._set_running_loop(self)
        try:
            self._run()
        finally:
            self._running = self._stopping = False
            events._set_running_loop(None)
            sys.set_asyncgen_hooks(*hooks)

    def _run(self) -> None:
        ready = self._ready
        count = self.events_run
        limit = count + _INSTANT_MAX
        try:
            while not self._stopping:
                if ready:
                    if count > limit:
                        self._raise_stuck()
                    _, _, function, argument = ready.popleft()
                else:
                    _, _, function, argument = self._advance()
                    limit = count + _INSTANT_MAX
                count += 1
                if function is not None:
                    function(argument)
                    continue
                callback = argument._callback
                if callback is None:
                    continue
                context = argument._context
                if context is None:
                    callback()
                    continue
                try:
                    context.run(callback, *argument._args)
                except (SystemExit, KeyboardInterrupt):
                    raise
                except BaseException as error:  # noqa: BLE001 - as in asyncio's own loops
                    self._report_exception(callback, argument, error)
        finally:
            self.events_run = count

    def _advance(self) -> _Entry:
        """Jump to the next instant at which something is due, and return its first entry.

        The other entries for that instant are added to the ready queue.
        """
        heap = self._heap
        if self._sequence >= self._next_gc_sequence:
            self._collect()
        while heap:
            entry = heappop(heap)
            now_ns = entry[0]
            if entry[2] is None and entry[3]._callback is None:
                continue  # a canceled timer does not advance the clock
            if self.horizon_ns is not None and now_ns > self.horizon_ns:
                raise Deadlock(
                    f"the simulation did not finish within {self.horizon_ns / 1e9:.0f} "
                    "virtual seconds. " + _waiting_tasks_text(self._tasks)
                )
            self.now_ns = now_ns
            if heap and heap[0][0] == now_ns:
                batch = [entry]
                while heap and heap[0][0] == now_ns:
                    batch.append(heappop(heap))
                if self.shuffle is not None:
                    batch = _shuffle_lanes(batch, self.shuffle)
                entry = batch[0]
                self._ready.extend(batch[1:])
            return entry
        raise Deadlock(
            "deadlock in the simulation: nothing is ready to run and no timer is pending. "
            + _waiting_tasks_text(self._tasks)
        )

    def _collect(self) -> None:
        self._gc_count += 1
        self._next_gc_sequence = (self._gc_count + 1) * _EVENTS_PER_GC
        gc.collect(2 if self._gc_count % _GCS_PER_FULL_GC == 0 else 1)

    def _raise_stuck(self) -> None:
        raise Deadlock(
            f"the simulation is stuck: {_INSTANT_MAX:,} callbacks ran without time "
            "advancing, which suggests a loop around sleep(0). "
            + _waiting_tasks_text(self._tasks)
        )

    def _report_exception(
        self, callback: Callable[..., Any], handle: _Handle, error: BaseException
    ) -> None:
        self.call_exception_handler(
            {
                "message": f"exception in callback {callback!r}",
                "exception": error,
                "handle": handle,
            }
        )

    def stop(self) -> None:
        """Make ``run_forever`` return after the current callback."""
        self._stopping = True

    def is_running(self) -> bool:
        """Return whether ``run_forever`` is running."""
        return self._running

    def is_closed(self) -> bool:
        return self._closed

    def close(self) -> None:
        """Close the loop, discarding all pending callbacks."""
        if self._running:
            raise HarnessError("cannot close the simulation loop while it is running")
        self._closed = True
        self._heap.clear()
        self._ready.clear()

    def _check_open(self) -> None:
        if self._closed:
            raise RuntimeError("this simulation loop is closed. Create a new SimLoop")

    # -- shutdown ----------------------------------------------------------------------------

    def _end_tasks(self) -> None:
        """Cancel the remaining tasks in order of creation, and close async generators."""
        unfinished = [task for task in self._tasks if not task.done()]
        for task in unfinished:
            task.cancel()
        if unfinished:
            self.horizon_ns = None
            self.run_until_complete(asyncio.gather(*unfinished, return_exceptions=True))
        self.run_until_complete(self.shutdown_asyncgens())

    def _on_asyncgen_start(self, generator: AsyncGenerator[Any, Any]) -> None:
        self._asyncgens[id(generator)] = generator

    def _on_asyncgen_finalize(self, generator: AsyncGenerator[Any, Any]) -> None:
        self._asyncgens.pop(id(generator), None)
        if not self._closed:
            self.create_task(generator.aclose())

    async def shutdown_asyncgens(self) -> None:
        """Close the open async generators, in the order in which they were started."""
        generators = list(self._asyncgens.values())
        self._asyncgens.clear()
        for generator in generators:
            await generator.aclose()

    # -- exceptions in callbacks -------------------------------------------------------------

    def set_exception_handler(self, handler: Any) -> None:
        self._exception_handler = handler

    def get_exception_handler(self) -> Any:
        return self._exception_handler

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self._exception_handler is None:
            self.default_exception_handler(context)
        else:
            self._exception_handler(self, context)


async def _await_main(main: Callable[[], Awaitable[T]]) -> T:
    return await main()
