"""Reads the files that a running container may have changed, through Docker's API."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterator, Sequence
from typing import Any, Final

import docker.errors

from splitbrain.errors import CannotError

_DELETED: Final = 2
_CHANGED_FILES_MAX: Final = 200
"""Each file outside the mounts takes one request."""


def read_contents(
    api: Any, container: str, mounts: Sequence[str], bytes_max: int
) -> dict[str, bytes]:
    """Return the regular files in these mounts, and those that differ from the image. This blocks.

    Raises:
        CannotError: there are too many.
    """
    contents = {}
    total = 0
    for path in (*mounts, *_changed_files(api, container, mounts)):
        archive = io.BytesIO()
        try:
            chunks, _ = api.get_archive(container, path)
        except docker.errors.NotFound:  # it has just been deleted
            continue
        for chunk in chunks:
            total += archive.write(chunk)
            if total > bytes_max:
                raise CannotError(f"its files exceed {bytes_max >> 20} MB")
        archive.seek(0)
        parent, _, _ = path.rstrip("/").rpartition("/")
        with tarfile.open(fileobj=archive) as members:
            for member in members:
                if member.isfile() and (file := members.extractfile(member)):
                    contents[f"{parent}/{member.name}"] = file.read()
    return contents


def _changed_files(api: Any, container: str, mounts: Sequence[str]) -> Iterator[str]:
    changes = api.diff(container) or ()
    parents = {change["Path"].rpartition("/")[0] for change in changes}
    paths = [
        change["Path"]
        for change in changes
        if change["Kind"] != _DELETED and change["Path"] not in {*parents, *mounts}
        if not change["Path"].startswith("/dev/") and "/__pycache__" not in change["Path"]
    ]
    if len(paths) > _CHANGED_FILES_MAX:
        raise CannotError(f"it has changed over {_CHANGED_FILES_MAX} files outside its volumes")
    yield from paths
