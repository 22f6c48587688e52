"""A leader's view of one peer's log, and flow control for that peer.

As in etcd's Raft, there are three states:

- PROBE: the leader has not yet found where the logs match. Only one append is in flight, and the
  next waits for its reply or for a heartbeat reply.
- REPLICATE: the last append was accepted. Appends are pipelined up to a window, so ``next`` runs
  ahead of ``match``.
- SNAPSHOT: the peer needs entries that have been compacted. Nothing is sent until it has installed
  the snapshot.
"""

from __future__ import annotations

import enum
from collections import deque


class Flow(enum.Enum):
    """A peer's flow control state."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """The leader's record of one peer's replication progress.

    Attributes:
        match: the last index known to be durable on the peer.
        next: the next index to send.
        active: whether the peer has replied since the last quorum check.
        paused: whether an append is in flight (in PROBE) or the window is full (in REPLICATE).
        inflight: the last index of each append in flight.
        pending_snapshot: the index of the snapshot that the peer is receiving.
        snapshot_periods: the number of quorum checks since that snapshot was sent.
        acked_round: the latest heartbeat round that the peer has replied to.
        quick_round: the latest round that it replied to before a majority had.
        heartbeat_awaited: whether its reply to the last broadcast heartbeat is outstanding.
        commit_sent: the commit index in the last append sent to the peer.
    """

    __slots__ = (
        "acked_round",
        "active",
        "commit_sent",
        "flow",
        "heartbeat_awaited",
        "inflight",
        "match",
        "next",
        "paused",
        "pending_snapshot",
        "quick_round",
        "snapshot_periods",
    )

    def __init__(self, next_index: int, *, match: int = 0, active: bool = False) -> None:
        self.match = match
        self.next = next_index
        self.flow = Flow.PROBE
        self.paused = False
        self.active = active
        self.inflight: deque[int] = deque()
        self.pending_snapshot = 0
        self.snapshot_periods = 0
        self.acked_round = self.quick_round = self.commit_sent = 0
        self.heartbeat_awaited = False

    def _become(self, flow: Flow) -> None:
        self.flow = flow
        self.paused = False
        self.pending_snapshot = 0
        self.snapshot_periods = 0
        self.inflight.clear()

    def probe(self) -> None:
        """Start probing for where the logs match, beginning after ``match`` or the snapshot."""
        match = max(self.match, self.pending_snapshot)
        self._become(Flow.PROBE)
        self.next = match + 1

    def replicate(self) -> None:
        self._become(Flow.REPLICATE)
        self.next = self.match + 1

    def wait_for_snapshot(self, index: int) -> None:
        self._become(Flow.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1

    def note_sent(self, count: int, window: int) -> None:
        """Record that an append with ``count`` entries has been sent."""
        if self.flow is Flow.REPLICATE:
            if count:
                self.next += count
                self.inflight.append(self.next - 1)
            self.paused = len(self.inflight) >= window
        elif count:
            self.paused = True

    def update_match(self, index: int) -> bool:
        """Record an acknowledgment up to ``index``. Return whether ``match`` advanced."""
        if index >= self.next:
            self.next = index + 1
        if index <= self.match:
            return False
        self.match = index
        self.paused = False
        return True

    def free_inflight(self, index: int) -> None:
        """Remove the appends up to ``index`` from the in-flight window."""
        inflight = self.inflight
        while inflight and inflight[0] <= index:
            inflight.popleft()

    def back_off(self, index: int, hint: int) -> bool:
        """Move ``next`` back after a rejected append at ``index``. Return False if that is stale.

        In REPLICATE, a rejection at or below ``match`` is stale, because the peer has persisted the
        log up to ``match``. In PROBE, only the one append in flight can be rejected.
        """
        if self.flow is Flow.REPLICATE:
            if index <= self.match:
                return False
            self.next = self.match + 1
            return True
        if self.next - 1 != index:
            return False
        self.next = max(min(index, hint + 1), self.match + 1)
        self.paused = False
        return True
