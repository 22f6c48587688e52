"""The ``redis-cluster`` and ``valkey-cluster`` systems."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from splitbrain import (
    Fault,
    FaultModel,
    Links,
    Node,
    OnlyIf,
    Program,
    RequestError,
    StandardOptions,
    TestSpec,
    Unsupported,
    reads_own_node,
    split_address,
)
from splitbrain.systems.common.options import dotted
from splitbrain.systems.redis import node as nodes
from splitbrain.systems.redis.options import RedisOptions
from splitbrain.systems.redis.system import NOT_CAUSED_BY_LOSS, RedisSystem
from splitbrain.systems.redis_cluster.deployment import ClusterDeployment
from splitbrain.systems.redis_cluster.options import ClusterOptions, installed_version

_MIGRATIONS: Final = ("migrate-slots", "migrate-slots-atomically")
_OPERATIONS: Final = ("rewrite-aof", "transfer", *_MIGRATIONS)
_NEVER_DELETE: Final = ("register", "cas-register", "set", "unique-ids", "append")
"""Workloads that delete no key."""
_REAPPEARS: Final = (
    "an interrupted MIGRATE can leave a copy of a key on the target, which clients read if the "
    "key is then deleted on the source"
)


def _replica_count(spec: TestSpec) -> int:
    return len(spec.nodes) - ClusterOptions.of(spec).primaries


def _deleted_key_may_reappear(spec: TestSpec) -> bool:
    """Whether the workload deletes keys, and the fault model lets faults interrupt MIGRATE."""
    return _replica_count(spec) == 0 and spec.workload not in _NEVER_DELETE


def _node_counts(spec: TestSpec) -> Sequence[int]:
    """Return the counts for no replicas, and for one replica of each primary."""
    primaries = ClusterOptions.of(spec).primaries
    return primaries, 2 * primaries


class RedisClusterSystem(RedisSystem):
    """Redis Cluster, which splitbrain starts, or an existing cluster (--endpoints)."""

    name = "redis-cluster"
    server = replace(RedisSystem.server, ports=("bus",), sharded=True)
    options = ClusterOptions
    Deployment = ClusterDeployment
    variations = replace(
        RedisSystem.variations,
        options={
            "appendfsync": ("always",),
            "targets": OnlyIf(lambda spec: _replica_count(spec) > 0, "follower"),
        },
        nodes=_node_counts,
    )

    def faults(self, spec: TestSpec) -> FaultModel:
        """Return the faults that cannot cause an automatic failover, which may lose writes."""
        faults = {Fault.CLIENT_LINKS, Fault.DISK_SLOW}
        if _replica_count(spec) == 0:
            faults |= {Fault.PAUSE, Fault.CPU, Fault.PARTITION, Fault.ONE_WAY}
            if RedisOptions.of(spec).appendfsync == "always":
                faults |= {Fault.KILL, Fault.OOM}
        elif StandardOptions.of(spec).targets == ("follower",):
            faults |= {Fault.PAUSE, Fault.CPU, Fault.KILL, Fault.OOM}
        return FaultModel(faults, also=self._safe_operations(spec))

    def _safe_operations(self, spec: TestSpec) -> Sequence[str]:
        """Omit the migrations that are known to cause anomalies in this test."""
        omitted: Sequence[str] = ()
        if reads_own_node(spec):  # a replica may return a moved key as absent
            omitted = _MIGRATIONS
        elif _deleted_key_may_reappear(spec):
            omitted = ("migrate-slots",)
        return [name for name in _OPERATIONS if name not in omitted]

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Do not attribute an anomaly to a failover if no fault could have caused one."""
        faults = {*spec.fault_names}
        if faults <= {*_OPERATIONS} and not spec.has_endpoints:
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
        if spec.has_endpoints and ClusterOptions.given(spec).primaries is not None:
            raise RequestError(
                "option primaries cannot be used with --endpoints, because the existing cluster "
                "already has its shards. Remove the option",
                option="primaries",
            )
        super().validate(spec)

    def _validate_nodes(self, spec: TestSpec) -> None:
        primaries = ClusterOptions.of(spec).primaries
        if (installed := installed_version(spec, self.executable)) and installed[1] < (7, 0):
            raise Unsupported(
                f"{self.name} needs version 7.0 or later, but {self.executable} is version "
                f"{dotted(installed[1])}. Select a newer one with --option binaries=DIRECTORY"
            )
        min_replicas = RedisOptions.of(spec).min_replicas_to_write
        uses_replicas = "follower" in StandardOptions.of(spec).targets
        for needed, setting in (
            (primaries, f"primaries={primaries}"),
            (primaries * (1 + min_replicas), f"min-replicas-to-write={min_replicas}"),
            (primaries + 1 if uses_replicas else primaries, "targets=follower"),
            (primaries + 1 if reads_own_node(spec) else primaries, "read-from=eventual"),
        ):
            if len(spec.nodes) < needed:
                raise RequestError(
                    f"option {setting} needs at least {needed} nodes, but this test has "
                    f"{len(spec.nodes)}. Increase --nodes, or decrease the option primaries",
                    option=setting.partition("=")[0],
                )

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        options = RedisOptions.of(spec)
        settings = {
            **options.server_settings(),
            **self.variations.settings_for(spec),
            "cluster-enabled": "yes",
            "cluster-announce-ip": split_address(node.address)[0],
            "cluster-port": split_address(node.ports["bus"])[1],
            "cluster-node-timeout": round(1000 * options.failover_after_s),
            "masterauth": self.password,
            "repl-diskless-sync-delay": 0,  # do not wait for further replicas
        }
        return Program(
            name=self.name,
            argv=nodes.argv(self.executable, node.data_dir, node.config_dir),
            files=nodes.server_files(node.address, settings, password=self.password),
        )


class ValkeyClusterSystem(RedisClusterSystem):
    """Valkey in cluster mode, which splitbrain starts, or an existing cluster (--endpoints)."""

    name = "valkey-cluster"
    executable = "valkey-server"
    server = replace(RedisClusterSystem.server, requires={"valkey-server": "valkey-server"})
