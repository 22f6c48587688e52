"""Observes the sockets that native libraries use in this process, which raise no audit events."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import mmap
import os
import re
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from splitbrain.substrates.sockets.listeners import host_of

_SAMPLE_S: Final = 0.0003
_SPARE_DESCRIPTORS: Final = 32
_ADDRESS_BYTES: Final = 128
_DYNAMIC_SYMBOLS: Final = 11
_SECTION: Final = struct.Struct("=4xI16xQQI20x")
"""The type, offset, size and link in ``Elf64_Shdr``."""
_SYMBOL: Final = struct.Struct("=I2xH16x")
"""The name and section in ``Elf64_Sym``."""
_SUPPORTING: Final = re.compile(
    r"_socket\.|lib(python|crypto|ssl|uuid|nss|nsl|resolv|krb5|gssapi|ldap|sasl|selinux|tirpc"
    r"|systemd|gnutls|p11)"
)
"""Python's own sockets, and the libraries for encryption and names on which others depend."""

Peer = str | tuple[str, int]
"""The name of a Unix socket, or a host and a port."""


class SocketSampler:
    """A thread that reports the inode, own port and peer of each new connected stream socket."""

    def __init__(self, report: Callable[[int, int, Peer], None]) -> None:
        self._report = report
        self._libc = ctypes.PyDLL(None)  # it keeps the GIL, so that a sample is not interrupted
        self._address = ctypes.create_string_buffer(_ADDRESS_BYTES)
        self._highest = max(map(int, os.listdir("/proc/self/fd")))
        self._seen = {inode for _, inode, _ in self._connected()}
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._is_over.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._is_over.wait(_SAMPLE_S):
            for fd, inode, address in self._connected():
                if inode not in self._seen:
                    self._seen.add(inode)
                    with contextlib.suppress(OSError):  # it may have been closed
                        self._examine(fd, inode, address)

    def _connected(self) -> Iterator[tuple[int, int, bytes]]:
        for fd in range(self._highest + _SPARE_DESCRIPTORS):
            if address := self._query(self._libc.getpeername, fd):
                self._highest = max(self._highest, fd)
                with contextlib.suppress(OSError):
                    inode = os.fstat(fd).st_ino
                    if address == self._query(self._libc.getpeername, fd):  # it was not reused
                        yield fd, inode, address

    def _examine(self, fd: int, inode: int, address: bytes) -> None:
        kind = self._query(self._libc.getsockopt, fd, socket.SOL_SOCKET, socket.SO_TYPE)
        own = self._query(self._libc.getsockname, fd)
        if kind != struct.pack("i", socket.SOCK_STREAM) or os.fstat(fd).st_ino != inode:
            return
        (family,) = struct.unpack_from("H", address)
        if family == socket.AF_UNIX and address[2:]:
            self._report(inode, 0, os.fsdecode(address[2:].rstrip(b"\0")))
        elif family in (socket.AF_INET, socket.AF_INET6):
            host = host_of(address[4:8] if family == socket.AF_INET else address[8:24])
            own_port, port = (int.from_bytes(each[2:4], "big") for each in (own, address))
            self._report(inode, own_port, (host, port))

    def _query(self, function: Callable[..., int], *arguments: int) -> bytes:
        size = ctypes.c_uint(_ADDRESS_BYTES)
        if function(*arguments, self._address, ctypes.byref(size)):
            return b""
        return self._address.raw[: size.value]


def connecting_libraries() -> set[str]:
    """Return the names of the loaded libraries that can open connections by themselves."""
    maps = os.fsdecode(Path("/proc/self/maps").read_bytes())
    paths = set(re.findall(r" (/.*\.so[.\d]*)$", maps, re.MULTILINE))
    return {
        re.split(r"[-.]", Path(path).name)[0]
        for path in paths
        if not _SUPPORTING.match(Path(path).name) and _imports_connect(path)
    }


@functools.cache
def _imports_connect(path: str) -> bool:
    with (
        contextlib.suppress(OSError, ValueError, IndexError, struct.error),
        open(path, "rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as image,
    ):
        start, count = struct.unpack_from("=40xQ12xH", image)  # e_shoff and e_shnum
        sections = list(_SECTION.iter_unpack(image[start : start + count * _SECTION.size]))
        for kind, offset, size, link in sections:
            if kind == _DYNAMIC_SYMBOLS:
                _, names, _, _ = sections[link]
                return any(
                    not section and image[names + name : names + name + 8] == b"connect\0"
                    for name, section in _SYMBOL.iter_unpack(image[offset : offset + size])
                )
    return False
