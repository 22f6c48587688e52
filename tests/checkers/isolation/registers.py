"""Small register histories, and brute-force implementations of the level definitions."""

from __future__ import annotations

import itertools
from random import Random
from typing import Any

from .schedules import Txn

State = dict[int, int]
INITIAL = -1


def random_txns(random: Random, most: int = 5) -> list[Txn]:
    """Generate transactions that usually read one state, sometimes an old one, rarely anything."""
    clients = [random.randint(1, 2) for _ in range(random.randint(2, 4))]
    clients = clients[: most if sum(clients) <= most else 2]
    schedule = [client for client, count in enumerate(clients) for _ in range(2 * count)]
    random.shuffle(schedule)
    txns: list[Txn] = []
    running: dict[int, Txn] = {}
    for time, client in enumerate(schedule):
        if client in running:
            running.pop(client).end = time
        else:
            running[client] = Txn(client, time, time, [])
            txns.append(running[client])
    keys = range(random.randint(1, 3))
    states: list[State] = [{}]
    anomaly_chance = random.choice([0.0, 0.0, 0.1, 0.3])
    for number, txn in sorted(
        enumerate(txns), key=lambda item: random.uniform(item[1].begin, item[1].end)
    ):
        txn.status = random.choices(["ok", "info", "fail"], [14, 2, 1])[0]
        state = dict(random.choice(states) if random.random() < 0.3 else states[-1])
        writes: State = {}
        for key in random.choices(keys, k=random.randint(1, 4)):
            if random.random() < 0.55 or (key in writes and random.random() < 0.9):
                if random.random() < anomaly_chance:
                    state = dict(random.choice(states))
                txn.micros.append(["r", key, state.get(key)])
            else:
                value = 10 * number + len(txn.micros)
                txn.micros.append(["w", key, value])
                state[key] = writes[key] = value
        if txn.status != "fail" or random.random() < 0.3:
            states.append({**states[-1], **writes})
    if random.random() < anomaly_chance / 2:  # any value ever written, even if overwritten
        micro = random.choice(random.choice(txns).micros)
        written_values = [
            value for txn in txns for f, key, value in txn.micros if (f, key) == ("w", micro[1])
        ]
        if micro[0] == "r" and written_values:
            micro[2] = random.choice(written_values)
    return txns


def ordered_pairs(txns: list[Txn], time: int) -> set[tuple[int, int]]:
    """Return the pairs of transactions ordered by client (``time`` 1) or by real time (2)."""
    return {
        (first, second)
        for first, second in itertools.permutations(range(len(txns)), 2)
        if time and txns[first].status == "ok" and txns[first].end < txns[second].begin
        if time == 2 or txns[first].process == txns[second].process
    }


def assumed_pairs(txns: list[Txn], time: int) -> set[tuple[int, int]]:
    """Return the pairs of writers whose versions are ordered if access is monotonic."""
    writer_of = writers(txns)
    first_versions, last_versions = {}, {}
    for number, txn in enumerate(txns):
        for f, key, value in txn.micros:
            if f == "w" or txn.status == "ok":
                source = number if f == "w" else writer_of[value]
                first_versions.setdefault((number, key), source)
                if f == "w" or (number, key) not in last_versions:
                    last_versions[number, key] = source
    pairs = {(first_versions[visit], last_versions[visit]) for visit in first_versions}
    for first, second in ordered_pairs(txns, time):
        for key in range(3):
            if (first, key) in last_versions and (second, key) in first_versions:
                pairs.add((last_versions[first, key], first_versions[second, key]))
    return {(first, second) for first, second in pairs if first != second}


def writers(txns: list[Txn]) -> dict[Any, int]:
    writer_of = {
        v: number for number, txn in enumerate(txns) for f, _, v in txn.micros if f == "w"
    }
    return {None: INITIAL, **writer_of}


# --- serializability and snapshot isolation: try every execution order
# -------------------------------


