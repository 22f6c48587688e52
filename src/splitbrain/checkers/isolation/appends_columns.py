"""Does the work of ``appends`` on columns, for the keys of which no single read is wrong.

Each ``_expect`` rules out an anomaly. Every such anomaly involves only one key, so ``appends`` finds
and describes it from the accesses to the keys for which an expectation failed. If a ``require``
fails, ``appends`` reads the whole history, and produces any error message.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, cast

import numpy as np
from msgspec.structs import replace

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
        is_suspect: for each key, whether it may have an anomaly. The other attributes are then
            meaningless for it.
    """

    def __init__(self, table: AppendTable) -> None:
        self.table, self.rows = table, (rows := table.accesses)
        self.writes, self.reads = np.flatnonzero(rows.is_write), np.flatnonzero(~rows.is_write)
        require(len(self.writes) > 0 and len(table.elements) > 0)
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
        self.is_suspect: Mask = np.zeros(len(rows.keys), bool)
        self._expect(self.seen >= 0, rows.key[self.reads])  # internal
        np.maximum(self.seen, 0, out=self.seen)
        updating = np.flatnonzero(~is_write[:-1] & is_write[1:] & ~begins[1:])
        self.updates = by_group[updating][sorting(by_group[updating + 1])]
        self._order_versions()
        self._check_groups(by_group[is_write], earlier[begins])

    def _expect(self, holds: Mask, key: Ints) -> None:
        self.is_suspect[key[~holds]] = True

    def _order_versions(self) -> None:
        rows, elements, seen = self.rows, self.table.elements, self.seen
        key, first = rows.key[self.reads], self.table.first[self.reads]
        length, longest = np.zeros((2, len(rows.keys)), np.int64)
        np.maximum.at(length, key, seen)
        longest[key[seen == length[key]]] = first[seen == length[key]]
        for start in range(0, len(key), _BATCH):
            part = slice(start, start + _BATCH)
            read, at = spread(first[part], first[part] + seen[part])
            agrees = elements[at] == elements[at + (longest[key[part]] - first[part])[read]]
            self.is_suspect[key[part][read[~agrees]]] = True  # incompatible-order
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
        exists = written[found] == wanted
        self._expect(exists & (rows.txn[self.order] >= 0), key)  # garbage-read, G1a
        copies = np.bincount(found[exists], minlength=len(written))
        self._expect(copies[found] < 2, key)  # duplicate-elements
        self.position = np.full(len(rows.key), _UNREAD)
        self.position[self.order[exists]] = (at - longest[key])[exists]

    def _check_groups(self, appends: Ints, first_append: Ints) -> None:
        """``appends`` is sorted by group, and each group's begin at ``first_append``."""
        table, reads, seen, group = self.table, self.reads, self.seen, self.group[self.reads]
        key, read_key, position = self.rows.key, self.rows.key[reads], self.position
        seen_by_group = np.zeros(len(first_append), np.int64)
        seen_by_group[group] = seen
        self._expect(seen_by_group[group] == seen, read_key)  # internal
        read, at = spread(first_append[group], first_append[group] + self.own[reads])
        tails = (table.first[reads] + seen - first_append[group])[read] + at
        tail_elements = table.elements.take(tails, mode="clip")
        self._expect(tail_elements == self.rows.value[appends[at]], read_key[read])  # internal
        is_unseen = position[appends] >= seen_by_group[self.group[appends]]
        self._expect(is_unseen, key[appends])  # future-read
        later = np.flatnonzero(self.own[appends])
        first, second = appends[later - 1], appends[later]
        self._expect(position[first] <= position[second], key[first])  # incompatible-order
        is_final: Mask = np.ones(len(position), bool)
        is_final[first] = False
        last_seen = self.order[(self.begin[read_key] + seen - 1)[seen > 0]]
        self._expect(is_final[last_seen], read_key[seen > 0])  # G1b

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
        if self.is_suspect.any():
            self._reread_suspects(appends)
        appends.findings += lost_updates(appends)
        return appends

    def _reread_suspects(self, appends: Appends) -> None:
        """Replace the versions of the suspect keys with those that ``gather_appends`` finds."""
        rows = self.rows
        names = {rows.keys[key] for key in np.flatnonzero(self.is_suspect).tolist()}
        txns = np.unique(rows.txn[self.is_suspect[rows.key]])
        failed, others = txns[txns < 0][::-1], txns[txns >= 0]
        invocations = np.append(self.table.failed[-2 - failed], self.table.invoke[others])
        part = gather_appends(_accesses_to(names, self.table, invocations.tolist()))
        numbers = dict(enumerate(others.tolist()))
        numbers |= {-2 - index: txn for index, txn in enumerate(failed.tolist())}
        for finding in part.findings:
            if finding.kind != "lost-update":
                transactions = tuple(numbers[txn] for txn in finding.transactions)
                appends.findings.append(replace(finding, transactions=transactions))
        for name in names:
            appends.orders.pop(name, None)
        appends.orders |= part.orders
        appends.conflicting = part.conflicting
        reads = np.flatnonzero(self.is_suspect[rows.key[self.reads]]).tolist()
        for read, length in zip(reads, part.read_to, strict=True):
            appends.read_to[read] = length
        for index, element in part.last_elements.items():
            appends.last_elements[reads[index]] = element
        missing = appends.coverage.missing + part.coverage.missing
        appends.coverage = appends.coverage._replace(missing=missing)

    def _coverage(self) -> Coverage:
        rows, end = self.rows, self.table.end
        is_read, due, last = last_reads(rows, self.table.invoke, end, self.own > 0)
        operations = np.count_nonzero(
            np.bincount(rows.txn[rows.txn >= 0], minlength=len(end))[end >= 0]
        )
        is_missing = (self.position[due] >= self.seen[last]) & ~self.is_suspect[rows.key[due]]
        return Coverage(int(operations), len(self.reads), is_read, int(is_missing.sum()))


def _accesses_to(keys: set[Any], history: History, invocations: list[int]) -> History:
    """Return the given transactions, with only their accesses to the keys."""
    completions = filter(None, map(history.completion, invocations))
    events = map(history.at, sorted([*invocations, *completions]))
    return History(
        replace(event, index=index, value=[micro for micro in event.value if micro[1] in keys])
        for index, event in enumerate(events)
    )
