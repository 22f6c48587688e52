"""``splitbrain mark``: marking faults in a running test, and rejecting invalid marks."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import HostError, RequestError
from splitbrain.runner import marks as mark


def run_directory(path: Path, substrate: str = "local") -> Path:
    path.mkdir()
    spec = TestSpec(workload="register", substrate=substrate)
    (path / "spec.json").write_bytes(msgspec.json.encode(spec))
    return path


@pytest.fixture
def run(tmp_path: Path) -> Iterator[Path]:
    """The directory of a fake run that records new marks in its history."""
    path = run_directory(tmp_path / "run")
    is_over = threading.Event()

    def record() -> None:
        recorded_names = set[str]()
        with (path / "history.jsonl").open("a", buffering=1) as history:
            while not is_over.wait(0.01):
                marks = mark.marks_of(path)
                history.writelines(
                    f'{{"f":"start-{marks[name]}"}}\n' for name in marks.keys() - recorded_names
                )
                recorded_names = {*marks}

    thread = threading.Thread(target=record)
    thread.start()
    yield path
    is_over.set()
    thread.join()


def test_mark_is_in_the_history_when_begin_returns(run: Path) -> None:
    for _ in range(2):  # the second mark must wait for its own history entry
        mark.begin(run, "failover")
        assert [*mark.marks_of(run).values()] == ["failover"]
        mark.end(run, "failover")
    assert (run / "history.jsonl").read_text().count("start-failover") == 2


def test_fault_is_marked_while_its_command_runs(run: Path) -> None:
    code = mark.during(run, "failover", ["sh", "-c", f"ls {run}/marks > {run}/seen; exit 7"])
    assert code == 7
    assert (run / "seen").read_text().startswith("failover.")
    assert not mark.marks_of(run)
    with pytest.raises(RequestError, match="no-such-command: No such file"):
        mark.during(run, "failover", ["no-such-command"])
    assert not mark.marks_of(run)


def test_invalid_marks_are_rejected(
    run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(RequestError, match="invalid fault name"):
        mark.begin(run, "../spec.json")
    with pytest.raises(RequestError, match="cannot record the end of the fault failover"):
        mark.end(run, "failover")
    mark.begin(run, "failover")
    with pytest.raises(RequestError, match="already marked"):
        mark.begin(run, "failover")
    with pytest.raises(RequestError, match="not a run directory"):
        mark.begin(tmp_path, "failover")
    with pytest.raises(RequestError, match="that run is a simulation"):
        mark.begin(run_directory(tmp_path / "simulated", "sim"), "failover")
    monkeypatch.setattr(mark, "_RECORDED_WITHIN_S", 0.1)
    killed_run = run_directory(tmp_path / "killed")
    with pytest.raises(HostError, match="to its history within"):
        mark.begin(killed_run, "failover")
    assert not mark.marks_of(killed_run)
    (killed_run / "result.json").write_text("{}")
    with pytest.raises(RequestError, match="has finished"):
        mark.begin(killed_run, "failover")
