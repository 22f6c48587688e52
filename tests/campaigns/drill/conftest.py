"""Builds scenarios without a drill file, and results without executing a run."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from splitbrain.campaigns.drill.matrix import Drill, Scenario
from splitbrain.checkers.verdict import Anomaly, Result, Verdict
from splitbrain.contracts.spec import TestSpec
from splitbrain.runner.result import RunResult


def scenario(name: str = "s", *, seeds: tuple[int, ...] = (1,), **fields: Any) -> Scenario:
    """Build a simulated scenario. Fields such as ``time_limit_s`` go into its spec."""
    spec_fields = {
        key: fields.pop(key)
        for key in ("time_limit_s", "substrate", "bugs", "workload")
        if key in fields
    }
    spec = TestSpec(**{"workload": "register", "substrate": "sim", **spec_fields})
    return Scenario(name=name, line=fields.pop("line", 1), spec=spec, seeds=seeds, **fields)


def drill_of(*scenarios: Scenario) -> Drill:
    return Drill(name="d", path=Path("d.toml"), scenarios=scenarios)


def finished_run(
    spec: TestSpec,
    store: Path,
    verdict: Verdict = "valid",
    *,
    kinds: tuple[str, ...] = (),
    stats: dict[str, Any] | None = None,
    interrupted: bool = False,
) -> RunResult:
    anomalies = tuple(Anomaly(kind=kind, explanation="x") for kind in kinds)
    parts = {
        "linearizable": Result(verdict=verdict, summary="s", anomalies=anomalies),
        "availability": Result(verdict="valid", summary="s", stats=stats or {}),
    }
    result = Result(verdict=verdict, summary="s", checkers=parts)
    return RunResult(
        spec=spec,
        directory=store / spec.workload / str(spec.seed),
        result=result,
        sentence=f"{verdict.upper()}: s",
        details=("10 operations",),
        operations=10,
        seconds=1.0,
        repeat_command=f"splitbrain run ... --seed {spec.seed}",
        interrupted=interrupted,
    )


@pytest.fixture(name="make", scope="session")
def make_fixture() -> Any:
    """The functions above, as a fixture, because tests cannot import a conftest."""

    class Make:
        scenario: Callable[..., Scenario] = staticmethod(scenario)
        drill: Callable[..., Drill] = staticmethod(drill_of)
        finished: Callable[..., RunResult] = staticmethod(finished_run)

    return Make


@pytest.fixture
def write(tmp_path: Path) -> Callable[[str], Path]:
    """A function that writes a drill file."""

    def to(text: str, name: str = "some.toml") -> Path:
        path = tmp_path / name
        path.write_text(text)
        return path

    return to
