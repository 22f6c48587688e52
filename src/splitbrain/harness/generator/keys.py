"""Generators that work on independent keys, either in sequence or concurrently.

Linearizability is checked separately for each key, and the cost grows with the length of the key's
history. A long test therefore uses many keys, each for a few hundred operations.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

import msgspec

from splitbrain.contracts.generator import PENDING, PSEUDO, Context, Emit, Generator, Offer
from splitbrain.errors import HarnessError
from splitbrain.harness.generator.choice import Layout, layout
from splitbrain.harness.generator.lift import Lazy, Wrapper, elements_of, lift
from splitbrain.history.op import Op

_KEY_LIMIT = 10_000

MakeGenerator = Callable[[Any], Any]


class Keyed(Wrapper, frozen=True):
    """Sets the key on every operation, and passes on only the events for that key."""

    key: Any

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        op = offer.op
        if op.f not in PSEUDO:
            op = Op(
                time_ns=op.time_ns, process=op.process, type=op.type, f=op.f, key=self.key,
                value=op.value, node=op.node, error=op.error, ext=op.ext,
            )  # fmt: skip
        return Emit(op, Keyed(offer.next, self.key))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return super().update(test, ctx, event) if event.key == self.key else self


def sequential_keys(keys: Iterable[Any], make: MakeGenerator) -> Generator:
    """Run the generator ``make(key)`` for each key in turn, with all threads on the same key.

    >>> from splitbrain.harness.generator import invocations
    >>> ops = invocations(sequential_keys(["x", "y"], lambda key: [{"f": "r"}, {"f": "w"}]))
    >>> [(op.key, op.f) for op in ops]
    [('x', 'r'), ('x', 'w'), ('y', 'r'), ('y', 'w')]
    """
    source = elements_of(keys)

    def generators() -> Iterator[Generator]:
        head_and_tail = source.split()
        while head_and_tail is not None:
            key, tail = head_and_tail
            yield Keyed(lift(make(key)), key)
            head_and_tail = tail.split()

    return lift(generators())


class ConcurrentKeys(msgspec.Struct, frozen=True):
    """Groups of ``size`` threads with one key each. ``active`` holds each group's generator."""

    size: int
    keys: Lazy
    make: MakeGenerator
    active: tuple[Generator | None, ...] = ()

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the earliest operation of any group with a free thread, with random ties."""
        process = ctx.some_free_process()
        if process is None:
            return PENDING
        groups = self._groups(ctx)
        group_count = len(groups.masks) - 1
        keys = self.keys
        active = list(self.active or (None,) * group_count)
        first_group = groups.group_of[ctx.thread(process) + 1]
        best: Emit | None = None
        best_group = 0
        any_pending = False
        for step in range(group_count):
            group = (first_group + step) % group_count
            group_ctx = ctx.restrict(groups.masks[group])
            if not group_ctx.free_mask:
                any_pending = True
                continue
            offer, keys, active[group] = self._group_offer(test, group_ctx, active[group], keys)
            if offer is PENDING:
                any_pending = True
            elif offer is not None and (best is None or offer.op.time_ns < best.op.time_ns):
                best, best_group = offer, group
                if offer.op.time_ns <= ctx.time_ns:
                    break
            elif offer is None and group_ctx.free_mask != group_ctx.mask:
                any_pending = True
        if best is None:
            return PENDING if any_pending else None
        # Other groups keep the keys that they have just taken, even though their offers are unused.
        active[best_group] = best.next
        return Emit(best.op, ConcurrentKeys(self.size, keys, self.make, tuple(active)))

    def _group_offer(
        self, test: Mapping[str, Any], ctx: Context, generator: Generator | None, keys: Lazy
    ) -> tuple[Offer, Lazy, Generator | None]:
        """Return one group's offer, moving to the next key if its generator is exhausted."""
        for _ in range(_KEY_LIMIT):
            if generator is None:
                head_and_tail = keys.split()
                if head_and_tail is None:
                    return None, keys, None
                key, keys = head_and_tail
                generator = Keyed(lift(self.make(key)), key)
            offer = generator.op(test, ctx)
            if offer is not None:
                return offer, keys, generator
            generator = None
        raise HarnessError(
            f"concurrent_keys cannot continue, because the generators for {_KEY_LIMIT} keys "
            "in a row produced no operations"
        )

    def _groups(self, ctx: Context) -> Layout:
        threads = ctx.mask.bit_count()
        if threads % self.size or not threads:
            raise HarnessError(
                f"concurrent_keys: {threads} threads cannot be divided into groups of "
                f"{self.size}. Set the concurrency to a multiple of {self.size}"
            )
        return layout(ctx.mask, (self.size,) * (threads // self.size))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass the event to the generator of the thread's group, if it has the event's key."""
        if not self.active:
            return self
        groups = self._groups(ctx)
        group = groups.group_of.get(ctx.thread(event.process) + 1)
        generator = None if group is None else self.active[group]
        if group is None or generator is None:
            return self
        next_generator = generator.update(test, ctx.restrict(groups.masks[group]), event)
        if next_generator is generator:
            return self
        active = (*self.active[:group], next_generator, *self.active[group + 1 :])
        return ConcurrentKeys(self.size, self.keys, self.make, active)


def concurrent_keys(
    threads_per_key: int, keys: Iterable[Any], make: MakeGenerator
) -> Generator:
    """Divide the threads into groups that work on different keys concurrently.

    Each group of threads takes a key and runs the generator ``make(key)``. The ``key`` field of its
    operations is set to that key. When the generator is exhausted, the group takes the next key.
    The number of threads must be a multiple of ``threads_per_key``. Wrap the result in ``clients``
    so that the nemesis thread, which injects faults, is not counted as one of the threads.

    >>> from splitbrain.harness.generator import clients, invocations, limit
    >>> gen = concurrent_keys(2, ["x", "y", "z"], lambda key: limit(3, lambda: {"f": "r"}))
    >>> ops = invocations(clients(gen), concurrency=4)
    >>> sorted(op.key for op in ops)
    ['x', 'x', 'x', 'y', 'y', 'y', 'z', 'z', 'z']
    """
    if threads_per_key < 1:
        raise HarnessError(
            f"concurrent_keys: threads_per_key must be at least 1, not {threads_per_key}"
        )
    return ConcurrentKeys(threads_per_key, elements_of(keys), make)
