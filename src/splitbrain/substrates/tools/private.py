"""Private directories in a shared directory such as ``/tmp``, which can be removed safely.

Control sockets need short paths, so they cannot be in the run directory.  Their directory has mode
0700, a name derived from the run's label, and a file with the label.  :func:`remove_private`
removes a directory only if this user owns it and that file has the right label.  It may also be
empty, because the tool may have died before it wrote the file.

Example::

    path = private_path("sockets", "run-7")        # decided first, so that it can be journaled
    make_private(path, "run-7")
    assert remove_private(path, "run-7")
"""

from __future__ import annotations

import hashlib
import os
import shutil
import stat
import tempfile
from pathlib import Path

from splitbrain.errors import HostError

LABEL_FILE = ".splitbrain-run"
"""Name of the file that holds the label."""

_PARENT_BYTES_MAX = 60
"""The longest path of the parent directory; paths of sockets are limited to about 100 bytes."""


def private_path(purpose: str, label: str) -> str:
    """The path of the run's directory for ``purpose``; it depends only on both and on this machine."""
    name = hashlib.sha256(f"{purpose}\0{label}".encode()).hexdigest()[:16]
    return str(Path(_parent()) / f"splitbrain-{name}")


def _parent() -> str:
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    for directory in (runtime, tempfile.gettempdir(), "/tmp"):  # noqa: S108 - made 0700, exclusively
        if (
            directory
            and len(os.fsencode(directory)) <= _PARENT_BYTES_MAX
            and os.access(directory, os.W_OK | os.X_OK)
        ):
            return directory
    raise HostError("no writable directory with a short path: set TMPDIR to one, such as /tmp")


def make_private(path: str, label: str) -> None:
    """Create the directory with mode 0700, and write the label into it.

    Raises:
        HostError: it exists, or cannot be created.
    """
    try:
        os.mkdir(path, mode=0o700)
        (Path(path) / LABEL_FILE).write_text(label, encoding="utf-8")
    except OSError as error:
        raise HostError(
            f"cannot create the directory {path}: {error.strerror}; set TMPDIR to a writable place"
        ) from error


def remove_private(path: str, label: str) -> bool:
    """Remove the directory if it belongs to that run; True if it does not exist any more."""
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return True
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid():
        return False
    try:
        written_label = (Path(path) / LABEL_FILE).read_text(encoding="utf-8")
    except OSError:
        written_label = "" if os.listdir(path) else label
    if written_label == "" and os.listdir(path) == [LABEL_FILE]:
        written_label = label  # its tool died before it wrote the label
    if written_label != label:
        return False
    shutil.rmtree(path, ignore_errors=True)
    return not os.path.lexists(path)
