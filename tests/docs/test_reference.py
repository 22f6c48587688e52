"""The generated pages are up to date, and the interactive Python examples work."""

import doctest
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


def test_generated_pages_match_the_code():
    command = [sys.executable, "-m", "scripts.reference", "--check"]
    check = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert check.returncode == 0, check.stderr


@pytest.mark.parametrize(
    ("page", "minimum"),
    [("guides/pytest.md", 5), ("reference/python.md", 7), ("reference/generators.md", 3)],
)
def test_interactive_examples_give_the_documented_output(page, minimum, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    text = (ROOT / "docs" / page).read_text().replace("```", "\n")
    examples = doctest.DocTestParser().get_doctest(text, {}, page, None, 0)
    failed, attempted = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS).run(examples)
    assert failed == 0
    assert attempted > minimum
