"""Makes C libraries call Python functions, without a compiler. All of this is specific to x86-64."""

from __future__ import annotations

import ctypes
import mmap
import struct
from collections.abc import Callable, Iterator, Mapping
from ctypes import c_int, c_size_t, c_void_p
from typing import Any, Final

libc: Final = ctypes.PyDLL(None, use_errno=True)

_TRAMPOLINE: Final = (
    "57 56 52 51 4883ec28"  # push four arguments, and reserve five words
    "48b8{PyGILState_Ensure}ffd0 4889442418"  # word 3 = the state of the GIL
    "4889e7 488d742408 488d542410 48b8{PyErr_Fetch}ffd0"  # words 0 to 2 = the exception
    "488b7c2440 488b742438 488b542430 488b4c2428"  # load the arguments
    "48b8{function}ffd0 4889442420"  # word 4 = the result
    "488b3c24 488b742408 488b542410 48b8{PyErr_Restore}ffd0"
    "488b7c2418 48b8{PyGILState_Release}ffd0"
    "488b442420 4883c448 c3"  # return word 4
)
"""Calls a function while the pending exception is set aside. ``48b8...ffd0`` calls an address."""
_PYTHON_API: Final = ("PyGILState_Ensure", "PyErr_Fetch", "PyErr_Restore", "PyGILState_Release")

# The tags of an ELF file's dynamic section.
_DT_NULL: Final = 0
_DT_PLTRELSZ: Final = 2
_DT_STRTAB: Final = 5
_DT_SYMTAB: Final = 6
_DT_RELA: Final = 7
_DT_RELASZ: Final = 8
_DT_JMPREL: Final = 23
_DYNAMIC_ENTRY_BYTES: Final = 16
_ADDRESS_RELOCATIONS: Final = (1, 6, 7)
"""R_X86_64_64, R_X86_64_GLOB_DAT and R_X86_64_JUMP_SLOT."""
_SYMBOL_BYTES: Final = 24

_callbacks: Final[list[object]] = []
"""Keeps the callbacks alive, because C code has their addresses."""


def _address(function: Any) -> int:
    return ctypes.cast(function, c_void_p).value or 0


def _protect(address: int, access: int) -> None:
    if libc.mprotect(c_void_p(address & -mmap.PAGESIZE), c_size_t(1), mmap.PROT_READ | access):
        raise OSError(ctypes.get_errno(), "cannot change the protection of a memory page")


def callback(
    function: Callable[..., Any], result: Any, *arguments: Any, use_errno: bool = False
) -> int:
    """Return the address of a C function, with at most four integer or pointer arguments.

    A plain ctypes callback fails if an exception is propagating, and discards that exception. C code
    often cleans up in that state, for example by rolling back a statement that has failed.
    """
    plain = ctypes.CFUNCTYPE(result, *arguments, use_errno=use_errno)(function)
    _callbacks.append(plain)
    targets = {"function": plain, **{name: ctypes.pythonapi[name] for name in _PYTHON_API}}
    return machine_code(
        _TRAMPOLINE, **{name: _address(target) for name, target in targets.items()}
    )


def machine_code(template: str, **addresses: int) -> int:
    """Return the address of a new function. ``template`` is hexadecimal, with fields for addresses."""
    fields = {name: struct.pack("P", address).hex() for name, address in addresses.items()}
    code = bytes.fromhex(template.format_map(fields))
    allocate = libc["mmap"]
    allocate.restype = c_void_p
    allocate.argtypes = c_void_p, c_size_t, c_int, c_int, c_int, c_size_t
    page: int = allocate(None, len(code), 0, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, -1, 0)
    _protect(page, mmap.PROT_WRITE)
    ctypes.memmove(page, code, len(code))
    _protect(page, mmap.PROT_EXEC)
    return page


def read(form: str, address: int) -> tuple[Any, ...]:
    """Read memory as ``struct.unpack`` does."""
    return struct.unpack(form, ctypes.string_at(address, struct.calcsize(form)))


def library_of(function: Any) -> ctypes.CDLL:
    """Return the shared library that defines a C function."""
    info = (ctypes.c_char_p * 4)()  # Dl_info starts with the file's name
    libc.dladdr(function, info)
    return ctypes.CDLL((info[0] or b"").decode(errors="surrogateescape"))


def _imports(library: ctypes.CDLL) -> Iterator[tuple[str, int]]:
    """Yield each symbol that a library uses, with the location of a pointer to that symbol."""
    base, _, dynamic = read("PPP", library._handle)  # the handle is a struct link_map
    tags: dict[int, int] = {}
    while _DT_NULL not in tags:
        tag, value = read("QQ", dynamic)
        tags[tag] = value
        dynamic += _DYNAMIC_ENTRY_BYTES

    def table(tag: int) -> int:
        return tags[tag] + (base if tags[tag] < base else 0)  # only glibc adds the base itself

    for start, size in ((_DT_RELA, _DT_RELASZ), (_DT_JMPREL, _DT_PLTRELSZ)):
        if start not in tags:
            continue
        entries = ctypes.string_at(table(start), tags[size])
        for offset, kind, symbol, _ in struct.iter_unpack("QIIq", entries):
            if kind in _ADDRESS_RELOCATIONS:
                (name,) = read("I", table(_DT_SYMTAB) + symbol * _SYMBOL_BYTES)
                yield ctypes.string_at(table(_DT_STRTAB) + name).decode(), base + offset


def redirect(library: ctypes.CDLL, callbacks: Mapping[str, int]) -> set[str]:
    """Replace functions that one library imports, and return the names that it does import.

    A name such as ``open`` also stands for its alias ``open64``.
    """
    redirected = set()
    for symbol, location in _imports(library):
        name = symbol.removesuffix("64")
        if name in callbacks:
            _protect(location, mmap.PROT_WRITE)
            c_void_p.from_address(location).value = callbacks[name]
            redirected.add(name)
    return redirected
