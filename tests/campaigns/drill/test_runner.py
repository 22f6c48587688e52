"""The execution of a drill, with fake runs and a fake clock."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.campaigns.drill.form import Accept
from splitbrain.campaigns.drill.plan import make_plan
from splitbrain.campaigns.drill.runner import (
    DrillSettings,
    Effects,
    RunReport,
    run_drill,
    save_record,
)
from splitbrain.campaigns.drill.seeds import SeedFile, read_seeds
from splitbrain.campaigns.drill.verdicts import exit_code
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import HarnessError, HostError, RequestError
from splitbrain.results.drill.outputs import read_drill_record
from splitbrain.results.drill.record import DrillRecord, RunRecord, ScenarioRecord
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import Abandoned


class FakeEnvironment:
    """A fake environment in which only runs advance the clock. ``execute`` returns their results."""

    def __init__(self, directory: Path, execute: Callable[[TestSpec, Path], RunResult]) -> None:
        self.directory = directory
        self.execute = execute
        self.now_s = 100.0
        self.seconds = 10.0
        self.stop = False
        self.started_runs: list[tuple[str, int]] = []
        self.outputs: list[DrillRecord] = []
        self.reports: list[RunReport] = []
        self.errors: list[str] = []
        self.warnings: list[str] = []

    def run(self, spec: TestSpec, store: Path) -> RunResult:
        self.started_runs.append((spec.workload, spec.seed))
        self.now_s += self.seconds
        return self.execute(spec, store)

    def run_drill(
        self,
        drill: Any,
        *,
        deadline_s: float | None = None,
        seeds: SeedFile | None = None,
        shard: tuple[int, int] = (1, 1),
    ) -> DrillRecord:
        failed_seeds = seeds.failed_seeds() if seeds is not None else {}
        effects = Effects(
            run=self.run,
            rerun_command=lambda spec, _: f"again {spec.seed}",
            clock=lambda: self.now_s,
            is_stopped=lambda: self.stop,
            outputs=lambda record, _: self.outputs.append(record),
            report=self.reports.append,
            on_error=self.errors.append,
            warn=self.warnings.append,
            seeds=seeds,
        )
        setting = DrillSettings(directory=self.directory, deadline_s=deadline_s)
        return run_drill(
            make_plan(drill, shard=shard, failed_seeds=failed_seeds), setting, effects
        )

    def on_disk(self) -> DrillRecord:
        return msgspec.json.decode(
            (self.directory / "drill.json").read_bytes(), type=DrillRecord
        )


@pytest.fixture
def env(tmp_path: Path, make: Any) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, make.finished)


def statuses(record: DrillRecord) -> list[str]:
    return [scenario.status for scenario in record.scenarios]


def test_outputs_are_written_after_each_scenario_and_the_record_after_each_run(
    env: FakeEnvironment, make: Any
) -> None:
    drill = make.drill(make.scenario("a", seeds=(1, 2)), make.scenario("b", seeds=(3,)))
    records: list[tuple[list[str], int]] = []

    def execute(spec: TestSpec, store: Path) -> RunResult:
        record = env.on_disk()
        records.append(
            (statuses(record), sum(len(scenario.runs) for scenario in record.scenarios))
        )
        return make.finished(spec, store)

    env.execute = execute
    record = env.run_drill(drill)
    assert records == [
        (["running", "pending"], 0),
        (["running", "pending"], 1),
        (["passed", "running"], 2),
    ], "a drill that is killed at any time keeps its results so far"
    assert [statuses(output) for output in env.outputs] == [
        ["pending", "pending"],
        ["passed", "pending"],
        ["passed", "passed"],
        ["passed", "passed"],
    ]
    assert [output.finished for output in env.outputs] == [False, False, False, True]
    assert env.started_runs == [("register", 1), ("register", 2), ("register", 3)]
    assert [(report.number, report.total) for report in env.reports] == [
        (1, 3),
        (2, 3),
        (3, 3),
    ]
    first = record.scenarios[0].runs[0]
    assert (first.seconds, first.operations, first.verdict) == (10.0, 10, "valid")
    assert (first.sentence, first.details) == ("VALID: s", ("10 operations",))
    assert exit_code(record) == 0


@pytest.mark.parametrize(
    ("error", "code", "reason"),
    [
        (HostError("no port"), 4, "HostError"),
        (HarnessError("broke"), 4, "HarnessError"),
        (RequestError("nonsense"), 2, "RequestError"),
        (ZeroDivisionError("oh\nno"), 4, "ZeroDivisionError"),
    ],
)
def test_error_in_one_run_does_not_stop_the_others(
    error: Exception, code: int, reason: str, env: FakeEnvironment, make: Any
) -> None:
    def execute(spec: TestSpec, store: Path) -> RunResult:
        if spec.seed == 1:
            run_directory = store / "register" / "broken"
            run_directory.mkdir(parents=True)
            (store / "latest").symlink_to("register/broken")
            raise error
        return make.finished(spec, store)

    env.execute = execute
    record = env.run_drill(make.drill(make.scenario(seeds=(1, 2))))
    broken, second_run = record.scenarios[0].runs
    assert (broken.verdict, broken.exit_code, broken.reason) == ("error", code, reason)
    assert "\n" not in broken.sentence
    assert broken.again == "again 1"
    assert broken.directory.endswith("runs/register/broken")
    assert second_run.verdict == "valid"
    assert exit_code(record) == code


def test_run_that_would_exceed_the_deadline_is_not_started(
    env: FakeEnvironment, make: Any
) -> None:
    drill = make.drill(
        make.scenario("long", substrate="local", time_limit_s=20, seeds=tuple(range(1, 9))),
        make.scenario("short", time_limit_s=20, seeds=(1,)),
    )
    env.seconds = 40.0  # the estimate is 30 s at first, and 40 s after the first run

    def execute(spec: TestSpec, store: Path) -> RunResult:
        env.seconds = 1.0 if len(env.started_runs) == 2 else 40.0
        return make.finished(spec, store)

    env.execute = execute
    record = env.run_drill(drill, deadline_s=90)
    long, short = record.scenarios
    assert [run.seconds for run in long.runs] == [40.0, 40.0], (
        "a third run would start at 80 s and end at 120 s"
    )
    assert long.status == "skipped"
    assert long.why == "deadline: 6 of 8 seeds were not run"
    assert short.status == "passed", "runs that still fit are executed"
    assert env.now_s - 100 <= 90
    assert exit_code(record) == 3
    assert env.run_drill(drill, deadline_s=1).scenarios[0].runs == ()


def test_run_that_fails_early_does_not_affect_the_expected_duration(
    env: FakeEnvironment, make: Any
) -> None:
    def execute(spec: TestSpec, store: Path) -> RunResult:
        raise HostError("a port is taken")

    env.execute, env.seconds = execute, 0.1
    drill = make.drill(
        make.scenario(substrate="local", time_limit_s=20, seeds=tuple(range(40)))
    )
    record = env.run_drill(drill, deadline_s=32)
    assert len(record.scenarios[0].runs) == 21, "no run started with less than 30 s left"


@pytest.mark.parametrize("how", ["in a run", "between runs", "twice"])
def test_an_interrupted_drill_skips_the_rest(how: str, env: FakeEnvironment, make: Any) -> None:
    def execute(spec: TestSpec, store: Path) -> RunResult:
        if spec.seed < 2:
            return make.finished(spec, store)
        if how == "twice":
            raise Abandoned("given up")
        env.stop = how == "between runs"
        if how == "between runs":
            return make.finished(spec, store)
        return make.finished(spec, store, "unknown", interrupted=True)

    env.execute = execute
    seeds = SeedFile(env.directory / "seeds.toml", "d")
    drill = make.drill(make.scenario("a", seeds=(1, 2, 3)), make.scenario("b"))
    record = env.run_drill(drill, seeds=seeds)
    assert [seed for _, seed in env.started_runs] == [1, 2]
    a, b = record.scenarios
    assert a.status == {"in a run": "unknown", "between runs": "skipped", "twice": "error"}[how]
    assert a.why == "interrupted: 1 of 3 seeds were not run"
    assert (b.status, b.why) == ("skipped", "interrupted: 1 of 1 seeds were not run")
    assert exit_code(record) == (4 if how == "twice" else 3)
    assert exit_code(msgspec.structs.replace(record, unknown_fails=False)) != 0
    assert record.finished
    assert env.outputs[-1] == record
    assert read_seeds(seeds.path) == {}, "an interruption is not the seed's fault"


def test_unexpected_anomaly_kind_reports_the_expected_kinds(
    env: FakeEnvironment, make: Any
) -> None:
    env.execute = lambda spec, store: make.finished(spec, store, "invalid", kinds=("x",))
    scenario = make.scenario("bug", expect="invalid", kinds=("stale-read",))
    record = env.run_drill(make.drill(scenario))
    assert exit_code(record) == 1
    assert record.scenarios[0].runs[0].missed == ("found x, but expected one of: stale-read",)


def test_missing_figure_does_not_pass_its_limit(env: FakeEnvironment, make: Any) -> None:
    drill = make.drill(make.scenario(accept=Accept(recovery_s=5, lost=0)))
    record = env.run_drill(drill)
    (run,) = record.scenarios[0].runs
    assert (record.scenarios[0].status, run.reason) == ("unknown", "no-figure")
    assert run.missed == ("recovery-seconds was not measured",)
    assert exit_code(record) == 3
    env.execute = lambda spec, store: make.finished(spec, store, stats={"recovery_s": 6.5})
    record = env.run_drill(drill)
    assert record.scenarios[0].status == "failed"
    assert record.scenarios[0].runs[0].missed == (
        "recovery-seconds is 6.5, above the limit of 5",
    )
    env.execute = lambda spec, store: make.finished(spec, store, stats={"recovery_s": 4.5})
    assert exit_code(env.run_drill(drill)) == 0


def test_failing_seeds_are_stored_and_run_first(env: FakeEnvironment, make: Any) -> None:
    failing_seeds = {2, 5}

    def execute(spec: TestSpec, store: Path) -> RunResult:
        return make.finished(spec, store, "invalid" if spec.seed in failing_seeds else "valid")

    env.execute = execute
    seeds = SeedFile(env.directory / "seeds.toml", "d")
    drill = make.drill(
        make.scenario("a", seeds=(1, 2, 3)), make.scenario("b", seeds=(4, 5), workload="kv")
    )
    env.run_drill(drill, seeds=seeds)
    assert seeds.failed_seeds() == {"a": (2,), "b": (5,)}
    env.started_runs.clear()
    failing_seeds.clear()
    record = env.run_drill(drill, seeds=seeds)
    assert [seed for _, seed in env.started_runs] == [2, 5, 1, 3, 4]
    assert [run.repeated for run in record.scenarios[0].runs] == [True, False, False]
    for _ in range(4):
        assert seeds.failed_seeds() == {"a": (2,), "b": (5,)}
        env.run_drill(drill, seeds=seeds)
    assert seeds.failed_seeds() == {}, "five consecutive passes"


def test_seeds_that_are_allowed_to_miss_a_bug_are_not_stored(
    env: FakeEnvironment, make: Any
) -> None:
    def execute(spec: TestSpec, store: Path) -> RunResult:
        return make.finished(spec, store, "invalid" if spec.seed == 1 else "valid")

    env.execute = execute
    seeds = SeedFile(env.directory / "seeds.toml", "d")
    record = env.run_drill(
        make.drill(make.scenario(expect="invalid", seeds_needed=1, seeds=(1, 2, 3))),
        seeds=seeds,
    )
    assert exit_code(record) == 0
    assert not seeds.path.exists()


def test_shard_skips_the_scenarios_of_other_shards(env: FakeEnvironment, make: Any) -> None:
    drill = make.drill(*(make.scenario(f"s{n}", seeds=(n,)) for n in range(4)))
    started_runs = []
    for number in (1, 2):
        env.started_runs.clear()
        record = env.run_drill(drill, shard=(number, 2))
        assert sorted(statuses(record)) == ["passed", "passed", "skipped", "skipped"]
        assert record.shard == f"{number}/2"
        assert exit_code(record) == 0
        started_runs += env.started_runs
    assert sorted(started_runs) == [("register", seed) for seed in range(4)]


def test_a_scenario_that_is_not_run_here_has_not_missed_its_bug(
    env: FakeEnvironment, make: Any
) -> None:
    finds = make.scenario("finds", seeds=(1, 2, 3), expect="invalid", seeds_needed=2)
    uninstalled = msgspec.structs.replace(finds, name="uninstalled", missing="no server")
    record = env.run_drill(make.drill(finds, uninstalled), shard=(2, 2))
    assert statuses(record) == ["skipped", "skipped"]
    assert exit_code(record) == 0


def test_write_errors_are_reported_and_the_drill_continues(
    env: FakeEnvironment, make: Any
) -> None:
    env.directory = env.directory / "gone"
    env.execute = lambda spec, store: make.finished(spec, store, "invalid")
    seeds = SeedFile(env.directory / "seeds.toml", "d")
    record = env.run_drill(make.drill(make.scenario(seeds=(1, 2))), seeds=seeds)
    assert len(record.scenarios[0].runs) == 2
    assert env.errors
    assert all("drill.json" in line for line in env.errors)
    assert len(env.warnings) == 2
    assert all("seeds.toml" in line for line in env.warnings)
    with pytest.raises(HostError, match="cannot write"):
        save_record(record, env.directory)


def test_record_with_an_unpaired_surrogate_can_be_saved(tmp_path: Path) -> None:
    run = RunRecord(seed=1, verdict="error", exit_code=4, sentence="odd \ud800 text")
    scenario = ScenarioRecord(name="s", status="error", runs=(run,))
    save_record(DrillRecord(name="d", scenarios=(scenario,)), tmp_path)
    read = read_drill_record(tmp_path)
    assert read.scenarios[0].runs[0].sentence.startswith("odd ")
