"""``--system oracle-mysql``, and the cases in which ``--system mysql`` selects it."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain import TestSpec
from splitbrain.runner.catalog import builtin, with_variant
from splitbrain.substrates.tools import procfs
from splitbrain.systems.mysql import OracleMySqlSystem
from splitbrain.systems.mysql.oracle.launch import find_server

pytest.importorskip("pymysql", reason="pip install 'pymysql[rsa]'")
needs_server = pytest.mark.skipif(
    find_server(TestSpec(workload="append")) is None,
    reason="install mysql-server from conda-forge, and put its mysqld on the PATH",
)

_PROGRAMS = {"mariadb": ("mariadbd", "mysqld"), "oracle": ("mysqld",)}
"""Debian's MariaDB package also contains a ``mysqld``."""


@pytest.mark.parametrize(
    ("on_path", "system", "options", "expected"),
    [
        (["mariadb"], "mysql", {}, "mysql"),
        (["oracle"], "mysql", {}, "oracle-mysql"),
        (["mariadb", "oracle"], "mysql", {}, "mysql"),
        (["oracle", "mariadb"], "mysql", {}, "mysql"),
        (["oracle"], "mariadb", {}, "mariadb"),
        (["mariadb"], "mysql", {"binaries": "oracle"}, "oracle-mysql"),
        (["oracle"], "mysql", {"binaries": "mariadb"}, "mysql"),
        (["mariadb"], "mysql", {"replication": "group"}, "oracle-mysql"),
    ],
)
def test_mysql_selects_oracle_only_if_it_is_requested_or_mariadb_is_missing(
    on_path: list[str],
    system: str,
    options: dict[str, str],
    expected: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for directory, names in _PROGRAMS.items():
        (tmp_path / directory).mkdir()
        for name in names:
            (tmp_path / directory / name).touch(0o755)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", ":".join(str(tmp_path / name) for name in on_path))
    monkeypatch.setattr(procfs, "_SYSTEM_DIRECTORIES", str(tmp_path))
    spec = TestSpec(workload="append", system=system, substrate="local", options=options)
    assert with_variant(spec, builtin()).system == expected


@pytest.mark.parametrize(
    ("nodes", "option", "message"),
    [
        (1, "innodb-snapshot-isolation=on", "apply only to MariaDB"),
        (3, "replication=galera", "invalid value galera"),
        (3, "log-bin=off", "prevents replication"),
        (1, "replication=group", "at least 2 nodes"),
        (3, "group-replication-consistency=after", "replication=group"),
        (3, "rpl-semi-sync-source-timeout=500", "replication=semi-synchronous"),
    ],
)
def test_inapplicable_option_is_rejected(
    nodes: int, option: str, message: str, invoke: Any
) -> None:
    result = invoke("run", "append", "--system", "oracle-mysql", "--nodes", nodes, "-o", option)
    assert result.exit_code == 2
    assert message in result.stderr


def result_of(tool: Any, workload: str, *args: object) -> dict[str, Any]:
    completed = tool.call(
        "run", workload, "--system", "oracle-mysql", "--seed", 1, "--json", *args,
        "--option", "ready-seconds=120", "--option", "recovery-seconds=120", timeout_s=280,
    )  # fmt: skip
    result: dict[str, Any] = json.loads(completed.stdout)
    return result


@needs_server
@pytest.mark.processes
def test_repeatable_read_loses_updates(tool: Any) -> None:
    result = result_of(
        tool, "mini", "--nodes", 1, "--time-limit", 2, "--rate", 0,
        "--option", "isolation=repeatable-read", "--option", "catch-up-seconds=0.5",
    )  # fmt: skip
    assert result["verdict"] == "invalid", result["summary"]
    assert "lost update" in result["summary"]
    assert result["server"].startswith("MySQL ")
    assert tool.labelled() == []


def schedule(tool: Any, *faults: tuple[str, int, int, list[str]]) -> Path:
    """Write a schedule of faults, each given as its name, start, end and targets."""
    lines: list[dict[str, object]] = []
    for name, start_s, stop_s, targets in faults:
        common = {"id": f"{name}-{start_s}"}
        lines += [
            {"time_ns": start_s * 10**9, "f": f"start-{name}", "targets": targets, **common},
            {"time_ns": stop_s * 10**9, "f": f"stop-{name}", **common},
        ]
    path: Path = tool.directory / "faults.jsonl"
    path.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return path


@needs_server
@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("replication", "verdict"), [("asynchronous", "invalid"), ("semi-synchronous", "valid")]
)
def test_only_asynchronous_failover_loses_writes(
    replication: str, verdict: str, tool: Any
) -> None:
    result = result_of(
        tool, "set", "--nodes", 3, "--time-limit", 12, "--option", f"replication={replication}",
        "--faults", Path(__file__).parents[3] / "drills" / "primary-isolated.jsonl",
    )  # fmt: skip
    assert result["verdict"] == verdict, result["summary"]
    report = (tool.run_directory() / "report.html").read_text()
    assert ("does not wait for any replica" in report) == (verdict == "invalid")


@needs_server
@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.timeout(300)
@pytest.mark.parametrize("replication", ["semi-synchronous", "group"])
def test_cluster_recovers_from_a_failover_and_a_complete_outage(
    replication: str, tool: Any
) -> None:
    faults = schedule(tool, ("kill", 2, 5, ["leader"]), ("kill", 25, 26, ["n1", "n2", "n3"]))
    result = result_of(
        tool, "set", "--nodes", 3, "--time-limit", 30, "--rate", 30, "--faults", faults,
        "--option", f"replication={replication}",
    )  # fmt: skip
    assert result["verdict"] == "valid", result["summary"]
    assert tool.labelled() == []


@needs_server
@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.timeout(300)
def test_readers_do_not_see_the_commits_that_a_failover_discards(tool: Any) -> None:
    result = result_of(
        tool, "append", "--nodes", 3, "--time-limit", 14, "--concurrency", 30,
        "--faults", Path(__file__).parents[3] / "drills" / "primary-isolated.jsonl",
        "-o", "replication=semi-synchronous", "-o", "read-from=eventual", "-o", "read-share=0.9",
        "-o", "key-life=1000", "-o", "op-timeout=1",
    )  # fmt: skip
    assert result["verdict"] == "valid", result["summary"]


def test_multi_primary_group_promises_only_read_committed_by_default() -> None:
    options = {"replication": "group", "group-replication-mode": "multi-primary"}
    default, strict = (
        TestSpec(workload="predicate", vocabulary="txn", options=options | more)
        for more in ({}, {"isolation": "serializable"})
    )
    assert OracleMySqlSystem().consistency(default) == "read-committed"
    assert "gap locks" in OracleMySqlSystem().explain(strict, "G-single-predicate")
    for kind in ("lost-write", "G1a", "incompatible-order"):
        assert OracleMySqlSystem().explain(strict, kind) == ""
