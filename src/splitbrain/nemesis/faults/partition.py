"""Network partitions.

A *cut* is a set of directed links (from, to).  Only links between nodes are cut.  Clients still reach
every node, so a deposed leader can still answer them.

A cut link is proven by a probe that arrived before and does not arrive after.  If no probe arrived
before either, nothing is proven; the proof is masked if another fault explains that.  If there is no
time for probes, and the counts of both ends can be read at once, the proof comes with the stop:
messages were sent over the link, and none arrived.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any

from splitbrain.contracts.fault import Cut, Fault, Injection, Proof
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.testbed import LinkCount, Net
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, UnknownName
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.ledger import HOLDS, Entry, Harm
from splitbrain.nemesis.targets import resolve_roles


def cut_between(group: Sequence[str], others: Sequence[str], *, both_ways: bool = True) -> Cut:
    """All links from ``group`` to ``others``, and back unless one-way.

    >>> cut_between(["a"], ["b", "c"], both_ways=False)
    (('a', 'b'), ('a', 'c'))
    """
    pairs = [(i, j) for i in group for j in others]
    if both_ways:
        pairs += [(j, i) for i in group for j in others]
    return tuple(pairs)


def halves(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """The first half of the nodes, in order, against the rest: of five, two against three."""
    middle = len(nodes) // 2
    return cut_between(nodes[:middle], nodes[middle:])


def random_halves(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Two random halves."""
    shuffled_nodes = stream.shuffled(nodes)
    middle = len(nodes) // 2
    return cut_between(sorted(shuffled_nodes[:middle]), sorted(shuffled_nodes[middle:]))


