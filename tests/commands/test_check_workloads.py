"""``check --model`` for the workloads of Jepsen and Maelstrom, and for exported runs."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

Invoke = Callable[..., Result]


def edn(script: str) -> str:
    """Build a history from operations ``[@SECONDS] PROCESS F ARGUMENT => TYPE RESULT [| FIELDS]``.

    Operations are separated by semicolons. If the script has no ``@``, the events have no times.
    """
    lines: list[str] = []
    time_ns = 0
    for operation in script.split(";"):
        request, _, response = operation.strip().partition(" => ")
        response, _, fields = response.partition(" | ")
        if request.startswith("@"):
            seconds, request = request[1:].split(" ", 1)
            time_ns = int(float(seconds) * 1e9)
        process, f, argument = request.split(" ", 2)
        kind, _, result = response.partition(" ")
        first = "info" if process == ":nemesis" else "invoke"
        for type_, value in ((first, argument), (kind, result or argument)):
            time_ns += 1000
            time = f":time {time_ns}, " if "@" in script else ""
            lines.append(
                f"{{:index {len(lines)}, {time}:type :{type_}, :process {process}, :f :{f}, "
                f":value {value} {fields}}}\n"
            )
    return "".join(lines)


def check(invoke: Invoke, script: str, args: str) -> Result:
    Path("h.edn").write_text(edn(script))
    return invoke("check", "h.edn", "--model", *args.split())


TRANSFER = "0 transfer {:from 0, :to 1, :amount 5} => ok"
FORK = (
    "0 write [[:w 0 1]] => ok; 0 write [[:w 1 1]] => ok;"
    "1 read [[:r 0 nil] [:r 1 nil]] => ok [[:r 0 1] [:r 1 nil]];"
    "2 read [[:r 1 nil] [:r 0 nil]] => ok [[:r 1 1] [:r 0 nil]]"
)
SENDS = ";".join(f'0 send [[:send "k" {m}]] => ok [[:send "k" [{m} {m}]]]' for m in range(3))
FINAL = "| :final? true"


def poll(*offsets: int, process: int = 1) -> str:
    records = " ".join(f"[{offset} {offset}]" for offset in offsets)
    return f'{process} poll [[:poll]] => ok [[:poll {{"k" [{records}]}}]]'


@pytest.mark.parametrize(
    ("args", "script", "expected", "note"),
    [
        ("bank", f"{TRANSFER}; 1 read nil => ok {{0 5, 1 5}}", "vacuous", "inferred a total of 10"),
        ("bank --total 11", "1 read nil => ok {0 5, 1 5}", "wrong-total", "inferred 2 accounts"),
        ("bank --initial [9,0]", "1 read nil => ok [5 5]", "wrong-total", ""),
        ("bank --accounts a,b", "1 read nil => ok {:a 5, :c 5}", "wrong-accounts", ""),
        ("bank --accounts 3 --total 10", "1 read nil => ok {0 5, 1 5}", "valid", "that a read omits"),
        ("bank", "1 read nil => ok {0 5, 1 nil}", "wrong-accounts", ""),
        ("bank", "1 read nil => ok {0 6, 1 -1}", "negative-balance", "--negative-balances"),
        ("bank --negative-balances --total 5", "1 read nil => ok {0 6, 1 -1}", "valid", ""),
        ("bank --total 9 --level read-committed", "1 read nil => ok [5 5]", "valid", ""),
        ("bank", f"{TRANSFER}; 1 read nil => fail", "vacuous", ""),
        ("bank", "; ".join(f"1 read [{k} nil] => ok [{k} [{k} 5]]" for k in (1, 1, 2, 2)), "valid", ""),
        ("g-counter", f"0 add 2 => ok; 1 read nil => ok 0 {FINAL}", "wrong-sum", "marked"),
        ("g-counter", "@1 0 add 2 => ok; 1 read nil => ok 0", "too-early", "no read began"),
        ("g-counter", "@1 0 add 2 => ok; @12 1 read nil => ok 0", "wrong-sum", "at least 10 s"),
        ("g-counter --converge-seconds 0", "@1 0 add 2 => ok; 1 read nil => ok 0", "wrong-sum", ""),
        ("g-counter", "0 add 2 => ok; 1 read nil => ok 0", "wrong-sum", "has no times"),
        ("g-counter", "0 add 2 => ok", "vacuous", ""),
        ("g-counter", "0 add 2.0 => ok; 1 read nil => ok 2.0", "valid", ""),
        (
            "pn-counter",
            f"0 add 1 => ok; 0 add 9000000 => info; 1 read nil => ok 70 {FINAL}",
            "wrong-sum",
            "",
        ),
        (
            "pn-counter",
            ("0 add [1 2] => ok; 0 add [2 3] => ok; 1 read [1 nil] => ok [1 2];"
            "1 read [2 nil] => ok [2 2]"),
            "wrong-sum",
            "",
        ),
        (
            "g-set",
            "@1 0 add 1 => ok; @9 :nemesis stop nil => info; @12 1 read nil => ok []",
            "too-early",
            "",
        ),
        (
            "g-set",
            "@1 0 add 1 => ok; 2 read nil => ok []; 2 read nil => info; @12 1 read nil => ok #{1}",
            "valid",
            "1 of 2 clients are treated as final",
        ),
        (
            "broadcast",
            f"0 broadcast 1 => ok; 1 read nil => ok [] {FINAL}; 0 read nil => ok [1] {FINAL}",
            "missing-element",
            "2 of 2",
        ),
        ("broadcast", f"1 read nil => ok [7] {FINAL}", "phantom-element", ""),
        ("set-full", "0 add 1 => ok; 1 read nil => ok nil", "lost-element", "empty set"),
        ("set", "0 add 1 => ok", "vacuous", ""),
        ("long-fork", FORK, "long-fork", "groups of 2 keys"),
        ("long-fork --level parallel-snapshot-isolation", FORK, "valid", ""),
        ("long-fork", "0 write [[:w 0 1]] => ok", "vacuous", ""),
        (
            "long-fork",
            "0 write [[:w 0 1]] => fail; 1 read [[:r 0 nil] [:r 1 nil]] => ok [[:r 0 1] [:r 1 nil]]",
            "failed-write-visible",
            "",
        ),
        (
            "long-fork",
            "0 txn [[:w 0 1]] => ok; 1 txn [[:r 0 nil] [:r 1 nil]] => ok [[:r 0 2] [:r 1 nil]]",
            "garbage-read",
            "",
        ),
        ("total-queue", "0 enqueue 1 => ok; 0 drain nil => ok [1 1]", "valid", "more than once"),
        (
            "total-queue --guarantee exactly-once",
            "0 enqueue 1 => ok; 0 drain nil => ok [1 1]",
            "duplicate-element",
            "",
        ),
        (
            "total-queue --guarantee fifo",
            "0 enqueue 1 => ok; 0 enqueue 2 => ok; 0 drain nil => ok [2 1]",
            "out-of-order",
            "",
        ),
        ("total-queue", "0 enqueue {:a [1]} => ok; 0 drain nil => ok :exhausted", "lost-element", ""),
        ("total-queue", "0 enqueue 1 => ok; 0 dequeue nil => fail :empty", "lost-element", "no drain"),
        ("total-queue", "0 enqueue 1 => ok; 0 dequeue nil => fail", "unobserved", ""),
        ("total-queue", "0 enqueue 1 => ok; 0 drain nil => info; 1 drain nil => ok []",
         "unobserved", ""),
        ("total-queue", "0 enqueue 1 => ok; 0 drain nil => info [2]", "phantom-element", ""),
        ("kafka", f"{SENDS}; {poll(0)}; {poll(2)}; {poll(1, process=2)}", "lost-element", ""),
        ("kafka", f"{SENDS}; {poll(1, 2)}", "lost-element", ""),
        ("kafka", f"{SENDS}; {poll(0, 1)}; {poll(1, 2)}", "out-of-order", ""),
        ("kafka", f'{SENDS}; 1 subscribe ["k"] => ok; {poll(2)}; {poll(0, 1)}', "valid", "rebalanced"),
        ("kafka", f"{SENDS}; {poll(0, 1)}; 1 crash nil => info", "unobserved", ""),
        ("kafka", f"{poll(0, 1, 2)}; {SENDS}", "future-read", ""),
        ("kafka", ";".join([*reversed(SENDS.split(";")), poll(0, 1, 2)]), "out-of-order", ""),
        (
            "kafka",
            ("0 txn [[:send 7 1] [:poll]] => ok [[:send 7 [3 1]] [:poll {}]];"
            "1 poll [[:poll]] => ok [[:poll {7 [[3 1]]}]]"),
            "valid",
            "cycles",
        ),
        ("kafka", '1 assign ["k"] => ok', "vacuous", ""),
        ("echo", '0 echo "a" => ok {:type "echo_ok", :echo "b"}', "wrong-echo", ""),
        ("unique-ids --independent", "0 generate [1 nil] => ok [1 5]; 0 generate [2 nil] => ok [2 5]",
         "valid", ""),
        ("write-skew", "0 read nil => ok [false false]", "write-skew",
         "checked only against the invariant"),
        ("snapshot-reads", "0 read nil => ok [[1 2]]", "fractured-read", ""),
        ("versioned", "0 read-at [5 nil] => ok [5 1]; 0 read-at [5 nil] => ok [5 2]",
         "version-changed", ""),
        ("monotonic", "0 inc nil => ok 1; 0 inc nil => ok 1", "duplicate-value", ""),
    ],
)  # fmt: skip
def test_verdicts_and_notes(
    args: str, script: str, expected: str, note: str, invoke: Invoke
) -> None:
    row = json.loads(check(invoke, script, f"{args} --json").stdout)
    assert (row["reason"] or (row["anomalies"] or [{"kind": "valid"}])[0]["kind"]) == expected
    assert note in " ".join(row["notes"])


@pytest.mark.parametrize(
    ("args", "script", "message"),
    [
        (
            "bank",
            f"{TRANSFER}; 0 withdraw 1 => fail",
            "h.edn:3: a bank does not support the function 'withdraw'",
        ),
        (
            "bank",
            "0 transfer {:from 0, :to 1, :sum 5} => ok",
            "h.edn:1: invalid value",
        ),
        ("bank", f"{TRANSFER} {{:from 0, :to 1, :amount 4}}", "h.edn:2: invalid value"),
        ("bank", '0 read nil => ok {0 "5"}', "h.edn:2: invalid value"),
        ("bank --accounts a,b", TRANSFER, "h.edn:1: invalid value"),
        ("bank --accounts 1", TRANSFER, "for --accounts: expected"),
        ("bank --initial 3", TRANSFER, "for --initial: expected"),
        ("bank --nil-reads value", TRANSFER, "--nil"),
        ("bank --group-size 2", TRANSFER, "--group"),
        ("g-counter", "0 add -1 => ok", "h.edn:1: invalid value"),
        ("pn-counter", "0 add 1 => ok 3", "h.edn:2: invalid value"),
        ("pn-counter", "0 read nil => ok 1.5", "h.edn:2: invalid value"),
        ("pn-counter", '0 read nil => ok 0 | :final? "no"', "h.edn:1: invalid final?"),
        ("pn-counter --converge-seconds 5", "0 add 1 => ok", "requires a time for every event"),
        ("pn-counter --initial null", "0 add 1 => ok", "--initial"),
        ("set", "0 add 1 => ok false", "h.edn:2: invalid value"),
        ("set", "0 read 4 => ok []", "h.edn:1: invalid value"),
        ("set", "0 add [1 2] => ok [3 2]; 0 read [1 nil] => ok [1 [2]]", "h.edn:2: "),
        ("set --order revision", "0 add 1 => ok", "--order"),
        ("unique-ids", "0 generate nil => ok nil", "h.edn:2: invalid value"),
        ("unique-ids", "0 generate 3 => ok 4", "h.edn:1: invalid value"),
        ("long-fork --group-size 3", FORK, "h.edn:6: invalid value"),
        (
            "long-fork",
            f"{FORK}; 0 write [[:w 0 2]] => ok",
            "h.edn:9: key 0 is written with two",
        ),
        (
            "long-fork",
            f"{FORK}; 0 read [[:r 1 nil] [:r 2 nil]] => ok",
            "h.edn:10: invalid value",
        ),
        ("long-fork", "0 txn [[:r 1 nil] [:w 2 1]] => ok", "h.edn:1: invalid value"),
        ("total-queue", "0 enqueue 1 => ok false", "h.edn:2: invalid value"),
        (
            "total-queue",
            "0 peek nil => ok 1",
            "h.edn:1: a queue does not support the function 'peek'",
        ),
        (
            "total-queue --guarantee fifo",
            "0 enqueue 1 => ok; 0 enqueue 1 => ok",
            "h.edn:3: 1 is enqueued twice",
        ),
        ("kafka", "0 send [[:send 1 2]] => ok [[:send 1 [0 3]]]", "h.edn:2: invalid value"),
        ("kafka", f"{SENDS}; {SENDS}", "h.edn:7: the message 0 is sent"),
    ],
)
def test_values_that_a_model_cannot_use_are_rejected(
    args: str, script: str, message: str, invoke: Invoke
) -> None:
    result = check(invoke, script, args)
    assert message in result.stderr
    assert result.exit_code == 2


def test_final_reads_can_be_marked_in_json(invoke: Invoke) -> None:
    events = [
        ("invoke", "add", 2),
        ("ok", "add", 2),
        ("invoke", "read", None),
        ("ok", "read", 0),
    ]
    rows = [
        {
            "time": time,
            "process": 0,
            "type": kind,
            "f": f,
            "value": value,
            "final?": f == "read",
        }
        for time, (kind, f, value) in enumerate(events)
    ]
    for text in (json.dumps(rows), "\n".join(map(json.dumps, rows))):
        Path("h.json").write_text(text)
        assert invoke("check", "h.json", "--model", "g-counter").exit_code == 1


@pytest.mark.deep_except("bank --bug*", "queue-*", "txn-set-*", "versioned-*")
@pytest.mark.parametrize(
    ("workload", "model"),
    [
        ("bank", "bank --accounts 6 --total 120"),
        ("bank --bug no-conflict-check", "bank"),
        ("long-fork", "long-fork --group-size 4"),
        ("queue", "total-queue --guarantee fifo"),
        ("queue --bug no-conflict-check", "total-queue --guarantee fifo"),
        ("txn-set", "set-full --linearizable"),
        ("monotonic --bug no-conflict-check", "monotonic"),
        ("write-skew", "write-skew --level snapshot-isolation"),
        ("snapshot-reads", "snapshot-reads"),
        ("versioned", "versioned"),
    ],
)
def test_exported_history_has_the_same_verdict_as_its_run(
    workload: str, model: str, invoke: Invoke
) -> None:
    args = f"run {workload} --on sim --nodes 1 --time-limit 1 --seed 1 -o trigger-seconds=0"
    expected = invoke(*args.split()).exit_code
    assert expected == ("--bug" in workload)
    for format_ in ("edn", "jsonl"):
        invoke("export", "store/latest", "--format", format_, "-o", f"h.{format_}")
    for path in ("h.edn", "h.jsonl", "store/latest"):
        result = invoke("check", path, "--model", *model.split(), "--report", "r.html")
        assert result.exit_code == expected, result.output
        assert result.stdout.split(": ")[1] in Path("r.html").read_text()
