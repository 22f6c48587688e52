"""The order of the runs in a hunt of a program.

1. a short run without faults, which catches a broken plugin
2. full load without faults, and for a stack, the main faults on each service
3. each fault sequence that applies, with the strongest workloads
4. each kind of fault
5. variations of the sequences, alternating with random runs
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain, zip_longest

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.hunt.goals import (
    EachService,
    Faults,
    FullLoad,
    Goal,
    Sequences,
    Smoke,
)
from splitbrain.campaigns.hunt.observations import Observation
from splitbrain.campaigns.hunt.scope import Scope
from splitbrain.checkers.plays import NO_NEW_CALL
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Stream
from splitbrain.nemesis.sequences.crash_points import current_pass
from splitbrain.nemesis.sequences.definition import FaultSequence
from splitbrain.results.hunts import SequenceTally
from splitbrain.runner.catalog import builtin

_STRONGEST = ("append", "kv", "register", "set", "queue")
"""The workloads whose checkers see the most in a few operations."""
_LEAD_WORKLOADS = 2
_PLAYS_PER_RUN = 4
_FIRST_PLAYS = 2
"""In the first pass, a sequence that needs its own cluster is played this many times."""
_LOG_PRESETS = frozenset({"snapshots", "small-batches", "leases", "long-timeouts"})
_FAULTS_PER_RUN = 4
_STACK_FAULTS = ("kill", "lost-reply", "partition", "pause", "late-request")
_NEW_POINTS_WEIGHT = 3
"""How much more often a sequence is varied while it keeps finding new crash points."""


class Inventory(msgspec.Struct, frozen=True, kw_only=True):
    """What a hunt can try.

    Attributes:
        sizes: for each lead workload, the sequences that apply and their usual numbers of nodes.
        calm_runs: the number of runs at full load. With 0, every run must have faults.
        has_disk_calls: whether sequences can step through crash points.
        faults: the kinds of faults that the hunt draws.
        is_stack: whether the system has services, which only random faults reach in turn.
    """

    sizes: Mapping[str, Mapping[str, int]]
    sequences: Mapping[str, FaultSequence]
    calm_runs: int
    has_disk_calls: bool
    faults: Sequence[str]
    is_stack: bool = False


def lead_workloads(scope: Scope) -> list[str]:
    """Return a plugin's own workload and the strongest ones, at most one for each vocabulary."""
    own = [name for name in scope.plain if name not in builtin().workloads]
    by_vocabulary: dict[str, str] = {}
    for name in (*own, *_STRONGEST, *scope.plain):
        if name in scope.plain:
            by_vocabulary.setdefault(scope.plain[name].vocabulary, name)
    return list(by_vocabulary.values())[:_LEAD_WORKLOADS]


