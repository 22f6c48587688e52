"""The dependencies between row transactions, including those that follow from a row's absence.

A row that a select returned is an ordinary read of one version. If the select did not return a row,
it read one of the versions that do not match its condition, but it is unknown which. It certainly
did not read a version in a *span*, which is a maximal sequence of matching versions:

    not inserted    v=9    v=3    v=4    deleted          WHERE v BETWEEN 2 AND 5
                           ^ enter       ^ leave

The reader therefore precedes the writer that made the row enter the span (a predicate rw edge), or
follows the writer that made it leave (a predicate wr edge). The rw edge is certain if the row never
left, or left only when or after the reader itself wrote it. Otherwise ``rows_search`` has a choice.

The key of an item edge is the index of its row in ``RowGraph.items.keys``. The keys of predicate
edges follow, one for each ``Absence``.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence

import msgspec
import numpy as np

from splitbrain.checkers.isolation.components import Ints
from splitbrain.checkers.isolation.conditions import Condition
from splitbrain.checkers.isolation.graph import (
    RW,
    WR,
    WW,
    Edges,
    GraphBuilder,
    Versions,
    add_times,
    invocations,
)
from splitbrain.checkers.isolation.rows import Chains, Rows, Select, Write


class Absence(msgspec.Struct, frozen=True, gc=False):
    """A span of versions that a select did not read. Without ``leave``, its rw edge is certain."""

    select: Select
    enter: Write
    leave: Write | None


class RowGraph(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """The dependency graph of a history of row transactions.

    Attributes:
        items: the item dependencies and the time orders.
        certain: ``items``, and the predicate rw edges that are certain.
        choices: one row for each absence with two explanations. The columns are the reader, the
            writers of ``enter`` and ``leave``, and the key.
        excused: whether an absence was ignored, because an uncertain transaction may explain it.
    """

    items: Edges
    certain: Edges
    absences: Sequence[Absence]
    choices: Ints
    excused: bool

    def absence(self, key: int) -> Absence | None:
        """Return the absence behind an edge's key, or None if it is not a predicate edge."""
        index = key - len(self.items.keys)
        return self.absences[index] if index >= 0 else None


def row_graph(
    data: Rows, chains: Chains, uncertain: Collection[int] = (), *, real_time: bool = False
) -> RowGraph:
    """Build the graph. The ``uncertain`` transactions are not in ``chains``, but may have committed.

    With ``real_time``, a select has no absences for spans that ended before it or began after it.
    Their number is quadratic in the size of a group, and the real-time edges imply them.
    """
    items = _item_edges(data, chains)
    absences, excused = _absences(data, chains, uncertain, real_time)
    table = np.empty((len(absences), 4), np.int64)
    table[:, 0] = [absence.select.txn for absence in absences]
    table[:, 1] = [absence.enter.txn for absence in absences]
    table[:, 2] = [absence.leave.txn if absence.leave else -1 for absence in absences]
    table[:, 3] = len(items.keys) + np.arange(len(absences))
    reader, enter, _, key = table[table[:, 2] < 0].T
    return RowGraph(
        items=items,
        certain=items.plus(reader, enter, np.full(len(key), RW), key),
        absences=absences,
        choices=table[table[:, 2] >= 0],
        excused=excused,
    )


def _item_reads(data: Rows) -> Iterator[tuple[int, Write]]:
    """Yield each reader with each version that it read from another committed transaction."""
    for select in data.selects:
        for number, value in select.result:
            row = data.rows.get(number)
            write = row.by_value.get(value) if row else None
            if write is not None and write.txn >= 0 and write.txn != select.txn:
                yield select.txn, write


def _item_edges(data: Rows, chains: Chains) -> Edges:
    key_of = {number: key for key, number in enumerate(data.rows)}
    next_writer = {
        id(previous): write.txn
        for previous, write in chains.replaced
        if write.row in chains.versions
    }
    columns: dict[int, list[int]] = {WW: [], WR: [], RW: []}
    for previous, write in chains.replaced:
        columns[WW] += previous.txn, write.txn, key_of[write.row]
    for reader, write in _item_reads(data):
        key = key_of[write.row]
        columns[WR] += write.txn, reader, key
        if id(write) in next_writer:
            columns[RW] += reader, next_writer[id(write)], key
    builder = GraphBuilder(invocations(data.transactions))
    for kind, numbers in columns.items():
        builder.add(kind, *np.asarray(numbers, np.int64).reshape(-1, 3).T)
    add_times(builder, data.transactions)
    return builder.edges(tuple(data.rows))


