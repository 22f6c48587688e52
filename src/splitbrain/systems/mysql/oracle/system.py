"""The ``oracle-mysql`` system, which starts one of Oracle's MySQL servers on each node."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from splitbrain import (
    Dialect,
    Fault,
    FaultModel,
    Installation,
    Limit,
    Links,
    Node,
    NotInstalled,
    OnlyIf,
    Program,
    RequestError,
    Server,
    SqlDatabase,
    StandardOptions,
    TestSpec,
    Timeouts,
    Unsupported,
    Variations,
    may_have_fault,
    op_timeout_of,
    operation,
    reads_own_node,
    split_address,
)
from splitbrain.systems.common.options import (
    FailoverOptions,
    dotted,
    has_several_nodes,
    reject_read_from,
    reject_value,
)
from splitbrain.systems.common.replication import Replication
from splitbrain.systems.common.sql_guarantees import FAULT_MODEL, is_late, may_vary_isolation
from splitbrain.systems.mysql.deployment import MySqlDeployment
from splitbrain.systems.mysql.oracle.group import ReplicationGroup, group_settings
from splitbrain.systems.mysql.oracle.launch import find_server, server_program
from splitbrain.systems.mysql.oracle.options import OracleOptions
from splitbrain.systems.mysql.oracle.replicas import (
    Replicas,
    replica_settings,
    transaction_count,
)
from splitbrain.systems.mysql.system import (
    ISOLATION,
    MySqlOptions,
    MySqlSystem,
    cause_of,
    replication_of,
)

if TYPE_CHECKING:
    pass

_ASYNC: Final = "asynchronous"
_SEMI: Final = "semi-synchronous"
_GROUP: Final = "group"
_OLDEST: Final = (8, 0, 27)
_MAX_MEMBERS: Final = 9
_EXPEL_S: Final = 7.0
"""Roughly how long a group takes to expel an unresponsive member and elect a primary."""
_SETTINGS: Final = (
    "SHOW GLOBAL VARIABLES WHERE variable_name IN ('version', 'innodb_flush_log_at_trx_commit', "
    "'log_bin', 'sync_binlog', 'rpl_semi_sync_source_timeout', 'group_replication_consistency', "
    "'group_replication_single_primary_mode')"
)


def _why_no_transfer(spec: TestSpec) -> str | None:
    if _is_multi_primary(spec):
        return "needs a single primary, but group-replication-mode is multi-primary"
    return None


def _is_group(spec: TestSpec) -> bool:
    return replication_of(spec) == _GROUP


def _is_multi_primary(spec: TestSpec) -> bool:
    return OracleOptions.of(spec).group_replication_mode == "multi-primary"


def _allows_multi_primary(spec: TestSpec) -> bool:
    isolation = StandardOptions.given(spec).isolation
    return _is_group(spec) and isolation not in ("serializable", "repeatable-read")


def _check_server(spec: TestSpec) -> None:
    server = find_server(spec)
    if server is None:
        raise NotInstalled(
            "oracle-mysql requires Oracle's mysqld, which was not found. Install it with "
            "'micromamba create -y -p ./servers/mysql -c conda-forge mysql-server', and add "
            "--option binaries=servers/mysql/bin. To test MariaDB, use --system mariadb."
        )
    _, version = Installation.version(server)
    if version < _OLDEST:
        raise Unsupported(
            f"oracle-mysql requires MySQL {dotted(_OLDEST)} or later, but {server} is version "
            f"{dotted(version)}. Start that server yourself, and pass it with --endpoints"
        )


class _AllOptions(OracleOptions, FailoverOptions):
    pass


class OracleDeployment(MySqlDeployment):
    def dialect(self) -> Dialect:
        dialect = super().dialect()
        return dialect if self.spec.has_endpoints else replace(dialect, settings=_SETTINGS)

    def replicate(self) -> Replication:
        credentials = self.system.credentials
        if _is_group(self.spec):
            return ReplicationGroup(self, credentials(self.address(self.spec.nodes[0])))
        return Replicas(self, credentials, semi_synchronous=replication_of(self.spec) == _SEMI)

    async def is_following(self, replica: str) -> bool:
        query = (
            "SELECT count(*) FROM performance_schema.replication_connection_status "
            "WHERE service_state = 'ON'"
        )
        return bool(await self._last_value(replica, query))

    async def applied_position(self, node: str) -> int:
        return transaction_count(await self._last_value(node, "SELECT @@gtid_executed"))

    @operation(unless=_why_no_transfer)
    async def transfer_leader(self, leader: str, to: str) -> None:
        await self.replication.switch_over(to)


class OracleMySqlSystem(MySqlSystem):
    """Oracle MySQL servers: a single one, a primary with replicas, or Group Replication."""

    name = "oracle-mysql"
    server = Server(
        requires={"mysqld": "mysql-server"},
        check_installation=_check_server,
        ports=("group",),
        same_addresses=_is_group,
        data_files=("database/#innodb_redo/#ib_redo*[0-9]", "database/splitbrain_*/*.ibd"),
        native=True,
    )
    options = _AllOptions
    Deployment = OracleDeployment
    variations = Variations(
        options={
            "replication": OnlyIf(has_several_nodes, _SEMI, _GROUP),
            "group-replication-mode": OnlyIf(_allows_multi_primary, "multi-primary"),
            "group-replication-consistency": OnlyIf(_is_group, "before-and-after"),
            "failover-after-s": OnlyIf(lambda spec: replication_of(spec) == _SEMI, 1.0),
        },
        # MySQL documents that repeatable-read is weaker than the snapshot isolation that is checked.
        client_options={
            "isolation": OnlyIf(may_vary_isolation, "read-committed"),
        },
        settings={
            "innodb-buffer-pool-size": ("16M",),
            "innodb-redo-log-capacity": ("8M",),
            "innodb-log-buffer-size": ("1M",),
            "innodb-log-writer-threads": ("ON", "OFF"),  # the default depends on the version
            "innodb-adaptive-hash-index": ("ON", "OFF"),
            "innodb-max-dirty-pages-pct": (0,),
            "innodb-purge-batch-size": (1,),
            "innodb-rollback-on-timeout": ("ON",),
            "max-binlog-size": (4096, 65536),
            "binlog-group-commit-sync-delay": (500, 5000),  # microseconds
            "binlog-transaction-compression": ("ON",),
            "replica-parallel-workers": OnlyIf(has_several_nodes, 1, 16),
            "group-replication-compression-threshold": OnlyIf(_is_group, 1),
            "group-replication-communication-max-message-size": OnlyIf(_is_group, 256),
        },
        nodes=(1, 3, 3),
    )

    def timeouts(self, spec: TestSpec) -> Timeouts:
        if spec.traits.has_fixed_configuration:
            return super().timeouts(spec)
        failover_s = FailoverOptions.of(spec).failover_after_s if replication_of(spec) else 0.0
        restart_s = 2.0
        election_s = _EXPEL_S if _is_group(spec) else restart_s + failover_s
        return replace(super().timeouts(spec), election_s=election_s, failover_s=None)

    def isolation(self, spec: TestSpec) -> str:
        """Default to the level that MySQL's manual recommends for a multi-primary group."""
        default = "read-committed" if _is_multi_primary(spec) else "serializable"
        return StandardOptions.of(spec, isolation=default).isolation

    def faults(self, spec: TestSpec) -> FaultModel:
        """Omit ``transfer`` if a new primary serves single-key reads before it has caught up."""
        is_eventual = OracleOptions.of(spec).group_replication_consistency == "eventual"
        also = () if is_eventual and spec.vocabulary == "kv" else ("transfer",)
        return FaultModel(self._fault_kinds(spec), also=also)

    def _fault_kinds(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """Return the tolerated faults, without those that would lose writes or make reads stale.

        Any fault can cause a failover, because a slow server looks like one that has failed.
        """
        replication = replication_of(spec)
        if not replication:
            return {**FAULT_MODEL, Fault.POWER: Limit()}
        if replication != _GROUP:
            return {} if _why_failover_loses_writes(spec) else super().faults(spec).kinds
        if spec.vocabulary == "kv" and not _group_reads_wait(spec):
            return {}
        return dict.fromkeys((Fault.KILL, Fault.PAUSE, Fault.PARTITION), Limit())

    def consistency(self, spec: TestSpec) -> str:
        """Return the consistency model that transactions guarantee with the test's options.

        A primary that is still applying its backlog, or one of several primaries, can make its own
        commits visible before earlier ones from other members. It does not see their read locks.
        """
        if replication_of(spec) != _GROUP:
            return super().consistency(spec)
        level, options = ISOLATION[self.isolation(spec)], OracleOptions.of(spec)
        consistency = options.group_replication_consistency
        if consistency == "eventual" or options.group_replication_mode == "multi-primary":
            return level if level.startswith("read-") else "parallel-snapshot-isolation"
        if _group_reads_wait(spec):
            return f"strong-{level}"
        return level if reads_own_node(spec) else f"strong-session-{level}"

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Describe the setting that allows this kind of anomaly, or return ""."""
        replication = replication_of(spec)
        if replication == _GROUP:
            if cause := _group_cause(spec, kind):
                return cause
            replication = ""
        elif replication and may_have_fault(spec, "kill", "power", "pause", "partition"):
            # A transaction that observed a lost write conflicts with everything that follows it.
            is_loss = is_late(kind) or kind == "incompatible-order"
            if is_loss and (cause := _why_failover_loses_writes(spec)):
                return f"{cause}, so it may be missing from a replica that is promoted"
            if kind == "incompatible-order" and reads_own_node(spec) and len(spec.nodes) > 3:
                return (
                    "with read-from=eventual, a replica can serve a commit that has not reached a "
                    "majority, and that a failover then discards"
                )
        allowed = SqlDatabase.explain(self, spec, kind)
        return allowed or cause_of(spec, kind, replication, settings or {"version": "8.0"})

    def validate(self, spec: TestSpec) -> None:
        _reject_unused_options(spec)
        if spec.has_endpoints:
            super().validate(spec)
            return
        reject_read_from(spec, self.name)
        if spec.traits.builds_images and not StandardOptions.of(spec).image:
            raise Unsupported(
                "splitbrain cannot build an image with Oracle MySQL, because Debian does "
                "not package it. Select an image that has mysqld with --option image=NAME"
            )

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """Return the node's command. A restart reuses the database from the first start."""
        options, replication = MySqlOptions.of(spec, log_bin="on"), replication_of(spec)
        host, port = split_address(node.address)
        settings = [
            f"--bind-address={host}",
            f"--port={port}",
            f"--innodb-lock-wait-timeout={max(1, int(op_timeout_of(self, spec) / 2))}",
            f"--max-connections={100 + 4 * spec.concurrency}",
            "--max-connect-errors=1000000",  # partitions would otherwise block a peer's host
            "--log-bin=binlog" if options.log_bin == "on" else "--skip-log-bin",
        ]
        if (flush := options.innodb_flush_log_at_trx_commit) is not None:
            settings.append(f"--innodb-flush-log-at-trx-commit={flush}")
        if replication:
            settings += [
                f"--server-id={spec.nodes.index(node.name) + 1}",
                "--gtid-mode=ON",
                "--enforce-gtid-consistency=ON",
                "--relay-log=relay",
                "--super-read-only=ON",
            ]
        if replication == _GROUP:
            settings += group_settings(spec, node, links)
        elif replication:
            settings += replica_settings(spec, semi_synchronous=replication == _SEMI)
        settings += self._setting_flags(spec)
        return server_program(node.data_dir, self.password, settings)


def _group_reads_wait(spec: TestSpec) -> bool:
    return OracleOptions.of(spec).group_replication_consistency in (
        "before",
        "before-and-after",
    )


def _group_cause(spec: TestSpec, kind: str) -> str:
    options = OracleOptions.of(spec)
    is_loss = kind in ("lost-write", "lost-element", "incompatible-order")
    if is_loss and (timeout_s := options.group_replication_unreachable_majority_timeout):
        return (
            f"with group_replication_unreachable_majority_timeout={timeout_s}, the members can "
            "leave while a server is joining, and that server then forms a group with old data"
        )
    if is_late(kind) and not kind.startswith("lost-") and not _group_reads_wait(spec):
        value = options.group_replication_consistency.upper().replace("-", "_")
        return (
            f"with group_replication_consistency={value}, a member can serve reads before it "
            "has applied all of the group's commits"
        )
    needs_locks = kind in ("long-fork", "wrong-total") or (
        spec.vocabulary == "txn" and SqlDatabase.permits("read-committed", kind)
    )
    if _is_multi_primary(spec) and needs_locks:
        return (
            "with group_replication_single_primary_mode=OFF, only writes are checked for "
            "conflicts with transactions on other members, and gap locks are ignored. MySQL "
            "recommends READ COMMITTED for such a group, and does not support SERIALIZABLE"
        )
    return ""


def _why_failover_loses_writes(spec: TestSpec) -> str:
    if replication_of(spec) != _SEMI:
        return "with replication=asynchronous, a commit does not wait for any replica"
    if timeout_ms := OracleOptions.of(spec).rpl_semi_sync_source_timeout:
        return (
            f"with rpl_semi_sync_source_timeout={timeout_ms}, a commit is acknowledged even "
            "if no replica has received it in that many milliseconds"
        )
    return ""


def _reject_unused_options(spec: TestSpec) -> None:
    given, own = MySqlOptions.given(spec), OracleOptions.given(spec)
    reject_value("replication", given.replication, "oracle-mysql", (_ASYNC, _SEMI, _GROUP))
    if given.innodb_snapshot_isolation is not None or given.wsrep_sync_wait is not None:
        raise RequestError(
            "the options innodb-snapshot-isolation and wsrep-sync-wait apply only to MariaDB. "
            "Remove them, or use --system mariadb"
        )
    replication = replication_of(spec)
    if replication and given.log_bin == "off":
        raise RequestError(
            "option log-bin=off prevents replication. Remove it, or use --nodes 1",
            option="log-bin",
        )
    for name, value, kinds in (
        ("replication", given.replication, (given.replication,)),
        ("failover-after-s", FailoverOptions.given(spec).failover_after_s, (_ASYNC, _SEMI)),
        ("rpl-semi-sync-source-timeout", own.rpl_semi_sync_source_timeout, (_SEMI,)),
        ("group-replication-mode", own.group_replication_mode, (_GROUP,)),
        ("group-replication-consistency", own.group_replication_consistency, (_GROUP,)),
        (
            "group-replication-unreachable-majority-timeout",
            own.group_replication_unreachable_majority_timeout,
            (_GROUP,),
        ),
    ):
        if value is not None and replication not in kinds:
            raise RequestError(
                f"option {name}={value} applies only if splitbrain starts at least 2 nodes with "
                f"replication={' or '.join(map(str, kinds))}. Remove the option",
                option=name,
            )
    if replication == _GROUP and len(spec.nodes) > _MAX_MEMBERS:
        raise RequestError(
            f"invalid value {len(spec.nodes)} for --nodes: a group has at most {_MAX_MEMBERS} members",
            setting="nodes",
        )
