"""No matter when splitbrain is killed, ``heal`` removes what it left behind and nothing else."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

import msgspec
import pytest

from splitbrain.substrates.heal import heal
from splitbrain.substrates.journal import (
    FAIL_AT,
    FAIL_BEFORE,
    FileJournal,
    RunLink,
    read_acts,
    state_directory,
)
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.cgroups import is_frozen, writable_cgroups
from splitbrain.substrates.tools.private import LABEL_FILE, make_private, private_path
from tests.substrates.driven import Driven

pytestmark = pytest.mark.processes

ELUSIVE = Path(__file__).parents[1] / "elusive.py"
BATCH = 4


class Local(Driven):
    @property
    def processes(self) -> list[int]:
        return [
            process.pid
            for process in procfs.processes()
            if procfs.environment_of(process.pid).get(procfs.LABEL) == self.label
        ]

    def assert_clean(self) -> None:
        super().assert_clean()
        assert self.processes == []
        assert not Path(private_path("sockets", self.label)).exists()
        assert not Path(private_path("data", self.label, holds_data=True)).exists()


@pytest.fixture
def drive(tmp_path):
    """Starts drivers, and cleans up after each of them."""
    started: list[Local] = []

    def start(name: str, *arguments: str, **hooks: str) -> Local:
        started.append(Local(tmp_path / name, *arguments, **hooks))
        return started[-1]

    yield start
    for driven in started:
        driven.clean_up()


@pytest.mark.deep
def test_heal_cleans_up_a_run_killed_at_any_journal_record(drive) -> None:
    """Kill the run after each record, and also before each ``done`` record."""
    records = drive("whole").records()
    assert {record["record"] for record in records} == {"intent", "done", "undone"}
    assert {record.get("act") for record in records} >= {
        "make-directory", "start-process", "pause", "fault-links", "kill",
    }  # fmt: skip
    cases = [(FAIL_AT, number) for number in range(len(records) + 1)]
    cases += [
        (FAIL_BEFORE, number + 1)
        for number, record in enumerate(records)
        if record["record"] == "done"
    ]
    ended_count, all_driven = 0, []
    for begin in range(0, len(cases), BATCH):
        batch = [
            drive(f"{hook[-14]}{number}", **{hook: str(number)})
            for hook, number in cases[begin : begin + BATCH]
        ]
        all_driven += batch
        for driven in batch:
            assert driven.wait() == -9
            report = heal(driven.state)
            assert report.left == ()
            assert report.healed == (driven.label,)
            ended_count += len(report.ended)
            driven.assert_clean()
            assert heal(driven.state) == type(report)(), "healing must be idempotent"
    assert ended_count >= 10
    # A new process's label takes a moment to appear in /proc, so check again.
    for driven in all_driven:
        driven.assert_clean()


def is_stopped(pid: int) -> bool:
    return procfs.read_process(pid).state == "T" or is_frozen(pid)


def test_heal_kills_orphans_even_if_they_are_paused(drive) -> None:
    driven = drive("one", "wait")
    driven.wait_ready()
    (node,) = [
        pid for pid in driven.processes if "sleep" in Path(f"/proc/{pid}/comm").read_text()
    ]
    assert is_stopped(node)
    alive = heal(driven.state)
    assert alive.alive == (driven.label,)
    assert alive.ended == ()
    assert is_stopped(node), "a run that is in progress must not be touched"
    driven.kill()
    report = heal(driven.state)
    assert [ended.what for ended in report.ended if ended.pid == node] == ["n1"]
    assert any(f"killed n1 (pid {node})" in line for line in report.lines())
    driven.assert_clean()


@pytest.mark.parametrize("how", ["with a cgroup", "signals"])
def test_heal_kills_processes_that_have_erased_their_label(drive, tmp_path, how) -> None:
    beats = tmp_path / "beats"
    program = (sys.executable, "-S", str(ELUSIVE), str(beats))
    driven = drive("one", "wait", *(["signals"] if how == "signals" else []), *program)
    driven.wait_ready()
    driven.kill()
    acts = read_acts(str(driven.run / "journal.jsonl")).values()
    (cgroup,) = [act.fields["cgroup"] for act in acts if "cgroup" in act.fields]
    assert how == "signals" or not writable_cgroups() or os.path.isdir(cgroup)
    report = heal(driven.state)
    assert report.left == ()
    assert [ended.what for ended in report.ended].count("n1") == 2
    driven.assert_clean()
    assert not os.path.exists(cgroup or "/nowhere")
    size = beats.stat().st_size
    time.sleep(0.05)
    assert beats.stat().st_size == size


def test_the_next_run_heals_automatically(drive) -> None:
    first = drive("one", "wait")
    first.wait_ready()
    first.kill()
    assert first.processes
    first.next_run()
    first.assert_clean()


def sleeper(label: str | None, *, session: bool = True) -> subprocess.Popen[bytes]:
    environment = dict(os.environ)
    if label is not None:
        environment[procfs.LABEL] = label
    process = subprocess.Popen(["sleep", "601"], env=environment, start_new_session=session)
    # Until it calls exec, the child still has this process's environment.
    while Path(f"/proc/{process.pid}/comm").read_text() != "sleep\n":
        time.sleep(0.001)
    return process


def dead_pid() -> int:
    process = subprocess.Popen(["true"])
    process.wait()
    return process.pid


def dead_run(tmp_path: Path, label: str) -> FileJournal:
    """Register a run whose process has died, and return its journal for adding actions."""
    journal = FileJournal(str(tmp_path / "journal.jsonl"), label=label)
    link = RunLink(
        label=label,
        journal=journal.path,
        pid=dead_pid(),
        start=1,
        boot=procfs.boot_id(),
        namespace=procfs.namespace(),
    )
    Path(state_directory(), f"{label}.json").write_bytes(msgspec.json.encode(link))
    return journal


@pytest.mark.essential
def test_similar_but_unrelated_processes_survive(tmp_path) -> None:
    label = f"run-{os.getpid()}"
    ours = {
        "journaled": sleeper(label),
        "only labeled": sleeper(label),
        "journaled, label lost": sleeper(None),
    }
    others = {
        "same command line": sleeper(None),
        "longer label": sleeper(label + "0"),
        "shorter label": sleeper(label[:-1]),
        "same label in the healer's session": sleeper(label, session=False),
        "recycled pid": sleeper(None),
    }
    try:
        journal = dead_run(tmp_path, label)
        for name in ("journaled", "journaled, label lost", "recycled pid"):
            process = ours.get(name) or others[name]
            start = procfs.read_process(process.pid).start - (name == "recycled pid")
            act = journal.intent("start-process", target=name, undo="end-process")
            journal.done(act, pid=process.pid, start=start, group=process.pid)
        journal.intent("start-process", target="never done", undo="end-process")
        foreign_directory = tmp_path / "foreign"
        make_private(str(foreign_directory), label + "0")
        own_directory = tmp_path / "own"
        make_private(str(own_directory), label)
        for path in (foreign_directory, own_directory):
            journal.intent("make-directory", target=str(path), undo="remove-directory")
        report = heal()
        assert {ended.pid for ended in report.ended} == {p.pid for p in ours.values()}
        assert all(process.wait(5) == -9 for process in ours.values())
        assert all(process.poll() is None for process in others.values())
        assert report.removed == (str(own_directory),)
        assert foreign_directory.exists()
        assert len(report.left) == 1
        assert str(foreign_directory) in report.left[0]
        assert report.healed == ()
        second_report = heal()
        assert second_report.left == report.left
        assert second_report.ended == ()
    finally:
        for process in (*ours.values(), *others.values()):
            process.kill()
            process.wait()


def test_only_the_named_run_is_healed(tmp_path) -> None:
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        dead_run(tmp_path / name, name)
    assert heal(only="a").healed == ("a",)
    assert heal().healed == ("b",)
    assert heal().lines() == ("nothing to heal",)


def test_pids_from_an_earlier_boot_are_not_killed(tmp_path) -> None:
    process = sleeper(None)
    try:
        journal = dead_run(tmp_path, "old")
        act = journal.intent("start-process", target="n1", undo="end-process")
        journal.done(act, pid=process.pid, start=procfs.read_process(process.pid).start)
        me = procfs.read_process(os.getpid())
        link = RunLink(
            label="old", journal=journal.path, pid=me.pid, start=me.start, boot="before"
        )
        Path(state_directory(), "old.json").write_bytes(msgspec.json.encode(link))
        report = heal()
        assert report.healed == ("old",)
        assert process.poll() is None
    finally:
        process.kill()
        process.wait()


def test_a_run_in_another_container_is_not_touched(tmp_path) -> None:
    orphan = sleeper("elsewhere")
    try:
        journal = dead_run(tmp_path, "elsewhere")
        link = RunLink(
            label="elsewhere",
            journal=journal.path,
            pid=dead_pid(),
            start=1,
            boot=procfs.boot_id(),
            namespace="pid:[1]",
        )
        Path(state_directory(), "elsewhere.json").write_bytes(msgspec.json.encode(link))
        assert heal().alive == ("elsewhere",)
        assert orphan.poll() is None
    finally:
        orphan.kill()
        orphan.wait()


def test_an_unreadable_link_file_is_reported_and_kept(tmp_path) -> None:
    directory = Path(state_directory())
    directory.mkdir(parents=True)
    (directory / "torn.json").write_text('{"label":')
    newer = RunLink(label="new", journal="/nowhere", pid=1, start=1, format=99)
    (directory / "new.json").write_bytes(msgspec.json.encode(newer))
    report = heal()
    assert len(report.left) == 2
    assert len(list(directory.iterdir())) == 2


def test_processes_are_killed_even_if_the_journal_is_missing(tmp_path) -> None:
    orphan = sleeper("lost")
    journal = dead_run(tmp_path, "lost")
    os.unlink(journal.path)
    report = heal()
    assert [ended.pid for ended in report.ended] == [orphan.pid]
    assert orphan.wait(5) == -9
    assert read_acts(journal.path) == {}


def test_an_unlabeled_directory_is_removed_only_if_empty(tmp_path) -> None:
    journal = dead_run(tmp_path, "marks")
    empty, with_file, with_empty_label = (tmp_path / name for name in ("empty", "full", "half"))
    for path in (empty, with_file, with_empty_label):
        path.mkdir()
        journal.intent("make-directory", target=str(path), undo="remove-directory")
    (with_file / "file").write_text("somebody's")
    (with_empty_label / LABEL_FILE).write_text("")
    report = heal()
    assert set(report.removed) == {str(empty), str(with_empty_label)}
    assert (with_file / "file").exists()


ORPHANED = """
import os, subprocess, sys, time
from splitbrain.substrates.heal import heal
from splitbrain.substrates.tools import procfs
leader = procfs.read_process(os.getpid())
if os.fork():
    os._exit(0)
while procfs.is_running(leader.pid, leader.start):
    time.sleep(0.001)
child = subprocess.Popen(["sleep", "601"], env={**os.environ, procfs.LABEL: sys.argv[1]})
while procfs.environment_of(child.pid).get(procfs.LABEL) != sys.argv[1]:
    time.sleep(0.001)
ended = heal().ended
print(child.poll(), ended)
child.kill()
"""


def test_heal_spares_its_own_session_after_the_leader_has_exited(tmp_path) -> None:
    """Some job runners start programs in a session whose leader has already exited."""
    label = f"run-{os.getpid()}"
    dead_run(tmp_path, label)
    result = subprocess.run(
        [sys.executable, "-c", ORPHANED, label],
        start_new_session=True,
        stdout=subprocess.PIPE,
        text=True,
        check=True,
        timeout=60,
    )
    assert result.stdout == "None ()\n"
