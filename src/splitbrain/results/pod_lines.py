"""The lines that every verdict of a run on Kubernetes has: failovers, and what happened to pods."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Any, Final

from splitbrain.checkers.runs.pod_events import EVENT_COUNTS, PODS
from splitbrain.checkers.verdict import Result
from splitbrain.results.stored_result import leaders_by_shard
from splitbrain.results.text import plural

_LEADERS_MAX: Final = 6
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


def failover_text(events: Sequence[Mapping[str, Any]]) -> str:
    """State whether the leader changed. Leaders are polled, so a brief change can be missed."""
    shards = [[lead.node for lead in leads] for leads in leaders_by_shard(events).values()]
    if not shards:
        return _unpolled_text(events)
    failovers = sum(len(leaders) - 1 for leaders in shards)
    if len(shards) == 1:
        return _succession_text(shards[0])
    number = (
        f"at least {plural(failovers, 'failover')}" if failovers else "no observed failover"
    )
    return f"{number} in {plural(len(shards), 'shard')}"


def _unpolled_text(events: Sequence[Mapping[str, Any]]) -> str:
    """Fall back on the leaders that the nemesis queried before its faults."""
    queried = [event.get("leaders") for event in events if event.get("kind") == "fault-leaders"]
    leaders = [name for name, _ in groupby("+".join(sorted(each)) for each in queried if each)]
    if len(leaders) > 1:
        return _succession_text(leaders)
    if leaders:
        return f"no failover from {leaders[0]} was observed before the last fault"
    return "the system reported no leader, so it is unknown whether a failover happened"


def _succession_text(leaders: Sequence[str]) -> str:
    if len(leaders) == 1:
        return f"no failover from {leaders[0]} was observed"
    order = f": {' -> '.join(leaders)}" if len(leaders) <= _LEADERS_MAX else ""
    return f"at least {plural(len(leaders) - 1, 'failover')}{order}"


def pod_texts(result: Result) -> list[str]:
    """Summarize the pod events and rejected evictions that the result's summary does not state."""
    stats = result.checkers[PODS].stats if PODS in result.checkers else {}
    counts = stats.get(EVENT_COUNTS, {})
    problems = (problem.partition(": ")[2] for problem in stats.get("problems", ()))
    texts = [text for text in dict.fromkeys(problems) if text not in result.summary]
    if len(texts) > _PROBLEMS_MAX:
        texts[_PROBLEMS_MAX:] = ["the report lists further problems"]
    texts += [
        _passive(counts[kind], *words) for kind, words in _COUNTED.items() if kind in counts
    ]
    if volumes := stats.get("emptied_volumes"):
        texts.append(f"new pods start with empty {', '.join(volumes)} (emptyDir)")
    if "gap" in counts:
        texts.append(
            f"{plural(counts['gap'], 'gap')} of up to {stats['longest_gap_s']:.2f} s, in which a "
            "new pod escaped a network fault"
        )
    earned = result.checkers.get("earned")
    if earned and (rejected := earned.stats.get("rejected_evictions")):
        outcome = "rejected by a disruption budget, which does not count as a fault"
        texts.append(_passive(rejected, "eviction", outcome))
    return texts


def _passive(number: int, noun: str, participle: str) -> str:
    return f"{plural(number, noun)} {'was' if number == 1 else 'were'} {participle}"
