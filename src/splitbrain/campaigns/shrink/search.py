"""Reduces a test to a short script of faults and operations.

In simulation, the random faults are first replaced by the recorded schedule, and the random
operations by a script. Parts of the test are then removed for as long as the anomaly still occurs.
The removals that speed up later runs the most come first: the time after the anomaly, and unrelated
operations. They are followed by faults, waits, nodes, options, clients and the remaining
operations.
"""

from __future__ import annotations

import bisect
from collections.abc import Callable, Iterable, Sequence
from functools import partial, reduce
from operator import attrgetter
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from splitbrain.campaigns.shrink.anomalies import anomalies_named
from splitbrain.campaigns.shrink.spec import (
    at_recorded_events,
    faults_of,
    keys_of,
    only_until,
    renumber_workers,
    scripted_spec,
    step_times,
    with_cut,
    with_faults,
    with_options,
    with_plain_faults,
    with_rounded_times,
    with_short_waits,
    with_small_numbers,
    without_indexes,
    without_node,
)
from splitbrain.checkers.bands import phase_marks
from splitbrain.checkers.runs.plays import plays
from splitbrain.contracts.shared_options import OutsideOptions, RunOptions
from splitbrain.contracts.spec import ScriptedOperation, TestSpec
from splitbrain.contracts.substrate_traits import substrate_of_option
from splitbrain.errors import CannotError, SplitbrainError
from splitbrain.history.op import NEMESIS
from splitbrain.results.hunts import Shrunk
from splitbrain.results.races import stalls_before
from splitbrain.runner.cpu_time import cpu_s
from splitbrain.runner.result import RunResult
from splitbrain.substrates.sim.python.options import PythonOptions

_SECOND = 1_000_000_000
_AFTER_S = 0.5
"""The main phase ends this long after the last operation of the anomaly."""
_SHORT_WAIT_NS = 100_000_000
"""The duration to which unnecessary waits are shortened."""
_TIME_LIMIT_S = 20.0
"""The default time limit of ``splitbrain.run``. A script ends at its last operation anyway."""
_FEW_NODES = (1, 3)
_BRIEF_FRACTION = 0.15
"""The fraction of the time limit that ``run_briefly`` allows a step."""
_DEFAULT = TestSpec(workload="")
_KEPT_OPTIONS = (
    *RunOptions.named(check=None, min_response_fraction=None),
    *OutsideOptions.named(outside=None),
    *PythonOptions.named(sim_sqlite=None, sim_preload=None, sim_stalls=None),
)
"""Options that are never removed.

Without ``check``, the anomaly might go undetected. Without ``min_response_fraction``, the test
might have no verdict once the bug is fixed.
"""
_RETRY_S = 3.0
"""How long to try other seeds after a change that affects every message."""
_STALL_SEEDS = 3
_RECENT_SITES = 6
"""The sites of this many stalls just before the anomaly are tried first."""
_SEEDS_MAX = 60
"""The maximum number of seeds to try after such a change."""


def size_of(run: RunResult, spec: TestSpec) -> Shrunk:
    """Count the faults, nodes and operations in a run of a spec."""
    return Shrunk(
        spec=spec,
        faults=sum(fault.f.startswith("start-") for fault in run.faults),
        nodes=len(run.spec.nodes),
        operations=sum(op.type == "invoke" and op.process != NEMESIS for op in run.history),
        tries=0,
        seconds=0.0,
    )


