"""Skewed clocks: monotonic time never decreases, deadlines are exact, and reset heals all faults."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.env.skewed_clock import RATE_MIN, SkewedClock

MS = 1_000_000
WALL = 1_700_000_000 * 1_000 * MS

steps = st.lists(
    st.tuples(
        st.integers(0, 10_000 * MS),
        st.one_of(
            st.tuples(st.just("drift"), st.floats(-0.9, 2.0)),
            st.tuples(st.just("jump"), st.integers(-(10**12), 10**12)),
            st.tuples(st.just("strobe"), st.integers(-(10**12), 10**12)),
            st.tuples(st.just("reset"), st.none()),
        ),
    ),
    max_size=12,
)


def apply(clock: SkewedClock, now: int, fault: tuple[str, object]) -> None:
    verb, value = fault
    if verb == "drift":
        clock.drift(now, value)  # type: ignore[arg-type]
    elif verb == "jump":
        clock.jump(value)  # type: ignore[arg-type]
    elif verb == "strobe":
        clock.strobe(now, value, 7 * MS)  # type: ignore[arg-type]
    else:
        clock.reset(now)


def test_without_faults_a_clock_matches_the_base_clocks() -> None:
    clock = SkewedClock()
    assert clock.monotonic_ns(12) == 12
    assert clock.wall_ns(12, WALL + 12) == WALL + 12
    assert SkewedClock(500).monotonic_ns(12) == 512
    assert SkewedClock(500).wall_ns(12, WALL) == WALL


def test_jumps_accumulate_and_affect_only_the_wall_clock() -> None:
    clock = SkewedClock()
    clock.jump(-30 * MS)
    clock.jump(10 * MS)
    assert clock.wall_ns(5, WALL) == WALL - 20 * MS
    assert clock.monotonic_ns(5) == 5


def test_a_strobe_alternates_each_period_until_it_ends() -> None:
    clock = SkewedClock()
    clock.strobe(100, 7, 10, until_ns=135)
    wall_times = [clock.wall_ns(base, 0) for base in (100, 109, 110, 119, 120, 134, 135, 145)]
    assert wall_times == [7, 7, 0, 0, 7, 0, 0, 0]
    clock.strobe(200, -7, 10)
    assert clock.wall_ns(200 + 2_000_000, 0) == -7
    clock.reset(300)
    assert clock.wall_ns(300, 0) == 0
    with pytest.raises(ValueError, match="period"):
        clock.strobe(0, 1, 0)


def test_drift_changes_the_speed_of_both_clocks() -> None:
    clock = SkewedClock()
    clock.drift(1_000 * MS, 0.1)
    clock.drift(2_000 * MS, -0.2)
    assert clock.rate == pytest.approx(-0.2)
    assert clock.monotonic_ns(2_000 * MS) == 2_100 * MS
    assert clock.monotonic_ns(3_000 * MS) == 2_900 * MS
    assert clock.wall_ns(3_000 * MS, WALL) == WALL - 100 * MS


def test_reset_corrects_the_wall_clock_and_keeps_monotonic_time() -> None:
    clock = SkewedClock()
    clock.drift(0, 0.5)
    clock.jump(999)
    clock.reset(100)
    assert clock.wall_ns(100, WALL) == WALL
    assert clock.monotonic_ns(100) == 150
    assert clock.monotonic_ns(200) == 250


def test_a_drift_rate_that_stops_the_clock_is_rejected() -> None:
    with pytest.raises(ValueError, match=str(RATE_MIN)):
        SkewedClock().drift(0, -1.0)


@given(steps, st.integers(0, 10**9))
def test_monotonic_time_never_decreases(faults, step) -> None:
    clock, now, last = SkewedClock(origin_ns=77), 0, 77
    for wait, fault in faults:
        for now in (now + wait // 2, now + wait):  # noqa: B020 - advances the time
            reading = clock.monotonic_ns(now)
            assert reading >= last
            last = reading
        apply(clock, now, fault)
        assert clock.monotonic_ns(now) == last
    assert clock.monotonic_ns(now + step) >= last


@given(steps, st.integers(0, 10**13))
def test_base_deadline_is_the_exact_inverse_of_monotonic_time(faults, ahead) -> None:
    clock, now = SkewedClock(), 0
    for wait, fault in faults:
        now += wait
        apply(clock, now, fault)
    target = clock.monotonic_ns(now) + ahead
    base = clock.base_deadline(target)
    assert base >= now or ahead == 0
    assert clock.monotonic_ns(base) >= target
    if base > now:
        assert clock.monotonic_ns(base - 1) < target
    # In one base nanosecond the node's clock advances by at most (1 + rate), rounded up.
    assert clock.monotonic_ns(max(base, now)) - target <= 1 + clock.rate + 1 or ahead == 0


@given(steps)
def test_wall_and_monotonic_clocks_drift_equally(faults) -> None:
    clock, now = SkewedClock(), 0
    for wait, fault in faults:
        now += wait
        if fault[0] == "drift":
            apply(clock, now, fault)
    gain = clock.monotonic_ns(now + 12_345) - (now + 12_345)
    assert clock.wall_ns(now + 12_345, WALL) - WALL == gain


@given(
    jump=st.integers(-300, 300),
    rate=st.sampled_from((0.0, 0.5, -0.5)),
    strobe=st.tuples(st.integers(-200, 200), st.integers(1, 40)),
    now=st.integers(0, 50).map(lambda half: 2 * half),
    ahead=st.integers(-400, 400),
)
def test_a_wait_ends_when_the_clock_first_reaches_its_deadline(jump, rate, strobe, now, ahead):
    clock = SkewedClock()
    clock.jump(jump)
    clock.drift(0, rate)
    clock.strobe(0, *strobe)
    for wall, read in ((True, lambda at: clock.wall_ns(at, at)), (False, clock.monotonic_ns)):
        first = next(wait for wait in range(10_000) if read(now + wait) >= now + ahead)
        assert clock.skew(now).wait_ns(ahead, wall=wall) == first
