"""The words for a hunt's undecided runs and for what it left out, in its verdict and on its page."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from splitbrain.checkers.kind_descriptions import UNKNOWN_REASONS, UnknownReason
from splitbrain.checkers.runs import outside_files, served_elsewhere
from splitbrain.env.native_crash import CLIENT_PROGRAM_ADVICE
from splitbrain.results.text import and_list, plural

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
_REASONS = {
    **UNKNOWN_REASONS,
    "no-effect": UnknownReason(
        "the faults had no confirmed effect, or struck before the first write",
        "if this is frequent, set a longer `--time-limit` or `--nemesis-interval`, or select faults "
        "that affect this system with `--nemesis`",
    ),
    # A hunt chooses its own load, so the advice must not ask the user to lower it.
    "refused": UnknownReason(
        UNKNOWN_REASONS["refused"].meaning,
        "check the clients' errors and the nodes' logs in the report of such a run; if these "
        "failures are expected, lower `--option min-response-fraction`",
    ),
    "unfinished": UnknownReason(
        "the hunt ended during the run, or an error stopped it",
        "raise `--minutes`; if the run had an error, its report names it",
    ),
    OVERLOADED: UnknownReason(
        "it becomes a finding only if it fails again when it is repeated",
        "raise `--minutes`, so that the hunt has the time to repeat such a run",
    ),
    PREFIXED: UnknownReason(
        "",
        "if no finding followed, read the report of that run; the failure is real unless the "
        "client maps keys with different prefixes to one key",
    ),
    BROKE_ONCE: UnknownReason(
        "it becomes a finding only if the run is repeated alone and fails again",
        "if this is frequent, check the machine's free memory and disk space",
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
LEFT_OUT_NOUNS: Final = {
    "workloads": ("workload", "workloads"),
    "faults": ("kind of fault", "kinds of fault"),
    "sequences": ("fault sequence", "fault sequences"),
}
_COMBINATION: Final = ("fault-workload pair", "fault-workload pairs")
"""The other keys of ``left_out`` have the faults that struck only under other vocabularies."""


def undecided_text(reason: str) -> tuple[str, str]:
    """Return a reason for undecided runs with its meaning, and the advice.

    >>> undecided_text(TOO_SLOW)
    ('the program used too much CPU time', 'lower --rate, or raise --option sim-watchdog-s')
    """
    known = _REASONS.get(reason, _OTHER_REASON)
    label = _LABELS.get(reason, reason)
    text = f"{label} ({known.meaning})" if known.meaning else label
    return text, known.advice.replace("`", "")


def undecided_meaning(reason: str) -> str:
    """Return a reason for undecided runs in plain words, without its identifier.

    >>> undecided_meaning("vacuous")
    'too few operations succeeded to check anything'
    """
    if reason in UNKNOWN_REASONS:
        return _REASONS[reason].meaning
    return _LABELS.get(reason, reason)


def left_out_text(names: Mapping[str, Sequence[str]]) -> str:
    """Count the names under the keys of ``left_out``.

    >>> left_out_text({"workloads": ["set"], "faults": ["kill", "rate"], "faults with kv": ["oom"]})
    '1 workload, 2 kinds of fault and 1 fault-workload pair'
    """
    counts: dict[tuple[str, str], int] = {}
    for kind, listed in names.items():
        nouns = LEFT_OUT_NOUNS.get(kind, _COMBINATION)
        counts[nouns] = counts.get(nouns, 0) + len(listed)
    return and_list([plural(number, *nouns) for nouns, number in counts.items()])
