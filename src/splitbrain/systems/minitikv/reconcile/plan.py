"""Chooses the next safe step from the observed state of a cluster towards the desired state.

A replacement store is added before a lost one is given up. A store is drained before it is removed:
the placement driver moves its replicas, keeping a majority during each change. Only then is its
process stopped. Only one store leaves at a time, and only while all regions are fully replicated.

    >>> from splitbrain.systems.minitikv.reconcile.spec import spec_of
    >>> from splitbrain.systems.minitikv.reconcile.state import ClusterState, Spare, StoreState
    >>> three = tuple(StoreState(name=f"n{number}") for number in (1, 2, 3))
    >>> state = ClusterState(stores=three, spares=(Spare(name="n4"),))
    >>> next_step(spec_of({"stores": 3}), state)
    >>> print(next_step(spec_of({"stores": 4}), state))
    add store n4: the cluster has 3 of 4 stores
    >>> status(spec_of({"stores": 4}), ClusterState(stores=three))
    'cannot add a store until all nodes are restarted, because all store names are used'
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Literal, TypeAlias

import msgspec

from splitbrain.contracts.settings import duration_text
from splitbrain.systems.minitikv.reconcile.spec import ClusterSpec
from splitbrain.systems.minitikv.reconcile.state import ClusterState, DriverState, StoreState

DISK_USE_MAX = 0.8
"""A store is not removed if that would fill the other disks beyond this fraction."""

SETTLED = "as specified"

Action: TypeAlias = Literal[
    "restart",
    "stop-store",
    "add-store",
    "drain-store",
    "keep-store",
    "remove-store",
    "set-cpus",
]
_VERBS: dict[Action, str] = {
    "restart": "restart",
    "stop-store": "stop store",
    "add-store": "add store",
    "drain-store": "drain store",
    "keep-store": "keep store",
    "remove-store": "remove store",
    "set-cpus": "raise the CPU limit of",
}


class ReconcileStep(msgspec.Struct, frozen=True, kw_only=True):
    """One idempotent step.

    Attributes:
        action:
            ``restart``: restart an exited store or PD member with its existing data.
            ``stop-store``: stop an unresponsive store, so that it cannot come back.
            ``add-store``: start an empty store, which joins the cluster.
            ``drain-store``: have the placement driver move all data off the store.
            ``keep-store``: cancel the draining, and keep the store.
            ``remove-store``: stop a store that holds no data, and delete its files.
            ``set-cpus``: let the store use ``cpus`` cores.
        node: the store or the placement driver member.
        site: the site of a new store.
    """

    action: Action
    node: str
    reason: str
    site: str = ""
    cpus: float = 0.0

    def __str__(self) -> str:
        location = f" at {self.site}" if self.site else ""
        return f"{_VERBS[self.action]} {self.node}{location}: {self.reason}"


def next_step(spec: ClusterSpec, state: ClusterState) -> ReconcileStep | None:
    """Return the next step, or None if the cluster matches the spec or must wait."""
    decision = _Decision(spec, state).make()
    return decision if isinstance(decision, ReconcileStep) else None


def status(spec: ClusterSpec, state: ClusterState) -> str:
    """Describe the next step or what the cluster is waiting for, or return :data:`SETTLED`."""
    return str(_Decision(spec, state).make() or SETTLED)


class _Decision:
    """Decides on the next step.

    Each method returns either a step, or a message that describes what to wait for. None and the
    empty string mean that there is nothing to do.
    """

    def __init__(self, spec: ClusterSpec, state: ClusterState) -> None:
        self._spec = spec
        self._state = state
        up_stores = [store for store in state.stores if store.membership == "up"]
        self._serving_stores = [store for store in up_stores if not store.silent_s]
        self._lost_stores = [store for store in state.stores if self._is_lost(store)]
        self._present_stores = [s for s in state.stores if s not in self._lost_stores]
        """All stores that are not lost."""
        self._active_stores = [
            s for s in self._present_stores if s.membership in ("joining", "up")
        ]
        wish = state.wish
        self._target_count = min(max(spec.stores, wish.stores), spec.store_limit)
        self._wish_reason = (
            wish.reason if wish.stores >= self._target_count > spec.stores else ""
        )

    def _is_lost(self, store: StoreState) -> bool:
        """Whether to give up on the store. Each of its regions must have a majority without it."""
        is_registered = store.membership in ("up", "leaving")
        has_leaders = self._state.reachable and not self._state.leaderless
        has_other_replicas = self._spec.replicas > 1 and has_leaders
        is_silent = store.silent_s >= self._spec.recovery.replace_after_s
        return (
            is_silent
            and store.membership != "gone"
            and (has_other_replicas or not is_registered)
        )

    def make(self) -> ReconcileStep | str:
        decision = self._restart(overdue=False) or self._remove_store() or self._change_stores()
        # A node that keeps failing to start must not block the other steps.
        return (
            decision
            if isinstance(decision, ReconcileStep)
            else self._restart(overdue=True) or decision
        )

    def _change_stores(self) -> ReconcileStep | str:
        if not self._state.reachable:
            return "waiting for the placement driver"
        for store in self._lost_stores:
            if not store.ended:
                return ReconcileStep(
                    action="stop-store", node=store.name, reason=self._silence_reason(store)
                )
        if len(self._active_stores) < self._target_count:
            return self._add_store()
        return self._drain_lost_store() or self._raise_cpus() or self._drain_surplus_store()

    def _restart(self, *, overdue: bool) -> ReconcileStep | None:
        recovery = self._spec.recovery
        nodes: list[DriverState | StoreState] = [*self._state.drivers, *self._state.stores]
        for node in nodes:
            is_lost = isinstance(node, StoreState) and (
                node in self._lost_stores or node.membership == "gone"
            )
            is_overdue = node.silent_s >= recovery.replace_after_s
            is_due = node.ended and node.silent_s >= recovery.restart_after_s
            if is_due and is_overdue == overdue and not is_lost:
                reason = f"its process exited {duration_text(node.silent_s)} ago"
                return ReconcileStep(action="restart", node=node.name, reason=reason)
        return None

    def _remove_store(self) -> ReconcileStep | None:
        for store in self._state.stores:
            if store.membership == "gone":
                return ReconcileStep(
                    action="remove-store", node=store.name, reason="it no longer holds any data"
                )
            if store.membership == "joining" and store in self._lost_stores:
                reason = f"it has not joined after {duration_text(store.silent_s)}"
                return ReconcileStep(action="remove-store", node=store.name, reason=reason)
        return None

    # -- more stores -----------------------------------------------------------------------------

    def _add_store(self) -> ReconcileStep | str:
        reason = (
            self._wish_reason
            or f"the cluster has {len(self._active_stores)} of {self._target_count} stores"
        )
        if self._lost_stores:
            verb = "is" if len(self._lost_stores) == 1 else "are"
            reason += f", {_names(self._lost_stores)} {verb} lost"
        leaving_stores = [
            s for s in self._present_stores if s.membership == "leaving" and not s.silent_s
        ]
        if leaving_stores:
            fullest = max(leaving_stores, key=lambda store: (store.regions, store.name))
            return ReconcileStep(action="keep-store", node=fullest.name, reason=reason)
        if len(self._present_stores) >= self._spec.store_limit:
            inactive_stores = [s for s in self._present_stores if s not in self._active_stores]
            return f"waiting for {_names(inactive_stores)}"
        counts = Counter(store.site for store in self._active_stores)
        spares = sorted(self._state.spares, key=lambda spare: counts[spare.site])
        if not spares:
            return (
                "cannot add a store until all nodes are restarted, because all store names "
                "are used"
            )
        return ReconcileStep(
            action="add-store", node=spares[0].name, site=spares[0].site, reason=reason
        )

    # -- fewer stores ----------------------------------------------------------------------------

    def _drain_lost_store(self) -> ReconcileStep | str:
        """Drain a lost store once enough others can take its replicas."""
        for store in self._lost_stores:
            if store.membership == "up":
                if len(self._serving_stores) < self._spec.replicas:
                    return f"waiting until {self._spec.replicas} stores are serving"
                return ReconcileStep(
                    action="drain-store", node=store.name, reason=self._silence_reason(store)
                )
        return ""

    def _silence_reason(self, store: StoreState) -> str:
        return f"it has not responded for {duration_text(store.silent_s)} and is being replaced"

    def _drain_surplus_store(self) -> ReconcileStep | str:
        leaving_stores = [s for s in self._state.stores if s.membership == "leaving"]
        if leaving_stores:
            return f"waiting for the data of {_names(leaving_stores)} to move to other stores"
        if len(self._serving_stores) < len(self._active_stores):
            silent_stores = [s for s in self._active_stores if s not in self._serving_stores]
            has_sole_replica = self._spec.replicas == 1 and any(
                s.membership == "up" for s in silent_stores
            )
            detail = (
                ", which may have the only replica of some data" if has_sole_replica else ""
            )
            return f"waiting for {_names(silent_stores)}{detail}"
        if self._state.incomplete:
            count = self._state.incomplete
            return f"waiting for the replicas of {count} region{'' if count == 1 else 's'}"
        if len(self._active_stores) <= self._target_count:
            return ""
        counts = Counter(store.site for store in self._active_stores)
        store = max(self._active_stores, key=lambda s: (counts[s.site], len(s.name), s.name))
        used_bytes = sum(s.disk_used for s in self._active_stores)
        size_bytes = sum(s.disk_size for s in self._active_stores if s != store)
        if size_bytes and used_bytes > DISK_USE_MAX * size_bytes:
            return (
                f"keeping {store.name}, because the other disks would be "
                f"{used_bytes / size_bytes:.0%} full without it"
            )
        reason = (
            f"the cluster has {len(self._active_stores)} stores, but needs only "
            f"{self._target_count}"
        )
        return ReconcileStep(action="drain-store", node=store.name, reason=reason)

    def _raise_cpus(self) -> ReconcileStep | str:
        for store in self._serving_stores:
            cpus, reason = self._state.wish.cpus.get(store.name, (0.0, ""))
            cpus = min(cpus, self._spec.cpu_limit)
            if store.cpus and cpus > store.cpus:
                return ReconcileStep(
                    action="set-cpus", node=store.name, cpus=cpus, reason=reason
                )
        return ""


def _names(stores: Iterable[StoreState]) -> str:
    names = [store.name for store in stores]
    return " and ".join((", ".join(names[:-1]), names[-1]) if len(names) > 1 else names)
