"""Describes the machine without the subprocesses that the standard library starts to do so.

Many libraries call these functions while they are being imported.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from typing import Final

from splitbrain.guest.patching import replace

_CACHE_PATH: Final = "/etc/ld.so.cache"
_CACHE_MAGIC: Final = b"glibc-ld.so.cache1.1"
_CACHE_HEADER: Final = struct.Struct("20sI24x")
"""The magic string, and the number of entries."""
_CACHE_ENTRY: Final = struct.Struct("iI16x")
"""The flags, and the offset of the name from the header."""
_GLIBC_X86_64: Final = 0x303


def _cached_libraries() -> Iterator[str]:
    """Yield the names that ``ldconfig -p`` prints, in the same order."""
    try:
        with open(_CACHE_PATH, "rb") as file:
            content = file.read()
    except OSError:
        return
    if (start := content.find(_CACHE_MAGIC)) < 0:  # an older format can precede it
        return
    for index in range(_CACHE_HEADER.unpack_from(content, start)[1]):
        position = start + _CACHE_HEADER.size + index * _CACHE_ENTRY.size
        flags, offset = _CACHE_ENTRY.unpack_from(content, position)
        if flags == _GLIBC_X86_64:
            yield os.fsdecode(content[start + offset : content.index(0, start + offset)])


def _find_library(name: str) -> str | None:
    # Callers such as trio pass thread identifiers to this library. Simulated ones would crash it.
    if name == "pthread":
        return None
    for library in _cached_libraries():
        if library.startswith(f"lib{name}."):
            return library
    for directory in filter(None, os.environ.get("LD_LIBRARY_PATH", "").split(":")):
        if os.path.exists(path := os.path.join(directory, f"lib{name}.so")):
            return path
    return None


def install() -> None:
    import ctypes.util
    import platform

    replace(vars(platform)["_Processor"], from_subprocess=staticmethod(lambda: ""))
    replace(ctypes.util, find_library=_find_library)
