"""Sweeps of a program that acknowledges data, with and without having stored it safely."""

import re
import shutil
from pathlib import Path

import pytest

from splitbrain.substrates.lossy_disk.client import why_impossible
from tests.sweeps.test_sweeps import run_tests

pytestmark = [pytest.mark.processes, pytest.mark.deep]
needs_fuse = pytest.mark.skipif(why_impossible() is not None, reason=str(why_impossible()))

TEST = """
from urllib.request import urlopen
import pytest
import splitbrain as sb

STACK = sb.Stack({services})

@pytest.mark.sweep(STACK, **{settings})
def test_note(sweep):
    saved = sweep.act(lambda: urlopen(sweep.url("web"), b"milk").read())

    @sweep.eventually
    def is_kept():
        for name in STACK.services:
            note = urlopen(sweep.url(name)).read()
            assert note == b"milk" or not (saved.ok or note)
"""


def verdict(directory, design, *options, has_reader=False, **settings):
    shutil.copy(Path(__file__).with_name("notebook.py"), directory)
    command = "{python} notebook.py {port}"
    data = "{data}/server.pid" if "pid-file" in design else "{data}"
    services = f"'web': sb.Service(command='{command} {data} {design}')"
    if has_reader:
        services += (
            f", 'reader': sb.Service(command='{command} {{web.data}} {design}', after=['web'])"
        )
    settings = {"depth": "writes", "recovery_s": 0.3, "quiet_s": 0.2, "stall_s": 0.5} | settings
    settings.setdefault("ready_s", 15)
    text = TEST.format(services=f"{{{services}}}", settings=settings)
    (directory / "test_note.py").write_text(text)
    return run_tests(directory, ["note"], *options, file="test_note.py")["note"]


@pytest.mark.parametrize(
    ("design", "expected"),
    [
        ("append buffered", "failure INVALID: .*web was killed just after it had replied"),
        ("append", "VALID: (?!.*never killed).*1 callee kill"),
        ("rename fragile", "failure INVALID: .*web-1 logged: ValueError: unexpected draft"),
        ("memory", "failure INVALID: .*after a callee kill"),
        ("memory logs", "failure INVALID: .*after a callee kill"),
        ("memory pid-file", "VALID: .*web was never killed"),
    ],
)
def test_only_a_program_with_files_is_killed_after_its_reply(tmp_path, design, expected):
    text = verdict(tmp_path, design, nemesis="kill,callee-kill,lost-reply")
    assert re.match(expected, text, re.DOTALL), text


@needs_fuse
@pytest.mark.parametrize(
    ("design", "nemesis", "evidence"),
    [
        ("append unsynced", "power", "discarded the unsynced changes to note"),
        ("rename unsynced", "power", "discarded the unsynced changes to note"),
        ("wal unsynced", "power", "note-wal"),
        ("rename ignores-errors", "disk-full", "ENOSPC"),
        ("append ignores-errors", "disk-error", "write note +it failed with EIO"),
        ("delete ignores-errors", "disk-full", "commit note +it failed with ENOSPC"),
        (
            "rename ignores-sync",
            "disk-error,power",
            "sync note.new +it failed.*a power loss killed",
        ),
    ],
)
def test_a_disk_fault_finds_a_lost_note(tmp_path, design, nemesis, evidence):
    text = verdict(tmp_path, design, nemesis=nemesis)
    assert re.match(f"failure INVALID: .*{evidence}", text, re.DOTALL), text


@needs_fuse
@pytest.mark.parametrize(
    ("design", "settings"),
    [
        ("append exits", {"has_reader": True}),
        ("rename", {"has_reader": True, "jobs": 2}),
        ("append syncfs", {}),
        ("delete", {}),
        ("wal", {"depth": "full"}),
    ],
)
def test_a_durable_note_survives_all_disk_faults(tmp_path, design, settings):
    text = verdict(tmp_path, design, nemesis="power,disk-full,disk-error", **settings)
    assert re.match("VALID: .*power losses, .* full disk.* disk error", text, re.DOTALL), text
    assert str(tmp_path) not in Path("/proc/mounts").read_text()


@needs_fuse
@pytest.mark.parametrize("fault", ["power", "disk-full"])
def test_a_disk_that_ignores_its_fault_makes_the_verdict_unknown(tmp_path, fault):
    (tmp_path / "conftest.py").write_text(
        "from unittest.mock import AsyncMock\n"
        "from splitbrain.substrates.lossy_disk.client import DiskClient\n"
        "DiskClient.fail = DiskClient.lose_power = AsyncMock()\n"
    )
    option = f"--splitbrain-attempt={fault} at before-request(web->files write note)#1"
    assert f"UNKNOWN: the fault {fault} had no effect" in verdict(tmp_path, "append", option)


def test_a_disk_fault_is_rejected_without_fuse_before_the_sweep_starts(tmp_path):
    (tmp_path / "conftest.py").write_text("import sys; sys.modules['mfusepy'] = None")
    text = verdict(tmp_path, "append", nemesis="all,power")
    assert re.search("power requires a FUSE file system: .*install", text), text
    assert not (tmp_path / "store").exists()


@needs_fuse
def test_a_repeat_command_mounts_the_disks_that_its_fault_needs(tmp_path):
    option = "--splitbrain-attempt=power at after-request(client->web POST / => data)#1"
    assert verdict(tmp_path, "append unsynced", option).startswith("failure INVALID")
