"""The commit of the running splitbrain, which distinguishes builds that have the same version.

Code that runs from a checkout queries git. A wheel or an sdist contains ``COMMIT_FILE`` instead,
which setup.py writes into the package being built and never into the checkout. setup.py imports
this module, so it must use only the standard library.
"""

from __future__ import annotations

import functools
import os
import re
import sys
from pathlib import Path

import splitbrain

COMMIT_FILE = "commit.txt"

_DIRTY = "-dirty"
_COMMIT = re.compile(rf"[0-9a-f]{{40,64}}({_DIRTY})?")
_GIT_TIMEOUT_S = 10


def full_version() -> str:
    """Return the running version for display, such as ``0.2.0 (commit 1a2b3c4d)``."""
    return format_version(splitbrain.__version__, current_commit())


def format_version(version: str, commit: str | None) -> str:
    """Format a version with its commit, if there is one.

    >>> format_version("0.2.0", "1a2b3c4d" * 5)
    '0.2.0 (commit 1a2b3c4d)'
    >>> format_version("0.2.0", "1a2b3c4d" * 5 + "-dirty")
    '0.2.0 (commit 1a2b3c4d with uncommitted changes)'
    >>> format_version("0.2.0", None)
    '0.2.0'
    """
    if not commit:
        return version
    if commit.endswith(_DIRTY):
        return f"{version} (commit {commit[:8]} with uncommitted changes)"
    return f"{version} (commit {commit[:8]})"


@functools.cache
def current_commit() -> str | None:
    """Return the hash of the running code's commit, or None if it is unknown.

    The hash is followed by ``-dirty`` if the code has uncommitted changes.
    """
    return commit_of(Path(__file__).resolve().parent)


def commit_of(package: Path) -> str | None:
    """Return the commit of the splitbrain package in this directory, or None if it is unknown."""
    if _is_in_checkout(package):
        return _commit_from_git(package.parent.parent)
    try:
        recorded = (package / COMMIT_FILE).read_text(encoding="ascii").strip()
    except (OSError, ValueError):
        return None
    return recorded if _COMMIT.fullmatch(recorded) else None


def _is_in_checkout(package: Path) -> bool:
    """Return whether the package is ``src/splitbrain`` in splitbrain's own repository.

    An application's repository may also contain the package, in a virtual environment or as a copy.
    """
    root = package.parent.parent
    try:
        if package.parent.name != "src" or not (root / ".git").exists():
            return False
        project = (root / "pyproject.toml").read_bytes()
    except OSError:
        return False
    return b'name = "splitbrain"' in project.splitlines()


def _commit_from_git(root: Path) -> str | None:
    import subprocess  # `splitbrain --help` does not need it

    # A git hook exports GIT_DIR and other variables that select the hook's repository.
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("GIT_")
    }
    environment["GIT_CEILING_DIRECTORIES"] = str(root.parent)
    command = ["git", "--no-optional-locks", "status", "--porcelain=v2", "--branch"]
    command += ["--untracked-files=normal", "--", "src", "pyproject.toml", "setup.py"]
    # On Windows, git.exe is a launcher, and killing it after a timeout would not end the wait.
    timeout_s = None if sys.platform == "win32" else _GIT_TIMEOUT_S
    try:
        status = subprocess.run(
            command,
            cwd=root,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=timeout_s,
            check=True,
        )
    except (OSError, subprocess.SubprocessError):
        return None
    lines = status.stdout.decode(errors="replace").splitlines()
    commit = ""
    for line in lines:
        if line.startswith("# branch.oid "):
            commit = line.removeprefix("# branch.oid ")
    if any(not line.startswith("#") for line in lines):
        commit += _DIRTY
    return commit if _COMMIT.fullmatch(commit) else None
