"""Stops programs before and after their changes to files, until a ``Holder`` releases them.

A seccomp filter selects the calls, so the others cost nothing. It passes them to ptrace, because a
held call cannot be seen at its end. One thread traces all programs, and never blocks on one. It also
passes their stops to the ``ClockMember`` of each program that is on the skipping clock.

``sidecar`` imports this file as a top-level module, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import ctypes
import functools
import math
import os
import select
import selectors
import signal
import struct
from collections import deque
from collections.abc import Callable, Collection, Sequence
from typing import Protocol

if __package__:
    from splitbrain.substrates.sandbox import resumption, seccomp
else:
    import resumption  # type: ignore[import-not-found,no-redef]
    import seccomp  # type: ignore[import-not-found,no-redef]

_CONTINUE, _SEIZE, _INTERRUPT, _LISTEN, _GET_SYSCALL_INFO = 7, 0x4206, 0x4207, 0x4208, 0x420E
_DETACH, _FINISH_CALL, _GET_EVENT_MESSAGE = 17, 24, 0x4201
_FAULTS = (signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV)
_OPTIONS = 0x9F
"""Follow fork, vfork, clone and exec, report the calls that the filter selects, and mark their ends."""
_CALL_BOUNDARY = 0x85
_ENTRY = b"\1"
"""The first byte of ``struct ptrace_syscall_info`` at the beginning of a call."""
_EVENT_FORK, _EVENT_VFORK, _EVENT_CLONE, _EVENT_EXEC = 1, 2, 3, 4
_EVENT_SECCOMP, _EVENT_STOP = 7, 128
_WAIT_ALL = 0x40000000
_SYSCALL_INFO = struct.Struct("=24x7Q")
"""The number and the arguments in ``struct ptrace_syscall_info``. Later, the result is first."""
_STOPS_PER_TURN = 64
_MARK_CALLS, _SET_OPTIONS = 1, 0x4200
_EPOLL_RESOLUTION_S = 0.001
RESTART = 513
"""The error with which a held call begins again, without its caller noticing."""


class Holder(Protocol):
    """Holds one program's threads before and after its calls, while the others keep running."""

    @property
    def calls(self) -> Collection[str]: ...

    def before(self, thread: int, name: str, arguments: Sequence[int]) -> bool:
        """Return whether the thread is held. If so, it is held again ``after`` the call."""

    def after(self, thread: int, result: int) -> None: ...

    def fileno(self) -> int:
        """Return a descriptor that is readable when ``released`` has a result."""

    def released(self) -> Collection[int]:
        """Return the threads that may continue. Raise EOFError if all may, from now on."""

    def forget(self, thread: int) -> None:
        """The thread has exited during a call."""

    def close(self) -> None: ...


class ClockMember(Protocol):
    """One program's share in the skipping clock. The ``on_`` methods get a stopped thread."""

    def add(self, thread: int) -> None: ...
    def forget(self, thread: int) -> None: ...
    def on_exec(self, thread: int) -> None: ...
    def on_call(self, thread: int, number: int, arguments: Sequence[int]) -> None: ...
    def on_return(self, thread: int) -> None: ...

    def on_interruption(self, thread: int, signum: int) -> None:
        """``signum`` is 0 if no signal has caused the stop."""

    def follows(self, thread: int) -> bool:
        """Whether the thread must also stop at the end of its call."""

    def patch(
        self, threads: list[int], wait: Callable[[int], int], *, adds_filter: bool
    ) -> None:
        """Make a process use the shared clock. ``wait`` returns the status of a thread's next stop."""


def _ptrace(request: int, thread: int, address: int = 0, data: int = 0) -> int:
    """A request about a stopped thread fails only if it has been killed meanwhile."""
    result: int = resumption.libc().ptrace(request, thread, address, data)
    return result


