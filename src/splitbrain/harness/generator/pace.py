"""Combinators that control when operations happen.

To delay an operation, a generator offers it with a time in the future. The interpreter waits until
that time, and polls the generator again if an event occurs first.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.errors import HarnessError
from splitbrain.harness.generator.choice import lift_arms, replace_at
from splitbrain.harness.generator.lift import One, Wrapper, concat, lift
from splitbrain.history.op import Op

_SECOND = 1_000_000_000
_KEY_ATTEMPTS = 12
"""A burst discards at most this many offers to find one for its key."""


def at_time(op: Op, time_ns: int) -> Op:
    """Return a copy of the operation with a different time."""
    return Op(
        time_ns=time_ns, process=op.process, type=op.type, f=op.f, key=op.key,
        value=op.value, node=op.node, error=op.error, ext=op.ext,
    )  # fmt: skip


class Stagger(Wrapper, frozen=True):
    """Spaces operations by random gaps, uniform in [0, 2 x mean), across all threads."""

    mean_ns: float
    next_ns: int | None = None

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        """Delay the operation until the next drawn time."""
        op = offer.op
        due_ns = self.next_ns
        if due_ns is None or due_ns <= op.time_ns:
            due_ns = op.time_ns
        else:
            op = at_time(op, due_ns)
        gap_ns = int(ctx.random.random() * 2.0 * self.mean_ns)
        return Emit(op, Stagger(offer.next, self.mean_ns, due_ns + gap_ns))


class Bursts(Wrapper, frozen=True):
    """Starts about ``size`` operations at a time, on one key, with a mean gap of ``mean_ns`` each.

    >>> from splitbrain.harness.generator import invocations
    >>> reads = lift(lambda test, ctx: {"f": "read", "key": ctx.random.randrange(2)})
    >>> ops = invocations(Bursts(reads, _SECOND, 2), max_ops=1000)
    >>> round(ops[-1].time_ns / _SECOND, -3), len({(op.time_ns, op.key) for op in ops}) < 700
    (1000.0, True)
    """

    mean_ns: float
    size: int
    next_ns: int = 0
    key: Any = None

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        for _ in range(_KEY_ATTEMPTS):
            offer = self.generator.op(test, ctx)
            if offer is None or offer is PENDING:
                return offer
            if self.key is None or offer.op.key in (self.key, None):
                break
        assert isinstance(offer, Emit)
        op = at_time(offer.op, max(offer.op.time_ns, self.next_ns))
        key, next_ns = op.key, op.time_ns
        if ctx.random.random() * self.size < 1:
            key, next_ns = (
                None,
                next_ns + int(ctx.random.random() * 2 * self.size * self.mean_ns),
            )
        return Emit(op, Bursts(offer.next, self.mean_ns, self.size, next_ns, key))


def stagger(seconds: float, generator: Any) -> Generator:
    """Space operations at random intervals that average ``seconds``.

    Each interval is chosen uniformly at random between 0 and ``2 * seconds``. The rate applies to
    all threads together, so ``stagger(1 / 100, g)`` yields about 100 operations per second at any
    concurrency. If operations are delayed because all threads are busy, the generator does not
    speed up afterward to make up for them.

    >>> from splitbrain.harness.generator import invocations, repeat
    >>> ops = invocations(stagger(0.1, repeat({"f": "read"})), max_ops=1000)
    >>> 90 < ops[-1].time_ns / 10**9 < 110
    True
    """
    return Stagger(lift(generator), seconds * _SECOND)


class Delay(Wrapper, frozen=True):
    """Spaces operations exactly ``gap_ns`` apart. A late operation does not shift later ones."""

    gap_ns: int
    next_ns: int | None = None

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        """Delay the operation until its regular time."""
        op = offer.op
        due_ns = op.time_ns if self.next_ns is None else self.next_ns
        if due_ns > op.time_ns:
            op = at_time(op, due_ns)
        return Emit(op, Delay(offer.next, self.gap_ns, due_ns + self.gap_ns))


def delay(seconds: float, generator: Any) -> Generator:
    """Schedule operations at fixed intervals of ``seconds``.

    If one operation starts late, the following operations are not postponed. They remain due at
    their originally scheduled times.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.time_ns / 10**9 for op in invocations(delay(0.5, [{"f": "read"}] * 4))]
    [0.0, 0.5, 1.0, 1.5]
    """
    return Delay(lift(generator), round(seconds * _SECOND))


def sleep(seconds: float) -> Generator:
    """Make one free thread sleep for ``seconds``. Nothing is recorded in the history.

    >>> from splitbrain.harness.generator import concat, invocations, on_threads
    >>> gen = on_threads({0}, [{"f": "a"}, sleep(3), {"f": "b"}])
    >>> [(op.f, op.time_ns // 10**9) for op in invocations(gen)]
    [('a', 0), ('b', 3)]
    """
    return One("sleep", value=float(seconds))


def log(text: str) -> Generator:
    """Write a message to the test's event log. Nothing is recorded in the history.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.f for op in invocations([log("begin"), {"f": "read"}])]
    ['read']
    """
    return One("log", value=text)


class CycleTimes(msgspec.Struct, frozen=True):
    """Gives each generator a recurring time window. The first starts at ``start_ns``."""

    spans_ns: tuple[int, ...]
    generators: tuple[Generator, ...]
    start_ns: int | None = None

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the next operation from the current window or the first non-empty one after it."""
        start_ns = ctx.time_ns if self.start_ns is None else self.start_ns
        count = len(self.spans_ns)
        first_window, window_end_ns = self._window(ctx.time_ns - start_ns)
        time_ns, exhausted = ctx.time_ns, 0
        for step in range(count + 1):
            window = (first_window + step) % count
            offer = self.generators[window].op(test, ctx if not step else ctx.at(time_ns))
            if offer is PENDING:
                return PENDING
            if offer is None:
                exhausted += 1
            elif offer.op.time_ns < start_ns + window_end_ns:
                return self._emit(offer, window, start_ns, ctx)
            time_ns = start_ns + window_end_ns
            window_end_ns += self.spans_ns[(window + 1) % count]
        return None if exhausted > count - 1 else PENDING

    def _emit(self, offer: Emit, window: int, start_ns: int, ctx: Context) -> Emit:
        if self.start_ns is None and offer.op.time_ns > ctx.time_ns:
            # If an event occurs before the offered time, the offer is discarded, and the start time
            # would be lost with it. A sleep of 0 s is accepted immediately, which fixes the start
            # time.
            pause = One("sleep", value=0.0).op({}, ctx)
            if isinstance(pause, Emit):
                return Emit(pause.op, CycleTimes(self.spans_ns, self.generators, start_ns))
        next_generators = replace_at(self.generators, window, offer.next)
        return Emit(offer.op, CycleTimes(self.spans_ns, next_generators, start_ns))

    def _window(self, passed_ns: int) -> tuple[int, int]:
        """Return the index of the current window, and its end time relative to the start."""
        period_ns = sum(self.spans_ns)
        end_ns = passed_ns // period_ns * period_ns
        for window, span_ns in enumerate(self.spans_ns):
            end_ns += span_ns
            if passed_ns < end_ns:
                return window, end_ns
        raise AssertionError(
            "internal error: cycle_times could not determine which generator should run at "
            "the current time"
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        next_generators = tuple(
            generator.update(test, ctx, event) for generator in self.generators
        )
        return CycleTimes(self.spans_ns, next_generators, self.start_ns)


def cycle_times(*turns: Any) -> Generator:
    """Rotate among generators, running each for a fixed number of seconds.

    ``cycle_times(5, a, 10, b)`` runs ``a`` for 5 seconds and ``b`` for 10 seconds, and then resumes
    ``a`` where it left off. If a generator is exhausted or is None, no operations are produced
    during its turn. The rotation ends when all generators are exhausted.

    >>> from splitbrain.harness.generator import invocations
    >>> gen = cycle_times(2, {"f": "a"}, 3, None, 5, [{"f": "b"}] * 2)
    >>> [(op.f, op.time_ns // 10**9) for op in invocations(gen)]
    [('a', 0), ('b', 5), ('b', 5)]
    """
    spans = tuple(round(seconds * _SECOND) for seconds in turns[0::2])
    if not turns or len(turns) % 2 or min(spans) <= 0:
        raise HarnessError(
            "invalid arguments for cycle_times: expected alternating positive durations and "
            f"generators, as in cycle_times(5, a, 10, b), but got {len(turns)} arguments with "
            f"the durations {turns[0::2]!r}"
        )
    return CycleTimes(spans, tuple(lift(generator) for generator in turns[1::2]))


class Cache(msgspec.Struct, frozen=True):
    """Keeps an offer until ``until_ns``, so that the generator is not polled after every event."""

    keep_ns: int
    generator: Generator
    offer: Emit | None = None
    until_ns: int = -1

    def _cached_offer(self, ctx: Context) -> Emit | None:
        """Return the unexpired cached offer, updated to its thread's current process."""
        offer = self.offer
        if offer is None or ctx.time_ns >= self.until_ns:
            return None
        process = ctx.process(ctx.thread(offer.op.process))
        if process == offer.op.process:
            return offer
        return Emit(msgspec.structs.replace(offer.op, process=process), offer.next)

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the cached offer once its thread is free, or a new offer if none is cached."""
        cached_offer = self._cached_offer(ctx)
        if cached_offer is None:
            offer = self.generator.op(test, ctx)
        elif (ctx.free_mask >> (ctx.thread(cached_offer.op.process) + 1)) & 1:
            offer = cached_offer
        else:
            return PENDING
        if offer is None or offer is PENDING:
            return offer
        op = offer.op if offer.op.time_ns >= ctx.time_ns else at_time(offer.op, ctx.time_ns)
        return Emit(op, Cache(self.keep_ns, offer.next))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to the generator and the cached successor, and refill the cache."""
        next_generator = self.generator.update(test, ctx, event)
        cached_offer, until_ns = self._cached_offer(ctx), self.until_ns
        if cached_offer is not None:
            cached_offer = Emit(cached_offer.op, cached_offer.next.update(test, ctx, event))
        elif ctx.free_mask:
            fresh_offer = next_generator.op(test, ctx)
            cached_offer = fresh_offer if isinstance(fresh_offer, Emit) else None
            until_ns = ctx.time_ns + self.keep_ns
        return Cache(self.keep_ns, next_generator, cached_offer, until_ns)


def cache(seconds: float, generator: Any) -> Generator:
    """Cache the generator's next operation for up to ``seconds``.

    While a generator's next operation is not yet due, splitbrain normally calls the generator again
    after every event in the test, in case the event changes that operation. Use ``cache`` if these
    calls are expensive, for example because the generator chooses among many keys. While an
    operation is cached, events do not change it.

    >>> from splitbrain.harness.generator import any_of, delay, invocations, repeat
    >>> calls = []
    >>> costly = lambda: calls.append(1) or {"f": "scan", "time_ns": 3 * 10**9}
    >>> ops = invocations(any_of(cache(9, costly), delay(0.01, repeat({"f": "r"}))), max_ops=99)
    >>> len(ops), len(calls) < 5
    (99, True)
    """
    return Cache(round(seconds * _SECOND), lift(generator))


class Synchronize(Wrapper, frozen=True):
    """A barrier before ``generator``."""

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return PENDING until all threads are free, and then delegate to the generator."""
        return PENDING if ctx.free_mask != ctx.mask else self.generator.op(test, ctx)


def synchronize(generator: Any) -> Generator:
    """Wait until no operation is in flight, and then run the generator.

    >>> from splitbrain.harness.generator import clients, concat, each_thread, simulate
    >>> gen = clients(concat(each_thread({"f": "a"}), synchronize({"f": "b"})))
    >>> [(op.f, op.type[0]) for op in simulate(gen, concurrency=2)]
    [('a', 'i'), ('a', 'i'), ('a', 'o'), ('a', 'o'), ('b', 'i'), ('b', 'o')]
    """
    return Synchronize(lift(generator))


def phases(*generators: Any) -> Generator:
    """Run the generators in sequence, waiting for all operations to complete between them.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.f for op in invocations(phases([{"f": "write"}] * 2, {"f": "read"}))]
    ['write', 'write', 'read']
    """
    return concat(*(Synchronize(generator) for generator in lift_arms(generators)))


def then(first: Any, second: Any) -> Generator:
    """Run ``first``, wait for its operations to complete, and then run ``second``.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.f for op in invocations(then({"f": "write"}, {"f": "read"}))]
    ['write', 'read']
    """
    return concat(first, synchronize(second))
