"""Workloads for data that every node replicates: broadcast messages, sets and counters (CRDTs).

    broadcast    messages that must reach every node
    g-set        a grow-only set
    g-counter    a grow-only counter
    pn-counter   a counter that can also be decremented

Each node is read directly. At the end, all nodes are read until they agree and nothing is missing,
or until ``converge-seconds`` have passed since the last change. Elements that are still missing
count as lost.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

import msgspec

from splitbrain.checkers.runs.messages import MessagesChecker
from splitbrain.checkers.workloads.counter import CounterChecker, Sums
from splitbrain.checkers.workloads.replicated_set import ReplicatedSetChecker
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import ClientState, Workload
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, Undecodable
from splitbrain.history.history import freeze
from splitbrain.history.op import Op
from splitbrain.workloads.clients import OpenRpc, Rpc, SessionClient
from splitbrain.workloads.keys import ConvergenceOptions, DrawOp, ReadShare


class CrdtOptions(ReadShare, ConvergenceOptions):
    converge_seconds = 10.0


OPTIONS = CrdtOptions.declarations()

_PAUSE_NS: Final = 200_000_000
_DELTA_MAX: Final = 5
"""The largest amount that is added to a counter."""


class RequestFields(msgspec.Struct, frozen=True):
    """The type and value field of an add request, and the result field and type of a read."""

    request_type: str
    value_field: str
    result_field: str
    result_type: type


class ReplicatedDataClient(SessionClient):
    """A client with the operations ``add`` and ``read``."""

    def __init__(self, opener: OpenRpc, fields: RequestFields) -> None:
        super().__init__(opener)
        self._fields = fields

    async def _do(self, session: Rpc, op: Op) -> Any:
        fields = self._fields
        if op.f == "add":
            await session.call(fields.request_type, **{fields.value_field: op.value})
            return op.value
        if op.f != "read":
            raise HarnessError(f"unknown operation {op.f!r}: expected add or read")
        value = (await session.call("read", fields.result_field))[fields.result_field]
        if not isinstance(value, fields.result_type) or isinstance(value, bool):
            raise Undecodable(value)
        return value


class RandomOperations(msgspec.Struct, frozen=True, kw_only=True):
    """Generates an endless stream of random operations, each for a random free process."""

    draw: DrawOp
    unique: int = 1

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        process = ctx.some_free_process()
        if process is None:
            return PENDING
        f, value = self.draw(ctx.random, self.unique)
        op = Op(time_ns=ctx.time_ns, process=process, type="invoke", f=f, value=value)
        return Emit(op, RandomOperations(draw=self.draw, unique=self.unique + 1))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return self


class Goal(Protocol):
    """The value that every node should eventually have."""

    def after_add(self, event: Op) -> Goal:
        """Return the goal after an add has completed."""

    def is_reached(self, value: Any) -> bool:
        """Return whether a node's value includes all acknowledged adds."""


class AllAdded(msgspec.Struct, frozen=True):
    """The goal for a set, stored as a linked list so that adding an element takes constant time."""

    chain: Any = None

    def after_add(self, event: Op) -> Goal:
        return AllAdded((freeze(event.value), self.chain)) if event.type == "ok" else self

    def is_reached(self, value: Any) -> bool:
        chain = self.chain
        while chain is not None:
            element, chain = chain
            if element not in value:
                return False
        return True


class ExpectedSum(msgspec.Struct, frozen=True):
    """The goal for a counter: the acknowledged total, and the adds with an unknown outcome."""

    total: int = 0
    unknown_adds: tuple[int, ...] = ()

    def after_add(self, event: Op) -> Goal:
        if event.type == "ok":
            return ExpectedSum(self.total + event.value, self.unknown_adds)
        if event.type == "info":
            return ExpectedSum(self.total, (*self.unknown_adds, event.value))
        return self

    def is_reached(self, value: Any) -> bool:
        return value - self.total in Sums(self.unknown_adds)


