"""Link faults other than partitions, such as delay, loss and low bandwidth.

A delay is proven by round-trip times before and after the injection, and low bandwidth by the time
that a burst of bytes takes. The other faults are probabilistic, so they are proven by message
counters, which both ends of each link report at the start and at the stop. Only links without other
faults are counted, because a kill or a partition also loses messages. If few messages were sent, an
observed effect proves the fault, but its absence does not disprove it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, ClassVar

import msgspec

from splitbrain.contracts.fault import Cut, Fault, Injection, Proof, Shape
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.substrate_capabilities import CountsPackets, provides
from splitbrain.contracts.testbed import LinkCount, distance_ms
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.faults.partition import CLIENT, UNDIALLED, undialled
from splitbrain.nemesis.ledger import HOLDS, Entry, Harm
from splitbrain.nemesis.targets import LEADER_ROLES, resolve_roles

_TIMED_FAULTS = (Fault.DELAY, Fault.RATE)
_EXPECTED_MIN = 20
"""The minimum expected number of affected messages for the fault to be disproven."""
_PROOF_FRACTION = 0.4
"""The fraction of the expected count that proves the fault.

With 20 expected, a lower count occurs by chance about once in 1,000 injections.
"""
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
    """Return the directed links between the targets and all other nodes.

    >>> links_of(("n1",), ("n1", "n2")), links_of(("n1",), ("n1", "n2"), "to")
    ([('n1', 'n2'), ('n2', 'n1')], [('n2', 'n1')])
    """
    senders = () if direction == "to" else targets
    receivers = () if direction == "from" else targets
    return [(i, j) for i in nodes for j in nodes if i != j and (i in senders or j in receivers)]


class _StartState(msgspec.Struct, frozen=True):
    """The state at the start of a fault."""

    counts: Counts
    incarnations: Mapping[str, int]


def _counts_between(before: Counts, after: Counts, links: Iterable[Link]) -> LinkCount:
    """Sum the counts of ``links`` between two readings."""
    total = dict.fromkeys(LinkCount.__struct_fields__, 0)
    for link in links:
        first, last = before.get(link, LinkCount()), after.get(link, LinkCount())
        for name in total:
            total[name] += getattr(last, name) - getattr(first, name)
    return LinkCount(**total)


class _LinkFault(FaultInjector):
    """Applies a ``Shape`` to all links of the targets.

    If the ``direction`` parameter is ``from`` or ``to``, only outgoing or incoming messages are
    affected. A schedule can also list directed links, as in {"links": [["n1", "n3"]]}. In both
    cases the start and the stop must take no time, so no echoes are sent. A delay is then also
    proven by counters, if they can be read instantly.
    """

    harm = Harm.LINKS
    first_alone = True
    is_instant = True
    optional_parameters: ClassVar[tuple[str, ...] | None] = (
        *Shape.__struct_fields__,
        "direction",
        "links",
        "clients",
    )
    parameter_choices: ClassVar[Mapping[str, tuple[str, ...]]] = {
        "direction": ("from", "to", "both")
    }

    effect: ClassVar[Fault]
    """The fault's effect on messages."""

    def draw(self, stream: Stream) -> Injection:
        """Draw a moderate magnitude and a target role."""
        election_ms = self.run.election_s * 1000
        # Always draw all of these, so that a seed gives the same targets for every effect.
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
        """Resolve the links with ``node`` as the leader, since there is no time for echoes."""
        super().aim(injection, node)
        parameters = injection.parameters
        if "links" not in parameters and self.run.testbed.net.counts_at_once:
            injection.targets = resolve_roles(self.run, injection, (node,))
            links = links_of(
                injection.targets, self.run.spec.nodes, parameters.get("direction")
            )
            parameters["links"] = [list(link) for link in links]

    def _links(self, names: tuple[str, ...], parameters: Mapping[str, Any]) -> Cut:
        nodes = self.run.spec.nodes
        given_links = parameters.get("links")
        if given_links is not None:
            return tuple((str(i), str(j)) for i, j in given_links)
        links = links_of(names, nodes, parameters.get("direction"))
        if parameters.get("clients"):
            links += [(CLIENT, node) for node in names] + [(node, CLIENT) for node in names]
        return tuple(links)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Shape the links. For probabilistic faults, the proof is collected at the stop."""
        parameters, net = injection.parameters, self.run.testbed.net
        if "links" not in parameters:
            await self.resolve_targets(injection)
        links = self._links(injection.targets, parameters)
        if "direction" in parameters:
            parameters["links"] = [list(link) for link in links]
        if self.effect is Fault.DELAY and injection.id in self.context.urgent:
            return [await self._start_in_sequence(injection, links)]
        if "links" in parameters:
            await self._shape(injection, links, with_counts=net.counts_at_once)
        elif self.effect in _TIMED_FAULTS:
            return [await self._start_timed(injection, links)]
        else:
            await self._shape(injection, links, with_counts=True)
        return ()

    async def _shape(self, injection: Injection, links: Cut, *, with_counts: bool) -> Shape:
        """Shape the links. If ``with_counts`` is true, save their counters for the stop."""
        shape = Shape(
            **{k: v for k, v in injection.parameters.items() if k in Shape.__struct_fields__}
        )
        net = self.run.testbed.net
        entry = self.record(injection, links=links, undo=partial(net.heal, injection.id))
        if with_counts:
            entry.start_data = _StartState(await net.counts(), self._incarnations())
        await net.shape(injection.id, links, shape)
        return shape

    def _incarnations(self) -> Mapping[str, int]:
        nodes = self.run.testbed.nodes
        return {name: node.state().incarnation for name, node in nodes.items()}

    # --- delay and rate -------------------------------------------------------------------------

    async def _start_timed(self, injection: Injection, links: Cut) -> Proof:
        unused_links = await undialled(self.run.testbed.net, links)
        used_links = tuple(link for link in links if link not in unused_links)
        reasons = [self._disturbed_by(link) for link in used_links if CLIENT not in link]
        mask = reasons[0] if reasons and None not in reasons else None
        pair, before_ms = await self._echo_before(used_links)
        shape = await self._shape(injection, links, with_counts=False)
        target = ",".join(injection.targets)
        if links and not used_links:
            return Proof(target=target, observed=UNDIALLED)
        if pair is None or before_ms is None:
            return Proof(
                target=target, masked=mask, observed="no echo returned before the fault"
            )
        prove = self._bandwidth_proof if self.effect is Fault.RATE else self._delay_proof
        return await prove(target, pair, before_ms, shape)

    async def _start_in_sequence(self, injection: Injection, links: Cut) -> Proof:
        """Delay the links, and time one echo. When it returns, all messages in flight are slow."""
        net = self.run.testbed.net
        masks = [self._disturbed_by(link) for link in links]
        pair, before_ms = await self._echo_before(links)
        shape = await self._shape(injection, links, with_counts=False)
        if pair is None or before_ms is None:
            mask = next(filter(None, masks), None)
            return Proof(
                target="cluster", masked=mask, observed="no echo returned before the fault"
            )
        after_ms = await net.round_trip_ms(*pair, timeout_s=4 * shape.delay_ms / 1000 + 2.0)
        mean_delay_ms = shape.delay_ms if pair[::-1] in links else shape.delay_ms / 2
        return _echo_proof("->".join(pair), pair, before_ms, after_ms, mean_delay_ms)

    def _disturbed_by(self, link: Link) -> str | None:
        """Return another fault that would distort an echo over this link, or None."""
        for direction in (link, link[::-1]):
            other_fault = self.ledger.disturbance(direction, Harm.LINKS)
            if other_fault is not None:
                return other_fault
        return next(filter(None, (self.down(end) for end in link if end != CLIENT)), None)

    async def _echo_before(self, links: Cut) -> tuple[Link | None, float | None]:
        """Choose a link without other faults, and time an echo or a burst over it."""
        undisturbed_links = [
            link for link in links if CLIENT not in link and self._disturbed_by(link) is None
        ]
        measure = self._burst_ms if self.effect is Fault.RATE else self._echo_ms
        for pair in undisturbed_links[:_PAIRS_MAX]:
            took_ms = await measure(pair, self.run.election_s)
            if took_ms is not None:
                return pair, took_ms
        return None, None

    async def _echo_ms(self, pair: Link, timeout_s: float) -> float | None:
        """Return the fastest of several echoes, since load on the machine only adds delay."""
        net = self.run.testbed.net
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
        return _echo_proof(target, pair, before_ms, after_ms, shape.delay_ms)

    async def _burst_ms(self, pair: Link, timeout_s: float) -> float | None:
        """Return the time of the faster of two bursts."""
        net = self.run.testbed.net
        bursts = [
            await net.carry_ms(*pair, _BURST_BYTES, timeout_s=timeout_s) for _ in range(2)
        ]
        return min((took_ms for took_ms in bursts if took_ms is not None), default=None)

    async def _bandwidth_proof(
        self, target: str, pair: Link, before_ms: float, shape: Shape
    ) -> Proof:
        """Time a burst. One that is clearly faster than the limit allows disproves the fault.

        The margin is needed because, on a busy machine, timing may start after the first bytes have
        been sent.
        """
        min_ms = _BURST_BYTES * 8 / shape.rate_kbps
        timeout_s = 4 * min_ms / 1000 + 2.0
        after_ms = await self._burst_ms(pair, timeout_s)
        observed_text = (
            f"a burst from {pair[0]} to {pair[1]} took {before_ms:.0f} ms before and"
        )
        if after_ms is None:
            both_run = not any(self.down(end) for end in pair)
            observed = f"{observed_text} more than {timeout_s:.1f} s during the fault"
            return Proof(target=target, effective=both_run or None, observed=observed)
        effective: bool | None = None
        if after_ms < 0.75 * min_ms:
            effective = False
        elif after_ms - before_ms >= min_ms / 2:
            effective = True
        return Proof(
            target=target,
            effective=effective,
            observed=f"{observed_text} {after_ms:.0f} ms during the fault",
        )

    # --- probabilistic faults ---------------------------------------------------------------------

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Heal the links, and compare their counters with those at the start."""
        entry = self.entry(injection)
        if entry is None:
            return await super().stop(injection)
        first, last = await self._closing_counts(injection, entry.start_data)
        await self.undo(injection)
        return [self._count_proof(injection, entry, first, last)]

    async def _closing_counts(
        self, injection: Injection, opening: _StartState
    ) -> tuple[Counts, Counts]:
        """Read the counters twice, so that messages in flight have arrived by the second time.

        If the stop must take no time, both readings are the same. Otherwise they are as close
        together as possible, because messages that are sent in between would hide lost ones.
        """
        net = self.run.testbed.net
        first = await net.counts()
        if "links" in injection.parameters and "event" not in injection.parameters:
            return first, first
        interval_counts = _counts_between(opening.counts, first, links=first.keys())
        latency_s = interval_counts.lateness_ns / 1e9 / max(1, interval_counts.received)
        await asyncio.sleep(min(0.1 * self.run.election_s, 4 * latency_s + 0.002))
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
                target=target,
                masked=mask,
                observed="every link was also affected by another fault",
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
            proof = _latency_proof(target, total, delay_ms, min_ms, max_ms)
            # All replies may have come from a leader that another fault has since taken down.
            is_masked = proof.effective is None and injection.parameters.get("replies_only")
            return msgspec.structs.replace(proof, masked=mask) if is_masked else proof
        count, lower_bound, probability_name, outcome = _hit_counts(self.effect, total, settled)
        expected = total.sent * float(injection.parameters.get(probability_name, 0.0))
        observed_text = f"{count} of {total.sent} messages {outcome} ({expected:.0f} expected)"
        if self.effect in (Fault.REORDERING, Fault.STALE):
            expected /= 4  # a message can be overtaken only if another follows it
        effective: bool | None = None
        # in-flight messages look lost
        may_be_in_flight = first is last and self.effect is Fault.LOSS
        needed = _PROOF_FRACTION * max(expected, _EXPECTED_MIN if may_be_in_flight else 0)
        testbed = self.run.testbed
        if provides(testbed, CountsPackets) and testbed.counts_packets and not may_be_in_flight:
            # TCP sends little while it waits to retransmit, and the counts are exact.
            needed = 0
        if lower_bound > 0 and lower_bound >= needed:
            effective = True
        elif expected >= _EXPECTED_MIN and count < _PROOF_FRACTION * expected:
            effective = False
        if effective is None and mask is not None:
            return Proof(target=target, masked=mask, observed=observed_text)
        return Proof(target=target, effective=effective, observed=observed_text)

    def _distance_range_ms(self, link: Link) -> tuple[float, float]:
        """Return the minimum and maximum site-to-site delay of a link."""
        spec = self.run.spec
        if CLIENT not in link:
            return (distance_ms(spec, *link),) * 2
        node = next(end for end in link if end != CLIENT)
        return 0.0, max(distance_ms(spec, node, other) for other in spec.nodes)

    def _has_counts(self, link: Link) -> bool:
        """Whether this link's counters can prove the fault. Those of client links cannot."""
        return CLIENT not in link


