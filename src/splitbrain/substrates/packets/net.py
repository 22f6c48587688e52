"""Link faults injected by agents in the nodes' network namespaces, and UDP probes to verify them.

**Faults.** If i to j is cut, j's agent drops packets from i, including those already in flight. If
i to j is shaped, i's agent shapes its outgoing packets to j. Clients have no agent, so faults on
client links are injected at the node.

**One-way cuts and TCP.** A cut drops all packets in its direction. If only i to j is cut, j's
packets still reach i, but i's acknowledgments do not reach j. A connection from j to i therefore
works until its window fills, then stalls and fails its keepalive. New connections fail in both
directions. As in a real network, only datagrams still get through in one direction. After healing,
new connections work immediately. An old connection resumes at its next retransmission, which can
take as long as the cut lasted.

**Probes** do not inspect the rules. The agent at one end sends a numbered datagram, which is
subject to the same rules as the node's packets. The agent at the other end reports whether its
socket received the datagram. The probe is resent every 40 ms, so that a lossy link is not mistaken
for a cut one. The result for a paused node must be None, but its agent keeps running, so the node's
state is checked before and after each probe.

Example::

    net = PacketNet(nodes, client_ips=gateways, run=run, random=random)
    for name in nodes:
        await net.set_up_agent(name)
    await net.cut("p1", (("n1", "n2"), ("n2", "n1")))
    assert (await net.reach((("n1", "n2"),)))["n1", "n2"] is False
    await net.heal("p1")
    await net.close()
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from splitbrain.contracts.fault import Cut, Shape, combined
from splitbrain.contracts.substrate_capabilities import FindsUnusedLinks
from splitbrain.contracts.testbed import LinkCount, RunInfo
from splitbrain.env.random import Random
from splitbrain.errors import HostError, UnknownName, Unsupported
from splitbrain.substrates.agent.endpoint import (
    ECHO,
    ECHO_REPLY,
    HEARTBEAT,
    PROBE,
    Datagram,
    decode,
    encode,
)
from splitbrain.substrates.packets.client import impossible_shape
from splitbrain.substrates.real.links import (
    CLIENT,
    ECHO_BYTES_MIN,
    Link,
    LinkFault,
    RealNet,
    link_counts,
    link_name,
)
from splitbrain.substrates.tools.agent import Agent

AGENT_PORT = 39_417
"""The default UDP port of the agents."""

_UNUSED_IP = "192.0.2.1"
"""An unused address (RFC 5737)."""
_SLACK_S = 2.0
"""Extra time allowed for an agent to respond, beyond the duration of the request."""
_PROBE_INTERVAL_S = 0.04
_ECHO_INTERVAL_S = 0.25

SocketAddress = tuple[str, int]


class AgentFaults(msgspec.Struct, frozen=True, kw_only=True):
    """The faults that one node's agent must inject, by IP address.

    Attributes:
        cut_from: sources whose packets are dropped.
        cut_to: destinations whose packets are dropped.
        cut_servers: TCP servers that are cut off in both directions.
        only_peers, only_callers: see ``agent.firewall.State``.
        shape_from: the shape for packets from each source.
        shape_to: the shape for packets to each destination.
    """

    cut_from: tuple[str, ...] = ()
    cut_to: tuple[str, ...] = ()
    cut_servers: tuple[SocketAddress, ...] = ()
    only_peers: tuple[str, ...] = ()
    only_callers: tuple[SocketAddress, ...] = ()
    shape_from: Mapping[str, Shape] = {}
    shape_to: Mapping[str, Shape] = {}

    def cut_arguments(self) -> dict[str, Any]:
        """Return the arguments for the agent's ``cut`` request."""
        optional = {
            "servers": self.cut_servers,
            "only_peers": self.only_peers,
            "only_callers": self.only_callers,
        }
        given = {name: value for name, value in optional.items() if value}
        return {"from": list(self.cut_from), "to": list(self.cut_to), **given}

    def shape_arguments(self) -> dict[str, Any]:
        """Return the arguments for the agent's ``shape`` request."""
        return {
            "from": {ip: _fields(shape) for ip, shape in self.shape_from.items()},
            "to": {ip: _fields(shape) for ip, shape in self.shape_to.items()},
        }


def _fields(shape: Shape) -> dict[str, float]:
    """Return the shape's nonzero fields, because the agent rejects simulation-only fields."""
    return {name: value for name, value in msgspec.to_builtins(shape).items() if value}


Addresses = Mapping[str, str | Mapping[str, str]]
"""Each node's address, or its address on each of its networks."""


