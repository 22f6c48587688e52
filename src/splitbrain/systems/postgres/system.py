"""The system ``postgres``: servers that the test starts, or by ``--endpoints`` existing ones.

It starts a primary and its standbys, or a single server, one on each node.  Existing servers get no
faults, because splitbrain does not control their processes; the test writes to a schema that it drops
at the end.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Mapping
from itertools import cycle
from pathlib import Path
from typing import Final, Literal

from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.contracts.fault import DISK_FAULTS, Fault, Limit
from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem
from splitbrain.contracts.testbed import Node, Program, Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import NotInstalled, Unsupported
from splitbrain.substrates.addresses import split_address
from splitbrain.systems.endpoints import has_endpoints
from splitbrain.systems.existing_system import (
    DatabaseSystem,
    FailoverOptions,
    ReplicationOptions,
    may_have_failed,
    reads_own_node,
    refuse_faults,
    reject_read_from,
    reject_value,
)
from splitbrain.systems.postgres import launch
from splitbrain.systems.postgres.failover import Group, settings_of
from splitbrain.systems.postgres.launch import PASSWORD, USER
from splitbrain.systems.program import (
    ON_THIS_MACHINE,
    need_driver,
    refuse_existing_containers,
)
from splitbrain.systems.sql.guarantees import (
    FAULT_MODEL,
    by_isolation,
    is_late,
    isolation_of,
    says,
)
from splitbrain.systems.sql.running import ExistingServers, Started

_ISOLATION: Final[Mapping[str, str]] = {
    "serializable": "serializable",
    "repeatable-read": "snapshot-isolation",
    "read-committed": "read-committed",
    "read-uncommitted": "read-committed",
}
"""PostgreSQL's isolation levels, each with the consistency model that it promises."""
_REPLICATION: Final = ("synchronous", "asynchronous")


class PostgresOptions(FailoverOptions, ReplicationOptions, owner="postgres"):
    synchronous_commit: Literal["on", "off"] = option(
        "on",
        "With off, servers that the test starts acknowledge a commit before it is on disk, so a kill "
        "may lose it.",
    )
    fsync: Literal["on", "off"] = option(
        "on",
        "With off, servers that the test starts never sync, so a power loss may lose commits or "
        "corrupt the database.",
    )


class Postgres(DatabaseSystem):
    """PostgreSQL: servers that the test starts, or by --endpoints one that runs already."""

    name = "postgres"
    isolation = tuple(_ISOLATION)
    needs: Mapping[str, str] = {"postgres": "postgresql"}
    data_files = ("database/pg_wal/0*", "database/base/*/16*")  # the log, and tables of users
    election_s = 1.0  # within which a killed server is back, also on a busy disk
    fault_model = FAULT_MODEL

    def __init__(self) -> None:
        self._password = secrets.token_urlsafe(16)
        self.login = {"PGUSER": USER, "PGPASSWORD": self._password, "PGDATABASE": "postgres"}

    def election_timeout_s(self, spec: TestSpec) -> float:
        """About how long it takes until clients are served again after a failure."""
        if len(spec.nodes) == 1 or has_endpoints(spec):
            return self.election_s
        return self.election_s + group_of(spec).patience_s

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """The fault model: a single server also withstands a loss of power, and failing disks."""
        if len(spec.nodes) > 1:
            return self.fault_model
        return {**self.fault_model, **dict.fromkeys((Fault.POWER, *DISK_FAULTS), Limit())}

    def level(self, spec: TestSpec) -> str:
        """What transactions promise at the test's setting.

        On a single server every commit is visible before it is acknowledged.  Existing servers may be
        standbys with a lag: there each client is only sure to read its own writes.
        A standby applies commits late and in the order of the log, in which they need not have become
        visible on the primary: a long fork.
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
        """Which setting of the servers explains an anomaly of that kind."""
        allowed = by_isolation(spec, kind, self.level(spec))
        return allowed or cause_of(spec, kind, settings or {})

    def validate(self, spec: TestSpec) -> None:
        """Refuse an impossible test before anything is started.

        Raises:
            RequestError: addresses that are invalid or contain a password; an unknown value of
                read-from.
            NotInstalled: the driver or the server is missing.
            Unsupported: a fault or substrate that is impossible here.
        """
        need_driver("psycopg", "postgres")
        from splitbrain.systems.postgres.session import endpoints_of

        if endpoints_of(spec):
            refuse_faults(spec)
            return
        refuse_existing_containers(spec, "PostgreSQL")
        self.refuse_control(spec)
        reject_read_from(spec, "PostgreSQL")
        reject_value(
            "replication", PostgresOptions.of(spec).replication, "PostgreSQL", _REPLICATION
        )
        if spec.substrate in ON_THIS_MACHINE:
            find_binaries(several=len(spec.nodes) > 1)

    def program(self, spec: TestSpec, node: Node, links: Mapping[str, str]) -> Program:
        """What the node runs; a restart finds the database of the first start."""
        options = PostgresOptions.of(spec)
        settings = [
            f"synchronous_commit={options.synchronous_commit}",
            f"fsync={options.fsync}",
            "deadlock_timeout=100",  # the default of 1 s is too long for a short test
            f"lock_timeout={round(500 * self.op_timeout_s(spec))}",
            f"max_connections={100 + 4 * spec.concurrency}",  # a paused server keeps old connections
        ]
        argv = [node.python, "-I", "-S", f"{node.config_dir}/launch.py"]
        if len(spec.nodes) > 1:
            argv.append(launch.MANAGED)
            settings += settings_of(group_of(spec), node.name)
        return Program(
            name="postgres",
            argv=(*argv, node.data_dir, node.address, *settings),
            environment={PASSWORD: self._password},
            files={"launch.py": Path(launch.__file__).read_bytes()},
        )

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        from splitbrain.systems.postgres.replicated import Replicated
        from splitbrain.systems.postgres.session import (
            DIALECT,
            Connection,
            endpoints_of,
            place_of,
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
            addresses = {name: place_of(url) for name, url in servers.items()}
            existing_servers = ExistingServers(self, spec, testbed, DIALECT, connect, addresses)
            await existing_servers.look()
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

    def _server(self, address: str) -> str:
        """The connection string; it overrides PG* variables, which are for the user's own servers."""
        host, port = split_address(address)
        return (
            f"host={host} hostaddr={host} port={port} dbname=postgres user={USER} "
            f"password={self._password} sslmode=disable gssencmode=disable channel_binding=prefer "
            "options='' target_session_attrs=any"
        )


