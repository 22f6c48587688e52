"""Finds a test's server programs on this machine."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Final

from splitbrain.contracts.binaries import BinariesOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import Unsupported
from splitbrain.substrates.tools.procfs import find_program, search_path

_VERSION_TIMEOUT_S: Final = 20.0
_Version = tuple[str, tuple[int, ...]]


class Installation:
    """The programs on this machine, given the options ``binaries`` and ``upgrade-binaries``.

    Use it in ``validate`` to reject a version that cannot run the test. The nodes run these
    programs only if ``spec.uses_local_programs`` is true.

    Attributes:
        directory: the directory in ``binaries``, or "".
        upgrade_directory: the absolute directory in ``upgrade-binaries``, or "".
        search_path: the PATH on which nodes find their programs without these options.
    """

    def __init__(self, spec: TestSpec) -> None:
        options = BinariesOptions.of(spec)
        self._is_local = spec.uses_local_programs
        self.directory = os.path.expanduser(options.binaries)
        self.upgrade_directory = ""
        if options.upgrade_binaries:
            self.upgrade_directory = os.path.abspath(
                os.path.expanduser(options.upgrade_binaries)
            )
        self.search_path = search_path()

    def selected(self, name: str) -> str | None:
        """Return the path of a program in ``directory``, or None."""
        return find_in(self.directory, (name,))

    def find(self, name: str) -> str | None:
        """Return the path of the program that the nodes start with, or None."""
        if self.directory and not os.path.isdir(self.directory):
            return None  # the version on the PATH must not be mistaken for the missing one
        return self.selected(name) or find_program(name)

    def upgrade(self, name: str, *successors: str) -> tuple[str, str] | None:
        """Return the server's paths before and after an upgrade, if both are on this machine."""
        if not self._is_local or not self.upgrade_directory:
            return None
        old = self.selected(name) if self.directory else find_program(name)
        new = find_in(self.upgrade_directory, (name, *successors))
        return (old, new) if old and new else None

    @staticmethod
    def version(program: str) -> tuple[str, tuple[int, ...]]:
        """Return the first word and the version number that ``program --version`` prints.

        Raises:
            Unsupported: the program cannot run, or prints no version.
        """
        return _version_query.get()(program)


def _query_version(program: str) -> _Version:
    try:
        result = subprocess.run(
            [program, "--version"],
            capture_output=True,
            text=True,
            errors="replace",
            timeout=_VERSION_TIMEOUT_S,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unsupported(f"cannot run {program} --version: {error}") from None
    number = re.search(r"\d+(\.\d+)+", result.stdout)
    if number is None:
        output = " ".join((result.stdout + result.stderr).split()) or "nothing"
        raise Unsupported(
            f"{program} --version printed {output} instead of a version. Check that the "
            "program works on this machine"
        )
    return result.stdout.split()[0], tuple(map(int, number[0].split(".")))


_version_query = ContextVar[Callable[[str], _Version]]("version query", default=_query_version)


@contextmanager
def remembered_versions() -> Iterator[None]:
    """Query each program's version only once in a ``with`` block, which must not replace any.

    A permanent cache would be wrong, because a wrapper script can hide that its program changed.
    """
    token = _version_query.set(cache(_query_version))
    try:
        yield
    finally:
        _version_query.reset(token)


def find_in(directory: str, names: Sequence[str]) -> str | None:
    paths = (os.path.join(directory, os.path.basename(name)) for name in names)
    return next(filter(shutil.which, paths), None) if directory else None
