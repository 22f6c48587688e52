"""The log file under crashes at any point and damage at any byte, and the order of completions."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.cluster.raft.types import Entry, EntryKind, HardState, Snapshot, SnapshotMeta
from splitbrain.cluster.storage.logfile import LOG_FILE, LogFile, Stored
from splitbrain.cluster.storage.records import CorruptLog, pack, scan
from splitbrain.errors import NewerStore

GROUPS = (1, 2)


class Disk:
    """One file with its written and durable content. ``queue`` holds the pending syncs."""

    def __init__(self):
        self.written = self.durable = b""
        self.queue = []
        self.syncs = 0

    def read(self, name):
        return self.written

    def append(self, name, data):
        self.written += data

    def fsync(self, name, done):
        self.queue.append((done, {"durable": self.written}))

    def replace(self, name, data, done):
        self.queue.append((done, {"durable": data, "written": data}))

    def complete(self):
        done, changes = self.queue.pop(0)
        vars(self).update(changes, syncs=self.syncs + 1)
        done(None)

    def lose_power(self, torn_bytes=0, hole=slice(0)):
        """Keep the durable content and ``torn_bytes`` of the rest, with ``hole`` zeroed."""
        torn = bytearray()
        if self.written.startswith(self.durable):
            torn += self.written[len(self.durable) :][:torn_bytes]
            torn[hole] = bytes(len(torn[hole]))
        self.written = self.durable = self.durable + torn


class Bench:
    """A log file on a ``Disk``. ``log`` is its first group."""

    def __init__(self):
        self.disk = Disk()
        self.completed = []
        self.open()
        self.finish()
        self.completed.clear()

    def open(self):
        self.disk.queue.clear()  # the syncs of a killed process never complete
        self.file = LogFile(self.disk, on_synced=lambda: self.completed.append("settled"))
        self.log = self.file.group(1)
        self.file.open(lambda: self.completed.append("open"))
        self.file.start()
        return self.log.stored()

    def finish(self, steps=1000):
        while self.disk.queue and steps:
            self.disk.complete()
            steps -= 1

    def append(self, name, hard=None, entries=(), *, group=1, sync=True):
        log = self.file.group(group)
        log.append(hard, entries, sync=sync, done=lambda: self.completed.append(name))

    def content(self):
        return self.disk.written

    def replace(self, content):
        self.disk.written = self.disk.durable = bytes(content)


@pytest.fixture
def bench():
    return Bench()


def entry(index, term=1, data=b"data"):
    return Entry(index, term, EntryKind.NORMAL, data)


def payload(content, group=1):
    return group.to_bytes(8, "big") + msgspec.msgpack.encode(content)


def snapshot(index, term=1):
    return Snapshot(SnapshotMeta(index, term, ("n1",)), b"state")


def write_entries(bench):
    """Durably write entries in three calls, and return the file's content."""
    bench.append("a", HardState(1, "n1", 0), (entry(1), entry(2)))
    bench.append("b", HardState(2, "n2", 1), (entry(2, 2), entry(3, 2, b"x" * 40)))
    bench.append("c", None, (entry(4, 2),))
    bench.finish()
    return bench.content()


# -- completions -----------------------------------------------------------------------------------


