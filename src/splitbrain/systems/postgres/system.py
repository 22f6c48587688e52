"""The ``postgres`` system.

The test either starts one server on each node (a single server, or a primary with standbys), or
uses existing servers. On those, it injects only
faults between clients and servers, and it writes to a new schema, which it drops at the end.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import cache
from itertools import cycle
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, cast

import msgspec

from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.contracts.binaries import BinariesOptions
from splitbrain.contracts.fault import DISK_FAULTS, Fault, Limit
from splitbrain.contracts.option import option
from splitbrain.contracts.routine import maintenance, operation
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.test import RunContext
from splitbrain.contracts.testbed import Node, Program, Testbed
from splitbrain.contracts.variation import OnlyIf, Preset, Values, has_several_nodes
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import NotInstalled, Unsupported
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.clocks.client import impossible_as_nobody
from splitbrain.substrates.tools.procfs import LAUNCHER
from splitbrain.systems.endpoints import has_endpoints
from splitbrain.systems.existing_system import (
    DatabaseSystem,
    FailoverOptions,
    ReplicationOptions,
    may_have_failed,
    reads_own_node,
    reject_faults,
    reject_read_from,
    reject_server_options,
    reject_value,
)
from splitbrain.systems.failover import Group
from splitbrain.systems.postgres import launch
from splitbrain.systems.postgres.launch import PASSWORD, USER
from splitbrain.systems.program import (
    ON_THIS_MACHINE,
    fault_names,
    need_driver,
    reject_existing_containers,
)
from splitbrain.systems.read_back import QUERY_TIMEOUT_S, Setting
from splitbrain.systems.sessions import closing
from splitbrain.systems.sql.guarantees import (
    FAULT_MODEL,
    by_isolation,
    has_setting,
    is_late,
    isolation_of,
)
from splitbrain.systems.sql.running import ExistingServers, Started
from splitbrain.systems.sql.table import Dialect
from splitbrain.systems.sql.variants import SqlOptions, WithVariants, may_vary_isolation

if TYPE_CHECKING:
    from splitbrain.systems.postgres.replicated import Replicated

_ISOLATION: Final[Mapping[str, str]] = {
    "serializable": "serializable",
    "repeatable-read": "snapshot-isolation",
    "read-committed": "read-committed",
    "read-uncommitted": "read-committed",
}
"""Maps each isolation level to the consistency model that it guarantees."""
_REPLICATION: Final = ("synchronous", "asynchronous")
_EFFECTIVE_SETTINGS: Final = "SELECT name, current_setting(name), unit FROM pg_settings"
_UNITS: Final = {"ms": 0.001, "min": 60, "kB": 1024, "8kB": 8192, "MB": 1 << 20}
_ESSENTIAL: Final = ("fsync", "synchronous_commit", "synchronous_standby_names")
_RETRY_MS: Final = 100
_MAINTENANCE_TIMEOUT_S: Final = 60.0
_CHECKPOINTER_VIEW_SINCE: Final = 170000
_GENERATED_COLUMNS_SINCE: Final = 12
_MERGE_SINCE: Final = 15


class PostgresOptions(FailoverOptions, ReplicationOptions, owner="postgres"):
    synchronous_commit: Literal["on", "off"] = option(
        "on",
        "The synchronous_commit setting of the servers that splitbrain starts. With off, a "
        "commit is acknowledged before it is on disk, so a kill may lose it.",
    )
    fsync: Literal["on", "off"] = option(
        "on",
        "The fsync setting of the servers that splitbrain starts. With off, a power loss "
        "may lose commits or corrupt the database.",
    )


@cache
def _major_version(binaries: str) -> float:
    major = launch.major_version(binaries)
    return float(major) if major[0].isdigit() else 0


def _since(major: int) -> Callable[[TestSpec], bool]:
    """Return a condition that holds if the servers are known to have at least this version."""
    return lambda spec: (
        spec.substrate in ON_THIS_MACHINE and _major_version(_selected_binaries(spec)) >= major
    )


class Postgres(WithVariants, DatabaseSystem):
    """PostgreSQL servers that splitbrain starts, or an existing database (--endpoints)."""

    name = "postgres"
    vocabularies = frozenset({"kv", "txn", "predicate"})
    isolation = tuple(_ISOLATION)
    needs: Mapping[str, str] = {"postgres": "postgresql"}
    data_files = ("database/pg_wal/0*", "database/base/*/16*")  # the WAL and user tables
    election_s = 1.0  # enough for a killed server to restart, even on a busy disk
    fault_model = FAULT_MODEL
    also_withstands = ("clock", "checkpoint", "vacuum", "transfer", "upgrade")
    hunt_options: Mapping[str, Values] = {"failover-after-s": OnlyIf(has_several_nodes, 1.0)}
    hunt_client_options: Mapping[str, Values] = {
        "isolation": OnlyIf(may_vary_isolation, "repeatable-read", "read-committed"),
    }
    hunt_presets: Mapping[str, Preset] = {"always": {"failover-after-s": 1.0}}
    hunt_settings: Mapping[str, Values] = {
        "shared_buffers": ("1MB", "4MB"),
        "wal_buffers": ("32kB",),
        "wal_compression": ("on",),
        "wal_log_hints": ("on",),
        "wal_level": ("logical",),
        "wal_recycle": OnlyIf(_since(12), "off"),
        "max_wal_size": OnlyIf(_since(10), "32MB"),
        "commit_delay": (200, 2000),  # microseconds
        "track_commit_timestamp": OnlyIf(_since(10), "on"),
        "bgwriter_delay": ("10ms",),
        "bgwriter_lru_maxpages": (0,),  # no background writer
        "autovacuum_naptime": ("1s",),
        "autovacuum_vacuum_threshold": (0,),
        "vacuum_freeze_min_age": (0,),
        "max_pred_locks_per_page": OnlyIf(_since(10), 0, 100),
        "max_pred_locks_per_relation": OnlyIf(_since(10), 1, 1000),
        "deadlock_timeout": ("5ms", "20ms"),
        "enable_indexscan": ("off",),  # use bitmap scans
        "enable_seqscan": ("off",),
        "plan_cache_mode": OnlyIf(_since(12), "force_generic_plan"),
        "hot_standby_feedback": OnlyIf(has_several_nodes, "on"),
    }

    def __init__(self) -> None:
        self._password = secrets.token_urlsafe(16)
        self.login = {"PGUSER": USER, "PGPASSWORD": self._password, "PGDATABASE": "postgres"}

    def connection_url(self, addresses: Sequence[str]) -> str:
        query = "?target_session_attrs=read-write" if addresses[1:] else ""
        return f"postgresql://{USER}:{self._password}@{','.join(addresses)}/postgres{query}"

    def hunt_node_counts(self, spec: TestSpec) -> Sequence[int]:
        """Prefer a single server, which starts quickly and withstands the most faults."""
        return 1, 1, 1, 3

    def election_timeout_s(self, spec: TestSpec) -> float:
        """Return roughly how long it takes after a failure until clients are served again."""
        if len(spec.nodes) == 1 or has_endpoints(spec):
            return self.election_s
        return self.election_s + group_of(spec).patience_s

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """Return the tolerated faults. A single server also tolerates power loss and disk faults."""
        if len(spec.nodes) > 1:
            return self.fault_model
        return {**self.fault_model, **dict.fromkeys((Fault.POWER, *DISK_FAULTS), Limit())}

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        return {**impossible_as_nobody(self._for_builtins(spec)), **super().impossible(spec)}

    def level(self, spec: TestSpec) -> str:
        """Return the consistency model that transactions guarantee with the test's options.

        On a single server, every commit is visible before it is acknowledged. Existing servers may
        be lagging standbys, so a client is only guaranteed to read its own writes. A standby
        applies commits late and in log order. That order can differ from the one in which they
        became visible on the primary, which allows a long fork.
        """
        level = _ISOLATION[isolation_of(spec)]
        if has_endpoints(spec):
            return f"strong-session-{level}"
        if len(spec.nodes) > 1 and reads_own_node(spec):
            return level if level == "read-committed" else "parallel-snapshot-isolation"
        return f"strong-{level}"

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Describe the server setting that explains this kind of anomaly, or return ""."""
        allowed = by_isolation(spec, kind, self.level(spec))
        return allowed or cause_of(spec, kind, settings or {})

    def validate(self, spec: TestSpec) -> None:
        """Reject an invalid test before anything is started.

        Raises:
            RequestError: an address is invalid or contains a password, or the value of read-from is
                not supported.
            NotInstalled: the driver or the server is missing.
            Unsupported: a requested fault or substrate is not supported.
        """
        need_driver("psycopg", "postgres")
        from splitbrain.systems.postgres.session import endpoints_of

        self._reject_unused_settings(spec)
        if endpoints_of(spec):
            reject_server_options(self._for_builtins(spec), PostgresOptions.declarations())
            reject_faults(spec)
            return
        reject_existing_containers(spec, "PostgreSQL")
        self.refuse_control(spec)
        reject_read_from(spec, "PostgreSQL")
        reject_value(
            "replication", PostgresOptions.of(spec).replication, "PostgreSQL", _REPLICATION
        )
        if spec.substrate in ON_THIS_MACHINE:
            _check_binaries(self._for_builtins(spec))

    def _knows_server(self, spec: TestSpec) -> bool:
        return spec.substrate in ON_THIS_MACHINE and not has_endpoints(spec)

    def _sql_dialect(self, spec: TestSpec) -> Dialect:
        """Return the dialect, without the features that the installed version is missing."""
        need_driver("psycopg", "postgres")
        from splitbrain.systems.postgres.session import DIALECT

        if not self._knows_server(spec):
            return DIALECT
        major = launch.major_version(_selected_binaries(self._for_builtins(spec)))
        number = float(major) if major[0].isdigit() else 0
        return msgspec.structs.replace(
            DIALECT,
            system=f"PostgreSQL {major}",
            index=DIALECT.index if number >= _GENERATED_COLUMNS_SINCE else (),
            merge=number >= _MERGE_SINCE,
        )

    def _server_arguments(self, spec: TestSpec, node: str) -> list[str]:
        """Return the settings of a node's server as NAME=VALUE. The last value of a name applies."""
        options = PostgresOptions.of(spec)
        settings = [
            f"synchronous_commit={options.synchronous_commit}",
            f"fsync={options.fsync}",
            "deadlock_timeout=100",  # the default of 1 s is too long for a short test
            f"lock_timeout={round(500 * self.op_timeout_s(spec))}",
            f"max_connections={100 + 4 * spec.concurrency}",  # a paused server keeps old connections
        ]
        if SqlOptions.given(self._for_builtins(spec)).sql_access:
            settings.append("seq_page_cost=100")  # or the planner would scan such small tables
        settings += [f"{name}={value}" for name, value in self.settings_for(spec).items()]
        if len(spec.nodes) > 1:
            settings += settings_of(group_of(spec), node)
        return settings

    async def _read_back_settings(
        self, spec: TestSpec, testbed: Testbed, node: str
    ) -> Sequence[Setting]:
        from splitbrain.systems.postgres.session import Connection

        server = self._server(testbed.client_address(node))
        async with closing(await Connection.open(server, QUERY_TIMEOUT_S)) as connection:
            rows = (await connection.ask(_EFFECTIVE_SETTINGS)).rows
        reported = {name: (value, _UNITS.get(unit, 1)) for name, value, unit in rows}
        wanted = dict(each.split("=", 1) for each in self._server_arguments(spec, node))
        settings = []
        for name, value in wanted.items():
            actual, unit = reported.get(name, (None, 1))
            if (name, actual) == ("wal_compression", "pglz") and value.lower() != "pglz":
                actual = "on"  # a synonym since version 15
            settings.append(Setting(name, value, actual, name in _ESSENTIAL, {"": unit}))
        return settings

    def program(self, spec: TestSpec, node: Node, links: Mapping[str, str]) -> Program:
        """Return the node's command. A restart reuses the database from the first start."""
        argv = [node.python, "-I", "-S", f"{node.config_dir}/launch.py"]
        if len(spec.nodes) > 1:
            argv.append(launch.MANAGED)
        return Program(
            name="postgres",
            argv=(*argv, node.data_dir, node.address, *self._server_arguments(spec, node.name)),
            environment={
                PASSWORD: self._password,
                LAUNCHER: "1",
                launch.UPGRADE: _upgrade_directory(self._for_builtins(spec)),
                launch.FAST_SHUTDOWN: "1"
                if {"restart", "upgrade"} & {*fault_names(spec)}
                else "",
            },
            files={"launch.py": Path(launch.__file__).read_bytes()},
        )

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        from splitbrain.systems.postgres.replicated import Replicated
        from splitbrain.systems.postgres.session import (
            DIALECT,
            Connection,
            describe_url,
            endpoints_of,
        )

        timeout_s = self.op_timeout_s(spec)
        urls = endpoints_of(spec)
        if urls:
            servers = dict(zip(spec.nodes, cycle(urls), strict=False))
        else:
            servers = {name: self._server(testbed.client_address(name)) for name in spec.nodes}

        def connect(node: str) -> Awaitable[Connection]:
            return Connection.open(servers[node], timeout_s)

        if urls:
            addresses = {name: describe_url(url) for name, url in servers.items()}
            existing_servers = ExistingServers(self, spec, testbed, DIALECT, connect, addresses)
            await existing_servers.check_logins()
            return existing_servers
        running: Started
        if len(spec.nodes) > 1:
            running = group = Replicated(self, spec, testbed, group_of(spec), servers)
            await self.launch(spec, testbed)
            await group.start()
        else:
            running = Started(self, spec, testbed, DIALECT, connect)
            await self.launch(spec, testbed)
        return running

    @operation
    async def transfer_leader(self, run: RunContext, leader: str, to: str) -> None:
        await cast("Replicated", run.running).switch_over(to)

    async def _requested_checkpoints(self, run: RunContext, node: str) -> int:
        version = int(await self._execute(run, node, "SHOW server_version_num"))
        query = (
            "SELECT num_requested FROM pg_stat_checkpointer"
            if version >= _CHECKPOINTER_VIEW_SINCE
            else "SELECT checkpoints_req FROM pg_stat_bgwriter"
        )
        return int(await self._execute(run, node, query))

    @maintenance(probe=_requested_checkpoints, on="leader", keeps_data=True)
    async def checkpoint(self, run: RunContext, node: str) -> None:
        """Makes the PostgreSQL primary write a checkpoint."""
        await self._execute(run, node, "CHECKPOINT")

    async def _manual_vacuums(self, run: RunContext, node: str) -> int:
        query = "SELECT coalesce(sum(vacuum_count), 0) FROM pg_stat_user_tables"
        return int(await self._execute(run, node, query))

    @maintenance(probe=_manual_vacuums, on="leader", keeps_data=True)
    async def vacuum(self, run: RunContext, node: str) -> None:
        """Makes the PostgreSQL primary vacuum and freeze the test's tables."""
        tables = await self._execute(
            run, node, "SELECT array_agg(relid::regclass::text) FROM pg_stat_user_tables"
        )
        for table in tables:
            await self._execute(run, node, f"VACUUM (FREEZE) {table}")

    async def _execute(self, run: RunContext, node: str, statement: str) -> Any:
        """Execute a statement on a node's server, and return the first value of its result."""
        from splitbrain.systems.postgres.session import Connection

        server = self._server(run.testbed.client_address(node))
        async with closing(await Connection.open(server, _MAINTENANCE_TIMEOUT_S)) as connection:
            rows = (await connection.ask(statement)).rows
        return rows[0][0] if rows else None

    def _server(self, address: str) -> str:
        """Return a connection string that overrides the user's PG* environment variables."""
        host, port = split_address(address)
        return (
            f"host={host} hostaddr={host} port={port} dbname=postgres user={USER} "
            f"password={self._password} sslmode=disable gssencmode=disable channel_binding=prefer "
            "options='' target_session_attrs=any"
        )


