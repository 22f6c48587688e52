"""Sets of search nodes that discard every node that another one dominates.

The engines count how many crashed (indeterminate) calls of each action a partial linearization has
used, in a vector that is packed into one integer.  Suppose that two partial linearizations are
otherwise equal, and one has used no more calls of *any* action.  It can then be extended in every
way that the other can, so it dominates.  ``Antichains`` therefore keeps only the minimal vectors
for each node.

    >>> counts = Counts(2)
    >>> less, more = counts.add(0, 0), counts.add(counts.add(0, 0), 1)
    >>> counts.dominates(less, more), counts.dominates(more, less), counts.total(more)
    (True, False, 2)

``Frontier`` applies a stronger rule to the configurations of ``possible_states``.  An open blind
write is done, undone or *free*.  A free write may either count as done or still take effect, so
free is better than the other two, and neither of those can replace the other.  One configuration
dominates another with the same state and the same completed reads and cas calls if

- its done writes are also done in the other, and its undone writes are also undone there, so that
  it
  is free wherever the two differ; and
- it has used no more crashed calls of any action.

    >>> frontier = Frontier(Counts(0))
    >>> frontier.insert(("v", 0b01, 0b00), 0, blind=0b11)    # one write done, one undone
    True
    >>> frontier.insert(("v", 0b00, 0b11), 0, blind=0b11)    # both free: better
    True
    >>> frontier.insert(("v", 0b10, 0b01), 0, blind=0b11)
    False
    >>> list(frontier), frontier.size
    ([(('v', 0, 3), 0)], 1)
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from typing import Any, Final, Generic, TypeVar

BITS: Final = 16
COUNT_MAX: Final = (1 << (BITS - 1)) - 1
"""The top bit of each field is a guard, so that one subtraction compares all fields."""

Point = TypeVar("Point", bound=Hashable)


class Counts:
    """Operations on packed vectors of ``size`` counts, with their sum in the top bits.

    The zero vector is 0.
    """

    __slots__ = ("_guards", "size")

    def __init__(self, size: int) -> None:
        self.size = size
        self._guards = sum(1 << (BITS * which + BITS - 1) for which in range(size))

    def get(self, vector: int, which: int) -> int:
        return vector >> (BITS * which) & COUNT_MAX

    def add(self, vector: int, which: int) -> int:
        """Return the vector with one count incremented.

        Raises:
            OverflowError: there are too many identical crashed calls.
        """
        if self.get(vector, which) == COUNT_MAX:
            raise OverflowError(
                f"the history has more than {COUNT_MAX} identical operations with an unknown "
                "outcome, which is more than the checker supports"
            )
        return vector + (1 << (BITS * which)) + (1 << (BITS * self.size))

    def dominates(self, less: int, more: int) -> bool:
        return ((more | self._guards) - less) & self._guards == self._guards

    def total(self, vector: int) -> int:
        return vector >> (BITS * self.size)


class Antichains(Generic[Point]):
    """The minimal vectors inserted so far, by key.

    Attributes:
        size: the number of vectors stored.
    """

    __slots__ = ("_counts", "_table", "size")

    def __init__(self, counts: Counts) -> None:
        self._counts = counts
        self._table: dict[Point, list[int]] = {}
        self.size = 0

    def insert(self, key: Point, vector: int) -> bool:
        """Store the vector unless another one dominates it, and return whether it was stored."""
        vectors = self._table.get(key)
        if vectors is None:
            self._table[key] = [vector]
            self.size += 1
            return True
        dominates = self._counts.dominates
        for other in vectors:
            if dominates(other, vector):
                return False
        minimal = [other for other in vectors if not dominates(vector, other)]
        self.size += len(minimal) + 1 - len(vectors)
        minimal.append(vector)
        self._table[key] = minimal
        return True

    def __iter__(self) -> Iterator[tuple[Point, int]]:
        for key, vectors in self._table.items():
            for vector in vectors:
                yield key, vector


Key = tuple[Any, int, int]
"""The state, a mask of the open calls that are done, and a mask of those that are free."""

Entry = tuple[int, int, int]
"""A mask of done writes, a mask of undone writes, and the packed counts of crashed calls used."""


class Frontier:
    """The configurations that no other configuration dominates.

    Attributes:
        size: the number of configurations.
    """

    __slots__ = ("_counts", "_table", "size")

    def __init__(self, counts: Counts) -> None:
        self._counts = counts
        self._table: dict[tuple[Any, int], dict[Entry, Key]] = {}
        self.size = 0

    def insert(self, key: Key, used: int, *, blind: int) -> bool:
        """Store a configuration unless another one dominates it, and return whether it was stored.

        Args:
            used: the packed counts of the crashed calls that the configuration has used.
            blind: the mask of all open writes and appends.  It must be the same in every call.
        """
        state, done, free = key
        written, undone = done & blind, blind & ~(done | free)
        entry = (written, undone, used)
        configurations = self._table.setdefault((state, done & ~blind), {})
        if entry in configurations:
            return False
        dominates = self._counts.dominates
        dominated: list[Entry] = []
        for other in configurations:
            other_written, other_undone, other_used = other
            if not (other_written & ~written or other_undone & ~undone) and dominates(
                other_used, used
            ):
                return False
            if not (written & ~other_written or undone & ~other_undone) and dominates(
                used, other_used
            ):
                dominated.append(other)
        for other in dominated:
            del configurations[other]
        configurations[entry] = key
        self.size += 1 - len(dominated)
        return True

    def __iter__(self) -> Iterator[tuple[Key, int]]:
        for configurations in self._table.values():
            for entry, key in configurations.items():
                yield key, entry[2]
