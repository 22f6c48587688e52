"""``verify`` of a sweep's attempt, after the application or its directory has changed."""

import json
import shutil
from pathlib import Path

import pytest

from splitbrain.campaigns.sweep.replay import repetition_of
from splitbrain.campaigns.verify import attempts
from splitbrain.results.findings.damage import Damage
from splitbrain.results.sweeps import (
    AttemptRecord,
    PlannedFault,
    SweepRecord,
    SweptCall,
    write_sweep,
)

COMMAND = "pytest test_shop.py::test_once"
AT = "after-request(web->bank POST /charges => data)"


def attempt(occurrence, **fields):
    faults = (PlannedFault(fault="lost-reply", at=f"{AT}#{occurrence}"),)
    return AttemptRecord(purpose="sweep", faults=faults, **fields)


def store_sweep(directory, *, calls, occurrence, fails, order=""):
    """Write the record of a sweep that has made one attempt."""
    call = {"caller": "web", "callee": "bank", "shape": "POST /charges", "outcome": "data"}
    numbers = range(1, calls + 1)
    result = "failed" if fails else "passed"
    record = SweepRecord(
        name="test_once",
        verdict="invalid" if fails else "valid",
        calls=tuple(SweptCall(**call, occurrence=it, protocol="http") for it in numbers),
        attempts=(attempt(occurrence, number=1, result=result, order=order),),
        remaining=tuple(map(attempt, numbers)),
        failure=1 if fails else None,
        command=COMMAND,
        repeat_command=f"{COMMAND} '--splitbrain-attempt=lost-reply at {AT}#{occurrence}'",
        working_directory=str(Path.cwd()),
    )
    (directory / "runs/1").mkdir(parents=True, exist_ok=True)
    write_sweep(directory, record)
    return directory


@pytest.mark.parametrize(
    ("calls", "buggy_call", "order", "verdict"),
    [(1, 0, "", "gone"), (2, 2, "", "present"), (2, 0, "", "gone"), (2, 0, "AB", "unknown")],
)
def test_one_attempt_does_not_decide_after_the_calls_have_changed(
    invoke, monkeypatch, calls, buggy_call, order, verdict
):
    def run_attempt(repetition, store):
        number = int(repetition.words[-1].rpartition("#")[2])
        fails = number == buggy_call
        return store_sweep(store / "new", calls=calls, occurrence=number, fails=fails)

    monkeypatch.setattr(attempts, "run_quietly", run_attempt)
    monkeypatch.setattr(attempts, "_damage_of", lambda _: Damage(("failed-check: once",)))
    sweep = store_sweep(Path("store/old"), calls=1, occurrence=1, fails=True, order=order)
    output = json.loads(invoke("verify", sweep, "--json").stdout)
    assert output["verdict"] == verdict
    assert output["sweep_command"] == (COMMAND if calls == 2 else None)


def test_a_sweep_that_was_copied_with_its_project_runs_in_the_copy(tmp_path, monkeypatch):
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.chdir(project)
    Path("test_shop.py").touch()
    store_sweep(project / "store/sweep/1", calls=1, occurrence=1, fails=True)
    shutil.copytree(project, tmp_path / "copy")
    shutil.copytree(project / "store", tmp_path / "only-results/store")
    for name, expected in (
        ("project", "project"),
        ("copy", "copy"),
        ("only-results", "project"),
    ):
        assert repetition_of(tmp_path / name / "store/sweep/1").directory == tmp_path / expected
