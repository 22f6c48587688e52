"""Verifies a finding of a sweep of existing tests, by sweeping the tests that have shown it.

A fix moves lines and may move calls, so all call sites of those tests get all faults.
"""

from __future__ import annotations

import time
from pathlib import Path

from splitbrain.campaigns.verify.trials import Trial
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.errors import CannotError, RequestError
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.damage import Damage
from splitbrain.results.findings.identity import Identity
from splitbrain.results.stored_sweeps import is_sweep, read_sweep, site_finding
from splitbrain.results.suite_sweeps import SiteFailure, SiteFinding
from splitbrain.results.sweeps import SweepRecord
from splitbrain.sweeps.replay import Repetition, run_quietly, stored_repetition


def located_finding(argument: str, store: Path) -> tuple[Path, SiteFinding] | None:
    """Return the sweep and the finding that an argument names, if that is at a call site.

    Raises:
        RequestError: the argument is a sweep that has several such findings.
    """
    path = Path(argument)
    if is_sweep(path):
        findings = read_sweep(path).findings
        if len(findings) > 1:
            names = ", ".join(finding.id for finding in findings)
            raise RequestError(f"{path} has several findings. Choose from {names}")
        return (path.resolve(), findings[0]) if findings else None
    located = None if (path / "spec.json").exists() else site_finding(argument, store)
    if located is None:
        return None
    sweep, finding = located
    if not is_sweep(sweep):
        raise RequestError(
            f"an older version of splitbrain has recorded {sweep}. Run the sweep again"
        )
    return sweep.resolve(), finding


def _stack_of(failure: SiteFailure) -> tuple[str, ...]:
    return failure.path, failure.function, failure.source, *failure.callers


class SiteBuild:
    """The project as it is now, in the directory where the sweep ran.

    Attributes:
        directory: the sweep.
        rate: a confirmed failure has recurred at least this often.
    """

    rate = Counts(2, 2)

    def __init__(self, sweep: Path, finding: str, store: Path, seconds: float) -> None:
        self.directory = sweep
        self._store = store
        self._end_s = time.monotonic() + seconds
        record = read_sweep(sweep)
        self._finding = next(each for each in record.findings if each.id == finding)
        self._beside = {
            _stack_of(failure)
            for other in record.findings
            for failure in other.failures
            if other is not self._finding
        }
        self._beside -= set(map(_stack_of, self._finding.failures))
        self.identity = Identity(symptoms=(finding,))
        failures = self._finding.failures
        repetitions = [stored_repetition(sweep, record, each.command) for each in failures]
        self._tests = list(dict.fromkeys(each.words[1] for each in repetitions))
        program, _, *options = repetitions[0].words
        whole = Repetition((program, *self._tests, *options), repetitions[0].directory)
        self.repetition = whole.without_attempt()

    def repeat(self, identity: Identity) -> Trial:
        minutes = max(1.0, self._end_s - time.monotonic()) / 60
        sweep = run_quietly(self.repetition.of_sweep("calls", minutes), self._store)
        record = read_sweep(sweep)
        if record.reason == "error":
            raise CannotError(f"{record.sentence} (see {sweep})")
        names = [
            self._finding.id if self._is_same(failure) else f"{finding.id}, at {failure.place}"
            for finding in record.findings
            for failure in finding.failures
            if _stack_of(failure) not in self._beside
        ]
        doubt = self._doubt(record)
        verdict = VALID
        if names:
            verdict = INVALID
        elif doubt:
            verdict = UNKNOWN
        sentence = doubt if verdict == UNKNOWN else record.sentence
        return Trial(
            directory=sweep,
            result=Result(verdict=verdict, summary=sentence),
            sentence=sentence,
            damages=tuple(Damage((name,)) for name in dict.fromkeys(names)),
        )

    def _is_same(self, failure: SiteFailure) -> bool:
        """Whether it has the finding's function, or else its test, its fault and its request."""
        for each in self._finding.failures:
            if (each.path, each.function) == (failure.path, failure.function):
                return True
            if (each.test, each.fault, each.kind) == (
                failure.test,
                failure.fault,
                failure.kind,
            ):
                return True
        return False

    def _doubt(self, record: SweepRecord) -> str:
        if record.doubt:
            return record.doubt
        if record.counts.get("tests_swept", 0) < len(self._tests):
            return "a test of the finding now fails without faults, is skipped or makes no call"
        return ""

    def report(self, trial: Trial) -> Path:
        return trial.directory / "report.html"
