"""Real store processes serve requests, survive kills and exit with a reason."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from splitbrain.cluster.client.raw import RawClient, RawOptions
from splitbrain.cluster.node import NodeConfig
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from splitbrain.env.random import Random
from splitbrain.env.real import RealPacer
from splitbrain.errors import Definite, RequestError

pytestmark = pytest.mark.processes


def client(cluster: Any, *, op_timeout_s: float = 8.0) -> RawClient:
    caller = GrpcCaller(cluster.addresses, cluster.nodes)
    return RawClient(
        caller,
        RealPacer(),
        cluster.nodes,
        Random(1).stream("client"),
        node="n1",
        options=RawOptions(op_timeout_s=op_timeout_s),
    )


def test_operations_continue_after_the_leader_is_killed(cluster: Any) -> None:
    async def main() -> None:
        leader = await cluster.start_all()
        session = client(cluster)
        await session.put(b"a", b"1")
        await session.cas(b"a", b"1", b"2")
        with pytest.raises(Definite, match="cas-mismatch") as caught:
            await session.cas(b"a", b"1", b"3")
        assert caught.value.observed == b"2"

        cluster.kill(leader)
        assert await cluster.leader(without=leader) != leader
        assert await session.get(b"a") == b"2"
        await session.put(b"b", b"after")

        cluster.start(leader)  # it still has its data and catches up
        await cluster.ready(leader)
        second = await cluster.leader(without=leader)
        cluster.kill(second)
        await cluster.leader(without=second)
        assert await session.get(b"a") == b"2"
        assert await session.get(b"b") == b"after"
        await session.delete(b"a")
        assert await session.scan(b"") == ((b"b", b"after"),)
        await session.close()

    asyncio.run(main())


def test_node_handles_control_commands(cluster: Any) -> None:
    async def main() -> None:
        leader = await cluster.start_all()
        pid = (await cluster.ask(leader, "ping"))["pid"]
        assert pid == cluster.processes[leader].pid
        other = next(node for node in cluster.nodes if node != leader)

        echo = await cluster.ask(leader, "echo", 3.0, to=other, timeout_s=2.0)
        assert echo["round_trip_ms"] > 0
        await cluster.ask(leader, "probe-send", to=other, nonce=11)
        deadline = time.monotonic() + 5
        while not (await cluster.ask(other, "probe-seen", nonce=11))["seen"]:
            assert time.monotonic() < deadline
        third = next(node for node in cluster.nodes if node not in (leader, other))
        assert not (await cluster.ask(third, "probe-seen", nonce=11))["seen"]

        before = await cluster.ask(leader, "clock-read")
        await cluster.ask(leader, "clock-set", offset_ns=5 * 10**9)
        after = await cluster.ask(leader, "clock-read")
        assert after["wall_ns"] - before["wall_ns"] >= 5 * 10**9

        counts = await cluster.ask(leader, "link-counts")
        assert counts["sent"][other] > 0
        assert counts["received"][other]["received"] > 0
        with pytest.raises(ValueError, match="unknown verb 'fly'"):
            await cluster.ask(leader, "fly")

        transfer = await cluster.ask(leader, "transfer-leader", to=other)
        assert transfer["started"]
        deadline = time.monotonic() + 10
        while await cluster.leader() != other:
            assert time.monotonic() < deadline

        for node in (other, third):
            cluster.kill(node)
        assert (await cluster.ask(leader, "ping"))["node"] == leader
        with pytest.raises(ValueError, match="no response from"):
            await cluster.ask(leader, "echo", 2.0, to=other, timeout_s=0.2)
        os.kill(pid, signal.SIGSTOP)
        with pytest.raises(TimeoutError):
            await cluster.ask(leader, "ping", 0.3)
        os.kill(pid, signal.SIGCONT)
        assert (await cluster.ask(leader, "ping", 5.0))["node"] == leader

    asyncio.run(main())


def test_in_power_mode_acknowledged_writes_survive_a_torn_kill(single: Any) -> None:
    async def main() -> None:
        await single.start_all(power=True)
        session = client(single)
        await single.ask("n1", "disk-slow", extra_ms=200)  # replies must wait for the sync
        await asyncio.gather(*(session.put(b"%d" % number, b"v") for number in range(30)))
        await single.ask("n1", "tear", seed=7)
        single.kill("n1")
        await single.start_all(power=True)
        assert len(await session.scan(b"")) == 30
        await session.close()

    asyncio.run(main())


async def recovered(cluster: Any) -> Any:
    """Return n1's status once it has finished recovering from disk."""
    await cluster.ready("n1")
    for _ in range(500):
        status = await cluster.ask("n1", "status")
        if status["role"] != "recovering":
            return status
        await asyncio.sleep(0.02)
    raise AssertionError(cluster.log("n1"))


