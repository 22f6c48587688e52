"""The real disk: when data becomes durable, the order of completions, and what a kill loses."""

from __future__ import annotations

import errno
import os
import queue
import random
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from splitbrain.env import real_disk
from splitbrain.env.random import Random
from splitbrain.env.real_disk import RealDisk


class Bench:
    """A disk whose completions are queued until the test delivers them, as on an event loop."""

    def __init__(self, directory: Path, *, power: bool = False) -> None:
        self.queue: queue.Queue[Callable[[], None]] = queue.Queue()
        self.disk = RealDisk(str(directory), self.queue.put, power=power)
        self.done: list[tuple[str, Exception | None]] = []

    def callback(self, label: str) -> Callable[[Exception | None], None]:
        return lambda error: self.done.append((label, error))

    def wait(self, count: int) -> list[str]:
        """Deliver completions until there have been ``count`` in total, and return their labels."""
        while len(self.done) < count:
            self.queue.get(timeout=5)()
        return [label for label, _ in self.done]


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Callable[..., Bench]]:
    benches: list[Bench] = []

    def make(*, power: bool = False) -> Bench:
        benches.append(Bench(tmp_path / "data", power=power))
        return benches[-1]

    yield make
    for node in benches:
        node.disk.close()


def test_plain_mode_appends_reach_the_file_immediately(
    bench: Callable[..., Bench], tmp_path: Path
) -> None:
    node = bench()
    node.disk.append("log", b"abc")
    assert (tmp_path / "data" / "log").read_bytes() == b"abc"
    assert node.disk.read("log") == b"abc"
    assert node.disk.files() == ("log",)


def test_power_mode_appends_reach_the_file_on_fsync(
    bench: Callable[..., Bench], tmp_path: Path
) -> None:
    node = bench(power=True)
    node.disk.append("log", b"abc")
    assert not (tmp_path / "data" / "log").exists()
    assert node.disk.read("log") == b"abc"
    node.disk.fsync("log", node.callback("f"))
    node.disk.append("log", b"def")
    node.wait(1)
    assert (tmp_path / "data" / "log").read_bytes() == b"abc"
    assert node.disk.read("log") == b"abcdef"


def test_completions_are_delivered_in_request_order(bench: Callable[..., Bench]) -> None:
    node = bench()
    labels = []
    for number in range(50):
        name = "ab"[number % 2]
        node.disk.append(name, b"x")
        label = f"{name}{number}"
        labels.append(label)
        if number % 7 == 3:
            node.disk.replace(name, b"fresh", node.callback(label))
        else:
            node.disk.fsync(name, node.callback(label))
    assert node.wait(50) == labels
    assert all(error is None for _, error in node.done)


def test_waiting_requests_share_a_sync(bench: Callable[..., Bench]) -> None:
    node = bench()
    node.disk.extra_ms = 30
    for number in range(40):
        node.disk.append("log", b"x")
        node.disk.fsync("log", node.callback(str(number)))
    node.wait(40)
    counts = node.disk.counts()
    assert counts.fsyncs == 40
    assert counts.syncs <= 4


def test_replace_is_atomic_and_leaves_no_temporary_file(
    bench: Callable[..., Bench], tmp_path: Path
) -> None:
    node = bench()
    node.disk.append("state", b"old")
    node.disk.replace("state", b"new", node.callback("r"))
    node.disk.append("state", b"+tail")
    node.disk.fsync("state", node.callback("f"))
    node.disk.append("state", b"+more")
    assert node.wait(2) == ["r", "f"]
    assert node.disk.read("state") == b"new+tail+more"
    assert sorted(os.listdir(tmp_path / "data")) == ["state"]


def test_a_temporary_file_left_by_a_killed_node_is_deleted(
    bench: Callable[..., Bench], tmp_path: Path
) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "state.new").write_bytes(b"half")
    assert bench().disk.files() == ()
    assert os.listdir(tmp_path / "data") == []


def test_power_mode_removal_becomes_durable_only_with_the_next_sync(
    bench: Callable[..., Bench], tmp_path: Path
) -> None:
    node = bench(power=True)
    node.disk.append("a", b"old")
    node.disk.fsync("a", node.callback("f"))
    node.wait(1)
    node.disk.remove("a")
    assert node.disk.read("a") == b""
    assert (tmp_path / "data" / "a").exists()
    node.disk.fsync("b", node.callback("g"))
    node.wait(2)
    assert not (tmp_path / "data" / "a").exists()


