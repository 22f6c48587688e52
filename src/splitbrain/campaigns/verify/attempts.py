"""Repeats the failed attempt of a sweep, by running the sweep's command again."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from splitbrain.campaigns.sweep.replay import Repetition, repetition_of, run_quietly
from splitbrain.campaigns.verify.trials import Trial
from splitbrain.checkers.runs.attempts import FAILED_CHECK, PROGRAM_DOWN, name_of
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.env.removal import remove_directory
from splitbrain.errors import CannotError, RequestError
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


class AttemptBuild:
    """The application as it is now, in the directory where the sweep ran.

    Attributes:
        directory: the failed attempt.
        identity: the name of the check that failed in it, or of the program that stayed down.
        rate: how often the sweep's confirmations failed.
        sweep_command: the command for the whole sweep.
        has_one_fault: whether the attempt has neither a second fault nor an order of requests.
        has_other_calls: whether a repetition has found other calls than the sweep did. The number of
            an occurrence may then refer to another call.

    Raises:
        RequestError: ``path`` is neither a failed attempt nor a sweep that has one.
    """

    def __init__(self, path: Path, store: Path) -> None:
        self.repetition = repetition_of(path)
        self._store = store
        sweep = path if is_sweep(path) else sweep_of(path)
        assert sweep is not None
        record = read_sweep(sweep)
        number = str(record.failure) if sweep == path else path.resolve().name
        if sweep == path and record.failure is None:
            number = record.leads[0].run.removeprefix("runs/")
        attempt = next((each for each in record.attempts if str(each.number) == number), None)
        if attempt is None or attempt.result != "failed":
            raise RequestError(
                f"{path}: no check has failed, so there is no finding to verify. For a lead, first "
                "add a check that rejects its state, and run the sweep again"
            )
        self._steps, self._calls = steps_of(attempt), _calls_of(record)
        self.sweep_command = record.command
        self.has_one_fault = len(attempt.faults) == 1 and not attempt.order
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
        """If the calls have changed, a pass requires one at each occurrence of the fault's call."""
        trial = self._attempt(self.repetition, self._steps)
        record = read_sweep(trial.directory)
        if trial.result.verdict != VALID or self._steps == ("none",):
            return trial
        if _calls_of(record) == self._calls:
            return trial
        self.has_other_calls = True
        for steps in self._other_occurrences(record):
            remove_directory(trial.directory, ignore_errors=True)
            trial = self._attempt(self.repetition.of_attempt(steps), steps)
            if trial.result.verdict != VALID:
                break
        return trial

    def _other_occurrences(self, record: SweepRecord) -> list[tuple[str, ...]]:
        """Return the planned attempts that differ from this one only in the occurrence."""
        if not self.has_one_fault:
            return []
        planned = dict.fromkeys(map(steps_of, record.remaining))
        return [
            steps
            for steps in planned
            if steps != self._steps and _unnumbered(steps) == _unnumbered(self._steps)
        ]

    def _attempt(self, repetition: Repetition, steps: tuple[str, ...]) -> Trial:
        sweep = run_quietly(repetition, self._store)
        record = read_sweep(sweep)
        if record.reason == "error":
            raise CannotError(f"{record.sentence} (see {sweep})")
        has_passed = record.verdict == VALID or (self._is_down and _has_started(record))
        # A failure counts even if it was not confirmed, unless the sweep has found it to be its own.
        damages = tuple(
            _damage_of(attempt_directory(sweep, attempt.number))
            for attempt in _with_steps(record.attempts, steps)
            if attempt.result == "failed" and not has_passed
        )
        verdict = VALID if has_passed else INVALID if damages else UNKNOWN
        return Trial(
            directory=sweep,
            result=Result(verdict=verdict, summary=record.sentence),
            sentence=record.sentence,
            damages=tuple(dict.fromkeys(damages)),
            may_be_cut_short=bool(damages),  # the first failed check ends an attempt
        )

    def report(self, trial: Trial) -> Path:
        return trial.directory / "report.html"


def _with_steps(attempts: Sequence[AttemptRecord], steps: Sequence[str]) -> list[AttemptRecord]:
    return [attempt for attempt in attempts if steps_of(attempt) == steps]


def _unnumbered(steps: Sequence[str]) -> list[str]:
    return [step.rpartition("#")[0] for step in steps]


def _calls_of(record: SweepRecord) -> set[tuple[str, str, str, str, int]]:
    """Return the calls that the test causes without faults, and that a fault can strike."""
    return {
        (call.caller, call.callee, call.shape, call.outcome, call.occurrence)
        for call in record.calls
        if not (call.is_idle or call.is_recovery or call.skipped)
    }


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
