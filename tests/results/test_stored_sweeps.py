"""The commands that read results, given a sweep or one of its attempts."""

from __future__ import annotations

import json
import xml.etree.ElementTree as ET
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result

from splitbrain.cli import main
from splitbrain.commands.output import sweep_row
from splitbrain.results.prune import Retention, prune
from splitbrain.results.stored_sweeps import read_sweep
from splitbrain.results.sweep_junit import write_junit

from .sweeps import REPEAT, attempt, write_failed_sweep
from .test_schema import strict_validator


def invoke(*arguments: object) -> Result:
    return CliRunner().invoke(main, [str(word) for word in arguments])


@pytest.fixture
def sweep(tmp_path: Path) -> Path:
    return write_failed_sweep(tmp_path / "sweep/20260101T000000.000")


def test_check_recomputes_an_attempt_and_repeats_the_verdict_of_a_sweep(sweep: Path) -> None:
    (sweep / "runs/2/result.json").unlink()
    assert invoke("check", sweep / "runs/1").exit_code == 0
    for path in (sweep / "runs/2", sweep):
        result = invoke("check", path, "--json")
        row = json.loads(result.stdout)
        strict_validator("verdict").validate(row)
        assert (result.exit_code, row["anomalies"][0]["kind"]) == (1, "failed-check")
        assert row["summary"] == "INVALID: charged_once failed after a lost reply"
        assert invoke("report", path).stdout == f"{path / 'report.html'}\n"
    assert REPEAT in invoke("check", sweep).stdout
    assert invoke("check", sweep, "--model", "register").exit_code == 2
    assert invoke("export", sweep / "runs/2", "--format", "edn").exit_code == 0


def test_incomplete_or_damaged_results_are_never_valid(sweep: Path, tmp_path: Path) -> None:
    history = sweep / "runs/2/history.jsonl"
    history.write_text("".join(history.read_text().splitlines(keepends=True)[:-1]))
    killed = write_failed_sweep(tmp_path / "killed", verdict=None)
    assert [invoke("check", path).exit_code for path in (history.parent, killed)] == [3, 3]
    newer = write_failed_sweep(tmp_path / "newer", format=2)
    (sweep / "runs/1/events.jsonl").write_text('{"kind": "call"}\n')
    (sweep / "sweep.json").write_text("{")
    for path in (newer, sweep, sweep / "runs/1"):
        assert [invoke(name, path).exit_code for name in ("check", "report")] == [2, 2]


@pytest.mark.parametrize("command", ["shrink", "run", "compare"])
def test_commands_that_need_a_workload_explain_how_to_repeat(sweep: Path, command: str) -> None:
    for name in ("", "runs/1"):
        result = invoke(command, *[sweep / name] * (1 + (command == "compare")))
        assert result.exit_code == 2
        assert f"splitbrain replay {sweep / name}" in result.stderr


def test_prune_removes_whole_sweeps_of_each_test_but_no_unfinished_one(sweep: Path) -> None:
    write_failed_sweep(sweep.with_name("20250101T000000.000"), verdict=None)
    write_failed_sweep(sweep.with_name("20250102T000000.000"), name="another test")
    write_failed_sweep(sweep.with_name("20260102T000000.000"))
    pruned = prune(sweep.parents[1], Retention(runs=1), now_s=0)
    assert [entry.path for entry in pruned.removed] == [sweep]
    assert len(list(sweep.parent.iterdir())) == 3


def test_attempts_are_not_a_trend(sweep: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(sweep.parents[1] / ".cache"))
    assert "has no runs" in invoke("trends", "sweep", "--results-dir", sweep.parents[1]).stderr


def test_json_matches_the_schema_and_junit_has_one_failure(sweep: Path) -> None:
    record = read_sweep(sweep)
    row = json.loads(msgspec.json.encode(sweep_row(record, sweep)))
    strict_validator("sweep").validate(row)
    assert (row["run"], row["attempt"]) == (str(sweep), str(sweep / "runs/2"))
    write_junit(sweep / "ci/junit.xml", record, sweep)
    root = ET.parse(sweep / "ci/junit.xml").getroot()
    assert [root.get(name) for name in ("tests", "failures", "skipped")] == ["4", "1", "2"]
    assert REPEAT in root.findtext(".//testcase[@name='verdict']/failure", "")


def test_junit_counts_the_attempts_beyond_the_depth_in_one_case(tmp_path: Path) -> None:
    attempts = (
        attempt(1, "failed", ("kill", 0), is_parallel=True),
        attempt(2, "passed", ("kill", 0), purpose="retry"),
    )
    beyond = tuple(attempt(0, None, ("pause", n), depth="calls") for n in range(2000))
    write_failed_sweep(
        tmp_path,
        verdict="valid",
        failure=None,
        depth="writes",
        attempts=attempts,
        remaining=beyond,
    )
    write_junit(tmp_path / "junit.xml", read_sweep(tmp_path), tmp_path)
    root = ET.parse(tmp_path / "junit.xml").getroot()
    assert [root.get(name) for name in ("tests", "failures", "skipped")] == ["3", "0", "1"]
    assert root.find(".//skipped").get("message").startswith("2,000 attempts beyond")


def test_junit_of_a_dry_run_has_no_failure(tmp_path: Path) -> None:
    write_failed_sweep(tmp_path, verdict="unknown", reason="dry-run", failure=None)
    write_junit(tmp_path / "junit.xml", read_sweep(tmp_path), tmp_path)
    assert ET.parse(tmp_path / "junit.xml").getroot().get("failures") == "0"
