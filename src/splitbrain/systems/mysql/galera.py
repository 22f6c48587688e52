"""Galera: every node accepts writes, and a majority agrees on their order."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from splitbrain.contracts.testbed import Links, Node
from splitbrain.systems.sql.running import Started

GALERA_PORTS: Final = ("galera", "ist", "sst")
"""For group communication, incremental and full state transfers."""

SUSPECT_S: Final = 1.5
"""``evs.suspect_timeout``: with the default of 5 s tests would take long."""

_PROVIDER: Final = "/usr/lib/galera/libgalera_smm.so"
_STATUS: Final = (
    "SELECT variable_name, variable_value FROM information_schema.global_status "
    "WHERE variable_name IN ('wsrep_cluster_size', 'wsrep_local_state_comment')"
)


def galera_settings(node: Node, links: Links, sync_wait: int) -> Sequence[str]:
    """The settings of one Galera node's server."""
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
        "pc.wait_prim_timeout": "PT1H",  # the first node may take long to create its database
    }
    return (
        "--binlog-format=ROW",
        "--innodb-autoinc-lock-mode=2",
        "--innodb-flush-log-at-trx-commit=2",  # a kill loses nothing that the kernel has
        "--wsrep-slave-threads=4",  # with fewer a node that rejoins may never catch up
        "--wsrep-on=ON",
        f"--wsrep-provider={_PROVIDER}",
        "--wsrep-cluster-name=splitbrain",
        f"--wsrep-cluster-address=gcomm://{members}",
        f"--wsrep-node-name={node.name}",
        f"--wsrep-node-address={address}",
        "--wsrep-sst-method=rsync",
        f"--wsrep-sst-receive-address={node.ports['sst']}",
        f"--wsrep-provider-options={';'.join(f'{name}={value}' for name, value in provider.items())}",
        f"--wsrep-sync-wait={sync_wait}",
    )


class Cluster(Started):
    """A cluster that the test has started; each client connects to its own node."""

    async def ready(self) -> None:
        """Wait until all nodes are synced."""
        for node in self._addresses:
            await self.wait_until(partial(self._is_synced, node))
        await super().ready()
        await self._await_table()

    async def _is_synced(self, node: str) -> bool:
        connection = await self._connect(node)
        try:
            rows = (await connection.ask(_STATUS)).rows
        finally:
            await connection.close()
        status = {str(name).lower(): value for name, value in rows}
        return status == {
            "wsrep_cluster_size": str(len(self._addresses)),
            "wsrep_local_state_comment": "Synced",
        }
