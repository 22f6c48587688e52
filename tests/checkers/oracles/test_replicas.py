"""Compares the checkers of stored data with their rules, applied to every pair of records."""

from collections import Counter
from itertools import combinations, permutations, product
from random import Random

from msgspec import to_builtins
from msgspec.structs import replace

from splitbrain.checkers.runs.replica_comparison import (
    REPLICA_COMPARISON,
    ComparisonChecker,
    ComparisonRecord,
    Round,
)
from splitbrain.checkers.transactions.evidence import (
    Dump,
    Footprint,
    LockRecord,
    Part,
    TxnStep,
    WriteRecord,
)
from splitbrain.checkers.transactions.invariants import NAMES, InvariantChecker
from splitbrain.systems.minitikv.checkers.replicas import ReplicaChecker

from .calls import (
    NODES,
    Call,
    call_at,
    compare,
    history_of,
    phase,
    succeeded,
    verdict,
    with_seeds,
)

STABLE_S = 3


@with_seeds
def test_replica_comparison(seeds):
    def generate(random):
        values = {entry: dict.fromkeys(NODES, "0") for entry in "ab"}
        rounds, moment = [], 0
        for number in range(random.randint(1, 6)):
            if random.random() < (0.3 if number else 0.9):
                values[random.choice("ab")][random.choice(NODES)] = random.choice(
                    ["1", "2", None]
                )
            differences = {
                e: dict(held) for e, held in values.items() if len({*held.values()}) > 1
            }
            moment += random.randint(1, 3) * 10**9
            rounds.append(
                Round(time_ns=moment, differing=len(differences), differences=differences)
            )
        record = ComparisonRecord(nodes=2, stable_s=STABLE_S, rounds=rounds)
        return [phase(0, "end", **{REPLICA_COMPARISON: to_builtins(record)})]

    def oracle(calls):
        """An entry has diverged if it had the same difference in any long enough last rounds."""
        rounds = calls[0].value[REPLICA_COMPARISON]["rounds"]
        return verdict(
            not any(
                all(each.get("differences", {}).get(entry) == held for each in rounds[first:])
                for entry, held in rounds[-1].get("differences", {}).items()
                for first in range(len(rounds) - 2)
                if rounds[-1]["time_ns"] - rounds[first]["time_ns"] >= STABLE_S * 10**9
            )
        )

    compare(seeds, generate, ComparisonChecker(), oracle)


@with_seeds
def test_replicas_of_regions(seeds):
    def region(random, number):
        skipped = {node: "stopped" for node in (*NODES, "n3") if random.random() < 0.2}
        roots = {
            n: random.choices("ab", [20, 1])[0] for n in (*NODES, "n3") if n not in skipped
        }
        return {"region": number, "index": 1, "roots": roots, "skipped": skipped}

    def generate(random):
        return [
            call_at(random, 20 * n, "replicas", result=[region(random, 1), region(random, 2)])
            for n in range(2)
        ]

    def oracle(calls):
        results = [call.result for call in succeeded(calls, "replicas")]
        roots = [region["roots"].values() for regions in results for region in regions]
        return verdict(
            all(a == b for hashes in roots for a, b in combinations(hashes, 2)),
            results and all(len(region["roots"]) > 1 for region in results[-1]),
        )

    compare(seeds, generate, ReplicaChecker(), oracle)


def damaged_store(random):
    """Return serial transactions and two replicas of their records, after one or two changes."""
    txns, writes, version = [], [], 0
    for start in (10, 20, 30):
        keys = random.sample("ab", random.randint(1, 2))
        steps = [
            TxnStep("get", "a", 1, 0, version),
            *(TxnStep("put", key, start) for key in keys),
        ]
        txns.append(
            Footprint(
                start_ts=start,
                commit_ts=start + 5,
                primary=keys[0],
                path=random.choice(["2pc", "async"]),
                steps=steps,
                prewritten_ns=2,
                commit_asked_ns=random.choices([3, 1], [30, 1])[0],
            )
        )
        writes += [WriteRecord(key, start + 5, start, "put", start) for key in keys]
        version = start + 5 if "a" in keys else version
    replicas = [(writes.copy(), []) for _ in NODES]
    for _ in range(random.randint(0, 2)):
        record, ts = random.choice(writes), random.randrange(5, 40, 5)
        lock = LockRecord(record.key, random.choice(["put", "shared"]), record.start_ts, "a")
        lock = replace(lock, value=record.value, async_commit=random.random() < 0.5)
        added = random.choice(
            [
                [],
                [lock],
                [record, lock, replace(lock, start_ts=ts)],
                [replace(record, commit_ts=ts)],
                [replace(record, value=random.choice([None, 99]))],
                [record, WriteRecord(record.key, ts, ts, "rollback")],
                [record, WriteRecord(record.key, ts + 2, ts - 1, "put", 1)],
                [replace(record, commit_ts=ts, overlapped_rollback=True)],
            ]
        )
        for records, locks in replicas[random.randrange(2) :]:
            records[:] = [each for each in records if each is not record]
            records += [each for each in added if isinstance(each, WriteRecord)]
            locks += [each for each in added if isinstance(each, LockRecord)]
    if random.random() < 0.1:
        txns.reverse()
    parts = [
        Part(
            writes=tuple(records),
            locks=tuple(locks),
            fresh=random.random() < 0.8,
            applied=random.randrange(2),
            resolved_ts=random.choice([0, 20]),
        )
        for records, locks in replicas
    ]
    return txns, parts


