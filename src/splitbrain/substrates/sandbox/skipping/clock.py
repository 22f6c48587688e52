"""Keeps the offset of the clock, and ends each wait at its deadline.

While a skip is requested and all threads are blocked, the clock moves to the earliest deadline. It
passes none by more than a scheduler might, because a larger step would expire healthy leases.
"""

from __future__ import annotations

import contextlib
import errno
import math
import os
import signal
import struct
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from splitbrain.substrates.clocks import deadlines, patch, ptrace, stub
from splitbrain.substrates.sandbox.messages import ClockUsage
from splitbrain.substrates.sandbox.resumption import is_ignored, status_of
from splitbrain.substrates.sandbox.skipping import calls, sockets
from splitbrain.substrates.sandbox.skipping.calls import BILLION, PAIR, Timeout
from splitbrain.substrates.sandbox.skipping.file_times import FileTimes
from splitbrain.substrates.sandbox.skipping.threads import Member, Thread, Threads
from splitbrain.substrates.sandbox.skipping.timers import Timers

_RESTART_BLOCK: Final = -516
"""The result of a call that the kernel continues with its own deadline, as ``restart_syscall``."""
_INTERRUPTED: Final = (-errno.EINTR, -512, -513, -514, _RESTART_BLOCK)
_UNNOTICED: Final = (0, signal.SIGSTOP, signal.SIGCONT)
_TICK_NS: Final = 150_000_000
"""The longest wait of a ticker that may be late."""
_TIMEOUT_NS, _HEAD_START_NS = BILLION, 5_000_000
"""A late tick precedes the end of so long a wait by so much, since its reply may prevent a timeout."""
_LATENESS_DIVISOR, _LATENESS_MAX_NS = 100, 10_000_000
"""A wait may be late by this part of its length, so that a pool's threads wake in a single step."""
_FIRST_NAP_NS, _LONGEST_NAP_NS = 30_000, 2_000_000
_WAKING_NS: Final = 250_000
"""A thread that has been woken usually stops again sooner than this, so no scan is needed."""
_LONGEST_DELAY_NS: Final = 100_000_000
_WORD: Final = (1 << 64) - 1


