"""The runs that a hunt performs once: each workload without faults, and each sequence.

Sequences share a cluster if their presets have the same effect on the system.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, cycle, zip_longest
from typing import TypeVar

from msgspec.structs import replace

from splitbrain.campaigns.hunt.drawing.goals import (
    ClusterNeeds,
    EachService,
    FullLoad,
    Goal,
    Sequences,
    Smoke,
)
from splitbrain.campaigns.hunt.planning.inventory import Inventory

T = TypeVar("T")
Batch = tuple[Goal, ...]
"""The goals of the runs that use one cluster."""

PLAYS_PER_RUN = 4
_FIRST_PLAYS = 2
"""A sequence that needs its own cluster is played this many times."""
_LOG_PRESETS = frozenset({"snapshots", "small-batches", "leases", "long-timeouts"})
_PLAIN = ("sleeping-leader", "fresh-leader", "deposed-leader", "blackout")
"""These pause, crash and isolate the leader, so they are the first run of their group."""
_SUCCESSIONS = ("outdated-candidate", "returning-leader")
"""These come next, because their bugs tend to leave a cluster stuck, which takes long to confirm."""
_STACK_FAULTS = ("kill", "lost-reply", "partition", "pause", "late-request")
_SMOKE_TOTAL_S, _SMOKE_RANGE_S = 20.0, (1.5, 3.0)
"""The workloads divide this time among themselves, within this range."""
_LEAD_S = 5.0
_EARLY_FULL_LOADS = 2
"""If a system gets more full loads than this, they are its best tests, so this many come first."""
_RUNS_PER_CLUSTER = 6
"""Runs without faults keep the CPUs busy, so a longer series would delay the faults."""


def opening_count(inventory: Inventory) -> int:
    """Return how many of the ``calm_batches`` precede all faults.

    A hunt begins without faults if it simulates few workloads, or if the system has no leader.
    """
    count = len(calm_batches(inventory))
    if inventory.is_simulated and count <= _RUNS_PER_CLUSTER:  # they take almost no time
        return count
    if inventory.full_loads > _EARLY_FULL_LOADS:
        return _EARLY_FULL_LOADS
    return 0 if inventory.has_leader else min(1, count)


def calm_batches(inventory: Inventory) -> list[Batch]:
    """Return the runs without faults."""
    full_load: Batch = (FullLoad(inventory.leads[0], is_varied=True),)
    early = _EARLY_FULL_LOADS if inventory.full_loads > _EARLY_FULL_LOADS else 0
    goals = _breadth(inventory)
    size = _RUNS_PER_CLUSTER if inventory.can_share else 1
    breadth = [tuple(goals[start : start + size]) for start in range(0, len(goals), size)]
    later_loads = [full_load] * (inventory.full_loads - early)
    return [*[full_load] * early, *_alternate(breadth, later_loads)]


def service_batches(inventory: Inventory) -> list[Batch]:
    """Return the runs in which the main faults strike each service of a stack."""
    if not inventory.is_stack:
        return []
    faults = {*inventory.main_faults, *inventory.other_faults}
    return [
        (EachService(inventory.leads[0], name),) for name in _STACK_FAULTS if name in faults
    ]


def _breadth(inventory: Inventory) -> list[Goal]:
    """Return a run of each workload. A plugin's comes first, because it needs an empty cluster."""
    if inventory.needs_faults:
        return []
    shortest_s, longest_s = _SMOKE_RANGE_S
    seconds = min(longest_s, max(shortest_s, _SMOKE_TOTAL_S / len(inventory.workloads)))
    smokes = {name: Smoke(name, round(seconds, 1)) for name in inventory.workloads}
    del smokes[inventory.leads[0]]
    goals: list[Goal] = [smokes.pop(name) for name in inventory.plugin_leads]
    goals.append(Smoke(inventory.leads[0], _LEAD_S))
    if inventory.varies_clients:
        goals.append(Smoke(inventory.leads[-1], _LEAD_S, has_two_clients=True))
    return [*goals, *smokes.values()]


