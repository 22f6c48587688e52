"""The result of ``splitbrain verify``, as data and as text."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Literal

import msgspec

from splitbrain.checkers.verdict import INVALID
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.decision import Answer
from splitbrain.results.findings.identity import Identity
from splitbrain.results.text import plural, visible, without_verdict
from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out, paragraph

Reason = Literal[
    "budget",
    "undecided",
    "old-build-passes",
    "error",
    "interrupted",
    "missing-test",
    "changed-calls",
    "older-simulator",
]
_NEXT_STEPS: Final[dict[Reason | None, str]] = {
    "old-build-passes": "check that the old build has the bug, or shrink the run to raise its rate",
    "error": "fix the error, and verify again",
    "missing-test": "continue the hunt, which repeats every test of the finding",
    "changed-calls": "fix what keeps the sweep from passing, and verify again",
    "older-simulator": "hunt again in the build with the bug, and verify the new finding",
}


class OtherFinding(msgspec.Struct, frozen=True, kw_only=True):
    """A different failure that occurred during a verification.

    Attributes:
        symptom: its most harmful kind of anomaly.
        runs: the number of runs that showed it.
        report: the report of the first of them.
    """

    symptom: str
    runs: int
    report: str


class BuildRuns(msgspec.Struct, frozen=True, kw_only=True):
    """The runs of one build. Only those that failed or passed decide the answer.

    Attributes:
        failed: the number of runs that showed the finding.
        passed: the number of runs that could have shown it, and did not.
        other: the number of runs with another finding, which may have hidden this one.
        unknown: the number of runs with an unknown verdict.
        errors: the number of runs that ended without a verdict.
        interrupted: the number of runs that a signal has ended.
        same_seed: for a simulation, the outcome with the finding's own seed, which is in none of
            the counts. Otherwise, it is null.
        summary: the verdict of the first run that showed the finding, or null.
        run: the directory of that run, or null.
        report: its report, or null.
        problem: the verdict or the error of the last run that was unknown or had an error, or null.
        other_findings: the other findings, including those of runs that failed or passed.
    """

    failed: int
    passed: int
    other: int
    unknown: int
    errors: int
    interrupted: int
    same_seed: str | None
    summary: str | None
    run: str | None
    report: str | None
    problem: str | None
    other_findings: tuple[OtherFinding, ...]


class VerifiedTest(msgspec.Struct, frozen=True, kw_only=True):
    """The answer for one test of a finding into which others were merged.

    Attributes:
        test: the directory of the run that was repeated.
        verdict: `present`, `gone` or `unknown`.
        summary: the first line of the answer for this test alone.
    """

    test: str
    verdict: Answer
    summary: str


class VerifyOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The output of `verify --json`.

    Attributes:
        verdict: `present`, `gone`, or `unknown` if the runs cannot tell.
        summary: the first line of the answer.
        reason: for an unknown verdict, a stable identifier of the reason.
        finding: how the finding was recognized.
        test: the directory of the run or attempt that was repeated.
        confidence: the confidence that `gone` requires.
        chance: the probability of as many passes in a row with the bug present. It is null
            after a failure, and if `sweep` alone shows that the finding is gone.
        passes_left: how many more runs would have to pass, or null after a failure.
        rate: the failure rate with the bug, on which `chance` rests. It comes from the old build if
            there is one, and otherwise from earlier runs.
        build: the runs of the build in question.
        old_build: the runs of the old build, or null.
        original_test: the directory of the run from which the test was shrunk, or null.
        original: the runs of that test on the build in question. It is null if there is no such
            test, or if its directory no longer exists.
        recorded: the failure rate that was saved for later verifications, or null.
        seconds: the wall-clock time.
        tests: if other findings were merged into this one, the answer for each test that was
            repeated. The other fields describe the test that decided the verdict.
        limits: further ways in which the runs could have missed the bug.
        sweep_command: the command for the whole sweep if the application's calls have changed, or
            null.
        sweep: the result of that sweep, which counts as one run, or null if it did not run.
    """

    verdict: Answer
    summary: str
    reason: Reason | None
    finding: Identity
    test: str
    confidence: float
    chance: float | None
    passes_left: int | None
    rate: Counts
    build: BuildRuns
    old_build: BuildRuns | None
    original_test: str | None
    original: BuildRuns | None
    recorded: Counts | None
    seconds: float
    tests: tuple[VerifiedTest, ...] = ()
    limits: tuple[str, ...] = ()
    sweep_command: str | None = None
    sweep: BuildRuns | None = None

    @property
    def failure(self) -> BuildRuns | None:
        """The runs of the build in question among which the finding has occurred."""
        groups = (self.build, self.original, self.sweep)
        return next((runs for runs in groups if runs and runs.report), None)


def percent(share: float) -> str:
    """Format a probability, without rounding it to 0% or 100%.

    >>> percent(0.95), percent(0.999), percent(0.0476), percent(0.00004)
    ('95%', '99.9%', '4.76%', '0.004%')
    """
    return f"{100 * share:.{3 if share < 0.5 else 8}g}%"


def verification_text(output: VerifyOutput) -> str:
    """Format the answer, its evidence and the next step."""
    entries = [
        *_evidence(output),
        *_tested(output),
        *_limits(output),
        *_advice(output),
        *_reports(output),
    ]
    return "\n".join((visible(output.summary), *lay_out(entries, Form.FULL)))