def settings_of(group: Group, name: str) -> tuple[str, ...]:
    """Return the settings of the server on node ``name``. Any server may become the primary."""
    patience_ms = round(group.patience_s * 1000)
    settings = (
        f"cluster_name={name}",  # also identifies the standby to its primary
        f"wal_retrieve_retry_interval={_RETRY_MS}",
        f"wal_sender_timeout={patience_ms}",
        f"wal_receiver_timeout={patience_ms}",
        "wal_receiver_status_interval=1",
        "wal_keep_size=1GB",  # lets a standby catch up after an outage
        f"max_wal_senders={4 * len(group.nodes)}",  # stale senders linger after a pause
    )
    if not group.synchronous:
        return settings
    names = ", ".join(f'"{name}"' for name in group.nodes)
    return (
        *settings,
        f"synchronous_standby_names=ANY {group.standbys_needed} ({names})",
    )


def group_of(spec: TestSpec) -> Group:
    options = PostgresOptions.of(spec)
    return Group(
        nodes=spec.nodes,
        synchronous=options.replication != "asynchronous",
        patience_s=options.failover_after_s,
    )


def _upgrade_directory(spec: TestSpec) -> str:
    directory = BinariesOptions.of(spec).upgrade_binaries
    return directory and os.path.abspath(os.path.expanduser(directory))


