"""Host errors: a full disk, denied permission, no free port, or a node that does not start."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

TOOL = f"{sys.executable} -m splitbrain"


def in_namespace(kind: str, script: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    """Run a script in a new mount (``-m``) or network (``-n``) namespace, or skip the test."""
    probe = subprocess.run(
        ["unshare", kind, "true"], capture_output=True, text=True, check=False
    ) if shutil.which("unshare") else None  # fmt: skip
    if probe is None or probe.returncode:
        pytest.skip("needs root and util-linux's unshare, to limit disk space or ports")
    return subprocess.run(
        ["unshare", kind, "sh", "-ec", script],
        cwd=cwd,
        env={**os.environ, "XDG_STATE_HOME": str(cwd / "state")},
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
    )


def error_lines(completed: subprocess.CompletedProcess[str]) -> list[str]:
    """Return the error message on stderr, without the progress lines before it."""
    assert "Traceback" not in completed.stderr, completed.stderr
    lines = [line for line in completed.stderr.splitlines() if " op/s " not in line]
    assert lines[0].startswith("splitbrain: "), completed.stderr
    return lines


SMALL_DISK = "mkdir disk; mount -t tmpfs -o size={size} tmpfs disk; "


def test_full_disk_ends_the_run_and_leaves_a_readable_history(
    tmp_path: Path,
) -> None:
    completed = in_namespace(
        "-m",
        SMALL_DISK.format(size="100k")
        + f"{TOOL} run register --on sim --seed 1 --results-dir disk || echo ended $?; "
        + f"{TOOL} check disk/latest 2>notes || echo checked $?",
        tmp_path,
    )
    first, second = error_lines(completed)
    assert "history.jsonl: No space left on device. Check the free space" in first
    assert "the partial history was saved in disk/register/" in second
    assert "ended 4" in completed.stdout
    assert "UNKNOWN: " in completed.stdout
    assert "checked 3" in completed.stdout
    assert "the verdict was not saved" in (tmp_path / "notes").read_text()


def test_unwritable_results_directory_is_reported_in_one_line(tmp_path: Path) -> None:
    closed = tmp_path / "closed"
    closed.mkdir(mode=0o555)
    # Permissions do not restrict root, unless it has dropped its capabilities.
    drop_capabilities = (
        ["setpriv", "--bounding-set", "-all", "--inh-caps", "-all"] if os.getuid() == 0 else []
    )
    if drop_capabilities and (
        not shutil.which("setpriv")
        or subprocess.run(
            [*drop_capabilities, "true"], capture_output=True, check=False
        ).returncode
    ):
        pytest.skip(
            "root needs util-linux's setpriv for this test; install it or run as another user"
        )
    completed = subprocess.run(
        [*drop_capabilities, *TOOL.split(), "run", "register", "--on", "sim",
         "--results-dir", str(closed / "s")],
        cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60,
    )  # fmt: skip
    (line,) = error_lines(completed)
    assert f"cannot create a run directory in {closed / 's'}: Permission denied" in line
    assert completed.returncode == 4


def test_unwritable_journal_is_reported_in_one_line(
    invoke: Callable[..., Any], one_line: Callable[..., str], tmp_path: Path
) -> None:
    (tmp_path / "state").write_text("a file where a directory must be")
    result = invoke("run", "register", "--on", "local", "--time-limit", "1")
    assert "cannot write the journal" in result.stderr.splitlines()[0]
    assert "Traceback" not in result.stderr
    assert result.exit_code == 4


@pytest.mark.processes
@pytest.mark.parametrize(("last", "message"), [(50001, "no free port on"), (50006, "in use")])
def test_lack_of_free_ports_is_reported(last: int, message: str, tmp_path: Path) -> None:
    completed = in_namespace(
        "-n",
        "ip link set lo up; "
        f"echo '50000 {last}' > /proc/sys/net/ipv4/ip_local_port_range; "
        f"{TOOL} run register --on local --nodes 3 --time-limit 2 || echo ended $?; "
        f"{TOOL} heal >healed",
        tmp_path,
    )
    line = error_lines(completed)[0]
    assert message in line
    assert "in use" in line
    assert "ended 4" in completed.stdout


DYING = """
import asyncio
from splitbrain.contracts.testbed import Program
from splitbrain.systems.minitikv.system import MinitikvSystem

class Dying(MinitikvSystem):
    name = "dying"

    async def start(self, spec, testbed, random, pacer):
        words = "echo opening the shop; echo no shop to open >&2; exit 3"
        program = Program(name="dying", argv=("sh", "-c", words), control=True)
        await testbed.node("n1").start(program)

SYSTEMS = {"dying": Dying}
"""


@pytest.mark.processes
def test_node_startup_failure_shows_the_end_of_its_log(
    invoke: Callable[..., Any], tmp_path: Path
) -> None:
    (tmp_path / "dying.py").write_text(DYING)
    args = ("--system", "dying", "--load", "dying.py", "--nodes", "1", "--time-limit", "1")
    result = invoke("run", "register", "--on", "local", *args)
    assert result.exit_code == 4
    lines = [line for line in result.stderr.splitlines() if " op/s " not in line]
    assert lines[0].startswith("splitbrain: node n1: ")
    assert "no shop to open" in result.stderr
    assert "the partial history was saved in store/register/" in lines[-1]
    assert "Traceback" not in result.stderr
    assert not list((tmp_path / "state").glob("splitbrain/runs/*.json")), (
        "nothing is left to heal"
    )
