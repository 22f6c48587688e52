"""Writes the HTML report of a run or a checked history, and explains its anomalies."""

from __future__ import annotations

import platform
import shlex
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.restating import statement_of
from splitbrain.checkers.runs.pod_events import PODS
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.evidence import Evidence, HasPublishedBugs, call_explain
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.system import op_timeout_of
from splitbrain.errors import HostError, RequestError
from splitbrain.harness.setup import LINK_DIAGNOSIS
from splitbrain.history.excerpt import Unsplittable
from splitbrain.history.history import History
from splitbrain.history.streaming import is_long
from splitbrain.nemesis.base import FaultSet
from splitbrain.results.anomalies import failing_operation, findings, pick
from splitbrain.results.anomaly_kinds import examples_first, kinds_of
from splitbrain.results.bands import Application, affected_nodes, bands_of
from splitbrain.results.leaders import with_leaders
from splitbrain.results.legacy.events import mark_as_polled
from splitbrain.results.logs import LogLine, log_lines_around, started_wall_ns
from splitbrain.results.merged_log import merged_lines_until, merged_log_of
from splitbrain.results.pod_logs import container_ends
from splitbrain.results.provenance import current_build
from splitbrain.results.report import CARDS_MAX, ReportData, write_report
from splitbrain.results.report.roles import leader_terms
from splitbrain.results.runs import StoredRun, is_run, read_run
from splitbrain.results.stored_result import with_fields
from splitbrain.results.stored_sweeps import is_attempt, is_sweep
from splitbrain.results.suspects import AFTERMATH_NS
from splitbrain.results.suspects.symptoms import is_lone_write
from splitbrain.results.text import clock
from splitbrain.runner.catalog import Catalog, Parts, parts_of
from splitbrain.runner.checking.evaluation import evaluate_run, stored_verdict
from splitbrain.runner.checking.follower import Follower
from splitbrain.runner.clients import with_retries
from splitbrain.runner.faults import faults_of
from splitbrain.runner.rerun import stored_plugins
from splitbrain.runner.result import RunResult
from splitbrain.runner.specify import rerun_command
from splitbrain.version import full_version

_MERGED_LINES_MAX = 500


def cause_of(run: StoredRun, result: Result, parts: Parts) -> str:
    """Return the system's explanation of the first anomaly, or "".

    If the verdict is unknown because the system did not work, return the likely reason why its
    nodes could not reach each other.
    """
    anomalies = findings(result)
    if not anomalies:
        return _link_diagnosis(run, result)
    return explanation_of(anomalies[0].anomaly, run, parts)


def explanation_of(anomaly: Anomaly, run: StoredRun | RunResult, parts: Parts) -> str:
    """Return the system's explanation of an anomaly and the leaders at that time, or ""."""
    kind, settings = anomaly.kind, _server_settings(run)
    bands = with_leaders(bands_of(run.history, run.faults), run.events, run.spec.nodes)
    evidence = _evidence(anomaly, run, bands)
    explanation = call_explain(parts.system.explain, run.spec, kind, settings, evidence)
    explanation = with_retries(explanation, parts.spec, kind)
    if not explanation or len(run.spec.nodes) == 1:  # a single server is not a leader
        return explanation
    times = [op.time_ns for op in pick(run.history, anomaly.ops).values()]
    terms_by_node = {
        term.node: term
        for term in reversed(leader_terms(run.events, bands, run.history[-1].time_ns))
        if times and term.end_ns >= min(times) and term.start_ns <= max(times)
    }
    terms = sorted(terms_by_node.values(), key=lambda term: term.term)
    if not terms:
        return explanation
    later_leaders = "".join(
        f", then {term.node} from {clock(term.start_ns)}" for term in terms[1:]
    )
    return f"{explanation}; the leader was {terms[0].node}{later_leaders}"


def similar_to_first(run: StoredRun, result: Result, parts: Parts) -> str:
    """Describe the published bugs that have the symptoms of the first anomaly, or return ""."""
    return "".join(similar_to(anomaly, run, parts) for _, anomaly in findings(result)[:1])


def similar_to(anomaly: Anomaly, run: StoredRun | RunResult, parts: Parts) -> str:
    """Describe the published bugs that have the symptoms of an anomaly, or return ""."""
    if not isinstance(parts.system, HasPublishedBugs) or not (
        settings := _server_settings(run)
    ):
        return ""
    bands = with_leaders(bands_of(run.history, run.faults), run.events, run.spec.nodes)
    evidence = _evidence(anomaly, run, bands)
    bugs = parts.system.similar_bugs(run.spec, anomaly.kind, settings, evidence)
    return bugs and f"{bugs}; this run may have found a different bug"


def _server_settings(run: StoredRun | RunResult) -> Mapping[str, str] | None:
    return next((each["values"] for each in run.events if each.get("kind") == "settings"), None)


