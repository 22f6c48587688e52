"""The dependency graph of the transactions, stored as edge arrays.

    ww        the target wrote the version that follows the source's
    wr        the target read the source's version
    rw        the source read the version that precedes the target's
    process   the same client ran the source and then the target
    realtime  the source was acknowledged before the target was invoked

Two kinds of edges are too numerous to store individually, so they are routed through *stops*, which
are auxiliary vertices that do not represent transactions. Real time is a chain of stops, with an
edge into the chain from each acknowledged transaction and edges out of it to the transactions
invoked later. A single stop also connects the many readers of a key's last known version to the
many transactions that appended after it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Any, Final

import msgspec
import numpy as np

from splitbrain.checkers.isolation.appends import Appends, Transaction
from splitbrain.checkers.isolation.components import Ints, Mask, sorting, spread
from splitbrain.history.tables import LazySequence, TableHistory

WW: Final = 1
WR: Final = 2
RW: Final = 4
PROCESS: Final = 8
REALTIME: Final = 16

_DIRECT_EDGES_MAX: Final = 256
"""The maximum number of direct edges from a key's readers to its unread appends."""


class Edges(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """The dependency graph.

    Attributes:
        transactions: the number of transactions. They are the first vertices, followed by the
            stops.
        source: the source of each edge.
        target: the target of each edge.
        kind: the kind of each edge.
        key: the index of each edge's key in ``keys``, or -1 if it has none.
        unread: for each key with several unread appends, the transactions that made them.
        times: the approximate time of each vertex, which affects only the speed of searches.
    """

    transactions: int
    size: int
    source: Ints
    target: Ints
    kind: Ints
    key: Ints
    keys: tuple[Any, ...]
    unread: tuple[Ints, ...] = ()
    times: Ints

    def part(self, kept: Ints | Mask) -> Edges:
        """Return the subgraph with only the given edges."""
        return self._with_columns(column[kept] for column in self._columns())

    def plus(self, source: Ints, target: Ints, kind: Ints, key: Ints) -> Edges:
        """Return the graph with the given edges appended."""
        pairs = zip(self._columns(), (source, target, kind, key), strict=True)
        return self._with_columns(map(np.concatenate, pairs))

    def _columns(self) -> tuple[Ints, ...]:
        return self.source, self.target, self.kind, self.key

    def _with_columns(self, columns: Iterable[Ints]) -> Edges:
        source, target, kind, key = columns
        return msgspec.structs.replace(self, source=source, target=target, kind=kind, key=key)


class Versions(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """The versions of each key, and the version that each read observed.

    Attributes:
        writer: the transaction that wrote each version. The versions of a key are contiguous.
        begin: the index of each key's first version, followed by the total number of versions.
        unread: the transactions whose appends were never read, by key. They wrote the last
            versions, in an unknown order.
        reader: the transaction of each read.
        read_key: the key of each read.
        first_missed: the first version that each read did not see, or the end of the key's
            versions.
        updating: for each read, whether its transaction then appended to the key.
    """

    keys: tuple[Any, ...]
    writer: Ints
    begin: Ints
    unread: dict[int, Ints]
    reader: Ints
    read_key: Ints
    first_missed: Ints
    updating: Mask


class GraphBuilder:
    """Collects edges and creates stops.

    Args:
        invoke: the index of each transaction's invocation.
    """

    def __init__(self, invoke: Ints) -> None:
        self.transactions = self.size = len(invoke)
        self.invoke = invoke
        self._batches: list[tuple[Ints, Ints, Ints, Ints]] = []
        self._times: list[Ints] = [invoke]

    def stops(self, number: int, times: Ints | int = 0) -> Ints:
        """Create new vertices, with ``times`` as in ``Edges``."""
        self.size += number
        self._times.append(np.broadcast_to(times, number))
        return np.arange(self.size - number, self.size)

    def add(self, kind: int, source: Ints, target: Ints, key: Any = -1) -> None:
        keys, proper = np.broadcast_to(key, len(source)), source != target
        if not proper.all():
            source, target, keys = source[proper], target[proper], keys[proper]
        self._batches.append((source, target, np.broadcast_to(kind, len(source)), keys))

    def edges(self, keys: tuple[Any, ...], unread: tuple[Ints, ...] = ()) -> Edges:
        source, target, kind, key = map(np.concatenate, zip(*self._batches, strict=True))
        return Edges(
            transactions=self.transactions,
            size=self.size,
            source=source,
            target=target,
            kind=kind,
            key=key,
            keys=keys,
            unread=unread,
            times=np.concatenate(self._times),
        )


class TransactionColumns(LazySequence[Transaction]):
    """The transactions of a table that did not fail."""

    def __init__(self, history: TableHistory) -> None:
        def transaction(number: int) -> Transaction:
            invoke, end = int(history.invoke[number]), int(history.end[number])
            event = history.at(max(invoke, end))
            return Transaction(invoke, end, event.process, event.value)

        super().__init__(len(history.invoke), transaction)
        self.history = history


class Selection(LazySequence[Transaction]):
    """Some of the transactions, renumbered, and optionally with other times or processes.

    Args:
        numbers: the old number of each selected transaction, in ascending order.
        replaced: new columns for ``invoke``, ``end`` or ``process``.
    """

    def __init__(
        self, transactions: Sequence[Transaction], numbers: Ints, **replaced: Ints
    ) -> None:
        def transaction(number: int) -> Transaction:
            fields = {name: int(values[number]) for name, values in self.columns.items()}
            return Transaction(**fields, micros=transactions[int(numbers[number])].micros)

        super().__init__(len(numbers), transaction)
        self.columns = {
            name: replaced[name] if name in replaced else column(transactions, name)[numbers]
            for name in ("invoke", "end", "process")
        }


def column(transactions: Sequence[Transaction], name: str) -> Ints:
    """Return one attribute of all transactions as an array."""
    if isinstance(transactions, Selection):
        return transactions.columns[name]
    if isinstance(transactions, TransactionColumns):
        return np.asarray(getattr(transactions.history, name))
    return np.fromiter(map(attrgetter(name), transactions), np.int64, len(transactions))


def invocations(transactions: Sequence[Transaction]) -> Ints:
    return column(transactions, "invoke")


def make_edges(appends: Appends, versions: Versions) -> Edges:
    """Build the dependency graph of a history."""
    builder = GraphBuilder(invocations(appends.transactions))
    _add_dependencies(builder, appends, versions)
    _add_unread_appends(builder, versions)
    add_times(builder, appends.transactions)
    unread_groups = tuple(group for group in versions.unread.values() if len(group) > 1)
    return builder.edges(versions.keys, unread_groups)


# --- dependencies ---------------------------------------------------------------------------------


def versions_of(appends: Appends) -> Versions:
    """Collect the versions of a history, omitting elements whose writer failed or does not exist."""
    keys = tuple(dict.fromkeys((*appends.writers, *appends.orders, *appends.read_key)))
    writers: list[int] = []
    begins = [0]
    unread = {}
    for number, key in enumerate(keys):
        writer_of, order = appends.writers.get(key, {}), appends.orders.get(key, ())
        order_writers = [writer_of.get(element, -1) for element in order]
        writers += order_writers
        begins.append(len(writers))
        if len(writer_of) > len(order_writers) or -1 in order_writers:
            unread_elements = writer_of.keys() - order - appends.conflicting.get(key, set())
            unread_writers = sorted(
                {writer_of[element] for element in unread_elements if writer_of[element] >= 0}
            )
            if unread_writers:
                unread[number] = np.array(unread_writers, np.int64)
    writer: Ints = np.asarray(writers, np.int64)
    new_index: Ints = np.zeros(len(writer) + 1, np.int64)
    np.cumsum(writer >= 0, out=new_index[1:])
    begin = np.asarray(begins, np.int64)

    key_numbers = {key: number for number, key in enumerate(keys)}
    read_to = np.asarray(appends.read_to, np.int64)
    has_version = read_to >= 0
    updating = np.zeros(len(has_version), bool)
    updating[appends.updates] = True
    read_key_numbers = map(key_numbers.__getitem__, appends.read_key)
    read_key = np.fromiter(read_key_numbers, np.int64, len(has_version))[has_version]
    return Versions(
        keys=keys,
        writer=writer[writer >= 0],
        begin=new_index[begin],
        unread=unread,
        reader=np.asarray(appends.read_by, np.int64)[has_version],
        read_key=read_key,
        first_missed=new_index[begin[read_key] + read_to[has_version]],
        updating=updating[has_version],
    )


def _add_dependencies(builder: GraphBuilder, appends: Appends, versions: Versions) -> None:
    writer, begin = versions.writer, versions.begin
    version_key = np.repeat(np.arange(len(versions.keys)), np.diff(begin))
    same_key = version_key[1:] == version_key[:-1]
    builder.add(WW, writer[:-1][same_key], writer[1:][same_key], version_key[1:][same_key])
    reader, key, first_missed = versions.reader, versions.read_key, versions.first_missed
    nonempty = first_missed > begin[key]
    builder.add(WR, writer[first_missed[nonempty] - 1], reader[nonempty], key[nonempty])
    incomplete = first_missed < begin[key + 1]
    builder.add(RW, reader[incomplete], writer[first_missed[incomplete]], key[incomplete])
    if not appends.last_elements:
        return
    key_numbers = {key: number for number, key in enumerate(versions.keys)}
    for read, last_element in appends.last_elements.items():
        name = appends.read_key[read]
        last_writer = appends.writers.get(name, {}).get(last_element, -1)
        if last_writer >= 0:
            ends = np.array([last_writer]), np.array([appends.read_by[read]])
            builder.add(WR, *ends, key_numbers[name])


def _add_unread_appends(builder: GraphBuilder, versions: Versions) -> None:
    """Order unread appends after the last known version and its readers."""
    if not versions.unread:
        return
    writer, begin = versions.writer, versions.begin
    unread = np.concatenate(list(versions.unread.values()))
    count = np.zeros(len(versions.keys), np.int64)
    count[list(versions.unread)] = [len(group) for group in versions.unread.values()]
    key = np.repeat(np.arange(len(count)), count)
    has_versions = begin[key] < begin[key + 1]
    builder.add(
        WW, writer[begin[key + 1][has_versions] - 1], unread[has_versions], key[has_versions]
    )

    complete_reads = np.flatnonzero(versions.first_missed == begin[versions.read_key + 1])
    complete_reads = complete_reads[
        np.argsort(versions.read_key[complete_reads], kind="stable")
    ]
    reader, read_key = versions.reader[complete_reads], versions.read_key[complete_reads]
    read_ends: Ints = np.searchsorted(read_key, np.arange(len(count) + 1))
    needs_stop = np.diff(read_ends) * count > _DIRECT_EDGES_MAX
    for number in np.flatnonzero(needs_stop).tolist():
        readers = np.unique(reader[read_ends[number] : read_ends[number + 1]])
        _add_edges_to_others(builder, readers, versions.unread[number], number)
    direct = ~needs_stop[read_key]
    reader, read_key = reader[direct], read_key[direct]
    unread_ends = np.cumsum(count)[read_key]
    read, append = spread(unread_ends - count[read_key], unread_ends)
    builder.add(RW, reader[read], unread[append], read_key[read])


def _add_edges_to_others(builder: GraphBuilder, readers: Ints, unread: Ints, key: int) -> None:
    """Add an edge from each reader to every unread append except its own."""
    times = builder.invoke[unread]
    has_append = np.isin(readers, unread)
    other_readers = readers[~has_append]
    own_append = np.searchsorted(unread, readers[has_append])
    if len(other_readers):
        stop = builder.stops(1, builder.invoke[other_readers].max())
        builder.add(RW, other_readers, np.repeat(stop, len(other_readers)), key)
        builder.add(RW, np.repeat(stop, len(unread)), unread, key)
    if len(own_append):  # two chains of stops
        up, down = builder.stops(len(unread), times), builder.stops(len(unread), times)
        for chain in (up, down):
            builder.add(RW, chain, unread, key)
        builder.add(RW, up[1:], up[:-1], key)  # up[i] leads to the appends 0 to i
        builder.add(RW, down[:-1], down[1:], key)  # down[i] leads to the appends from i on
        has_earlier, has_later = own_append > 0, own_append < len(unread) - 1
        builder.add(RW, unread[own_append[has_earlier]], up[own_append[has_earlier] - 1], key)
        builder.add(RW, unread[own_append[has_later]], down[own_append[has_later] + 1], key)


def with_edges(edges: Edges, kind: int, pairs: Sequence[tuple[int, int]]) -> Edges:
    """Return the graph with additional edges between the given pairs of transactions."""
    source, target = np.asarray(pairs, np.int64).reshape(-1, 2).T
    return edges.plus(source, target, np.full(len(pairs), kind), np.full(len(pairs), -1))


# --- time -----------------------------------------------------------------------------------------


def add_times(builder: GraphBuilder, transactions: Sequence[Transaction]) -> None:
    """Add the edges for client order and real-time order."""
    end, process = column(transactions, "end"), column(transactions, "process")
    # Each transaction follows the last acknowledged transaction of the same client.
    order = sorting(process)
    process, is_acknowledged = process[order], end[order] >= 0
    last = np.maximum.accumulate(np.where(is_acknowledged, np.arange(len(order)), -1))[:-1]
    same_client = (last >= 0) & (process[last] == process[1:])
    before, after = order[last[same_client]], order[1:][same_client]
    builder.add(PROCESS, before, after)
    # With a coarse clock, sequential transactions of one client can appear to overlap.
    overlap = end[before] > builder.invoke[after]
    builder.add(REALTIME, before[overlap], after[overlap])

    acknowledged = np.flatnonzero((end >= 0) & (end < builder.invoke.max(initial=0)))
    acknowledged = acknowledged[np.argsort(end[acknowledged])]
    stops = builder.stops(len(acknowledged), end[acknowledged])
    builder.add(REALTIME, acknowledged, stops)
    builder.add(REALTIME, stops[:-1], stops[1:])
    last = np.searchsorted(end[acknowledged], builder.invoke) - 1
    invoked_later = np.flatnonzero(last >= 0)
    builder.add(REALTIME, stops[last[invoked_later]], invoked_later)
