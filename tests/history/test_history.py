"""Pairing, views and columns of histories."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.history.history import History, Mispaired, freeze, renumbered
from splitbrain.history.op import Op


def op(process, kind, f="read", **fields):
    return Op(process=process, type=kind, f=f, **fields)


def sample():
    return History(
        [
            op(0, "invoke", "write", key="x", value=1, time_ns=10),
            op(-1, "info", "start-partition", value={"id": "p1"}, time_ns=11),
            op(1, "invoke", "read", key="y", time_ns=12),
            op(1, "ok", "read", key="y", value=None, time_ns=13),
            op(-1, "info", "start-partition", value={"id": "p1", "proof": []}, time_ns=14),
            op(0, "info", "write", key="x", value=1, error="timeout", time_ns=15),
            op(2, "invoke", "read", key="x", time_ns=16),
        ]
    )


def test_operations_are_paired_by_process_and_faults_by_id():
    h = sample()
    assert [h.completion(i) for i in range(7)] == [5, 4, 3, None, None, None, None]
    assert [h.invocation(i) for i in range(7)] == [None, None, None, 2, 1, 0, None]
    pairs = [(i.index, c and c.index) for i, c in h.invocations()]
    assert pairs == [(0, 5), (2, 3), (6, None)]


def test_views_keep_indexes_and_look_up_events_in_the_whole_history():
    h = sample()
    x = h.by_key()["x"]
    assert [o.index for o in x] == [0, 5, 6]
    assert x[1].index == 5
    assert x[1:][0].index == 5
    assert x.at(3).key == "y"
    assert x.completion(0) == 5
    assert x.whole is h
    assert [o.index for o in h.nemesis_ops()] == [1, 4]
    assert [o.index for o in h.client_ops().filter(lambda o: o.type == "ok")] == [3]
    assert list(h.by_key()) == ["x", "y"]


def test_a_completion_without_a_key_belongs_to_the_key_of_its_invocation():
    h = History([op(0, "invoke", key=[1, 2]), op(0, "ok", value=3)])
    assert {key: len(part) for key, part in h.by_key().items()} == {(1, 2): 2}


def test_columns_intern_values_and_distinguish_true_from_one():
    h = History([op(0, "invoke", value=True), op(0, "ok", value=1), op(1, "invoke", value=[1])])
    c = h.columns()
    assert [c.values[i] for i in c.value] == [True, 1, [1]]
    assert c.values[c.value[0]] is True
    assert c.values[0] is None
    assert c.key.tolist() == [0, 0, 0]
    assert c.completion.tolist() == [1, -1, -1]
    assert c.type.tolist() == [0, 1, 0]
    view = h.filter(lambda o: o.index != 1).columns()
    assert view.index.tolist() == [0, 2]
    assert view.completion.tolist() == [-1, -1]


@pytest.mark.parametrize(
    ("ops", "message"),
    [
        ([op(0, "ok")], "without an open invocation"),
        ([op(0, "invoke"), op(0, "invoke")], "is still open"),
        ([op(0, "invoke"), op(0, "ok", "write")], "it invoked read"),
        ([op(0, "invoke", index=3)], "has index 3, but is at position 0"),
        (
            [op(-1, "ok", "write", value=1)],
            "A client's process number must be 0 or higher",
        ),  # otherwise it would be silently ignored
    ],
)
def test_invalid_event_sequences_are_rejected(ops, message):
    with pytest.raises(Mispaired, match=message):
        History(ops)


def test_a_view_must_be_renumbered_to_become_a_whole_history():
    part = sample()[2:4]
    with pytest.raises(Mispaired):
        History(part)
    assert [o.index for o in renumbered(part)] == [0, 1]


@given(st.lists(st.tuples(st.integers(0, 4), st.sampled_from(["ok", "fail", "info"]))))
def test_pairing_is_an_involution(steps):
    open_processes, ops = set(), []
    for process, end in steps:
        ops.append(op(process, end if process in open_processes else "invoke"))
        open_processes ^= {process}
    h = History(ops)
    for o in h:
        if o.type == "invoke":
            completion = h.completion(o.index)
            assert completion is None or (
                h.invocation(completion) == o.index and h[completion].process == o.process
            )
            assert (completion is None) == (
                o.process in open_processes
                and all(q.process != o.process for q in h[o.index + 1 :])
            )
        else:
            assert h.completion(o.index) is None
            assert h[h.invocation(o.index)].process == o.process


@pytest.mark.parametrize(
    ("value", "unlike"),
    [(1, True), (0, False), ([1], [True]), ({"a": 1}, [["a", 1]]), ({}, [])],
)
def test_freeze_distinguishes_values_that_differ_in_json(value, unlike):
    assert hash(freeze(value)) == hash(freeze(value))
    assert freeze(value) != freeze(unlike)
    ops = [
        Op(process=0, type="invoke", f="read", key=value),
        Op(process=0, type="ok", f="read"),
    ]
    other_ops = [Op(process=1, type="invoke", f="read", key=unlike)]
    assert [len(part) for part in History([*ops, *other_ops]).by_key().values()] == [2, 1]


def test_equal_histories_have_equal_hashes_despite_unhashable_values():
    assert hash(sample()) == hash(sample())
    assert sample() == sample()
    assert sample() != sample()[1:]
