"""Raw workloads stay linearizable, and replicas stay equal, while regions split, merge and move.

``make integration`` includes a short version, in ``tests/cluster/store/test_under_faults.py``.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from campaign import Request, check, start, wait_for

pytestmark = [pytest.mark.deep, pytest.mark.timeout(1800)]

REGIONS = {"pd": "beside", "replicas": 3, "split-keys": 10, "check": "replicas"}
"""Regions also split as they grow, and there are more stores than replicas."""
RESHAPING = ("split", "merge", "move-peer", "transfer")


def make_request(
    tmp_path: Path, workload: str, seeds: tuple[int, ...], **changes: object
) -> Request:
    fields = {"options": REGIONS, "nemesis": (*RESHAPING, "partition", "kill"), **changes}
    return Request(store=str(tmp_path / "runs"), workload=workload, seeds=seeds, **fields)


def test_a_write_in_the_wrong_region_is_found(tmp_path: Path) -> None:
    request = make_request(
        tmp_path,
        "register",
        (1,),
        bugs=("no-epoch-check-at-apply",),
        nemesis=("split", "merge"),
        options={**REGIONS, "slow-apply-ms": 50},
    )
    assert {one.verdict for one in wait_for(start(request, "7")).values()} == {"invalid"}


@pytest.mark.parametrize("workload", ["register", "cas-register", "kv", "set", "unique-ids"])
def test_valid_while_regions_change(tmp_path: Path, workload: str) -> None:
    check(make_request(tmp_path, workload, (1,)))


@pytest.mark.parametrize("workload", ["register", "cas-register"])
def test_lease_reads_are_valid_while_region_leaders_change(
    tmp_path: Path, workload: str
) -> None:
    """Lease reads involve only the leader, which can change at any time."""
    faults = (*RESHAPING, "shuffle-leaders", "pause", "partition", "clock")
    options = {**REGIONS, "lease-reads": True, "slow-apply-ms": 50}
    seeds = (1,)
    check(make_request(tmp_path, workload, seeds, nemesis=faults, options=options))


def test_valid_while_stores_and_the_placement_driver_leader_change(tmp_path: Path) -> None:
    members = ("pd1", "pd2", "pd3")
    check(
        make_request(
            tmp_path,
            "cas-register",
            (1,),
            nodes=("n1", "n2", "n3", "n4", "n5", "n6", *members),
            nemesis=(
                "add-store",
                "remove-store",
                "replace-store",
                "pd-transfer",
                "split",
                "kill",
            ),
            options={**REGIONS, "pd": "apart", "spares": 2, "store-down-s": 9},
        )
    )
