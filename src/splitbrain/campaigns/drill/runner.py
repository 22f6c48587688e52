"""Executes the runs of a drill in order, and records their results.

The record is written after each run, and all outputs after each scenario, so a drill that is killed
keeps its results so far. An error in one run does not stop the others. A signal stops the drill
once the interrupted run has been checked.

All side effects go through ``Effects``, so that tests can supply fake runs and a fake clock.
"""

from __future__ import annotations

import contextlib
import os
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Protocol

import msgspec

from splitbrain.campaigns.drill.matrix import Scenario
from splitbrain.campaigns.drill.plan import DrillPlan, Pace, Turn
from splitbrain.campaigns.drill.seeds import SeedFile, SeedOutcome
from splitbrain.campaigns.drill.verdicts import (
    ANOTHER_SHARD,
    DEADLINE,
    INTERRUPTED,
    figures_of,
    run_status,
    scenario_status,
    shortfalls,
    skipped_why,
)
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import SplitbrainError, report_unexpected
from splitbrain.results.drill.outputs import record_json
from splitbrain.results.drill.record import DrillRecord, RunRecord, ScenarioRecord, Status
from splitbrain.results.provenance import current_build
from splitbrain.results.runs import CiJob, at_work, write_bytes
from splitbrain.results.verdict_text.lines import one_line
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

Run = Callable[[TestSpec, Path], RunResult]
"""Runs one test, and creates its run directory in the given results directory."""
RerunCommand = Callable[[TestSpec, Path], str]
"""Returns the command line that repeats a run, given its spec and directory."""


class Gate:
    """Keeps runs from starting after a signal, or if they would exceed the deadline."""

    def __init__(
        self,
        plan: DrillPlan,
        *,
        deadline_s: float | None,
        clock: Callable[[], float],
        is_stopped: Callable[[], bool],
    ) -> None:
        self._plan = plan
        self._clock = clock
        self._is_stopped = is_stopped
        self._end_s = None if deadline_s is None else clock() + deadline_s
        self._pace = Pace()
        self._was_interrupted = False

    def why_not(self, turn: Turn) -> str:
        """Return the reason why a run must not start, or an empty string if it may."""
        if self._was_interrupted or self._is_stopped():
            return INTERRUPTED
        if self._end_s is not None:
            expected_s = self._pace.expected_s(turn.scenario, self._plan.spec(turn))
            if expected_s > self._end_s - self._clock():
                return DEADLINE
        return ""

    def learn(self, turn: Turn, result: RunResult | BrokenRun, seconds: float) -> None:
        self._was_interrupted |= result.interrupted
        if isinstance(result, RunResult):  # the duration of a broken run is not typical
            self._pace.learn(turn.scenario, self._plan.spec(turn), seconds)


class DrillSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a drill.

    Attributes:
        directory: where the outputs are written. Runs go in a subdirectory.
        command: the command line that reruns the drill.
        deadline_s: all runs must finish within this many seconds of the start. None means no limit.
        ci: the CI job that runs the drill.
    """

    directory: Path
    command: str = ""
    unknown_fails: bool = True
    deadline_s: float | None = None
    ci: CiJob | None = None

    @property
    def runs(self) -> Path:
        """The results directory for the drill's runs."""
        return self.directory / "runs"


class RunReport(msgspec.Struct, frozen=True, kw_only=True):
    """One run, as it is reported to the user.

    Attributes:
        number: the position of the run, from 1 to ``total``.
    """

    number: int
    total: int
    scenario: Scenario
    run: RunRecord
    status: Status


def save_record(record: DrillRecord, directory: Path) -> None:
    """Write drill.json.

    Raises:
        HostError: the file cannot be written.
    """
    write_bytes(directory / "drill.json", record_json(record))


class EarlyRuns(Protocol):
    """Starts runs ahead of their turn. Implemented in ``parallel``."""

    def has_started(self, turn_index: int) -> bool:
        """Whether the run of that turn has already started."""

    def result(self, turn_index: int) -> tuple[RunResult | BrokenRun, float]:
        """Wait for the run of that turn, and return the same values as ``attempt``."""