class ReadUntilAgreed(msgspec.Struct, frozen=True, kw_only=True):
    """Reads each node repeatedly until all nodes agree and nothing is missing, or time runs out.

    Attributes:
        nodes: the number of nodes. Worker w is bound to node w.
        settle_ns: how long after the last change a node may still be incomplete.
        goal: the expected value, collected from the events of the main phase.
        next_read_ns: when each worker may read next, or None before the first read.
        last_new_ns: when a read last returned a new value.
        values_read: every distinct value that was read.
        latest_values: the last value that each worker read.
    """

    nodes: int
    settle_ns: int
    goal: Goal
    next_read_ns: tuple[int, ...] | None = None
    last_new_ns: int = 0
    values_read: frozenset[Any] = frozenset()
    latest_values: Mapping[int, Any] = {}

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        if self.next_read_ns is None:
            now = ctx.time_ns
            started = msgspec.structs.replace(
                self, next_read_ns=(now,) * self.nodes, last_new_ns=now
            )
            return started.op(test, ctx)
        readers = [thread for thread in ctx.threads if 0 <= thread < self.nodes]
        if self._has_ended(readers):
            return None
        free_readers = [thread for thread in readers if thread in ctx.free_threads]
        if not free_readers:
            return PENDING
        thread = min(free_readers, key=self.next_read_ns.__getitem__)
        time_ns = max(ctx.time_ns, self.next_read_ns[thread])
        op = Op(time_ns=time_ns, process=ctx.process(thread), type="invoke", f="read")
        next_read_ns = list(self.next_read_ns)
        next_read_ns[thread] = time_ns + _PAUSE_NS
        return Emit(op, msgspec.structs.replace(self, next_read_ns=tuple(next_read_ns)))

    def _has_ended(self, readers: list[int]) -> bool:
        """Return whether all nodes agree, or each has been read twice since time ran out."""
        assert self.next_read_ns is not None
        values = {self.latest_values.get(thread) for thread in readers}
        if len(values) == 1 and None not in values and self.goal.is_reached(*values):
            return True
        end_ns = self.last_new_ns + self.settle_ns + 2 * _PAUSE_NS
        return all(self.next_read_ns[thread] > end_ns + _PAUSE_NS for thread in readers)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        if event.type == "invoke":
            return self
        if event.f == "add":
            return msgspec.structs.replace(self, goal=self.goal.after_add(event))
        if self.next_read_ns is None or event.type != "ok":
            return self
        value = (
            event.value if isinstance(event.value, int) else frozenset(map(freeze, event.value))
        )
        is_new = value not in self.values_read
        return msgspec.structs.replace(
            self,
            last_new_ns=event.time_ns if is_new else self.last_new_ns,
            values_read=self.values_read | {value} if is_new else self.values_read,
            latest_values={**self.latest_values, ctx.thread(event.process): value},
        )


def _workload(
    name: str, spec: TestSpec, fields: RequestFields, draw: Callable[[Stream, int], int]
) -> Workload:
    options = CrdtOptions.of(spec)
    reads, settle_s = options.read_share, options.converge_seconds
    is_counter = fields.result_type is int
    checker_class = CounterChecker if is_counter else ReplicatedSetChecker

    def draw_op(stream: Stream, unique: int) -> tuple[str, Any]:
        return ("read", None) if stream.random() < reads else ("add", draw(stream, unique))

    return Workload(
        name=name,
        vocabulary="rpc",
        generator=RandomOperations(draw=draw_op),
        final_generator=ReadUntilAgreed(
            nodes=len(spec.nodes),
            settle_ns=round(settle_s * 1e9),
            goal=ExpectedSum() if is_counter else AllAdded(),
        ),
        client=lambda opener: ReplicatedDataClient(opener, fields),
        checkers={
            "counter" if is_counter else "everywhere": checker_class(settle_s=settle_s),
            "messages": MessagesChecker(),
        },
        functions=("add", "read"),
        client_state=ClientState.STATELESS,
        final_reads="every-node",
    )


def broadcast(spec: TestSpec) -> Workload:
    """Messages broadcast through any node must eventually reach every node.

    Clients send unique messages to individual nodes and read the messages that each node has
    received. Every acknowledged message must reach all nodes within ``converge-seconds``.
    """
    fields = RequestFields("broadcast", "message", "messages", list)
    return _workload("broadcast", spec, fields, lambda _, unique: unique)


def g_set(spec: TestSpec) -> Workload:
    """Elements added to a grow-only set at any node must eventually reach every node.

    Clients add unique elements at individual nodes and read each node's set. Every acknowledged
    element must reach all nodes within ``converge-seconds``.
    """
    fields = RequestFields("add", "element", "value", list)
    return _workload("g-set", spec, fields, lambda _, unique: unique)


def g_counter(spec: TestSpec) -> Workload:
    """Every node must count each increment of a shared, grow-only counter exactly once.

    Clients add non-negative amounts to the counter through individual nodes. Within
    ``converge-seconds`` of the last change, every node must return the sum of all acknowledged
    increments. An increment whose outcome is unknown may or may not be included in the sum.
    """
    fields = RequestFields("add", "delta", "value", int)
    return _workload("g-counter", spec, fields, lambda stream, _: stream.randint(0, _DELTA_MAX))


def pn_counter(spec: TestSpec) -> Workload:
    """Every node must count each increment and decrement of a shared counter exactly once.

    Clients add positive and negative amounts to the counter through individual nodes. Within
    ``converge-seconds`` of the last change, every node must return the sum of all acknowledged
    amounts. An addition whose outcome is unknown may or may not be included in the sum.
    """
    fields = RequestFields("add", "delta", "value", int)
    return _workload(
        "pn-counter", spec, fields, lambda stream, _: stream.randint(-_DELTA_MAX, _DELTA_MAX)
    )


WORKLOADS = {
    "broadcast": broadcast,
    "g-set": g_set,
    "g-counter": g_counter,
    "pn-counter": pn_counter,
}
