"""The consumers and transactions of ``--model kafka``, and the drains of ``total-queue``."""

import json

import pytest

from .test_check_workloads import SENDS, check, poll


def outcome(invoke, script, args):
    row = json.loads(check(invoke, script, f"{args} --json").stdout)
    return row["reason"] or (row["anomalies"] or [{"kind": "valid"}])[0]["kind"]


@pytest.mark.parametrize(
    ("between", "keeps_position"),
    [
        ('1 assign ["j" "k"] => ok', True),
        ('1 assign ["j"] => fail', True),
        ("1 poll [[:poll]] => fail", True),
        ('1 poll [[:poll]] => ok [[:poll {}]] | :rebalance-log [{:keys ["j"]}]', True),
        ('1 poll [[:poll]] => ok [[:poll {}]] | :rebalance-log [{:keys ["k"]}]', False),
        ('1 assign ["j"] => ok; 1 assign ["k"] => ok', False),
        ('1 subscribe ["k"] => ok', False),
        ("1 crash nil => ok", False),
    ],
)
def test_consumer_continues_while_it_keeps_a_log(between, keeps_position, invoke):
    for offset, kind in enumerate(("out-of-order", "valid", "lost-element")):
        script = f"{SENDS}; {poll(0)}; {between}; {poll(offset)}; {poll(0, 1, 2, process=2)}"
        assert outcome(invoke, script, "kafka") == (kind if keeps_position else "valid")


UNKNOWN = '5 send [[:send "k" 0] [:send "j" 7]] => info [[:send "k" [0 0]] [:send "j" [0 7]]]'
LATER = '0 send [[:send "j" 8]] => ok; 2 poll [[:poll]] => ok [[:poll {"j" [[1 8]]}]]'


def txn(process, sent, polled):
    return (
        f"{process} txn [[:send 1 {sent}] [:poll]] => "
        f"ok [[:send 1 {sent}] [:poll {{1 [[{polled} {polled}]]}}]]"
    )


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        (f"{UNKNOWN}; {LATER}", "valid"),
        (f"{UNKNOWN}; {LATER}; {poll(0)}", "lost-element"),
        (f"{UNKNOWN}; {poll(0)}", "unobserved"),
        (f'0 send [[:send "k" 0] [:send "k" 1]] => ok; {poll(0, 1)}', "valid"),
        (f'0 send [[:send "k" 1] [:send "k" 0]] => ok; {poll(0, 1)}', "out-of-order"),
        (
            f'0 send [[:send "k" 1]] => ok; 0 send [[:send "k" 0]] => info; {poll(0, 1)}',
            "out-of-order",
        ),
        (txn(0, 1, 1), "precommitted-read"),
        (f"{txn(0, 1, 2)}; {txn(1, 2, 1)}", "precommitted-read"),
        (
            (
                f'{SENDS}; {poll(0, 1, 2)}; 2 subscribe ["k"] => ok; 2 poll [[:poll] [:poll]] => '
                'ok [[:poll {"k" [[0 0]]}] [:poll {"k" [[2 2]]}]]'
            ),
            "lost-element",
        ),
    ],
)
def test_kafka_operations_with_several_steps_or_no_offsets(script, expected, invoke):
    assert outcome(invoke, script, "kafka") == expected


@pytest.mark.parametrize(("second", "expected"), [(2, "valid"), (1, "offset-conflict")])
def test_independent_keys_have_separate_logs(second, expected, invoke):
    script = "".join(
        f"0 send [{key} [[:send 7 {m}]]] => ok [{key} [[:send 7 [0 {m}]]]];"
        f"1 assign [{key} [7]] => ok;"
        f"1 poll [{key} [[:poll]]] => ok [{key} [[:poll {{7 [[0 {m}]]}}]]];"
        for m, key in enumerate((1, second))
    )
    assert outcome(invoke, script + "1 crash nil => info", "kafka --independent") == expected


SWAPPED = "1 dequeue nil => ok 2 | :commit_ts 5; 1 dequeue nil => ok 1 | :commit_ts 6"


@pytest.mark.parametrize(
    ("guarantee", "takes", "expected"),
    [
        ("fifo", "1 drain nil => fail [1]; 1 drain nil => ok [2 3]", "valid"),
        (
            "exactly-once",
            "1 drain nil => fail [1]; 1 drain nil => ok [1 2 3]",
            "duplicate-element",
        ),
        ("at-least-once", "1 drain nil => fail [1 2] | :error :empty", "lost-element"),
        ("fifo", "2 dequeue nil => info; 1 drain nil => ok [1 3]", "valid"),
        ("fifo", "1 drain nil => ok [1 3]; 2 dequeue nil => info", "lost-element"),
        ("exactly-once", f"{SWAPPED}; 1 drain nil => ok [3]", "valid"),
        ("fifo", f"{SWAPPED}; 1 drain nil => ok [3]", "out-of-order"),
        (
            "fifo",
            "1 dequeue nil => ok 1 | :commit_ts 5; 1 drain nil => ok [3 2]",
            "out-of-order",
        ),
    ],
)
def test_drains_and_timestamps_of_a_queue(guarantee, takes, expected, invoke):
    script = "".join(f"0 enqueue {n} => ok | :commit_ts {n};" for n in (1, 2, 3)) + takes
    assert outcome(invoke, script, f"total-queue --guarantee {guarantee}") == expected


@pytest.mark.parametrize(
    ("args", "message"),
    [
        ("total-queue --guarantee linearizable", "queue guarantee"),
        ("watch --guarantee fifo", "watch guarantee"),
        ("watch", "h.edn:1: invalid key"),
    ],
)
def test_guarantee_and_operations_must_fit_the_model(args, message, invoke):
    result = check(invoke, "0 write [1 2] => ok", args)
    assert message in result.stderr
    assert result.exit_code == 2
