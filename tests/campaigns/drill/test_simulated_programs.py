"""Drills of a simulated Python program."""

import shutil
from pathlib import Path

import pytest

from tests.preloaded import run_module

EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "own_service"
DRILL = """
[defaults]
on = "sim"
system = "own-service"
workload = "register"
nodes = 3
time-limit = 3
rate = 30
seeds = [1]
options = { trigger-seconds = 0 }

[[scenario]]
name = "kills"
load = "old/own_service.py"
nemesis = "kill"
nemesis-interval = 1

[[scenario]]
name = "stale reads are found"
load = ["new/own_service.py", "empty/own_service.py"]
expect = "invalid"
"""


@pytest.mark.deep
def test_a_drill_simulates_two_versions_whose_plugins_have_the_same_file_name(tmp_path):
    plugin = (EXAMPLE / "own_service.py").read_text()
    stale = plugin.replace('spec.options.get("own-service.stale")', "True")
    for directory, text in {"old": plugin, "new": stale, "empty": ""}.items():
        shutil.copytree(EXAMPLE, tmp_path / directory)
        (tmp_path / directory / "own_service.py").write_text(text)
    (tmp_path / "drill.toml").write_text(DRILL)
    done = run_module("splitbrain", "drill", "drill.toml", cwd=tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "2 passed" in done.stdout
