"""Detects symbolic links that lead out of a results directory.

A results directory may be an archive from an untrusted source, and its pages may be shown to others.  A
link in it must not expose other files of this machine.  Links within it, such as ``latest``, work.
"""

from __future__ import annotations

import fnmatch
import os
from pathlib import Path

from splitbrain.errors import MalformedFile

LEADS_OUT = "is a link that does not lead to a file in the results directory, so it is not read"


def resolve_inside(store: Path, path: Path) -> Path | None:
    """The real path; None if it does not exist or is outside of ``store``, which is a real path."""
    try:
        # Without ``strict``, a loop or an overlong path leaves the remaining links unresolved.
        real_path = Path(os.path.realpath(path, strict=True))
    except (OSError, ValueError, RecursionError):  # also a NUL, or a very long chain of links
        return None
    return real_path if real_path.is_relative_to(store) else None


def leads_out(store: Path, path: Path) -> bool:
    """Whether a path, whose parent is in the store, is a link to something that is not."""
    return os.path.islink(path) and resolve_inside(store, path) is None


def check_run_links(store: Path, directory: Path) -> None:
    """Raise MalformedFile if one of the JSON files or logs of a run leads out of the store."""
    for parent, pattern in (("", "*.json"), ("", "*.jsonl"), ("", "logs"), ("logs", "*.log")):
        try:
            names = os.listdir(directory / parent)
        except (FileNotFoundError, NotADirectoryError):
            continue
        except OSError as error:
            raise MalformedFile(directory / parent, None, str(error.strerror)) from error
        for name in fnmatch.filter(names, pattern):
            if leads_out(store, directory / parent / name):
                raise MalformedFile(directory / parent / name, None, LEADS_OUT)
