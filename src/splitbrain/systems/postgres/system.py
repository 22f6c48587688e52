"""The ``postgres`` system.

The test either starts one server on each node (a single server, or a primary with standbys), or
uses existing servers. On those, it writes to a new schema, which it drops at the end.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from splitbrain import (
    Dialect,
    Driver,
    Fault,
    FaultModel,
    Installation,
    Links,
    Node,
    NotInstalled,
    OnlyIf,
    Options,
    Program,
    Server,
    SqlDatabase,
    StandardOptions,
    TestSpec,
    Timeouts,
    Unsupported,
    Variations,
    may_have_fault,
    op_timeout_of,
    option,
    reads_own_node,
    split_address,
)
from splitbrain.systems.common.failover import Group
from splitbrain.systems.common.options import (
    DISK_FAULTS,
    FailoverOptions,
    ReplicationOptions,
    has_several_nodes,
    reject_read_from,
    reject_server_options,
    reject_value,
)
from splitbrain.systems.common.pods import OPERATOR_TIMEOUTS, has_existing_replicas
from splitbrain.systems.common.sql_guarantees import (
    AFTER_LOSS,
    FAULT_MODEL,
    has_setting,
    is_late,
    isolation_of,
    may_vary_isolation,
)
from splitbrain.systems.postgres import launch
from splitbrain.systems.postgres.archive import pack
from splitbrain.systems.postgres.deployment import PostgresDeployment
from splitbrain.systems.postgres.launch import PASSWORD, USER

_ISOLATION: Final[Mapping[str, str]] = {
    "serializable": "serializable",
    "repeatable-read": "snapshot-isolation",
    "read-committed": "read-committed",
    "read-uncommitted": "read-committed",
}
"""Maps each isolation level to the consistency model that it guarantees."""
_REPLICATION: Final = ("synchronous", "asynchronous")
_RETRY_MS: Final = 100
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


def _major_version(binaries: str) -> float:
    major = launch.major_version(binaries)
    return float(major) if major[0].isdigit() else 0


def _since(major: int) -> Callable[[TestSpec], bool]:
    """Return a condition that holds if the servers are known to have at least this version."""
    return lambda spec: (
        spec.uses_local_programs and _major_version(_selected_binaries(spec)) >= major
    )


def check_binaries(spec: TestSpec) -> None:
    """Reject versions on this machine that are missing or cannot run the test."""
    several, binaries = len(spec.nodes) > 1, _selected_binaries(spec)
    if upgrade := Installation(spec).upgrade_directory:
        upgrade = find_binaries(several=several, selected=f"{upgrade}/postgres")
        try:
            launch.reject_other_major(binaries, upgrade)
        except launch.OtherMajor as error:
            raise Unsupported(str(error)) from None


class PostgresSystem(SqlDatabase):
    """PostgreSQL servers that splitbrain starts, or an existing database (--endpoints)."""

    name = "postgres"
    levels = _ISOLATION
    election_s = 1.0  # enough for a killed server to restart, even on a busy disk
    server = Server(
        requires={"postgres": "postgresql"},
        check_installation=check_binaries,
        data_files=("database/pg_wal/0*", "database/base/*/16*"),  # the WAL and user tables
        native=True,
        launcher=True,
        drops_root=True,
    )
    driver = Driver(
        requires={"psycopg": "splitbrain[postgres]"}, schemes=("postgresql", "postgres")
    )
    options: type[Options] = PostgresOptions
    Deployment = PostgresDeployment
    variations = Variations(
        options={"failover-after-s": OnlyIf(has_several_nodes, 1.0)},
        client_options={
            "isolation": OnlyIf(may_vary_isolation, "repeatable-read", "read-committed"),
        },
        presets={"always": {"failover-after-s": 1.0}},
        settings={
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
        },
        nodes=(1, 1, 1, 3),  # a single server starts quickly, and withstands the most faults
    )

    def __init__(self) -> None:
        self.password = secrets.token_urlsafe(16)
        login = {"PGUSER": USER, "PGPASSWORD": self.password, "PGDATABASE": "postgres"}
        self.driver = replace(self.driver, login=login)

    def timeouts(self, spec: TestSpec) -> Timeouts:
        if has_existing_replicas(spec):
            return OPERATOR_TIMEOUTS
        has_failover = len(spec.nodes) > 1 and not spec.has_endpoints
        failover_s = self.group(spec).patience_s
        election_s = self.election_s
        if has_failover:
            election_s += failover_s
        return replace(super().timeouts(spec), election_s=election_s)

    def faults(self, spec: TestSpec) -> FaultModel:
        """A single server also tolerates power loss and disk faults."""
        storage = (Fault.POWER, *DISK_FAULTS) if len(spec.nodes) == 1 else ()
        return FaultModel(
            (*FAULT_MODEL, *storage),
            also=("clock", "checkpoint", "vacuum", "transfer", "upgrade"),
        )

    def connection_url(self, addresses: Sequence[str]) -> str:
        query = "?target_session_attrs=read-write" if addresses[1:] else ""
        return f"postgresql://{USER}:{self.password}@{','.join(addresses)}/postgres{query}"

    def consistency(self, spec: TestSpec) -> str:
        """Return the consistency model that transactions guarantee with the test's options.

        On a single server, every commit is visible before it is acknowledged. Existing servers may
        be lagging standbys, so a client is only guaranteed to read its own writes. A standby
        applies commits late and in log order. That order can differ from the one in which they
        became visible on the primary, which allows a long fork.
        """
        level = _ISOLATION[isolation_of(spec)]
        if spec.has_endpoints and not (has_existing_replicas(spec) and reads_own_node(spec)):
            return f"strong-session-{level}"
        if len(spec.nodes) > 1 and reads_own_node(spec):
            return level if level == "read-committed" else "parallel-snapshot-isolation"
        return f"strong-{level}"

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Describe the server setting that explains this kind of anomaly, or return ""."""
        allowed = super().explain(spec, kind)
        return allowed or cause_of(spec, kind, settings or {})

    def validate(self, spec: TestSpec) -> None:
        from splitbrain.systems.postgres.session import endpoints_of

        if endpoints_of(spec):
            reject_server_options(spec, PostgresOptions.declarations())
            return
        reject_read_from(spec, "PostgreSQL")
        reject_value(
            "replication", PostgresOptions.of(spec).replication, "PostgreSQL", _REPLICATION
        )

    @property
    def dialect(self) -> Dialect:  # type: ignore[override] # its module imports the driver
        from splitbrain.systems.postgres.session import DIALECT

        return DIALECT

    def known_dialect(self, spec: TestSpec) -> Dialect | None:
        """Omit the features that the installed version is missing."""
        if spec.has_endpoints or not spec.uses_local_programs:
            return None
        major = launch.major_version(_selected_binaries(spec))
        number = float(major) if major[0].isdigit() else 0
        return msgspec.structs.replace(
            self.dialect,
            system=f"PostgreSQL {major}",
            index=self.dialect.index if number >= _GENERATED_COLUMNS_SINCE else (),
            merge=number >= _MERGE_SINCE,
        )

    def group(self, spec: TestSpec) -> Group:
        options = PostgresOptions.of(spec)
        return Group(
            nodes=spec.nodes,
            synchronous=options.replication != "asynchronous",
            patience_s=options.failover_after_s,
        )

    def server_arguments(self, spec: TestSpec, node: str) -> list[str]:
        """Return the settings of a node's server as NAME=VALUE. The last value of a name applies."""
        options = PostgresOptions.of(spec)
        settings = [
            f"synchronous_commit={options.synchronous_commit}",
            f"fsync={options.fsync}",
            "deadlock_timeout=100",  # the default of 1 s is too long for a short test
            f"lock_timeout={round(500 * op_timeout_of(self, spec))}",
            f"max_connections={100 + 4 * spec.concurrency}",  # a paused server keeps old connections
        ]
        if StandardOptions.of(spec).sql_access:
            settings.append("seq_page_cost=100")  # or the planner would scan such small tables
        settings += [
            f"{name}={value}" for name, value in self.variations.settings_for(spec).items()
        ]
        if len(spec.nodes) > 1:
            settings += self._replication_settings(spec, node)
        return settings

    def _replication_settings(self, spec: TestSpec, node: str) -> tuple[str, ...]:
        return settings_of(self.group(spec), node)

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """Return the node's command. A restart reuses the database from the first start."""
        argv = [node.python, "-I", "-S", f"{node.config_dir}/launch.pyz"]
        if len(spec.nodes) > 1:
            argv.append(launch.MANAGED)
        return Program(
            name="postgres",
            argv=(*argv, node.data_dir, node.address, *self.server_arguments(spec, node.name)),
            environment={
                PASSWORD: self.password,
                launch.UPGRADE: Installation(spec).upgrade_directory,
                launch.FAST_SHUTDOWN: "1"
                if {"restart", "upgrade"} & {*spec.fault_names}
                else "",
            },
            files={"launch.pyz": pack(f"from {launch.__name__} import main; main()")},
        )

    def connection_string(self, address: str) -> str:
        """Return a connection string that overrides the user's PG* environment variables."""
        host, port = split_address(address)
        return (
            f"host={host} hostaddr={host} port={port} dbname=postgres user={USER} "
            f"password={self.password} sslmode=disable gssencmode=disable channel_binding=prefer "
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


def _selected_binaries(spec: TestSpec) -> str:
    directory = Installation(spec).directory
    selected = directory and f"{directory}/postgres"
    return find_binaries(several=len(spec.nodes) > 1, selected=selected)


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
    may_lose_unsynced = has_setting(settings, "fsync", "off") and may_have_fault(spec, "power")
    if may_lose_unsynced and kind == "node-crash":
        return "with fsync=off, a power loss may corrupt the database"
    if not is_late(kind) and not (spec.traits.controls_endpoints and kind in AFTER_LOSS):
        return ""
    if len(spec.nodes) > 1 and reads_own_node(spec) and kind != "incompatible-order":
        return "read-from=eventual reads from standbys, which lag behind the primary"
    existing = spec.has_endpoints
    if existing and has_setting(settings, "in_hot_standby", "on"):
        return "one of the servers is a standby, which lags behind the primary"
    if has_setting(settings, "synchronous_commit", "off") and may_have_fault(
        spec, "kill", "power"
    ):
        return (
            "with synchronous_commit=off, a commit is acknowledged before it is on disk, so "
            "a kill may lose it"
        )
    has_standbys = len(spec.nodes) > 1 or existing
    if has_standbys and may_have_fault(spec, "kill", "pause", "partition", "one-way"):
        for name, value in (("synchronous_standby_names", ""), ("synchronous_commit", "local")):
            if has_setting(settings, name, value):
                return (
                    f"with {name}={value or chr(39) * 2}, a commit does not wait for any "
                    "standby, so it may be missing from a standby that is promoted"
                )
    if may_lose_unsynced:
        return "with fsync=off, a commit may not be on disk, so a power loss may lose it"
    return ""
