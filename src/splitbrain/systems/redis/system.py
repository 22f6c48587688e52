"""The systems ``redis`` and ``valkey``."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from typing import Final, Literal

from splitbrain.contracts.fault import DISK_FAULTS, Fault, Limit
from splitbrain.contracts.option import MOST, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import RequestError
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.systems.endpoints import has_endpoints
from splitbrain.systems.existing_system import (
    DatabaseSystem,
    FailoverOptions,
    may_have_failed,
    reads_own_node,
    refuse_faults,
    reject_read_from,
)
from splitbrain.systems.program import need_driver, refuse_existing_containers
from splitbrain.systems.redis import node as nodes

_NOT_CAUSED_BY_LOSS: Final = frozenset({
    "duplicate", "failed-write-visible", "garbage-read", "node-crash", "phantom-element", "undecodable",
    "write-applied-twice",
})  # fmt: skip
"""Kinds of anomalies that a lost write does not explain."""


class RedisOptions(FailoverOptions, owner="redis"):
    appendfsync: Literal["always", "everysec", "no"] = option(
        "everysec",
        "When Redis syncs its append-only file. Only with always is a write on disk before it is "
        "acknowledged. With the other values a kill may lose writes.",
    )
    min_replicas_to_write: int = option(
        0, "The primary rejects writes if it has fewer than this many replicas."
    )
    min_replicas_max_lag: int = option(
        10,
        "Seconds after which a silent replica no longer counts for min-replicas-to-write.",
        between=(1, MOST),
    )

    def server_settings(self) -> dict[str, str]:
        return {
            "appendfsync": self.appendfsync,
            "min-replicas-to-write": str(self.min_replicas_to_write),
            "min-replicas-max-lag": str(self.min_replicas_max_lag),
        }


class Redis(DatabaseSystem):
    """Redis: a server, or several with sentinels; or by --endpoints one that runs already."""

    name = "redis"
    isolation = ("serializable",)
    ports = ("sentinel",)
    same_addresses = True
    server = "redis-server"
    needs: Mapping[str, str] = {"redis-server": "redis-server"}
    data_files = ("appendonlydir/*.aof",)

    def __init__(self) -> None:
        self._password = secrets.token_urlsafe(16)
        self.login = {"REDISCLI_AUTH": self._password}

    def election_timeout_s(self, spec: TestSpec) -> float:
        """About how long it takes until clients are served again after a failure."""
        if len(spec.nodes) == 1 or has_endpoints(spec):
            return self.election_s
        return self.election_s + RedisOptions.of(spec).failover_after_s

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """Faults that lose no acknowledged write.

        Replication is asynchronous, so a replica that is promoted may lack acknowledged writes.
        """
        faults = {Fault.CLIENT_LINKS, Fault.DISK_SLOW}
        crashes = {Fault.KILL, Fault.OOM}
        if len(spec.nodes) > 1:
            if RotationOptions.of(spec).targets == ("follower",):
                faults |= crashes | {Fault.PAUSE, Fault.CPU}
        else:
            faults |= {Fault.PAUSE, Fault.CPU}
            if RedisOptions.of(spec).appendfsync == "always":
                faults |= crashes | {Fault.POWER, *DISK_FAULTS}
        return dict.fromkeys(faults, Limit())

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Why writes may be lost, and other anomalies that follow from a lost write."""
        if kind in _NOT_CAUSED_BY_LOSS:
            return ""
        if _reads_from_replicas(spec) and kind.startswith("stale"):
            return "read-from=eventual reads from replicas, which lag behind the primary"
        if settings is None:  # an old run, whose servers were not asked for them
            settings = {} if has_endpoints(spec) else _initial_settings(spec)
        return explanation(settings, killed=may_have_failed(spec, "kill", "oom", "power"))

    def level(self, spec: TestSpec) -> str:
        """What transactions promise: replicas apply writes late, but in the order of the primary."""
        return "serializable" if _reads_from_replicas(spec) else "strong-serializable"

    def validate(self, spec: TestSpec) -> None:
        """Refuse an impossible test before anything is started.

        Raises:
            RequestError: addresses that are invalid or contain a password; options that
                contradict each other.
            NotInstalled: the driver or the server is missing.
            Unsupported: a fault that is impossible here.
        """
        need_driver("redis", "redis")
        from splitbrain.systems.redis.running import servers_of

        reject_read_from(spec, "Redis")
        if servers_of(spec):
            refuse_faults(spec)
            return
        refuse_existing_containers(spec, self.name)
        super().validate(spec)
        min_replicas = RedisOptions.of(spec).min_replicas_to_write
        if min_replicas >= len(spec.nodes):
            raise RequestError(
                f"option min-replicas-to-write={min_replicas}: of {len(spec.nodes)} nodes "
                f"{len(spec.nodes) - 1} are replicas, so every write would be refused; raise "
                "--nodes"
            )

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        options = RedisOptions.of(spec)
        own_addresses = nodes.Place(server=node.address, sentinel=node.ports["sentinel"])
        sentinels = links.at("sentinel") if len(spec.nodes) > 1 else {}
        addresses = {
            name: nodes.Place(server=links[name], sentinel=sentinels[name])
            if name in links
            else own_addresses
            for name in spec.nodes
        }
        return Program(
            name=self.name,
            argv=nodes.argv(self.server, node.data_dir, node.config_dir),
            files=nodes.files(
                node.name,
                addresses,
                options.server_settings(),
                password=self._password,
                failover_s=options.failover_after_s,
            ),
        )

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        from splitbrain.systems.redis.running import Servers, Started

        if has_endpoints(spec):
            return Servers(spec, self.op_timeout_s(spec))
        await self.launch(spec, testbed)
        return Started(self, spec, testbed, self._password)


