"""Installs the stub in one process, and removes it. All threads of the process must be stopped."""

from __future__ import annotations

import contextlib
import errno
import mmap
import os
import signal
import struct
from collections.abc import Callable, Iterator

from splitbrain.substrates.clocks import ptrace, stub
from splitbrain.substrates.clocks.stub import PAGE_BYTES, Page
from splitbrain.substrates.clocks.vdso import (
    JUMP_BYTES,
    SYSCALL,
    Mapping,
    find_vdso,
    jump,
    mappings,
    own_vdso,
)

Wait = Callable[[int], int]
"""Waits for a thread's next stop and returns its status. It raises ProcessLookupError on exit."""

_MMAP, _CLOSE, _PRCTL, _SECCOMP, _MEMFD_CREATE = 9, 3, 157, 317, 319
_MAP_FIXED, _MAP_FIXED_NOREPLACE = 0x10, 0x100000
_MFD_CLOEXEC = 1
_PR_SET_NO_NEW_PRIVS = 38
_SET_FILTER = 1
_FILTER_FLAGS = 1 | 4
"""Applies the filter to all threads, without enabling the kernel's slow speculation mitigations."""
_PAGE_NAME = b"splitbrain-clock\0"
_NAME_OFFSET, _FILTER_OFFSET = 1024, 1088
"""The positions of system call arguments in the code page."""
_JUMP_RANGE = (1 << 31) - (1 << 20)
_USER_SPACE_END = 0x7FFFFFFFF000
_HEADER_BYTES = 64
_ALL_SIGNALS = (1 << 64) - 1
_SIGTRAP_BIT = 1 << (signal.SIGTRAP - 1)
_STEPS_MAX = 10_000
"""This is ample for a time function, but the vDSO's ``getrandom`` can need more."""


class _Caller:
    """Executes system calls and single instructions in a thread that is in a ``PTRACE_EVENT_STOP``."""

    def __init__(self, tid: int, instruction: int, wait: Wait) -> None:
        self._tid = tid
        self._instruction = instruction
        self._wait = wait
        self._must_stop = False

    @contextlib.contextmanager
    def borrowed(self) -> Iterator[None]:
        """Block the thread's signals, and restore its whole state afterward."""
        registers = ptrace.get_registers(self._tid)
        try:
            with self.without_signals():
                yield
        finally:
            ptrace.set_registers(self._tid, registers)

    @contextlib.contextmanager
    def without_signals(self, *, allowed: int = 0) -> Iterator[None]:
        """Block the thread's signals, except for those in the mask ``allowed``.

        The thread ends in the same kind of stop, where the kernel restarts an interrupted call.
        """
        tid = self._tid
        mask = ptrace.get_word(ptrace.GET_SIGNAL_MASK, tid)
        ptrace.set_signal_mask(tid, _ALL_SIGNALS & ~allowed)
        try:
            yield
        finally:
            while True:
                ptrace.call(ptrace.INTERRUPT, tid)
                if ptrace.event_of(self._resume(ptrace.CONTINUE)) == ptrace.EVENT_STOP:
                    break
            ptrace.set_signal_mask(tid, mask)
            if self._must_stop:
                os.kill(tid, signal.SIGSTOP)

    def call(self, number: int, *arguments: int) -> int:
        registers = ptrace.get_registers(self._tid)
        registers.rip, registers.rax, registers.orig_rax = self._instruction, number, -1
        for name, value in zip(ptrace.ARGUMENTS, (*arguments, 0, 0, 0, 0, 0)):  # noqa: B905
            setattr(registers, name, value)
        ptrace.set_registers(self._tid, registers)
        for _ in ("entry", "exit"):
            while os.WSTOPSIG(self._resume(ptrace.SYSCALL)) != ptrace.SYSCALL_STOP:
                pass
        result: int = ptrace.get_registers(self._tid).rax
        if -4096 < result < 0:
            raise OSError(-result, f"{os.strerror(-result)} (system call {number})")
        return result

    def step(self) -> None:
        """Execute one instruction."""
        # A stop request can be reported before the trap, which must not reach the program.
        while True:
            status = self._resume(ptrace.SINGLE_STEP, expected=signal.SIGTRAP)
            if not ptrace.event_of(status) and os.WSTOPSIG(status) == signal.SIGTRAP:
                return

    def _resume(self, request: int, *, expected: int = ptrace.SYSCALL_STOP) -> int:
        ptrace.call(request, self._tid)
        status = self._wait(self._tid)
        stop_signal = 0 if ptrace.event_of(status) else os.WSTOPSIG(status)
        if stop_signal == signal.SIGSTOP:  # it cannot be blocked, so it is sent again later
            self._must_stop = True
        elif stop_signal not in (0, expected):
            raise OSError(f"a system call was answered with signal {stop_signal}")
        return status


