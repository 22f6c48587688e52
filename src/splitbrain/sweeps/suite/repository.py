"""Reads the Git repository of a project, without writing to it."""

from __future__ import annotations

import contextlib
import hashlib
import os
import subprocess
from pathlib import Path
from typing import Final

from splitbrain.errors import RequestError

_GIT: Final = ("git", "--no-optional-locks", "-c", "diff.autoRefreshIndex=false")
_DIFF: Final = ("diff", "--no-ext-diff", "--no-textconv", "--no-renames")


class Repository:
    """Its methods raise RequestError if Git fails, as it does outside a repository."""

    def __init__(self, root: Path) -> None:
        self.root = root

    def merge_base(self, reference: str) -> str:
        return self._git("merge-base", "--end-of-options", reference, "HEAD").decode().strip()

    def old_contents(self, commit: str) -> dict[Path, bytes]:
        """Return each file that differs from a commit, with its contents there if it is Python."""
        contents = dict.fromkeys(self._untracked("--exclude-standard", "*.py"), b"")
        # Unlike the other formats, this one omits the files of which only the time has changed.
        listing = self._git(*_DIFF, "--relative", "--numstat", "-z", commit, "--")
        existing = set(self._git("ls-tree", "-r", "--name-only", "-z", commit).split(b"\0"))
        for entry in filter(None, listing.split(b"\0")):
            name = entry.split(b"\t", 2)[2]
            path = self.root / os.fsdecode(name)
            contents[path] = b""
            if path.suffix == ".py" and name in existing:
                contents[path] = self._git(
                    "cat-file", "blob", f"{commit}:./{os.fsdecode(name)}"
                )
        return contents

    def digest(self) -> str:
        """Identify the contents of the tracked files, and of all Python and ``.env`` files."""
        digest = hashlib.sha256(self._git("rev-parse", "HEAD^{tree}"))
        digest.update(self._git(*_DIFF, "--binary", "--submodule=diff", "HEAD", "--"))
        for path in self._untracked("*.py", "*.env"):
            digest.update(os.fsencode(path.relative_to(self.root)))
            with contextlib.suppress(PermissionError):  # the tests cannot read it either
                digest.update(path.read_bytes())
        return digest.hexdigest()

    def _untracked(self, *arguments: str) -> list[Path]:
        """Omit installed packages, even if Git does not ignore them."""
        packages = ("--exclude=site-packages", "--exclude=node_modules")
        listing = self._git("ls-files", "--others", "-z", *packages, *arguments)
        paths = (self.root / os.fsdecode(name) for name in listing.split(b"\0"))
        return [path for path in paths if path.is_file()]

    def _git(self, *arguments: str) -> bytes:
        try:
            done = subprocess.run(
                [*_GIT, *arguments], cwd=self.root, capture_output=True, check=False
            )
        except OSError as error:
            raise RequestError(f"cannot run git: {error.strerror}") from error
        if done.returncode:
            problem = done.stderr.decode(errors="replace").strip().partition("\n")[0]
            status = f"exit code {done.returncode}"
            raise RequestError(
                f"git {arguments[0]} failed in {self.root} ({problem or status})"
            )
        return done.stdout
