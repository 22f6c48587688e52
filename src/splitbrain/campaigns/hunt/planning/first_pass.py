"""The first pass of a program's hunt, which tries everything once.

1. a few seconds of each workload without faults, on one cluster if possible
2. full load with drawn settings, and for a stack, the main faults on each service
3. each fault sequence that applies, starting with those for systems without a leader
4. each kind of fault, alternating with the same sequences on the other lead workloads

Step 1 includes a run with only two clients, at full speed. In step 3, sequences share a cluster if
their presets have the same effect on the system. A system with both transactions and single-key
operations plays them with one workload of each kind, and an object store with ``listing`` and
``objects``.

Some systems get another order:

- A single server with transactions has four runs at full load, and starts with two of them.
- If each workload needs a new cluster, only the first few precede step 2, and the others alternate
  with the later steps. The simulator and existing servers start no cluster, so all come first.
- With slow elections (``SLOW_ELECTION_S``), step 4 alternates with step 3 itself. The sequences
  begin with a single play of ``divergent-log``, so that the first verdict comes early.
- On Kubernetes, the hunt begins with that play, and the runs with faults alternate with those of
  steps 1 and 2.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, cycle, zip_longest

from msgspec.structs import replace

from splitbrain.campaigns.hunt.drawing.goals import (
    ClusterNeeds,
    EachService,
    FullLoad,
    Goal,
    RandomFaults,
    Sequences,
    Smoke,
)
from splitbrain.campaigns.hunt.planning.inventory import Inventory

Batch = tuple[Goal, ...]
"""The goals of the runs that use one cluster."""

PLAYS_PER_RUN = 4
_FIRST_PLAYS = 2
"""A sequence that needs its own cluster is played this many times."""
_LOG_PRESETS = frozenset({"snapshots", "small-batches", "leases", "long-timeouts"})
_FAULTS_PER_RUN = 4
_STACK_FAULTS = ("kill", "lost-reply", "partition", "pause", "late-request")
_SMOKE_TOTAL_S, _SMOKE_RANGE_S = 20.0, (1.5, 3.0)
"""The workloads divide this time among themselves, within this range."""
_LEAD_S = 5.0
_EARLY_FULL_LOADS = 2
"""If a system gets more full loads than this, they are its best tests, so this many come first."""
_UNSHARED_FIRST = 4
"""If each workload needs a new cluster, only this many precede the sequences."""


def first_pass(inventory: Inventory) -> list[Batch]:
    """Return the batches in their order."""
    lead = inventory.leads[0]
    full_loads: list[Goal] = [FullLoad(lead, is_varied=True)] * inventory.full_loads
    early_count = _EARLY_FULL_LOADS if inventory.full_loads > _EARLY_FULL_LOADS else 0
    early: list[Batch] = [(goal,) for goal in full_loads[:early_count]]
    goals = full_loads[early_count:]
    if inventory.is_stack:
        faults = (name for name in _STACK_FAULTS if name in inventory.faults)
        goals += (EachService(lead, name) for name in faults)
    first_round, second_round = _sequence_rounds(inventory)
    fault_goals = map(RandomFaults, _chunks(inventory.faults, _FAULTS_PER_RUN))
    has_slow_elections = any(needs.goes_first for needs in inventory.sequences[lead].values())
    if has_slow_elections:  # the sequences alone would take over half an hour
        goals += (*alternate(first_round, fault_goals), *second_round)
    else:
        goals += (*first_round, *alternate(fault_goals, second_round))
    breadth = _breadth(inventory)
    if inventory.has_slow_setup:
        with_faults = [goal for goal in goals if not isinstance(goal, FullLoad)]
        return [(goal,) for goal in alternate(with_faults, alternate(breadth, full_loads))]
    if breadth and inventory.can_share:
        return [*early, tuple(breadth), *((goal,) for goal in goals)]
    count = _UNSHARED_FIRST if inventory.starts_clusters else len(breadth)
    goals = [*breadth[:count], *alternate(goals, breadth[count:])]
    return [*early, *((goal,) for goal in goals)]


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


def _sequence_rounds(inventory: Inventory) -> tuple[list[Goal], list[Goal]]:
    """Return the runs that play each sequence once, and those that repeat it with other workloads.

    The workloads of plugins take turns with the lead that has the cheapest operations. A lead with
    transactions starts at the other end, with the sequences that need special settings.
    """
    *costly_leads, cheap_lead = inventory.leads
    turns = cycle((*inventory.plugin_leads, cheap_lead))
    cheap: list[Goal] = []
    second_round: list[Goal] = []
    for goal in _sequence_goals(inventory, cheap_lead):
        able = [
            workload
            for workload in (*inventory.plugin_leads, cheap_lead)
            if inventory.sequences[workload].keys() >= set(goal.names)
        ]
        first = next(workload for workload in turns if workload in able)
        goes_first = inventory.sequences[cheap_lead][goal.names[0]].goes_first
        if goes_first and first == "kv" and "register" in inventory.workloads:
            first = "register"  # its checker can name the write that was lost
        cheap.append(replace(goal, workload=first))
        second_round += (replace(goal, workload=other) for other in able if other != first)
    early: list[Sequences] = []
    for workload in costly_leads:
        for goal in _sequence_goals(inventory, workload):
            needs = inventory.sequences[workload][goal.names[0]]
            # Any workload exercises the log.
            tests_log = needs.has_crash_points or not _LOG_PRESETS.isdisjoint(needs.presets)
            if tests_log:
                second_round.append(goal)
            else:
                early.append(goal)
    early.sort(key=lambda goal: -len(inventory.sequences[goal.workload][goal.names[0]].presets))
    return list(alternate(cheap, early)), second_round


def _sequence_goals(inventory: Inventory, workload: str) -> Iterator[Sequences]:
    for needs, group in groups_of(inventory.sequences[workload]).items():
        plays = 1 if needs.goes_first else _FIRST_PLAYS
        if needs.has_crash_points:
            plays = PLAYS_PER_RUN if inventory.has_disk_calls else 1
        for names in _chunks(group, PLAYS_PER_RUN + 1):
            yield Sequences(workload, names, max(1, plays // len(names)))


def groups_of(sequences: Mapping[str, ClusterNeeds]) -> dict[ClusterNeeds, list[str]]:
    """Group the sequences that need the same cluster.

    Those for systems without a leader come first, and the secondary ones last. Among the others,
    ``goes_first`` and large groups are followed by those with crash points or many server settings,
    which random runs are least likely to match.
    """
    groups = defaultdict(list)
    for name, needs in sequences.items():
        groups[needs].append(name)

    def priority(needs: ClusterNeeds) -> tuple[int, ...]:
        size = len(groups[needs])
        rarity = len(needs.presets - {"many-keys"})
        if needs.has_crash_points:
            rarity += 2
        return (
            needs.is_leaderless,
            not needs.is_secondary,
            needs.goes_first,
            size > PLAYS_PER_RUN,
            rarity,
            size,
        )

    return {needs: groups[needs] for needs in sorted(groups, key=priority, reverse=True)}


def alternate(*goals: Iterable[Goal]) -> Iterator[Goal]:
    return filter(None, chain.from_iterable(zip_longest(*goals)))


def _chunks(names: Sequence[str], size: int) -> list[tuple[str, ...]]:
    """Split the names evenly into the fewest groups of at most ``size``.

    >>> _chunks("abcde", 4)
    [('a', 'c', 'e'), ('b', 'd')]
    """
    count = math.ceil(len(names) / size)
    return [tuple(names[start::count]) for start in range(count)]
