"""The ``oracle-mysql`` system, which starts one of Oracle's MySQL servers on each node."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, cast

import msgspec

from splitbrain import Fault, Limit, Program, RequestError, TestSpec, Unsupported, operation
from splitbrain.contracts.fault import BETWEEN_NODES
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.testbed import Links, Node, Testbed
from splitbrain.contracts.variation import OnlyIf, Values, has_several_nodes
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import NotInstalled
from splitbrain.substrates.addresses import split_address
from splitbrain.systems.binaries import dotted, printed_version
from splitbrain.systems.endpoints import has_endpoints
from splitbrain.systems.existing_system import (
    FailoverOptions,
    may_have_failed,
    reads_own_node,
    reject_read_from,
    reject_value,
)
from splitbrain.systems.mysql.oracle.group import ReplicationGroup, group_settings
from splitbrain.systems.mysql.oracle.launch import find_server, server_program
from splitbrain.systems.mysql.oracle.options import OracleOptions
from splitbrain.systems.mysql.oracle.replicas import Replicas, replica_settings
from splitbrain.systems.mysql.system import (
    ISOLATION,
    MySql,
    MySqlOptions,
    cause_of,
    replication_of,
)
from splitbrain.systems.program import ON_THIS_MACHINE, need_driver, reject_existing_containers
from splitbrain.systems.sql.guarantees import by_isolation, is_late, isolation_of
from splitbrain.systems.sql.running import Started
from splitbrain.systems.sql.variants import may_vary_isolation

if TYPE_CHECKING:
    from splitbrain.contracts.test import RunContext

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
    isolation = ConsistencyOptions.given(spec).isolation
    return _is_group(spec) and isolation not in ("serializable", "repeatable-read")


def _with_default_isolation(spec: TestSpec) -> TestSpec:
    """Default to the level that MySQL's manual recommends for a multi-primary group."""
    default = (
        ConsistencyOptions.named(isolation="read-committed") if _is_multi_primary(spec) else {}
    )
    return msgspec.structs.replace(spec, options={**default, **spec.options})


