"""Decides the weak isolation levels of registers, each with a single rule.

Suppose that T3 reads key x from T1. If T2 also wrote x and is visible to T3, then T2's version must
precede T1's. The levels differ in when T2 is visible to T3:

    monotonic atomic view  T3 read a write of T2 before it read x
    read atomic            T3 read a write of T2
    causal                 there is a path of reads from T2 to T3

In the ``strong-session`` variants of the last two, a client's earlier transactions are also visible
to its later ones. A level holds if and only if these version orders, the reads and (for sessions)
client order form no cycle. See Biswas and Enea, "On the complexity of checking transactional
consistency", and Møldrup and Pavlogiannis, "AWDIT".
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

import msgspec
import numpy as np
import numpy.typing as npt

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.components import (
    Ints,
    Reach,
    matches,
    rows,
    sorted_vertices,
    spread,
)
from splitbrain.checkers.isolation.registers import (
    INITIAL,
    OutOfBudget,
    Registers,
    clients,
    sessions_of,
)

_BATCH: Final = 1 << 20
_PAIR_BYTES: Final = 100
"""The memory needed for a pair of a read and a write to the same key."""


class Orders(msgspec.Struct, frozen=True, eq=False):
    """Pairs of writes to one key, in the order that a third transaction's reads imply.

    Attributes:
        before: the writer of the older version.
        after: the writer of the newer version. If this is INITIAL, the order is impossible.
        key: the number of the key.
        reader: the transaction that read the newer version while the older one was visible to it.
    """

    before: Ints
    after: Ints
    key: Ints
    reader: Ints


def monotonic(registers: Registers) -> Orders:
    """Return the orders implied by what each transaction had read before it read a key."""
    read, writer, first_read = _reads_of_known_writers(registers)
    return _orders(registers, read[read > first_read], writer[read > first_read])


def atomic(registers: Registers, *, sessions: bool) -> Orders:
    """Return the orders implied by all reads of a transaction, and optionally by client order."""
    read, writer, _ = _reads_of_known_writers(registers)
    if sessions:
        own_read, own_writer = _session_writes(registers)
        read, writer = np.concatenate((read, own_read)), np.concatenate((writer, own_writer))
    return _orders(registers, read, writer)


def _session_writes(registers: Registers) -> tuple[Ints, Ints]:
    """Return the reads of keys that the same client wrote earlier, and the last such writer."""
    keys, count = len(registers.keys), len(registers.transactions)
    process, is_acknowledged = clients(registers)
    acknowledged = is_acknowledged[registers.write_by]
    write_by, key = registers.write_by[acknowledged], registers.write_key[acknowledged]
    codes = np.sort((process[write_by] * keys + key) * count + write_by)
    wanted = (
        process[registers.read_by] * keys + registers.read_key
    ) * count + registers.read_by
    index = np.searchsorted(codes, wanted) - 1
    last = codes[index] if len(codes) else wanted
    matching = (index >= 0) & (last // count == wanted // count)
    return np.flatnonzero(matching), last[matching] % count


def _orders(registers: Registers, read: Ints, writer: Ints) -> Orders:
    """Return the orders implied by the given reads, each paired with a visible writer of its key."""
    after = registers.read_from[read]
    is_other = after != writer
    read = read[is_other]
    key, reader = registers.read_key[read], registers.read_by[read]
    return Orders(writer[is_other], after[is_other], key, reader)


def _reads_of_known_writers(registers: Registers) -> tuple[Ints, Ints, Ints]:
    """Find reads of keys written by a transaction that the reader also read from.

    Return the index of each such read, the writing transaction, and the index of the reader's first
    read from that transaction.
    """
    keys, count = len(registers.keys), len(registers.transactions)
    reads_of_writes = np.flatnonzero(registers.read_from != INITIAL)
    pairs, first = np.unique(
        registers.read_by[reads_of_writes] * count + registers.read_from[reads_of_writes],
        return_index=True,
    )
    reader, writer, first_read = pairs // count, pairs % count, reads_of_writes[first]
    write_codes = np.sort(registers.write_by * keys + registers.write_key)
    read_codes = registers.read_by * keys + registers.read_key
    order = np.argsort(read_codes, kind="stable")
    read_codes = read_codes[order]
    writes = np.searchsorted(write_codes, [writer * keys, (writer + 1) * keys])
    reads = np.searchsorted(read_codes, [reader * keys, (reader + 1) * keys])
    fewer_writes = writes[1] - writes[0] <= reads[1] - reads[0]

    # Intersect the written keys with the read keys by looking up the smaller set in the larger.
    pair, index = spread(writes[0][fewer_writes], writes[1][fewer_writes])
    pair = np.flatnonzero(fewer_writes)[pair]
    wanted = reader[pair] * keys + write_codes[index] % keys
    matching_pair, index = matches(read_codes, wanted)
    pair = pair[matching_pair]

    other_pair, other_index = spread(reads[0][~fewer_writes], reads[1][~fewer_writes])
    other_pair = np.flatnonzero(~fewer_writes)[other_pair]
    wanted = writer[other_pair] * keys + read_codes[other_index] % keys
    matching = np.searchsorted(write_codes, wanted) < np.searchsorted(
        write_codes, wanted, side="right"
    )
    pair = np.concatenate((pair, other_pair[matching]))
    index = np.concatenate((index, other_index[matching]))
    return order[index], writer[pair], first_read[pair]


# --- causal -----------------------------------------------------------------------------------------


def causal_by_reads(registers: Registers, before: tuple[Ints, Ints], budget: Budget) -> Orders:
    """Return the orders implied by paths of reads, whose sources and targets are in ``before``.

    Raises:
        OutOfBudget: there are too many pairs of a read and a write to the same key.
    """
    order = np.argsort(registers.write_key, kind="stable")
    ends = np.searchsorted(registers.write_key[order], np.arange(len(registers.keys) + 1))
    low, high = ends[registers.read_key], ends[registers.read_key + 1]
    if (high - low).sum() * _PAIR_BYTES > budget.bytes_max:
        raise OutOfBudget
    read, write = spread(low, high)
    writer, reader = registers.write_by[order[write]], registers.read_by[read]
    reach = Reach(len(registers.transactions), *before)
    visible = (writer != reader) & reach.before(writer, reader)
    return _orders(registers, read[visible], writer[visible])


def causal(registers: Registers, before: tuple[Ints, Ints], budget: Budget) -> Orders:
    """Return the orders implied by paths of reads and client order.

    Args:
        before: the sources and targets of the read and client-order edges, which must be acyclic.

    Raises:
        OutOfBudget: the time or memory budget ran out.
    """
    count = len(registers.transactions)
    sessions = sessions_of(registers)
    session, position = sessions.number, sessions.place
    order = sorted_vertices(count, *before)
    begins, edges = rows(count, before[1])
    sources = before[0][edges]
    session_count = int(session.max(initial=0)) + 1
    width = int(min(session_count, max(16, budget.bytes_max // 8 // (count + 1))))
    columns: list[tuple[Ints, Ints, Ints, Ints]] = []
    for low in range(0, session_count, width):
        clock = np.zeros((count + 1, width), np.int32)  # the last row belongs to INITIAL
        for vertex in order:
            if budget.exceeded():
                raise OutOfBudget
            first, last = begins[vertex], begins[vertex + 1]
            if first < last:
                clock[vertex] = clock[sources[first:last]].max(axis=0)
            if low <= session[vertex] < low + width:
                clock[vertex, session[vertex] - low] = position[vertex]
        columns += _latest_writes(registers, (session, position), clock, low, budget)
    return Orders(*(np.concatenate(column) for column in zip(*columns, strict=True)))


def _latest_writes(
    registers: Registers,
    session_positions: tuple[Ints, Ints],
    clock: npt.NDArray[np.int32],
    low: int,
    budget: Budget,
) -> Iterator[tuple[Ints, Ints, Ints, Ints]]:
    """For each read and session, yield the session's last write to the key that reaches the reader.

    Writes that reach the observed write are omitted. ``clock`` holds, for each session from ``low``
    on, the last position that reaches or equals a transaction.
    """
    (session, position), stride = session_positions, len(registers.transactions) + 1
    session_count = int(session.max(initial=0)) + 1
    writer = registers.write_by
    codes = (registers.write_key * session_count + session[writer]) * stride + position[writer]
    order = np.argsort(codes)
    codes, writer = codes[order], writer[order]
    groups = np.unique(codes // stride)
    begin = registers.read_key * session_count + low
    begin, end = np.searchsorted(
        groups, [begin, begin + min(clock.shape[1], session_count - low)]
    )
    total = np.cumsum(end - begin)
    limits = np.arange(0, total[-1:].sum() + _BATCH, _BATCH)
    batches = np.searchsorted(total, limits, side="right")
    for start, stop in pairwise([0, *batches[1:-1].tolist(), len(total)]):
        if budget.exceeded():
            raise OutOfBudget
        read, group = spread(begin[start:stop], end[start:stop])
        read += start
        reader, source = registers.read_by[read], registers.read_from[read]
        column = groups[group] % session_count
        observed = clock[reader, column - low] - (session[reader] == column)
        latest = clock[source, column - low]
        has_more = observed > latest
        read, group, latest = read[has_more], group[has_more], latest[has_more]
        write = (
            np.searchsorted(codes, groups[group] * stride + observed[has_more], side="right")
            - 1
        )
        in_group = (write >= 0) & (codes[write] // stride == groups[group])
        is_new = in_group & (codes[write] % stride > latest)
        read = read[is_new]
        after, key = registers.read_from[read], registers.read_key[read]
        yield writer[write[is_new]], after, key, registers.read_by[read]
