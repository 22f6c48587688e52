"""``splitbrain new system``: the generated files pass linters, and their tests pass unchanged."""

import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
QUICK = {"shop": (), "bank_there": ("--sql", "--endpoints")}
OTHERS = {"shop_there": ("--endpoints",), "bank_sql": ("--sql",)}
TOOLS = {
    "ruff": ("check", "--isolated", "--select", "E,F,I,B,UP", "."),
    "ruff format": ("format", "--isolated", "--check", "."),
    "mypy": (
        "--check-untyped-defs",
        "--ignore-missing-imports",
        "--follow-imports",
        "skip",
        ".",
    ),
}


def run_module(directory, *args):
    completed = subprocess.run(
        [sys.executable, "-m", *args],
        cwd=directory,
        capture_output=True,
        text=True,
        check=False,
    )
    assert completed.returncode == 0, completed.stdout + completed.stderr
    return completed.stdout


@pytest.mark.processes
@pytest.mark.parametrize("variants", [QUICK, pytest.param(OTHERS, marks=pytest.mark.deep)])
def test_generated_files_work_unchanged(invoke, tmp_path, variants):
    for name, flags in variants.items():
        result = invoke("new", "system", name.replace("_", "-"), *flags)
        assert result.exit_code == 0, result.output
        assert (tmp_path / f"{name}.py").read_text().count("REPLACE") > 2
        assert f"pytest test_{name}.py" in result.output
        first = result.output.partition("server:\n\n")[2]
        assert textwrap.indent(first, "    ") in (tmp_path / f"{name}.py").read_text()
    for tool, args in TOOLS.items():
        run_module(tmp_path, tool.split()[0], *args)
    for test in tmp_path.glob("test_*.py"):
        short = re.sub(r"time_limit=\d+", "time_limit=3", test.read_text())
        test.write_text(short.replace("nemesis_interval=2", "nemesis_interval=1"))
    output = run_module(
        tmp_path, "pytest", "-n", str(len(variants)), "--splitbrain-base-seed", "1", "."
    )
    assert f"{len(variants)} valid" in output


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("my store", "expected a Python module name"),
        ("1store", "expected a Python module name"),
        ("class", "expected a Python module name"),
        ("../store", "expected a Python module name"),
        ("postgres", "is taken by the system postgres"),
        ("json", "json.py would shadow the Python module json"),
        ("mine", "mine.py already exists"),
    ],
)
def test_unusable_name_is_rejected(invoke, one_line, tmp_path, name, message):
    mine = tmp_path / "mine.py"
    mine.write_text("x = 1\n")
    result = invoke("new", "system", name)
    assert result.exit_code == 2
    assert message in one_line(result)
    assert [path for path in tmp_path.iterdir() if path.suffix == ".py"] == [mine]
    assert mine.read_text() == "x = 1\n"