class Effects(msgspec.Struct, frozen=True, kw_only=True):
    """The side effects of a drill.

    Attributes:
        rerun_command: called only if ``run`` raised an error.
        clock: returns monotonic time in seconds.
        is_stopped: returns whether the user has interrupted the drill.
        outputs: writes all outputs of a record into a directory.
        on_error: called with one line for each output that could not be written.
        warn: called with one line for any other problem.
        seeds: the file of failing seeds, or None if they are not stored.
        save: writes only the record, before and after each run.
        early_runs: starts runs ahead of their turn, if the gate allows.
    """

    run: Run
    rerun_command: RerunCommand
    clock: Callable[[], float]
    is_stopped: Callable[[], bool]
    outputs: Callable[[DrillRecord, Path], None]
    report: Callable[[RunReport], None]
    on_error: Callable[[str], None]
    warn: Callable[[str], None]
    seeds: SeedFile | None = None
    save: Callable[[DrillRecord, Path], None] = save_record
    early_runs: Callable[[DrillPlan, Path, Gate], AbstractContextManager[EarlyRuns]] | None = (
        None
    )


def run_drill(plan: DrillPlan, setting: DrillSettings, effects: Effects) -> DrillRecord:
    """Execute a plan and return its record. ``verdicts.exit_code`` computes the exit code."""
    progress = _DrillProgress(plan, setting, effects)
    progress.write_outputs()
    early_runs = effects.early_runs or (lambda *_: nullcontext())
    with at_work(setting.directory), early_runs(plan, setting.runs, progress.gate) as early:
        for _, turns in plan.groups():
            for turn in turns:
                progress.carry_out(turn, early)
            progress.write_outputs()
    progress.finished = True
    progress.write_outputs()
    return progress.record()


class _DrillProgress:
    """A drill in progress."""

    def __init__(self, plan: DrillPlan, setting: DrillSettings, effects: Effects) -> None:
        self.plan, self.setting, self.effects = plan, setting, effects
        self.finished = False
        self.gate = Gate(
            plan,
            deadline_s=setting.deadline_s,
            clock=effects.clock,
            is_stopped=effects.is_stopped,
        )
        self._started = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        self._runs = defaultdict[int, list[RunRecord]](list)
        self._skipped = defaultdict[int, Counter[str]](Counter)
        self._remaining_turns = Counter(turn.scenario for turn in plan.turns)
        self._current_scenario: int | None = None
        self._turn_index = 0
        for scenario_index in range(len(plan.drill.scenarios)):
            if scenario_index not in plan.members:
                self._skipped[scenario_index][ANOTHER_SHARD] += 1

    def carry_out(self, turn: Turn, early: EarlyRuns | None) -> None:
        has_started = early is not None and early.has_started(self._turn_index)
        reason = "" if has_started else self.gate.why_not(turn)
        if reason:
            self._skipped[turn.scenario][reason] += 1
            self._end_turn(turn)
            return
        self._current_scenario = turn.scenario
        self._save()
        effects, scenario, store = self.effects, self.plan.scenario(turn), self.setting.runs
        if early is not None and has_started:
            result, seconds = early.result(self._turn_index)
        else:
            result, seconds = attempt(
                scenario.spec, store, effects.run, effects.clock, partial(_latest_run, store)
            )
        self.gate.learn(turn, result, seconds)
        run = msgspec.structs.replace(
            record_of(result, scenario, effects.rerun_command),
            seconds=round(seconds, 3),
            repeated=turn.repeated,
        )
        self._runs[turn.scenario].append(run)
        self._end_turn(turn)
        self._save()
        self._report(
            turn, run, informative=isinstance(result, RunResult) or result.depends_on_seed
        )

    def _end_turn(self, turn: Turn) -> None:
        self._remaining_turns[turn.scenario] -= 1
        self._turn_index += 1
        self._current_scenario = None

    def _report(self, turn: Turn, run: RunRecord, *, informative: bool) -> None:
        scenario = self.plan.drill.scenarios[turn.scenario]
        status = run_status(run, scenario)
        report = RunReport(
            number=self._turn_index,
            total=len(self.plan.turns),
            scenario=scenario,
            run=run,
            status=status,
        )
        self.effects.report(report)
        # If only some seeds have to find the bug, a single seed neither passes nor fails.
        informative &= run.reason != "unfinished" and scenario.seeds_needed is None
        if self.effects.seeds is not None and informative:
            outcome = SeedOutcome(
                scenario=scenario.name,
                seed=run.seed,
                verdict=run.verdict
                if run.verdict != scenario.expect
                else run.reason or "missed",
                passed=status == "passed",
                day=self._started[:10],
            )
            self._write(partial(self.effects.seeds.record, outcome), self.effects.warn)

    def _save(self) -> None:
        save = partial(self.effects.save, self.record(), self.setting.directory)
        self._write(save, self.effects.on_error)

    def write_outputs(self) -> None:
        write = partial(self.effects.outputs, self.record(), self.setting.directory)
        self._write(write, self.effects.on_error)

    def _write(self, write: Callable[[], None], on_error: Callable[[str], None]) -> None:
        """Call ``write``. If it fails, report the error and let the drill continue."""
        try:
            write()
        except (SplitbrainError, OSError) as error:
            on_error(one_line(str(error)))
        except Exception as error:  # noqa: BLE001  # an error in a page must not stop the drill
            on_error(report_unexpected(error))

    def record(self) -> DrillRecord:
        plan, setting = self.plan, self.setting
        return DrillRecord(
            name=plan.drill.name,
            file=str(plan.drill.path),
            directory=str(setting.directory),
            started=self._started,
            command=setting.command,
            shard=plan.shard,
            unknown_fails=setting.unknown_fails,
            finished=self.finished,
            scenarios=tuple(map(self._scenario_record, range(len(plan.drill.scenarios)))),
            ci=setting.ci,
            recorded_by=current_build(),
        )

    def _scenario_record(self, scenario_index: int) -> ScenarioRecord:
        scenario = self.plan.drill.scenarios[scenario_index]
        spec = scenario.spec
        runs, skipped = self._runs[scenario_index], self._skipped[scenario_index]
        if scenario_index == self._current_scenario:
            status: Status = "running"
        elif self._remaining_turns[scenario_index] > 0:
            status = "pending"
        else:
            status = scenario_status(scenario, runs, skipped)
        return ScenarioRecord(
            name=scenario.name,
            line=scenario.line,
            workload=spec.workload,
            system=spec.system,
            substrate=spec.substrate,
            nemesis=scenario.faults,
            bugs=spec.bugs,
            expect=scenario.expect,
            status=status,
            why=skipped_why(runs, skipped) or scenario.missing,
            missing=bool(scenario.missing) and not skipped,
            runs=tuple(runs),
        )


