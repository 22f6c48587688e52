"""Combinators that assign generators to threads: to a subset, to each one, or to groups."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import lru_cache
from typing import Any

import msgspec

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.errors import HarnessError
from splitbrain.harness.context import CLIENTS, NEMESIS_ONLY, bits, thread_bit
from splitbrain.harness.generator.choice import AnyOf, layout, replace_at
from splitbrain.harness.generator.lift import lift
from splitbrain.history.op import Op

Predicate = Callable[[int], bool]


@lru_cache(maxsize=1024)
def _matching_mask(predicate: Predicate, mask: int) -> int:
    return sum(1 << position for position in bits(mask) if predicate(position - 1))


class OnThreads(msgspec.Struct, frozen=True):
    """Restricts a generator to the threads that match ``predicate`` or are in ``mask``."""

    generator: Generator
    mask: int
    predicate: Predicate | None = None

    def _restrict(self, ctx: Context) -> Context:
        mask = self.mask if self.predicate is None else _matching_mask(self.predicate, ctx.mask)
        return ctx.restrict(mask)

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the generator's next operation, or PENDING while all its threads are busy."""
        own_ctx = self._restrict(ctx)
        if not own_ctx.free_mask:
            return PENDING
        offer = self.generator.op(test, own_ctx)
        if offer is None or offer is PENDING:
            return offer
        return Emit(offer.op, OnThreads(offer.next, self.mask, self.predicate))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Forward the event if it belongs to one of the generator's threads."""
        own_ctx = self._restrict(ctx)
        if not own_ctx.mask & thread_bit(ctx.thread(event.process)):
            return self
        next_generator = self.generator.update(test, own_ctx, event)
        if next_generator is self.generator:
            return self
        return OnThreads(next_generator, self.mask, self.predicate)


def on_threads(threads: Predicate | Collection[int], generator: Any) -> Generator:
    """Run a generator only on the threads that are in a given set or satisfy a given predicate.

    >>> from splitbrain.harness.generator import invocations, repeat
    >>> ops = invocations(on_threads({1, 2}, repeat({"f": "r"}, times=9)), concurrency=4)
    >>> sorted({op.process for op in ops})
    [1, 2]
    """
    if callable(threads):
        return OnThreads(lift(generator), -1, threads)
    mask = 0
    for thread in threads:
        mask |= thread_bit(thread)
    return OnThreads(lift(generator), mask)


def clients(generator: Any, nemesis_generator: Any = None) -> Generator:
    """Restrict a generator to the client threads.

    If ``nemesis_generator`` is given, it runs at the same time on the nemesis thread, which is the
    thread that injects faults.

    >>> from splitbrain.harness.generator import invocations, limit
    >>> ops = invocations(clients([{"f": "r"}] * 3, {"f": "start-kill"}), concurrency=2)
    >>> sorted(op.f for op in ops if op.process >= 0), [op.f for op in ops if op.process < 0]
    (['r', 'r', 'r'], ['start-kill'])
    """
    on_clients = OnThreads(lift(generator), CLIENTS)
    if nemesis_generator is None:
        return on_clients
    return AnyOf((on_clients, OnThreads(lift(nemesis_generator), NEMESIS_ONLY)))


def nemesis(generator: Any, client_generator: Any = None) -> Generator:
    """Restrict a generator to the nemesis thread, which is the thread that injects faults.

    If ``client_generator`` is given, it runs concurrently on the client threads.

    >>> from splitbrain.harness.generator import invocations
    >>> [(op.process, op.type) for op in invocations(nemesis({"f": "start-kill"}))]
    [(-1, 'info')]
    """
    on_nemesis = OnThreads(lift(generator), NEMESIS_ONLY)
    if client_generator is None:
        return on_nemesis
    return AnyOf((on_nemesis, OnThreads(lift(client_generator), CLIENTS)))


def _free_positions(ctx: Context) -> tuple[int, ...]:
    """Return the free threads' positions, starting from a random one for fairness."""
    free = ctx.free_mask
    process = ctx.some_free_process()
    assert process is not None
    start = ctx.thread(process) + 1
    lower_mask = free & ((1 << start) - 1)
    return bits(free ^ lower_mask) + bits(lower_mask)


class EachThread(msgspec.Struct, frozen=True):
    """Keeps a copy of ``original`` per thread position. ``copies`` is empty until first use."""

    original: Generator
    copies: tuple[Generator, ...] = ()

    def _copies(self, ctx: Context) -> tuple[Generator, ...]:
        return self.copies or (self.original,) * ctx.mask.bit_length()

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the earliest operation among the copies of the free threads."""
        if not ctx.free_mask:
            return PENDING
        copies = self._copies(ctx)
        best: Emit | None = None
        best_position = pending_copies = 0
        for position in _free_positions(ctx):
            offer = copies[position].op(test, ctx.restrict(1 << position))
            if offer is PENDING:
                pending_copies += 1
            elif offer is not None and (best is None or offer.op.time_ns < best.op.time_ns):
                best, best_position = offer, position
                if offer.op.time_ns <= ctx.time_ns:
                    break
        if best is not None:
            return Emit(
                best.op, EachThread(self.original, replace_at(copies, best_position, best.next))
            )
        return PENDING if pending_copies or ctx.free_mask != ctx.mask else None

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to its thread's copy."""
        position = ctx.thread(event.process) + 1
        copies = self._copies(ctx)
        if position >= len(copies):
            return self
        next_generator = copies[position].update(test, ctx.restrict(1 << position), event)
        if next_generator is copies[position]:
            return self
        return EachThread(self.original, replace_at(copies, position, next_generator))


