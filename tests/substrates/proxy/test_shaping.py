"""The proxy's timing logic, without I/O."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.env.random import Random
from splitbrain.substrates.proxy import Flow
from splitbrain.substrates.proxy.relay import END, RESET, DelayPipe, Wire


def pipe(**flow: object) -> DelayPipe:
    pipe = DelayPipe(Random(7).stream("jitter"))
    pipe.shape(Flow(**flow), 0.0)
    return pipe


def test_a_pipe_without_faults_forwards_immediately() -> None:
    clean = pipe()
    clean.put(b"a", 1.0)
    assert clean.queued_bytes == 1
    assert clean.take(1.0) == [b"a"]
    assert clean.queued_bytes == 0
    assert clean.due(1.0) is None


def test_delayed_chunks_overlap() -> None:
    delayed = pipe(delay_ms=50)
    for now in (1.0, 1.01, 1.02):
        delayed.put(b"x", now)
    assert delayed.take(1.049) == []
    assert delayed.due(1.049) == pytest.approx(1.05)
    assert delayed.take(1.0701) == [b"xxx"], "three chunks must take 70 ms, not 150"


def test_jitter_preserves_order_and_stays_within_its_bounds() -> None:
    jittery = pipe(delay_ms=10, jitter_ms=40)
    for number in range(100):
        jittery.put(bytes([number]), number / 1000)
    received = b""
    arrivals = []
    for tick in range(200):
        now = tick / 1000
        for chunk in jittery.take(now):
            arrivals += [(number, now) for number in chunk]
            received += chunk
    assert received == bytes(range(100))
    delays = [now - number / 1000 for number, now in arrivals]
    assert min(delays) >= 0.010
    assert max(delays) <= 0.0511
    assert max(delays) - min(delays) > 0.01


def test_a_rate_spreads_bytes_evenly() -> None:
    slow = pipe(rate_kbps=80)  # 10 kB/s
    slow.put(bytes(5000), 0.0)
    assert slow.queued_bytes == 5000
    assert sum(map(len, slow.take(0.1))) == pytest.approx(1000, abs=300)
    assert sum(map(len, slow.take(0.3))) == pytest.approx(2000, abs=300)
    slow.take(0.51)
    assert slow.queued_bytes == 0
    slow.put(b"x" * 100, 2.0)
    assert slow.due(2.0) == pytest.approx(2.01), "an idle link must not accumulate credit"


def test_held_data_is_forwarded_immediately_when_the_hold_ends() -> None:
    held = pipe(hold=True)
    held.put(b"ab", 1.0)
    held.put(b"c", 2.0)
    held.put(END, 3.0)
    assert held.take(100.0) == []
    assert held.due(100.0) is None
    held.shape(Flow(), 100.0)
    assert held.take(100.0) == [b"abc", END]


def test_healing_a_delay_releases_the_queued_data() -> None:
    delayed = pipe(delay_ms=10_000)
    delayed.put(b"a", 0.0)
    delayed.put(RESET, 0.0)
    delayed.shape(Flow(), 1.0)
    delayed.put(b"never before the end", 1.0)
    assert delayed.take(1.0) == [b"a", RESET, b"never before the end"]


def test_drop_discards_the_queued_data() -> None:
    held = pipe(hold=True)
    held.put(b"abc", 0.0)
    held.drop()
    held.shape(Flow(), 1.0)
    assert held.take(1.0) == []
    assert held.queued_bytes == 0


FLOWS = st.builds(
    Flow,
    hold=st.booleans(),
    delay_ms=st.sampled_from([0.0, 5.0, 80.0]),
    jitter_ms=st.sampled_from([0.0, 30.0]),
    rate_kbps=st.sampled_from([0.0, 64.0, 1000.0]),
)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("put"), st.integers(1, 3000)),
        st.tuples(st.just("shape"), FLOWS),
        st.tuples(st.just("take"), st.just(None)),
    ),
    max_size=40,
)


@given(STEPS, st.integers(0, 9))
def test_bytes_are_only_ever_delayed(steps: list, seed: int) -> None:
    """Under any faults, a pipe never loses, duplicates, modifies or reorders a byte."""
    subject = DelayPipe(Random(seed).stream("jitter"))
    sent, received, now = b"", [], 0.0
    for step, argument in steps:
        now += 0.013
        if step == "put":
            data = bytes((len(sent) + i) % 251 for i in range(argument))
            sent += data
            subject.put(data, now)
        elif step == "shape":
            subject.shape(argument, now)
        else:
            received += subject.take(now)
        assert subject.queued_bytes == len(sent) - sum(map(len, received))
    subject.put(END, now)
    subject.shape(Flow(), now)
    received += subject.take(now)
    assert received[-1] is END
    assert b"".join(received[:-1]) == sent


def test_connections_of_one_link_share_its_rate() -> None:
    wire = Wire()
    pipes = [DelayPipe(Random(7).stream("jitter"), wire) for _ in range(4)]
    for pipe in pipes:
        pipe.shape(Flow(rate_kbps=80), 0.0)
        pipe.put(bytes(1000), 0.0)

    def passed(now: float) -> int:
        return sum(len(chunk) for pipe in pipes for chunk in pipe.take(now) if chunk is not END)

    assert passed(0.101) == pytest.approx(1000, abs=300), "separate rates would allow 4000"
    assert passed(0.401) == pytest.approx(3000, abs=300)