class Search:
    """Tracks the smallest failing test so far, and implements the steps that reduce it."""

    spec: TestSpec
    run: RunResult

    def __init__(
        self,
        kind: str,
        run_test: Callable[[TestSpec], RunResult],
        seconds: float,
        progress: Callable[[Shrunk], None] | None,
        *,
        clock: Callable[[], float] = cpu_s,
    ) -> None:
        self._kind = kind
        self._run_test = run_test
        self._clock = clock
        self._begin_s = clock()
        self._limit_s = seconds
        self._progress = progress
        self._failed_specs: set[bytes] = set()
        self._attempt_count = 0
        self._was_rejected = False
        """Whether the last candidate was rejected as unrunnable, so other seeds cannot help."""

    @property
    def best(self) -> Shrunk:
        size = size_of(self.run, self.spec)
        return replace(size, tries=self._attempt_count, seconds=self.elapsed_s)

    def shrink(self, spec: TestSpec, *, tries_other_seeds: bool = False) -> Shrunk:
        """Return the smallest test found within the time limit."""
        self.repeat(spec, tries_other_seeds=tries_other_seeds)
        if spec.sequences:
            self.run_briefly(self.drop_plays, fraction=0.5)
        if not self.use_script():
            self.shrink_random_test()
        self.run_briefly(self.drop_stalls, fraction=0.5)
        if self.spec.operations:
            self.guess_operations()
            self.try_spec(with_faults(self.spec, ()), retry_s=_RETRY_S)
            self.run_briefly(self.drop_operations)
            self.try_spec(with_small_numbers(self.spec))
            self.drop_faults()
            self.name_nodes()
            self.shorten_waits()
            self.simplify_cluster()
            self.run_briefly(self.drop_stalls)
            self.guess_operations()
            self.drop_operations()
            self.drop_faults()
            self.drop_stalls()
            self.simplify()
        return self.best

    # --- runs -------------------------------------------------------------------------------------

    def repeat(self, spec: TestSpec, *, tries_other_seeds: bool = False) -> None:
        """Rerun the original test to confirm that it reproduces the anomaly.

        Raises:
            CannotError: the anomaly did not occur.
        """
        run = self.failing_run(spec)
        while run is None and tries_other_seeds and not self.time_is_over():
            spec = replace(spec, seed=spec.seed + 1)
            run = self.failing_run(spec)
        if run is None:
            raise CannotError(
                f"cannot shrink the run: the {self._kind} anomaly did not occur when the run "
                "was repeated"
            )
        self.spec, self.run = spec, run

    def failing_run(self, spec: TestSpec) -> RunResult | None:
        """Run the test, and return the result if it has the anomaly, or None otherwise."""
        self._attempt_count += 1
        run = self._run_test(spec)
        return run if self.has_anomaly(run) else None

    def has_anomaly(self, run: RunResult) -> bool:
        return run.invalid and bool(anomalies_named(self._kind, run.result))

    @property
    def elapsed_s(self) -> float:
        return self._clock() - self._begin_s

    def time_is_over(self) -> bool:
        """Whether the time limit has been reached, so that no new candidate may start."""
        return self.elapsed_s > self._limit_s

    def try_spec(self, spec: TestSpec, *, retry_s: float = 0.0) -> bool:
        """Run a candidate, and make it the smallest test so far if it still has the anomaly.

        ``retry_s`` is how long to keep trying other seeds, which delay or drop different messages.
        """
        until_s = self._clock() + retry_s
        for number in range(_SEEDS_MAX):
            if self._try_once(replace(spec, seed=spec.seed + number)):
                return True
            if self._was_rejected or self._clock() >= until_s or self.time_is_over():
                break
        return False

    def _try_once(self, spec: TestSpec) -> bool:
        if spec == self.spec:
            return True
        key = msgspec.json.encode(spec)
        if key in self._failed_specs or self.time_is_over():
            return False
        self._was_rejected = False
        try:
            run = self.failing_run(spec)
        except SplitbrainError:  # for example, a fault needs more nodes
            run, self._was_rejected = None, True
        except KeyboardInterrupt:
            run, self._limit_s = None, 0.0
        if run is None:
            self._failed_specs.add(key)
        else:
            self.spec, self.run = spec, run
        if self._progress is not None:
            self._progress(self.best)
        return run is not None

    # --- steps ------------------------------------------------------------------------------------

    def drop_plays(self) -> None:
        """Remove sequences and later plays. Unlike a script, the remaining plays adapt to that."""
        minimize(
            self.spec.sequences,
            lambda kept: self.try_spec(replace(self.spec, sequences=kept)),
            min_count=1,
        )
        main_ns = phase_marks(self.run.history)["main"]
        limits_s = [
            round((play.begin_ns - main_ns) / 1e9, 3) for play in plays(self.run.history)[1:]
        ]
        bisect.bisect_left(
            limits_s, True, key=lambda s: self.try_spec(replace(self.spec, time_limit_s=s))
        )

    def drop_stalls(self) -> None:
        """Find the lines at which a Python program's threads must be stalled.

        A selected line is stalled more often, so the later steps can remove more operations.
        """

        def keeps(sites: Sequence[str]) -> bool:
            option = PythonOptions.named(sim_stalls=",".join(sites) or "none")
            spec = replace(self.spec, options={**self.spec.options, **option})
            seeds = range(spec.seed, spec.seed + _STALL_SEEDS)
            if not any(
                self.try_spec(replace(spec, seed=seed)) for seed in seeds[: len(sites) + 1]
            ):
                return False
            if (shorter := only_until(self.spec, self.anomaly_end_ns())).operations:
                self.try_spec(shorter)
            return True

        if self.spec.system == "minitikv" or keeps(()):
            return
        stalls = stalls_before(self.run.events, self.anomaly_end_ns())
        sites = tuple(dict.fromkeys(stall["site"] for stall in stalls))
        if not {"all", "event-loop"}.isdisjoint(PythonOptions.of(self.spec).sim_stalls):
            sites += ("event-loop",)
        recent = sites[:_RECENT_SITES]
        if any(keeps((site,)) for site in recent):  # most races need only one
            return
        minimize(recent if recent and keeps(recent) else sites, keeps, min_count=1)

    def use_script(self, *, retry_s: float = 0.0) -> bool:
        """Replace the random faults and operations with the recorded ones."""
        scripted = scripted_spec(self.spec, self.run.history)
        if not scripted.operations:
            return False
        if self.spec.sequences:
            scripted = at_recorded_events(scripted, self.run.history)
        # The shorter spec has no operations if the anomaly does not refer to any.
        shorter_spec = only_until(scripted, self.anomaly_end_ns())
        if shorter_spec.operations and self.try_spec(shorter_spec, retry_s=retry_s):
            return True
        return self.try_spec(scripted, retry_s=retry_s)

    def name_nodes(self) -> None:
        """Replace the roles and shapes in fault targets with the nodes they resolved to."""
        heal_ns = phase_marks(self.run.history)["heal"]
        faults = [fault for fault in self.run.faults if fault.time_ns < heal_ns]
        self.try_spec(with_faults(self.spec, [tuple(faults)]))

    def shrink_random_test(self) -> None:
        """Shrink a test whose anomaly disappears when its faults and operations are scripted.

        Scripting is retried whenever the test has become smaller.
        """
        main_ns = phase_marks(self.run.history)["main"]
        needed_s = (self.anomaly_end_ns() - main_ns) / 1e9 + _AFTER_S
        if needed_s < self.spec.time_limit_s and self.try_spec(
            replace(self.spec, time_limit_s=round(needed_s, 1))
        ):
            self.use_script()
        if not self.spec.operations:
            minimize(
                self.spec.nemesis,
                lambda kept: self.try_spec(replace(self.spec, nemesis=kept), retry_s=_RETRY_S),
            )
            self.simplify_cluster()
            while (
                self.spec.rate_hz > 1
                and not self.spec.sequences
                and self.try_spec(
                    replace(self.spec, rate_hz=self.spec.rate_hz / 2), retry_s=_RETRY_S
                )
            ):
                pass
            self.use_script(retry_s=_RETRY_S)

    def anomaly_end_ns(self) -> int:
        """Return the time at which the last operation of the anomaly completed."""
        return max((self.run.history[index].time_ns for index in self.evidence()), default=0)

    def evidence(self) -> tuple[int, ...]:
        """Return the history indexes of the anomaly's events."""
        return anomalies_named(self._kind, self.run.result)[0].ops

    def _with_operations(self, operations: Iterable[ScriptedOperation]) -> TestSpec:
        return replace(self.spec, operations=tuple(operations))

    def run_briefly(self, step: Callable[[], None], fraction: float = _BRIEF_FRACTION) -> None:
        """Limit a step to a fraction of the time, since runs get faster once nodes are removed."""
        limit_s = self._limit_s
        self._limit_s = min(limit_s, self.elapsed_s + fraction * limit_s)
        step()
        if self._limit_s:  # zero means that the user interrupted the search
            self._limit_s = limit_s

    def drop_operations(self) -> None:
        """Remove keys, workers and individual operations."""
        self._drop_groups(keys_of)
        self._drop_groups(attrgetter("worker"))
        minimize(
            self.spec.operations,
            lambda kept: self.try_spec(self._with_operations(kept)),
            min_count=1,
        )

    def guess_operations(self) -> None:
        """Try only the anomaly's operations, then those on its keys, then repeated halving."""
        operations = self.spec.operations
        anomaly_operations = self._anomaly_operations()
        keys = frozenset().union(*map(keys_of, anomaly_operations))
        key_operations = [operation for operation in operations if keys & keys_of(operation)]
        guesses = [
            guess
            for guess in (anomaly_operations, key_operations)
            if guess and len(guess) < len(operations)
        ]
        if not any(
            self.try_spec(self._with_operations(guess), retry_s=_RETRY_S) for guess in guesses
        ):
            self._halve_operations()

    def _halve_operations(self) -> None:
        """Repeatedly remove half of the operations while some seed still produces the anomaly.

        If the anomaly depends on random delays, removing one operation changes everything after it,
        so few operations can be removed individually.
        """
        while len(self.spec.operations) > 1:
            operations = self.spec.operations
            middle = len(operations) // 2
            halves = operations[middle:], operations[:middle], operations[::2], operations[1::2]
            if not any(
                self.try_spec(self._with_operations(h), retry_s=_RETRY_S) for h in halves
            ):
                return

    def _anomaly_operations(self) -> list[ScriptedOperation]:
        """Return the scripted operations that are part of the anomaly."""
        concurrency = self.spec.concurrency
        queues: dict[int, list[ScriptedOperation]] = {}
        for operation in self.spec.operations:
            queues.setdefault(operation.worker, []).append(operation)
        evidence = set(self.evidence())
        anomaly_operations = []
        for invocation, completion in self.run.history.invocations():
            queue = queues.get(invocation.process % concurrency)
            if not queue:
                continue
            operation = queue.pop(0)
            event_indexes = {invocation.index, -1 if completion is None else completion.index}
            if event_indexes & evidence:
                anomaly_operations.append(operation)
        return anomaly_operations

    def _drop_groups(self, group_of: Callable[[ScriptedOperation], object]) -> None:
        operations = self.spec.operations
        groups = tuple(dict.fromkeys(map(group_of, operations)))
        minimize(
            groups,
            lambda kept: self.try_spec(
                self._with_operations(o for o in operations if group_of(o) in kept)
            ),
            min_count=1,
        )

    def drop_faults(self) -> None:
        faults = faults_of(self.spec.schedule)
        minimize(faults, lambda kept: self.try_spec(with_faults(self.spec, kept)))

    def drop_links(self) -> None:
        """Reduce the number of links that each partition cuts."""
        for fault_index, fault in enumerate(faults_of(self.spec.schedule)):
            cut = fault[0].parameters.get("cut") or ()
            minimize(cut, partial(self._try_cut, fault_index), min_count=1)

    def _try_cut(self, fault_index: int, cut: Sequence[Sequence[str]]) -> bool:
        return self.try_spec(with_cut(self.spec, fault_index, cut))

    def shorten_waits(self) -> None:
        """Shorten the waits that the anomaly does not depend on."""
        spec = self.spec
        begin_ns = phase_marks(self.run.history)["main"]
        gaps = range(len(step_times(spec)))

        def keeps(long: Sequence[int]) -> bool:
            short = [gap for gap in gaps if gap not in long]
            return self.try_spec(with_short_waits(spec, short, _SHORT_WAIT_NS, begin_ns))

        minimize(gaps, keeps)

    def simplify_cluster(self) -> None:
        """Remove options and nodes repeatedly, since some nodes exist only for an option."""
        nodes = 0
        while len(self.spec.nodes) != nodes:
            nodes = len(self.spec.nodes)
            self.drop_options()
            self.drop_nodes()

    def drop_nodes(self) -> None:
        """Remove nodes. Try removing all but a few first, which is faster than one at a time."""
        for node_count in _FEW_NODES:
            excess_nodes = self.spec.nodes[node_count:]
            if excess_nodes and self._try_without(excess_nodes):
                break
        for node in reversed(self.spec.nodes):
            if len(self.spec.nodes) > 1 and node in self.spec.nodes:
                self._try_without((node,))

    def _try_without(self, nodes: Sequence[str]) -> bool:
        smaller_spec = reduce(without_node, reversed(nodes), self.spec)
        if self.try_spec(smaller_spec, retry_s=_RETRY_S):
            return True
        names = smaller_spec.options.keys()
        return self._was_rejected and any(  # an option may require more nodes
            self.try_spec(with_options(smaller_spec, names - {option}), retry_s=_RETRY_S)
            for option in _droppable_options(smaller_spec)
        )

    def drop_options(self) -> None:
        """Reset options to their defaults."""
        fixed = _fixed_options(self.spec)
        minimize(
            _droppable_options(self.spec),
            lambda kept: self.try_spec(with_options(self.spec, fixed + kept)),
        )

    def simplify(self) -> None:
        """Make the shrunk test easier to read."""
        self.try_spec(without_indexes(self.spec))
        if not self.try_spec(renumber_workers(self.spec, bound=False)):
            self.try_spec(renumber_workers(self.spec, bound=True))
        for unit_ns in (_SECOND // 2, _SECOND // 10, _SECOND // 100, _SECOND // 1000):
            if self.try_spec(with_rounded_times(self.spec, unit_ns)):
                break
        self.name_nodes()
        self.try_spec(with_plain_faults(self.spec))
        self.drop_links()
        self.try_spec(replace(self.spec, time_limit_s=_TIME_LIMIT_S, rate_hz=_DEFAULT.rate_hz))
        options = {**self.spec.options, **RunOptions.named(recovery_seconds=0)}
        self.try_spec(replace(self.spec, options=options))


def _fixed_options(spec: TestSpec) -> tuple[str, ...]:
    """On nodes that outlive a run, a default could let faults affect more than the user has allowed."""
    if not spec.traits.nodes_outlive_runs:
        return _KEPT_OPTIONS
    cluster = RunOptions.named(endpoints="", election_seconds=0, ready_seconds=0)
    return (*_KEPT_OPTIONS, *cluster, *filter(substrate_of_option, spec.options))


def _droppable_options(spec: TestSpec) -> Sequence[str]:
    """Return the options that may be reset to their defaults."""
    return [name for name in spec.options if name not in _fixed_options(spec)]


# --- delta debugging ----------------------------------------------------------------------------

T = TypeVar("T")


def minimize(
    items: Sequence[T], holds: Callable[[tuple[T, ...]], bool], *, min_count: int = 0
) -> tuple[T, ...]:
    """Return a minimal subsequence of ``items`` for which ``holds`` is still true.

    No single item can be removed from the result, unless ``holds`` is nondeterministic or returns
    False because it has run out of time. The algorithm follows Zeller and Hildebrandt, "Simplifying
    and Isolating Failure-Inducing Input" (2002), but does not test single chunks, for which the
    property rarely holds. It tests the empty list first, and then removes chunks starting from the
    end.

    >>> minimize(range(100), lambda part: 17 in part and 60 in part)
    (17, 60)

    Args:
        items: the initial sequence. ``holds`` is assumed to be true for it.
        min_count: the minimum number of items in the result.
    """
    kept = tuple(items)
    if kept and not min_count and holds(()):
        return ()
    size = (len(kept) + 1) // 2
    while size and len(kept) > min_count:
        end, old_count = len(kept), len(kept)
        while end > 0:
            begin = max(0, end - size)
            shorter = kept[:begin] + kept[end:]
            if len(shorter) >= max(min_count, 1) and holds(shorter):
                kept = shorter
            end = begin
        if size > 1:
            size = (min(size, len(kept)) + 1) // 2
        elif len(kept) == old_count:
            break
    return kept
