"""The lossy disks under the programs' data directories, which are mounted only for disk faults.

Programs can pass paths to each other, so a fault always affects all disks, as on one machine.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final, Protocol, runtime_checkable

from splitbrain.errors import Unsupported
from splitbrain.substrates.lossy_disk.client import DiskClient, why_impossible
from splitbrain.substrates.real.testbed import gather_all
from splitbrain.sweeps.calls import DISK_FAULTS

_PROBE: Final = ".splitbrain-unsynced"


@runtime_checkable
class HasDataDirectories(Protocol):
    """An application whose programs have their data in directories of this machine."""

    async def mount_disks(self) -> Mapping[str, DiskClient]:
        """Return the disks by their directories. ``close`` unmounts them."""

    def pids(self, node: str) -> Collection[int]: ...


class ProgramDisks:
    """Only a sync makes data durable on them, so that an outcome does not depend on timing."""

    def __init__(self, application: HasDataDirectories) -> None:
        self._application = application
        self._disks: Mapping[str, DiskClient] = {}

    @classmethod
    def for_faults(cls, application: object, faults: Collection[str]) -> ProgramDisks | None:
        """Return None if no fault needs the disks, or raise Unsupported if they are impossible."""
        fault = next((name for name in faults if name in DISK_FAULTS), None)
        if fault is None:
            return None
        if not isinstance(application, HasDataDirectories):
            raise Unsupported(
                f"the fault {fault} is not supported in a sweep of a Compose project or of a single "
                "command. Remove it from nemesis, or run the programs as the commands of a stack"
            )
        if problem := why_impossible():
            raise Unsupported(f"the fault {fault} requires a FUSE file system: {problem}")
        return cls(application)

    async def mount(self) -> None:
        self._disks = await self._application.mount_disks()
        await gather_all(disk.disable_writeback() for disk in self._disks.values())

    async def sync_all(self) -> None:
        await gather_all(disk.sync_all() for disk in self._disks.values())

    async def fail(self, error: str | None, kinds: Collection[str] = ()) -> None:
        await gather_all(disk.fail(error, kinds) for disk in self._disks.values())

    async def lose_power(self) -> list[str] | None:
        """Return the files that have lost changes, or None if an unsynced probe has survived."""
        files = set[str]()
        for directory, disk in self._disks.items():
            probe = Path(directory, _PROBE)
            await asyncio.to_thread(probe.touch)
            lost = await disk.lose_power(seed=0)
            if await asyncio.to_thread(probe.exists):
                return None
            files.update(path.lstrip("/") or "." for path in lost.files)
        return sorted(files - {_PROBE})

    def are_open_in(self, node: str) -> bool:
        """Whether a program has a descriptor, a mapping or its working directory on a disk."""
        paths = []
        for pid in self._application.pids(node):
            process = Path(f"/proc/{pid}")
            with contextlib.suppress(OSError):
                paths.append(os.fsdecode((process / "maps").read_bytes()))
                for link in (process / "cwd", *(process / "fd").iterdir()):
                    with contextlib.suppress(OSError):
                        paths.append(f"{link.readlink()}/")
        return any(f"{directory}/" in path for directory in self._disks for path in paths)
