"""``splitbrain up --spec``, which keeps local processes in the state that a file declares."""

from __future__ import annotations

import json
import os
import signal
import time
from pathlib import Path
from typing import Any

import pytest

from splitbrain.substrates.heal import heal
from splitbrain.substrates.tools import procfs
from tests.commands.conftest import wait_for
from tests.commands.test_up import Cluster

pytestmark = pytest.mark.processes


def processes(cluster: Cluster, store: str) -> list[int]:
    """Return the PIDs of a store's running processes."""
    nodes = {pid: procfs.environment_of(pid).get("SPLITBRAIN_NODE") for pid in cluster.nodes}
    return [pid for pid, node in nodes.items() if node == store]


@pytest.mark.deep
def test_cluster_follows_its_spec_file_and_restarts_dead_nodes(
    tool: Any, tmp_path: Path
) -> None:
    spec, directory = tmp_path / "cluster.toml", tmp_path / "mine"
    fixed_settings = "replicas = 1\nplacement_drivers = 1\n"
    spec.write_text(f"stores = 1\n{fixed_settings}")
    cluster = Cluster(tool, "--spec", spec, "--dir", directory)

    def stores() -> list[str]:
        return json.loads((directory / "cluster.json").read_text())["stores"]

    try:
        assert cluster.use(b"1") == b"1"
        [pid] = processes(cluster, "n1")
        os.kill(pid, signal.SIGKILL)
        wait_for(lambda: processes(cluster, "n1") not in ([], [pid]), "n1 to restart")
        spec.write_text(f"stores = 2\n{fixed_settings}")
        wait_for(lambda: stores() == ["n1", "n2"], "n2 to be added")
        spec.write_text("stores = 1\nreplicas = 3\n")
        time.sleep(1)
        spec.write_text(f"stores = 1\n{fixed_settings}")
        wait_for(
            lambda: stores() == ["n1"] and not processes(cluster, "n2"), "n2 to be removed"
        )
        assert cluster.use() == b"1"
        code, steps = cluster.end(signal.SIGTERM)
    finally:
        cluster.child.kill()
        heal(str(tool.state))
    assert code == 0
    for line in (
        "n1 exited: signal SIGKILL",
        "restart n1: its process exited 2",
        "add store n2: the cluster has 1 of 2 stores",
        "cluster.toml:2: replicas: 3 replicas require at least 3 stores, but stores is 1",
        "drain store n2: the cluster has 2 stores, but needs only 1",
        "remove store n2: it no longer holds any data",
    ):
        assert line in steps, steps
    dry_run = tool.call("up", "--spec", spec, "--dir", directory, "--dry-run")
    assert (dry_run.returncode, dry_run.stdout) == (
        0,
        "nothing to do: the cluster already matches the spec\n",
    )


def test_dry_run_prints_the_steps(tool: Any, tmp_path: Path) -> None:
    spec = tmp_path / "cluster.toml"
    spec.write_text('stores = 3\nsites = ["north", "south"]\n')
    steps = tool.call("up", "--spec", spec, "--dry-run").stdout.splitlines()
    assert steps[1] == "  2  add store n2 at south: the cluster has 1 of 3 stores"
    assert len(steps) == 3
    spec.write_text("stores = 2\n")
    rejected = tool.call("up", "--spec", spec)
    assert rejected.returncode == 2
    assert "cluster.toml:1: replicas: 3 replicas require at least 3 stores" in rejected.stderr
