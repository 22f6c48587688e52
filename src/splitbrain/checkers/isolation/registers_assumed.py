"""Version orders of registers that follow if the database promises monotonic access.

    process   no client accesses an older version of a key than it had read or written before
    realtime  nobody accesses an older version than a transaction that was acknowledged before

A transaction enters a key at the version that it read or wrote first, and leaves it at the one that it
wrote last, or else read.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import groupby
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.isolation.appends import Finding, shown
from splitbrain.checkers.isolation.components import Ints, strong_components, tuples
from splitbrain.checkers.isolation.registers import INITIAL, Registers, written

ASSUMPTIONS: Final = {
    "process": "no client accesses an older version of a key than it had read or written before",
    "realtime": "no transaction accesses an older version of a key than one that was acknowledged "
    "before it began",
}

_Visit = tuple[int, int, int, int]
"""A key, a transaction, and the writers of the versions at which it entered and left the key."""


def assuming(registers: Registers, names: Collection[str]) -> Registers:
    """The registers with the assumed version orders; cyclic orders become findings."""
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
    """The accesses of each transaction to each key, sorted by key and invocation."""
    visits: dict[tuple[int, int], tuple[int, int]] = {}
    columns = registers.read_by, registers.read_key, registers.read_from
    for txn, key, source in tuples(*(column[registers.read_first] for column in columns)):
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
    """Pairs with the latest completed accesses only: earlier ones are older anyway."""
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
) -> Iterator[Finding]:
    """One finding for each key whose versions form a cycle."""
    import networkx as nx  # takes long to load

    key, older, newer = ordered
    codes = key * (len(registers.transactions) + 1) + 1
    ends = np.concatenate((codes + older, codes + newer))
    names, versions = np.unique(ends, return_inverse=True)
    source, target = np.split(versions, 2)
    numbers = strong_components(len(names), source, target)
    on_cycle = (numbers[source] >= 0) & (numbers[source] == numbers[target])
    for number in np.unique(key[on_cycle]).tolist():
        of_key, name = on_cycle & (key == number), registers.keys[number]
        graph = nx.DiGraph(tuples(older[of_key], newer[of_key]))
        cycle = [version for version, _ in nx.find_cycle(graph)]
        values = [shown(written(registers, version, number)) for version in (*cycle, cycle[0])]
        writers = tuple(version for version in cycle if version != INITIAL)
        text = f"key {name} held {' before '.join(values)}"
        yield Finding("cyclic-versions", name, writers, text)
