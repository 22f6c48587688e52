"""The runs of a drill, one after the other, and the record of their results.

The record is written after each run, and all outputs after each scenario, so a drill that is killed
leaves its results so far.  A run that breaks does not stop the others; a signal does, after the run
that it ended has been judged.

All side effects are in ``Effects``, so that a test can run a drill with its own runs and clock.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any, Protocol

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs, Scenario
from splitbrain.campaigns.drill.plan import Pace, Plan, Turn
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
from splitbrain.checkers.kinds import matches_expected
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import take_signals
from splitbrain.errors import CannotError, RequestError, SplitbrainError, tell_unforeseen
from splitbrain.results.drill.outputs import record_json
from splitbrain.results.drill.record import DrillRecord, RunRecord, ScenarioRecord, Status
from splitbrain.results.runs import CiJob, at_work, write_bytes
from splitbrain.runner.catalog import make_system
from splitbrain.runner.run import Abandoned, Finished, run_spec
from splitbrain.runner.specify import rerun_command

Run = Callable[[TestSpec, Path], Finished]
"""Runs one test, with its run directory made in the given store."""
RerunCommand = Callable[[TestSpec, Path], str]
"""Returns the command line that repeats a spec, whose run is in that directory."""


class RunOutcome(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The outcome of a run.

    Attributes:
        whole: it was not cut short, so its duration is typical for other runs.
        interrupted: the user ended it, and the drill.
        informative: the result depends on the seed: neither the machine nor the user ended the run.
    """

    run: RunRecord
    whole: bool = True
    interrupted: bool = False
    informative: bool = True


def newest_run(store: Path) -> Path | None:
    """The newest run in ``store``, or None."""
    try:
        return store / os.readlink(store / "latest")
    except OSError:
        return None


def make_run(
    scenario: Scenario,
    store: Path,
    *,
    run: Run,
    rerun_command: RerunCommand,
    clock: Callable[[], float],
    find_newest_run: Callable[[Path], Path | None] = newest_run,
) -> RunOutcome:
    """Make one run, with the seed in the scenario's spec."""
    spec = scenario.spec
    previous_run = find_newest_run(store)
    began_s = clock()
    try:
        finished = run(spec, store)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a broken run must not end the drill
        current_run = find_newest_run(store)
        outcome = outcome_of_error(
            error,
            spec,
            "" if current_run is None or current_run == previous_run else str(current_run),
            rerun_command,
        )
    else:
        outcome = RunOutcome(
            run=_make_record(finished, scenario), interrupted=finished.interrupted
        )
    record = msgspec.structs.replace(outcome.run, seconds=round(clock() - began_s, 3))
    return msgspec.structs.replace(outcome, run=record)


def outcome_of_error(
    error: BaseException, spec: TestSpec, directory: str, rerun_command: RerunCommand
) -> RunOutcome:
    """The outcome of a run that ended with an error; ``directory`` is empty if it has none."""
    is_expected_error = isinstance(error, SplitbrainError)
    words = str(error) if is_expected_error else tell_unforeseen(error)
    command = ""
    with contextlib.suppress(Exception):  # the cause of the error may affect this, too
        command = rerun_command(spec, Path(directory))
    run = RunRecord(
        seed=spec.seed,
        verdict="error",
        exit_code=getattr(error, "exit_code", 4) if is_expected_error else 4,
        sentence=one_line(words),
        reason=type(error).__name__,
        directory=directory,
        again=command,
    )
    return RunOutcome(
        run=run,
        whole=False,
        interrupted=isinstance(error, Abandoned),
        informative=not isinstance(error, Abandoned | CannotError | RequestError),
    )


def _make_record(finished: Finished, scenario: Scenario) -> RunRecord:
    result = finished.result
    figures = figures_of(result)
    kinds = tuple(dict.fromkeys(anomaly.kind for anomaly in result.evidence))
    missed, absent = shortfalls(scenario.accept, figures)
    reason = result.reason
    if finished.interrupted and result.verdict == "unknown":
        reason = "unfinished"
    elif result.verdict == scenario.expect == "valid" and absent and not missed:
        reason = "no-figure"
    return RunRecord(
        seed=finished.spec.seed,
        verdict=result.verdict,
        exit_code=finished.exit_code,
        sentence=one_line(finished.sentence),
        reason=reason,
        missed=(*missed, *absent, *_missed_kinds(result.verdict, kinds, scenario)),
        kinds=kinds,
        figures=figures,
        operations=finished.operations,
        directory=str(finished.directory),
        again=finished.again,
    )


def _missed_kinds(verdict: str, kinds: Sequence[str], scenario: Scenario) -> list[str]:
    if verdict != "invalid" or not scenario.kinds or matches_expected(scenario.kinds, kinds):
        return []
    return [f"found {', '.join(kinds)}; demanded one of {', '.join(scenario.kinds)}"]


