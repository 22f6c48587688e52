"""Drills of a simulated Python program."""

import shutil
import subprocess
import sys
from pathlib import Path

EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "own_service"
DRILL = """
[defaults]
on = "sim"
load = "own_service.py"
system = "own-service"
workload = "register"
nodes = 3
time-limit = 3
rate = 30
seeds = [1]

[[scenario]]
name = "kills"
nemesis = "kill"
nemesis-interval = 1

[[scenario]]
name = "stale reads are found"
options = { stale = true }
expect = "invalid"
"""


def test_a_drill_runs_a_python_program_in_the_simulator(tmp_path):
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True)
    (tmp_path / "drill.toml").write_text(DRILL)
    argv = [sys.executable, "-m", "splitbrain", "drill", "drill.toml"]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "2 passed" in done.stdout