def _seen_from(ips: Addresses, node: str, other: str) -> list[str]:
    """Return the addresses of ``other`` on the networks that it shares with ``node``."""
    addresses = ips[other]
    if isinstance(addresses, str):
        return [addresses]
    return [ip for network, ip in sorted(addresses.items()) if network in ips[node]]


def agent_faults(
    ips: Addresses, client_ips: Mapping[str, str], faults: Iterable[LinkFault]
) -> Mapping[str, AgentFaults]:
    """Compute each agent's rules from all active faults, so healing one preserves the others.

    >>> ips = {"n1": "10.0.0.1", "n2": "10.0.0.2"}
    >>> faults = agent_faults(ips, {}, [LinkFault(links=(("n1", "n2"),))])
    >>> faults["n2"].cut_from, faults["n1"].cut_from
    (('10.0.0.1',), ())
    >>> lossy = LinkFault(links=(("n1", "n2"),), shape=Shape(loss=0.5))
    >>> agent_faults(ips, {}, [lossy, lossy])["n1"].shape_to["10.0.0.2"].loss
    0.75

    Args:
        client_ips: the source address of client packets, as seen by each node.
        faults: the active faults. Each end of a link must be a key of ``ips``, or ``client``.
    """
    cuts: set[Link] = set()
    shapes_by_link: dict[Link, list[Shape]] = {}
    for fault in faults:
        for link in fault.links:
            if fault.shape is None:
                cuts.add(link)
            else:
                shapes_by_link.setdefault(link, []).append(fault.shape)
    shapes = {link: combined(shapes_by_link[link]) for link in sorted(shapes_by_link)}

    def ips_of(name: str, node: str) -> list[str]:
        return [client_ips[node]] if name == CLIENT else _seen_from(ips, node, name)

    return {
        node: AgentFaults(
            cut_from=tuple(sorted(ip for i, j in cuts if j == node for ip in ips_of(i, node))),
            cut_to=tuple(sorted(client_ips[i] for i, j in cuts if i == node and j == CLIENT)),
            shape_from={
                client_ips[j]: shape
                for (i, j), shape in shapes.items()
                if j == node and i == CLIENT
            },
            shape_to={
                ip: shape
                for (i, j), shape in shapes.items()
                if i == node
                for ip in ips_of(j, i)
            },
        )
        for node in ips
    }


class PacketNode(Protocol):
    """The parts of a node that ``PacketNet`` uses."""

    @property
    def ip(self) -> str:
        """The node's IPv4 address. It can change only while the node has no agent."""

    @property
    def agent(self) -> Agent | None:
        """The current agent in the node's network namespace, or None."""

    @property
    def is_up(self) -> bool:
        """Whether the node's program is observed to be running and not paused."""


