"""Expands a drill file into scenarios, each with a spec that can be run.

There is one scenario for each combination of the ``workload``, ``on``, ``nemesis`` and ``sequences``
lists. If a list has several elements, the element becomes part of the scenario's name:

    registers/cas-register/sim/partition+kill

Every spec is resolved before anything starts, so a scenario that cannot be run is reported with the
line number of the offending key.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

import splitbrain
from splitbrain.campaigns.drill.form import (
    SEEDS_MAX,
    Accept,
    DrillForm,
    MalformedDrill,
    Problem,
    ScenarioForm,
    read_form,
)
from splitbrain.contracts.option import split_list
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_traits import traits_of
from splitbrain.env.install_hints import with_default_hint
from splitbrain.errors import (
    MalformedFile,
    NotInstalled,
    RequestError,
    SplitbrainError,
    UnknownName,
    Unsupported,
)
from splitbrain.results.drill.record import Expect
from splitbrain.results.text import join_lines
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.resolve import resolve
from splitbrain.runner.specify import make_spec, require_platform_for, rerun_command
from splitbrain.systems.endpoints import Endpoint


class Scenario(msgspec.Struct, frozen=True, kw_only=True):
    """One workload on one substrate under one nemesis, run once for each of its seeds.

    Attributes:
        name: unique within the drill.
        line: the line number of its header.
        spec: the test, except for its seed.
        seeds_needed: how many seeds must find the expected anomaly, or None for all.
        kinds: a run that is expected to be invalid must have one of these anomalies. If empty, any
            anomaly counts.
        schedule: the name of its fault schedule, or empty if it has none.
        sequences: its fault sequences as the file names them, which may be ``all``.
        missing: the dependency that is not installed on this machine and how to install it, or
            empty if nothing is missing.
    """

    name: str
    line: int
    spec: TestSpec
    seeds: tuple[int, ...]
    expect: Expect = "valid"
    accept: Accept = Accept()
    seeds_needed: int | None = None
    kinds: tuple[str, ...] = ()
    schedule: str = ""
    sequences: tuple[str, ...] = ()
    missing: str = ""

    @property
    def faults(self) -> tuple[str, ...]:
        """The names of the scenario's faults, for display."""
        if self.sequences:
            return tuple(f"sequence {name}" for name in self.sequences)
        return (*self.spec.nemesis, *([f"schedule {self.schedule}"] if self.schedule else []))


class Drill(msgspec.Struct, frozen=True, kw_only=True):
    """All scenarios of a drill file, in file order."""

    name: str
    path: Path
    scenarios: tuple[Scenario, ...]


class Catalogs:
    """A cache of catalogs, keyed by plugin files, so that each set of files is loaded once."""

    def __init__(self) -> None:
        self._loaded: dict[tuple[str, ...], Catalog] = {}

    def of(self, load: tuple[str, ...]) -> Catalog:
        if load not in self._loaded:
            self._loaded[load] = catalogs.load(load, catalogs.builtin())
        return self._loaded[load]

    def rerun_command(self, spec: TestSpec, directory: Path) -> str:
        """Return the command line that repeats the run in ``directory``."""
        catalog = self.of(spec.load)
        system = catalogs.make_system(spec, catalog)
        return rerun_command(spec, system, directory)


def shipped(kind: str = "drills") -> Mapping[str, str]:
    """Return the first paragraph of each bundled file of this kind, by file name.

    >>> "smoke.toml" in shipped()
    True
    """
    return {
        path.name: _paragraph(path) for path in sorted(_bundled_directory(kind).glob("*.toml"))
    }


def _bundled_directory(kind: str) -> Path:
    return Path(splitbrain.__file__).with_name(kind)


def _paragraph(path: Path) -> str:
    lines = (line.removeprefix("#").strip() for line in path.read_text("utf-8").splitlines())
    return " ".join(itertools.takewhile(bool, lines)).rstrip(":")


