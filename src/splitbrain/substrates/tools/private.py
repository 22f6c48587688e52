"""Private directories within a shared directory such as ``/tmp``, and their safe removal.

Control sockets need short paths, so they cannot be in the run directory. The nodes' data cannot be
there either, because a tool such as git would find the user's repository above it. A private
directory has a name derived from the run's label, and a file that contains the label.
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

PRIVATE_DIRECTORY = "SPLITBRAIN_PRIVATE_DIRECTORY"
"""If this environment variable is set, it names the parent of all private directories."""

_DATA_PARENTS = ("/var/tmp", "/tmp")  # noqa: S108 - only parents of private directories
"""``TMPDIR`` may be inside the user's project, and ``XDG_RUNTIME_DIR`` is a small tmpfs."""

_PARENT_BYTES_MAX = 60
"""The maximum length of the parent directory's path. Socket paths are limited to about 100 bytes."""


def private_path(purpose: str, label: str, *, holds_data: bool = False) -> str:
    """Return the path of the run's directory for ``purpose``, which is stable on one machine."""
    name = hashlib.sha256(f"{purpose}\0{label}".encode()).hexdigest()[:16]
    parent = data_parent() if holds_data else _socket_parent()
    return str(Path(parent) / f"splitbrain-{name}")


def data_parent() -> str:
    """Return the parent of directories that hold nodes' data. It is outside the user's project."""
    if chosen := _chosen_parent():
        return chosen
    for directory in _DATA_PARENTS:
        if os.access(directory, os.W_OK | os.X_OK):
            return directory
    raise HostError(
        f"cannot store the nodes' data, because neither {' nor '.join(_DATA_PARENTS)} is "
        f"writable. Set {PRIVATE_DIRECTORY} to a directory outside your project"
    )


def _chosen_parent() -> str:
    value = os.environ.get(PRIVATE_DIRECTORY, "")
    if value and not (os.path.isabs(value) and len(os.fsencode(value)) <= _PARENT_BYTES_MAX):
        raise HostError(
            f"cannot use {PRIVATE_DIRECTORY}={value} for Unix sockets. Set it to an absolute "
            f"path of at most {_PARENT_BYTES_MAX} bytes"
        )
    return value


def _socket_parent() -> str:
    if chosen := _chosen_parent():
        return chosen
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
            f"cannot create the directory {path}: {error.strerror}. Set {PRIVATE_DIRECTORY} "
            "to a writable directory"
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
