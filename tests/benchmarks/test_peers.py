"""benchmarks/peers.py measures a command that the user provides."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).resolve().parents[2] / "benchmarks" / "peers.py"
PYTHON = shlex.quote(sys.executable)


@pytest.mark.deep_except("options1-*", "options3-*", "options5-*")
@pytest.mark.processes
@pytest.mark.parametrize(
    ("options", "code", "expected"),
    [
        ([], 0, "| history | splitbrain |\n"),
        (["--peer", f"{PYTHON} -m splitbrain check {{}} --model kv --json"], 0, "MB | valid, "),
        (["--peer", """sh -c 'test -s "$0" && echo invalid' {}"""], 0, "MB | invalid, "),
        (["--peer", "tail -f {}", "--seconds", "0.5"], 0, "MB | timeout, "),
        (["--peer", "echo {} ; echo valid"], 1, "did not print valid, invalid or unknown"),
        (["--peer", "true"], 2, "must contain {} as a placeholder"),
    ],
)
def test_the_peer_command_is_measured_without_a_shell(
    options: list[str], code: int, expected: str, tmp_path: Path
) -> None:
    scratch = tmp_path / "a b; $c"
    scratch.mkdir()
    done = subprocess.run(
        [sys.executable, SCRIPT, "--only", "30 clients, 1,000 operations", *options],
        env={**os.environ, "TMPDIR": str(scratch)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == code, done.stderr
    assert expected in done.stdout + done.stderr
