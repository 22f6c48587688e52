"""Faults between splitbrain's clients and servers that run on SSH hosts."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.ssh, pytest.mark.deep, pytest.mark.timeout(600)]

PLUGIN = Path(__file__).parents[3] / "examples" / "own_service" / "own_service.py"


def test_replies_are_lost_and_requests_are_late(ssh_home, tmp_path) -> None:
    (tmp_path / "hosts").write_text(ssh_home.hosts(1, settings="sudo=yes"))
    process = subprocess.run(
        [
            *(sys.executable, "-m", "splitbrain", "run", "own-kv", "--on", "ssh", "--json"),
            *("--load", str(PLUGIN), "--system", "own-service", "--seed", "1"),
            *("--hosts", str(tmp_path / "hosts"), "--results-dir", str(tmp_path / "results")),
            *("--nemesis", "lost-reply,late-request", "--nemesis-interval", "2"),
            *("--time-limit", "10"),
        ],
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stdout + process.stderr
    assert all(fault["effective"] for fault in json.loads(process.stdout)["faults"].values())
    assert ssh_home.leftovers() == []
