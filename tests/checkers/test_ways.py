"""Every way to check a history gives the same verdict: whole, in columns, in parts and early."""

from collections import Counter
from functools import partial
from random import Random

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.checkers.early import EarlyCheck
from splitbrain.checkers.isolation.levels import LEVELS
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.checkers.observations import unchecked
from splitbrain.checkers.split import keys, parts, rounds
from splitbrain.env.random import Random as Streams
from splitbrain.history.edn import write_edn
from splitbrain.history.history import History, renumbered
from splitbrain.history.jsonl import write_history
from splitbrain.history.op import Op
from splitbrain.runner import catalog
from splitbrain.runner.checking import check
from splitbrain.runner.checking.evaluation import make_checker
from splitbrain.runner.checking.options import CheckOptions
from tests.checkers.isolation.schedules import Txn, history, random_txns

FUNCTIONS = {
    "register": ("read", "write"),
    "cas-register": ("read", "write", "cas"),
    "kv": ("read", "write", "append", "delete"),
}
SESSION_LEVELS = [level for level in LEVELS if "session" in level]


def registers(random):
    """Use one key after another, and then access some of them again."""
    model, ops = random.choice(list(FUNCTIONS)), []
    is_unwritten = random.random() < 0.1
    for key in range(3):
        shape = HistoryProfile(
            calls=random.randint(1, 8),
            processes=3,
            functions=("read",) if is_unwritten else FUNCTIONS[model],
            values=random.choice([0, 3]),
            crash=0.1,
            refuse=0.05,
        )
        own = synthetic(Streams(random.randrange(1 << 30)).stream("ops"), shape)
        ops += [replace(op, key=key, process=100 * key + op.process) for op in own]
    for _ in range(random.randint(0, 3)):
        key = random.randrange(2)
        values = [op.value for op in ops if (op.key, op.type) == (key, "ok") and op.f != "cas"]
        value = random.choice([None, *values][-random.choice([1, 2, 9]) :])
        if value is not None and random.random() < 0.15:
            ops += operation(999, "write", key, value, value)
        else:
            ops += operation(999, "read", key, None, value)
        ops += operation(999, "read", 9, None, None) * random.choice([0, 5])
    return ops, {"model": model}


def operation(process, f, key, request, result, outcome="ok"):
    invoke = Op(process=process, type="invoke", f=f, key=key, value=request)
    return [invoke, replace(invoke, type=outcome, value=result if outcome == "ok" else request)]


def set_steps(random):
    elements = []
    for element in range(random.randint(1, 4)):
        elements.append(element)
        yield "add", element, element
        if random.random() < 0.5:
            yield "read", None, elements[:]


def counter_steps(random):
    for f, request, result in set_steps(random):
        yield (f, request, sum(result)) if f == "read" else (f, request, result)


def container_steps(put, take, position, random):
    elements = []
    for element in range(random.randint(1, 5)):
        elements.append(element)
        yield put, element, element
        while elements and random.random() < 0.5:
            yield take, None, elements.pop(position)


def lock_steps(random):
    for owner in range(random.randint(1, 3)):
        yield "acquire", owner, owner
        yield "release", owner, owner


def bank_steps(random):
    for moved in range(random.randint(1, 4)):
        yield "read", None, {"a": 10 - moved, "b": moved}
        yield "transfer", *[{"from": "a", "to": "b", "amount": 1}] * 2


def multi_register_steps(random):
    for value in range(random.randint(1, 3)):
        yield "txn", [["r", "x", None]], [["r", "x", value or None]]
        yield "txn", *[[["w", "x", value + 1]]] * 2


queue_steps = partial(container_steps, "enqueue", "dequeue", 0)
STEPS = {
    **dict.fromkeys(("set", "g-set", "sequential-set"), set_steps),
    **dict.fromkeys(("fifo-queue", "unordered-queue", "priority-queue"), queue_steps),
    "total-queue": queue_steps,
    "stack": partial(container_steps, "push", "pop", -1),
    "g-counter": counter_steps,
    "lock": lock_steps,
    "reentrant-lock": lock_steps,
    "bank": bank_steps,
    "multi-register": multi_register_steps,
}


