"""The commands in a region's log, and their effect on the region's state.

Execution is deterministic: the same commands in the same order produce the same states, outcomes
and snapshot bytes on every store. A raw compare-and-swap is evaluated *when it is applied*, because
every store has the same state at that entry. A transaction's writes are decided under latches
before they are proposed, so they are a plain batch.

Each command carries the region ``version`` for which it was proposed. That is compared with the
region's current version when the command is applied (see ``store.peer``).

    >>> state = Columns()
    >>> execute(state, Put(b"k", b"1")).succeed
    True
    >>> execute(state, Cas(b"k", b"2", b"3"))
    Outcome(succeed=False, previous=b'1')
    >>> execute(state, Cas(b"k", b"1", None)), state.get(Column.RAW, b"k")
    (Outcome(succeed=True, previous=b'1'), None)
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple, TypeAlias

import msgspec

from splitbrain.cluster.messages.pd_types import SplitIds
from splitbrain.cluster.messages.region import Region
from splitbrain.cluster.raft.types import Entry
from splitbrain.cluster.storage.columns import Column, Columns

RAW = Column.RAW


class Put(msgspec.Struct, frozen=True, tag=1, array_like=True, gc=False):
    """Set one key."""

    key: bytes
    value: bytes
    version: int = 1


class Delete(msgspec.Struct, frozen=True, tag=2, array_like=True, gc=False):
    """Remove one key, if it exists."""

    key: bytes
    version: int = 1


class Cas(msgspec.Struct, frozen=True, tag=3, array_like=True, gc=False):
    """Set (None: remove) one key if its value is ``previous`` (None: if it does not exist)."""

    key: bytes
    previous: bytes | None
    value: bytes | None
    version: int = 1


class Batch(msgspec.Struct, frozen=True, tag=4, array_like=True, gc=False):
    """Atomically set or (with a value of None) delete several stored keys.

    ``safe_point`` is the GC safe point of the state on which the batch was decided. All replicas
    adopt it when they apply the batch, so that none serves reads below it or bases a decision on
    records below it.
    """

    writes: tuple[tuple[Column, bytes, bytes | None], ...]
    version: int = 1
    safe_point: int = 0


class DeleteRange(msgspec.Struct, frozen=True, tag=5, array_like=True, gc=False):
    """Delete all raw keys in [start, end). An empty ``end`` means the end of the region."""

    start: bytes
    end: bytes
    version: int = 1


class Split(msgspec.Struct, frozen=True, tag=6, array_like=True):
    """Split the region at ``keys``. The original region keeps the rightmost part.

    Attributes:
        keys: the end key of each new region, in ascending order.
        ids: the ids of each new region and its peers.
    """

    keys: tuple[bytes, ...]
    ids: tuple[SplitIds, ...]
    version: int = 1
    conf_version: int = 1


class ComputeHash(msgspec.Struct, frozen=True, tag=7, array_like=True):
    """Make every replica hash its state at this entry. The state does not change.

    Garbage up to ``safe_point`` is excluded, because some replicas may have collected it.
    """

    safe_point: int = 0


class PrepareMerge(msgspec.Struct, frozen=True, tag=8, array_like=True):
    """Prepare to merge the region into its neighbor ``target``, and stop accepting writes.

    Attributes:
        target: the neighbor, which must not change before the merge.
        before: the index and term up to which every peer had the log at the time of the proposal.
        entries: the entries between ``before`` and this one, for peers that are missing them.
    """

    target: Region
    before: tuple[int, int]
    entries: tuple[Entry, ...] = ()
    version: int = 1
    conf_version: int = 1


class CommitMerge(msgspec.Struct, frozen=True, tag=9, array_like=True):
    """Merge the region ``source_id`` into this one, once the source has applied ``prepare``.

    Attributes:
        source_id: the region that ceases to exist.
        prepare: the :class:`PrepareMerge` entry from the source's log.
        version: the target's version.
        conf_version: the target's conf_version.
    """

    source_id: int
    prepare: Entry
    version: int = 1
    conf_version: int = 1


class RollbackMerge(msgspec.Struct, frozen=True, tag=10, array_like=True):
    """Cancel the merge that was prepared at ``index``, because the target has changed."""

    index: int


class CompactLog(msgspec.Struct, frozen=True, tag=11, array_like=True):
    """Allow every replica to take a snapshot and discard its log entries up to ``index``."""

    index: int


DataCommand: TypeAlias = Put | Delete | Cas | Batch | DeleteRange
MergeCommand: TypeAlias = PrepareMerge | CommitMerge | RollbackMerge
Command: TypeAlias = DataCommand | Split | ComputeHash | MergeCommand | CompactLog
"""The content of a log entry."""


class Outcome(NamedTuple):
    """The result of a command. Only Cas sets ``previous``."""

    succeed: bool
    previous: bytes | None


DONE = Outcome(True, None)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(Command)


def encode_command(command: Command) -> bytes:
    """Encode a command as the data of a log entry."""
    return _encoder.encode(command)


def decode_command(data: bytes) -> Command:
    command: Command = _decoder.decode(data)
    return command


def execute(state: Columns, command: DataCommand) -> Outcome:
    """Apply ``command``. Each update takes O(1) time, and each insert or delete O(log n)."""
    if isinstance(command, Put):
        state.put(RAW, command.key, command.value)
        return DONE
    if isinstance(command, Delete):
        state.apply(((RAW, command.key, None),))
        return DONE
    if isinstance(command, Batch):
        state.apply(command.writes)
        return DONE
    if isinstance(command, DeleteRange):
        keys = [key for key, _ in state.scan(RAW, command.start, command.end)]
        state.apply([(RAW, key, None) for key in keys])
        return DONE
    previous = state.get(RAW, command.key)
    if previous != command.previous:
        return Outcome(False, previous)
    state.apply(((RAW, command.key, command.value),))
    return Outcome(True, previous)


def key_outside(command: DataCommand, region: Region) -> bytes | None:
    """Return the first key of ``command`` that is outside ``region``, if any."""
    if isinstance(command, Put):
        return None if region.covers(command.key) else command.key
    if isinstance(command, Batch):
        return next((key for _, key, _ in command.writes if not region.covers(key)), None)
    if isinstance(command, DeleteRange):
        if region.end and (not command.end or command.end > region.end):
            return command.end
        return None if region.covers(command.start) else command.start
    return None if region.covers(command.key) else command.key


def raw_pairs(
    state: Columns, start: bytes, end: bytes, *, limit: int, reverse: bool = False
) -> Iterator[tuple[bytes, bytes]]:
    """Yield up to ``limit`` raw pairs in [start, end), in order. An empty ``end`` is unbounded.

    With ``reverse``, yield the pairs in [end, start) in descending order. An empty ``start`` then
    matches no keys.
    """
    if reverse and not start:
        return
    low, high = (end, start) if reverse else (start, end)
    pairs = state.scan(RAW, low, high, reverse=reverse)
    for _, pair in zip(range(limit), pairs, strict=False):
        yield pair
