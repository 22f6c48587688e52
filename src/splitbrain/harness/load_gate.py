"""Lets a director decide when the clients work, and which of them do."""

from __future__ import annotations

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


class LoadGate:
    """The current load, and the load to which each operation in flight belongs.

    Args:
        worker_nodes: the node of each worker.
        answers: the error codes that are normal results, such as that of an empty queue.
    """

    def __init__(self, worker_nodes: Sequence[str], answers: Collection[str]) -> None:
        self._answers = answers
        self._worker_nodes = worker_nodes
        self._load: ClientLoad | None = None
        self._mask = self._due_ns = 0
        self._loads_by_process: dict[int, ClientLoad] = {}
        self.is_closed = False

    def set_load(self, load: ClientLoad | None) -> None:
        self._load = load
        self._due_ns = 0
        self._mask = sum(
            context.thread_bit(thread)
            for thread, node in enumerate(self._worker_nodes)
            if load is not None and (not load.nodes or node in load.nodes)
        )

    def offer(self, generator: Generator, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the generator's next operation, if the current load permits one."""
        load, free_mask = self._load, ctx.free_mask & self._mask
        if self.is_closed:
            return None
        if load is None or load.invoked == load.limit or not free_mask:
            return PENDING
        assert isinstance(ctx, context.Context)
        ctx = msgspec.structs.replace(ctx, free_mask=free_mask)  # the others appear to be busy
        for _ in range(_DRAWS):
            offer = generator.op(test, ctx)
            if not isinstance(offer, Emit):
                return offer
            is_preferred = is_write if load.prefers == "writes" else is_read
            if not load.prefers or is_preferred(offer.op):
                break
        assert isinstance(offer, Emit)
        op = at_time(offer.op, max(offer.op.time_ns, self._due_ns))
        return Emit(op, Gated(offer.next, self))

    def observe(self, op: Op) -> None:
        """Count a client's invocation or completion."""
        if op.type == "invoke":
            self._count_invocation(op)
        else:
            self._count_completion(op)

    def _count_invocation(self, op: Op) -> None:
        load = self._load
        if load is None:
            return
        self._loads_by_process[op.process] = load
        self._due_ns = op.time_ns
        if load.rate_hz:
            self._due_ns += round(1e9 / load.rate_hz)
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
