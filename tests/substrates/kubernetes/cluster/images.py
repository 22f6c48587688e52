"""The contents of the cluster's images, and the archive from which containerd imports one."""

import json
import sys
import tempfile
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement

from .layers import (
    Layer,
    Link,
    from_directory,
    from_packages,
    skeleton,
    with_bytecode,
    with_libraries,
    write_layer,
)
from .prerequisites import find_program, patroni_packages
from .tools import ClusterError, run

_SOURCE = Path(__file__).parents[4] / "src/splitbrain"
_SITE_PACKAGES = "/usr/local/lib/python3.11/dist-packages"
_SPLITBRAIN_SCRIPT = b'#!/bin/sh\nexec python3 -m splitbrain "$@"\n'


def reference(name: str) -> str:
    return "docker.io/library/python:3.13-slim" if name == "python" else f"localhost/{name}:1"


def version(name: str) -> str:
    """Return a value that changes when the image must be built again."""
    if name == "splitbrain":
        return str(max(path.stat().st_mtime_ns for path in _SOURCE.rglob("*.py")))
    return "1"


def base() -> Layer:
    """Return sh and sleep. BusyBox is avoided, because its shell has nsenter built in."""
    files = {
        "/usr/bin/sh": Path("/bin/dash"),
        "/usr/bin/sleep": Path("/bin/sleep"),
        "/etc/passwd": b"root:x:0:0::/tmp:/bin/sh\nuser:x:1000:1000::/tmp:/bin/sh\n",
    }
    return with_libraries(skeleton() | from_packages("libc6", "libgcc-s1") | files)


def debian(*packages: str, directory: Path | None = None) -> Layer:
    files = from_directory(directory) if directory else {}
    return with_libraries(with_bytecode(from_packages(*packages)) | files)


def _python() -> Layer:
    layer = debian("python3.11-minimal", "libpython3.11-minimal", "libpython3.11-stdlib")
    for name in ("python", "python3"):
        layer[f"/usr/local/bin/{name}"] = Link("/usr/bin/python3.11")
    return layer


def _redis() -> list[Layer]:
    return [debian("redis-server", "redis-tools") | {"/usr/bin/flock": Path("/usr/bin/flock")}]


def _patroni() -> list[Layer]:
    postgres = debian("postgresql-15", "postgresql-client-15", "tzdata", "coreutils")
    return [_python(), postgres, from_directory(patroni_packages(), _SITE_PACKAGES)]


def _splitbrain() -> list[Layer]:
    if sys.version_info[:2] != (3, 11):
        raise ClusterError("splitbrain's image requires a virtual environment of Python 3.11")
    # Pods cannot save bytecode, so the modules that they use most are compiled here.
    run(sys.executable, "-Im", "compileall", "-q", _SOURCE)
    run(sys.executable, "-Ic", "import grpc, jinja2, kopf, numpy, psycopg, rich.console")
    dependencies: Layer = {"/usr/local/bin/kubectl": find_program("kubectl")}
    for name in _distributions(Requirement("splitbrain[kubernetes,postgres,redis]")):
        for file in metadata.files(name):
            is_needed = not {"..", "tests"} & set(file.parts) and file.suffix != ".pth"
            if is_needed and file.locate().is_file():
                dependencies[f"{_SITE_PACKAGES}/{file}"] = file.locate()
    source = from_directory(_SOURCE, f"{_SITE_PACKAGES}/splitbrain")
    source["/usr/local/bin/splitbrain"] = _SPLITBRAIN_SCRIPT
    tools = debian("coreutils", "tar")
    return [_python(), tools, with_libraries(with_bytecode(dependencies)), source]


def _distributions(requirement: Requirement) -> set[str]:
    """Return the names of a Python package and of all its dependencies."""
    names = {requirement.name}
    for dependency in map(Requirement, metadata.requires(requirement.name) or ()):
        marker = dependency.marker
        if not marker or any(
            marker.evaluate({"extra": it}) for it in ("", *requirement.extras)
        ):
            names |= _distributions(dependency)
    return names


IMAGES = {
    "pause": list,
    "python": lambda: [_python()],
    "etcd": lambda: [debian("etcd-server")],
    "redis": _redis,
    "patroni": _patroni,
    "splitbrain": _splitbrain,
}
"""For each image, a function that returns its layers above the base."""


def write_archive(path: Path, name: str, layers: list[Layer]) -> None:
    """Write an image in the format of ``docker save``."""
    files = {f"{number}.tar": layer for number, layer in enumerate([base(), *layers])}
    with tempfile.TemporaryDirectory(dir=path.parent) as scratch:
        digests = [write_layer(Path(scratch, file), layer) for file, layer in files.items()]
        config = {
            "architecture": run("dpkg", "--print-architecture").strip(),
            "os": "linux",
            "config": {
                "Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin"],
                "Cmd": ["sleep", "infinity"],
            },
            "rootfs": {"type": "layers", "diff_ids": digests},
        }
        manifest = {"Config": "config.json", "RepoTags": [reference(name)], "Layers": [*files]}
        Path(scratch, "config.json").write_text(json.dumps(config))
        Path(scratch, "manifest.json").write_text(json.dumps([manifest]))
        run("tar", "-C", scratch, "-cf", path, "manifest.json", "config.json", *files)
