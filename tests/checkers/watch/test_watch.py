"""Compares the watch checker with a model of a correct store, and with brute force."""

import time
from collections import Counter
from random import Random

import pytest

import splitbrain
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.watch.checker import GUARANTEES, WatchChecker
from splitbrain.errors import BadOperation, RequestError
from splitbrain.history.edn import write_edn
from splitbrain.history.jsonl import write_history
from tests.checkers.watch.model import WATCHERS, Model, history_of
from tests.checkers.watch.oracle import is_possible


def check(ops, guarantee="ordered"):
    return WatchChecker(guarantee).check(history_of(ops), {}, Budget())


def batches_of(ops):
    """Return each batch together with the list of entries that contains it."""
    responses = [op["value"] for op in ops if op["type"] == "ok" and op["process"] < WATCHERS]
    return [
        (batch, entries) for entries in responses for batch in entries if "start" not in batch
    ]


def drop_everywhere(ops, change):
    for batch, _ in batches_of(ops):
        batch["events"] = [event for event in batch.get("events", ()) if event[1:3] != change]


def plant(defect, ops, random):  # noqa: C901  # one case for each defect
    """Modify a history at a random event. The result may happen to be correct."""
    candidates = [pair for pair in batches_of(ops) if pair[0].get("events")]
    if not candidates:
        return
    batch, entries = random.choice(candidates)
    events = batch["events"]
    position = random.randrange(len(events))
    event, after = events[position], [entry is batch for entry in entries].index(True) + 1
    writes = [op for op in ops if op["process"] >= WATCHERS and op["type"] != "invoke"]
    match defect:
        case "drop":
            del events[position]
        case "drop-everywhere":
            drop_everywhere(ops, event[1:3])
        case "repeat":
            entries.insert(after, {"events": [event]})
        case "swap":
            events.append(events.pop(position))
        case "split":
            entries.insert(after, {"events": events[position:]})
            del events[position:]
        case "early-progress":
            entries.insert(after - 1, {"progress": event[0] + random.randint(-1, 1)})
        case "old-progress":
            entries.insert(after, {"progress": event[0] - random.randint(1, 3)})
        case "other-value":
            event[2] = random.choice((None, random.randint(1, 9)))
        case "other-previous":
            event[3:] = [random.choice((None, random.randint(1, 9)))]
        case "other-revision":
            event[0] += random.choice((-1, 1))
        case "report-failure":
            random.choice(writes).update(type="fail", error="unavailable", ext=None)
        case "early-response":
            write = random.choice(writes)
            index = next(i for i, op in enumerate(ops) if op is write)
            while ops[index - 1]["process"] != write["process"]:
                ops[index - 1 : index + 1] = write, ops[index - 1]
                index -= 1


DEFECTS = {
    "drop": "lost-event",
    "drop-everywhere": "lost-event",
    "repeat": "duplicate-event",
    "swap": "event-order",
    "split": "split-revision",
    "early-progress": "false-progress",
    "old-progress": "stale-progress",
    "other-value": "phantom-event",
    "other-previous": "wrong-previous-value",
    "other-revision": "revision-conflict",
    "report-failure": "failed-write-event",
    "early-response": "version-order",
}
"""The anomaly that each defect usually causes."""


@pytest.mark.parametrize("count", [100, pytest.param(1_000, marks=pytest.mark.deep)])
@pytest.mark.parametrize("guarantee", GUARANTEES)
def test_correct_store_is_never_invalid(guarantee, count):
    verdicts = Counter()
    for seed in range(count):
        result = check(Model(seed, guarantee).run(40), guarantee)
        assert result.verdict != "invalid", (seed, result.anomalies[0].explanation)
        verdicts[result.verdict] += 1
    print(verdicts)
    assert verdicts["valid"] > 0.9 * count


@pytest.mark.parametrize("count", [60, pytest.param(600, marks=pytest.mark.deep)])
@pytest.mark.parametrize(("defect", "kind"), DEFECTS.items())
def test_verdicts_agree_with_brute_force(defect, kind, count):
    outcomes, found = Counter(), 0
    for seed in range(count):
        guarantee = list(GUARANTEES)[seed % 3]
        ops = Model(seed, guarantee, blind_deletes=False).run(7)
        plant(defect, ops, Random(seed))
        possible, result = is_possible(ops, guarantee), check(ops, guarantee)
        assert (possible, result.verdict) != (True, "invalid"), (seed, result.anomalies[0])
        if (possible, result.verdict) == (False, "valid"):
            # The writes that need no event are checked one by one, and not against each other.
            assert result.stats["unwatched_writes"], seed
        outcomes[possible, result.verdict] += 1
        found += any(anomaly.kind == kind for anomaly in result.anomalies)
    print(defect, found, outcomes)
    assert found > count / 50
    assert outcomes[False, "unknown"] + outcomes[False, "valid"] <= count / 50


