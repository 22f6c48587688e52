"""What differs between hunts in a simulation, in a simulated program and on real nodes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from math import inf

from msgspec.structs import replace

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.outcomes.code_coverage import CodeCoverage
from splitbrain.campaigns.hunt.outcomes.findings import (
    HARNESS,
    Failure,
    HuntTotals,
    Tally,
    is_violation,
    tried_in,
)
from splitbrain.campaigns.hunt.outcomes.matching import matching
from splitbrain.campaigns.hunt.tracking.cases import FollowUp, OpenCase, Purpose
from splitbrain.campaigns.hunt.tracking.counting import unknown_reason
from splitbrain.campaigns.hunt.tracking.state import HuntState
from splitbrain.campaigns.hunt.workers.tasks import (
    Reply,
    Report,
    Run,
    RunTwice,
    Shrink,
    ShrinkConfiguration,
    Task,
    command_of,
)
from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.results.hunt_text import (
    BROKE_ONCE,
    CLIENT_CRASHED,
    OVERLOADED,
    PREFIXED,
    TOO_SLOW,
    UNRECOVERED,
)
from splitbrain.results.hunts import Finding
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun
from splitbrain.substrates.sim.python.options import PythonOptions
from splitbrain.substrates.sim.python.overload import Overloaded

_SHRINK_S = 300.0
_SHRINK_RUNS_MIN = 4
"""On real nodes, shrinking is skipped if there is time for fewer runs than this."""
_RATE_RUNS = 4
"""How often a finding that is not shrunk is repeated, to measure its failure rate."""
_UNSHARED_FACTOR = 6
"""A shared run is repeated this much longer, in case its failure needs the cluster's whole uptime."""
_CONFIRMATIONS_MAX = 3
"""How many doubtful failures with one cause are rerun."""
_WATCHED_MIN_S, _WATCHED_CALM_MIN_S = 15.0, 10.0
"""A shorter run is not worth the process that looks for its first violation."""
_BROKEN_RUNS_MAX = 4
"""A hunt of a program ends if this many runs end with errors before any has a verdict."""


class HuntPolicy(ABC):
    """The decisions that a hunt's loop leaves to the kind of its target.

    Attributes:
        unsupported, nondeterminism: see ``HuntResult``.
    """

    unsupported = nondeterminism = ""

    def __init__(self, state: HuntState) -> None:
        self._state = state

    @abstractmethod
    def follow_up(self, case: OpenCase, allowed_s: float = inf) -> FollowUp | None:
        """Return the next task for a finding, if any. The hunt may postpone it, and call again.

        Any task but a confirmation must fit into ``allowed_s``.
        """

    def ends_early(self, spec: TestSpec) -> bool:
        """Whether a new run should end soon after its first violation."""
        return False

    def note_failures(self, spec: TestSpec, failures: Sequence[Failure]) -> None:
        """Take note of a run that is not a follow-up, before its failures are recorded."""
        return

    def may_start_run(self) -> bool:
        return self._state.seconds < self._state.request.seconds

    def may_repeat(self, spec: TestSpec) -> bool:
        """Whether this hunt may run an earlier hunt's test, which has the same servers."""
        return True

    def are_nodes_ready(self) -> bool:
        """Whether the next task can start now. Otherwise the hunt calls this again later."""
        return True

    def finish(self, is_stopped: Callable[[], bool]) -> None:
        """Called after the last run has ended. It may wait until the user stops the hunt."""
        return

    def is_awaited(self, task: Task) -> bool:
        """Whether a task that is not a follow-up may finish after the time limit."""
        return False

    def prepared(self, spec: TestSpec) -> TestSpec:
        """Return the spec of a new run, with any options that make it faster."""
        return spec

    def extra_tasks(self, spec: TestSpec) -> Iterable[Task]:
        """Return the tasks that accompany a new run."""
        return ()

    def intercept(self, task: Task, reply: Reply) -> bool:
        """Handle a reply and return True, or return False to leave it to the loop."""
        return False

    def review(self, task: Task, reply: Reply, failures: Sequence[Failure]) -> str:
        """Examine a result before it is counted. Return why its failures do not count, or ""."""
        return ""

    def unconfirmed(self) -> Iterable[Finding]:
        """Return the failures that ``review`` rejected, and whose reruns have not finished."""
        return ()

    def coverage_points(self, system: str) -> int:
        """Return the number of coverage points that the hunts have reached."""
        return len(self._state.total.places)

    @property
    def _shrink_s(self) -> float:
        """The time limit for shrinking a finding now. It is not positive if there is no time."""
        request = self._state.request
        return min(_SHRINK_S, request.seconds - self._state.seconds) if request.shrink else 0.0

    @property
    def _has_only_errors(self) -> bool:
        return self._state.own.runs == self._state.broken_runs >= _BROKEN_RUNS_MAX


