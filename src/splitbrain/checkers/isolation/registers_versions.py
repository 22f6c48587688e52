"""The known version orders of registers, as edges between transactions.

If lost updates are forbidden, a transaction that read a value and overwrote it must have written
the next version. The versions of a key therefore form *chains*. The chain that starts with the
initial state comes first, and the order of the others is unknown.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import groupby
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.isolation.appends import Violation, json_excerpt
from splitbrain.checkers.isolation.components import (
    Ints,
    Mask,
    matches,
    spread,
    strong_components,
    tuples,
)
from splitbrain.checkers.isolation.graph import (
    REALTIME,
    RW,
    WR,
    WW,
    GraphBuilder,
    add_times,
    column,
    invocations,
)
from splitbrain.checkers.isolation.registers import INITIAL, OutOfBudget, Registers, written

_REAL_TIME: Final = 2
"""The number of the real-time order, as defined in ``cycles``."""
_NEAR_CHAINS: Final = 4
"""The number of following chains that a chain is compared with to find a contradiction early."""
NEAR_PAIRS: Final = 30_000
"""By default, more chains are compared as long as there are fewer pairs than this."""
PAIR_BYTES: Final = 1_000
"""The memory needed for an unordered pair of chains and everything derived from it."""


def known_graph(registers: Registers) -> GraphBuilder:
    """Collect the edges implied by observed writes, time orders and assumed version orders."""
    builder = GraphBuilder(invocations(registers.transactions))
    writer, reader, read_key = registers.read_from, registers.read_by, registers.read_key
    older, newer, key = registers.older, registers.newer, registers.ordered
    from_write, older_is_write = writer != INITIAL, older != INITIAL
    builder.add(WR, writer[from_write], reader[from_write], read_key[from_write])
    add_times(builder, registers.transactions)
    if not len(older):
        return builder
    builder.add(WW, older[older_is_write], newer[older_is_write], key[older_is_write])
    keys = len(registers.keys)
    codes = writer * keys + read_key
    order = np.argsort(codes)
    pair, read = matches(codes[order], older * keys + key)
    builder.add(RW, reader[order[read]], newer[pair], key[pair])
    return builder


class Chains(msgspec.Struct, frozen=True, eq=False):
    """Chains that begin with a write, sorted by key and by the invocation of their first writer.

    Attributes:
        key: the number of the key.
        first: the writer of the first version.
        last: the writer of the last version.
        end: a stop that follows all readers of the last version that did not overwrite it, or -1 if
            there are none.
        used: the latest invocation among the last version's writer and those readers.
    """

    key: Ints
    first: Ints
    last: Ints
    end: Ints
    used: Ints

    def at(self, places: Ints | Mask) -> Chains:
        return Chains(*(getattr(self, name)[places] for name in self.__struct_fields__))


def add_chains(builder: GraphBuilder, registers: Registers) -> Chains:
    """Add the edges that the chains imply, and return the chains whose order is unknown."""
    keys, is_first = len(registers.keys), registers.read_first
    # Versions are sorted by writer and key, with the initial versions first.
    codes = np.sort((registers.write_by + 1) * keys + registers.write_key)
    codes = np.concatenate((np.arange(keys), codes))
    writer, version_key = codes // keys - 1, codes % keys
    reader, key = registers.read_by[is_first], registers.read_key[is_first]
    version = np.searchsorted(codes, (registers.read_from[is_first] + 1) * keys + key)
    replacement = np.searchsorted(codes, (reader + 1) * keys + key)
    updates = codes[np.minimum(replacement, len(codes) - 1)] == (reader + 1) * keys + key

    next_version: Ints = np.full(len(codes), -1)
    next_version[version[updates]] = replacement[updates]
    head: Ints = np.arange(len(codes))
    head[replacement[updates]] = version[updates]
    while not np.array_equal(farther := head[head], head):
        head = farther

    reader, key, version = reader[~updates], key[~updates], version[~updates]
    is_replaced = next_version[version] >= 0
    builder.add(
        RW, reader[is_replaced], writer[next_version[version[is_replaced]]], key[is_replaced]
    )

    tail = np.flatnonzero(next_version < 0)
    tail = tail[np.bincount(version_key[tail], minlength=keys)[version_key[tail]] > 1]
    end: Ints = np.full(len(codes), -1)
    read_tails = np.intersect1d(tail, version)
    invoke = np.append(builder.invoke, -1)
    end[read_tails] = builder.stops(len(read_tails), np.maximum(invoke[writer[read_tails]], 0))
    reads_tail = end[version] >= 0
    builder.add(RW, reader[reads_tail], end[version[reads_tail]], key[reads_tail])

    used = invoke[writer]
    np.maximum.at(used, version, invoke[reader])
    chains = Chains(version_key[tail], writer[head[tail]], writer[tail], end[tail], used[tail])
    chains = chains.at(np.lexsort((invoke[chains.first], chains.key)))
    is_initial = chains.first == INITIAL
    initial_chains, other_chains = chains.at(is_initial), chains.at(~is_initial)
    initial_chain = initial_chains.at(np.searchsorted(initial_chains.key, other_chains.key))
    for kind, source in ((WW, initial_chain.last), (RW, initial_chain.end)):
        exists = source >= 0
        builder.add(kind, source[exists], other_chains.first[exists], other_chains.key[exists])
    return other_chains


class Choices(msgspec.Struct, frozen=True, eq=False):
    """Conditional edges, which exist if one chain precedes another chain of the same key.

    Choices are numbered from 1, so index 0 of ``first`` and ``second`` is unused.

    Attributes:
        first: the first chain of each choice.
        second: the second chain of each choice.
        source: the source of each edge.
        target: the target of each edge.
        kind: WW or RW.
        key: the number of each edge's key.
        literal: the choice under which each edge exists. It is negative if the second chain must
            precede the first.
    """

    first: Ints
    second: Ints
    source: Ints
    target: Ints
    kind: Ints
    key: Ints
    literal: Ints


def add_choices(
    builder: GraphBuilder,
    registers: Registers,
    chains: Chains,
    time: int,
    memory: int,
    *,
    snapshot: bool,
) -> Choices:
    """Create a choice for each pair of chains of a key, unless real time applies and orders them.

    Two writes that were never read need no choice, because either serial order explains them.
    With ``snapshot`` they do, because their transactions must not overlap.

    Raises:
        OutOfBudget: the choices would need more than ``memory`` bytes.
    """
    count = len(chains.key)
    ends = np.searchsorted(chains.key, chains.key, side="right")
    if time == _REAL_TIME:
        ends = _add_realtime_order(builder, registers, chains, ends)
    if (ends - np.arange(1, count + 1)).sum() * PAIR_BYTES > memory:
        raise OutOfBudget
    first, second = spread(np.arange(1, count + 1), ends)
    if not snapshot:
        is_read = (chains.end >= 0) | (chains.first != chains.last)
        matters = is_read[first] | is_read[second]
        first, second = first[matters], second[matters]
    return choices_between(chains, first, second)


def near_choices(chains: Chains, invoke: Ints, pairs: int) -> Choices:
    """Create choices only for the pairs of chains that are most likely to contradict each other.

    Each chain is paired with the next few chains of its key. The chains that were read longest after
    that are also paired with all chains that began in the meantime. Each of the two rules adds
    about ``pairs`` pairs, or more in a long history.
    """
    following = np.arange(1, len(chains.key) + 1)
    key_end = np.searchsorted(chains.key, chains.key, side="right")
    near_count = max(_NEAR_CHAINS, pairs // (len(following) + 1))
    end = np.minimum(key_end, following + near_count)
    stride = invoke.max(initial=0) + 1
    begin_codes = chains.key * stride + invoke[chains.first]
    unused = np.searchsorted(begin_codes, chains.key * stride + chains.used, side="right")
    extra = np.maximum(np.minimum(key_end, unused + _NEAR_CHAINS) - end, 0)
    order = np.argsort(-extra, kind="stable")
    extended = order[np.cumsum(extra[order]) <= len(following) + pairs]
    end[extended] += extra[extended]
    return choices_between(chains, *spread(following, end))


def choices_between(chains: Chains, first: Ints, second: Ints) -> Choices:
    """Create a choice for each given pair of chain indexes."""
    number = np.arange(1, len(first) + 1)
    edge_columns = []
    for before, after, sign in ((first, second, 1), (second, first, -1)):
        for source, kind in ((chains.last, WW), (chains.end, RW)):
            exists = source[before] >= 0
            earlier, later = before[exists], after[exists]
            ends = source[earlier], chains.first[later]
            kinds = np.full(len(earlier), kind, np.int64)
            edge_columns.append((*ends, kinds, chains.key[earlier], sign * number[exists]))
    columns = (np.concatenate(column) for column in zip(*edge_columns, strict=True))
    return Choices(np.append(-1, first), np.append(-1, second), *columns)


def _add_realtime_order(
    builder: GraphBuilder, registers: Registers, chains: Chains, ends: Ints
) -> Ints:
    """Connect the readers of a chain's last version to the chains that began after it ended.

    For each chain, return the first chain from which on all chains of the key are known to follow it.

    A writer with an unknown outcome has no end, but it committed before any of its readers ended.
    Its chain therefore precedes every chain that began after that, which a choice will establish.
    The chains that follow one of those in real time need no choice.
    """
    invoke, end = builder.invoke, column(registers.transactions, "end")
    stride = max(invoke.max(initial=0), end.max(initial=0)) + 2
    chain_end = np.where(end < 0, stride - 1, end)[chains.last]
    begin_codes = chains.key * stride + invoke[chains.first]
    later: Ints = np.searchsorted(begin_codes, chains.key * stride + chain_end, side="right")
    stops = builder.stops(len(begin_codes), invoke[chains.first])
    builder.add(RW, stops, chains.first, chains.key)
    same_key = chains.key[1:] == chains.key[:-1]
    builder.add(REALTIME, stops[:-1][same_key], stops[1:][same_key], chains.key[1:][same_key])
    has_later = (chains.end >= 0) & (later < ends)
    builder.add(REALTIME, chains.end[has_later], stops[later[has_later]], chains.key[has_later])

    committed = np.full(len(end) + 1, stride - 1)  # the last entry belongs to INITIAL
    np.minimum.at(committed, registers.read_from, end[registers.read_by])
    unknown = np.flatnonzero(end[chains.last] < 0)
    committed_codes = chains.key[unknown] * stride + committed[chains.last[unknown]]
    following = np.searchsorted(begin_codes, committed_codes, side="right")
    earliest_later = np.minimum.accumulate(np.append(later, len(later))[::-1])[::-1]
    later[unknown] = np.minimum(later[unknown], earliest_later[following])
    return later


# --- orders that follow from monotonic access -------------------------------------------------


ASSUMPTIONS: Final = {
    "process": "no client accesses an older version of a key than one it has read or written",
    "realtime": "no transaction accesses an older version of a key than one acknowledged "
    "before the transaction began",
}

_Visit = tuple[int, int, int, int]
"""A key, a transaction, and the writers of the first and last versions that it accessed."""


def assuming(registers: Registers, names: Collection[str]) -> Registers:
    """Add the named ``ASSUMPTIONS`` as version orders, and report cyclic orders as violations.

    A transaction enters a key at the first version that it read or wrote. It leaves the key at the
    last version that it wrote or, if it wrote none, at the version that it read.
    """
    pairs: set[tuple[int, int, int]] = set()
    for key, visits in groupby(_visits(registers), key=lambda visit: visit[0]):
        key_visits = list(visits)
        pairs |= {(key, first, last) for _, _, first, last in key_visits}
        if "realtime" in names:
            pairs |= _realtime_pairs(registers, key_visits)
        if "process" in names:
            pairs |= _client_order_pairs(registers, key_visits)
    pairs |= {(key, INITIAL, older) for key, older, newer in pairs if newer == INITIAL}
    ordered = sorted(pair for pair in pairs if pair[1] != pair[2])
    key, older, newer = np.array(ordered, np.int64).reshape(-1, 3).T
    possible = newer != INITIAL
    return msgspec.structs.replace(
        registers,
        older=older[possible],
        newer=newer[possible],
        ordered=key[possible],
        findings=(*registers.findings, *_cyclic_versions(registers, (key, older, newer))),
    )


def _visits(registers: Registers) -> Iterator[_Visit]:
    """Yield the accesses of each transaction to each key, sorted by key and invocation."""
    visits: dict[tuple[int, int], tuple[int, int]] = {}
    columns = registers.read_by, registers.read_key, registers.read_from
    for txn, key, source in tuples(*(each[registers.read_first] for each in columns)):
        visits[key, txn] = source, source
    for txn, key in tuples(registers.write_by, registers.write_key):
        visits[key, txn] = visits.get((key, txn), (txn, txn))[0], txn
    for key, txn in sorted(visits):
        yield key, txn, *visits[key, txn]


def _client_order_pairs(
    registers: Registers, visits: list[_Visit]
) -> set[tuple[int, int, int]]:
    pairs: set[tuple[int, int, int]] = set()
    latest: dict[int, int] = {}
    for key, txn, first, last in visits:
        transaction = registers.transactions[txn]
        if transaction.process in latest:
            pairs.add((key, latest[transaction.process], first))
        if transaction.end >= 0:
            latest[transaction.process] = last
    return pairs


def _realtime_pairs(registers: Registers, visits: list[_Visit]) -> set[tuple[int, int, int]]:
    """Pair each access with the latest completed accesses, which imply the earlier ones."""
    events = []
    for key, txn, first, last in visits:
        transaction = registers.transactions[txn]
        events.append((transaction.invoke, transaction.invoke, key, first, last))
        if transaction.end >= 0:
            events.append((transaction.end, transaction.invoke, key, first, last))
    pairs: set[tuple[int, int, int]] = set()
    latest: list[tuple[int, int]] = []
    for event, invoke, key, first, last in sorted(events):
        if event == invoke:
            pairs |= {(key, older, first) for _, older in latest}
        else:
            latest = [(end, older) for end, older in latest if end > invoke]
            latest.append((event, last))
    return pairs


def _cyclic_versions(
    registers: Registers, ordered: tuple[Ints, Ints, Ints]
) -> Iterator[Violation]:
    """Yield one violation for each key whose versions form a cycle."""
    import networkx as nx  # slow to import

    key, older, newer = ordered
    codes = key * (len(registers.transactions) + 1) + 1
    ends = np.concatenate((codes + older, codes + newer))
    names, versions = np.unique(ends, return_inverse=True)
    source, target = np.split(versions, 2)
    numbers = strong_components(len(names), source, target)
    on_cycle = (numbers[source] >= 0) & (numbers[source] == numbers[target])
    for number in np.unique(key[on_cycle]).tolist():
        of_key, name = on_cycle & (key == number), registers.keys[number]
        graph = nx.from_edgelist(tuples(older[of_key], newer[of_key]), nx.DiGraph)
        cycle = [version for version, _ in nx.find_cycle(graph)]
        values = [
            json_excerpt(written(registers, version, number)) for version in (*cycle, cycle[0])
        ]
        writers = tuple(version for version in cycle if version != INITIAL)
        text = f"the assumed version order of key {name} is cyclic: {' before '.join(values)}"
        yield Violation("cyclic-versions", name, writers, text)