def install(tids: list[int], table: bytes, seccomp_filter: bytes, wait: Wait) -> Page:
    """Redirect the process's time functions to the stub, and return the stub's page.

    Args:
        tids: the threads of the process.
        table: the initial table of skews.
        seccomp_filter: the BPF program to install, or empty for none.

    Raises:
        OSError: the process cannot be patched.
    """
    # A thread in a system call cannot be in a restartable sequence, which must not be disturbed.
    tid = max(tids, key=lambda each: ptrace.get_registers(each).orig_rax >= 0)
    vdso, maps = own_vdso(), mappings(tid)
    mapping = find_vdso(maps)
    base = mapping.start
    if ptrace.read(tid, base, _HEADER_BYTES) != vdso.image[:_HEADER_BYTES]:
        raise OSError("it is not a 64-bit x86 program")
    instruction = base + vdso.image.index(SYSCALL)
    for each in tids:
        _leave_vdso(each, mapping, _Caller(each, instruction, wait))
    code = _free_address(maps, base)
    caller = _Caller(tid, instruction, wait)
    with caller.borrowed():
        flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | _MAP_FIXED_NOREPLACE
        caller.call(_MMAP, code, 2 * PAGE_BYTES, mmap.PROT_READ | mmap.PROT_EXEC, flags, -1)
        original = vdso.original_clock_gettime(base, code + len(stub.CODE))
        ptrace.write(tid, code, stub.CODE + original)
        if seccomp_filter:
            _install_filter(caller, tid, code + _FILTER_OFFSET, seccomp_filter)
        page = _share_page(caller, tid, code)
    page.publish(table)
    for name, offset in stub.ENTRY_POINTS.items():
        entry = base + vdso.symbols[name]
        ptrace.write(tid, entry, jump(entry, code + offset))
    return page


def remove(tid: int) -> None:
    """Restore the process's time functions. The stub stays mapped, as a thread may be inside it."""
    if installed_page(tid) is not None:
        vdso, base = own_vdso(), find_vdso(mappings(tid)).start
        for offset in (vdso.symbols[name] for name in stub.ENTRY_POINTS):
            ptrace.write(tid, base + offset, vdso.image[offset : offset + JUMP_BYTES])


def installed_page(tid: int) -> bytes | None:
    """Return the contents of the page that controls the process's clocks, or None if it has none."""
    maps, name = mappings(tid), "__vdso_clock_gettime"
    entry = find_vdso(maps).start + own_vdso().symbols[name]
    instruction = ptrace.read(tid, entry, JUMP_BYTES)
    for page in (each for each in maps if _PAGE_NAME[:-1].decode() in each.name):
        if instruction == jump(entry, page.start - PAGE_BYTES + stub.ENTRY_POINTS[name]):
            return ptrace.read(tid, page.start, PAGE_BYTES)
    return None


def _leave_vdso(tid: int, vdso: Mapping, caller: _Caller) -> None:
    """Let a thread finish the time function in which it has stopped.

    Otherwise it could continue in the bytes that the jumps overwrite. It could also return the true
    time after a slow clock has fallen behind, so that its next reading would go backward.
    """

    def is_inside() -> bool:
        return bool(vdso.start <= ptrace.get_registers(tid).rip < vdso.end)

    if not is_inside():
        return
    with caller.without_signals(allowed=_SIGTRAP_BIT):
        for _ in range(_STEPS_MAX):
            caller.step()
            if not is_inside():
                return


def _free_address(maps: list[Mapping], near: int) -> int:
    """Find two unused pages within reach of a jump from ``near``, where no stack can grow."""
    maps = [each for each in maps if each.end <= _USER_SPACE_END]
    maps.append(Mapping(_USER_SPACE_END, _USER_SPACE_END, 0, ""))
    candidates = [
        below.end if below.end > near else above.start - 2 * PAGE_BYTES
        for below, above in zip(maps, maps[1:])  # noqa: B905, RUF007
        if above.start - below.end >= 2 * PAGE_BYTES and above.name != "[stack]"
    ]
    address = min(candidates, key=lambda each: abs(each - near), default=0)
    if abs(address - near) > _JUMP_RANGE:
        raise OSError("it has no unused memory near the vDSO")
    return address


def _share_page(caller: _Caller, tid: int, code: int) -> Page:
    """Map a memory file after the code. This works with any user and in any mount namespace."""
    ptrace.write(tid, code + _NAME_OFFSET, _PAGE_NAME)
    fd = caller.call(_MEMFD_CREATE, code + _NAME_OFFSET, _MFD_CLOEXEC)
    try:
        page = Page(f"/proc/{tid}/fd/{fd}")
        access, flags = mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED | _MAP_FIXED
        caller.call(_MMAP, code + PAGE_BYTES, PAGE_BYTES, access, flags, fd)
    finally:
        caller.call(_CLOSE, fd)
    return page


def _install_filter(caller: _Caller, tid: int, address: int, program: bytes) -> None:
    ptrace.write(tid, address, struct.pack("<H6xQ", len(program) // 8, address + 16) + program)
    try:
        caller.call(_SECCOMP, _SET_FILTER, _FILTER_FLAGS, address)
    except OSError as error:
        if error.errno != errno.EACCES:
            raise
        caller.call(_PRCTL, _PR_SET_NO_NEW_PRIVS, 1)  # required without CAP_SYS_ADMIN
        caller.call(_SECCOMP, _SET_FILTER, _FILTER_FLAGS, address)
