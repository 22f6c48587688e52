"""The effects that a peer emits; only ``store`` carries them out.

A peer processes an event at a given time.  It reads no clock and no file, sends nothing and sets no
timer.  Instead it emits effects:

    a write arrives     Flush
    the turn ends       WriteLog, Post(append)      its entry goes to the disk and to the followers
    it is committed     Send(reply)

The store carries out each effect before the peer continues, because the next step may rely on it: the
next entry may merge a region back that was just split off.  A test may simply collect them in a list.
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
    """Send a message to a client or a store, at once."""

    to: str
    message: Any


class Refuse(Effect, frozen=True):
    """Answer a client's request with an error."""

    to: str
    request: Request | RegionalRequest
    error: RegionError


class Post(Effect, frozen=True):
    """Send a message to a peer on another store, batched with all others at the end of the turn."""

    to: str
    message: RegionMessage | SafeTs


# -- the log ---------------------------------------------------------------------------------------


class WriteLog(Effect, frozen=True):
    """Write what the Raft core has to store; then call the peer's ``on_persisted``."""

    ready: Ready


class SaveSnapshot(Effect, frozen=True):
    """Store the snapshot in place of the entries that it covers; then call ``done``."""

    snapshot: Snapshot
    done: Done


# -- time ------------------------------------------------------------------------------------------


class Wake(Effect, frozen=True):
    """Let the peer of a region work before the turn ends: its Raft core may have something ready."""

    region_id: int


class Flush(Effect, frozen=True):
    """When the turn ends, let this peer pass its queued requests to the Raft core."""


class CallLater(Effect, frozen=True):
    """Call ``callback`` after ``delay_ns``."""

    delay_ns: int
    callback: Callable[[], None]


# -- regions ---------------------------------------------------------------------------------------


class SplitOff(Effect, frozen=True):
    """A part of this region has become a region of its own: create its peer.

    ``is_new_group``: the split is applied for the first time, not replayed after a restart.
    ``campaign``: this peer leads, so the new one should campaign.
    """

    snapshot: RegionSnapshot
    is_new_group: bool
    campaign: bool


class EndSource(Effect, frozen=True):
    """This region has been merged with its neighbour ``source_id``, whose peer here ends."""

    source_id: int


class EndPeer(Effect, frozen=True):
    """This peer is no longer a member of its region, and ends."""


class ReportRegion(Effect, frozen=True):
    """Tell the placement driver that the region's description or leadership has changed."""


class OfferMerge(Effect, frozen=True):
    """This region is prepared for its merge: let the peer of ``target_id`` propose CommitMerge."""

    target_id: int


class CatchUp(Effect, frozen=True):
    """A merge waits for the peer of ``source_id``: send it the log up to its PrepareMerge."""

    source_id: int
    prepare: Entry


# -- locks -----------------------------------------------------------------------------------------


class LockWait(Effect, frozen=True):
    """A transaction waits for another's lock; call ``refuse`` if that closes a cycle."""

    edge: WaitForEntry
    refuse: Callable[[Deadlock], None]


class LockWaitOver(Effect, frozen=True):
    """That wait has ended."""

    edge: WaitForEntry
    refuse: Callable[[Deadlock], None]


# -- events and logs -------------------------------------------------------------------------------


class Event(Effect, frozen=True):
    """Report a change of this peer's state, for the run's ``events.jsonl``; :func:`event` makes it."""

    kind: str
    fields: Mapping[str, object]


def event(kind: str, /, **fields: object) -> Event:
    return Event(kind, fields)


class Log(Effect, frozen=True):
    """Write a line to the node's log."""

    line: str
