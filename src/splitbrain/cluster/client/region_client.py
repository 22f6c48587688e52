"""Sends requests to regions: finds a key's region and its leader, and retries when they change.

All operations of a client share one :class:`RegionClient`.  It has the client of the placement driver,
the region cache, a circuit breaker for each store, and the client's background tasks.

``ask`` finds the region of a key and sends a request there; ``for_each_region`` splits a request for
many keys by region.  Both call ``send``, which sends one request to one region.  It chooses a replica
and a timeout, and reacts to errors:

    region error, or exception          reaction
    NotLeader that names a peer         ask that peer at once
    NotLeader                           back off, ask the next peer
    EpochNotMatch                       cache the regions in the error; RegionMoved
      without regions                   forget the region, back off; RegionMoved
      with an older region than ours    back off, ask the same peer again
    RegionNotFound, KeyNotInRegion,
      PeerNotMatch                      forget the region, back off; RegionMoved
    StoreNotMatch                       forget region and store, back off; RegionMoved
    StaleCommand                        ask the same peer again
    ServerIsBusy                        leader: back off, ask again; follower: ask the next peer
    DataIsNotReady                      ask the leader
    MaxTimestampNotSynced, RegionNotInitialized, ReadIndexNotReady, ProposalInMergingMode
                                        back off, ask again
    EntryTooLarge, MismatchMode         Definite
    no connection, no answer            ask the next peer
    UndeterminedResult, another answer  back off, ask again

After :class:`RegionMoved` the keys may be in other regions, so the caller locates them again.

Requests of transactions are sent again even if an earlier attempt may have taken effect (see
``outcome``).  :class:`Delivery` tells the caller whether that is so.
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
from splitbrain.cluster.client.outcome import Fate, Outcome, judge, region_error
from splitbrain.cluster.client.pd_client import PdClient, PdFailed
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
"""The field ``replica_read`` of a request's context, by option."""
_BACKOFFS: dict[type, str] = {
    errors.MaxTimestampNotSynced: "max-ts",
    errors.RegionNotInitialized: "not-initialized",
    errors.ReadIndexNotReady: "region-miss",
    errors.ProposalInMergingMode: "region-miss",
    errors.ServerIsBusy: "busy",
}
"""The kind of backoff after a region error; after all others ``rpc``."""
_NETWORK_ERRORS = (ConnectionError, TimeoutError, EOFError)


class RegionMoved(Exception):
    """The keys may be in other regions now: locate them again."""


class Delivery:
    """What is known of the attempts of one request: it may have taken effect without an answer.

    Attributes:
        undetermined_code: how an attempt of unknown outcome ended: ``timeout``, ``connection-lost``
            ...; empty: there is none.  A later answer to the same request clears it.
        ever_undetermined: there was such an attempt, also if a later one was answered.
        sent: at least one attempt was sent.
    """

    def __init__(self) -> None:
        self.undetermined_code = ""
        self.ever_undetermined = False
        self.sent = False

    def note_undetermined(self, code: str) -> None:
        """Record an attempt of unknown outcome."""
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
        self.probe = 0  # the breaker's number of the latest request, if it is a probe


