"""Link faults between local processes, injected by a TCP proxy on each link.

The node link ``i->j`` is the proxy through which i connects to j. Its *forward* direction carries
i's messages. Its *backward* direction carries whatever j's transport sends on the same connection,
such as acknowledgments, window updates and responses. Messages that j initiates use the forward
direction of ``j->i``.

- Cutting i to j holds the forward bytes of ``i->j``. If j to i is also cut, the backward bytes are
  held as well, so that nothing passes between the nodes. A one-way cut lets backward bytes through.
  Otherwise j's connection to i would fail its keepalive, and the cut would no longer be one-way.
- Delays follow the same rule: backward bytes are delayed only if both directions are delayed.
- A *reset* cut resets the existing connections on ``i->j``, and immediately resets each new one.
- Faults combine. Delays and jitters are added, the lowest rate applies, and a reset overrides a
  hold.

The client link ``("client", j)`` is the forward direction of the proxy in front of j, and ``(j,
"client")`` is its backward direction.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from splitbrain.contracts.fault import Cut, Shape, combined
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import FindsUnusedLinks
from splitbrain.contracts.testbed import LinkCount, RunInfo, distance_ms, jitter_ms, site_of
from splitbrain.env.random import Random
from splitbrain.errors import UnknownName, Unsupported
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.local.probes import BareProbes, probe_client, probe_link
from splitbrain.substrates.proxy import Counts, Flow, LinkSpec, LinkState, TrapReport, TrapSpec
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.real.links import (
    CLIENT,
    ECHO_BYTES_MIN,
    Link,
    LinkFault,
    RealNet,
    link_counts,
    link_name,
)
from splitbrain.substrates.real.node import RealNode
from splitbrain.substrates.real.process import ProcessHost

CUT_MODES = ("mixed", "hold", "reset")
"""The values of the ``cut-mode`` option: choose at random, hold bytes, or reset connections."""

_GRACE_S = 0.2
"""Extra time allowed for a control call, beyond the timeout of the request that it carries."""

PACKET_FAULTS_UNSUPPORTED = (
    "the local substrate uses TCP proxies, which cannot affect individual packets. Use --on "
    "sim, --on netns, --on docker or --on ssh"
)

_CLEAN = Flow()


def proxy_name(link: Link, port: str) -> str:
    """Return the name that the proxy process uses for a link to one of a node's ports.

    >>> proxy_name(("n1", "n2"), ""), proxy_name(("n1", "n2"), "peer")
    ('n1->n2', 'n1->n2 peer')
    """
    return f"{link_name(link)} {port}".strip()


def proxy_states(
    proxies: Sequence[Link], faults: Iterable[LinkFault]
) -> Mapping[Link, LinkState]:
    """Compute the state of each proxy from the faults. A client proxy is ``("client", node)``.

    >>> cut = LinkFault(links=(("n1", "n2"),))
    >>> proxy_states([("n1", "n2"), ("n2", "n1")], [cut])[("n1", "n2")].forward.hold
    True
    """
    shapes: dict[Link, list[Shape]] = {}
    holds: set[Link] = set()
    resets: set[Link] = set()
    for fault in faults:
        for link in fault.links:
            if fault.shape is not None:
                shapes.setdefault(link, []).append(fault.shape)
            else:
                (resets if fault.reset else holds).add(link)
    flows = {link: _flow(shapes.get(link, ()), link in holds) for link in {*shapes, *holds}}
    return {proxy: _state(proxy, flows, resets) for proxy in proxies}


def _state(proxy: Link, flows: Mapping[Link, Flow], resets: set[Link]) -> LinkState:
    reverse = (proxy[1], proxy[0])
    forward, backward = flows.get(proxy, _CLEAN), flows.get(reverse, _CLEAN)
    if proxy[0] == CLIENT:
        reset = proxy in resets or reverse in resets
        return LinkState(forward=forward, backward=backward, reset=reset)
    # From the point of view of the opposite proxy, a reset direction counts as held.
    is_fully_cut = (forward.hold or proxy in resets) and (backward.hold or reverse in resets)
    is_shaped_both_ways = _shaped(forward) and _shaped(backward)
    backward_shape = backward if is_shaped_both_ways else _CLEAN
    return LinkState(
        forward=forward,
        backward=msgspec.structs.replace(backward_shape, hold=is_fully_cut),
        reset=proxy in resets,
    )


def _flow(shapes: Sequence[Shape], hold: bool) -> Flow:
    shape = combined(shapes)
    return Flow(
        hold=hold,
        delay_ms=shape.delay_ms,
        jitter_ms=shape.jitter_ms,
        rate_kbps=shape.rate_kbps,
    )


def _shaped(flow: Flow) -> bool:
    return bool(flow.delay_ms or flow.jitter_ms or flow.rate_kbps)


class LocalNet(RealNet, FindsUnusedLinks):
    """The network of the ``local`` substrate. See ``contracts.testbed.Net``.

    Args:
        proxies: the proxy process, or None if the ``proxies`` option is false.
        ports: the proxy ports for each link, keyed by the name of the node's port. The link of a
            client proxy is ``("client", node)``.
        random: chooses between hold and reset for each cut.
        mode: one of ``CUT_MODES``.
    """

    def __init__(
        self,
        nodes: Mapping[str, RealNode[Any]],
        proxies: Proxies | None,
        ports: Mapping[Link, Mapping[str, int]],
        *,
        run: RunInfo,
        random: Random,
        mode: str = "mixed",
    ) -> None:
        super().__init__(run, "end-proxies")
        self._nodes = nodes
        self._proxies = proxies
        self._ports = {link: by_name[""] for link, by_name in ports.items()}
        self._ports_by_name = ports
        self._random = random
        self._mode = mode
        self._distance_faults = _distance_faults(run.spec, ports)
        self._states: Mapping[Link, LinkState] = dict.fromkeys(self._ports, LinkState())
        self.has_had_faults = False
        self._probe_count = 0
        self._trap_ids = itertools.count(1)
        self._bare_probes = BareProbes()
        self._readings: dict[tuple[str, int], Mapping[str, Any]] = {}

    @property
    def proxies(self) -> Proxies:
        """The proxy process. ``proxy_name`` gives the names of its links."""
        assert self._proxies is not None
        return self._proxies

    async def apply_distances(self) -> None:
        async with self._lock:
            await self._apply()

    async def cut(self, id: str, links: Cut, *, mode: str | None = None) -> None:  # noqa: A002
        """Block all payload on these directed links.

        ``mode`` is ``hold`` or ``reset``, and defaults to the ``cut-mode`` option. If that is
        ``mixed``, the mode is derived from the seed and ``id``.
        """
        mode = mode or self._mode
        if mode == "mixed":
            mode = "hold" if self._random.fraction("cut-mode", id) < 0.5 else "reset"
        await self._add(id, LinkFault(links=tuple(links), reset=mode == "reset"), mode)

    async def arm(self, links: Cut, trap: TrapSpec) -> Callable[[], Awaitable[TrapReport]]:
        """Arm a trap on the main ports of these links, and return the function that disarms it."""
        assert self._proxies is not None
        trap_id = next(self._trap_ids)
        await self._proxies.arm(trap_id, [proxy_name(link, "") for link in links], trap)
        return partial(self._proxies.disarm, trap_id)

    def _check_shape(self, shape: Shape) -> None:
        for name in ("loss", "duplicate", "reorder", "corrupt"):
            if getattr(shape, name):
                raise Unsupported(
                    f"cannot inject the packet fault '{name}' on a link: "
                    f"{PACKET_FAULTS_UNSUPPORTED}"
                )

    async def _apply(self) -> None:
        self.has_had_faults |= bool(self._faults)
        states = proxy_states(
            tuple(self._ports), (*self._distance_faults, *self._faults.values())
        )
        changed = {k: state for k, state in states.items() if state != self._states[k]}
        if self._proxies is not None and changed:
            await self._proxies.set(
                {
                    proxy_name(link, port): state
                    for link, state in changed.items()
                    for port in self._ports_by_name[link]
                }
            )
        self._states = states

    def _check(self, links: Cut) -> None:
        for link in links:
            client = CLIENT in link
            forward = (link[1], link[0]) if link[1] == CLIENT else link
            if forward in self._ports:
                continue
            names = [*self._nodes, CLIENT]
            for name in link:
                if name not in names:
                    raise UnknownName("node", name, names)
            if client and self._proxies is not None:
                raise Unsupported(
                    f"cannot inject a fault on link {link_name(link)}, because client "
                    "connections bypass the fault injection proxies in this run. To route "
                    "clients through the proxies, add --option clients=cut"
                )
            raise Unsupported(
                f"cannot inject a fault on link {link_name(link)}, because the proxies that "
                "inject network faults are disabled in this run. Remove --option "
                "proxies=false"
            )

    async def _probe(self, link: Link, timeout_s: float) -> bool | None:
        a, b = link
        self._probe_count += 1
        nonce = self._random.draw("probe", self._probe_count) >> 12  # JSON readers keep 52 bits
        if CLIENT not in link:
            sender, receiver = self._nodes[a], self._nodes[b]
            port = self._ports.get(link)
            if port is None or (sender.controllable and receiver.controllable):
                return await probe_link(sender, receiver, nonce, timeout_s)
            return await self._bare_probes.reaches(sender, receiver, port, timeout_s)
        node = self._nodes[b if a == CLIENT else a]
        port = self._ports.get((CLIENT, node.name))
        if node.controllable:
            observation = await probe_client(node, port, nonce, timeout_s)
        else:
            observation = await self._bare_probes.probe_client(node, port, timeout_s)
        return observation.arrived if a == CLIENT else observation.answered

    async def undialled(self, links: Cut) -> Collection[Link]:
        """Return the node links that have never been used by a program without a control socket.

        Such a program may be bypassing the proxies by ignoring the addresses that it was given.
        """
        candidates = [
            link
            for link in links
            if link in self._ports
            and CLIENT not in link
            and not (self._nodes[link[0]].controllable and self._nodes[link[1]].controllable)
        ]
        counts = await self.proxy_counts() if candidates else {}

        def is_used(direction: Link) -> bool:
            readings = [
                counts.get(proxy_name(direction, port))
                for port in self._ports_by_name[direction]
            ]
            byte_count = sum(reading.forward for reading in readings if reading is not None)
            return (
                None in readings
                or byte_count > self._bare_probes.sent_bytes[self._ports[direction]]
            )

        # Bytes from i to j can also travel on a connection that j opened to i.
        return {link for link in candidates if not is_used(link) and not is_used(link[::-1])}

    async def counts(self) -> Mapping[tuple[str, str], LinkCount]:
        """Return the counts from both ends of each node link, summed over all incarnations.

        Counts that a node accumulates between the last reading and its death are lost.
        """
        await asyncio.gather(*(self._read_counts(node) for node in self._nodes.values()))
        readings = ((name, reading) for (name, _), reading in self._readings.items())
        return link_counts(self._nodes, readings)

    async def _read_counts(self, node: RealNode[ProcessHost]) -> None:
        state = node.state()
        if not node.controllable or state.status != "running":
            return
        try:
            reading = await node.control("link-counts", {}, timeout_s=1.0)
        except (OSError, ValueError):
            return
        self._readings[node.name, state.incarnation] = reading

    async def round_trip_ms(self, a: str, b: str, *, timeout_s: float = 5.0) -> float | None:
        """Measure the round-trip time of an echo over the data link.

        For a program without a control socket, this adds the one-way times in both directions.
        """
        if not (self._nodes[a].controllable and self._nodes[b].controllable):
            return await self._both_ways_ms(a, b, timeout_s)
        start_ns = time.monotonic_ns()
        try:
            response = await self._nodes[a].control(
                "echo", {"to": b, "timeout_s": timeout_s}, timeout_s=timeout_s + _GRACE_S
            )
        except (OSError, ValueError):
            return None
        trip_ms = response.get("round_trip_ms")
        return float(trip_ms) if trip_ms is not None else (time.monotonic_ns() - start_ns) / 1e6

    async def carry_ms(self, a: str, b: str, size: int, *, timeout_s: float) -> float | None:
        """Time a burst of echoes, or one long message if the program does not support echoes."""
        if self._nodes[a].controllable and self._nodes[b].controllable:
            count = -(-size // ECHO_BYTES_MIN)
            calls = [self.round_trip_ms(a, b, timeout_s=timeout_s) for _ in range(count)]
            trips = [trip for trip in await asyncio.gather(*calls) if trip is not None]
            return max(trips) if len(trips) == count else None
        port = self._ports.get((a, b))
        if port is None:
            return None
        return await self._bare_probes.one_way_ms(self._nodes[b], port, timeout_s, size=size)

    async def _both_ways_ms(self, a: str, b: str, timeout_s: float) -> float | None:
        total_ms = 0.0
        for link in ((a, b), (b, a)):
            port = self._ports.get(link)
            if port is None:
                return None
            if link[1] == a and await _refuses_connections(self._nodes[a]):
                return 2 * total_ms  # such as a worker, which only calls others
            took_ms = await self._bare_probes.one_way_ms(self._nodes[link[1]], port, timeout_s)
            if took_ms is None:
                return None
            total_ms += took_ms
        return total_ms

    async def proxy_counts(self) -> Mapping[str, Counts]:
        """Return the proxies' counts by link. They are supporting evidence, not proof of effect."""
        return await self._proxies.counts() if self._proxies is not None else {}

    def port(self, link: Link, to: str = "") -> int | None:
        """Return the proxy port for a link to the node's port named ``to``, or None."""
        return self._ports_by_name.get(link, {}).get(to)


