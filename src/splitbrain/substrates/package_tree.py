"""The files of splitbrain that run where it is not installed, and the archives that carry them.

Containers get them as a wheel, hosts as a wheel and as zip applications.  All are packed from the
installed package, so that nodes run exactly the code of this process, whether splitbrain was installed
from a wheel or is a checkout with changes.  The same files always give the same bytes, so the digest
shows whether a host or an image already has them.
"""

from __future__ import annotations

import io
import subprocess
import tarfile
import zipfile
from collections.abc import Mapping
from pathlib import Path, PurePosixPath

import splitbrain
from splitbrain.errors import HostError

_PACKAGE = Path(splitbrain.__file__).parent
_EPOCH = (1980, 1, 1, 0, 0, 0)
"""The earliest time that a zip file can hold."""

AGENT = ("substrates/agent/*.py",)
"""The agent for link faults; it needs only the standard library."""

SUPERVISOR = (
    "substrates/ssh/remote/supervisor.py",
    *(
        f"substrates/tools/{name}.py"
        for name in ("cgroups", "keeper", "mounts", "process_tree", "procfs")
    ),
)
"""The supervisor of a host; it needs only the standard library."""

LOSSY_DISK = (
    "substrates/lossy_disk/*.py",
    "substrates/tools/__init__.py",
    "substrates/tools/mounts.py",
)
"""The file system of nodes that can lose power; it needs ``NODE`` and the package mfusepy."""

NODE = (
    "__init__.py",
    "_compat/__init__.py",
    "_compat/*.txt",
    "cluster/**/*.py",
    "!cluster/edge/*.py",
    "!cluster/frontends/**/*.py",
    "env/**/*.py",
    "!env/http_server.py",
    "!env/signals.py",
    "errors.py",
    "substrates/__init__.py",
    *AGENT,
)
"""What a node of minitikv runs, and the agent beside it.  Seeded bugs import the client."""

OPERATOR = (
    *NODE,
    "contracts/*.py",
    "history/__init__.py",
    "history/text.py",
    "systems/__init__.py",
    "systems/minitikv/__init__.py",
    "systems/minitikv/kubernetes/*.py",
    "systems/minitikv/reconcile/*.py",
)
"""What the operator for Kubernetes runs, and the nodes of its clusters."""


def package_files(patterns: tuple[str, ...]) -> dict[str, bytes]:
    """The files that match, by their paths below ``site-packages``.  ``!PATTERN`` excludes files."""
    paths: set[Path] = set()
    for pattern in patterns:
        matches = set(_PACKAGE.glob(pattern.removeprefix("!")))
        paths = paths - matches if pattern.startswith("!") else paths | matches
    return {
        path.relative_to(_PACKAGE.parent).as_posix(): path.read_bytes()
        for path in sorted(paths)
    }


def zip_application(module: str, patterns: tuple[str, ...]) -> bytes:
    """One file for ``python3 -I FILE``, which calls ``main`` of that module.

    The packages that contain these files are included, but without their own code, which may need a
    newer Python.
    """
    files = package_files(patterns)
    packages = {str(parent) for name in files for parent in PurePosixPath(name).parents}
    empty_packages = {f"{package}/__init__.py": b"" for package in packages - {"."}}
    main_code = f"from {module} import main\n\nmain()\n"
    return zip_archive({"__main__.py": main_code.encode(), **empty_packages, **files})


def zip_archive(files: Mapping[str, bytes]) -> bytes:
    """An uncompressed zip file: compressed, its bytes would depend on the version of zlib."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in sorted(files.items()):
            entry = zipfile.ZipInfo(name, _EPOCH)
            entry.create_system = 3  # Unix, whatever this machine runs
            entry.external_attr = 0o644 << 16
            archive.writestr(entry, content)
    return buffer.getvalue()


def tar_archive(files: Mapping[str, bytes], *, owner: tuple[int, int] = (0, 0)) -> bytes:
    """A tar file without times; ``owner`` is the user and the group of all files."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in sorted(files.items()):
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o644
            entry.uid, entry.gid = owner
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def unpack_tar(content: bytes, directory: str) -> None:
    """Unpack below a directory.

    This uses ``tar``, which refuses paths outside of it; Python does so only since 3.11.4.

    Raises:
        HostError: it cannot be written.
    """
    argv = ["tar", "-x", "--no-same-owner", "-C", directory]
    result = subprocess.run(argv, input=content, capture_output=True, check=False)
    if result.returncode:
        last_line = result.stderr.decode(errors="replace").strip().splitlines()[-1:]
        raise HostError(f"cannot unpack to {directory}: {' '.join(last_line)}")
