"""The lines of a verdict about the depth that the sweep has reached, and what lies beyond it."""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.results.sweeps import DEPTHS
from splitbrain.results.text import plural
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.planning.depths import FULL
from splitbrain.sweeps.planning.findings import SweepFindings
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.planning.treatments import Treatment
from splitbrain.sweeps.remarks import OMITTED, Remark
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.verdicts.flags import Flags
from splitbrain.sweeps.verdicts.tested import calls_text


def depth_remarks(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings, flags: Flags
) -> Iterator[Remark]:
    yield from _greater_depths(findings, plan, settings, flags)
    depth = findings.complete_depth if findings.obstacle else plan.depth
    if depth is None:
        yield Remark(Label.TESTED, f"a part of the depth {DEPTHS[plan.depth]}", OMITTED)
        return
    yield Remark(Label.TESTED, f"the depth {DEPTHS[depth]}", OMITTED)
    if findings.obstacle:
        text = f"to accept the part that has passed: {flags.depth} {DEPTHS[depth]}"
        yield Remark(Label.NEXT, text)
    elif not (findings.doubts or findings.gaps):
        yield from _deeper_step(findings, plan, settings, flags)


def _greater_depths(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings, flags: Flags
) -> Iterator[Remark]:
    parts = [
        f"{flags.depth} {DEPTHS[deeper]} would add {addition}"
        for deeper in range(plan.depth + 1, len(DEPTHS))
        if (addition := _addition(deeper, findings, plan, settings))
    ]
    if entries := [
        entry for entry in plan.ledger.entries if entry.treatment is Treatment.BEYOND_DEPTH
    ]:
        parts.append(f"{calls_text(entries)} would get faults only there")
    if parts:
        yield Remark(Label.UNTESTED, f"the greater depths: {'; '.join(parts)}", OMITTED)


def _has_second_faults(depth: int, settings: SweepSettings) -> bool:
    return depth == FULL and settings.max_faults > 1 and bool(settings.faults)


def _addition(
    depth: int, findings: SweepFindings, plan: SweepPlan, settings: SweepSettings
) -> str:
    number = plan.count(depth) - plan.count(depth - 1)
    has_second_faults = _has_second_faults(depth, settings)
    if not number:
        return "only second faults" if has_second_faults else ""
    attempts = plural(number, "attempt")
    return f"at least {attempts}" if has_second_faults or findings.has_race else attempts


def _deeper_step(
    findings: SweepFindings, plan: SweepPlan, settings: SweepSettings, flags: Flags
) -> Iterator[Remark]:
    """Suggest the next depth that would add anything."""
    for depth in range(plan.depth + 1, len(DEPTHS)):
        flag = f"{flags.depth} {DEPTHS[depth]}"
        if number := plan.count(depth) - len(plan):
            if findings.has_race:
                more = plural(number, "more fault or order", "more faults and orders")
            else:
                more = plural(number, "more fault")
            yield Remark(Label.NEXT, f"to try {more}: {flag}")
            return
        if _has_second_faults(depth, settings):
            yield Remark(Label.NEXT, f"to also try two faults in a row: {flag}")
