"""The reasons for an unknown verdict, and what to do about them.

They are the escapes, the doubts about single attempts, the obstacle that ended the sweep, and then
the gaps in its coverage. The first of them becomes the headline.

Leads and a blind check count only if the setting ``fail_on`` names them. Without a check, nothing
but that setting states what is correct, so the verdict is otherwise unknown.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.checkers.runs.attempts import DURING_STARTUP, NO_EFFECT, TEST_ERROR
from splitbrain.results.attempts import faults_text
from splitbrain.results.sweeps import blind_check_warning
from splitbrain.results.text import plural
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.calls import AttemptSchedule
from splitbrain.sweeps.planning.findings import Finished, SweepFindings
from splitbrain.sweeps.remarks import Reason, Remark
from splitbrain.sweeps.settings import BLIND_CHECK, LEADS, SweepSettings
from splitbrain.sweeps.verdicts.flags import Flags
from splitbrain.sweeps.verdicts.leads import has_starter_check

DRY_RUN: Final = "dry-run"
"""The reason for the unknown verdict of a sweep that was to stop after its recordings."""
_UNCONFIRMED: Final = "unconfirmed"
_FURTHER_MAX: Final = 3


def reasons_of(findings: SweepFindings, settings: SweepSettings) -> list[Reason]:
    reasons = [*findings.escapes]
    reasons += [_doubt(name, attempt) for name, attempt in findings.doubts]
    if findings.obstacle:
        reasons.append(findings.obstacle)
    reasons += findings.gaps
    return list(dict.fromkeys(reasons or _doubts_about_pass(findings, settings)))


def reason_remarks(
    reasons: Sequence[Reason], findings: SweepFindings, settings: SweepSettings, flags: Flags
) -> Iterator[Remark]:
    """Yield the reasons that the headline does not have, and the advice for each."""
    first, *further = reasons
    for reason in further[:_FURTHER_MAX]:
        yield Remark(Label.DETAIL, f"also, {reason.text}")
    if len(further) > _FURTHER_MAX:
        yield Remark("", f"and {len(further) - _FURTHER_MAX} more")
    if first.name == _UNCONFIRMED and findings.has_programs and settings.preload:
        yield Remark(Label.CAUSE, "probably timing, or the preloading of libraries (preload)")
    usual_advice = {
        "budget": f"to allow more time, raise {flags.minutes}",
        DRY_RUN: f"to run the sweep, remove {flags.dry_run}",
    }
    if findings.timing.look_ahead_s:
        usual_advice["budget"] += (
            "; to wait less, set recovery_s to the longest acceptable recovery"
        )
    shown = reasons[: 1 + _FURTHER_MAX]
    advice = (reason.advice or usual_advice.get(reason.name, "") for reason in shown)
    yield from (Remark(Label.NEXT, text) for text in dict.fromkeys(advice) if text)


def _when(schedule: AttemptSchedule) -> str:
    if schedule.order:
        return "in a race"
    faults = [step.fault for step in schedule.steps]
    when = f"after {faults_text(faults)}" if faults else "without any fault"
    return when + DURING_STARTUP if schedule.is_startup else when


def _doubt(name: str, attempt: Finished) -> Reason:
    text, schedule = attempt.record.text, attempt.schedule
    if name == _UNCONFIRMED:
        return Reason(
            name,
            f"{text}, but passed when the attempt was repeated",
            "look for a bug that depends on timing, in the report's calls and logs",
        )
    if attempt.doubt is not None:
        return attempt.doubt._replace(
            text=f"the check failed {_when(schedule)}, but {attempt.doubt.text}"
        )
    if name == TEST_ERROR:
        advice = "fix that error; only a failed assertion or check counts as a bug"
        return Reason(name, f"{_when(schedule)}, {text}", advice)
    if name == NO_EFFECT:
        return Reason(
            name, text, "make sure that the test makes the same calls in every attempt"
        )
    return Reason(name, text)


def _doubts_about_pass(findings: SweepFindings, settings: SweepSettings) -> Iterator[Reason]:
    states = plural(len(findings.leads), "suspicious state")
    if LEADS in settings.fail_on:
        if findings.leads:
            yield Reason(_UNCONFIRMED, f"{states}, but the sweep could not repeat one")
        elif not findings.has_visible_effect:
            yield Reason(
                "vacuous",
                "the test changes no data that splitbrain can compare",
                "keep the data in a server or in {data}, or add a check and remove leads from fail_on",
            )
    elif not findings.has_check:
        text = "no suspicious state, but no check to confirm that the results are correct"
        if findings.leads:
            question = "it is a bug" if len(findings.leads) == 1 else "they are bugs"
            text = f"{states}, and no check to decide whether {question}"
        advice = "to get a verdict, add --check with a command that fails if the data is wrong"
        is_offered = any(map(has_starter_check, findings.leads))
        yield Reason("no-check", text, "" if is_offered else advice)
    is_proven = any(control.result == "noticed" for control in findings.controls)
    if BLIND_CHECK in settings.fail_on and not (is_proven or findings.is_single):
        advice = (
            f"make the check assert on the action's data, or remove {BLIND_CHECK} from fail_on"
        )
        yield Reason(
            BLIND_CHECK,
            "the test passed, but its check has not noticed any damage (fail_on)",
            "" if blind_check_warning(findings.controls) else advice,
        )
