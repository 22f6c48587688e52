"""A sweep finds each generated application that has a bug, and passes its correct twin.

To repeat one, run ``SABOTAGE_DESIGNS=DESIGN pytest sabotage/orders.py`` in a copy of ``sabotage``.
The designs of wallets belong to ``transfers.py``. ``SABOTAGE_WITHOUT_CHECKS=1`` removes the checks.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.rotation import DAYS
from tests.sweeps.sabotage.designs import Design, covering, wallets

pytestmark = pytest.mark.processes
EXPECTED = {
    "buggy": "INVALID: charged_once failed after ",
    "idempotent": "VALID: ",
    "correct": "VALID: ",
}
EFFECT = re.compile(
    r"VALID: .*\n  lead +1\. \w+: `(entries|[\w.]*ledger[\w.]*|wallet[\w./]*|other|entries.log)` in "
)
"""The most harmful lead names the data that the bug damages."""
WORKERS = 6
"""A sweep spends most of its time waiting."""


def sweep_all(designs, directory, options, test):
    shutil.copytree(Path(__file__).with_name("sabotage"), directory / "sabotage")
    count = 2 * len(designs)
    options = *options, f"-n{min(WORKERS, count)}", "--maxschedchunk=1", "--junitxml=junit.xml"
    done = subprocess.run(
        [sys.executable, "-m", "pytest", f"sabotage/{test}", *options],
        cwd=directory,
        env={**os.environ, "SABOTAGE_DESIGNS": " ".join(map(str, designs))},
        capture_output=True,
        text=True,
        check=False,
    )
    cases = list(ElementTree.parse(directory / "junit.xml").iter("testcase"))
    assert len(cases) == count, done.stdout
    return {case.get("name").partition("[")[2].rstrip("]"): case for case in cases}


def verdict_of(case):
    problems = [child.text or "" for child in case if child.tag != "properties"]
    verdicts = [each.get("value") for each in case.iterfind(".//*[@name='splitbrain_sweep']")]
    return "\n".join(problems or verdicts)


def has_right_verdict(verdict, name):
    twin = name.rpartition(",")[2]
    return verdict.startswith(EXPECTED[twin]) and "the check noticed none" not in verdict


def has_right_leads(verdict, name):
    if name.endswith(",buggy"):
        return EFFECT.match(verdict)
    # The ten writes of ``eighth`` are not atomic in either twin.
    harms = set(re.findall(r"lead +\d\. (\w+):", verdict))
    allowed = {"partial"} if ",eighth," in name else set()
    return verdict.startswith("VALID: ") and harms <= allowed


def require_right_verdicts(
    designs, directory, *options, test="orders.py", is_right=has_right_verdict
):
    wrong, missing = [], set()
    for name, case in sweep_all(designs, directory, options, test).items():
        if (skipped := case.find("skipped")) is not None:
            missing.add(skipped.get("message"))
        elif not is_right(verdict_of(case), name):
            wrong.append(f"{name}\n{verdict_of(case)}")
    assert not wrong, "\n\n".join(wrong)
    if missing:
        pytest.skip("; ".join(sorted(missing)))


@pytest.mark.deep
def test_only_the_idempotent_twin_is_valid(tmp_path):
    designs = [
        Design("rpc", "", "status", "constant", "indirect", "1"),
        Design("redis", "script", "test", "late", "direct", "3"),
    ]
    require_right_verdicts(designs, tmp_path)


@pytest.mark.deep
@pytest.mark.timeout(1200)  # 16 sweeps
@pytest.mark.parametrize("part", range(DAYS))
def test_only_the_idempotent_twin_is_valid_for_each_pair_of_choices(part, tmp_path):
    require_right_verdicts(covering(seed=1)[part::DAYS], tmp_path)


@pytest.mark.deep
@pytest.mark.parametrize("part", range(3))
def test_the_first_depth_gives_the_same_verdicts_with_parallel_attempts(part, tmp_path):
    options = "--splitbrain-depth=writes", "--splitbrain-jobs=2"
    designs = covering(seed=1)[::5]
    require_right_verdicts(designs[part::3], tmp_path, *options)


@pytest.mark.deep
@pytest.mark.timeout(1200)  # 16 sweeps
@pytest.mark.parametrize("part", range(DAYS))
def test_without_checks_only_the_buggy_twin_has_a_lead(part, tmp_path, monkeypatch):
    monkeypatch.setenv("SABOTAGE_WITHOUT_CHECKS", "1")
    designs = covering(seed=1)[part::DAYS]
    options = ["--splitbrain-depth=writes"]
    require_right_verdicts(designs, tmp_path, *options, is_right=has_right_leads)


@pytest.fixture(params=["python", "go"])
def language(request, tmp_path):
    if request.param == "go":
        if not shutil.which("go"):
            pytest.skip("Go is not installed")
        source = Path(__file__).with_name("sabotage") / "wallet.go"
        subprocess.run(["go", "build", "-o", tmp_path / "wallet", source], check=True)
    return request.param


@pytest.mark.deep
def test_without_checks_only_the_buggy_wallet_has_a_lead(language, tmp_path, monkeypatch):
    monkeypatch.setenv("SABOTAGE_WITHOUT_CHECKS", "1")
    # Data that a program keeps only in memory cannot be compared.
    designs = [design for design in wallets(language) if ",buffered," not in design]
    require_right_verdicts(designs, tmp_path, test="transfers.py", is_right=has_right_leads)


@pytest.mark.deep
def test_only_the_wallets_that_withstand_crashes_are_valid(language, tmp_path):
    require_right_verdicts(wallets(language), tmp_path, test="transfers.py")
