"""Small list-append histories, and brute-force implementations of the level definitions."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from random import Random
from typing import Any

from splitbrain.history.history import History
from splitbrain.history.op import Op

Micros = list[list[Any]]


@dataclass
class Txn:
    """A transaction that ran from ``begin`` to ``end``, with the outcome ``status``."""

    process: int
    begin: float
    end: float
    micros: Micros
    status: str = "ok"


def history(txns: list[Txn]) -> History:
    events = []
    for txn in txns:
        requests = [[f, k, None if f == "r" else v] for f, k, v in txn.micros]
        events.append((txn.begin, txn.process, "invoke", requests))
        completed = txn.micros if txn.status == "ok" else requests
        events.append((txn.end, txn.process, txn.status, completed))
    return History(
        Op(process=process, type=kind, f="txn", value=value)
        for _, process, kind, value in sorted(events, key=lambda event: event[0])
    )


def random_txns(random: Random, most: int = 5) -> list[Txn]:
    """Generate transactions whose reads return prefixes, sometimes stale, of one order per key."""
    txns = [
        Txn(number, begin, end, [], random.choices(["ok", "info", "fail"], [12, 2, 1])[0])
        for number, (begin, end) in enumerate(_spans(random, random.randint(2, most)))
    ]
    orders = _fill_in_requests(random, txns, range(random.randint(1, 3)))
    for number in range(len(txns)):
        _fill_in_reads(random, txns, number, orders)
    _share_clients(random, txns)
    return txns


def _spans(random: Random, count: int) -> list[tuple[float, float]]:
    """Draw (begin, end) pairs, of which either many overlap or only neighboring ones do."""
    times = sorted(random.random() for _ in range(2 * count))
    if random.random() < 0.5:
        random.shuffle(times)
    else:
        for index in range(1, 2 * count - 1, 2):
            if random.random() < 0.5:
                times[index], times[index + 1] = times[index + 1], times[index]
    pairs = zip(times[::2], times[1::2], strict=True)
    return sorted((min(pair), max(pair)) for pair in pairs)


def _fill_in_requests(random: Random, txns: list[Txn], keys: range) -> dict[int, list[int]]:
    """Fill in each transaction's micro-operations, and return an order of the appends per key."""
    orders: dict[int, list[int]] = {key: [] for key in keys}
    for number, txn in enumerate(txns):
        for key in random.sample(keys, random.randint(1, len(keys))):
            if random.random() < 0.6:
                txn.micros.append(["r", key, None])
            if random.random() < 0.6 or not txn.micros:
                elements = [10 * number, 10 * number + 1][: 2 if random.random() < 0.1 else 1]
                txn.micros += [["append", key, element] for element in elements]
                orders[key] += elements
        if random.random() < 0.15:
            txn.micros.append(["r", random.choice(keys), None])
    if random.random() < 0.3:
        for order in orders.values():
            random.shuffle(order)
    return orders


def _fill_in_reads(
    random: Random, txns: list[Txn], number: int, orders: dict[int, list[int]]
) -> None:
    """Fill in the result of each read: other transactions' appends, followed by the reader's."""
    own_appends: dict[int, list[int]] = {key: [] for key in orders}
    for micro in txns[number].micros:
        f, key, value = micro
        if f == "append":
            own_appends[key].append(value)
        else:
            visible_appends = own_appends[key] if random.random() < 0.97 else []
            micro[2] = _observed_elements(random, txns, number, orders[key]) + visible_appends


