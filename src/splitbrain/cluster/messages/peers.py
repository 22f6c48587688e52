"""Messages between stores."""

from __future__ import annotations

import msgspec

from splitbrain.cluster.messages.key_errors import Deadlock, Locked, WaitForEntry
from splitbrain.cluster.messages.raw import RawBatchRequest, RawRequest
from splitbrain.cluster.messages.region import Epoch, Region, RegionError
from splitbrain.cluster.messages.txn import TxnRequest
from splitbrain.cluster.raft.types import Message as RaftMessage

# -- deadlock detection: these messages may be lost, because every wait has a timeout ------------


class WaitBegan(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A transaction has started waiting for another transaction's lock on the sending store."""

    wait: WaitForEntry


class WaitOver(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A transaction has stopped waiting, because it was woken, was rejected or timed out."""

    wait: WaitForEntry


class DeadlockFound(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A wait would close a cycle, so the waiting request must be rejected."""

    deadlock: Deadlock


# -- region replicas -----------------------------------------------------------------------------


class RegionMessage(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message between two peers of a region.

    Attributes:
        from_peer: the id of the sending peer.
        to_peer: the id of the receiving peer. An earlier or later peer of the region on the same
            store must not accept the message.
        epoch: the region's epoch as applied by the sender, or zeros if the sender is uninitialized.
        message: the Raft message, which identifies peers by their store names. None means that the
            receiver is no longer a member as of ``epoch``, and can be destroyed.
        start: the region's start key, in messages that may create a peer.
        end: the region's end key, in messages that may create a peer.
        heir: the region that this one was merged into, as of the merge. Set only if ``message`` is
            None.
    """

    region_id: int
    from_peer: int
    to_peer: int
    epoch: Epoch
    message: RaftMessage | None = None
    start: bytes = b""
    end: bytes = b""
    heir: Region | None = None


class MergeAsk(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Sent by a region awaiting a merge, to check whether ``target`` has changed without merging it.

    ``index`` is the index of the entry that prepared the merge. The response echoes it.
    """

    region_id: int
    index: int
    target: Region


class MergeLost(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to :class:`MergeAsk` if the target has changed, so the merge cannot happen."""

    region_id: int
    index: int


class RaftBatch(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Raft messages from one store to another, in the order in which they were created."""

    messages: tuple[RegionMessage, ...]


class ReadAsk(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A follower's request to its region's leader for the index at which it may serve a read."""

    region_id: int
    from_peer: int
    token: int
    """An id that the response echoes."""
    request: RawRequest | RawBatchRequest | TxnRequest


class ReadGrant(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to :class:`ReadAsk`.

    Attributes:
        index: the read can be served once this index has been applied.
        error: set if the responding peer is not the leader, or cannot confirm the read.
        locked: an in-memory lock on the leader that blocks the whole request.
    """

    region_id: int
    to_peer: int
    token: int
    index: int = 0
    error: RegionError | None = None
    locked: Locked | None = None


class Echo(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A request to echo ``nonce`` over the regular link between two stores."""

    nonce: int


class EchoReply(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """The response to :class:`Echo`."""

    nonce: int


class Probe(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """A message that the receiver counts but does not respond to, to test one direction of a link."""

    nonce: int
