"""The released functions and classes for running a test."""

from splitbrain.catalog import builtin, resolve
from splitbrain.checkers.budget import Budget
from splitbrain.commands.memory_run import MemoryRun, run_in_memory
from splitbrain.commands.run import Finished, run_spec
from splitbrain.commands.trial import TrialResult, run_trial
from splitbrain.contracts.spec import TestSpec
from splitbrain.harness.driver import MemoryRecorder, RunOutcome, run_test
from tests.runs import run_info

SPEC = TestSpec(workload="register", substrate="sim", rate_hz=30, time_limit_s=2, seed=1)


def test_run_spec_returns_finished(tmp_path):
    directories = []
    finished = run_spec(SPEC, builtin(), tmp_path, on_directory=directories.append)
    assert isinstance(finished, Finished)
    assert (finished.verdict, finished.exit_code, [finished.directory]) == (
        "valid",
        0,
        directories,
    )
    assert finished.report.exists()
    trial = TrialResult(finished, command="again")
    assert (trial.seed, trial.command, trial.looked) == (1, "again", False)
    assert (trial.valid, trial.looked) == (True, True)


def test_run_in_memory_returns_a_memory_run():
    run = run_in_memory(SPEC, builtin())
    assert isinstance(run, MemoryRun)
    assert (run.result.verdict, run.kinds, bool(run.places)) == ("valid", (), True)
    assert run_in_memory(SPEC, builtin(), Budget(seconds=0)).result.verdict == "unknown"


def test_run_trial_returns_a_trial_result(tmp_path):
    trial = run_trial({"workload": "register", "time_limit": 2}, store=tmp_path, seed=1)
    assert isinstance(trial, TrialResult)
    assert isinstance(trial.finished, Finished)
    assert (trial.finished.verdict, trial.command) == ("valid", trial.finished.again)
    assert len(trial.history) > 0
    assert trial.sentence in repr(trial)
    assert not trial.looked
    assert (trial.kinds, trial.looked) == (frozenset(), True)
    assert len({trial, trial}) == 1


def test_run_test_returns_a_run_outcome():
    test = resolve(SPEC, builtin())
    outcome = test.substrate.run(lambda: run_test(test, run_info(test.spec), MemoryRecorder()))
    assert isinstance(outcome, RunOutcome)
    assert (outcome.status, outcome.seconds > 2, outcome.ops > 0) == ("finished", True, True)


def test_a_memory_recorder_keeps_operations_as_objects():
    test, recorder = resolve(SPEC, builtin()), MemoryRecorder()
    outcome = test.substrate.run(lambda: run_test(test, run_info(test.spec), recorder))
    assert [op.index for op in recorder.ops] == list(range(len(recorder.ops)))
    assert recorder.flushed == len(recorder.ops) >= outcome.ops > 0
