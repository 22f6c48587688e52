"""Tests with a separate placement driver, and with stores that are added and removed.

Runs must be valid, and replicas must be equal.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from campaign import Request, check

pytestmark = pytest.mark.timeout(1800)

MEMBERS = ("pd1", "pd2", "pd3")
BOTH_ROLES = {
    "pd": "apart",
    "targets": "leader,store,stores,pd-leader,pd,pds,one,minority",
    "shapes": "isolate-pds,isolate-pd-leader,isolate-leader,random-halves,majorities-ring",
}
MEMBERSHIP_OPTIONS = {
    "pd": "apart",
    "spares": 2,
    "replicas": 3,
    "store-down-s": 9,
    "check": "replicas",
}
FAULTS = ("add-store", "remove-store", "replace-store", "split", "transfer", "pd-transfer")


def apart(
    tmp_path: Path, workload: str, seeds: tuple[int, ...], time_limit_s: float
) -> Request:
    return Request(
        store=str(tmp_path / "runs"),
        workload=workload,
        seeds=seeds,
        time_limit_s=time_limit_s,
        nodes=("n1", "n2", "n3", *MEMBERS),
        options=dict(BOTH_ROLES),
    )


@pytest.mark.deep
@pytest.mark.parametrize("workload", ["monotonic", "bank", "wr"])
def test_valid_under_faults_on_stores_and_placement_driver(
    tmp_path: Path, workload: str
) -> None:
    check(apart(tmp_path, workload, (1,), 60))


@pytest.mark.deep
@pytest.mark.parametrize(
    ("workload", "more"), [("append", ()), ("bank", ("partition", "kill", "pause"))]
)
def test_valid_while_stores_are_added_and_removed(
    tmp_path: Path, workload: str, more: tuple[str, ...]
) -> None:
    check(
        Request(
            store=str(tmp_path / "runs"),
            workload=workload,
            seeds=(1,),
            time_limit_s=60,
            nemesis=(*FAULTS, *more),
            nodes=("n1", "n2", "n3", "n4", "n5", "n6", *MEMBERS),
            options=dict(MEMBERSHIP_OPTIONS),
        )
    )
