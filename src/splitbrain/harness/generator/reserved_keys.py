"""Keeps a generator away from a range of integer keys, by shifting its later keys past them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.contracts.generator import Context, Emit, Generator, Offer
from splitbrain.history.op import Op


class AvoidingKeys(msgspec.Struct, frozen=True):
    """A generator that never uses the ``reserved`` keys. ``inner`` still sees consecutive keys."""

    inner: Generator
    reserved: range

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        offer = self.inner.op(test, ctx)
        if not isinstance(offer, Emit):
            return offer
        op, reserved = offer.op, self.reserved
        if type(op.key) is int and op.key >= reserved.start:
            op = replace(op, key=op.key + len(reserved))
        return Emit(op, AvoidingKeys(offer.next, reserved))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        reserved = self.reserved
        if type(event.key) is int and event.key >= reserved.stop:
            event = replace(event, key=event.key - len(reserved))
        inner = self.inner.update(test, ctx, event)
        return self if inner is self.inner else AvoidingKeys(inner, reserved)