def is_explainable(txns: list[Txn], *, snapshot: bool, time: int, versions: int = 0) -> bool:
    """Return whether some order of begins and commits explains all reads."""
    time_order = ordered_pairs(txns, time)
    required = {number for number, txn in enumerate(txns) if txn.status == "ok"}
    version_order = assumed_pairs(txns, versions) if versions else set()

    def search(state: State, running: dict[int, State], committed: tuple[int, ...]) -> bool:
        if required <= {*committed}:
            return follows((INITIAL, *committed), version_order)
        for number, begin_state in running.items():
            writes = {key: value for f, key, value in txns[number].micros if f == "w"}
            still_running = {other: view for other, view in running.items() if other != number}
            if all(begin_state.get(key) == state.get(key) for key in writes) and search(
                {**state, **writes}, still_running, (*committed, number)
            ):
                return True
        return (snapshot or not running) and any(
            search(state, {**running, number: state}, committed)
            for number, txn in enumerate(txns)
            if number not in committed and number not in running and txn.status != "fail"
            if all(earlier in committed for earlier, later in time_order if later == number)
            if txn.status != "ok" or _fits(txn, state)
        )

    return search({}, {}, ())


def follows(order: tuple[int, ...], pairs: set[tuple[int, int]]) -> bool:
    """Return whether an order respects every pair whose two members it contains."""
    position = {number: index for index, number in enumerate(order)}
    return all(
        position[first] < position[second]
        for first, second in pairs
        if {first, second} <= position.keys()
    )


def _fits(txn: Txn, state: State) -> bool:
    state = dict(state)
    for f, key, value in txn.micros:
        if f == "w":
            state[key] = value
        elif state.get(key) != value:
            return False
    return True


# --- weaker levels: axioms on the commit order
# --------------------------------------------------------

Reads = list[list[tuple[int, int]]]
"""For each transaction, the (key, writer) of each read of another's write, in order."""


def is_permitted(txns: list[Txn], *, rule: str, time: int, versions: int = 0) -> bool:
    """Return whether some commit order obeys the rule (committed, monotonic, atomic or causal)."""
    reads = _reads(txns, repeatable=rule in ("atomic", "causal"))
    if reads is None:
        return False
    committed = {number for number, txn in enumerate(txns) if txn.status == "ok"}
    committed |= {source for observed in reads for _, source in observed if source != INITIAL}
    time_order = {
        (earlier, later)
        for earlier, later in ordered_pairs(txns, time)
        if {earlier, later} <= committed
    }
    visible = time_order | {
        (source, number) for number, observed in enumerate(reads) for _, source in observed
    }
    required = set(visible) | (assumed_pairs(txns, versions) if versions else set())
    if rule == "causal":
        for middle, earlier, later in itertools.product(committed, repeat=3):
            if (earlier, middle) in visible and (middle, later) in visible:
                visible.add((earlier, later))
    if rule != "committed":
        required |= _implied_version_orders(txns, reads, visible, in_order=rule == "monotonic")
    orders = itertools.permutations(committed)
    return any(follows((INITIAL, *order), required) for order in orders)


def _reads(txns: list[Txn], *, repeatable: bool) -> Reads | None:
    """Return the reads, or None if one saw an uncommitted value or violates ``repeatable``."""
    writer_of = writers(txns)
    last_writes = {
        (number, k): v for number, txn in enumerate(txns) for f, k, v in txn.micros if f == "w"
    }
    reads: Reads = []
    for number, txn in enumerate(txns):
        observed: list[tuple[int, int]] = []
        state: dict[int, Any] = {}
        own_values = set()
        for f, key, value in txn.micros if txn.status == "ok" else ():
            if f == "w":
                own_values.add(value)
            elif repeatable and state.get(key, value) != value:
                return None
            elif value not in own_values:
                source = writer_of[value]
                if source == number or (source != INITIAL and txns[source].status == "fail"):
                    return None
                if source != INITIAL and last_writes[source, key] != value:
                    return None
                observed.append((key, source))
            state[key] = value
        reads.append(observed)
    return reads


def _implied_version_orders(
    txns: list[Txn],
    reads: Reads,
    visible: set[tuple[int, int]],
    *,
    in_order: bool,
) -> set[tuple[int, int]]:
    """Return the pairs of writers of a key: one visible to a reader, then the one it read from."""
    written_keys = {
        (number, k) for number, txn in enumerate(txns) for f, k, _ in txn.micros if f == "w"
    }
    pairs = set()
    for number, observed in enumerate(reads):
        for index, (key, source) in enumerate(observed):
            others = {writer for _, writer in observed[:index]}
            if not in_order:
                others |= {writer for writer, reader in visible if reader == number}
            pairs |= {
                (writer, source)
                for writer in others
                if writer != source and (writer, key) in written_keys
            }
    return pairs
