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
    Mask,
    Reach,
    layers,
    matches,
    offsets,
    search,
    sorted_by_time,
    sorting,
    spread,
)
from splitbrain.checkers.isolation.registers import (
    INITIAL,
    OutOfBudget,
    Registers,
    clients,
    sessions_of,
)

_BATCH: Final = 1 << 16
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
    index = search(codes, wanted) - 1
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


def _may_share_more(registers: Registers) -> Mask:
    """Mark the reads whose writer may also have written the key of another read of that reader.

    The test compares sets of keys modulo 53, which rules out most pairs of small transactions.
    """
    read, written = np.zeros((2, len(registers.transactions)), np.int64)
    reader, bits = registers.read_by, 1 << registers.read_key % 53
    np.bitwise_or.at(written, registers.write_by, 1 << registers.write_key % 53)
    np.bitwise_or.at(read, reader, bits)
    repeats = np.bincount(reader, bits, len(read)) != read
    may_share: Mask = repeats[reader] | (read[reader] & written[registers.read_from] != bits)
    return may_share


def _reads_of_known_writers(registers: Registers) -> tuple[Ints, Ints, Ints]:
    """Find reads of keys written by a transaction that the reader also read from.

    Return the index of each such read, the writing transaction, and the index of the reader's first
    read from that transaction.
    """
    keys, count = len(registers.keys), len(registers.transactions)
    reads_of_writes = np.flatnonzero(registers.read_from != INITIAL)
    reads_of_writes = reads_of_writes[_may_share_more(registers)[reads_of_writes]]
    pairs, first = np.unique(
        registers.read_by[reads_of_writes] * count + registers.read_from[reads_of_writes],
        return_index=True,
    )
    reader, writer, first_read = pairs // count, pairs % count, reads_of_writes[first]
    write_codes = np.sort(registers.write_by * keys + registers.write_key)
    read_codes = registers.read_by * keys + registers.read_key
    order = sorting(read_codes)
    read_codes = read_codes[order]
    writes = offsets(count, registers.write_by)[[writer, writer + 1],]
    reads = offsets(count, registers.read_by)[[reader, reader + 1],]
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


def causal_by_reads(
    registers: Registers, before: tuple[Ints, Ints], budget: Budget, times: Ints | None = None
) -> Orders:
    """Return enough of the orders that paths imply to decide whether all of them form a cycle.

    A long history has too many pairs of a read and a write to the same key. The transactions are
    therefore sorted, and each read is paired only with the writes between its writer and itself.
    Other writes cannot be visible to it, or already precede its writer. If no paired write is
    visible, the sorted order satisfies all implied orders. Otherwise the transactions are sorted
    again with the new orders.

    Args:
        before: the sources and targets of the reads, and optionally of client order. They must be
            acyclic.
        times: the approximate time of each transaction; by default its number.

    Raises:
        OutOfBudget: the time or memory budget ran out.
    """
    count = len(registers.transactions)
    position = np.arange(count) if times is None else times
    reach = Reach(count, *before, position)
    is_assumed = registers.older != INITIAL
    source = np.append(before[0], registers.older[is_assumed])
    target = np.append(before[1], registers.newer[is_assumed])
    reads, writers = np.zeros((2, 0), np.int64)
    while len(order := sorted_by_time(count, source, target, position)) == count:
        position = np.empty(count, np.int64)
        position[order] = np.arange(count)
        read, writer = _skipped_writes(registers, position, budget)
        is_visible = reach.before(writer, registers.read_by[read])
        read, writer = read[is_visible], writer[is_visible]
        reads, writers = np.append(reads, read), np.append(writers, writer)
        if not len(read) or (registers.read_from[read] == INITIAL).any():
            break
        source, target = np.append(source, writer), np.append(target, registers.read_from[read])
    return _orders(registers, reads, writers)


def _skipped_writes(registers: Registers, position: Ints, budget: Budget) -> tuple[Ints, Ints]:
    """Pair each read with the other writers of its key between its own writer and its reader."""
    stride = len(position) + 1
    position = np.append(position + 1, 0)  # the last entry belongs to INITIAL
    codes = registers.write_key * stride + position[registers.write_by]
    order = sorting(codes)
    codes, key_code = codes[order], registers.read_key * stride
    low = search(codes, key_code + position[registers.read_from] + 1)
    high = search(codes, key_code + position[registers.read_by])
    if budget.exceeded() or (high - low).sum() * _PAIR_BYTES > budget.bytes_max:
        raise OutOfBudget
    read, write = spread(low, high)
    return read, registers.write_by[order[write]]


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
    layered = list(layers(count, *before))
    rank = np.empty(count, np.int64)
    rank[np.concatenate([rank[:0], *layered])] = np.arange(count)
    # An edge from each transaction to itself keeps its own position in its clock.
    sources, targets = (np.append(ends, np.arange(count)) for ends in before)
    begins, sources = offsets(count, rank[targets]), sources[sorting(rank[targets])]
    session_count = int(session.max(initial=0)) + 1
    width = int(min(session_count, max(16, budget.bytes_max // 8 // (count + 1))))
    columns: list[tuple[Ints, Ints]] = []
    for low in range(0, session_count, width):
        clock = np.zeros((count + 1, width), np.int32)  # the last row belongs to INITIAL
        own = np.flatnonzero((low <= session) & (session < low + width))
        clock[own, session[own] - low] = position[own]
        for layer in layered[1:]:
            if budget.exceeded():
                raise OutOfBudget
            bounds = begins[rank[layer[0]] : rank[layer[-1]] + 2]
            clocks = clock[sources[bounds[0] : bounds[-1]]]
            clock[layer] = np.maximum.reduceat(clocks, bounds[:-1] - bounds[0])
        columns += _latest_writes(registers, (session, position), clock, low, budget)
    read, writer = map(np.concatenate, zip(*columns, strict=True))
    order = sorting(read)
    return _orders(registers, read[order], writer[order])


def _latest_writes(
    registers: Registers,
    session_positions: tuple[Ints, Ints],
    clock: npt.NDArray[np.int32],
    low: int,
    budget: Budget,
) -> Iterator[tuple[Ints, Ints]]:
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
    groups = codes // stride
    groups = groups[np.diff(groups, prepend=-1) > 0]
    group_session = groups % session_count
    by_key = sorting(registers.read_key)  # so that each batch searches only a few writes
    readers, sources = registers.read_by[by_key], registers.read_from[by_key]
    begin = registers.read_key[by_key] * session_count + low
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
        reader, source = readers[read], sources[read]
        column = group_session[group]
        observed = clock[reader, column - low] - (session[reader] == column)
        latest = clock[source, column - low]
        has_more = np.flatnonzero(observed > latest)
        read, group, latest = read[has_more], group[has_more], latest[has_more]
        write = (
            np.searchsorted(codes, groups[group] * stride + observed[has_more], side="right")
            - 1
        )
        is_new = (write >= 0) & (codes[write] > groups[group] * stride + latest)
        yield by_key[read[is_new]], writer[write[is_new]]
