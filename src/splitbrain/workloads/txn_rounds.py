"""Divides a long run of transactions into rounds, which can be checked separately.

    round 1: transactions on keys 0-254 | reads of those keys | round 2: keys 255-509 | ...

Each bar waits for all open transactions. The closing reads reveal the order of a round's last writes,
so that the run's final reads only have to return the same values.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Protocol

import msgspec
from msgspec.structs import replace

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.op import Op
from splitbrain.workloads.txn_keys import FinalTxns, TxnWindow

TRANSACTIONS = 10_000
"""The size of a round."""
_SHORT_S, _SHORT_TRANSACTIONS = 60, 50_000
_RETRIES: Final = 10_000
"""Closing reads are retried through an outage, in which they can fail very quickly."""


def has_rounds(spec: TestSpec) -> bool:
    """Whether a run is long. Simulations must replay, and timestamps are checked across all keys."""
    if spec.is_simulated or spec.timestamps or spec.sequences or spec.operations:
        return False
    is_few = 0 < spec.rate_hz * spec.time_limit_s <= _SHORT_TRANSACTIONS
    return spec.time_limit_s > _SHORT_S and not is_few


class Work(Generator, Protocol):
    def starting_at(self, key: int) -> Work:
        """Return the generator that uses only this key and higher ones."""


def in_rounds(
    spec: TestSpec, window: TxnWindow, work: Work, final: FinalTxns
) -> tuple[Generator, Generator]:
    """Return the workload's two generators, which are unchanged unless the run is long."""
    if not has_rounds(spec):
        return work, final
    final = replace(final, round_keys=TRANSACTIONS // window.key_life + window.keys)
    closing = replace(final, nodes=0, retries=_RETRIES)
    return _Rounds(work, closing, closing, TRANSACTIONS), final


class _Rounds(msgspec.Struct, frozen=True):
    """Alternates between transactions and closing reads.

    Attributes:
        closing: the closing reads of this round. ``blank`` is their state at its start.
        remaining, open: how many transactions of this round have yet to begin, and to end.
        first: the lowest key of this round.
    """

    work: Work
    closing: Generator
    blank: FinalTxns
    remaining: int
    first: int = 0
    open: int = 0

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        if self.remaining:
            offer = self.work.op(test, ctx)
            if not isinstance(offer, Emit):
                return offer
            rest = replace(
                self, work=offer.next, remaining=self.remaining - 1, open=self.open + 1
            )
            return Emit(offer.op, rest)
        if self.open:
            return PENDING
        offer = self.closing.op(test, ctx)
        if offer is None:
            first = self.first + self.blank.round_keys
            work = self.work.starting_at(first)
            next_round = _Rounds(work, self.blank, self.blank, TRANSACTIONS, first)
            return next_round.op(test, ctx)
        if isinstance(offer, Emit):
            return Emit(offer.op, replace(self, closing=offer.next))
        return offer

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        if event.type == "invoke":
            return self
        closing = self.closing.update(test, ctx, event)
        return replace(
            self,
            work=self.work.update(test, ctx, event),
            closing=closing,
            open=max(0, self.open - 1),
        )
