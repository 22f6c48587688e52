"""A node's durable log: one append-only file for all its Raft groups.

A store has one group per region, and a placement driver member has a single group. The file is a
sequence of records. A record that belongs to a group starts with the group's eight-byte id.

    format      4                      the first record of every file
    group       metadata, hard state,  replaces all earlier records of the group; the metadata is
                snapshot               opaque data from the store
    hard state  term, vote, commit     replaces the group's previous hard state
    entry       one log entry          replaces the group's stored entries from its index on
    tombstone   metadata               the group was removed, and only its metadata is kept
    synced      offset                 the file was durable up to this offset

**Group commit.** Bytes are written as soon as ``append`` is called. At most one fsync is in
progress for the whole file. Records that are appended during it share the next fsync, so under load
one fsync covers many requests from many groups.

**Compaction and snapshots.** The file is rewritten with one atomic replace. The new file contains
the format record, then each group's group record and the entries after its snapshot, and then a
synced record. A crash therefore cannot leave a snapshot without its log, a log without its
snapshot, or only one of the two groups from a split. Records that are written during the replace
are buffered in memory and appended afterwards.

**Completion** is reported in call order, across all groups. ``on_synced`` is called once after each
sync and its completion callbacks. A failed fsync raises :class:`DiskFailed` in the disk's callback,
which stops the node. The state of the disk is then unknown, and a second fsync could report success
even though data was lost (PostgreSQL's "fsyncgate" of 2018).

**Recovery** (``open``) syncs the data that it has read before it completes. After a kill, the file
contains bytes that were written but never synced. If they were acknowledged without a sync, the
next power loss could lose them.

:mod:`.records` distinguishes a corrupt file from a torn tail.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from splitbrain.cluster.raft.types import Entry, HardState, Snapshot
from splitbrain.cluster.storage.records import (
    SYNCED,
    CorruptLog,
    Record,
    pack,
    scan,
    synced_payload,
)
from splitbrain.env import Disk
from splitbrain.errors import NewerStore

FORMAT = 4
# Formats 2 and 3 have no ``synced`` record. Format 3 ends a replaced file with a ``whole`` record.
_READABLE = (2, 3, 4)
LOG_FILE = "raft.log"

_FORMAT, _GROUP, _HARD_STATE, _ENTRY, _TOMBSTONE, _WHOLE = range(1, 7)
_GROUP_BYTES = 8

Done = Callable[[], None]

_encode = msgspec.msgpack.Encoder().encode


class _Group(msgspec.Struct, frozen=True, array_like=True):
    metadata: bytes
    hard_state: HardState
    snapshot: Snapshot


_decoders: dict[int, msgspec.msgpack.Decoder[_Group | HardState | Entry | bytes]] = {
    _GROUP: msgspec.msgpack.Decoder(_Group),
    _HARD_STATE: msgspec.msgpack.Decoder(HardState),
    _ENTRY: msgspec.msgpack.Decoder(Entry),
    _TOMBSTONE: msgspec.msgpack.Decoder(bytes),
}


class DiskFailed(Exception):
    """The disk reported an error. The node must stop, and restart from the data on disk."""


class Stored(msgspec.Struct, frozen=True):
    """The content of the log for one group."""

    hard_state: HardState = HardState()
    snapshot: Snapshot = Snapshot()
    entries: tuple[Entry, ...] = ()
    """The entries after the snapshot, without gaps."""
    metadata: bytes = b""
    is_tombstone: bool = False


class GroupLog:
    """One group's part of the log file, created by :meth:`LogFile.group`."""

    __slots__ = (
        "_entries",
        "_file",
        "_hard_state",
        "_is_tombstone",
        "_metadata",
        "_prefix",
        "_snapshot",
    )

    def __init__(self, file: LogFile, group: int) -> None:
        self._file = file
        self._prefix = group.to_bytes(_GROUP_BYTES, "big")
        # These fields mirror what the file will contain once all pending writes are complete.
        self._reset()

    def _reset(self) -> None:
        self._hard_state = HardState()
        self._snapshot = Snapshot()
        self._entries: list[Entry] = []
        self._metadata = b""
        self._is_tombstone = False

    def stored(self) -> Stored:
        """Return what a restart would restore once all pending writes have completed."""
        return Stored(
            self._hard_state,
            self._snapshot,
            tuple(self._entries),
            self._metadata,
            self._is_tombstone,
        )

    def append(
        self, hard_state: HardState | None, entries: Sequence[Entry], *, sync: bool, done: Done
    ) -> None:
        """Append records. Call ``done`` when they and all earlier writes of any group are durable.

        Without ``sync``, only the earlier writes must be durable, so ``done`` may be called
        immediately.
        """
        self._add(hard_state, entries)
        file = self._file
        file.entries_written += len(entries)
        if not file.rewrite_pending:  # otherwise, the rewrite will include them
            prefix = self._prefix
            records = [(_ENTRY, prefix + _encode(entry)) for entry in entries]
            if hard_state is not None:
                records.append((_HARD_STATE, prefix + _encode(hard_state)))
            file.write(*records)
        file.wait(done, sync=sync)

    def install(
        self,
        snapshot: Snapshot,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        done: Done,
    ) -> None:
        """Replace the group's log with ``snapshot`` and the ``entries`` that follow it."""
        self._snapshot = snapshot
        self._entries = []
        self._add(hard_state, entries)
        self._file.rewrite(done)

    def compact(self, snapshot: Snapshot, done: Done) -> None:
        """Replace the entries that ``snapshot`` covers with the snapshot."""
        compacted_count = snapshot.meta.index - self._snapshot.meta.index
        assert 0 <= compacted_count <= len(self._entries), "compaction beyond the stored log"
        self._snapshot = snapshot
        del self._entries[:compacted_count]
        self._file.rewrite(done)

    def begin(self, note: bytes, snapshot: Snapshot, hard_state: HardState) -> None:
        """Create a group with this content, replacing any existing content.

        The record becomes durable with the next sync, and before anything that is written later.
        """
        self._reset()
        self._metadata, self._snapshot, self._hard_state = note, snapshot, hard_state
        if not self._file.rewrite_pending:
            group_record = _Group(note, hard_state, snapshot)
            self._file.write((_GROUP, self._prefix + _encode(group_record)))

    def write_tombstone(self, note: bytes, *, with_rewrite: bool = False) -> None:
        """Remove the group and keep only its metadata, with the same durability as ``begin``.

        With ``with_rewrite``, the tombstone is only written by the next rewrite, which the caller
        requests for another group. Until then, the group still exists in the file.
        """
        self._reset()
        self._metadata, self._is_tombstone = note, True
        if not with_rewrite and not self._file.rewrite_pending:
            self._file.write((_TOMBSTONE, self._prefix + _encode(note)))

    def _add(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        assert not self._is_tombstone, "cannot write to a group that has been removed"
        if hard_state is not None:
            self._hard_state = hard_state
        if entries:
            first = entries[0].index
            position = first - self._snapshot.meta.index - 1
            assert 0 <= position <= len(self._entries), f"gap before entry {first}"
            assert entries[-1].index - first == len(entries) - 1, f"gap after entry {first}"
            self._entries[position:] = entries

    def replay(self, content: _Group | HardState | Entry | bytes) -> None:
        """Apply one record that was read from the file."""
        if isinstance(content, bytes):
            self._reset()
            self._metadata, self._is_tombstone = content, True
        elif isinstance(content, _Group):
            self._reset()
            self._metadata, self._hard_state = content.metadata, content.hard_state
            self._snapshot = content.snapshot
        elif isinstance(content, HardState):
            self._add(content, ())
        else:
            assert isinstance(content, Entry)
            self._add(None, (content,))

    def records(self) -> Iterable[tuple[int, bytes]]:
        """Yield the (type, payload) records that represent the current content."""
        prefix = self._prefix
        if self._is_tombstone:
            yield _TOMBSTONE, prefix + _encode(self._metadata)
            return
        yield _GROUP, prefix + _encode(_Group(self._metadata, self._hard_state, self._snapshot))
        for entry in self._entries:
            yield _ENTRY, prefix + _encode(entry)


class LogFile:
    """The log file of one store.

    Call ``open`` once and wait for it to complete. Then write through :meth:`group`.

    Attributes:
        fsyncs: the number of completed fsyncs and replaces.
        entries_written: the number of entries written.
        torn_bytes: the size of the torn tail that ``open`` removed.
        rewrite_pending: whether a rewrite is due. It will include everything written before it
            starts.
    """

    def __init__(
        self, disk: Disk, name: str = LOG_FILE, *, on_synced: Done = lambda: None
    ) -> None:
        self._disk = disk
        self._name = name
        self._notify_synced = on_synced
        self._groups: dict[int, GroupLog] = {}
        self._size = self._sync_size = 0
        # Writes that need a sync are numbered. Each callback waits until its write is durable.
        self._last_write = 0
        self._durable_write = 0
        self._callbacks: deque[tuple[int, Done]] = deque()
        self._in_flight = False
        self._replacing = False
        self._delayed_records = bytearray()
        self.rewrite_pending = False
        self.fsyncs = 0
        self.entries_written = 0
        self.torn_bytes = 0

    @property
    def size(self) -> int:
        """The size of the file, including records that are buffered during a replace."""
        return self._size

    @property
    def busy(self) -> bool:
        """Whether a sync is in progress, so that new records have to wait for the next one."""
        return self._in_flight

    def group(self, group_id: int) -> GroupLog:
        """Return a group's log, creating it if necessary."""
        log = self._groups.get(group_id)
        if log is None:
            log = self._groups[group_id] = GroupLog(self, group_id)
        return log

    def stored(self) -> Mapping[int, Stored]:
        """Return each group's content, in the order in which the groups first appear."""
        return {group_id: log.stored() for group_id, log in self._groups.items()}

    def after_power_loss(self) -> Mapping[int, Stored] | None:
        """Return what would survive a power loss now, or None if the disk cannot report that."""
        durable = getattr(self._disk, "durable", None)
        if durable is None:
            return None
        log_file = LogFile(self._disk, self._name)
        for record in scan(self._name, durable(self._name))[0]:
            log_file._replay(record)
        return log_file.stored()

    def open(self, done: Done) -> Mapping[int, Stored]:
        """Read the file, and call ``done`` later, once everything that was read is durable.

        New records may be written before then, and share the same sync.

        Raises:
            CorruptLog: the file is corrupt.
            NewerStore: the file was written in an unsupported format.
        """
        data = self._disk.read(self._name)
        records, valid_end = scan(self._name, data)
        for record in records:
            self._replay(record)
        self._size = valid_end
        self.torn_bytes = len(data) - valid_end
        self._last_write += 1
        self._callbacks.append((self._last_write, done))
        if self.torn_bytes or not records:
            self.rewrite_pending = True
        return self.stored()

    def start(self) -> None:
        """Sync the data that ``open`` has read, and anything written since."""
        self._start_sync()

    def _replay(self, record: Record) -> None:
        type_, payload = record.type, record.payload
        try:
            if type_ == _FORMAT:
                self._check_format(msgspec.msgpack.decode(payload, type=int))
            if type_ in (_FORMAT, _WHOLE, SYNCED):
                return
            content = _decoders[type_].decode(payload[_GROUP_BYTES:])
            group_id = int.from_bytes(payload[:_GROUP_BYTES], "big")
            self.group(group_id).replay(content)
        except (KeyError, msgspec.DecodeError, msgspec.ValidationError) as error:
            raise self._corrupt(record, f"invalid record of type {type_}: {error}") from error
        except AssertionError as error:
            raise self._corrupt(record, str(error)) from error

    def _check_format(self, log_format: int) -> None:
        if log_format not in _READABLE:
            raise NewerStore(
                f"log file {self._name} has format {log_format}, but this version uses "
                f"format {FORMAT}. Start the node with the version that wrote the file."
            )
        self.rewrite_pending = log_format != FORMAT

    def _corrupt(self, record: Record, problem: str) -> CorruptLog:
        return CorruptLog(self._name, record.offset, problem)

    # -- used by GroupLog ------------------------------------------------------------------------

    def write(self, *records: tuple[int, bytes]) -> None:
        """Append (type, payload) records with a single disk write."""
        size, packed_records = self._size, []
        for type_, payload in records:
            record = pack(size, type_, payload)
            size += len(record)
            packed_records.append(record)
        if not packed_records:
            return
        self._size = size
        data = b"".join(packed_records)
        if self._replacing:
            self._delayed_records += data
        else:
            self._disk.append(self._name, data)

    def wait(self, done: Done, *, sync: bool) -> None:
        """Call ``done`` when all writes are durable or, without ``sync``, all that need a sync."""
        if sync:
            self._last_write += 1
        elif not self._callbacks:
            done()
            return
        self._callbacks.append((self._last_write, done))
        self._start_sync()

    def rewrite(self, done: Done) -> None:
        """Replace the whole file with the current content of all groups."""
        self.rewrite_pending = True
        self.wait(done, sync=True)

    def _start_sync(self) -> None:
        """Start the next sync or replace, if one is needed and none is in progress."""
        if self._in_flight:
            return
        last_write = self._last_write
        if self.rewrite_pending:
            self.rewrite_pending = False
            self._in_flight = self._replacing = True
            content = self._content()
            self._size = len(content)
            self._disk.replace(
                self._name, content, lambda error: self._on_synced(last_write, error)
            )
        elif self._durable_write < last_write:
            self._in_flight = True
            self._sync_size = self._size
            self._disk.fsync(self._name, lambda error: self._on_synced(last_write, error))

    def _on_synced(self, last_write: int, error: Exception | None) -> None:
        if error is not None:
            raise DiskFailed(f"cannot sync {self._name}: {error}; restart the store") from error
        self.fsyncs += 1
        self._in_flight = False
        self._durable_write = last_write
        if self._replacing:
            self._replacing = False
            if self._delayed_records and not self.rewrite_pending:
                self._disk.append(self._name, bytes(self._delayed_records))
            self._delayed_records.clear()
        elif not self.rewrite_pending:
            # This record becomes durable with the next sync.
            self.write((SYNCED, synced_payload(self._sync_size)))
        callbacks = []
        while self._callbacks and self._callbacks[0][0] <= last_write:
            callbacks.append(self._callbacks.popleft()[1])
        self._start_sync()
        for done in callbacks:
            done()
        self._notify_synced()

    def _content(self) -> bytes:
        content = bytearray(pack(0, _FORMAT, _encode(FORMAT)))
        for log in self._groups.values():
            for type_, payload in log.records():
                content += pack(len(content), type_, payload)
        # Without the last record, damage to the last snapshot would look like a torn tail.
        return bytes(content + pack(len(content), SYNCED, synced_payload(len(content))))
