"""All isolation levels of lists, registers and rows, by trying every order of commits.

The checkers take a result apart to find its writers, and can lose evidence on the way. This oracle
works in the other direction: it computes every value that a read could have returned, and compares
whole values. It also executes the transactions serially, to confirm its own verdict.
"""

from functools import partial
from itertools import combinations, islice, pairwise, permutations, product
from math import prod
from typing import NamedTuple

from splitbrain.checkers.isolation.levels import LEVELS, stronger, weaker

from .histories import Malformed, Subject, draw, draw_status
from .objects import without_reads

READS = ("r", "select")
PREFIXES = ("", "strong-session-", "strong-")
ROW_READS_MAX = 6
EXPLANATIONS_MAX = 32
"""Absent rows can have millions of explanations. The oracle then refutes only serializability."""


class Impossible(Exception):
    """An update or a delete did not find its old value."""


def written(value, micro):
    """Return the value of a key after a write."""
    f, _, argument = micro
    if f == "append":
        return [*(value or ()), argument]
    if f == "w":
        return argument
    old, new = {"insert": (None, argument), "update": argument, "delete": (argument, None)}[f]
    if value != old:
        raise Impossible
    return new


def matches(condition, key, value):
    group, _, low, high = condition
    return key[0] == group and value is not None and low <= value <= high


def executed(state, micro, empty):
    """Apply a micro-operation to the state, and return it with its result."""
    f, key, _ = micro
    if f == "r":
        return f, key, state.get(key, empty)
    if f == "select":
        return (
            f,
            key,
            sorted((row[1], value) for row, value in state.items() if matches(key, row, value)),
        )
    state[key] = written(state.get(key), micro)
    return micro


def is_serial(order, empty):
    state = {}
    for txn in order:
        for f, key, value in txn.value:
            result = executed(state, (f, key, value), empty)[2]
            if txn.status == "ok" and result != (sorted(value) if f == "select" else value):
                return False
    return True


def versions_of(order, empty):
    """Return the writer and value of each key's versions, starting with the initial one."""
    versions = {}
    for txn in order:
        for micro in txn.value:
            if micro[0] not in READS:
                line = versions.setdefault(micro[1], [(None, empty)])
                _, before = line.pop() if line[-1][0] is txn else line[-1]
                line.append((txn, written(before, micro)))
    return versions


class Read(NamedTuple):
    """One explanation of what a transaction read from one key."""

    txn: object
    step: int
    key: object
    writer: object = None
    missed: tuple = ()
    sees_own_writes: bool = True
    is_returned: bool = True
    loses_update: bool = False


def explanations(txn, step, key, line, fits):
    """Yield each version of a key that fits a read, after some of the reader's own writes."""
    own = [micro for micro in txn.value[:step] if micro[1] == key and micro[0] not in READS]
    later = [f for f, other, _ in txn.value[step + 1 :] if other == key]
    is_list = line[0][1] == []
    # A write of a row names the old value, so it also conflicts with a later stale read (G-cursor).
    is_updated = later[:1] not in ([], ["r"]) or (isinstance(key, tuple) and bool(own))
    if not is_list:
        for micro in own:
            f, _, argument = micro
            if fits(None if f == "delete" else argument[1] if f == "update" else argument):
                yield Read(txn, step, key, sees_own_writes=micro is own[-1])
    for at, (writer, value) in enumerate(line):
        following = [other for other, _ in line[at + 1 :]]
        for count in range(len(own) + 1 if is_list else 1):
            seen = value + [element for _, _, element in own[:count]] if is_list else value
            if writer is not txn and fits(seen):
                yield Read(
                    txn,
                    step,
                    key,
                    writer,
                    tuple(other for other in following if other is not txn),
                    sees_own_writes=count == len(own),
                    loses_update=is_updated and following[:1] != [txn],
                )


def choices(txn, versions, empty):
    """Yield the explanations of each read. A select reads every row of its group."""
    for step, (f, key, result) in enumerate(txn.value):
        if f == "r":
            line = versions.get(key, [(None, empty)])
            yield list(explanations(txn, step, key, line, [result].__contains__))
        elif f == "select":
            for number, value in result:
                row = (key[0], number)
                if (
                    row in versions
                    and matches(key, row, value)
                    and result.count((number, value)) == 1
                ):
                    yield list(
                        explanations(txn, step, row, versions[row], [value].__contains__)
                    )
                else:
                    yield []
            for row, line in versions.items():
                if row[0] == key[0] and row[1] not in dict(result):
                    reads = explanations(txn, step, row, line, partial(is_absent, key, row))
                    yield [
                        read._replace(is_returned=False, loses_update=False) for read in reads
                    ]


