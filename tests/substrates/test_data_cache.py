"""Tests of the data cache, called the way that a node's launch script calls it."""

from __future__ import annotations

import os
import pwd
import signal
import subprocess
from pathlib import Path

import pytest

from splitbrain.substrates.tools.data_cache import evict, shell_command

pytestmark = pytest.mark.processes

CREATE = 'echo >>"$0"; mkdir -m 700 new; echo $$ >new/file'
"""Counts its calls in the file $0, and creates different data each time."""


class Nodes:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.cache, self.server = directory / "the cache", directory / "server"
        self.server.write_text("version 1")

    def start(self, node: str, script: str = CREATE) -> subprocess.Popen[bytes]:
        (self.directory / node).mkdir(exist_ok=True)
        command = ("sh", "-c", script, self.directory / "calls")
        argv = (
            "sh",
            "-c",
            shell_command(self.cache),
            "init",
            "new",
            self.server,
            "--",
            *command,
        )
        return subprocess.Popen(argv, cwd=self.directory / node, start_new_session=True)

    def data(self, node: str, script: str = CREATE) -> str:
        assert self.start(node, script).wait() == 0
        return (self.directory / node / "new/file").read_text()

    def calls(self) -> int:
        return len((self.directory / "calls").read_text())


@pytest.fixture
def nodes(tmp_path: Path) -> Nodes:
    return Nodes(tmp_path)


def test_concurrent_nodes_share_one_initialization(nodes: Nodes) -> None:
    processes = [nodes.start(f"n{n}", f"sleep 0.2; {CREATE}") for n in range(4)]
    assert [process.wait() for process in processes] == [0] * 4
    copies = list(nodes.directory.glob("n?/new"))
    assert len(copies) == 4
    assert len({(copy / "file").read_text() for copy in copies}) == nodes.calls() == 1
    assert {path.stat().st_mode & 0o777 for path in (*copies, nodes.cache)} == {0o700}


def test_another_program_or_command_initializes_again(nodes: Nodes) -> None:
    first = nodes.data("n1")
    assert nodes.data("n2") == first
    assert nodes.data("n3", f"{CREATE}; true") != first
    nodes.server.write_text("version 10")
    assert nodes.data("n4") != first


@pytest.mark.parametrize(("ending", "status"), [("exit 3", 3), ("kill -9 0", -signal.SIGKILL)])
def test_an_unfinished_initialization_is_not_cached(
    nodes: Nodes, ending: str, status: int
) -> None:
    script = f"{CREATE}; if [ ! -e tried ]; then touch tried new/junk; {ending}; fi"
    assert nodes.start("n1", script).wait() == status
    nodes.data("n1", script)
    assert nodes.calls() == 2
    assert os.listdir(nodes.directory / "n1/new") == ["file"]


def test_a_damaged_entry_is_replaced(nodes: Nodes) -> None:
    first = nodes.data("n1")
    (entry,) = nodes.cache.glob("*.tar")
    entry.write_bytes(entry.read_bytes()[:1024])
    assert first != nodes.data("n2") == nodes.data("n3")


def test_a_cache_that_others_can_access_is_ignored(nodes: Nodes) -> None:
    first = nodes.data("n1")
    nodes.cache.chmod(0o777)
    assert nodes.data("n2") != first


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
def test_the_data_belongs_to_the_owner_of_the_directory(nodes: Nodes) -> None:
    nobody, contents = pwd.getpwnam("nobody").pw_uid, set()
    for name in ("n1", "n2"):
        (nodes.directory / name).mkdir()
        os.chown(nodes.directory / name, nobody, -1)
        contents.add(nodes.data(name, "mkdir new; echo $$ >new/file"))
        assert (nodes.directory / name / "new/file").stat().st_uid == nobody
    assert len(contents) == 1


def test_the_least_recently_used_entry_is_evicted(nodes: Nodes) -> None:
    first = nodes.data("n1")
    second = nodes.data("n2", f"{CREATE}; true")
    nodes.data("n3")
    evict(nodes.cache, max(path.stat().st_size for path in nodes.cache.iterdir()))
    assert nodes.data("n4") == first
    assert nodes.data("n5", f"{CREATE}; true") != second
