"""Generates the executable with which a traced container starts. It does no I/O.

A tracer can join only a running container, and an image may have neither a shell nor a C library.
The launcher is therefore a few system calls in x86-64 machine code. It waits for a lock on its own
file, installs a seccomp filter if the file ``MARKER`` exists, and executes its arguments. The
program keeps its process ID, user and environment.
"""

from __future__ import annotations

import fcntl
import os
import posixpath
import struct
from typing import Final

DIRECTORY: Final = "/dev/splitbrain"
"""Its location in the container. A mount point in /dev does not change the container's files."""
EXECUTABLE, MARKER = "launcher", "traced"
PATH: Final = f"{DIRECTORY}/{EXECUTABLE}"

_WRITE, _OPEN, _ACCESS, _EXECVE, _EXIT, _FLOCK, _PRCTL, _SECCOMP = (
    1,
    2,
    21,
    59,
    60,
    73,
    157,
    317,
)
_PR_SET_NO_NEW_PRIVS, _SET_MODE_FILTER, _SPEC_ALLOW = 38, 1, 4
_STANDARD_ERROR, _NOT_FOUND = 2, 127

_SET_NUMBER: Final = b"\xb8"  # mov eax, N
_SET_ARGUMENTS: Final = (b"\xbf", b"\xbe", b"\xba", b"\x41\xba", b"\x41\xb8")  # edi ... r8d
_SYSCALL: Final = b"\x0f\x05"
_PREVIOUS_RESULT: Final = b"\x89\xc7"  # mov edi, eax
_OWN_ARGUMENTS: Final = b"\x48\x8d\x74\x24\x10"  # lea rsi, [rsp+16]
_OWN_ENVIRONMENT: Final = (
    b"\x48\x8b\x14\x24"  # mov rdx, [rsp]
    b"\x48\x8d\x54\xd4\x10"  # lea rdx, [rsp+8*rdx+16]
)
_SKIP_IF_FAILED: Final = b"\x85\xc0\x75"  # test eax, eax; jnz N

_BASE: Final = 0x400000
_FILE_HEADER: Final = struct.Struct("<16sHHIQQ12xHHH6x")
_SEGMENT_HEADER: Final = struct.Struct("<II6Q")
_DATA: Final = _BASE + _FILE_HEADER.size + _SEGMENT_HEADER.size
_MAGIC: Final = b"\x7fELF\x02\x01\x01"
_ET_EXEC, _EM_X86_64, _EV_CURRENT, _PT_LOAD, _READ_AND_EXECUTE = 2, 62, 1, 1, 5


def generate(program: str, search_path: str, seccomp_filter: bytes) -> bytes:
    """Return the launcher of a program, which is searched for as Docker would search for it."""
    data = bytearray()

    def address_of(value: str | bytes) -> int:
        address = _DATA + len(data)
        data.extend(os.fsencode(value) + b"\0")
        return address

    description = struct.pack("<H6xQ", len(seccomp_filter) // 8, address_of(seccomp_filter))
    install = _call(_PRCTL, _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    install += _call(_SECCOMP, _SET_MODE_FILTER, _SPEC_ALLOW, address_of(description))

    code = _call(_OPEN, address_of(PATH), os.O_RDONLY | os.O_CLOEXEC)
    code += _call(_FLOCK, _PREVIOUS_RESULT, fcntl.LOCK_SH)
    code += _call(_ACCESS, address_of(f"{DIRECTORY}/{MARKER}"), os.F_OK)
    code += _SKIP_IF_FAILED + bytes([len(install)]) + install
    for directory in [""] if "/" in program else search_path.split(":"):
        path = posixpath.join(directory, program)
        code += _call(_EXECVE, address_of(path), _OWN_ARGUMENTS, _OWN_ENVIRONMENT)
    error = (
        f"cannot run {program}: it or its interpreter is missing or not executable\n".encode()
    )
    code += _call(_WRITE, _STANDARD_ERROR, address_of(error), len(error))
    code += _call(_EXIT, _NOT_FOUND)
    return _elf(bytes(data), code)


def _call(number: int, *arguments: int | bytes) -> bytes:
    """Each argument is a constant, or the instructions that load its register."""
    code = b""
    for instruction, value in zip(_SET_ARGUMENTS, arguments, strict=False):
        code += value if isinstance(value, bytes) else instruction + struct.pack("<I", value)
    return code + _SET_NUMBER + struct.pack("<I", number) + _SYSCALL


def _elf(data: bytes, code: bytes) -> bytes:
    """The whole file is one segment."""
    entry = _DATA + len(data)
    size = entry + len(code) - _BASE
    layout = (_FILE_HEADER.size, _FILE_HEADER.size, _SEGMENT_HEADER.size, 1)
    header = _FILE_HEADER.pack(_MAGIC, _ET_EXEC, _EM_X86_64, _EV_CURRENT, entry, *layout)
    segment = _SEGMENT_HEADER.pack(_PT_LOAD, _READ_AND_EXECUTE, 0, _BASE, _BASE, size, size, 0)
    return header + segment + data + code