class OracleMySql(MySql):
    """Oracle MySQL servers: a single one, a primary with replicas, or Group Replication."""

    name = "oracle-mysql"
    needs: Mapping[str, str] = {"mysqld": "mysql-server"}
    ports = ("group",)
    data_files = ("database/#innodb_redo/#ib_redo*[0-9]", "database/splitbrain_*/*.ibd")
    also_withstands = ("transfer",)
    hunt_options: Mapping[str, Values] = {
        "replication": OnlyIf(has_several_nodes, _SEMI, _GROUP),
        "group-replication-mode": OnlyIf(_allows_multi_primary, "multi-primary"),
        "group-replication-consistency": OnlyIf(_is_group, "before-and-after"),
        "failover-after-s": OnlyIf(lambda spec: replication_of(spec) == _SEMI, 1.0),
    }
    # MySQL documents that repeatable-read is weaker than the snapshot isolation that is checked.
    hunt_client_options: Mapping[str, Values] = {
        "isolation": OnlyIf(may_vary_isolation, "read-committed"),
    }
    hunt_settings: Mapping[str, Values] = {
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
    }

    def hunt_node_counts(self, spec: TestSpec) -> Sequence[int]:
        return 1, 3, 3

    def election_timeout_s(self, spec: TestSpec) -> float:
        if replication_of(spec) == _GROUP:
            return _EXPEL_S
        restart_s = 2.0
        return restart_s + FailoverOptions.of(spec).failover_after_s * bool(
            replication_of(spec)
        )

    def level(self, spec: TestSpec) -> str:
        """Return the consistency model that transactions guarantee with the test's options.

        A primary that is still applying its backlog, or one of several primaries, can make its own
        commits visible before earlier ones from other members. It does not see their read locks.
        """
        if replication_of(spec) != _GROUP:
            return super().level(spec)
        spec = _with_default_isolation(spec)
        level, options = ISOLATION[isolation_of(spec)], OracleOptions.of(spec)
        consistency = options.group_replication_consistency
        if consistency == "eventual" or options.group_replication_mode == "multi-primary":
            return level if level.startswith("read-") else "parallel-snapshot-isolation"
        if _group_reads_wait(spec):
            return f"strong-{level}"
        return level if reads_own_node(spec) else f"strong-session-{level}"

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """Return the tolerated faults, without those that would lose writes or make reads stale.

        Any fault can cause a failover, because a slow server looks like one that has failed.
        """
        replication = replication_of(spec)
        if not replication:
            return {**self.fault_model, Fault.POWER: Limit()}
        if replication != _GROUP:
            return {} if _why_failover_loses_writes(spec) else super().withstands(spec)
        if spec.vocabulary == "kv" and not _group_reads_wait(spec):
            return {}
        return dict.fromkeys((Fault.KILL, Fault.PAUSE, Fault.PARTITION), Limit())

    def further_faults(self, spec: TestSpec) -> Sequence[str]:
        """Omit ``transfer`` if a new primary serves single-key reads before it has caught up."""
        is_eventual = OracleOptions.of(spec).group_replication_consistency == "eventual"
        return () if is_eventual and spec.vocabulary == "kv" else super().further_faults(spec)

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Allow partitions on every substrate, unless a group requires fixed peer addresses."""
        if replication_of(spec) != _GROUP or spec.substrate != "local":
            return {}
        return dict.fromkeys(
            BETWEEN_NODES,
            "the members of a group connect to each other directly, which bypasses the "
            "proxies of --on local. Use --on netns (as root), docker or ssh",
        )

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Describe the setting that allows this kind of anomaly, or return ""."""
        spec, replication = _with_default_isolation(spec), replication_of(spec)
        if replication == _GROUP:
            if cause := _group_cause(spec, kind):
                return cause
            replication = ""
        elif replication and may_have_failed(spec, "kill", "power", "pause", "partition"):
            # A transaction that observed a lost write conflicts with everything that follows it.
            is_loss = is_late(kind) or kind == "incompatible-order"
            if is_loss and (cause := _why_failover_loses_writes(spec)):
                return f"{cause}, so it may be missing from a replica that is promoted"
            if kind == "incompatible-order" and reads_own_node(spec) and len(spec.nodes) > 3:
                return (
                    "with read-from=eventual, a replica can serve a commit that has not reached a "
                    "majority, and that a failover then discards"
                )
        allowed = by_isolation(spec, kind, self.level(spec))
        return allowed or cause_of(spec, kind, replication, settings or {"version": "8.0"})

    def validate(self, spec: TestSpec) -> None:
        """Reject an invalid test before anything is started.

        Raises:
            RequestError: an option does not apply to this server or kind of replication.
            NotInstalled: the driver or the server is missing.
            Unsupported: the substrate or the server's version is not supported.
        """
        _reject_unused_options(spec)
        self._reject_unused_settings(spec)
        if has_endpoints(spec):
            return super().validate(spec)
        need_driver("pymysql", "mysql")
        reject_existing_containers(spec, "MySQL")
        reject_read_from(spec, self.name)
        self.refuse_control(spec)
        if spec.substrate == "docker":
            from splitbrain.substrates.docker.options import DockerOptions

            if not DockerOptions.of(spec).image:
                raise Unsupported(
                    "splitbrain cannot build an image with Oracle MySQL, because Debian does "
                    "not package it. Select an image that has mysqld with --option image=NAME"
                )
        if spec.substrate in ON_THIS_MACHINE:
            _check_server(self._for_builtins(spec))
        return None

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """Return the node's command. A restart reuses the database from the first start."""
        options, replication = MySqlOptions.of(spec, log_bin="on"), replication_of(spec)
        host, port = split_address(node.address)
        settings = [
            f"--bind-address={host}",
            f"--port={port}",
            f"--innodb-lock-wait-timeout={max(1, int(self.op_timeout_s(spec) / 2))}",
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
        return server_program(node.data_dir, self._password, settings)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        from splitbrain.systems.mysql.session import DIALECT, Connection

        if has_endpoints(spec):
            return await super().start(spec, testbed, random, pacer)

        def connect(node: str, timeout_s: float = 0) -> Awaitable[Connection]:
            server = self._server(testbed.client_address(node))
            return Connection.open(server, timeout_s or self.op_timeout_s(spec))

        spec = _with_default_isolation(spec)
        await self.launch(spec, testbed)
        dialect = msgspec.structs.replace(DIALECT, settings=_SETTINGS)
        common, replication = (self, spec, testbed, dialect, connect), replication_of(spec)
        if replication == _GROUP:
            return ReplicationGroup(
                *common, self._server(testbed.client_address(spec.nodes[0]))
            )
        if replication:
            return Replicas(*common, self._server, semi_synchronous=replication == _SEMI)
        return Started(*common)

    @operation(unless=_why_no_transfer)
    async def transfer_leader(self, run: RunContext, leader: str, to: str) -> None:
        await cast("Replicas | ReplicationGroup", run.running).switch_over(to)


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
    needs_locks = kind in ("long-fork", "wrong-total") or by_isolation(
        spec, kind, "read-committed"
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
            "option log-bin=off prevents replication. Remove it, or use --nodes 1"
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
                f"replication={' or '.join(map(str, kinds))}. Remove the option"
            )
    if replication == _GROUP and len(spec.nodes) > _MAX_MEMBERS:
        raise RequestError(
            f"invalid value {len(spec.nodes)} for --nodes: a group has at most {_MAX_MEMBERS} members"
        )


def _check_server(spec: TestSpec) -> None:
    server = find_server(spec)
    if server is None:
        raise NotInstalled(
            "oracle-mysql requires Oracle's mysqld, which was not found. Install it with "
            "'micromamba create -y -p ./servers/mysql -c conda-forge mysql-server', and add "
            "--option binaries=servers/mysql/bin. To test MariaDB, use --system mariadb."
        )
    _, version = printed_version(server)
    if version < _OLDEST:
        raise Unsupported(
            f"oracle-mysql requires MySQL {dotted(_OLDEST)} or later, but {server} is version "
            f"{dotted(version)}. Start that server yourself, and pass it with --endpoints"
        )
