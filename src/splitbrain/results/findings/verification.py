"""The result of ``splitbrain verify``, as data and as text."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

import msgspec

from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.decision import Answer
from splitbrain.results.findings.identity import Identity
from splitbrain.results.text import plural, visible

Reason = Literal[
    "budget",
    "undecided",
    "old-build-passes",
    "error",
    "interrupted",
    "missing-test",
    "changed-calls",
]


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
        chance: the probability of as many passes in a row with the bug present, or null after a
            failure.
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


def percent(share: float) -> str:
    """Format a probability, without rounding it to 0% or 100%.

    >>> percent(0.95), percent(0.999), percent(0.0476), percent(0.00004)
    ('95%', '99.9%', '4.76%', '0.004%')
    """
    return f"{100 * share:.{3 if share < 0.5 else 8}g}%"


def verification_text(output: VerifyOutput) -> str:
    """Format the answer, its evidence and the next step."""
    lines = [output.summary]
    lines += [f"  {label:9}{text}" for label, text in _evidence(output)]
    lines += [f"{label:8}{text}" for label, text in (*_reports(output), *_advice(output))]
    return "\n".join(map(visible, "\n".join(lines).splitlines()))


def _evidence(output: VerifyOutput) -> Iterator[tuple[str, str]]:
    build, old, original = output.build, output.old_build, output.original
    if summary := build.summary or (original and original.summary):
        yield "verdict", summary
    yield "new" if old else "runs", _counts_text(build)
    if old:
        yield "old", _counts_text(old)
    elif output.rate.tried:
        yield "earlier", f"{output.rate} runs failed with the bug"
    elif output.verdict != "present":
        yield (
            "earlier",
            "the failure rate was not measured, so all rates count as equally likely",
        )
    if original and (
        original.same_seed
        or original.failed
        or original.passed
        or original.other
        or original.unknown
    ):
        yield "original", f"{_counts_text(original)} ({output.original_test})"
    if output.verdict == "gone":
        yield from _limits_of_gone(output)
    if output.verdict != "present":
        for limit in output.limits:
            yield "limit", limit
    for test in output.tests:
        yield "test", f"{test.test}: {test.summary}"
    for label, runs in (("problem", build), ("problem", original), ("old", old)):
        if runs and runs.problem:
            yield label, runs.problem


def _limits_of_gone(output: VerifyOutput) -> Iterator[tuple[str, str]]:
    build, original = output.build, output.original
    assert output.chance is not None
    yield (
        "chance",
        f"with the bug, this many passes have a chance of {percent(output.chance)}",
    )
    rare = 1 - (1 - output.confidence) ** (1 / build.passed)
    yield (
        "limit",
        f"a remaining rate below {rare:.0%} could be missed; --runs lowers this limit",
    )
    others = [each.symptom for each in build.other_findings]
    if companions := [name for name in others if name in output.finding.beside]:
        risk = "which has occurred together with this finding, but could now hide it"
        yield "limit", f"some runs passed with {', '.join(companions)}, {risk}"
    if output.original_test and not original:
        risk = "a shrunk test can miss the bug after a change of timing"
        yield "limit", f"{risk}, and its original no longer exists: {output.original_test}"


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


def _reports(output: VerifyOutput) -> Iterator[tuple[str, str]]:
    if report := output.build.report or (output.original and output.original.report):
        yield "report", report
    if output.old_build and output.old_build.report:
        yield "old", output.old_build.report
    for where, runs in (
        ("", output.build),
        (" of the original test", output.original),
        (" of the old build", output.old_build),
    ):
        if runs is None:
            continue
        for other in runs.other_findings:
            yield (
                "other",
                f"{other.symptom} in {plural(other.runs, 'run')}{where}: {other.report}",
            )


def _advice(output: VerifyOutput) -> Iterator[tuple[str, str]]:
    if output.recorded:
        yield "saved", f"the failure rate, {output.recorded} runs, for the next verification"
    if output.verdict == "present":
        flag = (
            "" if output.build.report else "; --original skips the shrunk test, which missed it"
        )
        yield "next", f"fix the bug, and verify again{flag}"
        return
    has_others = output.build.other_findings or (
        output.original and output.original.other_findings
    )
    if output.sweep_command:
        yield "next", f"run the whole sweep: {output.sweep_command}"
    elif output.reason == "missing-test":
        yield "next", "continue the hunt, which repeats every test of the finding"
    elif output.verdict == "gone" and has_others:
        yield "next", "read the reports of the other findings, which may have the same cause"
    elif output.reason == "budget":
        left = plural(output.passes_left or 1, "more run")
        yield "next", f"allow more --minutes; at least {left} would have had to pass"
    elif output.reason == "undecided":
        other = "verify a shrunk run"
        if output.original and not output.build.passed:
            other = "add --original"
        yield "next", f"fix what keeps the runs from passing, or {other}"
    elif output.reason == "old-build-passes":
        yield (
            "next",
            "check that the old build has the bug, or shrink the run to raise its rate",
        )
    if not (output.rate.tried or output.old_build) and output.reason in (None, "budget"):
        yield "hint", "to need fewer runs, first verify a build that has the bug, with --runs 5"
