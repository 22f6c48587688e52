"""The zones engine, which decides registers with distinct written values in O(n log n).

If values are distinct, each read identifies its write.  A write and its reads form a *cluster*,
whose calls are adjacent in any linearization, so the question is whether the clusters can be
ordered.  Only two points of a cluster matter: ``finish``, the earliest end of its calls, and
``start``, the latest begin.

Cluster B cannot come after A if some call of B ended before some call of A began, that is, if
``B.finish < A.start``.  A and B conflict if neither can come after the other.  If finish < start,
the cluster occupies the register for the whole *forward zone* [finish, start].  Otherwise it has a
*backward zone* [start, finish] and needs one point in it.  The history is linearizable if and only
if (Gibbons & Korach, *Testing shared memories*, SIAM J. Comput. 26(4), 1997, section 4)

1. each read's value was written (or is the initial one), and no read ends before its write begins;
2. no two forward zones overlap;
3. no backward zone lies inside a forward zone.

The initial value counts as written before everything else.  A crashed write that was never read is
omitted, because it need not have taken effect.  Comparisons are strict, so equal positions count as
overlapping.

    p0  |-write 1-|              |-read 1-|      cluster 1: finish 1, start 4: forward [1, 4]
    p1             |-write 2-|                   cluster 2: [2, 3] backward, inside: not
        linearizable
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Any

import msgspec

from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls, Outcome
from splitbrain.checkers.verdict import INVALID, VALID

BEFORE_ALL = -OPEN


class Cluster(msgspec.Struct, gc=False):
    """A write (None for the initial value) and its reads.

    Attributes:
        first_ended: the call that determines ``finish``, or None if the initial value does.
        last_begun: the call that determines ``start``, or None if the initial value does.
    """

    write: Call | None = None
    first_ended: Call | None = None
    last_begun: Call | None = None
    finish: int = BEFORE_ALL
    start: int = BEFORE_ALL

    @property
    def forward(self) -> bool:
        """Whether the cluster occupies the register throughout its zone."""
        return self.finish < self.start

    def witnesses(self) -> Iterable[int]:
        calls = (self.write, self.first_ended, self.last_begun)
        return {call.number for call in calls if call is not None}


def zones_apply(calls: Calls, model: Model) -> bool:
    """Return whether all calls are reads or writes, and each value that is read was written once."""
    if model.family != "register":
        return False
    written: set[Any] = {model.init()}
    rewritten: set[Any] = set()
    read: set[Any] = set()
    for call in calls:
        kind, value = call.action[0], call.action[1]
        if kind == "read":
            read.add(value)
        elif kind != "write":
            return False
        elif value in written:
            rewritten.add(value)
        else:
            written.add(value)
    return rewritten.isdisjoint(read)


def check_zones(calls: Calls, model: Model) -> Outcome:
    """Decide calls for which ``zones_apply`` is true."""
    clusters, orphan = _clusters(calls, model)
    blamed = {orphan.number} if orphan is not None else _read_before_write(clusters)
    if not blamed and (pair := conflict(clusters)):
        for cluster, other in (pair, pair[::-1]):
            blamed.update(_until_conflict(cluster, other, calls, model).witnesses())
    if blamed:
        return Outcome(
            verdict=INVALID, engine="zones", blamed=tuple(sorted(blamed)), explored=len(calls)
        )
    needed = sorted(c.write.number for c in clusters if c.write is not None and c.write.crashed)
    return Outcome(verdict=VALID, engine="zones", needed=tuple(needed), explored=len(calls))


def _until_conflict(cluster: Cluster, other: Cluster, calls: Calls, model: Model) -> Cluster:
    """End a cluster at its first call that must follow ``other``.

    A stale value may be read many times. The first of those reads is the closest to the cause.
    """
    value = model.init() if cluster.write is None else cluster.write.action[1]
    members = (
        call for call in calls if call is cluster.write or call.action == ("read", value)
    )
    later = (call for call in members if call.begin > other.finish)
    first = min(later, key=lambda call: call.end, default=cluster.last_begun)
    return msgspec.structs.replace(cluster, last_begun=first)


def zones_order(calls: Calls, model: Model) -> tuple[int, ...]:
    """Return a linearization of calls that ``check_zones`` found valid."""
    reads: dict[Any, list[int]] = {}
    for call in calls:
        if call.action[0] == "read":
            reads.setdefault(call.action[1], []).append(call.number)
    order: list[int] = []
    for cluster in cluster_order(_clusters(calls, model)[0]):
        write = cluster.write
        value = model.init() if write is None else write.action[1]
        order += [*([] if write is None else [write.number]), *reads.get(value, ())]
    return tuple(order)


def cluster_order(clusters: Sequence[Cluster]) -> list[Cluster]:
    """Sort conflict-free clusters into linearization order.

    A cluster with a forward zone is placed at its finish.  One with a backward zone is placed at
    its start or, if a forward zone contains that start, at the end of that zone.
    """
    forward = sorted((c for c in clusters if c.forward), key=lambda c: c.finish)
    finishes = [c.finish for c in forward]
    sort_keys: list[tuple[int, bool, int]] = []
    for number, cluster in enumerate(clusters):
        position = cluster.finish
        if not cluster.forward:
            i = bisect_left(finishes, cluster.start) - 1
            position = max(cluster.start, forward[i].start) if i >= 0 else cluster.start
        sort_keys.append((position, cluster.forward, number))
    return [clusters[number] for _, _, number in sorted(sort_keys)]


def _clusters(calls: Calls, model: Model) -> tuple[list[Cluster], Call | None]:
    """Return all clusters, or the first read of a value that was never written."""
    clusters = [Cluster()]
    by_value: dict[Any, Cluster] = {model.init(): clusters[0]}
    for call in calls:
        kind, value = call.action
        if kind == "write":
            by_value[value] = cluster = Cluster(call, call, call, call.end, call.begin)
            clusters.append(cluster)
    for call in calls:
        kind, value = call.action
        if kind == "read":
            read = by_value.get(value)
            if read is None:
                return [], call
            if call.end < read.finish:
                read.finish, read.first_ended = call.end, call
            if call.begin > read.start:
                read.start, read.last_begun = call.begin, call
    return [cluster for cluster in clusters if cluster.finish != OPEN], None


def _read_before_write(clusters: Iterable[Cluster]) -> set[int]:
    early_reads = [
        (cluster.finish, cluster.write.number, cluster.first_ended.number)
        for cluster in clusters
        if cluster.write is not None
        and cluster.first_ended is not None
        and cluster.finish < cluster.write.begin
    ]
    return set(min(early_reads)[1:]) if early_reads else set()


def conflict(clusters: Sequence[Cluster]) -> Sequence[Cluster]:
    """Return the two conflicting clusters whose conflict becomes visible first, if any."""
    forward = sorted((c for c in clusters if c.forward), key=lambda c: c.finish)
    conflicts = [pair for pair in pairwise(forward) if pair[1].finish < pair[0].start]
    if not conflicts:
        finishes = [c.finish for c in forward]
        for inner in clusters:
            i = bisect_left(finishes, inner.start) - 1
            if not inner.forward and i >= 0 and inner.finish < forward[i].start:
                conflicts.append((forward[i], inner))
    return min(conflicts, key=_completion_event, default=())


def _completion_event(pair: tuple[Cluster, Cluster]) -> int:
    calls = [call for cluster in pair for call in (cluster.first_ended, cluster.last_begun)]
    return max(call.end for call in calls if call is not None and not call.crashed)
