"""Compares LossyDisk with a plain directory, and checks what survives a power loss."""

from __future__ import annotations

import os
import random
import shutil
import stat
from pathlib import Path

import pytest

from splitbrain.substrates.lossy_disk.disk import Faults, LossyDisk, Lost
from splitbrain.substrates.lossy_disk.inode import DirEntry, Inode

NAMES = ["/a", "/b", "/c", "/d", "/d/a", "/d/b", "/d/e", "/d/e/a", "/f", "/f/a"]
SIZES = [0, 1, 100, 511, 512, 3000, 4096, 5000, 9000]

KINDS = ["write", "write", "write", "write", "rename", "rename", "replace", "truncate", "clear"]
KINDS += ["mkdir", "unlink", "link"]


def tree(top: Path) -> dict[str, bytes | None]:
    """Return the contents of all files under a real directory, with None for directories."""
    return {
        str(path.relative_to(top)): None if path.is_dir() else path.read_bytes()
        for path in sorted(top.rglob("*"))
    }


def visible_tree(disk: LossyDisk) -> dict[str, bytes | None]:
    """Return all files as a program sees them."""
    files: dict[str, bytes | None] = {}

    def add_directory(directory: Inode, prefix: str) -> None:
        for name, inode in sorted(directory.entries.items()):
            disk.open(inode)
            files[prefix + name] = None if inode.is_directory else disk.read(inode, 1 << 20, 0)
            disk.close(inode)
            add_directory(inode, f"{prefix}{name}/")

    add_directory(disk.root, "")
    return files


class Twin:
    """Applies random operations to the disk and to a plain directory. Both must succeed or fail."""

    def __init__(self, backing: Path, plain: Path, seed: int) -> None:
        # Frozen clock, so nothing is saved by age
        self.disk = LossyDisk(str(backing), lambda: 0)
        self.plain = plain
        self.draw = random.Random(seed)

    def step(self) -> None:
        kind = self.draw.choice(KINDS)
        operations = getattr(self, kind)()
        errors = []
        for operation in operations:
            try:
                operation()
                errors.append(0)
            except OSError as error:
                errors.append(error.errno or 0)
        assert len({bool(it) for it in errors}) == 1, (kind, errors)

    def _path(self) -> tuple[str, Path]:
        name = self.draw.choice(NAMES)
        return name, self.plain / name[1:]

    def _file(self, name: str) -> Inode:
        try:
            inode = self.disk.inode(name)
        except FileNotFoundError:
            return self.disk.create(name, stat.S_IFREG | 0o644)
        if inode.is_directory:
            raise IsADirectoryError(21, name)
        return inode

    def write(self):
        name, plain = self._path()
        offset, data = self.draw.choice(SIZES), self.draw.randbytes(self.draw.choice(SIZES[1:]))

        def write_plain() -> None:
            with open(os.open(plain, os.O_CREAT | os.O_RDWR), "r+b") as file:
                file.seek(offset)
                file.write(data)

        return lambda: self.disk.write(self._file(name), data, offset), write_plain

    def truncate(self):
        name, plain = self._path()
        size = self.draw.choice(SIZES)

        def truncate_disk() -> None:
            inode = self.disk.inode(name)
            if inode.is_directory:
                raise IsADirectoryError(21, name)
            self.disk.truncate(inode, size)

        return truncate_disk, lambda: os.truncate(plain, size)

    def clear(self):
        name, plain = self._path()
        offset, length = self.draw.choice(SIZES), self.draw.choice(SIZES)

        def clear_plain() -> None:
            data = plain.read_bytes()
            hole = bytes(len(data[offset : offset + length]))
            plain.write_bytes(data[:offset] + hole + data[offset + length :])

        def clear_disk() -> None:
            inode = self.disk.inode(name)
            if inode.is_directory:
                raise IsADirectoryError(21, name)
            self.disk.zero_range(inode, offset, length)

        return clear_disk, clear_plain

    def mkdir(self):
        name, plain = self._path()
        return lambda: self.disk.create(name, stat.S_IFDIR | 0o755), plain.mkdir

    def unlink(self):
        name, plain = self._path()
        return lambda: self.disk.unlink(
            name
        ), lambda: plain.rmdir() if plain.is_dir() else plain.unlink()

    def rename(self):
        (name, plain), (new, plain_new) = self._path(), self._path()
        return lambda: self.disk.rename(name, new), lambda: plain.rename(plain_new)

    def replace(self):
        """Rename over a file by unlinking it first, as libfuse does if the file is open."""
        (name, plain), (new, plain_new) = self._path(), self._path()

        def replace_on_disk() -> None:
            inode, replaced = self.disk.inode(name), self.disk.inode(new)
            hides = inode is not replaced and not (inode.is_directory or replaced.is_directory)
            if hides:
                self.disk.unlink(new)
            self.disk.rename(name, new, includes_unlink=hides)

        def replace_plain() -> None:
            plain_new.lstat()
            plain.rename(plain_new)

        return replace_on_disk, replace_plain

    def link(self):
        (name, plain), (new, plain_new) = self._path(), self._path()
        return lambda: self.disk.link(name, new), lambda: os.link(plain, plain_new)


