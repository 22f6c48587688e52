"""PD's replicated state, and the commands that change it.

All members apply the same commands in the same order. Every new leader therefore has the upper
bound for timestamps, the allocated ids, the stores, the safe points, and the regions as last
reported. Region leaders, store liveness and running operators are not replicated. A new leader
rebuilds them from the next heartbeats.

    >>> state = PdState(replicas=3)
    >>> state.apply(SaveWindow(5000)), state.saved_ms
    (None, 5000)
    >>> state.apply(ReserveIds(10))
    (1000, 1010)
"""

from __future__ import annotations

import hashlib
from typing import Any, TypeAlias

import msgspec

from splitbrain.cluster.messages.pd import (
    Bootstrap,
    BootstrapReply,
    PutStore,
    PutStoreReply,
    SetStoreState,
    SetStoreStateReply,
    UpdateGcSafePoint,
    UpdateGcSafePointReply,
    UpdateServiceGcSafePoint,
    UpdateServiceGcSafePointReply,
)
from splitbrain.cluster.messages.pd_types import (
    PdAlreadyBootstrapped,
    PdError,
    PdInvalid,
    PdNotBootstrapped,
    PdStoreNotFound,
    PdStoreTombstone,
    StoreMeta,
    StoreState,
)
from splitbrain.cluster.pd.regions import RegionInfo, RegionTree

FIRST_ALLOCATED_ID = 1000
"""Lower ids are reserved for bootstrapping the cluster, and are never allocated."""
MAX_TTL_S = 1 << 40
"""The maximum TTL of a service safe point."""

ChangeRequest: TypeAlias = (
    Bootstrap | PutStore | SetStoreState | UpdateGcSafePoint | UpdateServiceGcSafePoint
)
"""Requests that change the replicated state."""


class SaveWindow(msgspec.Struct, frozen=True, tag=1, array_like=True, gc=False):
    """Raise the upper bound for timestamps to ``until_ms``."""

    until_ms: int


class ReserveIds(msgspec.Struct, frozen=True, tag=2, array_like=True, gc=False):
    """Reserve ``count`` ids for the leader that proposed this command."""

    count: int


class Evict(msgspec.Struct, frozen=True, tag=5, array_like=True, gc=False):
    """Forbid leaders on a store or, with ``stop``, allow them again."""

    store_id: int
    stop: bool = False


class SaveRegions(msgspec.Struct, frozen=True, tag=3, array_like=True, gc=False):
    """Save regions that were reported to the leader."""

    regions: tuple[RegionInfo, ...]


class Change(msgspec.Struct, frozen=True, tag=4, array_like=True, gc=False):
    """A client request. ``now_ms`` is the leader's physical time when it proposed the request."""

    request: ChangeRequest
    now_ms: int = 0


Command: TypeAlias = SaveWindow | ReserveIds | SaveRegions | Change | Evict

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(Command)


def encode_command(command: Command) -> bytes:
    """Encode a command as the data of a log entry."""
    return _encoder.encode(command)


def decode_command(data: bytes) -> Command:
    command: Command = _decoder.decode(data)
    return command


