"""The simulated network, in which each message is a single event at its arrival time.

Without faults, a link behaves like a TCP connection on a quiet LAN. Each message takes the base
delay plus jitter, and messages stay in order. Faults apply to whole messages:

- **cut**: A message is lost if its link is cut either when it is sent or when it would arrive, so
  messages in flight are lost too. Cuts have IDs and can overlap. A link works again once all of its
  cuts are healed.
- **loss** and **corruption**: The message is not delivered. A corrupted message reaches the
  receiver, which counts it and drops it as having a bad checksum.
- **delay** and **jitter**: These are added to the transit time. Messages stay in order, as with
  TCP.
- **reordering**: The message is held until one to three later messages have been sent on its link,
  and arrives after them. It is held for at most 200 ms.
- **duplication**: A copy with the same message number follows the original.
- **stale**: The message or a copy of it arrives up to several seconds late, out of order. This
  models a connection that is abandoned while its last bytes are still in flight.
- **rate**: Messages are queued to fit the link's bandwidth. A message that would wait more than 5 s
  is dropped.

Each random decision is a pure function of the seed, the link, the message number and the purpose.
Removing a fault or an operation therefore does not change the decisions for other message numbers.

Nodes receive each other's messages as they arrive, including duplicates. Calls from clients behave
like gRPC calls with a separate connection for each (see ``SimCaller``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Protocol

import msgspec

from splitbrain.contracts.fault import Cut, Shape, combined
from splitbrain.contracts.testbed import LinkCount
from splitbrain.env.random import Draws, Random
from splitbrain.errors import HarnessError
from splitbrain.substrates.sim.loop import SimLoop

CLIENT = "client"
"""The name that stands for all clients at one end of a link."""

_HELD_MAX_NS = 200_000_000
_QUEUE_MAX_NS = 5_000_000_000
_LATE_ONLY_FRACTION = 0.5
"""The fraction of stale messages that arrive only late. The rest arrive on time and again later."""
_OVERHEAD_BYTES = 60  # packet headers
_MS = 1_000_000
_SECOND = 1_000_000_000
_PROBES = 5
"""The number of probes sent per link, so that a lossy link is not mistaken for a cut one."""
_POLLS = 20
_ECHO_BYTES_MIN = 30
"""A lower bound on the size of an echo."""


class Link:
    """A directed link.

    The sender numbers messages from 1, using ``sent``. A message never arrives before
    ``last_arrival_ns``, the arrival time of its predecessor. The receiver uses the numbers to count
    duplicates and reordered messages.

    Attributes:
        key: the link's name in a Cut. All links between clients and one node share a key.
        target: the receiving node, or None for a client.
        deliver: the function that delivers a peer's message to that node.
        delay_ns: the minimum delay of a message.
        jitter_ns: the maximum additional random delay.
        cuts: the number of active cuts.
        permanent_shape: the shape that applies even without faults, or None.
        shape: the combination of all shapes, or None.
        is_disturbed: whether the link has faults or rounds arrival times to a grid.
    """

    __slots__ = (
        "busy_until_ns", "cuts", "damaged", "delay_ns", "deliver", "draws_by_purpose", "duplicates",
        "held_back", "highest_received", "is_disturbed", "jitter_draws", "jitter_ns", "key",
        "last_arrival_ns", "lateness_ns", "missing_numbers", "permanent_shape", "random", "received",
        "reordered", "sent", "shape", "source", "target",
    )  # fmt: skip

    def __init__(
        self, source: str, target: str, node: Any, random: Random, delay_ns: int
    ) -> None:
        self.key = source, target
        self.source = source
        self.target = node
        self.deliver: Any = None if node is None else node.deliver
        self.random = random
        self.delay_ns = delay_ns
        self.jitter_ns = 0
        self.jitter_draws = Draws(random, "jitter")
        self.draws_by_purpose: dict[str, Draws] = {}
        self.sent = self.last_arrival_ns = self.busy_until_ns = self.cuts = 0
        self.permanent_shape: Shape | None = None
        self.shape: Shape | None = None
        self.is_disturbed = False
        self.held_back: list[list[Any]] = []
        self.received = self.duplicates = self.reordered = self.damaged = self.lateness_ns = 0
        self.highest_received = 0
        self.missing_numbers: set[int] = set()

    def draw(self, purpose: str, number: int) -> float:
        """Return the random number in [0, 1) that decides ``purpose`` for this message."""
        draws = self.draws_by_purpose.get(purpose)
        if draws is None:
            draws = self.draws_by_purpose[purpose] = Draws(self.random, purpose)
        return draws.at(number)

    def count_arrival(self, number: int, late_ns: int) -> None:
        self.received += 1
        self.lateness_ns += late_ns
        if number > self.highest_received:
            if number > self.highest_received + 1:
                self.missing_numbers.update(range(self.highest_received + 1, number))
            self.highest_received = number
        elif number in self.missing_numbers:
            self.missing_numbers.discard(number)
            self.reordered += 1
        else:
            self.duplicates += 1


Envelope = tuple[Link, int, int, int, Any]
"""A message in flight: (link, the target's epoch when it was sent, number, send time, payload)."""

Arrive = Callable[[Envelope], None]


class Endpoint(Protocol):
    """The parts of a node that the network uses.

    Attributes:
        epoch: the number of the running incarnation, or 0 if the node is down.
        paused: whether the node is currently not handling events.
        probes: the arrival time of each probe received, by nonce.
    """

    name: str
    epoch: int
    paused: bool
    probes: dict[int, int]

    @property
    def stopped(self) -> bool:
        """Whether the node is paused and not about to resume."""

    def probe(self, to: Endpoint, nonce: int, *, echo: bool = False) -> bool:
        """Send a probe to another node. Return False if either node is dead or paused."""

    def receive_probe(self, envelope: Envelope) -> None:
        """Handle an arriving probe."""


class SimNet:
    """The links of a simulated testbed, and their faults. See ``contracts.testbed.Net``.

    A probe travels over the link as an ordinary message. Its result depends only on what the
    receiving node records, not on which faults the link is supposed to have.

    Args:
        random: the source of the ``link`` streams, which decide what happens to each message.
        delay_ns: the base delay of a message within a site.
        jitter_ns: the maximum additional random delay.
        grid_ns: if nonzero, arrival times are rounded up to a multiple of this. Many arrivals then
            coincide, so the loop can shuffle them.
    """

    counts_at_once = True

    def __init__(
        self, loop: SimLoop, random: Random, *, delay_ns: int, jitter_ns: int, grid_ns: int = 0
    ) -> None:
        self.nodes: Mapping[str, Endpoint] = {}
        self._loop = loop
        self._random = random.child("link")
        self._delay_ns = delay_ns
        self._jitter_ns = jitter_ns
        self._grid_ns = grid_ns
        self._links: dict[tuple[str, str], list[Link]] = {}
        self._cuts: dict[str, Cut] = {}
        self._shapes: dict[str, tuple[Cut, Shape]] = {}
        self._last_nonce = 0

    def open(
        self,
        source: str,
        target: str,
        node: Endpoint | None,
        *,
        client: str = "",
        distance_ns: int = 0,
        jitter_ns: int = 0,
        permanent_shape: Shape | None = None,
    ) -> Link:
        """Create a directed link.

        Args:
            source: the sender's name.
            target: the receiver's name.
            node: the receiving node, or None for a client.
            client: the name of the client at one end, if any.
            distance_ns: an additional delay for the link's messages.
            jitter_ns: additional jitter for the link's messages.
            permanent_shape: a shape that always applies to the link.
        """
        names = (source, target, client) if client else (source, target)
        link = Link(
            source, target, node, self._random.child(*names), self._delay_ns + distance_ns
        )
        link.jitter_ns = self._jitter_ns + jitter_ns
        link.permanent_shape = permanent_shape
        self._links.setdefault(link.key, []).append(link)
        self._refresh(link)
        return link

    # -- messages ----------------------------------------------------------------------------

    def transmit(self, link: Link, arrive: Arrive, payload: Any, epoch: int) -> None:
        """Send a message. Unless it is lost, ``arrive`` is called with its envelope.

        ``arrive`` must drop the message if ``link.cuts`` is nonzero at that point.
        """
        link.sent = number = link.sent + 1
        loop = self._loop
        now_ns = loop.now_ns
        if link.is_disturbed:
            self._transmit_disturbed(link, arrive, (link, epoch, number, now_ns, payload))
            return
        jitters = link.jitter_draws
        if number >> 8 != jitters.block:
            jitters.load_block(number >> 8)
        arrival_ns = now_ns + link.delay_ns + int(jitters.values[number & 255] * link.jitter_ns)
        if arrival_ns <= link.last_arrival_ns:
            arrival_ns = link.last_arrival_ns + 1
        link.last_arrival_ns = arrival_ns
        loop.post_ns(arrival_ns, arrive, (link, epoch, number, now_ns, payload))

    def _transmit_disturbed(self, link: Link, arrive: Arrive, envelope: Envelope) -> None:
        shape, number, now_ns = link.shape, envelope[2], envelope[3]
        if link.cuts:
            return
        arrival_ns = now_ns + link.delay_ns + int(link.jitter_draws.at(number) * link.jitter_ns)
        if shape is not None:
            if shape.loss and link.draw("loss", number) < shape.loss:
                return
            if shape.rate_kbps:
                queue_ns = self._queue_delay_ns(
                    link, now_ns, envelope[4], shape.rate_kbps * 1000
                )
                if queue_ns is None:
                    return
                arrival_ns += queue_ns
            jitter_ns = round(shape.jitter_ms * _MS)
            arrival_ns += round(shape.delay_ms * _MS) + int(
                link.draw("shape", number) * jitter_ns
            )
            if shape.corrupt and link.draw("corrupt", number) < shape.corrupt:
                arrive = _count_damaged
            if shape.reorder and link.draw("reorder", number) < shape.reorder:
                self._hold_back(link, arrive, envelope)
                return
            if shape.stale and link.draw("stale", number) < shape.stale:
                late_ns = link.draw("late", number) * shape.stale_ms * _MS
                self._loop.post_ns(arrival_ns + int(late_ns), arrive, envelope)
                if link.draw("late-copy", number) < _LATE_ONLY_FRACTION:
                    return
        arrival_ns = self._in_order(link, arrival_ns)
        self._loop.post_ns(arrival_ns, arrive, envelope)
        duplicate_rate = shape is not None and shape.duplicate
        if duplicate_rate and link.draw("duplicate", number) < duplicate_rate:
            gap_ns = self._delay_ns + int(link.draw("copy", number) * self._jitter_ns)
            self._loop.post_ns(self._in_order(link, arrival_ns + gap_ns), arrive, envelope)
        if link.held_back:
            self._release_overtaken(link)

    def _in_order(self, link: Link, arrival_ns: int) -> int:
        """Round ``arrival_ns`` up to the grid, and to no earlier than the link's last arrival."""
        if self._grid_ns:
            # Equal times preserve the order, because the loop does not shuffle within a link.
            arrival_ns = max(
                -(-arrival_ns // self._grid_ns) * self._grid_ns, link.last_arrival_ns
            )
        elif arrival_ns <= link.last_arrival_ns:
            arrival_ns = link.last_arrival_ns + 1
        link.last_arrival_ns = arrival_ns
        return arrival_ns

    def _queue_delay_ns(
        self, link: Link, now_ns: int, payload: Any, bits_per_s: float
    ) -> int | None:
        """Return how long the message takes to queue and send, or None if the queue is full."""
        start_ns = max(now_ns, link.busy_until_ns)
        if start_ns - now_ns > _QUEUE_MAX_NS:
            return None
        size = len(msgspec.msgpack.encode(payload, enc_hook=repr)) + _OVERHEAD_BYTES
        link.busy_until_ns = start_ns + round(size * 8 * _SECOND / bits_per_s)
        return link.busy_until_ns - now_ns

    def _hold_back(self, link: Link, arrive: Arrive, envelope: Envelope) -> None:
        remaining = 1 + int(link.draw("behind", envelope[2]) * 3)
        entry: list[Any] = [remaining, arrive, envelope]
        link.held_back.append(entry)
        self._loop.post_ns(self._loop.now_ns + _HELD_MAX_NS, self._release_overdue, entry)

    def _release_overtaken(self, link: Link) -> None:
        """Release the held messages that have now been overtaken by enough later ones."""
        for entry in link.held_back:
            entry[0] -= 1
            if entry[0] <= 0:
                arrival_ns = (
                    link.last_arrival_ns
                    + 1
                    + int(link.draw("copy", entry[2][2]) * self._delay_ns)
                )
                if self._grid_ns:
                    arrival_ns = (arrival_ns // self._grid_ns + 1) * self._grid_ns
                self._loop.post_ns(arrival_ns, entry[1], entry[2])
        link.held_back = [entry for entry in link.held_back if entry[0] > 0]

    def _release_overdue(self, entry: list[Any]) -> None:
        """Release a held message that has reached its maximum hold time."""
        remaining, arrive, envelope = entry
        if remaining > 0:
            link = envelope[0]
            link.held_back = [other for other in link.held_back if other is not entry]
            arrive(envelope)

    # -- faults ------------------------------------------------------------------------------

    async def cut(self, id: str, links: Cut) -> None:  # noqa: A002
        self._check(links)
        self._cuts[id] = tuple((i, j) for i, j in links)
        self._refresh_all()

    async def shape(self, id: str, links: Cut, shape: Shape) -> None:  # noqa: A002
        self._check(links)
        self._shapes[id] = tuple((i, j) for i, j in links), shape
        self._refresh_all()

    async def heal(self, id: str | None = None) -> None:  # noqa: A002
        for faults in (self._cuts, self._shapes):
            for fault_id in tuple(faults) if id is None else (id,):
                faults.pop(fault_id, None)
        self._refresh_all()

    def _check(self, links: Cut) -> None:
        nodes = {name for key in self._links for name in key} | {CLIENT}
        for pair in links:
            for end in pair:
                if end not in nodes:
                    names = ", ".join(sorted(nodes))
                    raise HarnessError(
                        f"unknown node {end!r} in link {pair[0]}->{pair[1]}: expected one of "
                        f"{names}"
                    )

    def _refresh_all(self) -> None:
        for links in self._links.values():
            for link in links:
                self._refresh(link)

    def _refresh(self, link: Link) -> None:
        """Recompute the link's state from all active faults."""
        shapes = [shape for links, shape in self._shapes.values() if link.key in links]
        if link.permanent_shape is not None:
            shapes.append(link.permanent_shape)
        link.cuts = sum(1 for links in self._cuts.values() if link.key in links)
        link.shape = combined(shapes) if shapes else None
        link.is_disturbed = bool(link.cuts or shapes or self._grid_ns)

    # -- observation -------------------------------------------------------------------------

    async def counts(self) -> Mapping[tuple[str, str], LinkCount]:
        """Return the counts for each link. All client links to a node are combined."""
        names = LinkCount.__struct_fields__
        return {
            key: LinkCount(
                **{name: sum(getattr(link, name) for link in links) for name in names}
            )
            for key, links in self._links.items()
        }

    async def reach(
        self, links: Cut, *, timeout_s: float = 0.5
    ) -> Mapping[tuple[str, str], bool | None]:
        """Send up to five one-way probes over each link, and report whether any arrived.

        The result is None if either end is down, and for client links, which cannot be probed.
        """
        nonces_by_link: dict[tuple[str, str], list[int]] = {(i, j): [] for i, j in links}
        for _ in range(_PROBES):
            for (i, j), nonces in nonces_by_link.items():
                if CLIENT in (i, j) or self._has_arrived(j, nonces):
                    continue
                self._last_nonce += 1
                if self._node(i).probe(self._node(j), self._last_nonce):
                    nonces.append(self._last_nonce)
            for _ in range(_POLLS // _PROBES):
                await asyncio.sleep(timeout_s / _POLLS)
                if all(
                    self._has_arrived(j, nonces) for (_, j), nonces in nonces_by_link.items()
                ):
                    break
        return {
            (i, j): self._reach_result(i, j, nonces)
            for (i, j), nonces in nonces_by_link.items()
        }

    def _has_arrived(self, to: str, nonces: list[int]) -> bool:
        return any(nonce in self._node(to).probes for nonce in nonces)

    def _reach_result(self, i: str, j: str, nonces: list[int]) -> bool | None:
        if self._has_arrived(j, nonces):
            return True
        ends = (self._node(i), self._node(j)) if nonces else ()
        return False if ends and all(end.epoch and not end.stopped for end in ends) else None

    def _node(self, name: str) -> Endpoint:
        if name not in self.nodes:
            raise HarnessError(
                f"cannot probe unknown node {name!r}: expected one of {', '.join(self.nodes)}"
            )
        return self.nodes[name]

    async def round_trip_ms(self, a: str, b: str, *, timeout_s: float = 5.0) -> float | None:
        """Measure an echo's round-trip time, or return None if three attempts time out."""
        sender, receiver = self._node(a), self._node(b)
        sent_ns_by_nonce: dict[int, int] = {}
        for _ in range(3):
            self._last_nonce += 1
            if not sender.probe(receiver, self._last_nonce, echo=True):
                return None
            sent_ns_by_nonce[self._last_nonce] = self._loop.now_ns
            for _ in range(_POLLS):
                await asyncio.sleep(timeout_s / 3 / _POLLS)
                for nonce, sent_ns in sent_ns_by_nonce.items():
                    if nonce in sender.probes:
                        return (sender.probes[nonce] - sent_ns) / 1e6
        return None

    async def carry_ms(self, a: str, b: str, size: int, *, timeout_s: float) -> float | None:
        """Measure how long a burst of echoes takes to return."""
        calls = [
            self.round_trip_ms(a, b, timeout_s=timeout_s)
            for _ in range(0, size, _ECHO_BYTES_MIN)
        ]
        trips_ms = [trip_ms for trip_ms in await asyncio.gather(*calls) if trip_ms is not None]
        return max(trips_ms) if len(trips_ms) == len(calls) else None


def _count_damaged(envelope: Envelope) -> None:
    link = envelope[0]
    if not link.cuts:
        link.damaged += 1


class Call:
    """A pending request, shared by the client, the two links and the node.

    Attributes:
        is_delivered: whether the request has reached the node, even if the node was down. Later
            copies are dropped.
    """

    __slots__ = ("_loop", "_net", "_outcome", "_reply_link", "is_delivered", "request", "token")

    def __init__(
        self,
        token: str,
        request: Any,
        outcome: asyncio.Future[Any],
        reply_link: Link,
        loop: SimLoop,
        net: SimNet,
    ) -> None:
        self.token = token
        self.request = request
        self.is_delivered = False
        self._outcome = outcome
        self._reply_link = reply_link
        self._loop = loop
        self._net = net

    def answer(self, message: Any) -> None:
        """Send back a response, or an exception for a refused or reset connection."""
        self._net.transmit(self._reply_link, self._arrive, message, 0)

    def _arrive(self, envelope: Envelope) -> None:
        link, _, number, sent_ns, message = envelope
        if link.cuts:
            return
        link.count_arrival(number, self._loop.now_ns - sent_ns)
        if self._outcome.done():
            return
        if isinstance(message, Exception):
            self._outcome.set_exception(message)
        else:
            self._outcome.set_result(message)

    def expire(self) -> None:
        """Fail the call with a timeout, unless it has completed."""
        if not self._outcome.done():
            self._outcome.set_exception(
                TimeoutError(f"timed out waiting for a response to {self.token}")
            )

    def drop(self) -> None:
        if not self._outcome.done():
            self._outcome.set_exception(EOFError(f"{self.token}: the client was closed"))


class ServingNode(Protocol):
    """The parts of a node that clients use."""

    def receive_request(self, envelope: Envelope) -> None:
        """Handle an arriving request, whose payload is a ``Call``."""

    def drop_call(self, call: Call) -> None:
        """Forget a call that the client is no longer waiting for."""


class SimCaller:
    """A simulated :class:`splitbrain.env.Caller` for one client.

    A call consists of one message to the node and one message back. They travel over this client's
    own links, which a Cut names ``("client", node)``. The node sees the sender as an opaque token
    such as ``client:7/12``, and sends its response to that token. Calls behave as they would over
    TCP:

    - The node handles a request only once, even if the network duplicates it.
    - A request to a dead node raises ``ConnectionError``. It was definitely not processed.
    - If the node dies during the call, ``EOFError`` is raised. The request may have been processed.
    - If no response arrives in time, ``TimeoutError`` is raised. The request may have been
      processed, or may still be processed later, for example when a paused node resumes.

    Refused and reset connections are reported over the return link like responses, so a partition
    blocks them too. Late and duplicate responses are dropped.
    """

    def __init__(
        self,
        name: str,
        loop: SimLoop,
        net: SimNet,
        nodes: Mapping[str, ServingNode],
        distance_ns: Callable[[str], int],
        permanent_shape: Callable[[str, str], Shape | None],
    ) -> None:
        self._name = name
        self._loop = loop
        self._net = net
        self._nodes = nodes
        self._distance_ns = distance_ns
        self._permanent_shape = permanent_shape
        self._links: dict[str, tuple[Link, Link]] = {}
        self._open_calls: dict[str, Call] = {}
        self._last_number = 0

    async def call(self, node: str, request: Any, *, timeout_s: float) -> Any:
        """Send ``request`` and wait for the response. See the class docstring for exceptions."""
        request_link, reply_link = self._links.get(node) or self._connect(node)
        self._last_number += 1
        token = f"client:{self._name}/{self._last_number}"
        loop = self._loop
        outcome: asyncio.Future[Any] = loop.create_future()
        call = self._open_calls[token] = Call(
            token, request, outcome, reply_link, loop, self._net
        )
        server = self._nodes[node]
        timer = loop.schedule_ns(loop.now_ns + round(timeout_s * 1e9), call.expire)
        self._net.transmit(request_link, server.receive_request, call, 0)
        try:
            return await outcome
        finally:
            timer.cancel()
            del self._open_calls[token]
            server.drop_call(call)

    def _connect(self, node: str) -> tuple[Link, Link]:
        if node not in self._nodes:
            raise HarnessError(
                f"cannot call unknown node {node!r}: expected one of {', '.join(self._nodes)}"
            )
        distance_ns = self._distance_ns(node)
        links = self._links[node] = (
            self._open_link(CLIENT, node, distance_ns),
            self._open_link(node, CLIENT, distance_ns),
        )
        return links

    def _open_link(self, source: str, target: str, distance_ns: int) -> Link:
        permanent_shape = self._permanent_shape(source, target)
        return self._net.open(
            source,
            target,
            None,
            client=self._name,
            distance_ns=distance_ns,
            permanent_shape=permanent_shape,
        )

    async def close(self) -> None:
        """Close all connections. Pending calls raise EOFError."""
        for call in tuple(self._open_calls.values()):
            call.drop()
