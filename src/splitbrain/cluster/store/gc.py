"""Garbage collection: each store collects garbage in its own replicas, without log entries.

``pdlink`` polls the placement driver for the safe point.  From then on the store's peers refuse the
requests that ``mvcc.safe_point`` rules out.  Their garbage is removed region by region, a few keys with
each tick.

Garbage is only removed from the state in memory.  The next snapshot of the region makes that durable,
and contains the safe point.  So a restarted store, and a replica that installs a leader's snapshot,
know how far the state has been collected.  Garbage that was collected since the last snapshot returns
after a crash, and is collected again.
"""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.cluster.mvcc.invariants import note_safe_point
from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.storage.columns import Column
from splitbrain.cluster.store import effects
from splitbrain.cluster.store.peer import Peer


class Collector:
    """Collects the garbage of all peers of a store.

    Attributes:
        safe_point: the largest one from the placement driver.
        collected: how many records were removed so far, from all peers.
        rounds: how many collections of a peer were completed.
    """

    def __init__(self, peers: Mapping[int, Peer], mvcc: Mvcc, keys_max: int) -> None:
        self._peers = peers
        self._mvcc = mvcc
        self._keys_max = keys_max
        self.safe_point = 0
        self.collected = 0
        self.rounds = 0

    def update_safe_point(self, safe_point: int) -> None:
        """Receive a safe point from the placement driver; a smaller one is outdated."""
        self.safe_point = max(self.safe_point, safe_point)
        note_safe_point(safe_point)
        for peer in self._peers.values():
            if peer.region is not None:
                peer.view.raise_safe_point(self.safe_point)

    def tick(self) -> None:
        """Collect the garbage of a limited number of keys, in the first peer that has any."""
        for peer in self._peers.values():
            view = peer.view
            if view.region is not None and view.collected_safe_point < view.safe_point:
                self._collect(peer)
                return

    def _collect(self, peer: Peer) -> None:
        view = peer.view
        safe_point, start = view.gc_progress or (view.safe_point, b"")
        collected = self._mvcc.collect(
            view.state, safe_point, start=start, keys_max=self._keys_max
        )
        view.state.apply(collected.writes)
        self.collected += sum(column is Column.WRITE for column, _, _ in collected.writes)
        if collected.resume is not None:
            view.gc_progress = safe_point, collected.resume
            return
        view.collected_safe_point, view.gc_progress = safe_point, None
        self.rounds += 1
        peer.emit(effects.event("collected", safe_point=safe_point, removed=self.collected))