def isolate_one(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """One random node against the rest."""
    return isolate_leader(nodes, stream, None)


def isolate_leader(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """The leader against the rest; a random node if there is no leader."""
    target = leader or stream.choice(list(nodes))
    return cut_between([target], [node for node in nodes if node != target])


def leader_in_minority(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """The leader in the largest possible minority."""
    target = leader or stream.choice(list(nodes))
    other_nodes = [node for node in nodes if node != target]
    companions = stream.sample(other_nodes, max(0, (len(nodes) - 1) // 2 - 1))
    return cut_between(
        [target, *sorted(companions)], [n for n in other_nodes if n not in companions]
    )


def bridge(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Two groups, and one node, the bridge, that can reach both."""
    shuffled_nodes = stream.shuffled(nodes)
    middle = len(nodes) // 2
    return cut_between(sorted(shuffled_nodes[:middle]), sorted(shuffled_nodes[middle + 1 :]))


def majorities_ring(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Each node can reach a majority, but no two nodes reach the same one; for four nodes or more.

    The nodes form a ring, in which each one reaches enough neighbours on either side for a majority.
    """
    ring = stream.shuffled(nodes)
    size = len(ring)
    reach = (size // 2 + 1) // 2
    connected_pairs = {
        (i, (i + d) % size) for i in range(size) for d in range(-reach, reach + 1)
    }
    pairs = [
        (ring[i], ring[j])
        for i in range(size)
        for j in range(size)
        if i != j and (i, j) not in connected_pairs
    ]
    return tuple(sorted(pairs))


def one_way_in(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """One node can send, but receives nothing."""
    target = leader if leader and stream.random() < 0.5 else stream.choice(list(nodes))
    return cut_between([node for node in nodes if node != target], [target], both_ways=False)


def one_way_out(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """One node can receive, but nothing that it sends arrives."""
    target = leader if leader and stream.random() < 0.5 else stream.choice(list(nodes))
    return cut_between([target], [node for node in nodes if node != target], both_ways=False)


Counts = Mapping[tuple[str, str], LinkCount]
Shaper = Callable[[Sequence[str], Stream, "str | None"], Cut]

_NEXT_LEADER = "next-leader"
"""Isolates the leader after healing every earlier partition.  So one leader after the other is
isolated, and each returns with entries that the others are missing."""
SHAPES: Mapping[str, Shaper] = {
    "random-halves": random_halves,
    "isolate-one": isolate_one,
    "isolate-leader": isolate_leader,
    _NEXT_LEADER: isolate_leader,
    "leader-in-minority": leader_in_minority,
    "bridge": bridge,
    "majorities-ring": majorities_ring,
    "one-way-in": one_way_in,
    "one-way-out": one_way_out,
    "halves": halves,
}
"""Named shapes; the parameter ``cut`` gives any other by its links, ``grudge`` by the receivers."""

ONE_WAY_SHAPES = frozenset({"one-way-in", "one-way-out"})
FOUR_NODE_SHAPES = frozenset({"bridge", "majorities-ring"})
"""Shapes that need four nodes."""


class PartitionOptions(Options, owner="nemesis"):
    shapes: tuple[str, ...] | None = option(
        None,
        "Shapes that random partitions take in turn, separated by commas: "
        f"{', '.join(sorted(SHAPES))}, or a shape that the system defines.",
    )


_PROBE_TIMEOUT_FACTOR = 4
"""The timeout of the probe after the cut, as a multiple of the time that the one before took."""

_WEIGHTS = {
    "isolate-leader": 3,
    "leader-in-minority": 2,
    "random-halves": 2,
    "halves": 0,
    _NEXT_LEADER: 0,
}
"""Weights of random shapes, by default 1; shapes with 0 are used only if the user requests them."""

_PROBE_TEXTS = {True: "a probe arrived", False: "no probe arrived", None: "not probed"}

CLIENT = "client"
"""The name of our clients as an end of a link."""

UNDIALLED = "neither end ever dialled the other by its `links`"
"""Why a fault of a link has no effect."""


async def undialled(net: Net, links: Cut) -> Collection[tuple[str, str]]:
    """The links that no program uses; only substrates with proxies report any."""
    find_undialled = getattr(net, "undialled", None)
    return () if find_undialled is None else await find_undialled(links)


def _undialled_proof(link: tuple[str, str], arrived_after: bool | None) -> Proof:
    """The proof for a link that no program uses: cutting it has no effect, even if no probe arrives."""
    effective = False if arrived_after else None
    return Proof(target=f"{link[0]}->{link[1]}", effective=effective, observed=UNDIALLED)


def explicit_cut(parameters: Mapping[str, Any], nodes: Sequence[str]) -> Cut | None:
    """The links of the parameters ``cut`` and ``grudge``; None if there is neither.

    A grudge is {receiver: senders whose messages do not arrive}.

    >>> explicit_cut({"grudge": {"n1": ["n2", "n3"]}}, ["n1", "n2", "n3"])
    (('n2', 'n1'), ('n3', 'n1'))

    Raises:
        HarnessError: a parameter is malformed, or names an unknown node.
    """
    given_keys = [key for key in _SYNTAX if parameters.get(key) is not None]
    pairs: dict[tuple[str, str], None] = {}
    for key in given_keys:
        try:
            links = _links_of_parameter(key, parameters[key])
        except (AttributeError, TypeError, ValueError) as error:
            raise HarnessError(
                f"partition: {key} is {parameters[key]!r}; write it as {_SYNTAX[key]}"
            ) from error
        for source, target in links:
            for end in (source, target):
                if end not in (*nodes, CLIENT):
                    unknown_name = UnknownName(f"node in {key}", str(end), (*nodes, CLIENT))
                    raise HarnessError(f"partition: {unknown_name}")
            if source == target:
                raise HarnessError(f"partition: {key} cuts the link from {source} to itself")
        pairs.update(dict.fromkeys(links))
    return tuple(pairs) if given_keys else None


_SYNTAX = {"cut": '[["n1", "n2"], ...]', "grudge": '{"n1": ["n2", ...], ...}'}


def _links_of_parameter(key: str, value: Any) -> list[tuple[str, str]]:
    """The links of one parameter; raises Python's own exceptions if it is malformed."""
    if key == "cut":
        return [(i, j) for i, j in value]
    for senders in value.values():
        if isinstance(senders, str):
            raise TypeError("a name stands where a list of names is needed")
    return [(i, j) for j, senders in value.items() for i in senders]


class Partition(FaultInjector):
    """Cuts the links of a shape or a list, or isolates the targets.

    Probes take time.  If the next step of a schedule is urgent, the parameter {"proof": false}
    leaves them out; then the cut can be proven only where the counts of links can be read at once.
    """

    name = "partition"
    description = (
        "network partitions: halves, isolated leader, bridge, ring, one-way (--option shapes)"
    )
    legend = "network partitioned"
    kind = Fault.PARTITION
    options_type = PartitionOptions
    harm = Harm.LINKS
    is_instant = True

    def draw(self, stream: Stream) -> Injection:
        """A random shape, most often one that deposes the leader."""
        shapes = [
            name
            for name in SHAPES
            if (Fault.ONE_WAY in self.world.faults or name not in ONE_WAY_SHAPES)
            and (len(self.world.spec.nodes) > 3 or name not in FOUR_NODE_SHAPES)
            for _ in range(_WEIGHTS.get(name, 1))
        ]
        return Injection(self.name, parameters={"shape": stream.choice(shapes)})

    def aim(self, injection: Injection, node: str) -> None:
        """The node is the leader of the shape.  There is no time for probes."""
        parameters = injection.parameters
        parameters["proof"] = False
        shape = SHAPES.get(str(parameters.get("shape")))
        if shape and not (injection.targets or "cut" in parameters or "grudge" in parameters):
            stream = self.world.random.stream("partition", injection.id)
            parameters["cut"] = shape(self.world.spec.nodes, stream, node)
        super().aim(injection, node)

    def _choose_cut(self, injection: Injection, primaries: Sequence[str]) -> Cut:
        nodes = self.world.spec.nodes
        given_cut = explicit_cut(injection.parameters, nodes)
        if given_cut is not None:
            return given_cut
        if injection.targets:
            names = resolve_roles(self.world, injection, primaries)
            group = [node for node in nodes if node in names]
            return cut_between(group, [node for node in nodes if node not in group])
        shape = injection.parameters.get("shape", "random-halves")
        if shape not in SHAPES:
            raise HarnessError(str(UnknownName("partition shape", str(shape), SHAPES)))
        leader = primaries[0] if primaries else None
        return SHAPES[shape](nodes, self.world.random.stream("partition", injection.id), leader)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Probe the links, cut them, and probe them again."""
        primaries = await self.world.running.primaries()
        cut = self._choose_cut(injection, primaries)
        injection.targets = ()
        injection.parameters.pop("grudge", None)
        injection.parameters["cut"] = [list(link) for link in cut]
        if injection.parameters.get("shape") == _NEXT_LEADER:
            for earlier in self.ledger.active_entries(self.name):
                await self.ledger.end(self.name, earlier.id)
        net = self.world.testbed.net
        heal = partial(net.heal, injection.id)
        if not injection.parameters.get("proof", True):
            entry = self.record(injection, links=cut, undo=heal)
            await net.cut(injection.id, cut)
            if net.counts_at_once:
                entry.start_data = await net.counts()
            return ()
        live_links = tuple(link for link in cut if not self._has_dead_end(link))
        began_ns = self.world.testbed.time_ns()
        before = await net.reach(live_links, timeout_s=self.world.election_s)
        took_s = (self.world.testbed.time_ns() - began_ns) / 1e9
        self.record(injection, links=cut, undo=heal)
        await net.cut(injection.id, cut)
        working_links = tuple(link for link in live_links if before.get(link))
        probe_s = _PROBE_TIMEOUT_FACTOR * took_s if working_links else 0.0
        timeout_s = max(0.35 * self.world.election_s, probe_s)
        after = await net.reach(
            working_links, timeout_s=min(timeout_s, 2 * self.world.election_s)
        )
        unused_links = await undialled(net, working_links)
        if primaries:
            injection.parameters["leader"] = primaries[0]
        return [
            _undialled_proof(link, after.get(link))
            if link in unused_links
            else self._cut_proof(injection.id, link, before.get(link), after.get(link))
            for link in cut
        ]

    def _has_dead_end(self, link: tuple[str, str]) -> bool:
        return any(self.down(end) is not None for end in self._end_nodes(link))

    def _end_nodes(self, link: tuple[str, str]) -> tuple[str, ...]:
        """The ends of a link that are nodes, not our clients."""
        return tuple(end for end in link if end in self.world.testbed.nodes)

    def _cut_proof(
        self,
        id_: str,
        link: tuple[str, str],
        arrived_before: bool | None,
        arrived_after: bool | None,
    ) -> Proof:
        target = f"{link[0]}->{link[1]}"
        if arrived_before is not True:
            words = "no probe arrived before" if arrived_before is False else "not probed"
            proof = self.proof(target, None, words, nodes=self._end_nodes(link))
            if proof.masked:
                return proof
            other_fault = self.ledger.disturbance(link, Harm.LINKS, except_id=id_)
            return Proof(target=target, masked=other_fault, observed=words)
        effective = None if arrived_after is None else not arrived_after
        return self.proof(
            target, effective, _PROBE_TEXTS[arrived_after], nodes=self._end_nodes(link)
        )

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Heal the partition, and check by probes that the links work again."""
        injection.targets = ()
        entry = self.entry(injection)
        counts = await self.world.testbed.net.counts() if entry is not None else {}
        await self.undo(injection)
        cut = tuple((str(i), str(j)) for i, j in injection.parameters.get("cut", ()))
        if entry is not None:
            return [self._count_proof(entry, link, counts) for link in cut]
        if not injection.parameters.get("proof", True):
            return ()
        live_links = tuple(link for link in cut if not self._has_dead_end(link))
        reached = await self.world.testbed.net.reach(
            live_links, timeout_s=self.world.election_s
        )
        return [self._heal_proof(link, reached.get(link)) for link in cut]

    def _count_proof(self, entry: Entry, link: tuple[str, str], counts: Counts) -> Proof:
        """The proof by counts: no message that was sent while the link was cut arrived."""
        first, last = entry.start_data.get(link, LinkCount()), counts.get(link, LinkCount())
        sent, received = last.sent - first.sent, last.received - first.received
        other_fault = self.ledger.disturbance(
            link, Harm.LINKS | HOLDS, since_event=entry.start_event, except_id=entry.id
        )
        words = f"{sent} sent, {received} arrived"
        target = f"{link[0]}->{link[1]}"
        if received:
            return Proof(target=target, effective=False, observed=words)
        if other_fault is not None:
            return Proof(target=target, masked=other_fault, observed=words)
        return Proof(target=target, effective=True if sent else None, observed=words)

    def _heal_proof(self, link: tuple[str, str], has_arrived: bool | None) -> Proof:
        target = f"{link[0]}->{link[1]}"
        other_fault = self.ledger.disturbance(link, Harm.LINKS)
        if has_arrived is not True and other_fault is not None:
            return Proof(target=target, masked=other_fault, observed="no probe arrived")
        return self.proof(
            target, has_arrived, _PROBE_TEXTS[has_arrived], nodes=self._end_nodes(link)
        )


NEMESES = {"partition": Partition}
OPTIONS = PartitionOptions.declarations()
