"""Released checker and history functions still return the same results."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.antichain import Antichains, Counts
from splitbrain.checkers.linearizable.jit import check_jit
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.possible_states import possible_states
from splitbrain.checkers.linearizable.prepare import calls_of, is_linearization
from splitbrain.checkers.linearizable.reference import real_time_order
from splitbrain.checkers.set_elements import look_up
from splitbrain.checkers.staleness import stale_reads
from splitbrain.checkers.transactions import records, times
from splitbrain.checkers.transactions.evidence import Dump, Part, WriteRecord
from splitbrain.checkers.transactions.transactions import gather
from splitbrain.errors import MalformedFile
from splitbrain.history.edn_ops import op_of_value
from splitbrain.history.edn_reader import Reader
from splitbrain.history.history import History
from splitbrain.history.jsonl import decode_history, encode_op
from splitbrain.history.op import Op
from splitbrain.history.porcupine import history_of_lines, read_etcd_log, read_kv_text


def operation(process: int, f: str, value: object, result: object = None) -> list[Op]:
    end = value if result is None else result
    return [
        Op(process=process, type="invoke", f=f, value=value),
        Op(process=process, type="ok", f=f, value=end),
    ]


STALE = History(
    [*operation(0, "write", 1), *operation(0, "write", 2), *operation(1, "read", None, 1)]
)


def test_old_linearizability_helpers_detect_a_stale_read() -> None:
    (stale,) = stale_reads(None, STALE, STALE)
    assert (stale.invoke.index, stale.newer.index, stale.since.index) == (4, 2, 3)

    model = make_model("register")
    calls = calls_of(STALE, model)
    assert set(real_time_order(calls).edges) == {(0, 1), (0, 2), (1, 2)}
    assert is_linearization(calls[:2], (0, 1), model)
    assert not is_linearization(calls[:2], (1, 0), model), "the order violates real time"
    assert not is_linearization(calls[:2], (0,), model), "a completed call is missing"
    assert not is_linearization(calls, (0, 1, 2), model), "the model rejects the order"
    assert check_jit(calls, model, Budget()).states == (2,)
    possible = possible_states(calls, model, Budget())
    assert [(each.state, each.order) for each in possible.states] == [(2, (0, 1))]


def test_look_up_indexes_the_elements_of_a_set() -> None:
    history = History(
        [
            *operation(0, "add", 7),
            *operation(1, "read", None, []),
            *operation(1, "read", None, [7, 8]),
        ]
    )
    lookup = look_up(history, Budget())
    assert lookup.elements == (7,)
    assert [attempt.acknowledged for attempt in lookup.attempts[0]] == [True]
    assert [read.completion.index for read in lookup.reads] == [3, 5]
    assert (*lookup.known, *lookup.last_absent, *lookup.last_present) == (1, 0, 1)
    assert [extra.element for extra in lookup.phantoms] == [8]


def test_minimal_vectors_can_be_listed() -> None:
    counts = Counts(2)
    one, other = counts.add(0, 0), counts.add(0, 1)
    antichains = Antichains[str](counts)
    assert [antichains.insert("a", vector) for vector in (counts.add(one, 0), one, other)] == [
        True
    ] * 3
    assert sorted(antichains) == [("a", one), ("a", other)]


def test_invariant_violations_are_listed_by_name() -> None:
    part = Part(fresh=True, writes=(WriteRecord("a", 5, 9, "put", 1),))
    dump = Dump(node="n1", parts=(part,)).plain()
    history = History(
        [
            *operation(0, "timestamp", None, 4),
            *operation(0, "timestamp", None, 3),
            *operation(0, "dump", None, dump),
        ]
    )
    evidence = records.Seen.of(gather(history), [(5, Dump(node="n1", parts=(part,)))])
    broken = [
        (name, breach.key, breach.ops)
        for name, _, breaches in (
            *records.invariants(evidence),
            *times.invariants(evidence, history),
        )
        for breach in breaches
    ]
    assert broken == [("I2", "a", (5,)), ("I8", None, (0, 1, 2, 3))]


def test_old_history_readers_still_work(tmp_path: Path) -> None:
    data = b"".join(encode_op(op) + b"\n" for op in STALE)
    assert decode_history(data, "x")[0] == STALE
    history, notes = decode_history(data[:-9], "x")
    assert len(history) == 5
    assert "x:6: ignored an incomplete last line" in notes[0]

    (value,) = Reader.of("{:process 0, :type :ok, :f :read, :value [7 3]}").values()
    op = op_of_value(value, 0, 1, independent=True)
    assert (op.key, op.value, op_of_value(value, 0, 1).value) == (7, 3, [7, 3])

    path = tmp_path / "history"
    path.write_text(
        "INFO  jepsen.util - 4\t:invoke\t:cas\t[2 4]\nINFO  jepsen.util - 4\t:fail\t:cas\t[2 4]\n"
    )
    assert [(op.value, op.ext) for op in read_etcd_log(path)] == [
        ([2, 4], None),
        ([2, 4], {"mismatch": True}),
    ]
    path.write_text('{:process 2, :type :invoke, :f :append, :key "1", :value "x"}\n')
    assert list(read_kv_text(path)) == [
        Op(index=0, process=2, type="invoke", f="append", key="1", value="x")
    ]

    def parse(line: str) -> Op:
        process, kind = line.split()
        return Op(process=int(process), type=kind, f="read")  # type: ignore[arg-type]

    assert len(history_of_lines("x", "1 invoke\n\n1 ok\n", parse)) == 2
    for text in ("1 invoke\n\none ok\n", "1 invoke\n\n1 invoke\n"):
        with pytest.raises(MalformedFile, match="x:3: "):
            history_of_lines("x", text, parse)
