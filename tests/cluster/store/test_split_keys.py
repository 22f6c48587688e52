"""The split keys that halve a region, compared with all alternatives."""

from __future__ import annotations

from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from splitbrain.cluster.mvcc.codec import encode_key, versioned
from splitbrain.cluster.raft.types import Entry, EntryKind
from splitbrain.cluster.storage.columns import Column, Columns
from splitbrain.cluster.storage.commands import Batch, CompactLog, Put, encode_command
from splitbrain.cluster.store.regions import middle_by_bytes, middle_by_keys, written_keys

VERSIONS = st.tuples(
    st.binary(max_size=2),
    st.sampled_from((Column.DEFAULT, Column.WRITE, Column.LOCK)),
    st.integers(1, 5),
    st.integers(0, 60),
)


@given(st.lists(VERSIONS, max_size=12))
def test_no_other_split_key_produces_more_equal_halves(
    versions: list[tuple[bytes, Column, int, int]],
) -> None:
    state = Columns()
    for key, column, timestamp, size in versions:
        stored = encode_key(key)
        if column is not Column.LOCK:
            stored = versioned(stored, timestamp)
        state.put(column, stored, b"x" * size)
    keys = sorted({encode_key(key) for key, *_ in versions})

    def difference(split_key: bytes) -> int:
        upper = state.split_off(split_key)
        size_difference = abs(state.size_bytes - upper.size_bytes)
        state.merge(upper)
        return size_difference

    split_key = middle_by_bytes(state)
    if len(keys) < 2:
        assert split_key == b""
    else:
        assert split_key in keys[1:]
        assert difference(split_key) == min(map(difference, keys[1:]))


def test_neither_half_is_empty_whichever_key_has_the_versions() -> None:
    keys = [encode_key(key) for key in (b"a", b"b", b"c", b"d")]
    for counts in product(range(5), repeat=len(keys)):
        state = Columns()
        for key, count in zip(keys, counts, strict=True):
            for timestamp in range(count):
                state.put(Column.WRITE, versioned(key, timestamp), b"")
        present_keys = [key for key, count in zip(keys, counts, strict=True) if count]
        split_key = middle_by_keys(state)
        if len(present_keys) < 2:
            assert split_key == b""
            continue
        assert split_key in present_keys[1:]
        lower = len(state) - len(state.split_off(split_key))
        assert split_key == present_keys[1] or 2 * lower <= sum(counts)
        assert split_key == present_keys[-1] or 2 * (
            lower + counts[keys.index(split_key)]
        ) > sum(counts)


def test_written_keys_lists_the_user_keys_of_entries() -> None:
    a, b = encode_key(b"a"), encode_key(b"b")
    writes = ((Column.LOCK, b, None), (Column.WRITE, versioned(b, 7), b"x"))
    commands = (Batch(writes), Put(a, b"1"), CompactLog(1))
    entries = [
        Entry(n, 1, EntryKind.NORMAL, encode_command(command))
        for n, command in enumerate(commands, 1)
    ]
    assert written_keys([*entries, Entry(4, 1, EntryKind.CONF, b"no command")]) == [a, b]
