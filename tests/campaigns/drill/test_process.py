"""Complete drills as CI jobs run them: no terminal, a step summary, signals and kills."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import tarfile
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest
from click.testing import Result

Invoke = Callable[..., Result]
WaitFor = Callable[..., None]

CHECKED = """
name = "ci"
[defaults]
on = "sim"
time-limit = 5
nemesis-interval = 1
[[scenario]]
name = "registers"
workload = "register"
nemesis = "partition"
seeds = [1, 2]
accept = { lost = 0, recovery-seconds = 15, outage-seconds = 20, availability = 0.3 }
[[scenario]]
name = "a seeded bug"
workload = "register"
nemesis = "partition"
bugs = ["ack-on-append"]
expect = "invalid"
kinds = ["stale-read", "lost-write"]
seeds = [2]
"""

LONG = """
[defaults]
on = "sim"
workload = "register"
[[scenario]]
name = "first"
time-limit = 1
[[scenario]]
name = "endless"
time-limit = 100000
seeds = [7, 8]
[[scenario]]
name = "last"
"""


def drill_json(directory: Path) -> dict[str, Any]:
    record: dict[str, Any] = json.loads((directory / "drill.json").read_text())
    return record


def latest(directory: Path, name: str) -> Path:
    return (directory / "store" / "drills" / name / "latest").resolve()


def test_drill_in_a_ci_job_writes_all_outputs(
    invoke: Invoke, write: Callable[..., Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    summary = tmp_path / "summary.md"
    monkeypatch.setenv("GITHUB_STEP_SUMMARY", str(summary))
    monkeypatch.setenv("GITHUB_SHA", "9be01d7c44aa")
    words = ("--json", "--archive", "failed.tar.gz", "--deadline", "5m", "--jobs", 1)
    result = invoke("drill", write(CHECKED), *words)
    assert result.exit_code == 0, result.stderr
    row = json.loads(result.stdout)
    assert (row["name"], row["exit"]) == ("ci", 0)
    assert row["verdicts"] == {"valid": 2, "invalid": 1, "unknown": 0, "error": 0}
    assert row["counts"]["passed"] == 2
    assert [scenario["status"] for scenario in row["scenarios"]] == ["passed"] * 2
    figures = row["scenarios"][0]["runs"][0]["figures"]
    assert set(figures) == {"lost", "recovery_s", "outage_s", "availability"}
    lines = [line for line in result.stderr.splitlines() if "/3 passed" in line]
    assert len(lines) == 3, "one plain line per run"
    assert "\x1b" not in result.stderr
    directory = latest(tmp_path, "ci")
    assert drill_json(directory)["finished"]
    assert drill_json(directory)["ci"]["commit"] == "9be01d7c44aa"
    for scenario in row["scenarios"]:
        for run in scenario["runs"]:
            report = (tmp_path / run["directory"] / "report.html").read_text()
            assert "commit 9be01d7c44" in report
            assert str(directory / "runs") in str((tmp_path / run["directory"]).resolve())
    assert not (tmp_path / "seeds.toml").exists()
    totals = ElementTree.parse(directory / "junit.xml").getroot().attrib
    counts = [totals[key] for key in ("tests", "failures", "errors", "skipped")]
    assert counts == ["3", "0", "0", "0"]
    assert "a seeded bug" in summary.read_text()
    page = (directory / "index.html").read_text()
    for run in row["scenarios"][0]["runs"]:
        assert f"runs/register/{Path(run['directory']).name}/report.html" in page
    with tarfile.open(tmp_path / "failed.tar.gz") as archive:
        names = archive.getnames()
    for page in ("drill.json", "index.html", "junit.xml"):
        assert f"ci-{directory.name}/{page}" in names
    assert not any("/runs/" in name for name in names), "nothing failed"


def test_drill_fails_if_an_expected_bug_is_not_found(
    invoke: Invoke, write: Callable[..., Path], tmp_path: Path
) -> None:
    text = CHECKED[: CHECKED.index("[[scenario]]")]
    text += CHECKED[CHECKED.index('[[scenario]]\nname = "a seeded') :]
    path = write(text.replace('bugs = ["ack-on-append"]\n', ""))
    result = invoke("drill", path, "--archive", "failed.zip")
    assert result.exit_code == 1
    assert "1/1 failed  a seeded bug  seed 2: valid" in result.stdout
    assert "expected invalid, got VALID: " in result.stdout
    assert "repeat  splitbrain run register --on sim" in result.stdout
    assert "drill ci: 1 failed in " in result.stdout
    assert '2 = {verdict = "valid"' in (tmp_path / "seeds.toml").read_text()
    with zipfile.ZipFile(tmp_path / "failed.zip") as archive:
        names = {name.rsplit("/", 1)[-1] for name in archive.namelist()}
    assert {"report.html", "history.jsonl", "spec.json", "result.json", "n1.log"} <= names
    dry_run = invoke("drill", path, "--dry-run", "--json")
    (scenario,) = json.loads(dry_run.stdout)["scenarios"]
    assert (scenario["repeated"], scenario["seeds"]) == ([2], [])


def wait_for_endless_run(tool: Any, wait_for: WaitFor, child: subprocess.Popen[str]) -> Path:
    """Wait until the first scenario has finished and the endless one is running."""

    def is_running() -> bool:
        assert child.poll() is None
        directory = latest(tool.directory, "some")
        return (directory / "drill.json").exists() and any(
            scenario["name"] == "endless" and scenario.get("status") == "running"
            for scenario in drill_json(directory)["scenarios"]
        )

    wait_for(is_running, "the second scenario", 60)
    directory = latest(tool.directory, "some")
    runs = directory / "runs" / "register"
    wait_for(lambda: len(list(runs.glob("*/history.jsonl"))) == 2, "its history")
    history = max(runs.glob("*/history.jsonl"))
    wait_for(lambda: history.stat().st_size > 20_000, "some events")
    return directory


def test_killed_drill_keeps_its_results_so_far(
    tool: Any, invoke: Invoke, write: Callable[..., Path], wait_for: WaitFor
) -> None:
    child = tool.start("drill", write(LONG), "--jobs", "1")
    directory = wait_for_endless_run(tool, wait_for, child)
    child.kill()
    child.communicate()
    record = drill_json(directory)
    assert not record.get("finished", False)
    first, endless, last = record["scenarios"]
    assert first["status"] == "passed"
    assert endless["status"] == "running"
    assert last.get("status", "pending") == "pending"
    (run,) = first["runs"]
    assert (tool.directory / run["directory"] / "report.html").is_file()
    suites = list(ElementTree.parse(directory / "junit.xml").getroot().iter("testsuite"))
    assert len(suites[0].findall("testcase")) == 1
    assert "first" in (directory / "index.html").read_text()
    pruned = invoke("prune", "--keep-runs", 1, "--keep-size", 0)
    assert "the drill has not finished" in pruned.stderr
    assert directory.is_dir()


def test_signal_stops_the_run_and_skips_the_rest(
    tool: Any, write: Callable[..., Path], wait_for: WaitFor
) -> None:
    child = tool.start(
        "drill", write(LONG), "--jobs", "1", "--archive", "failed.tar.gz", "--unknown", "warn"
    )
    directory = wait_for_endless_run(tool, wait_for, child)
    child.send_signal(signal.SIGINT)
    out, err = child.communicate(timeout=60)
    assert "Traceback" not in err
    assert child.returncode == 3, err
    record = drill_json(directory)
    assert record["finished"]
    first, endless, last = record["scenarios"]
    assert first["status"] == "passed"
    assert (endless["status"], endless["runs"][0]["reason"]) == ("unknown", "unfinished")
    assert endless["why"] == "interrupted: 1 of 2 seeds were not run"
    assert (last["status"], last["why"][:11]) == ("skipped", "interrupted")
    assert "UNKNOWN: the run was interrupted" in out
    with tarfile.open(tool.directory / "failed.tar.gz") as archive:
        assert any(name.endswith("/history.jsonl") for name in archive.getnames())
    assert not (tool.directory / "seeds.toml").exists()


def test_second_signal_abandons_the_run_but_keeps_the_outputs(
    tool: Any, write: Callable[..., Path], wait_for: WaitFor
) -> None:
    child = tool.start("drill", write(LONG), "--jobs", "1")
    directory = wait_for_endless_run(tool, wait_for, child)
    child.send_signal(signal.SIGTERM)
    child.send_signal(signal.SIGINT)
    _, err = child.communicate(timeout=60)
    assert "Traceback" not in err
    assert child.returncode == 4, err
    record = drill_json(directory)
    assert record["finished"]
    statuses = [scenario["status"] for scenario in record["scenarios"]]
    assert statuses == ["passed", "error", "skipped"]
    assert record["scenarios"][1]["runs"][0]["reason"] == "Abandoned"
    assert (directory / "junit.xml").exists()


EARLY_SIGNAL = """
import os, signal
from pathlib import Path
from splitbrain.workloads.register import register