def _echo_proof(
    target: str, pair: Link, before_ms: float, after_ms: float | None, delay_ms: float
) -> Proof:
    if after_ms is None:
        return Proof(target=target, observed="no echo returned during the fault")
    observed_text = (
        f"an echo between {pair[0]} and {pair[1]} took {before_ms:.1f} ms before and "
        f"{after_ms:.1f} ms during the fault"
    )
    effective = _shows_delay(before_ms, after_ms, delay_ms)
    return Proof(target=target, effective=effective, observed=observed_text)


def _shows_delay(before_ms: float, after_ms: float, delay_ms: float) -> bool | None:
    """Decide whether a round trip, which is delayed twice, proves or disproves the delay."""
    if after_ms < 1.5 * delay_ms:
        return False
    return True if after_ms - before_ms >= delay_ms else None


def _latency_proof(
    target: str, total: LinkCount, delay_ms: float, min_ms: float, max_ms: float
) -> Proof:
    """Prove a delay from the mean latency, which may include messages from before the fault.

    Without the fault, a message takes between ``min_ms`` and ``max_ms``.
    """
    mean_ms = total.lateness_ns / 1e6 / max(1, total.received)
    effective: bool | None = None
    if total.received and mean_ms - max_ms >= delay_ms / 2:
        effective = True
    elif total.received >= _EXPECTED_MIN // 4 and mean_ms - min_ms < delay_ms / 2:
        effective = False
    observed_text = f"{total.received} messages had a mean latency of {mean_ms:.1f} ms"
    return Proof(target=target, effective=effective, observed=observed_text)


