"""The ``redis-cluster`` and ``valkey-cluster`` systems."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.option import NUMBER_MAX, Options, option
from splitbrain.contracts.routine import maintenance, operation
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.test import RunContext
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.contracts.variation import OnlyIf, Values
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import Definite, RequestError, Undetermined, Unsupported
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.systems.binaries import dotted, printed_version, selected_program
from splitbrain.systems.endpoints import has_endpoints
from splitbrain.systems.existing_system import reads_own_node
from splitbrain.systems.program import ON_THIS_MACHINE, fault_names
from splitbrain.systems.redis import node as nodes
from splitbrain.systems.redis.system import NOT_CAUSED_BY_LOSS, Redis, RedisOptions

if TYPE_CHECKING:
    from splitbrain.systems.redis_cluster.admin import Admin

_MIGRATIONS: Final = ("migrate-slots", "migrate-slots-atomically")
_NEVER_DELETE: Final = ("register", "cas-register", "set", "unique-ids", "append")
"""Workloads that delete no key."""
_REAPPEARS: Final = (
    "an interrupted MIGRATE can leave a copy of a key on the target, which clients read if the "
    "key is then deleted on the source"
)


class ClusterOptions(Options, owner="redis"):
    primaries: int = option(
        3,
        "Number of shards of redis-cluster or valkey-cluster. The remaining nodes are divided "
        "among the shards as replicas. An automatic failover needs at least 3 shards.",
        between=(1, NUMBER_MAX),
    )


def _replica_count(spec: TestSpec) -> int:
    return len(spec.nodes) - ClusterOptions.of(spec).primaries


def _deleted_key_may_reappear(spec: TestSpec) -> bool:
    """Whether the workload deletes keys, and the fault model lets faults interrupt MIGRATE."""
    return _replica_count(spec) == 0 and spec.workload not in _NEVER_DELETE


def _installed(spec: TestSpec, server: str) -> tuple[str, tuple[int, ...]] | None:
    """Return the server's product and version, or None if it is not on this machine."""
    program = selected_program(spec, server) or find_program(server)
    return printed_version(program) if program and spec.substrate in ON_THIS_MACHINE else None


def _why_no_failover(spec: TestSpec) -> str | None:
    if len(spec.nodes) < (needed := 2 * ClusterOptions.of(spec).primaries):
        return f"needs a replica for every primary. Use --nodes {needed} or more"
    return None


def _why_no_migration(spec: TestSpec) -> str | None:
    if ClusterOptions.of(spec).primaries < 2:
        return "needs at least 2 shards. Increase the option primaries"
    return None


def _why_no_atomic_migration(spec: TestSpec) -> str | None:
    server = "valkey-server" if spec.system == "valkey-cluster" else "redis-server"
    if installed := _installed(spec, server):
        product, version = installed
        if version < ((8, 4) if product == "Redis" else (9, 0)):
            return (
                f"needs Redis 8.4 or Valkey 9.0, but {server} is version {dotted(version)}. "
                "Select a newer version with --option binaries=DIRECTORY"
            )
    return _why_no_migration(spec)


