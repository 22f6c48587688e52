"""The databases that the docs offer as examples work as plugins when they are copied."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.runner.catalog import builtin, load

SYSTEMS = Path(sb.__file__).parent / "systems"


def copy_of(name: str, directory: Path) -> str:
    """Copy a system under the name ``mine``, with the changes that its docstring lists."""
    text = (SYSTEMS / f"{name}.py").read_text()
    text = text.replace(f'name = "{name}"', 'name = "mine"')
    text = text.replace(f'SYSTEMS = {{"{name}"', 'SYSTEMS = {"mine"')
    text = text.replace('{"zookeeper.', '{"mine.')
    text = re.sub(r'"(sync-interval|stream-retention)":', r'"mine.\1":', text)
    path = directory / f"my_{name}.py"
    path.write_text(text)
    return str(path)


@pytest.mark.parametrize("name", ["nats", "zookeeper"])
def test_a_copy_loads_and_varies_its_own_options(name, tmp_path):
    plugin = copy_of(name, tmp_path)
    modules = re.findall(r"(?:from|import) (splitbrain\S*)", Path(plugin).read_text())
    assert modules == ["splitbrain"]
    catalog = load([plugin], builtin())
    variations = catalog.systems["mine"].variations
    varied = set(variations.options).union(*variations.presets.values())
    assert varied
    assert varied <= {option for option in catalog.options if option.startswith("mine.")}


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize(
    ("name", "workload", "option"),
    [
        ("nats", "queue", "mine.storage=memory"),
        ("zookeeper", "cas-register", "mine.tickTime=250"),
    ],
)
def test_a_copy_passes_a_test(name, workload, option, tool):
    result = tool.call(
        "run", workload, "--load", copy_of(name, tool.directory), "--system", "mine",
        "--nodes", 1, "--time-limit", 2, "--option", option,
    )  # fmt: skip
    if "not installed" in result.stderr:
        pytest.skip(result.stderr)
    assert result.returncode == 0, result.stdout + result.stderr
