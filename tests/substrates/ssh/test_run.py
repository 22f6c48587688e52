"""``splitbrain run --on ssh`` with a correct minitikv, with a seeded bug, and when it is killed."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.substrates.driven import watcher_report

pytestmark = [
    pytest.mark.ssh,
    pytest.mark.timeout(600),
    pytest.mark.usefixtures("exclusive_machine"),
]


def command(lab, store: Path, *options: str) -> list[str]:
    file, count = store.parent / "hosts", len(lab.addresses)
    file.write_text(lab.hosts(count, settings="sudo=yes").replace("; ", "\n"))
    node_options = [option for n in range(count) for option in ("--node", f"n{n + 1}")]
    return [
        *(sys.executable, "-m", "splitbrain", "run", "register", "--on", "ssh"),
        *("--hosts", str(file), *node_options, "--results-dir", str(store), *options),
    ]


def run(lab, store: Path, *options: str) -> dict:
    process = subprocess.run(
        [*command(lab, store, *options), "--json"], capture_output=True, text=True, check=False
    )
    assert process.stdout, process.stderr
    result = json.loads(process.stdout)
    assert lab.leftovers() == []
    return result


@pytest.mark.parametrize(
    "options",
    [
        # On a busy machine, the restart after a kill can leave no time for another kind of fault.
        ("--nemesis", "partition", "--nemesis-interval", "2", "--time-limit", "8"),
        pytest.param(
            ("--nemesis", "partition,kill,pause,clock", "--time-limit", "40"),
            marks=pytest.mark.deep,
        ),
    ],
    ids=["short", "long"],
)
def test_a_correct_cluster_is_valid_under_faults(ssh_home, tmp_path, options) -> None:
    # Nodes respond slowly while the machine is running other tests.
    relaxed_availability = "--option", "min-response-fraction=0.5"
    result = run(ssh_home, tmp_path / "store", *options, "--seed", "1", *relaxed_availability)
    assert result["verdict"] == "valid", result["summary"]
    assert result["faults"]


@pytest.mark.deep
def test_a_seeded_bug_is_found(ssh_home, tmp_path) -> None:
    options = ("--nemesis", "partition", "--time-limit", "40", "--bug", "ack-on-append")
    verdicts = [
        run(ssh_home, tmp_path / "store", *options, "--seed", str(seed))["verdict"]
        for seed in (1, 2)
    ]
    assert "invalid" in verdicts


@pytest.mark.deep
@pytest.mark.parametrize("fault", ["partition", "pause"])
def test_a_killed_run_heals_by_itself(ssh_home, tmp_path, fault: str) -> None:
    options = ("--nemesis", fault, "--nemesis-interval", "1", "--time-limit", "200")
    store = tmp_path / "store"
    tool = subprocess.Popen(
        command(ssh_home, store, *options, "--seed", "3"),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        journal_text = {"partition": '"act":"fault-links"', "pause": '"act":"pause"'}[fault]
        deadline = time.monotonic() + 200
        while not any(journal_text in it.read_text() for it in store.glob("*/*/journal.jsonl")):
            assert tool.poll() is None, "the run exited before its first fault"
            assert time.monotonic() < deadline
            time.sleep(0.1)
    finally:
        tool.kill()
        tool.wait()
    assert "healed" in watcher_report(store / "latest")
    assert ssh_home.leftovers() == []
