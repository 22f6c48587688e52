"""Routes requests to a key's region and its leader, and retries when either changes.

All of a client's operations share one :class:`RegionClient`. It owns the PD client, the region
cache, a circuit breaker for each store, and the client's background tasks.

``ask`` locates a key's region and sends a request to it. ``for_each_region`` splits a multi-key
request by region. Both use ``send``, which sends one request to one region, chooses a replica and a
timeout, and handles errors as follows:

    region error or exception           reaction
    NotLeader with a leader hint        retry on that peer immediately
    NotLeader without a hint            back off, retry on the next peer
    EpochNotMatch                       cache the regions in the error; raise RegionMoved
      without regions                   evict the region, back off; raise RegionMoved
      older than the cached region      back off, retry on the same peer
    RegionNotFound, KeyNotInRegion,
      PeerNotMatch                      evict the region, back off; raise RegionMoved
    StoreNotMatch                       evict region and store, back off; raise RegionMoved
    StaleCommand                        retry on the same peer
    ServerIsBusy                        leader read: back off, retry; otherwise try the next peer
    DataIsNotReady                      retry on the leader
    MaxTimestampNotSynced, RegionNotInitialized, ReadIndexNotReady, ProposalInMergingMode
                                        back off, retry
    EntryTooLarge, MismatchMode         raise Definite
    connection error or timeout         retry on the next peer
    UndeterminedResult, anything else   back off, retry

After :class:`RegionMoved`, the keys may be in other regions, so the caller must locate them again.

Transactional requests are retried even if an earlier attempt may have taken effect (see
``outcome``). :class:`Delivery` records whether there was such an attempt.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, TypeVar

import msgspec

from splitbrain.cluster.client import coverage
from splitbrain.cluster.client.backoff import (
    REDIRECTS_MAX,
    Backoff,
    RetriesExhausted,
    Retry,
    RetryBudget,
    retry,
)
from splitbrain.cluster.client.balancer import Balancer, Breaker
from splitbrain.cluster.client.options import ClientOptions, ReadFrom
from splitbrain.cluster.client.outcome import Fate, Outcome, classify_attempt, region_error
from splitbrain.cluster.client.pd_client import FOLLOW_WAIT_S, PdClient, PdFailed, follow
from splitbrain.cluster.client.region_cache import (
    STALE_REGION_ERRORS,
    RegionCache,
    RegionLocation,
)
from splitbrain.cluster.messages import region as errors
from splitbrain.cluster.messages.pd_types import PdRegion, PdRegionNotFound, StoreMeta
from splitbrain.cluster.messages.region import Peer, PeerRole, ReplicaRead
from splitbrain.cluster.messages.txn import Get
from splitbrain.cluster.mvcc.codec import decode_key, encode_key
from splitbrain.env import Caller, Pacer
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, Undetermined

T = TypeVar("T")

REPLICA_READ: dict[ReadFrom, ReplicaRead] = {
    "leader": ReplicaRead.LEADER,
    "follower": ReplicaRead.FOLLOWER,
    "closest": ReplicaRead.FOLLOWER,
    "stale": ReplicaRead.STALE,
    "eventual": ReplicaRead.EVENTUAL,
}
"""Maps the ``read_from`` option to the ``replica_read`` field of a request's context."""
_BACKOFFS: dict[type, str] = {
    errors.MaxTimestampNotSynced: "max-ts",
    errors.RegionNotInitialized: "not-initialized",
    errors.ReadIndexNotReady: "region-miss",
    errors.ProposalInMergingMode: "region-miss",
    errors.ServerIsBusy: "busy",
}
"""The backoff kind for each region error. Errors that are not listed use ``rpc``."""
_NETWORK_ERRORS = (ConnectionError, TimeoutError, EOFError)


class RegionMoved(Exception):
    """The keys may have moved to other regions and must be located again."""


