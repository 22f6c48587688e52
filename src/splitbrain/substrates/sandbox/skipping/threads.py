"""The threads that share the clock, and the decision whether all of them are blocked.

Reading a thread's state is the main cost of a step, so it is omitted if nothing can have woken the
thread. The CPU times show which processes have run since the last scan, and these rules give the rest:

- A wait for a private futex is ended by its own process. A signal goes to the main thread.
- A server hears only from servers, the proxy and the test, unless a program bypasses the proxy.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections import Counter
from typing import Final, NamedTuple

from splitbrain.substrates.clocks.stub import Page
from splitbrain.substrates.sandbox.resumption import status_of
from splitbrain.substrates.sandbox.skipping.calls import SERVERS, Role
from splitbrain.substrates.tools.cgroups import is_frozen

_LINE_BYTES: Final = 256
_PRIVATE_FUTEX_WAIT: Final = re.compile(rb"202 \w+ 0x1?8[09] ")


class Member(NamedTuple):
    """A service, the proxy or the test, with all of its processes."""

    name: str
    role: Role


class Process:
    """A process that shares the clock.

    Attributes:
        page: controls its clocks. It shares that with its parent until it executes a program.
        has_socket_timeouts: whether it has given any socket a timeout.
        cpu_ns: its CPU time at the latest scan.
        examined_ns: its CPU time when all of its threads were last seen sleeping, or -1 if the
            supervisor may have woken one since.
    """

    def __init__(self, pid: int, parent: Process | None) -> None:
        self.pid = pid
        self.page: Page | None = parent.page if parent else None
        self.has_socket_timeouts: bool = parent is not None and parent.has_socket_timeouts
        self.cpu_clock = ~pid << 3 | 2  # as clock_getcpuclockid returns it
        self.cpu_ns = 0
        self.examined_ns = -1
        self._memory = -1

    @property
    def memory(self) -> int:
        if self._memory < 0:
            self._memory = os.open(f"/proc/{self.pid}/mem", os.O_RDWR)
        return self._memory

    def close_memory(self) -> None:
        if self._memory >= 0:
            os.close(self._memory)
            self._memory = -1


class Thread:
    """A thread that shares the clock.

    Attributes:
        line: its entry in ``/proc`` when it was last seen blocked.
        awaits_sibling: whether it was then waiting for another thread of the same process.
    """

    def __init__(self, tid: int, process: Process, member: Member) -> None:
        self.tid = tid
        self.process = process
        self.member = member
        self.line = b""
        self.awaits_sibling = False
        directory = f"/proc/{process.pid}/task/{tid}"
        with contextlib.ExitStack() as files:
            self._call = files.enter_context(open(f"{directory}/syscall", "rb", 0)).fileno()
            self._status = files.enter_context(open(f"{directory}/stat", "rb", 0)).fileno()
            self.close = files.pop_all().close

    def read_call(self) -> bytes:
        """Return the number and the arguments of its current call, or ``running``."""
        return os.pread(self._call, _LINE_BYTES, 0)

    def read_state(self) -> bytes:
        """Only this shows a thread that has been woken, but that its CPU has not queued yet."""
        _, _, after_name = os.pread(self._status, _LINE_BYTES, 0).rpartition(b") ")
        return after_name[:1]

    def describe(self) -> str:
        with contextlib.suppress(OSError):
            return f"the thread {status_of(self.tid)['Name']} of {self.member.name}"
        return self.member.name


class Threads:
    """All threads that share the clock.

    Attributes:
        activity: how often each thread has been found running, or has been woken.
        stirred: the threads that have blocked again since the caller last emptied this set.
        has_bypass: whether a program and a server have communicated without the proxy.
    """

    def __init__(self) -> None:
        self.by_id: dict[int, Thread] = {}
        self.processes: dict[int, Process] = {}
        self.activity = Counter[Thread]()
        self.stirred: set[Thread] = set()
        self.has_bypass = False
        self.suspect: Thread | None = None
        """The one that is the likeliest to be running."""

    def add(self, tid: int, member: Member) -> None:
        """Raise OSError if the thread has exited, or may not be inspected."""
        if tid in self.by_id:
            self.by_id[tid].member = member
            return
        status = status_of(tid)
        pid = int(status["Tgid"])
        process = self.processes.get(pid) or Process(
            pid, self.processes.get(int(status["PPid"]))
        )
        self.by_id[tid] = Thread(tid, process, member)
        self.processes[pid] = process
        process.examined_ns = -1

    def forget(self, tid: int) -> None:
        if thread := self.by_id.pop(tid, None):
            thread.close()
            self.stirred.discard(thread)
            self.activity.pop(thread, None)
            self.suspect = None
            self.examine_all()  # its exit may wake others
        if process := self.processes.pop(tid, None):
            process.close_memory()

    def examine_all(self) -> None:
        """Omit no thread from the next scan."""
        for process in self.processes.values():
            process.examined_ns = -1

    def cpu_ns(self) -> int:
        total_ns = 0
        for process in self.processes.values():
            try:  # noqa: SIM105 - this runs twice for each step
                process.cpu_ns = time.clock_gettime_ns(process.cpu_clock)
            except OSError:  # it has exited
                pass
            total_ns += process.cpu_ns
        return total_ns

    def are_blocked(self) -> bool:
        """Whether no thread is running, and none has run while the others were examined.

        A thread that has stopped for the tracer also looks blocked.

        Raises:
            PermissionError: a thread may not be inspected.
        """
        stopped = set[Process]()
        try:
            if self.suspect and self.suspect.read_state() == b"R":
                self.activity[self.suspect] += 1
                return False
            before_ns = self.cpu_ns()
            for thread in self._possibly_woken():
                state = thread.read_state()
                if not self._is_blocked(thread, state):
                    self.suspect = thread
                    self.activity[thread] += 1
                    return False
                if state != b"S":
                    stopped.add(thread.process)
        except (FileNotFoundError, ProcessLookupError):
            return False
        if self.cpu_ns() != before_ns:
            return False
        for process in self.processes.values():
            process.examined_ns = -1 if process in stopped else process.cpu_ns
        return True

    def _possibly_woken(self) -> list[Thread]:
        threads = self.by_id.values()
        active = {each for each in self.processes.values() if each.cpu_ns != each.examined_ns}
        may_servers_wake = self.has_bypass or any(
            thread.process in active and thread.member.role != "program" for thread in threads
        )
        return [
            thread
            for thread in threads
            if (may_servers_wake or thread.member.role not in SERVERS)
            and (thread.process in active or not thread.awaits_sibling)
        ]

    def _is_blocked(self, thread: Thread, state: bytes) -> bool:
        if state == b"R":
            return False
        line, process = thread.read_call(), thread.process
        if line == thread.line and process.cpu_ns == process.examined_ns:
            return True
        is_waiting_for_disk = state == b"D" and not is_frozen(process.pid)
        if is_waiting_for_disk or line.startswith(b"r"):
            return False
        thread.line = line
        is_main = thread.tid == process.pid
        thread.awaits_sibling = not is_main and bool(_PRIVATE_FUTEX_WAIT.match(line))
        self.stirred.add(thread)
        return True