def _min_delay_ms(parameters: Mapping[str, Any]) -> float:
    """Return the minimum delay that these parameters add to each message."""
    rate_kbps = float(parameters.get("rate_kbps", 0.0))
    transmission_ms = _MESSAGE_BITS_MIN / rate_kbps if rate_kbps else 0.0
    return float(parameters.get("delay_ms", 0.0)) + transmission_ms


def _hit_counts(
    effect: Fault, total: LinkCount, settled: LinkCount
) -> tuple[int, int, str, str]:
    """Return the affected count, its lower bound, the probability parameter and a description.

    Messages in flight look lost, so the lower bound for losses uses the later reading.
    """
    if effect is Fault.LOSS:
        count = total.sent - (total.received - total.duplicates)
        lower_bound = total.sent - (settled.received - settled.duplicates)
        return count, lower_bound, "loss", "lost"
    if effect is Fault.DUPLICATION:
        return total.duplicates, total.duplicates, "duplicate", "duplicated"
    if effect is Fault.CORRUPTION:
        return total.damaged, total.damaged, "corrupt", "corrupted"
    if effect is Fault.STALE:
        stale = total.reordered + total.duplicates
        return stale, stale, "stale", "delivered late or twice"
    return total.reordered, total.reordered, "reorder", "overtaken"


