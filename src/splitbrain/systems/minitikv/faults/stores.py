"""Faults that add stores to the cluster and remove them under load.

Spare stores are test nodes that have not been started (``--option spares=N``). Removal is
permanent. If a removed store's process is restarted at the end of the run, both the placement
driver and the other peers of its regions reject it. A store is not removed if too few would remain
to hold the replicas, and the proof then records the reason without proving an effect. A removal
that does not finish in time is canceled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import ClassVar

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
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
"""How many rounds, of two election timeouts each, a store's removal or replacement may take."""

_GROWTH_MAX = 2
_RESIZE_ROUNDS = 240
"""The maximum number of reconcile rounds in a resize, at two per election timeout."""
_NO_REPLACEMENT = Recovery(replace_after="1d")
"""Disables the replacement of dead stores, because other faults kill and restart stores."""


class _Changes:
    """The state that the store faults of one run share."""

    def __init__(self, context: FaultContext) -> None:
        self.last = ""
        """The last fault that changed the number of stores."""


class _StoreFault(AdminActionFault):
    """Changes the set of stores, and waits until the placement driver reports the change."""

    admin_action = "pd-set-store"
    needs_pd = True
    caused_moments: ClassVar[tuple[str, ...]] = NEW_MEMBERS

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if reason := super().missing(spec, system):
            return reason
        if not cls._has_room(spec, system):
            return "needs a spare store. Increase --nodes and use --option spares=1"
        return None

    @classmethod
    def _has_room(cls, spec: TestSpec, system: SystemUnderTest) -> bool:
        return RoleOptions.of(spec).spares > 0

    def _spares(self) -> list[str]:
        nodes = self.run.client_nodes
        return [n for n in nodes if self.run.testbed.node(n).state().status == "new"]

    def _note_change(self) -> None:
        self.context.instance(_Changes).last = self.name

    def _unchanged(
        self, injection: Injection, target: str, observed_text: str
    ) -> Sequence[Proof]:
        """Return the proof for an impossible change, masked if earlier faults are the cause."""
        injection.targets = ()
        masked = self._other_fault() or self.context.instance(_Changes).last or None
        return [Proof(target=target, masked=masked, observed=observed_text)]

    async def _set_state(self, node: str, state: str) -> None:
        await self._pd_admin("pd-set-store", store=self._store_id(node), state=state)

    async def _cancel_removal(self, node: str) -> None:
        async def observe() -> str | None:
            store = (await cluster_view.stores(self.run)).get(node, {})
            return "settled" if store.get("state") in ("up", "tombstone") else None

        if await self._repeat_until(partial(self._set_state, node, "up"), observe) is None:
            raise TimeoutError(
                f"timed out while canceling the removal of store {node}: the store is neither "
                "back in service nor fully removed"
            )


class AddStore(_StoreFault):
    """Starts a spare store and lets it join the cluster.

    To confirm that the fault took effect, splitbrain checks that the placement driver reports the
    new store as up. The store stays in the cluster afterward.
    """

    name = "add-store"
    description = "Adds a spare store to the cluster."
    legend = "store added"
    wording = FaultWording(
        "store addition",
        ("{node} was added to the cluster", "a store was added to the cluster"),
    )
    admin_action = "add-store"

    async def start(self, injection: Injection) -> Sequence[Proof]:
        spares = self._spares()
        if not spares:
            return self._unchanged(injection, "cluster", "no spare store is left")
        node = next((node for node in injection.targets if node in spares), spares[0])
        injection.targets = (node,)
        was_registered = node in await cluster_view.stores(self.run)

        async def observe() -> str | None:
            store = (await cluster_view.stores(self.run)).get(node)
            if store is None or (store["state"], store["liveness"]) != ("up", "live"):
                return None
            return f"{node} is up, with {store['peers']} peers"

        observation = await self._repeat_until(
            partial(self._admin, "add-store", node), observe, rounds=4
        )
        effective = bool(observation) and not was_registered
        if effective:
            self._note_change()
        observed_text = observation or f"the placement driver does not report {node} as up"
        return [self._proof(node, effective, observed_text)]


