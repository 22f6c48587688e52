"""Reads the summary of a run, drill, experiment, hunt or sweep, from its small files only.

Histories are not read, because the text of a run's verdict and its figures are in ``result.json``.
If an older version wrote that file without them, the text is generated from the checkers' results
alone.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.env.nesting import decode_record
from splitbrain.errors import MalformedFile, NewerStore
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.results.drill.cases import headline, is_in_shard, outcome
from splitbrain.results.drill.record import DrillRecord
from splitbrain.results.experiment.record import ExperimentRecord
from splitbrain.results.hunts import Finding
from splitbrain.results.legacy import read_result
from splitbrain.results.runs import CI_FILE, read_ci_job, read_spec
from splitbrain.results.store_index.walk import LEADS_OUT, Location, leads_out, resolve_inside
from splitbrain.results.stored_sweeps import read_sweep
from splitbrain.results.sweeps import SWEEP_FILE
from splitbrain.results.text import plural
from splitbrain.results.verdict_text import verdict_text

_T = TypeVar("_T")
_TAIL_BYTES: Final = 16 * 1024
_ADDRESS_OPTIONS: Final = ("endpoints", "hosts")
"""Options that hold server addresses, which may change from run to run."""
NEVER_ENDED: Final = "did not finish"


class StoreEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The summary of one run, drill, experiment, hunt or sweep, as shown in lists.

    Attributes:
        kind: ``run``, ``drill``, ``experiment``, ``hunt``, ``sweep``, or ``unreadable``.
        path: the path relative to the results directory, such as ``register/20261222T044440.123``.
        part_of: the path of the drill, experiment or hunt that it belongs to, if any.
        name: the workload of a run, or the name of a drill, experiment, hunt or sweep.
        time_s: the start time as a Unix timestamp. For a hunt, this is the time of the last update.
        verdict: ``valid``, ``invalid`` or ``unknown``, or ``passed`` or ``failed`` for a drill. It
            is empty if the entry is still running or never finished.
        running: whether a process on this machine is writing to it.
        sentence: the first line of the verdict.
        details: the remaining lines of the verdict: the evidence and the totals.
        system: the tested system. For a drill, this is a comma-separated list.
        substrate: ``sim``, ``local``, ``netns``, ``docker`` or ``ssh``.
        faults: the kinds of faults that were requested.
        bug: the seeded bugs, if any.
        settings: a description of a run's other settings. Trends only compare runs with equal
            settings.
        commit: the tested commit, as reported by CI.
        operations: the number of client operations invoked.
        rate: successful operations per second.
        p50_ms: the median latency of successful operations.
        p99_ms: the 99th percentile latency of successful operations.
        has_report: whether it has a ``report.html`` or ``index.html``.
        problem: the reason why it cannot be read, or what is missing.
    """

    kind: str
    path: str
    part_of: str = ""
    name: str = ""
    time_s: float = 0.0
    verdict: str = ""
    running: bool = False
    sentence: str = ""
    details: tuple[str, ...] = ()
    system: str = ""
    substrate: str = ""
    faults: tuple[str, ...] = ()
    seed: int | None = None
    bug: str = ""
    settings: str = ""
    commit: str = ""
    duration_s: float = 0.0
    operations: int = 0
    rate: float | None = None
    p50_ms: float | None = None
    p99_ms: float | None = None
    has_report: bool = False
    problem: str = ""


def read_entry(store: Path, location: Location) -> StoreEntry:
    """Read the entry at a location. A damaged or too new entry has the kind ``unreadable``.

    ``store`` must be a real path. No file outside it is read.
    """
    directory = store / location.path
    entry = StoreEntry(
        kind=location.kind,
        path=location.path,
        part_of=location.part_of,
        time_s=location.time_s,
        problem=location.problem,
    )
    if location.kind == "unreadable":
        return entry
    try:
        if resolve_inside(store, directory) is None:  # replaced since it was found
            raise _Unreadable("this entry is no longer in the results directory")
        fields = _READERS[location.kind](_Files(store, directory))
    except _Unreadable as why:
        return msgspec.structs.replace(entry, kind="unreadable", problem=str(why))
    except OSError as error:
        problem = f"cannot be read: {error.strerror}"
        return msgspec.structs.replace(entry, kind="unreadable", problem=problem)
    return msgspec.structs.replace(entry, **fields)


class _Unreadable(Exception):
    """A file cannot be read. The message gives the reason."""


class _Files(msgspec.Struct, frozen=True):
    """The files of one entry in the results directory."""

    store: Path
    directory: Path

    def path(self, name: str) -> Path:
        """Return the path of a file, or raise ``_Unreadable`` if it links outside the results."""
        path = self.directory / name
        if leads_out(self.store, path):
            raise _Unreadable(f"{name} {LEADS_OUT}")
        return path

    def has(self, name: str) -> bool:
        """Whether the name refers to a regular file inside the results directory."""
        path = self.directory / name
        return not leads_out(self.store, path) and path.is_file()