def is_absent(condition, key, value):
    return not matches(condition, key, value)


def replacements(versions):
    """Yield the reads of updates and deletes, which have seen the version that they replace."""
    for key, line in versions.items():
        for (writer, _), (txn, _) in pairwise(line[1:] if isinstance(key, tuple) else ()):
            yield Read(txn, [other for _, other, _ in txn.value].index(key), key, writer)


def closure(pairs):
    while more := {(a, d) for a, b in pairs for c, d in pairs if b is c} - pairs:
        pairs = pairs | more
    return pairs


def levels_of(order, versions, reads):
    """Yield the levels that hold with this order of commits and these explanations of the reads."""
    reads = [*replacements(versions), *reads]
    earlier = set(combinations(order, 2))
    real_time = {(a, b) for a, b in permutations(order, 2) if a.precedes(b)}
    times = [set(), {(a, b) for a, b in real_time if a.process == b.process}, real_time]
    seen = {(read.writer, read.txn) for read in reads if read.writer}
    missed = {(writer, read.txn) for read in reads for writer in read.missed}
    overwritten = {
        (a, b) for line in versions.values() for (a, _), (b, _) in combinations(line[1:], 2)
    }
    is_monotonic = not any(
        first.txn is second.txn
        and (first.step < second.step or (first.step, first.key) == (second.step, second.key))
        and first.writer in second.missed
        for first, second in combinations(reads, 2)
    )
    sees_own_writes = all(read.sees_own_writes for read in reads)
    has_registers = any(micro[0] == "w" for txn in order for micro in txn.value)
    missed_items = {(w, read.txn) for read in reads if read.is_returned for w in read.missed}

    def prefixes(pairs):
        return pairs | {(a, d) for a, b in earlier for c, d in pairs if b is c}

    for prefix, time in zip(PREFIXES, times, strict=True):
        if not time <= earlier:
            return
        must_see = {
            "read-atomic": seen | time,
            "causal": closure(seen | time),
            "update-atomic": seen | overwritten,
            "parallel-snapshot-isolation": closure(seen | overwritten),
            "prefix": prefixes(seen),
            "snapshot-isolation": prefixes(seen | overwritten | time),
            "serializable": earlier,
        }
        holds = {
            name: sees_own_writes and not missed & pairs for name, pairs in must_see.items()
        }
        holds |= {
            "read-committed": True,
            "monotonic-atomic-view": is_monotonic,
            "cursor-stability": not any(read.loses_update for read in reads),
            "consistent-view": not missed & must_see["parallel-snapshot-isolation"],
            "repeatable-read": is_monotonic
            and not missed_items & earlier
            and (sees_own_writes or not has_registers),
        }
        yield from (prefix + name for name in holds if holds[name] and prefix + name in LEVELS)


def commit_orders(txns):
    certain = [txn for txn in txns if txn.status == "ok"]
    unknown = [txn for txn in txns if txn.status == "info"]
    for count in range(len(unknown) + 1):
        for committed in combinations(unknown, count):
            yield from permutations([*certain, *committed])


def require_distinct_writes(txns):
    micros = [micro for txn in txns for micro in txn.value if micro[0] not in READS]
    values = [
        (key, value[1] if f == "update" else value) for f, key, value in micros if f != "delete"
    ]
    inserts = [key for f, key, _ in micros if f == "insert"]
    rows = [row for _, row in {key for _, key, _ in micros if isinstance(key, tuple)}]
    if any(len(set(items)) < len(items) for items in (values, inserts, rows)):
        raise Malformed


def may_lose_update(txns):
    """Return whether two writes that may have committed replace the same version of a row."""
    replaced = [
        (key, value[0] if f == "update" else value)
        for txn in txns
        for f, key, value in txn.value
        if f in ("update", "delete") and txn.status != "fail"
    ]
    return len(set(replaced)) < len(replaced)


