"""The lines of a hunt's summary: what it found, did not reach, could not decide, and tried."""

from __future__ import annotations

import textwrap
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence

from splitbrain.checkers.kind_descriptions import UNKNOWN_REASONS, UnknownReason
from splitbrain.checkers.runs import outside_files, served_elsewhere
from splitbrain.checkers.verdict import INVALID
from splitbrain.contracts.substrate_traits import traits_of
from splitbrain.env.native_crash import CLIENT_PROGRAM_ADVICE
from splitbrain.results.hunts import NOT_REACHED, FailedRun, Finding, HuntOutput
from splitbrain.results.text import and_list, plural, without_verdict

_WIDTH = 100
_LABEL_WIDTH = 11
_CRASH_POINTS_MAX = 12

# These identify the reasons in stored hunts and in JSON output. To reword one, add it to _LABELS.
OVERLOADED = "failed on an overloaded machine"
PREFIXED = "failed on a shared cluster, and was repeated on a new one"
BROKE_ONCE = "an error that did not recur"
UNRECOVERED = "the cluster had not recovered when the hunt ended"
TOO_SLOW = "the program used too much CPU time"
WORKER_LOST = "its worker was lost"
CLIENT_CRASHED = "a native library in the client crashed"
MISPLACED_DATA = "the data was not in the data directory"
BYPASSED = "the nodes bypassed a partition through a Unix socket"
NODES_UNUSED = "the clients did not use the nodes that got the faults"
_LABELS = {
    # Such a run is counted before its repetition, which may fail again or never take place.
    BROKE_ONCE: "an error that overload may have caused",
}
_UNMET_MAX = 10
_REASONS = {
    **UNKNOWN_REASONS,
    "no-effect": UnknownReason(
        "the faults had no confirmed effect, or struck before the first write",
        "if this is frequent, set a longer `--time-limit` or `--nemesis-interval`, or select faults "
        "that affect this system with `--nemesis`",
    ),
    OVERLOADED: UnknownReason("", "lower `--jobs`, or stop other work on this machine"),
    PREFIXED: UnknownReason(
        "",
        "if no finding followed, read the report of that run; the failure is real unless the "
        "client maps keys with different prefixes to one key",
    ),
    BROKE_ONCE: UnknownReason(
        "it becomes a finding only if the run is repeated alone and fails again",
        "if this is frequent, lower `--jobs`, and check the machine's free memory and disk space",
    ),
    UNRECOVERED: UnknownReason("it may be stuck", "repeat the run, or raise `--minutes`"),
    CLIENT_CRASHED: UnknownReason("", CLIENT_PROGRAM_ADVICE),
    MISPLACED_DATA: UnknownReason("", outside_files.ADVICE),
    BYPASSED: UnknownReason("", "make the nodes use their addresses in `links`"),
    NODES_UNUSED: UnknownReason("", served_elsewhere.ADVICE),
    TOO_SLOW: UnknownReason("", "lower `--rate`, or raise `--option sim-watchdog-s`"),
    WORKER_LOST: UnknownReason("", "check the logs and the free memory of the Dask workers"),
}
_OTHER_REASON = UnknownReason("", "repeat such a run with `splitbrain run` to see the details")


def undecided_text(reason: str) -> tuple[str, str]:
    """Return a reason for undecided runs with its meaning, and the advice.

    >>> undecided_text(TOO_SLOW)
    ('the program used too much CPU time', 'lower --rate, or raise --option sim-watchdog-s')
    """
    known = _REASONS.get(reason, _OTHER_REASON)
    label = _LABELS.get(reason, reason)
    text = f"{label} ({known.meaning})" if known.meaning else label
    return text, known.advice.replace("`", "")


def undecided_lines(reason: str, runs: int, command: str) -> Iterator[str]:
    """Yield the lines for one reason. ``command`` repeats one of its runs, or is empty."""
    text, advice = undecided_text(reason)
    yield from _rows("undecided", [f"{plural(runs, 'run')}: {text}"])
    yield from _rows("  advice", [advice])
    if command:
        yield f"{'  example':{_LABEL_WIDTH}}{command}"


def unmet_lines(assertions: Sequence[str]) -> Iterator[str]:
    """Yield the first of the assertions that no run has met."""
    texts = list(assertions[:_UNMET_MAX])
    if len(assertions) > _UNMET_MAX:
        texts.append(f"and {len(assertions) - _UNMET_MAX:,} more, which the page lists")
    yield from _rows("never met", texts)


def finding_lines(groups: Sequence[Sequence[Finding]]) -> Iterator[str]:
    """Yield the headline and the report of each group of findings, in the given order."""
    for number, (finding, *others) in enumerate(groups, 1):
        workloads = dict.fromkeys(other.cause.workload for other in others)
        also = f" (also in {', '.join(workloads)})" if workloads else ""
        headline = without_verdict(finding.sentence, INVALID).partition("\n")[0]
        yield from _rows(f"finding {number}", [f"{finding.title}{also}: {headline}"])
        if finding.suspect:
            yield from _rows("  suspect", [str(finding.suspect)])
        if finding.directory:
            yield f"{'  report':{_LABEL_WIDTH}}{finding.directory}/report.html"
        yield from _example_lines([run for each in (finding, *others) for run in each.examples])


