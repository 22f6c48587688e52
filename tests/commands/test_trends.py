"""``splitbrain trends`` on CI runs of two commits."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from jsonschema import Draft202012Validator

from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.runs import CiJob, create_run, write_result
from splitbrain.results.schema import load


@pytest.fixture
def store(tmp_path: Path) -> Path:
    for seed, (verdict, commit) in enumerate(
        [("valid", "9be01d7c44aa"), ("valid", "9be01d7c44aa"), ("invalid", "3f2a1c07d2bb")]
    ):
        spec = TestSpec(workload="register", seed=seed, nemesis=("kill",))
        path = create_run(tmp_path / "store", spec, ci=CiJob(commit=commit))
        write_result(path, Result(verdict=verdict, summary="a summary"))
    return tmp_path / "store"


def test_first_bad_run_and_its_commit_are_shown(invoke, store: Path):
    result = invoke("trends", "register", "--results-dir", store)
    assert result.exit_code == 0, result.stderr
    assert (
        "register on minitikv, local, kill, 5 nodes, 10 workers, 100 ops/s, 60 s: 3 runs"
        in result.stdout
    )
    assert "Failing since 3f2a1c07d2" in result.stdout
    assert "last pass before that was 9be01d7c44" in result.stdout


def test_run_with_a_different_time_limit_forms_its_own_series(invoke, store: Path):
    longer = TestSpec(workload="register", nemesis=("kill",), time_limit_s=600.0)
    write_result(create_run(store, longer), Result(verdict="valid", summary="a summary"))
    lines = invoke("trends", "register", "--results-dir", store).stdout.splitlines()
    assert [line.rpartition(", ")[2] for line in lines if line.startswith("register")] == [
        "600 s: 1 run",
        "60 s: 3 runs",
    ]


def test_json_output_matches_the_schema(invoke, store: Path):
    row = json.loads(invoke("trends", "register", "--results-dir", store, "--json").stdout)
    Draft202012Validator(load("trends")).validate(row)
    (series,) = row["series"]
    assert series["trouble"]["first"]["commit"] == "3f2a1c07d2bb"


def test_unknown_name_error_lists_the_existing_names(invoke, store: Path):
    result = invoke("trends", "registre", "--results-dir", store)
    assert result.exit_code == 2
    assert "It contains: register" in result.stderr
    assert invoke("trends", "register", "--results-dir", store / "none").exit_code == 2
