"""The ``redis`` and ``valkey`` systems."""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, Literal, cast

from splitbrain.contracts.clients import LeaseOptions
from splitbrain.contracts.fault import DISK_FAULTS, Fault, Limit
from splitbrain.contracts.option import NUMBER_MAX, option
from splitbrain.contracts.routine import Unless, maintenance, operation
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.test import RunContext
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.contracts.variation import OnlyIf, Values, has_several_nodes
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, Unsupported
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.systems.binaries import (
    dotted,
    printed_version,
    selected_program,
    upgrade_programs,
)
from splitbrain.systems.endpoints import has_endpoints
from splitbrain.systems.existing_system import (
    DatabaseSystem,
    FailoverOptions,
    may_have_failed,
    reads_own_node,
    reject_faults,
    reject_read_from,
    reject_server_options,
)
from splitbrain.systems.program import (
    ON_THIS_MACHINE,
    need_driver,
    program_on,
    reject_existing_containers,
)
from splitbrain.systems.read_back import QUERY_TIMEOUT_S, Setting
from splitbrain.systems.redis import node as nodes
from splitbrain.systems.sessions import closing
from splitbrain.workloads.lock import LockOptions

if TYPE_CHECKING:
    from splitbrain.systems.redis.running import Started, StartedServers

NOT_CAUSED_BY_LOSS: Final = frozenset({
    "duplicate", "failed-write-visible", "garbage-read", "node-crash", "phantom-element", "undecodable",
    "write-applied-twice",
})  # fmt: skip
"""Anomaly kinds that a lost write does not explain."""
_NOT_READ_BACK: Final = ("requirepass", "masterauth", "dir", "replicaof")
_UNITS: Final = {"k": 10**3, "m": 10**6, "g": 10**9}
_MIN_SWITCHOVER_FAILOVER_S: Final = 2


class RedisOptions(FailoverOptions, owner="redis"):
    appendfsync: Literal["always", "everysec", "no"] = option(
        "everysec",
        "How often Redis syncs its append-only file. With 'always', a write is on disk "
        "before it is acknowledged. With 'everysec' or 'no', killing the server may lose "
        "acknowledged writes.",
    )
    min_replicas_to_write: int = option(
        0, "Minimum number of connected replicas for the primary to accept writes."
    )
    min_replicas_max_lag: int = option(
        10,
        "Seconds after which an unresponsive replica no longer counts towards "
        "min-replicas-to-write.",
        between=(1, NUMBER_MAX),
    )

    def server_settings(self) -> dict[str, str]:
        return {
            "appendfsync": self.appendfsync,
            "min-replicas-to-write": str(self.min_replicas_to_write),
            "min-replicas-max-lag": str(self.min_replicas_max_lag),
        }


def _unless_older_than(*version: int) -> Unless:
    """Reject a fault if Redis runs on this machine and is too old. Every Valkey is new enough."""

    def reason(spec: TestSpec) -> str | None:
        program = selected_program(spec, "redis-server") or find_program("redis-server")
        if spec.system != "redis" or spec.substrate not in ON_THIS_MACHINE or not program:
            return None
        _, installed = printed_version(program)
        if installed >= version:
            return None
        return (
            f"needs Redis {dotted(version)} or later, but {program} is version "
            f"{dotted(installed)}. Select a newer version with --option binaries=DIRECTORY"
        )

    return reason


def _why_no_switchover(spec: TestSpec) -> str | None:
    if RedisOptions.of(spec).failover_after_s < _MIN_SWITCHOVER_FAILOVER_S:
        return (
            f"needs failover-after-s={_MIN_SWITCHOVER_FAILOVER_S} or more, because the sentinels "
            "would otherwise mistake a planned failover for an outage. Increase that option"
        )
    return _unless_older_than(6, 2)(spec)


def _can_load_diskless(spec: TestSpec) -> bool:
    """Whether the test has replicas that are known to be Redis 6 or later, or Valkey."""
    is_known = spec.system != "redis" or spec.substrate in ON_THIS_MACHINE
    return len(spec.nodes) > 1 and is_known and _unless_older_than(6, 0)(spec) is None


