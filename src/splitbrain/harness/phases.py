"""The driver's own generators: the main phase, scripts, scheduled faults and the recovery."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.durability import Ledger
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.spec import ScheduledFault, ScriptedOperation
from splitbrain.harness.context import CLIENTS, NEMESIS_ONLY, thread_bit
from splitbrain.harness.generator.choice import any_of
from splitbrain.harness.generator.lift import DONE, Wrapper, lift
from splitbrain.harness.generator.pace import Stagger
from splitbrain.harness.generator.threads import on_threads
from splitbrain.history.op import NEMESIS, Op


def limit_rate(rate_hz: float, generator: Generator) -> Generator:
    """At most ``rate_hz`` operations a second over all workers; 0 means no limit."""
    return Stagger(generator, 1e9 / rate_hz) if rate_hz > 0 else generator


def without_rate(generator: Generator) -> Generator:
    """The generator that was passed to ``limit_rate``."""
    return generator.generator if isinstance(generator, Stagger) else generator


class Campaign(msgspec.Struct, frozen=True, kw_only=True):
    """Runs clients and nemesis concurrently, until a fixed time or until every client had a success.

    It exposes the state of the workload's generator, so that the final phase can continue from there: a
    workload that writes distinct values must not start again.  It also passes all client events to the
    workload's final generator, before that is used.

    Attributes:
        work: the generator of the clients; when it is exhausted, the campaign ends.
        faults: the generator of the nemesis.
        final_generator: the workload's final generator, which only receives events here.
        end_ns: no operation begins at or after this time.
        min_end_ns: the campaign goes on until this time even if ``work`` is exhausted.
        unserved_mask: the threads that have not had an ok yet.
        ends_when_served: True if the campaign ends when ``unserved_mask`` is empty.
        served_rest: only threads of ``unserved_mask`` get operations.
    """

    work: Generator
    faults: Generator = DONE
    final_generator: Generator = DONE
    end_ns: int
    min_end_ns: int = 0
    unserved_mask: int = 0
    ends_when_served: bool = False
    served_rest: bool = False

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The earlier of the clients' and the nemesis's operation."""
        if ctx.time_ns >= self.end_ns or (self.ends_when_served and not self.unserved_mask):
            return None
        work: Offer = PENDING
        clients = ctx.restrict(self.unserved_mask if self.served_rest else CLIENTS)
        if clients.free_mask:
            work = self.work.op(test, clients)
            if work is None:
                if ctx.time_ns >= self.min_end_ns:
                    return None
                work = PENDING
        faults: Offer = None
        nemesis = ctx.restrict(NEMESIS_ONLY)
        if nemesis.free_mask:
            faults = self.faults.op(test, nemesis)
        # On a tie the nemesis goes first: clients without a rate are always due, and would starve it.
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
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass clients' events to ``work`` and ``final_generator``, others to ``faults``."""
        if event.process == NEMESIS:
            faults = self.faults.update(test, ctx.restrict(NEMESIS_ONLY), event)
            return self._copy_with(self.work, faults, self.final_generator, self.unserved_mask)
        clients = ctx.restrict(CLIENTS)
        work = self.work.update(test, clients, event)
        final_generator = self.final_generator.update(test, clients, event)
        unserved_mask = self.unserved_mask
        if event.type == "ok":
            unserved_mask &= ~thread_bit(ctx.thread(event.process))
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
    """The fault's id in the history; its stop has the same one only if the schedule gives an id."""
    return fault.id or f"{fault.f.partition('-')[2]}-at-{fault.time_ns}"


def lateness_ns(schedule: Sequence[ScheduledFault | ScriptedOperation], now_ns: int) -> int:
    """How late the first fault or operation would be if it began now; 0 if it is still to come.

    If the system becomes ready only after the first scheduled time, the whole schedule is shifted by
    this, because the intervals between its steps matter.

    >>> lateness_ns([ScheduledFault(time_ns=5, f="start-kill")], now_ns=7)
    2
    """
    return max(0, now_ns - min((step.time_ns for step in schedule), default=now_ns))


def scheduled_faults(schedule: Sequence[ScheduledFault], shift_ns: int = 0) -> Generator:
    """Generator of the scheduled faults: each at its time, or as soon as the nemesis is free.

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


_FIRST_PAUSE_S: Final = 0.05
_LONGEST_PAUSE_S: Final = 1.0
_PROGRESS_LIMIT_S: Final = 600.0
"""The longest time for which values that keep changing can extend the wait."""


def catch_up_rounds(
    ledger: Ledger, workers: Mapping[int, str], now_ns: Callable[[], int]
) -> Iterator[tuple[float, Generator]]:
    """Rounds of reads, each with the seconds to wait before it.

    The caller carries out each round and passes its events to the ledger before it takes the next one.
    The rounds end when no read is missing a write, or when no read has returned anything new for the
    workload's ``catch_up_s``.

    Final reads are repeated until replicas have caught up, so that a late write is not reported as
    lost.

    Args:
        ledger: has followed the history so far.
        workers: the node of each worker that may be used.
    """
    catch_up_ns = ledger.durability.catch_up_s * 1e9
    end_ns = now_ns() + catch_up_ns + _PROGRESS_LIMIT_S * 1e9
    pause_s = 0.0
    while True:
        reads: dict[str | None, list[Mapping[str, object]]] = {}
        for node, op in ledger.reads_to_repeat():
            if node in workers.values():
                read = {"f": op.f, "key": op.key, "value": op.value, "ext": op.ext}
                reads.setdefault(node, []).append(read)
        if not reads:
            return
        began_ns = now_ns()
        generators = [
            on_threads({thread for thread in workers if workers[thread] == node}, node_reads)
            for node, node_reads in reads.items()
        ]
        yield pause_s, any_of(*generators)
        if began_ns - ledger.progress_ns >= catch_up_ns or began_ns >= end_ns:
            return
        pause_s = min(max(2 * pause_s, _FIRST_PAUSE_S), _LONGEST_PAUSE_S)


# --- scripted operations in place of the workload's random ones -------------------------------


class Script(msgspec.Struct, frozen=True):
    """Yields each operation to its worker, at its time or as soon as that worker is free.

    Attributes:
        queues: the operations of each worker, in the order of their times.
        positions: how many of them each worker has begun.
        shift_ns: how much later than their own times all operations are due.
    """

    queues: tuple[tuple[ScriptedOperation, ...], ...]
    positions: tuple[int, ...]
    shift_ns: int = 0

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The earliest operation whose worker is free."""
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
    """The generator that yields these operations.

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
