"""Group Replication. The group elects its own primary, and splitbrain acts as its administrator.

A member that has left the group, or has restarted, is made to rejoin. If the group has lost its
majority permanently, splitbrain waits until *every* server responds, makes the remaining members
leave, and then bootstraps a new group on the server with the most transactions. A majority would
not be enough, because a commit may be on the disk of only the member that acknowledged it.

Members are never made to leave while another server is joining. A joining server that finds itself
alone in the group becomes its primary, even though its data is old.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from splitbrain import (
    Definite,
    Links,
    Node,
    TestSpec,
    Undetermined,
    split_address,
)
from splitbrain.systems.common.replication import ReplicatedServers, Replication
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.common.sql_connection import Connection
from splitbrain.systems.mysql.endpoints import MysqlServer
from splitbrain.systems.mysql.oracle.options import OracleOptions
from splitbrain.systems.mysql.oracle.replicas import transaction_count
from splitbrain.systems.mysql.oracle.routing import Routed

_POLL_S: Final = 0.2
_STATUS_TIMEOUT_S: Final = 2.0
_ADMIN_TIMEOUT_S: Final = 130.0
"""Joining and leaving can each take 90 s if the other members are unreachable."""
_MEMBERS: Final = (
    "SELECT member_id IN (@@server_uuid, ''), member_id, member_state, member_role "
    "FROM performance_schema.replication_group_members"
)
_TRANSACTIONS: Final = """SELECT @@server_uuid, GTID_SUBTRACT(CONCAT_WS(',', @@gtid_executed, (
    SELECT received_transaction_set FROM performance_schema.replication_connection_status
    WHERE channel_name = 'group_replication_applier')), '')"""
"""Returns a server's UUID, and the transactions that it has applied or certified."""


def group_settings(spec: TestSpec, node: Node, links: Links) -> Sequence[str]:
    options = OracleOptions.of(spec)
    addresses = (node.ports["group"], *links.at("group").values())
    hosts = sorted({"127.0.0.1", *(split_address(address)[0] for address in addresses)})
    settings = {
        "group-name": "73706c69-7462-4261-896e-000000000000",
        "local-address": addresses[0],
        "group-seeds": ",".join(addresses[1:]),
        "ip-allowlist": ",".join(hosts),
        "start-on-boot": "OFF",
        "ssl-mode": "DISABLED",  # the servers have no certificates
        "recovery-use-ssl": "OFF",
        "recovery-get-public-key": "ON",
        "recovery-reconnect-interval": 1,
        "member-expel-timeout": 0,  # in addition to the fixed 5 s of the failure detector
        "unreachable-majority-timeout": options.group_replication_unreachable_majority_timeout,
        "autorejoin-tries": 0,  # the server would wait five minutes between attempts
        "exit-state-action": "READ_ONLY",
        "single-primary-mode": int(options.group_replication_mode == "single-primary"),
        "consistency": options.group_replication_consistency.upper().replace("-", "_"),
    }
    host, port = split_address(node.address)
    return (
        "--plugin-load=group_replication.so",
        f"--report-host={host}",
        f"--report-port={port}",
        *(f"--group-replication-{name}={value}" for name, value in settings.items()),
    )


class Status(NamedTuple):
    """What a server reports about itself.

    Attributes:
        state: ONLINE, RECOVERING, ERROR or OFFLINE.
        has_majority: whether it can reach a majority of its group.
        members: the UUIDs of the members of its group.
        uuid: its own UUID, if it is OFFLINE.
        transactions: the number of its transactions, if it is OFFLINE.
    """

    state: str
    is_primary: bool = False
    has_majority: bool = False
    members: frozenset[str] = frozenset()
    uuid: str = ""
    transactions: int = 0


def next_step(node: str, statuses: Mapping[str, Status | None]) -> str:
    """Return ``leave``, ``join``, ``bootstrap`` or "". A status is None if it is unknown.

    >>> old, new = Status("OFFLINE", transactions=4), Status("OFFLINE", transactions=5)
    >>> [next_step(node, {"n1": old, "n2": new, "n3": new}) for node in ("n1", "n2", "n3")]
    ['', 'bootstrap', '']
    >>> next_step("n2", {"n1": old, "n2": new, "n3": None})
    ''
    >>> next_step("n3", {"n1": old, "n2": new, "n3": Status("ONLINE", has_majority=False)})
    'leave'
    >>> next_step("n3", {"n1": None, "n2": new, "n3": Status("ONLINE", has_majority=False)})
    ''
    """
    known = {name: status for name, status in statuses.items() if status is not None}
    own = known[node]
    if own.state == "ERROR":
        return "leave"
    groups = [each for each in known.values() if each.state == "ONLINE" and each.has_majority]
    if groups:  # a restarted server cannot join until its previous process has been expelled
        is_expelled = all(own.uuid not in group.members for group in groups)
        return "join" if own.state == "OFFLINE" and is_expelled else ""
    offline = sum(status.state == "OFFLINE" for status in known.values())
    if len(known) < len(statuses) or 2 * offline < len(statuses):
        return ""
    if offline < len(statuses):
        return "" if own.state == "OFFLINE" or own.has_majority else "leave"
    return "bootstrap" if node == max(known, key=lambda name: known[name].transactions) else ""