def group_of(spec: TestSpec) -> Group:
    options = PostgresOptions.of(spec)
    return Group(
        nodes=spec.nodes,
        synchronous=options.replication != "asynchronous",
        patience_s=options.failover_after_s,
    )


def find_binaries(*, several: bool = False) -> str:
    """The directory of PostgreSQL's programs on this machine; see ``launch.find_binaries``.

    Raises:
        NotInstalled: there is none.
        Unsupported: it is too old for several nodes.
    """
    try:
        return launch.find_binaries(several=several)
    except launch.NotFound as error:
        raise NotInstalled(str(error)) from None
    except launch.TooOld as error:
        raise Unsupported(str(error)) from None


def cause_of(spec: TestSpec, kind: str, settings: Mapping[str, str]) -> str:
    """Why servers with these settings may show an anomaly of that kind; empty if none explains it.

    >>> spec = TestSpec(workload="register", nemesis=("kill",), nodes=("n1",))
    >>> cause_of(spec, "lost-write", {"synchronous_commit": "off"})
    'with synchronous_commit=off a commit is acknowledged before it is on disk, and a kill may lose it'
    >>> cause_of(spec, "lost-write", {"synchronous_commit": "on"})
    ''
    """
    may_lose_unsynced = says(settings, "fsync", "off") and may_have_failed(spec, "power")
    if may_lose_unsynced and kind == NODE_CRASH:
        return "with fsync=off a crash of the machine may damage the database"
    if not is_late(kind):
        return ""
    if len(spec.nodes) > 1 and reads_own_node(spec):
        return "read-from=eventual reads from standbys, which lag behind the primary"
    existing = has_endpoints(spec)
    if existing and says(settings, "in_hot_standby", "on"):
        return "one of the servers is a standby, which lags behind the primary"
    if says(settings, "synchronous_commit", "off") and may_have_failed(spec, "kill", "power"):
        return (
            "with synchronous_commit=off a commit is acknowledged before it is on disk, and "
            "a kill may lose it"
        )
    has_standbys = len(spec.nodes) > 1 or existing
    if has_standbys and may_have_failed(spec, "kill", "pause", "partition", "one-way"):
        for name, value in (("synchronous_standby_names", ""), ("synchronous_commit", "local")):
            if says(settings, name, value):
                return (
                    f"with {name}={value or chr(39) * 2} a commit waits for no standby, and a "
                    "standby that is promoted may lack it"
                )
    if may_lose_unsynced:
        return (
            "with fsync=off a commit may not be on disk, and a crash of the machine may lose it"
        )
    return ""
