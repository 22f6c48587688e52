"""mypy accepts a correct plugin, and rejects each kind of mistake in its deployment."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

import splitbrain as sb

PLUGIN = Path(__file__).with_name("typed_plugin.py")
MISTAKES = {
    "attribute": ("system.release", "system.relaese", "attr-defined"),
    "attribute_type": ("election_s > 0", "election_s > '0'", "operator"),
    "sql_attribute": ("system.primary", "system.primay", "attr-defined"),
    "not_a_system": ("Deployment[Store]", "Deployment[Client]", "type-var"),
    "not_sql": ('SqlDeployment["Shop"]', "SqlDeployment[Store]", "type-var"),
    "parameter_type": ("name: str", "name: int", "override"),
    "missing_parameter": (
        "add_node(self, node: str, via: str)",
        "add_node(self, node: str)",
        "override",
    ),
    "result": ("-> set[str]", "-> set[int]", "override"),
    "async_result": ("list[sb.Setting]", "list[str]", "override"),
    "readiness_result": (
        "is_ready(self, node: str) -> bool",
        "is_ready(self, node: str) -> object",
        "override",
    ),
    "blocking_launch": ("async def launch", "def launch", "override"),
    "blocking_session": ("async def open_session", "def open_session", "override"),
}
"""For each mistake, the correct text, its replacement, and the error code that mypy must report."""


def test_the_typed_plugin_runs(tmp_path):
    result = sb.run(
        "register", load=PLUGIN, system="store", on="sim", time_limit=1, results_dir=tmp_path
    )
    assert result.valid, result
    assert "Store 1.2" in (result.directory / "result.json").read_text()


def test_no_protocol_disables_checks_with_any():
    for name in sb.protocols.__all__:
        protocol = getattr(sb.protocols, name)
        for method in protocol.__abstractmethods__:
            assert "Any" not in str(getattr(protocol, method).__annotations__), method


@pytest.mark.deep
def test_mypy_accepts_the_plugin_and_rejects_each_mistake(tmp_path, monkeypatch):
    text = PLUGIN.read_text()
    (tmp_path / "correct.py").write_text(text)
    for name, (right, wrong, _) in MISTAKES.items():
        assert right in text, name
        (tmp_path / f"{name}.py").write_text(text.replace(right, wrong))
    monkeypatch.setenv("MYPYPATH", str(Path(sb.__file__).parents[1]))
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "."]
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    output = process.stdout + process.stderr
    errors = set(re.findall(r"^(\w+)\.py:\d+: error: .*\[([\w-]+)\]$", output, re.MULTILINE))
    assert {name for name, _ in errors} == MISTAKES.keys(), output
    assert errors >= {(name, code) for name, (_, _, code) in MISTAKES.items()}, output
