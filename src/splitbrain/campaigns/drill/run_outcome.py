"""One run and its record, even if the run breaks.

The drill's process and the processes for early runs share this code, so their records are the same.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from splitbrain.campaigns.drill.matrix import Scenario
from splitbrain.campaigns.drill.verdicts import figures_of, shortfalls
from splitbrain.checkers.kinds import matches_expected
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import CannotError, RequestError, SplitbrainError, tell_unforeseen
from splitbrain.results.drill.record import RunRecord
from splitbrain.runner.run import Abandoned, Finished

Run = Callable[[TestSpec, Path], Finished]
"""Runs one test, with its run directory made in the given store."""
RerunCommand = Callable[[TestSpec, Path], str]
"""Returns the command line that repeats a spec, whose run is in that directory."""


class RunOutcome(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The outcome of a run.

    Attributes:
        whole: it was not cut short, so its duration is typical for other runs.
        interrupted: the user ended it, and the drill.
        informative: the result depends on the seed: neither the machine nor the user ended the run.
    """

    run: RunRecord
    whole: bool = True
    interrupted: bool = False
    informative: bool = True


def newest_run(store: Path) -> Path | None:
    """The newest run in ``store``, or None."""
    try:
        return store / os.readlink(store / "latest")
    except OSError:
        return None


def make_run(
    scenario: Scenario,
    store: Path,
    *,
    run: Run,
    rerun_command: RerunCommand,
    clock: Callable[[], float],
    find_newest_run: Callable[[Path], Path | None] = newest_run,
) -> RunOutcome:
    """Make one run, with the seed in the scenario's spec."""
    spec = scenario.spec
    previous_run = find_newest_run(store)
    began_s = clock()
    try:
        finished = run(spec, store)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a broken run must not end the drill
        current_run = find_newest_run(store)
        outcome = outcome_of_error(
            error,
            spec,
            "" if current_run is None or current_run == previous_run else str(current_run),
            rerun_command,
        )
    else:
        outcome = RunOutcome(
            run=_make_record(finished, scenario), interrupted=finished.interrupted
        )
    record = msgspec.structs.replace(outcome.run, seconds=round(clock() - began_s, 3))
    return msgspec.structs.replace(outcome, run=record)


def outcome_of_error(
    error: BaseException, spec: TestSpec, directory: str, rerun_command: RerunCommand
) -> RunOutcome:
    """The outcome of a run that ended with an error; ``directory`` is empty if it has none."""
    is_expected_error = isinstance(error, SplitbrainError)
    words = str(error) if is_expected_error else tell_unforeseen(error)
    command = ""
    with contextlib.suppress(Exception):  # the cause of the error may affect this, too
        command = rerun_command(spec, Path(directory))
    run = RunRecord(
        seed=spec.seed,
        verdict="error",
        exit_code=getattr(error, "exit_code", 4) if is_expected_error else 4,
        sentence=one_line(words),
        reason=type(error).__name__,
        directory=directory,
        again=command,
    )
    return RunOutcome(
        run=run,
        whole=False,
        interrupted=isinstance(error, Abandoned),
        informative=not isinstance(error, Abandoned | CannotError | RequestError),
    )


def _make_record(finished: Finished, scenario: Scenario) -> RunRecord:
    result = finished.result
    figures = figures_of(result)
    kinds = tuple(dict.fromkeys(anomaly.kind for anomaly in result.evidence))
    missed, absent = shortfalls(scenario.accept, figures)
    reason = result.reason
    if finished.interrupted and result.verdict == "unknown":
        reason = "unfinished"
    elif result.verdict == scenario.expect == "valid" and absent and not missed:
        reason = "no-figure"
    return RunRecord(
        seed=finished.spec.seed,
        verdict=result.verdict,
        exit_code=finished.exit_code,
        sentence=one_line(finished.sentence),
        reason=reason,
        missed=(*missed, *absent, *_missed_kinds(result.verdict, kinds, scenario)),
        kinds=kinds,
        figures=figures,
        operations=finished.operations,
        directory=str(finished.directory),
        again=finished.again,
    )


def _missed_kinds(verdict: str, kinds: Sequence[str], scenario: Scenario) -> list[str]:
    if verdict != "invalid" or not scenario.kinds or matches_expected(scenario.kinds, kinds):
        return []
    return [f"found {', '.join(kinds)}; demanded one of {', '.join(scenario.kinds)}"]


def one_line(text: str) -> str:
    """The text on one line, without unpaired surrogates, which cannot be encoded."""
    return " ".join(text.encode(errors="replace").decode().split())
