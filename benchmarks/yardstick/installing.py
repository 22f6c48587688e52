"""Installs splitbrain and the pinned packages into a cache directory."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path

from manifest import HERE, Case, Variant

REQUIREMENTS = HERE / "requirements.txt"


@dataclass(frozen=True)
class Installation:
    """The directories that one sweep needs.

    Attributes:
        programs: the first entries of the PATH.
        modules: the entries of PYTHONPATH.
        project: the unpacked source distribution of a suite.
    """

    programs: list[Path]
    modules: list[Path]
    project: Path | None


class Cache:
    """Each checkout has its own environment and results. Everything else is shared."""

    def __init__(self, root: Path, checkout: Path) -> None:
        self._root = root
        self._checkout = checkout
        self._label = f"{checkout.name}-{_digest(str(checkout))}"
        self.results = root / "results" / self._label

    def install(self, case: Case, variant: Variant) -> Installation:
        programs = [self._environment / "bin"]
        modules = []
        project = None
        if variant.conda:
            prefix = self._once("conda", variant.conda, partial(_install_conda, variant.conda))
            programs.append(prefix / "bin")
        if variant.pypi:
            create = partial(self._install_releases, ["--no-deps", variant.pypi])
            modules.append(self._once("pypi", variant.pypi, create) / "site-packages")
        if case.packages:
            create = partial(self._install_releases, case.packages.split())
            modules.append(
                self._once("packages", _digest(case.packages), create) / "site-packages"
            )
        if case.sdist:
            prefix = self._once("sdist", case.sdist, partial(self._unpack_sdist, case.sdist))
            (project,) = (prefix / "unpacked").iterdir()
        return Installation(programs, modules, project)

    @cached_property
    def _environment(self) -> Path:
        inputs = [
            REQUIREMENTS,
            self._checkout / "pyproject.toml",
            self._checkout / "constraints.txt",
        ]
        digest = _digest(sys.version + "".join(path.read_text() for path in inputs))
        return self._once("environments", f"{self._label}-{digest}", self._create_environment)

    def _once(self, group: str, name: str, create: Callable[[Path], None]) -> Path:
        """Create a directory, unless an earlier run has completed it."""
        directory = self._root / group / name.replace("==", "-").replace("=", "-")
        stamp = directory / ".complete"
        if not stamp.exists():
            print(f"Installing {directory}", file=sys.stderr, flush=True)
            shutil.rmtree(directory, ignore_errors=True)
            directory.parent.mkdir(parents=True, exist_ok=True)
            create(directory)
            stamp.touch()
        return directory

    def _create_environment(self, directory: Path) -> None:
        _run(sys.executable, "-m", "venv", directory)
        install = [directory / "bin" / "pip", "install", "--quiet"]
        constraints = self._checkout / "constraints.txt"
        _run(*install, "-c", constraints, "-e", f"{self._checkout}[postgres,redis]")
        _run(*install, "-r", REQUIREMENTS)

    def _install_releases(self, arguments: list[str], directory: Path) -> None:
        pip = self._environment / "bin" / "pip"
        target = directory / "site-packages"
        _run(pip, "install", "--quiet", "--target", target, *arguments)

    def _unpack_sdist(self, requirement: str, directory: Path) -> None:
        download = [self._environment / "bin" / "pip", "download", "--quiet", "--no-deps"]
        name = requirement.partition("==")[0]
        _run(*download, "--no-binary", name, "--dest", directory, requirement)
        (archive,) = directory.glob("*.tar.gz")
        with tarfile.open(archive) as tar:
            # Python 3.11.4 has introduced this filter.
            tar.extraction_filter = getattr(tarfile, "data_filter", None)
            tar.extractall(directory / "unpacked")


def _install_conda(package: str, directory: Path) -> None:
    if not shutil.which("micromamba"):
        raise SystemExit(f"Installing {package} requires micromamba. Put it on the PATH.")
    channel = ["--override-channels", "--channel", "conda-forge"]
    _run("micromamba", "create", "--quiet", "--yes", "--prefix", directory, *channel, package)


def _run(*command: str | Path) -> None:
    if subprocess.run(command, stdout=sys.stderr, check=False).returncode != 0:
        raise SystemExit(f"This command failed: {' '.join(map(str, command))}")


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]