def _decode(path: Path, kind: type[_T]) -> _T:
    return _read(path, lambda data: decode_record(data, kind))


def _read(path: Path, decode: Callable[[bytes], _T]) -> _T:
    try:
        return decode(path.read_bytes())
    except OSError as error:
        raise _Unreadable(f"{path.name} cannot be read: {error.strerror}") from error
    except msgspec.MsgspecError as error:
        raise _Unreadable(f"{path.name} is malformed: {error}") from error


# --- runs -----------------------------------------------------------------------------------------


class _Counts(msgspec.Struct, frozen=True):
    invoke: int = 0


class _StatsFigures(msgspec.Struct, frozen=True):
    total: _Counts = _Counts()


class _Stats(msgspec.Struct, frozen=True):
    stats: _StatsFigures = _StatsFigures()


class _Checkers(msgspec.Struct, frozen=True):
    stats: _Stats = _Stats()


class _ListedResult(msgspec.Struct):
    """The part of a ``StoredResult`` that lists show."""

    verdict: str
    sentence: str = ""
    details: tuple[str, ...] = ()
    figures: Mapping[str, float] = {}
    checkers: _Checkers = _Checkers()


def _run_fields(files: _Files) -> dict[str, Any]:
    directory = files.directory
    try:
        spec = read_spec(files.path("spec.json"))
    except MalformedFile as error:
        raise _Unreadable(f"spec.json: {error.problem}") from error
    except NewerStore as error:
        raise _Unreadable(error.without_subject()) from error
    names = os.listdir(directory)
    job = read_ci_job(directory) if CI_FILE in names and files.has(CI_FILE) else None
    fields = {
        "name": spec.workload,
        "system": spec.system,
        "substrate": spec.substrate,
        "faults": _fault_names(spec),
        "seed": spec.seed,
        "bug": ", ".join(spec.bugs),
        "settings": _settings_text(spec),
        "commit": "" if job is None else job.commit,
        "duration_s": _last_time_s(files),
        "has_report": files.has("report.html"),
    }
    if "result.json" not in names:
        return {**fields, "problem": NEVER_ENDED}
    try:
        return fields | _result_fields(files.path("result.json"), spec)
    except _Unreadable as why:
        return {**fields, "problem": str(why)}


def _fault_names(spec: TestSpec) -> tuple[str, ...]:
    if spec.sequences:
        return tuple(f"sequence {name}" for name in spec.sequences)
    scheduled = (fault.f.removeprefix("start-") for fault in spec.schedule)
    return tuple(
        dict.fromkeys(
            [*spec.nemesis, *(fault for fault in scheduled if not fault.startswith("stop-"))]
        )
    )


def _settings_text(spec: TestSpec) -> str:
    """Describe the number of nodes, the load, the duration and the options.

    With ``--nemesis all``, options are chosen at random from the seed, so they are omitted.
    """
    has_drawn_options = RotationOptions.of(spec).rotation is not None
    options = (
        f"{name}={value}"
        for name, value in sorted(spec.options.items())
        if not has_drawn_options and name not in _ADDRESS_OPTIONS
    )
    parts = (
        plural(len(spec.nodes), "node"),
        plural(spec.concurrency, "worker"),
        f"{spec.rate_hz:g} ops/s" if spec.rate_hz else "no rate limit",
        f"{spec.time_limit_s:g} s",
        spec.topology,
        *options,
    )
    return ", ".join(filter(None, parts))


def _result_fields(path: Path, spec: TestSpec) -> dict[str, Any]:
    result = _decode(path, _ListedResult)
    sentence, details = result.sentence, result.details
    if not sentence:
        text = verdict_text(_read(path, read_result), spec=spec)
        sentence, details = text.sentence, text.details
    return {
        "verdict": result.verdict,
        "sentence": sentence,
        "details": details,
        "operations": result.checkers.stats.stats.total.invoke,
        "rate": result.figures.get("throughput"),
        "p50_ms": result.figures.get("p50-ms"),
        "p99_ms": result.figures.get("p99-ms"),
    }


class _Event(msgspec.Struct):
    time_ns: int


