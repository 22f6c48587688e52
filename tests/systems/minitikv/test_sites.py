"""Tests with three sites: replicas are spread over them, and local reads avoid cross-site latency."""

from __future__ import annotations

from statistics import median
from typing import Any

import msgspec
import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import site_of
from splitbrain.errors import RequestError, Unsupported
from splitbrain.history.history import History
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.system import MinitikvSystem
from tests.runs import record_run

CATALOG = catalogs.builtin()
SPEC = TestSpec(
    workload="snapshot-reads",
    substrate="sim",
    nodes=("n1", "n2", "n3", "n4", "n5", "n6"),
    topology="3dc",
    concurrency=12,
    rate_hz=30.0,
    seed=3,
    time_limit_s=6.0,
)


def read_ms(spec: TestSpec, mode: str) -> float:
    """Return the median latency of a read, in milliseconds."""
    spec = msgspec.structs.replace(spec, options={"read-from": mode, "read-share": 0.8})
    durations_ns = [
        end.time_ns - invoke.time_ns
        for invoke, end in History(record_run(resolve(spec, CATALOG)).history()).invocations()
        if invoke.f == "read" and end is not None and end.type == "ok"
    ]
    assert len(durations_ns) > 60
    return median(durations_ns) / 1e6


def test_stale_read_stays_within_its_site() -> None:
    """A read from the leader crosses sites twice: to the leader, and from there to a majority."""
    round_trip_ms = 2 * 20.0
    leader, stale = read_ms(SPEC, "leader"), read_ms(SPEC, "stale")
    # A timestamp, four gets and a scan, each of which waits at least for a majority.
    assert leader > 5 * round_trip_ms
    assert stale < round_trip_ms


def test_replicas_stay_spread_over_the_sites() -> None:
    with_moves = msgspec.structs.replace(
        SPEC, nemesis=("split", "move-peer"), nemesis_interval_s=2.0, time_limit_s=15.0
    )
    configurations: dict[int, Any] = {}
    for event in record_run(resolve(with_moves, CATALOG)).events:
        if event["kind"] == "conf":
            configurations[event.get("region", 1)] = event["members"]
    assert configurations, "no peer was moved"
    for voters, learners, outgoing in configurations.values():
        sites = [site_of(with_moves, node) for node in voters]
        assert not outgoing
        # If the last move took a peer to another site, its replacement may still be a learner.
        if len({*sites}) < 3:
            sites = sorted({*sites, *(site_of(with_moves, node) for node in learners)})
        assert sorted(sites) == ["dc1", "dc2", "dc3"]


def test_topology_is_passed_to_stores_and_placement_driver() -> None:
    test = resolve(SPEC, CATALOG)
    store, driver = (
        MinitikvSystem().config(test.spec, "n5"),
        MinitikvSystem().pd_config(test.spec, "n1"),
    )
    assert driver is not None
    assert (driver.replicas, driver.location_labels) == (3, ("zone",))
    assert store.labels["n5"] == (("zone", "dc2"),)
    assert {site_of(SPEC, node) for node in store.first_stores} == {"dc1", "dc2", "dc3"}


@pytest.mark.parametrize(
    ("changes", "kind", "message"),
    [
        ({"topology": "2dc"}, RequestError, "unknown topology '2dc'"),
        ({"nodes": ("n1", "n2")}, RequestError, "at least one node per site"),
        ({"substrate": "docker"}, Unsupported, "use --on sim or --on local"),
        (
            {"workload": "register", "system": "etcd", "substrate": "local"},
            Unsupported,
            "cannot be delayed",
        ),
        (
            {"topology": "", "options": {"site-delay-ms": 5}},
            RequestError,
            "requires --topology",
        ),
        ({"options": {"site-delay-ms": -1}}, RequestError, "from 0 to 10000"),
    ],
)
def test_invalid_topology_is_rejected(
    changes: dict[str, Any], kind: type, message: str
) -> None:
    with pytest.raises(kind, match=message):
        resolve(msgspec.structs.replace(SPEC, **changes), CATALOG)


@pytest.mark.parametrize("seed", [5, 10])
def test_distant_stores_elect_a_leader(seed: int) -> None:
    """These seeds draw a fixed election timeout, with which no distant store would ever win."""
    spec = msgspec.structs.replace(SPEC, seed=seed, time_limit_s=2.0)
    assert any(op.type == "ok" for op in record_run(resolve(spec, CATALOG)).history())


def test_stores_report_regions_as_often_as_the_placement_driver_expects() -> None:
    spec = TestSpec(
        workload="append",
        vocabulary="txn",
        nodes=("n1", "n2", "n3"),
        options={"region-heartbeat-s": 1.5},
    )
    system = MinitikvSystem()
    driver = system.pd_config(spec, "n1")
    assert driver is not None
    assert system.config(spec, "n1").region_heartbeat_s == driver.region_heartbeat_s == 1.5
