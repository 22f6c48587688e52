"""Replicated MariaDB: a primary with replicas, or a Galera cluster.

Replicas read the primary's binary log, and there is no failover. In a Galera cluster, every node
accepts writes, and a majority agrees on their order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from splitbrain import Definite, HostError, Links, Node, Undetermined
from splitbrain.systems.common.replication import ReplicatedServers, Replication
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.common.sql_connection import Connection
from splitbrain.systems.mysql.endpoints import MysqlServer

_NET_TIMEOUT_S: Final = 2
"""The value of ``slave_net_timeout``. The default of one minute is longer than a test."""
_FOLLOW: Final = (
    "CHANGE MASTER TO MASTER_HOST=%s, MASTER_PORT=%s, MASTER_USER=%s, MASTER_PASSWORD=%s, "
    "MASTER_USE_GTID=slave_pos, MASTER_CONNECT_RETRY=1"
)
_REPLICA_COUNT: Final = (
    "SELECT variable_value FROM information_schema.global_status "
    "WHERE variable_name = 'slaves_connected'"
)


GALERA_PORTS: Final = ("galera", "ist", "sst")
"""The ports for group communication, incremental state transfer and full state transfer."""
SUSPECT_S: Final = 1.5
"""The value of ``evs.suspect_timeout``. The default of 5 s would make tests slow."""
GALERA_PROVIDER: Final = "/usr/lib/galera/libgalera_smm.so"
_STATUS: Final = (
    "SELECT variable_name, variable_value FROM information_schema.global_status "
    "WHERE variable_name IN ('wsrep_cluster_size', 'wsrep_local_state_comment')"
)


def replica_settings(number: int, *, semi_synchronous: bool) -> Sequence[str]:
    """Return the settings of the server with this number. Server 0 is the primary."""
    role = "slave" if number else "master"
    return (
        f"--server-id={number + 1}",
        "--log-bin=binlog",
        "--binlog-format=ROW",
        f"--slave-net-timeout={_NET_TIMEOUT_S}",
        *([f"--rpl-semi-sync-{role}-enabled=ON"] if semi_synchronous else []),
    )


class FixedPrimary(Replication):
    """A primary on the first node, and replicas on the others.

    Args:
        server: returns the credentials for an address.
    """

    has_replicas = True

    def __init__(
        self, deployment: ReplicatedServers, server: Callable[[str], MysqlServer]
    ) -> None:
        super().__init__(deployment)
        self._leader, *self._replicas = self.spec.nodes
        self._server = server

    async def connect_to_primary(self, node: str) -> Connection:
        return await self._open(self._leader)

    async def ready(self) -> None:
        await asyncio.gather(
            *(self.wait_until(partial(self._follow, replica)) for replica in self._replicas)
        )
        # Without replicas a semi-synchronous primary would block the first client.
        await self.wait_until(self._has_replicas, "the replicas to connect")

    async def _has_replicas(self) -> bool:
        async with closing(await self._open(self._leader)) as leader:
            return (await leader.ask(_REPLICA_COUNT)).rows == [(str(len(self._replicas)),)]

    async def _follow(self, node: str) -> bool:
        connection = await self._open(node)
        leader = self._server(self.testbed.links(node)[self._leader])
        try:
            await connection.ask(
                _FOLLOW, leader.host, leader.port, leader.user, leader.password
            )
            await connection.ask("START SLAVE")
        except (Definite, Undetermined) as error:
            raise HostError(
                f"cannot make {node} replicate from {self._leader}: {error.detail}"
            ) from None
        finally:
            await connection.close()
        return True

    async def leaders(self) -> Sequence[str]:
        return [self._leader]


def galera_settings(node: Node, links: Links, sync_wait: int) -> Sequence[str]:
    """Return the server settings of one Galera node."""
    address = node.ports["galera"]
    members = ",".join(sorted((address, *links.at("galera").values())))
    provider = {
        "gmcast.listen_addr": f"tcp://{address}",
        "ist.recv_addr": node.ports["ist"],
        "gcache.size": "32M",
        "evs.keepalive_period": f"PT{SUSPECT_S / 5}S",
        "evs.inactive_check_period": f"PT{SUSPECT_S / 10}S",
        "evs.suspect_timeout": f"PT{SUSPECT_S}S",
        "evs.inactive_timeout": f"PT{3 * SUSPECT_S}S",
        "evs.install_timeout": f"PT{3 * SUSPECT_S}S",
        "pc.wait_prim_timeout": "PT1H",  # the first node may be slow to create its database
    }
    return (
        "--binlog-format=ROW",
        "--innodb-autoinc-lock-mode=2",
        "--innodb-flush-log-at-trx-commit=2",  # data in the page cache survives a kill
        "--wsrep-slave-threads=4",  # with fewer, a rejoining node may never catch up
        "--wsrep-on=ON",
        f"--wsrep-provider={GALERA_PROVIDER}",
        "--wsrep-cluster-name=splitbrain",
        f"--wsrep-cluster-address=gcomm://{members}",
        f"--wsrep-node-name={node.name}",
        f"--wsrep-node-address={address}",
        "--wsrep-sst-method=rsync",
        f"--wsrep-sst-receive-address={node.ports['sst']}",
        f"--wsrep-provider-options={';'.join(f'{name}={value}' for name, value in provider.items())}",
        f"--wsrep-sync-wait={sync_wait}",
    )


class Galera(Replication):
    """A Galera cluster that the test started. Each client connects to its own node."""

    async def ready(self) -> None:
        """Wait until all nodes are synced."""
        for node in self.spec.nodes:
            await self.wait_until(partial(self._is_synced, node))

    async def _is_synced(self, node: str) -> bool:
        async with closing(await self._open(node)) as connection:
            rows = (await connection.ask(_STATUS)).rows
        status = {str(name).lower(): value for name, value in rows}
        return status == {
            "wsrep_cluster_size": str(len(self.spec.nodes)),
            "wsrep_local_state_comment": "Synced",
        }
