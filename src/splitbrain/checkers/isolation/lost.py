"""Appends that are gone although they were acknowledged.

A read that misses an append may just be stale.  An append is lost if no later read shows it, and if
there is one of these proofs:

- there is only one node, so no lagging replica can have answered;
- a client appended to the same key later, and that append is there without the earlier one.

Levels without real time allow even that, as if the append were still to come.

    >>> from splitbrain.checkers.isolation.appends import gather_appends
    >>> from splitbrain.history.op import Op
    >>> def transaction(*micros):
    ...     return [Op(process=0, type=end, f="txn", value=[*micros]) for end in ("invoke", "ok")]
    >>> history = History([
    ...     *transaction(["append", "x", 1]),
    ...     *transaction(["append", "x", 2]),
    ...     *transaction(["r", "x", [2]]),
    ... ])
    >>> for lost in lost_appends(gather_appends(history), history):
    ...     print(lost.words)
    {0} appended 1 to key x and was acknowledged before {1} began, whose append of 2 is there without it
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from splitbrain.checkers.isolation.appends import Appends, Finding
from splitbrain.history.history import History


class _Read(NamedTuple):
    """A read of a key: when its transaction began, which one that was, and how much it saw."""

    begin: int
    reader: int
    length: int


def lost_appends(appends: Appends, history: History) -> Iterator[Finding]:
    """Each lost append once, with a transaction that shows it."""
    transactions = appends.transactions
    nodes = {history.at(transaction.invoke).node for transaction in transactions}
    only_node = nodes.pop() if len(nodes) == 1 else None
    reads: dict[Any, list[_Read]] = {}
    for reader, key, length in zip(
        appends.read_by, appends.read_key, appends.read_to, strict=True
    ):
        reads.setdefault(key, []).append(_Read(transactions[reader].invoke, reader, length))
    for key, writers in appends.writers.items():
        key_reads = reads.get(key, [])
        # Reads that contradict each other, or themselves, are reported as such.
        if key not in appends.conflicting and all(read.length >= 0 for read in key_reads):
            yield from _lost_appends_of_key(appends, only_node, key, writers, key_reads)


def _lost_appends_of_key(
    appends: Appends,
    only_node: str | None,
    key: Any,
    writers: dict[Any, int],
    reads: Sequence[_Read],
) -> Iterator[Finding]:
    transactions, order = appends.transactions, appends.orders.get(key, ())
    last_seen = dict(zip(order, _last_seen(len(order), reads), strict=True))
    last_read = max(reads, default=None) if only_node else None
    last_writer = max(
        (writers[element] for element in order if writers.get(element, -1) >= 0),
        key=lambda number: transactions[number].invoke,
        default=None,
    )
    for element, writer in writers.items():
        if writer < 0 or (end := transactions[writer].end) < 0:
            continue
        text_start = (
            f"{{0}} appended {element} to key {key} and was acknowledged before {{1}} began"
        )
        if last_read is not None and last_read.begin > max(end, last_seen.get(element, -1)):
            text = (
                f"{text_start}, which read the key from the same node, {only_node}, without it"
            )
            yield Finding("lost-write", key, (writer, last_read.reader), text)
        elif (
            element not in last_seen
            and last_writer is not None
            and transactions[last_writer].invoke > end
        ):
            later_element = next(
                candidate
                for candidate in reversed(order)
                if writers.get(candidate) == last_writer
            )
            text = f"{text_start}, whose append of {later_element} is there without it"
            yield Finding("lost-write", key, (writer, last_writer), text)


def _last_seen(length: int, reads: Sequence[_Read]) -> list[int]:
    """When the last transaction that read each element of a key began."""
    last_begin = [-1] * (length + 1)
    for read in reads:
        last_begin[read.length] = max(last_begin[read.length], read.begin)
    for position in range(length - 1, 0, -1):
        last_begin[position] = max(last_begin[position], last_begin[position + 1])
    return last_begin[1:]