def make(spec):
    if Path("store").exists() and not SENT:  # the run is about to start, before its signal handler
        SENT.append(os.kill(os.getpid(), signal.SIGINT))
    return register(spec)

SENT = []
WORKLOADS = {"early": make}
"""


def test_signal_just_before_a_run_also_stops_it(
    invoke: Invoke, write: Callable[..., Path], tmp_path: Path
) -> None:
    write(EARLY_SIGNAL, "early.py")
    text = '[[scenario]]\nname = "a"\nworkload = "early"\nload = "early.py"\non = "sim"\n'
    path = write(text + "time-limit = 100000\nseeds = [1, 2]\n")
    result = invoke("drill", path, "--jobs", 1)
    assert result.exit_code == 3, result.stderr
    assert "expected valid, got UNKNOWN: " in result.stdout
    (scenario,) = drill_json(latest(tmp_path, "some"))["scenarios"]
    assert scenario["runs"][0]["reason"] == "unfinished"
    assert scenario["why"] == "interrupted: 1 of 2 seeds were not run"


def test_concurrent_drills_use_separate_directories(
    tool: Any, invoke: Invoke, write: Callable[..., Path]
) -> None:
    path = write(LONG[: LONG.index('[[scenario]]\nname = "endless"')])
    children = [tool.start("drill", path, "--json", "--keep-runs", "1") for _ in range(2)]
    rows = []
    for child in children:
        out, err = child.communicate(timeout=60)
        assert child.returncode == 0, err
        rows.append(json.loads(out))
    directories = {row["directory"] for row in rows}
    assert len(directories) == 2
    assert all(row["counts"]["passed"] == 1 for row in rows)
    latest_name = os.readlink(tool.store / "drills" / "some" / "latest")
    assert latest_name in {Path(name).name for name in directories}
    assert invoke("prune").exit_code == 2
    pruned = invoke("prune", "--keep-runs", 1)
    assert pruned.exit_code == 0
    assert " removed, " in pruned.stdout.splitlines()[-1]
    remaining_names = {path.name for path in (tool.store / "drills" / "some").iterdir()}
    assert latest_name in remaining_names, "the target of latest is kept"
    assert len(remaining_names) in (2, 3), (
        "the link, its target, and the newest drill if that is a different one"
    )