def objects(random):
    """Use a few objects, with overlapping operations, unknown outcomes and perhaps a defect."""
    model, ops = random.choice(list(STEPS)), []
    steps = [(key, *step) for key in range(4) for step in STEPS[model](random)]
    if random.random() < 0.6:
        position = random.randrange(len(steps))
        key, f, request, _ = steps[position]
        results = [step[3] for step in steps if step[1:3] == (f, request)]
        result = random.choice(results)
        if model == "bank" and f == "read":
            result = {**result, "a": 0}
        steps.insert(random.randint(position, len(steps)), (key, f, request, result))
        if random.random() < 0.5:
            del steps[position]
    for process, (key, f, request, result) in enumerate(steps):
        outcome = random.choices(["ok", "info", "fail"], [40, 3, 1])[0]
        invoke, end = operation(process, f, key, request, result, outcome)
        ops.insert(len(ops) - random.choice([0, 0, 1]), invoke)
        ops.append(end)
    return ops, {"model": model}


def transactions(random):
    """Generate rounds with closing reads, and final reads that may differ from those."""
    txns, finals, has_fork = [], [], random.random() < 0.3
    for number in range(3):
        own = random_txns(random, 2 if has_fork else random.choice([2, 2, 4]))
        lists = {}
        for txn in own:
            txn.begin, txn.end = txn.begin + 2 * number, txn.end + 2 * number
            has_effect = txn.status == "ok" or (txn.status == "info" and random.random() < 0.7)
            for micro in txn.micros:
                micro[1] += 10 * number
                elements = lists.setdefault(micro[1], [])
                if micro[0] == "append" and has_effect:
                    elements.append(micro[2])
        for position, (key, elements) in enumerate(lists.items()):
            closing, final = (
                elements[:-1] if random.random() < 0.08 else elements for _ in "12"
            )
            begin = 2 * number + 1.1 + position / 10
            own.append(Txn(random.randrange(3), begin, begin + 0.05, [["r", key, closing]]))
            finals.append([["r", key, random.choice([closing, final])]])
        txns += own
    if has_fork:
        txns, finals = [*fork(random), *(txn for txn in txns if txn.status == "ok")], []
    txns += [
        Txn(random.randrange(3), 9 + n, 9.5 + n, micros) for n, micros in enumerate(finals)
    ]
    model = random.choice(["list-append", "list-append", "rw-register"])
    if model == "rw-register":
        for txn in txns:
            txn.micros = [
                ["w", k, v] if f == "append" else [f, k, [None, *v][-1]]
                for f, k, v in txn.micros
            ]
    level = random.choice(SESSION_LEVELS[-2:] if has_fork else LEVELS)
    return list(history(txns)), {"model": model, "level": level}


def fork(random):
    """Let two clients see appends of the first and the last round, often in opposite orders."""
    steps = [(7, "append", 51, 1), (7, "r", 50, []), (8, "r", 50, [1]), (8, "r", 51, [])]
    yield Txn(9, -2, -1, [["append", 50, 1]], random.choice(["info", "info", "ok"]))
    for position, (process, *micro) in enumerate(steps):
        client = process if random.random() < 0.9 else 6
        yield Txn(client, 7 + position / 10, 7.05 + position / 10, [micro])


def check_file(monkeypatch, path, way, options):
    """Return the outcome of ``splitbrain check``, and whether it used the given way."""
    monkeypatch.setattr(check, "choose_ways", lambda *_: (way, "whole")[: 1 + (way == "parts")])
    checked = check.check_path(
        path, CheckOptions(own_process=False, **options), catalog.builtin()
    )
    return checked.result, not any(
        "cannot be checked in parts" in note for note in checked.notes
    )


