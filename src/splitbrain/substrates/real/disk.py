"""A node's data directory on a file system that has the faults of a disk.

::

    <run>/data/n1          where the program sees its files: the mount
    <run>/data/n1.synced   the directory behind it: what a loss of power would leave

It loses what was not synced when power is lost, its syncs can be slow or fail, and it can be full.
Only runs that may have such faults have these mounts, and only for programs that cannot simulate them
themselves through a control socket.  The mount is journaled, so that ``heal`` can remove it.
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Mapping
from typing import TYPE_CHECKING, Any

from splitbrain.contracts.testbed import LostData, Program, RunInfo
from splitbrain.errors import HostError

if TYPE_CHECKING:
    from splitbrain.substrates.lossy_disk.client import DiskClient, MountedDisk


def needs_disk(run: RunInfo, program: Program) -> bool:
    """Whether the program's data must be on a :class:`NodeDisk`."""
    return (run.power or run.disk_faults) and not program.control


class NodeDisk(abc.ABC):
    """The mounted data directory of one node, from its first start to the end of the run."""

    def __init__(self, disk: DiskClient) -> None:
        self._disk = disk
        self._extra_ms = 0.0

    async def lose_power(self, seed: int) -> LostData:
        """Lose what was not synced; no process may use the disk meanwhile."""
        lost = await self._disk.lose_power(seed)
        names = tuple(path.lstrip("/") or "." for path in lost.files)
        return LostData(files=names, size=lost.bytes, rest=await self._has_data())

    async def sync_all(self) -> None:
        """Make everything durable that was written so far."""
        await self._disk.sync_all()

    async def slow(self, extra_ms: float) -> None:
        """Let each sync take that much longer; 0 ends it."""
        self._extra_ms = extra_ms
        await self._disk.slow(extra_ms)

    @contextlib.asynccontextmanager
    async def without_delay(self) -> AsyncIterator[None]:
        """Make syncs fast within the context, because a killed process ends only after its last one."""
        if self._extra_ms:
            await self._disk.slow(0)
        try:
            yield
        finally:
            if self._extra_ms:
                await self._disk.slow(self._extra_ms)

    async def fail(self, error: str | None) -> None:
        """Let syncs fail (``EIO``), or the disk be full (``ENOSPC``); None ends it."""
        await self._disk.fail(error)

    async def sync_counts(self) -> Mapping[str, Any]:
        """What programs have met: ``syncs``, ``sync_ns``, ``errors`` and ``error``."""
        return await self._disk.sync_counts()

    @abc.abstractmethod
    async def _has_data(self) -> bool:
        """Whether any byte was synced."""

    @abc.abstractmethod
    async def close(self, *, keep: bool) -> None:
        """Unmount it; with ``keep`` all data are in the data directory afterwards, synced or not."""


class LocalDisk(NodeDisk):
    """A disk that is mounted on this machine."""

    def __init__(self, data_dir: str, disk: MountedDisk, run: RunInfo, act: int) -> None:
        super().__init__(disk)
        self._mount = disk
        self._data_dir = data_dir
        self._run = run
        self._act = act

    @classmethod
    async def mount(cls, data_dir: str, run: RunInfo) -> LocalDisk:
        """Mount it; files that are there already count as synced.

        After a failure the act stays open in the journal, so that healing the run undoes what was done.

        Raises:
            HostError: it cannot be mounted.
        """
        from splitbrain.substrates.lossy_disk.client import MountedDisk

        act = run.intend("mount-disk", data_dir, undo="unmount")
        synced = synced_directory(data_dir)
        try:
            os.rename(data_dir, synced)
            os.mkdir(data_dir)
        except OSError as error:
            raise HostError(f"cannot make {error.filename}: {error.strerror}") from error
        disk = await MountedDisk.mount(synced, data_dir)
        run.journal.done(act, pid=disk.pid, start=disk.process_start)
        return cls(data_dir, disk, run, act)

    async def _has_data(self) -> bool:
        return await asyncio.to_thread(_has_data, synced_directory(self._data_dir))

    async def close(self, *, keep: bool) -> None:
        try:
            if keep:
                await self._disk.sync_all()
        finally:
            await self._mount.unmount()
        if keep:
            os.rmdir(self._data_dir)
            os.rename(synced_directory(self._data_dir), self._data_dir)
        self._run.journal.undone(self._act)


def _has_data(directory: str) -> bool:
    return any(
        os.path.getsize(f"{folder}/{name}")
        for folder, _, names in os.walk(directory)
        for name in names
        if os.path.isfile(f"{folder}/{name}")
    )


def synced_directory(data_dir: str) -> str:
    """The directory behind the mount."""
    return f"{data_dir}.synced"
