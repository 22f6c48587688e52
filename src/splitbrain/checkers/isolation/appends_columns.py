"""Does the work of ``appends`` on columns, for a history in which no single read is wrong.

Each ``require`` rules out an anomaly or an error. If one fails, ``appends`` finds and describes it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, cast

import numpy as np

from splitbrain.checkers.isolation.appends import (
    Appends,
    Coverage,
    gather_appends,
    lost_updates,
)
from splitbrain.checkers.isolation.components import (
    Ints,
    Mask,
    offsets,
    search,
    sorting,
    spread,
    tuples,
)
from splitbrain.checkers.isolation.graph import TransactionColumns
from splitbrain.checkers.isolation.registers import last_reads
from splitbrain.history.append_table import AppendTable, Irregular, require
from splitbrain.history.history import History

_UNREAD: Final = 1 << 62
_BATCH: Final = 4096


def appends_of(history: History) -> Appends:
    """Return the result of ``gather_appends``."""
    if isinstance(history, AppendTable):
        with suppress(Irregular):
            return _Lists(history).appends()
    return gather_appends(history)


class _Lists:
    """A *group* holds the accesses of one transaction to one key.

    Attributes:
        own: for each access, the number of earlier appends in its group.
        seen: for each read, the number of elements before those appends.
        order: the rows that appended the elements of each key's longest read, from ``begin[key]``.
        position: for each append, its position in that read, or ``_UNREAD``.
    """

    def __init__(self, table: AppendTable) -> None:
        self.table, self.rows = table, (rows := table.accesses)
        self.writes, self.reads = np.flatnonzero(rows.is_write), np.flatnonzero(~rows.is_write)
        require(len(self.writes) > 0 and len(self.reads) > 0)
        codes = rows.txn * len(rows.keys) + rows.key
        by_group = sorting(codes)
        begins, is_write = (
            np.append(True, np.diff(codes[by_group]) != 0),
            rows.is_write[by_group],
        )
        self.group, self.own = np.empty((2, len(codes)), np.int64)
        self.group[by_group] = np.cumsum(begins) - 1
        earlier: Ints = np.cumsum(is_write) - is_write
        self.own[by_group] = earlier - earlier[begins][self.group[by_group]]
        self.seen = (rows.value - self.own)[self.reads]
        require(self.seen >= 0)
        updating = np.flatnonzero(~is_write[:-1] & is_write[1:] & ~begins[1:])
        self.updates = by_group[updating][sorting(by_group[updating + 1])]
        self._order_versions()
        self._check_groups(by_group[is_write], earlier[begins])

    def _order_versions(self) -> None:
        rows, elements, seen = self.rows, self.table.elements, self.seen
        key, first = rows.key[self.reads], self.table.first[self.reads]
        length, longest = np.zeros((2, len(rows.keys)), np.int64)
        np.maximum.at(length, key, seen)
        longest[key[seen == length[key]]] = first[seen == length[key]]
        for start in range(0, len(key), _BATCH):
            part = slice(start, start + _BATCH)
            read, at = spread(first[part], first[part] + seen[part])
            require(
                elements[at] == elements[at + (longest[key[part]] - first[part])[read]]
            )  # incompatible-order
        key, at = spread(longest, longest + length)
        _, numbers = np.unique(
            np.append(rows.value[self.writes], elements[at]), return_inverse=True
        )
        codes = numbers * len(rows.keys) + np.append(rows.key[self.writes], key)
        written, wanted = np.split(codes, [len(self.writes)])
        by_code = sorting(written)
        require(np.diff(written[by_code]) > 0)  # an element is appended twice
        found = by_code.take(search(written[by_code], wanted), mode="clip")
        self.order, self.begin = self.writes[found], offsets(len(rows.keys), key)
        require((written[found] == wanted) & (rows.txn[self.order] >= 0))  # garbage-read, G1a
        require(np.bincount(found) < 2)  # duplicate-elements
        self.position = np.full(len(rows.key), _UNREAD)
        self.position[self.order] = at - longest[key]

    def _check_groups(self, appends: Ints, first_append: Ints) -> None:
        """``appends`` is sorted by group, and each group's begin at ``first_append``."""
        table, reads, seen, group = self.table, self.reads, self.seen, self.group[self.reads]
        seen_by_group = np.zeros(len(first_append), np.int64)
        seen_by_group[group] = seen
        require(seen_by_group[group] == seen)  # internal
        read, at = spread(first_append[group], first_append[group] + self.own[reads])
        tails = (table.first[reads] + seen - first_append[group])[read] + at
        require(table.elements[tails] == self.rows.value[appends[at]])  # internal
        require(self.position[appends] >= seen_by_group[self.group[appends]])  # future-read
        later = np.flatnonzero(self.own[appends])
        require(
            self.position[appends[later - 1]] <= self.position[appends[later]]
        )  # incompatible-order
        is_final: Mask = np.ones(len(self.position), bool)
        is_final[appends[later - 1]] = False
        require(
            is_final[self.order[(self.begin[self.rows.key[reads]] + seen - 1)[seen > 0]]]
        )  # G1b

    def appends(self) -> Appends:
        rows, reads, names = self.rows, self.reads, self.rows.keys
        elements, begin = rows.value[self.order].tolist(), self.begin.tolist()
        appends = Appends(
            transactions=cast(Any, TransactionColumns(self.table)),
            failed=cast(Any, self.table.failed_invocations()),
            writers={names[key]: {} for key in dict.fromkeys(rows.key[self.writes].tolist())},
            orders={
                name: elements[begin[key] : begin[key + 1]]
                for key, name in enumerate(names)
                if begin[key] < begin[key + 1]
            },
            read_by=rows.txn[reads].tolist(),
            read_key=[names[key] for key in rows.key[reads].tolist()],
            read_to=self.seen.tolist(),
            updates=np.searchsorted(reads, self.updates).tolist(),
            coverage=self._coverage(),
        )
        for key, element, txn in tuples(
            *(it[self.writes] for it in (rows.key, rows.value, rows.txn))
        ):
            appends.writers[names[key]][element] = txn
        appends.findings += lost_updates(appends)
        return appends

    def _coverage(self) -> Coverage:
        rows, end = self.rows, self.table.end
        is_read, due, last = last_reads(rows, self.table.invoke, end, self.own > 0)
        operations = np.count_nonzero(
            np.bincount(rows.txn[rows.txn >= 0], minlength=len(end))[end >= 0]
        )
        return Coverage(
            int(operations),
            len(self.reads),
            is_read,
            int((self.position[due] >= self.seen[last]).sum()),
        )