class ReplicationGroup(Replication):
    """The members of a group. Clients use the primary, or their own node if it is a primary.

    Args:
        login: the credentials with which members fetch missed transactions.
    """

    has_replicas = True

    def __init__(self, deployment: ReplicatedServers, login: MysqlServer) -> None:
        super().__init__(deployment)
        self._login = login
        self._statuses: dict[str, Status | None] = dict.fromkeys(self.spec.nodes)
        self._departures = dict.fromkeys(self.spec.nodes, 0)
        self._tasks: list[asyncio.Task[None]] = []

    async def ready(self) -> None:
        async def is_whole() -> bool:
            return all(each and each.state == "ONLINE" for each in self._statuses.values())

        self._tasks = [asyncio.create_task(self._administer(node)) for node in self._statuses]
        await self.wait_until(is_whole, "every member to join the group")

    async def _administer(self, node: str) -> None:
        while True:
            with contextlib.suppress(Definite, Undetermined):
                async with closing(await self._open(node, _STATUS_TIMEOUT_S)) as connection:
                    while True:
                        self._statuses[node] = await _status(connection)
                        if step := next_step(node, self._statuses):
                            break
                        await asyncio.sleep(_POLL_S)
                    self._statuses[node] = None
                await self._execute_step(node, step)
            self._statuses[node] = None
            await asyncio.sleep(_POLL_S)

    async def _execute_step(self, node: str, step: str) -> None:
        self._departures[node] += 1
        async with closing(await self._open(node, _ADMIN_TIMEOUT_S)) as connection:
            if step == "leave":
                await connection.ask("STOP GROUP_REPLICATION")
                return
            await connection.ask(
                "SET GLOBAL group_replication_bootstrap_group = %s", int(step == "bootstrap")
            )
            await connection.ask(
                "START GROUP_REPLICATION USER=%s, PASSWORD=%s",
                self._login.user,
                self._login.password,
            )

    async def connect_to_node(self, node: str) -> Connection:
        """Connect to a member. Outside the group, a server would serve old data without an error."""
        departures = self._departures[node]
        inner = await self._open(node)
        try:
            state = (await _status(inner)).state
        except (Definite, Undetermined) as error:
            state = f"unknown ({error.detail})"
        if state != "ONLINE":
            await inner.close()
            raise Definite("not-prepared", f"the state of the member {node} is {state}")
        return Routed(inner, lambda: self._departures[node] == departures)

    async def connect_to_primary(self, node: str) -> Connection:
        if OracleOptions.of(self.spec).group_replication_mode == "multi-primary":
            return await self.connect_to_node(node)
        for primary in await self.leaders():
            inner = await self.connect_to_node(primary)
            return Routed(inner, lambda: self._primaries() in ([], [primary]))  # noqa: B023
        raise Definite("no-leader", "no member is the primary of a majority")

    def _primaries(self) -> list[str]:
        statuses = self._statuses.items()
        return [
            name for name, each in statuses if each and each.is_primary and each.has_majority
        ]

    async def leaders(self) -> Sequence[str]:
        return self._primaries()

    async def switch_over(self, to: str) -> None:
        async with closing(await self._open(to, _ADMIN_TIMEOUT_S)) as connection:
            await connection.ask("SELECT group_replication_set_as_primary(@@server_uuid)")

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        # A clean shutdown would wait for each member to leave the group.
        await asyncio.gather(*(node.kill() for node in self.testbed.nodes.values()))
        for error in await asyncio.gather(*self._tasks, return_exceptions=True):
            if isinstance(error, Exception):
                raise error


async def _status(connection: Connection) -> Status:
    members = (await connection.ask(_MEMBERS)).rows
    *_, state, role = next((row for row in members if row[0]), ("OFFLINE", ""))
    if state == "OFFLINE":
        ((uuid, transactions),) = (await connection.ask(_TRANSACTIONS)).rows
        return Status(state, uuid=uuid, transactions=transaction_count(transactions))
    states = {uuid: state for _, uuid, state, _ in members}
    reachable = sum(state != "UNREACHABLE" for state in states.values())
    is_primary = state == "ONLINE" and role == "PRIMARY"
    return Status(state, is_primary, 2 * reachable > len(states), frozenset(states))
