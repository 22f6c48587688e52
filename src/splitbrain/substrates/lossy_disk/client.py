"""The client of the file system's process, and how to start that process on this machine.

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
from collections.abc import Mapping
from pathlib import Path
from typing import IO, Any

import msgspec

from splitbrain.errors import HostError
from splitbrain.substrates.lossy_disk.disk import Lost
from splitbrain.substrates.tools import mounts, procfs

LINE_BYTES_MAX = 1 << 26
"""An answer may list very many lost files."""

_ANSWER_TIMEOUT_S = 120.0


_START_TIMEOUT_S = 30.0
_END_TIMEOUT_S = 5.0


def why_failed(output: str) -> str:
    r"""The process's reason to end, from its output: libfuse's message, or the end of a traceback.

    >>> why_failed("fuse: bad mount point `/data'\nTraceback ...\nRuntimeError: 1")
    "fuse: bad mount point `/data'"
    """
    lines = output.strip().splitlines() or ["it gave no reason"]
    return next((line for line in lines if line.startswith("fuse")), lines[-1])


class DiskClient:
    """A connection to the process.

    Args:
        name: how errors name the file system.
        reader, writer: connected to its control socket, with the limit LINE_BYTES_MAX.
    """

    def __init__(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._name = name
        self._reader = reader
        self._writer = writer
        self._lock = asyncio.Lock()

    async def lose_power(self, seed: int) -> Lost:
        """Lose power: the files are again as they were synced; the node's processes must be dead.

        A part of the unsynced bytes may survive, in whole sectors; the seed decides which.

        Raises:
            HostError: the file system has died, or cannot do it.
        """
        return msgspec.json.decode(
            await self._request({"op": "forget", "seed": seed}), type=Lost
        )

    async def sync_all(self) -> None:
        """Save everything, as the kernel would do sooner or later.

        Raises:
            HostError: the file system has died, or cannot do it.
        """
        await self._request({"op": "keep"})

    async def slow(self, extra_ms: float) -> None:
        """Let each sync take that much longer; 0 ends it.  See ``disk.Faults``."""
        await self._request({"op": "slow", "extra_ms": extra_ms})

    async def fail(self, error: str | None) -> None:
        """Let syncs fail (EIO), or the disk be full (ENOSPC); None ends it."""
        await self._request({"op": "fail", "error": error})

    async def sync_counts(self) -> Mapping[str, Any]:
        """``syncs``, ``sync_ns``, ``errors`` and ``error`` since the mount; see ``disk.SyncCounts``."""
        answer: Mapping[str, Any] = msgspec.json.decode(await self._request({"op": "seen"}))
        return answer

    def disconnect(self) -> None:
        """Close the connection; the file system stays mounted."""
        self._writer.close()

    async def _request(self, command: Mapping[str, Any]) -> bytes:
        answer = b""
        async with self._lock:
            try:
                async with asyncio.timeout(_ANSWER_TIMEOUT_S):
                    with contextlib.suppress(ConnectionError):
                        self._writer.write(msgspec.json.encode(command) + b"\n")
                        answer = await self._reader.readline()
            except TimeoutError as error:
                raise HostError(f"{self._name} does not answer {command['op']!r}") from error
        if not answer:
            raise HostError(f"{self._name} has ended")
        problem = msgspec.json.decode(answer).get("failed")
        if problem:
            raise HostError(f"{self._name} cannot {command['op']}: {problem}")
        return answer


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