def sequence_batches(inventory: Inventory) -> list[Batch]:
    """Return the runs that play each sequence once.

    The workloads of plugins take turns with the lead that has the cheapest operations. Any workload
    exercises the log, but a lead with transactions plays the sequences that need other presets.
    """
    costly_lead, cheap_lead = inventory.leads[0], inventory.leads[-1]
    special = {
        name: needs
        for name, needs in inventory.sequences[costly_lead].items()
        if name not in inventory.sequences[cheap_lead]
        or (costly_lead != cheap_lead and needs.presets - _LOG_PRESETS)
    }
    costly = sorted(
        _sequence_goals(inventory, costly_lead, special),
        key=lambda goal: -len(special[goal.names[0]].presets),
    )
    rest = {
        name: needs
        for name, needs in inventory.sequences[cheap_lead].items()
        if name not in special
    }
    turns = cycle((*inventory.plugin_leads, cheap_lead))
    cheap = []
    for goal in _sequence_goals(inventory, cheap_lead, rest):
        workload = next(
            name for name in turns if inventory.sequences[name].keys() >= set(goal.names)
        )
        goes_first = rest[goal.names[0]].goes_first
        if goes_first and workload == "kv" and "register" in inventory.workloads:
            workload = "register"  # its checker can name the write that was lost
        cheap.append(replace(goal, workload=workload))
    return [(goal,) for goal in _alternate(cheap, costly)]


def _sequence_goals(
    inventory: Inventory, workload: str, sequences: Mapping[str, ClusterNeeds]
) -> Iterator[Sequences]:
    """Yield the first run of every group before the further runs of large groups."""
    groups = []
    for needs, group in groups_of(sequences).items():
        plays = 1 if needs.goes_first else _FIRST_PLAYS
        if needs.has_crash_points:
            plays = PLAYS_PER_RUN if inventory.has_disk_calls else 1
        elif needs.has_clock_faults or needs.counts_resources:  # each variant has another fault
            plays = PLAYS_PER_RUN
        groups.append(
            [Sequences(workload, names, max(1, plays // len(names))) for names in _runs(group)]
        )
    return _alternate(*groups)


def groups_of(sequences: Mapping[str, ClusterNeeds]) -> dict[ClusterNeeds, list[str]]:
    """Group the sequences that need the same cluster.

    Those for systems without a leader come first, and the secondary ones last. Among the others,
    ``goes_first`` and large groups are followed by those with clock faults, leaks, crash points or
    many server settings, which random runs are least likely to match.
    """
    groups = defaultdict(list)
    for name, needs in sequences.items():
        groups[needs].append(name)

    def priority(needs: ClusterNeeds) -> tuple[int, ...]:
        size = len(groups[needs])
        rarity = len(needs.presets - {"many-keys"})
        if needs.has_crash_points:
            rarity += 2
        if needs.has_clock_faults or needs.counts_resources:
            rarity += 4
        return (
            needs.is_leaderless,
            not needs.is_secondary,
            needs.goes_first,
            size > PLAYS_PER_RUN,
            rarity,
            size,
        )

    return {needs: groups[needs] for needs in sorted(groups, key=priority, reverse=True)}


def _alternate(*series: Iterable[T]) -> Iterator[T]:
    return filter(None, chain.from_iterable(zip_longest(*series)))


def _runs(group: Sequence[str]) -> list[tuple[str, ...]]:
    """Split a group evenly into runs of about ``PLAYS_PER_RUN`` sequences.

    >>> _runs([*"abcde", "blackout"])
    [('blackout', 'a', 'b'), ('c', 'd', 'e')]
    """
    plain = [name for name in (*_PLAIN, *_SUCCESSIONS) if name in group]
    names = tuple(dict.fromkeys((*plain, *group)))
    count = math.ceil(len(names) / (PLAYS_PER_RUN + 1))
    size = math.ceil(len(names) / count)
    return [names[start : start + size] for start in range(0, len(names), size)]
