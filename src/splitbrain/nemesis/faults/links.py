"""Link faults other than partitions: delay, low bandwidth, loss, duplication, reordering, corruption.

A delay is proven by echoes before and after, and low bandwidth by the time that a burst of bytes
takes.  The other faults are random, so they are proven by counts: both ends of each link count
messages at the start and at the stop.  Only links without other faults are used, because a kill or a
partition loses messages, too.  If few messages were sent, an observed effect proves the fault, but a
missing one does not disprove it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, ClassVar

import msgspec

from splitbrain.contracts.fault import Cut, Fault, Injection, Proof, Shape
from splitbrain.contracts.testbed import LinkCount, distance_ms
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.faults.partition import CLIENT, UNDIALLED, undialled
from splitbrain.nemesis.ledger import HOLDS, Entry, Harm
from splitbrain.nemesis.targets import resolve_roles

_TIMED_FAULTS = (Fault.DELAY, Fault.RATE)
_EXPECTED_MIN = 20
"""If fewer messages than this are expected to be hit, a missing effect disproves nothing."""
_PROOF_SHARE = 0.4
"""The share of the expected hits that proves the fault: by chance 20 give fewer once in 1000 times."""
_ECHOES = 3
_BURST_BYTES = 1200
_MESSAGE_BITS_MIN = 240
"""The size of the smallest message."""
_PAIRS_MAX = 3

Link = tuple[str, str]
Counts = Mapping[Link, LinkCount]


def links_of(
    targets: Collection[str], nodes: Sequence[str], direction: object = None
) -> list[Link]:
    """The directed links between these nodes and all others.

    >>> links_of(("n1",), ("n1", "n2")), links_of(("n1",), ("n1", "n2"), "to")
    ([('n1', 'n2'), ('n2', 'n1')], [('n2', 'n1')])
    """
    senders = () if direction == "to" else targets
    receivers = () if direction == "from" else targets
    return [(i, j) for i in nodes for j in nodes if i != j and (i in senders or j in receivers)]


class _StartState(msgspec.Struct, frozen=True):
    """The state when a fault started."""

    counts: Counts
    incarnations: Mapping[str, int]


def _counts_between(before: Counts, after: Counts, links: Iterable[Link]) -> LinkCount:
    """The total counts of ``links`` between two readings."""
    total = dict.fromkeys(LinkCount.__struct_fields__, 0)
    for link in links:
        first, last = before.get(link, LinkCount()), after.get(link, LinkCount())
        for name in total:
            total[name] += getattr(last, name) - getattr(first, name)
    return LinkCount(**total)


class _LinkFault(FaultInjector):
    """Shapes all links of the targets.

    With the parameter "direction", ``from`` or ``to``, only what the targets send or receive is hit.
    A schedule may also name directed links: parameters {"links": [["n1", "n3"]], ...}.  In both cases
    start and stop take no time.  So no echoes are sent, and the counts are the proof of a delay,
    too, where they can be read at once.
    """

    harm = Harm.LINKS
    first_alone = True
    is_instant = True

    effect: ClassVar[Fault]
    """What happens to messages."""

    def draw(self, stream: Stream) -> Injection:
        """A moderate size, on the links of some nodes."""
        election_ms = self.world.election_s * 1000
        # All of these are always drawn, so that a seed gives the same targets for each of them.
        common_sizes: dict[Fault, dict[str, Any]] = {
            Fault.DELAY: {
                "delay_ms": round(election_ms * stream.uniform(0.02, 0.3), 1),
                "jitter_ms": round(election_ms * stream.uniform(0.0, 0.2), 1),
            },
            Fault.LOSS: {"loss": round(stream.uniform(0.05, 0.3), 3)},
            Fault.DUPLICATION: {"duplicate": round(stream.uniform(0.1, 0.5), 3)},
            Fault.REORDERING: {"reorder": round(stream.uniform(0.1, 0.5), 3)},
        }
        sizes = common_sizes.get(self.effect) or self._draw_sizes(stream)
        return Injection(
            self.name, (stream.choice(("all", "minority", "leader", "one")),), sizes
        )

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        raise NotImplementedError

    def aim(self, injection: Injection, node: str) -> None:
        """The node has the role ``leader``.  There is no time for echoes, so the links are listed."""
        super().aim(injection, node)
        parameters = injection.parameters
        if "links" not in parameters:
            injection.targets = resolve_roles(self.world, injection, (node,))
            links = links_of(
                injection.targets, self.world.spec.nodes, parameters.get("direction")
            )
            parameters["links"] = [list(link) for link in links]

    def _links(self, names: tuple[str, ...], parameters: Mapping[str, Any]) -> Cut:
        nodes = self.world.spec.nodes
        given_links = parameters.get("links")
        if given_links is not None:
            return tuple((str(i), str(j)) for i, j in given_links)
        links = links_of(names, nodes, parameters.get("direction"))
        if parameters.get("clients"):
            links += [(CLIENT, node) for node in names] + [(node, CLIENT) for node in names]
        return tuple(links)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Shape the links; the proof of random faults comes with the stop."""
        parameters, net = injection.parameters, self.world.testbed.net
        if "links" not in parameters:
            await self.resolve_targets(injection)
        links = self._links(injection.targets, parameters)
        if "direction" in parameters:
            parameters["links"] = [list(link) for link in links]
        if "links" in parameters:
            await self._shape(injection, links, with_counts=net.counts_at_once)
        elif self.effect in _TIMED_FAULTS:
            return [await self._start_timed(injection, links)]
        else:
            await self._shape(injection, links, with_counts=True)
        return ()

    async def _shape(self, injection: Injection, links: Cut, *, with_counts: bool) -> Shape:
        """Shape the links; ``with_counts``: the stop compares their counts."""
        shape = Shape(
            **{k: v for k, v in injection.parameters.items() if k in Shape.__struct_fields__}
        )
        net = self.world.testbed.net
        entry = self.record(injection, links=links, undo=partial(net.heal, injection.id))
        if with_counts:
            entry.start_data = _StartState(await net.counts(), self._incarnations())
        await net.shape(injection.id, links, shape)
        return shape

    def _incarnations(self) -> Mapping[str, int]:
        nodes = self.world.testbed.nodes
        return {name: node.state().incarnation for name, node in nodes.items()}

    # --- delay and rate -------------------------------------------------------------------------

    async def _start_timed(self, injection: Injection, links: Cut) -> Proof:
        unused_links = await undialled(self.world.testbed.net, links)
        used_links = tuple(link for link in links if link not in unused_links)
        reasons = [self._disturbed_by(link) for link in used_links if CLIENT not in link]
        mask = reasons[0] if reasons and None not in reasons else None
        pair, before_ms = await self._echo_before(used_links)
        shape = await self._shape(injection, links, with_counts=False)
        target = ",".join(injection.targets)
        if links and not used_links:
            return Proof(target=target, observed=UNDIALLED)
        if pair is None or before_ms is None:
            return Proof(target=target, masked=mask, observed="no echo came back before")
        prove = self._bandwidth_proof if self.effect is Fault.RATE else self._delay_proof
        return await prove(target, pair, before_ms, shape)

    def _disturbed_by(self, link: Link) -> str | None:
        """Another fault that makes an echo over this link meaningless now, or None."""
        for direction in (link, link[::-1]):
            other_fault = self.ledger.disturbance(direction, Harm.LINKS)
            if other_fault is not None:
                return other_fault
        return next(filter(None, (self.down(end) for end in link if end != CLIENT)), None)

    async def _echo_before(self, links: Cut) -> tuple[Link | None, float | None]:
        """Two nodes whose links have no other fault, and how long an echo or a burst takes."""
        undisturbed_links = [
            link for link in links if CLIENT not in link and self._disturbed_by(link) is None
        ]
        measure = self._burst_ms if self.effect is Fault.RATE else self._echo_ms
        for pair in undisturbed_links[:_PAIRS_MAX]:
            took_ms = await measure(pair, self.world.election_s)
            if took_ms is not None:
                return pair, took_ms
        return None, None

    async def _echo_ms(self, pair: Link, timeout_s: float) -> float | None:
        """The fastest of a few echoes, because a busy machine can only make them slower."""
        net = self.world.testbed.net
        trips_ms: list[float] = []
        for _ in range(_ECHOES):
            trip_ms = await net.round_trip_ms(*pair, timeout_s=timeout_s)
            if trip_ms is not None:
                trips_ms.append(trip_ms)
            elif not trips_ms:
                return None
        return min(trips_ms)

    async def _delay_proof(
        self, target: str, pair: Link, before_ms: float, shape: Shape
    ) -> Proof:
        timeout_s = 4 * (shape.delay_ms + shape.jitter_ms) / 1000 + 2.0
        after_ms = await self._echo_ms(pair, timeout_s)
        if after_ms is None:
            return Proof(target=target, observed="no echo came back")
        words = f"echo {pair[0]}-{pair[1]} took {before_ms:.1f}, then {after_ms:.1f} ms"
        effective = _shows_delay(before_ms, after_ms, shape.delay_ms)
        return Proof(target=target, effective=effective, observed=words)

    async def _burst_ms(self, pair: Link, timeout_s: float) -> float | None:
        """The faster of two bursts."""
        net = self.world.testbed.net
        bursts = [
            await net.carry_ms(*pair, _BURST_BYTES, timeout_s=timeout_s) for _ in range(2)
        ]
        return min((took_ms for took_ms in bursts if took_ms is not None), default=None)

    async def _bandwidth_proof(
        self, target: str, pair: Link, before_ms: float, shape: Shape
    ) -> Proof:
        """The proof by a burst; one that is clearly faster than the bandwidth disproves the fault.

        On a busy machine its clock may start when the first bytes are already on their way.
        """
        min_ms = _BURST_BYTES * 8 / shape.rate_kbps
        timeout_s = 4 * min_ms / 1000 + 2.0
        after_ms = await self._burst_ms(pair, timeout_s)
        words = f"a burst {pair[0]}-{pair[1]} took {before_ms:.0f}, then"
        if after_ms is None:
            both_run = not any(self.down(end) for end in pair)
            observed = f"{words} more than {timeout_s:.1f} s"
            return Proof(target=target, effective=both_run or None, observed=observed)
        effective: bool | None = None
        if after_ms < 0.75 * min_ms:
            effective = False
        elif after_ms - before_ms >= min_ms / 2:
            effective = True
        return Proof(target=target, effective=effective, observed=f"{words} {after_ms:.0f} ms")

    # --- random faults ----------------------------------------------------------------------------

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Heal the links, and compare their counts with those at the start."""
        entry = self.entry(injection)
        if entry is None:
            return await super().stop(injection)
        first, last = await self._closing_counts(injection, entry.start_data)
        await self.undo(injection)
        return [self._count_proof(injection, entry, first, last)]

    async def _closing_counts(
        self, injection: Injection, opening: _StartState
    ) -> tuple[Counts, Counts]:
        """Two readings; messages that were in flight at the first one have arrived at the second.

        If the stop must take no time, both are the same.  Otherwise they are as close together as
        possible, because messages that are sent in between hide lost ones.
        """
        net = self.world.testbed.net
        first = await net.counts()
        if "links" in injection.parameters:
            return first, first
        band_counts = _counts_between(opening.counts, first, links=first.keys())
        latency_s = band_counts.lateness_ns / 1e9 / max(1, band_counts.received)
        await asyncio.sleep(min(0.1 * self.world.election_s, 4 * latency_s + 0.002))
        return first, await net.counts()

    def _count_proof(
        self, injection: Injection, entry: Entry, first: Counts, last: Counts
    ) -> Proof:
        start_state: _StartState = entry.start_data
        links = self._links(injection.targets, injection.parameters)
        target = ",".join(injection.targets or (f"{i}->{j}" for i, j in links))
        incarnations = self._incarnations()
        unchanged_nodes = {
            n for n, old in start_state.incarnations.items() if incarnations[n] == old
        }
        undisturbed_links, mask = [], None
        for link in links:
            other_fault = self.ledger.disturbance(
                link, Harm.LINKS | HOLDS, since_event=entry.start_event, except_id=injection.id
            )
            if other_fault is None and not set(link) <= {*unchanged_nodes, CLIENT}:
                other_fault = "node-crash"
            mask = mask or other_fault
            if other_fault is None and self._has_counts(link):
                undisturbed_links.append(link)
        if not undisturbed_links:
            return Proof(
                target=target, masked=mask, observed="no link was without another fault"
            )
        opening = start_state.counts
        total = _counts_between(opening, first, undisturbed_links)
        settled = _counts_between(opening, last, undisturbed_links)
        if self.effect in _TIMED_FAULTS:
            distances = [
                (self._distance_range_ms(link), _counts_between(opening, first, [link]))
                for link in undisturbed_links
            ]
            min_ms, max_ms = (
                sum(distance[end] * counted.received for distance, counted in distances)
                / max(1, total.received)
                for end in (0, 1)
            )
            delay_ms = _min_delay_ms(injection.parameters)
            return _latency_proof(target, total, delay_ms, min_ms, max_ms)
        count, lower_bound, probability_name, outcome = _hit_counts(self.effect, total, settled)
        expected = total.sent * float(injection.parameters.get(probability_name, 0.0))
        words = f"{count} of {total.sent} {outcome}, {expected:.0f} expected"
        if self.effect in (Fault.REORDERING, Fault.STALE):
            expected /= 4  # a message with none behind it is not overtaken
        effective: bool | None = None
        may_be_in_flight = first is last and self.effect is Fault.LOSS  # they look lost
        if lower_bound > 0 and lower_bound >= _PROOF_SHARE * max(
            expected, _EXPECTED_MIN if may_be_in_flight else 0
        ):
            effective = True
        elif expected >= _EXPECTED_MIN and count < _PROOF_SHARE * expected:
            effective = False
        if effective is None and mask is not None:
            return Proof(target=target, masked=mask, observed=words)
        return Proof(target=target, effective=effective, observed=words)

    def _distance_range_ms(self, link: Link) -> tuple[float, float]:
        """The shortest and the longest delay between the sites of the link's ends."""
        spec = self.world.spec
        if CLIENT not in link:
            return (distance_ms(spec, *link),) * 2
        node = next(end for end in link if end != CLIENT)
        return 0.0, max(distance_ms(spec, node, other) for other in spec.nodes)

    def _has_counts(self, link: Link) -> bool:
        """Whether the counts of this link can prove the fault; not those of our clients' links."""
        return CLIENT not in link


