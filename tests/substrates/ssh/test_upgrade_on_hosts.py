"""Upgrades on SSH hosts, whose versions are not installed on the PATH."""

from __future__ import annotations

import shlex
import subprocess
import sys

import pytest

from tests.commands.test_upgrade import PLUGIN, SERVER

pytestmark = [pytest.mark.ssh, pytest.mark.deep, pytest.mark.timeout(600)]


def test_upgrade_uses_the_directories_on_the_host(ssh_home, tmp_path) -> None:
    (tmp_path / "hosts").write_text(ssh_home.hosts(1))
    (tmp_path / "tiny.py").write_text(PLUGIN)
    python = ssh_home.run_on(0, "command -v python3").strip()
    for version in (1, 2):
        text, path = SERVER.format(python=python, version=version), f"/opt/v{version}"
        ssh_home.run_on(
            0,
            f"mkdir -p {path}; cd {path}; printf %s {shlex.quote(text)} >tiny-server; "
            "chmod 755 tiny-server",
        )
    result = subprocess.run(
        [
            *(sys.executable, "-m", "splitbrain", "run", "register", "--on", "ssh"),
            *("--load", "tiny.py", "--system", "silent", "--hosts", "hosts", "--node", "n1"),
            *("--nemesis", "upgrade", "--nemesis-interval", "1", "--time-limit", "3"),
            *("--option", "binaries=/opt/v1", "--option", "upgrade-binaries=/opt/v2"),
            *("--option", "verify-clients=false"),  # the clients keep the data themselves
        ],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert "with n1 upgraded to /opt/v2" in result.stdout
    assert ssh_home.leftovers() == []
