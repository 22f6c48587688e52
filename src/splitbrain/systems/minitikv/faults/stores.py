"""Stores join and leave the cluster while clients work.

Spare stores are nodes of the test that are not started (``--option spares=N``).  A removed store
stays removed: if its process runs again at the end, the placement driver rejects it, and so do the
other peers of its regions.  No store is removed if too few would remain for the replicas; such a
refusal is reported, and proves nothing.  A removal that does not finish in time is cancelled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import ClassVar

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System
from splitbrain.contracts.testbed import site_of
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import FaultContext
from splitbrain.nemesis.ledger import Harm
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.base import (
    NEW_MEMBERS,
    AdminActionFault,
    fills_all_stores,
)
from splitbrain.systems.minitikv.node_roles import RoleOptions
from splitbrain.systems.minitikv.reconcile.loop import Reconciler
from splitbrain.systems.minitikv.reconcile.plan import SETTLED
from splitbrain.systems.minitikv.reconcile.spec import ClusterSpec, Recovery
from splitbrain.systems.minitikv.reconcile.testbed import TestbedPlatform

_ROUNDS = 15
"""Rounds of two election timeouts that the removal or the replacement of a store may take."""

_GROWTH_MAX = 2
_RESIZE_ROUNDS = 240
"""The maximum number of reconcile rounds of a resize, two in an election timeout."""
_NO_REPLACEMENT = Recovery(replace_after="1d")
"""Dead stores are not replaced, because other faults kill stores and restart them."""


class _Changes:
    """What the faults of stores share in a run."""

    def __init__(self, context: FaultContext) -> None:
        self.last = ""
        """The last fault that changed the number of stores."""


class _StoreFault(AdminActionFault):
    """Changes which stores the cluster has, and waits until the placement driver reports the change."""

    admin_action = "pd-set-store"
    needs_pd = True
    caused_moments: ClassVar[tuple[str, ...]] = NEW_MEMBERS

    @classmethod
    def missing(cls, spec: TestSpec, system: System) -> str | None:
        if reason := super().missing(spec, system):
            return reason
        if not cls._has_room(spec, system):
            return "needs a spare store: raise --nodes and give --option spares=1"
        return None

    @classmethod
    def _has_room(cls, spec: TestSpec, system: System) -> bool:
        return RoleOptions.of(spec).spares > 0

    def _spares(self) -> list[str]:
        nodes = self.world.client_nodes
        return [n for n in nodes if self.world.testbed.node(n).state().status == "new"]

    def _note_change(self) -> None:
        self.context.instance(_Changes).last = self.name

    def _unchanged(self, injection: Injection, target: str, words: str) -> Sequence[Proof]:
        """The result if no store can be changed; masked if earlier faults are the reason."""
        injection.targets = ()
        masked = self._other_fault() or self.context.instance(_Changes).last or None
        return [Proof(target=target, masked=masked, observed=words)]

    async def _set_state(self, node: str, state: str) -> None:
        await self._pd_admin("pd-set-store", store=self._store_id(node), state=state)

    async def _cancel_removal(self, node: str) -> None:
        async def observe() -> str | None:
            store = (await cluster_view.stores(self.world)).get(node, {})
            return "settled" if store.get("state") in ("up", "tombstone") else None

        if await self._repeat_until(partial(self._set_state, node, "up"), observe) is None:
            raise TimeoutError(f"{node} has neither gone nor come back")


class AddStore(_StoreFault):
    name = "add-store"
    description = "a spare store joins the cluster"
    legend = "store added"
    admin_action = "add-store"

    async def start(self, injection: Injection) -> Sequence[Proof]:
        spares = self._spares()
        if not spares:
            return self._unchanged(injection, "cluster", "no spare store is left")
        node = next((node for node in injection.targets if node in spares), spares[0])
        injection.targets = (node,)
        was_registered = node in await cluster_view.stores(self.world)

        async def observe() -> str | None:
            store = (await cluster_view.stores(self.world)).get(node)
            if store is None or (store["state"], store["liveness"]) != ("up", "live"):
                return None
            return f"{node} is up, with {store['peers']} peers"

        observation = await self._repeat_until(
            partial(self._admin, "add-store", node), observe, rounds=4
        )
        effective = bool(observation) and not was_registered
        if effective:
            self._note_change()
        words = observation or f"the placement driver does not count {node} in"
        return [self._proof(node, effective, words)]


class RemoveStore(_StoreFault):
    """The placement driver moves all peers off a store, and then marks it as a tombstone."""

    name = "remove-store"
    description = "all peers move off a store, and it leaves the cluster"
    legend = "store removed"

    _keeps_pd_members: ClassVar[bool] = False

    @classmethod
    def _has_room(cls, spec: TestSpec, system: System) -> bool:
        return not fills_all_stores(spec, system)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        stores = await cluster_view.stores(self.world)
        members = await cluster_view.members(self.world)
        candidates = [
            node
            for node, report in sorted(stores.items())
            if (report["state"], report["liveness"]) == ("up", "live")
            and not (self._keeps_pd_members and node in members)
        ]
        if not candidates:
            return self._unchanged(injection, "cluster", "no store can be spared")
        random_node = self.world.random.stream("fleet", injection.id).choice(candidates)
        node = next((node for node in injection.targets if node in candidates), random_node)
        injection.targets = (node,)
        return await self._remove(injection, node)

    async def _remove(self, injection: Injection, node: str) -> Sequence[Proof]:
        old_peers = (await cluster_view.stores(self.world)).get(node, {}).get("peers", 0)
        try:
            with suppress(ConnectionError, TimeoutError):  # only the effect counts
                await self._set_state(node, "offline")
        except ValueError as refusal:
            return self._unchanged(injection, node, str(refusal))
        removal = await self._remove_completely(injection, node)
        words = f"{node} held {old_peers} peers, {removal or 'and has not been emptied'}"
        if removal is None:
            with suppress(TimeoutError):  # the last heal tries again
                await self.undo(injection)
        else:
            self._note_change()
        return [self._proof(node, bool(removal), words)]

    async def _remove_completely(self, injection: Injection, node: str) -> str | None:
        """Remove a store until it is a tombstone; if that takes too long, the heal cancels it."""
        cancel_removal = partial(self._cancel_removal, node)
        entry = self.record(injection, nodes=(node,), undo=cancel_removal)
        removal = await self._repeat_until(
            partial(self._set_state, node, "offline"),
            partial(self._tombstone, node),
            rounds=_ROUNDS,
        )
        if removal is not None:
            entry.undo = None
        return removal

    async def _tombstone(self, node: str) -> str | None:
        """The observation that the placement driver has marked the store as a tombstone, or None."""
        store = (await cluster_view.stores(self.world)).get(node)
        if store is not None and store["state"] == "tombstone" and not store["peers"]:
            return f"{node} is a tombstone without peers"
        return None


class ReplaceStore(RemoveStore):
    name = "replace-store"
    description = "a store is killed for good, and its peers are replaced on other stores"
    legend = "store killed for good"

    _keeps_pd_members = True

    @classmethod
    def _has_room(cls, spec: TestSpec, system: System) -> bool:
        return super()._has_room(spec, system) or RoleOptions.of(spec).spares > 0

    async def _remove(self, injection: Injection, node: str) -> Sequence[Proof]:
        """Kill a store, start a spare one, wait until its peers are replaced, and remove it."""
        stores, spares = await cluster_view.stores(self.world), self._spares()
        old_peers, began_ns = stores[node]["peers"], self.world.testbed.time_ns()
        active_count = sum(store["state"] == "up" for store in stores.values())
        regions = (await cluster_view.regions(self.world)).values()
        replicas = max((len(region.peers) for region in regions), default=0)
        if active_count - 1 + bool(spares) < replicas:
            words = f"{active_count - 1} stores would be left for {replicas} replicas"
            return self._unchanged(injection, node, words)
        self.ledger.record_start(injection.id, "kill", Harm.DEAD, nodes=(node,))
        if spares:
            await self._attempt(partial(self._admin, "add-store", spares[0]))

        async def observe_replacement() -> str | None:
            store = (await cluster_view.stores(self.world)).get(node)
            if store is None or store["peers"] or not await self._is_replicated(node, replicas):
                return None
            took_s = (self.world.testbed.time_ns() - began_ns) / 1e9
            return f"its {old_peers} peers are elsewhere after {took_s:.1f} s"

        dead_node = self.world.testbed.node(node)
        replacement = await self._repeat_until(
            dead_node.kill, observe_replacement, rounds=_ROUNDS
        )
        removal = await self._remove_completely(injection, node) if replacement else None
        self._note_change()
        process = (await dead_node.observe()).process
        parts = (f"process {process}", replacement or "its peers are not replaced", removal)
        if spares:
            injection.parameters["spare"] = spares[0]
        return [self._proof(node, bool(replacement), ", ".join(filter(None, parts)))]

    async def _is_replicated(self, excluded: str, replicas: int) -> bool:
        """Whether each region has that many peers, none of them on this store."""
        peers = [region.peers for region in (await cluster_view.regions(self.world)).values()]
        return bool(peers) and all(len(p) >= replicas and excluded not in p for p in peers)


class Resize(_StoreFault):
    name = "resize"
    description = (
        "the cluster grows by up to two stores, or shrinks back, one safe step after the other"
    )
    legend = "cluster resized"
    slowness = 5
    caused_moments = ()

    @cached_property
    def _cluster(self) -> TestbedPlatform:
        world = self.world
        return TestbedPlatform(
            world.testbed,
            world.running,
            world.client_nodes,
            site_of=partial(site_of, world.spec),
            owns_processes=False,
        )

    async def _carry_out(self, injection: Injection, stream: Stream) -> Sequence[Proof]:
        """Declare another number of stores, and reconcile until the cluster has it."""
        regions = (await self._regions_with_leader()).values()
        await self._repeat_until(self._active_stores, self._observe_stores)  # as after a kill
        active_stores = await self._active_stores()
        replicas = max((len(region.peers) for region in regions), default=0)
        initial_count = len(self.world.client_nodes) - RoleOptions.of(self.world.spec).spares
        larger_count = len(active_stores) + min(_GROWTH_MAX, len(self._spares()))
        new_count = int(injection.parameters.get("stores", 0)) or (
            initial_count if len(active_stores) > initial_count else larger_count
        )
        if not active_stores or not replicas:
            return self._unchanged(
                injection, "cluster", "the placement driver knows of no region"
            )
        if new_count < replicas or new_count == len(active_stores):
            return self._unchanged(
                injection, "cluster", f"{len(active_stores)} stores cannot become {new_count}"
            )
        spec = ClusterSpec(stores=new_count, replicas=replicas, recovery=_NO_REPLACEMENT)
        steps: list[str] = []
        loop = Reconciler(
            self._cluster, spec, steps.append, lambda: self.world.testbed.time_ns() / 1e9
        )
        pause_s = 0.5 * self.world.election_s
        for _ in range(_RESIZE_ROUNDS):
            if await loop.round() is None and loop.status == SETTLED:
                break
            await asyncio.sleep(pause_s)
        is_done = len(await self._active_stores()) == new_count and loop.status == SETTLED
        for store in loop.state.stores:
            if store.membership == "leaving":
                cancel_removal = partial(self._cancel_removal, store.name)
                self.record(injection, nodes=(store.name,), undo=cancel_removal)
        with suppress(TimeoutError):  # the last heal tries again
            await self.undo(injection)
        if is_done:
            self._note_change()
        result = f"{len(active_stores)} stores became {new_count}" if is_done else loop.status
        injection.targets = ()
        injection.parameters["stores"] = new_count
        return [self._proof("cluster", is_done, "; ".join((result, *steps)))]

    async def _observe_stores(self) -> str | None:
        return "the placement driver knows its stores" if await self._active_stores() else None

    async def _active_stores(self) -> list[str]:
        """The stores that are up according to the placement driver."""
        stores = await cluster_view.stores(self.world)
        return [node for node, store in stores.items() if store["state"] == "up"]


NEMESES = {fault.name: fault for fault in (AddStore, RemoveStore, ReplaceStore, Resize)}