def _shows_delay(before_ms: float, after_ms: float, delay_ms: float) -> bool | None:
    """Whether a round trip, which is delayed twice, proves the fault; under 1.5 delays disproves it."""
    if after_ms < 1.5 * delay_ms:
        return False
    return True if after_ms - before_ms >= delay_ms else None


def _latency_proof(
    target: str, total: LinkCount, delay_ms: float, min_ms: float, max_ms: float
) -> Proof:
    """Prove a delay by the average latency, which may include messages from before the fault.

    Without the fault a message takes between ``min_ms`` and ``max_ms``.
    """
    mean_ms = total.lateness_ns / 1e6 / max(1, total.received)
    effective: bool | None = None
    if total.received and mean_ms - max_ms >= delay_ms / 2:
        effective = True
    elif total.received >= _EXPECTED_MIN // 4 and mean_ms - min_ms < delay_ms / 2:
        effective = False
    words = f"{total.received} messages came {mean_ms:.1f} ms after they were sent"
    return Proof(target=target, effective=effective, observed=words)


def _min_delay_ms(parameters: Mapping[str, Any]) -> float:
    """The minimum delay of each message under these parameters."""
    rate_kbps = float(parameters.get("rate_kbps", 0.0))
    transmission_ms = _MESSAGE_BITS_MIN / rate_kbps if rate_kbps else 0.0
    return float(parameters.get("delay_ms", 0.0)) + transmission_ms


