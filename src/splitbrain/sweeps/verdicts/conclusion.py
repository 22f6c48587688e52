"""The verdict of a sweep.

It is invalid only if a failure has recurred, because a single one may be due to timing or load.
It is valid only if the test passed in every planned attempt, and the ledger has no open entry.
Anything in between is unknown (see ``reasons``).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Verdict
from splitbrain.results.text import plural, visible, with_verdict
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.planning.encryption import encryption_remarks
from splitbrain.sweeps.planning.findings import SweepFindings
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.remarks import OMITTED, Remark
from splitbrain.sweeps.settings import LEADS, SweepSettings
from splitbrain.sweeps.verdicts.check import control_remarks
from splitbrain.sweeps.verdicts.depth import depth_remarks
from splitbrain.sweeps.verdicts.failure import failure_remarks
from splitbrain.sweeps.verdicts.flags import Flags
from splitbrain.sweeps.verdicts.forms import brief_lines, full_lines
from splitbrain.sweeps.verdicts.leads import lead_remarks, lead_steps
from splitbrain.sweeps.verdicts.limits import limit_remarks
from splitbrain.sweeps.verdicts.reasons import DRY_RUN, reason_remarks, reasons_of
from splitbrain.sweeps.verdicts.tested import effort_text, extent_text, tested_remarks

_ABOUT_PASSES: Final = (Label.CHECKED, Label.UNTESTED, Label.UNCHECKED, Label.ASSUMED)


class Conclusion(NamedTuple):
    """``reason`` is that of an unknown verdict. ``full`` and ``brief`` follow the ``sentence``."""

    verdict: Verdict
    reason: str | None
    sentence: str
    full: list[str]
    brief: list[str]


def conclude(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings, flags: Flags
) -> Conclusion:
    verdict: Verdict
    reason = None
    remarks = list(_evidence(findings))
    if failure := findings.failure:
        verdict, sentence = INVALID, failure.sentence
        remarks += failure_remarks(failure, findings, plan)
        remarks += [remark for remark in findings.remarks if remark.label == Label.TESTED]
        remarks += findings.tracer_remarks
        remarks += encryption_remarks(plan.ledger, settings.faults)
    elif findings.confirmed_lead is not None and findings.leads:
        lead = findings.leads[0]
        verdict, sentence = INVALID, with_verdict(f"{lead.text}, {lead.cause}", INVALID)
        remarks = list(_coverage(findings, plan, settings, flags))
    elif reasons := reasons_of(findings, settings):
        verdict, sentence = UNKNOWN, with_verdict(reasons[0].text, UNKNOWN)
        reason = reasons[0].name
        remarks += reason_remarks(reasons, findings, settings, flags)
        if reason == DRY_RUN:
            remarks += _dry_run(findings)
        else:
            remarks += _coverage(findings, plan, settings, flags)
    else:
        verdict, sentence = VALID, with_verdict(_achievement(findings, plan), VALID)
        remarks += _coverage(findings, plan, settings, flags)
    brief = brief_lines(remarks, flags.verbose)
    return Conclusion(verdict, reason, visible(sentence), full_lines(remarks), brief)


def _achievement(findings: SweepFindings, plan: SweepPlan) -> str:
    claim = "the test passed" if findings.has_check else "no state differed"
    return f"{claim} {extent_text(findings, plan)}"


def _evidence(findings: SweepFindings) -> Iterator[Remark]:
    if findings.shown:
        yield from (Remark(entry.label, entry.text) for entry in findings.shown.evidence)
    if findings.missing:
        yield Remark(Label.DETAIL, f"missing: {findings.missing}")


def _dry_run(findings: SweepFindings) -> Iterator[Remark]:
    yield from findings.estimate
    yield Remark(Label.TESTED, f"only the test without faults {effort_text(findings)}")
    yield Remark(Label.UNTESTED, "all faults")
    yield from findings.tracer_remarks


def _coverage(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings, flags: Flags
) -> Iterator[Remark]:
    """Describe a sweep that no failure has stopped."""
    yield from lead_remarks(findings.leads)
    yield from findings.advice
    yield from tested_remarks(findings, plan, settings)
    yield from control_remarks(findings.controls)
    yield from lead_steps(findings.leads, fails_on_leads=LEADS in settings.fail_on)
    yield from findings.tracer_remarks
    has_passes = findings.passed or findings.double_orders is not None
    limits = list(_limits(findings, plan, settings, flags))
    if findings.is_single:
        yield Remark(Label.UNTESTED, "all other faults, because one attempt was selected")
    elif not has_passes and (findings.obstacle or findings.doubts):
        faults = "all other faults" if _has_struck(findings) else "all faults"
        yield Remark(Label.UNTESTED, faults)
        limits = [_without_passes(remark) for remark in limits]
    yield from limits


def _without_passes(remark: Remark) -> Remark:
    """The limits of a pass matter only once there is one, so the brief form omits them until then."""
    if remark.label in _ABOUT_PASSES:
        return remark._replace(summary=OMITTED)
    return remark


def _has_struck(findings: SweepFindings) -> bool:
    return any(attempt.schedule.steps for _, attempt in findings.doubts)


def _limits(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings, flags: Flags
) -> Iterator[Remark]:
    if plan.ledger.entries and not findings.is_single:
        yield from depth_remarks(findings, plan, settings, flags)
        yield from limit_remarks(findings, plan, settings, flags)
    if findings.double_orders is None and findings.passed and not findings.is_single:
        if not settings.double:
            yield Remark(Label.UNTESTED, "double submissions (double)", OMITTED)
        elif findings.obstacle:
            text = "double submissions, which follow the faults"
            yield Remark(Label.UNTESTED, text, "double submissions")
    yield from findings.states
    if findings.swallowed:
        attempts = plural(findings.swallowed, "attempt")
        text = f"an assertion inside an action, which failed in {attempts}"
        yield Remark(Label.UNCHECKED, f"{text}; move it into a check")
    if findings.retried:
        attempts = plural(findings.retried, "attempt")
        yield Remark(Label.WARNING, f"{attempts} ended with an error, but passed when repeated")
    if not findings.is_inspected:
        text = "the test has no check, and made no call after its last action"
        yield Remark(Label.WARNING, text)
    yield from findings.remarks
