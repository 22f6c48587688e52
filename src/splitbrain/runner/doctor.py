"""Finds out which systems, substrates and faults this machine supports, for ``splitbrain doctor``."""

from __future__ import annotations

import contextlib
import importlib.metadata
import os
import platform
import shutil
from collections.abc import Mapping, Sequence

import splitbrain
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Substrate
from splitbrain.errors import NotInstalled, RequestError, SplitbrainError
from splitbrain.runner.catalog import Catalog, make_system
from splitbrain.runner.resolve import abilities

Row = tuple[str, str, str]
_LOSES_POWER = "any program can lose power, and have a slow, failing or full disk"


def diagnose(catalog: Catalog) -> Sequence[Row]:
    python = f"{platform.python_version()} on {platform.system()} {platform.release()}"
    rows: list[Row] = [
        ("splitbrain", "yes", splitbrain.__version__),
        ("python", "yes", python),
        ("cores", "yes", str(os.cpu_count())),
    ]
    for package in ("msgspec", "numpy", "networkx", "grpcio", "protobuf"):
        try:
            rows.append((package, "yes", importlib.metadata.version(package)))
        except importlib.metadata.PackageNotFoundError:
            rows.append((package, "no", "pip install splitbrain installs it"))
    browser = shutil.which("chromium")
    words = browser or "only the tests of the report need it: apt-get install chromium"
    rows.append(("chromium", "yes" if browser else "no", words))
    rows.extend(_system_row(name, catalog) for name in catalog.systems)
    for name in catalog.substrates:
        rows.extend(_substrate_rows(name, catalog))
    return rows


def _system_row(name: str, catalog: Catalog) -> Row:
    """Whether the system can be tested on this machine, perhaps with further options."""
    row_name = f"--system {name}"
    spec = TestSpec(workload="register", system=name, substrate="local", nodes=("n1",))
    try:
        make_system(spec, catalog).validate(spec)
    except NotInstalled as error:
        return (row_name, "no", str(error))
    except SplitbrainError as error:
        return (row_name, "yes", str(error))
    return (row_name, "yes", "")


def _substrate_rows(name: str, catalog: Catalog) -> list[Row]:
    try:
        substrate: Substrate = catalog.substrates[name]()
    except SplitbrainError as error:
        return [(f"--on {name}", "no", str(error))]
    missing: Mapping[Fault, str] = substrate.missing
    reasons = {missing.get(fault, "") for fault in Fault}
    if not substrate.supports and len(reasons) == 1:
        (reason,) = reasons  # reported once
        return [(f"--on {name}", "no", reason)]
    rows = [(f"--on {name}", "yes", "")]
    if name == "docker":
        rows += _docker_rows()
    elif name == "local":
        rows += _local_rows()
    try:
        impossible = substrate.impossible(
            TestSpec(workload="register", substrate=substrate.name)
        )
    except RequestError:
        impossible = {}  # what hosts support is known once a test names them
    available, why_not = abilities(catalog, substrate, impossible)
    for fault in Fault:
        answer = "yes" if fault in available else "no"
        rows.append((f"{name}: {fault}", answer, why_not.get(fault, "")))
    return rows


def _docker_rows() -> list[Row]:
    """The engine, and the image of nodes in it."""
    from splitbrain.substrates.docker.image import connect, engine_errors, find, image_tag
    from splitbrain.substrates.docker.substrate import DockerSubstrate

    no_power = DockerSubstrate().why_no_mounts(TestSpec(workload="register"))
    rows: list[Row] = [("docker: FUSE", "no" if no_power else "yes", no_power or _LOSES_POWER)]
    try:
        with contextlib.closing(connect()) as client, engine_errors("asking for its version"):
            rows.append(("docker: engine", "yes", str(client.version()["Version"])))
            image = find(client)
    except SplitbrainError as error:
        return [*rows, ("docker: engine", "no", str(error))]
    if image is not None and image.current:
        words = f"{image.tag}, {image.size_bytes / 1e6:.0f} MB, on {image.base}"
        return [*rows, ("docker: image", "yes", words)]
    state = f"{image_tag()} is {'stale' if image is not None else 'not there'}"
    remedy = "the next run builds it, as does: splitbrain image build"
    return [*rows, ("docker: image", "no", f"{state}; {remedy}")]


def _local_rows() -> list[Row]:
    """How the processes of a node are paused and killed, and whether any program can lose power."""
    from splitbrain.substrates.lossy_disk.client import why_impossible

    problem = why_impossible()
    return [_cgroup_row(), ("local: FUSE", "no" if problem else "yes", problem or _LOSES_POWER)]


def _cgroup_row() -> Row:
    from splitbrain.substrates.tools.cgroups import writable_cgroups

    for parent in writable_cgroups():
        return (
            "local: cgroups",
            "yes",
            f"each node is paused and killed in one below {parent}",
        )
    words = (
        "each process of a node is paused and killed by a signal; for a cgroup a node be root, or let "
        "systemd-run --user --scope -p Delegate=yes start splitbrain"
    )
    return ("local: cgroups", "no", words)
