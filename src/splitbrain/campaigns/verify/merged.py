"""Combines the answers for the tests of a finding into which others were merged."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.results.findings.verification import VerifiedTest, VerifyOutput, percent
from splitbrain.results.hunts import Finding


def combined(outputs: Sequence[VerifyOutput], missing: Sequence[Finding]) -> VerifyOutput:
    """Return the answer for the whole finding, which is gone only if all of its tests have passed.

    Args:
        missing: the merged findings whose runs do not exist.
    """
    symptoms = {name for each in outputs for name in each.finding.symptoms}
    symptoms.update(name for finding in missing for name in finding.pattern.symptoms)
    tests = (
        VerifiedTest(test=each.test, verdict=each.verdict, summary=each.summary)
        for each in outputs
    )
    limits = [limit for output in outputs for limit in output.limits]
    limits += [f"the merged finding {finding.key} has no stored run" for finding in missing]
    return replace(
        _decisive(outputs, symptoms, is_complete=not missing),
        tests=tuple(tests),
        limits=tuple(limits),
        seconds=round(sum(output.seconds for output in outputs), 3),
    )


def _decisive(
    outputs: Sequence[VerifyOutput], symptoms: set[str], *, is_complete: bool
) -> VerifyOutput:
    first, last = outputs[0], outputs[-1]
    if last.verdict == "present":
        return replace(last, summary=f"{last.summary} ({last.test})")
    for output in outputs:
        if shown := _with_other_symptom(output, symptoms):
            return shown
    if undecided := [output for output in outputs if output.verdict == "unknown"]:
        return undecided[-1]
    if not is_complete:
        summary = "CANNOT TELL: the test of a merged finding is missing"
        return replace(first, verdict="unknown", reason="missing-test", summary=summary)
    confidence = percent(first.confidence)
    return replace(
        first, summary=f"GONE: all {len(outputs)} tests have passed (confidence {confidence})"
    )


def _with_other_symptom(output: VerifyOutput, symptoms: set[str]) -> VerifyOutput | None:
    """Return the answer for a test that has shown the symptom of another part of the finding."""
    others = output.build.other_findings
    if output.original:
        others += output.original.other_findings
    other = next((each for each in others if each.symptom in symptoms), None)
    if other is None:
        return None
    name = other.symptom.partition(":")[0]
    return replace(
        output,
        verdict="present",
        summary=f"PRESENT: {name} occurred, which is another symptom of the finding ({output.test})",
        reason=None,
        chance=None,
        passes_left=None,
        build=replace(output.build, report=other.report),
    )
