"""Reports changes to the names in the data directory, and lists directories in a fixed order."""

from __future__ import annotations

import os
import posix
import stat
from collections.abc import Callable, Iterator
from typing import Any

from splitbrain.guest import files, outside, paths, scheduler
from splitbrain.guest.channel import effects
from splitbrain.guest.patching import replace_functions


def _change_entry(kind: str, name: str, perform: Callable[[], None], *effect: Any) -> None:
    """Perform a change between its two trigger points, and report ``effect`` to the disk."""
    action = effect[0]
    source = effect[1] if action == "rename" else ""
    scheduler.preempt()
    files.point("before", kind, name, source)
    if kind == "create":
        files.check_space()
    perform()
    if action == "create":
        files.touch(paths.data.path + name)
    for changed in filter(None, (name, source)):
        files.touch_parent(changed)
    if action in ("move_in", "move_out"):
        scheduler.call("disk", *effect)  # the simulator inspects the moved files
    else:
        effects.append(("disk", *effect))
    files.point("after", kind, name, source)


def _removing(remove: Callable[..., None]) -> Callable[..., None]:
    def call(path: Any, *, dir_fd: int | None = None) -> None:
        name = paths.tracked(path, dir_fd)
        if name is None or not os.path.lexists(paths.data.path + name):
            return remove(path, dir_fd=dir_fd)
        return _change_entry(
            "unlink", name, lambda: remove(path, dir_fd=dir_fd), "unlink", name
        )

    return call


def _mkdir(path: Any, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
    name = paths.tracked(path, dir_fd)
    if name is None or os.path.lexists(paths.data.path + name):
        return posix.mkdir(path, mode, dir_fd=dir_fd)
    effect = "create", name, stat.S_IFDIR | mode & 0o755, ""
    return _change_entry(
        "create", name, lambda: posix.mkdir(path, mode, dir_fd=dir_fd), *effect
    )


def _symlink(
    src: Any, dst: Any, target_is_directory: bool = False, *, dir_fd: int | None = None
) -> None:
    name = paths.tracked(dst, dir_fd)
    if name is None:
        return posix.symlink(src, dst, dir_fd=dir_fd)
    effect = "create", name, stat.S_IFLNK | 0o777, os.fsdecode(src)
    return _change_entry(
        "create", name, lambda: posix.symlink(src, dst, dir_fd=dir_fd), *effect
    )


def _linking(real: Callable[..., None], kind: str, effect: str) -> Callable[..., None]:
    """Wrap ``rename`` or ``link``."""

    def call(src: Any, dst: Any, **named: Any) -> None:
        source = paths.locate(src, named.get("src_dir_fd"))
        target = paths.locate(dst, named.get("dst_dir_fd"))
        old, new = paths.in_data(source), paths.in_data(target)

        def perform() -> None:
            real(src, dst, **named)

        if old is not None and new is not None:
            _change_entry(kind, new, perform, effect, old, new)
        elif new is not None:
            _change_entry(kind, new, perform, "move_in", new)
        elif old is not None and kind == "rename":
            _change_entry("unlink", old, perform, "move_out", target, old)
        else:
            perform()
            outside.on_rename(source, target)

    return call


class _SortedEntries:
    """The result of ``os.scandir``, in an order that does not depend on the real file system."""

    def __init__(self, path: Any = ".") -> None:
        with posix.scandir(path) as entries:
            self._entries = iter(sorted(entries, key=lambda entry: entry.name))

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        return next(self._entries)

    def __enter__(self) -> _SortedEntries:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._entries = iter(())


def install() -> None:
    replace_functions(
        os,
        mkdir=_mkdir,
        symlink=_symlink,
        link=_linking(posix.link, "create", "link"),
        rename=_linking(posix.rename, "rename", "rename"),
        replace=_linking(posix.replace, "rename", "rename"),
        unlink=_removing(posix.unlink),
        remove=_removing(posix.unlink),
        rmdir=_removing(posix.rmdir),
        listdir=lambda path=".": sorted(posix.listdir(paths.real_proc_path(path))),
        scandir=_SortedEntries,
    )
