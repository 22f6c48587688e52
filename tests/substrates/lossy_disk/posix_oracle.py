"""An oracle for the states that POSIX allows after a power loss, and random test programs.

A program is a list of calls, such as ``("write", "x", 0, b"new")``, where "x" names a descriptor.
The oracle keeps every state since the last sync, and shares no code with the file system under
test. It enforces these guarantees:

- Syncing a file saves its data and length. A synchronous write saves the data that it wrote.
- Syncing a directory saves its entries. Changes to names are atomic and stay in order.
- Every byte has a value that the file held at that offset at some point since it was last saved.

It also enforces two guarantees that Linux adds. Syncing a new file saves its directory entry. Even
without a sync, names are saved after 5 s and data after 40 s.
"""

from __future__ import annotations

import os
import random
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import Any

import numpy as np

Call = tuple[Any, ...]
Tree = dict[str, bytes | str | None]
"""Maps each path to a file's contents, a symbolic link's target, or None for a directory."""

NAMES_AGE_S, BYTES_AGE_S = 5, 40


def read_tree(top: Path) -> Tree:
    def content(path: Path) -> bytes | str | None:
        if path.is_symlink():
            return os.readlink(path)
        return None if path.is_dir() else path.read_bytes()

    return {str(path.relative_to(top)): content(path) for path in top.rglob("*")}


class NotApplicable(Exception):
    """The call would fail, and nothing was changed."""


def require(condition: object) -> None:
    if not condition:
        raise NotApplicable


@dataclass(eq=False)
class Node:
    """An inode. ``created`` and ``changed`` are indexes into ``Oracle.snapshots``."""

    kind: str
    created: int = 0
    changed: int = 0
    target: str | None = None
    is_linked: bool = False
    versions: list[tuple[float, bytes]] = field(default_factory=lambda: [(0.0, b"")])

    @property
    def data(self) -> bytes:
        return self.versions[-1][1]

    def allows(self, found: bytes | str | None, now_s: float) -> bool:
        if self.kind != "file" or not isinstance(found, bytes):
            return self.kind != "file" and found == self.target
        old = [
            at for at, (time_s, _) in enumerate(self.versions) if time_s <= now_s - BYTES_AGE_S
        ]
        versions = [data for _, data in self.versions[max(old, default=0) :]]
        if not min(map(len, versions)) <= len(found) <= max(map(len, versions)):
            return False
        matches = [array(data, len(found)) == array(found, len(found)) for data in versions]
        return bool(np.any(matches, axis=0).all())


def array(data: bytes, size: int) -> np.ndarray:
    return np.frombuffer(data[:size].ljust(size, b"\0"), np.uint8)


def overwritten(old: bytes, offset: int, data: bytes) -> bytes:
    return old[:offset].ljust(offset, b"\0") + data + old[offset + len(data) :]


def parent(path: str) -> str:
    return str(PurePosixPath(path).parent)


