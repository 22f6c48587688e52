"""Network partitions.

A *cut* is a set of directed links (from, to). The partition shapes cut only links between nodes.
Clients can still reach every node, so a deposed leader can still respond to them.

A cut link is proven by a probe that arrives before the cut but not after it. If the first probe
does not arrive either, nothing is proven, and the proof is masked if another fault explains the
loss. If there is no time for probes and the message counters can be read instantly, the proof is
collected at the stop: messages were sent over the link, and none arrived.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from splitbrain.checkers.bands import reaches_no_majority
from splitbrain.contracts.fault import Cut, Fault, Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.substrate_capabilities import (
    API_SERVER,
    OUTSIDE,
    CutsApiServer,
    FindsUnusedLinks,
    provides,
)
from splitbrain.contracts.test import RunContext
from splitbrain.contracts.testbed import LinkCount, Net
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, UnknownName
from splitbrain.nemesis.base import FaultInjector, Urgent
from splitbrain.nemesis.ledger import HOLDS, Entry, Harm
from splitbrain.nemesis.targets import (
    is_fallback,
    leaders_for_roles,
    record_fallback,
    resolve_roles,
)


def cut_between(group: Sequence[str], others: Sequence[str], *, both_ways: bool = True) -> Cut:
    """Return all links from ``group`` to ``others``, and their reverses if ``both_ways``.

    >>> cut_between(["a"], ["b", "c"], both_ways=False)
    (('a', 'b'), ('a', 'c'))
    """
    pairs = [(i, j) for i in group for j in others]
    if both_ways:
        pairs += [(j, i) for i in group for j in others]
    return tuple(pairs)


def affects_only_minority(cut: Cut, nodes: Sequence[str]) -> bool:
    """Whether a majority of the nodes keeps all links among its members.

    The node with the most cut links is set aside first. That is exact for isolated groups, and may
    return False for an irregular cut that does leave such a majority.

    >>> affects_only_minority(cut_between("ab", "cde"), "abcde")
    True
    >>> affects_only_minority(cut_between("ab", "cd"), "abcd")
    False
    """
    links = [(i, j) for i, j in cut if i in nodes and j in nodes]
    for _ in range(max(1, (len(nodes) - 1) // 2)):
        degrees = Counter(end for link in links for end in link)
        affected = max(nodes, key=degrees.__getitem__)
        links = [link for link in links if affected not in link]
    return not links


def outside_majority(cut: Cut, nodes: Sequence[str], leader: str | None) -> list[str]:
    """Return the nodes that reach no majority. If none does, one side without the leader wins.

    >>> outside_majority(cut_between("a", "bc"), "abc", "b")
    ['a']
    >>> outside_majority(cut_between("ab", "cd"), "abcd", "c")
    ['c', 'd']
    """
    outside = [node for node in nodes if reaches_no_majority(node, cut, nodes)]
    if len(outside) < len(nodes):
        return outside

    def cut_off_from(node: str) -> list[str]:
        return [other for other in nodes if (node, other) in cut or (other, node) in cut]

    return cut_off_from(cut_off_from(leader or nodes[0])[0])


def halves(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Separate the first half of the nodes from the rest (with five nodes, two from three)."""
    middle = len(nodes) // 2
    return cut_between(nodes[:middle], nodes[middle:])


