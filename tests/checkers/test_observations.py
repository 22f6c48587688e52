"""The verdict on a history file covers what the history did not reveal."""

import pytest

import splitbrain as sb
from splitbrain.checkers.observations import unchecked

FINAL = {"final?": True}


def call(seconds, process, f, value=None, outcome="ok", **fields):
    time_ns, types = (
        round(seconds * 1e9),
        ("invoke", outcome) if process >= 0 else ("info",) * 2,
    )
    values = (None if f == "read" else value, value)
    return [
        sb.Op(
            time_ns=time_ns + i, process=process, type=types[i], f=f, value=values[i], **fields
        )
        for i in (0, 1)
    ]


@pytest.mark.parametrize(("model", "state"), [("g-set", list), ("g-counter", sum)])
def test_final_reads_of_replicas(model, state):
    def read(seconds, process, *elements, **fields):
        return call(seconds, process, "read", state(elements), **fields)

    def check(*calls):
        return sb.check(
            [op for ops in (call(1, 0, "add", 4), *calls) for op in ops], model=model
        )

    assert check(read(10.5, 1), read(12, 0, 4)).reason == "too-early"
    assert check(read(20, 0, ext=FINAL), read(21, 0, 4, ext=FINAL)).verdict == "invalid"
    before_an_add = read(20, 1, ext=FINAL), call(21, 0, "add", 5), read(40, 0, 4, 5, ext=FINAL)
    assert check(*before_an_add).verdict == "invalid"
    for fault, heal in [("start", "stop"), ("kill", "start"), ("pause", "resume")]:
        assert check(call(2, -1, fault), read(30, 0)).reason == "too-early"
        assert check(call(2, -1, fault), call(3, -1, heal), read(30, 0)).verdict == "invalid"
    late = check(call(11, 2, "add", 5, "info"), read(11.1, 0, 4, 5), read(11.2, 1, 4))
    assert late.verdict == ("unknown" if model == "g-set" else "valid")
    assert check(read(20, 0, 4, ext=FINAL), read(21, 0)).verdict == "invalid"
    assert (
        check(call(2, 2, "add", 5, "info"), read(20, 0, 4, 5), read(40, 0, 4)).verdict
        == "invalid"
    )
    partial = check(read(20, 0, 4, ext=FINAL), call(21, 1, "read", None, "info", ext=FINAL))
    assert partial.verdict == "valid"
    assert partial.summary.startswith("1 of 2 clients had")
    assert unchecked(partial) == ["1 of 2 clients had no final read"]


@pytest.mark.parametrize(
    ("model", "history"),
    [
        ("rw-register", call(1, 0, "txn", [["w", 1, 1]])),
        ("list-append", call(1, 0, "txn", [["append", 1, 1]])),
        ("bank", call(1, 0, "read", [3, 4])),
        ("long-fork", call(1, 0, "write", 0) + call(2, 0, "read", [[0, None], [1, None]])),
    ],
)
def test_a_history_that_cannot_show_an_anomaly_is_unknown(model, history):
    assert sb.check(history, model=model).reason == "vacuous"


@pytest.mark.parametrize(
    ("model", "write", "value"), [("register", "write", 7), ("set", "add", [7])]
)
def test_a_key_without_a_final_read_is_stated(model, write, value):
    history = call(1, 0, write, 7, key=1) + call(2, 0, "read", value, key=1)
    assert not unchecked(sb.check(history, model=model))
    result = sb.check(history + call(3, 0, write, 8, key=2), model=model)
    assert result.verdict == "valid"
    assert unchecked(result)[0].startswith("1 of 2")


def test_a_transfer_may_report_details_and_a_counter_may_read_nil():
    invoke, _ = call(1, 0, "transfer", {"from": 0, "to": 1, "amount": 2})
    _, ok = call(1, 0, "transfer", {"from": [0, 5, 3], "to": [1, 5, 7], "amount": 2, "ts": 1})
    assert (
        sb.check([invoke, ok, *call(2, 0, "read", [3, 7])], model="bank", total=10).verdict
        == "valid"
    )
    history = call(1, 0, "add", 1) + call(30, 0, "read")
    assert sb.check(history, model="g-counter").anomalies[0].kind == "wrong-sum"


def test_a_transfer_that_no_read_follows_is_stated():
    history = call(1, 0, "read", [5, 5]) + call(
        2, 0, "transfer", {"from": 0, "to": 1, "amount": 2}
    )
    assert "no final read" in unchecked(sb.check(history, model="bank", total=10))[0]


def test_a_register_level_is_violated_if_a_weaker_one_is():
    history = call(1, 0, "txn", [["w", 1, 1], ["w", 2, 1]]) + call(
        2, 1, "txn", [["r", 1, None], ["r", 2, 1]]
    )
    assert sb.check(history, txn="rw-register", level="update-atomic").verdict == "invalid"
