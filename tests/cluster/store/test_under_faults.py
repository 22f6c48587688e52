"""Stores under many concurrent faults: histories are valid, and replicas are equal."""

from __future__ import annotations

from collections import Counter

import msgspec
import pytest

REGIONS = {"pd": "beside", "replicas": 3, "check": "replicas"}


def event_counts(run):
    """Count each kind of event, across all stores."""
    lines = (run.report.parent / "events.jsonl").read_bytes().splitlines()
    return Counter(msgspec.json.decode(line)["kind"] for line in lines)


@pytest.mark.deep
@pytest.mark.splitbrain(
    "register",
    seed=1,
    time_limit=20,
    nemesis_interval=0.7,
    nemesis="split,merge,move-peer,transfer,power",
    options={**REGIONS, "split-keys": 10, "slow-apply-ms": 30, "snapshot-every": 50},
)
def test_registers_stay_valid_during_region_changes(splitbrain):
    assert splitbrain.valid
    events = event_counts(splitbrain)
    assert min(events["split"], events["merged"], events["conf"], events["snapshot"]) > 0


@pytest.mark.deep
@pytest.mark.splitbrain(
    "append",
    seed=2,
    time_limit=20,
    nemesis_interval=0.7,
    nemesis="split,merge,transfer,kill,partition",
    options={**REGIONS, "commit-path": "async", "gc-life-s": 3},
)
def test_async_commits_stay_valid_during_garbage_collection(splitbrain):
    assert splitbrain.valid
    events = event_counts(splitbrain)
    assert min(events["split"], events["merged"], events["collected"]) > 0


@pytest.mark.deep
@pytest.mark.splitbrain(
    "snapshot-reads",
    seed=3,
    time_limit=20,
    nemesis_interval=0.7,
    nemesis="split,merge,transfer,power",
    options={**REGIONS, "read-from": "stale"},
)
def test_stale_reads_stay_valid_during_region_changes(splitbrain):
    assert splitbrain.valid
    assert event_counts(splitbrain)["split"] > 5


@pytest.mark.splitbrain(
    "register",
    seed=1,
    time_limit=8,
    rate=200,
    options={
        "lease-reads": True,
        "read-from": "follower",
        "slow-appliers": "n1=150,n2=150,n3=150",
    },
)
def test_a_leader_that_applies_late_misses_nothing_that_followers_have_served(splitbrain):
    assert splitbrain.valid


@pytest.mark.splitbrain(
    "txn-kv",
    seed=4245,
    time_limit=25,
    nemesis="partition,kill,power,pause,clock,network,transfer,split,merge,move-peer,gc,pd-transfer",
    options={
        "check-durability": False,  # witness keys would shift the schedule that showed the bug
        "commit-path": "1pc",
        "lease-reads": True,
        "link-jitter-ms": 60,
        "lock-ttl-ms": 200,
        "regions": 6,
        "replicas": 3,
        "required-faults": "none",  # the run is too short for all of them
        "rotation": "waves",
        "slow-appliers": "n1=150",
        "snapshot-every": 2000,
    },
)
def test_a_deposed_leader_does_not_serve_waiting_reads(splitbrain):
    """It cannot see the new leader's in-memory locks, and the new leader has not seen the read."""
    assert splitbrain.valid
