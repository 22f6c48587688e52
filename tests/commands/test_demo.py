"""``splitbrain demo`` exits with 0 only if each part has the expected verdict."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.campaigns.demo import Part, run_demo
from splitbrain.contracts.spec import TestSpec
from splitbrain.runner import catalog as catalogs


def part(expect: str, **changes: Any) -> Part:
    spec = TestSpec(workload="register", substrate="sim", time_limit_s=3.0, seed=1)
    for name, value in changes.items():
        spec = msgspec.structs.replace(spec, **{name: value})
    return Part(title="a part", spec=spec, expect=expect)  # type: ignore[arg-type]


CORRECT = {"nemesis": ()}
BROKEN = {
    "bugs": ("ack-on-append",),
    "nemesis": ("partition",),
    "nemesis_interval_s": 1.0,
    "time_limit_s": 5.0,
    "seed": 2,
}
VACUOUS = {"options": {"read-share": 1.0}}


def demo(store: Path, *parts: Part) -> tuple[int, list[str]]:
    verdicts: list[str] = []
    code = run_demo(
        catalogs.builtin(),
        store,
        parts,
        on_end=lambda part, finished: verdicts.append(finished.verdict),
        on_start=lambda part: None,
    )
    return code, verdicts


@pytest.mark.parametrize(
    ("parts", "code", "verdicts"),
    [
        ((("valid", BROKEN), ("valid", CORRECT)), 1, ["invalid", "valid"]),
        ((("valid", VACUOUS), ("valid", CORRECT)), 3, ["unknown", "valid"]),
        ((("valid", VACUOUS), ("invalid", CORRECT)), 1, ["unknown", "valid"]),
    ],
)
def test_exit_code_depends_on_the_expected_verdicts(
    parts: tuple[tuple[str, dict[str, Any]], ...],
    code: int,
    verdicts: list[str],
    tmp_path: Path,
) -> None:
    outcome = demo(tmp_path, *(part(expect, **changes) for expect, changes in parts))
    assert outcome == (code, verdicts)


@pytest.mark.deep  # CI runs `make demo`
@pytest.mark.processes
def test_demo_has_the_expected_verdicts_on_real_processes(invoke: Callable[..., Any]) -> None:
    result = invoke("demo", "--seconds", 10)
    assert result.exit_code == 0, result.output
    valid, _ = result.stdout.split("\nINVALID: ")
    faults = valid.partition("  tested ")[2].splitlines()[0]
    assert all(name in faults for name in ("partition", "kill", "clock")), valid


def test_command_prints_both_reports(
    invoke: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.campaigns import demo as module

    monkeypatch.setattr(
        module, "demo_parts", lambda **_: (part("valid", **CORRECT), part("invalid", **CORRECT))
    )
    result = invoke("demo")
    assert result.exit_code == 1
    assert result.stdout.count("report     store/register/") == 2
    assert "expected invalid, got valid" in result.stdout


@pytest.mark.deep
@pytest.mark.docker
def test_demo_runs_in_containers(tmp_path: Path) -> None:
    completed = subprocess.run(
        [sys.executable, "-m", "splitbrain", "demo", "--on", "docker"],
        cwd=tmp_path, capture_output=True, text=True, check=False, timeout=180,
    )  # fmt: skip
    if "Docker" in completed.stderr and completed.returncode == 4:
        pytest.skip(completed.stderr.splitlines()[0])
    assert completed.returncode == 0, completed.stdout + completed.stderr
    assert "\nVALID: " in completed.stdout
    assert "\nINVALID: " in completed.stdout
    reports = [
        line.split()[1] for line in completed.stdout.splitlines() if line[:8] == "  report"
    ]
    assert len(reports) == 2
    assert all((tmp_path / report).stat().st_size > 10_000 for report in reports)
