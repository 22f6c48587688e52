"""Finds the time functions in the x86-64 vDSO, and keeps ``clock_gettime`` callable after a patch.

The patch overwrites the first five bytes of each function with a jump. To call the original
``clock_gettime``, the stub runs a copy of the overwritten instructions and then jumps to the rest of
the function. If those instructions are not among the known ones, the stub makes the system call
instead, which is correct but slower.
"""

from __future__ import annotations

import ctypes
import functools
import re
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

JUMP_BYTES = 5
SYSCALL = b"\x0f\x05"
SYSTEM_CALL_FALLBACK = b"\xb8\xe4\x00\x00\x00" + SYSCALL + b"\xc3"
"""``mov eax, SYS_clock_gettime; syscall; ret``"""

_SECTION_DYNSYM = 11
_CLOCK_SOURCES = ("tsc", "kvm-clock", "hyperv_clocksource_tsc_page")
_MOVABLE = re.compile(
    rb"""
      \xf3\x0f\x1e\xfa                                  # endbr64
    | \x41?[\x50-\x57]                                  # push
    | [\x40-\x4f]?[\x31\x63\x85\x89\x8b][\xc0-\xff]     # xor, movsxd, test or mov of registers
    | [\x40-\x4f]?\x83[\xc0-\xff].                      # arithmetic on a register and a constant
    """,
    re.VERBOSE | re.DOTALL,
)
_JUMP = re.compile(rb"(\xe9|\x0f[\x80-\x8f])(....)|([\x70-\x7f])(.)", re.DOTALL)


class Mapping(NamedTuple):
    """A line of ``/proc/PID/maps``."""

    start: int
    end: int
    inode: int
    name: str


def mappings(pid: int | str) -> list[Mapping]:
    """Return the memory mappings of a process, in order of address."""
    result = []
    with open(f"/proc/{pid}/maps", encoding="utf-8", errors="replace") as file:
        for line in file:
            addresses, _, _, _, inode, *name = line.split(None, 5)
            start, end = (int(address, 16) for address in addresses.split("-"))
            result.append(Mapping(start, end, int(inode), "".join(name).strip()))
    return result


def find_vdso(maps: list[Mapping]) -> Mapping:
    """Return the vDSO's mapping, or raise OSError if there is none."""
    for mapping in maps:
        if mapping.name == "[vdso]":
            return mapping
    raise OSError("the process has no vDSO")


class Vdso:
    """The kernel's unmodified vDSO, which is the same in every 64-bit process.

    Attributes:
        image: its contents.
        symbols: the offset of each of its functions, by name.
    """

    def __init__(self, image: bytes) -> None:
        self.image = image
        self.symbols = dict(_symbols(image))

    def original_clock_gettime(self, base: int, address: int) -> bytes:
        """Return code for ``address`` that calls the original function in the vDSO at ``base``."""
        entry = self.symbols["__vdso_clock_gettime"]
        code = relocate(self.image[entry : entry + 32], base + entry, address)
        return code or SYSTEM_CALL_FALLBACK


@functools.cache
def own_vdso() -> Vdso:
    mapping = find_vdso(mappings("self"))
    return Vdso(ctypes.string_at(mapping.start, mapping.end - mapping.start))


def avoids_system_calls() -> bool:
    """Whether a system call that reads a clock proves that the program bypassed the vDSO."""
    path = Path("/sys/devices/system/clocksource/clocksource0/current_clocksource")
    try:
        source = path.read_text(encoding="ascii").strip()
    except OSError:
        return False
    is_relocatable = own_vdso().original_clock_gettime(0, 0) != SYSTEM_CALL_FALLBACK
    return is_relocatable and source in _CLOCK_SOURCES


def _symbols(image: bytes) -> Iterator[tuple[str, int]]:
    """Yield the name and offset of each dynamic symbol of an ELF64 library."""
    (table,) = struct.unpack_from("<Q", image, 0x28)
    size, count = struct.unpack_from("<HH", image, 0x3A)
    sections = [struct.unpack_from("<IIQQQQI", image, table + n * size) for n in range(count)]
    for _, kind, _, address, offset, length, link in sections:
        if kind != _SECTION_DYNSYM:
            continue
        names = sections[link][4]
        for name, value in struct.iter_unpack("<I4xQ8x", image[offset : offset + length]):
            start = names + name
            yield image[start : image.index(0, start)].decode(), value - address + offset


def jump(source: int, target: int, opcode: bytes = b"\xe9") -> bytes:
    """Return an instruction at ``source`` that jumps to ``target``."""
    return opcode + struct.pack("<i", target - source - len(opcode) - 4)


def relocate(function: bytes, old: int, new: int) -> bytes | None:
    """Return code for ``new`` that calls the function at ``old`` without its first five bytes.

    The result is None if those bytes contain an unknown instruction.

    >>> relocate(bytes.fromhex("55 4889e5 4157 4156"), 0x1000, 0x2000).hex(" ")
    '55 48 89 e5 41 57 e9 fb ef ff ff'
    """
    code, position = b"", 0
    while position < JUMP_BYTES:
        match = _MOVABLE.match(function, position)
        if match is not None:
            code += match[0]
        elif (match := _JUMP.match(function, position)) is not None:
            opcode = match[1] or bytes((0x0F, match[3][0] + 0x10))  # widen a short jump
            distance = int.from_bytes(match[2] or match[4], "little", signed=True)
            code += jump(new + len(code), old + match.end() + distance, opcode)
        else:
            return None
        position = match.end()
    return code + jump(new + len(code), old + position)
