"""A sweep ends after ``minutes`` and its grace period, wherever its test is blocked."""

import shutil
from pathlib import Path

import pytest

from splitbrain.substrates.tools.procfs import processes
from tests.sweeps.test_sweeps import execute, require, working_directory

pytestmark = [pytest.mark.processes, pytest.mark.deep]

LATE = "failure UNKNOWN: the time ran out when "
CONFTEST = """
import os
from splitbrain.sweeps.searching.time_limit import TimeLimit

def expire_once_blocked(self, watch=TimeLimit._watch):
    while not os.path.exists("blocked"):
        if self._is_over.wait(0.1):
            return
    os.remove("blocked")
    self._seconds = 1
    watch(self)

TimeLimit._watch = expire_once_blocked
"""


@pytest.fixture
def project(tmp_path):
    for name in ("blocked.py", "restarts.py"):
        shutil.copy(Path(__file__).with_name(name), tmp_path)
    (tmp_path / "conftest.py").write_text(CONFTEST)
    yield tmp_path
    assert not [each for each in processes() if str(tmp_path) in working_directory(each.pid)]


def test_the_verdict_names_what_was_blocked_and_the_session_continues(project):
    expected = {
        "lock": LATE + r"the action pay had been running .*at blocked.py:\d+, in pay\n",
        "caught": LATE + "the action had been running",
        "race": LATE + "the action B had been running",
        "async": LATE + "the action had been running",
        "check": LATE + "the check is_paid had been running",
        "teardown": LATE + "the test's teardown was running",
        "fixture": LATE + "an attempt was being prepared.*at blocked.py",
        "slow_setup": LATE + r"the application was starting .*logs/web-1.setup.log\)",
        "failed_setup": '.* It logged "error: no such table" in .*logs/web-1.setup.log',
    }
    require(project, expected, file="blocked.py")


def test_the_process_ends_if_native_code_cannot_be_interrupted(project):
    done = execute(project, "pytest", "blocked.py::test_native")
    assert done.returncode == 1
    assert "UNKNOWN: the time ran out when the action had been running" in done.stderr


def test_racing_commands_are_killed_after_the_grace_period(project):
    (project / "stack.py").write_text(
        "import splitbrain as sb\n"
        "web = sb.Service(command='{python} restarts.py {port} {data} none')\n"
        "SYSTEMS = {'app': sb.Stack({'web': web})}"
    )
    actions = ["--act=sh -c 'sleep 999; true'"] * 2
    done = execute(project, "splitbrain", "sweep", "--load=stack.py", "--minutes=1s", *actions)
    assert done.returncode == 3
    assert "UNKNOWN: the time ran out when the action A had been running" in done.stdout
