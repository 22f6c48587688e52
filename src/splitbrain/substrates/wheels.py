"""Wheels of the node code, for containers and hosts where splitbrain is not installed.

To keep it small, a wheel contains only the files that ``package_tree`` lists for it, and requires
only their dependencies. Images and archives are identified by the digest of the wheel's contents,
so they become *stale* only when that code changes.

The splitbrain wheel is built directly from the installed files, without a build tool or network
access.

Dependency wheels for the target's Python are downloaded by pip on this machine, so its proxy,
certificate and index settings apply. They are kept in the user's cache, and later images need no
network access. If the target has the same minor Python version as this process, the dependencies
are pinned to the locally installed versions. Otherwise the newest compatible versions are used.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import importlib.metadata
import os
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

import splitbrain
from splitbrain.env.removal import remove_directory
from splitbrain.errors import HostError
from splitbrain.substrates.package_tree import NODE, package_files, zip_archive

_NODE_PACKAGES = frozenset({"grpcio", "msgspec", "protobuf", "sortedcontainers"})


class Variant(msgspec.Struct, frozen=True):
    """A subset of splitbrain's code to package.

    Attributes:
        name: the variant's name, which becomes part of the image name.
        files: patterns for ``package_files``.
        extra: a splitbrain extra whose dependencies are required in addition to the node's.
    """

    name: str
    files: tuple[str, ...]
    extra: str = ""


NODES = Variant("node", NODE)


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """The code that nodes run.

    Attributes:
        requires: the node's dependencies, with the version constraints from splitbrain's metadata.
        files: file contents, keyed by path within site-packages.
    """

    version: str
    requires: tuple[str, ...]
    files: Mapping[str, bytes]

    @property
    def digest(self) -> str:
        """The hexadecimal SHA-256 of the version, requirements and files."""
        parts = [self.version.encode()]
        parts += [line.encode() for line in self.requires]
        for name, content in sorted(self.files.items()):
            parts += [name.encode(), content]
        digest = hashlib.sha256()
        for part in parts:
            digest.update(b"%d:" % len(part))
            digest.update(part)
        return digest.hexdigest()


def read_source(variant: Variant = NODES) -> Source:
    """Read the current node code. This takes about 10 ms.

    Raises:
        HostError: splitbrain is not installed.
    """
    distribution = _distribution()
    requires = [
        line for line in _requirements_of(distribution) if _package_name(line) in _NODE_PACKAGES
    ]
    of_extra = re.compile(rf"(.+?)\s*;\s*extra\s*==\s*[\"']{variant.extra}[\"']")
    requires += [
        match[1] for match in map(of_extra.fullmatch, distribution.requires or ()) if match
    ]
    return Source(
        version=splitbrain.__version__,
        requires=tuple(requires),
        files=package_files(variant.files),
    )


def _distribution() -> importlib.metadata.Distribution:
    try:
        return importlib.metadata.distribution("splitbrain")
    except importlib.metadata.PackageNotFoundError:
        raise HostError(
            "cannot determine splitbrain's dependencies because splitbrain is not installed "
            "as a package. Install it with pip"
        ) from None


def wheel(source: Source) -> tuple[str, bytes]:
    """Build the wheel and return its file name and contents. The result is reproducible."""
    dist_info = f"splitbrain-{source.version}.dist-info"
    metadata = [
        "Metadata-Version: 2.1",
        "Name: splitbrain",
        f"Version: {source.version}",
        *(f"Requires-Dist: {line}" for line in source.requires),
    ]
    tag = (
        "Wheel-Version: 1.0\nGenerator: splitbrain\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    )
    files = dict(source.files) | {
        f"{dist_info}/METADATA": ("\n".join(metadata) + "\n").encode(),
        f"{dist_info}/WHEEL": tag.encode(),
    }
    record = []
    for name, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        record.append(f"{name},sha256={digest},{len(content)}")
    record.append(f"{dist_info}/RECORD,,")
    files[f"{dist_info}/RECORD"] = ("\n".join(record) + "\n").encode()
    return f"splitbrain-{source.version}-py3-none-any.whl", zip_archive(files)


def pins(requires: tuple[str, ...]) -> tuple[str, ...]:
    """Return ``name==version`` for each installed direct or indirect dependency."""
    versions: dict[str, str] = {}
    pending = list(requires)
    while pending:
        name = _package_name(pending.pop())
        if name in versions:
            continue
        try:
            package = importlib.metadata.distribution(name)
        except importlib.metadata.PackageNotFoundError:
            continue  # only needed on another platform
        versions[name] = package.version
        pending += _requirements_of(package)
    return tuple(f"{name}=={version}" for name, version in sorted(versions.items()))


def _requirements_of(package: importlib.metadata.Distribution) -> tuple[str, ...]:
    return tuple(
        line for line in package.requires or () if not re.search(r"\bextra\s*==", line)
    )


def _package_name(requirement: str) -> str:
    match = re.match(r"[A-Za-z0-9._-]+", requirement)
    return re.sub(r"[-_.]+", "-", match[0]).lower() if match else ""


_GLIBC_MINOR_MIN = 17
_PIP_TIMEOUT_S = 600


class Python(msgspec.Struct, frozen=True):
    """The Python interpreter of a container image or a host.

    Attributes:
        minor: the minor version, such as 11 for Python 3.11.
        machine: the architecture, such as ``x86_64``.
        glibc: the minor glibc version, such as 36 for glibc 2.36, or 0 for another C library.
    """

    minor: int
    machine: str
    glibc: int

    @property
    def description(self) -> str:
        """The version and architecture, for progress messages."""
        return f"Python 3.{self.minor}, {self.machine}"


CACHE_DIRECTORY = "SPLITBRAIN_CACHE_DIRECTORY"
"""The variable that has the cache in a sandbox, whose home directory may be another."""


def cache_directory() -> Path:
    """Return ``$XDG_CACHE_HOME/splitbrain``. The variable defaults to ``~/.cache``."""
    if directory := os.environ.get(CACHE_DIRECTORY):
        return Path(directory)
    home = os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache")
    return Path(home) / "splitbrain"


@contextlib.contextmanager
def locked_cache(cache: Path, lock_name: str = "image") -> Iterator[Path]:
    """Create the cache if needed, and hold the named lock against the user's other processes.

    The default lock protects writes to the cache.

    Raises:
        HostError: the cache is not writable.
    """
    try:
        cache.mkdir(parents=True, exist_ok=True)
        lock = (cache / f"{lock_name}.lock").open("w")
    except OSError as error:
        raise HostError(
            f"cannot write to the cache directory {cache}: {error.strerror}. Set "
            "XDG_CACHE_HOME to use another directory"
        ) from error
    import fcntl  # the catalog imports this module on Windows, which has no fcntl

    with lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield cache


def pip_arguments(python: Python) -> list[str]:
    """Return the pip arguments that select wheels for ``python``, with glibc 2.17 or newer.

    >>> pip_arguments(Python(11, "x86_64", 17))[-4:]
    ['--platform', 'manylinux_2_17_x86_64', '--platform', 'manylinux2014_x86_64']
    """
    arguments = ["--only-binary=:all:", "--implementation", "cp"]
    arguments += ["--python-version", f"3.{python.minor}"]
    for minor in range(python.glibc, _GLIBC_MINOR_MIN - 1, -1):
        arguments += ["--platform", f"manylinux_2_{minor}_{python.machine}"]
    return [*arguments, "--platform", f"manylinux2014_{python.machine}"]


def download_wheels(python: Python, requires: tuple[str, ...], cache: Path) -> Path:
    """Download the wheels to ``cache`` if they are missing, and return their directory.

    Raises:
        HostError: pip is not installed, or the download failed.
    """
    pinned = pins(requires) if python.minor == sys.version_info.minor else ()
    digest = hashlib.sha256(repr((python, requires, pinned)).encode()).hexdigest()[:16]
    prefix = f"cp3{python.minor}-{python.machine}-"
    directory = cache / f"{prefix}{digest}"
    if directory.is_dir():
        return directory
    partial = cache / f"{prefix}partial"
    remove_directory(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    try:
        _download(python, requires, pinned, partial)
        for stale in cache.glob(f"{prefix}*"):
            if stale != partial:
                remove_directory(stale, ignore_errors=True)
        partial.rename(directory)
    finally:
        remove_directory(partial, ignore_errors=True)
    return directory


def _download(
    python: Python, requires: tuple[str, ...], pinned: tuple[str, ...], directory: Path
) -> None:
    constraints = directory / "constraints.txt"
    constraints.write_text("\n".join(pinned))
    argv = [sys.executable, "-m", "pip", "download", "-q", "--disable-pip-version-check"]
    argv += [
        "--dest",
        str(directory),
        "--constraint",
        str(constraints),
        *pip_arguments(python),
        *requires,
    ]
    try:
        result = subprocess.run(
            argv, capture_output=True, text=True, timeout=_PIP_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise HostError(
            f"pip timed out after {_PIP_TIMEOUT_S} s while downloading the nodes' "
            "dependencies. Check your network connection and pip configuration"
        ) from None
    constraints.unlink()
    if result.returncode:
        raise HostError(
            f"pip could not download the nodes' dependencies for {python.description}: "
            f"{_pip_error(result.stderr)}"
        )


def _pip_error(output: str) -> str:
    if "No module named pip" in output:
        return f"pip is not installed. Install it with: {sys.executable} -m ensurepip"
    lines = [" ".join(line.split()) for line in output.splitlines() if line.strip()]
    errors = [line.removeprefix("ERROR: ") for line in lines if line.startswith("ERROR: ")]
    return (errors or lines or ["pip printed no error message"])[0]