# --- one run ------------------------------------------------------------------------------------


def attempt(
    spec: TestSpec,
    store: Path,
    run: Run,
    clock: Callable[[], float],
    newest_run: Callable[[], Path | None],
) -> tuple[RunResult | BrokenRun, float]:
    """Execute one run, and return its result or error together with its duration.

    ``newest_run`` is used to find the directory of a run that raised an error.
    """
    previous_run = newest_run()
    began_s = clock()
    try:
        result: RunResult | BrokenRun = run(spec, store)
    except (Exception, SystemExit) as error:  # noqa: BLE001  # one failed run must not stop the drill
        sentence = (
            str(error) if isinstance(error, SplitbrainError) else report_unexpected(error)
        )
        directory = newest_run()
        result = BrokenRun.of(error, sentence, None if directory == previous_run else directory)
    return result, clock() - began_s


def _latest_run(store: Path) -> Path | None:
    try:
        return store / os.readlink(store / "latest")
    except OSError:
        return None


def record_of(
    result: RunResult | BrokenRun, scenario: Scenario, rerun_command: RerunCommand
) -> RunRecord:
    """Build a run's row for drill.json or experiment.json. ``scenario.spec`` has its seed."""
    directory = "" if result.directory is None else str(result.directory)
    if isinstance(result, BrokenRun):
        command = ""
        with contextlib.suppress(Exception):  # this may fail for the same reason as the run
            command = rerun_command(scenario.spec, Path(directory))
        return RunRecord(
            seed=scenario.spec.seed,
            verdict="error",
            exit_code=result.exit_code,
            sentence=one_line(result.sentence),
            reason=result.error,
            directory=directory,
            again=command,
        )
    figures, kinds, reason = figures_of(result.result), result.kinds_in_order, result.reason
    missed, absent = shortfalls(scenario.accept, figures)
    if result.interrupted and result.unknown:
        reason = "unfinished"
    elif result.verdict == scenario.expect == "valid" and absent and not missed:
        reason = "no-figure"
    missed += absent
    if result.invalid and scenario.kinds and set(scenario.kinds).isdisjoint(kinds):
        missed += (
            f"found {', '.join(kinds)}, but expected one of: {', '.join(scenario.kinds)}",
        )
    return RunRecord(
        seed=result.seed,
        verdict=result.verdict,
        exit_code=result.exit_code,
        sentence=one_line(result.sentence),
        details=result.details,
        reason=reason,
        missed=missed,
        kinds=kinds,
        figures=figures,
        operations=result.operations,
        directory=directory,
        again=result.repeat_command,
    )
