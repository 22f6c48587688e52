"""Turns a finished run into its part of a hunt's totals, and into warnings for the user."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from splitbrain.campaigns.hunt.outcomes.code_coverage import CodeCoverage
from splitbrain.campaigns.hunt.outcomes.findings import (
    Failure,
    HuntTotals,
    Tally,
    played_in,
    tried_in,
)
from splitbrain.campaigns.hunt.outcomes.observations import Observation
from splitbrain.campaigns.hunt.planning.untried import faults_with
from splitbrain.campaigns.hunt.workers.tasks import Reply
from splitbrain.checkers.observations import unchecked
from splitbrain.checkers.restating import statement_of
from splitbrain.checkers.runs import outside_files
from splitbrain.checkers.runs.earned import SERVED_ELSEWHERE, UNIX_LINKS, UNVERIFIED_CLIENTS
from splitbrain.checkers.runs.pod_notes import EVENT_COUNTS
from splitbrain.checkers.runs.replica_comparison import REPLICA_COMPARISON
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.hunt_text import BYPASSED, MISPLACED_DATA, NODES_UNUSED, WORKER_LOST
from splitbrain.results.verdict_layout import Entry, Label
from splitbrain.runner.result import RunResult


def totals_of(
    spec: TestSpec, reply: Reply, failures: Sequence[Failure], doubt: str
) -> HuntTotals:
    """Return a run's cost, what it tried and reached, and any unknown verdict.

    Args:
        doubt: why the run's failure does not count, or "".
    """
    run, observation = reply.value, reply.observation
    run_tally = Tally(runs=1, configurations=(spec,))
    tried = tried_in(spec, None if observation is None else observation.faults)
    counted = HuntTotals(runs=1, processor_s=reply.processor_s, tried=tried)
    if observation is not None or not spec.is_simulated:
        counted += HuntTotals(tried={faults_with(spec.vocabulary): tried["faults"]})
    if observation is not None:
        command = run.repeat_command if isinstance(run, RunResult) else ""
        counted += HuntTotals(
            faults=len(observation.faults),
            failovers=observation.failovers,
            sequences=played_in(spec, observation.plays, command),
        )
    if doubt:
        seconds = run.seconds if isinstance(run, RunResult) else 0.0
        counted += HuntTotals(simulated_s=seconds, undecided={doubt: run_tally})
    elif run is None:
        counted += HuntTotals(undecided={WORKER_LOST: run_tally})
    elif isinstance(run, RunResult):
        is_exception = any(failure.finding.sentence in run.exceptions for failure in failures)
        undecided = {}
        if run.unknown and not is_exception:
            undecided[unknown_reason(run, observation)] = run_tally
        counted += HuntTotals(
            simulated_s=run.seconds,
            runs_with_faults=int(_has_tested_fault(run)),
            undecided=undecided,
            places={
                name: run_tally
                for name, count in run.coverage.items()
                if count and name not in run.declared
            },
        )
        if run.declared:
            code = CodeCoverage.of(run, spec)
            counted += HuntTotals(code={spec.system: code})
    return counted


def _has_tested_fault(run: RunResult) -> bool:
    """Whether a fault took effect, in a run that reached its end and had working clients."""
    earned = run.result.checkers.get("earned")
    if earned is None or run.reason in ("unfinished", "vacuous"):
        return False
    return any(counts["effective"] for counts in earned.stats.get("faults", {}).values())


def warnings_of(reply: Reply) -> Iterator[str]:
    """Explain why a run tested little or nothing, if the user may be able to correct that."""
    run, observation = reply.value, reply.observation
    if isinstance(run, RunResult):
        yield from _outside_warnings(run)
        checkers = run.result.checkers
        results = (checkers[name] for name in run.spec.traits.checkers if name in checkers)
        if any("early-restart" in each.stats.get(EVENT_COUNTS, ()) for each in results):
            yield "a killed node was restarted before the fault ended"
    if observation and observation.obstacle and not observation.unimplemented:
        yield f"no operation succeeded in a run: {observation.obstacle}"
    elif isinstance(run, RunResult) and run.unknown:
        clients = _never_served(run) if observation and not observation.unimplemented else ""
        for text in filter(None, (clients, run.cause)):
            yield f"a run had no verdict: {text}"


def _outside_warnings(run: RunResult) -> Iterator[str]:
    """Name only the first file outside the data directory, so that most runs give the same text."""
    earned = run.result.checkers.get("earned")
    stats = earned.stats if earned else {}
    if names := stats.get("recovered_outside"):
        yield f"{outside_files.recovered_statement(names[:1])}. Store the data in node.data_dir."
    elif names := stats.get("written_outside"):
        yield outside_files.written_text(names[:1])


def limits_of(reply: Reply) -> Iterator[Entry]:
    """Yield the limits in a run's verdict that concern its setup, and so the whole hunt."""
    run = reply.value
    if not isinstance(run, RunResult):
        return
    for name, result in run.result.checkers.items():
        if name not in run.spec.traits.checkers:
            continue
        yield from (Entry(Label.ASSUMED, text) for text in result.assumed)
        yield from (Entry(Label.UNCHECKED, text) for text in unchecked(result))
    earned = run.result.checkers.get("earned")
    if earned and (text := earned.stats.get(UNVERIFIED_CLIENTS)):
        yield Entry(Label.ASSUMED, text)
    comparison = run.result.checkers.get(REPLICA_COMPARISON)
    if run.valid and comparison and comparison.stats.get("inconclusive"):
        yield from (Entry(Label.UNCHECKED, text) for text in unchecked(comparison))


def unknown_reason(run: RunResult, observation: Observation | None) -> str:
    """Return why a run has no verdict, even if it was stopped because clients never succeeded."""
    if "misplaced-data" in statement_of(run.result).conditions:
        return MISPLACED_DATA
    earned = run.result.checkers.get("earned")
    if earned is not None and SERVED_ELSEWHERE in earned.stats:
        return NODES_UNUSED
    if earned is not None and UNIX_LINKS in earned.stats:
        return BYPASSED
    is_stopped = run.reason == "unfinished" and _never_served(run)
    if is_stopped or (observation and observation.obstacle):
        return "vacuous"
    return run.reason or ""


def _never_served(run: RunResult) -> str:
    """Describe the clients that never had a successful operation, or return ""."""
    earned = run.result.checkers.get("earned")
    return "" if earned is None else str(earned.stats.get("never_served", ""))
