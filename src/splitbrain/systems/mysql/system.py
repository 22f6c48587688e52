"""The ``mariadb`` system. The name ``mysql`` also selects it, unless ``_variant`` prefers Oracle's.

The test either starts one MariaDB server on each node, or uses existing servers. On those, it
injects only faults between clients and servers. It writes to a new table, and drops it at the end.
"""

from __future__ import annotations

import os
import re
import secrets
import subprocess
from collections.abc import Mapping, Sequence
from typing import Final, Literal

from msgspec.structs import replace

import splitbrain as sb
from splitbrain import (
    Dialect,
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
from splitbrain.systems.common.options import (
    READ_FROM,
    ReplicationOptions,
    reject_server_options,
    reject_value,
)
from splitbrain.systems.common.pods import OPERATOR_TIMEOUTS, has_existing_replicas
from splitbrain.systems.common.sql_guarantees import (
    AFTER_LOSS,
    FAULT_MODEL,
    SINGLE_KEYS,
    has_setting,
    is_late,
    isolation_of,
    may_vary_isolation,
)
from splitbrain.systems.mysql.deployment import MySqlDeployment
from splitbrain.systems.mysql.endpoints import MysqlServer, servers_of
from splitbrain.systems.mysql.launch import JOIN, USER, command
from splitbrain.systems.mysql.oracle.launch import find_server
from splitbrain.systems.mysql.oracle.options import OracleOptions
from splitbrain.systems.mysql.replication import (
    GALERA_PORTS,
    GALERA_PROVIDER,
    galera_settings,
    replica_settings,
)

_FORBIDDEN_BY_SNAPSHOTS: Final = frozenset(
    {
        "G-monotonic",
        "G-single",
        "G-nonadjacent",
        "G-single-predicate",
        "G-nonadjacent-predicate",
        "lost-update",
        "dirty-update",
        "fractured-read",
        "internal",
        "wrong-total",
    }
)
"""Anomaly kinds that snapshot isolation forbids, and that can occur without replication lag."""
_ORACLE_VERSION: Final = re.compile(r"[\d.]+($|\||-\d|-commercial|-log)")
"""Compatible servers, such as MariaDB and TiDB, append their own name to the version."""

_REJOIN_S: Final = 5.0
"""Roughly how long a killed Galera node takes to resynchronize."""
ISOLATION: Final[Mapping[str, str]] = {
    "serializable": "serializable",
    "repeatable-read": "snapshot-isolation",
    "read-committed": "read-committed",
    "read-uncommitted": "read-uncommitted",
}
"""Maps each isolation level to the consistency model that it guarantees.

According to the manual, all reads of a repeatable read transaction use the snapshot of its first
read. That amounts to snapshot isolation, but only with ``innodb_snapshot_isolation``.
"""
_GALERA: Final = "galera"
_REPLICATION: Final = ("asynchronous", "semi-synchronous", _GALERA)


class MySqlOptions(ReplicationOptions, owner="mysql"):
    innodb_snapshot_isolation: Literal["on", "off"] | None = option(
        None,
        "The innodb_snapshot_isolation setting of the servers that splitbrain starts. If it "
        "is 'on', a transaction cannot change rows that are newer than its snapshot. MariaDB "
        "11.6 and later enable it by default.",
    )
    wsrep_sync_wait: int = option(
        0,
        "Bit mask that selects which statements wait until their node has applied all "
        "earlier commits. Add up the values that you need: 1 (reads), 2 (UPDATE and DELETE), "
        "4 (INSERT) and 8 (SHOW). Applies only with replication=galera.",
        between=(0, 15),
    )
    innodb_flush_log_at_trx_commit: int | None = option(
        None,
        "The innodb_flush_log_at_trx_commit setting of the servers that splitbrain starts. "
        "With 1 (the server's default), the log is synced at every commit. With 2, it is "
        "written at every commit but synced once a second, so a power loss may lose commits. "
        "With 0, it is written and synced once a second, so killing the server may also lose "
        "commits.",
        between=(0, 2),
    )
    log_bin: Literal["on", "off"] = option(
        "off",
        "Whether the servers that splitbrain starts write a binary log. Without one, "
        "MariaDB's clients can read a committed write before it is on disk, and that write is "
        "lost if the server is then killed. For Oracle MySQL, the default is 'on'.",
    )


def replication_of(spec: TestSpec) -> str:
    """Return the kind of replication, or "" for a single server or existing servers."""
    if len(spec.nodes) == 1 or spec.has_endpoints:
        return ""
    return MySqlOptions.of(spec).replication or _REPLICATION[0]


def has_oracle_options(spec: TestSpec) -> bool:
    return not spec.options.keys().isdisjoint(OracleOptions.declarations())


def _galera_reads_lag(spec: TestSpec) -> bool:
    return replication_of(spec) == _GALERA and not reads_wait(
        MySqlOptions.of(spec).wsrep_sync_wait
    )


def require_snapshot_isolation_support(server: str) -> None:
    """Raise Unsupported if the installed MariaDB does not have innodb_snapshot_isolation."""
    setting = "--innodb-snapshot-isolation=on"
    answer = subprocess.run(
        [server, "--no-defaults", setting, "--verbose", "--help"], capture_output=True
    )
    if answer.returncode:
        version = subprocess.run([server, "--version"], capture_output=True, text=True).stdout
        raise Unsupported(
            "option innodb-snapshot-isolation requires MariaDB 10.6.18 or later, but this "
            f"machine has {' '.join(version.split())}",
            option="innodb-snapshot-isolation",
        )


def _is_galera(spec: TestSpec) -> bool:
    return replication_of(spec) == _GALERA


def _has_replicas(spec: TestSpec) -> bool:
    return replication_of(spec) not in ("", _GALERA)


def _has_binary_log(spec: TestSpec) -> bool:
    return _has_replicas(spec) or MySqlOptions.of(spec).log_bin == "on"


def _other_replication(spec: TestSpec) -> Sequence[str]:
    """Return the kinds of replication that are available besides the default."""
    if len(spec.nodes) == 1:
        return ()
    has_galera = not spec.uses_local_programs or os.path.exists(GALERA_PROVIDER)
    return _REPLICATION[1:] if has_galera else _REPLICATION[1:-1]


def _other_isolation(spec: TestSpec) -> Sequence[str]:
    """Return the other isolation levels whose guarantee the server keeps with its settings."""
    if not may_vary_isolation(spec):
        return ()
    has_snapshots = MySqlOptions.of(spec).innodb_snapshot_isolation == "on"
    return ("repeatable-read", "read-committed") if has_snapshots else ("read-committed",)


class MySqlSystem(SqlDatabase):
    """MariaDB servers that splitbrain starts, or any MySQL-compatible database (--endpoints)."""

    name = "mysql"
    levels = ISOLATION
    server = sb.Server(
        requires=dict.fromkeys(("mariadbd", "mariadb-install-db"), "mariadb-server"),
        ports=GALERA_PORTS,
        same_addresses=_is_galera,
        data_files=("database/ib_logfile0", "database/splitbrain_*/*.ibd"),
        native=True,
        drops_root=True,
    )
    driver = Driver(requires={"pymysql": "splitbrain[mysql]"}, schemes=("mysql", "mariadb"))
    options: type[Options] = MySqlOptions
    Deployment: type[MySqlDeployment] = MySqlDeployment
    variations = Variations(
        options={
            "replication": _other_replication,
            "wsrep-sync-wait": OnlyIf(_is_galera, 1, 15),
            "log-bin": OnlyIf(lambda spec: len(spec.nodes) == 1, "on"),
            "innodb-snapshot-isolation": OnlyIf(lambda spec: spec.uses_local_programs, "on"),
        },
        client_options={"isolation": _other_isolation},
        settings={
            "innodb-buffer-pool-size": ("8M",),
            "innodb-log-file-size": ("4M",),
            "innodb-log-buffer-size": ("2M",),
            "innodb-max-dirty-pages-pct": (0,),
            "innodb-purge-batch-size": (1,),
            "innodb-adaptive-hash-index": ("ON",),
            "innodb-rollback-on-timeout": ("ON",),
            "innodb-default-row-format": ("redundant",),
            "table-open-cache": (10,),
            "thread-handling": ("pool-of-threads",),
            "max-binlog-size": OnlyIf(_has_binary_log, 4096, 65536),
            "sync-binlog": OnlyIf(_has_binary_log, 1),
            "slave-parallel-threads": OnlyIf(_has_replicas, 2, 8),
        },
        nodes=(1, 3),
    )

    def __init__(self) -> None:
        self.password = secrets.token_urlsafe(16)
        self.driver = replace(
            self.driver, login={"MYSQL_USER": USER, "MYSQL_PWD": self.password}
        )

    def replication(self, spec: TestSpec) -> str:
        return replication_of(spec)

    def timeouts(self, spec: TestSpec) -> Timeouts:
        if has_existing_replicas(spec):
            return OPERATOR_TIMEOUTS
        if not replication_of(spec):
            return super().timeouts(spec)
        return Timeouts(
            election_s=_REJOIN_S if _is_galera(spec) else self.election_s,
            operation_s=_REJOIN_S,
            failover_s=0,  # Galera has no leader, and replicas are never promoted
        )

    def alternative(self, spec: TestSpec) -> str:
        """Return the system that a new test should use instead of ``mysql``, or ""."""
        if spec.system != "mysql" or spec.has_endpoints:
            return ""
        if MySqlOptions.of(spec).replication == "group" or has_oracle_options(spec):
            return "oracle-mysql"
        if not spec.uses_local_programs or not find_server(spec):
            return ""
        is_selected = Installation(spec).directory
        return "oracle-mysql" if is_selected or not Installation(spec).find("mariadbd") else ""

    def connection_url(self, addresses: Sequence[str]) -> str:
        return "" if addresses[1:] else f"mysql://{USER}:{self.password}@{addresses[0]}"

    def _setting_flags(self, spec: TestSpec) -> list[str]:
        """Return flags for the test's settings. A version without a setting only logs a warning."""
        return [
            f"--loose-{name}={value}"
            for name, value in self.variations.settings_for(spec).items()
        ]

    def consistency(self, spec: TestSpec) -> str:
        """Return the consistency model that transactions guarantee with the test's options.

        On a single server, every commit is visible before it is acknowledged. Existing servers may
        be lagging replicas, so a client is only guaranteed to read its own writes. The same is true
        of Galera unless reads wait, and the strictest level across Galera nodes is snapshot
        isolation. A replica applies commits late, but in the order of its primary.
        """
        level, replication = ISOLATION[isolation_of(spec)], replication_of(spec)
        if replication == _GALERA:
            level = level.replace("serializable", "snapshot-isolation")
        if has_existing_replicas(spec) and reads_own_node(spec):
            return level
        if spec.has_endpoints or _galera_reads_lag(spec):
            return f"strong-session-{level}"
        if replication not in ("", _GALERA) and reads_own_node(spec):
            return level
        return f"strong-{level}"

    def faults(self, spec: TestSpec) -> FaultModel:
        """Return the tolerated faults. A single server without a binary log tolerates power loss.

        Partitions and pauses are excluded if they would make single-key reads stale.
        """
        reads_may_lag = reads_own_node(spec) or _galera_reads_lag(spec)
        guarantee = StandardOptions.of(spec).guarantee
        if reads_may_lag and spec.vocabulary == "kv" and guarantee != "eventual":
            return FaultModel([Fault.KILL])
        if len(spec.nodes) == 1 and MySqlOptions.of(spec).log_bin == "off":
            return FaultModel([*FAULT_MODEL, Fault.POWER])
        return FaultModel(FAULT_MODEL)

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Describe the server setting that allows this kind of anomaly, or return ""."""
        allowed = super().explain(spec, kind)
        return allowed or cause_of(spec, kind, replication_of(spec), settings)

    def validate(self, spec: TestSpec) -> None:
        if has_oracle_options(spec) and not spec.load:
            raise RequestError(
                "the options group-replication-* and "
                "rpl-semi-sync-source-timeout apply only to Oracle MySQL servers that splitbrain "
                "starts. Remove them, or use --system oracle-mysql without --endpoints"
            )
        if servers_of(spec):
            reject_server_options(spec, MySqlOptions.declarations())
            return
        replication, read_from = replication_of(spec), StandardOptions.of(spec).read_from
        if replication:
            reject_value("replication", replication, "mysql", _REPLICATION)
        if read_from not in READ_FROM or (read_from == "eventual" and replication == _GALERA):
            raise RequestError(
                f"invalid value {read_from} for option read-from: mysql supports 'leader' "
                "(read from the primary) and 'eventual' (read from replicas). With "
                "replication=galera, only 'leader' is allowed, because Galera has no "
                "separate replicas.",
                option="read-from",
            )
        server = Installation(spec).find("mariadbd")
        snapshots = MySqlOptions.of(spec).innodb_snapshot_isolation
        if server and snapshots is not None and spec.uses_local_programs:
            require_snapshot_isolation_support(server)

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """Return the node's command. A restart reuses the database from the first start."""
        options = MySqlOptions.of(spec)
        host, port = split_address(node.address)
        settings = [
            f"--bind-address={host}",
            f"--port={port}",
            # The minimum is 1 s. The default of 50 s is longer than many tests.
            f"--innodb-lock-wait-timeout={max(1, int(op_timeout_of(self, spec) / 2))}",
            # A paused server keeps old connections
            f"--max-connections={100 + 4 * spec.concurrency}",
        ]
        if (snapshots := options.innodb_snapshot_isolation) is not None:
            settings.append(f"--innodb-snapshot-isolation={snapshots}")
        if options.log_bin == "on":
            settings.append("--log-bin=binlog")
        first_start = ""
        replication = replication_of(spec)
        if replication == _GALERA:
            settings += galera_settings(node, links, options.wsrep_sync_wait)
            first_start = "--wsrep-new-cluster" if node.name == spec.nodes[0] else JOIN
        elif replication:
            index = spec.nodes.index(node.name)
            semi_synchronous = replication == "semi-synchronous"
            settings += replica_settings(index, semi_synchronous=semi_synchronous)
        # This follows Galera's settings, so that it overrides their default.
        if (flush := options.innodb_flush_log_at_trx_commit) is not None:
            settings.append(f"--innodb-flush-log-at-trx-commit={flush}")
        settings += self._setting_flags(spec)
        return Program(
            name="mariadb",
            argv=command(node.data_dir, self.password, settings, first=first_start),
        )

    def credentials(self, address: str) -> MysqlServer:
        host, port = split_address(address)
        return MysqlServer(host=host, port=port, user=USER, password=self.password, tls=False)

    @property
    def dialect(self) -> Dialect:  # type: ignore[override] # its module imports the driver
        from splitbrain.systems.mysql.session import DIALECT

        return DIALECT

    def known_dialect(self, spec: TestSpec) -> Dialect | None:
        return None if spec.has_endpoints else self.dialect


def cause_of(
    spec: TestSpec, kind: str, replication: str, settings: Mapping[str, str] | None = None
) -> str:
    """Describe the server setting that explains this kind of anomaly, or return "".

    Args:
        spec: the test.
        kind: the kind of the anomaly.
        replication: the kind of replication, or "" for a single server or existing servers.
        settings: the servers' settings, or None if they are unknown, as in old runs.

    >>> option = {"isolation": "repeatable-read"}
    >>> spec = TestSpec(workload="mini", vocabulary="txn", options=option)
    >>> cause_of(spec, "lost-update", "", {"innodb_snapshot_isolation": "OFF"})[:59]
    'without innodb_snapshot_isolation, a transaction can update'
    >>> cause_of(spec, "lost-update", "", {"innodb_snapshot_isolation": "ON"})
    ''
    """
    if settings is None:
        settings = {} if spec.has_endpoints else _initial_settings(spec, replication)
    if cause := _replication_cause(spec, kind, replication, settings):
        return cause
    synced_late = has_setting(settings, "innodb_flush_log_at_trx_commit", "2")
    if kind in SINGLE_KEYS and synced_late and may_have_fault(spec, "power"):
        return (
            "with innodb_flush_log_at_trx_commit=2, a commit is acknowledged before it is "
            "on disk, so a power loss may lose it"
        )
    unsynced_log = has_setting(settings, "log_bin", "ON") and has_setting(
        settings, "sync_binlog", "0"
    )
    if kind in SINGLE_KEYS and unsynced_log and may_have_fault(spec, "power"):
        return (
            "with sync_binlog=0, the binary log is not synced, and commits that are missing "
            "from it after a power loss are rolled back"
        )
    may_have_ended = may_have_fault(spec, "kill", "power", "disk-error", "disk-full")
    if kind in SINGLE_KEYS and not replication and may_have_ended:
        if has_setting(settings, "innodb_flush_log_at_trx_commit", "0"):
            return (
                "with innodb_flush_log_at_trx_commit=0, a commit is acknowledged before it "
                "is written to the log, so a kill may lose it"
            )
        if has_setting(settings, "log_bin", "OFF"):
            return (
                "without the binary log (log_bin=OFF), other transactions see a commit "
                "before it is on disk, so a kill or a failed sync may lose it"
            )
    repeatable_read = spec.vocabulary == "txn" and isolation_of(spec) == "repeatable-read"
    if (
        repeatable_read
        and kind in _FORBIDDEN_BY_SNAPSHOTS
        and has_setting(settings, "innodb_snapshot_isolation", "OFF")
    ):
        return (
            "without innodb_snapshot_isolation, a transaction can update rows that other "
            "transactions have changed since its snapshot"
        )
    is_oracle = _ORACLE_VERSION.match(settings.get("version", ""))
    if repeatable_read and kind in _FORBIDDEN_BY_SNAPSHOTS and is_oracle:
        return (
            "with isolation=repeatable-read, MySQL reads from a snapshot, but a write changes "
            "the newest version of its row and makes that version visible to the transaction"
        )
    return ""


def _replication_cause(
    spec: TestSpec, kind: str, replication: str, settings: Mapping[str, str]
) -> str:
    if is_late(kind):
        if has_setting(settings, "wsrep_on", "ON") and not reads_wait(
            settings["wsrep_sync_wait"]
        ):
            return (
                f"with wsrep_sync_wait={settings['wsrep_sync_wait']}, a Galera node serves "
                "reads before it has applied the latest commits from other nodes"
            )
        has_replicas = replication not in ("", _GALERA) or has_existing_replicas(spec)
        if has_replicas and reads_own_node(spec):
            return "read-from=eventual reads from replicas, which lag behind the primary"
    is_loss = is_late(kind) or kind in AFTER_LOSS
    if is_loss and has_setting(settings, "replication", "asynchronous"):
        return (
            "with asynchronous replication, a commit does not wait for any replica, so it may be "
            "missing from a replica that is promoted"
        )
    return ""


def reads_wait(sync_wait: object) -> bool:
    """Whether the bit mask ``wsrep_sync_wait`` makes reads wait. Its other bits are ignored.

    >>> reads_wait(1), reads_wait("7"), reads_wait(6)
    (True, True, False)
    """
    return bool(int(str(sync_wait)) & 1)


def _initial_settings(spec: TestSpec, replication: str) -> Mapping[str, str]:
    """Return the settings that MariaDB 10.11 has with the test's options."""
    options = MySqlOptions.of(spec)
    return {
        "innodb_snapshot_isolation": (options.innodb_snapshot_isolation or "off").upper(),
        "log_bin": options.log_bin.upper(),
        "wsrep_on": "ON" if replication == _GALERA else "OFF",
        "wsrep_sync_wait": str(options.wsrep_sync_wait),
    }
