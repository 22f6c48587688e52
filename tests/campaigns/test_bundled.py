"""Every experiment and drill in the source tree runs, and exits with 0."""

from __future__ import annotations

import json
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from splitbrain.campaigns.drill.matrix import shipped
from tests.commands.conftest import Tool
from tests.databases.test_published import DRILL as PUBLISHED

ROOT = Path(__file__).parents[2]
CLAIMS = ROOT / "docs" / "minitikv" / "claims.md"
TIMEOUT_S = 1100
PARTS = {"nightly.toml": 21, "faults.toml": 4, "power.toml": 3}
"""Long drills are split with ``--shard``, so that pytest's workers can share them."""
OPTIONAL = {"nats, sync_interval always"}
"""Scenarios that a drill may skip. Neither Debian 12 nor conda-forge has NATS 2.10."""


def files_with(table: str) -> list[Path]:
    """Return the distributed TOML files that contain this table."""
    paths = set()
    for directory in ("drills", "experiments", "examples", "docs", "src"):
        for path in (ROOT / directory).rglob("*.toml"):
            if table in tomllib.loads(path.read_text()):
                paths.add(path.resolve())
    return sorted(paths)


EXPERIMENTS = files_with("arm")
DRILLS = [path for path in files_with("scenario") if path != PUBLISHED.resolve()]


def drill_parts() -> list[object]:
    parts = []
    for path in DRILLS:
        count = PARTS.get(path.name, 1)
        for number in range(1, count + 1):
            parts.append(pytest.param(path, f"{number}/{count}", id=f"{path.name}-{number}"))
    return parts


def install_servers(tool: Tool, drill: Path, shard: str) -> None:
    """Run the ``install`` commands of the shard's scenarios, and skip if a server is missing."""
    missing = missing_servers(tool, drill, shard)
    for scenario in tomllib.loads(drill.read_text())["scenario"]:
        if scenario["name"] in missing and "install" in scenario:
            if not shutil.which("micromamba"):
                pytest.skip("micromamba is not installed")
            subprocess.run(scenario["install"], shell=True, cwd=tool.directory, check=True)
    for name, reason in missing_servers(tool, drill, shard).items():
        if name not in OPTIONAL:
            pytest.skip(f"install what the scenario {name!r} needs: {reason}")


def missing_servers(tool: Tool, drill: Path, shard: str) -> dict[str, str]:
    """Return the reason why each scenario would be skipped, by the scenario's name."""
    completed = tool.call("drill", drill, "--shard", shard, "--dry-run", "--json")
    output = completed.stdout + completed.stderr
    if completed.returncode == 4 and "install" in output:  # none of its systems is installed
        pytest.skip(output)
    assert completed.returncode == 0, output
    scenarios = json.loads(completed.stdout)["scenarios"]
    return {row["name"]: row["missing"] for row in scenarios if row["missing"]}


def test_no_bundled_file_is_left_out() -> None:
    assert {path.name for path in EXPERIMENTS} >= set(shipped("experiments"))
    assert {path.name for path in (*DRILLS, PUBLISHED)} >= {*shipped("drills"), "faults.toml"}


@pytest.mark.parametrize(
    "path", [PUBLISHED, ROOT / "examples" / "faults.toml"], ids=lambda path: path.name
)
def test_drill_is_accepted_without_its_releases(tool: Tool, path: Path) -> None:
    completed = tool.call("drill", path, "--dry-run")
    assert completed.returncode in (0, 4), completed.stderr  # 4: no server is installed
    assert "unexpected" not in completed.stderr


@pytest.mark.deep
@pytest.mark.parametrize("path", EXPERIMENTS, ids=lambda path: path.name)
def test_experiment_gives_the_documented_result(tool: Tool, path: Path) -> None:
    claims = tool.directory / "claims.md"
    arguments = ("experiment", path, "--json", "--jobs", 1, "--claims", claims)
    completed = tool.call(*arguments, timeout_s=TIMEOUT_S)
    assert completed.returncode == 0, completed.stderr
    for arm in json.loads(completed.stdout)["arms"]:
        verdicts = {run["verdict"] for run in arm["runs"]}
        assert verdicts in ({"valid"}, {"invalid"}), arm["name"]
    _, section = claims.read_text().split(" -->\n")
    assert section in CLAIMS.read_text(), (
        f"run: splitbrain experiment {path.name} --claims {CLAIMS.relative_to(ROOT)}"
    )


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize(("path", "shard"), drill_parts())
def test_drill_passes(tool: Tool, path: Path, shard: str) -> None:
    install_servers(tool, path, shard)
    arguments = ("drill", path, "--shard", shard, "--jobs", 1, "--seeds", "seeds.toml")
    completed = tool.call(*arguments, timeout_s=TIMEOUT_S)
    assert completed.returncode == 0, completed.stdout + completed.stderr