async def _refuses_connections(node: RealNode[Any]) -> bool:
    try:
        async with asyncio.timeout(_GRACE_S):
            _, writer = await asyncio.open_connection(*split_address(node.address))
    except OSError as error:
        return isinstance(error, ConnectionRefusedError) and node.state().status == "running"
    writer.close()
    return False


def _distance_faults(spec: TestSpec, links: Iterable[Link]) -> Sequence[LinkFault]:
    """Express the topology's latencies as permanently active faults."""
    shapes = {
        link: Shape(delay_ms=distance_ms(spec, *link), jitter_ms=jitter_ms(spec, *link))
        for link in links
        if CLIENT not in link
    }
    return [
        LinkFault(links=(link,), shape=shape)
        for link, shape in shapes.items()
        if shape.delay_ms or shape.jitter_ms
    ]


async def open_site_proxies(
    proxies: Proxies, spec: TestSpec, addresses: Mapping[str, str]
) -> Mapping[Link, int]:
    """Open the proxies through which clients reach nodes at other sites.

    A site proxy is the first hop::

        client in dc1 --dc1->n2 (20 ms)--> client->n2 (if clients=cut) --> n2

    ``addresses`` maps each node to the address that clients at its own site use. The result maps
    each (site, node) pair to a proxy port.
    """
    delays = {
        (site_of(spec, near), node): distance_ms(spec, near, node)
        for near in addresses
        for node in addresses
        if distance_ms(spec, near, node)
    }
    names = {route: f"{route[0]}->{route[1]}" for route in delays}
    specs = [
        LinkSpec(name=name, port=split_address(addresses[route[1]])[1])
        for route, name in names.items()
    ]
    ports = await proxies.open(specs, 0)
    flows = {route: Flow(delay_ms=delay_ms) for route, delay_ms in delays.items()}
    await proxies.set(
        {names[route]: LinkState(forward=flow, backward=flow) for route, flow in flows.items()}
    )
    return {route: ports[name] for route, name in names.items()}
