"""Repeats a test on one build, or alternately on two, until there is an answer."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from splitbrain.campaigns.verify.trials import Build, Trial
from splitbrain.env.removal import remove_directory
from splitbrain.errors import SplitbrainError
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.decision import ORIGINAL_PASSES, Answer, Decision
from splitbrain.results.findings.identity import Identity, Outcome, counts_of
from splitbrain.results.findings.verification import BuildRuns, OtherFinding, Reason

_ERRORS_MAX: Final = 2
"""A build that fails to run this often in a row is broken. A single error may be a busy port."""


class Arm:
    """A build and its trials. Only the first trial of each finding keeps its directory."""

    def __init__(self, build: Build) -> None:
        self._build = build
        self.trials: list[Trial] = []
        self.error: SplitbrainError | None = None
        self._errors = self._errors_in_row = self._interruptions = 0
        self._problem: str | None = None
        self._failure: Trial | None = None
        self._has_unknown = False
        self._reports: dict[Path, Path] = {}
        self._others: dict[str, OtherFinding] = {}

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

    def symptom(self, identity: Identity) -> str:
        """Return the symptom that the first failure has shown, or "" if there was none."""
        damage = identity.find(self._failure.damages) if self._failure else None
        return damage.symptoms[0] if damage else ""

    @property
    def is_broken(self) -> bool:
        return self._errors_in_row >= _ERRORS_MAX

    def repeat(self, identity: Identity) -> Trial | None:
        """Perform one trial. Return None after an error."""
        try:
            trial = self._build.repeat(identity)
        except KeyboardInterrupt:
            self._interruptions += 1
            raise
        except SplitbrainError as error:
            self.error, self._problem = error, error.with_notes
            self._errors += 1
            self._errors_in_row += 1
            return None
        self._errors_in_row = 0
        self.trials.append(trial)
        self._keep_evidence(trial, identity)
        if trial.directory not in self._reports:
            remove_directory(trial.directory, ignore_errors=True)
        return trial

    def _keep_evidence(self, trial: Trial, identity: Identity) -> None:
        outcome = trial.outcome(identity)
        if outcome == "failed" and self._failure is None:
            self._failure = trial
            self._report(trial)
        is_expected = trial.has_same_seed or trial.is_obsolete
        if outcome == "unknown" and not (self._has_unknown or is_expected):
            self._has_unknown = True
            self._problem = f"{trial.sentence}: {self._report(trial)}"
        for damage in trial.damages:
            if identity.find([damage]) is None:
                symptom = damage.symptoms[0]
                other = self._others.get(symptom) or OtherFinding(
                    symptom=symptom, runs=0, report=self._report(trial)
                )
                self._others[symptom] = replace(other, runs=other.runs + 1)

    def _report(self, trial: Trial) -> str:
        if trial.directory not in self._reports:
            self._reports[trial.directory] = self._build.report(trial)
        return str(self._reports[trial.directory])

    def decide(self, identity: Identity, decision: Decision) -> Decision:
        """Add the outcomes of all trials to a new decision, and return it."""
        for outcome in self._outcomes(identity):
            decision.add(outcome)
        return decision

    def counts(self, identity: Identity) -> Counts:
        return counts_of(self._outcomes(identity))

    def _outcomes(self, identity: Identity) -> list[Outcome]:
        """Evaluate all trials again, because the identity may have grown since they ran."""
        return [trial.outcome(identity) for trial in self.trials if not trial.has_same_seed]

    def summary(self, identity: Identity) -> BuildRuns:
        outcomes = Counter(self._outcomes(identity))
        failure = self._failure
        return BuildRuns(
            failed=outcomes["failed"],
            passed=outcomes["passed"],
            other=outcomes["other"],
            unknown=outcomes["unknown"],
            errors=self._errors,
            interrupted=self._interruptions,
            same_seed=next((t.outcome(identity) for t in self.trials if t.has_same_seed), None),
            summary=failure.sentence if failure else None,
            run=str(failure.directory) if failure else None,
            report=self._report(failure) if failure else None,
            problem=self._problem,
            other_findings=tuple(self._others.values()),
        )


class Verification:
    """Decides whether a build has a finding.

    Args:
        earlier: how often the test failed with the bug. With an old build, its runs are used instead.
        original: the new build with the test from which this one was shrunk. It runs once the
            shrunk test has passed often enough or cannot tell, and must pass as well.
        passes: a fixed number of passes that suffices, regardless of the failure rate.
        is_measured: whether the new build's counts suffice. Until then, runs continue even if the
            answer is known.

    Attributes:
        identity: the finding, with the other findings that have occurred beside it.
    """

    def __init__(
        self,
        identity: Identity,
        earlier: Counts,
        new: Build,
        old: Build | None = None,
        *,
        confidence: float,
        original: Build | None = None,
        passes: int = 0,
        is_measured: Callable[[Counts], bool] = lambda _: True,
    ) -> None:
        self.identity = identity
        self.new, self.old = Arm(new), Arm(old) if old else None
        self.original = Arm(original) if original else None
        self._earlier, self._confidence, self._is_measured = earlier, confidence, is_measured
        self._passes = passes

    @property
    def decision(self) -> Decision:
        rate = self.old.counts(self.identity) if self.old else self._earlier
        decision = Decision(rate, self._confidence, passes=self._passes)
        return self.new.decide(self.identity, decision)

    @property
    def answer(self) -> Answer:
        if self.original and self.original.has_failed:
            return "present"
        if self.original and self._first_answer == "gone":
            return self._original_decision.answer
        return self._first_answer

    @property
    def passes_left(self) -> int:
        further = self._original_decision.passes_left if self.original else 0
        return self.decision.passes_left + further

    @property
    def _first_answer(self) -> Answer:
        """The answer without the original test."""
        if self.new.has_failed:
            return "present"
        if self.old and not self.old.counts(self.identity).failed:
            return "unknown"
        return self.decision.answer

    @property
    def _original_decision(self) -> Decision:
        decision = Decision(passes=ORIGINAL_PASSES)
        return self.original.decide(self.identity, decision) if self.original else decision

    def run(self, seconds: float, is_interrupted: Callable[[], bool]) -> Reason | None:
        """Repeat the test. Return None if there is an answer, and otherwise the reason."""
        end_s = time.monotonic() + seconds
        arm, reason = self.new, None
        while self.answer == "unknown" or not self._is_measured(self.decision.counts):
            reason = "interrupted" if is_interrupted() else self._obstacle()
            if reason is None and time.monotonic() >= end_s:
                reason = "budget"
            if reason is not None:
                break
            try:
                self._learn_from(arm.repeat(self.identity))
            except KeyboardInterrupt:
                reason = "interrupted"
                break
            arm = self._arm_after(arm)
        return reason if self.answer == "unknown" else None

    def _arm_after(self, arm: Arm) -> Arm:
        if self.answer != "unknown":
            return self.new
        if self.original and (self._first_answer == "gone" or self.decision.is_stalled):
            return self.original
        return self.old if self.old and arm is self.new else self.new

    def _learn_from(self, trial: Trial | None) -> None:
        """Findings that have occurred beside this one do not hide it."""
        if trial is None or self.identity.find(trial.damages) is None:
            return
        others = [each for each in trial.damages if self.identity.find([each]) is None]
        beside = tuple(symptom for damage in others for symptom in damage.symptoms)
        self.identity += Identity(symptoms=(), beside=beside)

    def _obstacle(self) -> Reason | None:
        """Return why further runs cannot lead to an answer."""
        if any(arm and arm.is_broken for arm in (self.new, self.old, self.original)):
            return "error"
        if any(trial.is_obsolete for trial in self.new.trials):
            return "changed-calls"
        if self._first_answer == "gone" or self.decision.is_stalled:
            may_fail = self.original and not self._original_decision.is_finished
            return None if may_fail or self.answer == "gone" else "undecided"
        if self.old is None:
            return None
        old = self.old.decide(self.identity, Decision(self._earlier, self._confidence))
        if old.is_stalled:
            return "undecided"
        return "old-build-passes" if old.answer == "gone" else None