def _evidence(
    anomaly: Anomaly, run: StoredRun | RunResult, bands: Sequence[Application]
) -> Evidence:
    """Return the facts that a system's explanation of an anomaly must fit."""
    operation = failing_operation(anomaly, pick(run.history, anomaly.ops))
    if operation is None or run.spec.has_endpoints:
        return Evidence(anomaly=anomaly)
    end_ns = (
        run.history[-1].time_ns if is_lone_write(anomaly, run.history) else operation[1].time_ns
    )
    earlier = [band for band in bands if band.has_struck and band.start_ns <= end_ns]
    on_leader = (
        band.fault
        for band in earlier
        if band.until_ns(end_ns) >= end_ns - AFTERMATH_NS
        if not band.leaders or not set(band.leaders).isdisjoint(affected_nodes(band))
    )
    return Evidence(
        anomaly=anomaly,
        faults=frozenset(band.fault for band in earlier),
        leader_faults=frozenset(on_leader),
    )


def _link_diagnosis(run: StoredRun, result: Result) -> str:
    earned = result.checkers.get("earned")
    if result.verdict != UNKNOWN or earned is None:
        return ""
    if "failing-clients" not in statement_of(earned).conditions:
        return ""
    return next((e["text"] for e in run.events if e.get("kind") == LINK_DIAGNOSIS), "")


def rewrite_report(directory: Path, catalog: Catalog, output: Path | None = None) -> Path:
    """Regenerate the report of a stored run, by default in its directory. Return the report's path."""
    if is_sweep(directory) or is_attempt(directory):
        from splitbrain.results.sweep_page import write_attempt_page, write_sweep_page

        return (write_sweep_page if is_sweep(directory) else write_attempt_page)(
            directory, output
        )
    if not is_run(directory):
        raise RequestError(f"{directory}: not a run directory (it has no spec.json)")
    run, path = _read_for_report(directory, catalog), output or directory / "report.html"
    try:
        write_run_report(run, stored_verdict(run, catalog), parts_of(run.spec, catalog), path)
    except RequestError:
        if run.result is None or catalog.loaded or not _are_plugins_missing(run):
            raise
        _write(path, _data_without_plugins(run, run.result))
    return path


def _are_plugins_missing(run: StoredRun) -> bool:
    plugins = stored_plugins(run.path)
    return bool(plugins) and not any(Path(plugin).is_file() for plugin in plugins)


def _data_without_plugins(run: StoredRun, result: Result) -> ReportData:
    note = (
        f"this report was written without {', '.join(run.spec.load)}, which was not found. It "
        "has no explanations from the system, and its charts may count normal responses, such "
        "as cas-mismatch, as failures. For the full report, pass the plugin with --load"
    )
    data = _stored_data(run, result)
    return msgspec.structs.replace(data, facts={**data.facts, "missing plugin": note})


def _read_for_report(directory: Path, catalog: Catalog) -> StoredRun:
    """Read a run. Of a long history, only an excerpt is kept."""
    file = directory / "history.jsonl"
    if is_long(file):
        from splitbrain.runner.checking.long_history import excerpt_around

        run = read_run(directory, History())
        if run.result is not None and not run.spec.topology:
            with suppress(Unsplittable):
                return read_run(directory, excerpt_around(file, run.result.evidence))
        else:
            parts = parts_of(run.spec, catalog)
            if checked := Follower(parts, directory).finish():
                result = evaluate_run(parts, checked.excerpt, decided=checked.results)
                return msgspec.structs.replace(
                    run, history=checked.excerpt, result=with_fields(result)
                )
    return read_run(directory)


def write_run_report(run: StoredRun, result: Result, parts: Parts, path: Path) -> None:
    """Write the report of a run. This never changes the verdict."""
    faults = faults_of(parts.spec, parts.system, parts.catalog.families)
    is_polled = capabilities_of(parts.system).polls_leaders
    stored = _stored_data(run, result)
    data = msgspec.structs.replace(
        stored,
        events=mark_as_polled(run.events) if is_polled else run.events,
        answers=parts.workload.answers,
        replica_nodes=instruments_of(parts.system).replica_nodes,
        legend={name: each.legend for name, each in faults.injectors.items() if each.legend},
        facts={
            **_facts(parts, faults, run.path),
            "commands": _next_commands(run, result, parts),
            **stored.facts,
            "cause": cause_of(run, result, parts),
            "similar": similar_to_first(run, result, parts),
        },
    )
    _write(path, data)


def _stored_data(run: StoredRun, result: Result) -> ReportData:
    """Return the parts of a report that need only the run's directory."""
    pods = run.spec.nodes if PODS in run.spec.traits.checkers else ()
    return ReportData(
        result=result,
        spec=run.spec,
        history=run.history,
        faults=run.faults,
        events=run.events,
        log_tails=_other_tails(run) if pods else run.log_tails,
        pod_logs={node: container_ends(run.path / "logs" / f"{node}.log") for node in pods},
        log_lines=_log_lines(run, result),
        merged_log=_merged_log(run, result),
        notes=run.notes,
        facts={
            "run": str(run.path),
            "version": full_version(),
            "server": run.server,
            **_ci_facts(run),
            **_build_facts(run),
        },
    )


