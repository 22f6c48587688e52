"""The mounted disk, used through the kernel and libfuse as a server would use it."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import mmap
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from splitbrain.errors import HostError
from splitbrain.substrates.lossy_disk.client import MountedDisk, why_impossible
from splitbrain.substrates.lossy_disk.disk import Lost
from splitbrain.substrates.tools import procfs

problem = why_impossible()
pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(problem is not None, reason=f"cannot mount: {problem}"),
]


@contextlib.asynccontextmanager
async def mounted(top: Path) -> AsyncIterator[tuple[MountedDisk, Path, Path]]:
    backing, files = top / "backing", top / "files"
    backing.mkdir()
    files.mkdir()
    disk = await MountedDisk.mount(str(backing), str(files))
    try:
        yield disk, files, backing
    finally:
        await disk.unmount()


def write_synced_and_not(files: Path) -> None:
    """Use the disk as a server would, leaving some changes unsynced."""
    log = os.open(files / "log", os.O_CREAT | os.O_RDWR | os.O_DSYNC, 0o640)
    os.write(log, b"begin ")
    os.pwrite(log, b"commit", 6)
    os.close(log)

    table = os.open(files / "table", os.O_CREAT | os.O_RDWR)
    os.posix_fallocate(table, 0, 3 * 4096)
    with mmap.mmap(table, 3 * 4096) as pages:
        pages[4096:4100] = b"root"
        pages.flush()
        os.fsync(table)
        pages[4096:4100] = b"lost"
    assert os.pread(table, 4, 4096) == b"lost"

    removed = os.open(files / "removed", os.O_CREAT | os.O_RDWR)
    os.write(removed, b"temporary")
    os.unlink(files / "removed")
    assert os.fstat(removed).st_nlink == 0
    os.ftruncate(removed, 4)
    assert os.pread(removed, 100, 0) == b"temp"
    assert sorted(os.listdir(files)) == ["log", "table"]
    os.close(removed)

    (files / "kept.tmp").write_bytes(b"")
    os.rename(files / "kept.tmp", files / "kept")
    directory = os.open(files, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)

    (files / "new").write_bytes(b"new")
    reader = os.open(files / "log", os.O_RDONLY)
    os.rename(files / "new", files / "log")
    assert os.read(reader, 100) == b"begin commit"
    assert (files / "log").read_bytes() == b"new"
    os.close(reader)
    os.close(table)


def test_a_power_loss_leaves_only_synced_data(tmp_path: Path) -> None:
    async def main() -> None:
        async with mounted(tmp_path) as (disk, files, backing):
            await asyncio.to_thread(write_synced_and_not, files)
            lost = await disk.lose_power(1)
            assert lost.files == ("/log", "/table")
            assert sorted(os.listdir(files)) == ["kept", "log", "table"]
            assert (files / "log").read_bytes() == b"begin commit"
            assert (files / "log").stat().st_mode & 0o777 == 0o640
            table = (files / "table").read_bytes()
            assert len(table) == 3 * 4096
            assert table[4096:4100] == b"root"
            assert await disk.lose_power(2) == Lost()

            table_fd = os.open(files / "table", os.O_WRONLY)
            os.write(table_fd, b"kept")
            os.close(table_fd)
            assert (backing / "table").read_bytes() == table
            await disk.sync_all()
        assert os.listdir(files) == []
        assert (backing / "table").read_bytes() == b"kept" + table[4:]

    asyncio.run(main())


def test_a_failed_sync_fails_once_and_its_bytes_are_never_written(tmp_path: Path) -> None:
    def assert_fails(code: int, call: Callable[..., object], *arguments: object) -> None:
        with pytest.raises(OSError) as failure:
            call(*arguments)
        assert failure.value.errno == code

    async def main() -> None:
        async with mounted(tmp_path) as (disk, files, backing):
            log = os.open(files / "log", os.O_CREAT | os.O_RDWR)
            os.write(log, b"a" * 4096)
            await disk.fail("EIO")
            await asyncio.to_thread(assert_fails, errno.EIO, os.fsync, log)
            await disk.fail(None)
            await disk.slow(30)
            os.write(log, b"b" * 4096)
            await asyncio.to_thread(os.fsync, log)
            await disk.slow(0)
            assert os.pread(log, 4096, 0) == b"a" * 4096
            assert (backing / "log").read_bytes() == bytes(4096) + b"b" * 4096

            await disk.fail("ENOSPC")
            assert_fails(errno.ENOSPC, os.pwrite, log, b"c", 8192)
            assert_fails(errno.ENOSPC, os.mkdir, files / "new")
            assert os.pwrite(log, b"c", 0) == 1
            counts = await disk.sync_counts()
            assert (counts["syncs"], counts["errors"]) == (2, 3)
            assert counts["sync_ns"] >= 30e6
            os.close(log)

    asyncio.run(main())


def test_a_dead_file_system_returns_errors_instead_of_hanging(tmp_path: Path) -> None:
    async def main() -> None:
        async with mounted(tmp_path) as (disk, files, _):
            log = os.open(files / "log", os.O_CREAT | os.O_WRONLY)
            assert procfs.send_signal(disk.pid, disk.process_start, signal.SIGKILL)
            with pytest.raises(HostError, match="is no longer running"):
                await disk.lose_power(1)
            with pytest.raises(OSError, match="connect"):
                os.listdir(files)
            with pytest.raises(OSError, match="connect"):
                os.close(log)
        assert os.listdir(files) == []

    asyncio.run(main())


def test_the_mount_disappears_when_its_parent_is_killed(tmp_path: Path) -> None:
    tool = """if True:
        import asyncio, os, signal, sys
        from splitbrain.substrates.lossy_disk.client import MountedDisk
        async def main():
            disk = await MountedDisk.mount(*sys.argv[1:])
            print(disk.pid, disk.process_start, os.path.ismount(sys.argv[2]), flush=True)
            os.kill(os.getpid(), signal.SIGKILL)
        asyncio.run(main())
    """
    directories = [tmp_path / "backing", tmp_path / "files"]
    for directory in directories:
        directory.mkdir()
    result = subprocess.run(
        [sys.executable, "-c", tool, *map(str, directories)], capture_output=True, text=True
    )
    pid, start, was_mounted = result.stdout.split()
    assert was_mounted == "True", result.stderr
    for _ in range(200):
        if not procfs.is_running(int(pid), int(start)):
            break
        time.sleep(0.05)
    assert not os.path.ismount(directories[1])


def test_a_failed_mount_reports_the_reason(tmp_path: Path) -> None:
    with pytest.raises(HostError, match=r"cannot mount .*No such file or directory"):
        asyncio.run(MountedDisk.mount(str(tmp_path / "missing"), str(tmp_path)))
