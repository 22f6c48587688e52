"""Tests of Redis Cluster against real servers."""

from __future__ import annotations

import asyncio
import json
import shutil
from types import SimpleNamespace
from typing import Any

import pytest

from splitbrain import TestSpec
from splitbrain.systems.redis_cluster import RedisClusterSystem

pytest.importorskip("redis", reason="pip install redis")

if shutil.which("redis-server") is None:
    pytest.skip("redis-server is not installed", allow_module_level=True)


def write_schedule(tool: Any, *faults: tuple[float, str]) -> None:
    starts = (
        {"time_ns": round(time_s * 1e9), "f": f"start-{name}", "id": f"{name}-{time_s}"}
        for time_s, name in faults
    )
    (tool.directory / "faults.jsonl").write_text("\n".join(map(json.dumps, starts)))


@pytest.mark.processes
@pytest.mark.parametrize("workload", ["set", pytest.param("append", marks=pytest.mark.deep)])
def test_failover_and_migration_are_proven_and_lose_nothing(tool: Any, workload: str) -> None:
    """Reads may be stale, because the old primary serves them until it learns of its successor.

    The node timeout is long, because a primary that stalls for longer is replaced and loses writes.
    """
    write_schedule(tool, (0.5, "migrate-slots"), (1.5, "transfer"), (2.0, "transfer"))
    allows_stale = {"set": "linearizable=false", "append": "level=serializable"}[workload]
    completed = tool.call(
        "run", workload, "--system", "redis-cluster", "--nodes", 6, "--seed", 1, "--json",
        "--faults", "faults.jsonl", "--time-limit", 4,
        "--option", "failover-after-s=10", "--option", allows_stale, timeout_s=100,
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert result["verdict"] == "valid", result["summary"]
    assert result["faults"]["transfer"]["effective"]
    assert result["faults"]["migrate-slots"]["effective"]


def test_a_second_migration_is_rejected_while_the_first_is_being_prepared() -> None:
    from splitbrain.errors import Definite
    from splitbrain.systems.redis_cluster.admin import Admin

    async def hang(*_: Any) -> None:
        await asyncio.Event().wait()

    async def main() -> None:
        nodes = {"n1": SimpleNamespace(address="127.0.0.1:1")}
        admin = Admin(nodes, 1, None, hang, "", node_timeout_s=1)
        first = asyncio.create_task(admin.migrate("n1", None, atomically=False))
        await asyncio.sleep(0)
        with pytest.raises(Definite, match="earlier slot migration"):
            await asyncio.wait_for(admin.migrate("n1", None, atomically=False), 5)
        first.cancel()

    asyncio.run(main())


@pytest.mark.processes
def test_client_net_delays_clients_although_delays_between_nodes_are_not_withstood(
    tool: Any,
) -> None:
    completed = tool.call(
        "run", "register", "--system", "redis", "--nodes", 1, "--seed", 1, "--json",
        "--nemesis", "client-net", "--nemesis-interval", 1, "--time-limit", 3,
        "--option", "clients=cut", timeout_s=100,
    )  # fmt: skip
    assert json.loads(completed.stdout)["faults"]["client-delay"]["effective"], completed.stderr


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--nodes 2", "primaries=3 needs at least 3 nodes"),
        ("--nodes 5 --nemesis transfer", "needs a replica for every primary"),
        ("--nodes 5 --option min-replicas-to-write=1", "needs at least 6 nodes"),
        ("--nodes 3 --option read-from=eventual", "needs at least 4 nodes"),
    ],
)
def test_too_few_nodes_are_rejected(invoke: Any, arguments: str, message: str) -> None:
    result = invoke("run", "set", "--system", "redis-cluster", "--dry-run", *arguments.split())
    assert result.exit_code != 0
    assert message in " ".join(result.output.split())


