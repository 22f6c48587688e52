"""Compares the checks for lost data with their definitions, applied to every write and read."""

from dataclasses import replace
from itertools import combinations, permutations, product
from random import Random

import pytest
from msgspec import to_builtins

from splitbrain.checkers.runs.lost_table import LostTableChecker
from splitbrain.checkers.runs.witness_keys import (
    WITNESS_KEYS,
    Witness,
    WitnessKeysChecker,
    WitnessRead,
    WitnessRecord,
)
from splitbrain.checkers.workloads.durability import Durability, DurabilityChecker, Elements
from splitbrain.checkers.workloads.final_reads import FinalReadsChecker
from splitbrain.workloads import lock, predicate
from splitbrain.workloads.durability import single_key

from .calls import (
    NODES,
    Call,
    attempted,
    call_at,
    compare,
    history_of,
    phase,
    subsets,
    succeeded,
    takes_effect,
    verdict,
    with_seeds,
)

CATCH_UP_S = 2


def set_calls(random):
    """Return adds to two keys, and repeated reads on nodes that may be missing some of them."""
    nodes = NODES[: random.randint(1, 2)]
    adds = [
        call_at(random, n, "add", n, key=random.randrange(2), node=random.choice(nodes))
        for n in range(3)
    ]
    applied = [add for add in adds if takes_effect(random, add) and random.random() < 0.9]
    calls = [phase(-50, "main"), *adds, phase(random.uniform(0, 4), "final")]
    for node in nodes:
        stored = [add for add in applied if random.random() < 0.8]
        for key in (0, 1):
            moment = 3
            for _ in range(random.choice([0, 1, 3, 3, 3, 3])):
                moment += 0.1 + random.expovariate(0.6)
                present = applied if random.random() < 0.1 else stored
                result = [add.value for add in present if add.key == key]
                calls.append(
                    Call("read", moment, moment + 0.1, None, result, node=node, key=key)
                )
    return calls


def final_reads(calls, writes):
    _, final = succeeded(calls, "phase")
    quiet = max([final.begin, *(write.end for write in writes)])
    return [read for read in succeeded(calls, "read") if read.begin > quiet]


@with_seeds
def test_durability(seeds):
    def status(write, calls):
        adds = attempted(calls, "add")
        reads = final_reads(calls, adds)
        nodes = {call.node for call in calls if call.f != "phase"}
        last = {read.node: read for read in reads if read.key == write.key}.values()
        missing = [read for read in last if write.value not in read.result]
        first_ends = {
            (read.node, str(read.result)): read.end
            for read in reads[::-1]
            if read.key == write.key
        }
        settled = [
            read
            for read in missing
            if all(
                end + CATCH_UP_S <= read.begin
                for (node, _), end in first_ends.items()
                if node == read.node
            )
        ]
        has_later_write = any(
            other.node == read.node and add.value in other.result and write.precedes(add)
            for read, other, add in product(settled if len(nodes) > 1 else missing, reads, adds)
        )
        return verdict(
            len(settled) < len(nodes) and not has_later_write, len(missing) < len(last)
        )

    def oracle(calls):
        statuses = {status(write, calls) for write in succeeded(calls, "add")}
        return verdict("invalid" not in statuses, "unknown" not in statuses)

    durability = Durability(
        data_type=Elements(), accesses=single_key("add"), catch_up_s=CATCH_UP_S
    )
    compare(seeds, set_calls, DurabilityChecker(durability), oracle)


@pytest.mark.parametrize("scope", ["any-node", "every-node"])
@with_seeds
def test_final_reads(seeds, scope):
    def oracle(calls):
        nodes = {call.node for call in calls if call.f != "phase"}
        readers = [
            {read.node for read in final_reads(calls, writes) if read.key == key}
            for key in (0, 1)
            if (writes := [add for add in succeeded(calls, "add") if add.key == key])
        ]
        return verdict(
            True, all(each >= nodes if scope == "every-node" else each for each in readers)
        )

    compare(seeds, set_calls, FinalReadsChecker(scope, NODES), oracle)


def row_calls(random):
    """Return writes of one row, each of which builds on the previous one or competes with it."""
    calls = [call_at(random, 0, "txn", [["insert", [0, 7], 0]])]
    for new in range(1, random.randint(1, 4)):
        old = random.choice([new - 1, new - 1, random.randrange(new)])
        step = random.choice([["update", [0, 7], [old, new]]] * 3 + [["delete", [0, 7], old]])
        calls.append(call_at(random, new, "txn", [step]))
    for call in calls:
        call.status = random.choice([call.status, "info"])
    return calls