def test_tear_writes_a_proper_prefix_and_nothing_more(
    bench: Callable[..., Bench], tmp_path: Path
) -> None:
    node = bench(power=True)
    node.disk.append("log", b"durable.")
    node.disk.fsync("log", node.callback("f"))
    node.wait(1)
    node.disk.append("log", b"0123456789")
    torn = node.disk.tear(Random(5).stream("tear"))
    on_disk = (tmp_path / "data" / "log").read_bytes()
    assert on_disk == b"durable." + b"0123456789"[: int(torn["kept"])]
    assert torn["kept"] + torn["lost"] == 10  # type: ignore[operator]
    assert torn["lost"] != 0
    node.disk.fsync("log", node.callback("never"))
    node.disk.append("log", b"never")
    with pytest.raises(queue.Empty):
        node.queue.get(timeout=0.2)
    assert (tmp_path / "data" / "log").read_bytes() == on_disk


def test_tear_includes_the_bytes_of_an_unfinished_fsync(
    bench: Callable[..., Bench], tmp_path: Path
) -> None:
    kept = set()
    for seed in range(8):
        directory = tmp_path / str(seed)
        node = Bench(directory, power=True)
        node.disk.extra_ms = 200
        node.disk.append("log", b"0123456789")
        node.disk.fsync("log", node.callback("f"))
        torn = node.disk.tear(Random(seed).stream("tear"))
        node.disk.close()
        content = (directory / "log").read_bytes() if (directory / "log").exists() else b""
        assert content == b"0123456789"[: int(torn["kept"])]
        assert not node.done
        kept.add(torn["kept"])
    assert len(kept) > 2


def test_tear_excludes_bytes_that_were_just_synced(
    bench: Callable[..., Bench], tmp_path: Path
) -> None:
    node = bench(power=True)
    path = tmp_path / "data" / "log"
    node.disk.extra_ms = 100
    node.disk.append("log", b"0123456789")
    node.disk.fsync("log", node.callback("f"))
    time.sleep(0.03)  # the worker has taken the request and is sleeping
    with node.disk._wake:  # lets the worker perform the request, but not report it
        while not (path.exists() and path.read_bytes()):
            time.sleep(0.001)
        torn = node.disk.tear(Random(5).stream("tear"))
    assert torn == {"file": "", "kept": 0, "lost": 0}
    assert path.read_bytes() == b"0123456789"


def test_the_first_sync_after_a_restart_makes_names_durable(
    bench: Callable[..., Bench], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A killed process's rename is visible, but is not durable if the directory was not synced."""
    data = tmp_path / "data"
    data.mkdir()
    (data / "log").write_bytes(b"renamed here, then killed")
    synced: list[str] = []
    monkeypatch.setattr(os, "fdatasync", lambda fd: synced.append(_name_of(fd)))
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append(_name_of(fd)))
    node = bench()
    node.disk.fsync("log", node.callback("f"))
    node.wait(1)
    assert synced == ["log", "data"]
    node.disk.fsync("log", node.callback("g"))
    node.wait(2)
    assert synced == ["log", "data", "log"]


def _name_of(descriptor: int) -> str:
    return Path(os.readlink(f"/proc/self/fd/{descriptor}")).name


def test_tear_requires_power_mode(bench: Callable[..., Bench]) -> None:
    with pytest.raises(ValueError, match="power: true"):
        bench().disk.tear(random.Random(1))