def item_versions(data: Rows, chains: Chains) -> Versions:
    """Return the versions and the item reads for ``views``. Read committed must hold."""
    key_of = {number: key for key, number in enumerate(data.rows)}
    lines = [chains.versions.get(number, ()) for number in data.rows]
    writes = [write for line in lines for write in line]
    position = {id(write): index for index, write in enumerate(writes)}
    written = {(write.txn, write.row) for write in writes}
    reads = [
        (reader, key_of[write.row], position[id(write)] + 1, (reader, write.row) in written)
        for reader, write in _item_reads(data)
    ]
    reader, read_key, first_missed, updating = np.asarray(reads, np.int64).reshape(-1, 4).T
    return Versions(
        keys=tuple(data.rows),
        writer=np.asarray([write.txn for write in writes], np.int64),
        begin=np.cumsum([0, *map(len, lines)]),
        unread={},
        reader=reader,
        read_key=read_key,
        first_missed=first_missed,
        updating=updating > 0,
    )


def _versions_by_group(data: Rows, chains: Chains) -> dict[int, dict[int, list[Write]]]:
    groups: dict[int, dict[int, list[Write]]] = defaultdict(dict)
    for number, versions in chains.versions.items():
        groups[data.rows[number].group][number] = versions
    return groups


def _explained_rows(data: Rows, select: Select) -> set[int]:
    """Return the rows that a select returned, and those whose absence its own writes explain."""
    rows = {number for number, _ in select.result}
    for number in select.own:
        for write in data.rows[number].writes:
            is_own = write.txn == select.txn and write.micro < select.micro
            if is_own and not select.condition.matches(write.new):
                rows.add(number)
    return rows


def _absences(
    data: Rows, chains: Chains, uncertain: Collection[int], real_time: bool
) -> tuple[list[Absence], bool]:
    """Return the spans that each select did not read, and whether any was left out."""
    groups: dict[int, dict[int, list[Write]]]
    groups = defaultdict(dict) if real_time else _versions_by_group(data, chains)
    absences: list[Absence] = []
    excused, txns = False, data.transactions
    for select in _sweep(data, chains, groups) if real_time else data.selects:
        condition, reader = select.condition, select.txn
        matches, end = condition.matches, txns[reader].end
        known = _explained_rows(data, select)
        for number, versions in groups[condition.group].items():
            if number in known:
                continue
            enter = None
            for write in versions:
                if write.txn == reader or (
                    real_time and not enter and txns[write.txn].invoke > end
                ):
                    break  # the select came first, so it read an earlier version
                if matches(write.new):
                    enter = enter or write
                elif enter is not None:
                    absences.append(Absence(select, enter, write))
                    enter = None
            else:
                if enter is not None and uncertain:
                    writes = [
                        each for each in data.rows[number].writes if each.txn in uncertain
                    ]
                    if _may_leave(versions[-1].new, writes, condition):
                        enter, excused = None, True
            if enter is not None:
                absences.append(Absence(select, enter, None))
    return absences, excused


def _sweep(
    data: Rows, chains: Chains, groups: dict[int, dict[int, list[Write]]]
) -> Iterator[Select]:
    """Yield the selects, with ``groups`` holding the versions that each could read in real time.

    A row is added before its insert begins. A version is removed once the next is acknowledged.
    """
    txns, lines = data.transactions, chains.versions
    inserts = sorted((-txns[line[0].txn].invoke, row) for row, line in lines.items() if line)
    acknowledgments = sorted(
        (-txns[write.txn].end, row, position)
        for row, line in lines.items()
        for position, write in enumerate(line)
        if txns[write.txn].end >= 0
    )
    for select in data.selects:
        while inserts and -inserts[-1][0] < txns[select.txn].end:
            row = inserts.pop()[1]
            groups[data.rows[row].group][row] = lines[row]
        while acknowledgments and -acknowledgments[-1][0] < txns[select.txn].invoke:
            _, row, position = acknowledgments.pop()
            group = groups[data.rows[row].group]
            group[row] = lines[row][position:]
            if group[row][0].new is None:
                del group[row]
        yield select


def _may_leave(value: int | None, writes: Sequence[Write], condition: Condition) -> bool:
    """Return whether some of the writes can take a row with this value out of the condition."""
    values = [value]
    for old in values:  # the list grows during the loop
        values += (write.new for write in writes if write.old == old and old is not None)
    return not all(map(condition.matches, values))
