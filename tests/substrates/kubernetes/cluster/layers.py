"""Collects files of this machine into the layers of an image."""

import hashlib
import io
import os
import re
import tarfile
from dataclasses import dataclass
from pathlib import Path

from .tools import run

_UNNEEDED = re.compile(r"/share/(doc|info|man|locale)/|/bitcode/|/gconv/|llvmjit")


@dataclass(frozen=True)
class Link:
    target: str


@dataclass(frozen=True)
class Directory:
    mode: int = 0o755


Layer = dict[str, Path | bytes | Link | Directory]
"""Maps each absolute path in the image to its source on this machine, or to its content."""


def skeleton() -> Layer:
    layer: Layer = {"/tmp": Directory(0o1777), "/run": Directory(), "/var/run": Link("../run")}
    for name in ("bin", "sbin", "lib", "lib64"):
        layer |= {f"/usr/{name}": Directory(), f"/{name}": Link(f"usr/{name}")}
    return layer


def from_packages(*packages: str) -> Layer:
    """Return the files of installed Debian packages, without those of their dependencies."""
    lines = run("dpkg", "--listfiles", *packages).splitlines() if packages else []
    paths = [
        Path(line) for line in lines if line.startswith("/") and not _UNNEEDED.search(line)
    ]
    return {_canonical(path): path for path in paths if path.is_file()}


def from_directory(source: Path, target: str = "/") -> Layer:
    paths = (path for path in source.rglob("*") if path.is_symlink() or path.is_file())
    return {str(target / path.relative_to(source)): path for path in paths}


def with_bytecode(layer: Layer) -> Layer:
    """Add the existing .pyc files of the layer's Python modules."""
    compiled = {}
    for name, source in layer.items():
        if isinstance(source, Path) and source.suffix == ".py":
            cache = f"__pycache__/{source.stem}.cpython-311.pyc"
            if (source.parent / cache).exists():
                compiled[str(Path(name).parent / cache)] = source.parent / cache
    return layer | compiled


def with_libraries(layer: Layer) -> Layer:
    """Add the system's shared libraries that the layer's programs load."""
    programs = [
        source
        for name, source in layer.items()
        if isinstance(source, Path) and re.search(r"/s?bin/|\.so\b", name)
    ]
    listing = run("ldd", *programs, check=False)
    libraries = map(Path, set(re.findall(r"\s((?:/usr)?/lib\S+) \(0x", listing)))
    return layer | {_canonical(path): path.resolve() for path in libraries}


def write_layer(path: Path, layer: Layer) -> str:
    """Write a tar file, and return its digest. The same files always have the same digest."""
    parents = {str(parent): Directory() for name in layer for parent in Path(name).parents[:-1]}
    with tarfile.open(path, "w", format=tarfile.GNU_FORMAT, copybufsize=1 << 20) as archive:
        for name, source in sorted((parents | layer).items()):
            _add(archive, tarfile.TarInfo(name.lstrip("/")), source)
    with path.open("rb") as file:
        return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"


def _add(archive: tarfile.TarFile, entry: tarfile.TarInfo, source: object) -> None:
    match source:
        case Path():
            archive.add(source, entry.name)
        case bytes():
            entry.size, entry.mode = len(source), 0o755
            archive.addfile(entry, io.BytesIO(source))
        case Link(target):
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            archive.addfile(entry)
        case Directory(mode):
            entry.type, entry.mode = tarfile.DIRTYPE, mode
            archive.addfile(entry)


def _canonical(path: Path) -> str:
    """Resolve links such as /lib in the directory, but keep the file's own name."""
    return os.path.join(path.parent.resolve(), path.name)