def test_append_errors_are_reported_by_the_next_fsync(
    bench: Callable[..., Bench], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = bench()

    def full(descriptor: int, data: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(real_disk.os, "write", full)
    node.disk.append("log", b"abc")
    node.disk.fsync("log", node.callback("f"))
    node.wait(1)
    error = node.done[0][1]
    assert isinstance(error, OSError)
    assert error.errno == errno.ENOSPC
    monkeypatch.undo()
    node.disk.append("log", b"abc")
    node.disk.fsync("log", node.callback("g"))
    node.wait(2)
    assert node.done[1] == ("g", None)


def test_a_failed_sync_is_reported_to_every_request_that_shared_it(
    bench: Callable[..., Bench], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = bench(power=True)

    def broken(descriptor: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(real_disk.os, "fdatasync", broken)
    node.disk.extra_ms = 20
    for label in "abc":
        node.disk.append("log", b"x")
        node.disk.fsync("log", node.callback(label))
    node.wait(3)
    assert [getattr(error, "errno", None) for _, error in node.done] == [errno.EIO] * 3


def test_data_is_rewritten_after_a_failed_sync(
    bench: Callable[..., Bench], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel marks the pages as clean, and would not write them again by itself."""
    node = bench()
    log = tmp_path / "data" / "log"

    def broken(descriptor: int) -> None:
        os.utime(log, ns=(0, 0))
        raise OSError(errno.EIO, "Input/output error")

    node.disk.append("log", b"abc")
    monkeypatch.setattr(real_disk.os, "fdatasync", broken)
    node.disk.fsync("log", node.callback("f"))
    node.wait(1)
    assert log.stat().st_mtime_ns > 0, "the file must be rewritten after a failed sync"
    assert log.read_bytes() == b"abc"


@pytest.mark.parametrize("power", [False, True])
def test_a_disk_with_an_injected_error_writes_nothing(
    bench: Callable[..., Bench], tmp_path: Path, power: bool
) -> None:
    node = bench(power=power)
    node.disk.replace("log", b"old", node.callback("good"))
    node.wait(1)
    node.disk.error = errno.ENOSPC
    node.disk.append("log", b"lost")
    node.disk.fsync("log", node.callback("sync"))
    node.disk.replace("other", b"lost", node.callback("replace"))
    node.wait(3)
    assert [getattr(error, "errno", None) for _, error in node.done] == [None, 28, 28]
    assert (tmp_path / "data" / "log").read_bytes() == b"old"
    assert not (tmp_path / "data" / "other").exists()
    node.disk.error = None
    node.disk.replace("log", b"new", node.callback("healed"))
    node.wait(4)
    assert node.done[-1] == ("healed", None)


def test_slow_disk_delays_each_sync(bench: Callable[..., Bench]) -> None:
    node = bench()
    node.disk.extra_ms = 80
    node.disk.fsync("log", node.callback("f"))
    with pytest.raises(queue.Empty):
        node.queue.get(timeout=0.05)
    node.wait(1)


def test_an_unusable_directory_raises_os_error(tmp_path: Path) -> None:
    blocked = tmp_path / "file"
    blocked.write_bytes(b"")
    with pytest.raises(OSError, match="file"):
        RealDisk(str(blocked / "data"), lambda _: None)


steps = st.lists(
    st.tuples(
        st.sampled_from(["append", "append", "append", "fsync", "replace", "remove", "wait"]),
        st.sampled_from("ab"),
        st.binary(min_size=1, max_size=4),
    ),
    max_size=40,
)


@settings(
    max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(steps=steps, power=st.booleans())
def test_the_disk_behaves_like_a_dictionary_of_bytes(
    steps: list[tuple[str, str, bytes]], power: bool, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """Compare the disk with a dictionary model, both while it is open and after reopening it."""
    directory = tmp_path_factory.mktemp("disk")
    node = Bench(directory, power=power)
    model: dict[str, bytes] = {}
    request_count = 0
    for action, name, data in steps:
        if action == "append":
            node.disk.append(name, data)
            model[name] = model.get(name, b"") + data
        elif action == "fsync":
            node.disk.fsync(name, node.callback(name))
            model.setdefault(name, b"")
            request_count += 1
        elif action == "replace":
            node.disk.replace(name, data, node.callback(name))
            model[name] = data
            request_count += 1
        elif action == "remove":
            node.disk.remove(name)
            model.pop(name, None)
        else:
            node.wait(request_count)
            for file_name in "ab":
                assert node.disk.read(file_name) == model.get(file_name, b"")
    assert node.disk.files() == tuple(sorted(model))
    for name in tuple(model):
        node.disk.fsync(name, node.callback(name))
        request_count += 1
    node.wait(request_count)
    node.disk.close()
    while not node.queue.empty():
        node.queue.get()()
    reopened = RealDisk(str(directory), lambda _: None)
    assert {name: reopened.read(name) for name in reopened.files() if name in model} == model
    if not power:
        assert reopened.files() == tuple(sorted(model))
    reopened.close()
