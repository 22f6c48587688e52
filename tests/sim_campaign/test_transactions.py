"""Transactions on the correct cluster are valid under all faults.

Each workload and mode has a run. ``splitbrain hunt`` explores their combinations and further seeds.
"""

from __future__ import annotations

from itertools import cycle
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


@pytest.mark.deep
@pytest.mark.parametrize("workload", WORKLOADS)
def test_main_workloads_are_valid(tmp_path: Path, workload: str) -> None:
    check(tmp_path, workload, (1, 2), {})


@pytest.mark.deep
@pytest.mark.parametrize("workload", OTHERS)
def test_other_workloads_are_valid(tmp_path: Path, workload: str) -> None:
    check(tmp_path, workload, (1,), {})


@pytest.mark.deep
@pytest.mark.parametrize(
    ("workload", "options"), list(zip(cycle(["append", "bank", "txn-kv"]), MODES)), ids=str
)
def test_other_transaction_modes_are_valid(
    tmp_path: Path, workload: str, options: dict
) -> None:
    check(tmp_path, workload, (41,), options)


@pytest.mark.deep
@pytest.mark.parametrize("workload", ["versioned", "append", "txn-kv"])
def test_valid_during_garbage_collection(tmp_path: Path, workload: str) -> None:
    check(tmp_path, workload, (61,), GARBAGE)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("workload", "path"), [("write-skew", "group"), ("txn-kv", "parallel")]
)
def test_serializable_transactions_have_no_write_skew_or_phantoms(
    tmp_path: Path, workload: str, path: str
) -> None:
    options = {"isolation": "serializable", "commit-path": path}
    check(tmp_path, workload, (61,), options)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("workload", "options"),
    [
        ("bank", {}),
        ("versioned", {"commit-path": "async", "merge-keys": 300, "gc-life-s": 4}),
        ("append", {"commit-path": "1pc", "merge-keys": 300, "gc-life-s": 4}),
        ("bank", {"commit-path": "group", "txn-mode": "both"}),
    ],
    ids=str,
)
def test_valid_while_regions_merge(tmp_path: Path, workload: str, options: dict) -> None:
    """There are more stores than replicas, so the cluster also rebalances during the run."""
    faults = ("split", "merge", "partition", "kill")
    check(tmp_path, workload, (1,), {"replicas": 3, **options}, *faults)


@pytest.mark.deep
@pytest.mark.parametrize(
    "faults",
    [
        "partition,kill,pause,split,merge,move-peer,transfer,pd-transfer",
        "power,clock,network,restart,client-drop,client-pause,shuffle-leaders,split",
    ],
)
@pytest.mark.parametrize("workload", ["append", "register"])
def test_valid_when_system_specific_and_generic_faults_are_combined(
    tmp_path: Path, workload: str, faults: str
) -> None:
    options = {"replicas": 3, "pd": "beside"}
    names = faults.split(",")
    if workload == "register":  # client faults interrupt transactions, and raw keys have none
        names = [name for name in names if not name.startswith("client-")]
    check(tmp_path, workload, (1,), options, *names, time_limit_s=90)  # enough for every fault
