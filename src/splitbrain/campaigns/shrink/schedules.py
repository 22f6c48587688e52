"""Pure functions that derive weaker and denser faults from recorded ones."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain, cycle, pairwise
from typing import Final, Literal

from msgspec.structs import replace

from splitbrain.campaigns.shrink.spec import Fault, faults_of
from splitbrain.checkers.bands import ONE_SHOT
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.nemesis.faults.partition import outside_majority
from splitbrain.nemesis.triggers.points import TRIGGER_PARAMETERS

Scope = Literal["follower", "leader", "one", "several"]
"""The nodes that faults strike at a time. ``one`` is a single node with any role."""

_OBSERVATIONS: Final = frozenset(
    {"struck_ns", "event", "except", "polls_leader", "proof", "fallback"}
)
"""The parameters that describe the recorded run, or that would prevent a proof of effect."""
_UNIT_NS: Final = 1_000_000
_SINGLE_ROLES: Final = frozenset({"one", "store", "busy"})
_LEADER_SHAPES: Final = frozenset({"isolate-leader", "next-leader"})


def name_of(fault: Fault) -> str:
    return fault[0].f.partition("-")[2]


def names_of(faults: Iterable[Fault]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(map(name_of, faults)))


def started_faults(schedule: Iterable[ScheduledFault]) -> list[Fault]:
    """Return the faults of a schedule, without steps such as ``heal-all``."""
    return [fault for fault in faults_of(schedule) if fault[0].f.startswith("start-")]


def recorded_faults(
    schedule: Iterable[ScheduledFault], until_ns: int, *, keeps_triggers: bool
) -> list[Fault]:
    """Return the faults that struck until a time, from the schedule that a run has recorded.

    Unless it ``keeps_triggers``, a fault that waited for an event strikes at that event's time.
    """
    faults = []
    for start, *stops in started_faults(schedule):
        struck_ns = start.parameters.get("struck_ns", start.time_ns)
        if struck_ns is None or struck_ns > until_ns:
            continue
        removed = _OBSERVATIONS if keeps_triggers else _OBSERVATIONS | TRIGGER_PARAMETERS
        parameters = {k: v for k, v in start.parameters.items() if k not in removed}
        time_ns = start.time_ns if keeps_triggers else struck_ns
        start = replace(start, time_ns=time_ns, parameters=parameters, ready_ns=None)
        ends = (ScheduledFault(time_ns=stop.time_ns, f=stop.f, id=stop.id) for stop in stops)
        faults.append((start, *ends))
    return faults


def episodes_of(faults: Iterable[Fault]) -> list[list[Fault]]:
    """Group the faults that overlap."""
    episodes: list[list[Fault]] = []
    for fault in sorted(faults, key=lambda fault: fault[0].time_ns):
        if episodes and fault[0].time_ns < end_ns(episodes[-1]):
            episodes[-1].append(fault)
        else:
            episodes.append([fault])
    return episodes


def packed(faults: Sequence[Fault], gap_ns: int, length_ns: int | None = None) -> list[Fault]:
    """Shorten the waits before and between faults to at most ``gap_ns``, and start at time 0.

    With ``length_ns``, keep only the last faults that begin within that time, or repeat them until
    they fill it. Each repetition is another chance to fail.
    """
    episodes = episodes_of(faults)
    waits = [gap_ns] + [
        min(gap_ns, later[0][0].time_ns - end_ns(earlier))
        for earlier, later in pairwise(episodes)
    ]
    steps = list(zip(waits, episodes, strict=False))
    if length_ns is not None:
        last_steps, remaining_ns = [], length_ns
        for wait_ns, episode in cycle(reversed(steps)):
            last_steps.append((wait_ns, episode))
            remaining_ns -= wait_ns + end_ns(episode) - episode[0][0].time_ns
            if remaining_ns <= gap_ns:
                break
        steps = last_steps[::-1]
    moved: list[Fault] = []
    for wait_ns, episode in steps:
        begin_ns = end_ns(moved) + wait_ns if moved else gap_ns
        moved += (_shifted(fault, begin_ns - episode[0][0].time_ns) for fault in episode)
    return _numbered(moved)


def weakened(
    faults: Sequence[Fault], name: str, weaker: str, nodes: Sequence[str]
) -> list[Fault]:
    """Replace one kind of fault with another, at the same times and on the same nodes."""
    replaced: list[Fault] = []
    for fault in faults:
        if name_of(fault) != name:
            replaced.append(fault)
        elif weaker == "transfer":  # the leadership could have moved at either end of the fault
            replaced += (
                (ScheduledFault(time_ns=e.time_ns, f="start-transfer"),) for e in fault
            )
        else:
            kept = {"leader"} if weaker in ONE_SHOT else {"leader", *TRIGGER_PARAMETERS}
            start = replace(
                fault[0],
                f=f"start-{weaker}",
                targets=_struck(fault, nodes),
                parameters={k: v for k, v in fault[0].parameters.items() if k in kept},
            )
            stops = (ScheduledFault(time_ns=e.time_ns, f=f"stop-{weaker}") for e in fault[1:])
            replaced.append((start,) if weaker in ONE_SHOT else (start, *stops))
    return _numbered(replaced)


def aimed_at(faults: Sequence[Fault], role: str) -> list[Fault]:
    """Replace each group of overlapping faults with its longest one, on a node with this role."""
    aimed = []
    for episode in episodes_of(faults):
        start, *stops = max(episode, key=lambda fault: fault[-1].time_ns - fault[0].time_ns)
        aimed.append((replace(start, targets=(role,), parameters={}), *stops))
    return _numbered(aimed)


def scope_of(faults: Sequence[Fault], nodes: Sequence[str]) -> Scope:
    """Return which nodes the faults strike at a time."""
    scopes: set[Scope] = set()
    for episode in episodes_of(faults):
        if len({target for fault in episode for target in _struck(fault, nodes)}) > 1:
            return "several"
        scopes.update(_scope(fault, nodes) for fault in episode)
    if "several" in scopes:
        return "several"
    return scopes.pop() if len(scopes) == 1 else "one"


def _scope(fault: Fault, nodes: Sequence[str]) -> Scope:
    (target,) = _struck(fault, nodes)
    leader = fault[0].parameters.get("leader")
    if target in ("leader", leader):
        return "leader"
    if target == "follower" or (leader and target in nodes):
        return "follower"
    return "one" if target in nodes or target in _SINGLE_ROLES else "several"


def _struck(fault: Fault, nodes: Sequence[str]) -> tuple[str, ...]:
    """Return the nodes or roles that a fault takes down, or separates from the majority."""
    start = fault[0]
    if cut := start.parameters.get("cut"):
        links = tuple((source, target) for source, target in cut)
        outside = outside_majority(links, nodes, start.parameters.get("leader"))
        return tuple(outside) or ("minority",)
    if start.targets or name_of(fault) != "partition":
        return start.targets or ("one",)
    return ("leader",) if start.parameters.get("shape") in _LEADER_SHAPES else ("minority",)


def end_ns(faults: Iterable[Fault]) -> int:
    return max((event.time_ns for event in chain.from_iterable(faults)), default=0)


def _shifted(fault: Fault, shift_ns: int) -> Fault:
    return tuple(
        replace(event, time_ns=(event.time_ns + shift_ns) // _UNIT_NS * _UNIT_NS)
        for event in fault
    )


def _numbered(faults: Iterable[Fault]) -> list[Fault]:
    ordered = sorted(faults, key=lambda fault: fault[0].time_ns)
    return [
        tuple(replace(event, id=f"{name_of(fault)}-{number}") for event in fault)
        for number, fault in enumerate(ordered, start=1)
    ]
