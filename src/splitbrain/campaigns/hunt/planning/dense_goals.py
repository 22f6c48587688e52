"""Chooses the workloads and faults of dense runs, so that each vocabulary meets each fault.

The vocabularies take turns. A run has two main faults, because few others reveal a bug alone. It
adds up to three that no run has had, beginning with clock faults, or else the one that its
vocabulary has met least often for its weight.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from splitbrain.campaigns.hunt.drawing.goals import DenseFaults
from splitbrain.campaigns.hunt.planning.inventory import Inventory
from splitbrain.env.random import Stream

_LEADER_FAULTS = ("kill", "pause", "partition")
_KINDS, _MAIN_KINDS, _NEW_KINDS = 3, 2, 3
_KEYS = (1, 50, None, 50)
"""One key has the most races. Among many, the damage to one is not soon overwritten."""


class DenseGoals:
    def __init__(self, inventory: Inventory) -> None:
        self._inventory = inventory
        self._runs: Counter[str] = Counter()
        """The number of runs of each group of workloads."""
        self._pairs: Counter[tuple[str, str]] = Counter()
        """The number of runs of each group with each fault."""
        self._new = {*inventory.main_faults, *inventory.other_faults}
        self._settled: set[str] = set()

    @property
    def is_first_pass(self) -> bool:
        """Whether some fault has not been requested yet."""
        return bool(self._new)

    def next_goal(self, stream: Stream, skipped: Collection[str]) -> DenseFaults:
        inventory = self._inventory
        groups = {
            group: usable
            for group, workloads in inventory.workload_groups.items()
            if (usable := [name for name in workloads if name not in skipped])
        } or inventory.workload_groups
        group = min(groups, key=lambda name: self._runs[name])
        workload = groups[group][0]
        if self._runs[group] % 3 == 2:  # otherwise the strongest
            workload = stream.choice(groups[group])
        leader_faults = tuple(name for name in _LEADER_FAULTS if name in inventory.main_faults)
        if inventory.has_leader and leader_faults and not self._runs:
            goal = DenseFaults(workload, leader_faults, strikes_leader=True)
        else:
            turn = self._runs[group] + list(groups).index(group)
            goal = DenseFaults(workload, self._faults(group, stream), _KEYS[turn % len(_KEYS)])
        self._runs[group] += 1
        self._pairs.update((group, name) for name in goal.names)
        self._new.difference_update(goal.names)
        return goal

    def _faults(self, group: str, stream: Stream) -> tuple[str, ...]:
        def ranked(weights: Mapping[str, int]) -> list[str]:
            def rank(name: str) -> tuple[bool, bool, float]:
                is_new = name in self._new
                uses = (1 + self._pairs[group, name]) / weights[name]
                return not is_new, not (is_new and name.startswith("clock")), uses

            return sorted(stream.shuffled(list(weights)), key=rank)

        main = ranked(self._inventory.main_faults)[:_MAIN_KINDS]
        others = ranked(self._inventory.other_faults)
        new_count = min(_NEW_KINDS, len(self._new.intersection(others)))
        return (*main, *others[: max(new_count, _KINDS - len(main))])

    def learn(self, goal: DenseFaults, injected: Collection[str]) -> None:
        """Request a fault once more if its first run ended without it."""
        for name in set(goal.names) - self._settled:
            if self._inventory.fault_members.get(name, {name}).isdisjoint(injected):
                self._new.add(name)
        self._settled.update(goal.names)
