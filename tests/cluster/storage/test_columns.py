"""Columns, tested against plain dictionaries."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.cluster.storage.columns import Column, Columns, Write

KEYS = st.binary(max_size=2)
WRITES = st.lists(
    st.tuples(st.sampled_from(Column), KEYS, st.none() | st.binary(max_size=2)), max_size=30
)
Model = dict[Column, dict[bytes, bytes]]


def model_of(writes: list[Write]) -> Model:
    state: Model = {column: {} for column in Column}
    for column, key, value in writes:
        state[column].pop(key, None)
        if value is not None:
            state[column][key] = value
    return state


def content(state: Columns) -> Model:
    return {column: dict(state.scan(column)) for column in Column}


def columns_with(writes: list[Write]) -> Columns:
    state = Columns()
    state.apply(writes)
    return state


@given(WRITES, KEYS, KEYS)
def test_reads_match_a_dictionary(writes: list[Write], start: bytes, end: bytes) -> None:
    state, expected = columns_with(writes), model_of(writes)
    assert len(state) == sum(map(len, expected.values()))
    for column in Column:
        pairs_in_range = [
            pair
            for pair in sorted(expected[column].items())
            if start <= pair[0] and (not end or pair[0] < end)
        ]
        assert list(state.scan(column, start, end)) == pairs_in_range
        assert list(state.scan(column, start, end, reverse=True)) == pairs_in_range[::-1]
        assert state.count(column) == len(expected[column])
        for key, value in expected[column].items():
            assert state.get(column, key) == value
        assert state.get(column, b"absent") is None


@given(WRITES, st.randoms())
def test_equal_states_have_equal_bytes(writes: list[Write], shuffle: object) -> None:
    state = columns_with(writes)
    final_writes = [
        (column, key, value)
        for column, pairs in model_of(writes).items()
        for key, value in pairs.items()
    ]
    shuffle.shuffle(final_writes)  # type: ignore[attr-defined]
    shuffled = columns_with(final_writes)
    assert shuffled.snapshot() == state.snapshot()
    assert shuffled.digest() == state.digest()
    restored = columns_with([(Column.RAW, b"gone", b"")])
    restored.restore(state.snapshot())
    assert content(restored) == content(state)
    restored.apply([(Column.RAW, b"new", b"")])
    assert restored.digest() != state.digest()


def test_empty_snapshot_restores_the_empty_state() -> None:
    state = columns_with([(Column.LOCK, b"k", b"v")])
    state.restore(b"")
    assert len(state) == 0
    assert state.digest() == Columns().digest()


@given(WRITES, KEYS, KEYS)
def test_a_split_moves_a_range_and_a_merge_brings_it_back(
    writes: list[Write], start: bytes, end: bytes
) -> None:
    state, model = columns_with(writes), model_of(writes)
    removed = state.split_off(start, end)
    for column in Column:
        keys_in_range = {k for k in model[column] if start <= k and (not end or k < end)}
        assert set(dict(removed.scan(column))) == keys_in_range
        assert set(dict(state.scan(column))) == set(model[column]) - keys_in_range
    state.merge(removed)
    assert content(state) == model
    assert state.clear(start, end) == len(removed)


def test_merging_overlapping_states_fails() -> None:
    state = columns_with([(Column.WRITE, b"k", b"1")])
    with pytest.raises(AssertionError, match="two regions"):
        state.merge(columns_with([(Column.WRITE, b"k", b"2")]))


@given(st.lists(st.tuples(KEYS, WRITES, KEYS), max_size=8))
def test_size_is_the_total_of_all_keys_and_values(
    steps: list[tuple[bytes, list[Write], bytes]],
) -> None:
    """Two neighbors are repeatedly merged, split, written, cleared and restored."""

    def check() -> None:
        for state in (left, right):
            pairs = [pair for column in Column for pair in state.scan(column)]
            assert state.size_bytes == sum(len(key) + len(value) for key, value in pairs)

    left, right = Columns(), Columns()
    for split_key, writes, start in steps:
        left.merge(right)
        right = left.split_off(split_key)
        left.apply(write for write in writes if write[1] < split_key)
        right.apply(write for write in writes if write[1] >= split_key)
        check()
        left.clear(start, start + b"\x80")
        left.restore(left.snapshot())
        check()