class Plan:
    """Hands out the goals of one hunt."""

    def __init__(self, inventory: Inventory) -> None:
        self._inventory = inventory
        self._goals = deque(self._first_pass())
        self._planned: dict[int, Sequences | Faults] = {}
        """The running goals of the first pass, by seed."""
        self._requeued: set[str] = set()
        self._variants: Counter[str] = Counter()
        """The next variant of each sequence, counting the runs that have not finished."""
        self._is_random_turn = True

    def _first_pass(self) -> Iterator[Goal]:
        inventory = self._inventory
        first, *others = inventory.sizes
        if inventory.calm_runs:
            yield Smoke(first)
        yield from (FullLoad(first, is_varied=n > 0) for n in range(inventory.calm_runs))
        if inventory.is_stack:
            yield from (
                EachService(first, it) for it in _STACK_FAULTS if it in inventory.faults
            )
        costly = list(self._sequence_goals(first)) if others else []
        cheap = self._sequence_goals(others[0] if others else first)
        early = [goal for goal in costly if self._depends_on_workload(goal)]
        yield from _alternate(cheap, early)
        faults = map(Faults, _chunks(inventory.faults, _FAULTS_PER_RUN))
        yield from _alternate(faults, (goal for goal in costly if goal not in early))

    def _depends_on_workload(self, goal: Sequences) -> bool:
        """Whether the sequences test more than the log, which any workload exercises."""
        sequence = self._inventory.sequences[goal.names[0]]
        return not sequence.crash_points and _LOG_PRESETS.isdisjoint(sequence.presets)

    def _groups(self, workload: str) -> list[list[str]]:
        """Group the sequences that need the same cluster.

        Large groups come first, followed by those with crash points or many presets, which random
        runs are least likely to match.
        """
        groups = defaultdict(list)
        for name, size in self._inventory.sizes[workload].items():
            sequence = self._inventory.sequences[name]
            groups[size, sequence.presets, sequence.crash_points].append(name)
        order = sorted(
            groups,
            key=lambda key: (len(groups[key]) < _PLAYS_PER_RUN, -len(key[1]) - 2 * key[2]),
        )
        return [groups[key] for key in order]

    def _sequence_goals(self, workload: str) -> Iterator[Sequences]:
        for group in self._groups(workload):
            plays = _FIRST_PLAYS
            if self._inventory.sequences[group[0]].crash_points:
                plays = _PLAYS_PER_RUN if self._inventory.has_disk_calls else 1
            for names in _chunks(group, _PLAYS_PER_RUN + 1):
                yield Sequences(workload, names, max(1, plays // len(names)))

    def next_goal(
        self,
        seed: int,
        stream: Stream,
        tallies: Mapping[str, SequenceTally],
        skipped: Collection[str],
    ) -> Goal | None:
        """Return the goal of the next run, or None for a random run.

        Args:
            tallies: the plays so far, including those of earlier hunts.
            skipped: the workloads that the client cannot run.
        """
        goal = self._goals.popleft() if self._goals else self._variation(stream, tallies)
        if goal is not None and goal.workload in skipped:
            goal = replace(goal, workload="")
        if isinstance(goal, Faults):
            self._planned[seed] = goal
        if not isinstance(goal, Sequences):
            return goal
        played = {name: tallies.get(name, SequenceTally()) for name in goal.names}
        variant = min(max(self._variants[name], it.plays) for name, it in played.items())
        for name in goal.names:
            self._variants[name] = max(self._variants[name], variant) + goal.rounds
        if not goal.is_varied:
            self._planned[seed] = goal
        points = {name: current_pass(it.crash_points) for name, it in played.items()}
        return replace(goal, variant=variant, crash_points=points)

    def _variation(self, stream: Stream, tallies: Mapping[str, SequenceTally]) -> Goal | None:
        """Vary the sequences that have been played least, unless they rarely reach their states."""
        self._is_random_turn = not self._is_random_turn
        workloads = [name for name, sizes in self._inventory.sizes.items() if sizes]
        if self._is_random_turn or not workloads:
            return None

        def weight(name: str) -> float:
            tally = tallies.get(name, SequenceTally())
            has_new_points = tally.crash_points[-1:] not in ((), (NO_NEW_CALL,))
            share = (1 + tally.counted) / (1 + tally.plays)
            return (
                share
                * (_NEW_POINTS_WEIGHT if has_new_points else 1)
                / (2 + self._variants[name])
            )

        workload = stream.choice(workloads)
        name = stream.weighted({name: weight(name) for name in self._inventory.sizes[workload]})
        group = next(group for group in self._groups(workload) if name in group)
        names = tuple(dict.fromkeys((name, *stream.shuffled(group))))[:_PLAYS_PER_RUN]
        rounds = _PLAYS_PER_RUN // len(names)
        return Sequences(stream.choice((workload, "")), names, rounds, is_varied=True)

    def learn(self, spec: TestSpec, observation: Observation | None) -> None:
        """Queue the planned sequences and faults that a run omitted, at most once each."""
        if (goal := self._planned.pop(spec.seed, None)) is None:
            return
        plays = observation.plays if observation and not observation.unimplemented else ()
        done = self._requeued | {play.sequence for play in plays}
        done.update(spec.nemesis if isinstance(goal, Faults) else ())
        if names := tuple(name for name in goal.names if name not in done):
            self._requeued.update(names)
            self._goals.appendleft(replace(goal, names=names))


def _alternate(*goals: Iterable[Goal]) -> Iterator[Goal]:
    return filter(None, chain.from_iterable(zip_longest(*goals)))


def _chunks(names: Sequence[str], size: int) -> list[tuple[str, ...]]:
    """Split the names evenly into the fewest groups of at most ``size``.

    >>> _chunks("abcde", 4)
    [('a', 'c', 'e'), ('b', 'd')]
    """
    count = -(-len(names) // size)
    return [tuple(names[start::count]) for start in range(count)]
