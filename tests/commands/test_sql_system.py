"""A custom SQL system whose class identifies the leader."""

from __future__ import annotations

import json
from typing import Any

import pytest

# Three separate servers. All clients connect to n2, as if it were a primary with two standbys.
PLUGIN = """
import splitbrain as sb
from splitbrain.skeletons import stand_in


class Shop(sb.SqlDatabase):
    name = "shop"
    dialect = sb.Dialect(
        system="SQLite",
        rights="",
        table="PLACE_kv",
        make=("CREATE TABLE KV (k TEXT PRIMARY KEY, v TEXT NOT NULL)",),
        drop="DROP TABLE KV",
        begin=("BEGIN IMMEDIATE",),
        put="INSERT INTO KV VALUES (%s, %s) ON CONFLICT (k) DO UPDATE SET v = excluded.v",
        append="",
    )
    paramstyle = "qmark"

    def __init__(self):
        self.polls = {}
        self.leader_polls = 0

    def program(self, spec, node, links):
        self.polls[node.name] = 0
        argv = (node.python, "-m", "splitbrain.skeletons.stand_in", node.address, node.data_dir)
        return sb.Program(name="shop", argv=argv)

    class Deployment(sb.SqlDeployment):
        async def is_ready(self, node):
            self.system.polls[node] += 1
            return self.system.polls[node] > 2 and await super().is_ready(node)

        async def leaders(self):
            self.system.leader_polls += 1
            self.system.leader = self.address("n2")
            return ["n2"] if self.system.leader_polls > 2 else []

    def connect(self, address, timeout_s):
        assert len([times for times in self.polls.values() if times > 2]) == 3, "not all serve"
        return stand_in.connect(self.leader, timeout=timeout_s)


SYSTEMS = {"shop": Shop}
"""


@pytest.mark.deep
@pytest.mark.processes
def test_run_waits_for_the_reported_leader_and_targets_it(tool: Any) -> None:
    (tool.directory / "shop.py").write_text(PLUGIN)
    completed = tool.call(
        "run", "set", "--load", "shop.py", "--system", "shop", "--nodes", 3, "--nemesis", "kill",
        "--option", "targets=leader", "--nemesis-interval", 1, "--time-limit", 5, "--json",
        timeout_s=200,
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert result["verdict"] == "valid", result["summary"]
    history = (tool.run_directory() / "history.jsonl").read_text().splitlines()
    values = [op["value"] for op in map(json.loads, history) if op["f"] == "start-kill"]
    assert {*map(str, (value["targets"] for value in values if "proof" in value))} == {"['n2']"}


@pytest.mark.processes
def test_unsupported_isolation_level_fails_at_startup(tool: Any) -> None:
    (tool.directory / "shop.py").write_text(PLUGIN.replace("BEGIN IMMEDIATE", "BEGIN LEVEL {}"))
    completed = tool.call("run", "bank", "--load", "shop.py", "--system", "shop", "--nodes", 3)
    assert completed.returncode == 4
    assert "cannot begin a transaction with isolation=serializable " in completed.stderr
    assert "choose another level with --option isolation" in completed.stderr
