"""The storage of a copied project, which can be saved and restored.

Every volume is replaced by a new one, and every writable bind mount by a copy. A container of
splitbrain mounts them all, so that files keep their owners without root on this machine.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterable, Mapping
from typing import Any, Final

from splitbrain.errors import HostError
from splitbrain.substrates.docker.compose.config import Mount
from splitbrain.substrates.docker.compose.container import Container
from splitbrain.substrates.docker.engine import Engine, labels, object_name

_BINDS: Final = ("bind", "")
"""The key of the volume that holds the copies of all bind mounts, under their original paths."""
_TIMEOUT_S: Final = 600.0
_SAVE: Final = "rm -rf /saved/*; cp -a /live /saved/; touch /stamp"
_RESTORE: Final = """
for volume in /live/*; do
    if [ -n "$(find $volume -cnewer /stamp -print -quit)" ]; then
        find $volume -mindepth 1 -delete
        cp -a /saved$volume/. $volume
    fi
done
touch /stamp
"""


class Volumes:
    """Call ``replace`` for each mount, and then ``open``."""

    _keeper: Container

    def __init__(self, engine: Engine, label: str) -> None:
        self._engine, self._label = engine, label
        self._volumes: dict[tuple[str, str], Mapping[str, str]] = {}
        self._sources: set[str] = set()

    async def replace(self, node: str, mount: Mount) -> dict[str, Any]:
        """Return Docker's description of the mount that takes the place of this one."""
        if mount.kind == "volume":
            key = ("volume", mount.source) if mount.source else (node, mount.target)
            source = (await self._volume(key))["Name"]
        elif mount.is_read_only and os.path.exists(mount.source):  # noqa: ASYNC240
            source = mount.source
        else:
            self._sources.add(path := os.path.realpath(mount.source))  # noqa: ASYNC240
            source = (await self._volume(_BINDS))["Mountpoint"] + path
        return _mount(mount.kind, source, mount.target, is_read_only=mount.is_read_only)

    async def _volume(self, key: tuple[str, str]) -> Mapping[str, str]:
        if key not in self._volumes:
            name = object_name(self._label, f"volume{len(self._volumes)}")
            own_labels = dict(labels(self._label))
            self._volumes[key] = await self._engine.call(
                "create_volume", name, labels=own_labels
            )
        return self._volumes[key]

    def keeper_config(self) -> dict[str, Any]:
        """Return the ``HostConfig`` of the container that ``open`` needs."""
        live = [
            _mount("volume", volume["Name"], f"/live/{'binds' if key == _BINDS else number}")
            for number, (key, volume) in enumerate(self._volumes.items())
        ]
        sources = [
            _mount("bind", path, f"/sources{path}", is_read_only=True)
            for path in _outermost(filter(os.path.exists, self._sources))
        ]
        saved = {"Type": "volume", "Target": "/saved"}  # is removed with the container
        return {"NetworkMode": "none", "Mounts": [*live, *sources, saved]}

    async def open(self, keeper: Container) -> None:
        """Start the container, and copy the bind mounts. A missing one becomes a directory."""
        self._keeper = keeper
        if self._volumes:
            await keeper.create()
            await keeper.restart()
        if self._sources:
            paths = (shlex.quote(f"/live/binds{path}") for path in self._sources)
            missing = "; ".join(f"[ -e {path} ] || mkdir -p {path}" for path in paths)
            await self._run(f"mkdir -p /sources; cp -a /sources/. /live/binds; {missing}")

    async def save(self) -> None:
        """Save the contents. No container may be using them."""
        await self._run(_SAVE)

    async def restore(self) -> None:
        """Restore the volumes that have changed since ``save``."""
        await self._run(_RESTORE)

    async def _run(self, script: str) -> None:
        argv = ("sh", "-ec", f"exec 2>/proc/1/fd/2; {script}")
        if self._volumes and not await self._keeper.execute(argv, _TIMEOUT_S):
            output = "; ".join(await self._keeper.log_tail(3)) or "it took too long"
            raise HostError(f"cannot copy the project's volumes: {output}")


def _mount(
    kind: str, source: str, target: str, *, is_read_only: bool = False
) -> dict[str, Any]:
    return {"Type": kind, "Source": source, "Target": target, "ReadOnly": is_read_only}


def _outermost(paths: Iterable[str]) -> list[str]:
    """Omit the paths that are inside others.

    >>> _outermost(["/a/b", "/ab", "/a"])
    ['/a', '/ab']
    """
    paths = sorted(paths)
    return [path for path in paths if not any(path.startswith(f"{it}/") for it in paths)]
