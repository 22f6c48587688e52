"""A history that is checked in parts gets the verdict of the whole history."""

import math
from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.isolation.checker import ListAppendChecker, RwRegisterChecker
from splitbrain.checkers.isolation.levels import LEVELS
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.synthetic import Shape, synthetic
from splitbrain.checkers.observations import require_observed, unchecked
from splitbrain.checkers.split import keys, parts, rounds
from splitbrain.env.random import Random as Streams
from splitbrain.history.excerpt import Unsplittable
from splitbrain.history.history import renumbered
from splitbrain.history.op import Op
from tests.checkers.isolation.schedules import Txn, history, random_txns

SEEDS = [range(300), pytest.param(range(300, 11_000), marks=pytest.mark.deep)]
FUNCTIONS = [("read", "write"), ("read", "write", "cas"), ("read", "write", "append", "delete")]


def compare(kind, checker, events, seed):
    """Return the verdict, and whether a part was checked again or the history was not split."""
    whole = require_observed(checker.check(events, {"file": True}, Budget()))
    check = kind({"only": checker}, {"file": True}, Budget(math.inf), 60)
    try:
        check.add(events)
        split = check.finish()["only"]
    except Unsplittable:
        return "whole"
    assert split.verdict == whole.verdict, (seed, split.summary, whole.summary)
    if whole.verdict == "valid":
        counts = [[text.partition("(")[0] for text in unchecked(it)] for it in (split, whole)]
        assert counts[0] == counts[1], seed
    excerpt = check.sampler.excerpt()
    assert all(excerpt.at(i) == events.at(i) for it in split.anomalies for i in it.ops), seed
    return whole.verdict


def registers(seed):
    """Use one key after another, and then access some of them again."""
    random, ops = Random(seed), []
    functions = random.choice(FUNCTIONS)
    for key in range(3):
        shape = Shape(
            calls=random.randint(1, 8),
            processes=3,
            functions=functions,
            values=random.choice([0, 3]),
            crash=0.1,
            refuse=0.05,
        )
        own = synthetic(Streams(seed).stream(str(key)), shape)
        ops += [replace(op, key=key, process=100 * key + op.process) for op in own]
    for _ in range(random.randint(0, 3)):
        key = random.randrange(2)
        values = [op.value for op in ops if (op.key, op.type) == (key, "ok") and op.f != "cas"]
        value = random.choice([None, *values][-random.choice([1, 2, 9]) :])
        f = "write" if value is not None and random.random() < 0.15 else "read"
        ops += [Op(process=999, type=it, f=f, key=key, value=value) for it in ("invoke", "ok")]
        ops += [
            Op(process=999, type=it, f="read", key=9) for it in ("invoke", "ok")
        ] * random.choice([0, 5])
    return renumbered(ops)


@pytest.mark.parametrize("seeds", SEEDS)
def test_keys(monkeypatch, seeds):
    verdicts = Counter()
    for seed in seeds:
        monkeypatch.setattr(parts, "BLOCK_EVENTS", 1 + seed % 7)
        monkeypatch.setattr(keys, "WAITING_MAX", 100 if seed % 5 else 3)
        verdicts[compare(keys.KeyCheck, LinearizableChecker("kv"), registers(seed), seed)] += 1
    assert min(verdicts["valid"], verdicts["invalid"]) > len(seeds) / 10
    assert not verdicts["whole"]


def transactions(random, as_registers):
    """Generate rounds with closing reads, and final reads that may differ from those."""
    txns, finals = [], []
    for number in range(3):
        own = random_txns(random, random.choice([2, 2, 4]))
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
    txns += [
        Txn(random.randrange(3), 9 + n, 9.5 + n, micros) for n, micros in enumerate(finals)
    ]
    for txn in txns if as_registers else ():
        txn.micros = [
            ["w", k, v] if f == "append" else [f, k, [None, *v][-1]] for f, k, v in txn.micros
        ]
    return history(txns)


@pytest.mark.parametrize("seeds", SEEDS)
def test_rounds(monkeypatch, seeds):
    monkeypatch.setattr(parts, "BLOCK_EVENTS", 4)
    for name, size in {"ROUND_MIN": 2, "LOOKAHEAD": 1, "SEARCH_FROM": 7}.items():
        monkeypatch.setattr(rounds, name, size)
    verdicts = Counter()
    for seed in seeds:
        random, as_registers = Random(seed), seed % 3 == 0
        checker = (RwRegisterChecker if as_registers else ListAppendChecker)(
            random.choice(LEVELS)
        )
        verdicts[
            compare(rounds.RoundCheck, checker, transactions(random, as_registers), seed)
        ] += 1
    assert min(verdicts["valid"], verdicts["invalid"]) > len(seeds) / 10 > verdicts["whole"]
