"""The client for a lossy disk's process, and the code that starts that process locally.

Example::

    disk = await MountedDisk.mount("/data/n1.synced", "/data/n1")
    ...                                   # run a server on /data/n1, then kill all its processes
    lost = await disk.lose_power(seed=7)  # /data/n1 now looks as it would after a power loss
    await disk.sync_all()                 # copy everything to /data/n1.synced
    await disk.unmount()
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import subprocess
import sys
import tempfile
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

import msgspec

from splitbrain.env.install_hints import missing_package
from splitbrain.env.removal import temporary_directory
from splitbrain.errors import HostError
from splitbrain.substrates.lossy_disk.calls import Hit, Trap
from splitbrain.substrates.lossy_disk.disk import Lost
from splitbrain.substrates.tools import mounts, procfs

LINE_BYTES_MAX = 1 << 26
"""The limit is high because a response can list a very large number of lost files."""

_RESPONSE_TIMEOUT_S = 120.0


_START_TIMEOUT_S = 30.0
_END_TIMEOUT_S = 5.0


def why_failed(output: str) -> str:
    r"""Extract the error from the process's output: libfuse's message, or else the last line.

    >>> why_failed("fuse: bad mount point `/data'\nTraceback ...\nRuntimeError: 1")
    "fuse: bad mount point `/data'"
    """
    lines = output.strip().splitlines() or ["the process printed no error message"]
    return next((line for line in lines if line.startswith("fuse")), lines[-1])


class DiskClient:
    """A connection to a lossy disk's process.

    Args:
        name: the name of the file system in error messages.
        reader, writer: streams connected to the control socket, with LINE_BYTES_MAX as the limit.
    """

    def __init__(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._name = name
        self._reader = reader
        self._writer = writer
        self._lock = asyncio.Lock()

    async def lose_power(self, seed: int) -> Lost:
        """Simulate a power loss, reverting files to their synced state.

        The node's processes must be dead. Some unsynced sectors may survive, as determined by the
        seed.

        Raises:
            HostError: the file system process has died, or the command failed.
        """
        return msgspec.json.decode(
            await self._request({"op": "forget", "seed": seed}), type=Lost
        )

    async def sync_all(self) -> None:
        """Make everything durable, as the kernel eventually would.

        Raises:
            HostError: the file system process has died, or the command failed.
        """
        await self._request({"op": "keep"})

    async def slow(self, extra_ms: float) -> None:
        """Add a delay to each sync, or remove it with 0. See ``disk.Faults``."""
        await self._request({"op": "slow", "extra_ms": extra_ms})

    async def fail(self, error: str | None, kinds: Collection[str] = ()) -> None:
        """Make syncs fail (EIO) or the disk full (ENOSPC). None heals the fault.

        All calls of the ``kinds``, which ``calls`` defines, also fail with that error.
        """
        await self._request({"op": "fail", "error": error, "kinds": list(kinds)})

    async def disable_writeback(self) -> None:
        """Let a power loss discard everything that is unsynced, regardless of its age."""
        await self._request({"op": "disable-writeback"})

    async def sync_counts(self) -> Mapping[str, Any]:
        """Return the counters since the disk was mounted. See ``disk.SyncCounts``."""
        response: Mapping[str, Any] = msgspec.json.decode(await self._request({"op": "seen"}))
        return response

    async def set_traps(self, name: str, traps: Sequence[Trap]) -> None:
        """Hold the first call that matches one of the traps. See ``calls``."""
        await self._request({"op": "set-traps", "name": name, "traps": traps})

    async def hit(self, name: str) -> Hit | None:
        """Return the call that has matched one of the named traps, if there is one."""
        return _hit_of(await self._request({"op": "hit", "name": name}))

    async def remove_traps(self, name: str, *, used: bool = False) -> Hit | None:
        """Let the held call continue, and return it. ``used`` means that it triggered a fault."""
        return _hit_of(await self._request({"op": "remove-traps", "name": name, "used": used}))

    def disconnect(self) -> None:
        """Close the connection, leaving the file system mounted."""
        self._writer.close()

    async def _request(self, command: Mapping[str, Any]) -> bytes:
        # A cancelled request must still read its response, or the next request would receive it.
        return await asyncio.shield(self._exchange(command))

    async def _exchange(self, command: Mapping[str, Any]) -> bytes:
        response = b""
        async with self._lock:
            try:
                async with asyncio.timeout(_RESPONSE_TIMEOUT_S):
                    with contextlib.suppress(ConnectionError):
                        self._writer.write(msgspec.json.encode(command) + b"\n")
                        response = await self._reader.readline()
            except TimeoutError as error:
                raise HostError(
                    f"{self._name} did not respond to the command {command['op']!r}"
                ) from error
        if not response:
            raise HostError(f"{self._name} is no longer running")
        problem = msgspec.json.decode(response).get("failed")
        if problem:
            raise HostError(
                f"{self._name} failed to run the command {command['op']!r}: {problem}"
            )
        return response


def _hit_of(response: bytes) -> Hit | None:
    return msgspec.json.decode(response, type=dict[str, Hit | None])["hit"]


def why_impossible() -> str | None:
    """Return a missing prerequisite for mounting and its remedy, or None if there is none."""
    if importlib.util.find_spec("mfusepy") is None:
        return missing_package("mfusepy", "splitbrain[power]")
    return mounts.why_impossible() or None


def unmount_lazily(mountpoint: str) -> None:
    """Unmount a lossy disk if it is mounted, even if it is busy or its process has died.

    Raises:
        HostError: the disk could not be unmounted.
    """
    path = str(Path(mountpoint).parent.resolve() / Path(mountpoint).name)
    if mounts.is_lossy(path):
        problem = mounts.unmount(path)
        if problem:
            raise HostError(f"cannot unmount {mountpoint}: {problem}")


class MountedDisk(DiskClient):
    """A lossy disk mounted on this machine.

    Attributes:
        mountpoint: the directory in which programs see their files.
        pid: the PID of the file system process.
        process_start: the start time of that process. Together with the PID, it identifies the
            process (see ``procfs``).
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
        """Start the process and wait until the mount is ready. Both directories must exist.

        Raises:
            HostError: the file system cannot be mounted.
        """
        problem = why_impossible()
        if problem is not None:
            raise HostError(f"cannot mount {mountpoint}: {problem}")
        # The socket path must be short, and is no longer needed once the client has connected.
        with temporary_directory() as private:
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
        """Stop the process and remove the mount, regardless of their state. Unsynced data is lost.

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