class Valkey(Redis):
    """Valkey: as redis, with its server."""

    name = "valkey"
    server = "valkey-server"
    needs: Mapping[str, str] = {"valkey-server": "valkey-server"}


def _reads_from_replicas(spec: TestSpec) -> bool:
    return len(spec.nodes) > 1 and reads_own_node(spec)


def _initial_settings(spec: TestSpec) -> Mapping[str, str]:
    settings = RedisOptions.of(spec).server_settings()
    return {**settings, "appendonly": "yes", "replicas": str(len(spec.nodes) - 1)}


def explanation(settings: Mapping[str, str], *, killed: bool) -> str:
    """Why a server with these settings may lose acknowledged writes; empty if it should not.

    ``killed`` is whether the server may have been killed.

    >>> explanation({"replicas": "0", "appendonly": "yes", "appendfsync": "everysec"}, killed=True)
    'with appendfsync=everysec Redis acknowledges writes that are not yet on the disk'
    """
    policy = settings.get("maxmemory-policy", "")
    if policy.startswith("allkeys") and settings.get("maxmemory", "0") != "0":
        return f"Redis removes keys when its memory is full (maxmemory-policy={policy})"
    if settings.get("replicas", "0") != "0":
        return _by_failover(settings)
    if not killed:
        return ""
    if settings.get("appendonly") == "no":
        lost_data = (
            "all writes after its last snapshot" if settings.get("save") else "everything"
        )
        return f"without an append-only file (appendonly=no) a server that is killed loses {lost_data}"
    if settings.get("appendfsync", "always") != "always":
        return (
            f"with appendfsync={settings['appendfsync']} Redis acknowledges writes that are not yet "
            "on the disk"
        )
    return ""


def _by_failover(settings: Mapping[str, str]) -> str:
    cause = "Redis acknowledges a write before its replicas have it, so the next primary may lack it"
    min_replicas = settings.get("min-replicas-to-write")
    if min_replicas is None:
        return cause
    if min_replicas == "0":
        return f"{cause} (min-replicas-to-write=0)"
    return (
        f"{cause}; min-replicas-to-write={min_replicas} only requires so many replicas to have "
        f"answered in the last {settings.get('min-replicas-max-lag')} s (min-replicas-max-lag)"
    )
