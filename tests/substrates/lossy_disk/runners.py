"""Runs ``posix_oracle`` programs up to a power loss, on a LossyDisk, on its mount, and on ext4."""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import os
import shutil
import stat
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from splitbrain.substrates.lossy_disk.client import MountedDisk
from splitbrain.substrates.lossy_disk.disk import LossyDisk, Lost
from splitbrain.substrates.lossy_disk.inode import Inode
from tests.substrates.lossy_disk.posix_oracle import Call, Tree, read_tree

LIBC = ctypes.CDLL(None, use_errno=True)
PUNCH_HOLE = 1 | 2
IMAGE_BYTES = 16 << 20


class SystemCalls:
    """Performs a program's calls as system calls under ``top``."""

    def __init__(self, top: Path) -> None:
        self.top = top
        self.fds: dict[str, int] = {}

    def mkdir(self, path):
        os.mkdir(self.top / path)

    def symlink(self, target, path):
        os.symlink(target, self.top / path)

    def link(self, old, new):
        os.link(self.top / old, self.top / new)

    def remove(self, path):
        (os.rmdir if (self.top / path).is_dir() else os.unlink)(self.top / path)

    def rename(self, old, new):
        os.rename(self.top / old, self.top / new)

    def sync_directory(self, path):
        fd = os.open(self.top / path, os.O_RDONLY)
        os.fsync(fd)
        os.close(fd)

    def open(self, fd, path, flags=0):
        self.fds[fd] = os.open(self.top / path, os.O_RDWR | os.O_CREAT | flags, 0o644)

    def close(self, fd):
        os.close(self.fds.pop(fd))

    def write(self, fd, offset, data):
        assert os.pwrite(self.fds[fd], data, offset) == len(data)

    def write_mapped(self, fd, offset, data):
        with mmap.mmap(self.fds[fd], offset + len(data)) as pages:
            pages[offset:] = data

    def truncate(self, fd, size):
        os.ftruncate(self.fds[fd], size)

    def allocate(self, fd, offset, length):
        os.posix_fallocate(self.fds[fd], offset, length)

    def punch(self, fd, offset, length):
        if LIBC.fallocate(
            self.fds[fd], PUNCH_HOLE, ctypes.c_long(offset), ctypes.c_long(length)
        ):
            raise OSError(ctypes.get_errno(), "fallocate")

    def fsync(self, fd):
        os.fsync(self.fds[fd])

    def fdatasync(self, fd):
        os.fdatasync(self.fds[fd])

    def msync(self, fd):
        with mmap.mmap(self.fds[fd], os.lseek(self.fds[fd], 0, os.SEEK_END)) as pages:
            pages.flush()

    def wait(self, seconds):
        time.sleep(seconds)


@contextlib.contextmanager
def running(program: list[Call], top: Path) -> Iterator[None]:
    """Run the program, keeping its files open until the context exits, as a kill would."""
    calls = SystemCalls(top)
    try:
        for name, *arguments in program:
            getattr(calls, name)(*arguments)
        yield
    finally:
        for fd in list(calls.fds):
            calls.close(fd)


