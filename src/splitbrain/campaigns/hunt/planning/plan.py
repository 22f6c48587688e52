"""The order of the runs in a hunt.

Several *tracks* share the clusters' time from the start, or in a simulation, the CPU time. The next
run belongs to the track that is furthest behind its share:

- dense runs, beginning with faults of the leader, or of each service of a stack
- each fault sequence once, and then repeats with drawn settings and traffic
- each workload without faults, and then random runs
- composed faults
- in a simulation of transactions, races
"""

from __future__ import annotations

import math
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping
from typing import Literal

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.hunt.drawing import races
from splitbrain.campaigns.hunt.drawing.goals import (
    ComposedFaults,
    DenseFaults,
    Goal,
    Race,
    Sequences,
)
from splitbrain.campaigns.hunt.outcomes.observations import Observation
from splitbrain.campaigns.hunt.planning import first_pass
from splitbrain.campaigns.hunt.planning.dense_goals import DenseGoals
from splitbrain.campaigns.hunt.planning.first_pass import PLAYS_PER_RUN, Batch, groups_of
from splitbrain.campaigns.hunt.planning.inventory import Inventory
from splitbrain.checkers.runs.plays import CUT_SHORT, NO_NEW_CALL
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Stream
from splitbrain.nemesis.sequences.crash_points import current_pass
from splitbrain.results.hunts import SequenceTally
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

Track = Literal["dense", "sequences", "random", "composed", "races"]

_CLUSTER_SHARES: Mapping[Track, int] = {
    "dense": 38,
    "sequences": 38,
    "random": 12,
    "composed": 12,
}
_SERVER_SHARES: Mapping[Track, int] = {
    "dense": 25,
    "sequences": 25,
    "random": 40,
    "composed": 10,
}
"""Most of what a single transactional server can get wrong needs load, but no fault."""
_SIMULATED_SHARES: Mapping[Track, int] = {
    "sequences": 35,
    "dense": 10,
    "random": 25,
    "composed": 30,
    "races": 35,
}
_FIRST_ESTIMATE_S = 20.0
_CHARGED_MAX = 3
"""A run counts for at most this many typical runs, so a stuck cluster does not stop its track."""
_NEW_POINTS_WEIGHT = 3
"""How much more often a sequence is varied while it keeps finding new crash points."""


class _Started(msgspec.Struct):
    """A batch that has not finished.

    Attributes:
        goal: the goal of its first run, or None for a random run.
        later: the goals of its further runs that have no result yet, by seed.
    """

    track: Track
    goal: Goal | None
    later: dict[int, Goal]
    began_s: float


