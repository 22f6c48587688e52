"""Extends the zones engine to cas and append, if every observed value has only one origin.

A *chain* is a write, or the initial value, followed by the versions that were derived from it (see
``lineage``), each with its reads.  The calls of a chain are adjacent in every linearization, and
only the reads of one version can change places.  A chain is therefore a cluster in the sense of
``zones``, and the calls are linearizable if and only if

1. every observed value has an origin, and no append occurs in two places;
2. no version has two successors, and none is its own ancestor;
3. no call in a chain ends before an earlier call in that chain begins;
4. the zones of the chains do not conflict.

If an append is in no observed string, nothing observes the register from that append until the next
write.  It is equivalent to a write that was never read, and forms a chain of its own.  A crashed
update that no observed value requires is omitted.

A cas that failed because it found another value does not identify a version.  Such calls are
ignored at first, which cannot create a violation, and are then inserted by ``mismatches``.  If that
fails, a search decides.

If a shared value is observed, each of its writes forms a chain, and so does each version that was
derived from it.  The conditions are then necessary but not sufficient, and ``condensed`` or
``condensed_mismatches`` continues.  ``partial_lineage`` extends this to other repeated updates.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain as concatenated
from operator import countOf
from typing import Any, Final

from splitbrain.checkers.linearizable.condensed import Search, check_condensed
from splitbrain.checkers.linearizable.condensed_mismatches import check_with_mismatches
from splitbrain.checkers.linearizable.lineage import Ambiguous, Lineage, LineageVersion
from splitbrain.checkers.linearizable.mismatches import order_with_mismatches
from splitbrain.checkers.linearizable.model import OBSERVING, Model
from splitbrain.checkers.linearizable.partial_lineage import PartialLineage
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls, Outcome
from splitbrain.checkers.linearizable.zones import Cluster, cluster_order, conflict
from splitbrain.checkers.verdict import INVALID, VALID

_DISTINCT_MIN: Final = 16
"""Chains are worth tracing if this many values are written only once, wherever in the history."""
_REPEATS_MAX: Final = 4
"""With fewer, they are traced only if the average value is written at most this often."""


def check_chains(calls: Calls, model: Model, search: Search | None = None) -> Outcome | None:
    """Decide the calls on a register in O(n log n).  Return None if they need a general search.

    Args:
        search: decides the condensed calls if a shared value is observed.
    """
    if model.family != "register":
        return None
    updates = [call for call in calls if call.action[0] not in OBSERVING]
    counts = Counter([call.action[-1] for call in updates])
    has_distinct = countOf(counts.values(), 1) >= _DISTINCT_MIN
    if has_distinct or _REPEATS_MAX * len(counts) >= len(updates):
        with suppress(Ambiguous):
            return _Chains(calls, updates, model, Lineage).decide(search)
    if has_distinct and search is not None:
        with suppress(Ambiguous):
            return _Chains(calls, updates, model, PartialLineage).decide(search)
    return None


class _Chains:
    def __init__(
        self, calls: Calls, updates: Calls, model: Model, tracer: type[Lineage]
    ) -> None:
        self.calls = calls
        self.model = model
        self.updates = updates
        self.lineage = tracer(updates, model.init())
        self.reads: dict[LineageVersion, list[Call]] = {}
        self.successors: dict[LineageVersion, LineageVersion] = {}

    def decide(self, search: Search | None) -> Outcome | None:
        """Test the four conditions in order."""
        violation = self._trace() or self._link()
        if violation is not None:
            return violation
        chains = self._chains()
        if self.successors:  # no chain has reached these
            return self._invalid([next(iter(self.successors.values()))])
        clusters: list[Cluster] = []
        misordered: list[Sequence[Call]] = []
        for chain in chains.values():
            clusters.append(_cluster(chain, misordered, is_initial=not clusters))
        if pair := conflict(clusters):
            numbers = [number for cluster in pair for number in cluster.witnesses()]
            misordered.append([self.calls[number] for number in numbers])
        if misordered:
            return self._blame(min(misordered, key=_last_end))
        if not self.lineage.shared and not self.lineage.searched:
            return self._valid(clusters, chains)
        if search is None:
            return None
        pairs = list(zip(clusters, chains.values(), strict=True))
        if any(call.action[0] == "not" for call in self.calls):
            return check_with_mismatches(self.calls, pairs, self.lineage, self.model, search)
        return check_condensed(self.calls, pairs, self.lineage, self.model, search)

    def _trace(self) -> Outcome | None:
        """Trace every observed value, and return a violation of the first condition."""
        lineage = self.lineage
        reads_by_value: dict[Any, list[Call]] = {}
        for call in self.calls:
            kind, value = call.action[0], call.action[1]
            if kind == "read":
                if value in reads_by_value:
                    reads_by_value[value].append(call)
                    continue
                reads_by_value[value] = [call]
            elif kind != "cas" or call.end == OPEN:
                continue
            if not lineage.trace(call):
                return Outcome(
                    verdict=INVALID, engine="zones", failed_at=call.number, explored=call.number
                )
            if lineage.reapplied:
                return self._invalid(lineage.reapplied)
        lineage.finish()
        self.reads = {lineage.of_value[value]: reads for value, reads in reads_by_value.items()}
        return None

    def _link(self) -> Outcome | None:
        """Find the successor of each version, and return a violation if one has two."""
        for version in self.lineage.versions.values():
            if (
                version.predecessor is not None
                and version.predecessor not in self.lineage.shared
            ):
                first = self.successors.setdefault(version.predecessor, version)
                if first is not version:
                    return self._invalid([first, version])
        return None

    def _chains(self) -> dict[int | None, list[Call]]:
        """Return the calls of each chain by the number of the first, or by None for the initial one."""
        chains: dict[int | None, list[Call]] = {None: self._chain_from(self.lineage.initial)}
        for update in self.updates:
            version = self.lineage.versions.get(update.number)
            if version is None:
                if update.end != OPEN and update.action != ("append", ""):
                    chains[update.number] = [update]
            elif version.predecessor is None or version.predecessor in self.lineage.shared:
                chains[update.number] = self._chain_from(version)
        return chains

    def _chain_from(self, first: LineageVersion) -> list[Call]:
        """Return the calls of a chain in order, and remove its versions from ``successors``."""
        chain: list[Call] = []
        version: LineageVersion | None = first
        while version is not None:
            if version.update is not None:
                chain.append(version.update)
            chain += self.reads.get(version, ())
            version = self.successors.pop(version, None)
        return chain

    def _valid(
        self, clusters: Sequence[Cluster], chains: Mapping[int | None, list[Call]]
    ) -> Outcome | None:
        def chain_of(cluster: Cluster) -> list[Call]:
            return chains[None if cluster.write is None else cluster.write.number]

        order: Iterable[Call] | None
        if mismatches := [call for call in self.calls if call.action[0] == "not"]:
            traced = self.lineage.versions
            spares = [
                call for call in self.updates if call.crashed and call.number not in traced
            ]
            pairs = [(cluster, chain_of(cluster)) for cluster in clusters]
            order = order_with_mismatches(pairs, mismatches, spares, self.model)
            if order is None:
                return None
        else:
            order = concatenated.from_iterable(map(chain_of, cluster_order(clusters)))
        numbers = tuple([call.number for call in order])
        crashed = {call.number for call in self.updates if call.end == OPEN}
        return Outcome(
            verdict=VALID,
            engine="zones",
            order=numbers,
            needed=tuple(sorted(crashed.intersection(numbers))),
            explored=len(self.calls),
        )

    def _blame(self, calls: Sequence[Call]) -> Outcome:
        """Return the violation of calls whose order contradicts their times."""
        traced = self.lineage.versions
        return self._invalid(
            [traced[call.number] for call in calls if call.number in traced], calls
        )

    def _invalid(
        self, versions: Sequence[LineageVersion], calls: Sequence[Call] = ()
    ) -> Outcome:
        """Blame the versions and calls, with everything that produced and revealed their values."""
        blamed = list(calls)
        for version in versions:
            update = version.update
            assert update is not None
            assert version.observer is not None
            is_evident = update.action[0] != "append" and not update.crashed
            blamed.append(update if is_evident else version.observer)
        observed = [call.action[1] for call in blamed if call.action[0] in ("read", "cas")]
        ancestors: set[LineageVersion] = set()
        for last in (*versions, *map(self.lineage.of_value.get, observed)):
            ancestor = last
            while ancestor is not None and ancestor not in ancestors:
                ancestors.add(ancestor)
                ancestor = ancestor.predecessor
        blamed += [version.update for version in ancestors if version.update is not None]
        last_end = _last_end(blamed)
        shared = ancestors.intersection(self.lineage.shared)
        if shared and isinstance(self.lineage, PartialLineage):
            # Any earlier update may have contributed to these values.
            failed = min(
                (call for call in self.calls if last_end <= call.end < OPEN),
                key=lambda call: call.end,
                default=None,
            )
            if failed is None:
                raise Ambiguous
            return Outcome(
                verdict=INVALID,
                engine="zones",
                failed_at=failed.number,
                explored=len(self.calls),
            )
        for version in shared:
            writes = self.lineage.writers_of(self.lineage.shared[version])
            blamed += [write for write in writes if write.begin <= last_end]
        numbers = tuple(sorted({call.number for call in blamed}))
        return Outcome(
            verdict=INVALID, engine="zones", blamed=numbers, explored=len(self.calls)
        )


def _cluster(
    chain: Sequence[Call], misordered: list[Sequence[Call]], *, is_initial: bool
) -> Cluster:
    """Return a chain's cluster.  Add its first pair of calls in the wrong order to ``misordered``."""
    cluster = Cluster() if is_initial else Cluster(chain[0], finish=OPEN)
    is_ordered = True
    for call in chain:
        if call.end < cluster.finish:
            cluster.finish = call.end
            cluster.first_ended = call
        if call.begin > cluster.start:
            cluster.start = call.begin
            cluster.last_begun = call
        elif call.end < cluster.start and is_ordered:
            assert cluster.last_begun is not None
            misordered.append((cluster.last_begun, call))
            is_ordered = False
    return cluster


def _last_end(calls: Sequence[Call]) -> int:
    return max(call.begin if call.crashed else call.end for call in calls)