def _observed_elements(
    random: Random, txns: list[Txn], number: int, order: list[int]
) -> list[int]:
    """Draw the appends of others that a read returns, rarely including those of a failed one."""
    observed = [v for v in order if txns[v // 10].status != "fail" or random.random() < 0.02]
    own_indexes = [index for index, v in enumerate(observed) if v // 10 == number]
    readable_lengths = [
        index for index, v in enumerate(observed, 1) if txns[v // 10].begin < txns[number].end
    ]
    length_max = min(max(readable_lengths, default=0), min(own_indexes, default=len(observed)))
    return observed[: length_max if random.random() < 0.7 else random.randint(0, length_max)]


def _share_clients(random: Random, txns: list[Txn]) -> None:
    """Let some clients run several transactions in sequence, until one has an unknown outcome."""
    last: dict[int, Txn] = {}
    for txn in txns:
        for process, previous in last.items():
            if previous.end < txn.begin and previous.status != "info" and random.random() < 0.5:
                txn.process = process
                break
        last[txn.process] = txn


# --- Adya's definitions, by enumerating all version orders ---------------------


Pairs = set[tuple[int, int]]


@dataclass
class Read:
    """A read by a committed transaction, without that transaction's own trailing appends."""

    reader: int
    key: int
    elements: list[int]
    updating: bool
    """Whether the reader's next access to the key was an append."""


def reads_of(txns: list[Txn]) -> list[Read]:
    reads = []
    for number, txn in enumerate(txns):
        for index, (f, key, value) in enumerate(txn.micros):
            if f != "r" or txn.status != "ok":
                continue
            elements = list(value)
            while elements and elements[-1] // 10 == number:
                elements.pop()
            later_functions = [f for f, k, _ in txn.micros[index + 1 :] if k == key]
            reads.append(Read(number, key, elements, later_functions[:1] == ["append"]))
    return reads


def adya_levels(txns: list[Txn]) -> set[str]:
    """Return the levels for which some version order has none of the proscribed phenomena."""
    levels: set[str] = set()
    reads = reads_of(txns)
    has_wrong_reads = any(_aborted_or_intermediate(txns, read) for read in reads)
    for read in reads:  # failed appends are not part of any order
        read.elements = [v for v in read.elements if txns[v // 10].status != "fail"]
    committed = _committed(txns, reads)
    time_orders = [_ordered_pairs(txns, committed, time) for time in range(3)]
    elements: dict[int, list[int]] = {}
    for number in committed:
        for f, key, value in txns[number].micros:
            if f == "append":
                elements.setdefault(key, []).append(value)
    for orders in _orders(elements, reads):
        ww = {
            (a // 10, b // 10)
            for order in orders.values()
            for a, b in itertools.pairwise(order)
        }
        wr = {(read.elements[-1] // 10, read.reader) for read in reads if read.elements}
        for time, prefix in enumerate(("", "strong-session-", "strong-")):
            if _acyclic(ww | time_orders[time]):
                levels.add(f"{prefix}read-uncommitted")
            if (
                not has_wrong_reads
                and _in_order(txns, orders)
                and _acyclic(ww | wr | time_orders[time])
            ):
                levels.add(f"{prefix}read-committed")
                weaker_levels = _levels_by_missed_versions(txns, reads, orders, ww | wr)
                if not time:
                    levels |= weaker_levels
                elif time == 1 and "monotonic-atomic-view" in weaker_levels:
                    levels.add("strong-session-monotonic-atomic-view")
    return levels


def _aborted_or_intermediate(txns: list[Txn], read: Read) -> bool:
    if any(txns[v // 10].status == "fail" for v in read.elements):
        return True
    if not read.elements:
        return False
    last = read.elements[-1]
    appended = [v for f, k, v in txns[last // 10].micros if f == "append" and k == read.key]
    return appended[-1] != last


def _in_order(txns: list[Txn], orders: dict[int, tuple[int, ...]]) -> bool:
    """Return whether each transaction's appends to a key appear in the order it made them."""
    return all(
        [v for v in order if v // 10 == n] == sorted(v for v in order if v // 10 == n)
        for order in orders.values()
        for n in range(len(txns))
    )


def _levels_by_missed_versions(
    txns: list[Txn], reads: list[Read], orders: dict[int, tuple[int, ...]], dependencies: Pairs
) -> set[str]:
    """Return the satisfied levels that restrict stale reads, given the ww and wr dependencies."""
    levels = set()
    missed = [(read, orders.get(read.key, ())[len(read.elements) :]) for read in reads]
    missed_writers = {(read.reader, v // 10) for read, later in missed for v in later}
    if _acyclic(dependencies | missed_writers):
        levels.add("repeatable-read")
    if not {(b, a) for a, b in missed_writers} & _paths(dependencies):
        levels.add("consistent-view")
    if not any(
        read.updating and later and later[0] // 10 != read.reader for read, later in missed
    ):
        levels.add("cursor-stability")
    if not any(
        first.reader == read.reader and first.elements and first.elements[-1] // 10 == v // 10
        for index, first in enumerate(reads)
        for read, later in missed[index:]
        for v in later
    ):
        levels.add("monotonic-atomic-view")
    return levels


def _committed(txns: list[Txn], reads: list[Read]) -> list[int]:
    """Return the transactions that were acknowledged or whose appends were read."""
    observed = {v // 10 for read in reads for v in read.elements}
    return [n for n, txn in enumerate(txns) if txn.status == "ok" or n in observed]


def _ordered_pairs(txns: list[Txn], committed: list[int], time: int) -> Pairs:
    """Return the pairs of transactions ordered by client (``time`` 1) or by real time (2)."""
    return {
        (a, b)
        for a, b in itertools.permutations(committed, 2)
        if time and txns[a].status == "ok" and txns[a].end < txns[b].begin
        if time == 2 or txns[a].process == txns[b].process
    }


def _paths(pairs: Pairs) -> Pairs:
    """Return the transitive closure of the pairs."""
    reachable = {(a, b) for a, b in pairs if a != b}
    for middle in {a for a, _ in reachable}:
        targets = [b for a, b in reachable if a == middle]
        reachable |= {(a, b) for a, target in reachable if target == middle for b in targets}
    return reachable


def _acyclic(pairs: Pairs) -> bool:
    return all(a != b for a, b in _paths(pairs))


def _orders(
    elements: dict[int, list[int]], reads: list[Read]
) -> Iterator[dict[int, tuple[int, ...]]]:
    """Yield the version orders that explain all reads."""
    possible_orders = []
    for key, values in elements.items():
        prefixes = [tuple(read.elements) for read in reads if read.key == key]
        orders = itertools.permutations(values)
        possible_orders.append(
            [order for order in orders if all(order[: len(v)] == v for v in prefixes)]
        )
    for chosen in itertools.product(*possible_orders):
        yield dict(zip(elements, chosen, strict=True))


# --- Cerone, Bernardi and Gotsman's definitions, in terms of visibility ---------


AXIOMS = {
    "read-atomic": "",
    "causal": "transitive",
    "strong-session-read-atomic": "session",
    "strong-session-causal": "transitive session",
    "update-atomic": "no-conflict",
    "parallel-snapshot-isolation": "transitive no-conflict",
    "prefix": "prefix",
    "snapshot-isolation": "prefix no-conflict",
    "strong-session-snapshot-isolation": "prefix no-conflict session",
    "strong-snapshot-isolation": "prefix no-conflict realtime",
    "serializable": "total",
    "strong-session-serializable": "total session",
    "strong-serializable": "total realtime",
}


def cerone_levels(txns: list[Txn]) -> set[str]:
    """Return the levels whose axioms hold for some transaction order and visibility relation."""
    levels: set[str] = set()
    reads = reads_of(txns)
    if any(_aborted_or_intermediate(txns, read) for read in reads) or not _read_own_appends(
        txns
    ):
        return levels
    committed = _committed(txns, reads)
    time_orders = {
        "session": _ordered_pairs(txns, committed, 1),
        "realtime": _ordered_pairs(txns, committed, 2),
    }
    appends = {n: [(k, v) for f, k, v in txns[n].micros if f == "append"] for n in committed}
    for order in itertools.permutations(committed):
        versions = {
            read.key: [(n, v) for n in order for k, v in appends[n] if k == read.key]
            for read in reads
        }
        if any(
            [v for _, v in versions[read.key][: len(read.elements)]] != read.elements
            for read in reads
        ):
            continue
        read_from = {(read.elements[-1] // 10, read.reader) for read in reads if read.elements}
        missed_pairs = {
            (n, read.reader)
            for read in reads
            for n, _ in versions[read.key][len(read.elements) :]
            if n != read.reader
        }
        all_pairs = set(itertools.combinations(order, 2))
        for level in AXIOMS.keys() - levels:
            visible_pairs = _visible_pairs(
                read_from, all_pairs, appends, time_orders, AXIOMS[level]
            )
            if visible_pairs <= all_pairs and not visible_pairs & missed_pairs:
                levels.add(level)
    return levels


def _read_own_appends(txns: list[Txn]) -> bool:
    """Return whether every read includes all earlier appends of its own transaction."""
    return all(
        [v for v in value if v // 10 == number]
        == [v for f2, k2, v in txn.micros[:index] if f2 == "append" and k2 == key]
        for number, txn in enumerate(txns)
        if txn.status == "ok"
        for index, (f, key, value) in enumerate(txn.micros)
        if f == "r"
    )


def _visible_pairs(
    pairs: Pairs,
    all_pairs: Pairs,
    appends: dict[int, list[tuple[int, int]]],
    time_orders: dict[str, Pairs],
    axioms: str,
) -> Pairs:
    """Return all pairs in which the second transaction must see the first."""
    for time in time_orders.keys() & axioms.split():
        pairs = pairs | time_orders[time]
    if "total" in axioms:
        return pairs | all_pairs
    if "no-conflict" in axioms:
        keys = {n: {k for k, _ in micros} for n, micros in appends.items()}
        pairs = pairs | {(a, b) for a, b in all_pairs if keys[a] & keys[b]}
    if "prefix" in axioms:
        pairs = pairs | {(a, d) for a, b in all_pairs for c, d in pairs if b == c}
    return _paths(pairs) if "transitive" in axioms else pairs
