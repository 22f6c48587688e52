"""Lets a director decide when the clients work, and which of them do."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.first_write import is_read, is_write
from splitbrain.contracts.director import ClientLoad
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.harness import context
from splitbrain.harness.generator.lift import Wrapper
from splitbrain.harness.generator.pace import at_time
from splitbrain.history.op import Op

_DRAWS: Final = 30
"""How many operations are drawn in search of the preferred kind.

Rejected offers do not advance the generator, so a workload's own order is never violated.
"""


class _Clients(msgspec.Struct):
    """The workers that perform one load, and the time at which its next operation is due."""

    load: ClientLoad
    mask: int
    due_ns: int = 0


class LoadGate:
    """The current loads, and the load to which each operation in flight belongs.

    Args:
        worker_nodes: the node of each worker.
        answers: the error codes that are normal results, such as that of an empty queue.
        sends_deletes: whether a load of writes includes deletes. Simulations have none, so that
            they replay.
    """

    def __init__(
        self,
        worker_nodes: Sequence[str],
        answers: Collection[str],
        *,
        sends_deletes: bool = False,
    ) -> None:
        self._sends_deletes = sends_deletes
        self._answers = answers
        self._worker_nodes = worker_nodes
        self._directed: _Clients | None = None
        self._background: _Clients | None = None
        self._loads_by_process: dict[int, ClientLoad] = {}
        self.is_closed = False

    def set_load(self, load: ClientLoad | None) -> None:
        if load is None:
            self._directed = None
            return
        mask = sum(
            context.thread_bit(thread)
            for thread, node in enumerate(self._worker_nodes)
            if not load.nodes or node in load.nodes
        )
        if load.is_background:
            self._background = _Clients(load, mask & self._every_second_worker())
        elif self._background is not None:
            self._directed = _Clients(load, mask & ~self._background.mask)
        else:
            self._directed = _Clients(load, mask)

    def _every_second_worker(self) -> int:
        """Return the mask of the second, fourth, etc. worker of each node."""
        counts: Counter[str] = Counter()
        mask = 0
        for thread, node in enumerate(self._worker_nodes):
            counts[node] += 1
            if counts[node] % 2 == 0:
                mask |= context.thread_bit(thread)
        return mask

    def offer(self, generator: Generator, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the generator's next operation, if a load permits one."""
        if self.is_closed:
            return None
        groups = filter(None, (self._directed, self._background))
        for clients in sorted(groups, key=lambda group: group.due_ns):
            offer = self._offer_to(clients, generator, test, ctx)
            if offer is not PENDING:
                return offer
        return PENDING

    def _offer_to(
        self, clients: _Clients, generator: Generator, test: Mapping[str, Any], ctx: Context
    ) -> Offer:
        load, free_mask = clients.load, ctx.free_mask & clients.mask
        if load.invoked == load.limit or not free_mask:
            return PENDING
        assert isinstance(ctx, context.Context)
        ctx = msgspec.structs.replace(ctx, free_mask=free_mask)  # the others appear to be busy
        for _ in range(_DRAWS):
            offer = generator.op(test, ctx)
            if not isinstance(offer, Emit):
                return offer
            if self._is_preferred(load, offer.op):
                break
        assert isinstance(offer, Emit)
        op = at_time(offer.op, max(offer.op.time_ns, clients.due_ns))
        return Emit(op, Gated(offer.next, self))

    def _is_preferred(self, load: ClientLoad, op: Op) -> bool:
        if load.prefers == "writes":
            return is_write(op) or (self._sends_deletes and op.f == "delete")
        return not load.prefers or is_read(op)

    def observe(self, op: Op) -> None:
        """Count a client's invocation or completion."""
        if op.type == "invoke":
            self._count_invocation(op)
        else:
            self._count_completion(op)

    def _count_invocation(self, op: Op) -> None:
        clients = self._directed
        worker_bit = context.thread_bit(op.process % len(self._worker_nodes))
        if self._background is not None and worker_bit & self._background.mask:
            clients = self._background
        if clients is None:
            return
        load = self._loads_by_process[op.process] = clients.load
        clients.due_ns = op.time_ns
        if load.rate_hz:
            clients.due_ns += round(1e9 / load.rate_hz)
        load.invoked += 1
        load.on_change()

    def _count_completion(self, op: Op) -> None:
        load = self._loads_by_process.pop(op.process, None)
        if load is None:
            return
        code = (op.error or "").partition(":")[0]
        load.completed += 1
        if op.type == "ok" or code in self._answers:
            load.served[op.node] += 1
        if op.type == "ok" and is_write(op):
            load.acknowledged_writes += 1
        load.on_change()


class Gated(Wrapper, frozen=True):
    """A workload's generator behind a gate."""

    gate: LoadGate

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        return self.gate.offer(self.generator, test, ctx)
