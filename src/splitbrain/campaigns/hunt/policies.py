"""What differs between hunts in a simulation, in a simulated program and on real nodes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Hashable, Iterable

from msgspec.structs import replace

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.code_coverage import CodeCoverage
from splitbrain.campaigns.hunt.counting import unknown_reason
from splitbrain.campaigns.hunt.findings import (
    HARNESS,
    HuntTotals,
    Tally,
    group_of,
    is_violation,
    tried_in,
)
from splitbrain.campaigns.hunt.state import HuntState
from splitbrain.campaigns.hunt.tasks import (
    Reply,
    Report,
    Run,
    RunTwice,
    Shrink,
    ShrinkConfiguration,
    Task,
    command_of,
)
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.results.hunt_text import BROKE_ONCE, OVERLOADED, TOO_SLOW
from splitbrain.results.hunts import Finding
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun
from splitbrain.substrates.sim.python.options import PythonOptions
from splitbrain.substrates.sim.python.overload import Overloaded

_SHRINK_S = 300.0
_SHRINK_RUNS_MIN = 4
"""On real nodes, shrinking is skipped if there is time for fewer runs than this."""
_CONFIRMATIONS_MAX = 3
"""How many doubtful failures with one cause are rerun alone."""
_BROKEN_RUNS_MAX = 4
"""A hunt of a program ends if this many runs end with errors before any has a verdict."""


class Policy(ABC):
    """The decisions that a hunt's loop leaves to the kind of its target.

    Attributes:
        attempts: how many runs of an earlier finding must pass before it is gone.
        unsupported, nondeterminism: see ``HuntResult``.
    """

    attempts = 1
    unsupported = nondeterminism = ""

    def __init__(self, state: HuntState) -> None:
        self._state = state

    @abstractmethod
    def follow_up(self, finding: Finding, run: RunResult | None) -> Task | None:
        """Return the next task for a finding, if any. ``run`` is given if the finding is new."""

    def may_start_run(self) -> bool:
        return self._state.seconds < self._state.request.seconds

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

    def review(self, task: Task, reply: Reply, failure: Finding | None) -> str:
        """Examine a result before it is counted. Return why its failure is no finding, or ""."""
        return ""

    def is_separate(self, failure: Finding, finding: Finding) -> bool:
        """Whether a failure in the rerun of a finding is another finding."""
        return False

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


class SimulationPolicy(Policy):
    """A simulated failure is rerun with a report, shrunk, and then reported again."""

    def follow_up(self, finding: Finding, run: RunResult | None) -> Task | None:
        if finding.tried < 2:
            return self._state.make_run(finding.spec, report=True)
        if finding.small is not None and not finding.test:
            store = str(self._state.records.runs)
            return Report(self._state.next_number(), finding.small, finding.cause.kind, store)
        is_shrinkable = is_violation(finding.cause) and finding.failed >= finding.tried
        if is_shrinkable and finding.small is None and (limit_s := self._shrink_s) > 0:
            return Shrink(self._state.next_number(), finding.spec, finding.cause.kind, limit_s)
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
        options = {name: it for name, it in options.items() if name not in self._preloading}
        self._state.queue.append(replace(task, spec=replace(task.spec, options=options)))
        return True

    def may_start_run(self) -> bool:
        return super().may_start_run() and not self._has_only_errors

    def extra_tasks(self, spec: TestSpec) -> Iterable[Task]:
        is_first, self._has_started = not self._has_started, True
        if self._has_checked_faults or self.nondeterminism or not (is_first or spec.nemesis):
            return ()
        self._has_checked_faults = bool(spec.nemesis)
        return (RunTwice(self._state.next_number(), spec),)

    def intercept(self, task: Task, reply: Reply) -> bool:
        value, seen = reply.value, reply.observation
        if seen is not None and seen.preloads and not self._preloading:
            self._preloading = PythonOptions.named(sim_preload=",".join(seen.preloads))
        if isinstance(value, BrokenRun) and self._retries_without_preloads(task, value):
            self._state.add(HuntTotals(processor_s=reply.processor_s))
            return True
        if self._needs_determinism_check and isinstance(value, RunResult):
            self._needs_determinism_check = False
            self._state.queue.append(RunTwice(self._state.next_number(), task.spec))
        if isinstance(value, BrokenRun) and value.unsupported:
            if value.error == Overloaded.__name__:
                self._abandon(task, value, reply.processor_s)
            else:
                self.unsupported = self.unsupported or self._with_command(value, task.spec)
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
        return f"{run.sentence}\nrepeat  {command}" if command else run.sentence


class RealPolicy(Policy):
    """Runs on real nodes are slow, and their failures depend on timing.

    An error, or a failure that overload may have caused, becomes a finding only if it recurs with
    no other run on the machine.

    Args:
        fixed: the options that shrinking must keep.
    """

    attempts = 5

    def __init__(self, state: HuntState, fixed: frozenset[str]) -> None:
        super().__init__(state)
        self._fixed = fixed
        self._confirmations: Counter[str] = Counter()
        """The number of doubtful failures that were rerun alone, by finding key."""
        self._unconfirmed: dict[int, Finding] = {}
        """Doubtful failures, by the number of the task that reruns them."""
        self._followed_groups: set[Hashable] = set()

    def may_start_run(self) -> bool:
        """A new run needs at least half of the mean time of the earlier ones."""
        state = self._state
        mean_s = state.own.simulated_s / max(1, state.own.runs)
        return state.seconds + mean_s / 2 < state.request.seconds and not self._has_only_errors

    def is_awaited(self, task: Task) -> bool:
        return True

    def is_separate(self, failure: Finding, finding: Finding) -> bool:
        return group_of(failure) != group_of(finding)

    def unconfirmed(self) -> Iterable[Finding]:
        return self._unconfirmed.values()

    def follow_up(self, finding: Finding, run: RunResult | None) -> Task | None:
        """Shrink a new violation, or else repeat it to measure how often it fails.

        One bug often shows in several workloads, so each kind of anomaly is followed up only once.
        """
        if finding.test or not is_violation(finding.cause):
            return None
        if run is not None:
            if group_of(finding) in self._followed_groups:
                return None
            self._followed_groups.add(group_of(finding))
            if (limit_s := self._shrink_s) > _SHRINK_RUNS_MIN * run.seconds:
                number, store = self._state.next_number(), str(self._state.records.runs)
                return ShrinkConfiguration(
                    number, run, finding.cause, limit_s, store, self._fixed
                )
        return self._state.make_run(finding.spec) if finding.tried < self.attempts else None

    def review(self, task: Task, reply: Reply, failure: Finding | None) -> str:
        self._unconfirmed.pop(task.number, None)
        if failure is None:
            self._discard(reply)
        elif isinstance(task, Run) and (doubt := self._doubt(task, reply, failure)):
            self._confirm(failure)
            return doubt
        return ""

    def _doubt(self, task: Run, reply: Reply, failure: Finding) -> str:
        if reply.observation is not None and reply.observation.overloaded:
            return OVERLOADED
        is_new = failure.key not in self._state.total.findings
        return (
            BROKE_ONCE if failure.cause.checker == HARNESS and is_new and not task.alone else ""
        )

    def _confirm(self, failure: Finding) -> None:
        """Queue a rerun of a doubtful failure, with no other run on the machine."""
        self._confirmations[failure.key] += 1
        is_new = failure.key not in self._state.own.findings
        if is_new and self._confirmations[failure.key] <= _CONFIRMATIONS_MAX:
            task = self._state.make_run(failure.spec, alone=True)
            self._unconfirmed[task.number] = failure
            self._state.complain_once(
                f"repeating a run alone, to rule out overload: {failure.sentence}"
            )
            self._state.queue.append(task)

    def _discard(self, reply: Reply) -> None:
        """Delete a run without a failure, except the first with each reason for an unknown verdict."""
        run = reply.value
        if not isinstance(run, RunResult) or run.directory is None:
            return
        if (
            not run.unknown
            or unknown_reason(run, reply.observation) in self._state.own.undecided
        ):
            self._state.records.discard(run.directory)