class PacketNet(RealNet, FindsUnusedLinks):
    """A ``contracts.testbed.Net`` that injects faults through agents.

    The testbed must call ``set_up_agent(node)`` when a node's first agent starts. It must call it
    again whenever the agent is replaced, before the node's program runs. If the node's address has
    changed, its link faults are moved to the new address.

    Args:
        client_ips: the source address of client packets as seen by each node, such as the bridge's
            gateway.
        run: the run. Each fault is recorded in its journal before being injected.
        random: the source of the secret, the nonces and each agent's seed.
        port: the agents' UDP port, which must be free on every node.
        same_clock: whether all nodes share one machine's monotonic clock.
        heartbeat_ms: the interval between the agents' heartbeats.
        exempt_ports: TCP ports on the nodes that are exempt from faults, such as the SSH server's.
        networks: returns a node's address on each of its networks. By default, there is one network.
    """

    def __init__(
        self,
        nodes: Mapping[str, PacketNode],
        *,
        client_ips: Mapping[str, str],
        run: RunInfo,
        random: Random,
        port: int = AGENT_PORT,
        same_clock: bool = True,
        heartbeat_ms: float = 50.0,
        exempt_ports: Sequence[int] = (),
        networks: Callable[[str], Mapping[str, str]] | None = None,
    ) -> None:
        super().__init__(run, "end-agents")
        self._nodes = nodes
        self._networks = networks or (lambda name: {"": nodes[name].ip})
        self._ips = {name: dict(self._networks(name)) for name in nodes}
        self._client_ips = dict(client_ips)
        self._random = random
        self._port = port
        self._same_clock = same_clock
        self._heartbeat_ms = heartbeat_ms
        self._exempt_ports = list(exempt_ports)
        self._secret = f"{run.label} {random.draw('secret'):x}"
        self._applied: dict[str, tuple[Agent, AgentFaults]] = {}
        self._hellos: dict[str, Mapping[str, Any]] = {}
        self._readings: dict[Agent, tuple[str, Mapping[str, Any]]] = {}
        self._nonces = random.child("nonce")
        self._nonce_count = 0
        self._client_socket: _ClientSocket | None = None
        self._client_lock = asyncio.Lock()

    # --- agents ---------------------------------------------------------------------------------

    async def set_up_agent(self, node: str) -> None:
        """Send a new agent its peers and the active faults for its node.

        A network namespace has only one agent at a time, so a new agent waits for the previous one
        to exit.

        Raises:
            UnknownName: there is no such node.
            HostError: the node has no agent, or the agent rejected a request.
        """
        if node not in self._nodes:
            raise UnknownName("node", node, self._nodes)
        agent = self._nodes[node].agent
        if agent is None:
            raise HostError(
                f"cannot inject network faults on node {node}, because no fault injection "
                "agent is running in its network namespace"
            )
        async with self._lock:
            self._hellos[node] = await _call_agent(agent, "hello")
            ips = dict(self._networks(node))
            moved = ips != self._ips[node]
            if (
                moved
            ):  # any other node recorded at these addresses is dead and no longer owns them
                for others in self._ips.values():
                    others.update(
                        (network, _UNUSED_IP) for network, _ in others.items() & ips.items()
                    )
                self._ips[node] = ips
            await self._apply_to_agent(node, agent, self._agent_faults()[node])
            await self._send_peers(node, agent)
            if moved:
                await self._update_others(node)

    async def _send_peers(self, node: str, agent: Agent) -> None:
        await _call_agent(
            agent,
            "peers",
            self=node,
            port=self._port,
            secret=self._secret,
            peers={
                name: ip
                for name in self._ips
                if name != node
                for ip in _seen_from(self._ips, node, name)[:1]
            },
            every_ms=self._heartbeat_ms,
            lateness=self._same_clock,
        )

    async def _update_others(self, moved: str) -> None:
        """Update the rules and peers of all other agents after a node's address has changed."""
        await self._apply()
        for name, (agent, _) in self._applied.items():
            if name != moved and agent is self._nodes[name].agent and agent.alive:
                await self._send_peers(name, agent)

    async def close(self) -> None:
        """Close the client socket. The testbed closes the agents."""
        if self._client_socket is not None:
            self._client_socket.close()
            self._client_socket = None
            await asyncio.sleep(0)  # the transport closes its file in a callback

    # --- faults ---------------------------------------------------------------------------------

    def _check_shape(self, shape: Shape) -> None:
        for node, hello in self._hellos.items():
            if why := impossible_shape(shape, hello):
                raise Unsupported(f"cannot inject this network fault on {node}: {why}")

    def _check(self, links: Cut) -> None:
        for link in links:
            for name in link:
                if name not in self._nodes and name != CLIENT:
                    raise UnknownName("node", name, [*self._nodes, CLIENT])
            if link[0] == link[1]:
                raise Unsupported(
                    f"cannot inject a fault on link {link_name(link)}, because its source and "
                    "destination are the same node"
                )

    def _agent_faults(self) -> Mapping[str, AgentFaults]:
        return agent_faults(self._ips, self._client_ips, self._faults.values())

    async def _apply(self) -> None:
        faults = self._agent_faults()
        await asyncio.gather(*(self._update_agent(node, faults[node]) for node in self._nodes))

    async def _update_agent(self, node: str, faults: AgentFaults) -> None:
        """Update a node's agent. If there is none, ``set_up_agent`` applies the faults later."""
        packet_node = self._nodes[node]
        agent = packet_node.agent
        if agent is None or node not in self._applied:
            return
        try:
            await self._apply_to_agent(node, agent, faults)
        except HostError:
            # The agent may have exited because its node's namespace was destroyed.
            if not agent.alive and (packet_node.agent is not agent or not packet_node.is_up):
                return
            raise

    async def _apply_to_agent(self, node: str, agent: Agent, faults: AgentFaults) -> None:
        applied_to, applied = self._applied.get(node, (None, AgentFaults()))
        if applied_to is not agent:
            applied = AgentFaults()
            self._applied[node] = (agent, applied)
        if faults.cut_arguments() != applied.cut_arguments():
            await _call_agent(agent, "cut", **faults.cut_arguments(), spare=self._exempt_ports)
        if faults.shape_arguments() != applied.shape_arguments():
            seed = self._random.draw("shape", node) >> 12  # JSON readers keep 52 bits
            await _call_agent(
                agent, "shape", **faults.shape_arguments(), seed=seed, spare=self._exempt_ports
            )
        self._applied[node] = (agent, faults)

    # --- observation ----------------------------------------------------------------------------

    async def reach(self, links: Cut, *, timeout_s: float = 0.5) -> Mapping[Link, bool | None]:
        self._check(links)
        return await super().reach(links, timeout_s=timeout_s)

    async def counts(self) -> Mapping[tuple[str, str], LinkCount]:
        """Return the counts from both ends of each node link, summed over each node's agents.

        Counts that an agent accumulates between the last reading and its exit are lost.
        """
        await asyncio.gather(*(self._read_counts(node) for node in self._nodes))
        return link_counts(self._nodes, self._readings.values())

    async def _read_counts(self, node: str) -> None:
        agent = self._nodes[node].agent
        if agent is None or not agent.alive:
            return
        try:
            self._readings[agent] = (node, await agent.call("counts", timeout_s=_SLACK_S))
        except OSError:
            return

    async def _probe(self, link: Link, timeout_s: float) -> bool | None:
        """Return whether a datagram arrives within ``timeout_s``, or None if this is untestable."""
        agents = self._live_agents(link)
        if agents is None:
            return None
        i, j = link
        nonce = self._nonce()
        try:
            if i == CLIENT:
                arrived = await self._from_client(j, agents[j], nonce, timeout_s)
            elif j == CLIENT:
                arrived = await self._to_client(i, agents[i], nonce, timeout_s)
            else:
                _, arrived = await asyncio.gather(
                    agents[i].call("probe", to=j, nonce=nonce, for_s=timeout_s),
                    _probe_arrived(agents[j], nonce, timeout_s),
                )
        except OSError:  # one of the agents has exited
            return None
        return arrived or (False if self._live_agents(link) is not None else None)

    async def _from_client(self, node: str, agent: Agent, nonce: int, timeout_s: float) -> bool:
        client = await self._open_client_socket()
        sending = asyncio.create_task(
            client.send_probe(self._agent_address(node), nonce, timeout_s)
        )
        try:
            return await _probe_arrived(agent, nonce, timeout_s)
        finally:
            sending.cancel()
            await asyncio.gather(sending, return_exceptions=True)

    async def _to_client(self, node: str, agent: Agent, nonce: int, timeout_s: float) -> bool:
        client = await self._open_client_socket()

        async def request() -> None:
            await agent.call(
                "probe",
                to=CLIENT,
                nonce=nonce,
                for_s=timeout_s,
                address=self._client_ips[node],
                port=client.port,
            )

        return await client.await_probe(self._agent_address(node), nonce, request, timeout_s)

    async def round_trip_ms(self, a: str, b: str, *, timeout_s: float = 5.0) -> float | None:
        """Measure an echo's round-trip time from ``a`` to ``b``, or return None on a timeout.

        The echo is resent every 250 ms. Each attempt is timed separately, so that packet loss is
        not mistaken for delay.
        """
        self._check(((a, b),))
        if self._live_agents((a, b)) is not None and CLIENT in (a, b):
            client = await self._open_client_socket()
            address = self._agent_address(b if a == CLIENT else a)
            return await client.round_trip_ms(address, self._nonce(), timeout_s)
        return await self._echo("echo", "round_trip_ms", (a, b), timeout_s)

    async def carry_ms(self, a: str, b: str, size: int, *, timeout_s: float) -> float | None:
        """Measure how long a burst of echoes takes to return, or return None if any is lost."""
        self._check(((a, b),))
        if CLIENT in (a, b):
            return None
        return await self._echo(
            "burst", "took_ms", (a, b), timeout_s, count=-(-size // ECHO_BYTES_MIN)
        )

    async def _echo(
        self, verb: str, field: str, link: Link, timeout_s: float, **arguments: int
    ) -> float | None:
        agents = self._live_agents(link)
        if agents is None:
            return None
        arguments |= {"wait_s": timeout_s, "timeout_s": timeout_s + _SLACK_S}  # type: ignore[dict-item]
        try:
            response = await agents[link[0]].call(verb, to=link[1], **arguments)
        except OSError:
            return None
        return None if response[field] is None else float(response[field])

    async def undialled(self, links: Cut) -> Collection[Link]:
        """Return the links between nodes that share no network."""
        return {link for link in links if not self._exists(link)}

    def _exists(self, link: Link) -> bool:
        return CLIENT in link or bool(_seen_from(self._ips, *link))

    def _live_agents(self, link: Link) -> Mapping[str, Agent] | None:
        if not self._exists(link):
            return None
        agents = {}
        for name in link:
            if name != CLIENT:
                agent = self._nodes[name].agent
                if agent is None or not agent.alive or not self._nodes[name].is_up:
                    return None
                agents[name] = agent
        return agents

    def _nonce(self) -> int:
        self._nonce_count += 1
        return self._nonces.draw(self._nonce_count) >> 12  # JSON readers keep 52 bits

    def _agent_address(self, node: str) -> SocketAddress:
        return self._nodes[node].ip, self._port

    async def _open_client_socket(self) -> _ClientSocket:
        async with self._client_lock:
            if self._client_socket is None:
                self._client_socket = await _ClientSocket.open(self._secret)
            return self._client_socket


async def _call_agent(agent: Agent, verb: str, /, **arguments: Any) -> Mapping[str, Any]:
    try:
        return await agent.call(verb, **arguments)
    except OSError as error:
        raise HostError(f"cannot inject network faults: {error}") from error


async def _probe_arrived(agent: Agent, nonce: int, wait_s: float) -> bool:
    response = await agent.call("seen", nonce=nonce, wait_s=wait_s, timeout_s=wait_s + _SLACK_S)
    return bool(response["seen"])


class _ClientSocket(asyncio.DatagramProtocol):
    """The client end of probes: a UDP socket in this process that talks to the nodes' agents.

    The local firewall may accept only replies, so this socket sends a datagram to a node before
    requesting one from it.
    """

    def __init__(self, secret: str) -> None:
        self._secret = secret
        self._pending: dict[tuple[int, int], asyncio.Future[None]] = {}
        self._transport: asyncio.DatagramTransport | None = None

    @classmethod
    async def open(cls, secret: str) -> _ClientSocket:
        """Open a socket on a free port on all interfaces."""
        loop = asyncio.get_running_loop()
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        sock.setblocking(False)
        sock.bind(("", 0))
        _, client = await loop.create_datagram_endpoint(lambda: cls(secret), sock=sock)
        return client

    @property
    def port(self) -> int:
        assert self._transport is not None
        return int(self._transport.get_extra_info("sockname")[1])

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, addr: Any) -> None:
        datagram = decode(data, self._secret)
        if datagram is None:
            return
        future = self._pending.get((datagram.kind, datagram.nonce))
        if future is not None and not future.done():
            future.set_result(None)

    def error_received(self, exc: Exception) -> None:
        """Ignore the error, because an unreachable node is detected by the missing reply."""

    async def send_probe(self, address: SocketAddress, nonce: int, for_s: float) -> None:
        """Send the nonce to a node now, and keep resending it for ``for_s`` seconds."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + for_s
        while True:
            self._send(PROBE, address, nonce)
            if loop.time() + _PROBE_INTERVAL_S >= deadline:
                return
            await asyncio.sleep(_PROBE_INTERVAL_S)

    async def await_probe(
        self, address: SocketAddress, nonce: int, request: Callable[[], Any], timeout_s: float
    ) -> bool:
        """Call ``request`` to make the node send the nonce, and return whether it arrives."""
        future = self._expect(PROBE, nonce)
        self._send(HEARTBEAT, address, 0)
        try:
            async with asyncio.timeout(timeout_s):
                await request()
                await future
        except TimeoutError:
            return False
        finally:
            del self._pending[PROBE, nonce]
        return True

    async def round_trip_ms(
        self, address: SocketAddress, nonce: int, timeout_s: float
    ) -> float | None:
        """Send echoes periodically, and return the round-trip time of the first to come back."""
        loop = asyncio.get_running_loop()
        round_trips_ms: list[float] = []

        async def attempt(number: int) -> None:
            future = self._expect(ECHO_REPLY, nonce + number)
            start = loop.time()
            self._send(ECHO, address, nonce + number)
            try:
                await future
                round_trips_ms.append((loop.time() - start) * 1000)
            finally:
                del self._pending[ECHO_REPLY, nonce + number]

        attempts: list[asyncio.Task[None]] = []
        try:
            async with asyncio.timeout(timeout_s):
                while not round_trips_ms:
                    attempts.append(asyncio.create_task(attempt(len(attempts))))
                    await asyncio.wait(
                        attempts, timeout=_ECHO_INTERVAL_S, return_when=asyncio.FIRST_COMPLETED
                    )
        except TimeoutError:
            return None
        finally:
            for task in attempts:
                task.cancel()
            await asyncio.gather(*attempts, return_exceptions=True)
        return round_trips_ms[0]

    def _expect(self, kind: int, nonce: int) -> asyncio.Future[None]:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._pending[kind, nonce] = future
        return future

    def _send(self, kind: int, address: SocketAddress, nonce: int) -> None:
        assert self._transport is not None
        self._transport.sendto(
            encode(Datagram(kind, CLIENT, 0, 0, 0, nonce), self._secret), address
        )