class HuntPlan:
    """Hands out the goals of one hunt.

    Args:
        seconds: the time limit of the hunt, which begins now.
    """

    def __init__(
        self,
        inventory: Inventory,
        seconds: float = math.inf,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._inventory = inventory
        self._clock = clock
        self._end_s = clock() + seconds
        self._shares = _shares_of(inventory)
        self._opening_count = first_pass.opening_count(inventory)
        self._batches: Mapping[Track, deque[Batch]] = {
            "dense": deque(first_pass.service_batches(inventory)),
            "sequences": deque(first_pass.sequence_batches(inventory)),
            "random": deque(first_pass.calm_batches(inventory)),
            "composed": deque([(ComposedFaults(),)] if inventory.has_composed_faults else []),
            "races": deque(),
        }
        """The first pass of each track."""
        self._dense = DenseGoals(inventory)
        self._last_race: Race | None = None
        self._started: dict[int, _Started] = {}
        """The unfinished batches, by the seed of their first run."""
        self._spent_s: dict[Track, float] = dict.fromkeys(self._batches, 0.0)
        self._finished_count = 0
        self._requeued: set[str] = set()
        self._retried: set[str] = set()
        self._variants: Counter[str] = Counter()
        """The next variant of each sequence, counting the runs that have not finished."""

    @property
    def is_first_pass(self) -> bool:
        """Whether some workload, fault or sequence has not been handed out yet."""
        return any(self._batches.values()) or self._dense.is_first_pass

    def next_goals(
        self,
        seed: int,
        stream: Stream,
        tallies: Mapping[str, SequenceTally],
        skipped: Collection[str],
    ) -> tuple[Goal | None, Mapping[int, Goal]]:
        """Return the goal of the next run, and by seed, those of the runs that share its cluster.

        A random run has the goal None.

        Args:
            tallies: the plays so far, including those of earlier hunts.
            skipped: the workloads that the client cannot run.
        """
        track = self._next_track()
        goal: Goal | None = None
        others: list[Goal] = []
        if self._batches[track]:
            goal, *others = self._batches[track].popleft()
        elif track == "dense":
            goal = self._dense.next_goal(stream, skipped)
        elif track == "sequences":
            goal = self._variation(stream, tallies)
        elif track == "composed":
            goal = ComposedFaults(is_varied=True)
        elif track == "races":
            goal = self._last_race = self._next_race(seed, skipped)
        if goal is not None and goal.workload in skipped:
            goal = replace(goal, workload="")
        if isinstance(goal, Sequences):
            goal = self._continued(goal, tallies)
        if isinstance(goal, Sequences | DenseFaults | ComposedFaults):
            goal = replace(goal, limit_s=self._end_s - self._clock())
        later = dict(enumerate(others, seed + 1))
        self._started[seed] = _Started(track, goal, dict(later), self._clock())
        return goal, later

    def _next_track(self) -> Track:
        """Return the track that would be furthest behind its share halfway through its next run."""
        if self._opening_count:
            self._opening_count -= 1
            return "random"
        running = Counter(started.track for started in self._started.values())

        def progress(track: Track) -> float:
            pending_s = (running[track] + 0.5) * self._typical_s
            return (self._spent_s[track] + pending_s) / self._shares[track]

        return min(self._shares, key=progress)

    @property
    def _typical_s(self) -> float:
        if not any(self._spent_s.values()):
            return _FIRST_ESTIMATE_S
        return sum(self._spent_s.values()) / self._finished_count

    def _next_race(self, seed: int, skipped: Collection[str]) -> Race:
        last, inventory = self._last_race, self._inventory
        race = Race("", seed, 0) if last is None else replace(last, number=last.number + 1)
        usable = set(inventory.workloads).difference(skipped)
        workloads = [name for name in races.WORKLOADS if name in usable] or inventory.leads[:1]
        choices = races.DealtChoices(race, seed)
        return replace(race, workload=choices.choice("workload", workloads))

    def _continued(self, goal: Sequences, tallies: Mapping[str, SequenceTally]) -> Sequences:
        """Continue with the variants and the crash points that no run has played."""
        played = {name: tallies.get(name, SequenceTally()) for name in goal.names}
        variant = min(max(self._variants[name], tally.plays) for name, tally in played.items())
        for name in goal.names:
            self._variants[name] = max(self._variants[name], variant) + goal.rounds
        points = {name: current_pass(tally.crash_points) for name, tally in played.items()}
        return replace(goal, variant=variant, crash_points=points)

    def _variation(self, stream: Stream, tallies: Mapping[str, SequenceTally]) -> Sequences:
        """Vary the sequences that have been played least, unless they rarely reach their states."""
        sequences = self._inventory.sequences
        workloads = [name for name in sequences if sequences[name]]

        def weight(name: str) -> float:
            tally = tallies.get(name, SequenceTally())
            points = tally.crash_points
            share = (1 + tally.counted) / (1 + tally.plays)
            if points and points[-1] != NO_NEW_CALL:
                share *= _NEW_POINTS_WEIGHT
            return share / (2 + self._variants[name])

        workload = stream.choice(workloads)
        name = stream.weighted({name: weight(name) for name in sequences[workload]})
        group = groups_of(sequences[workload])[sequences[workload][name]]
        names = tuple(dict.fromkeys((name, *stream.shuffled(group))))[:PLAYS_PER_RUN]
        rounds = PLAYS_PER_RUN // len(names)
        return Sequences(stream.choice((workload, "")), names, rounds, is_varied=True)

    def learn(
        self,
        spec: TestSpec,
        run: RunResult | BrokenRun | None,
        observation: Observation | None,
        processor_s: float = 0.0,
    ) -> None:
        """Take note of a finished run. The first run of a batch must be the last to be reported."""
        for batch in self._started.values():
            batch.later.pop(spec.seed, None)
        if (started := self._started.pop(spec.seed, None)) is None:
            return
        goal = started.goal
        charged_max_s = _CHARGED_MAX * max(self._typical_s, _FIRST_ESTIMATE_S)
        run_s = processor_s if self._inventory.is_simulated else self._clock() - started.began_s
        self._spent_s[started.track] += min(run_s, charged_max_s)
        self._finished_count += 1
        if isinstance(goal, Sequences) and not goal.is_varied:
            self._requeue_sequences(goal, observation)
        elif isinstance(goal, DenseFaults):
            self._dense.learn(goal, observation.faults if observation else ())
        elif started.later:
            self._requeue_workloads(tuple(started.later.values()), run)

    def _requeue_sequences(self, goal: Sequences, observation: Observation | None) -> None:
        """Queue the sequences that a run omitted. If it played none, they get one more chance."""
        plays = observation.plays if observation and not observation.unimplemented else ()
        played = {play.sequence for play in plays if play.problem != CUT_SHORT}
        for name in set(goal.names) - played:  # their variants are still to be played
            self._variants[name] -= goal.rounds
        names = tuple(name for name in goal.names if name not in played | self._requeued)
        if names:
            self._batches["sequences"].appendleft((replace(goal, names=names),))
        if not played:
            self._requeued.update(names)
        self._retry_sequences(
            goal, played - {play.sequence for play in plays if not play.problem}
        )

    def _retry_sequences(self, goal: Sequences, void: Collection[str]) -> None:
        """Play the sequences that did not count once more, after the untried ones.

        Those with clock faults come first, because few other runs can replace them.
        """
        names = tuple(name for name in goal.names if name in void and name not in self._retried)
        if not names:
            return
        self._retried.update(names)
        batches, batch = self._batches["sequences"], (replace(goal, names=names),)
        needs = self._inventory.sequences.get(goal.workload, {}).get(names[0])
        if needs is not None and needs.has_clock_faults:
            batches.appendleft(batch)
        else:
            batches.append(batch)

    def _requeue_workloads(self, goals: Batch, run: RunResult | BrokenRun | None) -> None:
        """Queue the runs that could not share a cluster. After an error, any of them may cause it."""
        batches = [goals] if isinstance(run, RunResult) else [(goal,) for goal in goals]
        self._batches["random"].extendleft(reversed(batches))


def _shares_of(inventory: Inventory) -> dict[Track, int]:
    """Return the shares of the tracks that apply. Of two that are equally due, the first runs."""
    shares = dict(_CLUSTER_SHARES)
    if inventory.is_simulated:
        shares = dict(_SIMULATED_SHARES)
    elif inventory.full_loads > 1 or not inventory.main_faults:
        shares = dict(_SERVER_SHARES)
    needs = [each for sequences in inventory.sequences.values() for each in sequences.values()]
    if any(each.goes_first or each.is_leaderless for each in needs) and not inventory.is_stack:
        shares = {"sequences": shares["sequences"], **shares}
    if not needs:
        del shares["sequences"]
    if not (inventory.main_faults or inventory.other_faults):
        del shares["dense"]
    if not inventory.has_composed_faults:
        del shares["composed"]
    if not inventory.full_loads:  # races also need transactions, and runs without faults
        shares.pop("races", None)
    return shares