def check_one(top: Path, seed: int) -> None:
    backing, plain = top / "backing", top / "plain"
    backing.mkdir(parents=True)
    plain.mkdir()
    twin = Twin(backing, plain, seed)
    disk, draw = twin.disk, twin.draw
    for _ in range(20):
        twin.step()
    disk.sync_all()
    assert tree(backing) == tree(plain)

    states = [tree(plain)]  # the states since the last sync of a directory
    synced: dict[Inode, bytes] = {}
    for _ in range(40):
        twin.step()
        states.append(tree(plain))
        assert visible_tree(disk) == states[-1]
        for inode in [it for it in synced if disk.read(it, 1 << 20, 0) != synced[it]]:
            del synced[inode]
        if draw.random() < 0.3:
            inode = draw.choice([disk.root, *map(disk.inode, states[-1])])
            disk.sync(inode)
            if inode.is_directory:
                states = states[-1:]
                assert tree(backing).keys() == states[-1].keys()
            else:
                synced[inode] = disk.read(inode, 1 << 20, 0)

    for inode in map(disk.inode, visible_tree(disk)):
        if draw.random() < 0.2:
            inode.content.mark_clean()  # simulates a failed sync, which reads cannot detect
            synced.pop(inode, None)
    assert visible_tree(disk) == states[-1]
    if seed % 4 == 0:
        disk.sync_all()
        assert tree(backing) == tree(plain)
        states, synced = states[-1:], {}

    synced_tree, latest = tree(backing), visible_tree(disk)
    real_paths = {inode: [str(real_path(it)) for it in inode.real_entries] for inode in synced}
    last_written = {
        str(real_path(entry)): disk.read(inode, 1 << 20, 0)
        for inode in {disk.inode(f"/{path}") for path in latest if latest[path] is not None}
        for entry in inode.real_entries
    }
    lost = disk.lose_power(seed)
    tree_after = tree(backing)
    assert visible_tree(disk) == tree_after
    assert tree_after.keys() in [state.keys() for state in states], (
        "no earlier state had these names"
    )
    assert lost.files or synced_tree == latest
    for inode, data in synced.items():
        assert all(tree_after[path] == data for path in real_paths[inode])
    for path, data in tree_after.items():
        if data is not None:
            check_sectors(data, synced_tree[path] or b"", last_written.get(path, b""))


def check_sectors(after: bytes, synced: bytes, written: bytes) -> None:
    """Check that each sector holds synced or written data, or zeros after a failed sync."""
    assert len(after) in range(len(synced), max(len(synced), len(written)) + 1)
    for start in range(0, len(after), 512):
        sector = after[start : start + 512]
        old, new = (data[start : start + len(sector)] for data in (synced, written))
        assert sector in (old, new, old.ljust(len(sector), b"\0"))


def real_path(entry: DirEntry) -> Path:
    if entry.directory.real_entries:
        return real_path(entry.directory.real_entries[0]) / entry.name
    return Path(entry.name)


def test_the_disk_behaves_like_a_plain_directory_until_power_loss(tmp_path: Path) -> None:
    for seed in range(40):
        check_one(tmp_path / str(seed), seed)


@pytest.mark.deep
def test_the_disk_behaves_like_a_plain_directory_for_many_seeds(tmp_path: Path) -> None:
    for seed in range(40, 400):
        check_one(tmp_path / str(seed), seed)
        shutil.rmtree(tmp_path / str(seed))


@pytest.fixture
def clock() -> list[float]:
    """The time in seconds, in a list so that tests can change it."""
    return [0.0]


@pytest.fixture
def disk(tmp_path: Path, clock: list[float]) -> LossyDisk:
    return LossyDisk(str(tmp_path), lambda: round(clock[0] * 1e9))


def make(disk: LossyDisk, path: str, data: bytes = b"") -> Inode:
    inode = disk.create(path, stat.S_IFREG | 0o644)
    disk.open(inode)
    disk.write(inode, data, 0)
    disk.close(inode)
    return inode


def test_a_sync_saves_all_earlier_names_but_only_its_own_bytes(disk, tmp_path) -> None:
    make(disk, "/table", b"rows")
    make(disk, "/removed")
    disk.unlink("/removed")
    disk.sync(make(disk, "/log", b"commit"))
    make(disk, "/later")
    assert disk.lose_power(1) == Lost(files=("/later", "/table"), bytes=4)
    assert tree(tmp_path) == {"log": b"commit", "table": b""}


def test_old_changes_are_saved_without_a_sync(disk, tmp_path, clock) -> None:
    make(disk, "/config", b"settings")
    log = make(disk, "/log", b"0")
    for second in range(1, 50):
        clock[0] = second
        disk.write(log, b"%d" % (second % 10), second)
    make(disk, "/young")
    lost = disk.lose_power(1)
    assert lost.files == ("/log", "/young")
    assert (tmp_path / "config").read_bytes() == b"settings"
    assert 20 <= len((tmp_path / "log").read_bytes()) < 50


def test_a_read_only_file_can_be_saved_without_root(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)  # other users cannot access its parent directories
    user = os.geteuid()
    if user == 0:
        os.chown(".", 65534, -1)
        os.seteuid(65534)
    try:
        disk = LossyDisk(".")
        mode = stat.S_IFREG | 0o400
        cookie = disk.create("/cookie", mode, uid=os.geteuid(), gid=os.getegid())
        disk.write(cookie, b"secret", 0)
        disk.sync(cookie)
    finally:
        os.seteuid(user)
    assert Path("cookie").read_bytes() == b"secret"
    assert Path("cookie").stat().st_mode == mode


def test_an_overlapping_fault_keeps_the_error_that_explains_an_exit() -> None:
    faults = Faults()
    faults.fail("ENOSPC")
    with pytest.raises(OSError, match="No space"):
        faults.check_space()
    faults.fail("EIO")
    assert "No space" in faults.counts.error
    faults.fail(None)
    faults.fail("EIO")
    assert faults.counts.error == ""
