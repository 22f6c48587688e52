"""A ``Platform`` for minitikv on a testbed, whether its nodes are simulated, local or containers.

Each store name is used only once, because the placement driver never readmits a drained store. The
testbed therefore has more nodes than the cluster has stores. Nodes that were never started are
spares.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.testbed import Node, Testbed
from splitbrain.systems.minitikv.reconcile.plan import ReconcileStep
from splitbrain.systems.minitikv.reconcile.state import (
    ClusterState,
    DriverState,
    Spare,
    StoreState,
)

_STATUS_TIMEOUT_S = 0.5
_GRACE_S = 1.5
"""A busy store may miss a status request, so shorter silences are ignored."""
_MEMBERSHIPS = {"up": "up", "offline": "leaving", "tombstone": "gone"}

Measure = Callable[[str], Mapping[str, Any]]
"""Measures a store's disk and CPU usage, and returns those fields of its ``StoreState``."""


class TestbedPlatform:
    """Implements ``loop.Platform``.

    Args:
        testbed: the nodes, including the spares.
        stores: the names of all current and future stores, in the order of their IDs.
        owns_processes: False if something else restarts exited processes and stops removed stores.
        removed: the stores that were removed earlier.
        forget: called after a store has been removed.
    """

    __test__ = False

    def __init__(
        self,
        testbed: Testbed,
        running: RunningSystem,
        stores: Sequence[str],
        *,
        site_of: Callable[[str], str] = lambda _: "",
        owns_processes: bool = True,
        removed: Sequence[str] = (),
        measure: Measure = lambda _: {},
        forget: Callable[[str], Awaitable[None]] | None = None,
    ) -> None:
        self._testbed = testbed
        self._running = running
        self._stores = tuple(stores)
        self._site_of = site_of
        self._owns_processes = owns_processes
        self._removed = set(removed)
        self._measure = measure
        self._forget = forget
        self._answered_s: dict[str, float] = {}
        self._memberships: dict[str, str] = {}
        self._leader = ""

    @property
    def present(self) -> tuple[str, ...]:
        """The stores that were started and not removed."""
        nodes = self._testbed.nodes
        return tuple(
            name
            for name in self._stores
            if name not in self._removed and nodes[name].state().status != "new"
        )

    async def observe(self) -> ClusterState:
        now_s = self._testbed.time_ns() / 1e9
        nodes = self._testbed.nodes
        drivers = [name for name in nodes if name not in self._stores]
        names = [*drivers, *self.present]
        replies = await asyncio.gather(*(node_status(nodes[name]) for name in names))
        statuses = dict(zip(names, replies, strict=True))
        for name, status in statuses.items():
            if status or name not in self._answered_s:
                self._answered_s[name] = now_s
        cluster = self._cluster(statuses)
        reported_stores = {store["node"]: store for store in cluster.get("stores", {}).values()}
        for name, store in reported_stores.items():
            self._memberships[name] = _MEMBERSHIPS[store["state"]]
        return ClusterState(
            stores=tuple(
                StoreState(
                    name=name,
                    site=self._site_of(name),
                    membership=self._memberships.get(name, "joining"),  # type: ignore[arg-type]
                    regions=reported_stores.get(name, {}).get("peers", 0),
                    **self._process(name, now_s),
                    **self._measure(name),
                )
                for name in self.present
            ),
            drivers=tuple(
                DriverState(name=name, **self._process(name, now_s)) for name in drivers
            ),
            spares=tuple(
                Spare(name=name, site=self._site_of(name))
                for name in self._stores
                if name not in self._removed and nodes[name].state().status == "new"
            ),
            reachable=bool(cluster),
            incomplete=cluster.get("incomplete", 0),
            leaderless=cluster.get("leaderless", 0),
            moving=len(cluster.get("operators", ())),
        )

    def _cluster(self, statuses: Mapping[str, Mapping[str, Any]]) -> Mapping[str, Any]:
        """Return the report of the placement driver's leader, which is empty if there is no leader."""
        members = {name: status.get("member", {}) for name, status in statuses.items()}
        leaders = [
            (member["term"], name) for name, member in members.items() if member.get("cluster")
        ]
        self._leader = max(leaders)[1] if leaders else ""
        cluster: Mapping[str, Any] = members[self._leader]["cluster"] if leaders else {}
        return cluster

    def _process(self, name: str, now_s: float) -> dict[str, Any]:
        has_ended = self._testbed.node(name).state().status in ("killed", "exited")
        silent_s = now_s - self._answered_s[name]
        return {
            "ended": has_ended and self._owns_processes,
            "silent_s": silent_s if has_ended or silent_s > _GRACE_S else 0.0,
        }

    # -- steps -----------------------------------------------------------------------------------

    async def execute(self, step: ReconcileStep) -> None:
        node = self._testbed.node(step.node)
        if step.action == "add-store":
            await self._running.admin("add-store", {"node": step.node})
        elif step.action == "restart":
            await node.restart()
        elif step.action == "stop-store":
            await node.kill()
        elif step.action == "drain-store":
            await self._set_store(step.node, "offline")
        elif step.action == "keep-store":
            await self._set_store(step.node, "up")
        elif step.action == "set-cpus":
            await node.throttle(step.cpus)
        else:
            if self._owns_processes:
                await node.stop()
            self._removed.add(step.node)
            if self._forget is not None:
                await self._forget(step.node)

    async def _set_store(self, store: str, state: str) -> None:
        store_id = self._stores.index(store) + 1
        arguments = {"node": self._leader, "store": store_id, "state": state}
        await self._running.admin("pd-set-store", arguments)


async def node_status(node: Node) -> Mapping[str, Any]:
    """Return the node's status, which is empty if it does not respond."""
    if node.state().status != "running":
        return {}
    try:
        return await node.control("status", {}, timeout_s=_STATUS_TIMEOUT_S)
    except (OSError, ValueError):
        return {}
