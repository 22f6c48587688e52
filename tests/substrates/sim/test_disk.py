"""The simulated disk: what survives kills and power loss, group commit, and disk faults."""

from __future__ import annotations

import errno
import itertools
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.env.random import Random
from splitbrain.substrates.sim.disk import SimDisk
from splitbrain.substrates.sim.loop import Deadlock, SimLoop

MS = 1_000_000


class Bench:
    """A disk with its own loop, and the completions that it has reported."""

    def __init__(self, seed: int = 1, **settings: int) -> None:
        self.loop = SimLoop()
        self.disk = SimDisk(
            self.loop, Random(seed), **{"fsync_ns": MS, "jitter_ns": 0, **settings}
        )
        self.disk.on_completion = lambda completion: completion[0](completion[1])
        self.completions: list[tuple[Any, int, Exception | None]] = []

    def note(self, label: Any) -> Any:
        return lambda error: self.completions.append((label, self.loop.now_ns, error))

    def run(self, until_ns: int | None = None) -> list[Any]:
        """Run until ``until_ns`` or until nothing is pending, and return the completed labels."""
        if until_ns is not None:
            self.loop.post_ns(until_ns, lambda _: self.loop.stop(), None)
        try:
            self.loop.run_forever()
        except Deadlock:
            assert until_ns is None
        return [label for label, _, _ in self.completions]


def test_waiting_requests_share_a_sync_and_complete_in_order() -> None:
    bench = Bench()
    for number in range(5):
        bench.disk.append("log", b"x")
        bench.disk.fsync("log", bench.note(number))
    bench.disk.replace("meta", b"m", bench.note("meta"))
    assert bench.run() == [0, 1, 2, 3, 4, "meta"]
    assert [when for _, when, _ in bench.completions] == [MS] + [2 * MS] * 5
    assert bench.disk.counts().syncs == 2
    assert bench.disk.counts().fsyncs == 6


def test_jitter_and_a_slow_disk_lengthen_syncs() -> None:
    bench = Bench(jitter_ns=MS)
    durations_ns = []
    for number in range(50):
        start_ns = bench.loop.now_ns
        bench.disk.fsync("log", bench.note(number))
        bench.run()
        durations_ns.append(bench.loop.now_ns - start_ns)
    assert MS <= min(durations_ns) < max(durations_ns) < 2 * MS
    bench.disk.extra_ns = 100 * MS
    start_ns = bench.loop.now_ns
    bench.disk.fsync("log", bench.note("slow"))
    bench.run()
    assert bench.loop.now_ns - start_ns > 100 * MS


def test_bytes_of_a_killed_node_are_not_durable_until_synced() -> None:
    lost_count = 0
    for seed in range(40):
        bench = Bench(seed)
        bench.disk.append("log", b"0123456789")
        bench.disk.kill()
        assert bench.disk.read("log") == b"0123456789"
        bench.disk.power()
        lost_count += bench.disk.read("log") == b""
    assert 5 < lost_count < 30
    bench = Bench()
    bench.disk.append("log", b"0123456789")
    bench.disk.kill()
    bench.disk.fsync("log", bench.note("sync"))
    bench.run()
    bench.disk.power()
    assert bench.disk.read("log") == b"0123456789"


def test_power_loss_keeps_synced_data_and_tears_the_rest() -> None:
    sizes = set()
    for seed in range(60):
        bench = Bench(seed)
        bench.disk.append("log", b"abc")
        bench.disk.fsync("log", bench.note("sync"))
        bench.run()
        bench.disk.append("log", b"defg")
        bench.disk.append("log", b"hij")
        bench.disk.power()
        surviving = bench.disk.read("log")
        assert b"abcdefghij".startswith(surviving)
        assert surviving.startswith(b"abc")
        sizes.add(len(surviving))
        bench.disk.power()  # data that survived one power loss is durable
        assert bench.disk.read("log") == surviving
    assert {3, 10} < sizes
    assert len(sizes) >= 6


