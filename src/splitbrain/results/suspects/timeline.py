"""Which faults affected which nodes during a run, and which node was the leader."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from splitbrain.checkers.bands import NODE_EXITED
from splitbrain.results.bands import Application, affected_nodes, cut_links
from splitbrain.results.stored_result import SHARD_FIELD

AFTERMATH_NS: Final = 5_000_000_000
"""A fault counts as recent for this long after its end."""
NEARBY_NS: Final = 500_000_000
"""Traffic and elections this close to a symptom count as simultaneous with it."""


class Election(NamedTuple):
    """A node, and when it was first observed as the leader."""

    time_ns: int
    node: str


class Timeline:
    """The faults and elections of one run.

    Attributes:
        nodes: the nodes that can be suspects. A single server has none.
        bands: the faults that struck, by their start.
        claims: each observation that a node had begun to lead. A system with several shards has none.
        elections: the claims that show a change of the leader.
    """

    def __init__(
        self,
        nodes: Sequence[str],
        bands: Iterable[Application],
        events: Iterable[Mapping[str, Any]],
    ) -> None:
        self.nodes = nodes if len(nodes) > 1 else ()
        self.bands = [band for band in bands if band.ops and band.has_struck]
        self.claims = self._claims(events)
        self.elections = self._elections()

    def _claims(self, events: Iterable[Mapping[str, Any]]) -> list[Election]:
        claims = [
            event
            for event in events
            if event.get("kind") == "leader" and event.get("node") in self.nodes
            if isinstance(event.get("time_ns"), int)
        ]
        if len({str(event.get(SHARD_FIELD)) for event in claims}) > 1:
            return []
        current, newest_term = [], 0
        for event in sorted(claims, key=lambda event: event["time_ns"]):
            term = event.get("term")
            if isinstance(term, int):
                if term < newest_term:
                    continue  # a replaced leader that has not noticed it yet
                newest_term = term
            current.append(Election(event["time_ns"], event["node"]))
        return current

    def _elections(self) -> list[Election]:
        """A leader that is observed again counts as new only if it has crashed in between."""
        elections: list[Election] = []
        for claim in self.claims:
            if elections and elections[-1].node == claim.node:
                outages = self.outages(claim.node, elections[-1].time_ns, claim.time_ns)
                if not any(band.is_crash for band in outages):
                    continue
            elections.append(claim)
        return elections

    def last_election(self, time_ns: int, lag_ns: int = 0) -> Election | None:
        """Return the election of the node that was probably the leader at this time.

        A leader is often observed late, so one from up to ``lag_ns`` later counts. If the last known
        one had lost its majority by this time, the next one counts, unless a further outage
        preceded its observation.
        """
        until_ns = time_ns + lag_ns
        known = next(
            (each for each in reversed(self.elections) if each.time_ns <= until_ns), None
        )
        later = next((each for each in self.elections if each.time_ns > until_ns), None)
        if known is None or later is None:
            return known
        is_deposed = any(
            self.denies_quorum(band, known.node) and band.start_ns > known.time_ns
            for band in self.outages(known.node, known.time_ns, time_ns)
        )
        is_interrupted = any(
            is_outage(band) and band.start_ns > time_ns
            for band in self.during(time_ns, later.time_ns)
        )
        return Election(time_ns, later.node) if is_deposed and not is_interrupted else known

    def successor(self, band: Application) -> str | None:
        """Return the node that became the leader soon after a fault had begun."""
        later = (
            node
            for time_ns, node in self.elections
            if 0 < time_ns - band.start_ns <= AFTERMATH_NS
        )
        return next(later, None)

    def during(self, begin_ns: int, end_ns: int) -> list[Application]:
        """Return the faults that were active at some time in a period."""
        return [
            band
            for band in self.bands
            if band.start_ns <= end_ns and band.until_ns(end_ns) >= begin_ns
        ]

    def outages(self, node: str, begin_ns: int, end_ns: int) -> list[Application]:
        """Return a node's crashes, restarts, pauses and partitions in a period."""
        bands = self.during(begin_ns, end_ns)
        return [band for band in bands if is_outage(band) and node in victims(band)]

    def denies_quorum(self, band: Application, node: str) -> bool:
        """Whether a fault kept a node from exchanging messages with a majority."""
        links = cut_links(band)
        if not links:
            is_majority = 2 * len(band.targets) > len(self.nodes)
            is_stop = band.is_crash or band.fault == "pause"
            return is_stop and (node in band.targets or is_majority)
        connected = [
            other for other in self.nodes if links.isdisjoint([(node, other), (other, node)])
        ]
        return 2 * len(connected) <= len(self.nodes)


def victims(band: Application) -> Sequence[str]:
    """Return no node for a fault of the whole cluster. A compaction's target only requests it."""
    return () if band.fault == "compact" else affected_nodes(band)


def causes_restart(band: Application) -> bool:
    """Whether a node had to rebuild its state from its disk."""
    has_exited = any(
        item.get("effective") and str(item.get("observed")).startswith(NODE_EXITED)
        for item in band.proof
    )
    return band.is_crash or band.fault in ("restart", "upgrade") or has_exited


def is_outage(band: Application) -> bool:
    return causes_restart(band) or band.fault in ("pause", "partition")


def struck_leader(band: Application) -> bool:
    return not set(band.leaders).isdisjoint(victims(band))
