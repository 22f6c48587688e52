"""``--system zookeeper``: an ensemble that the run starts."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.systems.zookeeper import ZooKeeperSystem

DRILLS = Path(__file__).resolve().parents[2] / "drills"
MISSING = find_program("/usr/share/zookeeper/bin/zkServer.sh") is None
needs_zookeeper = pytest.mark.skipif(MISSING, reason="apt install zookeeper")


@needs_zookeeper
@pytest.mark.processes
def test_key_operations_are_linearizable_when_the_leader_is_killed(tool, tmp_path):
    """Kill only once, as ZooKeeper 3.8.0 loses writes if the next leader dies during a catch-up."""
    faults = tmp_path / "faults.jsonl"
    faults.write_text(
        '{"time_ns":1500000000,"f":"start-kill","targets":["leader"],"id":"kill-1"}\n'
        '{"time_ns":3500000000,"f":"stop-kill","id":"kill-1"}\n'
    )
    completed = tool.call(
        "run", "kv", "--system", "zookeeper", "--nodes", 3, "--faults", faults,
        "--time-limit", 5, "--seed", 1, "--json",
        "--option", "op-timeout=2", "--option", "min-response-fraction=0",
        timeout_s=150,
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert (completed.returncode, result["verdict"]) == (0, "valid"), result["summary"]
    assert tool.labelled() == []


@needs_zookeeper
@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.usefixtures("network_namespaces")
def test_a_plain_read_behind_a_partition_is_stale(tool):
    completed = tool.call(
        "run", "register", "--system", "zookeeper", "--nodes", 3, "--on", "netns", "--faults",
        DRILLS / "servers-cut-off.jsonl", "--time-limit", 12, "--seed", 1, "--json",
        "--option", "read-from=eventual", "--option", "read-share=0.9",
        timeout_s=150,
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert (completed.returncode, result["verdict"]) == (1, "invalid"), result["summary"]


@needs_zookeeper
@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.parametrize(
    ("options", "verdict"), [((), "valid"), (("--option", "confirm-reads=false"), "invalid")]
)
def test_a_replaced_leader_answers_sync_but_cannot_confirm_the_read(tool, options, verdict):
    completed = tool.call(
        "run", "register", "--system", "zookeeper", "--nodes", 3, "--sequence", "sleeping-leader",
        "--nemesis", "pause", "--option", "sequence-rounds=12", "--time-limit", 90,
        "--option", "zookeeper.tickTime=250", "--stop-on-anomaly", "--seed", 1, "--json", *options,
        timeout_s=200,
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert result["verdict"] == verdict, result["summary"]


@pytest.mark.parametrize(
    ("fault", "kind", "is_explained"),
    [
        ("partition", "stale-read", True),
        ("partition", "lost-element", False),
        ("pause", "node-crash", False),
        ("kill", "stale-read", False),
    ],
)
def test_an_isolated_leader_explains_only_unconfirmed_stale_reads(fault, kind, is_explained):
    spec = TestSpec(workload="set", system="zookeeper", nemesis=(fault,))
    assert ZooKeeperSystem().explain(spec, kind) == ""
    spec = replace(spec, options={"confirm-reads": False})
    assert bool(ZooKeeperSystem().explain(spec, kind)) == is_explained


def test_reads_without_sync_cannot_be_confirmed():
    options = {"confirm-reads": True, "read-from": "eventual"}
    spec = TestSpec(workload="register", system="zookeeper", options=options)
    with pytest.raises(RequestError, match="confirm-reads"):
        ZooKeeperSystem().validate(spec)


def test_missing_zookeeper_error_names_its_package(invoke, one_line, monkeypatch):
    monkeypatch.setattr("splitbrain.systems.installation.find_program", lambda name: None)
    result = invoke("run", "register", "--system", "zookeeper", "--nodes", 3)
    assert result.exit_code == 4
    assert "apt install zookeeper" in one_line(result)