def _hit_counts(
    effect: Fault, total: LinkCount, settled: LinkCount
) -> tuple[int, int, str, str]:
    """The counted hits, their lower bound, the name of the probability's parameter, and a verb.

    Messages in flight look lost.  So the lower bound for losses uses the messages that were
    received a little later.
    """
    if effect is Fault.LOSS:
        count = total.sent - (total.received - total.duplicates)
        lower_bound = total.sent - (settled.received - settled.duplicates)
        return count, lower_bound, "loss", "lost"
    if effect is Fault.DUPLICATION:
        return total.duplicates, total.duplicates, "duplicate", "doubled"
    if effect is Fault.CORRUPTION:
        return total.damaged, total.damaged, "corrupt", "arrived damaged"
    if effect is Fault.STALE:
        stale = total.reordered + total.duplicates
        return stale, stale, "stale", "arrived late or again"
    return total.reordered, total.reordered, "reorder", "overtaken"


class Delay(_LinkFault):
    name = "delay"
    description = "messages are delayed"
    legend = "messages delayed"
    kind = effect = Fault.DELAY


class Loss(_LinkFault):
    name = "loss"
    description = "messages are lost"
    legend = "messages lost"
    kind = effect = Fault.LOSS


class Duplication(_LinkFault):
    name = "duplication"
    description = "messages are duplicated"
    legend = "messages duplicated"
    kind = effect = Fault.DUPLICATION