def essence(result):
    """Return what must not depend on the way."""
    skipped = [text.partition("(")[0] for text in unchecked(result)]
    return result.verdict, result.reason, skipped if result.verdict == "valid" else []


def lacks_version_order(result):
    """Return whether reads of a list disagree, at one of the few levels that allow that.

    A write cycle is found in the order of the longest read, which a later read can replace.
    """
    return result.reason == "undecided" and "incompatible-order" in result.stats["kinds"]


def early_violation(events, options, random):
    model, options = options["model"], {k: v for k, v in options.items() if k != "model"}
    early = EarlyCheck({model: make_checker(catalog.builtin(), model, options)}, may_lag=False)
    size = random.randint(3, 12)
    for start in range(0, len(events), size):
        early.add(events[start : start + size])
        if violation := early.violation():
            return violation
    return None


@pytest.mark.parametrize(
    ("generate", "seeds"),
    [
        (registers, range(150)),
        (objects, range(150)),
        (transactions, range(100)),
        *(
            pytest.param(generate, range(first, first + 970), marks=pytest.mark.deep)
            for first in range(150, 5_000, 970)
            for generate in (registers, objects, transactions)
        ),
    ],
)
def test_all_ways_agree(monkeypatch, tmp_path, generate, seeds):
    for name, size in {"ROUND_MIN": 2, "LOOKAHEAD": 1, "SEARCH_FROM": 7}.items():
        monkeypatch.setattr(rounds, name, size)
    counts = Counter()
    for seed in seeds:
        random = Random(seed)
        monkeypatch.setattr(parts, "BLOCK_EVENTS", random.randint(1, 7))
        monkeypatch.setattr(keys, "WAITING_MAX", random.choice([3, 100, 100]))
        monkeypatch.setattr(keys, "BATCH_OPERATIONS", random.choice([1, 10]))
        monkeypatch.setattr(rounds, "_LINKED_MAX", random.choice([15, 100]))
        ops, options = generate(random)
        events = History(replace(op, time_ns=op.index) for op in renumbered(ops))
        path, expected = tmp_path / "file", None
        if random.random() < 0.7:
            write_history(path, events)
            expected = sb.check(events, **options)  # events in memory are never put in columns
        else:  # where a read of nil is a wildcard
            write_edn(path, events)
        flags = {**options, "independent": None if expected else ops[0].key is not None}
        whole, _ = check_file(monkeypatch, path, "whole", flags)
        split, was_split = check_file(monkeypatch, path, "parts", flags)
        assert essence(whole) == essence(expected or whole), seed
        assert essence(split) == essence(whole), (seed, split.summary, whole.summary)
        counts[whole.verdict, was_split] += 1
        if expected and (violation := early_violation(list(events), options, random)):
            if "garbage-read" in violation:
                # A weak level allows a read of a later write, but no real system can return one.
                whole = sb.check(events, **{**options, "level": "strict-serializable"})
            assert whole.verdict == "invalid" or lacks_version_order(whole), seed
            counts["early"] += 1
    assert min(counts["valid", True], counts["invalid", True]) > len(seeds) / 10
    assert counts["early"] > len(seeds) / 20


def test_a_later_read_in_another_order_leaves_a_write_cycle_undecided():
    def read(begin, elements):
        return Txn(2, begin, begin + 1, [["r", 0, elements]])

    txns = [
        Txn(0, 0, 1, [["append", 0, 1], ["append", 0, 3], ["append", 0, 4]]),
        Txn(1, 0, 1, [["append", 0, 2]]),
        read(2, [1, 2, 3]),
    ]
    options = {"model": "list-append", "level": "read-uncommitted"}
    assert sb.check(history(txns), **options).verdict == "invalid"
    whole = sb.check(history([*txns, read(4, [1, 3, 4, 2])]), **options)
    assert lacks_version_order(whole)
    assert "check read-committed" in whole.summary