def _next_commands(run: StoredRun, result: Result, parts: Parts) -> Mapping[str, str]:
    """Return the commands that help to find the cause of an invalid run, by their labels."""
    if result.verdict != INVALID:
        return {}
    loads = [word for path in run.spec.load for word in ("--load", path)]
    directory = run.path.resolve() if run.path.is_symlink() else run.path  # "latest" moves
    arguments = shlex.join([str(directory), *loads])
    commands = {} if run.spec.operations else {"Shrink": f"splitbrain shrink {arguments}"}
    is_python = run.spec.is_simulated and capabilities_of(parts.system).simulates_program
    if is_python and (point := _breakpoint(run, result)):
        commands["Debug"] = f"splitbrain replay {arguments} --pdb {shlex.quote(point)}"
    return commands


def _breakpoint(run: StoredRun, result: Result) -> str:
    """Return the node and start of the offending operation, or of the last one before a crash."""
    for _, anomaly in findings(result)[:1]:
        for event in (failing_operation(anomaly, pick(run.history, anomaly.ops)) or ())[:1]:
            for op, end in reversed(list(run.history.invocations())):
                is_earlier = op.index < event.index and op.node == event.node
                if op.index == event.index or (is_earlier and end and end.type == "ok"):
                    return f"{op.node}@{op.time_ns // 1000 / 1e6:.6f}" if op.node else ""
    return ""


def _other_tails(run: StoredRun) -> Mapping[str, Sequence[str]]:
    """Return the logs that the section on pods does not show, such as that of the helper pods."""
    tails = run.log_tails.items()
    return {name: lines for name, lines in tails if lines and name not in run.spec.nodes}


def _log_lines(run: StoredRun, result: Result) -> Mapping[str, Sequence[LogLine]]:
    """Return the nodes' log lines from around the time of the first anomalies."""
    shown = examples_first(kinds_of(result))[:CARDS_MAX]
    indexes = {index for finding in shown for index in finding.anomaly.ops}
    times_ns = [op.time_ns for op in pick(run.history, indexes).values()]
    return log_lines_around(run.path / "logs", times_ns, started_wall_ns(run.events))


def _merged_log(run: StoredRun, result: Result) -> Sequence[str]:
    """Return the part of a failed run's merged log that leads up to the first anomaly."""
    if result.verdict == VALID or not merged_log_of(run.path):
        return ()
    indexes = [index for finding in findings(result)[:1] for index in finding.anomaly.ops]
    times_ns = [op.time_ns for op in pick(run.history, indexes).values()]
    return merged_lines_until(run, max(times_ns, default=sys.maxsize), _MERGED_LINES_MAX)


def write_history_report(history: History, result: Result, source: Path, path: Path) -> None:
    """Write the report of a history file that was checked against a model."""
    facts = {"run": str(source), "version": full_version()}
    _write(path, ReportData(result=result, history=history, facts=facts))


def _write(path: Path, data: ReportData) -> None:
    try:
        write_report(path, data)
    except OSError as error:
        raise HostError(
            f"cannot write the report {path}: {error.strerror}. The verdict of a stored run "
            "is still available in its result.json"
        ) from error


def _ci_facts(run: StoredRun) -> Mapping[str, str]:
    """Return the tested commit, its branch, and the URL of the CI job."""
    if run.ci is None:
        return {}
    facts = {"commit": run.ci.commit, "branch": run.ci.branch, "CI job": run.ci.url}
    return {name: text for name, text in facts.items() if text}


def _build_facts(run: StoredRun) -> Mapping[str, str]:
    """Return the version that ran the test, unless it is the one in the report's footer."""
    if run.recorded_by is None or run.recorded_by == current_build():
        return {}
    return {"recorded by": f"splitbrain {run.recorded_by}"}


def _facts(parts: Parts, faults: FaultSet, path: Path) -> Mapping[str, Any]:
    from splitbrain.nemesis.faults.clock import beyond_size

    spec, system = parts.spec, parts.system
    model = system.faults(spec).kinds
    nemesis_kinds = {
        name: faults.nemeses[name].kinds for name in spec.nemesis if name in faults.nemeses
    }
    # System-specific faults have no kind, and are part of every fault model.
    outside_model = [
        name
        for name, kinds in nemesis_kinds.items()
        if kinds and not kinds & frozenset(model) and name not in system.faults(spec).also
    ]
    outside_model += sorted(
        beyond_size(spec, frozenset().union(*nemesis_kinds.values()), model)
    )
    return {
        "command": rerun_command(spec, system, path),
        "times": instruments_of(system).times(spec)
        or {"operation_timeout": op_timeout_of(system, spec)},
        "outside": outside_model,
        "host": f"{platform.system()} {platform.release()}, Python {platform.python_version()}",
    }
