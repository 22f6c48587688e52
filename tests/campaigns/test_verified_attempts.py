"""``verify`` of a sweep's attempt, after the application or its directory has changed."""

import json
import shutil
from pathlib import Path

import pytest

from splitbrain.results.sweeps import SweepRecord, write_sweep
from splitbrain.sweeps.replay import repetition_of
from tests.sweeps.test_action_files import IN_PLACE, RENAMING, sweep

RESTORING = f"""
if [ -e "$1.bak" ]; then cat "$1.bak" > "$1"; else cat "$1" > "$1.bak"; fi
{IN_PLACE} && rm "$1.bak"
"""
"""It survives the original kill, but another one leaves an empty backup."""
REPAIRING = f"""
[ -s "$1" ] || {{ echo repairing > "$1"; echo pears > "$1"; }}
{IN_PLACE}
"""
"""Only its calls after the original kill are new, so it takes a second kill to lose the data."""


@pytest.mark.processes
@pytest.mark.parametrize(
    ("fix", "verdict"),
    [
        pytest.param(RESTORING, "present", id="moved"),
        pytest.param(REPAIRING, "present", id="moved-to-recovery"),
        pytest.param(RENAMING, "gone", id="fixed"),
    ],
)
def test_changed_calls_are_swept_before_a_finding_is_gone(tool, fix, verdict):
    check = ("--check", "grep pears {data}/list.txt")
    done = sweep(tool, IN_PLACE, *check, "--nemesis=kill", "--depth=full", "--no-startup")
    assert done.returncode == 1, done
    (tool.directory / "tidy.sh").write_text(fix)
    done = tool.call("verify", "store/latest", "--confidence=0.5", "--json")
    output = json.loads(done.stdout)
    assert (output["verdict"], output["build"]["failed"]) == (verdict, 0), output
    assert output["sweep"]["failed" if verdict == "present" else "passed"] == 1
    assert "--no-startup" in output["sweep_command"]


@pytest.mark.processes
@pytest.mark.deep
def test_a_finding_is_not_gone_if_the_sweep_of_its_changed_calls_is_unknown(tool):
    check = tool.directory / "check.sh"
    check.write_text('grep pears "$1"')
    sweep(tool, IN_PLACE, "--check", "sh check.sh {data}/list.txt", "--nemesis=kill")
    (tool.directory / "tidy.sh").write_text(RESTORING)
    check.write_text('grep pears "$1" || exit 127')
    done = tool.call("verify", "store/latest", "--confidence=0.5")
    assert done.returncode == 3, done
    assert "a run of the whole sweep had no verdict" in done.stdout


def test_a_sweep_that_was_copied_with_its_project_runs_in_the_copy(tmp_path, monkeypatch):
    project = tmp_path / "project"
    project.mkdir()
    monkeypatch.chdir(project)
    Path("test_shop.py").touch()
    record = SweepRecord(
        name="test_once",
        failure=1,
        repeat_command="pytest test_shop.py::test_once --splitbrain-attempt=none",
        working_directory=str(project),
    )
    (project / "store/sweep/1").mkdir(parents=True)
    write_sweep(project / "store/sweep/1", record)
    shutil.copytree(project, tmp_path / "copy")
    shutil.copytree(project / "store", tmp_path / "only-results/store")
    for name, expected in (
        ("project", "project"),
        ("copy", "copy"),
        ("only-results", "project"),
    ):
        assert repetition_of(tmp_path / name / "store/sweep/1").directory == tmp_path / expected
