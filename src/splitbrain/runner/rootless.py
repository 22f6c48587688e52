"""Runs a test in a child process that has entered a user namespace: ``--on netns`` without root.

A process cannot leave a user namespace, and has no access to the machine's network from inside. The
calling process therefore stays outside. The child records the history, checks it and writes the
report. The caller receives the progress and the result, and forwards signals::

    caller                                  child
      on_directory(path)     <-- Path --
      progress, stop_when    <-- Progress --
                             -- str -->       the reason to stop
      SIGINT or SIGTERM      -- Signals -->   handled as in any other run
      returns or raises      <-- RunResult or _Failure --

A test from Python must see the caller's objects, and the modules as the caller has patched them.
Only a forked child does, and ``fork_safety`` rejects the callers for which a fork is not enough.
Commands have no such state, so their tests get a new interpreter.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import pickle
import signal
import threading
from collections.abc import Callable
from functools import partial
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any, NoReturn, TypeVar, cast

import msgspec

from splitbrain.env.native_crash import CLIENT_PROGRAM_ADVICE, ClientCrash, crash_error
from splitbrain.env.signals import Signals
from splitbrain.errors import HarnessError, SplitbrainError, report_unexpected
from splitbrain.harness.driver import Progress
from splitbrain.results.runs import read_run
from splitbrain.runner import fork_safety
from splitbrain.runner.pool import WorkerExit, WorkerProcess
from splitbrain.runner.result import RunResult
from splitbrain.substrates import user_namespace
from splitbrain.substrates.heal import heal
from splitbrain.substrates.tools.child import describe_exit

T = TypeVar("T")
Task = Callable[..., T]
"""Runs one or more tests, given ``signals``, ``on_directory``, ``progress`` and ``stop_when``."""


class Callbacks(msgspec.Struct, frozen=True, kw_only=True):
    """The functions that are called in the calling process. See ``runner.run.run``."""

    on_directory: Callable[[Path], None] | None
    progress: Callable[[Progress], None] | None
    stop_when: Callable[[Progress], str] | None


class _Finished(msgspec.Struct, frozen=True):
    result: Any
    has_recording: bool = False


class _Failure(msgspec.Struct, frozen=True):
    """An error as plain data. Most of splitbrain's exceptions cannot be unpickled directly."""

    kind: type[SplitbrainError]
    message: str
    attributes: dict[str, Any]

    @classmethod
    def of(cls, error: BaseException) -> _Failure:
        if not isinstance(error, SplitbrainError):
            return cls(HarnessError, report_unexpected(error), {})
        attributes = {}
        for name, value in vars(error).items():  # including the notes
            with contextlib.suppress(Exception):
                attributes[name] = pickle.loads(pickle.dumps(value))  # noqa: S301
        own_kinds = (
            kind
            for kind in type(error).__mro__
            if issubclass(kind, SplitbrainError) and kind.__module__.startswith("splitbrain.")
        )
        return cls(next(own_kinds), str(error), attributes)

    def error(self) -> SplitbrainError:
        error = self.kind.__new__(self.kind, self.message)
        vars(error).update(self.attributes)
        return error


# --- in the calling process ---------------------------------------------------------------------


def run_in_user_namespace(
    task: Task[T], callbacks: Callbacks, signals: Signals, *, forks: bool
) -> T:
    """Run the task in a child process, and return its result or raise its error.

    Args:
        forks: whether to fork. Otherwise, the task must be picklable.

    Raises:
        Unsupported: this process has other threads or processes, and ``forks`` is true.
    """
    if forks:
        fork_safety.require_faithful_fork()
    with signals, signals.hold():
        heal()  # the child cannot inspect the processes of other user namespaces
        connection, wait = _fork(task) if forks else _spawn(task)
        caller = _Caller(connection, callbacks)
        try:
            with contextlib.suppress(asyncio.CancelledError):  # the child reports the abort
                asyncio.run(signals.run(caller.supervise))
        finally:
            connection.close()
            child_exit = wait()
    if caller.callback_error is not None:
        raise caller.callback_error
    if isinstance(caller.outcome, _Failure):
        raise caller.outcome.error()
    if caller.outcome is None:
        heal()
        error = crash_error(child_exit.crash_report) or HarnessError(
            "the splitbrain process that ran the test exited unexpectedly "
            f"({child_exit.reason}), so no verdict was produced"
        )
        if isinstance(error, ClientCrash):
            error.add_note(f"advice: {CLIENT_PROGRAM_ADVICE}")
        if caller.directory is not None:
            error.add_note(f"the partial history was saved in {caller.directory}")
        raise error
    result = caller.outcome.result
    if caller.outcome.has_recording and result.directory is not None:
        result = msgspec.structs.replace(result, in_memory=read_run(result.directory))
    return cast("T", result)


