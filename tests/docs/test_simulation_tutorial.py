"""The simulation tutorial's failure occurs as documented, and its fix removes the failure."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/getting-started/simulate-your-service.md").read_text()
((RUN, VERDICT),) = re.findall(r"```console\n\$ (.*?)\n(.*?)```", PAGE, flags=re.DOTALL)
((BUG, FIX),) = re.findall(r"```diff\n-(.*)\n\+(.*)\n", PAGE)


@pytest.fixture
def example(tmp_path):
    return shutil.copytree(ROOT / "examples/replicated_register", tmp_path / "tutorial")


def execute(directory, command):
    argv = [sys.executable, "-m", *shlex.split(command)]
    return subprocess.run(argv, cwd=directory, capture_output=True, text=True, check=False)


def documented(start):
    return next(line for line in PAGE.splitlines() if line.startswith(start))


def apply_fix(directory):
    server = directory / "server.py"
    server.write_text(server.read_text().replace(BUG, FIX))


def test_the_documented_run_fails_until_the_bug_is_fixed(example):
    assert VERDICT in execute(example, RUN).stdout
    apply_fix(example)
    fixed = execute(example, RUN)
    assert fixed.returncode == 0, fixed.stdout + fixed.stderr


@pytest.mark.deep
def test_the_generated_test_fails_until_the_bug_is_fixed(example):
    assert execute(example, documented("splitbrain hunt register")).returncode == 1
    assert execute(example, RUN).returncode == 1
    assert execute(example, documented("splitbrain shrink")).returncode == 0
    shutil.copy(example / "store/latest/test_no_not_linearizable.py", example)
    assert execute(example, documented("pytest test_")).returncode == 1
    apply_fix(example)
    assert execute(example, documented("pytest test_")).returncode == 0
