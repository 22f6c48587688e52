"""Archives of splitbrain's own source files, for machines where it is not installed.

Containers receive the files as a wheel. SSH hosts receive a wheel and zip applications. All
archives are built from the installed package, so nodes run exactly the same code as this process,
even in a checkout with local changes. The archives are reproducible, so a digest shows whether a
host or an image is already up to date.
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
"""The earliest timestamp that a zip file can store."""

AGENT = ("substrates/agent/*.py",)
"""The agent that injects link faults. It requires only the standard library."""

SUPERVISOR = (
    "env/removal.py",
    "substrates/ssh/remote/supervisor.py",
    *(
        f"substrates/tools/{name}.py"
        for name in (
            "cgroups",
            "data_archive",
            "forks",
            "keeper",
            "mounts",
            "pieces",
            "process_tree",
            "procfs",
            "spool",
            "stdio_buffers",
            "syscalls",
        )
    ),
)
"""The supervisor that runs on each SSH host. It requires only the standard library."""

POD_PROGRAMS = (
    *AGENT,
    "substrates/kubernetes/remote/*.py",
    "substrates/tools/procfs.py",
    "substrates/tools/syscalls.py",
)
"""The programs of the helper and relay pods. They require only the standard library."""

CLOCK_AGENT = (
    "env/skewed_clock.py",
    "substrates/clocks/*.py",
    "!substrates/clocks/client.py",
    "substrates/tools/__init__.py",
    "substrates/tools/keeper.py",
    "substrates/tools/procfs.py",
    "substrates/tools/syscalls.py",
)
"""The agent that injects clock faults. It requires only the standard library."""

LOSSY_DISK = (
    "substrates/lossy_disk/*.py",
    "substrates/tools/__init__.py",
    "substrates/tools/mounts.py",
)
"""The file system that simulates power loss. It also requires ``NODE`` and the mfusepy package."""

NODE = (
    "__init__.py",
    "cluster/**/*.py",
    "!cluster/edge/*.py",
    "!cluster/frontends/**/*.py",
    "env/**/*.py",
    "!env/http_server.py",
    "!env/memory.py",
    "!env/signals.py",
    "errors.py",
    "masking.py",
    "substrates/__init__.py",
    *AGENT,
    *CLOCK_AGENT,
)
"""The code for a minitikv node and the agents. It includes the client, which seeded bugs import."""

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
"""The code for the Kubernetes operator and the nodes that it manages."""


def package_files(patterns: tuple[str, ...]) -> dict[str, bytes]:
    """Read the matching files, keyed by path within ``site-packages``. ``!PATTERN`` excludes files."""
    paths: set[Path] = set()
    for pattern in patterns:
        matches = set(_PACKAGE.glob(pattern.removeprefix("!")))
        paths = paths - matches if pattern.startswith("!") else paths | matches
    return {
        path.relative_to(_PACKAGE.parent).as_posix(): path.read_bytes()
        for path in sorted(paths)
    }


def zip_application(module: str, patterns: tuple[str, ...]) -> bytes:
    """Build a zip application for ``python3 -I FILE`` that calls the module's ``main``.

    The parent packages get empty ``__init__.py`` files, because their real code may require a newer
    Python.
    """
    files = package_files(patterns)
    packages = {str(parent) for name in files for parent in PurePosixPath(name).parents}
    empty_packages = {f"{package}/__init__.py": b"" for package in packages - {"."}}
    main_code = f"from {module} import main\n\nmain()\n"
    return zip_archive({"__main__.py": main_code.encode(), **empty_packages, **files})


def zip_archive(files: Mapping[str, bytes]) -> bytes:
    """Build a zip file. It is uncompressed so that its bytes do not depend on the zlib version."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in sorted(files.items()):
            entry = zipfile.ZipInfo(name, _EPOCH)
            entry.create_system = 3  # always Unix, regardless of the current platform
            entry.external_attr = 0o644 << 16
            archive.writestr(entry, content)
    return buffer.getvalue()


def tar_archive(files: Mapping[str, bytes], *, owner: tuple[int, int] = (0, 0)) -> bytes:
    """Build a tar file without timestamps. ``owner`` is the (user, group) of all files."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in sorted(files.items()):
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o644
            entry.uid, entry.gid = owner
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def unpack_tar(content: bytes, directory: str) -> None:
    """Extract a tar file into a directory.

    This runs ``tar``, which rejects paths outside the directory. Python's ``tarfile`` can do that
    only from version 3.11.4.

    Raises:
        HostError: the files cannot be extracted.
    """
    argv = ["tar", "-x", "--no-same-owner", "-C", directory]
    result = subprocess.run(argv, input=content, capture_output=True, check=False)
    if result.returncode:
        last_line = result.stderr.decode(errors="replace").strip().splitlines()[-1:]
        raise HostError(f"cannot extract files to {directory}: {' '.join(last_line)}")