def _spawn(task: Task[Any]) -> tuple[Connection, Callable[[], WorkerExit]]:
    """Start a new interpreter. Return its connection, and a function that waits for its exit."""
    worker = WorkerProcess(user_namespace.__name__)
    with contextlib.suppress(OSError):  # if the child has died, the caller reports that
        worker.connection.send(partial(_serve, task))
    return worker.connection, worker.wait_for_exit


def _fork(task: Task[Any]) -> tuple[Connection, Callable[[], WorkerExit]]:
    """Fork this process. Return the child's connection, and a function that waits for its exit."""
    connection, child_end = Pipe()
    with child_end:
        pid = fork_safety.fork()
        if pid == 0:
            connection.close()
            _serve_forked(task, child_end)
    return connection, lambda: WorkerExit(describe_exit(fork_safety.wait_for_exit(pid)))


class _Caller:
    """The calling process's end of the connection.

    Attributes:
        outcome: the child's last message, or None if it exited without one.
        callback_error: what a callback raised. The run was then aborted.
    """

    def __init__(self, connection: Connection, callbacks: Callbacks) -> None:
        self.directory: Path | None = None
        self.outcome: _Finished | _Failure | None = None
        self.callback_error: BaseException | None = None
        self._connection = connection
        self._callbacks = callbacks
        self._has_stop_reason = False
        self._has_ended = asyncio.Event()

    async def supervise(self, stop: asyncio.Event) -> None:
        """Handle the child's messages until the run has ended. See ``Signals.run``."""
        asyncio.get_running_loop().add_reader(self._connection.fileno(), self._receive)
        first_signal = asyncio.ensure_future(self._forward_first_signal(stop))
        try:
            await self._has_ended.wait()
        except asyncio.CancelledError:  # the second signal
            self._abort()
            await self._has_ended.wait()
        finally:
            first_signal.cancel()

    async def _forward_first_signal(self, stop: asyncio.Event) -> None:
        await stop.wait()
        self._send(signal.SIGTERM)

    def _abort(self) -> None:
        """Send two signals. The child ignores any beyond the second while it heals its faults."""
        self._send(signal.SIGTERM)
        self._send(signal.SIGINT)

    def _send(self, message: str | signal.Signals) -> None:
        with contextlib.suppress(OSError):  # the child has exited
            self._connection.send(message)

    def _receive(self) -> None:
        try:
            message = self._connection.recv()
        except (EOFError, OSError):
            message = None
        if not isinstance(message, Path | Progress):
            self.outcome = message
            asyncio.get_running_loop().remove_reader(self._connection.fileno())
            self._has_ended.set()
        elif self.callback_error is None:
            try:
                self._call_back(message)
            except BaseException as error:  # noqa: BLE001 - raised once the child has cleaned up
                self.callback_error = error
                self._abort()

    def _call_back(self, message: Path | Progress) -> None:
        callbacks = self._callbacks
        if isinstance(message, Path):
            self.directory = message
            if callbacks.on_directory is not None:
                callbacks.on_directory(message)
            return
        if callbacks.progress is not None:
            callbacks.progress(message)
        if callbacks.stop_when is None or self._has_stop_reason:
            return
        if reason := callbacks.stop_when(message):
            self._has_stop_reason = True
            self._send(reason)


# --- in the child -------------------------------------------------------------------------------


def _serve_forked(task: Task[Any], caller: Connection) -> NoReturn:
    try:
        os.setpgid(0, 0)  # signals from the terminal must arrive only through the caller
        if len(fork_safety.kernel_threads()) > 1:  # a library has restarted its threads
            raise fork_safety.unsupported(["native threads"])
        user_namespace.enter()
        user_namespace.exit_with_parent()
        _serve(task, caller)
    except SplitbrainError as error:
        caller.send(_Failure.of(error))
    finally:
        os._exit(1)  # never return into the caller's code


def _serve(task: Task[Any], caller: Connection) -> NoReturn:
    """Run the task, send its outcome, and exit."""
    stop_reason = ""

    def receive() -> None:
        nonlocal stop_reason
        with contextlib.suppress(EOFError, OSError):
            while True:
                message = caller.recv()
                if isinstance(message, signal.Signals):
                    signal.pthread_kill(main_thread, message)
                else:
                    stop_reason = message
        os._exit(1)  # the caller has gone

    main_thread = threading.get_ident()
    with Signals(own_process=True).campaign() as signals:
        threading.Thread(target=receive, daemon=True).start()
        outcome: _Finished | _Failure
        try:
            result = task(
                signals=signals,
                on_directory=caller.send,
                progress=caller.send,
                stop_when=lambda _state: stop_reason,
            )
            if isinstance(result, RunResult):
                outcome = _Finished(result.portable(), result.in_memory is not None)
            else:
                outcome = _Finished(result)
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            outcome = _Failure.of(error)
        fork_safety.flush_files()
        caller.send(outcome)
        os._exit(0)
