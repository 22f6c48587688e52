"""Divides a long run of transactions into rounds, which can be checked separately.

    round 1: transactions on keys 0-254 | reads of those keys | round 2: keys 255-509 | ...

Each bar waits for all open transactions. The closing reads reveal the order of a round's last writes,
so that the run's final reads only have to return the same values.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.op import Op
from splitbrain.workloads.txn_keys import FinalTxns, SlidingTxns

TRANSACTIONS = 10_000
"""The size of a round."""
_SHORT_S, _SHORT_TRANSACTIONS = 60, 50_000
_RETRIES: Final = 10_000
"""Closing reads are retried through an outage, in which they can fail very quickly."""


def has_rounds(spec: TestSpec) -> bool:
    """Whether a run is long. Simulations must replay, and timestamps are checked across all keys."""
    if spec.substrate == "sim" or spec.timestamps or spec.sequences or spec.operations:
        return False
    is_few = 0 < spec.rate_hz * spec.time_limit_s <= _SHORT_TRANSACTIONS
    return spec.time_limit_s > _SHORT_S and not is_few


def in_rounds(work: SlidingTxns, final: FinalTxns) -> tuple[Generator, Generator]:
    """Return the workload's two generators for a run in rounds."""
    final = replace(final, round_keys=TRANSACTIONS // work.life + work.width)
    closing = replace(final, nodes=0, retries=_RETRIES)
    return _Rounds(work, closing, closing, TRANSACTIONS), final


class _Rounds(msgspec.Struct, frozen=True):
    """Alternates between transactions and closing reads.

    Attributes:
        closing: the closing reads of this round. ``blank`` is their state at its start.
        remaining, open: how many transactions of this round have yet to begin, and to end.
    """

    work: SlidingTxns
    closing: Generator
    blank: FinalTxns
    remaining: int
    open: int = 0

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        if self.remaining:
            offer = self.work.op(test, ctx)
            if not isinstance(offer, Emit):
                return offer
            assert isinstance(offer.next, SlidingTxns)
            return Emit(
                offer.op,
                _Rounds(
                    offer.next, self.closing, self.blank, self.remaining - 1, self.open + 1
                ),
            )
        offer = PENDING if self.open else self.closing.op(test, ctx)
        if offer is None:
            size = self.blank.round_keys
            work = replace(self.work, age=0, first=(self.work.first // size + 1) * size)
            return _Rounds(work, self.blank, self.blank, TRANSACTIONS).op(test, ctx)
        return (
            Emit(offer.op, replace(self, closing=offer.next))
            if isinstance(offer, Emit)
            else offer
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        if event.type == "invoke":
            return self
        closing = self.closing.update(test, ctx, event)
        return _Rounds(self.work, closing, self.blank, self.remaining, max(0, self.open - 1))