@dataclass(slots=True)
class _Wait:
    """A call with a deadline.

    Attributes:
        key: its arguments, as ``/proc`` shows them.
        due_ns: is infinite once the thread has been interrupted for its timeout.
        is_ours: whether the kernel would end it too late.
        length_ns: its timeout.
        tick_ns: for a wait that may be late, its own deadline.
        is_resumed: whether the thread is about to repeat it, without having noticed an interruption.
        delay_ns: how much later to look again, if the thread is running at the deadline.
        switches: for the timeout of a socket, how often the thread had blocked.
    """

    thread: Thread
    number: int
    arguments: Sequence[int]
    key: bytes
    due_ns: float
    length_ns: int
    is_ours: bool
    tick_ns: int = 0
    is_resumed: bool = False
    delay_ns: int = _FIRST_NAP_NS
    switches: str = ""

    @property
    def latest_ns(self) -> float:
        return self.due_ns + min(self.length_ns // _LATENESS_DIVISOR, _LATENESS_MAX_NS)


class Clock:
    """The methods that begin with ``on_`` require a stopped thread.

    Args:
        has_events: whether the supervisor has something to do, such as a stop or a held call.

    Attributes:
        obstacle: why a process does not follow the clock, so that nothing is skipped any more.
    """

    def __init__(self, has_events: Callable[[], bool]) -> None:
        self._has_events = has_events
        self._threads = Threads()
        self._timers = Timers(self.now_ns, self._deadline_ns)
        self._connections = sockets.Connections()
        self._file_times = FileTimes()
        self._origins = stub.clock_origins()
        self._pages: set[stub.Page] = set()
        self._waits: dict[int, _Wait] = {}
        self._status_calls: dict[int, tuple[int, Sequence[int]]] = {}
        self._offset_ns = 0
        self._wall_offset_ns = 0
        self._next_ns = math.inf
        """No deadline that the kernel would miss is earlier."""
        self._until_ns = 0
        self._slack_ns = 0
        self._on_arrival: Callable[[], object] = lambda: None
        self._nap_ns = _FIRST_NAP_NS
        self._has_woken = False
        self.obstacle = ""

    def now_ns(self) -> int:
        return time.monotonic_ns() + self._offset_ns

    # --- members ----------------------------------------------------------------------------------

    def add(self, tid: int, member: Member) -> None:
        try:
            self._threads.add(tid, member)
        except (FileNotFoundError, ProcessLookupError):
            pass
        except OSError as error:
            self.give_up(member, error)

    def give_up(self, member: Member, error: OSError) -> None:
        reason = error.strerror or str(error)
        self.obstacle = self.obstacle or f"{member.name} cannot share the clock ({reason})"

    def forget(self, tid: int) -> None:
        self._waits.pop(tid, None)
        self._status_calls.pop(tid, None)
        is_process = tid in self._threads.processes
        self._threads.forget(tid)
        if is_process:
            self._timers.forget(tid)

    def on_exec(self, tid: int) -> None:
        self._waits.pop(tid, None)
        self._timers.forget(tid, keeps_alarm=True)
        if process := self._threads.processes.get(tid):
            process.close_memory()
            process.page = None

    def patch(self, tids: list[int], seccomp_filter: bytes, wait: patch.Wait) -> None:
        """Make a process use the shared clock. All of its threads must be in an event stop."""
        thread = self._threads.by_id.get(tids[0])
        if thread is None:
            return
        try:
            page = patch.install(tids, self._table(), seccomp_filter, wait)
        except ProcessLookupError:
            return
        except OSError as error:
            self.give_up(thread.member, error)
            return
        thread.process.page = page
        used = {process.page for process in self._threads.processes.values()}
        for unused in self._pages - used:
            unused.close()
        self._pages = {each for each in used if each is not None}

    def _table(self) -> bytes:
        return stub.encode_offsets(self._wall_offset_ns, self._offset_ns)

    def on_socket(self, tid: int, descriptor: int, outside: str) -> None:
        """A thread connects or listens. ``outside`` names a peer that does not share the clock."""
        thread = self._threads.by_id.get(tid)
        if thread is not None and thread.member.role != "test":
            self._connections.add(thread, descriptor, outside)

    def note_bypass(self) -> None:
        """A program and a server communicate without the proxy."""
        self._threads.has_bypass = True

    # --- stops ------------------------------------------------------------------------------------

    def follows(self, tid: int) -> bool:
        """Whether a thread must also stop at the end of its call."""
        return tid in self._status_calls

    def on_call(self, tid: int, number: int, arguments: Sequence[int]) -> None:
        thread = self._threads.suspect = self._threads.by_id.get(tid)
        self._nap_ns, self._has_woken = _FIRST_NAP_NS, False
        if thread is None or thread.process.page is None:
            return
        try:
            if number in calls.WAITS:
                self._begin_wait(thread, number, arguments)
            elif number in calls.STATUS_CALLS:
                if self._wall_offset_ns:
                    self._status_calls[tid] = number, arguments
            elif number == calls.SETSOCKOPT:
                thread.process.has_socket_timeouts = True
            elif (result := self._emulate(thread, number, arguments)) is not None:
                _set_result(tid, ptrace.get_registers(tid), result)
        except PermissionError as error:
            self.give_up(thread.member, error)
        except (OSError, OverflowError, struct.error):  # the kernel rejects these arguments
            pass

    def _emulate(self, thread: Thread, number: int, arguments: Sequence[int]) -> int | None:
        if number in (calls.TIME, calls.GETTIMEOFDAY, calls.CLOCK_GETTIME):
            return self._read_clock(thread.process.memory, number, arguments)
        if number not in calls.TIMER_CALLS:
            return None
        result = self._timers.emulate(thread, number, arguments)
        self._next_ns = min(self._next_ns, self._timers.next_ns)
        return result

    def _read_clock(self, memory: int, number: int, arguments: Sequence[int]) -> int | None:
        """Answer a call that bypasses the vDSO."""
        clock = deadlines.clock_read_by(ptrace.SystemCall(0, number, tuple(arguments)))
        if clock is None:
            return None
        now_ns = time.clock_gettime_ns(clock) + self._offset_of(clock)
        seconds, nanoseconds = divmod(now_ns, BILLION)
        if number == calls.TIME:
            if arguments[0]:
                os.pwrite(memory, struct.pack("q", seconds), arguments[0])
            return seconds
        if number == calls.GETTIMEOFDAY:
            os.pwrite(memory, PAIR.pack(seconds, nanoseconds // 1000), arguments[0])
        else:
            os.pwrite(memory, PAIR.pack(seconds, nanoseconds), arguments[1])
        return 0

    def _offset_of(self, clock: int) -> int:
        return self._wall_offset_ns if clock in stub.WALL_CLOCKS else self._offset_ns

    def _deadline_ns(self, timeout: Timeout) -> int | None:
        """Return None for a clock that counts CPU time."""
        if timeout.clock is None:
            return self.now_ns() + timeout.value_ns
        if timeout.clock not in self._origins:
            return None
        real_ns = timeout.value_ns - self._offset_of(timeout.clock)
        return real_ns - self._origins[timeout.clock] + self._offset_ns

    def _begin_wait(self, thread: Thread, number: int, arguments: Sequence[int]) -> None:
        key = b" 0x%x 0x%x 0x%x 0x%x 0x%x 0x%x " % tuple(arguments)
        earlier = self._waits.pop(thread.tid, None)
        if earlier and earlier.is_resumed and (earlier.number, earlier.key) == (number, key):
            earlier.is_resumed = False
            self._keep(earlier)
            return
        timeout = calls.read_timeout(thread.process.memory, number, arguments)
        if timeout is None or (due_ns := self._deadline_ns(timeout)) is None:
            return
        is_absolute = timeout.clock is not None
        is_ours = is_absolute and bool(self._offset_ns)
        length_ns = due_ns - self.now_ns() if is_absolute else timeout.value_ns
        wait = _Wait(thread, number, arguments, key, due_ns, length_ns, is_ours)
        if thread.member.role == "ticker" and length_ns <= _TICK_NS:
            wait.tick_ns = due_ns
        self._keep(wait)

    def _keep(self, wait: _Wait) -> None:
        self._waits[wait.thread.tid] = wait
        if wait.is_ours:
            self._next_ns = min(self._next_ns, wait.due_ns)

    def on_return(self, tid: int) -> None:
        if call := self._status_calls.pop(tid, None):
            with contextlib.suppress(OSError):
                if ptrace.get_registers(tid).rax == 0:
                    self._file_times.shift(self._threads.by_id[tid].process.memory, *call)
        elif tid in self._waits:
            self.on_interruption(tid, 0)

    def on_interruption(self, tid: int, signum: int) -> bool:
        """Return whether the thread's call has timed out. ``signum`` is 0 without a signal."""
        wait = self._waits.pop(tid, None)
        if wait is None:
            return False
        self._threads.suspect = wait.thread
        self._has_woken = True
        with contextlib.suppress(OSError):
            registers = ptrace.get_registers(tid)
            if not _is_interrupted(wait, registers):
                return False
            memory = wait.thread.process.memory
            left_ns = wait.due_ns - self.now_ns()
            if left_ns <= 0 or left_ns == math.inf:
                result = calls.write_timeout(memory, wait.number, wait.arguments)
                _set_result(tid, registers, result)
                return True
            calls.write_remainder(memory, wait.number, wait.arguments, int(left_ns))
            is_unnoticed = signum in _UNNOTICED or is_ignored(tid, signum)
            wait.is_resumed = is_unnoticed and registers.rax != _RESTART_BLOCK
            wait.is_ours = True  # the kernel may begin its timeout again
            self._keep(wait)
        return False

    # --- time -------------------------------------------------------------------------------------

    def skip(self, until_ns: int, slack_ns: int, on_arrival: Callable[[], object]) -> None:
        """Skip idle time until then, in place of any earlier request. 0 holds the clock.

        Args:
            slack_ns: how late the tickers may be.
        """
        self._until_ns, self._slack_ns, self._on_arrival = until_ns, slack_ns, on_arrival
        self._nap_ns = _FIRST_NAP_NS

    def rewind(self) -> None:
        """Set the wall clock to the real time. The monotonic one cannot go back."""
        self._wall_offset_ns = 0
        self._file_times = FileTimes()
        self._publish()

    def usage(self) -> ClockUsage:
        """Return the totals so far, and what has most delayed the skipping since the last call."""
        threads = self._threads
        cause = self.obstacle or self._connections.describe_hold()
        if not cause and threads.activity:
            [(thread, _)] = threads.activity.most_common(1)
            cause = f"{thread.describe()} is hardly ever idle"
        threads.activity.clear()
        cpu_ns = threads.cpu_ns() + time.process_time_ns()
        return ClockUsage(self._offset_ns / BILLION, cpu_ns / BILLION, cause)

    def step(self) -> float:
        """End the waits that are due, and skip if that is possible. Return when to call this again."""
        now_ns = self.now_ns()
        if self._next_ns <= now_ns:
            self._fire(now_ns)
        if not self._until_ns or self.obstacle:
            return max(0, self._next_ns - now_ns) / BILLION
        if now_ns >= self._until_ns:
            self._until_ns = 0
            self._on_arrival()
            return 0
        if not self._has_woken and self._is_idle():
            self._jump()
        nap_ns, self._nap_ns = self._nap_ns, min(2 * self._nap_ns, _LONGEST_NAP_NS)
        if self._has_woken:
            nap_ns, self._nap_ns, self._has_woken = _WAKING_NS, _WAKING_NS, False
        left_ns = min(self._until_ns, self._next_ns) - self.now_ns()
        return max(0, min(nap_ns, left_ns)) / BILLION

    def _is_idle(self) -> bool:
        threads = self._threads
        try:
            if self._has_events() or not threads.are_blocked():  # the scan costs far more
                return False
            while threads.stirred:
                self._review(threads.stirred.pop())
        except PermissionError as error:
            self.obstacle = f"a thread cannot be inspected ({error.strerror})"
            return False
        except OSError:  # a thread has exited
            return False
        return not (self._connections.describe_hold() or self._has_events())

    def _review(self, thread: Thread) -> None:
        """Forget a wait that has ended, and find one whose timeout is an option of its socket."""
        wait = self._waits.get(thread.tid)
        if wait and wait.key in thread.line and not wait.switches:
            return
        self._waits.pop(thread.tid, None)
        if not thread.process.has_socket_timeouts:
            return
        number, *words = thread.line.split()
        if option := calls.SOCKET_WAITS.get(int(number)):
            switches = status_of(thread.tid)["voluntary_ctxt_switches"]
            arguments = [int(word, 16) for word in words[:6]]
            if wait and wait.switches == switches:
                self._keep(wait)
            elif timeout_ns := sockets.timeout_ns(thread, arguments[0] & 0xFFFFFFFF, option):
                key, due_ns = b" %b " % b" ".join(words[:6]), self.now_ns() + timeout_ns
                wait = _Wait(thread, int(number), arguments, key, due_ns, timeout_ns, False)
                wait.switches = switches
                self._keep(wait)

    def _delay_ticks(self) -> None:
        """Make each tick as late as it may be."""
        timeouts_ns = (
            wait.due_ns
            for wait in self._waits.values()
            if wait.length_ns >= _TIMEOUT_NS and wait.thread.member.role == "program"
        )
        latest_ns = min(timeouts_ns, default=math.inf) - _HEAD_START_NS
        for wait in self._waits.values():
            if wait.tick_ns:
                wait.due_ns = max(wait.tick_ns, min(wait.tick_ns + self._slack_ns, latest_ns))

    def _target_ns(self) -> float:
        """Return the earliest deadline, or the last of those that closely follow it."""
        waits = [wait for wait in self._waits.values() if wait.thread.member.role != "test"]
        latest_ns = min((wait.latest_ns for wait in waits), default=math.inf)
        merged_ns = [wait.due_ns for wait in waits if wait.due_ns <= latest_ns]
        return min(self._until_ns, self._timers.next_ns, max(merged_ns, default=latest_ns))

    def _jump(self) -> None:
        self._delay_ticks()
        step_ns = max(0, int(self._target_ns()) - self.now_ns())
        self._offset_ns += step_ns
        self._wall_offset_ns += step_ns
        self._file_times.note(self._wall_offset_ns)
        self._publish()
        for wait in self._waits.values():
            if wait.thread.member.role == "test":
                wait.due_ns += step_ns
            else:
                wait.is_ours = True
        self._fire(self.now_ns())

    def _publish(self) -> None:
        table = self._table()
        for page in self._pages:
            page.publish(table)

    def _fire(self, now_ns: int) -> None:
        if self._timers.next_ns <= now_ns:
            self._threads.examine_all()
            self._timers.fire(now_ns)
        next_ns = self._timers.next_ns
        for wait in [wait for wait in self._waits.values() if wait.is_ours]:
            if wait.due_ns <= now_ns:
                self._interrupt(wait, now_ns)
            next_ns = min(next_ns, wait.due_ns)
        self._next_ns = next_ns

    def _interrupt(self, wait: _Wait, now_ns: int) -> None:
        """A running thread may be in another call, which an interruption could cut short."""
        thread = wait.thread
        thread.process.examined_ns = -1
        wait.due_ns, wait.tick_ns = math.inf, 0
        with contextlib.suppress(OSError):
            line = thread.read_call()
            if line.startswith(b"r"):
                wait.due_ns = now_ns + wait.delay_ns
                wait.delay_ns = min(2 * wait.delay_ns, _LONGEST_DELAY_NS)
                return
            if wait.key in line:
                ptrace.call(ptrace.INTERRUPT, thread.tid)
                self._threads.suspect = thread
                self._threads.activity[thread] += 1
                self._has_woken = True
                return
        del self._waits[thread.tid]


def _is_interrupted(wait: _Wait, registers: ptrace.Registers) -> bool:
    if registers.orig_rax not in (wait.number, calls.RESTART_SYSCALL):
        return False
    arguments = [getattr(registers, name) & _WORD for name in ptrace.ARGUMENTS]
    return registers.rax in _INTERRUPTED and arguments == list(wait.arguments)


def _set_result(tid: int, registers: ptrace.Registers, result: int) -> None:
    """The kernel then neither executes nor restarts the call."""
    registers.orig_rax, registers.rax = -1, result
    ptrace.set_registers(tid, registers)