class Redis(DatabaseSystem):
    """Redis servers that splitbrain starts (with Sentinel), or an existing one (--endpoints)."""

    name = "redis"
    vocabularies = frozenset({"kv", "txn", "lock"})
    retried_vocabularies = frozenset({"kv", "lock"})  # redis-py does not retry after WATCH
    isolation = ("serializable",)
    ports = ("sentinel",)
    same_addresses = True
    server = "redis-server"
    needs: Mapping[str, str] = {"redis-server": "redis-server"}
    data_files = ("appendonlydir/*.aof",)
    also_withstands = ("rewrite-aof", "transfer", "upgrade")
    # A shorter failover-after-s could cause a failover, which may lose writes, without any fault.
    hunt_options: Mapping[str, Values] = {
        "appendfsync": ("always",),
        "targets": OnlyIf(has_several_nodes, "follower"),  # only replicas may fail
    }
    hunt_settings: Mapping[str, Values] = {
        "auto-aof-rewrite-min-size": ("1kb", "32kb"),
        "auto-aof-rewrite-percentage": (1, 20),
        "aof-use-rdb-preamble": ("no",),
        "rdbcompression": ("no",),
        "hz": (100,),
        "activerehashing": ("no",),
        "lazyfree-lazy-server-del": ("yes", "no"),  # Redis and Valkey have different defaults
        "repl-backlog-size": OnlyIf(has_several_nodes, "16kb"),
        "repl-diskless-sync": OnlyIf(has_several_nodes, "yes", "no"),
        "repl-diskless-load": OnlyIf(_can_load_diskless, "swapdb"),
        "repl-ping-replica-period": OnlyIf(has_several_nodes, 1),
    }
    _successor_programs = ("valkey-server",)

    def __init__(self) -> None:
        self._password = secrets.token_urlsafe(16)
        self.login = {"REDISCLI_AUTH": self._password}

    def connection_url(self, addresses: Sequence[str]) -> str:
        return "" if addresses[1:] else f"redis://:{self._password}@{addresses[0]}"

    def hunt_node_counts(self, spec: TestSpec) -> Sequence[int]:
        """Prefer a single server, because a failover may lose acknowledged writes."""
        return 1, 1, 3

    def election_timeout_s(self, spec: TestSpec) -> float:
        """Return roughly how long it takes after a failure until clients are served again."""
        if len(spec.nodes) == 1 or has_endpoints(spec):
            return self.election_s
        return self.election_s + RedisOptions.of(spec).failover_after_s

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """Return the faults that lose no acknowledged write.

        Replication is asynchronous, so a promoted replica may be missing acknowledged writes.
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

    def further_faults(self, spec: TestSpec) -> Sequence[str]:
        """Omit ``upgrade`` with replicas, because a slow restart of the primary causes a failover."""
        is_single = len(spec.nodes) == 1
        return [name for name in self.also_withstands if is_single or name != "upgrade"]

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Explain lost writes, and the other anomalies that follow from them."""
        if kind in NOT_CAUSED_BY_LOSS:
            return ""
        if _reads_from_replicas(spec) and kind.startswith("stale"):
            return "read-from=eventual reads from replicas, which lag behind the primary"
        if settings is None:  # old runs did not record the settings
            settings = {} if has_endpoints(spec) else _initial_settings(spec)
        loss = explanation(settings, killed=may_have_failed(spec, "kill", "oom", "power"))
        if kind == "two-holders" and LockOptions.of(spec).locks != "transactions":
            expiry = (
                f"a Redis lock expires {LeaseOptions.of(spec).lease_s} s after its last renewal, "
                "as measured by the server's wall clock, and its holder is not notified"
            )
            return f"{expiry}; also, {loss}" if loss else expiry
        return loss

    def level(self, spec: TestSpec) -> str:
        """Return the guarantee of transactions. Replicas apply writes late, but in order."""
        return "serializable" if _reads_from_replicas(spec) else "strong-serializable"

    def validate(self, spec: TestSpec) -> None:
        """Reject an invalid test before anything is started.

        Raises:
            RequestError: an address is invalid or contains a password, or options contradict each
                other.
            NotInstalled: the driver or the server is missing.
            Unsupported: a requested fault cannot be injected.
        """
        need_driver("redis", "redis")
        from splitbrain.systems.redis.running import servers_of

        reject_read_from(spec, "Redis")
        self._reject_unused_settings(spec)
        if servers_of(spec):
            if reads_own_node(spec):
                raise RequestError(
                    "option read-from=eventual cannot be used with --endpoints, because clients "
                    "read only from the primaries of existing Redis servers. Remove the option"
                )
            reject_server_options(self._for_builtins(spec), RedisOptions.declarations())
            reject_faults(spec)
            return
        reject_existing_containers(spec, self.name)
        super().validate(spec)
        if programs := upgrade_programs(
            self._for_builtins(spec), self.server, *self._successor_programs
        ):
            reject_impossible_upgrade(*map(printed_version, programs))
        self._validate_nodes(spec)

    def _validate_nodes(self, spec: TestSpec) -> None:
        """Raise RequestError if the test has too few nodes for its options."""
        min_replicas = RedisOptions.of(spec).min_replicas_to_write
        if min_replicas >= len(spec.nodes):
            raise RequestError(
                f"option min-replicas-to-write={min_replicas} would reject every write, "
                f"because only {len(spec.nodes) - 1} of the {len(spec.nodes)} nodes are "
                "replicas. Increase --nodes."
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
            argv=nodes.argv(self.server, node.data_dir, node.config_dir),
            files=nodes.files(
                node.name,
                addresses,
                options.server_settings() | self.settings_for(spec),
                password=self._password,
                failover_s=options.failover_after_s,
            ),
        )

    async def _read_back_settings(
        self, spec: TestSpec, testbed: Testbed, node: str
    ) -> Sequence[Setting]:
        from splitbrain.systems.redis.connection import ReconnectingConnection, connected

        lines = program_on(self, spec, testbed, node).files["redis.conf"].decode().splitlines()
        pairs = (line.partition(" ") for line in lines)
        wanted = {name: value for name, _, value in pairs if name not in _NOT_READ_BACK}
        essential = ("appendonly", *RedisOptions.of(spec).server_settings())
        connect = partial(connected, testbed.client_address(node), password=self._password)
        settings = []
        async with closing(ReconnectingConnection(connect, QUERY_TIMEOUT_S)) as connection:
            for name, value in wanted.items():
                reply = await connection.ask("CONFIG", "GET", name)
                reported = reply[1].decode() if reply else None
                settings.append(Setting(name, value, reported, name in essential, _UNITS))
        return settings

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        from splitbrain.systems.redis.running import Servers, Started

        if has_endpoints(spec):
            return Servers(self._for_builtins(spec), self.op_timeout_s(spec))
        await self.launch(spec, testbed)
        return Started(self, self._for_builtins(spec), testbed, self._password)

    @operation(unless=_why_no_switchover)
    async def transfer_leader(self, run: RunContext, leader: str, to: str) -> None:
        await cast("Started", run.running).switch_over(leader, to)

    async def _completed_rewrites(self, run: RunContext, node: str) -> int:
        return await cast("StartedServers", run.running).completed_rewrites(node)

    @maintenance(probe=_completed_rewrites, keeps_data=True, unless=_unless_older_than(7, 0))
    async def rewrite_aof(self, run: RunContext, node: str) -> None:
        """Makes a Redis or Valkey server rewrite its append-only file."""
        await cast("StartedServers", run.running).ask(node, "BGREWRITEAOF")


class Valkey(Redis):
    """Valkey servers that splitbrain starts (with Sentinel), or an existing one (--endpoints)."""

    name = "valkey"
    server = "valkey-server"
    needs: Mapping[str, str] = {"valkey-server": "valkey-server"}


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
        f"{new_product} {dotted(new_number)}, because {reason}. Choose other versions"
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