class DirectCalls:
    """Performs a program's calls directly on a LossyDisk, with a simulated clock."""

    def __init__(self, backing: Path) -> None:
        self.now_ns = 0
        self.disk = LossyDisk(str(backing), lambda: self.now_ns)
        self.files: dict[str, Inode] = {}
        self.flags: dict[str, int] = {}

    def mkdir(self, path):
        self.disk.create(f"/{path}", stat.S_IFDIR | 0o755)

    def symlink(self, target, path):
        self.disk.create(f"/{path}", stat.S_IFLNK | 0o777, target=target)

    def link(self, old, new):
        self.disk.link(f"/{old}", f"/{new}")

    def remove(self, path):
        self.disk.unlink(f"/{path}")

    def rename(self, old, new):
        self.disk.rename(f"/{old}", f"/{new}")

    def sync_directory(self, path):
        self.disk.sync(self.disk.inode("/" if path == "." else f"/{path}"))

    def open(self, fd, path, flags=0):
        with contextlib.suppress(FileExistsError):
            self.disk.create(f"/{path}", stat.S_IFREG | 0o644)
        self.files[fd], self.flags[fd] = self.disk.inode(f"/{path}"), flags
        self.disk.open(self.files[fd])
        if flags & os.O_TRUNC:
            self.truncate(fd, 0)

    def close(self, fd):
        self.disk.close(self.files.pop(fd))

    def write(self, fd, offset, data):
        self.write_mapped(fd, offset, data)
        if self.flags[fd] & os.O_DSYNC:
            data_only = self.flags[fd] & os.O_SYNC != os.O_SYNC
            span = range(offset, offset + len(data))
            self.disk.sync(self.files[fd], data_only=data_only, span=span)

    def write_mapped(self, fd, offset, data):
        self.disk.write(self.files[fd], data, offset)

    def truncate(self, fd, size):
        self.disk.truncate(self.files[fd], size)

    def allocate(self, fd, offset, length):
        self.truncate(fd, max(self.files[fd].content.size, offset + length))

    def punch(self, fd, offset, length):
        self.disk.zero_range(self.files[fd], offset, length)

    def fsync(self, fd):
        self.disk.sync(self.files[fd])

    def fdatasync(self, fd):
        self.disk.sync(self.files[fd], data_only=True)

    msync = fdatasync

    def wait(self, seconds):
        self.now_ns += round(seconds * 1e9)

    def lose_power(self, seed: int) -> tuple[Tree, Lost]:
        for fd in list(self.files):
            self.close(fd)
        lost = self.disk.lose_power(seed)
        return read_tree(Path(self.disk.backing)), lost


def on_disk(program: list[Call], top: Path, seed: int) -> tuple[Tree, Lost]:
    """Run the program directly on a LossyDisk, and return what survives a power loss."""
    with tempfile.TemporaryDirectory(dir=top) as backing:
        calls = DirectCalls(Path(backing))
        for name, *arguments in program:
            getattr(calls, name)(*arguments)
        return calls.lose_power(seed)


class Mount:
    """A mounted LossyDisk that is reused for many programs."""

    def __init__(self, disk: MountedDisk) -> None:
        self._disk = disk

    async def run(self, program: list[Call], seed: int) -> tuple[Tree, Lost]:
        """Return what survives a power loss. Paths in ``Lost.torn`` start with ``/program/``."""
        top = Path(self._disk.mountpoint, "program")
        os.mkdir(top)
        await self._disk.sync_all()
        with running(program, top):
            pass
        lost = await self._disk.lose_power(seed)
        tree = read_tree(top)
        shutil.rmtree(top)
        return tree, lost


@contextlib.asynccontextmanager
async def mounted(top: Path) -> AsyncIterator[Mount]:
    backing, files = top / "backing", top / "files"
    backing.mkdir()
    files.mkdir()
    disk = await MountedDisk.mount(str(backing), str(files))
    try:
        yield Mount(disk)
    finally:
        await disk.unmount()


class Ext4:
    """An ext4 file system with default options, in an image file on a loop device.

    A power loss is simulated by copying the image while the program's files are still open.

    Raises:
        subprocess.CalledProcessError: the image cannot be created or mounted.
    """

    def __init__(self, top: Path) -> None:
        self._image, self._mountpoint = top / "ext4.img", top / "ext4"
        self._mountpoint.mkdir()
        self._image.write_bytes(bytes(IMAGE_BYTES))
        eager = "lazy_itable_init=0,lazy_journal_init=0"  # no background work after mounting
        _run("mkfs.ext4", "-q", "-b", "4096", "-I", "256", "-E", eager, self._image)
        with self._mounted(self._image.read_bytes()) as files:
            files.mkdir()
        self._empty = self._image.read_bytes()

    def run(self, program: list[Call]) -> Tree:
        with self._mounted(self._empty) as files, running(program, files):
            copy = self._image.read_bytes()
            while copy != (again := self._image.read_bytes()):  # a write was in progress
                copy = again
        with self._mounted(copy) as files:
            return read_tree(files)

    @contextlib.contextmanager
    def _mounted(self, image: bytes) -> Iterator[Path]:
        self._image.unlink()  # the previous loop device may still be attached
        self._image.write_bytes(image)
        _run("mount", "-t", "ext4", "-o", "loop", self._image, self._mountpoint)
        try:
            yield self._mountpoint / "program"
        finally:
            _run("umount", self._mountpoint)


def _run(*argv: str | Path) -> None:
    subprocess.run(argv, check=True, capture_output=True, text=True)
