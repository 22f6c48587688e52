"""Tests of backoff, and of the region cache against a simple model."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.cluster.client.backoff import (
    BACKOFF_KINDS,
    Backoff,
    Policy,
    RetriesExhausted,
    RetryBudget,
)
from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.client.region_cache import RegionCache, RegionLocation
from splitbrain.cluster.messages.pd_types import StoreMeta
from splitbrain.cluster.messages.region import Epoch, Peer, Region, StoreNotMatch
from splitbrain.env.random import Random
from splitbrain.errors import RequestError

from .scripted import Scripted, in_order

# -- backoff -------------------------------------------------------------------------------------


def waits(kind: str, count: int, *, seed: int = 1, **policy: Any) -> list[float]:
    backoff = Backoff(Random(seed).stream("x"), Policy(**policy))
    return [backoff.next_s(BACKOFF_KINDS[kind]) for _ in range(count)]


@pytest.mark.parametrize("kind", BACKOFF_KINDS)
@pytest.mark.parametrize(("jitter", "least_share"), [("equal", 0.5), ("full", 0.0)])
def test_steps_grow_to_a_cap_and_jitter_stays_within_them(
    kind: str, jitter: Any, least_share: float
) -> None:
    steps = waits(kind, 12, jitter="none")
    assert steps == sorted(steps)
    assert steps[-1] == BACKOFF_KINDS[kind].cap_s
    jittered = waits(kind, 12, jitter=jitter)
    assert all(
        least_share * step <= wait <= step for wait, step in zip(jittered, steps, strict=True)
    )
    assert jittered != waits(kind, 12, jitter=jitter, seed=2)


def test_policy_sets_growth_and_scale() -> None:
    assert waits("busy", 3, jitter="none", growth=1.0) == [0.2, 0.2, 0.2]
    assert waits("region-miss", 3, scale=10.0) == [0.02, 0.04, 0.08]


def test_budget_ends_at_its_deadline_and_reports_the_main_cause() -> None:
    network = Scripted(in_order(None))

    async def main() -> str:
        budget = RetryBudget(network, Backoff(Random(1).stream("x")), timeout_s=1.0)
        await budget.pause("region-miss")
        try:
            while True:
                await budget.pause("busy")
        except RetriesExhausted as error:
            return error.code

    assert network.run(main()) == "busy"
    assert network.loop.time() == pytest.approx(1)


def test_budget_ends_when_its_backoff_time_is_used_up() -> None:
    network = Scripted(in_order(None))

    async def main() -> float:
        budget = RetryBudget(
            network, Backoff(Random(1).stream("x")), timeout_s=900, budget_s=1.0
        )
        await asyncio.sleep(100)  # waiting for responses does not use the backoff budget
        forked_budget = budget.fork()
        while forked_budget.slept_s < 1.0:
            await forked_budget.pause("lock-fast", "lock-timeout")
        with pytest.raises(RetriesExhausted, match="lock-timeout"):
            await forked_budget.pause("busy")
        await budget.pause("lock-fast", at_most_s=0.001)
        assert network.sleeps[-1] == 0.001
        return forked_budget.slept_s

    assert 1.0 <= network.run(main()) < 4.0


# -- regions -------------------------------------------------------------------------------------

BOUNDS = [b"", b"b", b"d", b"f", b"h"]
KEYS = [bytes([letter]) for letter in b"abcdefghi"]


@st.composite
def drawn_regions(draw: Any) -> Region:
    start = draw(st.integers(0, len(BOUNDS) - 1))
    stop = draw(st.integers(start + 1, len(BOUNDS)))
    end = BOUNDS[stop] if stop < len(BOUNDS) else b""
    epoch = Epoch(draw(st.integers(1, 2)), draw(st.integers(1, 4)))
    return Region(draw(st.integers(1, 4)), BOUNDS[start], end, epoch, (Peer(1, 1),))


@settings(max_examples=100, deadline=None)
@given(st.lists(drawn_regions(), max_size=12))
def test_cache_matches_a_list_model(regions: list[Region]) -> None:
    """In the model, a newer region blocks an insertion, and older overlaps are evicted."""
    cache, expected_regions = RegionCache(), list[Region]()

    def overlap(cached: Region, new_region: Region) -> bool:
        low = not cached.end or cached.end > new_region.start
        return low and (not new_region.end or new_region.end > cached.start)

    for region in regions:
        rejected = any(
            (overlap(cached, region) or cached.id == region.id)
            and (
                cached.epoch.version > region.epoch.version
                or (
                    cached.id == region.id
                    and cached.epoch.conf_version > region.epoch.conf_version
                )
            )
            for cached in expected_regions
        )
        assert cache.insert(region, None, 0) is not rejected
        if not rejected:
            expected_regions = [
                cached
                for cached in expected_regions
                if not overlap(cached, region) and cached.id != region.id
            ]
            expected_regions.append(region)
        for key in KEYS:
            location = cache.find(key, 0)
            assert (location and location.region) == next(
                (cached for cached in expected_regions if cached.covers(key)), None
            )
        for bound in BOUNDS:
            found = cache.find_before(bound, 0)
            expected = [
                cached
                for cached in expected_regions
                if (not bound and not cached.end)
                or (bound and cached.start < bound and (not cached.end or bound <= cached.end))
            ]
            assert (found and found.region) == (expected[0] if expected else None)


def test_idle_entry_expires() -> None:
    cache = RegionCache(idle_s=10)
    cache.insert(Region(1), None, 0)
    assert cache.find(b"a", 9 * 10**9)
    assert cache.find(b"a", 18 * 10**9)
    assert cache.find(b"a", 29 * 10**9) is None


def test_store_failure_invalidates_the_regions_that_it_led() -> None:
    cache = RegionCache()
    peers = (Peer(11, 1), Peer(12, 2))
    cache.insert(Region(1, b"", b"m", Epoch(), peers), peers[0], 0)
    cache.insert(Region(2, b"m", b"", Epoch(), peers), peers[1], 0)
    cache.on_store_failure(1)
    assert cache.find(b"a", 0) is None
    assert cache.find(b"x", 0)
    assert not cache.insert(Region(1, b"", b"m", Epoch(1, 0), peers), None, 0)
    assert cache.find(b"a", 0)  # PD has no newer region


def test_store_on_a_node_is_the_newest_one() -> None:
    cache = RegionCache()
    cache.put_stores([StoreMeta(1, "n1"), StoreMeta(4, "n1"), StoreMeta(2, "n2")])
    store = cache.store_on("n1")
    assert store is not None
    assert store.id == 4
    cache.on_region_error(RegionLocation(Region(1)), StoreNotMatch(), 4, 0)
    assert cache.store(4) is None


def test_invalid_options_are_named_in_the_error() -> None:
    with pytest.raises(
        RequestError,
        match="expected one of plain, by-region, parallel, async, one-phase, group",
    ):
        TxnOptions(commit_path="2pc")  # type: ignore[arg-type]
    with pytest.raises(RequestError, match="lock_ttl_ms"):
        TxnOptions(lock_ttl_ms=0)
