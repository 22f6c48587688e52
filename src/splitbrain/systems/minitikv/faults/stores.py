"""Stores join and leave the cluster while clients work.

add-store      a spare store starts empty and joins the cluster
remove-store   the placement driver moves all peers off a store, and then marks it as a tombstone
replace-store  a store is killed for good; after a while the placement driver replaces its peers on
               other stores, and marks it as a tombstone
resize         the declared number of stores grows by at most two, or shrinks back to the initial one,
               and the cluster follows step by step; see ``reconcile``

Spare stores are nodes of the test that are not started (``--option spares=N``).  A removed store
stays removed: if its process runs again at the end, the placement driver rejects it, and so do the
other peers of its regions.  No store is removed if too few would remain for the replicas; such a
refusal is reported, and proves nothing.  A removal that does not finish in time is cancelled.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

from splitbrain.contracts.fault import Proof
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import World
from splitbrain.contracts.topology import site_of
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import Act, Outcome
from splitbrain.nemesis.bundled import NEW_MEMBERS, Description
from splitbrain.nemesis.ledger import Harm, Ledger
from splitbrain.nemesis.needs import Needs, fills_all_stores
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.admin_actions import AdminActionFamily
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

_SPARE_NEEDED = "needs a spare store: raise --nodes and give --option spares=1"


def _none_to_add(spec: TestSpec, stores: int) -> str | None:
    return None if int(spec.options.get("spares", 0)) else _SPARE_NEEDED


def _none_to_remove(spec: TestSpec, stores: int) -> str | None:
    return _SPARE_NEEDED if fills_all_stores(spec, stores) else None


def _none_to_replace(spec: TestSpec, stores: int) -> str | None:
    return _none_to_remove(spec, stores) and _none_to_add(spec, stores)


class StoreFamily(AdminActionFamily):
    """One-shot faults that change which stores the cluster has."""

    described = (
        Description(
            "add-store",
            "a spare store joins the cluster",
            "store added",
            once=True,
            caused_moments=NEW_MEMBERS,
            needs=Needs(action="add-store", driver=True, extra_check=_none_to_add),
        ),
        Description(
            "remove-store",
            "all peers move off a store, and it leaves the cluster",
            "store removed",
            once=True,
            caused_moments=NEW_MEMBERS,
            needs=Needs(action="pd-set-store", driver=True, extra_check=_none_to_remove),
        ),
        Description(
            "replace-store",
            "a store is killed for good, and its peers are replaced on other stores",
            "store killed for good",
            once=True,
            caused_moments=NEW_MEMBERS,
            needs=Needs(action="pd-set-store", driver=True, extra_check=_none_to_replace),
        ),
        Description(
            "resize",
            "the cluster grows by up to two stores, or shrinks back, one safe step after the other",
            "cluster resized",
            once=True,
            slowness=5,
            needs=Needs(action="pd-set-store", driver=True, extra_check=_none_to_add),
        ),
    )

    def __init__(self, world: World, ledger: Ledger | None = None) -> None:
        super().__init__(world, ledger)
        self._last_change = ""
        """The last fault that changed the number of stores."""
        self._cluster = TestbedPlatform(
            world.testbed,
            world.running,
            world.client_nodes,
            site_of=partial(site_of, world.spec),
            owns_processes=False,
        )

    async def start(self, act: Act) -> Outcome:
        """Carry out the change, and wait until the placement driver reports it."""
        stream = self._world.random.stream("fleet", act.id)
        if act.fault == "add-store":
            return await self._add(act)
        if act.fault == "resize":
            since = self._ledger.event_count
            return self._mask_ineffective(await self._resize(act), since)
        node = await self._choose(act, stream)
        if not node:
            return self._no_store_outcome(act, "cluster", "no store can be spared")
        if act.fault == "remove-store":
            return await self._remove(act, node)
        return await self._replace(act, node)

    # -- stores ----------------------------------------------------------------------------------

    def _spares(self) -> list[str]:
        nodes = self._world.client_nodes
        return [n for n in nodes if self._world.testbed.node(n).state().status == "new"]

    async def _choose(self, act: Act, stream: Stream) -> str | None:
        """A live store; ``replace-store`` needs a node without a member of the placement driver."""
        stores = await cluster_view.stores(self._world)
        members = await cluster_view.members(self._world)
        members_to_keep = members if act.fault == "replace-store" else ()
        candidates = [
            node
            for node, report in sorted(stores.items())
            if report["state"] == "up"
            and report["liveness"] == "live"
            and node not in members_to_keep
        ]
        targets = [node for node in act.targets if node in candidates]
        return targets[0] if targets else stream.choice(candidates) if candidates else None

    async def _tombstone(self, node: str) -> str | None:
        """The observation that the placement driver has marked the store as a tombstone, or None."""
        store = (await cluster_view.stores(self._world)).get(node)
        is_tombstone = (
            store is not None and store["state"] == "tombstone" and not store["peers"]
        )
        return f"{node} is a tombstone without peers" if is_tombstone else None

    def _no_store_outcome(self, act: Act, target: str, words: str) -> Outcome:
        """The outcome if no store can be changed; masked if earlier faults are the reason."""
        proof = self._proof(target, None, words)
        if proof.masked is None and self._last_change:
            proof = Proof(target=target, masked=self._last_change, observed=words)
        return (), act.parameters, (proof,)

    # -- joining and leaving ---------------------------------------------------------------------

    async def _add(self, act: Act) -> Outcome:
        spares = self._spares()
        targets = [node for node in act.targets if node in spares]
        if not spares:
            return self._no_store_outcome(act, "cluster", "no spare store is left")
        node = (targets or spares)[0]
        was_registered = node in await cluster_view.stores(self._world)
        observation = await self._join(node)
        words = observation or f"the placement driver does not count {node} in"
        effective = bool(observation) and not was_registered
        self._last_change = act.fault if effective else self._last_change
        return (node,), act.parameters, (self._proof(node, effective, words),)

    async def _join(self, node: str) -> str | None:
        async def observe() -> str | None:
            store = (await cluster_view.stores(self._world)).get(node)
            is_live = store is not None and (store["state"], store["liveness"]) == (
                "up",
                "live",
            )
            return f"{node} is up, with {store['peers']} peers" if store and is_live else None

        return await self._repeat_until(
            partial(self._admin, "add-store", node), observe, rounds=4
        )

    async def _remove(self, act: Act, node: str) -> Outcome:
        old_peers = (await cluster_view.stores(self._world)).get(node, {}).get("peers", 0)
        refusal = await self._refusal(node)
        if refusal is not None:
            return self._no_store_outcome(act, node, refusal)
        removal = await self._remove_completely(act, node)
        words = f"{node} held {old_peers} peers, {removal or 'and has not been emptied'}"
        if removal is None:
            with suppress(TimeoutError):  # the last heal tries again
                await self._ledger.end(act.fault, act.id)
        else:
            self._last_change = act.fault
        return (node,), act.parameters, (self._proof(node, bool(removal), words),)

    async def _replace(self, act: Act, node: str) -> Outcome:
        """Kill a store, start a spare one, wait until its peers are replaced, and remove it."""
        stores, spares = await cluster_view.stores(self._world), self._spares()
        old_peers, began_ns = stores[node]["peers"], self._world.testbed.time_ns()
        active_count = sum(store["state"] == "up" for store in stores.values())
        regions = (await cluster_view.regions(self._world)).values()
        replicas = max((len(region.peers) for region in regions), default=0)
        if active_count - 1 + bool(spares) < replicas:
            words = f"{active_count - 1} stores would be left for {replicas} replicas"
            return self._no_store_outcome(act, node, words)
        self._ledger.record_start(act.id, "kill", Harm.DEAD, nodes=(node,))
        if spares:
            await self._attempt(partial(self._admin, "add-store", spares[0]))

        async def observe_replacement() -> str | None:
            store = (await cluster_view.stores(self._world)).get(node)
            is_replaced = (
                store is not None
                and not store["peers"]
                and await self._is_replicated(node, replicas)
            )
            took_s = (self._world.testbed.time_ns() - began_ns) / 1e9
            return (
                f"its {old_peers} peers are elsewhere after {took_s:.1f} s"
                if is_replaced
                else None
            )

        dead_node = self._world.testbed.node(node)
        replacement = await self._repeat_until(
            dead_node.kill, observe_replacement, rounds=_ROUNDS
        )
        removal = await self._remove_completely(act, node) if replacement else None
        self._last_change = act.fault
        words = ", ".join(
            (
                f"process {(await dead_node.observe()).process}",
                replacement or "its peers are not replaced",
            )
        )
        words += f", {removal}" if removal else ""
        parameters = {**act.parameters, **({"spare": spares[0]} if spares else {})}
        return (node,), parameters, (self._proof(node, bool(replacement), words),)

    async def _is_replicated(self, excluded: str, replicas: int) -> bool:
        """Whether each region has that many peers, none of them on this store."""
        peers = [region.peers for region in (await cluster_view.regions(self._world)).values()]
        return bool(peers) and all(len(p) >= replicas and excluded not in p for p in peers)

    # -- resizing --------------------------------------------------------------------------------

    async def _resize(self, act: Act) -> Outcome:
        """Declare another number of stores, and reconcile until the cluster has it."""
        regions = (await self._regions_with_leader()).values()
        await self._repeat_until(self._active_stores, self._observe_stores)  # as after a kill
        active_stores = await self._active_stores()
        replicas = max((len(region.peers) for region in regions), default=0)
        initial_count = len(self._world.client_nodes) - int(
            self._world.spec.options.get("spares", 0)
        )
        larger_count = min(
            len(active_stores) + _GROWTH_MAX, len(active_stores) + len(self._spares())
        )
        new_count = int(act.parameters.get("stores", 0)) or (
            initial_count if len(active_stores) > initial_count else larger_count
        )
        if not active_stores or not replicas:
            return self._no_store_outcome(
                act, "cluster", "the placement driver knows of no region"
            )
        if new_count < replicas or new_count == len(active_stores):
            return self._no_store_outcome(
                act, "cluster", f"{len(active_stores)} stores cannot become {new_count}"
            )
        spec = ClusterSpec(stores=new_count, replicas=replicas, recovery=_NO_REPLACEMENT)
        steps: list[str] = []
        loop = Reconciler(
            self._cluster, spec, steps.append, lambda: self._world.testbed.time_ns() / 1e9
        )
        pause_s = 0.5 * self._world.election_s
        for _ in range(_RESIZE_ROUNDS):
            if await loop.round() is None and loop.status == SETTLED:
                break
            await asyncio.sleep(pause_s)
        is_done = len(await self._active_stores()) == new_count and loop.status == SETTLED
        for store in loop.state.stores:
            if store.membership == "leaving":
                cancel_removal = partial(self._cancel_removal, store.name)
                self._ledger.record_start(
                    act.id, act.fault, nodes=(store.name,), undo=cancel_removal
                )
        with suppress(TimeoutError):  # the last heal tries again
            await self._ledger.end(act.fault, act.id)
        self._last_change = act.fault if is_done else self._last_change
        words = "; ".join(
            (
                f"{len(active_stores)} stores became {new_count}" if is_done else loop.status,
                *steps,
            )
        )
        parameters = {**act.parameters, "stores": new_count}
        return (), parameters, (self._proof("cluster", is_done, words),)

    async def _observe_stores(self) -> str | None:
        return "the placement driver knows its stores" if await self._active_stores() else None

    async def _active_stores(self) -> list[str]:
        """The stores that are up according to the placement driver."""
        stores = await cluster_view.stores(self._world)
        return [node for node, store in stores.items() if store["state"] == "up"]

    # -- removal ---------------------------------------------------------------------------------

    async def _set_state(self, node: str, state: str) -> None:
        await self._pd_admin("pd-set-store", store=self._store_id(node), state=state)

    async def _refusal(self, node: str) -> str | None:
        """Start to remove a store; returns why the placement driver refuses, or None."""
        try:
            await self._set_state(node, "offline")
        except ValueError as error:
            return str(error)
        except (ConnectionError, TimeoutError):
            pass  # only the effect counts
        return None

    async def _remove_completely(self, act: Act, node: str) -> str | None:
        """Remove a store until it is a tombstone; if that takes too long, the heal cancels it."""
        cancel_removal = partial(self._cancel_removal, node)
        entry = self._ledger.record_start(act.id, act.fault, nodes=(node,), undo=cancel_removal)
        removal = await self._repeat_until(
            partial(self._set_state, node, "offline"),
            partial(self._tombstone, node),
            rounds=_ROUNDS,
        )
        if removal is not None:
            entry.undo = None
        return removal

    async def _cancel_removal(self, node: str) -> None:
        async def observe() -> str | None:
            store = (await cluster_view.stores(self._world)).get(node, {})
            return "settled" if store.get("state") in ("up", "tombstone") else None

        if await self._repeat_until(partial(self._set_state, node, "up"), observe) is None:
            raise TimeoutError(f"{node} has neither gone nor come back")
