"""``--system postgres --nodes 3``: a primary and two standbys, with failover."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

from splitbrain.errors import Unsupported
from splitbrain.systems.postgres.system import find_binaries

pytest.importorskip("psycopg", reason="pip install 'psycopg[binary]'")

try:
    find_binaries()
except Unsupported as error:
    pytest.skip(str(error), allow_module_level=True)

CUT_OFF = Path(__file__).parents[3] / "drills/standby-cut-off.jsonl"


def run_json(tool: Any, workload: str, *args: object) -> dict[str, Any]:
    completed = tool.call(
        "run", workload, "--system", "postgres", "--nodes", 3, "--json", "--seed", 1,
        "--option", "failover-after-s=1", "--option", "min-response-fraction=0", *args,
        timeout_s=100,
    )  # fmt: skip
    result: dict[str, Any] = json.loads(completed.stdout)
    return result


@pytest.mark.deep
@pytest.mark.processes
def test_promoted_standby_has_every_acknowledged_write(tool: Any) -> None:
    result = run_json(tool, "set", "--faults", CUT_OFF, "--time-limit", 7)
    assert result["verdict"] == "valid", result["summary"]
    assert tool.labelled() == []


@pytest.mark.deep
@pytest.mark.processes
def test_asynchronous_switchover_and_maintenance_are_proven_and_lose_nothing(tool: Any) -> None:
    rows = [{"time_ns": 0, "f": f"start-{name}"} for name in ("checkpoint", "vacuum")]
    rows.append({"time_ns": 1_000_000_000, "f": "start-transfer", "parameters": {"to": "n3"}})
    schedule = tool.directory / "routines.jsonl"
    schedule.write_text("".join(f"{json.dumps(row)}\n" for row in rows))
    result = run_json(
        tool, "register", "--faults", schedule, "--time-limit", 4,
        "--option", "replication=asynchronous",
    )  # fmt: skip
    assert result["verdict"] == "valid", result["summary"]
    for name in ("checkpoint", "vacuum", "transfer"):
        assert result["faults"][name]["effective"], name


@pytest.mark.processes
@pytest.mark.deep
def test_asynchronous_standby_loses_writes(tool: Any) -> None:
    result = run_json(
        tool, "set", "--faults", CUT_OFF, "--time-limit", 7,
        "--option", "replication=asynchronous",
    )  # fmt: skip
    assert result["verdict"] == "invalid", result["summary"]
    assert result["summary"].startswith("INVALID: lost element")
    report = (tool.run_directory() / "report.html").read_text()
    assert "standby, so it may be missing from a standby that is promoted" in report


@pytest.mark.processes
@pytest.mark.deep
def test_standby_reads_are_stale_but_consistent(tool: Any, tmp_path: Path) -> None:
    cut = {"cut": [["n1", "n2"], ["n2", "n1"], ["n1", "n3"], ["n3", "n1"]]}
    faults = [
        {"time_ns": 1_000_000_000, "f": "start-partition", "parameters": cut, "id": "1"},
        {"time_ns": 4_000_000_000, "f": "stop-partition", "id": "1"},
    ]
    (tmp_path / "faults.jsonl").write_text("\n".join(map(json.dumps, faults)))
    result = run_json(
        tool, "append", "--faults", tmp_path / "faults.jsonl", "--time-limit", 5,
        "--option", "replication=asynchronous", "--option", "failover-after-s=30",
        "--option", "read-from=eventual", "--level", "strong-snapshot-isolation",
    )  # fmt: skip
    isolation = result["checkers"]["isolation"]
    assert isolation["verdict"] == "invalid", result["summary"]
    assert any(kind.startswith("G-") for kind in isolation["stats"]["kinds"]), isolation
    assert "parallel-snapshot-isolation" not in isolation["stats"]["ruled_out"]


def test_server_too_old_for_failover_is_rejected(
    invoke: Any, one_line: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("postgres", "initdb", "pg_basebackup"):
        (tmp_path / name).write_text("#!/bin/sh\necho 'postgres (PostgreSQL) 12.22'\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    result = invoke("run", "register", "--system", "postgres", "--nodes", "3")
    assert result.exit_code == 4
    line = one_line(result)
    assert f"PostgreSQL 13 or later, but {tmp_path} has postgres (PostgreSQL) 12.22" in line
    assert "use --nodes 1" in line