def test_in_power_mode_a_kill_loses_unsynced_writes(cluster: Any) -> None:
    """The disk is so slow that nothing is ever synced, so the log must be empty afterwards."""

    async def main() -> None:
        cluster.start("n1", power=True)
        await recovered(cluster)
        await cluster.ask("n1", "disk-slow", extra_ms=60_000)
        await cluster.ask("n1", "campaign")
        await asyncio.sleep(0.2)
        cluster.kill("n1")

    asyncio.run(main())
    data = Path(cluster.directory) / "n1"
    files = {path.name: path.read_bytes() for path in data.iterdir()}
    cluster.start("n1", power=True)
    status = asyncio.run(recovered(cluster))
    assert status["term"] == 0, files


# -- exit codes ----------------------------------------------------------------------------------


def exit_of(cluster: Any, **more: Any) -> tuple[int, str]:
    """Start n1 alone, and return its exit code and log."""
    code = cluster.start("n1", **more).wait(timeout=20)
    return code, cluster.log("n1")


def one_line(log: str) -> str:
    (line,) = [line for line in log.splitlines() if line.startswith("node: ")]
    assert "Traceback" not in log
    return line


def test_clean_shutdown_writes_events(
    cluster: Any,
) -> None:
    asyncio.run(cluster.start_all())
    for node, signal_number in (("n1", signal.SIGTERM), ("n2", signal.SIGINT)):
        assert cluster.kill(node, signal_number) == 0
        assert "Traceback" not in cluster.log(node)
    assert [os.path.exists(cluster.control(node)) for node in cluster.nodes] == [0, 0, 1]
    kinds = set()
    for node in cluster.nodes:
        for line in (cluster.directory / f"{node}.events.jsonl").read_text().splitlines():
            event = json.loads(line)
            kinds.add(event["kind"])
            assert event["node"] == node
            assert 0 <= time.monotonic_ns() - event["base_monotonic_ns"] < 120 * 10**9
    assert {"start", "leader", "follower"} <= kinds


def test_port_in_use_exits_with_98(cluster: Any) -> None:
    host, port = cluster.addresses["n1"].split(":")
    with socket.create_server((host, int(port))):
        code, log = exit_of(cluster)
    assert code == 98
    assert "in use" in one_line(log)
    assert not (cluster.directory / "n1").exists() or not any(
        (cluster.directory / "n1").iterdir()
    )


def test_permission_error_exits_with_97(cluster: Any) -> None:
    code, log = exit_of(cluster, data_dir="/sys/splitbrain")  # even root cannot create this
    assert code == 97
    one_line(log)


@pytest.mark.parametrize(
    ("options", "text"),
    [({"store": {"bugs": ["no-such-bug"]}}, "no-such-bug"), ({"listne": "x"}, "listne")],
)
def test_malformed_configuration_exits_with_2(
    cluster: Any, options: dict[str, Any], text: str
) -> None:
    code, log = exit_of(cluster, **options)
    assert code == 2
    line = one_line(log)
    assert text in line
    assert "n1.json" in line


def test_missing_configuration_or_wrong_usage_exits_with_2(tmp_path: Path) -> None:
    for arguments in ([], [str(tmp_path / "none.json")]):
        process = subprocess.run(
            [sys.executable, "-m", "splitbrain.cluster.node", *arguments],
            capture_output=True,
            text=True,
            timeout=20,
            check=False,
        )
        assert process.returncode == 2
        one_line(process.stderr)


def test_environment_variables_fill_in_missing_settings(cluster: Any) -> None:
    full_config = cluster.config("n1")
    partial_config = {key: full_config[key] for key in ("store", "addresses", "data_dir")}
    environment = {
        "SPLITBRAIN_CONTROL": "/c",
        "SPLITBRAIN_EVENTS": "/e",
        "SPLITBRAIN_POWER": "1",
    }
    config = NodeConfig.from_json(json.dumps(partial_config).encode(), environment)
    assert (config.control, config.events, config.power) == ("/c", "/e", True)
    assert config.listen == cluster.addresses["n1"]
    config = NodeConfig.from_json(json.dumps(full_config).encode(), environment)
    assert config.control == full_config["control"]
    config = NodeConfig.from_json(json.dumps(partial_config).encode(), {})
    assert (config.control, config.events, config.power) == ("", "", False)
    incomplete = json.dumps({**partial_config, "addresses": {"n1": "127.0.0.1:1"}}).encode()
    with pytest.raises(RequestError, match="has no entry for n2, n3"):
        NodeConfig.from_json(incomplete, {})


# -- imports -------------------------------------------------------------------------------------


def test_a_node_imports_no_heavy_packages() -> None:
    script = "import sys, splitbrain.cluster.node; print(*sorted(sys.modules))"
    process = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, check=True, timeout=20
    )
    roots = {name.partition(".")[0] for name in process.stdout.split()}
    heavy = {"numpy", "bokeh", "networkx", "scipy", "click", "rich", "jinja2"}
    assert not roots & heavy
    assert "grpc" in roots