def _example_lines(runs: Sequence[FailedRun]) -> Iterator[str]:
    """List the runs of a finding, if it has several. The long commands are only on the page."""
    for run in runs if len(runs) > 1 else ():
        if run.directory:
            yield from _rows("  run", [run.title])
            yield f"{'':{_LABEL_WIDTH + 2}}{run.directory}/report.html"
        else:
            yield from _rows("  run", [f"{run.title} (seed {run.seed})"])


def unreached_lines(hunt: HuntOutput) -> Iterator[str]:
    """Yield what applies to the system but was not tested, and may therefore hide a bug."""
    unreached = []
    for kind, reasons in hunt.left_out.items():
        if names := [name for name, reason in reasons.items() if reason == NOT_REACHED]:
            noun = kind if len(names) > 1 else kind.removesuffix("s")
            if kind not in ("workloads", "faults", "sequences"):
                noun = f"{kind}:"
            unreached.append(f"{noun} {', '.join(names)}")
    if unreached:
        yield from _rows("untried", unreached)
        yield from _rows("  advice", [f"these were {NOT_REACHED}; raise --minutes"])
    skipped = _skipped_workloads(hunt).items()
    yield from _rows("skipped", (f"workload {name}: {reason}" for name, reason in skipped))


def _skipped_workloads(hunt: HuntOutput) -> dict[str, str]:
    """Return the workloads that the hunt tried and then stopped using, with the reasons."""
    tried = hunt.tried.get("workloads", {})
    reasons = hunt.left_out.get("workloads", {})
    return {name: reason for name, reason in reasons.items() if name in tried}


def untested_lines(hunt: HuntOutput) -> Iterator[str]:
    yield from _rows("unknown", [hunt.no_faults])


def client_crash_lines(hunt: HuntOutput) -> Iterator[str]:
    """Yield the crashes. The advice is omitted if it follows with the undecided runs."""
    crashes = hunt.client_crashes.items()
    yield from _rows("warning", (f"in {plural(runs, 'run')}, {text}" for text, runs in crashes))
    if crashes and CLIENT_CRASHED not in hunt.undecided:
        yield from _rows("  advice", [CLIENT_PROGRAM_ADVICE])


def tried_lines(hunt: HuntOutput) -> Iterator[str]:
    """Yield the lines. The page and the JSON have all crash points, and the reasons for omissions."""
    yield from _rows("workloads", [_counts(hunt.tried.get("workloads", {}), "run")])
    faults = [_counts(hunt.tried.get("faults", {}), "run")]
    if hunt.faults:
        faults.append(
            f"{hunt.faults:,} injected, {60 * hunt.faults / hunt.seconds:.0f} per minute"
        )
    if hunt.failovers:
        faults.append(plural(hunt.failovers, "failover"))
    elif traits_of(hunt.substrate).restarts_nodes:  # a killed leader may return in time
        faults.append("no failover was observed")
    yield from _rows("faults", faults)
    counted = {name: tally.counted for name, tally in hunt.sequences.items() if tally.counted}
    problems = (
        f"{name}: {plural(plays, 'play')} did not count, because {reason}"
        for name, tally in hunt.sequences.items()
        for reason, plays in tally.problems.items()
    )
    yield from _rows("sequences", [_counts(counted, "play"), *problems])
    points = list(
        dict.fromkeys(
            point for tally in hunt.sequences.values() for point in tally.distinct_crash_points
        )
    )
    if points:
        names = ", ".join(points[:_CRASH_POINTS_MAX])
        if len(points) > _CRASH_POINTS_MAX:
            names += ", ..."
        yield from _rows("crashes", [f"{plural(len(points), 'crash point')}: {names}"])
    if omitted := _inapplicable_counts(hunt):
        yield f"{'left out':{_LABEL_WIDTH}}{and_list(omitted)} (not applicable; see the page)"


def _inapplicable_counts(hunt: HuntOutput) -> list[str]:
    counts = {
        kind: sum(reason != NOT_REACHED for reason in reasons.values())
        for kind, reasons in hunt.left_out.items()
    }
    if skipped := _skipped_workloads(hunt):
        counts["workloads"] -= len(skipped)
    return [plural(count, kind.removesuffix("s")) for kind, count in counts.items() if count]


def _counts(counts: Mapping[str, int], unit: str) -> str:
    """List names with their counts, the most frequent first.

    >>> _counts({"kv": 1, "set": 3}, "run")
    'set (3 runs), kv (1)'
    """
    texts = []
    for index, (name, count) in enumerate(Counter(counts).most_common()):
        amount = plural(count, unit) if index == 0 else f"{count:,}"
        texts.append(f"{name} ({amount})")
    return ", ".join(texts)


def _rows(label: str, texts: Iterable[str]) -> Iterator[str]:
    for index, text in enumerate(filter(None, texts)):
        yield textwrap.fill(
            text.replace(" (", "\N{NO-BREAK SPACE}("),
            _WIDTH,
            initial_indent=(label if index == 0 else "").ljust(_LABEL_WIDTH),
            subsequent_indent=" " * (_LABEL_WIDTH + 2),
            break_long_words=False,
            break_on_hyphens=False,
        ).replace("\N{NO-BREAK SPACE}", " ")
