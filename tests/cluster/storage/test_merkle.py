"""Merkle trees, tested against direct comparison."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.cluster.storage.columns import Column
from splitbrain.cluster.store.hashes import ITEMS_MAX, Tree

ITEMS = st.dictionaries(
    st.tuples(st.sampled_from(Column), st.integers(0, 90).map(lambda n: b"%d" % n)),
    st.binary(max_size=2),
    max_size=200,
)


def tree(items):
    return Tree((column, key, value) for (column, key), value in items.items())


def differences(left_tree, right_tree, path=""):
    """Return the items that differ below a path, and the number of nodes that were visited."""
    left_node, right_node = left_tree.node(path), right_tree.node(path)
    if left_node.hash == right_node.hash:
        return set(), 1
    if max(left_node.item_count, right_node.item_count) <= ITEMS_MAX:
        return set(left_node.items) ^ set(right_node.items), 1
    items, node_count = set(), 1
    for digit, (left_hash, right_hash) in enumerate(
        zip(left_node.branches, right_node.branches, strict=True)
    ):
        if left_hash != right_hash:
            branch_items, branch_nodes = differences(left_tree, right_tree, f"{path}{digit:x}")
            items |= branch_items
            node_count += branch_nodes
    return items, node_count


@given(ITEMS, ITEMS, st.integers(0, 200))
def test_descending_the_tree_finds_exactly_the_differences(base, other, shared_count):
    """``other`` shares items with ``base``, and also has others."""
    other = {**other, **dict(list(base.items())[:shared_count])}
    items, _ = differences(tree(base), tree(other))
    assert items == {(*key, value) for key, value in base.items() ^ other.items()}


def test_single_difference_is_found_by_visiting_few_nodes():
    items = {(Column.WRITE, b"key %d" % number): b"value" for number in range(20_000)}
    for changed_item in (
        {(Column.WRITE, b"key 777"): b"valuf"},
        {(Column.LOCK, b"key 777"): b""},
    ):
        changed_items, node_count = differences(tree(items), tree({**items, **changed_item}))
        assert {key for _, key, _ in changed_items} == {b"key 777"}
        assert node_count <= 6


def test_hash_separates_column_key_and_value():
    pairs = [
        ((Column.RAW, b"a"), b"bc"),
        ((Column.RAW, b"ab"), b"c"),
        ((Column.LOCK, b"a"), b"bc"),
    ]
    assert len({tree(dict([pair])).node().hash for pair in pairs}) == len(pairs)


@pytest.mark.parametrize("path", ["g", "A", "0" * 32])
def test_invalid_path_is_rejected(path):
    with pytest.raises(ValueError, match="invalid tree path"):
        tree({}).node(path)
