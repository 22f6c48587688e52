"""A generator whose operations depend on earlier events of the test, such as values that were read."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from splitbrain.contracts.generator import Context, Emit, Generator, Offer
from splitbrain.history.op import Op


class AdaptiveGenerator(msgspec.Struct, frozen=True, kw_only=True):
    """Alters the operations of another generator, depending on earlier events.

    Attributes:
        generator: draws the operations.
        alter: returns the altered operation, or the same object if it is not altered.
        learn: returns the memory after an event, or the same object if nothing has changed.
        postpones: an altered operation is inserted, and the generator's own one comes later.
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