class SimulationPolicy(HuntPolicy):
    """A simulated failure is rerun with a report, shrunk, and then reported again."""

    def follow_up(self, case: OpenCase, allowed_s: float = inf) -> FollowUp | None:
        state, finding = self._state, case.finding
        if not case.repetitions:
            return FollowUp(state.make_run(finding.spec, report=True), "confirming")
        if finding.small is not None and not finding.test:
            store = str(state.records.runs)
            report = Report(
                state.next_number(),
                finding.small,
                finding.kind,
                store,
                finding.directory,
                finding.pattern,
            )
            return FollowUp(report, "confirming")
        if case.needs_only_report or finding.small is not None:
            return None
        is_shrinkable = is_violation(finding.cause) and finding.rate.failed == case.repetitions
        limit_s = min(self._shrink_s, allowed_s)
        if is_shrinkable and limit_s > 0:
            shrink = Shrink(state.next_number(), finding.spec, finding.kind, limit_s)
            return FollowUp(shrink, "shrinking")
        return None


class SimulatedProgramPolicy(SimulationPolicy):
    """The first run, and the first with faults, are repeated to check for nondeterminism.

    The hunt stops if the program does something that the simulator does not support, but continues
    after a run that only used too much CPU time.

    Later runs preload the libraries that the first one imported, until a run ends with an error.
    That run is repeated without preloading, which may have caused the error.
    """

    def __init__(self, state: HuntState, catalogs: Catalogs) -> None:
        super().__init__(state)
        self._catalogs = catalogs
        self._has_started = self._has_checked_faults = self._needs_determinism_check = False
        self._preloading: dict[str, Scalar] = {}
        self._may_preload = True

    def prepared(self, spec: TestSpec) -> TestSpec:
        options = self._preloading if self._may_preload else {}
        return replace(spec, options={**spec.options, **options})

    def _retries_without_preloads(self, task: Task, run: BrokenRun) -> bool:
        options = task.spec.options
        is_preloaded = self._preloading and self._preloading.items() <= options.items()
        if not is_preloaded or run.error == Overloaded.__name__ or task.store:
            return False
        if not isinstance(task, Run | RunTwice):
            return False
        self._may_preload = False
        options = {
            name: value for name, value in options.items() if name not in self._preloading
        }
        self._state.queue.append(replace(task, spec=replace(task.spec, options=options)))
        return True

    def may_start_run(self) -> bool:
        return super().may_start_run() and not self._has_only_errors

    def extra_tasks(self, spec: TestSpec) -> Iterable[Task]:
        is_first = not self._has_started
        self._has_started = True
        if self._has_checked_faults or self.nondeterminism or not (is_first or spec.nemesis):
            return ()
        self._has_checked_faults = bool(spec.nemesis)
        return (RunTwice(self._state.next_number(), spec),)

    def intercept(self, task: Task, reply: Reply) -> bool:
        value, observation = reply.value, reply.observation
        if observation is not None and observation.preloads and not self._preloading:
            self._preloading = PythonOptions.named(sim_preload=",".join(observation.preloads))
        if isinstance(value, BrokenRun) and self._retries_without_preloads(task, value):
            self._state.add(HuntTotals(processor_s=reply.processor_s))
            return True
        if self._needs_determinism_check and isinstance(value, RunResult):
            self._needs_determinism_check = False
            self._state.queue.append(RunTwice(self._state.next_number(), task.spec))
        if isinstance(value, BrokenRun) and value.unsupported:
            if value.error == Overloaded.__name__:
                self._abandon(task, value, reply.processor_s)
            elif not self.unsupported:
                self.unsupported = self._with_command(value, task.spec)
        elif isinstance(task, RunTwice):  # an error also occurs in the ordinary run of the spec
            self._state.add(HuntTotals(processor_s=reply.processor_s))
            if isinstance(value, str) and value and not self.nondeterminism:
                self.nondeterminism = value
                self._state.complain(value)
        else:
            return False
        return True

    def coverage_points(self, system: str) -> int:
        code = self._state.total.code.get(system, CodeCoverage())
        return sum(len(file.runs) for file in code.files.values())

    def _abandon(self, task: Task, run: BrokenRun, processor_s: float) -> None:
        """Count a run that was too slow as undecided. Follow-up tasks have no such limit."""
        self._state.add(HuntTotals(processor_s=processor_s))
        if isinstance(task, RunTwice):
            self._needs_determinism_check = True
            return
        if (finding := self._state.retries.pop(task.number, None)) is not None:
            # An earlier finding must not disappear. A run with a report has no limit.
            self._state.retry(finding, task.spec, report=True)
            return
        if TOO_SLOW not in self._state.own.undecided:
            self._state.complain(f"a run was abandoned: {self._with_command(run, task.spec)}")
        tally = Tally(runs=1, configurations=(task.spec,))
        self._state.add(
            HuntTotals(runs=1, undecided={TOO_SLOW: tally}, tried=tried_in(task.spec))
        )

    def _with_command(self, run: BrokenRun, spec: TestSpec) -> str:
        command = command_of(spec, self._catalogs)
        return f"{run.sentence}\nto repeat it: {command}" if command else run.sentence


