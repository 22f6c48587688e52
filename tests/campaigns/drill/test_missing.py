"""Scenarios whose system is not installed."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from xml.etree import ElementTree

import pytest
from click.testing import Result

Invoke = Callable[..., Result]

STORE = """
from splitbrain import SystemUnderTest
from splitbrain.errors import NotInstalled

class Store(SystemUnderTest):
    name = "store"
    client = lambda address, timeout_s: None

    def validate(self, spec):
        raise NotInstalled("store is not installed here: apt install store-server")

SYSTEMS = {"store": Store}
"""
HERE = '[[scenario]]\nname = "here"\nworkload = "register"\non = "sim"\nnodes = 1\ntime-limit = 1\n'
MISSING = (
    '[[scenario]]\nname = "missing"\nworkload = "register"\nsystem = "store"\non = "local"\n'
    'load = ["store.py"]\nseeds = [1, 2]\n'
)
HOW = "store is not installed here: apt install store-server"


@pytest.fixture(autouse=True)
def files(tmp_path: Path) -> None:
    (tmp_path / "store.py").write_text(STORE)
    (tmp_path / "some.toml").write_text(HERE + MISSING)
    (tmp_path / "none.toml").write_text(MISSING)


def test_missing_system_is_skipped_and_other_scenarios_decide_the_result(
    invoke: Invoke,
) -> None:
    result = invoke("drill", "some.toml", "--json")
    assert result.exit_code == 0, result.output
    assert f"skipped missing  {HOW}" in result.stderr
    record = json.loads(result.stdout)
    statuses = [
        (scenario["status"], scenario["missing"], scenario["why"])
        for scenario in record["scenarios"]
    ]
    assert statuses == [("passed", False, ""), ("skipped", True, HOW)]
    directory = Path(record["directory"])
    case = ElementTree.parse(directory / "junit.xml").find(".//skipped")
    assert case is not None
    assert case.get("message") == HOW
    assert HOW in (directory / "index.html").read_text()
    assert "store is not installed here" in (directory / "summary.md").read_text()


def test_skipped_scenario_shows_its_install_command(invoke: Invoke, tmp_path: Path) -> None:
    (tmp_path / "some.toml").write_text(HERE + MISSING + 'install = "make store"\n')
    result = invoke("drill", "some.toml", "--dry-run", "--json")
    missing = [scenario["missing"] for scenario in json.loads(result.stdout)["scenarios"]]
    assert missing == ["", f"{HOW}. To install it, run: make store"]


def test_unavailable_substrate_counts_as_not_installed(
    invoke: Invoke, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reason = "this substrate is not installed: apt install one"
    nowhere = (
        "from splitbrain.contracts.fault import Fault\n"
        "class Nowhere:\n"
        "    name, supports = 'nowhere', frozenset()\n"
        f"    missing = dict.fromkeys(Fault, {reason!r})\n"
        "    def impossible(self, spec): return {}\n"
        "SUBSTRATES = {'nowhere': Nowhere}\n"
    )
    (tmp_path / "nowhere.py").write_text(nowhere)
    there = HERE.replace('"here"', '"there"').replace('"sim"', '"nowhere"')
    (tmp_path / "places.toml").write_text(
        HERE + there + 'nemesis = "kill"\nload = ["nowhere.py"]\n'
    )
    result = invoke("drill", "places.toml", "--dry-run", "--json")
    assert result.exit_code == 0, result.output
    missing = {
        scenario["name"]: scenario["missing"]
        for scenario in json.loads(result.stdout)["scenarios"]
    }
    assert missing == {
        "here": "",
        "there": f"fault 'kill' is not supported on nowhere: {reason}",
    }


def test_errors_are_reported_even_if_the_system_is_not_installed(
    invoke: Invoke, tmp_path: Path
) -> None:
    (tmp_path / "typo.toml").write_text(HERE + MISSING + 'nemesis = "kil"\n')
    result = invoke("drill", "typo.toml")
    assert result.exit_code == 2
    assert "unknown fault 'kil'; did you mean kill" in result.stderr


@pytest.mark.parametrize("given", [("some.toml", "--missing", "fail"), ("none.toml",)])
def test_missing_system_fails_if_requested_or_if_no_scenario_remains(
    invoke: Invoke, tmp_path: Path, given: tuple[str, ...]
) -> None:
    result = invoke("drill", *given)
    assert result.exit_code == 4
    assert f"scenario 'missing': {HOW}" in result.stderr
    assert not (tmp_path / "store").exists(), "nothing was started"
