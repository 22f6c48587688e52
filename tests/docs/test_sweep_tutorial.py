"""The tutorial on sweeps shows the example's code, finds its bug, and fixes it."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.substrates.tools.procfs import find_program

ROOT = Path(__file__).resolve().parents[2]
EXAMPLE = ROOT / "examples/orders"
PAGE = (ROOT / "docs/getting-started/sweep-your-application.md").read_text()


def blocks(language, text=PAGE):
    return re.findall(rf"```{language}\n(.*?)```", text, flags=re.DOTALL)


def test_the_documented_code_is_that_of_the_example():
    code = (EXAMPLE / "shop.py").read_text() + (EXAMPLE / "test_shop.py").read_text()
    others = ((ROOT / page).read_text() for page in ("README.md", "docs/guides/sweeps.md"))
    shown = [*blocks("python"), *(blocks("python", text)[0] for text in others)]
    assert len(shown) == 5
    assert [block for block in shown if block not in code] == []


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.interop
@pytest.mark.skipif(
    not (find_program("redis-server") and find_program("postgres")),
    reason="apt install redis-server postgresql",
)
def test_the_double_charge_is_found_and_fixed(tmp_path):
    installation, repetition = blocks("sh")
    packages = re.search(r"^pip install '\S+' (.*)", installation, flags=re.MULTILINE)[
        1
    ].split()
    libraries = tmp_path / "libraries"
    subprocess.run(
        [sys.executable, "-m", "pip", "install", "-q", "--target", libraries, *packages],
        check=True,
    )
    example = shutil.copytree(EXAMPLE, tmp_path / "orders")
    shutil.copy(ROOT / "pyproject.toml", tmp_path)  # it must not apply to the example

    def execute(command):
        script = f'PYTHONPATH="$1" "$0" -m {command}'
        argv = ["sh", "-c", script, sys.executable, libraries]
        return subprocess.run(
            argv, cwd=example, capture_output=True, text=True, check=False
        ).stdout

    command, headline, *_ = blocks("console")[0].splitlines()
    output = execute(command.removeprefix("$ "))
    assert headline in output
    assert "configfile: pytest.ini" in output
    assert f"{repetition.split(maxsplit=2)[2]}" in output

    bug, fix = (line[1:] for line in blocks("diff")[0].splitlines())
    (example / "shop.py").write_text((EXAMPLE / "shop.py").read_text().replace(bug, fix))
    assert "splitbrain: 1 valid" in execute(repetition)

    command, summary = blocks("console")[1].splitlines()
    output = execute(command.removeprefix("$ "))
    assert summary in output
    assert "at the depth writes" in output
