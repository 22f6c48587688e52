"""The ptrace system call on x86-64. Functions raise ProcessLookupError if the thread has died."""

from __future__ import annotations

import ctypes
import os
import signal
import struct
from typing import Any, NamedTuple

PEEK, POKE, CONTINUE, SINGLE_STEP = 1, 4, 7, 9
GET_REGISTERS, SET_REGISTERS, DETACH, SYSCALL = 12, 13, 17, 24
SET_OPTIONS = 0x4200
GET_EVENT_MESSAGE, SEIZE, INTERRUPT, LISTEN = 0x4201, 0x4206, 0x4207, 0x4208
GET_SIGNAL_MASK, SET_SIGNAL_MASK, _GET_SYSCALL_INFO = 0x420A, 0x420B, 0x420E

EVENT_EXEC, EVENT_SECCOMP, EVENT_STOP = 4, 7, 128
SYSCALL_STOP = signal.SIGTRAP | 0x80

FOLLOW = 0x9F
"""The options that mark system call stops, and report fork, vfork, clone, exec and seccomp."""
EXIT_KILL = 1 << 20
"""The option that kills the traced process if the tracer dies."""
SUSPEND_SECCOMP = 1 << 21

ARGUMENTS = ("rdi", "rsi", "rdx", "r10", "r8", "r9")
"""The registers that hold the arguments of a system call."""

WAIT_ALL = 0x40000000
"""``__WALL``, the flag with which ``waitpid`` also reports threads."""

_X86_64 = 0xC000003E
_EXIT = 2
_SYSCALL_INFO = struct.Struct("<B3xI2Q7Q8x")
_REGISTERS = """
    r15 r14 r13 r12 rbp rbx r11 r10 r9 r8 rax rcx rdx rsi rdi orig_rax rip cs eflags rsp ss
    fs_base gs_base ds es fs gs
"""

_libc = ctypes.CDLL(None, use_errno=True)
_libc.ptrace.restype = ctypes.c_long
_libc.ptrace.argtypes = (ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p)


class Registers(ctypes.Structure):
    _fields_ = tuple((name, ctypes.c_longlong) for name in _REGISTERS.split())


class SystemCall(NamedTuple):
    """A system call that a thread is about to make."""

    stack: int
    number: int
    arguments: tuple[int, ...]


def call(request: int, tid: int, address: int = 0, data: Any = 0) -> int:
    ctypes.set_errno(0)
    result: int = _libc.ptrace(request, tid, address, data)
    if result == -1 and (number := ctypes.get_errno()):
        raise OSError(number, os.strerror(number))
    return result


def event_of(status: int) -> int:
    """Return the ptrace event of a wait status, or 0 if it has none."""
    return status >> 16


def get_registers(tid: int) -> Registers:
    registers = Registers()
    call(GET_REGISTERS, tid, 0, ctypes.byref(registers))
    return registers


def set_registers(tid: int, registers: Registers) -> None:
    call(SET_REGISTERS, tid, 0, ctypes.byref(registers))


def get_word(request: int, tid: int) -> int:
    """Return the event message or the signal mask."""
    word = ctypes.c_ulonglong()
    call(request, tid, 8, ctypes.byref(word))
    return word.value


def set_signal_mask(tid: int, mask: int) -> None:
    call(SET_SIGNAL_MASK, tid, 8, ctypes.byref(ctypes.c_ulonglong(mask)))


def entered_call(tid: int) -> SystemCall | None:
    """Return the 64-bit system call that a thread is entering, or None if it is leaving one."""
    buffer = ctypes.create_string_buffer(_SYSCALL_INFO.size)
    call(_GET_SYSCALL_INFO, tid, len(buffer), buffer)
    step, architecture, _, stack, number, *arguments = _SYSCALL_INFO.unpack(buffer.raw)
    if step == _EXIT or architecture != _X86_64:
        return None
    return SystemCall(stack, number, tuple(arguments))


def read(tid: int, address: int, size: int) -> bytes:
    words = (call(PEEK, tid, address + offset) for offset in range(0, size, 8))
    return b"".join(struct.pack("<q", word) for word in words)[:size]


def write(tid: int, address: int, data: bytes) -> None:
    """Write to a thread's memory, even if it is read-only. The process gets a private copy."""
    if len(data) % 8:
        data += read(tid, address + len(data) // 8 * 8, 8)[len(data) % 8 :]
    for index, (word,) in enumerate(struct.iter_unpack("<Q", data)):
        call(POKE, tid, address + 8 * index, word)