def commits(part):
    return [record for record in part.writes if record.kind != "rollback"]


def has_committed(part, key, txn):
    records = commits(part) + [lock for lock in part.locks if lock.async_commit]
    return any((each.key, each.start_ts) == (key, txn.start_ts) for each in records)


def broken_on_replica(txns, part):
    written = {(step.key, txn.start_ts): step.value for txn in txns for step in txn.steps[1:]}
    for a, b in combinations(part.locks, 2):
        yield "I1", a.key == b.key and not a.kind == b.kind == "shared"
    for a in commits(part):
        yield "I2", a.start_ts >= a.commit_ts
    for a, b in permutations(commits(part), 2):
        has_writer = any(txn.start_ts == b.start_ts for txn in txns)
        is_missed = has_writer and b.start_ts < a.commit_ts < b.commit_ts
        yield "I2", a.key == b.key and (a.commit_ts == b.commit_ts or is_missed)
    for a, b in product(commits(part), part.writes):
        is_rollback = b.kind == "rollback" or b.overlapped_rollback
        yield "I3", is_rollback and (a.key, a.start_ts) == (b.key, b.commit_ts)
    for a in (*part.writes, *part.locks):
        value = written.get((a.key, a.start_ts), a.value)
        yield "I5", a.kind == "put" and (a.value is None or a.value != value)
    for lock in part.locks:
        yield "I10", lock.start_ts <= part.resolved_ts


def broken_across_replicas(txns, parts):
    fresh = [part for part in parts if part.fresh]
    records = [record for part in fresh for record in commits(part)]
    for a, b in combinations(records, 2):
        yield "I4", a.start_ts == b.start_ts and a.commit_ts != b.commit_ts
    for txn in txns:
        stored = {a.commit_ts for p in parts for a in commits(p) if a.start_ts == txn.start_ts}
        yield "I4", stored and txn.commit_ts not in stored
        for a in records:
            yield (
                "I6",
                a.key == "a" and 0 < txn.steps[0].commit_ts < a.commit_ts <= txn.start_ts,
            )
        yield "I7", txn.path == "2pc" and txn.commit_asked_ns < txn.prewritten_ns
        keys = [step.key for step in txn.steps[1:]] if txn.path == "async" else [txn.primary]
        yield "I9", not all(has_committed(part, key, txn) for part in fresh for key in keys)
        for at, part in enumerate(fresh):  # a replica that was dumped earlier may be behind
            has_secondary = any(a.start_ts == txn.start_ts for a in commits(part))
            has_primary = any(
                (a.key, a.start_ts) == (txn.primary, txn.start_ts) for a in records
            )
            is_missing = not all(has_committed(later, txn.primary, txn) for later in fresh[at:])
            yield "I4", has_secondary and is_missing and not has_primary
    for a, b in combinations(txns, 2):
        yield "I8", a.start_ts >= b.start_ts
    for a, b in combinations(parts, 2):
        yield "I11", a.applied == b.applied and {*a.writes, *a.locks} != {*b.writes, *b.locks}


@with_seeds
def test_storage_invariants(seeds):
    seen = Counter()
    for seed in seeds:
        txns, parts = damaged_store(Random(seed))
        calls = [Call("txn", n, n + 0.5, ext=txn.ext()) for n, txn in enumerate(txns)]
        calls += [
            Call("dump", 5 + n, 5.5 + n, result=Dump(node=NODES[n], parts=(part,)).plain())
            for n, part in enumerate(parts)
        ]
        rules = [rule for part in parts for rule in broken_on_replica(txns, part)]
        rules += broken_across_replicas(txns, parts)
        expected = {name for name, is_broken in rules if is_broken}
        result = InvariantChecker().check(history_of(calls), {}, None)
        broken = {name for name in NAMES if result.stats.get(name, {}).get("broken")}
        assert (broken, result.verdict) == (expected, verdict(not expected)), (
            seed,
            txns,
            parts,
        )
        seen.update(expected or ["valid"])
    assert seen.keys() == {*NAMES, "valid"}
