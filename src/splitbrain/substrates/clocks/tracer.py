"""Traces all processes of a node, so that each of them has the node's skewed clocks.

A program that splitbrain starts gets a seccomp filter, which stops it only at the few system calls
that ``deadlines`` handles. A filter cannot be removed, and those calls would fail without the
tracer. An existing container therefore gets no filter. Instead, it stops at every system call while
its clocks are skewed.
"""

from __future__ import annotations

import contextlib
import os
import re
import select
import signal
import sys
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path

from splitbrain.env.skewed_clock import SkewedClock
from splitbrain.substrates.clocks import deadlines, patch, ptrace, stub
from splitbrain.substrates.clocks.stub import MONOTONIC_CLOCKS, WALL_CLOCKS, Page, Reading
from splitbrain.substrates.clocks.vdso import avoids_system_calls, mappings
from splitbrain.substrates.tools import procfs

_STOP_S = 10.0
_BYPASS_NS = 2 * 10**9
"""How long a direct read of a clock counts as evidence that the program bypasses the stub."""
_PAGES_MIN = 32
_STOP_SIGNALS = (signal.SIGSTOP, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)


def _name_of(tid: int) -> str:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{tid}/comm").read_text(encoding="utf-8", errors="replace").strip()
    return f"process {tid}"


def _status_field(pid: int | str, name: str) -> int:
    """Return a number from ``/proc/PID/status``, or 0 if the kernel does not report it."""
    status = Path(f"/proc/{pid}/status").read_bytes()
    match = re.search(rf"^{name}:\s+(\d+)".encode(), status, re.MULTILINE)
    return int(match[1]) if match else 0


def _is_launcher(tid: int) -> bool:
    return procfs.LAUNCHER in procfs.environment_of(tid)


def _threads_of(pid: int) -> set[int]:
    try:
        tids = [int(name) for name in os.listdir(f"/proc/{pid}/task")]
    except (FileNotFoundError, ProcessLookupError):
        return set()
    return {tid for tid in tids if (each := procfs.read_process(tid)) and each.alive}


