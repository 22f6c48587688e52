"""Bundled drills can be run by name from any directory."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

Invoke = Callable[..., Result]

SMALL = '[[scenario]]\nname = "mine"\nworkload = "register"\non = "sim"\nnodes = 1\ntime-limit = 1\n'


def scenarios(result: Result) -> list[str]:
    assert result.exit_code == 0, result.output
    return [scenario["name"] for scenario in json.loads(result.stdout)["scenarios"]]


def test_every_bundled_drill_can_be_loaded_with_its_schedules(invoke: Invoke) -> None:
    rows = json.loads(invoke("list", "drills", "--json").stdout)["drills"]
    names = [row["name"] for row in rows]
    assert {"smoke.toml", "nightly.toml", "fleet.toml", "read-modes.toml"} <= set(names)
    for name in names:
        result = invoke("drill", name, "--dry-run", "--json")
        needs_server = name in (
            "databases.toml",
            "postgres.toml",
            "power.toml",
            "published.toml",
        )
        lacks_server = needs_server and result.exit_code == 4
        assert lacks_server or scenarios(result)


def test_local_file_takes_precedence_over_a_bundled_drill(
    invoke: Invoke, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "smoke.toml").write_text(SMALL)
    assert scenarios(invoke("drill", "smoke.toml", "--dry-run", "--json")) == ["mine"]
    result = invoke("drill", "drills/smoke.toml", "--dry-run")
    assert result.exit_code == 2
    assert "no such file. The bundled drills are: databases.toml" in result.stderr


def test_seeds_of_a_bundled_drill_are_stored_in_the_working_directory(
    invoke: Invoke, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = tmp_path / "shipped"
    home.mkdir()
    (home / "tiny.toml").write_text(SMALL + 'expect = "invalid"\n')
    monkeypatch.setattr(
        "splitbrain.campaigns.drill.matrix._bundled_directory", lambda kind: home
    )
    assert invoke("drill", "tiny.toml").exit_code == 1
    assert "[tiny.mine]" in (tmp_path / "seeds.toml").read_text()
    assert [path.name for path in home.iterdir()] == ["tiny.toml"]
