"""How tests are divided among the suites by their cost, and among the days of a week."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests import costs
from tests.rotation import DAYS, cases_for

TESTS = Path(__file__).parent
SAMPLE = """
import pytest

def test_cheap(): pass
def test_listed(): pass
@pytest.mark.essential
def test_essential(): pass
@pytest.mark.deep
def test_single(): pass
@pytest.mark.deep
@pytest.mark.parametrize("seed", range(14))
def test_matrix(seed): pass
"""


@pytest.mark.parametrize("count", [1, 2, 6, 7, 8, 14, 100])
def test_every_day_runs_a_fair_share_and_a_week_runs_every_case(count):
    cases = [f"test[{number}]" for number in range(count)]
    week = [cases_for(day, cases) for day in range(3, 3 + DAYS)]
    assert {case for day in week for case in day} == set(cases)
    assert all(1 <= len(day) < count / DAYS + 1 for day in week)


def report(name, when, seconds, outcome="passed"):
    keywords = {costs.FOLLOWS_COST: True}
    return pytest.TestReport(
        f"a.py::{name}", ("a.py", 0, ""), keywords, outcome, None, when, (), seconds
    )


def test_a_function_moves_only_if_its_average_case_is_far_from_the_limit():
    limit = costs.LIMIT_S
    measured = costs.costs_of(
        [
            report("slow[1]", "call", limit * 8),
            report("slow[2]", "call", 0),
            report("marginal", "call", limit * 1.5),
            report("quick", "setup", limit),  # a fixture that the whole file shares
            report("quick", "call", 0),
            report("skipped", "call", 0, "skipped"),
        ]
    )
    assert measured["a.py::slow"] == pytest.approx(limit * 4.2)
    expensive = {"a.py::quick", "a.py::skipped"}
    assert costs.misplaced(measured, expensive) == ({"a.py::slow"}, {"a.py::quick"})


def test_pytest_selects_by_suite_and_rotation_and_updates_the_list(tmp_path):
    (tmp_path / "tests").mkdir()
    for name in ("conftest.py", "suites.py", "costs.py", "rotation.py"):
        shutil.copy(TESTS / name, tmp_path / "tests")
    shutil.copy(TESTS.parent / "pyproject.toml", tmp_path)
    (tmp_path / "tests/test_a.py").write_text(SAMPLE)
    listed = tmp_path / "tests/expensive.txt"
    names = ("listed", "essential", "removed")
    listed.write_text("".join(f"tests/test_a.py::test_{name}\n" for name in names))

    def run(*options, code=0):
        env = {**os.environ, "PYTEST_ADDOPTS": ""}
        argv = [sys.executable, "-m", "pytest", "-v", *options]
        completed = subprocess.run(argv, cwd=tmp_path, env=env, capture_output=True, text=True)
        assert completed.returncode == code, completed.stdout + completed.stderr
        return re.findall(r"::test_(\w+)\S* PASSED", completed.stdout), completed.stdout

    passed, output = run("--suite=test", "--suite=simulation", "--rotation=3", "--costs=update")
    assert passed == ["cheap", "essential", "single", "matrix", "matrix"]
    assert "rotation: 3 of 7" in output
    assert "no longer exists: tests/test_a.py::test_removed" in output
    assert "tests/test_a.py::test_removed" not in costs.read_expensive(listed)
    passed, _ = run("--suite=simulation")
    assert passed.count("matrix") == 14
    run("--suite=test", "--rotation=3", code=pytest.ExitCode.USAGE_ERROR)
