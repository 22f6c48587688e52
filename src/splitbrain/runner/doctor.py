"""Detects which systems, substrates and faults this machine supports, for ``splitbrain doctor``."""

from __future__ import annotations

import importlib.metadata
import os
import platform
import shutil
import textwrap
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from splitbrain.contracts.capabilities import takes_endpoints
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import (
    ChangesProgramClocks,
    DiagnosesMachine,
    QualifiesAvailability,
    provides,
)
from splitbrain.contracts.testbed import Substrate
from splitbrain.contracts.variation import node_counts
from splitbrain.env.install_hints import install_hint
from splitbrain.env.platforms import current_platform, is_linux, platform_problem
from splitbrain.errors import NotInstalled, RequestError, SplitbrainError
from splitbrain.runner.catalog import Catalog, make_system, with_variant
from splitbrain.runner.platforms import substrate_problem
from splitbrain.runner.resolve import abilities
from splitbrain.substrates.interpreter import interpreter_problem
from splitbrain.systems.lifecycle import validate_system
from splitbrain.systems.requirements import require_packages, require_server
from splitbrain.version import full_version

Row = tuple[str, str, str]
_WIDTH = 80
_PACKAGES = ("msgspec", "numpy", "networkx", "grpcio", "protobuf")
_SCREEN_LINES = 24
_SEE_DETAILS = "For reasons and remedies, run 'splitbrain doctor --details'."


def diagnose(catalog: Catalog) -> Sequence[Row]:
    """Return a row of feature, "yes" or "no", and a note for everything that a test may need."""
    problem = interpreter_problem()
    rows: list[Row] = [
        ("splitbrain", "yes", full_version()),
        ("python", "no", problem) if problem else ("python", "yes", _python_version()),
        ("cores", "yes", str(os.cpu_count())),
    ]
    for package in _PACKAGES:
        try:
            rows.append((package, "yes", importlib.metadata.version(package)))
        except importlib.metadata.PackageNotFoundError:
            rows.append((package, "no", install_hint(package)))
    if not is_linux():
        return [*rows, *_rows_without_linux(catalog)]
    browser = shutil.which("chromium")
    note = (
        browser or "needed only by splitbrain's own browser tests; run apt-get install chromium"
    )
    rows.append(("chromium", "yes" if browser else "no", note))
    rows.extend(_system_row(name, catalog) for name in catalog.systems)
    for name in catalog.substrates:
        rows.extend(_substrate_rows(name, catalog))
    return rows


def _python_version() -> str:
    return f"{platform.python_version()} on {current_platform()} {platform.release()}"


def summarize(rows: Sequence[Row]) -> list[str]:
    """Condense the rows of ``diagnose`` to one screen of at most 24 lines and 80 columns."""
    notes = {feature: note for feature, _, note in rows}
    is_available = {feature: status == "yes" for feature, status, _ in rows}

    def names(flag: str) -> dict[str, bool]:
        return {
            feature.removeprefix(flag): available
            for feature, available in is_available.items()
            if feature.startswith(flag)
        }

    machine = f"Python {_python_version()}, {notes['cores']} cores"
    lines = _wrap("", f"splitbrain {notes['splitbrain']}, {machine}")
    if not is_available["python"]:
        lines += _wrap("", f"Nodes cannot start, because {notes['python']}")
    if missing_packages := [name for name in _PACKAGES if not is_available[name]]:
        lines += _wrap("", f"Missing Python packages: {', '.join(missing_packages)}")
    if not is_linux():
        return [*lines, *_summary_without_linux(rows), "", _SEE_DETAILS]
    lines += ["", "Where nodes can run (--on)"]
    ending = ["", "Systems (--system)"]
    for label, wanted in (("available", True), ("not installed", False)):
        if systems := [name for name, found in names("--system ").items() if found == wanted]:
            ending += _wrap(f"  {label:15}", ", ".join(systems), max_lines=3)
    ending += ["", _SEE_DETAILS]
    spare_lines = _SCREEN_LINES - len(lines) - len(names("--on ")) - len(ending)
    for name, available in names("--on ").items():
        unsupported = [fault for fault in Fault if not is_available.get(f"{name}: {fault}")]
        if not available:
            text = f"unavailable: {notes[f'--on {name}']}"
        elif notes[f"--on {name}"]:
            text = notes[f"--on {name}"]
        elif unsupported:
            text = f"available, with all faults except {', '.join(unsupported)}"
        else:
            text = "available, with all faults"
        wrapped = _wrap(f"  {name:11} ", text, max_lines=2 if spare_lines > 0 else 1)
        spare_lines -= len(wrapped) - 1
        lines += wrapped
    return [*lines, *ending]


