"""Classifies each file as the project's code, a test or a library, and recognizes drivers."""

from __future__ import annotations

import linecache
import re
import sysconfig
from collections.abc import Collection
from pathlib import Path
from types import FrameType, FunctionType
from typing import Final, Literal

from splitbrain.sweeps.suite.messages import Site

_DRIVERS: Final = re.compile(
    r"(aio|async)?(redis|valkey|psycopg|pg|(py)?mysql|(py)?mongo)"
    r"|coredis|glide|MySQLdb|asyncmy|mariadb|motor|sqlalchemy|peewee|django\.db"
    r"|(aio_)?pika|aiormq|amqp|kombu"
)
"""Matches the beginning of a module's name."""
SOURCE_DIRECTORIES: Final = (".", "src")
"""Where the source of an installed package may be, relative to the root."""
_ROOT_FILES: Final = (".git", "pyproject.toml", "setup.py", "setup.cfg", "manage.py")
_PACKAGE_DIRECTORIES: Final = frozenset({"site-packages", "dist-packages"})
_TEST_DIRECTORIES: Final = frozenset({"test", "tests"})
_STANDARD_LIBRARY: Final = Path(sysconfig.get_path("stdlib"))

Origin = Literal["project", "test", "library", "python"]


def root_of(directory: Path) -> Path:
    """Return the root of the project that contains a directory."""
    for each in (directory, *directory.parents):
        if any((each / name).exists() for name in _ROOT_FILES):
            return each.resolve()
    return directory.resolve()


class Project:
    """Classifies files by their paths.

    Args:
        directory: the project's root, or a directory inside it.
        test_files: those in which tests were collected.
    """

    def __init__(self, directory: Path, test_files: Collection[Path]) -> None:
        self._root = root_of(directory)
        self._test_files = {path.resolve() for path in test_files}
        self._origins: dict[str, tuple[Origin, str]] = {}

    def origin(self, file: str) -> Origin:
        return self._describe(file)[0]

    def site(self, frame: FrameType) -> Site:
        code, line = frame.f_code, frame.f_lineno or frame.f_code.co_firstlineno
        source = linecache.getline(code.co_filename, line).strip()
        return Site(self._describe(code.co_filename)[1], line, code.co_qualname, source)

    def _describe(self, file: str) -> tuple[Origin, str]:
        if file not in self._origins:
            self._origins[file] = self._classify(file)
        return self._origins[file]

    def _classify(self, file: str) -> tuple[Origin, str]:
        if file.startswith("<doctest "):
            return "test", file
        if file.startswith("<"):
            return "python", file
        path = Path(file).resolve()
        installed = [each for each in path.parents if each.name in _PACKAGE_DIRECTORIES]
        if installed:
            relative = path.relative_to(installed[0])
            if not self._has_source_of(relative.parts[0]):
                return "library", str(relative)
        elif path.is_relative_to(_STANDARD_LIBRARY.resolve()):
            return "python", file
        elif path.is_relative_to(self._root):
            relative = path.relative_to(self._root)
        else:
            return "library", file
        is_test = path in self._test_files or path.name == "conftest.py"
        if is_test or not _TEST_DIRECTORIES.isdisjoint(relative.parts):
            return "test", str(relative)
        return "project", str(relative)

    def _has_source_of(self, name: str) -> bool:
        """Whether an installed package or module is a copy of the project's own."""
        source = name if name.endswith(".py") else f"{name}/__init__.py"
        return any((self._root / parent / source).is_file() for parent in SOURCE_DIRECTORIES)

    def is_decorator(self, frame: FrameType) -> bool:
        """Whether a frame is that of a library's wrapper around a function of the project."""
        code = frame.f_code
        if not code.co_freevars or self.origin(code.co_filename) in ("project", "test"):
            return False
        for name in code.co_freevars:
            value = frame.f_locals.get(name)
            while type(value) is FunctionType:
                if self.origin(value.__code__.co_filename) == "project":
                    return True
                value = getattr(value, "__wrapped__", None)
        return False

    def is_driver(self, module: str, file: str) -> bool:
        return bool(_DRIVERS.match(module)) and self.origin(file) == "library"