class Reordering(_LinkFault):
    name = "reordering"
    description = "messages are reordered"
    legend = "messages reordered"
    kind = effect = Fault.REORDERING


class Corruption(_LinkFault):
    name = "corruption"
    description = "messages are corrupted, and rejected because of their checksums"
    legend = "messages corrupted"
    kind = effect = Fault.CORRUPTION
    required_parameters = ("corrupt",)

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        return {"corrupt": round(stream.uniform(0.05, 0.3), 3)}


class LowBandwidth(_LinkFault):
    name = "rate"
    description = "links have little bandwidth"
    legend = "links slow"
    kind = effect = Fault.RATE
    required_parameters = ("rate_kbps",)

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        return {"rate_kbps": round(stream.uniform(50.0, 300.0), 1)}


class StaleMessages(_LinkFault):
    name = "stale-messages"
    description = (
        "single messages arrive seconds late, or again, behind later ones (simulation only)"
    )
    legend = "stale messages"
    kind = effect = Fault.STALE
    required_parameters = ("stale", "stale_ms")

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        return {
            "stale": round(stream.uniform(0.02, 0.3), 3),
            "stale_ms": round(self.world.election_s * 1000 * stream.uniform(0.5, 5.0), 1),
        }

    def draw(self, stream: Stream) -> Injection:
        injection = super().draw(stream)
        if stream.choice((False, True)):
            # A request that arrives after its client has gone on was kept by a connection.
            injection.parameters["clients"] = True
        return injection


