"""The order of the runs in a hunt of a program.

The runs of the ``first_pass`` are followed by variations of the sequences, which alternate with
random runs. Composed faults are inserted whenever they have had less than a third of the time.
"""

from __future__ import annotations

import math
import statistics
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.hunt.drawing.goals import (
    ComposedFaults,
    Goal,
    RandomFaults,
    Sequences,
)
from splitbrain.campaigns.hunt.drawing.probing import COMPOSED_SHARE
from splitbrain.campaigns.hunt.outcomes.observations import Observation
from splitbrain.campaigns.hunt.planning.first_pass import (
    PLAYS_PER_RUN,
    Batch,
    first_pass,
    groups_of,
)
from splitbrain.campaigns.hunt.planning.inventory import Inventory
from splitbrain.campaigns.hunt.planning.time_share import TimeShare
from splitbrain.checkers.runs.plays import CUT_SHORT, NO_NEW_CALL
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Stream
from splitbrain.nemesis.sequences.crash_points import current_pass
from splitbrain.results.hunts import SequenceTally
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

_HEAD_START_SHARE, _HEAD_START_MAX_S = 1 / 3, 180.0
"""The first pass has this part of the hunt to itself. Composed faults then catch up."""
_BREADTH_CLUSTERS = 3
"""After this many clusters, the workloads that could not share one alternate with other runs."""
_NEW_POINTS_WEIGHT = 3
"""How much more often a sequence is varied while it keeps finding new crash points."""
_RECENT_BATCHES = 10


class _Started(msgspec.Struct):
    """A batch that has not finished.

    Attributes:
        goal: the goal of its first run, or None for a random run.
        later: the goals of its further runs that have no result yet, by seed.
        expected_s: the duration with which it counts until it has finished.
    """

    goal: Goal | None
    later: dict[int, Goal]
    began_s: float
    expected_s: float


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
        self._head_start_end_s = clock() + min(_HEAD_START_SHARE * seconds, _HEAD_START_MAX_S)
        self._batches = deque(first_pass(inventory))
        self._started: dict[int, _Started] = {}
        """The unfinished batches, by the seed of their first run."""
        self._requeued: set[str] = set()
        self._breadth_clusters = 0
        self._variants: Counter[str] = Counter()
        """The next variant of each sequence, counting the runs that have not finished."""
        self._is_random_turn = True
        self._composed = TimeShare(COMPOSED_SHARE)
        self._has_composed = False
        self._durations_s: deque[float] = deque(maxlen=_RECENT_BATCHES)

    @property
    def is_first_pass(self) -> bool:
        """Whether some goals of the first pass have not been handed out yet."""
        return bool(self._batches)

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
        goal: Goal | None
        others: list[Goal] = []
        if self._is_composed_due():
            limit_s, _ = self._time_left()
            goal = ComposedFaults(is_varied=self._has_composed, limit_s=limit_s)
            self._has_composed = True
        elif self._batches:
            goal, *others = self._batches.popleft()
        else:
            goal = self._variation(stream, tallies)
        if goal is not None and goal.workload in skipped:
            goal = replace(goal, workload="")
        if isinstance(goal, Sequences):
            goal = self._continued(goal, tallies)
        later = dict(enumerate(others, seed + 1))
        expected_s = statistics.fmean(self._durations_s or [0.0])
        self._started[seed] = _Started(goal, dict(later), self._clock(), expected_s)
        self._composed.add(expected_s, is_own=isinstance(goal, ComposedFaults))
        return goal, later

    def _is_composed_due(self) -> bool:
        has_head_start = self.is_first_pass and self._clock() < self._head_start_end_s
        is_behind = self._composed.deficit_s > 0
        return self._inventory.has_composed_faults and is_behind and not has_head_start

    def _time_left(self) -> tuple[float, float]:
        """Divide the rest of the hunt into the times for composed faults and for other runs."""
        remaining_s = self._end_s - self._clock()
        if math.isinf(remaining_s) or not self._inventory.has_composed_faults:
            return remaining_s, remaining_s
        due_s = (1 - COMPOSED_SHARE) * self._composed.deficit_s + COMPOSED_SHARE * remaining_s
        composed_s = min(remaining_s, max(0.0, due_s))
        return composed_s, remaining_s - composed_s

    def _continued(self, goal: Sequences, tallies: Mapping[str, SequenceTally]) -> Sequences:
        """Continue with the variants and the crash points that no run has played."""
        played = {name: tallies.get(name, SequenceTally()) for name in goal.names}
        variant = min(max(self._variants[name], tally.plays) for name, tally in played.items())
        for name in goal.names:
            self._variants[name] = max(self._variants[name], variant) + goal.rounds
        points = {name: current_pass(tally.crash_points) for name, tally in played.items()}
        _, limit_s = self._time_left()
        return replace(goal, variant=variant, crash_points=points, limit_s=limit_s)

    def _variation(self, stream: Stream, tallies: Mapping[str, SequenceTally]) -> Goal | None:
        """Vary the sequences that have been played least, unless they rarely reach their states."""
        self._is_random_turn = not self._is_random_turn
        sequences = self._inventory.sequences
        workloads = [name for name in sequences if sequences[name]]
        if self._is_random_turn or not workloads:
            return None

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
        self, spec: TestSpec, run: RunResult | BrokenRun | None, observation: Observation | None
    ) -> None:
        """Take note of a finished run. The first run of a batch must be the last to be reported."""
        for batch in self._started.values():
            batch.later.pop(spec.seed, None)
        if (started := self._started.pop(spec.seed, None)) is None:
            return
        goal = started.goal
        duration_s = self._clock() - started.began_s
        self._durations_s.append(duration_s)
        self._composed.add(
            duration_s - started.expected_s, is_own=isinstance(goal, ComposedFaults)
        )
        if isinstance(goal, Sequences) and not goal.is_varied:
            self._requeue_sequences(goal, observation)
        elif isinstance(goal, RandomFaults):
            has_ended_early = isinstance(run, RunResult) and run.invalid
            injected = observation.faults if observation and has_ended_early else spec.nemesis
            self._requeue(goal, injected, is_last_chance=True)
        elif started.later:
            self._requeue_workloads(tuple(started.later.values()), run)

    def _requeue_sequences(self, goal: Sequences, observation: Observation | None) -> None:
        plays = observation.plays if observation and not observation.unimplemented else ()
        played = {play.sequence for play in plays if play.problem != CUT_SHORT}
        for name in set(goal.names) - played:  # their variants are still to be played
            self._variants[name] -= goal.rounds
        self._requeue(goal, played, is_last_chance=not played)

    def _requeue(
        self, goal: Sequences | RandomFaults, done: Collection[str], *, is_last_chance: bool
    ) -> None:
        """Queue the part of a goal that its run omitted."""
        names = tuple(
            name for name in goal.names if name not in done and name not in self._requeued
        )
        if names:
            self._batches.appendleft((replace(goal, names=names),))
        if is_last_chance:
            self._requeued.update(names)

    def _requeue_workloads(self, goals: Batch, run: RunResult | BrokenRun | None) -> None:
        """Queue the runs that could not share a cluster. After an error, any of them may cause it."""
        batches = [goals] if isinstance(run, RunResult) else [(goal,) for goal in goals]
        self._breadth_clusters += 1
        first_position = 0 if self._breadth_clusters < _BREADTH_CLUSTERS else 1
        for number, batch in enumerate(batches):
            self._batches.insert(first_position + 2 * number, batch)