class RemoveStore(_StoreFault):
    """Makes the placement driver move all replicas off a store, and then mark it as removed.

    To confirm that the fault took effect, splitbrain checks that the placement driver reports the
    store as removed (in the tombstone state) and as holding no replicas. A completed removal is
    permanent. A removal that does not finish in time is canceled.
    """

    name = "remove-store"
    description = "Moves all replicas off a store, and then removes the store from the cluster."
    legend = "store removed"
    wording = FaultWording(
        "store removal",
        ("{node} was removed from the cluster", "a store was removed from the cluster"),
    )

    _keeps_pd_members: ClassVar[bool] = False

    @classmethod
    def _has_room(cls, spec: TestSpec, system: SystemUnderTest) -> bool:
        return not fills_all_stores(spec, system)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        stores = await cluster_view.stores(self.run)
        members = await cluster_view.members(self.run)
        candidates = [
            node
            for node, report in sorted(stores.items())
            if (report["state"], report["liveness"]) == ("up", "live")
            and not (self._keeps_pd_members and node in members)
        ]
        if not candidates:
            return self._unchanged(injection, "cluster", "no store can be removed")
        random_node = self.run.random.stream("fleet", injection.id).choice(candidates)
        node = next((node for node in injection.targets if node in candidates), random_node)
        injection.targets = (node,)
        return await self._remove(injection, node)

    async def _remove(self, injection: Injection, node: str) -> Sequence[Proof]:
        old_peers = (await cluster_view.stores(self.run)).get(node, {}).get("peers", 0)
        try:
            with suppress(ConnectionError, TimeoutError):  # only the effect counts
                await self._set_state(node, "offline")
        except ValueError as rejection:
            return self._unchanged(injection, node, str(rejection))
        removal = await self._remove_completely(injection, node)
        observed_text = (
            f"{node} had {old_peers} peers, {removal or 'and was not drained in time'}"
        )
        if removal is None:
            with suppress(TimeoutError):  # retried in the final heal
                await self.undo(injection)
        else:
            self._note_change()
        return [self._proof(node, bool(removal), observed_text)]

    async def _remove_completely(self, injection: Injection, node: str) -> str | None:
        """Retry until the store is a tombstone. If that takes too long, healing cancels it."""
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
        """Return an observation if the placement driver reports the store as a tombstone."""
        store = (await cluster_view.stores(self.run)).get(node)
        if store is not None and store["state"] == "tombstone" and not store["peers"]:
            return f"{node} is a tombstone without peers"
        return None


class ReplaceStore(RemoveStore):
    """Kills a store permanently, starts a spare store if there is one, and removes the dead store.

    To confirm that the fault took effect, splitbrain checks that every region has its full number
    of replicas again, none of them on the dead store. The dead store is never restarted.
    """

    name = "replace-store"
    description = (
        "Kills a store permanently, and waits until its replicas are recreated on other stores."
    )
    legend = "store killed permanently"
    wording = FaultWording(
        "store replacement", ("{node} was killed permanently", "a store was killed permanently")
    )
    recorded_parameters = ("spare",)

    _keeps_pd_members = True

    @classmethod
    def _has_room(cls, spec: TestSpec, system: SystemUnderTest) -> bool:
        return super()._has_room(spec, system) or RoleOptions.of(spec).spares > 0

    async def _remove(self, injection: Injection, node: str) -> Sequence[Proof]:
        """Kill a store, start a spare one, wait until its peers are replaced, and remove it."""
        stores, spares = await cluster_view.stores(self.run), self._spares()
        old_peers, began_ns = stores[node]["peers"], self.run.testbed.time_ns()
        active_count = sum(store["state"] == "up" for store in stores.values())
        regions = (await cluster_view.regions(self.run)).values()
        replicas = max((len(region.peers) for region in regions), default=0)
        if active_count - 1 + bool(spares) < replicas:
            observed_text = (
                f"only {active_count - 1} stores would remain for {replicas} replicas"
            )
            return self._unchanged(injection, node, observed_text)
        self.ledger.record_start(injection.id, "kill", Harm.DEAD, nodes=(node,))
        if spares:
            await self._attempt(partial(self._admin, "add-store", spares[0]))

        async def observe_replacement() -> str | None:
            store = (await cluster_view.stores(self.run)).get(node)
            if store is None or store["peers"] or not await self._is_replicated(node, replicas):
                return None
            took_s = (self.run.testbed.time_ns() - began_ns) / 1e9
            return f"its {old_peers} peers were replaced after {took_s:.1f} s"

        dead_node = self.run.testbed.node(node)
        replacement = await self._repeat_until(
            dead_node.kill, observe_replacement, rounds=_ROUNDS
        )
        removal = await self._remove_completely(injection, node) if replacement else None
        self._note_change()
        process = (await dead_node.observe()).process
        parts = (f"process {process}", replacement or "its peers were not replaced", removal)
        if spares:
            injection.parameters["spare"] = spares[0]
        return [self._proof(node, bool(replacement), ", ".join(filter(None, parts)))]

    async def _is_replicated(self, excluded: str, replicas: int) -> bool:
        """Whether every region has ``replicas`` peers, none of them on the excluded store."""
        peers = [region.peers for region in (await cluster_view.regions(self.run)).values()]
        return bool(peers) and all(len(p) >= replicas and excluded not in p for p in peers)


