"""Runs of the correct cluster under all faults are valid, non-vacuous and reproducible."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
from campaign import Request, RunSummary, differences, run_twice, start, wait_for

pytestmark = pytest.mark.timeout(1200)  # the simulations take minutes on a busy machine


def make_request(tmp_path: Path, seeds: tuple[int, ...], **changes: Any) -> Request:
    return Request(store=str(tmp_path), **{"workload": "register", "seeds": seeds, **changes})


def check_faulty(runs: Iterable[RunSummary], min_succeeded: int) -> None:
    """Assert that each run is valid, had faults, and completed enough operations to be meaningful."""
    for run in runs:
        assert run.verdict == "valid", run.summary
        assert run.succeeded > min_succeeded, run.summary
        assert run.faults >= 4, run.summary


def test_a_run_with_all_faults_is_valid(tmp_path: Path) -> None:
    """The faults cause additional elections, unlike in the fault-free runs below."""
    (run,) = wait_for(start(make_request(tmp_path, (1,), time_limit_s=45), "7")).values()
    check_faulty([run], 1000)
    assert len(run.elected) > 1
    assert run.disturbed


@pytest.mark.deep
@pytest.mark.parametrize(
    ("workload", "seeds"), [("register", (1, 2, 3)), ("cas-register", (4, 5, 6))]
)
def test_runs_with_all_faults_are_valid_and_reproducible(
    tmp_path: Path, workload: str, seeds: tuple[int, ...]
) -> None:
    request = make_request(tmp_path, seeds, workload=workload, megabytes=seeds[0] % 64 + 1)
    first, second = run_twice(request)
    assert sorted(first) == sorted(seeds)
    check_faulty(first.values(), 2000)
    assert differences(first, second) == []


def check_quiet(tmp_path: Path, seeds: tuple[int, ...], time_limit_s: float) -> None:
    request = make_request(tmp_path, seeds, nemesis=(), time_limit_s=time_limit_s)
    for run in wait_for(start(request, "0")).values():
        assert run.verdict == "valid", run.summary
        assert len(run.elected) == 1, (run.seed, run.elected)
        assert run.disturbed == (), run.seed


@pytest.mark.deep
def test_there_is_only_one_election_without_faults(tmp_path: Path) -> None:
    check_quiet(tmp_path, (1,), 10)


@pytest.mark.deep
def test_there_is_only_one_election_without_faults_for_many_seeds(tmp_path: Path) -> None:
    check_quiet(tmp_path, (3, 4, 5, 6), 60)