class Network(FaultInjector):
    name = "network"
    description = "messages are delayed, lost, duplicated or reordered"
    members = (Delay, Loss, Duplication, Reordering)
    first_alone = True


class OneWayDelay(FaultInjector):
    name = "one-way-delay"
    description = (
        "what a node sends, or what it receives, comes up to two election timeouts late"
    )
    members = (Delay,)
    first_alone = True

    def draw(self, stream: Stream) -> Injection:
        parameters = {
            "direction": stream.choice(("from", "to")),
            "delay_ms": round(self.world.election_s * 1000 * stream.uniform(0.3, 2.0), 1),
        }
        return Injection(Delay.name, (stream.choice(("leader", "one")),), parameters)


# --- links of clients ------------------------------------------------------------------------------

_LISTEN_T = 0.25
_CONNECTIONS = 3
_PROBE_S = 5.0


class _ClientLinkFault(_LinkFault):
    """Shapes the links between our clients and the targets.

    Requests and answers are delayed, lost or duplicated; the links between nodes are not affected.
    As with TCP, a duplicated request is handled once.  In simulation both ends of these links count
    messages, and the counts are the proof, as for all link faults.  On real substrates there are no
    counts, so only the delay is possible, proven by how long a new connection takes before and
    after.  ``local`` needs ``--option clients=cut``, which puts proxies in front of the nodes.

    Clients talk to few nodes at a time, mostly to leaders.  So a role stands for nodes that they do
    talk to: in simulation by the counts of their links, on real substrates as the system reports.
    """

    harm = Harm.NONE
    is_instant = False

    def draw(self, stream: Stream) -> Injection:
        """A size at which some requests succeed and some fail."""
        election_ms = self.world.election_s * 1000
        sizes: dict[Fault, dict[str, Any]] = {
            Fault.DELAY: {
                "delay_ms": round(election_ms * stream.uniform(0.02, 0.3), 1),
                "jitter_ms": round(election_ms * stream.uniform(0.0, 0.4), 1),
            },
            Fault.LOSS: {"loss": round(stream.uniform(0.05, 0.3), 3)},
            Fault.DUPLICATION: {"duplicate": round(stream.uniform(0.1, 0.5), 3)},
        }
        target = stream.choice(("all", "leader", "leader", "minority"))
        return Injection(self.name, (target,), {"clients": True, **sizes[self.effect]})

    def aim(self, injection: Injection, node: str) -> None:
        injection.targets = injection.targets or (node,)

    def _links(self, names: tuple[str, ...], parameters: Mapping[str, Any]) -> Cut:
        return tuple(link for node in names for link in ((CLIENT, node), (node, CLIENT)))

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Shape the links; if they are counted, the proof comes with the stop."""
        names = injection.targets = await self._choose_targets(injection)
        links = self._links(names, injection.parameters)
        injection.parameters = {"clients": True, **injection.parameters}
        if self.world.testbed.net.counts_at_once:
            await self._shape(injection, links, with_counts=True)
            return ()
        before_ms = await self._connection_ms(names[0])
        shape = await self._shape(injection, links, with_counts=False)
        after_ms = await self._connection_ms(names[0])
        return [self._connection_proof(names[0], shape.delay_ms, before_ms, after_ms)]

    async def _choose_targets(self, injection: Injection) -> tuple[str, ...]:
        """The target nodes; a role is resolved to nodes that clients talk to, if there are enough."""
        given = injection.targets
        names = await self.resolve_targets(injection)
        if given and all(name in self.world.spec.nodes for name in given):
            return names
        active_nodes = await self._active_nodes()
        active_targets = [name for name in names if name in active_nodes]
        other_active_nodes = [name for name in active_nodes if name not in names]
        stream = self.world.random.stream("client-net", injection.id)
        missing_count = min(len(names) - len(active_targets), len(other_active_nodes))
        targets = {*active_targets, *stream.sample(other_active_nodes, missing_count)}
        return tuple(name for name in self.world.spec.nodes if name in targets) or names

    async def _active_nodes(self) -> Sequence[str]:
        """The nodes that clients talk to."""
        net = self.world.testbed.net
        if not net.counts_at_once:
            return await self.context.system.nodes_in_use(self.world)
        before = await net.counts()
        await asyncio.sleep(_LISTEN_T * self.world.election_s)
        after = await net.counts()
        return [
            node
            for node in self.world.spec.nodes
            if (link := (CLIENT, node)) in after
            and after[link].sent > (before[link].sent if link in before else 0)
        ]

    def _connection_proof(
        self, node: str, delay_ms: float, before_ms: float | None, after_ms: float | None
    ) -> Proof:
        if before_ms is None or after_ms is None:
            return self.proof(node, None, "no connection")
        words = f"a connection took {before_ms:.1f}, then {after_ms:.1f} ms"
        return self.proof(node, _shows_delay(before_ms, after_ms, delay_ms), words)

    async def _connection_ms(self, node: str) -> float | None:
        """The time until the first reply on a new connection, the fastest of a few."""
        link, fastest_ms = (node, CLIENT), None
        for _ in range(_CONNECTIONS):
            began_ns = time.monotonic_ns()
            reached = await self.world.testbed.net.reach((link,), timeout_s=_PROBE_S)
            if reached.get(link):
                took_ms = (time.monotonic_ns() - began_ns) / 1e6
                fastest_ms = took_ms if fastest_ms is None else min(fastest_ms, took_ms)
        return fastest_ms

    def _has_counts(self, link: tuple[str, str]) -> bool:
        return True


class ClientDelay(_ClientLinkFault):
    name = "client-delay"
    legend = "clients' messages delayed"
    effect = Fault.DELAY


class ClientLoss(_ClientLinkFault):
    name = "client-loss"
    legend = "clients' messages lost"
    effect = Fault.LOSS


class ClientDuplication(_ClientLinkFault):
    name = "client-duplication"
    legend = "clients' messages duplicated"
    effect = Fault.DUPLICATION


class ClientNetwork(FaultInjector):
    name = "client-net"
    description = "clients' messages are delayed, lost or duplicated"
    members: ClassVar[tuple[type[_ClientLinkFault], ...]] = (
        ClientDelay,
        ClientLoss,
        ClientDuplication,
    )
    kind = Fault.CLIENT_LINKS
    first_alone = True

    def draw(self, stream: Stream) -> Injection:
        """Without counts only a delay can be proven."""
        provable = self.members if self.world.testbed.net.counts_at_once else (ClientDelay,)
        members = [member for member in provable if member.effect in self.world.faults]
        return self.context.instance(stream.choice(members)).draw(stream)


NEMESES = {
    fault.name: fault
    for fault in (
        *Network.members,
        Corruption,
        LowBandwidth,
        StaleMessages,
        Network,
        OneWayDelay,
        ClientNetwork,
    )
}
