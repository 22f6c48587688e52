"""The lines that ``splitbrain run`` prints about the tested system and its faults."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

Invoke = Callable[..., Result]

RUN = ("run", "register", "--on", "sim", "--nodes", 1, "--time-limit", 2, "--seed", 1)
NOTE = (
    "note    testing minitikv, because no system was selected. To test your plugin's system "
    "instead, add --system mine\n"
)


@pytest.fixture
def load(tmp_path: Path) -> tuple[str, ...]:
    (tmp_path / "plug.py").write_text(
        "import splitbrain\nSYSTEMS = {'mine': splitbrain.bundled('database', 'minitikv')}\n"
    )
    return ("--load", "plug.py")


@pytest.mark.parametrize("system", [None, "mine", "minitikv"])
def test_run_names_its_system_and_notes_an_unselected_plugin(
    invoke: Invoke, load: tuple[str, ...], system: str | None
) -> None:
    result = invoke(*RUN, *load, *(("--system", system) if system else ()))
    assert result.exit_code == 0, result.output
    assert result.stdout.startswith(f"register on {system or 'minitikv'} (sim): 1 node, ")
    assert (NOTE in result.stdout) == (system is None)


def test_note_stays_out_of_json_output(invoke: Invoke, load: tuple[str, ...]) -> None:
    result = invoke(*RUN, *load, "--json")
    assert (json.loads(result.stdout)["verdict"], result.stderr) == ("valid", NOTE)


def test_hunt_notes_an_unselected_plugin(invoke: Invoke, load: tuple[str, ...]) -> None:
    assert NOTE in invoke("hunt", "register", *load, "--minutes", 0.001, "--jobs", 1).stderr


def test_plugin_without_systems_gets_no_note(invoke: Invoke, tmp_path: Path) -> None:
    (tmp_path / "plug.py").write_text("WORKLOADS = {}\n")
    result = invoke(*RUN, "--load", "plug.py", "--dry-run")
    assert (result.exit_code, result.stderr) == (0, "")


def test_bundled_system_outside_its_fault_model_gets_no_plugin_advice(invoke: Invoke) -> None:
    result = invoke(*RUN, "--nemesis", "clock", "--option", "drift=0.5")
    assert (
        "note    minitikv does not declare that it survives the fault clock-drift of this "
        "magnitude, so an invalid verdict does not necessarily indicate a bug\n"
    ) in result.stdout


def test_bug_for_a_system_without_seeded_bugs_points_to_options(invoke: Invoke) -> None:
    result = invoke("run", "register", "--system", "etcd", "--bug", "x", "--dry-run")
    assert result.exit_code == 2
    assert "etcd has no seeded bugs, and only minitikv comes with them" in result.stderr
    assert "use --option NAME=VALUE" in result.stderr


def test_verbose_verdict_states_the_overlap_of_faults(invoke: Invoke) -> None:
    args = (
        "--on sim --nemesis partition,kill,pause --nemesis-interval 1 --time-limit 8 --seed 1"
    )
    stdout = invoke("run", "register", *args.split(), "--verbose").stdout
    line = r"^  tested +two or more faults were active at the same time for \d+% of the test"
    assert re.search(line, stdout, re.MULTILINE), stdout