def find_file(requested: Path, kind: str = "drills") -> Path:
    """Return ``requested`` if it exists, or else the bundled file of that name.

    Raises:
        RequestError: neither exists.
    """
    if os.path.lexists(requested):
        return requested
    names = shipped(kind)
    if str(requested) in names:
        return _bundled_directory(kind) / requested
    raise RequestError(f"{requested}: no such file. The bundled {kind} are: {', '.join(names)}")


def name_of(requested: Path, kind: str) -> str:
    """Return how to refer to a file in a command: a bundled file needs only its name."""
    shipped_path = _bundled_directory(kind) / requested.name
    is_shipped = (
        shipped_path.exists() and find_file(requested, kind).resolve() == shipped_path.resolve()
    )
    return requested.name if is_shipped else str(requested)


def read_drill(path: Path, catalogs: Catalogs, *, missing_fails: bool = False) -> Drill:
    """Read and expand a drill file.

    Args:
        missing_fails: reject scenarios whose system is not installed, instead of skipping them.

    Raises:
        MalformedFile: the file cannot be read.
        MalformedDrill: the file has errors (all are listed), or none of its systems is installed.
    """
    form, mistakes = read_form(path)
    scenarios, further_mistakes = scenarios_of(form, catalogs)
    problems = [*mistakes, *further_mistakes]
    if missing_fails or all(scenario.missing for scenario in scenarios):
        problems += missing_systems(scenarios)
    runs = sum(len(scenario.seeds) for scenario in scenarios)
    if runs > SEEDS_MAX:
        problems.append(
            Problem(line=1, text=f"the drill has {runs} runs, but the limit is {SEEDS_MAX}")
        )
    if problems:
        raise MalformedDrill(path, problems)
    return Drill(name=form.name, path=path, scenarios=tuple(scenarios))


def scenarios_of(
    form: DrillForm, catalogs: Catalogs
) -> tuple[list[Scenario], tuple[Problem, ...]]:
    """Return the scenarios that can be run, and the errors in the others."""
    problems: list[Problem] = []
    scenarios = [
        scenario for row in form.scenarios for scenario in _expand(row, catalogs, problems)
    ]
    return scenarios, (*problems, *_duplicate_names(form, scenarios))


def _expand(
    form: ScenarioForm, catalogs: Catalogs, problems: list[Problem]
) -> Iterator[Scenario]:
    """Yield the scenarios of one entry, and append any errors to ``problems``."""
    try:
        catalog = catalogs.of(form.settings.get("load", ()))
    except SplitbrainError as error:
        problems.append(_problem(form, error, "load"))
        return
    for workload, on, nemesis, names in itertools.product(
        form.workload, form.on, form.nemesis, form.sequences
    ):
        # Raised here, so that the error is printed once instead of for each scenario.
        require_platform_for({**form.settings, "on": on}, catalog)
        sequences = () if names == "none" else tuple(split_list(names))
        try:
            given = {
                **form.settings,
                "workload": workload,
                "on": on,
                "nemesis": ",".join(nemesis),
                "sequences": sequences,
                "seed": form.seeds[0],
            }
            # Ignore the drill's default, which is for fault schedules
            if "faults" not in given:
                given["skip_unsupported"] = False
            spec, missing = _make_spec(given, catalog)
        except SplitbrainError as error:
            problems.append(_problem(form, error))
            continue
        if missing and form.install:
            missing = with_default_hint(missing, form.install)
        yield Scenario(
            name=_name(form, workload, on, nemesis, sequences),
            line=form.line,
            spec=spec,
            seeds=form.seeds,
            expect=form.expect,
            accept=form.accept,
            seeds_needed=form.seeds_needed,
            kinds=form.kinds,
            schedule=Path(form.settings.get("faults", "")).stem,
            sequences=sequences,
            missing=missing,
        )


def _make_spec(given: Mapping[str, Any], catalog: Catalog) -> tuple[TestSpec, str]:
    """Return the test's spec, and a description of any dependency that is not installed."""
    _reject_passwords(given)
    try:
        spec = make_spec(given, catalog)
        resolve(spec, catalog)
    except Unsupported as error:
        make_substrate = catalog.substrates[given["on"]]
        if not isinstance(error, NotInstalled) and make_substrate().supports:
            raise
        if traits_of(given["on"]).nodes_outlive_runs:  # a complete spec would list them
            return _outline(given), join_lines(str(error))
        # Schedules and sequences can only be resolved for a test that can be run, so omit them.
        without_faults = {**given, "faults": None, "sequences": (), "skip_unsupported": False}
        return make_spec(without_faults, catalog), join_lines(str(error))
    return spec, ""


