"""The raw key-value client, with leader redirects, deadlines and backoff.

    client = RawClient(caller, pacer, nodes, stream, node="n1", options=RawOptions(op_timeout_s=2))
    await client.put(b"k", b"v")
    await client.cas(b"k", b"v", b"w")

An operation that returns has taken effect. Otherwise it raises ``Definite`` (it did not take
effect) or ``Undetermined`` (the outcome is unknown). See ``outcome`` for the rules.

``Definite`` has these codes:

    cas-mismatch               the key had a different value, available in ``observed``
    no-leader, busy, refused,  every attempt was rejected until the deadline; the code is that of
      stale-command ...        the last attempt
    timeout                    a read received no response before the deadline
    too-late                   there was no time left for the first attempt
    too-large, mismatch-mode   the request was rejected with a non-retryable error
    no-region, no-pd ...       the key's region could not be located

The code of ``Undetermined`` describes the attempt that may have taken effect: ``timeout``,
``connection-lost``, ``undetermined-result`` and so on. The code ``partial`` means that a batch was
applied in one region and failed in another.

If ``regions`` is given, the client looks up each key's region. Otherwise all requests go to the
cluster's initial region, which has a replica on every store. Scans and batches are atomic within a
region, but not across regions.

**Why a client is bound to a node.** A client that always contacts the current leader never sees
responses from a deposed one. Each client is therefore bound to one node, or to a fixed substitute
for regions that have no replica on that node. The ``prefer`` option controls how often it contacts
that node:

- ``bound`` (default): the client caches the leader for about one election timeout.  After
  that, or after an error, it tries its bound node first.  While the leader is stable, most
  operations need one attempt.  If the bound node is a leader that is partitioned from its
  followers, the client returns to it within one timeout.
- ``always``: every operation starts at the bound node.
- ``leader-cache``: the client caches the leader until an error occurs, like TiKV's clients.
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
from splitbrain.cluster.client.outcome import (
    Fate,
    Outcome,
    classify_attempt,
    is_write,
    region_error,
)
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
    """Options for a :class:`RawClient`.

    Attributes:
        op_timeout_s: the deadline for one operation. Twice the election timeout is a good choice.
        attempt_timeout_s: the timeout for one attempt of a read, which can then be retried on
            another node (None: a quarter of ``op_timeout_s``). A write waits until the deadline,
            because it is not safe to retry.
        forget_s: how long ``prefer="bound"`` caches a leader (None: half of ``op_timeout_s``, which
            is typically one election timeout).
        backoff_base_s: the first backoff step. Redirects are followed without backoff.
        backoff_cap_s: the longest backoff step.
        retry: backoff overrides and the maximum number of attempts.
        trust_refusals: set to False for a real TiKV (see ``outcome``).
        cas_removes: whether the stores can delete a key by compare-and-swap, as minitikv can.
        read_from: with any value other than ``leader``, reads go to the client's bound node (see
            ``options``).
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
    """A raw key-value client that supports concurrent operations.

    Seeded bugs override ``_raise_undetermined``, ``_execute`` and ``_attempt``.

    Args:
        nodes: the nodes that run a store.
        node: the node that the client is bound to.
        regions: looks up the region of each key.

    Attributes:
        attempts: the number of requests sent so far.
        probes: how many times each seeded bug's modified code path ran.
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
        response, _ = await self._execute(RawGet(key))
        value: bytes | None = response.value
        return value

    async def put(self, key: bytes, value: bytes) -> None:
        await self._execute(RawPut(key, value))

    async def delete(self, key: bytes) -> None:
        await self._execute(RawDelete(key))

    async def cas(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """Set the key to ``new`` if its value is ``old``. None stands for an absent key.

        Released versions of TiKV cannot delete a key this way. They store an empty value and report
        success.
        """
        if new is None and not self._options.cas_removes:
            raise Definite(
                "unsupported",
                "cannot delete a key with compare-and-swap, because TiKV does not support "
                "that. Call delete instead, or pass a new value",
            )
        response, _ = await self._execute(RawCas(key, old, new))
        if not response.succeed:
            raise Definite("cas-mismatch", observed=response.previous)

    async def scan(
        self,
        start: bytes,
        end: bytes = b"",
        *,
        limit: int = 256,
        reverse: bool = False,
        key_only: bool = False,
    ) -> tuple[tuple[bytes, bytes], ...]:
        """Return up to ``limit`` pairs in [start, end), in order. An empty ``end`` is unbounded.

        With ``reverse``, scan from ``start`` (exclusive; unbounded if empty) down to ``end``
        (inclusive).
        """
        pairs: list[tuple[bytes, bytes]] = []
        start = start or ABOVE_ALL_KEYS if reverse else start
        request: Any = RawScan(start, end, limit, reverse=reverse, key_only=key_only)
        while request is not None:
            response, request = await self._execute(request)
            pairs += response.pairs
            if len(pairs) >= limit:
                break
            if request is not None:
                request = msgspec.structs.replace(request, limit=limit - len(pairs))
        return tuple(pairs)

    async def batch_get(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        pairs: dict[bytes, bytes] = {}
        request = RawBatchGet(tuple(sorted(set(keys)))) if keys else None
        while request is not None:
            response, request = await self._execute(request)
            pairs.update(response.pairs)
        return {key: pairs[key] for key in keys if key in pairs}

    async def batch_put(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Set several keys. If a key appears more than once, its last value wins."""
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
        await self._caller.close()

    # -- one operation on one region -----------------------------------------------------------

    async def _execute(self, request: Any) -> tuple[Any, Any]:
        """Send the part of a request that falls in its first region, retrying as needed.

        Returns:
            The response for that part, and a request for the remaining keys (None if there are
                none).
        """
        options, timeout_s = self._options, self._options.op_timeout_s
        budget = RetryBudget(
            self._pacer,
            Backoff(self._stream, options.retry),
            timeout_s=timeout_s,
            budget_s=timeout_s,
            # A write sent just before the deadline would probably be indeterminate, so fail it
            # instead.
            least_s=timeout_s / 40 if is_write(request) else 0,
        )
        operation = _Operation()
        try:
            response = await retry(
                lambda left_s: self._route_and_attempt(request, operation, budget),
                budget,
                operation.code,
            )
        except RetriesExhausted:
            raise Definite(
                operation.code,
                f"the request did not succeed within {timeout_s:g} s, despite retries (last "
                f"node tried: {operation.node})",
            ) from None
        return response, operation.remaining_request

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
        response = await self._attempt(
            node, self._with_context(operation.region_request, location, node), budget.left_s()
        )
        outcome = classify_attempt(request, response, trust_refusals=options.trust_refusals)
        now_ns = self._pacer.monotonic_ns()
        if outcome.fate is Fate.DONE:
            if is_write(request) or options.read_from == "leader":
                route.record_leader(node, now_ns)
            return response
        if outcome.fate is Fate.UNKNOWN:
            route.avoid_node(node, now_ns)
            self._raise_undetermined(outcome)
        if outcome.fate is Fate.REFUSED:
            raise Definite(outcome.code, f"node {node} rejected the request")
        operation.code = outcome.code
        region_stale = self._handle_stale_region(location, response, node)
        if region_stale:
            operation.node = ""
        elif outcome.try_next_node:
            operation.node = route.next_node(node, outcome.leader, now_ns)
        backoff = BackoffKind("raw", options.backoff_base_s, options.backoff_cap_s, "equal")
        return Retry(
            outcome.code, backoff, region_stale or outcome.leader == operation.node != node
        )

    async def _attempt(self, node: str, request: Any, left_s: float) -> object:
        """Send one request. Return the response, or the network error that occurred."""
        timeout_s = left_s
        if not is_write(request):
            limit_s = self._options.attempt_timeout_s
            limit_s = self._options.op_timeout_s / 4 if limit_s is None else limit_s
            timeout_s = min(left_s, limit_s)
        self.attempts += 1
        try:
            response: object = await self._caller.call(node, request, timeout_s=timeout_s)
        except (ConnectionError, TimeoutError, EOFError) as error:
            return error
        return response

    def _raise_undetermined(self, outcome: Outcome) -> NoReturn:
        """Raise ``Undetermined`` for a write that may have taken effect, or may still do so."""
        raise Undetermined(outcome.code)

    # -- routing -------------------------------------------------------------------------------

    async def _locate(self, request: Any, left_s: float) -> _Target:
        """Locate the region of the request's first key."""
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
            raise Definite(error.code, "cannot find out which region holds the key") from None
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
        """Return the request, addressed to the region's replica on ``node``."""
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
        self, location: RegionLocation | None, response: object, node: str
    ) -> bool:
        """Return whether the response reports a stale region, and update the cache if so."""
        cause = region_error(response)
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
    """The route to a region's leader, and the region (None in a single-region cluster)."""

    route: Route
    location: RegionLocation | None

    def split_request(self, request: Any) -> tuple[Any, Any]:
        """Split a request into the part in this region and the remainder (None if empty)."""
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
    """The state of one operation: its region, the next node to try and the last error code."""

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
    """One client's cache of a region's leader. The caller passes in the current time.

    Attributes:
        nodes: the nodes that have a replica of the region.
        bound_node: the node that the client is bound to.
    """

    def __init__(
        self, nodes: Sequence[str], node: str, *, prefer: Preference, forget_ns: int
    ) -> None:
        if node not in nodes:
            raise RequestError(
                f"cannot bind the client to node {node!r}: expected one of {', '.join(nodes)}"
            )
        if prefer not in get_args(Preference):
            raise RequestError(
                f"invalid value {prefer!r} for prefer: expected one of "
                f"{', '.join(get_args(Preference))}"
            )
        self.nodes = tuple(nodes)
        self.bound_node = node
        self._prefer = prefer
        self._forget_ns = forget_ns
        self._leader = ""
        self._learned_ns = 0

    def first_node(self, now_ns: int) -> str:
        """Return the node for an operation's first attempt."""
        if self._prefer == "always":
            return self.bound_node
        stale = self._prefer == "bound" and now_ns - self._learned_ns >= self._forget_ns
        return self.bound_node if stale or not self._leader else self._leader

    def record_leader(self, node: str, now_ns: int) -> None:
        """Record that ``node`` served a request as the leader."""
        if node != self._leader:
            self._leader, self._learned_ns = node, now_ns

    def next_node(self, node: str, leader_hint: str, now_ns: int) -> str:
        """Return the node to try after ``node`` rejected a request, using its leader hint."""
        if leader_hint in self.nodes and leader_hint != node:
            self._leader, self._learned_ns = leader_hint, now_ns
            return leader_hint
        if self._leader == node:
            self._leader = ""
        return self._leader or self._node_after(node)

    def avoid_node(self, node: str, now_ns: int) -> None:
        """Start operations at another node for a while, because ``node`` did not respond.

        Otherwise, all of a client's operations would time out while its bound node hangs.
        """
        self._leader, self._learned_ns = self._node_after(node), now_ns

    def _node_after(self, node: str) -> str:
        return self.nodes[(self.nodes.index(node) + 1) % len(self.nodes)]
