"""How often, how long, how many: limit, repeat, cycle, time_limit, concurrency_limit, until_ok ..."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.errors import HarnessError
from splitbrain.harness.generator.lift import Wrapper, lift
from splitbrain.history.op import Op

_SECOND = 1_000_000_000


class Limit(Wrapper, frozen=True):
    """At most ``remaining`` more operations."""

    remaining: int

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        return None if self.remaining <= 0 else super().op(test, ctx)

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        return Emit(offer.op, Limit(offer.next, self.remaining - 1))


def limit(count: int, generator: Any) -> Generator:
    """At most ``count`` operations.

    >>> from splitbrain.harness.generator import invocations
    >>> len(invocations(limit(3, lambda: {"f": "read"})))
    3
    """
    return Limit(lift(generator), count)


def once(generator: Any) -> Generator:
    """The first operation only.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.f for op in invocations(once([{"f": "a"}, {"f": "b"}]))]
    ['a']
    """
    return Limit(lift(generator), 1)


class Repeat(Wrapper, frozen=True):
    """Repeats the first operation: the generator itself never advances."""

    remaining: int | None

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        is_over = self.remaining is not None and self.remaining <= 0
        return None if is_over else super().op(test, ctx)

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        if self.remaining is None:
            return Emit(offer.op, self)
        return Emit(offer.op, Repeat(self.generator, self.remaining - 1))


def repeat(generator: Any, *, times: int | None = None) -> Generator:
    """The generator's first operation again and again: for ever, or so many times.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.f for op in invocations(repeat([{"f": "a"}, {"f": "b"}], times=3))]
    ['a', 'a', 'a']
    """
    return Repeat(lift(generator), times)


class Cycle(msgspec.Struct, frozen=True):
    """Restarts the generator each time it is exhausted, for ``remaining`` more rounds."""

    original: Generator
    current: Generator
    remaining: int | None

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The next operation of the current round, or the first one of the next round."""
        offer = self.current.op(test, ctx)
        remaining = self.remaining
        if offer is None and (remaining is None or remaining > 0):
            # A round that yields nothing ends the cycle, which would otherwise loop for ever.
            offer = self.original.op(test, ctx)
            remaining = None if remaining is None else remaining - 1
        if offer is None or offer is PENDING:
            return offer
        return Emit(offer.op, Cycle(self.original, offer.next, remaining))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to the current round."""
        next_generator = self.current.update(test, ctx, event)
        if next_generator is self.current:
            return self
        return Cycle(self.original, next_generator, self.remaining)


def cycle(generator: Any, *, times: int | None = None) -> Generator:
    """From the beginning again whenever it is exhausted: for ever, or so many rounds in all.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.f for op in invocations(cycle([{"f": "a"}, {"f": "b"}], times=2))]
    ['a', 'b', 'a', 'b']
    """
    original = lift(generator)
    return Cycle(original, original, None if times is None else times - 1)


class TimeLimit(Wrapper, frozen=True):
    """Ends when ``span_ns`` have passed since its first operation."""

    span_ns: int
    end_ns: int | None = None

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        is_over = self.end_ns is not None and ctx.time_ns >= self.end_ns
        return None if is_over else super().op(test, ctx)

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        end_ns = offer.op.time_ns + self.span_ns if self.end_ns is None else self.end_ns
        if offer.op.time_ns >= end_ns:
            return None
        return Emit(offer.op, TimeLimit(offer.next, self.span_ns, end_ns))


def time_limit(seconds: float, generator: Any) -> Generator:
    """Ends so many seconds after its first operation; one that is in flight then is not cut off.

    >>> from splitbrain.harness.generator import delay, invocations, repeat
    >>> ops = invocations(time_limit(3, delay(1, repeat({"f": "read"}))))
    >>> [op.time_ns // 10**9 for op in ops]
    [0, 1, 2]
    """
    return TimeLimit(lift(generator), round(seconds * _SECOND))


class ProcessLimit(Wrapper, frozen=True):
    """Ends before the first operation that would exceed the limit of distinct processes."""

    count: int
    processes: frozenset[int] = frozenset()

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        processes = self.processes | {offer.op.process}
        if len(processes) > self.count:
            return None
        return Emit(offer.op, ProcessLimit(offer.next, self.count, processes))


def process_limit(count: int, generator: Any) -> Generator:
    """Ends once ``count`` distinct processes have been used.

    Each operation whose outcome is unknown makes a new process and stays concurrent for ever; a
    checker's work grows exponentially with their number, and this bounds it.

    >>> from splitbrain.harness.generator import clients, invocations, perfect_info, repeat
    >>> gen = clients(process_limit(5, repeat({"f": "read"})))
    >>> ops = invocations(gen, concurrency=2, completion=perfect_info)
    >>> len({op.process for op in ops}) <= 5
    True
    """
    return ProcessLimit(lift(generator), count)


class ConcurrencyLimit(msgspec.Struct, frozen=True):
    """Pending while ``count`` of its own operations are in flight."""

    count: int
    generator: Generator
    in_flight: frozenset[int] = frozenset()

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The generator's operation; pending while the limit is reached."""
        # ``in_flight`` may be outdated: some combinators (mix) do not pass events on.
        in_flight = frozenset(process for process in self.in_flight if _busy(ctx, process))
        if len(in_flight) >= self.count:
            return PENDING
        offer = self.generator.op(test, ctx)
        if offer is None or offer is PENDING:
            return offer
        next_generator = ConcurrencyLimit(
            self.count, offer.next, in_flight | {offer.op.process}
        )
        return Emit(offer.op, next_generator)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Remove the operation from ``in_flight`` when it has ended."""
        next_generator = self.generator.update(test, ctx, event)
        in_flight = self.in_flight
        if event.process in in_flight and not _busy(ctx, event.process):
            in_flight = in_flight - {event.process}
        elif next_generator is self.generator:
            return self
        return ConcurrencyLimit(self.count, next_generator, in_flight)


def _busy(ctx: Context, process: int) -> bool:
    thread = ctx.thread(process)
    return not (ctx.free_mask >> (thread + 1)) & 1 and ctx.process(thread) == process


def concurrency_limit(count: int, generator: Any) -> Generator:
    """At most ``count`` of its operations in flight at once, whatever the concurrency of the test.

    For what is costly or must not meet itself, such as a scan or a change of the schema.

    >>> from splitbrain.harness.generator import clients, repeat, simulate
    >>> gen = clients(concurrency_limit(2, repeat({"f": "scan"}, times=4)))
    >>> [op.type[0] for op in simulate(gen, concurrency=9)]
    ['i', 'i', 'o', 'o', 'i', 'i', 'o', 'o']
    """
    if count < 1:
        raise HarnessError(f"concurrency_limit: {count} operations at once; give at least 1")
    return ConcurrencyLimit(count, lift(generator))


class UntilOk(msgspec.Struct, frozen=True):
    """Ends as soon as one of the operations that it yielded is ok."""

    generator: Generator
    in_flight: frozenset[int] = frozenset()
    has_succeeded: bool = False

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The generator's operation, unless one has succeeded."""
        if self.has_succeeded:
            return None
        offer = self.generator.op(test, ctx)
        if offer is None or offer is PENDING:
            return offer
        return Emit(offer.op, UntilOk(offer.next, self.in_flight | {offer.op.process}))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Record whether an operation of this generator has succeeded."""
        next_generator = self.generator.update(test, ctx, event)
        in_flight, has_succeeded = self.in_flight, self.has_succeeded
        if event.type != "invoke" and event.process in in_flight:
            in_flight = in_flight - {event.process}
            has_succeeded = has_succeeded or event.type == "ok"
        elif next_generator is self.generator:
            return self
        return UntilOk(next_generator, in_flight, has_succeeded)


def until_ok(generator: Any) -> Generator:
    """Operations until one of them is ok.

    >>> from splitbrain.harness.generator import imperfect, on_threads, repeat, simulate
    >>> gen = on_threads({0}, until_ok(repeat({"f": "read"})))
    >>> history = simulate(gen, completion=imperfect)
    >>> [op.type for op in history].count("ok"), history[-1].type
    (1, 'ok')
    """
    return UntilOk(lift(generator))
