"""Contexts are immutable, and choose free threads fairly."""

import collections

from splitbrain.env.random import Random
from splitbrain.harness.context import Context, _nth_bit, bits, thread_bit, threads_of


def stream(seed=0):
    return Random(seed).stream("test")


def test_nth_bit_agrees_with_bits():
    draws = stream()
    for _ in range(500):
        mask = draws.getrandbits(draws.randint(1, 130)) or 1
        assert [_nth_bit(mask, n) for n in range(mask.bit_count())] == list(bits(mask))


def test_restricting_narrows_threads_and_free_threads():
    ctx = Context.start(4, stream()).with_busy(2)
    narrow = ctx.restrict(thread_bit(2) | thread_bit(3))
    assert narrow.threads == (2, 3)
    assert narrow.free_threads == (3,)
    assert narrow.with_free(0).free_threads == (3,)  # not a thread of this context
    assert threads_of(narrow.restrict(thread_bit(0)).mask) == ()


def test_every_free_process_has_an_equal_chance():
    ctx = Context.start(50, stream()).with_busy(-1)
    for thread in range(0, 50, 2):
        ctx = ctx.with_busy(thread)
    counts = collections.Counter(ctx.some_free_process() for _ in range(10_000))
    assert sorted(counts) == list(range(1, 50, 2))
    assert all(320 < count < 480 for count in counts.values())  # 400 expected


def test_no_free_process_when_all_threads_are_busy():
    ctx = Context.start(1, stream(), nemesis=False).with_busy(0)
    assert ctx.some_free_process() is None