class RedisCluster(Redis):
    """Redis Cluster, which splitbrain starts, or an existing cluster (--endpoints)."""

    name = "redis-cluster"
    ports = ("bus",)
    also_withstands = ("rewrite-aof", "transfer", *_MIGRATIONS)  # type: ignore[assignment]
    hunt_options: Mapping[str, Values] = {
        "appendfsync": ("always",),
        "targets": OnlyIf(lambda spec: _replica_count(spec) > 0, "follower"),
    }
    _admin: Admin

    def hunt_node_counts(self, spec: TestSpec) -> Sequence[int]:
        """Return the counts for no replicas, and for one replica of each primary."""
        primaries = ClusterOptions.of(spec).primaries
        return primaries, 2 * primaries

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """Return the faults that cannot cause an automatic failover, which may lose writes."""
        faults = {Fault.CLIENT_LINKS, Fault.DISK_SLOW}
        if _replica_count(spec) == 0:
            faults |= {Fault.PAUSE, Fault.CPU, Fault.PARTITION, Fault.ONE_WAY}
            if RedisOptions.of(spec).appendfsync == "always":
                faults |= {Fault.KILL, Fault.OOM}
        elif RotationOptions.of(spec).targets == ("follower",):
            faults |= {Fault.PAUSE, Fault.CPU, Fault.KILL, Fault.OOM}
        return dict.fromkeys(faults, Limit())

    def further_faults(self, spec: TestSpec) -> Sequence[str]:
        """Omit the migrations that are known to cause anomalies in this test."""
        omitted: Sequence[str] = ()
        if reads_own_node(spec):  # a replica may return a moved key as absent
            omitted = _MIGRATIONS
        elif _deleted_key_may_reappear(spec):
            omitted = ("migrate-slots",)
        return [name for name in self.also_withstands if name not in omitted]

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Do not attribute an anomaly to a failover if no fault could have caused one."""
        faults = {*fault_names(spec)}
        if faults <= {*RedisCluster.also_withstands} and not has_endpoints(spec):
            settings = {}
        cause = super().explain(spec, kind, settings)
        if not cause and "transfer" in faults and kind.startswith("stale"):
            return (
                "during a manual failover, the old primary serves reads until it learns of its "
                "successor"
            )
        is_interrupted = "migrate-slots" in faults and faults & {"kill", "pause", "partition"}
        if (
            is_interrupted
            and _deleted_key_may_reappear(spec)
            and kind not in NOT_CAUSED_BY_LOSS
        ):
            return f"{cause}; also, {_REAPPEARS}" if cause else _REAPPEARS
        return cause

    def validate(self, spec: TestSpec) -> None:
        if has_endpoints(spec) and ClusterOptions.given(spec).primaries is not None:
            raise RequestError(
                "option primaries cannot be used with --endpoints, because the existing cluster "
                "already has its shards. Remove the option"
            )
        super().validate(spec)

    def _validate_nodes(self, spec: TestSpec) -> None:
        primaries = ClusterOptions.of(spec).primaries
        if (installed := _installed(spec, self.server)) and installed[1] < (7, 0):
            raise Unsupported(
                f"{self.name} needs version 7.0 or later, but {self.server} is version "
                f"{dotted(installed[1])}. Select a newer one with --option binaries=DIRECTORY"
            )
        min_replicas = RedisOptions.of(spec).min_replicas_to_write
        uses_replicas = "follower" in (RotationOptions.of(spec).targets or ())
        for needed, setting in (
            (primaries, f"primaries={primaries}"),
            (primaries * (1 + min_replicas), f"min-replicas-to-write={min_replicas}"),
            (primaries + uses_replicas, "targets=follower"),
            (primaries + reads_own_node(spec), "read-from=eventual"),
        ):
            if len(spec.nodes) < needed:
                raise RequestError(
                    f"option {setting} needs at least {needed} nodes, but this test has "
                    f"{len(spec.nodes)}. Increase --nodes, or decrease the option primaries"
                )

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        options = RedisOptions.of(spec)
        settings = {
            **options.server_settings(),
            **self.settings_for(spec),
            "cluster-enabled": "yes",
            "cluster-announce-ip": split_address(node.address)[0],
            "cluster-port": split_address(node.ports["bus"])[1],
            "cluster-node-timeout": round(1000 * options.failover_after_s),
            "masterauth": self._password,
            "repl-diskless-sync-delay": 0,  # do not wait for further replicas
        }
        return Program(
            name=self.name,
            argv=nodes.argv(self.server, node.data_dir, node.config_dir),
            files=nodes.server_files(node.address, settings, password=self._password),
        )

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        from splitbrain.systems.redis_cluster.running import ExistingCluster, StartedCluster

        if has_endpoints(spec):
            return ExistingCluster(self._for_builtins(spec), self.op_timeout_s(spec))
        await self.launch(spec, testbed)
        shard_count = ClusterOptions.of(spec).primaries
        running = StartedCluster(
            self, self._for_builtins(spec), testbed, self._password, shard_count
        )
        self._admin, self._stream = running.cluster, random.stream("slot-migration")
        return running

    @operation
    async def initialize(self, spec: TestSpec, testbed: Testbed) -> None:
        try:
            await self._admin.form()
        except Undetermined as error:  # every step can be repeated
            raise Definite(error.code, error.detail) from error

    @operation(unless=_why_no_failover)
    async def transfer_leader(self, run: RunContext, leader: str, to: str) -> None:
        await self._admin.fail_over(leader, to)

    async def _moved_slots(self, run: RunContext, node: str) -> int:
        return await self._admin.moved_slots(node)

    @maintenance(probe=_moved_slots, unless=_why_no_migration)
    async def migrate_slots(self, run: RunContext, node: str) -> None:
        """Moves slots of Redis Cluster that are in use to another shard, with MIGRATE."""
        await self._admin.migrate(node, self._stream, atomically=False)

    @maintenance(probe=_moved_slots, unless=_why_no_atomic_migration)
    async def migrate_slots_atomically(self, run: RunContext, node: str) -> None:
        """Moves slots that are in use to another shard, with Redis's or Valkey's atomic migration."""
        await self._admin.migrate(node, self._stream, atomically=True)


class ValkeyCluster(RedisCluster):
    """Valkey in cluster mode, which splitbrain starts, or an existing cluster (--endpoints)."""

    name = "valkey-cluster"
    server = "valkey-server"
    needs: Mapping[str, str] = {"valkey-server": "valkey-server"}