def each_thread(generator: Any) -> Generator:
    """Run an independent copy of the generator on each thread.

    >>> from splitbrain.harness.generator import clients, invocations
    >>> ops = invocations(clients(each_thread([{"f": "a"}, {"f": "b"}])), concurrency=3)
    >>> sorted((op.process, op.f) for op in ops)
    [(0, 'a'), (0, 'b'), (1, 'a'), (1, 'b'), (2, 'a'), (2, 'b')]
    """
    return EachThread(lift(generator))


class EachProcess(msgspec.Struct, frozen=True):
    """Keeps a copy of ``original`` per process, indexed by the position of its thread."""

    original: Generator
    copies: tuple[Generator, ...] = ()
    owners: tuple[int | None, ...] = ()

    def _with_current_owners(self, ctx: Context) -> EachProcess:
        """Reset the copy of each thread whose process has changed."""
        width = ctx.mask.bit_length()
        owners = self.owners or (None,) * width
        copies = list(self.copies or (self.original,) * width)
        processes = tuple(
            ctx.process(position - 1) if ctx.mask >> position & 1 else None
            for position in range(width)
        )
        if processes == owners:
            return self
        for position, (process, owner) in enumerate(zip(processes, owners, strict=True)):
            if process != owner:
                copies[position] = self.original
        return EachProcess(self.original, tuple(copies), processes)

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the earliest operation among the copies of the free processes."""
        current = self._with_current_owners(ctx)
        offer = EachThread(self.original, current.copies).op(test, ctx)
        if offer is None or offer is PENDING:
            return offer
        assert isinstance(offer.next, EachThread)
        return Emit(offer.op, EachProcess(self.original, offer.next.copies, current.owners))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to its process's copy."""
        current = self._with_current_owners(ctx)
        position = ctx.thread(event.process) + 1
        if position >= len(current.owners) or current.owners[position] != event.process:
            return self
        next_generator = current.copies[position].update(
            test, ctx.restrict(1 << position), event
        )
        if next_generator is current.copies[position]:
            return self
        copies = replace_at(current.copies, position, next_generator)
        return EachProcess(self.original, copies, current.owners)


def each_process(generator: Any) -> Generator:
    """Run an independent copy of the generator for each process (each logical client).

    After an operation whose outcome is unknown, the thread that ran it continues as a new logical
    client, called a process. The new process runs the generator from the beginning. Use
    ``each_process`` for steps that every new client must repeat, such as logging in.

    >>> from splitbrain.harness.generator import clients, invocations, limit, perfect_info
    >>> gen = clients(limit(6, each_process([{"f": "login"}, {"f": "read"}])))
    >>> [op.f for op in invocations(gen, concurrency=2)]
    ['login', 'login', 'read', 'read']
    >>> {op.f for op in invocations(gen, concurrency=2, completion=perfect_info)}
    {'login'}
    """
    return EachProcess(lift(generator))


class Reserve(msgspec.Struct, frozen=True):
    """Assigns generators to fixed-size groups of threads. The last gets the remaining threads."""

    sizes: tuple[int, ...]
    generators: tuple[Generator, ...]

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the earliest operation of any group that has a free thread."""
        process = ctx.some_free_process()
        if process is None:
            return PENDING
        groups = layout(ctx.mask, self.sizes)
        first_group = groups.group_of[ctx.thread(process) + 1]
        group_count = len(self.generators)
        best: Emit | None = None
        best_group = 0
        any_pending = False
        for step in range(group_count):
            group = (first_group + step) % group_count
            group_ctx = ctx.restrict(groups.masks[group])
            if not group_ctx.free_mask:
                any_pending = any_pending or group_ctx.mask != 0
                continue
            offer = self.generators[group].op(test, group_ctx)
            if offer is PENDING:
                any_pending = True
            elif offer is not None and (best is None or offer.op.time_ns < best.op.time_ns):
                best, best_group = offer, group
                if offer.op.time_ns <= ctx.time_ns:
                    break
        if best is not None:
            return Emit(
                best.op, Reserve(self.sizes, replace_at(self.generators, best_group, best.next))
            )
        return PENDING if any_pending else None

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        groups = layout(ctx.mask, self.sizes)
        group = groups.group_of.get(ctx.thread(event.process) + 1)
        if group is None:
            return self
        generator = self.generators[group]
        next_generator = generator.update(test, ctx.restrict(groups.masks[group]), event)
        if next_generator is generator:
            return self
        return Reserve(self.sizes, replace_at(self.generators, group, next_generator))


def reserve(*shares: Any) -> Generator:
    """Dedicate fixed numbers of threads to different generators.

    ``reserve(2, a, 3, b, rest)`` runs ``a`` on two threads, ``b`` on the next three, and ``rest``
    on all remaining threads.

    >>> from splitbrain.harness.generator import clients, invocations, repeat
    >>> gen = reserve(1, repeat({"f": "w"}, times=5), repeat({"f": "r"}, times=5))
    >>> ops = invocations(clients(gen), concurrency=3)
    >>> sorted({(op.f, op.process) for op in ops})
    [('r', 1), ('r', 2), ('w', 0)]
    """
    if len(shares) % 2 == 0:
        raise HarnessError(
            f"reserve was called with {len(shares)} arguments, but needs an odd number: pairs "
            "of a thread count and a generator, and then one generator for the remaining "
            "threads, as in reserve(2, a, rest)"
        )
    sizes = shares[0:-1:2]
    for size in sizes:
        if not isinstance(size, int) or size < 1:
            raise HarnessError(
                f"reserve: invalid thread count {size!r}: expected a positive integer"
            )
    return Reserve(sizes, tuple(lift(share) for share in (*shares[1:-1:2], shares[-1])))
