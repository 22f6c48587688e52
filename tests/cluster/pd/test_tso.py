"""The timestamp oracle under arbitrary clock jumps, leader changes, and late or lost bound writes.

A write of the bound may also survive its leader. The replicated state is modeled as a single
number: the bound that a majority has saved. Only the real leader can raise it. A deposed leader
cannot, and does not find out that it was deposed.
"""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.cluster.messages.pd_types import MAX_LOGICAL, compose_ts, split_ts
from splitbrain.cluster.pd.node import IdAllocator
from splitbrain.cluster.pd.oracle import MS, Tso

NODES = 3
START_MS = 1_000_000

node = st.integers(0, NODES - 1)
steps = st.one_of(
    st.tuples(st.just("elect"), node, st.booleans()),
    st.tuples(st.just("save"), node),
    st.tuples(st.just("stored"), node),
    st.tuples(st.just("jump"), node, st.integers(-90_000, 90_000)),
    st.tuples(st.just("wait"), st.integers(0, 2_500)),
    st.tuples(st.just("request"), node, st.sampled_from([1, 2, 64, MAX_LOGICAL])),
    st.tuples(st.just("serve"), node),
)


class Model:
    """The oracles of three members, one of which is the actual leader."""

    def __init__(self, tso_class=Tso):
        self.oracles = [tso_class(window_ms=1000) for _ in range(NODES)]
        self.leader = None
        self.stored_bound = 0
        self.proposed_bounds = [None] * NODES
        self.offset_ms = [0] * NODES
        self.now_ns = 0
        self.confirmed_requests = [[] for _ in range(NODES)]
        self.step_number = 0
        self.allocated = []  # (first timestamp, last, step of the request, step of the reply)

    def clock(self, number):
        return START_MS + self.offset_ms[number] + self.now_ns // MS, self.now_ns

    def run(self, step):
        self.step_number += 1
        getattr(self, "do_" + step[0])(*step[1:])

    def play(self, script):
        for step in script:
            self.run(step)
        self.check()

    def do_elect(self, number, survives):
        """Elect a leader. With ``survives``, its log has the bound that the old leader proposed."""
        if (
            self.leader is not None
            and survives
            and self.proposed_bounds[self.leader] is not None
        ):
            self.stored_bound = max(self.stored_bound, self.proposed_bounds[self.leader])
        if self.leader == number:
            self.oracles[number].stop()
            self.confirmed_requests[number] = []
        self.proposed_bounds[number] = None
        self.leader = number
        self.confirmed_requests[number] = []
        self.oracles[number].start(self.stored_bound, *self.clock(number))

    def do_save(self, number):
        bound = self.oracles[number].bound_to_save(*self.clock(number))
        if bound is not None:
            self.proposed_bounds[number] = bound

    def do_stored(self, number):
        """Commit the proposed bound. A deposed leader's proposal silently fails to commit."""
        if number == self.leader and self.proposed_bounds[number] is not None:
            self.stored_bound = max(self.stored_bound, self.proposed_bounds[number])
            self.oracles[number].on_saved(self.proposed_bounds[number])
            self.proposed_bounds[number] = None

    def do_jump(self, number, milliseconds):
        self.offset_ms[number] = milliseconds

    def do_wait(self, milliseconds):
        self.now_ns += milliseconds * MS

    def do_request(self, number, count):
        """Confirm a request now. It is served later, possibly by a deposed leader."""
        if number == self.leader:
            self.confirmed_requests[number].append((count, self.step_number))

    def do_serve(self, number):
        requests, self.confirmed_requests[number] = self.confirmed_requests[number], []
        for count, request_step in requests:
            last = self.oracles[number].allocate(count, *self.clock(number))
            if last is None:
                self.confirmed_requests[number].append((count, request_step))
                continue
            assert last[1] <= MAX_LOGICAL
            assert last[0] < self.stored_bound, "not below the stored bound"
            ts = compose_ts(*last)
            self.allocated.append((ts - count + 1, ts, request_step, self.step_number))

    def check(self):
        for position, (first, last, request_step, _) in enumerate(self.allocated):
            for other_first, other_last, _, reply_step in self.allocated[:position]:
                assert last < other_first or other_last < first, "allocated twice"
                assert reply_step >= request_step or other_last < first, (
                    "smaller than a timestamp that had already been returned"
                )


@given(st.lists(steps, max_size=60))
@settings(max_examples=400, deadline=None)
def test_timestamps_increase_in_every_interleaving(script):
    model = Model()
    model.play([("elect", 0, False), ("save", 0), ("stored", 0), *script])


def test_the_bound_is_raised_once_and_early():
    tso = Tso(window_ms=1000)
    assert tso.bound_to_save(5000, 0) is None  # not the leader yet
    tso.start(0, 5000, 0)
    assert tso.bound_to_save(5000, 0) == 6000
    tso.on_saved(6000)
    assert tso.bound_to_save(5000, 0) is None
    assert tso.bound_to_save(5499, 499 * MS) is None
    assert tso.bound_to_save(5500, 500 * MS) == 6500
    assert tso.bound_to_save(5600, 600 * MS) is None
    tso.on_save_failed()
    assert tso.bound_to_save(5600, 600 * MS) == 6600


@given(st.lists(st.tuples(st.integers(1, 30), st.booleans()), max_size=40), st.integers(1, 20))
def test_ids_are_allocated_once(requests, block):
    """Check the ids against a set, with occasional leader changes."""
    ids, end, used_ids = IdAllocator(block), 100, set()
    for count, loses_leadership in requests:
        if loses_leadership:
            ids.drop()
        reservation_size = ids.reservation_size(count)
        if reservation_size is not None:
            ids.add_block(end, end + reservation_size)
            end += reservation_size
        last = ids.take(count)
        assert last is not None
        new_ids = set(range(last - count + 1, last + 1))
        assert not new_ids & used_ids
        assert max(new_ids) < end
        used_ids |= new_ids


@given(st.integers(0, 2**63))
def test_a_timestamp_consists_of_two_parts(ts):
    physical, logical = split_ts(ts)
    assert 0 <= logical <= MAX_LOGICAL
    assert compose_ts(physical, logical) == ts


@pytest.mark.parametrize("break_it", ["_reserve", "on_saved"])
def test_the_model_finds_broken_oracles(break_it):
    class Broken(Tso):
        pass

    if break_it == "_reserve":
        Broken._reserve = lambda self, count: self._logical + count
    else:
        Broken.on_saved = lambda self, until_ms: super(Broken, self).on_saved(until_ms + 50_000)
    model = Model(Broken)
    script = [("elect", 0, False), ("save", 0), ("stored", 0), ("jump", 0, 20_000)]
    script += [("request", 0, 1), ("request", 0, 1), ("serve", 0)]
    with pytest.raises(AssertionError, match=r"allocated twice|not below"):
        model.play(script)