class Resize(_StoreFault):
    """Picks a new number of stores, and adds or removes stores until the cluster has that many.

    To confirm that the fault took effect, splitbrain checks that the placement driver reports the
    new number of stores, and that the resize has finished. If the removal of a store does not
    finish in time, that removal is canceled.
    """

    name = "resize"
    description = (
        "Grows the cluster by up to two stores, or shrinks it back to its initial size."
    )
    legend = "cluster resized"
    wording = FaultWording(
        "cluster resize",
        ("the number of stores was changed to {stores}", "the number of stores was changed"),
    )
    slowness = 5
    caused_moments = ()
    optional_parameters = ("stores",)

    @cached_property
    def _cluster(self) -> TestbedPlatform:
        run = self.run
        return TestbedPlatform(
            run.testbed,
            run.running,
            run.client_nodes,
            site_of=partial(site_of, run.spec),
            owns_processes=False,
        )

    async def _execute(self, injection: Injection, stream: Stream) -> Sequence[Proof]:
        """Set a new desired number of stores, and reconcile until the cluster reaches it."""
        regions = (await self._regions_with_leader()).values()
        await self._repeat_until(self._active_stores, self._observe_stores)  # e.g. after a kill
        active_stores = await self._active_stores()
        replicas = max((len(region.peers) for region in regions), default=0)
        initial_count = len(self.run.client_nodes) - RoleOptions.of(self.run.spec).spares
        larger_count = len(active_stores) + min(_GROWTH_MAX, len(self._spares()))
        new_count = int(injection.parameters.get("stores", 0)) or (
            initial_count if len(active_stores) > initial_count else larger_count
        )
        if not active_stores or not replicas:
            return self._unchanged(
                injection, "cluster", "the placement driver reports no regions"
            )
        if new_count < replicas or new_count == len(active_stores):
            return self._unchanged(
                injection,
                "cluster",
                f"cannot resize from {len(active_stores)} to {new_count} stores",
            )
        spec = ClusterSpec(stores=new_count, replicas=replicas, recovery=_NO_REPLACEMENT)
        steps: list[str] = []
        loop = Reconciler(
            self._cluster, spec, steps.append, lambda: self.run.testbed.time_ns() / 1e9
        )
        pause_s = 0.5 * self.run.election_s
        for _ in range(_RESIZE_ROUNDS):
            if await loop.round() is None and loop.status == SETTLED:
                break
            await asyncio.sleep(pause_s)
        is_done = len(await self._active_stores()) == new_count and loop.status == SETTLED
        for store in loop.state.stores:
            if store.membership == "leaving":
                cancel_removal = partial(self._cancel_removal, store.name)
                self.record(injection, nodes=(store.name,), undo=cancel_removal)
        with suppress(TimeoutError):  # retried in the final heal
            await self.undo(injection)
        if is_done:
            self._note_change()
        result = (
            f"resized from {len(active_stores)} to {new_count} stores"
            if is_done
            else loop.status
        )
        injection.targets = ()
        injection.parameters["stores"] = new_count
        return [self._proof("cluster", is_done, "; ".join((result, *steps)))]

    async def _observe_stores(self) -> str | None:
        return (
            "the placement driver reports its stores" if await self._active_stores() else None
        )

    async def _active_stores(self) -> list[str]:
        """Return the stores that the placement driver reports as up."""
        stores = await cluster_view.stores(self.run)
        return [node for node, store in stores.items() if store["state"] == "up"]


NEMESES = {fault.name: fault for fault in (AddStore, RemoveStore, ReplaceStore, Resize)}