@pytest.mark.parametrize("guarantee", GUARANTEES)
def test_event_that_no_watch_delivers_is_lost_even_without_write_revisions(guarantee):
    verdicts = Counter()
    for seed in range(40):
        ops = Model(seed, guarantee, revisions=False, compacts=False, fails=False).run(60)
        events = [event for batch, _ in batches_of(ops) for event in batch.get("events", ())]
        drop_everywhere(ops, next(event[1:3] for event in events if event[2] in (30, 31, 32)))
        verdicts[check(ops, guarantee).verdict] += 1
    print(verdicts)
    assert not verdicts["valid"]
    assert verdicts["invalid"] >= 35


def completed(process, f, value=None, **fields):
    op = {"process": process, "f": f, "value": value, **fields}
    return [{**op, "type": "invoke", "ext": None}, {**op, "type": "ok"}]


def write(value, **fields):
    return completed(9, "write", value, key=0, **fields)


def poll(*entries):
    return completed(0, "poll", list(entries))


FIRST = [*write(1), *poll({"start": {"revision": 1}}, {"events": [[1, 0, 1]]})]


@pytest.mark.parametrize(
    ("ops", "reason"),
    [
        (write(1), "no watch delivered an event"),
        ([*FIRST, *write(2)], "may be lost or only late"),
        ([*FIRST, *poll({"behind": 2})], "never reached the last write"),
    ],
)
def test_watch_that_is_behind_gives_an_unknown_verdict(ops, reason):
    result = check(ops)
    assert result.verdict == "unknown"
    assert reason in result.summary


@pytest.mark.parametrize(
    ("ops", "message"),
    [
        ([*write(1), *write(1)], "occurs twice"),
        (write(None), "use delete"),
        (write(1, ext={"revision": "7"}), "revision"),
        (completed(9, "write-many", [[0, 1], [0, 2]]), "each key once"),
        (completed(9, "write-many", [1]), "malformed write-many"),
        (completed(9, "read"), "read"),
        (completed(0, "poll"), "malformed poll"),
        (poll({"events": []}), "not open"),
        (poll({"start": {"token": "t"}}), "not open"),
        (poll({"start": {}}, {"events": [["1", 0, 1]]}), "malformed poll"),
        (poll({"start": {}, "events": [[1, 0, 1]]}), "separate entries"),
        (poll({"start": {"revision": 1, "token": "t"}}), "not both"),
    ],
)
def test_malformed_history_is_rejected(ops, message):
    with pytest.raises(BadOperation, match=message):
        check(ops)


@pytest.mark.parametrize("guarantee", GUARANTEES)
@pytest.mark.parametrize("unwatched", [[1], [1, 2], [1, None], [1, None, 2]])
def test_previous_value_is_that_of_the_last_unwatched_write(unwatched, guarantee):
    for previous in (None, 1, 2):
        ops = [
            op for v in unwatched for op in (write(v) if v else completed(9, "delete", key=0))
        ]
        ops += [*poll({"start": {}}, {"progress": 4}), *write(3)]
        ops += poll({"events": [[5, 0, 3, previous]]})
        expected = "valid" if previous == unwatched[-1] else "invalid"
        assert check(ops, guarantee).verdict == expected


@pytest.mark.parametrize("guarantee", GUARANTEES)
@pytest.mark.parametrize(
    ("progress", "expected"), [(0, "valid"), (1, "invalid"), (9, "invalid")]
)
def test_first_progress_must_not_cover_a_later_write(progress, expected, guarantee):
    ops = [*completed(1, "poll", [{"start": {}}, {"progress": progress}]), *FIRST]
    assert check(ops, guarantee).verdict == expected


@pytest.mark.parametrize("save", [write_history, write_edn])
def test_history_file_has_the_same_verdict(save, tmp_path):
    verdicts = set()
    for seed, defect in enumerate([None, *DEFECTS]):
        ops = Model(seed, "atomic").run(10)
        plant(defect, ops, Random(seed))
        save(tmp_path / "h", history_of(ops))
        result = splitbrain.check(tmp_path / "h", model="watch", guarantee="atomic")
        assert result.verdict == check(ops, "atomic").verdict
        verdicts.add(result.verdict)
    assert verdicts >= {"valid", "invalid"}


def test_unknown_guarantee_is_rejected():
    with pytest.raises(RequestError, match="ordered, linearizable, atomic"):
        WatchChecker("serializable")


@pytest.mark.deep
@pytest.mark.parametrize("guarantee", ["ordered", "atomic"])
def test_time_grows_about_linearly(guarantee):
    seconds_per_event = []
    for writes in (2_500, 40_000):
        model = Model(1, guarantee, previous=True, progress=True, compacts=False)
        history = history_of(model.run(writes))
        began = time.process_time()
        result = WatchChecker(guarantee).check(history, {}, Budget())
        seconds = time.process_time() - began
        assert result.verdict == "valid"
        print(f"{result.stats['events']:,} events in {seconds:.2f} s")
        seconds_per_event.append(seconds / result.stats["events"])
    assert seconds_per_event[-1] < 4 * seconds_per_event[0]
