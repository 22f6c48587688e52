"""The lines of a verdict that describe what happened to pods."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.checkers.result_text import counted
from splitbrain.checkers.statement import Note

EVENT_COUNTS: Final = "pod_events"
"""The key, in the checker's statistics, of the number of events of each kind."""

_LABEL: Final = "pods"
_PROBLEMS_MAX: Final = 3
_COUNTED: Final = {
    "replaced": ("pod", "replaced"),
    "back-off": ("killed pod", "deleted to end the kubelet's back-off"),
    "removed": ("pod", "removed by something other than splitbrain"),
    "early-restart": ("killed pod", "restarted by the kubelet before the fault ended"),
    "restart": ("container", "restarted after an exit that was not a crash"),
    "unclean-stop": (
        "deleted container",
        "ended by an error or by the end of the grace period",
    ),
}
"""For each kind of event, what is counted and what happened to it."""


def pod_notes(stats: Mapping[str, Any], problems: Sequence[str]) -> tuple[Note, ...]:
    """Summarize the pod events.  The first of the problems is also the checker's summary."""
    counts = stats[EVENT_COUNTS]
    texts = list(dict.fromkeys(problems))[1:]
    if len(texts) > _PROBLEMS_MAX:
        texts[_PROBLEMS_MAX:] = ["the report lists further problems"]
    texts += [
        _passive(counts[kind], *words) for kind, words in _COUNTED.items() if kind in counts
    ]
    if volumes := stats.get("emptied_volumes"):
        texts.append(f"new pods start with empty {', '.join(volumes)} (emptyDir)")
    if "gap" in counts:
        texts.append(
            f"{counted(counts['gap'], 'gap')} of up to {stats['longest_gap_s']:.2f} s, in which a "
            "new pod escaped a network fault"
        )
    notes = (
        Note(label=_LABEL, lines=tuple(problems[:1]), repeats_summary=True),
        Note(label=_LABEL, lines=tuple(texts)),
    )
    return tuple(note for note in notes if note.lines)


def eviction_note(rejected: int) -> Note:
    outcome = "rejected by a disruption budget, which does not count as a fault"
    return Note(label=_LABEL, lines=(_passive(rejected, "eviction", outcome),))


def _passive(number: int, noun: str, participle: str) -> str:
    return f"{counted(number, noun)} {'was' if number == 1 else 'were'} {participle}"
