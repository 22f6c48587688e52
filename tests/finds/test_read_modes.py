"""Under the same partitions, each read mode provides its guarantee but no stronger one."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import inside_model

CATALOG = catalogs.builtin()
Trial = Callable[[TestSpec, str], Any]
"""The type of the ``trial`` fixture."""

MODES = [
    ({"read-from": "follower"}, "valid"),
    ({"read-from": "eventual"}, "invalid"),
    ({"read-from": "eventual", "guarantee": "eventual"}, "valid"),
]


def spec_of(workload: str, seed: int, options: dict[str, Any], **fields: Any) -> TestSpec:
    return TestSpec(workload=workload, substrate="sim", seed=seed, options=options, **fields)


@pytest.mark.deep_except("*-invalid", "*follower*")
@pytest.mark.parametrize(("options", "verdict"), MODES, ids=str)
def test_raw_reads_have_the_guarantee_of_their_mode(
    trial: Trial, options: dict[str, Any], verdict: str
) -> None:
    spec = spec_of("register", 5, options, nemesis=("partition",), time_limit_s=20.0)
    run = trial(spec, "")
    assert run.verdict == verdict, run.result.summary
    assert run.kinds <= {"stale-read", "lost-write", "not-linearizable"}
    if "guarantee" in options:
        assert run.result.checkers["staleness"].stats["stale"] > 20
        convergence = run.result.checkers["convergence"].stats
        assert convergence["compared"] == convergence["keys"] > 5


@pytest.mark.deep
def test_stale_reads_are_valid_under_partitions(trial: Trial) -> None:
    options = {"read-from": "stale"}
    spec = spec_of("versioned", 2, options, nemesis=("partition",), time_limit_s=15.0)
    run = trial(spec, "")
    assert run.verdict == "valid", run.result.summary
    stats = run.result.checkers["version-age"].stats
    assert stats["reads"] > 150
    assert set(stats["nodes"]) == set(spec.nodes)


@pytest.mark.deep
def test_infrequent_safe_timestamp_updates_exceed_the_staleness_bound(trial: Trial) -> None:
    options = {"read-from": "stale", "safe-ts-s": 15, "staleness-bound": 2}
    run = trial(spec_of("snapshot-reads", 1, options, time_limit_s=10.0), "")
    assert run.verdict == "invalid", run.result.summary
    assert run.kinds == {"stale-beyond-bound"}


@pytest.mark.deep
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("workload", ["snapshot-reads", "versioned"])
def test_stale_reads_are_valid_under_all_faults(trial: Trial, workload: str, seed: int) -> None:
    spec = spec_of(workload, seed, {"read-from": "stale"})
    faults = inside_model(spec, CATALOG)
    run = trial(spec_of(workload, seed, {"read-from": "stale"}, nemesis=faults), "")
    assert run.verdict == "valid", run.result.summary
    assert run.result.checkers["version-age"].stats["reads"] > 500
