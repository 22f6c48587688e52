"""Combinators that choose among several generators: by time, at random, or in alternation."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.harness.context import bits
from splitbrain.harness.generator.lift import lift
from splitbrain.history.op import Op

_NONE: Final = -1


def lift_arms(generators: tuple[Any, ...]) -> tuple[Generator, ...]:
    """Lift the arguments of a combinator, which are generators or a single list of them."""
    if len(generators) == 1 and isinstance(generators[0], list | tuple):
        generators = tuple(generators[0])
    return tuple(lift(generator) for generator in generators)


def replace_at(
    generators: Sequence[Generator], index: int, replacement: Generator
) -> tuple[Generator, ...]:
    """Return a tuple with the element at ``index`` replaced."""
    return (*generators[:index], replacement, *generators[index + 1 :])


class Layout(msgspec.Struct, frozen=True, eq=False):
    """A division of threads into groups: the mask of each group, and the group of each bit."""

    masks: tuple[int, ...]
    group_of: Mapping[int, int]


@lru_cache(maxsize=1024)
def layout(mask: int, sizes: tuple[int, ...]) -> Layout:
    """Divide the threads in ``mask`` into groups of the given sizes, plus one for the rest.

    >>> [bits(group) for group in layout(0b1111110, (2, 1)).masks]
    [(1, 2), (3,), (4, 5, 6)]
    """
    positions = bits(mask)
    masks = []
    group_of: dict[int, int] = {}
    start = 0
    for group, size in enumerate((*sizes, len(positions))):
        members = positions[start : start + size]
        start += size
        masks.append(sum(1 << position for position in members))
        group_of.update(dict.fromkeys(members, group))
    return Layout(tuple(masks), group_of)


class AnyOf(msgspec.Struct, frozen=True):
    """Takes the earliest operation of several generators. See ``any_of``, ``shortest_any``."""

    generators: tuple[Generator, ...]
    shortest: bool = False

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the earliest offer, breaking ties at random."""
        best: Emit | None = None
        best_index = _NONE
        ties = 0
        any_pending = False
        for index, generator in enumerate(self.generators):
            offer = generator.op(test, ctx)
            if offer is None:
                if self.shortest:
                    return None
                continue
            if offer is PENDING:
                any_pending = True
            elif best is None or offer.op.time_ns < best.op.time_ns:
                best, best_index, ties = offer, index, 1
            elif offer.op.time_ns == best.op.time_ns:
                ties += 1
                if ctx.random.random() * ties < 1:
                    best, best_index = offer, index
        if best is None:
            return PENDING if any_pending else None
        return Emit(
            best.op, AnyOf(replace_at(self.generators, best_index, best.next), self.shortest)
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        next_generators = tuple(
            generator.update(test, ctx, event) for generator in self.generators
        )
        return AnyOf(next_generators, self.shortest)


def any_of(*generators: Any) -> Generator:
    """Interleave generators until all are exhausted, always taking the operation that is due first.

    >>> from splitbrain.harness.generator import delay, invocations
    >>> ops = invocations(any_of(delay(2, [{"f": "a"}] * 2), delay(3, [{"f": "b"}] * 2)))
    >>> sorted((op.time_ns // 10**9, op.f) for op in ops)
    [(0, 'a'), (0, 'b'), (2, 'a'), (3, 'b')]
    """
    return AnyOf(lift_arms(generators))


def shortest_any(*generators: Any) -> Generator:
    """Interleave generators like ``any_of``, but stop as soon as any one is exhausted.

    >>> from splitbrain.harness.generator import delay, invocations, repeat
    >>> gen = shortest_any(delay(2, repeat({"f": "a"}, times=2)), delay(3, repeat({"f": "b"})))
    >>> sorted((op.time_ns // 10**9, op.f) for op in invocations(gen))
    [(0, 'a'), (0, 'b'), (2, 'a')]
    """
    return AnyOf(lift_arms(generators), shortest=True)


class Mix(msgspec.Struct, frozen=True):
    """Picks a random generator for each operation. ``next_index`` is the next pick, or -1."""

    next_index: int
    generators: tuple[Generator, ...]

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the chosen generator's operation, or another's if that one is pending."""
        generators = self.generators
        random = ctx.random.random
        first_index = self.next_index
        while generators:
            count = len(generators)
            if first_index < 0:
                first_index = int(random() * count)
            for step in range(count):
                index = (first_index + step) % count
                offer = generators[index].op(test, ctx)
                if offer is None:
                    generators = (*generators[:index], *generators[index + 1 :])
                    break
                if offer is not PENDING:
                    next_generators = generators
                    if offer.next is not generators[index]:
                        next_generators = replace_at(generators, index, offer.next)
                    return Emit(offer.op, Mix(int(random() * count), next_generators))
            else:
                return PENDING
            first_index = _NONE
        return None

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return self


def mix(*generators: Any) -> Generator:
    """Take each operation from a generator chosen uniformly at random.

    A generator that is exhausted is no longer chosen. ``mix`` does not pass events, such as the
    completion of an operation, to its generators, so they cannot react to results.

    >>> from splitbrain.harness.generator import invocations, repeat
    >>> ops = invocations(mix(repeat({"f": "r"}), repeat({"f": "w"})), max_ops=1000)
    >>> 400 < sum(op.f == "r" for op in ops) < 600
    True
    """
    return Mix(_NONE, lift_arms(generators))


class FlipFlop(msgspec.Struct, frozen=True):
    """Alternates between generators, taking one operation from each."""

    generators: tuple[Generator, ...]
    next_index: int = 0

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        offer = self.generators[self.next_index].op(test, ctx)
        if offer is None or offer is PENDING:
            return offer
        next_generators = replace_at(self.generators, self.next_index, offer.next)
        return Emit(
            offer.op, FlipFlop(next_generators, (self.next_index + 1) % len(next_generators))
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Ignore the event: alternating generators do not receive events."""
        return self


def flip_flop(first: Any, second: Any) -> Generator:
    """Take operations from two generators alternately, until one has none left on its turn.

    >>> from splitbrain.harness.generator import invocations, repeat
    >>> ops = invocations(flip_flop(repeat({"f": "start"}), [{"f": "stop"}] * 2))
    >>> [op.f for op in ops]
    ['start', 'stop', 'start', 'stop', 'start']
    """
    return FlipFlop((lift(first), lift(second)))
