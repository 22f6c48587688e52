"""System calls have the same results and errors on the mounted disk as in a plain directory."""

from __future__ import annotations

import asyncio
import ctypes
import errno
import mmap
import os
import random
import stat
from pathlib import Path

import pytest

from splitbrain.substrates.lossy_disk.client import MountedDisk, why_impossible
from tests.rotation import deep_seeds

problem = why_impossible()
pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(problem is not None, reason=f"cannot mount: {problem}"),
]

NAMES = ["a", "b", "c", "d", "d/a", "d/b", "d/e", "d/e/a", "ü", "\udcff", "n" * 255, "n" * 256]
SIZES = [0, 1, 511, 512, 3000, 4096, 5000, 9000, 70_000]
FLAGS = [os.O_CREAT] * 4
FLAGS += [0, os.O_TRUNC, os.O_CREAT | os.O_EXCL, os.O_CREAT | os.O_APPEND, os.O_DSYNC]
ALLOCATE, KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 0, 1, 1 | 2, 16
AT_FDCWD, RENAME_NOREPLACE = -100, 1
LIBC = ctypes.CDLL(None, use_errno=True)


class Program:
    """Makes random system calls in a directory, as determined by the seed."""

    def __init__(self, directory: Path, seed: int) -> None:
        directory.mkdir()
        self.directory = directory
        self.draw = random.Random(seed)
        self.files: list[int] = []

    def step(self) -> object:
        """Make one call, and return its name together with its result or error."""
        call = self.draw.choice(CALLS)
        try:
            return call.__name__, call(self)
        except OSError as error:
            return call.__name__, errno.errorcode[error.errno]

    def tree(self) -> dict[str, tuple[object, ...]]:
        return tree(self.directory)

    def close(self) -> None:
        while self.files:
            os.close(self.files.pop())

    def _path(self) -> str:
        return f"{self.directory}/{self.draw.choice(NAMES)}"

    def _size(self) -> int:
        return self.draw.choice(SIZES)

    def _data(self) -> bytes:
        return self.draw.randbytes(self._size())

    def _file(self) -> int:
        if not self.files:
            self.open()
        return self.draw.choice(self.files)

    def open(self):
        self.files.append(os.open(self._path(), os.O_RDWR | self.draw.choice(FLAGS), 0o640))
        if len(self.files) > 3:
            os.close(self.files.pop(0))

    def read(self):
        return os.read(self._file(), self._size())

    def pread(self):
        return os.pread(self._file(), self._size(), self._size())

    def write(self):
        return os.write(self._file(), self._data())

    def pwrite(self):
        return os.pwrite(self._file(), self._data(), self._size())

    def write_mapped(self):
        file, data = self._file(), self._data()
        size = os.fstat(file).st_size
        if size:
            with mmap.mmap(file, size) as pages:
                pages[: len(data)] = data[:size]

    def seek(self):
        return os.lseek(
            self._file(), self._size(), self.draw.choice([os.SEEK_SET, os.SEEK_END])
        )

    def sync(self):
        os.fsync(self._file())

    def truncate(self):
        os.truncate(self._path(), self._size())

    def truncate_open(self):
        os.ftruncate(self._file(), self._size())

    def allocate(self):
        mode = self.draw.choice([ALLOCATE, KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE])
        offset, size = ctypes.c_long(self._size()), ctypes.c_long(self._size())
        if LIBC.fallocate(self._file(), mode, offset, size):
            raise OSError(ctypes.get_errno(), "fallocate")

    def rename(self):
        os.rename(self._path(), self._path())

    def rename_if_free(self):
        old, new = os.fsencode(self._path()), os.fsencode(self._path())
        if LIBC.renameat2(AT_FDCWD, old, AT_FDCWD, new, RENAME_NOREPLACE):
            raise OSError(ctypes.get_errno(), "renameat2")

    def move_by_link(self):
        """Rename with link and unlink, which never replaces a file. See ``filesystem`` on links."""
        self.close()
        old, new = self._path(), self._path()
        os.link(old, new, follow_symlinks=False)
        os.unlink(old)

    def symlink(self):
        os.symlink(self.draw.choice(["a", "d"]), self._path())

    def unlink(self):
        os.unlink(self._path())

    def mkdir(self):
        os.mkdir(self._path())

    def rmdir(self):
        os.rmdir(self._path())

    def chmod(self):
        os.chmod(self._path(), self.draw.choice([0o600, 0o644, 0o755]))


CALLS = [call for name, call in vars(Program).items() if name[0] != "_"]
CALLS = CALLS[CALLS.index(Program.open) :]


def tree(directory: Path) -> dict[str, tuple[object, ...]]:
    """Return the type, permissions and contents of all files under a directory."""
    files: dict[str, tuple[object, ...]] = {}
    for path in directory.rglob("*"):
        mode = path.lstat().st_mode
        content: object = None
        if stat.S_ISLNK(mode):
            content = os.readlink(path)
        elif stat.S_ISREG(mode):
            content = path.read_bytes()
        files[str(path.relative_to(directory))] = (mode, content)
    return files


def compare(mount: Path, plain: Path, seed: int) -> None:
    programs = [Program(top / str(seed), seed) for top in (mount, plain)]
    for step in range(300):
        on_mount, on_plain = (program.step() for program in programs)
        assert on_mount == on_plain, (seed, step)
        if step % 10 == 9:
            on_mount, on_plain = (program.tree() for program in programs)
            assert on_mount == on_plain, (seed, step)
    for program in programs:
        program.close()


@pytest.mark.parametrize("seeds", [pytest.param(range(8), id="few"), *deep_seeds(range(8, 60))])
def test_the_mount_is_indistinguishable_from_a_plain_directory(
    tmp_path: Path, seeds: range
) -> None:
    backing, mount, plain = (tmp_path / name for name in ("backing", "mount", "plain"))
    for directory in (backing, mount, plain):
        directory.mkdir()

    async def main() -> None:
        disk = await MountedDisk.mount(str(backing), str(mount))
        try:
            for seed in seeds:
                await asyncio.to_thread(compare, mount, plain, seed)
            await disk.sync_all()
            assert tree(backing) == tree(plain)
        finally:
            await disk.unmount()

    asyncio.run(main())