class Tracer:
    """Applies a ``SkewedClock`` to processes. It must be created and used in the main thread.

    Attributes:
        wakeup: a file that becomes readable when ``poll`` has work to do.
        owns_processes: whether splitbrain started the processes, which then get the filter.
        container_filters: the number of seccomp filters that a container runtime has installed.
    """

    def __init__(self, clock: SkewedClock) -> None:
        self.owns_processes = True
        self.container_filters = 0
        self._clock = clock
        self._threads: set[int] = set()
        self._events: deque[tuple[int, int]] = deque()
        self._pages: list[Page] = []
        self._pages_max = _PAGES_MIN
        self._unfiltered: set[int] = set()
        """The processes that get the filter along with their next patch."""
        self._unpatched: set[int] = set()
        """The processes that have just called exec."""
        self._waits: dict[int, tuple[str, int]] = {}
        """For each thread in a call with a deadline, the register to restore and its value."""
        self._failures: dict[int, str] = {}
        self._direct_reads: dict[bool, tuple[int, str]] = {}
        """When and by which program the wall clock (True) or another was last read directly."""
        self._watches_all_calls = False
        self._detects_direct_reads = avoids_system_calls()
        self.wakeup, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)

    @property
    def has_processes(self) -> bool:
        return bool(self._threads)

    # -- clocks ------------------------------------------------------------------------------

    def publish(self) -> None:
        """Apply the current state of the clock, and convert the deadlines of waiting threads again."""
        table = self._table()
        for page in self._pages:
            page.publish(table)
        was_watching = self._watches_all_calls
        is_skewed = not self._clock.skew(time.monotonic_ns()).is_zero
        self._watches_all_calls = is_skewed and not self.owns_processes
        starts_watching = self._watches_all_calls and not was_watching
        for tid in tuple(self._threads if starts_watching else self._waits):
            with contextlib.suppress(ProcessLookupError):
                ptrace.call(ptrace.INTERRUPT, tid)

    def reading(self, *, wall: bool) -> Reading | None:
        """Return the latest time that any process got from the stub."""
        origins = stub.clock_origins()
        readings = (
            page.reading(clock, origins[clock])
            for page in self._pages
            if page.is_evidence
            for clock in (WALL_CLOCKS if wall else MONOTONIC_CLOCKS)
        )
        return max(filter(None, readings), default=None)

    def bypass(self, *, wall: bool) -> str:
        """Return why some process sees the true time, or "" if none is known to."""
        at_ns, name = self._direct_reads.get(wall, (0, ""))
        if name and time.monotonic_ns() - at_ns < _BYPASS_NS:
            return f"{name} reads the clock with a system call, which bypasses the skew"
        return next(iter(self._failures.values()), "")

    def _table(self) -> bytes:
        return stub.encode(self._clock.skew(time.monotonic_ns()))

    # -- attaching and detaching -------------------------------------------------------------

    def adopt(self, pid: int) -> None:
        """Trace a new process that is about to call exec."""
        self._seize(pid)
        self._unfiltered.add(pid)

    def attach(self, pid: int, *, timeout_s: float = _STOP_S) -> bool:
        """Trace and patch a running process. Return False if that was not necessary.

        Raises:
            OSError: the process cannot be traced or patched.
        """
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):
            if {each.inode for each in mappings(pid)} & {page.inode for page in self._pages}:
                return False
            with self._stopped(pid, timeout_s) as tids:
                if not tids:
                    return False
                # The process has seen the true time, or that of an earlier agent that died. Its
                # monotonic clock must not go back from there.
                page = patch.installed_page(tids[0])
                offset_ns = 0 if page is None else stub.monotonic_offset_ns(page)
                self._clock.advance_to(time.monotonic_ns(), offset_ns)
                self._install(tids, with_filter=self.owns_processes)
        return True

    def detach(self) -> None:
        """Remove the patch from all processes, and stop tracing them."""
        while self._threads:
            tid = min(self._threads)
            with contextlib.suppress(ProcessLookupError, FileNotFoundError):
                with self._stopped(tid, _STOP_S) as tids:
                    if tids:
                        with contextlib.suppress(OSError):  # it may never have been patched
                            patch.remove(tids[0])
                    for each in tids:
                        deadlines.restart_if_interrupted(each)
                        ptrace.call(ptrace.DETACH, each)
                        self._forget(each)
                if not tids:
                    self._forget(tid)
        while self._pages:
            self._pages.pop().close()

    @property
    def _options(self) -> int:
        return ptrace.FOLLOW | (ptrace.EXIT_KILL if self.owns_processes else 0)

    def _seize(self, tid: int) -> None:
        ptrace.call(ptrace.SEIZE, tid, 0, self._options)
        self._threads.add(tid)

    @contextlib.contextmanager
    def _stopped(self, pid: int, timeout_s: float) -> Iterator[list[int]]:
        """Stop all threads of a process, while other processes continue to be served."""
        stops: dict[int, int] = {}
        deadline, failure = time.monotonic() + timeout_s, None
        try:
            while running := _threads_of(pid) - stops.keys():
                if time.monotonic() > deadline:
                    raise failure or TimeoutError(f"process {pid} is frozen or blocked")
                for tid in running:
                    failure = self._interrupt(tid) or failure
                self._collect_stops(pid, stops)
            yield [tid for tid in stops if tid in self._threads]
        finally:
            for tid, status in stops.items():
                if tid in self._threads:
                    self._handle(tid, status)

    def _interrupt(self, tid: int) -> OSError | None:
        """Request a stop, and return the error if the thread cannot be traced.

        The error can be temporary, because a new thread is traced before it is reported.
        """
        try:
            if tid not in self._threads:
                self._seize(tid)
            ptrace.call(ptrace.INTERRUPT, tid)
        except ProcessLookupError:
            return None
        except PermissionError as error:
            return error
        return None

    def _collect_stops(self, pid: int, stops: dict[int, int]) -> None:
        select.select([self.wakeup], [], [], 0 if self._events else 0.01)
        for tid, status in self._pending():
            is_member = os.path.exists(f"/proc/{pid}/task/{tid}") and os.WIFSTOPPED(status)
            if is_member and ptrace.event_of(status) == ptrace.EVENT_STOP:
                self._threads.add(tid)
                self._unpatched.discard(tid)
                stops[tid] = status
                continue
            if is_member:  # any stop cancels the pending request
                self._interrupt(tid)
            self._handle(tid, status)

    def _install(self, tids: list[int], *, with_filter: bool) -> None:
        reads = self._detects_direct_reads
        program = deadlines.seccomp_filter(clock_reads=reads) if with_filter else b""
        with self._without_sandbox(
            tids, has_our_filter=self.owns_processes and not with_filter
        ):
            page = patch.install(tids, self._table(), program, self._wait_for)
        page.is_evidence = not _is_launcher(tids[0])
        self._pages.append(page)
        if len(self._pages) > self._pages_max:
            self._close_unused_pages()

    @contextlib.contextmanager
    def _without_sandbox(self, tids: list[int], *, has_our_filter: bool) -> Iterator[None]:
        """Suspend a program's own seccomp filter, which could kill it for the patch's calls."""
        expected = max(_status_field("self", "Seccomp_filters"), self.container_filters)
        if _status_field(tids[0], "Seccomp_filters") <= expected + has_our_filter:
            yield
            return
        try:
            for tid in tids:
                ptrace.call(ptrace.SET_OPTIONS, tid, 0, self._options | ptrace.SUSPEND_SECCOMP)
        except ProcessLookupError:
            raise
        except OSError:
            raise OSError(
                f"{_name_of(tids[0])} has its own seccomp filter. Suspending that requires root, "
                "and a kernel with CONFIG_CHECKPOINT_RESTORE"
            ) from None
        try:
            yield
        finally:
            for tid in tids:
                ptrace.call(ptrace.SET_OPTIONS, tid, 0, self._options)

    def _close_unused_pages(self) -> None:
        tids, used = set(self._threads), set[int]()
        for process in procfs.processes():  # a new process is traced before it is reported
            with contextlib.suppress(OSError):
                if _status_field(process.pid, "TracerPid") == os.getpid():
                    tids.add(process.pid)
        for tid in tids:
            with contextlib.suppress(OSError):
                used.update(each.inode for each in mappings(tid))
        for page in [page for page in self._pages if page.inode not in used]:
            self._pages.remove(page)
            page.close()
        self._pages_max = _PAGES_MIN + 2 * len(self._pages)

    # -- events ------------------------------------------------------------------------------

    def poll(self) -> None:
        """Handle the threads that have stopped or exited."""
        for tid, status in self._pending():
            self._handle(tid, status)

    def _pending(self) -> Iterator[tuple[int, int]]:
        """Yield a batch of events. The batch is bounded, so that busy threads cannot starve others."""
        with contextlib.suppress(BlockingIOError):
            os.read(self.wakeup, 1 << 16)
        with contextlib.suppress(ChildProcessError):
            while (event := os.waitpid(-1, ptrace.WAIT_ALL | os.WNOHANG))[0]:
                self._events.append(event)
        while self._events:
            yield self._events.popleft()

    def _wait_for(self, tid: int) -> int:
        """Wait for one thread. Others must also be reaped, or a killed process never exits."""
        while True:
            other, status = os.waitpid(-1, ptrace.WAIT_ALL)
            if other == tid and os.WIFSTOPPED(status):
                return status
            self._events.append((other, status))
            if other == tid:
                raise ProcessLookupError(tid)

    def _handle(self, tid: int, status: int) -> None:
        if not os.WIFSTOPPED(status):
            self._forget(tid)
            return
        self._threads.add(tid)
        event, stop_signal = ptrace.event_of(status), os.WSTOPSIG(status)
        with contextlib.suppress(ProcessLookupError):
            if event == ptrace.EVENT_EXEC:
                self._on_exec(tid)
            elif event == ptrace.EVENT_SECCOMP or stop_signal == ptrace.SYSCALL_STOP:
                self._on_system_call(tid)
            elif event == ptrace.EVENT_STOP and tid in self._unpatched:
                self._patch_new_program(tid)
            elif event == ptrace.EVENT_STOP:
                deadlines.restart_if_interrupted(tid)
            if event == ptrace.EVENT_STOP and stop_signal in _STOP_SIGNALS:
                ptrace.call(ptrace.LISTEN, tid)  # it stays paused until SIGCONT
                return
            if tid in self._unpatched:  # exec must finish before the program can be patched
                ptrace.call(ptrace.INTERRUPT, tid)
            is_signal = not event and stop_signal != ptrace.SYSCALL_STOP
            watches = self._watches_all_calls or tid in self._waits
            request = ptrace.SYSCALL if watches else ptrace.CONTINUE
            ptrace.call(request, tid, 0, stop_signal if is_signal else 0)

    def _forget(self, tid: int) -> None:
        for tids in (self._threads, self._unfiltered, self._unpatched):
            tids.discard(tid)
        self._waits.pop(tid, None)
        self._failures.pop(tid, None)

    def _on_exec(self, pid: int) -> None:
        caller = ptrace.get_word(ptrace.GET_EVENT_MESSAGE, pid)
        if caller != pid:  # the thread has taken the ID of the process
            self._forget(caller)
        self._waits.pop(pid, None)
        self._failures.pop(pid, None)
        self._unpatched.add(pid)

    def _patch_new_program(self, pid: int) -> None:
        with_filter = pid in self._unfiltered
        self._unpatched.discard(pid)
        self._unfiltered.discard(pid)
        try:
            self._install([pid], with_filter=with_filter)
        except ProcessLookupError:
            raise
        except OSError as error:
            failure = f"the clock of {_name_of(pid)} cannot be changed: {error}"
            if isinstance(error, PermissionError):
                failure += "; a process that has changed its user requires CAP_SYS_PTRACE"
            self._failures[pid] = failure
            sys.stderr.write(f"{failure}\n")

    def _on_system_call(self, tid: int) -> None:
        if tid in self._waits:
            self._end_wait(tid)
            return
        call = ptrace.entered_call(tid)
        if call is None:
            return
        clock = deadlines.clock_read_by(call)
        if clock is not None and self._detects_direct_reads:
            self._direct_reads[clock in WALL_CLOCKS] = time.monotonic_ns(), _name_of(tid)
        # The kernel reports invalid arguments to the program.
        with contextlib.suppress(OSError):
            deadline = deadlines.deadline_of(tid, call)
            skew = self._clock.skew(time.monotonic_ns())
            if deadline is None or (skew.is_zero and deadline.clock in MONOTONIC_CLOCKS):
                return
            index = deadline.argument
            self._waits[tid] = ptrace.ARGUMENTS[index], call.arguments[index]
            if not skew.is_zero:
                deadlines.convert(tid, call, deadline, skew)

    def _end_wait(self, tid: int) -> None:
        """Restore the argument that pointed to the deadline."""
        registers = ptrace.get_registers(tid)
        setattr(registers, *self._waits.pop(tid))
        ptrace.set_registers(tid, registers)
        deadlines.restart_if_interrupted(tid)
