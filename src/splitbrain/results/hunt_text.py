"""The lines of a hunt's summary: what it found, did not reach, could not decide, and tried."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator, Sequence

from splitbrain.checkers.kind_descriptions import UNKNOWN_REASONS, UnknownReason
from splitbrain.checkers.runs import outside_files, served_elsewhere
from splitbrain.contracts.substrate_traits import traits_of
from splitbrain.env.native_crash import CLIENT_PROGRAM_ADVICE
from splitbrain.results.hunt_entries import Entry
from splitbrain.results.hunts import NOT_REACHED, Finding, HuntOutput
from splitbrain.results.text import and_list, plural

_WIDTH = 100
_LABEL_WIDTH = 11
_NAMES_MAX = 3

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
_UNMET_MAX = 3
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


def undecided_lines(reason: str, runs: int) -> Iterator[str]:
    text, advice = undecided_text(reason)
    yield from _rows("undecided", [f"{plural(runs, 'run')}: {text}; {advice}"])


def unmet_lines(assertions: Sequence[str]) -> Iterator[str]:
    """Yield the first of the assertions that no run has met."""
    texts = list(assertions[:_UNMET_MAX])
    if len(assertions) > _UNMET_MAX:
        texts.append(f"and {len(assertions) - _UNMET_MAX:,} more, which the page lists")
    yield from _rows("never met", texts)


def entry_lines(entry: Entry) -> Iterator[str]:
    """Yield the lines of one finding. Paths and commands are not wrapped."""
    yield from _rows("finding", [f"{entry.name}: {entry.damage}"])
    yield from _rows("  also", [entry.also])
    yield from _rows("  cause", [entry.cause])
    yield from _rows("  fails", [entry.rate])
    rows = {"report": entry.report, "test": entry.test, "next": entry.next_command}
    yield from (f"{'  ' + label:{_LABEL_WIDTH}}{text}" for label, text in rows.items() if text)


def known_lines(findings: Sequence[Finding]) -> Iterator[str]:
    texts = (f"{finding.key} ({plural(finding.runs, 'run')})" for finding in findings)
    yield from _rows("known", [", ".join(texts)])


def unsettled_lines(entries: Sequence[Entry]) -> Iterator[str]:
    for entry in entries:
        text = f"{entry.name} did not occur, but its test has not passed often enough"
        yield from _rows("unsettled", [text])
        if entry.verify_command:
            yield f"{'  next':{_LABEL_WIDTH}}{entry.verify_command}"


def unreached_lines(hunt: HuntOutput) -> Iterator[str]:
    """Yield what applies to the system but was not tested, and may therefore hide a bug."""
    unreached = []
    combinations = 0
    for kind, reasons in hunt.left_out.items():
        names = [name for name, reason in reasons.items() if reason == NOT_REACHED]
        if kind not in ("workloads", "faults", "sequences"):
            combinations += len(names)
        elif len(names) > _NAMES_MAX:
            unreached.append(f"{len(names):,} {kind}")
        elif names:
            noun = kind if len(names) > 1 else kind.removesuffix("s")
            unreached.append(f"the {noun} {and_list(names)}")
    if combinations:
        unreached.append(f"{plural(combinations, 'combination')} of a fault and a workload")
    if unreached:
        yield from _rows("untried", [f"{', '.join(unreached)}; raise --minutes"])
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
    """Yield the counts. The page and the JSON have the names, and the reasons for omissions."""
    counts = [plural(len(hunt.tried.get("workloads", {})), "workload")]
    if kinds := hunt.tried.get("faults", {}).keys() - {"none"}:
        faults = plural(hunt.faults, "fault") if hunt.faults else "faults"
        counts.append(f"{faults} of {plural(len(kinds), 'kind')}")
    else:
        counts.append("no faults")
    if played := sum(tally.counted > 0 for tally in hunt.sequences.values()):
        counts.append(plural(played, "fault sequence"))
    if hunt.failovers:
        counts.append(plural(hunt.failovers, "failover"))
    elif traits_of(hunt.substrate).restarts_nodes:  # a killed leader may return in time
        counts.append("but no failover was observed")
    yield from _rows("tried", [", ".join(counts)])
    if void := [name for name, tally in hunt.sequences.items() if not tally.counted]:
        names = and_list(void) if len(void) <= _NAMES_MAX else plural(len(void), "sequence")
        yield from _rows("skipped", [f"no play of {names} counted; the page has the reasons"])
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
