"""The ``redis`` and ``valkey`` systems."""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from splitbrain import (
    Driver,
    Fault,
    FaultModel,
    Installation,
    Links,
    Node,
    OnlyIf,
    Options,
    Program,
    RequestError,
    Server,
    StandardOptions,
    SystemUnderTest,
    TestSpec,
    Timeouts,
    Unsupported,
    Variations,
    may_have_fault,
    reads_own_node,
)
from splitbrain.systems.common.options import (
    DISK_FAULTS,
    dotted,
    has_several_nodes,
    reject_read_from,
    reject_server_options,
)
from splitbrain.systems.common.pods import OPERATOR_TIMEOUTS, has_existing_replicas
from splitbrain.systems.redis import node as nodes
from splitbrain.systems.redis.deployment import RedisDeployment
from splitbrain.systems.redis.options import RedisOptions, unless_older_than
from splitbrain.systems.redis.sentinel import SentinelDeployment

NOT_CAUSED_BY_LOSS: Final = frozenset({
    "duplicate", "failed-write-visible", "garbage-read", "node-crash", "phantom-element", "undecodable",
    "write-applied-twice",
})  # fmt: skip
"""Anomaly kinds that a lost write does not explain."""


def _can_load_diskless(spec: TestSpec) -> bool:
    """Whether the test has replicas that are known to be Redis 6 or later, or Valkey."""
    is_known = spec.system != "redis" or spec.uses_local_programs
    return len(spec.nodes) > 1 and is_known and unless_older_than(6, 0)(spec) is None


