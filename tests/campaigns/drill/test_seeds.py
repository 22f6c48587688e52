"""seeds.toml never loses a seed, even with unusual names or concurrent writers."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from splitbrain.campaigns.drill.seeds import (
    PASSES_TO_FORGET,
    FailingSeed,
    SeedFile,
    SeedOutcome,
    read_seeds,
)


@settings(
    max_examples=100, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["smoke", "night.ly", "n-1"]),
            st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=12),
            st.integers(0, 2**59),
            st.text(st.characters(exclude_categories=["Cs"]), max_size=8),
        ),
        max_size=8,
    )
)
def test_recorded_seeds_round_trip(
    tmp_path: Path, failures: list[tuple[str, str, int, str]]
) -> None:
    path = tmp_path / "seeds.toml"
    path.unlink(missing_ok=True)
    expected: dict[str, dict[str, dict[int, FailingSeed]]] = {}
    for drill, scenario, seed, word in failures:
        SeedFile(path, drill).record(
            SeedOutcome(
                scenario=scenario, seed=seed, verdict=word, passed=False, day="2026-11-25"
            )
        )
        failing = FailingSeed(verdict=word, since="2026-11-25")
        expected.setdefault(drill, {}).setdefault(scenario, {})[seed] = failing
    assert read_seeds(path) == expected


def outcome(seed: int, *, passed: bool) -> SeedOutcome:
    return SeedOutcome(
        scenario="a b", seed=seed, verdict="invalid", passed=passed, day="2026-11-25"
    )


def test_failure_resets_the_count_of_passes(tmp_path: Path) -> None:
    file = SeedFile(tmp_path / "seeds.toml", "smoke")
    file.record(outcome(3, passed=True))
    assert not file.path.exists(), "a pass of a seed that never failed is not recorded"
    file.record(outcome(3, passed=False))
    for _ in range(PASSES_TO_FORGET - 1):
        file.record(outcome(3, passed=True))
    file.record(outcome(3, passed=False))
    for _ in range(PASSES_TO_FORGET - 1):
        file.record(outcome(3, passed=True))
    assert file.failed_seeds() == {"a b": (3,)}
    file.record(outcome(3, passed=True))
    assert file.failed_seeds() == {}


def test_manual_entries_and_notes_are_preserved(tmp_path: Path) -> None:
    file = SeedFile(tmp_path / "seeds.toml", "smoke")
    file.path.write_text('[smoke."a b"]\n7 = { note = "the one of June" }\n[other.x]\n1 = {}\n')
    assert file.failed_seeds() == {"a b": (7,)}
    file.record(outcome(8, passed=False))
    entries = read_seeds(file.path)
    assert entries["smoke"]["a b"][7] == FailingSeed(note="the one of June")
    assert entries["other"] == {"x": {1: FailingSeed()}}


WRITER = """
import sys
from pathlib import Path
from splitbrain.campaigns.drill.seeds import SeedFile, SeedOutcome
file = SeedFile(Path(sys.argv[1]), "smoke")
sys.stdin.readline()
for seed in range(int(sys.argv[2]), int(sys.argv[3])):
    file.record(SeedOutcome(scenario="s", seed=seed, verdict="invalid", passed=False))
"""


def test_concurrent_drills_lose_no_seeds(tmp_path: Path) -> None:
    path = tmp_path / "seeds.toml"
    writers = [
        subprocess.Popen(
            [sys.executable, "-c", WRITER, str(path), str(first), str(first + 60)],
            stdin=subprocess.PIPE,
        )
        for first in (0, 100)
    ]
    for writer in writers:
        assert writer.stdin is not None
        writer.stdin.write(b"go\n")
        writer.stdin.flush()
    for writer in writers:
        writer.communicate(timeout=60)
        assert writer.returncode == 0
    assert SeedFile(path, "smoke").failed_seeds() == {"s": (*range(60), *range(100, 160))}
    assert [path.name for path in tmp_path.iterdir()] == ["seeds.toml"], (
        "no temporary files remain"
    )


FILE = '[[scenario]]\nname = "a"\nworkload = "register"\non = "sim"\n'


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("x = 1", 1),
        ("[some]\n\na = 3", 3),
        ("[some.a]\n1 = {}\nx = {}", 3),
        ("[some.a]\n1 = 7", 2),
        ("[some.a]\n1 = { verdct = 'x' }", 2),
        ("[some.a]\n-1 = {}", 2),
        ("[some.a\n", 1),
    ],
)
def test_malformed_file_is_reported_with_its_line(
    text: str,
    line: int,
    write: Callable[..., Path],
    invoke: Callable[..., Any],
    one_line: Callable[..., str],
) -> None:
    path = write(text, "seeds.toml")
    result = invoke("drill", write(FILE), "--dry-run")
    assert result.exit_code == 2
    assert one_line(result).startswith(f"{path}:{line}: ")


def test_seeds_of_a_removed_scenario_cause_a_warning(
    write: Callable[..., Path], invoke: Callable[..., Any]
) -> None:
    write("[some.a]\n4 = {}\n[some.b]\n1 = {}\n[other.c]\n1 = {}\n", "seeds.toml")
    result = invoke("drill", write(FILE), "--dry-run")
    assert result.exit_code == 0
    assert (
        "ignoring the seeds of scenario 'b', which does not exist in drill some"
        in result.stderr
    )
    assert "'c'" not in result.stderr
    assert "seeds 1, previously failing seeds 4" in result.stdout