class Delay(_LinkFault):
    """Delays messages between the targets and other nodes by ``delay_ms`` plus up to ``jitter_ms``.

    To confirm that the fault took effect, splitbrain compares the round-trip time of a test message
    before and during the fault. Test messages take time, so they are skipped when the fault needs
    precise timing. For example, a fault whose schedule lists specific links is always started
    without them. In a simulation, splitbrain then measures the mean latency of the system's own
    messages instead. When the fault ends, messages are delivered normally again.
    """

    name = "delay"
    description = "Delays the messages between some nodes and the rest of the cluster."
    legend = "messages delayed"
    wording = FaultWording(
        "message delay",
        ("messages {route} were delayed by {delay_ms}", "messages {route} were delayed"),
    )
    kind = effect = Fault.DELAY


class Loss(_LinkFault):
    """Drops each message between a target and another node with probability ``loss``.

    To confirm that the fault took effect, splitbrain compares the numbers of messages sent and
    received on each link. When the fault ends, messages are delivered normally again.
    """

    name = "loss"
    description = (
        "Drops a fraction of the messages between some nodes and the rest of the cluster."
    )
    legend = "messages lost"
    wording = FaultWording(
        "packet loss", "some messages {route} were lost", plural="packet losses"
    )
    kind = effect = Fault.LOSS


