"""Consistency checks, which verify that the replicas of a region have the same state.

The leader proposes ``ComputeHash``. Every replica that applies it builds a Merkle tree of its state
at that entry, and keeps the trees of the last few checks. A replica that skipped the entry by
installing a snapshot, or that has since restarted, has no tree and *skips* the check. A replica
also skips it if it may have collected garbage beyond the check's safe point, because garbage that
other replicas still hold is not a real difference.

In TiKV, a mismatch in ComputeHash and VerifyHash makes the replica panic. In minitikv, the caller
compares the trees and can find out which keys differ.

The tree is built while the entry is applied, in time linear in the number of keys in the region.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from hashlib import blake2b
from typing import Any, NamedTuple

from splitbrain.cluster.messages import RegionError, ServerIsBusy
from splitbrain.cluster.mvcc.service import live_items
from splitbrain.cluster.raft.types import Entry, Role
from splitbrain.cluster.storage.columns import Column
from splitbrain.cluster.storage.commands import ComputeHash, encode_command
from splitbrain.cluster.store import effects
from splitbrain.cluster.store.effects import Emit
from splitbrain.cluster.store.views import RegionView

# -- the hash tree -----------------------------------------------------------------------------


FAN_OUT = 16
ITEMS_MAX = 16
"""A node with more items than this does not list them."""

Item = tuple[Column, bytes, bytes]
"""Column, stored key, value."""

_DIGITS = [f"{branch:x}" for branch in range(FAN_OUT)]
_HASH_BYTES = 16
_AFTER_DIGITS = "g"
"""Sorts after every digit."""


class Node(NamedTuple):
    """A node of the tree.

    Attributes:
        hash: the hash of all items below the node.
        item_count: the number of items below the node.
        branches: the hashes of its 16 branches, indexed by digit. An empty branch has "".
        items: the items below the node, if there are at most ``ITEMS_MAX``.
    """

    hash: str
    item_count: int
    branches: tuple[str, ...]
    items: tuple[Item, ...]


class Tree:
    """A Merkle tree of items, built in O(n log n) time. Nodes are hashed on first use.

    The tree has 16 branches per level, and an item's path is the hash of its column and key. A key
    that is missing on one replica therefore does not move any other key. A node is identified by
    its path in hex digits, and its hash covers all items below it, including their values. Every
    node lists the hashes of its branches, and a node with few items also lists the items, so trees
    of different sizes can be compared.

    >>> one = Tree([(Column.RAW, b"a", b"1"), (Column.RAW, b"b", b"2")])
    >>> two = Tree([(Column.RAW, b"a", b"1"), (Column.RAW, b"b", b"3")])
    >>> one.node().hash == two.node().hash, one.node().item_count
    (False, 2)
    >>> set(one.node().items) ^ set(two.node().items)  == {
    ...     (Column.RAW, b"b", b"2"), (Column.RAW, b"b", b"3")}
    True
    """

    def __init__(self, items: Iterable[Item]) -> None:
        sorted_items = sorted(
            (_leaf_path(column, key), column, key, value) for column, key, value in items
        )
        self._leaf_paths = [path for path, *_ in sorted_items]
        self._items: list[Item] = [
            (column, key, value) for _, column, key, value in sorted_items
        ]
        self._hashes: dict[str, str] = {}

    def __len__(self) -> int:
        return len(self._items)

    def node(self, path: str = "") -> Node:
        """Return the node at ``path``, a string of hex digits that starts at the root.

        Raises:
            ValueError: ``path`` is too long, or contains a character that is not a hex digit.
        """
        if not set(path) <= set(_DIGITS) or len(path) >= 2 * _HASH_BYTES:
            raise ValueError(f"invalid tree path {path!r}: expected up to 31 hex digits")
        low, high = self._range(path)
        is_small = high - low <= ITEMS_MAX
        return Node(
            self._hash(path),
            high - low,
            tuple(self._hash(path + digit) for digit in _DIGITS),
            tuple(self._items[low:high]) if is_small else (),
        )

    def _range(self, path: str) -> tuple[int, int]:
        leaf_paths = self._leaf_paths
        return bisect_left(leaf_paths, path), bisect_left(leaf_paths, path + _AFTER_DIGITS)

    def _hash(self, path: str) -> str:
        cached = self._hashes.get(path)
        if cached is None:
            cached = self._hashes[path] = self._compute_hash(path)
        return cached

    def _compute_hash(self, path: str) -> str:
        low, high = self._range(path)
        if low == high:
            return ""
        digest = blake2b(digest_size=_HASH_BYTES)
        if high - low > ITEMS_MAX:
            for digit in _DIGITS:
                digest.update(self._hash(path + digit).encode() + b";")
            return digest.hexdigest()
        for column, key, value in self._items[low:high]:
            digest.update(b"%d %d %d " % (column, len(key), len(value)) + key + value)
        return digest.hexdigest()


def _leaf_path(column: Column, key: bytes) -> str:
    return blake2b(b"%d " % column + key, digest_size=_HASH_BYTES).hexdigest()


# -- consistency checks ------------------------------------------------------------------------


TREES_MAX = 4
"""The maximum number of trees to keep. Those of older checks are discarded."""


class Hashes:
    """The hash trees of one peer's last few checks."""

    def __init__(self, view: RegionView, emit: Emit) -> None:
        self._view = view
        self._emit = emit
        self._trees: dict[tuple[int, int], Tree] = {}

    def start(self, safe_point: int = 0) -> tuple[int, int] | RegionError:
        """Propose a check. Return its entry's (index, term), or an error if it is rejected."""
        view = self._view
        if view.raft.role is not Role.LEADER or view.region is None:
            return view.not_leader_error()
        position = view.raft.propose(encode_command(ComputeHash(safe_point)), urgent=True)
        return (
            ServerIsBusy(
                "cannot compute the region's hash right now, because the leader is not accepting "
                "new log entries"
            )
            if position is None
            else position
        )

    def apply(self, command: ComputeHash, entry: Entry) -> None:
        """Build the tree of the current state."""
        index, safe_point = entry.index, self._view.safe_point
        if safe_point > command.safe_point:
            self._emit(effects.event("hash-skipped", index=index, safe_point=safe_point))
            return
        tree = Tree(live_items(self._view.state, command.safe_point))
        while len(self._trees) >= TREES_MAX:
            del self._trees[next(iter(self._trees))]
        self._trees[index, entry.term] = tree
        self._emit(effects.event("hash", index=index, hash=tree.node().hash))

    def node(self, index: int, term: int, path: str = "") -> dict[str, Any]:
        """Return a node of an entry's tree as JSON-compatible data, with keys and values in hex.

        ``state`` is ``hashed``, ``pending`` if the entry has not been applied yet, or ``skipped``
        if this replica has no tree for it.

        Raises:
            ValueError: ``path`` is invalid.
        """
        tree = self._trees.get((index, term))
        if tree is None:
            is_applied = self._view.raft.applied_index >= index
            return {"state": "skipped" if is_applied else "pending"}
        node = tree.node(path)
        return {
            "state": "hashed",
            "hash": node.hash,
            "below": node.item_count,
            "branches": list(node.branches),
            "items": [
                [int(column), key.hex(), value.hex()] for column, key, value in node.items
            ],
        }