def _evidence(output: VerifyOutput) -> Iterator[Entry]:
    if output.failure and output.failure.summary:
        yield Entry(Label.DETAIL, without_verdict(output.failure.summary, INVALID))
    if output.verdict == "gone" and output.chance is not None:
        text = f"with the bug, this many passes would have a chance of {percent(output.chance)}"
        yield Entry(Label.DETAIL, text)
    for test in output.tests:
        yield Entry(Label.DETAIL, f"{test.test}: {test.summary}")
    for where, runs in _builds(output):
        for other in runs.other_findings:
            text = f"another bug, {other.symptom}, in {plural(other.runs, 'run')}{where}"
            yield Entry(Label.FOUND, f"{text}: {other.report}")


def _builds(output: VerifyOutput) -> Iterator[tuple[str, BuildRuns]]:
    """Yield each group of runs, with the words that distinguish it."""
    yield "", output.build
    if output.original:
        yield " of the original test", output.original
    if output.sweep:
        yield " of the whole sweep", output.sweep
    if output.old_build:
        yield " of the old build", output.old_build


def _tested(output: VerifyOutput) -> Iterator[Entry]:
    old, original = output.old_build, output.original
    yield Entry(Label.TESTED, f"{'the new build: ' if old else ''}{_counts_text(output.build)}")
    if old:
        yield Entry("", f"the old build: {_counts_text(old)}")
    elif output.rate.tried:
        yield Entry("", f"earlier, {output.rate} runs failed with the bug")
    if original and (
        original.same_seed
        or original.failed
        or original.passed
        or original.other
        or original.unknown
    ):
        yield Entry("", f"the original test, {output.original_test}: {_counts_text(original)}")
    if output.sweep:
        text = f"the whole sweep, because the calls have changed: {_counts_text(output.sweep)}"
        yield Entry("", text)
    if output.recorded:
        text = f"the failure rate, {output.recorded} runs, was saved for the next verification"
        yield Entry("", text)


def _limits(output: VerifyOutput) -> Iterator[Entry]:
    for where, runs in _builds(output):
        if runs.problem:
            yield Entry(Label.UNCHECKED, f"a run{where} had no verdict:")
            yield from (Entry("", line) for line in runs.problem.splitlines())
    if output.verdict == "present":
        return
    if not (output.old_build or output.rate.tried):
        text = (
            "all failure rates are equally likely, because the rate of the bug was not measured"
        )
        yield Entry(Label.ASSUMED, text)
    if output.verdict == "gone" and output.chance is not None:
        yield from _limits_of_gone(output)
    for limit in output.limits:
        yield from paragraph(Label.UNTESTED, limit)


def _limits_of_gone(output: VerifyOutput) -> Iterator[Entry]:
    build = output.build
    rare = 1 - (1 - output.confidence) ** (1 / build.passed)
    text = f"a bug that fails fewer than {rare:.0%} of the runs may remain; --runs lowers this limit"
    yield Entry(Label.UNTESTED, text)
    others = [each.symptom for each in build.other_findings]
    if companions := [name for name in others if name in output.finding.beside]:
        risk = "which has occurred together with this finding, but could now hide it"
        text = f"some runs passed with {', '.join(companions)}, {risk}"
        yield from paragraph(Label.WARNING, text)
    if output.original_test and not output.original:
        yield Entry(Label.UNTESTED, "a shrunk test can miss the bug after a change of timing,")
        yield Entry("", f"and its original no longer exists: {output.original_test}")


def _counts_text(runs: BuildRuns) -> str:
    text = f"{runs.failed} failed, {runs.passed} passed"
    uncounted = [
        f"{number} {what}"
        for number, what in (
            (runs.other, "with another finding"),
            (runs.unknown, "unknown"),
            (runs.errors, "with an error"),
            (runs.interrupted, "interrupted"),
        )
        if number
    ]
    if uncounted:
        text += f"; not counted: {', '.join(uncounted)}"
    if runs.same_seed is None:
        return text
    seed = {"other": "showed another finding", "unknown": "had no verdict"}
    return f"the original seed {seed.get(runs.same_seed, runs.same_seed)}; other seeds: {text}"


def _reports(output: VerifyOutput) -> Iterator[Entry]:
    if output.failure and output.failure.report:
        yield Entry(Label.REPORT, output.failure.report)
    if output.old_build and output.old_build.report:
        yield Entry(Label.REPORT, f"of the old build: {output.old_build.report}")


def _advice(output: VerifyOutput) -> Iterator[Entry]:
    yield Entry(Label.NEXT, _next_step(output))
    is_measured = output.rate.tried or output.old_build
    if output.verdict != "present" and not is_measured and output.reason in (None, "budget"):
        yield Entry(
            "", "to need fewer runs, first verify a build that has the bug, with --runs 5"
        )


def _next_step(output: VerifyOutput) -> str:
    if output.verdict == "present":
        if output.build.report or output.sweep:
            return "fix the bug, and verify again"
        return (
            "fix the bug, and verify again; --original skips the shrunk test, which missed it"
        )
    has_others = output.build.other_findings or (
        output.original and output.original.other_findings
    )
    if output.reason == "budget" and output.sweep_command:
        return "allow more --minutes, so that the whole sweep can finish"
    if output.verdict == "gone" and has_others:
        return "read the reports of the other findings, which may have the same cause"
    if output.reason == "budget":
        left = plural(output.passes_left or 1, "more run")
        return f"allow more --minutes; at least {left} would have had to pass"
    if output.reason == "undecided":
        other = "verify a shrunk run"
        if output.original and not output.build.passed:
            other = "add --original"
        return f"fix what keeps the runs from passing, or {other}"
    return _NEXT_STEPS.get(output.reason, "")