def _summary_without_linux(rows: Sequence[Row]) -> list[str]:
    """List what works, and name the remedy for everything else only once."""
    lines = []
    for heading, prefixes in (
        ("Commands", ("command ",)),
        ("Tests", ("--on ", "--endpoints")),
        ("Systems (--system)", ("--system ",)),
    ):
        section = []
        for label, wanted in (("available", "yes"), ("unavailable", "no")):
            names = [
                feature.removeprefix("command ").removeprefix("--system ")
                for feature, status, _ in rows
                if feature.startswith(prefixes) and status == wanted
            ]
            if names:
                section += _wrap(f"  {label:15}", ", ".join(names), max_lines=4)
        if section:
            lines += ["", heading, *section]
    return [*lines, "", *_wrap("", f"{platform_problem('Starting real nodes')}.")]


def _wrap(label: str, text: str, max_lines: int = 2) -> list[str]:
    """Wrap a text next to its label. If it must be truncated, point to the complete text."""
    return textwrap.wrap(
        text,
        _WIDTH,
        initial_indent=label,
        subsequent_indent=" " * len(label),
        break_on_hyphens=False,
        max_lines=max_lines,
        placeholder=" ... (see --details)",
    )


def _rows_without_linux(catalog: Catalog) -> list[Row]:
    """Report on the only tests that need no Linux: simulations of minitikv, and existing servers."""
    rows: list[Row] = []
    for name in catalog.substrates:
        if problem := substrate_problem(name):
            rows.append((f"--on {name}", "no", problem))
        else:
            rows.append((f"--on {name}", "yes", "minitikv, but not Python programs"))
    if problem := substrate_problem("local", has_endpoints=True):
        return [*rows, ("--endpoints", "no", problem)]
    rows.append(("--endpoints", "yes", "with the faults between clients and servers"))
    return [*rows, *(_system_row_without_linux(name, catalog) for name in catalog.systems)]


def _system_row_without_linux(name: str, catalog: Catalog) -> Row:
    row_name = f"--system {name}"
    if name == "minitikv":
        return (row_name, "yes", "with --on sim")
    if not takes_endpoints(catalog.systems[name]):
        return (row_name, "no", str(platform_problem("starting its nodes")))
    system = make_system(TestSpec(workload="register", system=name), catalog)
    try:
        require_packages(system.driver.requires)
    except NotInstalled as error:
        return (row_name, "no", str(error))
    return (row_name, "yes", "with --endpoints")


def _system_row(name: str, catalog: Catalog) -> Row:
    """Report whether the system can be tested on this machine, possibly with more options."""
    row_name = f"--system {name}"
    spec = TestSpec(workload="register", system=name, substrate="local", nodes=("n1",))
    try:
        spec = with_variant(spec, catalog)
        system = make_system(spec, catalog)
        require_packages(system.driver.requires)
        require_server(system, spec)
    except SplitbrainError as error:
        return (row_name, "no", str(error))
    count = min(node_counts(system.variations, spec))
    nodes = tuple(f"n{number + 1}" for number in range(count))
    try:
        validate_system(system, replace(spec, nodes=nodes))
    except RequestError as error:  # it is installed, but needs a setting such as --endpoints
        return (row_name, "yes", str(error))
    except SplitbrainError as error:
        return (row_name, "no", str(error))
    return (row_name, "yes", "")


def _substrate_rows(name: str, catalog: Catalog) -> list[Row]:
    try:
        substrate: Substrate = catalog.substrates[name]()
    except SplitbrainError as error:
        return [(f"--on {name}", "no", str(error))]
    missing: Mapping[Fault, str] = substrate.missing
    reasons = {missing.get(fault, "") for fault in Fault}
    if not substrate.supports and len(reasons) == 1:
        (reason,) = reasons  # every fault has the same reason, so report it once
        return [(f"--on {name}", "no", reason)]
    note = substrate.availability_note if provides(substrate, QualifiesAvailability) else ""
    rows = [(f"--on {name}", "yes", note)]
    spec = TestSpec(workload="register", substrate=substrate.name)
    if provides(substrate, DiagnosesMachine):
        for feature, status, note in substrate.doctor_rows():
            rows.append((f"{name}: {feature}", status, note))
    try:
        impossible = substrate.impossible(spec)
        if provides(substrate, ChangesProgramClocks):
            impossible = {**substrate.impossible_clock_faults(spec), **impossible}
    except SplitbrainError as error:
        if not (isinstance(error, RequestError) and spec.traits.node_settings):
            return [(f"--on {name}", "no", str(error))]
        impossible = {}  # the hosts' capabilities are unknown until a test names them
    available, why_not = abilities(catalog, substrate, impossible)
    for fault in Fault:
        status = "yes" if fault in available else "no"
        rows.append((f"{name}: {fault}", status, why_not.get(fault, "")))
    return rows