class Oracle:
    """Runs calls, and decides whether a tree is allowed after a power loss."""

    def __init__(self, program: list[Call]) -> None:
        self.now_s = 0.0
        self.root = Node("directory")
        self.names: dict[str, Node] = {}
        self.snapshots: list[tuple[float, dict[str, Node]]] = [(0.0, {})]
        self.saved_snapshot = 0
        self.files: dict[str, tuple[Node, int]] = {}
        for name, *arguments in program:
            getattr(self, name)(*arguments)

    def visible(self) -> Tree:
        return {
            path: node.data if node.kind == "file" else node.target
            for path, node in self.names.items()
        }

    def explanations(self, tree: Tree) -> list[int]:
        """Return the snapshots consistent with the tree, or [] if it breaks a guarantee."""
        old = [at for at, it in enumerate(self.snapshots) if it[0] <= self.now_s - NAMES_AGE_S]
        return [
            at
            for at, (_, names) in enumerate(self.snapshots)
            if at >= max([self.saved_snapshot, *old])
            and names.keys() == tree.keys()
            and all(node.allows(tree[path], self.now_s) for path, node in names.items())
        ]

    # --- names ---

    def _directory(self, path: str) -> Node:
        node = self.root if path == "." else self.names.get(path)
        require(node and node.kind == "directory")
        return node

    def _is_empty(self, path: str) -> bool:
        return all(parent(it) != path for it in self.names)

    def _change(self, names: dict[str, Node], *paths: str) -> None:
        for directory in [self._directory(parent(path)) for path in paths]:
            directory.changed = len(self.snapshots)
        self.names = names
        self.snapshots.append((self.now_s, names))

    def _add(self, path: str, node: Node) -> None:
        require(path not in self.names)
        self._change({**self.names, path: node}, path)

    def mkdir(self, path: str) -> None:
        self._add(path, Node("directory"))

    def symlink(self, target: str, path: str) -> None:
        self._add(path, Node("symlink", target=target))

    def link(self, old: str, new: str) -> None:
        require(old in self.names and self.names[old].kind == "file")
        self._add(new, self.names[old])
        self.names[old].is_linked = True

    def remove(self, path: str) -> None:
        require(path in self.names and self._is_empty(path))
        self._change({it: node for it, node in self.names.items() if it != path}, path)

    def rename(self, old: str, new: str) -> None:
        node, replaced = self.names.get(old), self.names.get(new)
        require(node and node is not replaced and not new.startswith(f"{old}/"))
        if replaced:
            require((replaced.kind == "directory") == (node.kind == "directory"))
            require(self._is_empty(new))
        names = {
            new + path[len(old) :] if f"{path}/".startswith(f"{old}/") else path: it
            for path, it in self.names.items()
            if path != new
        }
        self._change(names, old, new)

    def sync_directory(self, path: str) -> None:
        self.saved_snapshot = max(self.saved_snapshot, self._directory(path).changed)

    # --- files ---

    def _file(self, fd: str) -> Node:
        require(fd in self.files)
        return self.files[fd][0]

    def _set(self, node: Node, data: bytes) -> None:
        node.versions.append((self.now_s, data))

    def open(self, fd: str, path: str, flags: int = 0) -> None:
        require(fd not in self.files)
        if path not in self.names:
            self._add(path, Node("file", created=len(self.snapshots)))
        require(self.names[path].kind == "file")
        self.files[fd] = self.names[path], flags
        if flags & os.O_TRUNC:
            self.truncate(fd, 0)

    def close(self, fd: str) -> None:
        require(self.files.pop(fd, None))

    def write(self, fd: str, offset: int, data: bytes) -> None:
        node = self._file(fd)
        self._set(node, overwritten(node.data, offset, data))
        if self.files[fd][1] & os.O_DSYNC:
            node.versions = [(at, overwritten(old, offset, data)) for at, old in node.versions]
            self.saved_snapshot = max(self.saved_snapshot, node.created)

    def write_mapped(self, fd: str, offset: int, data: bytes) -> None:
        node = self._file(fd)
        require(offset + len(data) <= len(node.data))
        require(not node.is_linked)  # libfuse caches each name of a file separately
        self._set(node, overwritten(node.data, offset, data))

    def truncate(self, fd: str, size: int) -> None:
        node = self._file(fd)
        self._set(node, node.data[:size].ljust(size, b"\0"))

    def allocate(self, fd: str, offset: int, length: int) -> None:
        self.truncate(fd, max(len(self._file(fd).data), offset + length))

    def punch(self, fd: str, offset: int, length: int) -> None:
        node = self._file(fd)
        self._set(node, overwritten(node.data, offset, bytes(length))[: len(node.data)])

    def fsync(self, fd: str) -> None:
        node = self._file(fd)
        del node.versions[:-1]
        self.saved_snapshot = max(self.saved_snapshot, node.created)

    fdatasync = fsync

    def msync(self, fd: str) -> None:
        require(self._file(fd).data)
        self.fsync(fd)

    def wait(self, seconds: float) -> None:
        self.now_s += seconds


PATHS = ["a", "a", "b", "b", "c", "d", "d", "d/a", "d/b", "e", "e/a", "d/e"]
OFFSETS = [0, 0, 1, 511, 512, 3000, 4096, 5000, 8192, 20_000]
LENGTHS = [1, 100, 512, 4096, 5000, 13_000]
FLAGS = [0, 0, 0, os.O_TRUNC, os.O_TRUNC, os.O_DSYNC, os.O_SYNC]


def random_program(seed: int, *, waits: bool = False) -> list[Call]:
    """Generate up to 60 calls that all succeed. Each write uses a distinct nonzero byte."""
    draw, oracle, program = random.Random(seed), Oracle([]), []
    length, sync_weight = draw.randrange(4, 61), draw.choice([0.1, 0.4, 1])
    while len(program) < length:
        fd, path, other = draw.choice("xyz"), draw.choice(PATHS), draw.choice(PATHS)
        offset, size = draw.choice(OFFSETS), draw.choice(LENGTHS)
        data = bytes([len(program) + 1]) * size
        end = len(oracle.files[fd][0].data) if fd in oracle.files else 0
        weights = {
            ("open", fd, path, draw.choice(FLAGS)): 8,
            ("close", fd): 4,
            ("write", fd, offset, data): 4,
            ("write", fd, end, data): 3,
            ("write_mapped", fd, offset, data): 2,
            ("truncate", fd, offset): 1.5,
            ("allocate", fd, offset, size): 0.5,
            ("punch", fd, offset, size): 0.7,
            ("rename", path, other): 6,
            ("link", path, other): 1,
            ("remove", path): 2,
            ("symlink", "nowhere", path): 0.2,
            ("mkdir", draw.choice(["d", "e", "d/e"])): 1,
            ("fsync", fd): 1.5 * sync_weight,
            ("fdatasync", fd): 2 * sync_weight,
            ("msync", fd): 0.5 * sync_weight,
            ("sync_directory", parent(path)): sync_weight,
            ("wait", draw.choice([1, 2, 4, 5, 17, 36])): 3 * waits,
        }
        (call,) = draw.choices(list(weights), list(weights.values()))
        try:
            getattr(oracle, call[0])(*call[1:])
        except NotApplicable:
            continue
        program.append(call)
    return program
