"""The journal file and its link file."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.errors import HostError
from splitbrain.substrates.journal import FileJournal, read_acts, read_link, state_directory


def test_records_are_read_back(tmp_path) -> None:
    journal = FileJournal(str(tmp_path / "journal.jsonl"))
    first = journal.intent("start-process", target="n1", undo="end-process")
    second = journal.intent("kill", target="n1", undo="")
    journal.done(first, pid=42, start=7)
    journal.undone(first)
    third = journal.intent("pause", target="n2", undo="resume")
    assert (first, second, third) == (1, 2, 3)
    acts = read_acts(journal.path)
    assert list(acts) == [1, 2, 3]
    assert acts[1].name == "start-process"
    assert acts[1].fields == {"target": "n1", "undo": "end-process"}
    assert acts[1].result == {"pid": 42, "start": 7}
    assert [act.undone for act in acts.values()] == [True, False, False]
    assert acts[2].result is None
    assert journal.unfinished == 1
    journal.close()


@pytest.mark.parametrize("cut", range(1, 60))
def test_a_torn_journal_yields_all_complete_records(tmp_path, cut: int) -> None:
    journal = FileJournal(str(tmp_path / "journal.jsonl"))
    journal.intent("one", undo="x")
    size = os.path.getsize(journal.path)
    journal.done(1, pid=5)
    journal.intent("two", undo="y")
    journal.close()
    data = Path(journal.path).read_bytes()
    Path(journal.path).write_bytes(data[: len(data) - cut])
    complete_lines = data[: len(data) - cut].rpartition(b"\n")[0]
    acts = read_acts(journal.path)
    assert (1 in acts) == (len(complete_lines) >= size - 1)
    assert (2 in acts) == (cut <= 1)


def test_an_intent_is_durable_before_it_returns(tmp_path, monkeypatch) -> None:
    synced: list[int] = []
    real_fsync = os.fsync
    monkeypatch.setattr(os, "fsync", lambda handle: (synced.append(handle), real_fsync(handle)))
    journal = FileJournal(str(tmp_path / "journal.jsonl"))
    sync_count = len(synced)
    act = journal.intent("pause", undo="resume")
    assert len(synced) == sync_count + 1
    journal.done(act)
    assert len(synced) == sync_count + 1
    journal.close()


def test_the_link_file_exists_until_every_action_is_undone(tmp_path) -> None:
    journal = FileJournal(str(tmp_path / "journal.jsonl"), label="run-7")
    path = Path(state_directory()) / "run-7.json"
    link = read_link(str(path))
    assert link.label == "run-7"
    assert link.journal == journal.path
    assert link.pid == os.getpid()
    assert link.tool_runs
    act = journal.intent("start-process", target="n1", undo="end-process")
    journal.intent("kill", target="n1", undo="")
    assert not journal.close(), "an action is still open"
    assert path.exists()
    second_journal = FileJournal(str(tmp_path / "journal.jsonl"), label="run-7")
    act = second_journal.intent("start-process", target="n1", undo="end-process")
    second_journal.undone(act)
    assert second_journal.close()
    assert not path.exists()
    assert list(path.parent.iterdir()) == []


def test_the_state_directory_can_be_overridden(tmp_path) -> None:
    journal = FileJournal(str(tmp_path / "j"), label="x", state=str(tmp_path / "elsewhere"))
    assert (tmp_path / "elsewhere" / "x.json").exists()
    assert journal.close()


@pytest.mark.parametrize("hook", ["AT", "BEFORE"])
@pytest.mark.parametrize("record", [1, 2, 3])
def test_the_test_hooks_kill_the_process_at_the_given_record(
    tmp_path, hook: str, record: int
) -> None:
    code = (
        "import sys; from splitbrain.substrates.journal import FileJournal\n"
        "j = FileJournal(sys.argv[1]); n = j.intent('a', undo='b'); j.done(n); j.undone(n)\n"
    )
    path = tmp_path / "journal.jsonl"
    environment = {**os.environ, f"SPLITBRAIN_FAIL_{hook}_JOURNAL": str(record)}
    result = subprocess.run([sys.executable, "-c", code, str(path)], env=environment)
    assert result.returncode == -9
    assert len(path.read_text().splitlines()) == record - (hook == "BEFORE")


def test_write_failures_produce_a_one_line_error(tmp_path) -> None:
    with pytest.raises(HostError, match="No such file") as missing:
        FileJournal(str(tmp_path / "nowhere" / "journal.jsonl"))
    assert "\n" not in str(missing.value)
    full_disk = FileJournal("/dev/full") if os.path.exists("/dev/full") else None
    if full_disk is not None:
        with pytest.raises(HostError, match="No space left"):
            full_disk.intent("x")
        full_disk.close()
    journal = FileJournal(str(tmp_path / "journal.jsonl"))
    journal.close()
    with pytest.raises(HostError):
        journal.done(1)