def oracle(empty, txns):
    require_distinct_writes(txns)
    holding, serial, is_exhaustive = set(), [], True
    for order in commit_orders(txns):
        try:
            versions = versions_of(order, empty)
        except Impossible:
            continue
        serial.append(is_serial(order, empty))
        readers = [txn for txn in order if txn.status == "ok"]
        possible = [
            [read for read in reads if read.writer not in order[order.index(txn) :]]
            for txn in readers
            for reads in choices(txn, versions, empty)
        ]
        is_exhaustive &= prod(map(len, possible)) <= EXPLANATIONS_MAX
        for reads in islice(product(*map(reversed, possible)), EXPLANATIONS_MAX):
            holding.update(*map(weaker, levels_of(order, versions, reads)))
        if len(holding) == len(LEVELS):
            break
    if not is_exhaustive:
        return (
            dict.fromkeys(LEVELS) | dict.fromkeys(holding, True) | {"serializable": any(serial)}
        )
    assert any(serial) == ("serializable" in holding)
    # Without a version order, the levels that allow lost updates are not defined.
    has_order = serial and not may_lose_update(txns)
    defined = stronger(["read-committed" if has_order else "cursor-stability"])
    verdicts = {level: False if level in defined else None for level in LEVELS}
    if empty == []:
        verdicts |= read_uncommitted(txns)
    return verdicts | dict.fromkeys(holding, True)


def read_uncommitted(txns):
    """Decide the levels at which reads only reveal the order of appends, if they agree on one."""
    levels = [f"{prefix}read-uncommitted" for prefix in PREFIXES]
    reads = [
        (txn, key, value)
        for txn in txns
        if txn.status == "ok"
        for f, key, value in txn.value
        if f == "r"
    ]
    if any(len(set(value)) < len(value) for _, _, value in reads):
        return dict.fromkeys(levels, False)
    writers = {
        (key, value): txn for txn in txns for f, key, value in txn.value if f == "append"
    }
    overwritten = {
        (writers.get((key, first)), writers.get((key, second)))
        for txn, key, value in reads
        for first, second in combinations(value, 2)
    }
    pairs = {
        (a, b)
        for a, b in overwritten
        if a and b and a is not b and "fail" not in (a.status, b.status)
    }
    real_time = {(a, b) for a, b in permutations(txns, 2) if a.precedes(b)}
    times = [set(), {(a, b) for a, b in real_time if a.process == b.process}, real_time]
    return {
        level: False
        for level, time in zip(levels, times, strict=True)
        if any(a is b for a, b in closure(pairs | time))
    }


def access(write, random, state, fresh):
    return random.choice(["r", write]), random.choice([0, 0, 1]), fresh


def row_access(random, state, fresh):
    if random.random() < 0.45:
        return "select", (0, "between", 0, random.choice([8, 50])), None
    live = [key for key, value in state.items() if value is not None]
    if len(live) < random.randint(1, 2):
        return "insert", (0, fresh), fresh
    key = random.choice(live)
    return random.choice([("update", key, (state[key], fresh)), ("delete", key, state[key])])


def generate(draw_micro, empty, random):
    """Return serial transactions. They use few keys, so that many read their own writes."""
    state, txns, unused = {}, [], random.sample(range(16), 16)
    for _ in range(4):
        own, (status, takes_effect) = dict(state), draw_status(random)
        micros = [
            executed(own, draw_micro(random, own, unused.pop()), empty)
            for _ in range(random.randint(2, 3))
        ]
        txns.append(draw(random, "txn", micros, status=status))
        state = own if takes_effect else state
    functions = [f for txn in txns for f, _, _ in txn.value]
    is_expensive = functions.count("select") * functions.count("insert") > ROW_READS_MAX
    has_reads = any(f in READS for txn in txns if txn.status == "ok" for f, _, _ in txn.value)
    return txns if has_reads and not is_expensive else generate(draw_micro, empty, random)


def subject(draw_micro, empty):
    return Subject(
        partial(generate, draw_micro, empty),
        partial(oracle, empty),
        "level",
        request=without_reads,
    )


SUBJECTS = {
    "list-append": subject(partial(access, "append"), []),
    "rw-register": subject(partial(access, "w"), None),
    "predicate": subject(row_access, None),
}