class Service(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A service that retains all versions from ``safe_point`` on, until oracle time ``until_ms``."""

    id: str
    safe_point: int
    until_ms: int


class _StateSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """The snapshot format. Its defaults are the initial state."""

    saved_ms: int = 0
    ids_end: int = FIRST_ALLOCATED_ID
    gc_safe_point: int = 0
    services: tuple[Service, ...] = ()
    stores: tuple[StoreMeta, ...] = ()
    regions: tuple[RegionInfo, ...] = ()
    evict_leader_stores: tuple[int, ...] = ()


class PdState:
    """The deterministic, replicated state machine.

    Attributes:
        saved_ms: the upper bound of all timestamps so far.
        ids_end: the next free id.
        gc_safe_point: the timestamp up to which old versions may be collected.
        services: the service safe points by id, including expired ones.
        stores: the stores by id.
        regions: the regions as last saved.
        evict_leader_stores: the stores that must not have leaders.
    """

    def __init__(self, *, replicas: int) -> None:
        self._replicas = replicas
        self.restore(b"")

    def restore(self, data: bytes) -> None:
        """Restore a snapshot, or the initial state if ``data`` is empty."""
        stored = msgspec.msgpack.decode(data, type=_StateSnapshot) if data else _StateSnapshot()
        self.saved_ms = stored.saved_ms
        self.ids_end = stored.ids_end
        self.gc_safe_point = stored.gc_safe_point
        self.services = {service.id: service for service in stored.services}
        self.stores = {store.id: store for store in stored.stores}
        self.evict_leader_stores = frozenset(stored.evict_leader_stores)
        self.regions = RegionTree()
        for info in stored.regions:
            self.regions.put(info)

    def apply(self, command: Command) -> Any:
        """Apply a command, and return the result for its proposer.

        The result is None for SaveWindow, SaveRegions and Evict, (first id, end) for ReserveIds,
        and the reply for a Change.
        """
        if isinstance(command, SaveWindow):
            self.saved_ms = max(self.saved_ms, command.until_ms)
            return None
        if isinstance(command, ReserveIds):
            start, self.ids_end = self.ids_end, self.ids_end + command.count
            return start, self.ids_end
        if isinstance(command, SaveRegions):
            for info in command.regions:
                self.regions.put(info)
            return None
        if isinstance(command, Evict):
            if command.stop:
                self.evict_leader_stores -= {command.store_id}
            else:
                self.evict_leader_stores |= {command.store_id}
            return None
        return self._change(command.request, command.now_ms)

    def _change(self, request: ChangeRequest, now_ms: int) -> Any:
        if isinstance(request, Bootstrap):
            return BootstrapReply(self._bootstrap(request))
        if isinstance(request, PutStore):
            return PutStoreReply(self._put_store(request.store))
        if isinstance(request, SetStoreState):
            return SetStoreStateReply(self._set_state(request.store_id, request.state))
        if isinstance(request, UpdateGcSafePoint):
            safe_point = min(
                [request.safe_point, *(s.safe_point for s in self.live_services(now_ms))]
            )
            self.gc_safe_point = max(self.gc_safe_point, safe_point)
            return UpdateGcSafePointReply(self.gc_safe_point)
        return self._update_service(request, now_ms)

    # -- stores and the first region -------------------------------------------------------------

    @property
    def is_bootstrapped(self) -> bool:
        """Whether the first region exists."""
        return len(self.regions) > 0

    def _bootstrap(self, request: Bootstrap) -> PdError | None:
        region, store = request.region, request.store
        if self.is_bootstrapped:
            return PdAlreadyBootstrapped()
        if region.start or region.end or region.peer_on(store.id) is None:
            return PdInvalid(
                "cannot bootstrap the cluster: the first region must cover all keys, and "
                "must have a replica on the store that sent the request"
            )
        self.regions.put(RegionInfo(region))
        self.stores |= {meta.id: meta for meta in (store, *request.others)}
        max_id = max(region.id, store.id, *(max(p.id, p.store_id) for p in region.peers))
        self.ids_end = max(self.ids_end, max_id + 1)
        return None

    def _put_store(self, store: StoreMeta) -> PdError | None:
        """Add or update a store. An existing store keeps its state."""
        if not self.is_bootstrapped:
            return PdNotBootstrapped()
        registered = self.stores.get(store.id)
        if registered is not None and registered.state is StoreState.TOMBSTONE:
            return PdStoreTombstone(store.id)
        for other in self.stores.values():
            same_address = store.node == other.node and store.address == other.address
            if (
                same_address
                and other.id != store.id
                and other.state is not StoreState.TOMBSTONE
            ):
                return PdInvalid(
                    f"cannot register the store: its address ({store.node} {store.address}) "
                    f"already belongs to store {other.id}"
                )
        state = StoreState.UP if registered is None else registered.state
        self.stores[store.id] = msgspec.structs.replace(store, state=state)
        self.ids_end = max(self.ids_end, store.id + 1)
        return None

    def _set_state(self, store_id: int, state: StoreState) -> PdError | None:
        error = self.state_change_error(store_id, state)
        if error is None:
            store = self.stores[store_id]
            self.stores[store_id] = msgspec.structs.replace(store, state=state)
            if state is StoreState.TOMBSTONE:
                self.evict_leader_stores -= {store_id}
        return error

    def state_change_error(self, store_id: int, state: StoreState) -> PdError | None:
        """Return the error that prevents the store from entering this state, if any."""
        store = self.stores.get(store_id)
        if store is None:
            return PdStoreNotFound(store_id)
        if store.state is state:
            return None
        if store.state is StoreState.TOMBSTONE:
            return PdStoreTombstone(store_id)
        if state is StoreState.OFFLINE:
            remaining = sum(store.state is StoreState.UP for store in self.stores.values()) - 1
            if remaining < self._replicas:
                return PdInvalid(
                    f"cannot take the store offline: only {remaining} stores would be left "
                    f"for {self._replicas} replicas of each region"
                )
        elif state is StoreState.TOMBSTONE and store.state is not StoreState.OFFLINE:
            return PdInvalid(
                f"cannot mark store {store_id} as permanently removed (tombstone), because it "
                "is not offline"
            )
        return None

    # -- garbage collection ----------------------------------------------------------------------

    def live_services(self, now_ms: int) -> list[Service]:
        """Return the services that have not expired, ordered by id."""
        services = sorted(self.services.values(), key=lambda service: service.id)
        return [service for service in services if service.until_ms > now_ms]

    def _update_service(
        self, request: UpdateServiceGcSafePoint, now_ms: int
    ) -> UpdateServiceGcSafePointReply:
        """Set, update or remove a service's safe point.

        A safe point below the current minimum is ignored, because those versions may already have
        been collected. The minimum is the lowest service safe point, or the cluster's safe point if
        there are no services.
        """
        live_services = self.live_services(now_ms)
        min_safe_point = min(
            (service.safe_point for service in live_services), default=self.gc_safe_point
        )
        if request.ttl_s <= 0:
            self.services.pop(request.service_id, None)
        elif request.safe_point >= max(min_safe_point, self.gc_safe_point):
            until_ms = now_ms + min(request.ttl_s, MAX_TTL_S) * 1000
            service = Service(request.service_id, request.safe_point, until_ms)
            self.services[request.service_id] = service
        services = self.live_services(now_ms)
        min_service = min(services, key=lambda each: (each.safe_point, each.id), default=None)
        if min_service is None:
            return UpdateServiceGcSafePointReply("", 0, self.gc_safe_point)
        ttl_s = (min_service.until_ms - now_ms) // 1000
        return UpdateServiceGcSafePointReply(min_service.id, ttl_s, min_service.safe_point)

    # -- snapshots -------------------------------------------------------------------------------

    def snapshot(self) -> bytes:
        """Serialize the whole state. Equal states produce equal bytes."""
        stored = _StateSnapshot(
            self.saved_ms,
            self.ids_end,
            self.gc_safe_point,
            tuple(self.services[name] for name in sorted(self.services)),
            tuple(self.stores[store_id] for store_id in sorted(self.stores)),
            tuple(self.regions),
            tuple(sorted(self.evict_leader_stores)),
        )
        return _encoder.encode(stored)

    def digest(self) -> str:
        """Return a short hash of the state, for comparing members at the same log index."""
        return hashlib.sha256(self.snapshot()).hexdigest()[:16]
