"""Which acknowledged writes are missing from a value, for each kind of data that workloads store.

A write counts as missing only if no outcome of the other writes explains the value.  Values that are
wrong in another way, such as one that was never written, are left to the workload's own checker.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.result_text import show
from splitbrain.checkers.time_text import when
from splitbrain.history.history import freeze
from splitbrain.history.op import Op

ANY_VALUE: Final = object()
"""Stands for the unknown value of a write, such as an increment that timed out."""


class Write(msgspec.Struct, frozen=True, gc=False):
    """A write to one key that was acknowledged, or whose outcome is unknown.

    Attributes:
        end: the ``ok`` completion; None if the outcome is unknown.
    """

    value: Any
    invoke: Op
    end: Op | None

    @property
    def acknowledged_at(self) -> int:
        """The index of the acknowledgement; above all indexes if there was none."""
        return sys.maxsize if self.end is None else self.end.index


class KeyHistory(msgspec.Struct, frozen=True):
    """The writes to one key.

    Attributes:
        first_seen: by node and value, the index of the first ``ok`` that wrote or read the value there.
            It is filled only for data types that set ``tracks_nodes``.
    """

    writes: list[Write] = []
    first_seen: dict[tuple[str | None, Any], int] = {}


class DataType:
    """Relates the value of a key to its writes."""

    tracks_nodes = False

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        """The acknowledged writes that a read of ``value``, made after all writes, is missing."""
        raise NotImplementedError

    def newest_present(self, key: KeyHistory, value: Any) -> Write | None:
        """The write that began last among those that the value certainly contains."""
        return None

    def explain(self, key: KeyHistory, write: Write, read: str, value: Any) -> str:
        """A sentence that reports the loss; ``read`` names the read, and ``value`` is its result."""
        return f"{_acknowledged(write, 'wrote')}, but {read} returned {show(freeze(value))}"


class Elements(DataType):
    """Lists and sets: a write adds an element, which is never removed."""

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        present = _elements(value)
        return [write for write in key.writes if write.end and write.value not in present]

    def newest_present(self, key: KeyHistory, value: Any) -> Write | None:
        present = _elements(value)
        return _last_begun(write for write in key.writes if write.value in present)

    def explain(self, key: KeyHistory, write: Write, read: str, value: Any) -> str:
        return f"{_acknowledged(write, 'added')}, but it is missing from {read}"


class Register(DataType):
    """A write replaces the value, so it is missing only if the value that was read is older.

    Args:
        initial: the value before the first write.
        ordered: the system applies writes in real-time order.  Otherwise replicas may accept writes
            independently and let either one win, and a value is older than a write only if the write's
            node had already seen that value.
    """

    def __init__(self, initial: Any = None, *, ordered: bool = True) -> None:
        self._initial = initial
        self.tracks_nodes = not ordered

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        sources = [w for w in key.writes if w.value == value or w.value is ANY_VALUE]
        if value is None:  # no write stores it
            sources = []
        if not sources and value != self._initial:
            return []
        written_by = max((source.acknowledged_at for source in sources), default=-1)
        later = [w for w in key.writes if w.end and w.invoke.index > written_by]
        if not self.tracks_nodes or not sources:
            return later
        if len(sources) > 1:  # a node that saw the value may have seen only one of its writes
            nodes = {source.invoke.node for source in sources}
            return [write for write in later if nodes == {write.invoke.node}]
        frozen = freeze(value)
        return [
            write
            for write in later
            if key.first_seen.get((write.invoke.node, frozen), sys.maxsize) < write.invoke.index
        ]

    def newest_present(self, key: KeyHistory, value: Any) -> Write | None:
        if value == self._initial:
            return None
        sources = (w for w in key.writes if w.value == value or w.value is ANY_VALUE)
        return min(sources, key=lambda write: write.invoke.index, default=None)


class Counter(Register):
    """A register that only grows: each write stores a larger number, and no update may be lost."""

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        if not isinstance(value, int | None):
            return []
        return [write for write in key.writes if write.end and write.value > (value or 0)]


class Balance(DataType):
    """A sum: each write adds an integer, which may be negative.

    The sum does not identify the missing writes, so the last acknowledged one stands for them.
    """

    def __init__(self, opening: int) -> None:
        self._opening = opening

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        if not isinstance(value, int):
            return []
        uncertain = [write.value for write in key.writes if write.end is None]
        lowest = self._expected(key) + sum(amount for amount in uncertain if amount < 0)
        possible = 1  # bit i is set if lowest + i is a possible sum
        for amount in uncertain:
            possible |= possible << abs(amount)
        if value >= lowest and possible >> (value - lowest) & 1:
            return []
        last = _last_begun(write for write in key.writes if write.end)
        return [] if last is None else [last]

    def explain(self, key: KeyHistory, write: Write, read: str, value: Any) -> str:
        text = f"the acknowledged transfers leave {self._expected(key)}, but {read} returned {value}"
        if any(other.end is None for other in key.writes):
            text += ", which the transfers of unknown outcome cannot explain"
        return text

    def _expected(self, key: KeyHistory) -> int:
        return self._opening + sum(int(write.value) for write in key.writes if write.end)


def _acknowledged(write: Write, verb: str) -> str:
    assert write.end is not None
    action = f"process {write.invoke.process} {verb} {show(write.value)}"
    return f"{action}, which was acknowledged at {when(write.end)}"


def _elements(value: Any) -> set[Any]:
    if not isinstance(value, list | tuple):
        return set()
    try:
        return set(value)
    except TypeError:
        return set(map(freeze, value))


def _last_begun(writes: Iterable[Write]) -> Write | None:
    return max(writes, key=lambda write: write.invoke.index, default=None)
