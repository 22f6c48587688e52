"""Which client waits for which log entry, and when it can be answered.

A write is proposed at (index, term).  From then on only the log decides its outcome:

- An entry with that index AND term is applied: the write has happened, and the client gets its result.
- An entry of another term is applied at that index: the write is overwritten for good, on all
  stores.  So it has definitely not happened.
- A snapshot covers the index: the outcome is unknown here, so the result is undetermined.

Until then the client gets no answer, even if the leader steps down: the entry may be in another
store's log, and commit under the next leader.  So the client may get its answer late, or never.  (TiKV
does the same.  Answering "not leader" when the leader steps down seems natural, but is wrong: it is the
seeded bug dropped-proposal-says-no.)

Several writes may wait at one index: a leader steps down, is elected again with a shorter log, and
proposes another write at the same index, while the first one is still in another store's log.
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
"""Called with the outcome of an entry or of a ReadIndex round.

None: the entry is applied, or the round is confirmed.  An error: it had no effect.
``UndeterminedResult``: the outcome is unknown here.
"""


class Waiter(NamedTuple):
    """A client that waits for the outcome of its request; or a ``callback`` that is called instead.

    Attributes:
        sender: where to send the answer.
        arrival: for ``invariants``: what had happened when a read arrived.
        entry: for ``invariants``: region, index and term of a proposed write.
    """

    sender: str
    request: Request | None
    callback: Callback | None = None
    arrival: Arrival | None = None
    entry: tuple[int, int, int] | None = None

    def refuse(self, error: RegionError, emit: Emit) -> None:
        if self.entry is not None and not isinstance(error, UndeterminedResult):
            DENIED.state(self.entry, True)
        if self.callback is not None:
            self.callback(error)
        elif self.request is not None:
            emit(effects.Refuse(self.sender, self.request, error))


class Proposals:
    """The clients that wait for log entries of one region; ``count``: how many."""

    def __init__(self, region_id: int) -> None:
        self.count = 0
        self._region_id = region_id
        self._by_index: dict[int, list[tuple[int, Waiter]]] = {}

    def add(self, index: int, term: int, waiter: Waiter) -> None:
        waiter = waiter._replace(entry=(self._region_id, index, term))
        self._by_index.setdefault(index, []).append((term, waiter))
        self.count += 1

    def waiters_at(self, index: int) -> Sequence[tuple[int, Waiter]]:
        """The clients that wait for an entry at this index, each with the entry's term."""
        return tuple(self._by_index.get(index, ()))

    def take_applied(self, index: int, term: int) -> tuple[Waiter | None, list[Waiter]]:
        """Remove and return the clients whose outcome is known as the entry (index, term) is applied.

        Returns:
            The client of that entry, if it was proposed here; and those whose entries it has
            overwritten.
        """
        proposals = self._by_index.pop(index, None)
        if proposals is None:
            return None, []
        self.count -= len(proposals)
        if len(proposals) == 1 and proposals[0][0] == term:  # nearly always
            return proposals[0][1], []
        applied = [waiter for entry_term, waiter in proposals if entry_term == term]
        assert len(applied) <= 1, f"two writes proposed at index {index}, term {term}"
        overwritten = [waiter for entry_term, waiter in proposals if entry_term != term]
        return (applied[0] if applied else None), overwritten

    def take_skipped(self, index: int) -> list[Waiter]:
        """Remove and return the clients whose entries a snapshot up to ``index`` covers."""
        skipped = sorted(position for position in self._by_index if position <= index)
        return [waiter for position in skipped for waiter in self._drop(position)]

    def drop_all(self) -> list[Waiter]:
        """Remove and return all clients, in the order of the log."""
        return [
            waiter for position in sorted(self._by_index) for waiter in self._drop(position)
        ]

    def _drop(self, index: int) -> list[Waiter]:
        proposals = self._by_index.pop(index)
        self.count -= len(proposals)
        return [waiter for _, waiter in proposals]
