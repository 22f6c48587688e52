"""The code that works on columns agrees with the code that works on events."""

import json
from collections import Counter
from random import Random

import msgspec
import pytest

import splitbrain as sb
from splitbrain.checkers.isolation import appends_columns, components
from splitbrain.checkers.isolation.appends import gather_appends
from splitbrain.checkers.isolation.levels import LEVELS
from splitbrain.history import append_table, formats, plume
from tests.checkers.isolation.schedules import Txn, history, random_txns
from tests.rotation import deep_seeds

SEEDS = [range(400), *deep_seeds(range(400, 8_000))]


def outcome(function, *arguments, **options):
    try:
        return function(*arguments, **options)
    except sb.RequestError as error:
        return str(error)


def damaged(random, events):
    event = random.choice(events)
    micro = random.choice(event["value"])
    match random.randrange(14):
        case 0:
            event[random.choice(["process", "index", "time_ns", "key", "extra"])] = 1
        case 1:
            micro[random.randrange(3)] = random.choice(
                [1, "1", True, None, [1], [True], 1.0, 1 << 70]
            )
        case 2:
            events.remove(event)
        case 3:
            events.append(
                {**events[-1], "index": 999, "process": -1, "type": "info", "value": {}}
            )
        case 4 | 5 | 6 | 7:
            reads = [it[2] for each in events for it in each["value"] if type(it[2]) is list]
            read, start = random.choice(reads or [[]]), random.randrange(3)
            read[start : start + random.randrange(2)] = random.sample(
                range(6), random.randrange(2)
            )
    return events


@pytest.mark.parametrize("seeds", SEEDS)
def test_lists(monkeypatch, tmp_path, seeds):
    path, counts, appends_of = tmp_path / "file", Counter(), appends_columns._Lists.appends

    def compared_appends(lists):
        appends, expected = appends_of(lists), gather_appends(lists.table)
        for name in set(appends.__struct_fields__) - {"transactions", "failed", "operations"}:
            assert getattr(appends, name) == getattr(expected, name), name
        counts["columns"] += 1
        counts["some keys reread"] += lists.is_suspect.any() and not lists.is_suspect.all()
        return appends

    monkeypatch.setattr(appends_columns._Lists, "appends", compared_appends)
    for seed in seeds:
        random = Random(seed)
        events = json.loads(msgspec.json.encode(list(history(random_txns(random, 5)))))
        path.write_text("\n".join(map(json.dumps, damaged(random, events))))
        options = {"txn": "list-append", "level": random.choice(LEVELS)}
        fast = outcome(sb.check, path, **options)
        with monkeypatch.context() as patch:
            patch.setattr(append_table, "read_appends", lambda *_, **__: None)
            assert fast == outcome(sb.check, path, **options), seed
    assert counts["columns"] > len(seeds) / 5
    assert counts["some keys reread"] > len(seeds) / 50


@pytest.mark.parametrize("seeds", SEEDS)
def test_plume_lines(monkeypatch, tmp_path, seeds):
    path = tmp_path / "file"
    for seed in seeds:
        random = Random(seed)
        text = "".join(
            f"{random.choice('rw')}({random.randrange(3)},"
            f"{random.randrange(10 ** random.randrange(21))},"
            f"{random.randrange(12)},{random.randrange(-1, 3)})\n"
            for _ in range(4)
        )
        at = random.randrange(len(text))
        path.write_text(text[:at] + random.choice(["", *"77-,)w \né"]) + text[at + seed % 2 :])
        fast = outcome(lambda: list(formats.read(path, "plume").history))
        with monkeypatch.context() as patch:
            patch.setattr(plume, "_parse_plain", lambda *_: None)
            assert fast == outcome(lambda: list(formats.read(path, "plume").history)), seed


def test_layers_find_the_same_cycles(monkeypatch):
    histories = [history(random_txns(Random(seed), 8)) for seed in range(100)]
    expected = [sb.check(it, txn="list-append").stats for it in histories]
    monkeypatch.setattr(components, "_LAYERED_EDGES", 0)
    monkeypatch.setattr(components, "_EDGES_PER_LAYER", 3)
    assert [sb.check(it, txn="list-append").stats for it in histories] == expected


@pytest.mark.parametrize(
    ("read", "kind"),
    [
        ([1, 2, 3, 3], "duplicate-elements"),
        ([1, 2, 2, 3], "duplicate-elements"),
        ([3, 1, 2, 3], "duplicate-elements"),
        ([1, 3, 2], "incompatible-order"),
        ([1, 3], "incompatible-order"),
    ],
)
def test_a_read_of_own_appends_is_checked_whole(tmp_path, read, kind):
    micros = [["append", 0, 2], ["append", 0, 3], ["r", 0, read]]
    events = history([Txn(0, 0, 1, [["append", 0, 1]]), Txn(0, 2, 3, micros)])
    (tmp_path / "file").write_bytes(b"\n".join(map(msgspec.json.encode, events)))
    for source in events, tmp_path / "file":
        result = sb.check(source, txn="list-append", level="read-committed")
        assert kind in {anomaly.kind for anomaly in result.anomalies}


def test_true_is_not_the_element_one():
    txns = [Txn(0, 0, 1, [["append", 0, 1]]), Txn(0, 2, 3, [["r", 0, [True]]])]
    with pytest.raises(sb.RequestError, match="neither a number nor a string"):
        sb.check(history(txns), txn="list-append")
