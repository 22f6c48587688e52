"""The verdict at the top of a hunt's page. Unlike the printed one, it covers all hunts so far."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Verdict
from splitbrain.contracts.settings import duration_text
from splitbrain.results.hunt_page.campaign import Campaign
from splitbrain.results.hunt_text import left_out_text, undecided_meaning, undecided_text
from splitbrain.results.hunts import NOT_REACHED, by_reason
from splitbrain.results.text import and_list, plural
from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out


def verdict_of(campaign: Campaign) -> Verdict:
    """Known findings do not affect the verdict, as they do not affect the exit code."""
    if campaign.has_violation:
        return INVALID
    has_new_findings = any(not listed.entry.is_known for listed in campaign.findings)
    if has_new_findings or campaign.doubt or not _has_verdicts(campaign):
        return UNKNOWN
    return VALID


def headline_of(campaign: Campaign) -> str:
    text = f"{plural(len(campaign.findings), 'finding')} in {plural(campaign.runs, 'run')}"
    if known := sum(listed.entry.is_known for listed in campaign.findings):
        return f"{text} ({known:,} known)"
    if not (campaign.findings or _has_verdicts(campaign)):
        return f"{text}; no run had a definite verdict"
    return text


def _has_verdicts(campaign: Campaign) -> bool:
    return campaign.runs > sum(campaign.undecided.values())


def summary_lines(campaign: Campaign) -> list[str]:
    """Return the lines below the headline. The page has a table for the findings."""
    entries = [
        Entry(Label.DETAIL, campaign.doubt and f"latest hunt: {campaign.doubt}"),
        *_tested(campaign),
        *_untested(campaign),
        *_undecided(campaign),
        *campaign.limits,
        *_next_steps(campaign),
    ]
    return lay_out(entries, Form.FULL)


def left_out_groups(campaign: Campaign) -> dict[str, dict[str, list[str]]]:
    """Group what the latest hunt did not try by its kind, and then by the reason."""
    return {kind: by_reason(reasons) for kind, reasons in campaign.left_out.items() if reasons}


def _tested(campaign: Campaign) -> Iterator[Entry]:
    text = plural(campaign.runs, "run")
    if workloads := campaign.tried.get("workloads"):
        text += f" of {plural(len(workloads), 'workload')}"
    if systems := campaign.tried.get("systems"):
        text += f" on {and_list(list(systems))}"
    if campaign.faults:
        text += f", with {plural(campaign.faults, 'fault')}"
    elif campaign.tried.get("faults") == {"none": campaign.runs}:
        text += ", but no faults were injected"
    test_time, cpu_time = map(duration_text, (campaign.simulated_s, campaign.processor_s))
    yield Entry(Label.TESTED, f"{text} ({test_time} of test time, {cpu_time} of CPU time)")


def _untested(campaign: Campaign) -> Iterator[Entry]:
    if counts := _left_out_text(campaign, is_applicable=True):
        yield Entry(Label.UNTESTED, f"{counts}, which the latest hunt did not reach")
    if counts := _left_out_text(campaign, is_applicable=False):
        yield Entry(Label.UNTESTED, f"{counts}, which the latest hunt could not use")
    for system, sequences in campaign.sequences.items():
        if void := sum(not tally.counted for tally in sequences.values()):
            text = f"{plural(void, 'fault sequence')} that never completed on {system}"
            yield Entry(Label.UNTESTED, text)
    reached = sum(place.runs > 0 for place in campaign.places)
    missed = sum(place.is_missed for place in campaign.places)
    if reached and missed:
        points = plural(reached + missed, "coverage point")
        yield Entry(
            Label.UNTESTED, f"{missed:,} of {points} (rare states), which no run reached"
        )
    for code in campaign.code:
        if code.missed:
            points = f"{code.missed:,} of {plural(code.count, 'coverage point')}"
            yield Entry(Label.UNTESTED, f"{points} of {code.system}, which no run reached")


def _left_out_text(campaign: Campaign, *, is_applicable: bool) -> str:
    names = {
        kind: [
            name for name, reason in reasons.items() if (reason == NOT_REACHED) == is_applicable
        ]
        for kind, reasons in campaign.left_out.items()
    }
    return left_out_text({kind: listed for kind, listed in names.items() if listed})


def _undecided(campaign: Campaign) -> Iterator[Entry]:
    if runs := sum(campaign.undecided.values()):
        text = undecided_meaning(_most_frequent(campaign.undecided))
        if len(campaign.undecided) > 1:
            text += ", among other reasons"
        yield Entry(Label.UNCHECKED, f"{plural(runs, 'run')} had no verdict: {text}")


def _most_frequent(reasons: Mapping[str, int]) -> str:
    return max(reasons, key=reasons.__getitem__)


def _next_steps(campaign: Campaign) -> Iterator[Entry]:
    entries = [listed.entry for listed in campaign.findings if not listed.entry.is_known]
    if entries:
        first = entries[0]
        name = "the first bug" if len(campaign.findings) > 1 else "the bug"
        if first.next_command != first.verify_command:
            purpose = "isolate the cause of" if first.verify_command else "reproduce"
            yield Entry(Label.NEXT, f"to {purpose} {name}: {first.next_command}")
        if first.verify_command:
            yield Entry(Label.NEXT, f"after you fix {name}: {first.verify_command}")
        return
    if campaign.undecided and verdict_of(campaign) == UNKNOWN:
        _, advice = undecided_text(_most_frequent(campaign.undecided))
        yield Entry(Label.NEXT, advice)
    yield Entry(Label.NEXT, "a longer hunt may find a bug; to test more, raise --minutes")
