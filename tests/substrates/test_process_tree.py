"""All descendants of a node's program are frozen, resumed and killed together with it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.contracts.testbed import Program
from splitbrain.substrates.real import process
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.cgroups import writable_cgroups
from splitbrain.substrates.tools.keeper import KEEPER_CGROUP
from splitbrain.substrates.tools.process_tree import ProcessTree, command

pytestmark = pytest.mark.processes

ELUSIVE = Path(__file__).with_name("elusive.py")


@pytest.fixture(params=["cgroup2", "freezer", "signals"])
def parent_cgroup(request) -> str:
    """The cgroup in which the nodes' cgroups are created, or "" to test without cgroups."""
    if request.param == "signals":
        return ""
    for cgroup in writable_cgroups():
        v1 = Path(cgroup, "freezer.state").exists() or "freezer" in Path(cgroup).parts
        if v1 == (request.param == "freezer"):
            return cgroup
    pytest.skip(f"no writable {request.param} hierarchy. Run as root, or delegate a cgroup")


class Beats:
    """The file to which the processes of ``elusive.py`` append their letters while running."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def letters_now(self, seconds: float = 0.05) -> set[str]:
        """Return the letters of the processes that are currently running."""
        size = self.path.stat().st_size
        time.sleep(seconds)
        return set(self.path.read_text()[size:])

    def wait_for_letters(self, running: set[str]) -> bool:
        """Wait until exactly these processes are running. Return False after a generous timeout."""
        deadline = time.monotonic() + 20
        while self.letters_now(0.1) != running:
            if time.monotonic() > deadline:
                return False
        return True

    def wait_for_start(self) -> None:
        deadline = time.monotonic() + 20
        while not self.path.exists() or set(self.path.read_text()) != {"g", "m"}:
            assert time.monotonic() < deadline
            time.sleep(0.01)


@contextlib.contextmanager
def kept_program(
    parent_cgroup: str, *argv: str
) -> Iterator[tuple[ProcessTree, subprocess.Popen[bytes]]]:
    """Run a Python program under a keeper."""
    cgroup = parent_cgroup and f"{parent_cgroup}/splitbrain-test-{os.getpid()}"
    keeper = subprocess.Popen(
        command([sys.executable, "-S", *argv]),
        env={**os.environ, KEEPER_CGROUP: cgroup},
        stdout=subprocess.PIPE,
        start_new_session=True,
    )
    tree = ProcessTree(keeper.pid, procfs.read_process(keeper.pid).start, cgroup)
    with keeper:
        try:
            yield tree, keeper
        finally:
            tree.kill()
    assert not cgroup or not Path(cgroup).exists()


@pytest.fixture
def elusive_tree(
    parent_cgroup, tmp_path
) -> Iterator[tuple[ProcessTree, Beats, subprocess.Popen[bytes]]]:
    """``elusive.py`` running under a keeper."""
    beats = Beats(tmp_path / "beats")
    with kept_program(parent_cgroup, str(ELUSIVE), str(beats.path), "fork") as (tree, keeper):
        beats.wait_for_start()
        yield tree, beats, keeper


def test_all_processes_are_frozen_resumed_and_killed_together(elusive_tree) -> None:
    tree, beats, keeper = elusive_tree
    assert beats.wait_for_letters({"g", "m"})
    assert not tree.state().still
    for _ in range(3):
        assert tree.freeze()
        state = tree.state()
        assert state.still
        assert state.alive >= 3
        assert beats.letters_now() == set()
        tree.thaw()
        assert beats.wait_for_letters({"g", "m"})
    tree.freeze()
    members = tree.members()
    assert tree.kill() == ()
    assert not any(procfs.is_running(process.pid, process.start) for process in members)
    assert [json.loads(line).get("code") for line in keeper.stdout] == [None, -9]
    assert keeper.wait() == 0


def test_descendants_that_outlive_the_program_can_be_frozen(elusive_tree) -> None:
    tree, beats, keeper = elusive_tree
    program = json.loads(keeper.stdout.readline())["pid"]
    os.kill(program, 11)
    assert json.loads(keeper.stdout.readline()) == {"code": -11}
    assert beats.wait_for_letters({"g"})
    assert tree.freeze()
    assert beats.letters_now() == set()


FORK_CHAIN = """
import os, time
while os.fork() == 0:
    os.setsid()
    time.sleep(0.01)
