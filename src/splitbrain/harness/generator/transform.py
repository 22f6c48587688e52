"""Combinators that transform, filter or observe operations.

Workloads use ``AdaptiveGenerator`` to change operations based on the values that were read.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from splitbrain.contracts.generator import PENDING, PSEUDO, Context, Emit, Generator, Offer
from splitbrain.errors import HarnessError
from splitbrain.harness.generator.lift import Wrapper, lift
from splitbrain.history.op import Op

_DROP_LIMIT = 100_000
_LOG = logging.getLogger("splitbrain.generator")

Change = Callable[[Op], Op]
Handler = Callable[[Generator, Mapping[str, Any], Context, Op], Any]


class Map(Wrapper, frozen=True):
    """Applies a function to each operation, except ``sleep`` and ``log``."""

    change: Change

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        op = offer.op if offer.op.f in PSEUDO else self.change(offer.op)
        return Emit(op, Map(offer.next, self.change))


def map(change: Change, generator: Any) -> Generator:  # noqa: A001  # used as generators.map
    """Replace each operation with ``change(op)``.

    >>> from splitbrain.harness.generator import invocations
    >>> from msgspec.structs import replace
    >>> gen = map(lambda op: replace(op, value=op.value + 1), [{"f": "w", "value": 1}])
    >>> [op.value for op in invocations(gen)]
    [2]
    """
    return Map(lift(generator), change)


def f_map(names: Mapping[str, str], generator: Any) -> Generator:
    """Rename operations by replacing ``f`` with ``names[f]``. Other operations are unchanged.

    >>> from splitbrain.harness.generator import invocations
    >>> [op.f for op in invocations(f_map({"start": "start-kill"}, {"f": "start"}))]
    ['start-kill']
    """
    table = dict(names)

    def rename(op: Op) -> Op:
        new_name = table.get(op.f)
        return op if new_name is None else msgspec.structs.replace(op, f=new_name)

    return Map(lift(generator), rename)


class Filter(Wrapper, frozen=True):
    """Keeps only the operations that satisfy a predicate."""

    keep: Callable[[Op], bool]

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the next operation that satisfies the predicate."""
        generator = self.generator
        for _ in range(_DROP_LIMIT):
            offer = generator.op(test, ctx)
            if offer is None or offer is PENDING:
                return offer
            if offer.op.f in PSEUDO or self.keep(offer.op):
                return Emit(offer.op, Filter(offer.next, self.keep))
            generator = offer.next
        raise HarnessError(
            f"the filter predicate {self.keep!r} rejected {_DROP_LIMIT} operations in a row. "
            "Check that it returns true for some operations"
        )


def filter(keep: Callable[[Op], bool], generator: Any) -> Generator:  # noqa: A001  # used as generators.filter
    """Yield only the operations for which ``keep(op)`` is true.

    >>> from splitbrain.harness.generator import invocations
    >>> gen = filter(lambda op: op.value % 2, [{"f": "w", "value": n} for n in range(5)])
    >>> [op.value for op in invocations(gen)]
    [1, 3]
    """
    return Filter(lift(generator), keep)


class OnUpdate(msgspec.Struct, frozen=True):
    """A generator that ``handler`` can replace on any event."""

    handler: Handler
    generator: Generator

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        offer = self.generator.op(test, ctx)
        if offer is None or offer is PENDING:
            return offer
        return Emit(offer.op, OnUpdate(self.handler, offer.next))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Update the wrapped generator, and then return the handler's result."""
        next_generator = OnUpdate(self.handler, self.generator.update(test, ctx, event))
        return lift(self.handler(next_generator, test, ctx, event))


def on_update(handler: Handler, generator: Any) -> Generator:
    """On each event, replace the generator with the result of ``handler(this, test, ctx, event)``.

    The handler's argument ``this`` is the current generator, which has already received the event.
    If the handler returns ``this``, the generator continues unchanged, and the handler is called
    again for the next event. If it returns another generator, that generator runs instead.

    >>> from splitbrain.harness.generator import invocations, repeat
    >>> stop = lambda this, test, ctx, event: None if event.type == "ok" else this
    >>> len(invocations(on_update(stop, repeat({"f": "read"})), concurrency=3))
    4
    """
    return OnUpdate(handler, lift(generator))


class Trace(msgspec.Struct, frozen=True):
    """Logs each call to a generator, with its result."""

    label: str
    generator: Generator
    sink: Callable[[str], None]

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Log and return the generator's next offer."""
        offer = self.generator.op(test, ctx)
        free = list(ctx.free_threads)
        if offer is None or offer is PENDING:
            self.sink(f"{self.label} op at {ctx.time_ns} free {free}: {offer}")
            return offer
        op = offer.op
        self.sink(
            f"{self.label} op at {ctx.time_ns} free {free}: "
            f"{op.process} {op.f} {op.key} {op.value} at {op.time_ns}"
        )
        return Emit(op, Trace(self.label, offer.next, self.sink))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        self.sink(
            f"{self.label} update at {ctx.time_ns}: "
            f"{event.process} {event.type} {event.f} {event.key} {event.value}"
        )
        next_generator = self.generator.update(test, ctx, event)
        if next_generator is self.generator:
            return self
        return Trace(self.label, next_generator, self.sink)


def trace(
    label: str, generator: Any, *, sink: Callable[[str], None] | None = None
) -> Generator:
    """Log every call to the generator and its result, for debugging.

    Each log message is passed to the function ``sink``. If no ``sink`` is given, messages go to the
    ``splitbrain.generator`` logger.

    >>> from splitbrain.harness.generator import invocations, on_threads
    >>> gen = on_threads({0}, trace("x", {"f": "read"}, sink=print))
    >>> _ = invocations(gen)
    x op at 0 free [0]: 0 read None None at 0
    x update at 0: 0 invoke read None None
    x update at 10: 0 ok read None None
    x op at 10 free [0]: None
    """
    return Trace(label, lift(generator), _LOG.info if sink is None else sink)


class AdaptiveGenerator(msgspec.Struct, frozen=True, kw_only=True):
    """Alters another generator's operations based on earlier events.

    Attributes:
        alter: returns the altered operation, or the same object to leave it unchanged.
        learn: returns the memory after an event, or the same object if nothing has changed.
        postpones: whether an altered operation is inserted before the original one instead of
            replacing it.
    """

    generator: Generator
    alter: Callable[[Op, Any, Context], Op]
    learn: Callable[[Any, Op], Any]
    memory: Any
    postpones: bool = False

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        offer = self.generator.op(test, ctx)
        if not isinstance(offer, Emit):
            return offer
        op = self.alter(offer.op, self.memory, ctx)
        is_postponed = self.postpones and op is not offer.op
        return Emit(op, self._with(self.generator if is_postponed else offer.next, self.memory))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        generator = self.generator.update(test, ctx, event)
        memory = self.learn(self.memory, event)
        if generator is self.generator and memory is self.memory:
            return self
        return self._with(generator, memory)

    def _with(self, generator: Generator, memory: Any) -> AdaptiveGenerator:
        return AdaptiveGenerator(
            generator=generator,
            alter=self.alter,
            learn=self.learn,
            memory=memory,
            postpones=self.postpones,
        )