class Tracer:
    """Also reaps the children of this process. Create it before any thread.

    Args:
        selector: ``step`` calls the ``data`` of each descriptor that is readable.
        on_exit: called with the ID and the wait status of each child or traced thread.
    """

    def __init__(
        self, selector: selectors.DefaultSelector, on_exit: Callable[[int, int], None]
    ) -> None:
        self._selector = selector
        self._on_exit = on_exit
        self._programs: dict[int, _Program] = {}
        """The program of each thread."""
        self._is_behind = False
        self._backlog = deque[tuple[int, int]]()
        self._unpatched: set[int] = set()
        """The processes that share the clock and have just executed a program."""
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
        mask = struct.pack("Q120x", 1 << (signal.SIGCHLD - 1))
        self._signals = seccomp.call("signalfd", -1, mask, os.O_CLOEXEC | os.O_NONBLOCK)
        selector.register(self._signals, selectors.EVENT_READ, self._handle_stops)

    def attach(
        self,
        pid: int,
        holder: Holder | None,
        on_late: Callable[[str], None],
        clock: ClockMember | None = None,
    ) -> None:
        """Trace a process that has one thread, and its descendants. It then installs the filters.

        Args:
            on_late: called with the name of a call whose timeout the tracer has extended.

        Raises:
            OSError: ptrace is forbidden, or the process has another tracer.
        """
        if pid not in self._programs:  # otherwise, an ancestor has joined the clock
            seccomp.call("ptrace", _SEIZE, pid, 0, _OPTIONS)
        program = _Program(holder, on_late, clock)
        self._enter(pid, program)
        if holder is not None:
            release = functools.partial(self._release, program, holder)
            self._selector.register(holder, selectors.EVENT_READ, release)

    def join(self, pid: int, clock: ClockMember) -> None:
        """Make a running process and its future descendants use the shared clock.

        Raises:
            OSError: ptrace is forbidden, or the process has another tracer.
        """
        program = _Program(None, lambda _: None, clock)
        stopped: list[int] = []
        try:
            while running := set(map(int, os.listdir(f"/proc/{pid}/task"))).difference(stopped):
                for thread in running:
                    with contextlib.suppress(ProcessLookupError):
                        self._stop(thread)
                        stopped.append(thread)
            for thread in stopped:
                self._enter(thread, program)
                _ptrace(_SET_OPTIONS, thread, 0, _OPTIONS)
            clock.patch(stopped, self._wait_for, adds_filter=True)
        finally:
            for thread in stopped:
                clock.on_interruption(thread, 0)
                _ptrace(_CONTINUE if thread in self._programs else _DETACH, thread)

    def _stop(self, thread: int) -> None:
        seccomp.call("ptrace", _SEIZE, thread, 0, _MARK_CALLS)
        _ptrace(_INTERRUPT, thread)
        while (status := self._wait_for(thread)) >> 16 != _EVENT_STOP:
            _ptrace(_INTERRUPT, thread)  # any stop cancels the request
            _ptrace(_CONTINUE, thread, 0, os.WSTOPSIG(status))

    def _wait_for(self, thread: int) -> int:
        """Return the status of a thread's next stop. Raise ProcessLookupError if it exits instead."""
        while True:
            other, status = os.waitpid(-1, _WAIT_ALL)
            if other == thread and os.WIFSTOPPED(status):
                return status
            self._backlog.append((other, status))
            self._is_behind = True
            if other == thread:
                raise ProcessLookupError(thread)

    def _enter(self, thread: int, program: _Program) -> None:
        self._programs[thread] = program
        if program.clock is not None:
            program.clock.add(thread)

    @property
    def has_events(self) -> bool:
        """Whether ``step`` would handle something without waiting."""
        return self._is_behind or bool(self._selector.select(0))

    def step(self, timeout_s: float = math.inf) -> None:
        """Wait until a descriptor is readable or a call's deadline has passed, and handle that."""
        for program in set(self._programs.values()):
            timeout_s = min(timeout_s, program.resumptions.expire())
        if self._is_behind:
            timeout_s = 0
        if 0 < timeout_s < _EPOLL_RESOLUTION_S:
            select.select([self._selector], [], [], timeout_s)
            timeout_s = 0
        for key, _ in self._selector.select(None if timeout_s == math.inf else timeout_s):
            if self._selector.get_map().get(key.fd) is key:  # an earlier one may have closed it
                key.data()
        if self._is_behind:
            self._handle_stops()

    def threads_with(self, thread: int) -> list[int]:
        """Return all threads of the program to which one belongs, if its files are traced."""
        program = self._programs.get(thread)
        if program is None or program.holder is None:
            return []
        return [other for other, own in self._programs.items() if own is program]

    def claims(self, thread: int, name: str) -> bool:
        """Return whether a held call must end with ``RESTART``, so that it can be traced.

        The tracer's filter does not get a call that is held. The thread therefore begins it again,
        with a stop at its entry, and the call is then held for a second time.
        """
        program = self._programs.get(thread)
        if program is None or program.holder is None or name not in program.holder.calls:
            return False
        if program.passing.pop(thread, "") == name:
            return False
        program.restarting[thread] = name
        _ptrace(_INTERRUPT, thread)
        return True

    def _release(self, program: _Program, holder: Holder) -> None:
        try:
            threads = holder.released()
        except EOFError:
            self._selector.unregister(holder)
            program.is_holding = False
            threads = list(program.held)
        for thread in threads:
            program.release(thread)

    def _handle_stops(self) -> None:
        """A busy program must not keep the other descriptors waiting."""
        with contextlib.suppress(BlockingIOError):
            os.read(self._signals, 1024)
        self._is_behind = False
        with contextlib.suppress(ChildProcessError):
            for _ in range(_STOPS_PER_TURN):
                if self._backlog:
                    thread, status = self._backlog.popleft()
                else:
                    thread, status = os.waitpid(-1, _WAIT_ALL | os.WNOHANG)
                if not thread:
                    return
                if os.WIFSTOPPED(status):
                    self._handle_stop(thread, status >> 16, os.WSTOPSIG(status))
                else:
                    self._forget(thread)
                    self._on_exit(thread, status)
            self._is_behind = True

    def _handle_stop(self, thread: int, event: int, signum: int) -> None:
        program = self._programs.get(thread) or self._adopt(thread)
        if program is None:  # its parent was killed during the fork
            _ptrace(_CONTINUE, thread)
            return
        if event in (_EVENT_FORK, _EVENT_VFORK, _EVENT_CLONE):
            child = _event_message(thread)
            with contextlib.suppress(OSError):
                is_alive = resumption.status_of(child)["TracerPid"] != "0"
                if is_alive and child not in self._programs:
                    self._enter(child, program)
        elif event == _EVENT_EXEC and (former := _event_message(thread)) != thread:
            self._forget(former)
        if program.clock is not None:
            self._patch_after_exec(thread, event, program.clock)
        program.handle_stop(thread, event, signum)

    def _patch_after_exec(self, thread: int, event: int, clock: ClockMember) -> None:
        """The call must finish first, so the process stops again before its first instruction."""
        if event == _EVENT_EXEC:
            clock.on_exec(thread)
            self._unpatched.add(thread)
        if thread not in self._unpatched:
            return
        if event == _EVENT_STOP:
            self._unpatched.remove(thread)
            clock.patch([thread], self._wait_for, adds_filter=False)
        else:
            _ptrace(_INTERRUPT, thread)

    def _adopt(self, thread: int) -> _Program | None:
        """A new thread can stop before the one that has created it."""
        with contextlib.suppress(OSError):
            status = resumption.status_of(thread)
            for relative in (int(status["Tgid"]), int(status["PPid"])):
                if relative in self._programs:
                    self._enter(thread, self._programs[relative])
                    return self._programs[thread]
        return None

    def _forget(self, thread: int) -> None:
        program = self._programs.pop(thread, None)
        if program is None:
            return
        self._unpatched.discard(thread)
        program.forget(thread)
        if program.holder is not None and program not in self._programs.values():
            if program.is_holding:
                self._selector.unregister(program.holder)
            program.holder.close()


