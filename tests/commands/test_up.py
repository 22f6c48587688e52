"""``splitbrain up`` as a subprocess: its addresses, connecting a client, and shutting down."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.cluster import connect
from splitbrain.substrates.heal import heal
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.keeper import KEEPER_CGROUP

pytestmark = pytest.mark.processes


def is_node_of_run(pid: int, label: str) -> bool:
    """Return whether a process is a node of the run, as opposed to its keeper process."""
    environment = procfs.environment_of(pid)
    return environment.get(procfs.LABEL) == label and KEEPER_CGROUP not in environment


class Cluster:
    """A running ``splitbrain up`` and its output."""

    def __init__(self, tool: Any, *args: object) -> None:
        self.child: subprocess.Popen[str] = tool.start("up", "--json", *args)
        assert self.child.stdout is not None
        line = self.child.stdout.readline()
        assert line, self.child.communicate()[1]
        self.served = json.loads(line)
        assert "stores" in self.served, line
        [link] = tool.links()
        self.label = link.stem
        self._links: Callable[[], list[Path]] = tool.links

    @property
    def nodes(self) -> list[int]:
        """The PIDs of the running nodes."""
        return [
            process.pid
            for process in procfs.processes()
            if is_node_of_run(process.pid, self.label)
        ]

    def end(self, kind: signal.Signals) -> tuple[int, str]:
        self.child.send_signal(kind)
        _, err = self.child.communicate(timeout=20)
        return self.child.returncode, err

    def is_gone(self) -> bool:
        """Return whether all processes, journal links and files are gone."""
        directory = Path(self.served["directory"])
        return not (
            self.nodes or self._links() or (directory.exists() and list(directory.iterdir()))
        )

    def use(self, value: bytes | None = None) -> bytes | None:
        """Connect to the printed addresses, write ``value`` if given, and read the key."""
        return asyncio.run(self._use(value))

    async def _use(self, value: bytes | None) -> bytes | None:
        async with connect(self.served["pd"]) as client:
            if self.served["mode"] == "raw":
                if value is not None:
                    await client.raw.put(b"key", value)
                return await client.raw.get(b"key")
            if value is not None:
                async with client.begin() as txn:
                    await txn.put(b"key", value)
            async with client.begin() as txn:
                return await txn.get(b"key")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


@pytest.fixture
def up(tool: Any) -> Iterator[Callable[..., Cluster]]:
    yield lambda *args: Cluster(tool, *args)
    for child in tool.started:
        child.kill()
        child.wait()
    heal(str(tool.state))


def test_client_can_commit_and_ctrl_c_leaves_nothing_behind(up: Any) -> None:
    cluster = up()
    assert (len(cluster.served["pd"]), len(cluster.served["stores"])) == (3, 3)
    assert len(cluster.nodes) == 6
    assert cluster.use(b"1") == b"1"
    cluster.child.send_signal(signal.SIGINT)
    time.sleep(0.1)  # a second signal during shutdown must be harmless
    assert cluster.end(signal.SIGINT) == (0, "")
    assert not Path(cluster.served["directory"]).exists()
    assert cluster.is_gone()


def test_killed_cluster_is_healed(up: Any, tool: Any) -> None:
    cluster = up("--mode", "raw", "--pds", "1")
    assert len(cluster.served["pd"]) == 1
    assert cluster.use(b"1") == b"1"
    cluster.end(signal.SIGKILL)
    assert len(cluster.nodes) == 4
    assert tool.call("heal").returncode == 0
    assert cluster.is_gone()


@pytest.mark.deep
def test_data_directory_is_locked_kept_and_resumed(
    up: Any, tool: Any, one_line: Callable[[Any], str]
) -> None:
    args = ("--stores", "1", "--pds", "1", "--pd", "beside", "--dir", "mine")
    cluster = up(*args)
    assert cluster.use(b"1") == b"1"
    second = tool.call("up", *args)
    assert (second.returncode, second.stdout) == (4, "")
    assert "in use by another 'splitbrain up' command" in one_line(second)
    assert cluster.end(signal.SIGTERM) == (0, "")
    assert not cluster.nodes
    remaining_files = sorted(os.listdir(tool.directory / "mine"))
    assert remaining_files == ["config", "data", "events", "lock", "logs", "up.json"]
    raw_cluster = tool.call("up", "--mode", "raw", *args)
    assert raw_cluster.returncode == 2
    assert "--mode txn --stores 1 --pds 1 --pd beside" in one_line(raw_cluster)
    restarted = up(*args, "--port-base", port := free_port())
    assert restarted.served["pd"] == [f"127.0.0.1:{port}"]
    assert restarted.use() == b"1"
    assert restarted.end(signal.SIGINT) == (0, "")


def test_port_in_use_is_reported(tool: Any, one_line: Callable[[Any], str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        completed = tool.call("up", "--port-base", port - 1)
    assert completed.returncode == 4
    assert "on 127.0.0.1 is not available: Address already in use" in one_line(completed)
    assert not tool.links()


def test_status_lines_show_leaders_and_node_exits(tool: Any, up: Any) -> None:
    child = tool.start("up", "--stores", "1", "--pds", "1", "--pd", "beside")
    lines = [child.stdout.readline() for _ in range(5)]
    assert lines[0].startswith("PD       127.0.0.1:")
    assert "1 region  leaders n1 1  PD n1  " in lines[4]
    [link] = tool.links()
    [node] = [
        process.pid for process in procfs.processes() if is_node_of_run(process.pid, link.stem)
    ]
    os.kill(node, signal.SIGKILL)
    _, err = child.communicate(timeout=20)
    assert child.returncode == 4
    assert "node n1: this node exited (" in err
    assert "), and no other node is still running" in err
    assert not tool.links()


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        (
            ("--stores", "2", "--pd", "beside"),
            2,
            "--pds 3 requires at least 3 stores, but --stores is 2",
        ),
        (("--on", "docker"), 4, "does not support --on docker"),
        (("--pds", "2"), 2, "'2' is not one of '1', '3'"),
    ],
)
def test_invalid_settings_are_reported_in_one_line(
    args: tuple[str, ...], code: int, message: str, invoke: Any, one_line: Callable[[Any], str]
) -> None:
    result = invoke("up", *args)
    assert result.exit_code == code
    assert message in one_line(result)


def test_data_directory_of_the_first_release_can_be_resumed(tool: Any, tmp_path: Path) -> None:
    """The archive is from version 0.1.0, with three stores, three PD members and keys k000 to k049."""
    stored = Path(__file__).with_name("up_format_1.tar.gz")
    subprocess.run(["tar", "-xzf", stored, "-C", tmp_path], check=True)
    cluster = Cluster(tool, "--dir", tmp_path)

    async def read() -> list[tuple[bytes, bytes]]:
        async with connect(cluster.served["pd"]) as client, client.begin() as txn:
            return await txn.scan(b"k", b"l")

    assert asyncio.run(read()) == [(b"k%03d" % n, b"old%d" % n) for n in range(50)]
    assert cluster.end(signal.SIGTERM)[0] == 0
