"""The real directory below the mount, which holds what a power loss would leave.

This module only carries changes out.  :mod:`~splitbrain.substrates.lossy_disk.journal` decides when.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator

from splitbrain.substrates.lossy_disk.inode import Change, DirEntry, Inode


class Backing:
    """The real files below the directory ``top``, whose inode is ``root``."""

    def __init__(self, top: str, root: Inode) -> None:
        self._top = top
        self._root = root

    def apply(self, change: Change) -> None:
        """Apply a change of the journal."""
        inode = change.inode
        if change.kind == "attributes":
            if inode.real_entries or inode is self._root:
                self._set_attributes(inode)
        elif change.kind == "cut":
            with self.writing(inode) as fd:
                if fd is not None:
                    inode.content.save_cut(fd)
        else:
            assert change.entry is not None
            self._apply_name_change(change, change.entry)

    @contextlib.contextmanager
    def writing(self, inode: Inode) -> Iterator[int | None]:
        """The real file's descriptor, to change its bytes; None if it has none."""
        fd = self.fd(inode)
        yield fd
        if fd is not None:
            os.utime(fd, ns=(inode.accessed_ns, inode.modified_ns))
            self.release(inode)

    def release(self, inode: Inode) -> None:
        """Close the real file, unless a program has it open."""
        if inode.fd is not None and not inode.open_count:
            os.close(inode.fd)
            inode.fd = None

    def _apply_name_change(self, change: Change, entry: DirEntry) -> None:
        inode, path = change.inode, self.path(entry)
        if change.kind == "unlink":
            self._drop_entry(inode, entry)
            (os.rmdir if inode.is_directory else os.unlink)(path)
        elif change.kind == "create":
            self._create(inode, path)
            inode.real_entries.append(entry)
            self._set_attributes(inode)
        elif change.kind == "link":
            os.link(self.path(inode.real_entries[0]), path, follow_symlinks=False)
            inode.real_entries.append(entry)
        else:
            assert change.source is not None
            if change.replaced is not None:
                self._drop_entry(change.replaced, entry)
            os.rename(self.path(change.source), path)
            inode.real_entries.remove(change.source)
            inode.real_entries.append(entry)

    def _create(self, inode: Inode, path: str) -> None:
        if inode.is_directory:
            os.mkdir(path, 0o700)
        elif stat.S_ISLNK(inode.mode):
            os.symlink(inode.target, path)
        else:
            os.mknod(path, stat.S_IFMT(inode.mode) | 0o600)

    def _set_attributes(self, inode: Inode) -> None:
        path = self.path(inode.real_entries[0]) if inode.real_entries else self._top
        status = os.lstat(path)
        if (status.st_uid, status.st_gid) != (inode.uid, inode.gid):
            os.lchown(path, inode.uid, inode.gid)
        if not stat.S_ISLNK(inode.mode):
            os.chmod(path, stat.S_IMODE(inode.mode))
            os.utime(path, ns=(inode.accessed_ns, inode.modified_ns))

    def _drop_entry(self, inode: Inode, entry: DirEntry) -> None:
        """Drop an entry that is about to be removed; open the file if programs may still read it."""
        if inode.open_count and len(inode.real_entries) == 1:
            self.fd(inode)
        inode.real_entries.remove(entry)

    def fd(self, inode: Inode) -> int | None:
        """The real file's descriptor; None if it has none."""
        if inode.fd is None and inode.real_entries and stat.S_ISREG(inode.mode):
            inode.fd = _open_real(self.path(inode.real_entries[0]))
        return inode.fd

    def path(self, entry: DirEntry) -> str:
        names = [entry.name]
        while entry.directory is not self._root:
            entry = entry.directory.real_entries[0]
            names.append(entry.name)
        return "/".join([self._top, *reversed(names)])


def _open_real(path: str) -> int:
    """Open a file to read and write, even if its owner may only read it, such as Erlang's cookie."""
    try:
        return os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except PermissionError:
        mode = stat.S_IMODE(os.stat(path).st_mode)
        os.chmod(path, mode | stat.S_IRUSR | stat.S_IWUSR)
        try:
            return os.open(path, os.O_RDWR | os.O_CLOEXEC)
        finally:
            os.chmod(path, mode)
