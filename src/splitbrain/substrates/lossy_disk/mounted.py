"""A file system with faults on this machine, and the process that serves it.

Example::

    disk = await MountedDisk.mount("/data/n1.synced", "/data/n1")
    ...                                 # a server runs on /data/n1, and all its processes are killed
    lost = await disk.lose_power(seed=7)  # /data/n1 is as a loss of power leaves it
    await disk.sync_all()               # before the end: /data/n1.synced gets everything
    await disk.unmount()
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import IO

from splitbrain.errors import HostError
from splitbrain.substrates.lossy_disk.client import LINE_BYTES_MAX, DiskClient, why_failed
from splitbrain.substrates.tools import mounts, procfs

_START_TIMEOUT_S = 30.0
_END_TIMEOUT_S = 5.0


def why_impossible() -> str | None:
    """What this machine lacks for such a mount, and how to get it; None if it can be tried."""
    if importlib.util.find_spec("mfusepy") is None:
        return "the package mfusepy is missing: pip install 'splitbrain[power]'"
    return mounts.why_impossible() or None


def unmount_lazily(mountpoint: str) -> None:
    """Unmount such a file system, if there is one, even if it is busy or its process is dead.

    Raises:
        HostError: it is still there.
    """
    path = str(Path(mountpoint).parent.resolve() / Path(mountpoint).name)
    if mounts.is_lossy(path):
        problem = mounts.unmount(path)
        if problem:
            raise HostError(f"cannot unmount {mountpoint}: {problem}")


class MountedDisk(DiskClient):
    """A data directory of this machine that can lose power.

    Attributes:
        mountpoint: where programs see their files.
        pid: the process of the file system.
        process_start: its start time, see ``procfs``; with the pid its identity.
    """

    def __init__(
        self,
        mountpoint: str,
        process: subprocess.Popen[bytes],
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        super().__init__(f"the file system of {mountpoint} (pid {process.pid})", reader, writer)
        self.mountpoint = mountpoint
        self.pid = process.pid
        status = procfs.read_process(process.pid)
        self.process_start = status.start if status is not None else 0
        self._process = process

    @classmethod
    async def mount(cls, backing: str, mountpoint: str) -> MountedDisk:
        """Start the process; both directories must exist.  Returns once the mount answers.

        Raises:
            HostError: it cannot be mounted.
        """
        problem = why_impossible()
        if problem is not None:
            raise HostError(f"cannot mount {mountpoint}: {problem}")
        # The path of a socket must be short.  Once it is connected, the path is not needed any more.
        with tempfile.TemporaryDirectory(prefix="splitbrain-") as private:
            control = str(Path(private) / "disk")
            with tempfile.TemporaryFile() as log:
                process = _start(backing, mountpoint, control, log)
                try:
                    async with asyncio.timeout(_START_TIMEOUT_S):
                        reader, writer = await _connect(control, process)
                except (TimeoutError, ChildProcessError) as error:
                    process.kill()
                    process.wait()
                    unmount_lazily(mountpoint)
                    log.seek(0)
                    reason = why_failed(log.read().decode(errors="replace"))
                    raise HostError(f"cannot mount {mountpoint}: {reason}") from error
        return cls(mountpoint, process, reader, writer)

    async def unmount(self) -> None:
        """End the process and the mount, whatever state they are in; what was not synced is lost.

        Raises:
            HostError: the mount cannot be removed.
        """
        self.disconnect()
        self._process.terminate()
        try:
            await asyncio.to_thread(self._process.wait, _END_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            await asyncio.to_thread(self._process.wait)
        unmount_lazily(self.mountpoint)


def _start(
    backing: str, mountpoint: str, control: str, log: IO[bytes]
) -> subprocess.Popen[bytes]:
    module = "splitbrain.substrates.lossy_disk"
    return subprocess.Popen(
        [sys.executable, "-m", module, backing, mountpoint, control],
        stdin=subprocess.DEVNULL,
        stdout=log,
        stderr=log,
        start_new_session=True,
    )


async def _connect(
    control: str, process: subprocess.Popen[bytes]
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    while process.poll() is None:
        with contextlib.suppress(FileNotFoundError, ConnectionRefusedError):
            return await asyncio.open_unix_connection(control, limit=LINE_BYTES_MAX)
        await asyncio.sleep(0.02)
    raise ChildProcessError