class Duplication(_LinkFault):
    """Duplicates each message between a target and another node with probability ``duplicate``.

    To confirm that the fault took effect, splitbrain counts the messages that were delivered twice.
    When the fault ends, messages are delivered normally again. On real nodes, a message is an IP
    packet. The receiver's kernel discards the copies of TCP segments and of IP fragments, so a
    program sees only those of UDP datagrams that fit in one packet.
    """

    name = "duplication"
    description = "Delivers a fraction of the messages between nodes twice."
    legend = "messages duplicated"
    wording = FaultWording("message duplication", "some messages {route} were delivered twice")
    kind = effect = Fault.DUPLICATION


class Reordering(_LinkFault):
    """Delays some messages between the targets and other nodes, so that they arrive out of order.

    Each message is held back with probability ``reorder``. To confirm that the fault took effect,
    splitbrain counts the messages that arrived out of order. When the fault ends, messages are
    delivered normally again.
    """

    name = "reordering"
    description = "Delivers a fraction of the messages between nodes out of order."
    legend = "messages reordered"
    wording = FaultWording(
        "message reordering", "some messages {route} were delivered out of order"
    )
    kind = effect = Fault.REORDERING


class Corruption(_LinkFault):
    """Corrupts each message between a target and another node with probability ``corrupt``.

    To confirm that the fault took effect, splitbrain counts the messages that their receivers
    rejected because of a wrong checksum. When the fault ends, messages are delivered normally
    again.
    """

    name = "corruption"
    description = (
        "Corrupts a fraction of the messages between nodes, so that they fail their checksums."
    )
    legend = "messages corrupted"
    wording = FaultWording("message corruption", "some messages {route} were corrupted")
    kind = effect = Fault.CORRUPTION
    required_parameters = ("corrupt",)

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        return {"corrupt": round(stream.uniform(0.05, 0.3), 3)}


class LowBandwidth(_LinkFault):
    """Limits each link between a target and another node to ``rate_kbps`` kilobits per second.

    To confirm that the fault took effect, splitbrain compares how long it takes to send a block of
    test data before and during the fault. When the fault ends, the limit is removed.
    """

    name = "rate"
    description = "Limits the bandwidth between some nodes and the rest of the cluster."
    legend = "bandwidth limited"
    wording = FaultWording(
        "bandwidth limit",
        ("{node}'s bandwidth was limited", "the bandwidth {route} was limited"),
    )
    kind = effect = Fault.RATE
    required_parameters = ("rate_kbps",)

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        return {"rate_kbps": round(stream.uniform(50.0, 300.0), 1)}


class StaleMessages(_LinkFault):
    """Delivers some messages, or copies of them, up to ``stale_ms`` milliseconds late.

    Each message between a target and another node is affected with probability ``stale``. Later
    messages are not held up, so they can arrive first. To confirm that the fault took effect,
    splitbrain counts the messages that arrived out of order or twice. When the fault ends, messages
    are delivered normally again.
    """

    name = "stale-messages"
    description = "Delivers some messages, or copies of them, seconds late (simulation only)."
    legend = "stale messages"
    wording = FaultWording(
        "stale-message fault", "some messages {route} arrived long after newer ones"
    )
    kind = effect = Fault.STALE
    required_parameters = ("stale", "stale_ms")

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        return {
            "stale": round(stream.uniform(0.02, 0.3), 3),
            "stale_ms": round(self.run.election_s * 1000 * stream.uniform(0.5, 5.0), 1),
        }

    def draw(self, stream: Stream) -> Injection:
        injection = super().draw(stream)
        if stream.choice((False, True)):
            # Models a request that sits in a connection's buffer until after its client has moved
            # on.
            injection.parameters["clients"] = True
        return injection


class Network(FaultInjector):
    """Injects ``delay``, ``loss``, ``duplication`` or ``reordering``, chosen at random each time.

    splitbrain confirms a delay by measuring round-trip times. It confirms the other three faults by
    counting the messages that were lost, duplicated or reordered. When the fault ends, messages are
    delivered normally again.
    """

    name = "network"
    description = "Delays, drops, duplicates or reorders the messages between nodes."
    wording = FaultWording(
        "network fault", "messages {route} were delayed, lost, duplicated or reordered"
    )
    members = (Delay, Loss, Duplication, Reordering)
    first_alone = True


