"""The driver's own generators, for the main phase, scripts, scheduled faults and recovery."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

import msgspec

from splitbrain.checkers.first_write import is_write
from splitbrain.checkers.workloads.durability import Ledger
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.spec import ScheduledFault, ScriptedOperation, TestSpec
from splitbrain.harness.context import CLIENTS, NEMESIS_ONLY, thread_bit
from splitbrain.harness.generator.choice import any_of
from splitbrain.harness.generator.lift import DONE, Wrapper, lift
from splitbrain.harness.generator.pace import Bursts, Stagger
from splitbrain.harness.generator.threads import on_threads
from splitbrain.harness.load_gate import Gated
from splitbrain.harness.spare_clients import SpareClients
from splitbrain.history.op import NEMESIS, Op

_RELIEF_PERIOD_NS: Final = 4_000_000_000
_RELIEF_IN_FLIGHT_MAX: Final = 2


def limit_rate(rate_hz: float, generator: Generator, burst_size: int = 1) -> Generator:
    """Limit a generator to ``rate_hz`` operations per second across all workers (0: no limit)."""
    if burst_size > 1:
        return Bursts(generator, 1e9 / rate_hz if rate_hz else 0.0, burst_size)
    return Stagger(generator, 1e9 / rate_hz) if rate_hz > 0 else generator


def without_rate(generator: Generator) -> Generator:
    """Return the generator that was passed to ``limit_rate`` or ``Gated``."""
    if isinstance(generator, SpareClients):
        generator = generator.generator
    return generator.generator if isinstance(generator, Stagger | Bursts | Gated) else generator


class Campaign(msgspec.Struct, frozen=True, kw_only=True):
    """Runs the clients and the nemesis until a deadline, or until every client has succeeded.

    It exposes the state of the workload's generator, so that the final phase can continue from that
    state. This matters because a workload that writes distinct values must not restart. It also
    forwards all client events to the workload's final generator before that generator runs.

    Attributes:
        work: the clients' generator. The campaign ends when it is exhausted.
        faults: the nemesis's generator.
        final_generator: the workload's final generator, which only receives events.
        end_ns: no operation starts at or after this time.
        min_end_ns: the campaign continues until this time even if ``work`` is exhausted.
        unserved_mask: the threads that have not had an ok yet.
        ends_when_served: whether the campaign ends when ``unserved_mask`` is empty.
        served_rest: whether only the threads in ``unserved_mask`` get operations.
        relief_from_ns: unless 0, few operations are in flight during every second period after this
            time. Clients that retry can otherwise keep a system overloaded forever. The other
            periods let many clients time out and reconnect at once.
        write_awaited_until_ns: no fault starts before this time. The first acknowledged write
            resets it to 0.
        is_over: ends the campaign when it returns true.
    """

    work: Generator
    faults: Generator = DONE
    final_generator: Generator = DONE
    end_ns: int
    min_end_ns: int = 0
    unserved_mask: int = 0
    ends_when_served: bool = False
    served_rest: bool = False
    relief_from_ns: int = 0
    write_awaited_until_ns: int = 0
    is_over: Callable[[], bool] | None = None

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the next client or nemesis operation, whichever is earlier."""
        if ctx.time_ns >= self.end_ns or (self.ends_when_served and not self.unserved_mask):
            return None
        if self.is_over is not None and self.is_over():
            return None
        work: Offer = PENDING
        clients = ctx.restrict(self.unserved_mask if self.served_rest else CLIENTS)
        if clients.free_mask and not (self.relief_from_ns and self._is_throttled(ctx)):
            work = self.work.op(test, clients)
            if work is None:
                if ctx.time_ns >= self.min_end_ns:
                    return None
                work = PENDING
        faults: Offer = None
        nemesis = ctx.restrict(NEMESIS_ONLY)
        if nemesis.free_mask and ctx.time_ns >= self.write_awaited_until_ns:
            faults = self.faults.op(test, nemesis)
        # The nemesis wins ties. Clients without a rate limit are always due, and would starve it.
        if (
            isinstance(faults, Emit)
            and faults.op.time_ns < self.end_ns
            and not (isinstance(work, Emit) and work.op.time_ns < faults.op.time_ns)
        ):
            after = self._copy_with(
                self.work, faults.next, self.final_generator, self.unserved_mask
            )
            return Emit(faults.op, after)
        if not isinstance(work, Emit):
            return PENDING
        if work.op.time_ns >= self.end_ns:
            return None
        after = self._copy_with(
            work.next, self.faults, self.final_generator, self.unserved_mask
        )
        return Emit(work.op, after)

    def _is_throttled(self, ctx: Context) -> bool:
        period = (ctx.time_ns - self.relief_from_ns) // _RELIEF_PERIOD_NS
        in_flight = (self.unserved_mask & ~ctx.free_mask).bit_count()
        return period % 2 == 1 and in_flight >= _RELIEF_IN_FLIGHT_MAX

    def _copy_with(
        self, work: Generator, faults: Generator, final_generator: Generator, unserved_mask: int
    ) -> Campaign:
        return Campaign(
            work=work,
            faults=faults,
            final_generator=final_generator,
            end_ns=self.end_ns,
            min_end_ns=self.min_end_ns,
            unserved_mask=unserved_mask,
            ends_when_served=self.ends_when_served,
            served_rest=self.served_rest,
            relief_from_ns=self.relief_from_ns,
            write_awaited_until_ns=self.write_awaited_until_ns,
            is_over=self.is_over,
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass client events to ``work`` and ``final_generator``, and others to ``faults``."""
        if event.process == NEMESIS:
            faults = self.faults.update(test, ctx.restrict(NEMESIS_ONLY), event)
            return self._copy_with(self.work, faults, self.final_generator, self.unserved_mask)
        if self.write_awaited_until_ns and event.type == "ok" and is_write(event):
            released = msgspec.structs.replace(self, write_awaited_until_ns=0)
            return released.update(test, ctx, event)
        clients = ctx.restrict(CLIENTS)
        work = self.work.update(test, clients, event)
        final_generator = self.final_generator.update(test, clients, event)
        unserved_mask = self.unserved_mask
        if unserved_mask and event.type == "ok":
            unserved_mask &= ~thread_bit(ctx.thread(event.process))
        elif work is self.work and final_generator is self.final_generator:
            return self
        return self._copy_with(work, self.faults, final_generator, unserved_mask)


class Until(Wrapper, frozen=True):
    """A generator that yields no operation at or after a fixed time."""

    end_ns: int

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        return None if ctx.time_ns >= self.end_ns else super().op(test, ctx)

    def _transform(self, offer: Emit, ctx: Context) -> Offer:
        if offer.op.time_ns >= self.end_ns:
            return None
        return Emit(offer.op, Until(offer.next, self.end_ns))


def scheduled_id(fault: ScheduledFault) -> str:
    """Return the fault's id in the history. A stop shares it only if the schedule sets ids."""
    return fault.id or f"{fault.f.partition('-')[2]}-at-{fault.time_ns}"


def lateness_ns(schedule: Sequence[ScheduledFault | ScriptedOperation], now_ns: int) -> int:
    """Return how far the first scheduled step is overdue, or 0 if it is still in the future.

    >>> lateness_ns([ScheduledFault(time_ns=5, f="start-kill")], now_ns=7)
    2
    """
    return max(0, now_ns - min((step.time_ns for step in schedule), default=now_ns))


def schedule_timing(spec: TestSpec, ready_ns: int) -> tuple[int, int]:
    """Return the delay of all scheduled steps, and the time at which the main phase ends.

    The delay keeps the time that clients have before each fault, however long the system took to
    become ready. Scripted operations need a delay only if they are overdue, because they move with
    the faults. A simulation's startup always takes equally long, and its stored specs include it.

    >>> kill = ScheduledFault(time_ns=3, f="start-kill")
    >>> schedule_timing(TestSpec(workload="set", time_limit_s=6e-9, schedule=(kill,)), ready_ns=50)
    (50, 56)
    """
    steps: Sequence[ScheduledFault | ScriptedOperation] = (*spec.schedule, *spec.operations)
    end_ns = ready_ns + round(spec.time_limit_s * 1e9)
    late_ns = lateness_ns(steps, ready_ns)
    origins = [fault.ready_ns for fault in spec.schedule if fault.ready_ns is not None]
    if not steps or (spec.is_simulated and not origins):
        return late_ns, end_ns
    first_ns = min(step.time_ns for step in steps)
    shift_ns = ready_ns - min(max(origins, default=0), first_ns)
    if spec.operations:
        shift_ns = shift_ns if origins else late_ns
        # After a faster start, the wait for the first step must not use up the time limit.
        return shift_ns, end_ns + first_ns + shift_ns - ready_ns
    # A schedule may have left room for the startup. The delay must not push its faults off the end.
    starts = (fault.time_ns for fault in spec.schedule if fault.f.startswith("start-"))
    if not any(origins) and any(ns + late_ns < end_ns <= ns + shift_ns for ns in starts):
        end_ns += shift_ns - late_ns
    return shift_ns, end_ns


def scheduled_faults(schedule: Sequence[ScheduledFault], shift_ns: int = 0) -> Generator:
    """Return a generator that yields each fault at its time, or once the nemesis is free.

    >>> from splitbrain.harness.generator import invocations
    >>> kill = ScheduledFault(time_ns=5, f="start-kill", targets=("n1",), id="k1")
    >>> [(op.time_ns, op.f, op.value["fault"]) for op in invocations(scheduled_faults([kill]))]
    [(5, 'start-kill', 'kill')]
    >>> stop = ScheduledFault(time_ns=30, f="stop-kill", id="k1")
    >>> [op.time_ns for op in invocations(scheduled_faults([kill, stop], shift_ns=2))]
    [7, 32]
    """
    ordered = sorted(schedule, key=lambda fault: fault.time_ns)
    return lift(
        [
            {
                "f": fault.f,
                "process": NEMESIS,
                "time_ns": fault.time_ns + shift_ns,
                "value": {
                    "id": scheduled_id(fault),
                    "fault": fault.f.partition("-")[2],
                    "targets": list(fault.targets),
                    "parameters": dict(fault.parameters),
                },
            }
            for fault in ordered
        ]
    )


# --- final reads of lagging replicas ----------------------------------------------------------


_BATCH_READS: Final = 2_000
_FIRST_PAUSE_S: Final = 0.05
_LONGEST_PAUSE_S: Final = 1.0
_PROGRESS_LIMIT_S: Final = 600.0
"""The maximum time by which changing read results can extend the wait."""


def catch_up_rounds(
    ledger: Ledger, workers: Mapping[int, str], now_ns: Callable[[], int]
) -> Iterator[tuple[float, Generator]]:
    """Yield rounds of repeated final reads, each with the seconds to wait before it.

    Final reads are repeated until the replicas have caught up, so that a late write is not reported
    as lost. The caller must run each round and pass its events to the ledger before requesting the
    next one. The rounds end when no read is missing a write, or when no read has returned anything
    new for the workload's ``catch_up_s``.

    Args:
        ledger: must have observed the history so far.
        workers: the node of each available worker.
    """
    catch_up_ns = ledger.durability.catch_up_s * 1e9
    end_ns = now_ns() + catch_up_ns + _PROGRESS_LIMIT_S * 1e9
    pause_s = 0.0
    while True:
        began_ns = now_ns()
        needed = (read for read in ledger.reads_to_repeat() if read[0] in workers.values())
        size = _BATCH_READS if ledger.is_on_disk else None
        if not (batch := list(islice(needed, size))):
            return
        yield pause_s, _on_their_nodes(batch, workers)
        while batch := list(islice(needed, size)):
            yield 0.0, _on_their_nodes(batch, workers)
        if began_ns - ledger.progress_ns >= catch_up_ns or began_ns >= end_ns:
            return
        pause_s = min(max(2 * pause_s, _FIRST_PAUSE_S), _LONGEST_PAUSE_S)


def _on_their_nodes(
    reads: Sequence[tuple[str | None, Op]], workers: Mapping[int, str]
) -> Generator:
    by_node: dict[str | None, list[Mapping[str, object]]] = {}
    for node, op in reads:
        by_node.setdefault(node, []).append(
            {"f": op.f, "key": op.key, "value": op.value, "ext": op.ext}
        )
    return any_of(
        *(
            on_threads({thread for thread in workers if workers[thread] == node}, node_reads)
            for node, node_reads in by_node.items()
        )
    )


# --- scripted operations ----------------------------------------------------------------------


class Script(msgspec.Struct, frozen=True):
    """Yields each operation at its scheduled time, or as soon as its worker is free.

    Attributes:
        queues: the operations of each worker, in time order.
        positions: the number of operations that each worker has started.
        shift_ns: a delay that is added to the time of every operation.
    """

    queues: tuple[tuple[ScriptedOperation, ...], ...]
    positions: tuple[int, ...]
    shift_ns: int = 0

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the earliest operation whose worker is free."""
        heads = [
            (queue[position].time_ns, worker)
            for worker, (queue, position) in enumerate(
                zip(self.queues, self.positions, strict=True)
            )
            if position < len(queue)
        ]
        if not heads:
            return None
        free_mask = ctx.free_mask
        ready_heads = [head for head in heads if free_mask >> (head[1] + 1) & 1]
        if not ready_heads:
            return PENDING
        time_ns, worker = min(ready_heads)
        position = self.positions[worker]
        operation = self.queues[worker][position]
        op = Op(
            index=operation.index,
            time_ns=max(ctx.time_ns, time_ns + self.shift_ns),
            process=ctx.process(worker),
            type="invoke",
            f=operation.f,
            key=operation.key,
            value=operation.value,
        )
        positions = (*self.positions[:worker], position + 1, *self.positions[worker + 1 :])
        return Emit(op, Script(self.queues, positions, self.shift_ns))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return self


def make_script(operations: Sequence[ScriptedOperation], shift_ns: int = 0) -> Script:
    """Return a generator that yields the given operations.

    >>> from splitbrain.harness.generator import invocations
    >>> write = ScriptedOperation(time_ns=7, worker=1, f="write", key=3, value=1)
    >>> read = ScriptedOperation(time_ns=5, f="read", key=3)
    >>> [(op.time_ns, op.process, op.f) for op in invocations(make_script([write, read]))]
    [(5, 0, 'read'), (7, 1, 'write')]
    """
    queues: list[list[ScriptedOperation]] = [
        [] for _ in range(1 + max((operation.worker for operation in operations), default=-1))
    ]
    for operation in sorted(operations, key=lambda operation: operation.time_ns):
        queues[operation.worker].append(operation)
    return Script(tuple(map(tuple, queues)), (0,) * len(queues), shift_ns)
