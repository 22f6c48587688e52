"""benchmarks/cliffs.py covers every model, and its histories have the expected verdicts."""

import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.runner.catalog import builtin

BENCHMARKS = Path(__file__).resolve().parents[2] / "benchmarks"


def test_every_model_has_a_row(monkeypatch):
    monkeypatch.syspath_prepend(BENCHMARKS)
    from cliff_services import CHECKS

    aliases = {"set"}
    assert {check.split()[0] for check in CHECKS} | aliases >= set(builtin().models)


@pytest.mark.deep
def test_every_verdict_is_the_expected_one():
    command = [sys.executable, BENCHMARKS / "cliffs.py", "--operations=3000", "--seconds=120"]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert "The worst ratio is" in output
    assert [line for line in output.splitlines() if "(" in line or ">" in line] == []