def test_writes_during_a_sync_share_the_next_sync(bench):
    syncs_before = bench.disk.syncs
    for number in range(6):
        bench.append(number, None, (entry(number // 3 + 1),), group=number % 3 + 1)
    assert bench.completed == []
    assert bench.file.busy
    bench.finish()
    assert bench.completed == [0, "settled", 1, 2, 3, 4, 5, "settled"]
    assert bench.disk.syncs - syncs_before == 2
    assert not bench.file.busy


def test_write_without_sync_waits_only_for_earlier_writes(bench):
    bench.append("commit", HardState(0, "", 1), sync=False)
    assert bench.completed == ["commit"]
    bench.append("a", None, (entry(1),))
    bench.append("later", HardState(0, "", 2), sync=False)
    assert bench.completed == ["commit"]
    bench.finish()
    assert bench.completed == ["commit", "a", "later", "settled"]


def test_open_syncs_data_that_a_kill_left_unsynced(bench):
    bench.append("a", None, (entry(1),))
    assert bench.open().entries == (entry(1),)  # a kill: written bytes are still there
    assert bench.completed == []
    bench.finish()
    assert bench.completed == ["open", "settled"]
    bench.disk.lose_power()
    assert bench.open().entries == (entry(1),)


# -- damage ----------------------------------------------------------------------------------------


def test_truncation_at_any_byte_recovers_the_preceding_records(bench):
    content = write_entries(bench)
    ends = [record.offset for record in scan(LOG_FILE, content)[0][1:]] + [len(content)]
    recovered_states = set()
    for cut in range(len(content)):
        bench.replace(content[:cut])
        stored = bench.open()
        assert bench.file.torn_bytes == cut - max(
            (end for end in ends if end <= cut), default=0
        )
        bench.finish()
        # The truncation is durable, and the log continues after it.
        next_entry = entry(len(stored.entries) + 1, 9)
        bench.append("next", None, (next_entry,))
        bench.finish()
        bench.disk.lose_power()
        reopened = bench.open()
        assert bench.file.torn_bytes == 0
        assert reopened == msgspec.structs.replace(
            stored, entries=(*stored.entries, next_entry)
        )
        recovered_states.add((stored.hard_state, stored.entries))
    assert len(recovered_states) == 8  # the empty log, and one state for each of the 7 records


@pytest.mark.parametrize("replaced", [False, True])
def test_damage_at_any_byte_is_detected_or_loses_nothing(bench, replaced):
    """This includes damage to a snapshot at the end of the file, which is not a torn tail."""
    write_entries(bench)
    if replaced:
        bench.log.install(snapshot(50, 7), HardState(7, "", 50), (), lambda: None)
        bench.finish()
    content, expected = bench.content(), bench.log.stored()
    starts = [record.offset for record in scan(LOG_FILE, content)[0]]
    for position in range(len(content)):
        damaged = bytearray(content)
        damaged[position] ^= 0x10
        bench.replace(damaged)
        damaged_record = max(start for start in starts if start <= position)
        if damaged_record == starts[-1]:
            assert bench.open() == expected
        else:
            with pytest.raises(CorruptLog, match="will not start") as error:
                bench.open()
            assert (error.value.file, error.value.offset) == (LOG_FILE, damaged_record)


def test_log_stored_as_a_value_is_not_mistaken_for_records(bench):
    bench.append("d", None, (entry(5, 2, write_entries(bench)),))
    bench.finish()
    content = bench.content()
    sync_record_offset = scan(LOG_FILE, content)[0][-1].offset  # the last SYNCED record
    # The entry is torn, but its data looks like valid records.
    bench.replace(content[: sync_record_offset - 1])
    assert len(bench.open().entries) == 4


def test_newer_log_format_is_rejected(bench):
    bench.replace(pack(0, 1, msgspec.msgpack.encode(5)))
    with pytest.raises(NewerStore, match="format 5"):
        bench.open()


@pytest.mark.parametrize("log_format", [2, 3])
def test_older_log_format_is_checked_strictly_and_rewritten(bench, log_format):
    content = pack(0, 1, msgspec.msgpack.encode(log_format))
    for index in (1, 2):
        content += pack(len(content), 4, payload(entry(index, data=b"data %d" % index)))
    bench.replace(content.replace(b"data 1", b"data 7"))
    with pytest.raises(CorruptLog, match="will not start"):
        bench.open()
    bench.replace(content)
    stored = bench.open()
    assert len(stored.entries) == 2
    bench.finish()
    assert msgspec.msgpack.decode(scan(LOG_FILE, bench.content())[0][0].payload) == 4
    assert bench.open() == stored


@pytest.mark.parametrize(
    ("type_", "content", "problem"),
    [
        (9, b"", "type 9"),
        (4, payload(None)[:8] + b"\xc1", "type 4"),
        (4, payload(entry(3)), "gap before entry 3"),
    ],
)
def test_record_with_a_valid_checksum_but_invalid_content_is_corrupt(
    bench, type_, content, problem
):
    old_content = bench.content()
    bench.replace(old_content + pack(len(old_content), type_, content))
    with pytest.raises(CorruptLog, match=problem):
        bench.open()


# -- arbitrary calls, with a power loss at any point ----------------------------------------------


class Model:
    """The expected logs of all groups, after each record that may be the last to survive."""

    def __init__(self, bench):
        self.bench = bench
        self.current = dict.fromkeys(GROUPS, Stored())
        self.states = [self.current]
        self.acknowledged = self.term = 0

    def set(self, group, stored, **changes):
        self.current = self.current | {group: msgspec.structs.replace(stored, **changes)}

    def on_durable(self):
        """Return a callback after which the current state must survive a power loss."""
        self.states.append(self.current)
        state_index = len(self.states) - 1
        return lambda: setattr(self, "acknowledged", max(self.acknowledged, state_index))

    def call(self, kind, group, number):
        log, stored = self.bench.file.group(group), self.current[group]
        self.term += 1
        snapshot_index = stored.snapshot.meta.index
        last_index = snapshot_index + len(stored.entries)
        if kind == "finish":
            self.bench.finish(number)
        elif kind == "begin":
            new_snapshot, hard_state = (
                snapshot(number, self.term),
                HardState(self.term, "n1", number),
            )
            self.set(group, Stored(hard_state, new_snapshot, metadata=b"%d" % self.term))
            log.begin(b"%d" % self.term, new_snapshot, hard_state)
            self.on_durable()
        elif stored.is_tombstone:
            return
        elif kind == "tombstone":
            self.set(group, Stored(metadata=b"gone", is_tombstone=True))
            log.write_tombstone(b"gone")
            self.on_durable()
        elif kind == "append":  # after the last entry, or replacing the last one or two
            kept_entries = stored.entries[: max(0, len(stored.entries) - max(0, number - 2))]
            new_entry = entry(snapshot_index + len(kept_entries) + 1, self.term)
            self.set(group, stored, entries=(*kept_entries, new_entry))
            log.append(None, (new_entry,), sync=True, done=self.on_durable())
        elif kind == "vote":
            self.set(group, stored, hard_state=HardState(self.term, "n2"))
            log.append(HardState(self.term, "n2"), (), sync=True, done=self.on_durable())
        elif kind == "compact" and last_index > snapshot_index:
            new_snapshot = snapshot(min(snapshot_index + number, last_index), self.term)
            self.set(
                group,
                stored,
                snapshot=new_snapshot,
                entries=stored.entries[new_snapshot.meta.index - snapshot_index :],
            )
            log.compact(new_snapshot, self.on_durable())
        elif kind == "install":  # with or without the removal of the other group
            other_group = 3 - group
            if number % 2 and not self.current[other_group].is_tombstone:
                self.set(other_group, Stored(metadata=b"heir", is_tombstone=True))
                self.bench.file.group(other_group).write_tombstone(b"heir", with_rewrite=True)
            new_snapshot = snapshot(last_index + number, self.term)
            self.set(
                group,
                stored,
                hard_state=HardState(self.term),
                snapshot=new_snapshot,
                entries=(),
            )
            log.install(new_snapshot, HardState(self.term), (), self.on_durable())


kinds = [
    "append",
    "append",
    "append",
    "vote",
    "compact",
    "install",
    "begin",
    "tombstone",
    "finish",
]
calls = st.tuples(st.sampled_from(kinds), st.sampled_from(GROUPS), st.integers(1, 4))


@settings(max_examples=400, deadline=None)
@given(
    script=st.lists(calls, min_size=3, max_size=40),
    torn=st.integers(0, 200) | st.just(10_000),
    hole=st.integers(0, 300).map(lambda start: slice(start, start + 30)),
)
def test_power_loss_recovers_a_consistent_state_with_all_acknowledged_writes(
    script, torn, hole
):
    bench = Bench()
    model = Model(bench)
    for call in script:
        model.call(*call)
    assert {group: bench.file.group(group).stored() for group in GROUPS} == model.current
    bench.disk.lose_power(torn, hole)
    bench.open()
    recovered = {group: bench.file.group(group).stored() for group in GROUPS}
    assert recovered in model.states[model.acknowledged :]
