"""Turns the comparison of states into leads, and into lines of the verdict."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from splitbrain.campaigns.sweep.calls import AttemptSchedule, FaultStep
from splitbrain.campaigns.sweep.searching.trials import SweepTrials
from splitbrain.campaigns.sweep.states.differences import NAME_LENGTH_MAX
from splitbrain.campaigns.sweep.states.leads import Deviation, StateComparison
from splitbrain.campaigns.sweep.states.starter import starter_check
from splitbrain.checkers.runs.attempts import DURING_STARTUP
from splitbrain.nemesis.triggers.call_points import BEFORE
from splitbrain.results.attempts import faults_text
from splitbrain.results.runs import write_bytes
from splitbrain.results.sweeps import Lead
from splitbrain.results.text import and_list, plural, shorten_middle

_NAMED_MAX: Final = 3
_DIFFERENCES_MAX: Final = 20


def report_states(
    trials: SweepTrials, directory: Path, repeat: Callable[[Sequence[str]], str]
) -> None:
    """Complete the findings. ``repeat`` returns the command for the texts of a schedule."""
    findings, settings = trials.findings, trials.settings
    if not (settings.compare and trials.has_states) or findings.failure is not None:
        return
    comparison = trials.comparison()
    groups = comparison.leads()
    # The verdict describes the first lead, so that must be the confirmed one.
    groups.sort(
        key=lambda group: all(
            each.outcome.schedule != findings.confirmed_lead for each in group
        )
    )
    findings.leads = _with_one_partial([_lead(group, repeat) for group in groups])
    findings.states = list(_remarks(trials, comparison))
    if not (findings.has_check or findings.is_single):
        tables = [difference.table for group in groups for difference in group[0].differences]
        script, arguments = starter_check(comparison, tables)
        path = directory / "check.sh"
        write_bytes(path, f"{script}\n".encode(errors="surrogateescape"))
        command = shlex.quote(" ".join(["sh", shlex.quote(str(path)), *arguments]))
        findings.starter = [f"to start from this one, add --check {command}"]
        findings.starter += [f"  {line}" for line in script.splitlines()]


def _with_one_partial(leads: Sequence[Lead]) -> list[Lead]:
    """All partial effects have one cause, which is that the action is not atomic."""
    partial = [lead for lead in leads if lead.harm == "partial"]
    return [
        replace(lead, stages=tuple(partial[1:])) if lead in partial else lead
        for lead in leads
        if lead not in partial[1:]
    ]


def _lead(group: Sequence[Deviation], repeat: Callable[[Sequence[str]], str]) -> Lead:
    deviation = group[0]
    schedule = deviation.outcome.schedule
    worst, *others = deviation.differences
    text = worst.text
    if worst.harm == "partial":
        text += f", although the failed action changed {_names(deviation.applied, '`')}"
    elif not any(deviation.outcome.acknowledged):
        text += ", although the action failed"
    return Lead(
        harm=worst.harm,
        subject=worst.subject,
        text=text,
        cause=_cause(schedule),
        others=tuple(difference.text for difference in others[:_DIFFERENCES_MAX]),
        attempts=len({each.outcome.schedule for each in group}),
        run=deviation.outcome.finished.directory,
        repeat_command=repeat(schedule.texts),
    )


def _cause(schedule: AttemptSchedule) -> str:
    if schedule.steps:
        return f"after {', and then '.join(map(_fault_text, schedule.steps))}"
    if schedule.control:
        return "when the action raced with itself, compared with two in a row"
    return "in a race, compared with its serial orders"


def _fault_text(step: FaultStep) -> str:
    point, name = step.point, step.point.name
    where = "at"
    if step.fault in ("kill", "power"):
        where = "preceding" if point.side == BEFORE else "following"
    text = (
        f"{faults_text([step.fault])} {where} {name.caller} -> {name.callee} {name.signature}"
    )
    return text + DURING_STARTUP if point.is_startup else text


def _names(names: Sequence[str], quote: str = "") -> str:
    shown = [
        f"{quote}{shorten_middle(name, NAME_LENGTH_MAX)}{quote}" for name in names[:_NAMED_MAX]
    ]
    if len(names) > _NAMED_MAX:
        shown.append(f"{len(names) - _NAMED_MAX} more")
    return and_list(shown)


def _remarks(trials: SweepTrials, comparison: StateComparison) -> Iterator[tuple[str, str]]:
    """State what has been compared, and what has not."""
    variation, once = comparison.variation, comparison.once
    changed = sorted(
        name for name in once.tables if variation.includes(name) and variation.rows(once, name)
    )
    if changed:
        names = list(dict.fromkeys(map(str, changed)))
        yield (
            "compared",
            f"the state after each attempt, apart from times; the test changes {_names(names)}",
        )
    else:
        trials.findings.has_visible_effect = False
        yield (
            "compared",
            "the state after each attempt, but the test changes nothing comparable",
        )
    if counted := sorted({name.service for name in changed if name.unit == "call"}):
        yield (
            "assumed",
            (
                f"each write that {and_list(counted)} executed had an effect, unless it repeated "
                "a PUT, a DELETE or an idempotency key (a mock's files would be compared instead)"
            ),
        )
    changes = [outcome.change for outcome in trials.outcomes]
    omissions = sorted({text for change in changes for text in change.limits})
    unread = {
        service: reason for change in changes for service, reason in change.unread.items()
    }
    for service, reason in unread.items():
        attempts = sum(service in change.unread for change in changes)
        when = "" if service in variation.unread else f" in {plural(attempts, 'attempt')}"
        yield "unread", f"the data of {service}{when} ({reason})"
    if restless := list(dict.fromkeys(map(str, variation.restless))):
        omissions.insert(0, f"what varies by itself in {_names(restless)}")
    if comparison.undecided:
        attempts_text = plural(comparison.undecided, "attempt")
        omissions.insert(
            0, f"the state after {attempts_text} in which only some actions succeeded"
        )
    for text in omissions[:_NAMED_MAX]:
        yield "ignored", text
    if len(omissions) > _NAMED_MAX:
        yield "", f"and {len(omissions) - _NAMED_MAX} more"
    if used := [
        text for text in trials.settings.dismiss if text not in trials.dismissals.unused
    ]:
        yield "ignored", f"what matches dismiss: {and_list(used)}"
    for pattern in trials.dismissals.unused:
        yield "warning", f"nothing that changed matched dismiss '{pattern}'"
