"""The lines of a hunt's verdict that state what it tested, and what it did not."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from splitbrain.campaigns.hunt.summary.lists import first_of
from splitbrain.contracts.settings import duration_text
from splitbrain.contracts.substrate_traits import traits_of
from splitbrain.results.hunt_text import LEFT_OUT_NOUNS, left_out_text
from splitbrain.results.hunts import NOT_REACHED, HuntOutput, by_reason
from splitbrain.results.text import and_list, plural
from splitbrain.results.verdict_layout import Entry, Form, Label, paragraph


def tested_entries(hunt: HuntOutput) -> Iterator[Entry]:
    runs = plural(hunt.runs, "run")
    if workloads := hunt.tried.get("workloads", {}):
        runs += f" of {plural(len(workloads), 'workload')}"
    if systems := list(hunt.tried.get("systems", {})):
        runs += f" on {and_list(systems)}"
    effort = f"{duration_text(hunt.seconds)}, seed {hunt.seed}"
    yield Entry(Label.TESTED, f"{runs}, with {_faults_text(hunt)} ({effort})")
    plays = {name: tally.counted for name, tally in hunt.sequences.items() if tally.counted}
    for title, counts in (
        ("runs by workload", workloads),
        ("runs by fault", hunt.tried.get("faults", {})),
        ("repetitions by fault sequence", plays),
    ):
        if counts:
            listed = ", ".join(f"{name} {number:,}" for name, number in counts.items())
            yield from paragraph("", f"{title}: {listed}", Form.FULL)


def _faults_text(hunt: HuntOutput) -> str:
    counts = ["no faults"]
    if kinds := hunt.tried.get("faults", {}).keys() - {"none"}:
        faults = plural(hunt.faults, "fault") if hunt.faults else "faults"
        counts = [f"{faults} of {plural(len(kinds), 'kind')}"]
    if played := sum(tally.counted > 0 for tally in hunt.sequences.values()):
        counts.append(plural(played, "fault sequence"))
    if hunt.failovers:
        counts.append(plural(hunt.failovers, "failover"))
    return and_list(counts)


def unreached(hunt: HuntOutput) -> dict[str, list[str]]:
    """Return what applies to the system but was not tested, by its key in ``left_out``."""
    groups = {kind: by_reason(reasons) for kind, reasons in hunt.left_out.items()}
    return {kind: names[NOT_REACHED] for kind, names in groups.items() if NOT_REACHED in names}


def untested_entries(hunt: HuntOutput, ending: str) -> Iterator[Entry]:
    """Yield everything that the hunt did not try. ``ending`` is the reason why it ended."""
    if names := unreached(hunt):
        text = f"{left_out_text(names)}, because {ending}"
        yield from paragraph(Label.UNTESTED, text)
        for kind, listed in names.items():
            yield from paragraph("", f"{kind}: {', '.join(listed)}", Form.FULL)
    yield from _abandoned_entries(hunt)
    yield from _inapplicable_entries(hunt)
    if traits_of(hunt.substrate).restarts_nodes and not hunt.failovers:
        # A killed leader may return before another node replaces it.
        yield Entry(Label.UNTESTED, "a change of the leader: no failover was observed")


def _abandoned_workloads(hunt: HuntOutput) -> dict[str, str]:
    """Return the workloads that the hunt tried and then stopped using, with the reasons."""
    tried = hunt.tried.get("workloads", {})
    reasons = hunt.left_out.get("workloads", {})
    return {name: reason for name, reason in reasons.items() if name in tried}


def _abandoned_entries(hunt: HuntOutput) -> Iterator[Entry]:
    workloads = _abandoned_workloads(hunt)
    if len(workloads) > 1:
        text = f"{_named(list(workloads), 'workloads')}, which did not work with this client"
        yield Entry(Label.UNTESTED, text, Form.BRIEF)
    form = Form.FULL if len(workloads) > 1 else Form.BOTH
    for name, reason in workloads.items():
        yield from paragraph(Label.UNTESTED, f"the workload {name}, because {reason}", form)
    if void := [name for name, tally in hunt.sequences.items() if not tally.counted]:
        text = f"{_named(void, 'sequences')}, which started but never completed as planned"
        yield Entry(Label.UNTESTED, text)
        for name in void:
            problems = "; ".join(hunt.sequences[name].problems)
            yield from paragraph("", f"{name}: {problems}", Form.FULL)


def _inapplicable_entries(hunt: HuntOutput) -> Iterator[Entry]:
    names: dict[str, list[str]] = {}
    explanations = []
    for kind, reasons in hunt.left_out.items():
        abandoned = _abandoned_workloads(hunt) if kind == "workloads" else {}
        own = {name: reason for name, reason in reasons.items() if name not in abandoned}
        for reason, listed in by_reason(own).items():
            if reason != NOT_REACHED:
                names.setdefault(kind, []).extend(listed)
                explanations.append(f"{_named(listed, kind, limit=len(listed))}: {reason}")
    if names:
        text = f"{left_out_text(names)}, which this system or your settings rule out"
        yield Entry(Label.UNTESTED, text)
        for explanation in explanations:
            yield from paragraph("", explanation, Form.FULL)


def coverage_entries(runs: Mapping[str, int], form: Form) -> Iterator[Entry]:
    """Count the coverage points that no hunt has reached, given the runs that reached each."""
    if missed := sum(not number for number in runs.values()):
        points = plural(len(runs), "coverage point")
        text = (
            f"{missed:,} of {points} (rare states or blocks of code), which no run has reached"
        )
        yield Entry(Label.UNTESTED, text, form)


def unmet_entries(assertions: Sequence[str]) -> Iterator[Entry]:
    texts = [f"no run has met the assertion {assertion}" for assertion in assertions]
    yield from first_of(Label.UNTESTED, texts)


def _named(names: Sequence[str], kind: str, limit: int = 3) -> str:
    """Name a few workloads, faults or sequences, and count many."""
    if len(names) > limit:
        return plural(len(names), *LEFT_OUT_NOUNS[kind])
    return f"the {kind if names[1:] else kind.removesuffix('s')} {and_list(names)}"