@pytest.mark.parametrize(
    ("arguments", "migrates"),
    [
        ("set --nodes 3", True),
        ("kv --nodes 3", False),
        ("kv --nodes 6", True),
        ("set --nodes 6 --option read-from=eventual", False),
    ],
)
def test_nemesis_all_omits_migrations_with_known_anomalies(
    invoke: Any, arguments: str, migrates: bool
) -> None:
    flags = ("--system", "redis-cluster", "--nemesis", "all", "--dry-run")
    result = invoke("run", *arguments.split(), *flags)
    assert ("migrate-slots" in json.loads(result.stdout)["nemesis"]) == migrates


INTERRUPTED = """
import asyncio
import itertools
from splitbrain.systems.redis_cluster import admin

STEPS = itertools.cycle({steps})

class Interrupted(admin.Admin):
    # Kills or pauses a server just before one step of each migration.
    step = target = None

    async def _migrate_until_done(self, slots, shard):
        self.step, self.target, self.revival = next(STEPS), list(self._nodes)[shard], None
        try:
            await super()._migrate_until_done(slots, shard)
        finally:
            await (self.revival or asyncio.sleep(0))

    async def _ask(self, name, *command):
        if self.step in command:
            node, self.step = self._nodes[self.target], None
            await node.{fault}()
            self.revival = asyncio.create_task(self.revive(node))
        return await super()._ask(name, *command)

    async def revive(self, node):
        await asyncio.sleep(1.5)
        await node.resume()
        await node.restart()

admin.Admin = Interrupted
"""


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_interrupted_migration_completes_and_loses_nothing(tool: Any, fault: str) -> None:
    plugin = INTERRUPTED.format(steps=["MIGRATE", "NODE", "MIGRATING"], fault=fault)
    (tool.directory / "interrupted.py").write_text(plugin)
    completed = tool.call(
        "run", "set", "--system", "redis-cluster", "--nodes", 3, "--seed", 1, "--json",
        "--load", "interrupted.py", "--nemesis", "migrate-slots", "--nemesis-interval", 0.5,
        "--time-limit", 14, "--option", "appendfsync=always", "--option", "unproven-share=1",
        "--option", "failover-after-s=5", "--option", "required-faults=none",
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert result["verdict"] == "valid", result["summary"]
    assert result["faults"]["migrate-slots"]["effective"]


SOURCE_REPLACED = """
import asyncio
from splitbrain.systems.redis_cluster import admin

class SourceReplaced(admin.Admin):
    # Pauses the source of the first migration until its replica has replaced it.
    is_first = True

    async def _move_keys(self, slot, source, target):
        if self.is_first:
            self.is_first = False
            await self._nodes[source].pause()
            while (await self.view(target))[source].slots != (range(slot, slot + 1),):
                await asyncio.sleep(0.1)
            await self._nodes[source].resume()
        await super()._move_keys(slot, source, target)

admin.Admin = SourceReplaced
"""


@pytest.mark.deep
@pytest.mark.processes
def test_migration_completes_after_a_failover_of_its_source(tool: Any) -> None:
    """The verdict does not matter, because the failover may lose writes."""
    (tool.directory / "replaced.py").write_text(SOURCE_REPLACED)
    write_schedule(tool, (0.5, "migrate-slots"))
    completed = tool.call(
        "run", "set", "--system", "redis-cluster", "--nodes", 6, "--seed", 1, "--json",
        "--load", "replaced.py", "--faults", "faults.jsonl", "--time-limit", 4,
        "--option", "failover-after-s=1", "--option", "keys=1", timeout_s=100,
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert result["faults"]["migrate-slots"]["effective"], result["summary"]


def test_loss_after_a_power_cut_names_both_possible_causes() -> None:
    spec = TestSpec(workload="set", nemesis=("power",))
    cause = RedisClusterSystem().explain(
        spec, "lost-element", {"replicas": "3", "appendfsync": "no"}
    )
    assert "failover" in cause
    assert "appendfsync=no" in cause
