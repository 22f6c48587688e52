"""Tracks the clients that are waiting for log entries, until their outcome is known.

A write is proposed at (index, term). From then on, only the log determines its outcome:

- If an entry with that index *and* term is applied, the write has taken effect, and the client
  receives its result.
- If an entry from another term is applied at that index, the write has been permanently overwritten
  on all stores, so it has definitely failed.
- If a snapshot covers the index, this store cannot determine the outcome, and the result is
  undetermined.

Until then, the client receives no response, even if the leader steps down. The entry may be in
another store's log and commit under the next leader, so the response may come late or never. TiKV
behaves in the same way. Responding with "not leader" on stepping down may seem natural, but it is
wrong (see the seeded bug dropped-proposal-says-no).

Several writes can wait at the same index. This happens if a leader steps down, is reelected with a
shorter log, and proposes another write at that index while the first is still in another store's
log.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from splitbrain.cluster.messages import RegionError, UndeterminedResult
from splitbrain.cluster.store import effects
from splitbrain.cluster.store.effects import Emit
from splitbrain.cluster.store.invariants import DENIED, Arrival
from splitbrain.cluster.store.replies import Request

Callback: TypeAlias = Callable[[RegionError | None], None]
"""A function that is called with the outcome of an entry or a ReadIndex round.

The argument is None if the entry was applied or the round was confirmed, and ``UndeterminedResult``
if the outcome is unknown. Any other error means that the request had no effect.
"""


class Waiter(NamedTuple):
    """A client that is waiting for the outcome of its request, or a ``callback`` to call instead.

    Attributes:
        sender: where to send the response.
        arrival: the region's state when a read arrived, for ``invariants``.
        entry: the region, index and term of a proposed write, for ``invariants``.
    """

    sender: str
    request: Request | None
    callback: Callback | None = None
    arrival: Arrival | None = None
    entry: tuple[int, int, int] | None = None

    def reject(self, error: RegionError, emit: Emit) -> None:
        if self.entry is not None and not isinstance(error, UndeterminedResult):
            DENIED.state(self.entry, True)
        if self.callback is not None:
            self.callback(error)
        elif self.request is not None:
            emit(effects.Reject(self.sender, self.request, error))


class Proposals:
    """The clients that are waiting for one region's log entries. ``count`` is their number."""

    def __init__(self, region_id: int) -> None:
        self.count = 0
        self._region_id = region_id
        self._by_index: dict[int, list[tuple[int, Waiter]]] = {}

    def add(self, index: int, term: int, waiter: Waiter) -> None:
        waiter = waiter._replace(entry=(self._region_id, index, term))
        self._by_index.setdefault(index, []).append((term, waiter))
        self.count += 1

    def waiters_at(self, index: int) -> Sequence[tuple[int, Waiter]]:
        """Return the (term, waiter) of every proposal at this index."""
        return tuple(self._by_index.get(index, ()))

    def take_applied(self, index: int, term: int) -> tuple[Waiter | None, list[Waiter]]:
        """Remove and return the waiters whose outcome is settled by applying (index, term).

        Returns:
            The entry's own waiter, if it was proposed on this store, and the waiters whose entries
                it overwrote.
        """
        proposals = self._by_index.pop(index, None)
        if proposals is None:
            return None, []
        self.count -= len(proposals)
        if len(proposals) == 1 and proposals[0][0] == term:  # the common case
            return proposals[0][1], []
        applied = [waiter for entry_term, waiter in proposals if entry_term == term]
        assert len(applied) <= 1, f"two writes proposed at index {index}, term {term}"
        overwritten = [waiter for entry_term, waiter in proposals if entry_term != term]
        return (applied[0] if applied else None), overwritten

    def take_skipped(self, index: int) -> list[Waiter]:
        """Remove and return the waiters whose entries are covered by a snapshot up to ``index``."""
        skipped = sorted(position for position in self._by_index if position <= index)
        return [waiter for position in skipped for waiter in self._drop(position)]

    def drop_all(self) -> list[Waiter]:
        """Remove and return all waiters, in log order."""
        return [
            waiter for position in sorted(self._by_index) for waiter in self._drop(position)
        ]

    def _drop(self, index: int) -> list[Waiter]:
        proposals = self._by_index.pop(index)
        self.count -= len(proposals)
        return [waiter for _, waiter in proposals]
