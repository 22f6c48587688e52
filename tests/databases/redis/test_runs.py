"""``--system redis`` on the command line: the anomalies that it finds, and its error messages."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from splitbrain.substrates.lossy_disk.client import why_impossible

pytest.importorskip("redis", reason="pip install redis")

if shutil.which("redis-server") is None:
    pytest.skip("redis-server is not installed", allow_module_level=True)


@contextlib.contextmanager
def silent_port() -> Iterator[str]:
    """Yield an address whose port is reserved but has no listener."""
    with socket.socket() as bound_socket:
        bound_socket.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound_socket.getsockname()[1]}"


@pytest.mark.processes
@pytest.mark.usefixtures("network_namespaces")
def test_partitioned_primary_loses_acknowledged_writes(tool: Any) -> None:
    completed = tool.call(
        "run", "register", "--system", "redis", "--on", "netns", "--nodes", 3, "--seed", 1,
        "--time-limit", 6, "--faults", "primary-cut-off.jsonl", "--option", "failover-after-s=0.5",
        timeout_s=100,
    )  # fmt: skip
    assert completed.returncode == 1, completed.stdout + completed.stderr
    assert re.search(r" operations on (Redis|Valkey) \d+\.\d+\.\d+, ", completed.stdout)
    (cause,) = (line for line in completed.stdout.splitlines() if line.startswith("  cause "))
    assert "acknowledges a write before its replicas have it" in cause
    assert "(min-replicas-to-write=0); the leader was n1, then n" in cause
    assert tool.labelled() == []


@pytest.mark.processes
def test_server_with_appendfsync_always_survives_kills(tool: Any) -> None:
    completed = tool.call(
        "run", "append", "--system", "redis", "--nodes", 1, "--seed", 1, "--time-limit", 3, "--json",
        "--nemesis", "kill", "--nemesis-interval", 1, "--option", "appendfsync=always",
        "--option", "min-response-fraction=0", timeout_s=100,
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert result["verdict"] == "valid", result["summary"]
    assert result["faults"]["kill"]["effective"]


@pytest.mark.processes
def test_planned_failover_and_rewrite_are_proven_and_lose_nothing(tool: Any) -> None:
    completed = tool.call(
        "run", "register", "--system", "redis", "--nodes", 3, "--seed", 1, "--time-limit", 3,
        "--nemesis", "transfer,rewrite-aof", "--nemesis-interval", 0.3, "--json", timeout_s=100,
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert result["verdict"] == "valid", result["summary"]
    assert result["faults"]["transfer"]["effective"]
    assert result["faults"]["rewrite-aof"]["effective"]


INTERRUPTED = """
import asyncio
import itertools
import splitbrain as sb
from splitbrain.systems.redis import switchover

STEPS = itertools.cycle({steps})
TASKS = []

class Interrupted(switchover.Switchover):
    # Kills or pauses one of the two servers just before the n-th command of a failover.

    async def run(self):
        query, commands, step = self._query, itertools.count(), next(STEPS)

        async def revive(node):
            await asyncio.sleep({seconds})
            await node.resume()
            await node.restart()

        async def interrupting(name, *command):
            if command[0] not in ("INFO", "SENTINEL") and next(commands) == step:
                node = self._nodes[self._{victim}]
                await node.{fault}()
                TASKS.append(asyncio.create_task(revive(node)))
            return await query(name, *command)

        self._query = interrupting
        try:
            await super().run()
        finally:
            await asyncio.gather(*TASKS)

switchover.Switchover = Interrupted
"""


@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.parametrize("fault", ["kill", "pause"])
@pytest.mark.parametrize("victim", ["old", "new"])
def test_interrupted_planned_failover_loses_nothing(tool: Any, victim: str, fault: str) -> None:
    plugin = INTERRUPTED.format(steps=[1, 2, 3, 4, 0], victim=victim, fault=fault, seconds=1)
    (tool.directory / "interrupted.py").write_text(plugin)
    completed = tool.call(
        "run", "register", "--system", "redis", "--nodes", 3, "--seed", 1, "--time-limit", 40,
        "--load", "interrupted.py", "--nemesis", "transfer", "--nemesis-interval", 2, "--json",
        "--option", "appendfsync=always", "--option", "unproven-share=1",
        # An automatic failover would lose writes, whether or not a planned one is in progress.
        "--option", "failover-after-s=5", "--option", "op-timeout=2",
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert result["verdict"] == "valid", result["summary"]


def test_nemesis_all_omits_faults_outside_the_fault_model(invoke: Any) -> None:
    def all_faults(*args: str) -> Any:
        result = invoke(
            "run", "register", "--system", "redis", "--nemesis", "all", "--dry-run", *args
        )
        spec = json.loads(result.stdout)
        return sorted(spec.get("nemesis", [])), spec.get("options", {}).get("targets")

    routines = ["rewrite-aof", "transfer"]
    assert all_faults("--nodes", "3") == (["kill", "pause", *routines], "follower")
    assert all_faults("--nodes", "3", "--option", "targets=leader") == (routines, "leader")
    assert all_faults("--nodes", "1") == (["pause", "rewrite-aof"], None)
    power = ["power"] if why_impossible() is None else []
    durable = all_faults("--nodes", "1", "--option", "appendfsync=always")
    assert durable == (["kill", "pause", *power, "rewrite-aof"], None)


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        ("--nemesis partition --on local", 4, "Use --on netns"),
        ("--nemesis transfer --option failover-after-s=1", 4, "needs failover-after-s=2"),
        ("--option min-replicas-to-write=3", 2, "only 2 of the 3 nodes are replicas"),
        ("--option read-from=closest", 2, "Redis supports only the values leader and eventual"),
        ("--endpoints redis://:secret@{}", 2, "contains a password"),
        ("--endpoints redis://{}/tests", 2, "expected a database number"),
        ("--endpoints rediss://{}?cafile=none.pem", 2, "none.pem: No such file"),
    ],
)
def test_invalid_settings_are_reported_in_one_line(
    invoke: Any, one_line: Any, args: str, code: int, message: str
) -> None:
    with silent_port() as address:
        args = args.format(address)
        result = invoke("run", "register", "--system", "redis", "--nodes", "3", *args.split())
    line = one_line(result)
    assert (result.exit_code, message in line) == (code, True), line
    assert "secret" not in line


def test_unreachable_server_is_reported(invoke: Any) -> None:
    with silent_port() as address:
        result = invoke(
            "run", "register", "--system", "redis", "--endpoints", f"redis://{address}"
        )
    assert result.exit_code == 4
    line, _ = result.stderr.splitlines()  # the second line names the run directory
    assert line.startswith(
        f"splitbrain: cannot use the server at {address}: Error 111 connecting"
    )
    assert line.endswith("Check that it is running and that the address is correct.")