"""


def test_a_chain_of_short_lived_forks_is_caught(parent_cgroup) -> None:
    with kept_program(parent_cgroup, "-c", FORK_CHAIN) as (tree, keeper):
        assert json.loads(keeper.stdout.readline())["pid"]
        assert json.loads(keeper.stdout.readline()) == {"code": 0}
        assert not tree.state().still
        assert tree.freeze(timeout_s=60), (
            "a scan must finish within 10 ms, which can fail on a busy machine"
        )
        pids = [process.pid for process in tree.members()]
        assert pids
        time.sleep(0.05)
        assert [process.pid for process in tree.members()] == pids
        assert tree.kill() == ()


def test_a_scan_finds_the_successor_of_a_listed_process_that_has_exited(monkeypatch) -> None:
    with subprocess.Popen(["true"]) as predecessor:
        outdated = [[str(predecessor.pid)]]
    listdir, own = os.listdir, procfs.read_process(os.getpid())
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as successor:
        tree = ProcessTree(own.pid, own.start, "")
        with monkeypatch.context() as patch:
            patch.setattr(
                os, "listdir", lambda path: outdated.pop() if outdated else listdir(path)
            )
            assert successor.pid in [process.pid for process in tree.members()]


def test_a_cgroup_tracks_processes_after_the_keeper_is_killed(
    elusive_tree, parent_cgroup
) -> None:
    if not parent_cgroup:
        pytest.skip("without a cgroup, only the keeper tracks the processes")
    tree, beats, keeper = elusive_tree
    keeper.kill()
    keeper.wait()
    assert beats.wait_for_letters({"g", "m"})
    assert tree.freeze()
    assert beats.letters_now() == set()
    assert tree.kill() == ()
    assert beats.letters_now() == set()


def test_node_faults_affect_all_descendants_of_the_program(
    parent_cgroup, local_case, monkeypatch, tmp_path
) -> None:
    monkeypatch.setattr(
        process, "writable_cgroups", lambda: (parent_cgroup,) if parent_cgroup else ()
    )
    local_case.nodes, local_case.options = ("n1",), {"proxies": False}
    beats = Beats(tmp_path / "beats")
    argv = (sys.executable, "-S", str(ELUSIVE), str(beats.path))

    async def body(testbed) -> None:
        node = testbed.node("n1")
        await node.start(Program(name="elusive", argv=argv))
        beats.wait_for_start()
        await node.pause()
        assert (await node.observe()).process == "stopped"
        assert beats.letters_now() == set()
        await node.resume()
        assert (await node.observe()).process == "running"
        assert beats.wait_for_letters({"g", "m"})
        old_pids = set(node.host.pids())
        os.kill(node._instance.pid, 9)
        while not (crashes := testbed.crashes()):  # noqa: ASYNC110 - no event to await
            await asyncio.sleep(0.01)
        assert crashes[0].reason == "signal SIGKILL"
        assert beats.wait_for_letters({"g"})
        assert (await node.observe()).process == "running"
        await node.restart()
        assert not old_pids & set(node.host.pids()), (
            "a restart must first kill all of the old processes"
        )
        await node.kill()
        assert beats.letters_now() == set()
        assert node.host.pids() == ()
        assert (await node.observe()).process == "absent"
        if parent_cgroup:  # a cgroup works even without the keeper
            await node.restart()
            beats.wait_for_start()
            os.kill(node._instance._keeper.pid, 9)
            while node._instance.returncode is None:  # noqa: ASYNC110 - no event to await
                await asyncio.sleep(0.01)
            assert beats.wait_for_letters({"g", "m"})
            await node.kill()
            assert beats.letters_now() == set()

    local_case.run(body, start=False)
