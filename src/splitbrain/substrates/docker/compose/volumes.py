"""The storage of a copied project, which can be saved and restored.

Every volume is replaced by a new one, and every bind mount by a copy. That includes read-only ones,
because a socket or a FIFO in them would still lead to this machine. A container of splitbrain, the
*keeper*, mounts them all, so that files keep their owners without root on this machine.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import PurePosixPath
from typing import Any, Final, NamedTuple

from splitbrain.env import removal
from splitbrain.errors import HostError
from splitbrain.substrates.docker.compose.config import HARMLESS_DEVICES, ServiceMount
from splitbrain.substrates.docker.compose.container import Container
from splitbrain.substrates.docker.engine import Engine, labels, object_name

_BINDS: Final = "/live/binds"
"""The volume that holds the copies of all bind mounts, under their original paths."""
_SAVED: Final = "/saved/contents"
_TIMEOUT_S: Final = 600.0
_COPY: Final = f"""
mkdir -p /sources
needed=$(du -sm /sources | cut -f1)
if [ "$needed" -gt $(($(df -m --output=avail {_BINDS} | tail -1) / 2)) ]; then
    echo "the bind mounts have $needed MB, which is over half of Docker's free disk space" >&2
    exit 1
fi
cp -a --reflink=auto /sources/. {_BINDS}
find {_BINDS} -type s,p -fprint0 /endpoints
for path; do [ -e "$path" ] || [ -L "$path" ] || mkdir -p "$path"; done
"""
_REMOVAL: Final = f'removal() {{ python3 -ISc {shlex.quote(removal.source())} "$@"; }}'
_SAVE: Final = f"""{_REMOVAL}
[ ! -e {_SAVED} ] || removal remove {_SAVED}
mkdir {_SAVED}
cp -a --reflink=auto --parents "$@" {_SAVED}
touch /stamp
"""
_RESTORE: Final = f"""{_REMOVAL}
for path; do
    if [ $is_forced = 1 ] || [ -n "$(find "$path" -cnewer /stamp -print -quit)" ]; then
        [ -L "$path" ] || [ ! -d "$path" ] || removal empty "$path" "$path"
        cp -aT --reflink=auto "{_SAVED}$path" "$path"
    fi
done
touch /stamp
"""
_CHECK: Final = """
for path; do
    if [ "$(realpath -m "$path")" != "$path" ]; then
        echo "${path#/live/binds} has become a symbolic link, which could lead outside the copy" >&2
        exit 1
    fi
done
"""
_SOCKETS: Final = r"""
grep ' /live/' /proc/mounts | grep -q noatime && printf 'noatime\0' || printf 'atime\0'
find "$@" -type s -printf '%A@ %T@ %p\0' -exec touch -acd @0 {} +
"""


class MountView(NamedTuple):
    """A node's mount, with its path in the keeper."""

    node: str
    path: PurePosixPath
    mount: ServiceMount


class SocketFile(NamedTuple):
    """A Unix socket in the project's storage.

    Attributes:
        was_used: whether something has connected to it through a writable mount, or None if the
            file system does not record that.
    """

    path: PurePosixPath
    was_used: bool | None


