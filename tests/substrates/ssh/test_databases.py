"""Databases on SSH hosts: a missing server program is reported before anything starts."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.ssh, pytest.mark.timeout(600)]


def test_a_missing_server_is_reported_with_its_package(ssh_home, tmp_path) -> None:
    (tmp_path / "hosts").write_text(ssh_home.hosts(1, settings="sudo=yes"))
    result = subprocess.run(
        [
            *(sys.executable, "-m", "splitbrain", "run", "register", "--on", "ssh"),
            *("--system", "etcd", "--hosts", str(tmp_path / "hosts"), "--node", "n1"),
            *("--results-dir", str(tmp_path / "store"), "--time-limit", "2"),
        ],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 4, result.stdout
    line = result.stderr.splitlines()[0]
    assert line.startswith("splitbrain: host ")
    assert line.endswith(" is missing etcd. On that host, run: apt install etcd-server")
    assert ssh_home.leftovers() == []
