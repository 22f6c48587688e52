"""Repeats the failed attempt of a sweep, or all of its attempts, by running its command again."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.campaigns.verify.trials import Trial
from splitbrain.checkers.runs.attempts import FAILED_CHECK, PROGRAM_DOWN, name_of
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.errors import CannotError, RequestError
from splitbrain.results.attempt_calls import calls_of
from splitbrain.results.baselines import UNREADABLE
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.damage import Damage
from splitbrain.results.findings.identity import Identity
from splitbrain.results.runs import read_run
from splitbrain.results.stored_sweeps import (
    attempt_result,
    is_sweep,
    read_sweep,
    steps_of,
    sweep_of,
)
from splitbrain.results.sweeps import AttemptRecord, SweepRecord, attempt_directory
from splitbrain.sweeps.replay import Repetition, repetition_of, run_quietly


class _Calls(NamedTuple):
    """The calls of a sweep's first recording, and those of one of its attempts."""

    usual: list[tuple[str, ...]]
    with_fault: list[tuple[str, ...]]


class AttemptBuild:
    """The application as it is now, in the directory where the sweep ran.

    Attributes:
        directory: the failed attempt.
        identity: the name of the check that failed in it, or of the program that stayed down.
        rate: how often the sweep's confirmations failed.
        record: the sweep that has found the failure.
        has_other_calls: whether a repetition has made other calls than the sweep did, with the
            fault or without it. The bug may then have moved to a call that the attempt does not strike.

    Raises:
        RequestError: ``path`` is neither a failed attempt nor a sweep that has one.
    """

    def __init__(self, path: Path, store: Path) -> None:
        self.repetition = repetition_of(path)
        self._store = store
        sweep = path if is_sweep(path) else sweep_of(path)
        assert sweep is not None
        self.record = record = read_sweep(sweep)
        number = str(record.failure) if sweep == path else path.resolve().name
        if sweep == path and record.failure is None:
            number = record.leads[0].run.removeprefix("runs/")
        attempt = next((each for each in record.attempts if str(each.number) == number), None)
        if attempt is None or attempt.result != "failed":
            raise RequestError(
                f"{path}: no check has failed, so there is no finding to verify. For a lead, first "
                "add a check that rejects its state, and run the sweep again"
            )
        self._steps = steps_of(attempt)
        self._calls = _compared_calls(sweep, attempt)
        self.has_other_calls = False
        self.directory = attempt_directory(sweep, attempt.number)
        self.identity = Identity.of(_damage_of(self.directory))
        self._is_down = self.identity.symptoms[0].startswith(PROGRAM_DOWN)
        results = [
            each.result
            for each in _with_steps(record.attempts, self._steps)
            if each.purpose == "confirmation" and each.number > attempt.number
        ]
        self.rate = Counts(results.count("failed"), len(results))

    def repeat(self, identity: Identity) -> Trial:
        sweep, record = self._run(self.repetition)
        attempts = _with_steps(record.attempts, self._steps)
        trial = self._trial(sweep, record, attempts)
        if not attempts or self._steps == ("none",):
            return trial
        calls = _compared_calls(sweep, attempts[-1])
        if trial.result.verdict == VALID:
            self.has_other_calls |= calls != self._calls
        elif all(attempt.result == "missed" for attempt in attempts):
            self.has_other_calls = True
            has_target = any(fault.calls for fault in attempts[-1].faults[:1])
            return replace(
                trial, is_obsolete=calls.usual != self._calls.usual and not has_target
            )
        return trial

    def sweep(self, minutes: float) -> Trial:
        """Run the whole sweep. Only the failures that its verdict describes count."""
        sweep, record = self._run(self.repetition.of_sweep(self.record.depth, minutes))
        shown = {f"runs/{record.failure}", *(lead.run for lead in record.leads)}
        attempts = [each for each in record.attempts if f"runs/{each.number}" in shown]
        return self._trial(sweep, record, attempts)

    def _run(self, repetition: Repetition) -> tuple[Path, SweepRecord]:
        sweep = run_quietly(repetition, self._store)
        record = read_sweep(sweep)
        if record.reason == "error":
            raise CannotError(f"{record.sentence} (see {sweep})")
        return sweep, record

    def _trial(
        self, sweep: Path, record: SweepRecord, attempts: Sequence[AttemptRecord]
    ) -> Trial:
        has_passed = record.verdict == VALID or (self._is_down and _has_started(record))
        # A failure counts even if it was not confirmed, unless the sweep has found it to be its own.
        damages = tuple(
            _damage_of(attempt_directory(sweep, attempt.number))
            for attempt in attempts
            if attempt.result == "failed" and not has_passed
        )
        verdict = VALID if has_passed else INVALID if damages else UNKNOWN
        return Trial(
            directory=sweep,
            result=Result(verdict=verdict, summary=record.sentence, reason=record.reason),
            sentence=record.sentence,
            damages=tuple(dict.fromkeys(damages)),
            may_be_cut_short=bool(damages),  # the first failed check ends an attempt
        )

    def report(self, trial: Trial) -> Path:
        return trial.directory / "report.html"


def _with_steps(attempts: Sequence[AttemptRecord], steps: Sequence[str]) -> list[AttemptRecord]:
    return [attempt for attempt in attempts if steps_of(attempt) == steps]


def _compared_calls(sweep: Path, attempt: AttemptRecord) -> _Calls:
    return _Calls(
        usual=_calls_in(attempt_directory(sweep, 1)),
        with_fault=_calls_in(attempt_directory(sweep, attempt.number)),
    )


def _calls_in(directory: Path) -> list[tuple[str, ...]]:
    """Keep the order of each caller's calls, because a fix may only have changed that."""
    try:
        calls = calls_of(read_run(directory))
    except UNREADABLE:  # so all calls count as changed
        return []
    calls.sort(key=lambda call: call.caller)
    return [(*call.name, call.outcome) for call in calls if not call.is_background]


def _has_started(record: SweepRecord) -> bool:
    """Whether a sweep that is not valid only has no check, or has leads of other kinds."""
    is_complete = record.reason in (None, "no-check") and record.failure is None
    return is_complete and all(lead.harm != "down" for lead in record.leads)


def _damage_of(directory: Path) -> Damage:
    run = read_run(directory)
    anomalies = attempt_result(run).anomalies
    if anomalies and anomalies[0].kind == PROGRAM_DOWN:
        node = run.history[anomalies[0].ops[0]].value["node"]
        return Damage((f"{PROGRAM_DOWN}: {node.rpartition('-')[0]}",))
    name = name_of(run.history[anomalies[0].ops[0]]) if anomalies else "the test"
    return Damage((f"{FAILED_CHECK}: {name}",))