def _selected_binaries(spec: TestSpec) -> str:
    directory = BinariesOptions.of(spec).binaries
    selected = directory and os.path.expanduser(f"{directory}/postgres")
    return find_binaries(several=len(spec.nodes) > 1, selected=selected)


def _check_binaries(spec: TestSpec) -> None:
    """Reject versions on this machine that are missing or cannot run the test."""
    several, binaries = len(spec.nodes) > 1, _selected_binaries(spec)
    if upgrade := _upgrade_directory(spec):
        upgrade = find_binaries(several=several, selected=f"{upgrade}/postgres")
        try:
            launch.reject_other_major(binaries, upgrade)
        except launch.OtherMajor as error:
            raise Unsupported(str(error)) from None


def find_binaries(*, several: bool = False, selected: str | None = None) -> str:
    """Return the directory of PostgreSQL's programs on this machine. See ``launch.find_binaries``.

    Raises:
        NotInstalled: PostgreSQL is not installed.
        Unsupported: the installed version is too old for several nodes.
    """
    try:
        return launch.find_binaries(several=several, selected=selected)
    except launch.NotFound as error:
        raise NotInstalled(str(error)) from None
    except launch.TooOld as error:
        raise Unsupported(str(error)) from None


def cause_of(spec: TestSpec, kind: str, settings: Mapping[str, str]) -> str:
    """Describe the setting in ``settings`` that explains this kind of anomaly, or return "".

    >>> spec = TestSpec(workload="register", nemesis=("kill",), nodes=("n1",))
    >>> cause_of(spec, "lost-write", {"synchronous_commit": "off"})
    'with synchronous_commit=off, a commit is acknowledged before it is on disk, so a kill may lose it'
    >>> cause_of(spec, "lost-write", {"synchronous_commit": "on"})
    ''
    """
    may_lose_unsynced = has_setting(settings, "fsync", "off") and may_have_failed(spec, "power")
    if may_lose_unsynced and kind == NODE_CRASH:
        return "with fsync=off, a power loss may corrupt the database"
    if not is_late(kind):
        return ""
    if len(spec.nodes) > 1 and reads_own_node(spec):
        return "read-from=eventual reads from standbys, which lag behind the primary"
    existing = has_endpoints(spec)
    if existing and has_setting(settings, "in_hot_standby", "on"):
        return "one of the servers is a standby, which lags behind the primary"
    if has_setting(settings, "synchronous_commit", "off") and may_have_failed(
        spec, "kill", "power"
    ):
        return (
            "with synchronous_commit=off, a commit is acknowledged before it is on disk, so "
            "a kill may lose it"
        )
    has_standbys = len(spec.nodes) > 1 or existing
    if has_standbys and may_have_failed(spec, "kill", "pause", "partition", "one-way"):
        for name, value in (("synchronous_standby_names", ""), ("synchronous_commit", "local")):
            if has_setting(settings, name, value):
                return (
                    f"with {name}={value or chr(39) * 2}, a commit does not wait for any "
                    "standby, so it may be missing from a standby that is promoted"
                )
    if may_lose_unsynced:
        return "with fsync=off, a commit may not be on disk, so a power loss may lose it"
    return ""
