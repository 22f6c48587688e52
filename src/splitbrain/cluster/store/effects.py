"""The effects that a peer emits. Only ``store`` executes them.

A peer processes each event at a time that is passed to it. It does not read clocks or files, send
messages or set timers. Instead, it emits effects:

    a write arrives     Flush
    the turn ends       WriteLog, Post(append)      the entry is written and sent to the followers
    it is committed     Send(reply)

The store executes each effect before the peer continues, because the next step may depend on it.
For example, the next entry may merge a region that was just split off. A test can simply collect
the effects in a list.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

import msgspec

from splitbrain.cluster.messages import RegionError, RegionMessage
from splitbrain.cluster.messages.key_errors import Deadlock, WaitForEntry
from splitbrain.cluster.messages.region import RegionalRequest
from splitbrain.cluster.messages.txn import SafeTs
from splitbrain.cluster.raft.types import Entry, Ready, Snapshot
from splitbrain.cluster.storage.logfile import Done
from splitbrain.cluster.store.regions import RegionSnapshot
from splitbrain.cluster.store.replies import Request


class Effect(msgspec.Struct, frozen=True):
    """One action that a peer requests."""


Emit: TypeAlias = Callable[[Effect], None]

# -- messages --------------------------------------------------------------------------------------


class Send(Effect, frozen=True):
    """Send a message to a client or a store immediately."""

    to: str
    message: Any


class Reject(Effect, frozen=True):
    """Reply to a client's request with an error."""

    to: str
    request: Request | RegionalRequest
    error: RegionError


class Post(Effect, frozen=True):
    """Send a message to a peer on another store, as part of a batch at the end of the turn."""

    to: str
    message: RegionMessage | SafeTs


# -- the log ---------------------------------------------------------------------------------------


class WriteLog(Effect, frozen=True):
    """Persist a Ready, and then call the peer's ``on_persisted``."""

    ready: Ready


class SaveSnapshot(Effect, frozen=True):
    """Replace the entries that a snapshot covers with the snapshot, and then call ``done``."""

    snapshot: Snapshot
    done: Done


# -- time ------------------------------------------------------------------------------------------


class Wake(Effect, frozen=True):
    """Run a region's peer before the turn ends, because its Raft core may have pending work."""

    region_id: int


class Flush(Effect, frozen=True):
    """At the end of the turn, let this peer pass its queued requests to the Raft core."""


class CallLater(Effect, frozen=True):
    """Call ``callback`` after ``delay_ns``."""

    delay_ns: int
    callback: Callable[[], None]


# -- regions ---------------------------------------------------------------------------------------


class SplitOff(Effect, frozen=True):
    """Create the peer of a region that has been split from this one.

    ``is_new_group`` is true unless the split is being replayed after a restart. ``campaign`` is
    true if this peer is the leader, in which case the new peer should campaign.
    """

    snapshot: RegionSnapshot
    is_new_group: bool
    campaign: bool


class EndSource(Effect, frozen=True):
    """Destroy the local peer of ``source_id``, which has been merged into this region."""

    source_id: int


class EndPeer(Effect, frozen=True):
    """Destroy this peer, which is no longer a member of its region."""


class ReportRegion(Effect, frozen=True):
    """Notify the placement driver that the region's metadata or leadership has changed."""


class OfferMerge(Effect, frozen=True):
    """Let the peer of ``target_id`` propose CommitMerge, now that this region is prepared."""

    target_id: int


class CatchUp(Effect, frozen=True):
    """Give the peer of ``source_id`` its log up to PrepareMerge, because a merge is waiting."""

    source_id: int
    prepare: Entry


# -- locks -----------------------------------------------------------------------------------------


class LockWait(Effect, frozen=True):
    """Register a lock wait. The callback is called if the wait closes a cycle."""

    edge: WaitForEntry
    refuse: Callable[[Deadlock], None]


class LockWaitOver(Effect, frozen=True):
    """Unregister a lock wait."""

    edge: WaitForEntry
    refuse: Callable[[Deadlock], None]


# -- events and logs -------------------------------------------------------------------------------


class Event(Effect, frozen=True):
    """Record a change of this peer's state in ``events.jsonl``. Created by :func:`event`."""

    kind: str
    fields: Mapping[str, object]


def event(kind: str, /, **fields: object) -> Event:
    return Event(kind, fields)


class Log(Effect, frozen=True):
    """Write a line to the node's log."""

    line: str
