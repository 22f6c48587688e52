"""Wheels of the code that nodes run where splitbrain is not installed: in containers and on hosts.

A wheel has only the files that ``package_tree`` lists for it, and requires only the dependencies of
those files, so it is small.  Images and archives are identified by the digest of its content, so they
become *stale* only when that code changes.

The wheel of splitbrain is packed from its own files (``package_tree``), without a build tool and
without a network.

Pip downloads the wheels of the dependencies on this machine, where it is configured (proxies,
certificates, an index of your own), for the Python of the target.  They are kept in the user's
cache, so that the next image needs no network.  If the target has the same minor version of Python
as this process, they have the versions that are installed here; otherwise the newest ones that fit.
"""

from __future__ import annotations

import base64
import contextlib
import fcntl
import hashlib
import importlib.metadata
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

import splitbrain
from splitbrain.errors import HostError
from splitbrain.substrates.package_tree import NODE, package_files, zip_archive

_NODE_PACKAGES = frozenset({"grpcio", "msgspec", "protobuf", "sortedcontainers"})


class Variant(msgspec.Struct, frozen=True):
    """A selection of splitbrain's code.

    Attributes:
        name: part of the name of its image.
        files: patterns for ``package_files``.
        extra: the extra of splitbrain whose dependencies it needs, in addition to those of nodes.
    """

    name: str
    files: tuple[str, ...]
    extra: str = ""


NODES = Variant("node", NODE)


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """The code that nodes run.

    Attributes:
        requires: the dependencies of nodes, with the version limits of splitbrain's metadata.
        files: content by path below site-packages.
    """

    version: str
    requires: tuple[str, ...]
    files: Mapping[str, bytes]

    @property
    def digest(self) -> str:
        """SHA-256 in hex of all of it."""
        parts = [self.version.encode()]
        parts += [line.encode() for line in self.requires]
        for name, content in sorted(self.files.items()):
            parts += [name.encode(), content]
        whole = hashlib.sha256()
        for part in parts:
            whole.update(b"%d:" % len(part))
            whole.update(part)
        return whole.hexdigest()


def read_source(variant: Variant = NODES) -> Source:
    """Read the code that nodes would run now; takes about 10 ms.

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
            "splitbrain is not installed, so its dependencies are unknown: run pip install for it"
        ) from None


def wheel(source: Source) -> tuple[str, bytes]:
    """The wheel's file name and content; the same bytes for the same source."""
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
    """``name==version`` of all installed packages that these requirements need, directly or not."""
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
    """The Python of a container image or a host.

    Attributes:
        minor: 11 for Python 3.11.
        machine: such as ``x86_64``.
        glibc: 36 for glibc 2.36; 0 for another C library.
    """

    minor: int
    machine: str
    glibc: int

    @property
    def description(self) -> str:
        """As text, for progress messages."""
        return f"Python 3.{self.minor}, {self.machine}"


def cache_directory() -> Path:
    """``$XDG_CACHE_HOME/splitbrain``, by default below ``~/.cache``."""
    home = os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache")
    return Path(home) / "splitbrain"


@contextlib.contextmanager
def locked_cache(cache: Path, lock_name: str = "image") -> Iterator[Path]:
    """Create the cache if necessary, and hold this lock in it against this user's other processes.

    The default lock is for writing to the cache.

    Raises:
        HostError: it cannot be written.
    """
    try:
        cache.mkdir(parents=True, exist_ok=True)
        lock = (cache / f"{lock_name}.lock").open("w")
    except OSError as error:
        raise HostError(
            f"cannot write {cache}: {error.strerror} (XDG_CACHE_HOME sets another place)"
        ) from error
    with lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield cache


def pip_arguments(python: Python) -> list[str]:
    """Pip's arguments to download wheels for that Python, with glibc 2.17 or newer.

    >>> pip_arguments(Python(11, "x86_64", 17))[-4:]
    ['--platform', 'manylinux_2_17_x86_64', '--platform', 'manylinux2014_x86_64']
    """
    arguments = ["--only-binary=:all:", "--implementation", "cp"]
    arguments += ["--python-version", f"3.{python.minor}"]
    for minor in range(python.glibc, _GLIBC_MINOR_MIN - 1, -1):
        arguments += ["--platform", f"manylinux_2_{minor}_{python.machine}"]
    return [*arguments, "--platform", f"manylinux2014_{python.machine}"]


def download_wheels(python: Python, requires: tuple[str, ...], cache: Path) -> Path:
    """Download the wheels to ``cache``, unless they are there; returns their directory.

    Raises:
        HostError: pip is missing, or could not download them.
    """
    pinned = pins(requires) if python.minor == sys.version_info.minor else ()
    digest = hashlib.sha256(repr((python, requires, pinned)).encode()).hexdigest()[:16]
    prefix = f"cp3{python.minor}-{python.machine}-"
    directory = cache / f"{prefix}{digest}"
    if directory.is_dir():
        return directory
    partial = cache / f"{prefix}partial"
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    try:
        _download(python, requires, pinned, partial)
        for stale in cache.glob(f"{prefix}*"):
            if stale != partial:
                shutil.rmtree(stale, ignore_errors=True)
        partial.rename(directory)
    finally:
        shutil.rmtree(partial, ignore_errors=True)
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
            f"pip did not download the wheels that nodes need in {_PIP_TIMEOUT_S} s"
        ) from None
    constraints.unlink()
    if result.returncode:
        raise HostError(
            f"pip could not download the wheels that nodes need for {python.description}: "
            f"{_pip_error(result.stderr)}"
        )


def _pip_error(output: str) -> str:
    if "No module named pip" in output:
        return f"pip is missing: {sys.executable} -m ensurepip installs it"
    lines = [" ".join(line.split()) for line in output.splitlines() if line.strip()]
    errors = [line.removeprefix("ERROR: ") for line in lines if line.startswith("ERROR: ")]
    return (errors or lines or ["it gave no reason"])[0]