def test_a_replace_is_atomic() -> None:
    contents = set()
    for seed in range(40):
        bench = Bench(seed)
        bench.disk.replace("meta", b"old", bench.note("old"))
        bench.run()
        bench.disk.append("meta", b"+tail")
        bench.disk.replace("meta", b"new!", bench.note("new"))
        bench.run(bench.loop.now_ns + MS // 2)
        lose = bench.disk.power if seed % 2 else bench.disk.kill
        lose()
        contents.add((seed % 2, bench.disk.read("meta")))
        assert bench.run() == ["old"]
    assert {(0, b"old+tail"), (0, b"new!"), (1, b"old"), (1, b"new!")} <= contents
    assert {left for power, left in contents if not power} == {b"old+tail", b"new!"}


def test_a_removal_is_durable_with_the_next_sync() -> None:
    bench = Bench()
    for name in ("a", "b"):
        bench.disk.append(name, b"x")
        bench.disk.fsync(name, bench.note(name))
    bench.run()
    bench.disk.remove("a")
    assert bench.disk.files() == ("b",)
    assert bench.disk.read("a") == b""
    bench.disk.power()
    assert bench.disk.files() == ("a", "b")  # the unsynced removal was undone
    bench.disk.remove("a")
    bench.disk.fsync("b", bench.note("sync"))
    bench.run()
    bench.disk.power()
    assert bench.disk.files() == ("b",)
    bench.disk.remove("nothing")


def test_failed_writes_are_reported_and_leave_no_data() -> None:
    bench = Bench()
    bench.disk.replace("meta", b"good", bench.note("first"))
    bench.run()
    bench.disk.error = errno.ENOSPC
    bench.disk.append("log", b"x")
    bench.disk.replace("meta", b"bad", bench.note("replace"))
    bench.run()
    bench.disk.error = None
    bench.disk.fsync("log", bench.note("append"))
    bench.disk.fsync("log", bench.note("healed"))
    bench.run()
    errors = {label: error for label, _, error in bench.completions}
    assert errors["first"] is None
    assert isinstance(errors["replace"], OSError)
    assert errors["replace"].errno == errno.ENOSPC  # type: ignore[attr-defined]
    assert isinstance(errors["append"], OSError)
    assert errors["healed"] is None
    assert bench.disk.read("log") == b""
    assert bench.disk.read("meta") == b"good"


def test_a_restarted_node_does_not_receive_earlier_errors() -> None:
    bench = Bench()
    bench.disk.error = errno.ENOSPC
    bench.disk.append("log", b"x")
    bench.disk.kill()
    bench.disk.error = None
    bench.disk.fsync("log", bench.note("restarted"))
    bench.run()
    assert bench.completions == [("restarted", MS, None)]


def test_a_file_name_with_a_directory_is_rejected() -> None:
    with pytest.raises(AssertionError, match="invalid file name"):
        Bench().disk.append("a/b", b"")


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.sampled_from("ab"), st.binary(min_size=1, max_size=4)),
        st.tuples(st.just("fsync"), st.sampled_from("ab"), st.none()),
        st.tuples(st.just("replace"), st.sampled_from("ab"), st.binary(max_size=4)),
        st.tuples(st.just("remove"), st.sampled_from("ab"), st.none()),
        st.tuples(st.just("wait"), st.none(), st.integers(0, 3 * MS)),
        st.tuples(st.just("kill"), st.none(), st.none()),
    ),
    max_size=25,
)


class Model:
    """A model that tracks each version of a file since the last one known to be durable.

    After a power loss, a file must match one of those versions, possibly with part of the next
    append.
    """

    def __init__(self, bench: Bench) -> None:
        self.bench = bench
        self.disk = bench.disk
        self.versions: dict[str, list[tuple[int, bytes]]] = {"a": [(0, b"")], "b": [(0, b"")]}
        self.number = self.incarnation = 0

    def note(self, name: str, content: bytes) -> None:
        self.number += 1
        self.versions[name].append((self.number, content))

    def durable(self, name: str) -> Any:
        """Return a sync callback that discards the versions older than the current one."""
        incarnation, newest = self.incarnation, self.versions[name][-1][0]

        def on_synced(error: Exception | None) -> None:
            assert error is None
            assert incarnation == self.incarnation, (
                "a completion was delivered to a killed node"
            )
            self.versions[name] = [each for each in self.versions[name] if each[0] >= newest]

        return on_synced

    def visible(self, name: str) -> bytes:
        return self.versions[name][-1][1]

    def append(self, name: str, value: bytes) -> None:
        self.disk.append(name, value)
        self.note(name, self.visible(name) + value)

    def fsync(self, name: str, _: None) -> None:
        self.disk.fsync(name, self.durable(name))

    def replace(self, name: str, value: bytes) -> None:
        self.note(name, value)
        self.disk.replace(name, value, self.durable(name))

    def remove(self, name: str, _: None) -> None:
        self.disk.remove(name)
        self.note(name, b"")

    def wait(self, _: str, value: int) -> None:
        self.bench.run(self.bench.loop.now_ns + value)

    def kill(self, *_: object) -> None:
        self.incarnation += 1
        self.disk.kill()
        for name in "ab":
            surviving = self.disk.read(name)
            assert surviving in [content for _, content in self.versions[name]]
            self.note(name, surviving)

    def check(self) -> None:
        assert [self.disk.read(name) for name in "ab"] == [self.visible(name) for name in "ab"]

    def check_after_power(self) -> None:
        for name in "ab":
            contents = [content for _, content in self.versions[name]]
            allowed = set(contents)
            for old, new in itertools.pairwise(contents):
                if new.startswith(old):
                    allowed |= {new[:end] for end in range(len(old), len(new))}
            assert self.disk.read(name) in allowed


@settings(max_examples=300, deadline=None)
@given(STEPS, st.integers(0, 1000))
def test_after_power_loss_a_file_matches_a_version_since_its_last_sync(
    steps: list[tuple[str, str, Any]], seed: int
) -> None:
    model = Model(Bench(seed, jitter_ns=MS))
    for verb, name, value in steps:
        getattr(model, verb)(name, value)
        model.check()
    model.disk.power()
    model.check_after_power()
    contents = [model.disk.read(name) for name in "ab"]
    model.disk.power()
    assert [model.disk.read(name) for name in "ab"] == contents


def test_undoing_a_replace_also_undoes_a_later_removal() -> None:
    undone_count = 0
    for seed in range(20):
        bench = Bench(seed)
        bench.disk.replace("a", b"old", bench.note("old"))
        bench.run()
        bench.disk.replace("a", b"new", bench.note("new"))
        bench.disk.remove("a")
        bench.disk.kill()
        content = bench.disk.read("a")
        assert content in (b"old", b"")
        undone_count += content == b"old"
        bench.disk.fsync("b", bench.note("b"))
        assert bench.run() == ["old", "b"]
        bench.disk.power()
        assert bench.disk.read("a") == content
    assert 5 < undone_count < 20
