"""``--check replicas``: compares the data of all replicas at the end of any workload.

``--option compare-every-s=S`` also compares them during the test. This catches differences that
later disappear, because the key is overwritten or a snapshot replaces the replica.

``--option require-recovery=true`` requires every region to have recovered at the end. This catches
a replica that never catches up, or a membership change that never completes, even though clients
are served. The comparison is repeated until all regions have recovered or the final phase ends.

The system's sessions must have a method ``replicas()``, which returns the input of
``ReplicaChecker``. With ``require-recovery``, it is called with True. It then waits for recovery,
and reports what is unfinished.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

import msgspec

from splitbrain.checkers.compose import Except
from splitbrain.checkers.kinds import REPLICAS
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Client, Workload
from splitbrain.harness.generator.lift import lift
from splitbrain.history.op import Op
from splitbrain.systems.minitikv.checkers.replicas import ReplicaChecker, is_complete


class ComparableSession(Protocol):
    """A session that can compare replicas, in addition to the methods of its vocabulary."""

    async def replicas(self, recovery: bool = False) -> list[dict[str, Any]]:
        """Compare the replicas of each region. With ``recovery``, first wait for it to recover."""

    async def close(self) -> None:
        """Close the session."""


OpenComparable = Callable[[str], Awaitable[ComparableSession]]


def with_replicas(
    workload: Workload, every_s: float = 0.0, *, recovery: bool = False
) -> Workload:
    """Extend a workload with a final ``replicas`` operation, and with the checker for it.

    The workload's own checkers do not see that operation.

    Args:
        every_s: the interval between comparisons during the test (0: none).
        recovery: make the final comparison wait until the regions have recovered.
    """
    generator = workload.generator
    if every_s:
        every_ns = round(every_s * 1e9)
        generator = WithComparisons(
            workload_generator=lift(generator), every_ns=every_ns, due_ns=every_ns
        )
    checkers = {name: Except(checker, REPLICAS) for name, checker in workload.checkers.items()}
    return msgspec.structs.replace(
        workload,
        generator=generator,
        final_generator=FinalComparison(first=workload.final_generator, recovery=recovery),
        client=lambda opener: _Client(workload.client(opener), opener),
        checkers={**checkers, REPLICAS: ReplicaChecker()},
    )


def _with_requested_comparisons(workload: Workload, spec: TestSpec) -> Workload:
    options = RunOptions.of(spec)
    return with_replicas(workload, options.compare_every_s, recovery=options.require_recovery)


CHECKS = {REPLICAS: _with_requested_comparisons}


def _compare(ctx: Context, process: int, *, recovery: bool = False) -> Op:
    value = {"recovery": True} if recovery else None
    return Op(time_ns=ctx.time_ns, process=process, type="invoke", f=REPLICAS, value=value)


class WithComparisons(msgspec.Struct, frozen=True, kw_only=True):
    """A generator that interleaves periodic replica comparisons with the workload's operations.

    A comparison waits until all replicas have caught up, which may not happen until a fault is
    healed.

    Attributes:
        due_ns: when the next comparison starts.
        is_comparing: a comparison is in flight.
    """

    workload_generator: Generator
    every_ns: int
    due_ns: int
    is_comparing: bool = False

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        if not self.is_comparing and ctx.time_ns >= self.due_ns:
            process = ctx.some_free_process()
            if process is None:
                return PENDING
            return Emit(
                _compare(ctx, process), msgspec.structs.replace(self, is_comparing=True)
            )
        offer = self.workload_generator.op(test, ctx)
        if isinstance(offer, Emit):
            return Emit(offer.op, msgspec.structs.replace(self, workload_generator=offer.next))
        return offer

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Pass every event except comparisons to the workload's generator."""
        if event.f != REPLICAS:
            generator = self.workload_generator.update(test, ctx, event)
            if generator is self.workload_generator:
                return self
            return msgspec.structs.replace(self, workload_generator=generator)
        if event.type == "invoke":
            return self
        due_ns = event.time_ns + self.every_ns
        return msgspec.structs.replace(self, is_comparing=False, due_ns=due_ns)


class FinalComparison(msgspec.Struct, frozen=True, kw_only=True):
    """Runs the workload's final generator, then compares replicas, retrying while any are skipped.

    Attributes:
        first: the workload's final generator, or None once it is exhausted.
        recovery: retry until all regions have recovered.
        tries: without ``recovery``, the number of attempts that remain.
        is_comparing: a comparison is in flight.
    """

    first: Generator | None = None
    recovery: bool = False
    tries: int = 3
    is_comparing: bool = False

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Wait until all workers are free, because operations in flight may change replicas."""
        if self.first is not None:
            offer = self.first.op(test, ctx)
            if isinstance(offer, Emit):
                return Emit(offer.op, msgspec.structs.replace(self, first=offer.next))
            if offer is PENDING:
                return PENDING
        if not self.tries:
            return None
        if self.is_comparing or len(ctx.free_threads) < len(ctx.threads):
            return PENDING
        compare = _compare(ctx, ctx.process(min(ctx.free_threads)), recovery=self.recovery)
        tries = self.tries if self.recovery else self.tries - 1
        started = msgspec.structs.replace(self, first=None, tries=tries, is_comparing=True)
        return Emit(compare, started)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Stop once all replicas have been compared."""
        if event.f == REPLICAS and not self.is_comparing:
            return self  # a periodic comparison from the main phase
        if event.f == REPLICAS and event.type != "invoke":
            succeeded = event.type == "ok" and is_complete(event.value)
            return msgspec.structs.replace(
                self, tries=0 if succeeded else self.tries, is_comparing=False
            )
        if self.first is None:
            return self
        return msgspec.structs.replace(self, first=self.first.update(test, ctx, event))


class _Client:
    """Wraps the workload's client, and adds the ``replicas`` operation.

    Attributes:
        inner: the workload's client, whose name is reported if it violates its contract.
    """

    def __init__(self, inner: Client, open_session: OpenComparable, node: str = "") -> None:
        self.inner = inner
        self._open_session = open_session
        self._node = node

    async def open(self, node: str) -> Client:
        return _Client(await self.inner.open(node), self._open_session, node)

    async def setup(self) -> None:
        await self.inner.setup()

    async def invoke(self, op: Op) -> Op:
        """Compare replicas in a separate session, and delegate every other operation."""
        if op.f != REPLICAS:
            return await self.inner.invoke(op)
        session = await self._open_session(self._node)
        try:
            value = await (session.replicas(True) if op.value else session.replicas())
            return msgspec.structs.replace(op, type="ok", value=value)
        finally:
            await session.close()

    async def teardown(self) -> None:
        await self.inner.teardown()

    async def close(self) -> None:
        await self.inner.close()