class Delivery:
    """Tracks whether a request may have taken effect without a response.

    Attributes:
        undetermined_code: the error code of an attempt with an unknown outcome, such as ``timeout``
            or ``connection-lost``, or empty if there was none. A later successful attempt clears
            it.
        ever_undetermined: whether any attempt had an unknown outcome, even if a later one
            succeeded.
        sent: whether at least one attempt was sent.
    """

    def __init__(self) -> None:
        self.undetermined_code = ""
        self.ever_undetermined = False
        self.sent = False

    def note_undetermined(self, code: str) -> None:
        """Record an attempt with an unknown outcome."""
        self.undetermined_code, self.ever_undetermined = code, True


class _SendState:
    """The state of one ``send``: the region, and the peers that were tried."""

    def __init__(
        self, location: RegionLocation, read_from: ReadFrom, delivery: Delivery
    ) -> None:
        self.location = location
        self.read_from = read_from
        self.delivery = delivery
        self.tried_peers: set[int] = set()
        self.redirects = 0
        self.error_code = "no-leader"
        self.probe = 0  # the breaker's probe number for the latest attempt, or 0


class RegionClient:
    """One client's connection to the placement driver and the regions.

    Callers pass user keys. In transactional mode, stores hold encoded keys, and only this class
    converts between the two forms.

    Attributes:
        call: sends one request to one node, without retries.
        background: tasks that continue after an operation has returned.
        attempts: the number of requests sent to regions so far, by node.
        rpc_timeout_s: the timeout for one request.
    """

    def __init__(
        self,
        caller: Caller,
        pacer: Pacer,
        members: Sequence[str],
        stream: Stream,
        options: ClientOptions,
        *,
        encoded: bool,
    ) -> None:
        self.call = caller.call
        self.pacer = pacer
        self.options = options
        self.pd = PdClient(caller, pacer, members, timeout_s=options.pd_timeout_s)
        self.cache = RegionCache(idle_s=options.region_idle_s)
        self.background = Background()
        # Health checks may never finish, so they are kept apart from the tasks that ``wait_idle``
        # waits for.
        self._health_checks = Background()
        self._checked_stores: set[int] = set()
        limit_s = options.rpc_timeout_s
        self.rpc_timeout_s = options.op_timeout_s / 4 if limit_s is None else limit_s
        self.attempts: dict[str, int] = {}
        self._caller, self._members = caller, members
        self._stream = stream
        self._encoded = encoded
        self._breakers: dict[int, Breaker] = {}
        self._balancer = Balancer(options.balancer, stream, options.weights)
        self._rotation = 0

    def new_budget(self, timeout_s: float | None = None) -> RetryBudget:
        """Create the deadline and backoff budget for an operation that starts now."""
        options = self.options
        return RetryBudget(
            self.pacer,
            Backoff(self._stream, options.backoff),
            timeout_s=options.op_timeout_s if timeout_s is None else timeout_s,
            budget_s=options.budget_s,
        )

    def follow(self, *other_caches: RegionCache) -> None:
        """Keep this client's cache and the given ones up to date, until the client is closed."""
        wait_s = FOLLOW_WAIT_S + self.options.pd_timeout_s
        pd = PdClient(self._caller, self.pacer, self._members, timeout_s=wait_s)
        caches = (self.cache, *other_caches)
        self.background.start(
            follow(pd, caches, self.pacer, lambda: self.new_budget(FOLLOW_WAIT_S + wait_s))
        )

    async def close(self) -> None:
        await self._health_checks.close()
        await self.background.close()
        await self.pd.close()

    # -- keys --------------------------------------------------------------------------------

    def stored_key(self, key: bytes) -> bytes:
        """Convert a user key to its stored form."""
        return encode_key(key) if self._encoded else key

    def user_bound(self, stored_bound: bytes) -> bytes:
        """Convert a region boundary to a user key. An empty boundary stays empty."""
        return decode_key(stored_bound) if self._encoded and stored_bound else stored_bound

    # -- finding regions ---------------------------------------------------------------------

    async def locate(self, key: bytes, budget: RetryBudget) -> RegionLocation:
        """Return the region that contains a user key."""
        stored = self.stored_key(key)
        while True:
            location = self.cache.find(stored, self.pacer.monotonic_ns())
            if location is not None and self.cache.knows_stores(location.region):
                return location
            await self._load_region(lambda: self.pd.region(stored, budget), budget)

    async def locate_before(self, bound: bytes, budget: RetryBudget) -> RegionLocation:
        """Return the region just below a user key, or the last region if the key is empty."""
        stored = self.stored_key(bound) if bound else b""
        while True:
            location = self.cache.find_before(stored, self.pacer.monotonic_ns())
            if location is not None and self.cache.knows_stores(location.region):
                return location
            await self._load_region(lambda: self.pd.region_before(stored, budget), budget)

    async def _load_region(
        self, fetch: Callable[[], Awaitable[PdRegion]], budget: RetryBudget
    ) -> None:
        budget.left_s("no-region")
        try:
            pd_region = await fetch()
        except PdFailed as failed:
            if not isinstance(failed.error, PdRegionNotFound):
                raise
            await budget.pause("pd", "no-region")
            return
        self.cache.insert(pd_region.region, pd_region.leader, self.pacer.monotonic_ns())
        if not self.cache.knows_stores(pd_region.region):
            self.cache.put_stores(await self.pd.stores(budget))
            if not self.cache.knows_stores(pd_region.region):
                await budget.pause("pd", "no-store")

    # -- requests by key ---------------------------------------------------------------------

    async def ask(
        self,
        key: bytes,
        request: Any,
        budget: RetryBudget,
        *,
        delivery: Delivery | None = None,
        read_from: ReadFrom = "leader",
    ) -> Any:
        """Send a request to the region of ``key`` and return the response. See :meth:`send`."""
        response, _ = await self.ask_region(
            key, lambda _: request, budget, delivery=delivery, read_from=read_from
        )
        return response

    async def ask_region(
        self,
        key: bytes,
        request: Callable[[RegionLocation], Any],
        budget: RetryBudget,
        *,
        delivery: Delivery | None = None,
        read_from: ReadFrom = "leader",
    ) -> tuple[Any, RegionLocation]:
        """Build and send a request for the region of ``key``. Return the response and region."""
        for moves in itertools.count(1):
            location = await self.locate(key, budget)
            try:
                response = await self.send(
                    request(location), location, budget, delivery=delivery, read_from=read_from
                )
            except RegionMoved:
                await self.back_off_after_move(moves, budget)
            else:
                return response, location
        raise AssertionError("unreachable")

    async def back_off_after_move(self, moves: int, budget: RetryBudget) -> None:
        """Back off once an operation's region has moved more than twice.

        Without this, stores that disagree with each other or with PD would cause a busy loop.
        """
        if moves > 2:
            await budget.pause("region-miss")

    async def keys_by_region(
        self, keys: Sequence[bytes], budget: RetryBudget
    ) -> list[tuple[RegionLocation, list[bytes]]]:
        """Group keys by region, with the regions in order of first appearance in ``keys``."""
        groups: dict[bytes, tuple[RegionLocation, list[bytes]]] = {}
        for key in keys:
            location = await self.locate(key, budget)
            groups.setdefault(location.region.start, (location, []))[1].append(key)
        return list(groups.values())

    async def for_each_region(
        self,
        keys: Sequence[bytes],
        budget: RetryBudget,
        operation: Callable[[RegionLocation, list[bytes], RetryBudget], Awaitable[T]],
        *,
        parallel: bool = True,
    ) -> list[T]:
        """Call ``operation`` with each region's keys, and regroup the keys if a region moves.

        If the operation fails in any region, one of the exceptions is raised after it has finished
        in all regions.
        """

        async def run_region(
            location: RegionLocation, region_keys: list[bytes], region_budget: RetryBudget
        ) -> list[T]:
            for moves in itertools.count(1):
                try:
                    return [await operation(location, region_keys, region_budget)]
                except RegionMoved:
                    await self.back_off_after_move(moves, region_budget)
                groups = await self.keys_by_region(region_keys, region_budget)
                if len(groups) > 1:
                    coverage.KEYS_REGROUPED.reached()
                    return await self.for_each_region(
                        region_keys, region_budget, operation, parallel=parallel
                    )
                location = groups[0][0]
            raise AssertionError("unreachable")

        groups = await self.keys_by_region(keys, budget)
        if not parallel or len(groups) == 1:
            part_results = [await run_region(*group, budget) for group in groups]
        else:
            part_results = await gather_all(
                run_region(*group, budget.fork()) for group in groups
            )
        return [result for results in part_results for result in results]

    # -- one request to one region -----------------------------------------------------------

    async def send(
        self,
        request: Any,
        location: RegionLocation,
        budget: RetryBudget,
        *,
        delivery: Delivery | None = None,
        read_from: ReadFrom = "leader",
    ) -> Any:
        """Send a request to a region, and return a response that has no region error.

        Raises:
            RegionMoved: the keys must be located again.
            Definite: the request was rejected with a non-retryable error.
            RetriesExhausted: no replica served the request in time. ``delivery`` records whether it
                may have taken effect.
        """
        self._rotation += 1
        state = _SendState(location, read_from, delivery or Delivery())

        async def attempt(left_s: float) -> Any:
            peer, store = self._choose_replica(state)
            if peer is None or store is None:  # PD may have newer information
                coverage.NO_REPLICA.reached()
                self.cache.drop(state.location)
                await budget.pause("rpc", state.error_code)
                raise RegionMoved
            response = await self._attempt(request, state, peer, store, left_s)
            outcome = classify_attempt(
                request, response, trust_refusals=self.options.trust_refusals
            )
            self._record_outcome(outcome, response, store, state)
            if outcome.fate is Fate.DONE:
                return response
            if outcome.fate is Fate.REFUSED:
                raise Definite(outcome.code, f"node {store.node} rejected the request")
            if outcome.fate is Fate.UNKNOWN:
                raise Undetermined(
                    outcome.code, f"the outcome of the request to {store.node} is unknown"
                )
            state.error_code = outcome.code
            return await self._react(response, outcome.code, state, peer, budget)

        return await retry(attempt, budget, state.error_code)

    def _choose_replica(self, state: _SendState) -> tuple[Peer | None, StoreMeta | None]:
        """Return the best untried replica whose circuit breaker allows a request."""
        now_ns = self.pacer.monotonic_ns()
        location, read_from = state.location, state.read_from
        leader = location.leader
        if (
            read_from == "leader"
            and leader is not None
            and leader in location.region.peers
            and self._is_eligible(leader, state, now_ns)
        ):
            return leader, self.cache.store(leader.store_id)  # fast path: no sorting
        candidates = (
            peer
            for peer in self.replicas(location, read_from)
            if self._is_eligible(peer, state, now_ns)
        )
        peer = next(candidates, None)
        if peer is None:
            return None, None
        if read_from != "leader" and self.options.balancer != "turns":
            rank = self._rank(location, read_from)
            equals = [candidate for candidate in candidates if rank(candidate) == rank(peer)]
            peer = self._choose_balanced([peer, *equals])
        return peer, self.cache.store(peer.store_id)

    def _is_eligible(self, peer: Peer, state: _SendState, now_ns: int) -> bool:
        return (
            peer.id not in state.tried_peers
            and self.cache.store(peer.store_id) is not None
            and self._breaker(peer.store_id).allows_request(now_ns)
        )

    def replicas(self, location: RegionLocation, read_from: ReadFrom) -> list[Peer]:
        """Return a region's peers in order of preference, rotating among equal ones."""
        peers = list(location.region.peers)
        if peers and read_from != "leader":
            offset = self._rotation % len(peers)
            peers = peers[offset:] + peers[:offset]
        return sorted(peers, key=self._rank(location, read_from))

    def _rank(
        self, location: RegionLocation, read_from: ReadFrom
    ) -> Callable[[Peer], tuple[int, int]]:
        """Return a sort key that ranks peers for ``read_from``. The balancer only breaks ties."""
        leader = None if location.leader is None else location.leader.id
        options = self.options

        def rank(peer: Peer) -> tuple[int, int]:
            leads = peer.id == leader
            if read_from == "leader":
                return (0 if leads else 1, peer.role is PeerRole.LEARNER)
            if read_from == "follower":
                return (1 if leads else 0, 0)
            if read_from in ("closest", "stale"):
                store = self.cache.store(peer.store_id)
                if store is None:
                    return (1, 0)
                shared = sum(label in options.labels for label in store.labels)
                return (store.node != options.home, -shared)
            return (0, 0)

        return rank

    def _choose_balanced(self, peers: list[Peer]) -> Peer:
        """Choose among equally ranked peers with the load balancer."""
        peer_by_node, shared_labels = dict[str, Peer](), dict[str, int]()
        for peer in peers:
            store = self.cache.store(peer.store_id)
            if store is not None:
                peer_by_node[store.node] = peer
                shared_labels[store.node] = sum(
                    label in self.options.labels for label in store.labels
                )
        nodes = self._balancer.order(
            list(peer_by_node), shared_labels, self.pacer.monotonic_ns()
        )
        return peer_by_node[nodes[0]]

    def _breaker(self, store_id: int) -> Breaker:
        if store_id not in self._breakers:
            self._breakers[store_id] = Breaker(self.options.breaker)
        return self._breakers[store_id]

    async def _attempt(
        self, request: Any, state: _SendState, peer: Peer, store: StoreMeta, left_s: float
    ) -> Any:
        """Send one request. Return the response, or the network error that occurred."""
        region = state.location.region
        context = msgspec.structs.replace(
            request.context,
            region_id=region.id,
            conf_version=region.epoch.conf_version,
            version=region.epoch.version,
            store_id=peer.store_id,
            peer_id=peer.id,
            replica_read=REPLICA_READ[state.read_from],
            is_retry=request.context.is_retry or state.delivery.ever_undetermined,
        )
        addressed_request = msgspec.structs.replace(request, context=context)
        timeout_s = min(self.rpc_timeout_s, left_s)
        breaker = self._breaker(peer.store_id)
        state.probe = breaker.begin_request()
        self._balancer.begin_request(store.node)
        began_ns = self.pacer.monotonic_ns()
        self.attempts[store.node] = self.attempts.get(store.node, 0) + 1
        response: Any
        try:
            response = await self.call(store.node, addressed_request, timeout_s=timeout_s)
        except _NETWORK_ERRORS as error:
            response = error
        except BaseException:
            breaker.record_cancellation(probe=state.probe)
            self._balancer.cancel_request(store.node)
            raise
        now_ns = self.pacer.monotonic_ns()
        took_s = (now_ns - began_ns) / 1e9
        if _store_failed(response):
            # A fast failure must not look like low latency
            took_s = max(took_s, self.rpc_timeout_s)
        self._balancer.end_request(store.node, took_s, now_ns)
        return response

    def _record_outcome(
        self, outcome: Outcome, response: Any, store: StoreMeta, state: _SendState
    ) -> None:
        """Update the store's breaker and the request's delivery."""
        breaker, delivery = self._breaker(store.id), state.delivery
        if _store_failed(response):
            breaker.record_failure(self.pacer.monotonic_ns(), probe=state.probe)
            if breaker.open and self.options.health_s and store.id not in self._checked_stores:
                self._checked_stores.add(store.id)
                self._health_checks.start(self._check_health(store, breaker))
        else:
            breaker.record_success(probe=state.probe)
        if not isinstance(response, ConnectionError):
            delivery.sent = True
        if outcome.undetermined:
            delivery.note_undetermined(outcome.code)
        elif outcome.fate is Fate.DONE:  # a rejection does not settle an earlier attempt
            delivery.undetermined_code = ""

    async def _check_health(self, store: StoreMeta, breaker: Breaker) -> None:
        """Poll a store until it responds, then close its circuit breaker.

        The request does not specify a region, so any response counts as healthy.
        """
        while breaker.open:
            await self.pacer.sleep(self.options.health_s)
            with contextlib.suppress(*_NETWORK_ERRORS):
                await self.call(store.node, Get(b"", 1), timeout_s=self.rpc_timeout_s)
                breaker.reset()
        self._checked_stores.discard(store.id)

    async def _react(
        self, response: Any, code: str, state: _SendState, peer: Peer, budget: RetryBudget
    ) -> Retry:
        """Choose the peer and the backoff for the next attempt.

        Raises:
            RegionMoved: the keys must be located again.
        """
        cause = region_error(response)
        if isinstance(response, _NETWORK_ERRORS):
            state.tried_peers.add(peer.id)
            self.cache.on_store_failure(peer.store_id)
            leader = state.location.leader
            if leader is not None and leader.id == peer.id:
                state.location = RegionLocation(state.location.region)
        elif isinstance(cause, errors.NotLeader):
            return self._redirect(cause, state, peer)
        elif isinstance(cause, STALE_REGION_ERRORS):
            regions = cause.regions if isinstance(cause, errors.EpochNotMatch) else ()
            cached_region = state.location.region
            if any(
                r.id == cached_region.id and r.epoch.version < cached_region.epoch.version
                for r in regions
            ):
                coverage.STORE_BEHIND.reached()
                return Retry(code, "region-miss")
            self.cache.on_region_error(
                state.location, cause, peer.store_id, self.pacer.monotonic_ns()
            )
            if not regions:
                await budget.pause("region-miss", code)
            raise RegionMoved
        elif isinstance(cause, errors.DataIsNotReady):
            coverage.STALE_READ_EARLY.reached()
            state.read_from = "leader"
        elif isinstance(cause, errors.ServerIsBusy) and state.read_from != "leader":
            state.tried_peers.add(peer.id)
        elif not isinstance(cause, errors.StaleCommand):
            return Retry(code, _BACKOFFS.get(type(cause), "rpc"))
        return Retry(code)

    def _redirect(self, cause: errors.NotLeader, state: _SendState, peer: Peer) -> Retry:
        store = self.cache.store_on(cause.leader) if cause.leader else None
        leader = state.location.region.peer_on(store.id) if store is not None else None
        state.tried_peers.add(peer.id)
        # A store that does not serve follower reads also returns NotLeader.
        state.read_from = "leader"
        state.location = self.cache.update_leader(state.location, leader)
        if leader is None or leader.id == peer.id:
            return Retry("no-leader", "no-leader")
        state.redirects += 1
        if leader.id in state.tried_peers or state.redirects > REDIRECTS_MAX:
            coverage.LEADERS_DISAGREE.reached()  # a redirect loop
            state.redirects = 0
            state.tried_peers.clear()
            return Retry("no-leader", "no-leader")
        return Retry("no-leader")


