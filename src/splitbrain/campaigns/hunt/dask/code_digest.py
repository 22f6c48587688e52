"""Digests of the code that a hunt runs, used to compare this machine with Dask workers.

Two machines with different code produce different runs from the same spec, even if their version
strings match. The digests cover splitbrain's Python files, the plugin files, and any modules that
plugins import from outside installed packages. A simulated program is not imported by its plugin,
so its hunts also compare the Python files and packages in the plugin's directory.
"""

from __future__ import annotations

import contextlib
import hashlib
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

import splitbrain
from splitbrain.errors import HostError, PluginError, is_user_file
from splitbrain.runner.plugins import load_module
from splitbrain.runner.pool import WorkerExit, WorkerPool

_PACKAGE: Final = Path(splitbrain.__file__).parent


class Code(msgspec.Struct, frozen=True, kw_only=True):
    """A fingerprint of the code on one machine.

    Attributes:
        python: the minor version, such as 3.12.
        package: the digest of splitbrain.
        plugins: the digest of each plugin file, by path. It is empty if the file is missing.
        modules: the digest of each module that the plugins import, by name.
        programs: the digest of each file that may be part of a simulated program, by path.
    """

    python: str
    package: str
    plugins: Mapping[str, str]
    modules: Mapping[str, str]
    programs: Mapping[str, str] = {}

    def difference(self, other: Code, worker: str) -> str:
        """Describe how a worker's code differs from this code, or return "" if it matches."""
        if other.python != self.python:
            return (
                f"worker {worker} has Python {other.python}, but this machine has {self.python}"
            )
        if other.package != self.package:
            return (
                f"splitbrain's code differs on worker {worker}. Install the same code as on "
                "this machine, and restart the worker"
            )
        for label, own_digests, digests in (
            ("the plugin file", self.plugins, other.plugins),
            ("the imported module", self.modules, other.modules),
        ):
            for name, own_digest in own_digests.items():
                if digests.get(name) != own_digest:
                    problem = "differs" if digests.get(name) else "is missing"
                    return f"{label} {name} {problem} on worker {worker}"
        for path, own_digest in self.programs.items():
            # A missing file is either unrelated to the program, or makes every run fail.
            if other.programs.get(path) not in ("", None, own_digest):
                return f"the file {path} differs on worker {worker}"
        return ""


def local_code(load: Sequence[str], *, simulates_program: bool = False) -> Code:
    """Return the fingerprint of this machine's code, which every worker must match."""
    files = imported_files(load)
    modules = {name: file for name, file in files.items() if is_user_file(file)}
    return read_code(load, modules, _files_beside(load) if simulates_program else ())


def _files_beside(load: Sequence[str]) -> Iterator[str]:
    """Yield the Python files in the plugins' directories, and in the packages there."""
    for directory in dict.fromkeys(Path(path).parent for path in load):
        yield from map(str, directory.glob("*.py"))
        for marker in directory.glob("*/__init__.py"):
            yield from map(str, marker.parent.rglob("*.py"))


def read_code(
    load: Sequence[str], module_files: Mapping[str, str], program_files: Iterable[str] = ()
) -> Code:
    """Compute the fingerprint of the code that is currently on disk."""
    return Code(
        python=f"{sys.version_info.major}.{sys.version_info.minor}",
        package=package_digest(),
        plugins={path: _file_digest(path) for path in load},
        modules={name: _file_digest(file) for name, file in module_files.items()},
        programs={path: _file_digest(path) for path in program_files},
    )


def package_digest() -> str:
    """Hash splitbrain's Python files, except generated files, which vary by build tool."""
    digests = (
        f"{path.relative_to(_PACKAGE)} {_file_digest(path)}\n"
        for path in _PACKAGE.rglob("*.py")
        if not path.stem.endswith(("_pb2", "_pb2_grpc"))
    )
    return hashlib.sha256("".join(sorted(digests)).encode()).hexdigest()


def _file_digest(path: str | Path) -> str:
    try:
        return hashlib.sha256(Path(path).read_bytes()).hexdigest()
    except OSError:
        return ""


def imported_files(load: Sequence[str]) -> dict[str, str]:
    """Load the plugins in a new process, and return the file of each module they import."""
    if not load:
        return {}
    with WorkerPool[None](1) as pool:
        pool.submit(None, _load_plugins, load)
        ((_, files),) = pool.results()
    if isinstance(files, WorkerExit):
        raise HostError(
            f"cannot load {', '.join(load)}: splitbrain's worker process exited unexpectedly "
            f"({files.reason})"
        )
    return dict(files)


def _load_plugins(load: Sequence[str]) -> dict[str, str]:
    ignored = set(sys.modules)
    for path in load:
        with contextlib.suppress(PluginError):  # the comparison reports missing files
            ignored.add(load_module(Path(path)).__name__)
    return {
        name: file
        for name, module in list(sys.modules.items())
        if name not in ignored and isinstance(file := getattr(module, "__file__", None), str)
    }