def _reject_passwords(given: Mapping[str, Any]) -> None:
    """Raise RequestError for a password in the endpoints, even if the scenario will be skipped."""
    if endpoints := given.get("endpoints"):
        Endpoint.addresses(TestSpec(workload="", options={"endpoints": endpoints}))


def _outline(given: Mapping[str, Any]) -> TestSpec:
    """Return enough of a spec to list a scenario as skipped."""
    values = {**DEFAULTS, **given}
    return TestSpec(
        workload=values["workload"],
        system=values["system"],
        substrate=values["on"],
        nemesis=split_list(values["nemesis"]),
        time_limit_s=values["time_limit"],
        load=values["load"],
    )


def _name(
    form: ScenarioForm,
    workload: str,
    on: str,
    nemesis: tuple[str, ...],
    sequences: tuple[str, ...],
) -> str:
    parts = [form.name]
    if len(form.workload) > 1:
        parts.append(workload)
    if len(form.on) > 1:
        parts.append(on)
    if len(form.nemesis) > 1:
        parts.append("+".join(nemesis) or "none")
    if len(form.sequences) > 1:
        parts.append("+".join(sequences) or "none")
    return "/".join(parts)


_KEY_OF_KIND: Mapping[str, str] = {
    "workload": "workload",
    "system": "system",
    "substrate": "on",
    "fault": "nemesis",
    "scheduled fault": "faults",
    "sequence": "sequences",
    "bug": "bugs",
    "option": "options",
    "topology": "topology",
}
"""Maps the kind of an unknown name to the key that contains the name."""


def _problem(form: ScenarioForm, error: SplitbrainError, default_key: str = "") -> Problem:
    """Convert an error into a ``Problem`` that points to the line of the offending key."""
    key = _offending_key(form, error) or default_key
    text = join_lines(str(error))
    if error.setting:  # in a drill file, a flag is written as a key
        text = text.replace(f"--{key}", key, 1)
    line = form.key_lines.get(key, form.line)
    return Problem(line=line, scenario=form.name, text=text, exit_code=error.exit_code)


def _offending_key(form: ScenarioForm, error: SplitbrainError) -> str:
    if isinstance(error, UnknownName):
        key = f"options.{error.name}"
        return key if key in form.key_lines else _KEY_OF_KIND.get(error.kind, "")
    if error.option:
        key = f"options.{error.option}"
        return key if key in form.key_lines else "options"
    if error.setting:
        return str(error.setting)
    if isinstance(error, MalformedFile):
        return "faults"
    return "nemesis" if isinstance(error, Unsupported) else ""


def missing_systems(scenarios: Sequence[Scenario]) -> Iterator[Problem]:
    """A problem for each scenario whose system is not installed."""
    for scenario in scenarios:
        if scenario.missing:
            yield Problem(
                line=scenario.line, scenario=scenario.name, text=scenario.missing, exit_code=4
            )


def _duplicate_names(form: DrillForm, scenarios: list[Scenario]) -> Iterator[Problem]:
    """Yield a problem for each duplicate scenario name, before or after lists are expanded."""
    lines_by_name: dict[str, int] = {}
    for row in form.scenarios:
        if row.name in lines_by_name:
            text = f"this name is already used on line {lines_by_name[row.name]}"
            yield Problem(line=row.line, scenario=row.name, text=text)
        lines_by_name.setdefault(row.name, row.line)
    base = {row.line: row.name for row in form.scenarios}
    first_line: dict[str, int] = {}
    for scenario in scenarios:
        line = first_line.setdefault(scenario.name, scenario.line)
        if base[line] != base[scenario.line]:
            text = f"the name {scenario.name!r} is also used by the scenario on line {line}"
            yield Problem(line=scenario.line, scenario=base[scenario.line], text=text)