def row_states(order):
    """Return the successive results of a select, or None if a write does not find its old value."""
    states = [[]]
    for call in order:
        ((f, _, value),) = call.value
        old, new = {"insert": (None, value), "update": value, "delete": (value, None)}[f]
        if (len(states) > 1) if f == "insert" else (states[-1] != [[7, old]]):
            return None
        states.append([] if new is None else [[7, new]])
    return states


def lock_calls(random):
    calls = []
    for token in range(3):
        calls.append(call_at(random, 20 * token, "acquire", token))
        if calls[-1].status == "ok" and random.random() < 0.8:
            calls.append(call_at(random, 20 * token + 10, "release", token))
    return calls


def lock_states(order):
    states = [None]
    for call in order:
        if states[-1] != (None if call.f == "acquire" else call.value):
            return None
        states.append(call.value if call.f == "acquire" else None)
    return states


def compare_states(seeds, generate, durability, states_of, read_of):
    """A final read has lost a write if it returns an earlier state that is never the last one."""
    outcomes = set()
    for seed in seeds:
        calls = generate(Random(seed))
        runs = (states_of(order) for subset in subsets(calls) for order in permutations(subset))
        runs = [states for states in runs if states]
        for state in {repr(state): state for states in runs for state in states}.values():
            reads = [read_of(moment, state) for moment in (90, 99)]
            result = DurabilityChecker(durability).check(history_of(calls + reads), {}, None)
            is_lost = all(states[-1] != state for states in runs)
            # Without a lock on the row, a delete can win against an update of the same version.
            is_deleted = state == [] and any(
                c.value[0][0] == "delete" for c in attempted(calls, "txn")
            )
            assert result.verdict == verdict(is_deleted or not is_lost), (seed, state, *calls)
            outcomes.add(result.verdict)
    assert outcomes == {"valid", "invalid"}


@with_seeds
def test_durability_of_rows(seeds):
    def read_of(moment, rows):
        request, result = ([["select", [0, "all"], value]] for value in (None, rows))
        return Call("txn", moment, moment + 1, request, result)

    def generate(random):
        return [replace(call, node="n1") for call in row_calls(random)]

    durability = Durability(
        data_type=predicate._Group(), accesses=predicate._accesses, catch_up_s=1
    )
    compare_states(seeds, generate, durability, row_states, read_of)


@with_seeds
def test_durability_of_locks(seeds):
    def read_of(moment, holder):
        return Call("read", moment, moment + 1, result=holder)

    def generate(random):
        return [replace(call, node="n1") for call in lock_calls(random)]

    durability = Durability(data_type=lock._Holder(), accesses=lock._accesses, catch_up_s=1)
    compare_states(seeds, generate, durability, lock_states, read_of)


@with_seeds
def test_lost_tables(seeds):
    def generate(random):
        calls = [call_at(random, n / 2, "read") for n in range(5)]
        for call in calls:
            if random.random() < 0.3:
                call.status, call.error = "fail", "no-such-table: kv"
        return calls

    def oracle(calls):
        """A replica may get the table late, so all rejections must fit before all successes."""
        return verdict(
            all(
                any(
                    not any(second.precedes(first) for first, second in combinations(order, 2))
                    and [call.status for call in order] == sorted(call.status for call in order)
                    for order in permutations(
                        c for c in calls if c.node == node and (c.error or c.status == "ok")
                    )
                )
                for node in NODES
            )
        )

    compare(seeds, generate, LostTableChecker(), oracle)


@pytest.mark.parametrize("catch_up_s", [None, CATCH_UP_S])
def test_witness_keys(catch_up_s):
    """Try every response of two nodes for two keys, with and without the full wait."""
    responses = list(product(["found", "missing", "error"], repeat=len(NODES)))
    for keys, waited_s in product(product(responses, repeat=2), [0, CATCH_UP_S]):
        written = [
            Witness(
                key=key,
                node="n1",
                written_ns=0,
                is_found="found" in answers,
                misses=[
                    WitnessRead(node, 1, "returned nil")
                    for node, answer in zip(NODES, answers, strict=True)
                    if answer == "missing" and "found" not in answers
                ],
                waited_s=waited_s,
            )
            for key, answers in enumerate(keys)
        ]
        record = WitnessRecord(planned=2, nodes=2, catch_up_s=catch_up_s, written=written)
        history = history_of([phase(0, "end", **{WITNESS_KEYS: to_builtins(record)})])
        if catch_up_s is None:
            is_lost = any("missing" in answers and "found" not in answers for answers in keys)
        else:
            is_lost = waited_s and ("missing", "missing") in keys
        expected = verdict(not is_lost, any("found" in answers for answers in keys))
        assert WitnessKeysChecker().check(history, {}, None).verdict == expected, keys
