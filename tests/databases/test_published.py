"""The drill of published findings passes on the releases that it names."""

import fcntl
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.rotation import DAYS

DRILL = Path(__file__).parents[2] / "drills" / "published.toml"
CACHE = Path("/var/cache/splitbrain-published")
"""Contains the servers. PostgreSQL runs as the user nobody, who cannot read root's home."""

pytestmark = [
    pytest.mark.deep,
    pytest.mark.processes,
    pytest.mark.skipif(not shutil.which("micromamba"), reason="micromamba is not installed"),
]


@pytest.fixture
def locked_cache():
    """The parts of the drill take turns, because each one already runs two clusters at once."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@pytest.mark.timeout(2400)  # the first run also installs the servers
@pytest.mark.usefixtures("network_namespaces", "locked_cache")
@pytest.mark.parametrize("shard", [f"{day + 1}/{DAYS}" for day in range(DAYS)])
def test_published_findings_and_their_fixes(shard, tool, tmp_path):
    # MongoDB 4.2 needs an older driver, which must not replace the one in this environment.
    drivers = str(CACHE / "drivers")
    if not os.path.exists(drivers):
        pip = (sys.executable, "-m", "pip")
        subprocess.run((*pip, "install", "--target", drivers, "pymongo<4.18"), check=True)
    for scenario in tomllib.loads(DRILL.read_text())["scenario"]:
        if "install" in scenario:
            stamp = CACHE / scenario["options"]["binaries"] / ".installed"
            if not stamp.exists():
                subprocess.run(scenario["install"], shell=True, cwd=CACHE, check=True)
                stamp.touch()
    tool.directory = CACHE
    arguments = ("drill", DRILL.name, "--shard", shard, "--missing", "fail", "--jobs", 2)
    arguments += ("--results-dir", tool.store, "--seeds", tmp_path / "seeds.toml")
    completed = tool.call(*arguments, timeout_s=1800, PYTHONPATH=drivers)
    assert completed.returncode == 0, completed.stdout + completed.stderr