def random_halves(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Split the nodes into two random halves."""
    shuffled_nodes = stream.shuffled(nodes)
    middle = len(nodes) // 2
    return cut_between(sorted(shuffled_nodes[:middle]), sorted(shuffled_nodes[middle:]))


def isolate_one(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Isolate one random node."""
    return isolate_leader(nodes, stream, None)


def isolate_leader(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Isolate the leader, or a random node if there is no leader."""
    target = leader or stream.choice(list(nodes))
    return cut_between([target], [node for node in nodes if node != target])


def leader_in_minority(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Put the leader in the largest possible minority."""
    target = leader or stream.choice(list(nodes))
    other_nodes = [node for node in nodes if node != target]
    companions = stream.sample(other_nodes, max(0, (len(nodes) - 1) // 2 - 1))
    return cut_between(
        [target, *sorted(companions)], [n for n in other_nodes if n not in companions]
    )


def bridge(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Split the nodes into two groups, leaving one bridge node that can reach both."""
    shuffled_nodes = stream.shuffled(nodes)
    middle = len(nodes) // 2
    return cut_between(sorted(shuffled_nodes[:middle]), sorted(shuffled_nodes[middle + 1 :]))


def majorities_ring(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Let each node reach a different majority. This needs at least four nodes.

    The nodes form a ring, in which each reaches enough neighbors on either side to make a majority.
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
    """Cut one node's incoming links, so that it can send but not receive."""
    target = leader if leader and stream.random() < 0.5 else stream.choice(list(nodes))
    return cut_between([node for node in nodes if node != target], [target], both_ways=False)


def one_way_out(nodes: Sequence[str], stream: Stream, leader: str | None) -> Cut:
    """Cut one node's outgoing links, so that it can receive but not send."""
    target = leader if leader and stream.random() < 0.5 else stream.choice(list(nodes))
    return cut_between([target], [node for node in nodes if node != target], both_ways=False)


Counts = Mapping[tuple[str, str], LinkCount]
Shaper = Callable[[Sequence[str], Stream, "str | None"], Cut]

_NEXT_LEADER = "next-leader"
"""The shape that heals all earlier partitions and then isolates the leader.

Successive leaders are isolated in turn, and each returns with entries that the others are missing.
"""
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
"""The named shapes. Use the ``cut`` or ``grudge`` parameter to specify any other partition."""

ONE_WAY_SHAPES = frozenset({"one-way-in", "one-way-out"})
MINORITY_SHAPES = ONE_WAY_SHAPES | {"isolate-one", "isolate-leader", "leader-in-minority"}
"""The shapes that affect only a minority, in a cluster of any size."""
FOUR_NODE_SHAPES = frozenset({"bridge", "majorities-ring"})
"""The shapes that need at least four nodes."""
_LEADER_SHAPES = frozenset({"isolate-leader", _NEXT_LEADER, "leader-in-minority"})
"""The shapes that cut off the leader. It is the source of their first link."""


def shaped_cut(
    run: RunContext, injection: Injection, shape: str, reported: Sequence[str]
) -> Cut:
    """Return the links of a shape, given the nodes that report being the leader."""
    leaders = leaders_for_roles(run, reported) if shape in _LEADER_SHAPES else reported
    stream = run.random.stream("partition", injection.id)
    cut = SHAPES[shape](run.spec.nodes, stream, next(iter(leaders), None))
    if shape in _LEADER_SHAPES and cut and is_fallback(leaders, reported):
        record_fallback(run, injection, shape, cut[0][:1], leaders)
    return cut


class PartitionOptions(Options, owner="nemesis"):
    shapes: tuple[str, ...] | None = option(
        None,
        "Comma-separated list of the partition shapes (ways of splitting the network) that "
        f"random partitions cycle through: {', '.join(sorted(SHAPES))}, or a shape that the "
        "system defines.",
    )


_PROBE_T = 0.35
"""The shortest timeout of the probe after the cut, in election timeouts."""
_PROBE_TIMEOUT_FACTOR = 4
"""The timeout of the probe after the cut, as a multiple of the first probe's duration."""

_WEIGHTS = {
    "isolate-leader": 3,
    "leader-in-minority": 2,
    "random-halves": 2,
    "halves": 0,
    _NEXT_LEADER: 0,
}
"""The weights of random shapes (default 1). Shapes with weight 0 are used only on request."""

_PROBE_TEXTS = {True: "a probe arrived", False: "no probe arrived", None: "not probed"}

CLIENT = "client"
"""The name of splitbrain's clients as one end of a link."""

UNDIALLED = "neither node ever connected to the other through its `links` address"
"""The reason why a fault on an unused link has no effect."""


async def undialled(net: Net, links: Cut) -> Collection[tuple[str, str]]:
    """Return the links that no program uses, as far as the substrate can observe that."""
    return await net.undialled(links) if provides(net, FindsUnusedLinks) else ()


def _undialled_proof(link: tuple[str, str], arrived_after: bool | None) -> Proof:
    """Return the proof for an unused link. Cutting it has no effect, even if probes fail."""
    effective = False if arrived_after else None
    return Proof(target=f"{link[0]}->{link[1]}", effective=effective, observed=UNDIALLED)


def explicit_cut(parameters: Mapping[str, Any], nodes: Sequence[str]) -> Cut | None:
    """Return the links in the ``cut`` and ``grudge`` parameters, or None if neither is given.

    A grudge maps each receiver to the senders whose messages it does not receive.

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
                f"invalid value {parameters[key]!r} for the {key} parameter of the partition "
                f"fault: expected {_SYNTAX[key]}"
            ) from error
        for source, target in links:
            for end in (source, target):
                if end not in (*nodes, CLIENT):
                    unknown_name = UnknownName(f"node in {key}", str(end), (*nodes, CLIENT))
                    raise HarnessError(f"partition: {unknown_name}")
            if source == target:
                raise HarnessError(
                    f"the {key} parameter of the partition fault contains a link from "
                    f"{source} to itself. A link must connect two different nodes"
                )
        pairs.update(dict.fromkeys(links))
    return tuple(pairs) if given_keys else None


_POD_PARAMETERS = ("without_api_server", "isolated")
_SYNTAX = {"cut": '[["n1", "n2"], ...]', "grudge": '{"n1": ["n2", ...], ...}'}


def _links_of_parameter(key: str, value: Any) -> list[tuple[str, str]]:
    """Parse one parameter into links. Malformed input raises a built-in exception."""
    if key == "cut":
        return [(i, j) for i, j in value]
    for senders in value.values():
        if isinstance(senders, str):
            raise TypeError("expected a list of node names, but got a single string")
    return [(i, j) for j, senders in value.items() for i in senders]


class Partition(FaultInjector):
    """Cuts network links between nodes, so that some nodes cannot reach others.

    The links to cut can be given as a named shape such as ``halves``, as an explicit list of links,
    or as a group of target nodes to separate from the rest.

    To confirm that the fault took effect, splitbrain sends a test message over each link before and
    after cutting it, and checks that only the first message arrives. When the fault ends, the links
    are restored and tested again.

    On Kubernetes, the pods that reach no majority also lose all other hosts, except for the clients
    and the kubelet. Instead, the parameter ``isolated`` can list those pods, and
    ``without_api_server`` can list pods that lose only the API server.

    splitbrain normally sends test messages to confirm a partition, which takes time. A schedule
    that needs precise timing can turn them off with the parameter ``{"proof": false}``. Without
    test messages, a partition can be confirmed only in a simulation, where splitbrain counts the
    messages on each link instead.
    """

    name = "partition"
    description = (
        "Partitions the network between nodes, for example into two halves or by isolating "
        "the leader (see the shapes option)."
    )
    legend = "network partitioned"
    wording = FaultWording(
        "partition",
        ("{nodes} {was} partitioned from other nodes", "the network was partitioned"),
    )
    kind = Fault.PARTITION
    options_type = PartitionOptions
    harm = Harm.LINKS
    is_instant = True
    optional_parameters = ("shape", "cut", "grudge", "proof", *_POD_PARAMETERS)

    def draw(self, stream: Stream) -> Injection:
        """Draw a random shape, most often one that deposes the leader."""
        shapes = [
            name
            for name in SHAPES
            if (Fault.ONE_WAY in self.run.faults or name not in ONE_WAY_SHAPES)
            and (len(self.run.spec.nodes) > 3 or name not in FOUR_NODE_SHAPES)
            for _ in range(_WEIGHTS.get(name, 1))
        ]
        return Injection(self.name, parameters={"shape": stream.choice(shapes)})

    def aim(self, injection: Injection, node: str) -> None:
        """Build the shape with ``node`` as the leader, and skip the probes to save time."""
        parameters = injection.parameters
        if self.run.testbed.net.counts_at_once:  # otherwise only the probes can prove it
            parameters["proof"] = False
        shape = SHAPES.get(str(parameters.get("shape")))
        if shape and not (injection.targets or "cut" in parameters or "grudge" in parameters):
            stream = self.run.random.stream("partition", injection.id)
            parameters["cut"] = shape(self.run.spec.nodes, stream, node)
        super().aim(injection, node)

    def _choose_cut(self, injection: Injection, primaries: Sequence[str]) -> Cut:
        nodes = self.run.spec.nodes
        given_cut = explicit_cut(injection.parameters, nodes)
        if given_cut is not None:
            return given_cut
        if injection.targets:
            names = resolve_roles(self.run, injection, primaries)
            group = [node for node in nodes if node in names]
            return cut_between(group, [node for node in nodes if node not in group])
        shape = injection.parameters.get("shape", "random-halves")
        if shape not in SHAPES:
            raise HarnessError(str(UnknownName("partition shape", str(shape), SHAPES)))
        return shaped_cut(self.run, injection, shape, primaries)

    def _outer_links(self, injection: Injection, cut: Cut, primaries: Sequence[str]) -> Cut:
        """Choose the pods that lose more than their peers, and record them in the parameters."""
        net, parameters = self.run.testbed.net, injection.parameters
        if not provides(net, CutsApiServer):
            if name := next(filter(parameters.get, _POD_PARAMETERS), None):
                raise HarnessError(f"the parameter {name} requires --on kubernetes")
            return ()

        def resolve(given: str | Sequence[str] | None) -> list[str]:
            targets = (given,) if isinstance(given, str) else tuple(given or ())
            roles = Injection(self.name, targets, id=injection.id)
            return list(resolve_roles(self.run, roles, primaries)) if targets else []

        without_api, isolated = map(parameters.get, _POD_PARAMETERS)
        if without_api is None and isolated is None and net.api_server_joins_majority:
            without_api = outside_majority(
                cut, self.run.spec.nodes, next(iter(primaries), None)
            )
            isolated = without_api if net.isolates_minority else ()
        isolated = resolve(isolated)
        without_api = list(dict.fromkeys(resolve(without_api) + isolated))
        parameters.update(without_api_server=without_api, isolated=isolated)
        return (
            *((name, API_SERVER) for name in without_api),
            *((name, OUTSIDE) for name in isolated),
        )

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Probe the links, cut them, and probe them again."""
        primaries = await self.context.query_leaders(injection)
        cut = self._choose_cut(injection, primaries)
        injection.targets = ()
        injection.parameters.pop("grudge", None)
        injection.parameters["cut"] = [list(link) for link in cut]
        outer_links = self._outer_links(injection, cut, primaries)
        cut += outer_links
        if injection.parameters.get("shape") == _NEXT_LEADER:
            for earlier in self.ledger.active_entries(self.name):
                await self.ledger.end(self.name, earlier.id)
        net = self.run.testbed.net
        heal = partial(net.heal, injection.id)
        if not injection.parameters.get("proof", True):
            outer_reached = await net.reach(outer_links) if outer_links else {}
            entry = self.record(injection, links=cut, undo=heal)
            await net.cut(injection.id, cut)
            if urgent := self.context.urgent.get(injection.id):
                injection.parameters |= {"leader": primaries[0]} if primaries else {}
                urgent = replace(urgent, reached={**urgent.reached, **outer_reached})
                return await self._prove_concurrently(injection.id, cut, urgent)
            if net.counts_at_once:
                entry.start_data = await net.counts()
            return ()
        live_links = tuple(link for link in cut if not self._has_dead_end(link))
        began_ns = self.run.testbed.time_ns()
        before = await net.reach(live_links, timeout_s=self.run.election_s)
        took_s = (self.run.testbed.time_ns() - began_ns) / 1e9
        self.record(injection, links=cut, undo=heal)
        await net.cut(injection.id, cut)
        probe_s = _PROBE_TIMEOUT_FACTOR * took_s if any(before.values()) else 0.0
        timeout_s = max(_PROBE_T * self.run.election_s, probe_s)
        if primaries:
            injection.parameters["leader"] = primaries[0]
        timeout_s = min(timeout_s, 2 * self.run.election_s)
        return await self._probe_cut(injection.id, cut, before, timeout_s)

    async def _prove_concurrently(self, id_: str, cut: Cut, urgent: Urgent) -> Sequence[Proof]:
        """Let the sequence continue. The probes that it sent at its start serve as the control."""
        urgent.struck.set_result(None)
        before = {
            link: urgent.reached.get(link) for link in cut if not self._has_dead_end(link)
        }
        timeout_s = _PROBE_T * self.run.election_s + 2 * urgent.delay_s
        return await self._probe_cut(id_, cut, before, timeout_s)

    async def _probe_cut(
        self,
        id_: str,
        cut: Cut,
        before: Mapping[tuple[str, str], bool | None],
        timeout_s: float,
    ) -> Sequence[Proof]:
        net = self.run.testbed.net
        working_links = tuple(link for link in cut if before.get(link))
        after = await net.reach(working_links, timeout_s=timeout_s)
        unused_links = await undialled(net, working_links)
        return [
            _undialled_proof(link, after.get(link))
            if link in unused_links
            else self._cut_proof(id_, link, before.get(link), after.get(link))
            for link in cut
        ]

    def _has_dead_end(self, link: tuple[str, str]) -> bool:
        return any(self.down(end) is not None for end in self._end_nodes(link))

    def _end_nodes(self, link: tuple[str, str]) -> tuple[str, ...]:
        """Return the ends of a link that are nodes rather than clients."""
        return tuple(end for end in link if end in self.run.testbed.nodes)

    def _cut_proof(
        self,
        id_: str,
        link: tuple[str, str],
        arrived_before: bool | None,
        arrived_after: bool | None,
    ) -> Proof:
        target = f"{link[0]}->{link[1]}"
        if arrived_before is not True:
            observed_text = (
                "no probe arrived even before the partition"
                if arrived_before is False
                else "not probed"
            )
            proof = self.proof(target, None, observed_text, nodes=self._end_nodes(link))
            if proof.masked:
                return proof
            other_fault = self.ledger.disturbance(link, Harm.LINKS, except_id=id_)
            return Proof(target=target, masked=other_fault, observed=observed_text)
        effective = None if arrived_after is None else not arrived_after
        return self.proof(
            target, effective, _PROBE_TEXTS[arrived_after], nodes=self._end_nodes(link)
        )

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Heal the partition, and probe the links to verify that they work again."""
        injection.targets = ()
        entry = self.entry(injection)
        counts = await self.run.testbed.net.counts() if entry is not None else {}
        await self.undo(injection)
        cut = tuple((str(i), str(j)) for i, j in injection.parameters.get("cut", ()))
        if entry is not None:
            return [self._count_proof(entry, link, counts) for link in cut]
        if not injection.parameters.get("proof", True):
            return ()
        live_links = tuple(link for link in cut if not self._has_dead_end(link))
        reached = await self.run.testbed.net.reach(live_links, timeout_s=self.run.election_s)
        return [self._heal_proof(link, reached.get(link)) for link in cut]

    def _count_proof(self, entry: Entry, link: tuple[str, str], counts: Counts) -> Proof:
        """Prove from the counters that no message sent during the cut was delivered."""
        first, last = entry.start_data.get(link, LinkCount()), counts.get(link, LinkCount())
        sent, received = last.sent - first.sent, last.received - first.received
        other_fault = self.ledger.disturbance(
            link, Harm.LINKS | HOLDS, since_event=entry.start_event, except_id=entry.id
        )
        observed_text = f"{sent} messages sent, {received} arrived"
        target = f"{link[0]}->{link[1]}"
        if received:
            return Proof(target=target, effective=False, observed=observed_text)
        if other_fault is not None:
            return Proof(target=target, masked=other_fault, observed=observed_text)
        return Proof(target=target, effective=True if sent else None, observed=observed_text)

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
