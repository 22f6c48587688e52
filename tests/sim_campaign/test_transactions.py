"""Transactions on the correct cluster are valid under all faults, for many seeds.

``make test`` performs one of the 200 runs, and ``make deep`` performs all of them.
"""

from __future__ import annotations

from pathlib import Path

import campaign
import pytest

pytestmark = pytest.mark.timeout(1200)

WORKLOADS = ("append", "bank", "monotonic", "register", "snapshot-reads")
OTHERS = ("wr", "txn-kv", "long-fork", "write-skew", "versioned", "lock", "queue", "txn-set")
MODES = (
    {"txn-mode": "pessimistic", "commit-path": "2pc"},
    {"txn-mode": "both", "commit-path": "async"},
    {"commit-path": "1pc", "isolation": "serializable"},
    {"txn-mode": "pessimistic", "isolation": "serializable"},
    {"commit-path": "group"},
)


GARBAGE = {"gc-life-s": 3, "check": "replicas"}
"""Options that garbage-collect old versions during the run."""


def check(
    tmp_path: Path,
    workload: str,
    seeds: tuple[int, ...],
    options: dict,
    *faults: str,
    time_limit_s: float = 60.0,
) -> None:
    campaign.check(
        campaign.Request(
            store=str(tmp_path),
            workload=workload,
            seeds=seeds,
            options=options,
            nemesis=faults or ("all",),
            time_limit_s=time_limit_s,
        )
    )


def test_transactions_are_valid_under_all_faults(tmp_path: Path) -> None:
    check(tmp_path, "bank", (3,), {}, time_limit_s=45.0)


@pytest.mark.deep
@pytest.mark.parametrize("tens", range(4))
@pytest.mark.parametrize("workload", WORKLOADS)
def test_main_workloads_are_valid_for_many_seeds(
    tmp_path: Path, workload: str, tens: int
) -> None:
    check(tmp_path, workload, tuple(range(10 * tens + 1, 10 * tens + 11)), {})


@pytest.mark.deep
@pytest.mark.parametrize("workload", OTHERS)
def test_other_workloads_are_valid(tmp_path: Path, workload: str) -> None:
    check(tmp_path, workload, tuple(range(1, 7)), {})


@pytest.mark.deep
@pytest.mark.parametrize("options", MODES, ids=str)
@pytest.mark.parametrize("workload", ["append", "bank", "txn-kv"])
def test_other_transaction_modes_are_valid(
    tmp_path: Path, workload: str, options: dict
) -> None:
    check(tmp_path, workload, tuple(range(41, 47)), options)


@pytest.mark.deep
@pytest.mark.parametrize("workload", ["versioned", "append", "bank", "txn-kv", "txn-set"])
def test_valid_during_garbage_collection(tmp_path: Path, workload: str) -> None:
    check(tmp_path, workload, tuple(range(61, 66)), GARBAGE)


@pytest.mark.deep
@pytest.mark.parametrize("path", ["parallel", "group"])
@pytest.mark.parametrize("workload", ["write-skew", "txn-kv"])
def test_serializable_transactions_have_no_write_skew_or_phantoms(
    tmp_path: Path, workload: str, path: str
) -> None:
    options = {"isolation": "serializable", "commit-path": path}
    check(tmp_path, workload, tuple(range(61, 66)), options)


@pytest.mark.deep
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"commit-path": "async", "merge-keys": 300, "gc-life-s": 4},
        {"commit-path": "1pc", "merge-keys": 300, "gc-life-s": 4},
        {"commit-path": "group", "txn-mode": "both"},
    ],
    ids=str,
)
@pytest.mark.parametrize("workload", ["append", "bank", "versioned"])
def test_valid_while_regions_merge(tmp_path: Path, workload: str, options: dict) -> None:
    """There are more stores than replicas, so the cluster also rebalances during the run."""
    faults = ("split", "merge", "partition", "kill")
    check(tmp_path, workload, tuple(range(1, 5)), {"replicas": 3, **options}, *faults)


@pytest.mark.deep
@pytest.mark.parametrize(
    "faults",
    [
        "partition,kill,pause,split,merge,move-peer,transfer,pd-transfer",
        "power,clock,network,restart,client-drop,client-pause,shuffle-leaders,split",
    ],
)
@pytest.mark.parametrize("workload", WORKLOADS)
def test_valid_when_system_specific_and_generic_faults_are_combined(
    tmp_path: Path, workload: str, faults: str
) -> None:
    options = {"replicas": 3, "pd": "beside"}
    names = faults.split(",")
    if workload == "register":  # client faults interrupt transactions, and raw keys have none
        names = [name for name in names if not name.startswith("client-")]
    check(tmp_path, workload, tuple(range(1, 6)), options, *names)