def one_line(text: str) -> str:
    """The text on one line, without unpaired surrogates, which cannot be encoded."""
    return " ".join(text.encode(errors="replace").decode().split())


class Gate:
    """Decides before each run, based on the duration of earlier ones."""

    def __init__(
        self,
        plan: Plan,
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
        """Why a run must not start; empty if it may."""
        if self._was_interrupted or self._is_stopped():
            return INTERRUPTED
        if self._end_s is not None:
            expected_s = self._pace.expected_s(turn.scenario, self._plan.spec(turn))
            if expected_s > self._end_s - self._clock():
                return DEADLINE
        return ""

    def learn(self, turn: Turn, outcome: RunOutcome) -> None:
        """Record the outcome of a run."""
        self._was_interrupted |= outcome.interrupted
        if outcome.whole:  # the time of a broken run says nothing about others
            self._pace.learn(turn.scenario, self._plan.spec(turn), outcome.run.seconds)


class DrillSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a drill.

    Attributes:
        directory: of its outputs and, in a subdirectory, its runs.
        command: the command line that runs it again.
        deadline_s: seconds from its start within which all runs must end; None: no limit.
        ci: the CI job that runs it.
    """

    directory: Path
    command: str = ""
    unknown_fails: bool = True
    deadline_s: float | None = None
    ci: CiJob | None = None

    @property
    def runs(self) -> Path:
        """The store of its runs."""
        return self.directory / "runs"


class RunReport(msgspec.Struct, frozen=True, kw_only=True):
    """One run, as it is reported to the user.

    Attributes:
        number: of the run, from 1, among ``total``.
    """

    number: int
    total: int
    scenario: Scenario
    run: RunRecord
    status: Status


def save_record(record: DrillRecord, directory: Path) -> None:
    """Write drill.json.

    Raises:
        HostError: it cannot be written.
    """
    write_bytes(directory / "drill.json", record_json(record))


class EarlyRuns(Protocol):
    """Makes runs before their turn; see ``worker_pool``, which makes them in parallel."""

    def has_started(self, turn_index: int) -> bool:
        """Whether the run of that turn has already started."""

    def outcome(self, turn_index: int) -> RunOutcome:
        """Its outcome, once it has ended."""


class _NoEarlyRuns:
    """Makes no run before its turn."""

    def has_started(self, turn_index: int) -> bool:
        return False

    def outcome(self, turn_index: int) -> RunOutcome:
        raise AssertionError("nothing has begun")


class Effects(msgspec.Struct, frozen=True, kw_only=True):
    """The side effects of a drill.

    Attributes:
        run: runs one test, with its run directory made in the given store.
        rerun_command: returns the command line that repeats a spec; called only if ``run`` failed.
        clock: seconds, monotonic.
        is_stopped: whether the user has asked to stop.
        outputs: writes all outputs of a record into a directory.
        report: called after each run.
        complain: called with one line for each output that could not be written.
        warn: called with one line for any other problem.
        seeds: the file of failing seeds; None: they are not stored.
        save: writes the record alone, before and after each run.
        early_runs: makes runs of a plan before their turn, as far as the gate allows.
    """

    run: Run
    rerun_command: RerunCommand
    clock: Callable[[], float]
    is_stopped: Callable[[], bool]
    outputs: Callable[[DrillRecord, Path], None]
    report: Callable[[RunReport], None]
    complain: Callable[[str], None]
    warn: Callable[[str], None]
    seeds: SeedFile | None = None
    save: Callable[[DrillRecord, Path], None] = save_record
    early_runs: Callable[[Plan, Path, Gate], AbstractContextManager[EarlyRuns]] = lambda *_: (
        nullcontext(_NoEarlyRuns())
    )


def run_drill(plan: Plan, setting: DrillSettings, effects: Effects) -> DrillRecord:
    """Run a planned drill to its end; ``verdicts.exit_code`` gives the exit code of its record."""
    progress = _DrillProgress(plan, setting, effects)
    progress.write_outputs()
    with (
        at_work(setting.directory),
        effects.early_runs(plan, setting.runs, progress.gate) as early,
    ):
        for _, turns in plan.groups():
            for turn in turns:
                progress.carry_out(turn, early)
            progress.write_outputs()
    progress.finished = True
    progress.write_outputs()
    return progress.record()


class _DrillProgress:
    """A drill in progress."""

    def __init__(self, plan: Plan, setting: DrillSettings, effects: Effects) -> None:
        self.plan, self.setting, self.effects = plan, setting, effects
        self.finished = False
        self.gate = Gate(
            plan,
            deadline_s=setting.deadline_s,
            clock=effects.clock,
            is_stopped=effects.is_stopped,
        )
        self._started = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        self._runs: dict[int, list[RunRecord]] = {}
        self._skipped: dict[int, Counter[str]] = {}
        self._remaining_turns = Counter(turn.scenario for turn in plan.turns)
        self._current_scenario: int | None = None
        self._turn_index = 0
        for scenario_index in range(len(plan.drill.scenarios)):
            if scenario_index not in plan.members:
                self._skipped[scenario_index] = Counter([ANOTHER_SHARD])

    def carry_out(self, turn: Turn, early: EarlyRuns) -> None:
        has_started = early.has_started(self._turn_index)
        reason = "" if has_started else self.gate.why_not(turn)
        if reason:
            self._skipped.setdefault(turn.scenario, Counter())[reason] += 1
            self._end_turn(turn)
            return
        self._current_scenario = turn.scenario
        self._save()
        if has_started:
            outcome = early.outcome(self._turn_index)
        else:
            effects = self.effects
            outcome = make_run(
                self.plan.scenario(turn),
                self.setting.runs,
                run=effects.run,
                rerun_command=effects.rerun_command,
                clock=effects.clock,
            )
        self.gate.learn(turn, outcome)
        run = msgspec.structs.replace(outcome.run, repeated=turn.repeated)
        self._runs.setdefault(turn.scenario, []).append(run)
        self._end_turn(turn)
        self._save()
        self._report(turn, run, informative=outcome.informative)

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
        # If some seeds may miss the bug, the result of a single one means nothing.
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
            self._attempt(partial(self.effects.seeds.record, outcome), self.effects.warn)

    def _save(self) -> None:
        save = partial(self.effects.save, self.record(), self.setting.directory)
        self._attempt(save, self.effects.complain)

    def write_outputs(self) -> None:
        write = partial(self.effects.outputs, self.record(), self.setting.directory)
        self._attempt(write, self.effects.complain)

    def _attempt(self, act: Callable[[], None], complain: Callable[[str], None]) -> None:
        """Report a file that cannot be written, and go on with the drill."""
        try:
            act()
        except (SplitbrainError, OSError) as error:
            complain(one_line(str(error)))
        except Exception as error:  # noqa: BLE001 - a broken page must not end the drill
            complain(tell_unforeseen(error))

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
            scenarios=tuple(
                self._scenario_record(scenario_index)
                for scenario_index in range(len(plan.drill.scenarios))
            ),
            ci=setting.ci,
        )

    def _scenario_record(self, scenario_index: int) -> ScenarioRecord:
        scenario = self.plan.drill.scenarios[scenario_index]
        spec = scenario.spec
        runs, skipped = (
            self._runs.get(scenario_index, []),
            self._skipped.get(scenario_index, Counter()),
        )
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


class Stop:
    """A context for the time between two runs: after SIGINT or SIGTERM no run starts.

    During a run ``env.signals`` handles them.  A signal that comes just before its handler is
    installed is passed on to it; otherwise the user would wait for a whole run.

    Attributes:
        count: how many signals have arrived.
    """

    def __init__(self) -> None:
        self.count = 0
        self._was_passed_on = False
        self._old_handlers: dict[signal.Signals, Any] = {}

    @property
    def is_requested(self) -> bool:
        """Whether the user has asked to stop."""
        return self.count > 0

    def __enter__(self) -> Stop:
        self._old_handlers = take_signals(self._on_signal)
        return self

    def __exit__(self, *_exception: object) -> None:
        for kind, old_handler in self._old_handlers.items():
            # After a run was abandoned, signals stay ignored, because the process is about to end.
            if signal.getsignal(kind) == self._on_signal:
                signal.signal(kind, old_handler)

    def pass_on(self) -> None:
        """Called during a run: pass on, once, a signal that preceded the run's own handler."""
        if self.is_requested and not self._was_passed_on:
            self._was_passed_on = True
            signal.raise_signal(signal.SIGTERM)

    def _on_signal(self, _number: int, _frame: FrameType | None) -> None:
        self.count += 1


def run_here(
    catalogs: Catalogs,
    stop: Stop,
    spec: TestSpec,
    store: Path,
    *,
    show: Callable[[Any], None] | None = None,
    on_directory: Callable[[Path], None] | None = None,
) -> Finished:
    """Run one test; ``show`` is called with its progress, ``on_directory`` with its new directory."""

    def progress(state: Any) -> None:
        stop.pass_on()
        if show is not None:
            show(state)

    catalog = catalogs.of(spec.load)
    return run_spec(
        spec, catalog, store, progress=progress, own_process=True, on_directory=on_directory
    )


def rerun_command_here(catalogs: Catalogs, spec: TestSpec, directory: Path) -> str:
    """The command line that runs a test again."""
    return rerun_command(spec, make_system(spec, catalogs.of(spec.load)), directory)