class OneWayDelay(FaultInjector):
    """Delays either the incoming or the outgoing messages of one node, but not both.

    In a simulation, splitbrain confirms that the fault took effect by measuring the mean message
    latency. On a real cluster, the fault is injected but its effect cannot be confirmed. When the
    fault ends, messages are delivered normally again.
    """

    name = "one-way-delay"
    description = (
        "Delays either the incoming or the outgoing messages of one node by up to two "
        "election timeouts."
    )
    wording = FaultWording("one-way delay", "messages were delayed in one direction")
    members = (Delay,)
    first_alone = True

    def draw(self, stream: Stream) -> Injection:
        parameters = {
            "direction": stream.choice(("from", "to")),
            "delay_ms": round(self.run.election_s * 1000 * stream.uniform(0.3, 2.0), 1),
        }
        return Injection(Delay.name, (stream.choice(("leader", "one")),), parameters)


# --- client links ---------------------------------------------------------------------------------

_LISTEN_T = 0.25
_CONNECTIONS = 3
_PROBE_S = 5.0


class _ClientLinkFault(_LinkFault):
    """Applies a ``Shape`` to the links between splitbrain's clients and the targets.

    Requests and responses are delayed, lost or duplicated, and the links between nodes are not
    affected. As with TCP, a duplicated request is handled only once. In simulation, the proof comes
    from message counters, as for other link faults. Real substrates have no counters on these
    links, so they support only a delay, which is proven by timing a new connection before and
    after. The ``local`` substrate needs ``--option clients=cut``, which puts proxies in front of
    the nodes.

    Clients use only a few nodes at a time, mostly leaders, so roles are resolved to nodes that
    clients are using. In simulation these are found from the counters, and on real substrates the
    system reports them.
    """

    harm = Harm.NONE
    is_instant = False
    optional_parameters = (*Shape.__struct_fields__, "replies_only")
    recorded_parameters = ("clients",)

    def draw(self, stream: Stream) -> Injection:
        """Draw a magnitude at which some requests succeed and some fail."""
        election_ms = self.run.election_s * 1000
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
        if parameters.get("replies_only"):
            return tuple((node, CLIENT) for node in names)
        return tuple(link for node in names for link in ((CLIENT, node), (node, CLIENT)))

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Shape the links. If they have counters, the proof is collected at the stop."""
        names = injection.targets = await self._choose_targets(injection)
        links = self._links(names, injection.parameters)
        injection.parameters = {"clients": True, **injection.parameters}
        if self.run.testbed.net.counts_at_once:
            await self._shape(injection, links, with_counts=True)
            return ()
        before_ms = await self._connection_ms(names[0])
        shape = await self._shape(injection, links, with_counts=False)
        if urgent := self.context.urgent.get(injection.id):
            urgent.struck.set_result(None)
        after_ms = await self._connection_ms(names[0], 1 if urgent else _CONNECTIONS)
        mean_delay_ms = shape.delay_ms / 2  # the probe is delayed only on its way to the client
        return [self._connection_proof(names[0], mean_delay_ms, before_ms, after_ms)]

    async def _choose_targets(self, injection: Injection) -> tuple[str, ...]:
        """Resolve the targets, preferring nodes that clients are using for any roles."""
        given = injection.targets
        names = await self.resolve_targets(injection)
        if given and all(name in self.run.spec.nodes for name in given):
            return names
        if not (self.run.spec.is_simulated or LEADER_ROLES.isdisjoint(given)):
            return names
        active_nodes = await self._active_nodes()
        active_targets = [name for name in names if name in active_nodes]
        other_active_nodes = [name for name in active_nodes if name not in names]
        stream = self.run.random.stream("client-net", injection.id)
        missing_count = min(len(names) - len(active_targets), len(other_active_nodes))
        targets = {*active_targets, *stream.sample(other_active_nodes, missing_count)}
        return tuple(name for name in self.run.spec.nodes if name in targets) or names

    async def _active_nodes(self) -> Sequence[str]:
        """Return the nodes that clients are currently using."""
        net = self.run.testbed.net
        if not net.counts_at_once:
            return await self.context.system.nodes_in_use(self.run)
        before = await net.counts()
        await asyncio.sleep(_LISTEN_T * self.run.election_s)
        after = await net.counts()
        return [
            node
            for node in self.run.spec.nodes
            if (link := (CLIENT, node)) in after
            and after[link].sent > (before[link].sent if link in before else 0)
        ]

    def _connection_proof(
        self, node: str, delay_ms: float, before_ms: float | None, after_ms: float | None
    ) -> Proof:
        if before_ms is None or after_ms is None:
            return self.proof(node, None, "could not connect to the node")
        observed_text = (
            f"connecting took {before_ms:.1f} ms before and {after_ms:.1f} ms during the fault"
        )
        return self.proof(node, _shows_delay(before_ms, after_ms, delay_ms), observed_text)

    async def _connection_ms(self, node: str, attempts: int = _CONNECTIONS) -> float | None:
        """Return the fastest of several times to the first response on a new connection."""
        link, fastest_ms = (node, CLIENT), None
        for _ in range(attempts):
            began_ns = time.monotonic_ns()
            reached = await self.run.testbed.net.reach((link,), timeout_s=_PROBE_S)
            if reached.get(link):
                took_ms = (time.monotonic_ns() - began_ns) / 1e6
                fastest_ms = took_ms if fastest_ms is None else min(fastest_ms, took_ms)
        return fastest_ms

    def _has_counts(self, link: tuple[str, str]) -> bool:
        return True


class ClientDelay(_ClientLinkFault):
    """Delays messages between clients and the target nodes by ``delay_ms``, plus random jitter.

    To confirm that the fault took effect, splitbrain measures the mean message latency in a
    simulation, or the time to open a connection on a real cluster. When the fault ends, messages
    are delivered normally again.
    """

    name = "client-delay"
    description = "Delays the messages between clients and some nodes."
    legend = "client messages delayed"
    wording = FaultWording(
        "client message delay", "client messages to and from {nodes} were delayed"
    )
    effect = Fault.DELAY


class ClientLoss(_ClientLinkFault):
    """Drops each message between a client and a target node with probability ``loss``.

    To confirm that the fault took effect, splitbrain compares the numbers of messages sent and
    received on each link. When the fault ends, messages are delivered normally again.
    """

    name = "client-loss"
    description = (
        "Drops a fraction of the messages between clients and some nodes (simulation only)."
    )
    legend = "client messages lost"
    wording = FaultWording(
        "client message loss",
        "some client messages to and from {nodes} were lost",
        plural="client message losses",
    )
    effect = Fault.LOSS


class ClientDuplication(_ClientLinkFault):
    """Duplicates each message between a client and a target node with probability ``duplicate``.

    To confirm that the fault took effect, splitbrain counts the messages that were delivered twice.
    When the fault ends, messages are delivered normally again.
    """

    name = "client-duplication"
    description = "Duplicates some of the messages between clients and nodes (simulation only)."
    legend = "client messages duplicated"
    wording = FaultWording(
        "client message duplication",
        "some client messages to and from {nodes} were delivered twice",
    )
    effect = Fault.DUPLICATION


class ClientNetwork(FaultInjector):
    """Injects ``client-delay``, ``client-loss`` or ``client-duplication``, chosen at random.

    In a simulation, all three faults are available, and splitbrain confirms their effect from
    statistics about the messages on each link. On a real cluster, only ``client-delay`` is
    available, and splitbrain confirms it by measuring the time to open a connection. When the fault
    ends, messages are delivered normally again.
    """

    name = "client-net"
    description = "Delays, drops or duplicates the messages between clients and nodes."
    wording = FaultWording(
        "client network fault",
        "client messages to and from {nodes} were delayed, lost or duplicated",
    )
    members: ClassVar[tuple[type[_ClientLinkFault], ...]] = (
        ClientDelay,
        ClientLoss,
        ClientDuplication,
    )
    kind = Fault.CLIENT_LINKS
    first_alone = True

    def draw(self, stream: Stream) -> Injection:
        """Draw a member. Without message counters, only a delay can be proven.

        A system that withstands faults of its clients' links withstands at least their delay.
        """
        provable = self.members if self.run.testbed.net.counts_at_once else (ClientDelay,)
        members = [member for member in provable if member.effect in self.run.faults]
        members = members or [ClientDelay]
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
