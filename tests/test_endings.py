"""No matter how the program ends, exit code 0 always means *valid* and 1 always means *invalid*."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import splitbrain

ENTRY_POINTS = (["-m", "splitbrain"], ["-c", "from splitbrain.__main__ import main; main()"])

PLUGIN = """
import msgspec
from splitbrain.workloads.clients import KvClient
from splitbrain.workloads.register import register

class Rotten(KvClient):
    async def invoke(self, op):
        raise {raised}

WORKLOADS = {{"mine": lambda spec: msgspec.structs.replace(register(spec), client=Rotten)}}
"""


def run_python(
    directory: Path, *arguments: str, **options: object
) -> subprocess.CompletedProcess[str]:
    environment = {
        **os.environ,
        "XDG_STATE_HOME": str(directory / "state"),
        "PYTHONPATH": str(directory),
    }
    return subprocess.run(
        [sys.executable, *arguments],
        **{"cwd": directory, "env": environment, "stderr": subprocess.PIPE, **options},  # type: ignore[call-overload]
        text=True, check=False,
    )  # fmt: skip


@pytest.mark.parametrize("entry", ENTRY_POINTS, ids=["module", "script"])
def test_broken_installation_exits_with_4(entry: list[str], tmp_path: Path) -> None:
    (tmp_path / "msgspec.py").write_text("import nothing_of_that_name\n")
    result = run_python(tmp_path, *entry, "list", "bugs")
    assert result.returncode == 4
    (line,) = result.stderr.splitlines()
    assert "No module named 'nothing_of_that_name'" in line
    assert "pip check" in line
    log = tmp_path / "state" / "splitbrain" / "errors.log"
    assert str(log) in line
    assert "Traceback (most recent call last)" in log.read_text()


def test_errors_can_be_imported_without_any_installed_package(tmp_path: Path) -> None:
    source = str(Path(splitbrain.__file__).parents[1])
    script = f"import sys; sys.path.append({source!r}); import splitbrain.errors"
    assert run_python(tmp_path, "-S", "-c", script).returncode == 0


def test_interrupt_during_import_is_reported_as_an_interrupt(tmp_path: Path) -> None:
    (tmp_path / "msgspec.py").write_text("raise KeyboardInterrupt\n")
    result = run_python(tmp_path, "-m", "splitbrain", "list", "bugs")
    assert (result.returncode, result.stderr) == (4, "splitbrain: interrupted\n")


@pytest.mark.parametrize("raised", ["SystemExit(0)", "SystemExit('no such host')"])
def test_plugin_cannot_choose_the_exit_code(raised: str, tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text(PLUGIN.format(raised=raised))
    arguments = "run mine --load own.py --on sim --nodes 1 --time-limit 1 --seed 1"
    result = run_python(
        tmp_path, "-m", "splitbrain", *arguments.split(), stdout=subprocess.DEVNULL
    )
    assert result.returncode == 4, result.stderr
    (line,) = result.stderr.splitlines()
    assert "a plugin called sys.exit()" in line


@pytest.mark.parametrize("arguments", ["--help", "run --help", "list bugs", "no-such-command"])
def test_closed_output_exits_with_4(arguments: str, tmp_path: Path) -> None:
    read_fd, write_fd = os.pipe()
    os.close(read_fd)
    streams = {"stdout": write_fd, "stderr": write_fd}
    result = run_python(tmp_path, "-m", "splitbrain", *arguments.split(), **streams)
    os.close(write_fd)
    assert result.returncode == 4


def test_out_of_memory_while_reporting_an_error_still_exits_with_4(tmp_path: Path) -> None:
    script = """
import splitbrain.commands.listing as listing
from splitbrain import errors
from splitbrain.__main__ import main
def raising(*_):
    raise MemoryError
listing.listing = errors.report_unexpected = raising
main()
"""
    assert run_python(tmp_path, "-c", script, "list", "bugs").returncode == 4
