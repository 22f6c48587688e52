"""The lines of a hunt's verdict about runs and findings that it could not decide."""

from __future__ import annotations

from collections.abc import Iterator

from splitbrain.campaigns.hunt.request import HuntResult
from splitbrain.campaigns.hunt.summary.lists import first_of
from splitbrain.results.hunt_entries import damage_text
from splitbrain.results.hunt_text import undecided_meaning, undecided_text
from splitbrain.results.text import plural
from splitbrain.results.verdict_layout import Entry, Form, Label, paragraph


def doubt_entries(result: HuntResult) -> Iterator[Entry]:
    yield from _undecided_entries(result)
    yield from limit_entries(result)


def limit_entries(result: HuntResult) -> Iterator[Entry]:
    """Yield the doubts other than the undecided runs."""
    unconfirmed = [
        f"a failure that the hunt had no time to confirm: {damage_text(failure)}"
        for failure in result.unconfirmed
    ]
    yield from first_of(Label.UNCHECKED, unconfirmed)
    unsettled = [
        f"the earlier finding {finding.key} has not passed often enough to count as fixed"
        for finding in result.unsettled
    ]
    yield from first_of(Label.UNCHECKED, unsettled)
    for label in (Label.UNCHECKED, Label.ASSUMED):
        yield from first_of(label, [each.text for each in result.limits if each.label == label])
    crashes = result.client_crashes.items()
    yield from first_of(
        Label.WARNING, [f"in {plural(runs, 'run')}, {text}" for text, runs in crashes]
    )
    yield Entry(Label.WARNING, result.nondeterminism.partition("\n")[0])


def undecided_reasons(result: HuntResult) -> list[str]:
    """Return the reasons of the undecided runs: those that affect the verdict, then by frequency."""
    undecided = result.own.undecided
    return sorted(
        undecided, key=lambda reason: (reason not in result.obstacles, -undecided[reason].runs)
    )


def _undecided_entries(result: HuntResult) -> Iterator[Entry]:
    reasons = undecided_reasons(result)
    if not reasons:
        return
    undecided = result.own.undecided
    share = f"{result.undecided_runs:,} of {plural(result.own.runs, 'run')} had no verdict"
    meaning = undecided_meaning(reasons[0])
    if reasons[1:]:
        meaning += f" ({plural(undecided[reasons[0]].runs, 'run')}), among other reasons"
    yield Entry(Label.UNCHECKED, f"{share}: {meaning}", Form.BRIEF)
    for reason in reasons:
        text, advice = undecided_text(reason)
        runs = plural(undecided[reason].runs, "run")
        yield from paragraph(
            Label.UNCHECKED, f"{runs} had no verdict: {text}; {advice}", Form.FULL
        )