class Volumes:
    """Call ``replace``, and then ``open``.

    Attributes:
        views: the mounts of all nodes.
        endpoints: the sockets and FIFOs in the bind mounts, whose copies lead nowhere.
    """

    _keeper: Container

    def __init__(self, engine: Engine, label: str) -> None:
        self._engine = engine
        self._label = label
        self._volumes: dict[str, Mapping[str, str]] = {}
        """Docker's description of the volume at each path in the keeper."""
        self._sources: list[str] = []
        self._is_mixed = False
        """Whether the times of the files no longer show which of them have changed."""
        self.views: list[MountView] = []
        self.endpoints: list[str] = []

    async def replace(
        self, mounts: Mapping[str, Sequence[ServiceMount]]
    ) -> dict[str, list[dict[str, Any]]]:
        """Return Docker's descriptions of the mounts that take the place of each node's."""
        all_mounts = [(node, mount) for node, own in mounts.items() for mount in own]
        sources = _canonical([mount.source for _, mount in all_mounts if mount.kind == "bind"])
        self._sources = sorted(set(sources.values()).difference(HARMLESS_DEVICES))
        numbers: dict[tuple[str, str], int] = {}
        replaced: dict[str, list[dict[str, Any]]] = {node: [] for node in mounts}
        for node, mount in all_mounts:
            if mount.kind == "volume":
                key = ("", mount.source) if mount.source else (node, mount.target)
                path = f"/live/{numbers.setdefault(key, len(numbers))}"
                source = (await self._volume(path))["Name"]
            elif sources[mount.source] in HARMLESS_DEVICES:
                path = ""
                source = sources[mount.source]
            else:
                path = _BINDS + sources[mount.source]
                source = (await self._volume(_BINDS))["Mountpoint"] + sources[mount.source]
            if path:
                self.views.append(MountView(node, PurePosixPath(path), mount))
            description = _mount(
                mount.kind, source, mount.target, is_read_only=mount.is_read_only
            )
            if mount.kind == "volume" and mount.starts_empty:
                description["VolumeOptions"] = {"NoCopy": True}
            replaced[node].append(description)
        return replaced

    async def _volume(self, path: str) -> Mapping[str, str]:
        if path not in self._volumes:
            name = object_name(self._label, f"volume{len(self._volumes)}")
            own_labels = dict(labels(self._label))
            self._volumes[path] = await self._engine.call(
                "create_volume", name, labels=own_labels
            )
        return self._volumes[path]

    def keeper_config(self) -> dict[str, Any]:
        """Return the ``HostConfig`` of the container that ``open`` needs."""
        live = [
            _mount("volume", volume["Name"], path) for path, volume in self._volumes.items()
        ]
        sources = [
            _mount("bind", path, f"/sources{path}", is_read_only=True)
            for path in _outermost(filter(os.path.exists, self._sources))
        ]
        saved = {"Type": "volume", "Target": "/saved"}  # is removed with the container
        return {"NetworkMode": "none", "Mounts": [*live, *sources, saved]}

    async def open(self, keeper: Container) -> None:
        """Start the keeper, and copy the bind mounts. A missing one becomes a directory."""
        self._keeper = keeper
        if self._volumes:
            await keeper.create()
            await keeper.restart()
        if self._sources:
            await self._run(_COPY + _CHECK, [_BINDS + path for path in self._sources])
            listing = await keeper.output_of(("cat", "/endpoints"))
            self.endpoints = sorted(path.removeprefix(_BINDS) for path in _split(listing))

    def _changeable(self, node: str = "") -> list[str]:
        """Docker also writes to a read-only volume, when it adds the image's files."""
        return _outermost(
            str(view.path)
            for view in self.views
            if view.mount.kind == "volume" or not view.mount.is_read_only
            if node in ("", view.node)
        )

    def is_shared(self, node: str) -> bool:
        """Whether another node mounts any part of what this one can change."""
        own = list(map(PurePosixPath, self._changeable(node)))
        return any(
            view.path.is_relative_to(path) or path.is_relative_to(view.path)
            for view in self.views
            if view.node != node
            for path in own
        )

    async def save(self) -> None:
        """Save the contents. No container may be using them."""
        self._is_mixed = False
        await self._run(_SAVE, self._changeable())

    async def restore(self) -> None:
        """Restore the volumes that may differ from the saved contents."""
        is_forced = self._is_mixed
        self._is_mixed = False
        await self._run(f"is_forced={int(is_forced)}; {_RESTORE}", self._changeable())

    async def restore_node(self, node: str) -> None:
        """Restore the volumes of one node. They must not be shared."""
        self._is_mixed = True
        await self._run(f"is_forced=1; {_RESTORE}", self._changeable(node))

    async def check_sources(self, node: str) -> None:
        """Docker follows links on this machine, so a node must not mount one that another has made."""
        changeable = set(map(PurePosixPath, self._changeable()))
        own = (view.path for view in self.views if view.node == node)
        await self._run(
            _CHECK, [str(path) for path in own if changeable.intersection(path.parents)]
        )

    async def take_sockets(self, paths: Iterable[PurePosixPath]) -> list[SocketFile]:
        """Return the sockets at or below these paths, with their use since the previous call.

        The kernel sets a socket's access time at a connection, however brief that is.
        """
        argv = ("sh", "-c", _SOCKETS, "sh", *_outermost(map(str, paths)))
        output = _split(await self._keeper.output_of(argv))
        if not output:
            raise HostError("cannot list the sockets in the project's volumes")
        mount_option, *lines = output
        sockets = []
        for line in lines:
            accessed_s, modified_s, path = line.split(" ", 2)
            was_used = (
                float(accessed_s) > float(modified_s) if mount_option == "atime" else None
            )
            sockets.append(SocketFile(PurePosixPath(path), was_used))
        return sockets

    async def _run(self, script: str, paths: Collection[str]) -> None:
        argv = ("sh", "-ec", f"exec 2>/proc/1/fd/2; {script}", "sh", *paths)
        if paths and not await self._keeper.execute(argv, _TIMEOUT_S):
            output = "; ".join(await self._keeper.log_tail(3)) or "it took too long"
            raise HostError(f"cannot copy the project's volumes: {output}")


def _mount(
    kind: str, source: str, target: str, *, is_read_only: bool = False
) -> dict[str, Any]:
    return {"Type": kind, "Source": source, "Target": target, "ReadOnly": is_read_only}


def _split(output: bytes) -> list[str]:
    return output.decode(errors="replace").split("\0")[:-1]


def _canonical(sources: Collection[str]) -> dict[str, str]:
    """Give each directory one path, even if this machine has links to it or mounts it twice."""
    real = {source: os.path.realpath(source) for source in sources}
    outermost = _outermost(real.values())
    known: dict[tuple[int, int], PurePosixPath] = {}
    result = {}
    # Nested sources come first, so that they stay nested.
    for source in sorted(real, key=lambda path: real[path] in outermost):
        canonical = PurePosixPath("/")
        for part in PurePosixPath(real[source]).parts[1:]:
            canonical /= part
            if os.path.isdir(canonical):
                status = os.stat(canonical)
                canonical = known.setdefault((status.st_dev, status.st_ino), canonical)
        # The other mount may be missing a submount.
        is_same = not os.path.exists(source) or (
            os.path.exists(canonical) and os.path.samefile(source, canonical)
        )
        result[source] = str(canonical) if is_same else real[source]
    return result


def _outermost(paths: Iterable[str]) -> list[str]:
    """Omit the paths that are inside others.

    >>> _outermost(["/a/b", "/ab", "/a", "/a"])
    ['/a', '/ab']
    """
    paths = sorted(set(paths))
    return [path for path in paths if not any(path.startswith(f"{other}/") for other in paths)]