class RealPolicy(HuntPolicy):
    """Runs on real nodes are slow, and their failures depend on timing.

    An error becomes a finding only if it recurs with no other run on the machine, and a failure
    during a stall only if it recurs without one. A failure with prefixed keys must recur on a new
    cluster, because a plugin's client may map different keys to one.

    Args:
        fixed: the options that shrinking must keep.
    """

    def __init__(self, state: HuntState, fixed: frozenset[str]) -> None:
        super().__init__(state)
        self._fixed = fixed
        self._confirmations: Counter[str] = Counter()
        """The number of doubtful failures that were rerun, by finding key."""
        self._unconfirmed: dict[int, Finding] = {}
        """Doubtful failures, by the number of the task that reruns them."""
        self._unwatched_workloads: set[str] = set()
        """The workloads whose runs would end at a known bug, before they could find another."""

    def may_start_run(self) -> bool:
        """A new run needs at least half of the mean time of the earlier ones."""
        state = self._state
        mean_s = state.own.simulated_s / max(1, state.own.runs)
        return state.seconds + mean_s / 2 < state.request.seconds and not self._has_only_errors

    def is_awaited(self, task: Task) -> bool:
        return True

    def ends_early(self, spec: TestSpec) -> bool:
        is_long = spec.time_limit_s >= (_WATCHED_MIN_S if spec.nemesis else _WATCHED_CALM_MIN_S)
        return is_long and spec.workload not in self._unwatched_workloads

    def note_failures(self, spec: TestSpec, failures: Sequence[Failure]) -> None:
        """A violation is expected to recur if it is already known, or needed no fault."""
        violations = [each for each in failures if is_violation(each.finding.cause)]
        findings = self._state.total.findings.values()
        are_repeated = all(matching(failure, findings) for failure in violations)
        if violations and (are_repeated or not spec.nemesis):
            self._unwatched_workloads.add(spec.workload)

    def unconfirmed(self) -> Iterable[Finding]:
        return self._unconfirmed.values()

    def follow_up(self, case: OpenCase, allowed_s: float = inf) -> FollowUp | None:
        """Confirm a violation. Then shrink it, or else repeat it to measure how often it fails."""
        state, finding, run = self._state, case.finding, case.run
        if run is None or finding.test or case.needs_only_report:
            return None
        if not is_violation(finding.cause):
            return None
        if not case.repetitions:
            return self._rerun(case, "confirming", inf)
        limit_s = min(self._shrink_s, allowed_s)
        if limit_s > _SHRINK_RUNS_MIN * run.seconds:
            number = state.next_number()
            store = str(state.records.runs)
            shrink = ShrinkConfiguration(number, run, finding, limit_s, store, self._fixed)
            return FollowUp(shrink, "shrinking")
        if case.repetitions >= _RATE_RUNS:
            return None
        return self._rerun(case, "repeating", allowed_s)

    def _rerun(self, case: OpenCase, purpose: Purpose, allowed_s: float) -> FollowUp | None:
        """Return None unless at least half of the run fits into the hunt's time limit."""
        state = self._state
        seconds = case.run.seconds if case.run else 0.0
        if seconds >= allowed_s or state.seconds + seconds / 2 >= state.request.seconds:
            return None
        task = state.make_run(case.finding.spec, ends_early=case.ends_early)
        return FollowUp(task, purpose, seconds)

    def review(self, task: Task, reply: Reply, failures: Sequence[Failure]) -> str:
        self._unconfirmed.pop(task.number, None)
        findings = [failure.finding for failure in failures]
        if not findings:
            self._discard(reply)
            return ""
        has_crashed = any(finding.cause.checker == NODE_CRASH for finding in findings)
        if reply.has_prefixed_keys and not has_crashed:  # colliding keys do not excuse a crash
            first = findings[0]
            self._state.complain(
                "repeating a run on a new cluster, to rule out the data of other workloads: "
                f"{first.sentence} ({first.directory}/report.html)"
            )
            self._repeat_unshared(first)
            return PREFIXED
        if reply.client_crash and isinstance(reply.value, BrokenRun):
            return CLIENT_CRASHED
        if not isinstance(task, Run):
            return ""
        if doubt := self._doubt(task, reply, failures[0]):
            own = self._state.own.findings.values()
            if new := [failure for failure in failures if not matching(failure, own)]:
                self._confirm(new[0].finding)
        return doubt

    def _doubt(self, task: Run, reply: Reply, failure: Failure) -> str:
        if reply.is_unrecovered:
            return UNRECOVERED
        if reply.observation is not None and reply.observation.overloaded:
            return OVERLOADED
        is_new = not matching(failure, self._state.total.findings.values())
        if failure.finding.cause.checker == HARNESS and is_new and not task.alone:
            return BROKE_ONCE
        return ""

    def _confirm(self, failure: Finding) -> None:
        """Queue a rerun of a doubtful failure. Emptying the machine for it is the last resort."""
        self._confirmations[failure.key] += 1
        if self._confirmations[failure.key] <= _CONFIRMATIONS_MAX:
            alone = failure.cause.checker == HARNESS or self._confirmations[failure.key] > 1
            task = self._state.make_run(failure.spec, alone=alone)
            self._unconfirmed[task.number] = failure
            if self._state.seconds < self._state.request.seconds:
                action = "repeating a run alone" if alone else "repeating a run"
                self._state.complain_once(f"{action}, to rule out overload: {failure.sentence}")
            self._state.queue.append(task)

    def _repeat_unshared(self, failure: Finding) -> None:
        limit_s = _UNSHARED_FACTOR * failure.spec.time_limit_s
        spec = replace(failure.spec, time_limit_s=limit_s)
        task = self._state.make_run(spec, ends_early=self.ends_early(spec))
        self._unconfirmed[task.number] = failure
        self._state.queue.append(task)

    def _discard(self, reply: Reply) -> None:
        """Delete a run without a failure, unless it has a lead or a new reason for its doubt."""
        run = reply.value
        if not isinstance(run, RunResult) or run.directory is None:
            return
        if reply.observation and any(play.leads for play in reply.observation.plays):
            return
        if (
            not run.unknown
            or unknown_reason(run, reply.observation) in self._state.own.undecided
        ):
            self._state.records.discard(run.directory)
