"""Combinators that repeat a generator, or limit its operations, duration or concurrency."""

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
    """Yields at most ``remaining`` more operations."""

    remaining: int

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        return None if self.remaining <= 0 else super().op(test, ctx)

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        return Emit(offer.op, Limit(offer.next, self.remaining - 1))


def limit(count: int, generator: Any) -> Generator:
    """Yield at most ``count`` operations from the generator.

    >>> from splitbrain.harness.generator import invocations
    >>> len(invocations(limit(3, lambda: {"f": "read"})))
    3
    """
    return Limit(lift(generator), count)


def once(generator: Any) -> Generator:
    """Yield only the generator's first operation.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.f for op in invocations(once([{"f": "a"}, {"f": "b"}]))]
    ['a']
    """
    return Limit(lift(generator), 1)


class Repeat(Wrapper, frozen=True):
    """Repeats the first operation by never advancing the wrapped generator."""

    remaining: int | None

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        is_over = self.remaining is not None and self.remaining <= 0
        return None if is_over else super().op(test, ctx)

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        if self.remaining is None:
            return Emit(offer.op, self)
        return Emit(offer.op, Repeat(self.generator, self.remaining - 1))


def repeat(generator: Any, *, times: int | None = None) -> Generator:
    """Repeat the generator's first operation forever, or ``times`` times if that is given.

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
        """Return the current round's next operation, or the next round's first."""
        offer = self.current.op(test, ctx)
        remaining = self.remaining
        if offer is None and (remaining is None or remaining > 0):
            # An empty round ends the cycle, which would otherwise loop forever.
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
    """Restart the generator whenever it is exhausted, forever or for ``times`` rounds in total.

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
    """Stop yielding operations once ``seconds`` have passed since the first operation.

    Operations that are still running when the time limit is reached are not interrupted.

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
    """Stop the generator before it uses more than ``count`` distinct processes (logical clients).

    When the outcome of an operation is unknown, its process (logical client) is replaced with a new
    one. The operation could still take effect at any later time, so a checker's work grows
    exponentially with the number of such operations. Limiting the number of processes also limits
    the number of these operations, which keeps the check fast.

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
        """Return the generator's next operation, or PENDING while the limit is reached."""
        # ``in_flight`` may be out of date, because some combinators (such as mix) do not forward
        # events.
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
        """Remove a completed operation from ``in_flight``."""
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
    """Keep at most ``count`` of the generator's operations in flight at the same time.

    Use ``concurrency_limit`` for operations that are expensive or must not overlap, such as scans
    or schema changes.

    >>> from splitbrain.harness.generator import clients, repeat, simulate
    >>> gen = clients(concurrency_limit(2, repeat({"f": "scan"}, times=4)))
    >>> [op.type[0] for op in simulate(gen, concurrency=9)]
    ['i', 'i', 'o', 'o', 'i', 'i', 'o', 'o']
    """
    if count < 1:
        raise HarnessError(f"concurrency_limit: count must be at least 1, not {count}")
    return ConcurrencyLimit(count, lift(generator))


class UntilOk(msgspec.Struct, frozen=True):
    """Ends as soon as one of its operations completes with ok."""

    generator: Generator
    in_flight: frozenset[int] = frozenset()
    has_succeeded: bool = False

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the generator's next operation, or None once one has succeeded."""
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
    """Yield the generator's operations until one of them completes with ``ok``.

    >>> from splitbrain.harness.generator import imperfect, on_threads, repeat, simulate
    >>> gen = on_threads({0}, until_ok(repeat({"f": "read"})))
    >>> history = simulate(gen, completion=imperfect)
    >>> [op.type for op in history].count("ok"), history[-1].type
    (1, 'ok')
    """
    return UntilOk(lift(generator))
