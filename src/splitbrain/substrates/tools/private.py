"""Private directories within a shared directory such as ``/tmp``, and their safe removal.

Control sockets need short paths, so they cannot be in the run directory. Their directory has mode
0700, a name derived from the run's label, and a file that contains the label.
:func:`remove_private` removes a directory only if the current user owns it and the label matches.
It also removes an empty directory, because splitbrain may have died before writing the label file.

Example::

    path = private_path("sockets", "run-7")        # chosen first, so that it can be journaled
    make_private(path, "run-7")
    assert remove_private(path, "run-7")
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
import tempfile
from pathlib import Path

from splitbrain.env.removal import remove_directory
from splitbrain.errors import HostError

LABEL_FILE = ".splitbrain-run"
"""The name of the file that holds the label."""

_PARENT_BYTES_MAX = 60
"""The maximum length of the parent directory's path. Socket paths are limited to about 100 bytes."""


def private_path(purpose: str, label: str) -> str:
    """Return the path of the run's directory for ``purpose``, which is stable on one machine."""
    name = hashlib.sha256(f"{purpose}\0{label}".encode()).hexdigest()[:16]
    return str(Path(_parent()) / f"splitbrain-{name}")


def _parent() -> str:
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    for directory in (runtime, tempfile.gettempdir(), "/tmp"):  # noqa: S108 - mode 0700
        if (
            directory
            and len(os.fsencode(directory)) <= _PARENT_BYTES_MAX
            and os.access(directory, os.W_OK | os.X_OK)
        ):
            return directory
    raise HostError(
        "cannot find a writable temporary directory with a path short enough for Unix "
        "sockets. Set TMPDIR to a directory with a short path, such as /tmp"
    )


def make_private(path: str, label: str) -> None:
    """Create the directory with mode 0700, and write the label file.

    Raises:
        HostError: the directory already exists or cannot be created.
    """
    try:
        os.mkdir(path, mode=0o700)
        (Path(path) / LABEL_FILE).write_text(label, encoding="utf-8")
    except OSError as error:
        raise HostError(
            f"cannot create the directory {path}: {error.strerror}. Set TMPDIR to a writable "
            "directory"
        ) from error


def remove_private(path: str, label: str) -> bool:
    """Remove the directory if it belongs to the run, and return whether it is now gone."""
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
        written_label = label  # splitbrain died while writing the label file
    if written_label != label:
        return False
    remove_directory(path, ignore_errors=True)
    if not os.path.lexists(path):
        return True
    with contextlib.suppress(OSError):  # so that ``heal`` can try again after an unmount
        (Path(path) / LABEL_FILE).write_text(label, encoding="utf-8")
    return False