def _last_time_s(files: _Files) -> float:
    """Return the time of the last event, or 0 if it cannot be read."""
    try:
        with files.path("history.jsonl").open("rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - _TAIL_BYTES))
            last_line = file.read().rpartition(b"\n")[0].rpartition(b"\n")[2]
        return decode_record(last_line, _Event).time_ns / 1e9
    except (OSError, msgspec.MsgspecError, _Unreadable):
        return 0.0


# --- drills, experiments, hunts, sweeps -----------------------------------------------------------


def _drill_fields(files: _Files) -> dict[str, Any]:
    record = _decode(files.path("drill.json"), DrillRecord)
    scenarios = [scenario for scenario in record.scenarios if is_in_shard(scenario)]
    faults = dict.fromkeys(fault for scenario in scenarios for fault in scenario.nemesis)
    return {
        "name": record.name,
        "verdict": _drill_verdict(record),
        "sentence": headline(record),
        "system": ", ".join(dict.fromkeys(scenario.system for scenario in scenarios)),
        "substrate": ", ".join(dict.fromkeys(scenario.substrate for scenario in scenarios)),
        "faults": tuple(fault for fault in faults if not fault.startswith("schedule ")),
        "commit": "" if record.ci is None else record.ci.commit,
        "duration_s": record.seconds,
        "operations": sum(run.operations for scenario in scenarios for run in scenario.runs),
        "has_report": files.has("index.html"),
        "problem": "" if record.finished else NEVER_ENDED,
    }


def _drill_verdict(record: DrillRecord) -> str:
    if not record.finished:
        return ""
    worst = outcome(record)
    if worst in ("failed", "error"):
        return "failed"
    has_left_out = any(
        scenario.status == "skipped" and not scenario.missing and is_in_shard(scenario)
        for scenario in record.scenarios
    )
    return "unknown" if worst == "unknown" or has_left_out else "passed"


def _experiment_fields(files: _Files) -> dict[str, Any]:
    from splitbrain.results.experiment import outcome_text  # loads numpy

    record = _decode(files.path("experiment.json"), ExperimentRecord)
    runs = [run for arm in record.arms for run in arm.runs]
    verdicts = {0: "passed", 3: "unknown"}
    return {
        "name": record.name,
        "verdict": verdicts.get(record.exit, "failed") if record.finished else "",
        "sentence": outcome_text.headline(record)[2]
        if record.finished
        else f"{plural(len(runs), 'run')} so far",
        "commit": "" if record.ci is None else record.ci.commit,
        "duration_s": sum(run.seconds for run in runs),
        "operations": sum(run.operations for run in runs),
        "has_report": files.has("index.html"),
        "problem": "" if record.finished else NEVER_ENDED,
    }


class _Hunts(msgspec.Struct):
    """The part of ``hunt.json`` that lists show."""

    runs: int = 0
    simulated_s: float = 0.0
    findings: Mapping[str, Finding] = {}
    tried: Mapping[str, Mapping[str, int]] = {}


def _hunt_fields(files: _Files) -> dict[str, Any]:
    hunts = _decode(files.path("hunt.json"), _Hunts)
    findings = [finding for finding in hunts.findings.values() if finding.is_open]
    latest = max(findings, key=lambda finding: finding.last_seen, default=None)
    sentence = f"{plural(len(findings), 'finding')} in {plural(hunts.runs, 'run')}"
    systems = [*hunts.tried.get("systems", ()), *(finding.spec.system for finding in findings)]
    return {
        "name": files.directory.name,
        # A hunt is never "valid", because runs without a finding may have been undecided.
        "verdict": "invalid" if findings else "",
        "sentence": sentence
        if latest is None
        else f"{sentence}; the latest is {latest.sentence}",
        "details": () if latest is None else latest.details,
        "system": ", ".join(dict.fromkeys(systems)),
        "substrate": ", ".join(hunts.tried.get("substrates", ())),
        "faults": tuple(name for name in hunts.tried.get("faults", ()) if name != "none"),
        "has_report": files.has("index.html"),
        "duration_s": hunts.simulated_s,
    }


def _sweep_fields(files: _Files) -> dict[str, Any]:
    try:
        record = read_sweep(files.path(SWEEP_FILE).parent)
    except MalformedFile as error:
        raise _Unreadable(f"{SWEEP_FILE}: {error.problem}") from error
    except NewerStore as error:
        raise _Unreadable(error.without_subject()) from error
    return {
        "name": record.name,
        "verdict": record.verdict or "",
        "sentence": record.sentence or f"{plural(len(record.attempts), 'attempt')} so far",
        "details": record.details,
        "faults": record.faults,
        "duration_s": record.seconds,
        "has_report": files.has("report.html"),
        "problem": "" if record.verdict else NEVER_ENDED,
    }


_READERS: Final[Mapping[str, Callable[[_Files], dict[str, Any]]]] = {
    "run": _run_fields,
    "drill": _drill_fields,
    "experiment": _experiment_fields,
    "hunt": _hunt_fields,
    "sweep": _sweep_fields,
}