def _store_failed(response: object) -> bool:
    """Return whether the store itself failed, as opposed to a key or leader error."""
    return isinstance(response, _NETWORK_ERRORS) or isinstance(
        region_error(response), errors.ServerIsBusy
    )


class Background:
    """Tasks that outlive an operation: secondary commits, lock resolution and heartbeats.

    Their failures are ignored, because the next transaction that encounters a leftover lock
    resolves it.
    """

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[None], None] = {}

    def start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[None]:
        """Run ``work`` as a task."""
        # Do not wrap the coroutine. If a wrapper were canceled before it started, the coroutine
        # would never be awaited.
        task: asyncio.Task[None] = asyncio.create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.pop(task, None)
        error = None if task.cancelled() else task.exception()
        if error is not None and not isinstance(error, Definite | Undetermined):
            raise error

    async def wait_idle(self) -> None:
        """Wait until all tasks have finished."""
        while self._tasks:
            await asyncio.gather(*self._tasks, return_exceptions=True)

    async def close(self) -> None:
        """Cancel all tasks."""
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def gather_all(coroutines: Any) -> list[Any]:
    """Wait for every coroutine, then return the results or raise the most specific exception.

    Nothing may still be running when the operation is reported as failed.
    """
    results = await asyncio.gather(*coroutines, return_exceptions=True)
    errors = [result for result in results if isinstance(result, BaseException)]
    if errors:
        raise min(errors, key=lambda error: isinstance(error, RetriesExhausted))
    return results
