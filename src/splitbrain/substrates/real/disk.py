"""A node's data directory on a lossy disk, the file system that injects disk faults.

::

    data/n1          the mount, where the program sees its files
    data/n1.synced   the backing directory, which holds what a power loss would leave

A lossy disk can discard unsynced data, delay or fail syncs, and report that it is full. It is
mounted only if the run uses such faults, and only for programs that cannot simulate them through a
control socket. The mount is recorded in the journal so that ``heal`` can remove it.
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
    """Return whether the program's data must be on a :class:`NodeDisk`."""
    return (run.power or run.disk_faults) and not program.control


class NodeDisk(abc.ABC):
    """A node's lossy disk, which stays mounted from the node's first start to the end of the run."""

    def __init__(self, disk: DiskClient) -> None:
        self._disk = disk
        self._extra_ms = 0.0

    @property
    def client(self) -> DiskClient:
        """The connection to the file system, with which faults can hold its calls."""
        return self._disk

    async def lose_power(self, seed: int) -> LostData:
        """Discard unsynced data. No process may be using the disk."""
        lost = await self._disk.lose_power(seed)
        names = tuple(path.lstrip("/") or "." for path in lost.files)
        return LostData(files=names, size=lost.bytes, rest=await self._has_data())

    async def sync_all(self) -> None:
        """Make all data written so far durable."""
        await self._disk.sync_all()

    async def slow(self, extra_ms: float) -> None:
        """Add a delay to each sync, or remove it with 0."""
        self._extra_ms = extra_ms
        await self._disk.slow(extra_ms)

    @contextlib.asynccontextmanager
    async def without_delay(self) -> AsyncIterator[None]:
        """Suspend the sync delay, because a killed process cannot exit until its sync returns."""
        if self._extra_ms:
            await self._disk.slow(0)
        try:
            yield
        finally:
            if self._extra_ms:
                await self._disk.slow(self._extra_ms)

    async def fail(self, error: str | None) -> None:
        """Make syncs fail (``EIO``) or the disk full (``ENOSPC``). None heals the fault."""
        await self._disk.fail(error)

    async def sync_counts(self) -> Mapping[str, Any]:
        """Return the disk's counters: ``syncs``, ``sync_ns``, ``errors`` and ``error``."""
        return await self._disk.sync_counts()

    @abc.abstractmethod
    async def _has_data(self) -> bool:
        """Return whether any file has synced data."""

    @abc.abstractmethod
    async def close(self, *, keep: bool) -> None:
        """Unmount the disk. With ``keep``, leave all data, synced or not, in the data directory."""


class LocalDisk(NodeDisk):
    """A node's lossy disk on this machine."""

    def __init__(self, data_dir: str, disk: MountedDisk, run: RunInfo, act: int) -> None:
        super().__init__(disk)
        self._mount = disk
        self._data_dir = data_dir
        self._run = run
        self._act = act

    @classmethod
    async def mount(cls, data_dir: str, run: RunInfo) -> LocalDisk:
        """Mount the disk. Existing files count as synced.

        If this fails, the action stays open in the journal, so that healing the run cleans up.

        Raises:
            HostError: the disk cannot be mounted.
        """
        from splitbrain.substrates.lossy_disk.client import MountedDisk

        act = run.intend("mount-disk", data_dir, undo="unmount")
        synced = synced_directory(data_dir)
        try:
            os.rename(data_dir, synced)
            os.mkdir(data_dir)
        except OSError as error:
            raise HostError(
                f"cannot set up the data directory {error.filename}: {error.strerror}"
            ) from error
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
    """Return the backing directory for a mounted data directory."""
    return f"{data_dir}.synced"