class RedisSystem(SystemUnderTest):
    """Redis servers that splitbrain starts (with Sentinel), or an existing one (--endpoints)."""

    name = "redis"
    vocabularies = frozenset({"kv", "txn", "lock"})
    executable = "redis-server"
    server = Server(
        requires={"redis-server": "redis-server"},
        successors=("valkey-server",),
        ports=("sentinel",),
        same_addresses=True,
        data_files=("appendonlydir/*.aof",),
        native=True,
    )
    driver = Driver(
        requires={"redis": "splitbrain[redis]"},
        isolation_levels=("serializable",),
        retries=("kv", "lock"),  # redis-py does not retry after WATCH
        schemes=("redis", "rediss"),
    )
    options: type[Options] = RedisOptions
    Deployment: type[RedisDeployment] = SentinelDeployment
    variations = Variations(
        # A shorter failover-after-s could cause a failover, which may lose writes, without any fault.
        options={
            "appendfsync": ("always",),
            "targets": OnlyIf(has_several_nodes, "follower"),  # only replicas may fail
        },
        settings={
            "auto-aof-rewrite-min-size": ("1kb", "32kb"),
            "auto-aof-rewrite-percentage": (1, 20),
            "aof-use-rdb-preamble": ("no",),
            "rdbcompression": ("no",),
            "hz": (100,),
            "activerehashing": ("no",),
            "lazyfree-lazy-server-del": (
                "yes",
                "no",
            ),  # Redis and Valkey have different defaults
            "repl-backlog-size": OnlyIf(has_several_nodes, "16kb"),
            "repl-diskless-sync": OnlyIf(has_several_nodes, "yes", "no"),
            "repl-diskless-load": OnlyIf(_can_load_diskless, "swapdb"),
            "repl-ping-replica-period": OnlyIf(has_several_nodes, 1),
        },
        nodes=(1, 1, 3),  # a failover may lose acknowledged writes
    )

    def __init__(self) -> None:
        self.password = secrets.token_urlsafe(16)
        self.driver = replace(self.driver, login={"REDISCLI_AUTH": self.password})

    def timeouts(self, spec: TestSpec) -> Timeouts:
        if has_existing_replicas(spec):
            return OPERATOR_TIMEOUTS
        has_failover = len(spec.nodes) > 1 and not spec.has_endpoints
        failover_s = RedisOptions.of(spec).failover_after_s
        election_s = self.election_s
        if has_failover:
            election_s += failover_s
        return replace(super().timeouts(spec), election_s=election_s)

    def connection_url(self, addresses: Sequence[str]) -> str:
        return "" if addresses[1:] else f"redis://default:{self.password}@{addresses[0]}"

    def faults(self, spec: TestSpec) -> FaultModel:
        """Return the faults that lose no acknowledged write.

        Replication is asynchronous, so a promoted replica may be missing acknowledged writes.
        """
        faults = {Fault.CLIENT_LINKS, Fault.DISK_SLOW}
        crashes = {Fault.KILL, Fault.OOM}
        if len(spec.nodes) > 1:
            if StandardOptions.of(spec).targets == ("follower",):
                faults |= crashes | {Fault.PAUSE, Fault.CPU}
        else:
            faults |= {Fault.PAUSE, Fault.CPU}
            # Fixed settings are read during the run, and then explain any loss.
            if (
                RedisOptions.of(spec).appendfsync == "always"
                or spec.traits.has_fixed_configuration
            ):
                faults |= crashes | {Fault.POWER, *DISK_FAULTS}
        # With replicas, a slow restart of the primary causes a failover.
        upgrade = ("upgrade",) if len(spec.nodes) == 1 else ()
        return FaultModel(faults, also=("rewrite-aof", "transfer", *upgrade))

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Explain lost writes, and the other anomalies that follow from them."""
        if kind in NOT_CAUSED_BY_LOSS:
            return ""
        if _reads_from_replicas(spec) and kind.startswith("stale"):
            return "read-from=eventual reads from replicas, which lag behind the primary"
        if settings is None:  # old runs did not record the settings
            settings = {} if spec.has_endpoints else _initial_settings(spec)
        loss = explanation(settings, killed=may_have_fault(spec, "kill", "oom", "power"))
        if kind == "two-holders" and StandardOptions.of(spec).locks != "transactions":
            expiry = (
                f"a Redis lock expires {StandardOptions.of(spec).lease_s} s after its last renewal, "
                "as measured by the server's wall clock, and its holder is not notified"
            )
            return f"{expiry}; also, {loss}" if loss else expiry
        return loss

    def consistency(self, spec: TestSpec) -> str:
        """Return the guarantee of transactions. Replicas apply writes late, but in order."""
        return "serializable" if _reads_from_replicas(spec) else "strong-serializable"

    def validate(self, spec: TestSpec) -> None:
        from splitbrain.systems.redis.existing import servers_of

        reject_read_from(spec, "Redis")
        if servers_of(spec):
            if reads_own_node(spec):
                raise RequestError(
                    "option read-from=eventual cannot be used with --endpoints, because clients "
                    "read only from the primaries of existing Redis servers. Remove the option",
                    option="read-from",
                )
            reject_server_options(spec, RedisOptions.declarations())
            return
        if programs := Installation(spec).upgrade(self.executable, *self.server.successors):
            reject_impossible_upgrade(*map(Installation.version, programs))
        self._validate_nodes(spec)

    def _validate_nodes(self, spec: TestSpec) -> None:
        """Raise RequestError if the test has too few nodes for its options."""
        min_replicas = RedisOptions.of(spec).min_replicas_to_write
        if min_replicas >= len(spec.nodes):
            raise RequestError(
                f"option min-replicas-to-write={min_replicas} would reject every write, "
                f"because only {len(spec.nodes) - 1} of the {len(spec.nodes)} nodes are "
                "replicas. Increase --nodes.",
                option="min-replicas-to-write",
            )

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        options = RedisOptions.of(spec)
        own_addresses = nodes.NodeAddresses(
            server=node.address, sentinel=node.ports["sentinel"]
        )
        sentinels = links.at("sentinel") if len(spec.nodes) > 1 else {}
        addresses = {
            name: nodes.NodeAddresses(server=links[name], sentinel=sentinels[name])
            if name in links
            else own_addresses
            for name in spec.nodes
        }
        return Program(
            name=self.name,
            argv=nodes.argv(self.executable, node.data_dir, node.config_dir),
            files=nodes.files(
                node.name,
                addresses,
                options.server_settings() | self.variations.settings_for(spec),
                password=self.password,
                failover_s=options.failover_after_s,
            ),
        )


class ValkeySystem(RedisSystem):
    """Valkey servers that splitbrain starts (with Sentinel), or an existing one (--endpoints)."""

    name = "valkey"
    executable = "valkey-server"
    server = replace(RedisSystem.server, requires={"valkey-server": "valkey-server"})


def reject_impossible_upgrade(
    old: tuple[str, tuple[int, ...]], new: tuple[str, tuple[int, ...]]
) -> None:
    """Raise Unsupported if the new product and version cannot read the old one's files.

    Valkey 7 prints "Server" as its name.

    >>> reject_impossible_upgrade(("Redis", (7, 2, 4)), ("Valkey", (9, 0, 0)))
    """
    (old_product, old_number), (new_product, new_number) = (
        ("Redis" if product == "Redis" else "Valkey", number) for product, number in (old, new)
    )
    if (old_product, new_product) == ("Redis", "Valkey") and old_number >= (7, 4):
        reason = "Valkey reads only the files of Redis 7.2 and earlier"
    elif (old_product, new_product) == ("Valkey", "Redis") and old_number >= (9,):
        reason = "Redis cannot read the files of Valkey 9 and later"
    elif new_number[:2] < old_number[:2]:
        reason = "an older release may be unable to read the files of a newer one"
    else:
        return
    raise Unsupported(
        f"option upgrade-binaries: cannot upgrade {old_product} {dotted(old_number)} to "
        f"{new_product} {dotted(new_number)}, because {reason}. Choose other versions",
        option="upgrade-binaries",
    )


def _reads_from_replicas(spec: TestSpec) -> bool:
    return len(spec.nodes) > 1 and reads_own_node(spec)


def _initial_settings(spec: TestSpec) -> Mapping[str, str]:
    settings = RedisOptions.of(spec).server_settings()
    return {**settings, "appendonly": "yes", "replicas": str(len(spec.nodes) - 1)}


def explanation(settings: Mapping[str, str], *, killed: bool) -> str:
    """Describe why a server with these settings may lose acknowledged writes, or return "".

    ``killed`` indicates whether the server may have been killed.

    >>> explanation({"replicas": "0", "appendonly": "yes", "appendfsync": "everysec"}, killed=True)
    'with appendfsync=everysec, Redis acknowledges writes before they reach the disk'
    """
    policy = settings.get("maxmemory-policy", "")
    if policy.startswith("allkeys") and settings.get("maxmemory", "0") != "0":
        return f"Redis evicts keys when its memory is full (maxmemory-policy={policy})"
    has_replicas = settings.get("replicas", "0") != "0"
    causes = (
        _by_failover(settings) if has_replicas else "",
        _by_crash(settings) if killed else "",
    )
    return "; also, ".join(filter(None, causes))


def _by_crash(settings: Mapping[str, str]) -> str:
    if settings.get("appendonly") == "no":
        lost_data = (
            "all writes since its last snapshot" if settings.get("save") else "everything"
        )
        return f"without an append-only file (appendonly=no), a killed server loses {lost_data}"
    if settings.get("appendfsync", "always") != "always":
        return (
            f"with appendfsync={settings['appendfsync']}, Redis acknowledges writes before "
            "they reach the disk"
        )
    return ""


def _by_failover(settings: Mapping[str, str]) -> str:
    cause = "Redis acknowledges a write before its replicas have it, so a failover may lose it"
    min_replicas = settings.get("min-replicas-to-write")
    if min_replicas is None:
        return cause
    if min_replicas == "0":
        return f"{cause} (min-replicas-to-write=0)"
    return (
        f"{cause}; min-replicas-to-write={min_replicas} only requires that many replicas to "
        f"have responded in the last {settings.get('min-replicas-max-lag')} s "
        "(min-replicas-max-lag)"
    )
