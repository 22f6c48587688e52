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

needs_servers = pytest.mark.skipif(
    not (find_program("redis-server") and find_program("postgres")),
    reason="apt install redis-server postgresql",
)


def blocks(language, text=PAGE):
    return re.findall(rf"```{language}\n(.*?)```", text, flags=re.DOTALL)


def apply(diff, path):
    old, new = (line[1:] for line in diff.splitlines())
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new))


def test_the_documented_code_is_that_of_the_example():
    code = (EXAMPLE / "shop.py").read_text() + (EXAMPLE / "test_shop.py").read_text()
    readme = (ROOT / "README.md").read_text()
    shown = [*blocks("python"), blocks("python", readme)[0]]
    assert len(shown) == 4
    assert [block for block in shown if block not in code] == []


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.interop
@pytest.mark.timeout(4800)
@needs_servers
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

    fix, bound, mistake = blocks("diff")
    apply(fix, example / "shop.py")
    assert "splitbrain: 1 valid" in execute(repetition)

    apply(bound, example / "test_shop.py")
    command, summary = blocks("console")[1].splitlines()
    output = execute(command.removeprefix("$ "))
    assert summary in output
    assert "more faults: --splitbrain-depth calls" in output
    assert re.search(r"your check noticed \d kinds? of deliberate damage", output)

    shutil.copy(EXAMPLE / "shop.py", example)
    apply(mistake, example / "test_shop.py")
    command, *objections = blocks("console")[2].splitlines()
    output = execute(command.removeprefix("$ "))
    assert [line for line in objections if line not in output] == []


@pytest.mark.deep
@pytest.mark.processes
@needs_servers
def test_the_guide_finds_the_lost_order_and_its_race_passes(tmp_path):
    guide = (ROOT / "docs/guides/sweeps.md").read_text()
    (tmp_path / "test_orders.py").write_text("\n".join(blocks("python", guide)))
    shutil.copytree(ROOT / "examples/shop", tmp_path / "examples/shop")
    argv = [sys.executable, "-m", "pytest", "test_orders.py"]
    run = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "INVALID: stored failed after" in run.stdout, run.stdout
    assert "1 failed, 1 passed" in run.stdout, run.stdout
