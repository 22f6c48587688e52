"""Finds the system calls that bypass a skewed clock, and converts their absolute deadlines.

A program computes an absolute deadline from its skewed clock, but the kernel compares the deadline
with the true clock. Without a conversion, a 1 ms sleep on a node that is an hour ahead would last
an hour.
"""

from __future__ import annotations

import errno
import re
import struct
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from splitbrain.env.skewed_clock import Skew
from splitbrain.substrates.clocks import ptrace
from splitbrain.substrates.clocks.stub import MONOTONIC_CLOCKS, WALL_CLOCKS

_GETTIMEOFDAY, _TIME, _FUTEX, _RESTART_SYSCALL = 96, 201, 202, 219
_CLOCK_GETTIME, _CLOCK_NANOSLEEP, _TIMERFD_SETTIME = 228, 230, 286
_ABSOLUTE = 1
_FUTEX_COMMAND, _FUTEX_PRIVATE, _FUTEX_REALTIME = 0x7F, 0x80, 0x100
_FUTEX_LOCK_PI, _FUTEX_WAIT_BITSET = 6, 9
_FUTEX_MATCH_ANY = 0xFFFFFFFF
ABSOLUTE_FUTEXES = (_FUTEX_LOCK_PI, _FUTEX_WAIT_BITSET, 11, 13)
"""``LOCK_PI``, ``WAIT_BITSET``, ``WAIT_REQUEUE_PI`` and ``LOCK_PI2``."""
_DIRECT_CLOCKS = (0, 1, 4, 5, 6, 7)
"""The clocks that the vDSO provides without a system call."""
_RESTART, _RESTART_WITH_OLD_DEADLINE = -514, -516
"""The kernel's ``ERESTARTNOHAND`` and ``ERESTART_RESTARTBLOCK``."""
_NEVER_RESTARTED = (0, 43, 45, 47, 65, 128, 208, 220, 232, 281, 288, 299, 441)
"""``epoll_wait``, ``sigtimedwait``, ``semop``, ``io_getevents``, and socket input with a timeout."""
_BILLION = 10**9
_NEVER_S = 1 << 33
_SCRATCH = 128 + 64
"""The distance of a converted deadline from the stack pointer, which skips the ABI's red zone."""
LOAD, MASK, EQUALS, HAS_BITS, _RETURN = 0x20, 0x54, 0x15, 0x45, 0x06
_NUMBER, _ARCHITECTURE, ARGUMENTS = 0, 4, 16
"""Offsets in ``struct seccomp_data``."""

Instruction = tuple[int, int, str, str]
"""An operation of BPF, its operand, and the labels to jump to if it is true or false."""


class Deadline(NamedTuple):
    """The absolute deadline of a system call.

    Attributes:
        argument: the index of the argument that points to it.
        offset: its position in the structure that the argument points to.
    """

    clock: int
    argument: int
    offset: int = 0


def deadline_of(tid: int, call: ptrace.SystemCall) -> Deadline | None:
    """Return the call's deadline, or None if it has no absolute deadline on a skewed clock."""
    first, flags = call.arguments[0] & 0xFFFFFFFF, call.arguments[1]
    deadline = None
    if call.number == _FUTEX and flags & _FUTEX_COMMAND in ABSOLUTE_FUTEXES:
        is_wall = flags & _FUTEX_REALTIME or flags & _FUTEX_COMMAND == _FUTEX_LOCK_PI
        deadline = Deadline(time.CLOCK_REALTIME if is_wall else time.CLOCK_MONOTONIC, 3)
    elif call.number == _CLOCK_NANOSLEEP and flags & _ABSOLUTE:
        deadline = Deadline(first, 2)
    elif call.number == _TIMERFD_SETTIME and flags & _ABSOLUTE:
        details = Path(f"/proc/{tid}/fdinfo/{first}").read_text(encoding="ascii")
        clock = re.search(r"^clockid: (\d+)", details, re.MULTILINE)
        deadline = Deadline(int(clock[1]), 2, 16) if clock else None
    if deadline is None or not call.arguments[deadline.argument]:
        return None
    is_skewed = deadline.clock in WALL_CLOCKS or deadline.clock in MONOTONIC_CLOCKS
    return deadline if is_skewed else None


def clock_read_by(call: ptrace.SystemCall) -> int | None:
    """Return the clock that a system call reads without going through the vDSO, or None."""
    if call.number == _CLOCK_GETTIME:
        clock = call.arguments[0] & 0xFFFFFFFF
        return clock if clock in _DIRECT_CLOCKS else None
    reads_wall = call.number == _TIME or (call.number == _GETTIMEOFDAY and call.arguments[0])
    return time.CLOCK_REALTIME if reads_wall else None


def convert(tid: int, call: ptrace.SystemCall, deadline: Deadline, skew: Skew) -> None:
    """Point the call's argument to a copy of the deadline in true time.

    The caller must restore the argument's register when the call returns.
    """
    data = bytearray(ptrace.read(tid, call.arguments[deadline.argument], deadline.offset + 16))
    seconds, nanoseconds = struct.unpack_from("<2q", data, deadline.offset)
    if not (0 <= seconds < _NEVER_S and 0 <= nanoseconds < _BILLION and seconds + nanoseconds):
        return  # the deadline is invalid or infinite, or it disarms a timer
    now_ns = time.clock_gettime_ns({**WALL_CLOCKS, **MONOTONIC_CLOCKS}[deadline.clock])
    wait_ns = skew.wait_ns(
        seconds * _BILLION + nanoseconds - now_ns, wall=deadline.clock in WALL_CLOCKS
    )
    struct.pack_into("<2q", data, deadline.offset, *divmod(max(1, now_ns + wait_ns), _BILLION))
    address = (call.stack - _SCRATCH) & ~15
    ptrace.write(tid, address, bytes(data))
    registers = ptrace.get_registers(tid)
    setattr(registers, ptrace.ARGUMENTS[deadline.argument], address)
    ptrace.set_registers(tid, registers)


