"""Keeps some clients of a silent node free, so that requests reach it throughout a fault.

Under steady load, all clients of a paused or isolated node are soon waiting for it. Their requests
began before any write that the node missed, so no response to them can be stale. The clients of the
other nodes may also be waiting for it, and then nothing is written after the failover.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.first_write import is_read
from splitbrain.contracts.generator import PENDING, PSEUDO, Context, Emit, Generator, Offer
from splitbrain.harness import context
from splitbrain.harness.generator.lift import Wrapper
from splitbrain.history.op import Op

_GAP_T: Final = 0.5
_DRAWS: Final = 30
"""How many operations are drawn in search of a read."""


class SpareClients(Wrapper, frozen=True):
    """Gives a silent node only one operation every ``gap_ns``, which is a read if possible.

    A node is *silent* while half of its clients wait for operations that began after its last success.

    Attributes:
        node_masks: the threads of each node.
        invoked_ns: when each node got its latest operation.
        waiting_mask: the threads whose operation began after the last success of their node.
    """

    gap_ns: int
    node_masks: tuple[int, ...]
    invoked_ns: tuple[int, ...]
    waiting_mask: int = 0

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        silent = [
            (invoked_ns + self.gap_ns, mask)
            for mask, invoked_ns in zip(self.node_masks, self.invoked_ns, strict=True)
            if 2 * (mask & self.waiting_mask).bit_count() >= mask.bit_count()
        ]
        offer = self._draw(test, ctx, ~sum(mask for _, mask in silent))
        for due_ns, mask in silent:
            if offer is None or (isinstance(offer, Emit) and offer.op.time_ns < due_ns):
                continue
            read = self._draw_read(test, ctx.at(max(ctx.time_ns, due_ns)), mask)
            if isinstance(read, Emit):
                offer = read
        if not isinstance(offer, Emit):
            return offer
        return Emit(offer.op, replace(self, generator=offer.next))

    def _draw_read(self, test: Mapping[str, Any], ctx: Context, mask: int) -> Offer:
        for _ in range(_DRAWS):
            offer = self._draw(test, ctx, mask)
            if not isinstance(offer, Emit) or is_read(offer.op):
                break
        return offer

    def _draw(self, test: Mapping[str, Any], ctx: Context, mask: int) -> Offer:
        """Return an operation for a thread in ``mask``. The other threads appear to be busy."""
        if not ctx.free_mask & mask:
            return PENDING
        assert isinstance(ctx, context.Context)
        return self.generator.op(test, replace(ctx, free_mask=ctx.free_mask & mask))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        if event.f in PSEUDO:
            return super().update(test, ctx, event)
        bit = context.thread_bit(ctx.thread(event.process))
        node = next(number for number, mask in enumerate(self.node_masks) if mask & bit)
        waiting_mask, invoked_ns = self.waiting_mask & ~bit, self.invoked_ns
        if event.type == "invoke":
            waiting_mask |= bit
            invoked_ns = (*invoked_ns[:node], event.time_ns, *invoked_ns[node + 1 :])
        elif event.type == "ok":
            waiting_mask &= ~self.node_masks[node]
        generator = self.generator.update(test, ctx, event)
        return replace(
            self, generator=generator, invoked_ns=invoked_ns, waiting_mask=waiting_mask
        )


def with_spare_clients(
    generator: Generator, worker_nodes: Sequence[str], election_s: float
) -> SpareClients:
    masks = dict.fromkeys(worker_nodes, 0)
    for thread, node in enumerate(worker_nodes):
        masks[node] |= context.thread_bit(thread)
    gap_ns = round(_GAP_T * election_s * 1e9)
    return SpareClients(generator, gap_ns, tuple(masks.values()), (0,) * len(masks))