class RegionClient:
    """One client's connection to the placement driver and to regions.

    Callers pass user keys.  In transactional mode stores hold encoded keys; only this class converts
    them.

    Attributes:
        call: sends one request to one node, once.
        background: tasks that go on after an operation has returned.
        attempts: requests sent to regions so far, by the store's node.
        rpc_timeout_s: longest wait for one answer.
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
        # Of stores with an open breaker.  They may never end, so nobody waits for them.
        self._health_checks = Background()
        self._checked_stores: set[int] = set()
        limit_s = options.rpc_timeout_s
        self.rpc_timeout_s = options.op_timeout_s / 4 if limit_s is None else limit_s
        self.attempts: dict[str, int] = {}
        self._stream = stream
        self._encoded = encoded
        self._breakers: dict[int, Breaker] = {}
        self._balancer = Balancer(options.balancer, stream, options.weights)
        self._rotation = 0

    def new_budget(self, timeout_s: float | None = None) -> RetryBudget:
        """The deadline and the backoff budget of an operation that begins now."""
        options = self.options
        return RetryBudget(
            self.pacer,
            Backoff(self._stream, options.backoff),
            timeout_s=options.op_timeout_s if timeout_s is None else timeout_s,
            budget_s=options.budget_s,
        )

    async def close(self) -> None:
        await self._health_checks.close()
        await self.background.close()
        await self.pd.close()

    # -- keys --------------------------------------------------------------------------------

    def stored_key(self, key: bytes) -> bytes:
        """The stored form of a user's key."""
        return encode_key(key) if self._encoded else key

    def user_bound(self, stored_bound: bytes) -> bytes:
        """The user's key of a region's bound; empty stays empty."""
        return decode_key(stored_bound) if self._encoded and stored_bound else stored_bound

    # -- finding regions ---------------------------------------------------------------------

    async def locate(self, key: bytes, budget: RetryBudget) -> RegionLocation:
        """The region that holds a user's key."""
        stored = self.stored_key(key)
        while True:
            location = self.cache.find(stored, self.pacer.monotonic_ns())
            if location is not None and self.cache.knows_stores(location.region):
                return location
            await self._load_region(lambda: self.pd.region(stored, budget), budget)

    async def locate_before(self, bound: bytes, budget: RetryBudget) -> RegionLocation:
        """The region of the keys just below a user key; empty: the last region."""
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
        """Send a request to the region of ``key``, and return its answer; see :meth:`send`."""
        answer, _ = await self.ask_region(
            key, lambda _: request, budget, delivery=delivery, read_from=read_from
        )
        return answer

    async def ask_region(
        self,
        key: bytes,
        request: Callable[[RegionLocation], Any],
        budget: RetryBudget,
        *,
        delivery: Delivery | None = None,
        read_from: ReadFrom = "leader",
    ) -> tuple[Any, RegionLocation]:
        """Send a request that depends on the region of ``key``; the answer, and that region."""
        for moves in itertools.count(1):
            location = await self.locate(key, budget)
            try:
                answer = await self.send(
                    request(location), location, budget, delivery=delivery, read_from=read_from
                )
            except RegionMoved:
                await self.back_off_after_move(moves, budget)
            else:
                return answer, location
        raise AssertionError("unreachable")

    async def back_off_after_move(self, moves: int, budget: RetryBudget) -> None:
        """Back off if the region of an operation has moved for the third time or more.

        Otherwise stores that contradict each other, or PD, would be asked in a tight loop.
        """
        if moves > 2:
            await budget.pause("region-miss")

    async def keys_by_region(
        self, keys: Sequence[bytes], budget: RetryBudget
    ) -> list[tuple[RegionLocation, list[bytes]]]:
        """Each region with its keys, in the order of the regions' first keys in ``keys``."""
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
        """Call ``operation`` for the keys of each region; if a region has moved, split its keys again.

        Raises:
            The exception of one region, after the operation has ended in all regions.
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
        """The region's answer, which has no region error.

        Raises:
            RegionMoved: locate the keys again.
            Definite: the request was refused, and no retry will help.
            RetriesExhausted: no replica served it in time; ``delivery`` says whether it may have taken
                effect.
        """
        self._rotation += 1
        state = _SendState(location, read_from, delivery or Delivery())

        async def attempt(left_s: float) -> Any:
            peer, store = self._choose_replica(state)
            if peer is None or store is None:  # PD may know better
                coverage.NO_REPLICA.reached()
                self.cache.drop(state.location)
                await budget.pause("rpc", state.error_code)
                raise RegionMoved
            answer = await self._attempt(request, state, peer, store, left_s)
            outcome = judge(request, answer, trust_refusals=self.options.trust_refusals)
            self._record_outcome(outcome, answer, store, state)
            if outcome.fate is Fate.DONE:
                return answer
            if outcome.fate is Fate.REFUSED:
                raise Definite(outcome.code, f"by {store.node}")
            if outcome.fate is Fate.UNKNOWN:
                raise Undetermined(outcome.code, f"by {store.node}")
            state.error_code = outcome.code
            return await self._react(answer, outcome.code, state, peer, budget)

        return await retry(attempt, budget, state.error_code)

    def _choose_replica(self, state: _SendState) -> tuple[Peer | None, StoreMeta | None]:
        """The best replica that was not tried yet and whose store's breaker is closed."""
        now_ns = self.pacer.monotonic_ns()
        location, read_from = state.location, state.read_from
        leader = location.leader
        if (
            read_from == "leader"
            and leader is not None
            and leader in location.region.peers
            and self._may_ask(leader, state, now_ns)
        ):
            return leader, self.cache.store(leader.store_id)  # nearly always; saves the sorting
        candidates = (
            peer
            for peer in self.replicas(location, read_from)
            if self._may_ask(peer, state, now_ns)
        )
        peer = next(candidates, None)
        if peer is None:
            return None, None
        if read_from != "leader" and self.options.balancer != "turns":
            rank = self._rank(location, read_from)
            equals = [candidate for candidate in candidates if rank(candidate) == rank(peer)]
            peer = self._choose_balanced([peer, *equals])
        return peer, self.cache.store(peer.store_id)

    def _may_ask(self, peer: Peer, state: _SendState, now_ns: int) -> bool:
        return (
            peer.id not in state.tried_peers
            and self.cache.store(peer.store_id) is not None
            and self._breaker(peer.store_id).allows_request(now_ns)
        )

    def replicas(self, location: RegionLocation, read_from: ReadFrom) -> list[Peer]:
        """The peers of a region in the order in which to ask them; equal ones take turns."""
        peers = list(location.region.peers)
        if peers and read_from != "leader":
            offset = self._rotation % len(peers)
            peers = peers[offset:] + peers[:offset]
        return sorted(peers, key=self._rank(location, read_from))

    def _rank(
        self, location: RegionLocation, read_from: ReadFrom
    ) -> Callable[[Peer], tuple[int, int]]:
        """A sort key of peers for ``read_from``; the balancer chooses only between equal ones."""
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
        """The peer that the balancer chooses."""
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
        """Send one request; the answer, or the exception that came instead."""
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
        answer: Any
        try:
            answer = await self.call(store.node, addressed_request, timeout_s=timeout_s)
        except _NETWORK_ERRORS as error:
            answer = error
        except BaseException:
            breaker.record_cancellation(probe=state.probe)
            self._balancer.cancel_request(store.node)
            raise
        now_ns = self.pacer.monotonic_ns()
        took_s = (now_ns - began_ns) / 1e9
        if _store_failed(answer):
            took_s = max(took_s, self.rpc_timeout_s)  # a quick refusal is not a quick store
        self._balancer.end_request(store.node, took_s, now_ns)
        return answer

    def _record_outcome(
        self, outcome: Outcome, answer: Any, store: StoreMeta, state: _SendState
    ) -> None:
        """Update the store's breaker and the request's delivery."""
        breaker, delivery = self._breaker(store.id), state.delivery
        if _store_failed(answer):
            breaker.record_failure(self.pacer.monotonic_ns(), probe=state.probe)
            if breaker.open and self.options.health_s and store.id not in self._checked_stores:
                self._checked_stores.add(store.id)
                self._health_checks.start(self._check_health(store, breaker))
        else:
            breaker.record_success(probe=state.probe)
        if not isinstance(answer, ConnectionError):
            delivery.sent = True
        if outcome.undetermined:
            delivery.note_undetermined(outcome.code)
        elif outcome.fate is Fate.DONE:  # a refusal says nothing about an earlier attempt
            delivery.undetermined_code = ""

    async def _check_health(self, store: StoreMeta, breaker: Breaker) -> None:
        """Check a store's health until it answers, then close its breaker.

        Any answer will do: the request names no region.
        """
        while breaker.open:
            await self.pacer.sleep(self.options.health_s)
            with contextlib.suppress(*_NETWORK_ERRORS):
                await self.call(store.node, Get(b"", 1), timeout_s=self.rpc_timeout_s)
                breaker.reset()
        self._checked_stores.discard(store.id)

    async def _react(
        self, answer: Any, code: str, state: _SendState, peer: Peer, budget: RetryBudget
    ) -> Retry:
        """Choose the next peer and the backoff before it.

        Raises:
            RegionMoved: the keys have to be located again.
        """
        cause = region_error(answer)
        if isinstance(answer, _NETWORK_ERRORS):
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
        # A store that does not serve follower reads answers NotLeader, too.
        state.read_from = "leader"
        state.location = self.cache.update_leader(state.location, leader)
        if leader is None or leader.id == peer.id:
            return Retry("no-leader", "no-leader")
        state.redirects += 1
        if leader.id in state.tried_peers or state.redirects > REDIRECTS_MAX:
            coverage.LEADERS_DISAGREE.reached()  # they name each other
            state.redirects = 0
            state.tried_peers.clear()
            return Retry("no-leader", "no-leader")
        return Retry("no-leader")


def _store_failed(answer: object) -> bool:
    """Whether the store has failed; errors about keys and leaders are no failure of the store."""
    return isinstance(answer, _NETWORK_ERRORS) or isinstance(
        region_error(answer), errors.ServerIsBusy
    )


class Background:
    """Tasks that go on after an operation has returned: commits of secondaries, old locks, heartbeats.

    Their failures are ignored: the next transaction that meets a leftover lock resolves it.
    """

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[None], None] = {}

    def start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[None]:
        """Run ``work`` as a task."""
        # The coroutine itself is the task: wrapped, it would never be awaited if cancelled early.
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
        """Wait until all tasks have ended."""
        while self._tasks:
            await asyncio.gather(*self._tasks, return_exceptions=True)

    async def close(self) -> None:
        """Cancel all tasks."""
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def gather_all(coroutines: Any) -> list[Any]:
    """The results of all parts, after ALL have ended; or the most important exception.

    No part may still run when the operation is reported as failed.
    """
    results = await asyncio.gather(*coroutines, return_exceptions=True)
    errors = [result for result in results if isinstance(result, BaseException)]
    if errors:
        raise min(errors, key=lambda error: isinstance(error, RetriesExhausted))
    return results