def restart_if_interrupted(tid: int) -> None:
    """Make a wait that the tracer has interrupted start over, unless a signal handler runs.

    Otherwise the kernel would resume a futex wait with the deadline that it has already converted,
    and would fail some other waits with EINTR.
    """
    registers = ptrace.get_registers(tid)
    if _is_resumed_futex_wait(tid, registers):
        registers.rax = 0  # a spurious wakeup, after which the program waits again
        ptrace.set_registers(tid, registers)
        return
    if registers.orig_rax == _FUTEX and registers.rsi & _FUTEX_COMMAND in ABSOLUTE_FUTEXES:
        if registers.rax == _RESTART_WITH_OLD_DEADLINE:
            registers.rax = _RESTART
            ptrace.set_registers(tid, registers)
    else:
        restart_failed_wait(tid, registers)


def restart_failed_wait(tid: int, registers: ptrace.Registers) -> None:
    """Make a wait start over that the tracer's interruption would end with EINTR."""
    if registers.orig_rax in _NEVER_RESTARTED and registers.rax == -errno.EINTR:
        registers.rax = _RESTART
        ptrace.set_registers(tid, registers)


def _is_resumed_futex_wait(tid: int, registers: ptrace.Registers) -> bool:
    """Whether the interrupted call continues a futex wait that has an absolute deadline.

    After a pause or an ignored signal, the kernel continues a futex wait, a sleep or a ``poll`` as
    ``restart_syscall``. Only the arguments then show which call it was.
    """
    if registers.orig_rax != _RESTART_SYSCALL or registers.rax != _RESTART_WITH_OLD_DEADLINE:
        return False
    command = registers.rsi & ~(_FUTEX_PRIVATE | _FUTEX_REALTIME)
    if command != _FUTEX_WAIT_BITSET or registers.r9 & 0xFFFFFFFF != _FUTEX_MATCH_ANY:
        return False
    # A futex wait continues only while the futex has the expected value.
    expected = struct.pack("<I", registers.rdx & 0xFFFFFFFF)
    try:
        return ptrace.read(tid, registers.rdi, len(expected)) == expected
    except OSError:
        return False


def seccomp_filter(*, clock_reads: bool) -> bytes:
    """Return a BPF program that stops a thread only at the calls that this module handles.

    Args:
        clock_reads: whether to also stop at system calls that read a clock.
    """
    reads = [
        (EQUALS, _TIME, "trace", ""),
        (EQUALS, _GETTIMEOFDAY, "trace", ""),
        (EQUALS, _CLOCK_GETTIME, "", "allow"),
        (LOAD, ARGUMENTS, "", ""),
        *((EQUALS, clock, "trace", "") for clock in _DIRECT_CLOCKS),
    ]
    sections = {
        "calls": [
            (EQUALS, _FUTEX, "futex", ""),
            (EQUALS, _CLOCK_NANOSLEEP, "flags", ""),
            (EQUALS, _TIMERFD_SETTIME, "flags", ""),
            *(reads if clock_reads else ()),
            (EQUALS, 0, "allow", "allow"),
        ],
        "flags": [(LOAD, ARGUMENTS + 8, "", ""), (HAS_BITS, _ABSOLUTE, "trace", "allow")],
        "futex": [
            (LOAD, ARGUMENTS + 8, "", ""),
            (MASK, _FUTEX_COMMAND, "", ""),
            *((EQUALS, command, "timeout", "") for command in ABSOLUTE_FUTEXES),
            (EQUALS, 0, "allow", "allow"),
        ],
        "timeout": [
            (LOAD, ARGUMENTS + 24, "", ""),
            (EQUALS, 0, "", "trace"),
            (LOAD, ARGUMENTS + 28, "", ""),
            (EQUALS, 0, "allow", "trace"),
        ],
    }
    return assemble(sections)


def assemble(sections: Mapping[str, Sequence[Instruction]]) -> bytes:
    """Return a BPF program. It begins with the call's number, and ends at ``trace`` or ``allow``."""
    labels: dict[str, int] = {}
    program: list[Instruction] = [
        (LOAD, _ARCHITECTURE, "", ""),
        (EQUALS, 0xC000003E, "", "allow"),
        (LOAD, _NUMBER, "", ""),
    ]
    endings = {
        "trace": [(_RETURN, 0x7FF00000, "", "")],
        "allow": [(_RETURN, 0x7FFF0000, "", "")],
    }
    for label, instructions in {**sections, **endings}.items():
        labels[label] = len(program)
        program += instructions
    return b"".join(
        struct.pack(
            "<HBBI", code, *(labels[to] - index - 1 if to else 0 for to in targets), operand
        )
        for index, (code, operand, *targets) in enumerate(program)
    )
