"""Does the work of ``appends`` on columns, for the keys of which no single read is wrong.

Each ``_expect`` rules out an anomaly. Every such anomaly involves only one key, so ``appends`` finds
and describes it from the accesses to the keys for which an expectation failed. If a ``require``
fails, ``appends`` reads the whole history, and produces any error message.

The expectations of a key, each with the anomaly that it rules out, are:

- Every read is a prefix of the longest one, apart from its own appends (incompatible-order).
- Each element of that read was appended (garbage-read) by a transaction that did not fail (G1a),
  and occurs once (duplicate-elements).
- The reads of one transaction agree, and end with its earlier appends (internal).
- Before those, they contain none of its own appends (future-read).
- The appends of one transaction appear in the order in which it made them (incompatible-order).
- No read ends between two appends of another transaction (G1b).

An expectation that is too strict only costs time. One that is too weak hides an anomaly, because
``appends`` never sees the reads of that key.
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
        writes, reads: the rows of each kind of access.
        group: for each access, the number of its group.
        own: for each access, the number of earlier appends in its group.
        prefix: for each read, the number of elements before those appends.
        updates: the rows of the reads that an append directly follows in their group.
        order: the rows that appended the elements of each key's longest read, from ``begin[key]``.
        position: for each append, its position in that read, or ``_UNREAD``.
        is_suspect: for each key, whether it may have an anomaly. The other attributes are then
            meaningless for it.
    """

    def __init__(self, table: AppendTable) -> None:
        rows = table.accesses
        self.table = table
        self.rows = rows
        self.writes = np.flatnonzero(rows.is_write)
        self.reads = np.flatnonzero(~rows.is_write)
        require(len(self.writes) > 0 and len(table.elements) > 0)
        codes = rows.txn * len(rows.keys) + rows.key
        by_group = sorting(codes)
        # These three are in the order of ``by_group``.
        begins_group = np.append(True, np.diff(codes[by_group]) != 0)
        is_write = rows.is_write[by_group]
        earlier_appends: Ints = np.cumsum(is_write) - is_write

        first_append = earlier_appends[begins_group]
        self.group, self.own = np.empty((2, len(codes)), np.int64)
        self.group[by_group] = np.cumsum(begins_group) - 1
        self.own[by_group] = earlier_appends - first_append[self.group[by_group]]

        self.prefix = (rows.value - self.own)[self.reads]  # a read's value is its length
        self.is_suspect: Mask = np.zeros(len(rows.keys), bool)
        self._expect(self.prefix >= 0, rows.key[self.reads])  # internal
        np.maximum(self.prefix, 0, out=self.prefix)

        updating = np.flatnonzero(~is_write[:-1] & is_write[1:] & ~begins_group[1:])
        self.updates = by_group[updating][sorting(by_group[updating + 1])]
        self._order_versions(*self._longest_reads())
        self._check_groups(by_group[is_write], first_append)

    def _expect(self, holds: Mask, key: Ints) -> None:
        """Mark ``key[i]`` as suspect wherever ``holds[i]`` is false."""
        self.is_suspect[key[~holds]] = True

    def _longest_reads(self) -> tuple[Ints, Ints]:
        """Return where each key's longest prefix begins in ``elements``, and its length.

        All other reads of the key are expected to agree with it.
        """
        elements = self.table.elements
        prefix = self.prefix
        key = self.rows.key[self.reads]
        first = self.table.first[self.reads]
        length, longest = np.zeros((2, len(self.rows.keys)), np.int64)
        np.maximum.at(length, key, prefix)
        is_longest = prefix == length[key]
        longest[key[is_longest]] = first[is_longest]
        for start in range(0, len(key), _BATCH):
            batch = slice(start, start + _BATCH)
            read, at = spread(first[batch], first[batch] + prefix[batch])
            distance_to_longest = longest[key[batch]] - first[batch]
            agrees = elements[at] == elements[at + distance_to_longest[read]]
            self.is_suspect[key[batch][read[~agrees]]] = True  # incompatible-order
        return longest, length

    def _order_versions(self, longest: Ints, length: Ints) -> None:
        """Find the append of each element of the longest reads."""
        rows = self.rows
        key, at = spread(longest, longest + length)
        # Each pair of an element and a key gets a code. Numbering the elements avoids an overflow.
        _, numbers = np.unique(
            np.append(rows.value[self.writes], self.table.elements[at]), return_inverse=True
        )
        codes = numbers * len(rows.keys) + np.append(rows.key[self.writes], key)
        written, wanted = np.split(codes, [len(self.writes)])
        by_code = sorting(written)
        require(np.diff(written[by_code]) > 0)  # no element is appended twice

        # An element that was never appended gets an arbitrary source, and ``exists`` is false.
        source = by_code.take(search(written[by_code], wanted), mode="clip")
        exists = written[source] == wanted
        self.order = self.writes[source]
        self.begin = offsets(len(rows.keys), key)
        may_have_committed = rows.txn[self.order] >= 0
        self._expect(exists & may_have_committed, key)  # garbage-read, G1a
        copies = np.bincount(source[exists], minlength=len(written))
        self._expect(copies[source] < 2, key)  # duplicate-elements
        self.position = np.full(len(rows.key), _UNREAD)
        self.position[self.order[exists]] = (at - longest[key])[exists]

    def _check_groups(self, appends: Ints, first_append: Ints) -> None:
        """Test the expectations that involve several accesses of one transaction.

        Args:
            appends: the rows of all appends, sorted by group.
            first_append: for each group, where its appends begin in ``appends``.
        """
        reads = self.reads
        prefix = self.prefix
        position = self.position
        group = self.group[reads]
        key = self.rows.key
        read_key = key[reads]

        # All reads of a group have the same prefix.
        prefix_by_group = np.zeros(len(first_append), np.int64)
        prefix_by_group[group] = prefix
        self._expect(prefix_by_group[group] == prefix, read_key)  # internal

        # The rest of each read consists of the earlier appends of its group.
        read, at = spread(first_append[group], first_append[group] + self.own[reads])
        tails = (self.table.first[reads] + prefix - first_append[group])[read] + at
        tail_elements = self.table.elements.take(tails, mode="clip")
        self._expect(tail_elements == self.rows.value[appends[at]], read_key[read])  # internal

        follows_prefix = position[appends] >= prefix_by_group[self.group[appends]]
        self._expect(follows_prefix, key[appends])  # future-read

        # Consecutive appends of a group keep their order. Unread ones have equal positions.
        later = np.flatnonzero(self.own[appends])
        first, second = appends[later - 1], appends[later]
        self._expect(position[first] <= position[second], key[first])  # incompatible-order

        # A prefix ends with the last append of some group.
        is_final: Mask = np.ones(len(position), bool)
        is_final[first] = False
        has_prefix = prefix > 0
        last_in_prefix = self.order[(self.begin[read_key] + prefix - 1)[has_prefix]]
        self._expect(is_final[last_in_prefix], read_key[has_prefix])  # G1b

    def appends(self) -> Appends:
        rows = self.rows
        reads = self.reads
        names = rows.keys
        elements = rows.value[self.order].tolist()
        begin = self.begin.tolist()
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
            read_to=self.prefix.tolist(),
            updates=np.searchsorted(reads, self.updates).tolist(),
            coverage=self._coverage(),
        )
        writes = self.writes
        for key, element, txn in tuples(rows.key[writes], rows.value[writes], rows.txn[writes]):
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
        # Failed transactions are numbered -2, -3 and so on, in both the table and the part.
        failed = txns[txns < 0][::-1]
        others = txns[txns >= 0]
        invocations = np.append(self.table.failed[-2 - failed], self.table.invoke[others])
        part = gather_appends(_accesses_to(names, self.table, invocations.tolist()))
        numbers = dict(enumerate(others.tolist()))
        numbers |= {-2 - index: txn for index, txn in enumerate(failed.tolist())}
        for finding in part.findings:
            if finding.kind != "lost-update":  # the caller finds these for all keys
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
        rows = self.rows
        end = self.table.end
        is_read, due, last = last_reads(rows, self.table.invoke, end, self.own > 0)
        access_counts = np.bincount(rows.txn[rows.txn >= 0], minlength=len(end))
        operations = np.count_nonzero(access_counts[end >= 0])
        # ``_reread_suspects`` adds the missing writes of the suspect keys.
        is_missing = (self.position[due] >= self.prefix[last]) & ~self.is_suspect[rows.key[due]]
        return Coverage(int(operations), len(self.reads), is_read, int(is_missing.sum()))


def _accesses_to(keys: set[Any], history: History, invocations: list[int]) -> History:
    """Return the given transactions, with only their accesses to the keys."""
    completions = filter(None, map(history.completion, invocations))
    events = map(history.at, sorted([*invocations, *completions]))
    return History(
        replace(event, index=index, value=[micro for micro in event.value if micro[1] in keys])
        for index, event in enumerate(events)
    )
