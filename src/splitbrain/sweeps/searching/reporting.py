"""Turns the comparison of states into leads, and into lines of the verdict."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from splitbrain.results.runs import write_bytes
from splitbrain.results.sweeps import Lead
from splitbrain.results.text import and_list, plural
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.calls import AttemptSchedule
from splitbrain.sweeps.planning.failed_starts import faults_cause
from splitbrain.sweeps.remarks import COUNTED, Remark
from splitbrain.sweeps.searching.confirming import ExaminedLead, LeadExaminer
from splitbrain.sweeps.searching.trials import SweepTrials
from splitbrain.sweeps.states.differences import short_name
from splitbrain.sweeps.states.display import field_name, is_hidden
from splitbrain.sweeps.states.leads import StateComparison
from splitbrain.sweeps.states.side_by_side import SideBySide
from splitbrain.sweeps.states.starter import StarterCheck
from splitbrain.sweeps.states.tables import TableName
from splitbrain.sweeps.states.variation import Variation

_NAMED_MAX: Final = 3
_DIFFERENCES_MAX: Final = 20
_MASKED_FIELDS: Final = (("file", "path"), ("line", "path"), ("entry", "key"))
"""The name of the table already shows that these vary."""


def report_states(
    trials: SweepTrials,
    examiner: LeadExaminer,
    directory: Path,
    repeat: Callable[[Sequence[str]], str],
) -> None:
    """Complete the findings. ``repeat`` returns the command for the texts of a schedule."""
    findings, settings = trials.findings, trials.settings
    if not (settings.compare and trials.has_states) or findings.failure is not None:
        return
    comparison = trials.comparison()
    examined = examiner.leads(comparison)
    kept = [lead for lead in examined if lead.recurrence or not lead.is_repeated]
    # The headline describes the first lead, so that must be the one that fails the test.
    kept.sort(key=lambda lead: lead.schedule != findings.confirmed_lead)
    layout = SideBySide(comparison.variation, shows_all=settings.show_values)
    leads = []
    checks = 0
    for lead in kept:
        record = replace(
            _lead(lead, repeat), rows=layout.rows(lead.first), baseline=_baseline(trials, lead)
        )
        if doubt := _intermittence(trials, comparison, lead):
            record = replace(record, cause=f"{record.cause}, {doubt}")
        starter = examiner.starters.get(lead.schedule)
        if isinstance(starter, StarterCheck):
            checks += 1
            path = directory / starter.file_name(checks)
            write_bytes(path, starter.text.encode(errors="surrogateescape"))
            usage = starter.usage(str(path), has_check=findings.has_check)
            record = replace(record, check=starter.text, check_usage=usage)
        elif starter:
            record = replace(record, check_usage=f"none is offered, because {starter}")
        leads.append(record)
    findings.leads = _with_one_partial(leads)
    findings.states = list(_remarks(trials, comparison))
    kept_schedules = {each.outcome.schedule for lead in kept for each in lead.deviations}
    if dropped := [lead.first for lead in examined if lead.schedule not in kept_schedules]:
        names = _names(list(dict.fromkeys(each.differences[0].subject for each in dropped)))
        run = dropped[0].outcome.finished.directory
        text = f"differences in {names} that did not recur"
        findings.states.append(Remark(Label.UNCHECKED, f"{text}, as in {run}", text))
    values = (
        text for lead in leads for row in lead.rows for text in (row.actual, row.expected)
    )
    if is_hidden(values):
        text = "to see the values that may be private, set show_values (--show-values)"
        findings.states.append(Remark(Label.NEXT, text))


def _intermittence(trials: SweepTrials, comparison: StateComparison, lead: ExaminedLead) -> str:
    """A rare random value can recur by chance, and a race can fail to, so the counts are stated."""
    outcomes = [each for each in trials.outcomes if each.schedule == lead.schedule]
    deviations = filter(None, map(comparison.deviation, outcomes))
    recurrences = sum(map(lead.first.resembles, deviations))
    if recurrences == len(outcomes):
        return ""
    return f"but only in {recurrences} of {len(outcomes)} tries, so chance may be the cause"


def _baseline(trials: SweepTrials, lead: ExaminedLead) -> str:
    if not lead.first.outcome.doubled:
        return ""
    in_a_row = AttemptSchedule(control=lead.schedule.control)
    return next(
        each.finished.directory for each in trials.outcomes if each.schedule == in_a_row
    )


def _with_one_partial(leads: Sequence[Lead]) -> list[Lead]:
    """All partial effects have one cause, which is that the action is not atomic."""
    partial = [lead for lead in leads if lead.harm == "partial"]
    return [
        replace(lead, stages=tuple(partial[1:])) if lead in partial else lead
        for lead in leads
        if lead not in partial[1:]
    ]


def _lead(lead: ExaminedLead, repeat: Callable[[Sequence[str]], str]) -> Lead:
    deviation, schedule = lead.first, lead.schedule
    worst, *others = deviation.differences
    text = worst.text
    if worst.harm == "partial":
        changed = list(dict.fromkeys(each.table.name for each in deviation.applied))
        text += f", although the failed action changed {_names(changed, '`')}"
    elif not any(deviation.outcome.acknowledged):
        text += ", although the action failed"
    return Lead(
        harm=worst.harm,
        subject=worst.subject,
        text=text,
        cause=_cause(schedule),
        others=tuple(difference.text for difference in others[:_DIFFERENCES_MAX]),
        attempts=len({each.outcome.schedule for each in lead.deviations}),
        run=deviation.outcome.finished.directory,
        repeat_command=repeat(schedule.texts),
        is_repeated=lead.is_repeated,
    )


def _cause(schedule: AttemptSchedule) -> str:
    if schedule.steps:
        return faults_cause(schedule.steps)
    if schedule.control:
        return "when the action raced with itself, compared with two in a row"
    return "in a race, compared with its serial orders"


def _names(names: Sequence[str], quote: str = "") -> str:
    shown = [f"{quote}{short_name(name)}{quote}" for name in names[:_NAMED_MAX]]
    if len(names) > _NAMED_MAX:
        shown.append(f"{len(names) - _NAMED_MAX} more")
    return and_list(shown)


def _remarks(trials: SweepTrials, comparison: StateComparison) -> Iterator[Remark]:
    """State what has been compared, and what has not."""
    variation = comparison.variation
    tables = sorted(name for name in variation.once.rows if variation.includes(name))
    changed = comparison.effects()
    if changed:
        names = list(dict.fromkeys(map(str, changed)))
        has_stored_data = any(name.unit != "call" for name in changed)
        yield Remark(
            Label.CHECKED,
            f"the state was compared after each attempt; the test changes {_names(names)}",
            "the stored data was compared after each fault"
            if has_stored_data
            else "the executed calls were counted after each fault, but no stored data changes",
        )
    else:
        trials.findings.has_visible_effect = False
        yield Remark(
            Label.UNCHECKED,
            "the stored data, because the test changes nothing that can be compared",
        )
    if counted := sorted({name.service for name in changed if name.unit == "call"}):
        text = (
            f"each write that {and_list(counted)} executed had an effect, unless it repeated a PUT, "
            "a DELETE or an idempotency key; to compare a mock's effects, store them in {data}"
        )
        yield Remark(Label.ASSUMED, text, COUNTED)
    changes = [outcome.change for outcome in trials.outcomes]
    limits = sorted({text for change in changes for text in change.limits})
    omissions = [Remark(Label.UNCHECKED, text) for text in limits]
    unread = {
        service: reason for change in changes for service, reason in change.unread.items()
    }
    for service, reason in unread.items():
        attempts = sum(service in change.unread for change in changes)
        when = "" if service in variation.unread else f" in {plural(attempts, 'attempt')}"
        summary = f"the data of {service}{when}"
        yield Remark(
            Label.UNCHECKED, f"{summary} ({reason})", f"{summary}, which could not be read"
        )
    if shifted := sorted(variation.after_gaps):
        omissions.append(
            _in_tables("what may derive from IDs after a gap in a sequence, in", shifted)
        )
    if restarted := sorted(set(map(str, comparison.after_restarts))):
        omissions.append(_in_tables("what restarts added or changed in", restarted))
    if drifted := sorted(set(map(str, comparison.after_waits))):
        omissions.append(_in_tables("after long waits, what changes with time in", drifted))
    touched = {name for change in changes for name in change.tables if variation.includes(name)}
    yield from _varying_data(variation, sorted(touched.union(tables)))
    if comparison.undecided:
        attempts_text = plural(comparison.undecided, "attempt")
        text = f"the state after {attempts_text} in which only some actions succeeded"
        omissions.insert(0, Remark(Label.UNCHECKED, text))
    yield from omissions[:_NAMED_MAX]
    if len(omissions) > _NAMED_MAX:
        yield Remark(
            Label.UNCHECKED,
            f"{plural(len(omissions) - _NAMED_MAX, 'further part')} of the data",
        )
    if used := [
        text for text in trials.settings.dismiss if text not in trials.dismissals.unused
    ]:
        yield Remark(
            Label.UNCHECKED, f"what matches dismiss: {and_list(used)}", "what matches dismiss"
        )
    for pattern in trials.dismissals.unused:
        yield Remark(Label.WARNING, f"nothing that changed matched dismiss '{pattern}'")


def _in_tables(omission: str, names: Sequence[str]) -> Remark:
    tables = _names(names) if len(names) == 1 else f"{len(names)} tables"
    return Remark(Label.UNCHECKED, f"{omission} {_names(names)}", f"{omission} {tables}")


def _varying_data(variation: Variation, tables: Sequence[TableName]) -> Iterator[Remark]:
    """Name the rows and fields that differ between attempts without faults, in one line."""
    varying = {
        f"{name}.{field_name(field.path)}".rstrip("."): field.is_loose
        for name in tables
        if name.unit != "call"
        for field in sorted(variation.varying(name), key=lambda field: field.is_loose)
        if not ("?" in name.name and (name.unit, *field.path) in _MASKED_FIELDS)
    }
    restless = list(dict.fromkeys(map(str, variation.restless)))
    kinds = {
        "rows of": restless,
        "the contents of": sorted(name for name, is_loose in varying.items() if is_loose),
        "parts of": sorted(name for name, is_loose in varying.items() if not is_loose),
    }
    if parts := [f"{kind} {_names(names)}" for kind, names in kinds.items() if names]:
        places = [*restless, *varying]
        where = _names(places) if len(places) == 1 else f"{len(places)} tables or fields"
        yield Remark(
            Label.UNCHECKED,
            f"what also varies without faults ({'; '.join(parts)}); assert it in a check",
            f"what also varies without faults in {where}",
        )
