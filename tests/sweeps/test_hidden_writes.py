"""Writes that a timer, a view or a function makes, and the time limit of a slow start."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes
EXPECTED = {
    "deferred": r"VALID: .*1 call \(web -> cache\) that preceded the first action in other",
    "renumbered": "INVALID: the check failed after a lost reply",
    "vanished": "UNKNOWN.*found no call",
    "late[prelude]": "INVALID: .*INCR count.* during startup",
    "late[watch]": "INVALID: .*INCR count.* during startup",
    "late[tolerated]": "VALID: (?!.*between the startup).*1 struck during startup",
    "view[postgres]": "VALID: the test passed with 7 faults",
    "view[mariadb]": "VALID: the test passed with 7 faults",
    "functions": "VALID: the test passed with 9 faults at 9 calls",
    "slow[setup]": "not ready after.*ready_s",
    "slow[option]": "not finished its setup.*ready_s",
    "slow[program]": "did not listen.*ready_s",
    "slow[raised]": "VALID: ",
}


@pytest.mark.deep_except("view?postgres?")
@pytest.mark.parametrize("case", EXPECTED)
def test_verdict(tmp_path, case):
    for file in ("hidden_writes.py", "timer.py"):
        shutil.copy(Path(__file__).with_name(file), tmp_path)
    argv = [sys.executable, "-m", "pytest", f"hidden_writes.py::test_{case}", "-rA", "-v"]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    if skipped := re.search("^SKIPPED (.*)", done.stdout, re.MULTILINE):
        pytest.skip(f"requires a server: {skipped[1]}")
    assert re.search(rf"\b{EXPECTED[case]}", " ".join(done.stdout.split()))
