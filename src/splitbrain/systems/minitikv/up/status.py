"""The status of the cluster of ``splitbrain up``, from the statuses of its nodes."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from splitbrain.contracts.testbed import Testbed
from splitbrain.systems.minitikv.reconcile.testbed import node_status


class StoreStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a store: ``up`` or ``down``, its regions, and how many of them it leads."""

    node: str
    address: str
    state: str
    regions: int = 0
    leaders: int = 0


class ClusterStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of the cluster.

    Attributes:
        driver: the leader of the placement driver; empty: unknown.
        regions: how many there are, including those without a leader.
        physical_ms: the physical part of the last timestamp, or of the next one if there was none.
        timestamps: how many the leader has allocated since its process started.
    """

    driver: str = ""
    stores: tuple[StoreStatus, ...] = ()
    regions: int = 0
    physical_ms: int = 0
    timestamps: int = 0


def cluster_status(addresses: dict[str, str], statuses: dict[str, Any]) -> ClusterStatus:
    """The cluster's status, from the statuses of its nodes; a store without one is down.

    ``addresses`` are those of the stores.

    >>> leads = {"regions": {"2": {"role": "leader"}, "7": {"role": "follower"}}}
    >>> leads["member"] = {"serves": True, "physical_ms": 5, "timestamps": 3}
    >>> status = cluster_status({"n1": "h:1", "n2": "h:2"}, {"n1": leads, "n2": {}})
    >>> status.driver, status.regions, status.timestamps
    ('n1', 2, 3)
    >>> [(store.state, store.regions, store.leaders) for store in status.stores]
    [('up', 2, 1), ('down', 0, 0)]
    """
    stores, region_ids = [], set()
    driver, member = "", {}
    for node, address in addresses.items():
        status = statuses.get(node) or {}
        regions = status.get("regions", {})
        region_ids |= regions.keys()
        stores.append(
            StoreStatus(
                node=node,
                address=address,
                state="up" if status else "down",
                regions=len(regions),
                leaders=sum(region["role"] == "leader" for region in regions.values()),
            )
        )
    for node, status in statuses.items():
        if status.get("member", {}).get("serves"):
            driver, member = node, status["member"]
    return ClusterStatus(
        driver=driver,
        stores=tuple(stores),
        regions=len(region_ids),
        physical_ms=member.get("physical_ms", 0),
        timestamps=member.get("timestamps", 0),
    )


def has_leader(statuses: dict[str, Any]) -> bool:
    """Whether the placement driver knows the leader of any region."""
    members = [status.get("member", {}) for status in statuses.values()]
    stores = [
        store
        for member in members
        for store in member.get("cluster", {}).get("stores", {}).values()
    ]
    return any(store["leaders"] for store in stores)


async def node_statuses(testbed: Testbed) -> dict[str, Any]:
    """The status of each node; empty for one that is down."""
    nodes = testbed.nodes
    answers = await asyncio.gather(*map(node_status, nodes.values()))
    return dict(zip(nodes, answers, strict=True))