class _Program:
    """The state of one traced process and its descendants.

    Attributes:
        held: the request of ptrace that resumes each held thread.
        restarting, passing: the call that a thread begins again for ``Tracer.claims``, before and
            after its entry.
    """

    def __init__(
        self, holder: Holder | None, on_late: Callable[[str], None], clock: ClockMember | None
    ) -> None:
        self.holder = holder
        self.clock = clock
        self.is_holding = holder is not None
        self.held: dict[int, int] = {}
        self.restarting: dict[int, str] = {}
        self.passing: dict[int, str] = {}
        self.resumptions = resumption.Resumptions(on_late, keeps_deadlines=clock is None)
        self._in_call: set[int] = set()

    def forget(self, thread: int) -> None:
        self.resumptions.forget(thread)
        for states in (self.held, self.restarting, self.passing):
            states.pop(thread, None)
        if self.clock is not None:
            self.clock.forget(thread)
        if self.holder is not None and thread in self._in_call:
            self._in_call.remove(thread)
            self.holder.forget(thread)

    def release(self, thread: int) -> None:
        request = self.held.pop(thread)
        if request == _CONTINUE:
            self._in_call.discard(thread)
            request = self._request_to_run(thread)
        _ptrace(request, thread)

    def handle_stop(self, thread: int, event: int, signum: int) -> None:
        resumptions, clock = self.resumptions, self.clock
        if event == _EVENT_SECCOMP:
            number, *arguments = _read_call(thread) or [-1]
            if clock is not None:
                clock.on_call(thread, number, arguments)
            if not resumptions.is_in_step(thread):
                self._begin_call(thread, seccomp.names().get(number, ""), arguments)
        elif signum == _CALL_BOUNDARY:
            self._handle_boundary(thread)
        elif event in (_EVENT_FORK, _EVENT_VFORK):
            resumptions.on_fork(thread, _event_message(thread))
        elif event == _EVENT_EXEC:
            resumptions.on_exec(thread)
        elif event:
            resumptions.abandon(thread)
            if clock is not None and event == _EVENT_STOP:
                clock.on_interruption(thread, 0)
        else:
            resumptions.abandon(thread)
            if clock is not None:
                clock.on_interruption(thread, signum)
            resumptions.on_signal(thread, signum)
        if thread not in self.held:
            self._resume(thread, event, signum)

    def _handle_boundary(self, thread: int) -> None:
        if thread in self._in_call:
            self._end_call(thread)
        elif not _is_at_entry(thread):
            self.resumptions.on_return(thread)
            if self.clock is not None:
                self.clock.on_return(thread)
        else:
            self.resumptions.on_entry(thread)
            if name := self.restarting.get(thread):
                number, *arguments = _read_call(thread) or [-1]
                if seccomp.names().get(number) == name:  # a signal's handler may run first
                    self.passing[thread] = self.restarting.pop(thread)
                    self._begin_call(thread, name, arguments)

    def _begin_call(self, thread: int, name: str, arguments: Sequence[int]) -> None:
        """The program may have its own filter, which selects other calls."""
        holder = self.holder
        if holder is None or not self.is_holding or name not in holder.calls:
            return
        if holder.before(thread, name, arguments):
            self._in_call.add(thread)
            self.held[thread] = _FINISH_CALL

    def _end_call(self, thread: int) -> None:
        if self.holder is not None and self.is_holding and (call := _read_call(thread)):
            self.holder.after(thread, ctypes.c_long(call[0]).value)
            self.held[thread] = _CONTINUE
        else:
            self._in_call.remove(thread)

    def _request_to_run(self, thread: int) -> int:
        is_followed = self.resumptions.follows(thread) or thread in self.restarting
        if is_followed or (self.clock is not None and self.clock.follows(thread)):
            return _FINISH_CALL
        return _CONTINUE

    def _resume(self, thread: int, event: int, signum: int) -> None:
        if self.resumptions.is_continuing(thread):  # any signal is an ignored one
            _ptrace(_FINISH_CALL, thread)
        elif event == _EVENT_STOP and signum != signal.SIGTRAP:
            _ptrace(_LISTEN, thread)  # it stays stopped until SIGCONT
        elif _is_crash_of_init(thread, signum):
            _ptrace(_DETACH, thread, 0, signum)
        else:
            delivered = 0 if event or signum == _CALL_BOUNDARY else signum
            _ptrace(self._request_to_run(thread), thread, 0, delivered)


def _is_at_entry(thread: int) -> bool:
    kind = ctypes.create_string_buffer(1)
    _ptrace(_GET_SYSCALL_INFO, thread, len(kind), ctypes.addressof(kind))
    return kind.raw == _ENTRY


def _event_message(thread: int) -> int:
    message = ctypes.c_long()
    _ptrace(_GET_EVENT_MESSAGE, thread, 0, ctypes.addressof(message))
    return message.value


def _read_call(thread: int) -> Sequence[int]:
    info = ctypes.create_string_buffer(_SYSCALL_INFO.size)
    if _ptrace(_GET_SYSCALL_INFO, thread, len(info), ctypes.addressof(info)) > 0:
        return _SYSCALL_INFO.unpack(info.raw)
    return ()


def _is_crash_of_init(thread: int, signum: int) -> bool:
    """A container's process 1 cannot crash while it is traced, and would repeat the fault forever."""
    if signum in _FAULTS:
        with contextlib.suppress(OSError):
            status = resumption.status_of(thread)
            is_handled = int(status["SigCgt"], 16) & 1 << (signum - 1)
            return status["Tgid"] == "1" and not is_handled
    return False
