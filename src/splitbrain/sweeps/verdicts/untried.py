"""The lines of a verdict about the kinds of faults that apply to a test, but were not tried."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from splitbrain.nemesis.triggers.call_actions import ERROR_FAULTS
from splitbrain.results.attempts import FAULT_NOUNS
from splitbrain.results.sweeps import DEPTHS
from splitbrain.results.text import and_list, plural
from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.proxy.protocols.base import CUT, LOST_ACK
from splitbrain.sweeps.calls import (
    CLIENT,
    DATA_LOSS,
    DEFAULT_FAULTS,
    DISK_FAULTS,
    FAULT_SIDES,
    ON_REQUEST,
    OVERTAKE,
    REDELIVERY,
    SQLITE_BUSY,
    WEBHOOK_REDELIVERY,
    AttemptSchedule,
)
from splitbrain.sweeps.planning.findings import SweepFindings
from splitbrain.sweeps.planning.ledger import CallEntry
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.verdicts.flags import Flags
from splitbrain.sweeps.verdicts.tested import covered_calls

STALLS: Final = ("late-request", "pause", "partition", "silent-partition")
_FAMILIES: Final = {
    **dict.fromkeys(("late-request", "pause"), "stalls"),
    **dict.fromkeys(("partition", "silent-partition"), "partitions"),
    **{
        fault: "HTTP errors" if error.name.isdigit() else "database errors"
        for fault, error in ERROR_FAULTS.items()
        if error.name != CUT
    },
}
"""The names by which the brief form joins similar faults."""
_BY_NAME: Final = "if production has more, add {} to nemesis by name"
_OUTSIDERS: Final = {
    REDELIVERY: ("redelivery out of order, because {} has one node", _BY_NAME),
    SQLITE_BUSY: ("a busy SQLite database, because {} has its only connection", _BY_NAME),
    OVERTAKE: (
        "races between workers (give {} two nodes)",
        "set nodes=2 in a stack, or deploy.replicas in a Compose project",
    ),
}
"""The faults that need a second process, each with its description and advice."""


def faults_in(schedules: Iterable[AttemptSchedule]) -> set[str]:
    return {step.fault for schedule in schedules for step in schedule.steps}


def untried_remarks(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings, flags: Flags
) -> Iterator[Remark]:
    """Name each kind of fault with the setting that enables it."""
    yield from _not_chosen(findings, plan, settings, flags)
    yield from _impossible(findings, plan, settings)
    yield from (Remark(Label.UNTESTED, text) for text in sorted(findings.limits))


def unreached_remarks(
    findings: SweepFindings, plan: SweepPlan, flags: Flags
) -> Iterator[Remark]:
    """Name the faults that only a greater depth, or more time, would inject."""
    made = faults_in([*findings.passed, *(attempt.schedule for _, attempt in findings.doubts)])
    depths: dict[str, int] = {}
    for schedule in reversed(plan.remaining):  # the shallowest attempt with a fault comes last
        depths |= dict.fromkeys(faults_in([schedule]), plan.depth_of(schedule))
    missing = [name for name in FAULT_SIDES if name in depths and name not in made]
    planned = [name for name in missing if depths[name] <= plan.depth]
    if planned:
        attempts = f"{plural(len(plan), 'planned attempt')} that did not run, including all"
        yield Remark(
            Label.UNTESTED,
            f"{attempts} with {and_list(planned)}",
            f"{attempts} {_families(planned, made)}",
        )
    elif findings.obstacle and len(plan):
        yield Remark(Label.UNTESTED, f"{plural(len(plan), 'planned attempt')} that did not run")
    if deeper := [name for name in missing if name not in planned]:
        setting = f"{flags.depth} {DEPTHS[max(depths[name] for name in deeper)]}"
        yield Remark(
            Label.UNTESTED,
            f"{and_list(deeper)} ({setting})",
            f"{_families(deeper, {*made, *planned})} ({setting})",
        )


def _families(faults: Sequence[str], made: Collection[str]) -> str:
    return and_list(list(dict.fromkeys(_family(fault, made) for fault in faults)))


def _family(fault: str, made: Collection[str]) -> str:
    family = _FAMILIES.get(fault, FAULT_NOUNS[fault][1])
    has_begun = any(_FAMILIES.get(other) == family for other in made)
    return f"other {family}" if has_begun else family


def _not_chosen(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings, flags: Flags
) -> Iterator[Remark]:
    applicable = plan.applicable_faults()
    if not (findings.has_disks and plan.storing):
        applicable.difference_update(DISK_FAULTS)
    applicable.difference_update(settings.faults)
    defaults = [name for name in DEFAULT_FAULTS if name in applicable]
    others = [name for name in ON_REQUEST if name in applicable]
    if defaults or others:
        briefly = [*defaults, *others] if len(defaults) < 3 else ["the other defaults", *others]
        yield Remark(
            Label.UNTESTED,
            f"{and_list([*defaults, *others])} ({flags.nemesis})",
            f"{and_list(briefly)} ({flags.nemesis})",
        )


def _impossible(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> Iterator[Remark]:
    """Name the faults that no setting enables, because the test or the application prevents them."""
    applicable = plan.applicable_faults()
    calls = [entry.call for entry in covered_calls(plan)]
    for (fault, server), reason in findings.spared.items():
        if fault in settings.faults:
            yield Remark(Label.UNTESTED, f"{FAULT_NOUNS[fault][1]} at {server} ({reason})")
    unrealistic = {fault for fault, _ in plan.unrealistic}
    for fault in sorted(unrealistic.intersection(settings.faults)):
        callers = sorted(caller for each, caller in plan.unrealistic if each == fault)
        template, advice = _OUTSIDERS[fault]
        text = template.format(" or ".join(callers))
        yield Remark(Label.UNTESTED, f"{text}; {advice.format(fault)}", text)
    has_acks = any(LOST_ACK in call.errors for call in calls)
    if has_acks and REDELIVERY in set(settings.faults) - applicable - unrealistic:
        yield Remark(Label.UNTESTED, "redelivery out of order (the test needs two messages)")
    if WEBHOOK_REDELIVERY in settings.faults and any(map(_lacks_copy, plan.ledger.entries)):
        text = "the repetition of requests with HTTP/2, an Expect header or over 64 KB"
        yield Remark(Label.UNTESTED, text)
    absent = set(settings.faults) - applicable - {fault for fault, _ in findings.spared}
    if DATA_LOSS in absent:
        yield Remark(
            Label.WARNING, f"{DATA_LOSS} was never injected; it needs a cache or a broker"
        )
    if WEBHOOK_REDELIVERY in absent and findings.has_check:
        text = f"{WEBHOOK_REDELIVERY} was never injected; no action made a write that it can repeat"
        yield Remark(Label.WARNING, text)


def _lacks_copy(entry: CallEntry) -> bool:
    call = entry.call
    is_webhook = call.node == CLIENT and call.protocol == "http" and call.has_effect
    return is_webhook and not (call.is_repeatable or call.is_observer)
