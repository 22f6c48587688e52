"""A client of raw operations: leader redirect, deadline, backoff, and honest outcomes.

    client = RawClient(caller, pacer, nodes, stream, node="n1", options=RawOptions(op_timeout_s=2))
    await client.put(b"k", b"v")
    await client.cas(b"k", b"v", b"w")

Each operation ends in one of three ways: it returns (it happened), it raises ``Definite`` (it
certainly did not), or it raises ``Undetermined`` (unknown).  ``outcome`` has the table.  Codes of
``Definite``:

    cas-mismatch               the key had another value, which is in ``observed``
    no-leader, busy, refused, stale-command ...   all attempts were refused until the deadline; this is
                               the code of the last one
    timeout                    a read got no answer until the deadline
    too-late                   there was no time left for the first attempt
    too-large, mismatch-mode   refused, and no retry will help
    no-region, no-pd ...       the region of the key was not found

Codes of ``Undetermined``: ``timeout``, ``connection-lost``, ``undetermined-result`` ...: how the one
attempt ended that may have taken effect; ``partial``: a batch over several regions is done in one
region, and certainly not in another one.

With ``regions`` the client finds the region of each key.  Without it, all requests go to the one region
over all stores with which a cluster begins.  Scans and batches are atomic in each region, but not over
several regions.

**Why a client is bound to a node.**  A client that always asks the newest leader never sees the
answers of a deposed one.  So each client is bound to one node (or, for regions without a replica
there, always to the same other node).  An option says how often it asks that node:

- ``bound`` (default): the client remembers the leader for about one election timeout.  After that, or
  after an error, it asks its own node first.  While the leader is stable, most operations take one
  attempt.  If the client's node is a leader that was cut off, the client returns to it within a
  timeout.
- ``always``: every operation begins at the client's node.
- ``leader-cache``: the leader is remembered until an error, as in TiKV's clients.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple, NoReturn, get_args

import msgspec

from splitbrain.cluster.client.backoff import (
    Backoff,
    BackoffKind,
    Policy,
    RetriesExhausted,
    Retry,
    RetryBudget,
    retry,
)
from splitbrain.cluster.client.options import ReadFrom
from splitbrain.cluster.client.outcome import Fate, Outcome, is_write, judge, region_error
from splitbrain.cluster.client.region_cache import (
    ABOVE_ALL_KEYS,
    STALE_REGION_ERRORS,
    RegionLocation,
    cut_scan,
)
from splitbrain.cluster.client.region_client import REPLICA_READ, RegionClient
from splitbrain.cluster.messages import (
    RawBatchDelete,
    RawBatchGet,
    RawBatchPut,
    RawCas,
    RawDelete,
    RawGet,
    RawPut,
    RawScan,
)
from splitbrain.cluster.messages.region import Context
from splitbrain.env import Caller, Pacer
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, RequestError, Undetermined

Preference = Literal["bound", "always", "leader-cache"]


class RawOptions(msgspec.Struct, frozen=True, kw_only=True):
    """How a client behaves.

    Attributes:
        op_timeout_s: deadline of one operation; two election timeouts is a good choice.
        attempt_timeout_s: longest wait for one attempt of a READ, which may then go to another node;
            None: a quarter of op_timeout_s.  A write waits for its answer until the deadline, as it may
            not be sent again.
        forget_s: how long ``prefer="bound"`` remembers a leader; None: half of op_timeout_s, which
            is one election timeout if op_timeout_s is two.
        backoff_base_s: first step of the backoff; a redirect does not wait.
        backoff_cap_s: largest step.
        retry: changes to the backoff, and the number of attempts.
        trust_refusals: False against a TiKV that is not ours; see ``outcome``.
        cas_removes: whether stores remove a key by compare-and-swap, as minitikv's do.
        read_from: ``leader``; with all other values the client's own node serves its reads, see
            ``options``.
    """

    op_timeout_s: float = 2.0
    attempt_timeout_s: float | None = None
    prefer: Preference = "bound"
    forget_s: float | None = None
    backoff_base_s: float = 0.01
    backoff_cap_s: float = 0.25
    retry: Policy = Policy()
    trust_refusals: bool = True
    cas_removes: bool = True
    read_from: ReadFrom = "leader"


class RawClient:
    """One client; any number of operations at a time.

    Seams for seeded bugs: ``_raise_undetermined``, ``_execute``, ``_attempt``.

    Args:
        nodes: the nodes with a store.
        node: the node that the client is bound to.
        regions: finds the region of each key.

    Attributes:
        attempts: requests sent so far.
        probes: how often the changed path of each seeded bug of this class ran.
    """

    def __init__(
        self,
        caller: Caller,
        pacer: Pacer,
        nodes: Sequence[str],
        stream: Stream,
        *,
        node: str,
        options: RawOptions = RawOptions(),  # noqa: B008 - frozen
        regions: RegionClient | None = None,
    ) -> None:
        self._caller = caller
        self._pacer = pacer
        self._stream = stream
        self._options = options
        self._regions = regions
        self._nodes = tuple(nodes)
        self._node = node
        self._default_route = self._new_route(self._nodes, node)
        self._routes: dict[int, Route] = {}
        self.attempts = 0
        self.probes: dict[str, int] = {}

    async def get(self, key: bytes) -> bytes | None:
        answer, _ = await self._execute(RawGet(key))
        value: bytes | None = answer.value
        return value

    async def put(self, key: bytes, value: bytes) -> None:
        await self._execute(RawPut(key, value))

    async def delete(self, key: bytes) -> None:
        await self._execute(RawDelete(key))

    async def cas(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Set ``new`` (None: remove) if the value is ``old`` (None: absent).

        Released TiKV servers cannot remove a key like this: they store an empty value and report
        success.
        """
        if new is None and not self._options.cas_removes:
            raise Definite(
                "unsupported", "TiKV removes no key by compare-and-swap; use delete, or a value"
            )
        answer, _ = await self._execute(RawCas(key, old, new))
        if not answer.succeed:
            raise Definite("cas-mismatch", observed=answer.previous)

    async def scan(
        self,
        start: bytes,
        end: bytes = b"",
        *,
        limit: int = 256,
        reverse: bool = False,
        key_only: bool = False,
    ) -> tuple[tuple[bytes, bytes], ...]:
        """Up to ``limit`` pairs of [start, end) in order; empty ``end``: no upper bound.

        With ``reverse``: from ``start`` (not included; empty: unbounded) down to ``end`` (included).
        """
        pairs: list[tuple[bytes, bytes]] = []
        start = start or ABOVE_ALL_KEYS if reverse else start
        request: Any = RawScan(start, end, limit, reverse=reverse, key_only=key_only)
        while request is not None:
            answer, request = await self._execute(request)
            pairs += answer.pairs
            if len(pairs) >= limit:
                break
            if request is not None:
                request = msgspec.structs.replace(request, limit=limit - len(pairs))
        return tuple(pairs)

    async def batch_get(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        pairs: dict[bytes, bytes] = {}
        request = RawBatchGet(tuple(sorted(set(keys)))) if keys else None
        while request is not None:
            answer, request = await self._execute(request)
            pairs.update(answer.pairs)
        return {key: pairs[key] for key in keys if key in pairs}

    async def batch_put(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Set several keys; of two values for one key the last counts."""
        if pairs:
            await self._write_batch(RawBatchPut(tuple(sorted(dict(pairs).items()))))

    async def batch_delete(self, keys: Sequence[bytes]) -> None:
        if keys:
            await self._write_batch(RawBatchDelete(tuple(sorted(set(keys)))))

    async def _write_batch(self, request: Any) -> None:
        remaining = request
        while remaining is not None:
            try:
                _, remaining = await self._execute(remaining)
            except Definite as error:
                if remaining is not request:
                    raise Undetermined("partial", str(error)) from error
                raise

    async def close(self) -> None:
        """End the client."""
        await self._caller.close()

    # -- one operation of one region -----------------------------------------------------------

    async def _execute(self, request: Any) -> tuple[Any, Any]:
        """Send the part of a request in its first region, and retry until its outcome is clear.

        Returns:
            The answer to that part, and a request for the keys in later regions (None: there are none).
        """
        options, timeout_s = self._options, self._options.op_timeout_s
        budget = RetryBudget(
            self._pacer,
            Backoff(self._stream, options.retry),
            timeout_s=timeout_s,
            budget_s=timeout_s,
            # A write with hardly any time left would most likely be undetermined: failing is better.
            least_s=timeout_s / 40 if is_write(request) else 0,
        )
        operation = _Operation()
        try:
            answer = await retry(
                lambda left_s: self._route_and_attempt(request, operation, budget),
                budget,
                operation.code,
            )
        except RetriesExhausted:
            raise Definite(
                operation.code, f"no success within {timeout_s:g} s, last node {operation.node}"
            ) from None
        return answer, operation.remaining_request

    async def _route_and_attempt(
        self, request: Any, operation: _Operation, budget: RetryBudget
    ) -> Any:
        options = self._options
        if not operation.node:
            target = operation.target = await self._locate(request, budget.left_s())
            operation.region_request, operation.remaining_request = target.split_request(
                request
            )
            operation.node = self._first_node(target.route, request)
        (route, location), node = operation.target, operation.node
        answer = await self._attempt(
            node, self._with_context(operation.region_request, location, node), budget.left_s()
        )
        outcome = judge(request, answer, trust_refusals=options.trust_refusals)
        now_ns = self._pacer.monotonic_ns()
        if outcome.fate is Fate.DONE:
            if is_write(request) or options.read_from == "leader":
                route.record_leader(node, now_ns)
            return answer
        if outcome.fate is Fate.UNKNOWN:
            route.avoid_node(node, now_ns)
            self._raise_undetermined(outcome)
        if outcome.fate is Fate.REFUSED:
            raise Definite(outcome.code, f"by {node}")
        operation.code = outcome.code
        region_stale = self._handle_stale_region(location, answer, node)
        if region_stale:
            operation.node = ""
        elif outcome.try_next_node:
            operation.node = route.next_node(node, outcome.leader, now_ns)
        backoff = BackoffKind("raw", options.backoff_base_s, options.backoff_cap_s, "equal")
        return Retry(
            outcome.code, backoff, region_stale or outcome.leader == operation.node != node
        )

    async def _attempt(self, node: str, request: Any, left_s: float) -> object:
        """Send one request; the answer, or the exception that came instead."""
        timeout_s = left_s
        if not is_write(request):
            limit_s = self._options.attempt_timeout_s
            limit_s = self._options.op_timeout_s / 4 if limit_s is None else limit_s
            timeout_s = min(left_s, limit_s)
        self.attempts += 1
        try:
            answer: object = await self._caller.call(node, request, timeout_s=timeout_s)
        except (ConnectionError, TimeoutError, EOFError) as error:
            return error
        return answer

    def _raise_undetermined(self, outcome: Outcome) -> NoReturn:
        """An attempt of a write may have taken effect, or may still do so."""
        raise Undetermined(outcome.code)

    # -- routing -------------------------------------------------------------------------------

    async def _locate(self, request: Any, left_s: float) -> _Target:
        """The region of the request's first key."""
        regions = self._regions
        if regions is None:
            return _Target(self._default_route, None)
        budget = regions.new_budget(left_s)
        try:
            if isinstance(request, RawScan) and request.reverse:
                location = await regions.locate_before(request.start, budget)
            else:
                location = await regions.locate(_first_key(request), budget)
        except RetriesExhausted as error:
            raise Definite(error.code, "its region was not found") from None
        return _Target(self._route_to(location, regions), location)

    def _route_to(self, location: RegionLocation, regions: RegionClient) -> Route:
        stores = (regions.cache.store(peer.store_id) for peer in location.region.peers)
        store_nodes = {store.node for store in stores if store is not None}
        self._nodes += tuple(sorted(store_nodes.difference(self._nodes)))
        nodes = tuple(node for node in self._nodes if node in store_nodes)
        route = self._routes.get(location.region.id)
        if route is None or route.nodes != nodes:
            index = self._nodes.index(self._node)
            bound_node = next(
                n for n in self._nodes[index:] + self._nodes[:index] if n in store_nodes
            )
            route = self._routes[location.region.id] = self._new_route(nodes, bound_node)
        return route

    def _new_route(self, nodes: tuple[str, ...], bound_node: str) -> Route:
        options = self._options
        forget_s = options.op_timeout_s / 2 if options.forget_s is None else options.forget_s
        return Route(nodes, bound_node, prefer=options.prefer, forget_ns=int(forget_s * 1e9))

    def _first_node(self, route: Route, request: Any) -> str:
        if self._options.read_from != "leader" and not is_write(request):
            return route.bound_node
        return route.first_node(self._pacer.monotonic_ns())

    def _with_context(self, request: Any, location: RegionLocation | None, node: str) -> Any:
        """The request, addressed to the region's replica on ``node``."""
        context = Context()
        if location is not None and self._regions is not None:
            store = self._regions.cache.store_on(node)
            peer = None if store is None else location.region.peer_on(store.id)
            context = Context(
                region_id=location.region.id,
                conf_version=location.region.epoch.conf_version,
                version=location.region.epoch.version,
                store_id=0 if peer is None else peer.store_id,
                peer_id=0 if peer is None else peer.id,
            )
        if not is_write(request):
            replica_read = REPLICA_READ[self._options.read_from]
            context = msgspec.structs.replace(context, replica_read=replica_read)
        return msgspec.structs.replace(request, context=context)

    def _handle_stale_region(
        self, location: RegionLocation | None, answer: object, node: str
    ) -> bool:
        """Update the cache if the answer says that the region is stale, and return whether it does."""
        cause = region_error(answer)
        is_stale = isinstance(cause, STALE_REGION_ERRORS)
        if location is None or self._regions is None or not is_stale:
            return False
        cache = self._regions.cache
        store = cache.store_on(node)
        cache.on_region_error(
            location, cause, 0 if store is None else store.id, self._pacer.monotonic_ns()
        )
        return True


class _Target(NamedTuple):
    """The route to a region's leader, and the region (None: the only one)."""

    route: Route
    location: RegionLocation | None

    def split_request(self, request: Any) -> tuple[Any, Any]:
        """The part of a request in the region, and a request for the rest (None: there is none)."""
        if self.location is None:
            return request, None
        region = self.location.region
        if isinstance(request, RawScan):
            region_scan, start = cut_scan(request, region.start, region.end)
            rest = None if start is None else msgspec.structs.replace(request, start=start)
            return region_scan, rest
        if isinstance(request, RawBatchPut):
            region_pairs = tuple(pair for pair in request.pairs if region.covers(pair[0]))
            other_pairs = request.pairs[len(region_pairs) :]
            return RawBatchPut(region_pairs), RawBatchPut(other_pairs) if other_pairs else None
        if isinstance(request, RawBatchGet | RawBatchDelete):
            request_type, keys = type(request), tuple(filter(region.covers, request.keys))
            other_keys = request.keys[len(keys) :]
            return request_type(keys), request_type(other_keys) if other_keys else None
        return request, None


class _Operation:
    """The state of one operation: its region, the next node to ask, and the last error code."""

    target: _Target
    region_request: Any
    remaining_request: Any

    def __init__(self) -> None:
        self.node = ""
        self.code = "too-late"


def _first_key(request: Any) -> bytes:
    if isinstance(request, RawBatchGet | RawBatchDelete):
        return request.keys[0]
    if isinstance(request, RawBatchPut):
        return request.pairs[0][0]
    key: bytes = request.start if isinstance(request, RawScan) else request.key
    return key


class Route:
    """One client's cache of a region's leader.  Pure: times are passed in.

    Attributes:
        nodes: the nodes with a replica.
        bound_node: the client's own node.
    """

    def __init__(
        self, nodes: Sequence[str], node: str, *, prefer: Preference, forget_ns: int
    ) -> None:
        if node not in nodes:
            raise RequestError(f"client's node {node!r} is not one of {', '.join(nodes)}")
        if prefer not in get_args(Preference):
            raise RequestError(f"prefer={prefer!r}; known: {', '.join(get_args(Preference))}")
        self.nodes = tuple(nodes)
        self.bound_node = node
        self._prefer = prefer
        self._forget_ns = forget_ns
        self._leader = ""
        self._learned_ns = 0

    def first_node(self, now_ns: int) -> str:
        """The node for an operation's first attempt."""
        if self._prefer == "always":
            return self.bound_node
        stale = self._prefer == "bound" and now_ns - self._learned_ns >= self._forget_ns
        return self.bound_node if stale or not self._leader else self._leader

    def record_leader(self, node: str, now_ns: int) -> None:
        """``node`` has served a request, so it is the leader, or was."""
        if node != self._leader:
            self._leader, self._learned_ns = node, now_ns

    def next_node(self, node: str, leader_hint: str, now_ns: int) -> str:
        """The node to ask after a refusal by ``node``, which may have named a leader."""
        if leader_hint in self.nodes and leader_hint != node:
            self._leader, self._learned_ns = leader_hint, now_ns
            return leader_hint
        if self._leader == node:
            self._leader = ""
        return self._leader or self._node_after(node)

    def avoid_node(self, node: str, now_ns: int) -> None:
        """``node`` has not answered: begin the next operations at another node for a while.

        Otherwise all operations of a client would time out while its own node hangs.
        """
        self._leader, self._learned_ns = self._node_after(node), now_ns

    def _node_after(self, node: str) -> str:
        return self.nodes[(self.nodes.index(node) + 1) % len(self.nodes)]
