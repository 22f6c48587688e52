"""Transactions over a sliding window of keys, which keeps lists short and keys contended.

This is like :mod:`.keys`, except that one operation accesses several keys. At the end, every key
that was used is read, a few per transaction, and then each node is dumped.

Final reads are marked in their ``ext``, so that :func:`.txn_client.txn_options` never runs them at
read committed, which ignores locks. An acknowledged async commit may still consist only of locks,
and if its client has crashed, only a read that resolves locks can complete it.
"""

from __future__ import annotations

import functools
import heapq
import itertools
from array import array
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.option import NUMBER_MAX, option
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.workloads.keys import RETRIES_MAX, Window, hot_key_count

FINAL: Final = {"final": True}
"""The ``ext`` of final reads."""


class TxnWindow(Window):
    key_life: int = option(
        40,
        "Number of transactions after which the oldest key in use is retired.",
        between=(1, NUMBER_MAX),
    )


DrawTxn = Callable[[Stream, tuple[int, ...], int], tuple[str, Any, Any, int]]
"""Draws (f, key, value, next unique integer) for an operation on the keys in use."""


@functools.lru_cache(maxsize=8)
def _window(first: int, width: int) -> tuple[int, ...]:
    return tuple(range(first, first + width))


class SlidingTxns(msgspec.Struct, frozen=True, kw_only=True):
    """Generates endless random transactions on the window, and periodically retires its oldest key.

    Attributes:
        width: the number of keys in use at a time.
        life: the number of operations after which the oldest key is retired.
        skew: the value of the ``key-skew`` option.
    """

    draw: DrawTxn
    width: int
    life: int = 40
    skew: float = 0.0
    age: int = 0
    first: int = 0
    unique: int = 1

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Offer a transaction for a random free process, to start immediately."""
        process = ctx.some_free_process()
        if process is None:
            return PENDING
        count = hot_key_count(self.width, self.skew, ctx.random)
        keys = _window(self.first, self.width)[:count]
        f, key, value, unique = self.draw(ctx.random, keys, self.unique)
        op = Op(time_ns=ctx.time_ns, process=process, type="invoke", f=f, key=key, value=value)
        retires_key = self.age + 1 >= self.life
        next_generator = SlidingTxns(
            draw=self.draw,
            width=self.width,
            life=self.life,
            skew=self.skew,
            age=0 if retires_key else self.age + 1,
            first=self.first + retires_key,
            unique=unique,
        )
        return Emit(op, next_generator)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return self

    def starting_at(self, key: int) -> SlidingTxns:
        return replace(self, age=0, first=key)


def sliding_txns(draw: DrawTxn, options: TxnWindow) -> SlidingTxns:
    return SlidingTxns(
        draw=draw, width=options.keys, life=options.key_life, skew=options.key_skew
    )


_USED_MAX = 256


class FinalTxns(msgspec.Struct, frozen=True, kw_only=True):
    """Reads all keys that were used and then dumps each node, retrying failed operations.

    Attributes:
        read: returns the (f, key, value) of an operation that reads the given keys.
        keys_of: returns the integer keys that an event accesses.
        nodes: the number of nodes to dump. Worker w is bound to node w. If there are fewer workers
            than nodes, they also dump the remaining nodes.
        chunk: the number of keys per read.
        round_keys: no read has keys on both sides of a multiple of this number. See ``txn_rounds``.
        used, used_earlier: the keys that were used. They are kept in sets of limited size, because
            each new key copies a set.
        has_begun: whether the final reads have begun.
        keys, position: all used keys in order, and how many of them have had a read.
        pending_reads: the keys of each read that must be repeated.
        readers: the processes with a read in flight.
        pending_dumps: the numbers of the nodes that have yet to be dumped.
        dumped_nodes: the node that each process is dumping.
        retries: the number of retries left, which ensures that the test ends even if the system is
            down.
    """

    read: Callable[[tuple[int, ...]], tuple[str, Any, Any]]
    keys_of: Callable[[Op], Iterable[int]]
    nodes: int
    chunk: int = 4
    round_keys: int = 1 << 62
    used: frozenset[int] = frozenset()
    used_earlier: tuple[Sequence[int], ...] = ()
    has_begun: bool = False
    keys: Sequence[int] = ()
    position: int = 0
    pending_reads: tuple[tuple[int, ...], ...] = ()
    readers: frozenset[int] = frozenset()
    pending_dumps: tuple[int, ...] = ()
    dumped_nodes: Mapping[int, int] = {}
    retries: int = RETRIES_MAX

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Offer the next read or, once all reads have completed, the next dump."""
        if not self.has_begun:
            return self._start(test, ctx).op(test, ctx)
        if self.has_reads:
            process = ctx.some_free_process()
            if process is None:
                return PENDING
            keys, rest = self._next_read()
            f, key, value = self.read(keys)
            op = Op(
                time_ns=ctx.time_ns,
                process=process,
                type="invoke",
                f=f,
                key=key,
                value=value,
                ext=FINAL,
            )
            return Emit(op, replace(rest, readers=self.readers | {process}))
        if self.readers:
            return PENDING
        if not self.pending_dumps:
            return None
        workers = sum(thread >= 0 for thread in ctx.threads)
        dumpable = [
            number for number in self.pending_dumps if number % workers in ctx.free_threads
        ]
        if not dumpable:
            return PENDING
        node_number = dumpable[0]
        process = ctx.process(node_number % workers)
        node = None if node_number < workers else test["nodes"][node_number]
        op = Op(time_ns=ctx.time_ns, process=process, type="invoke", f="dump", node=node)
        pending_dumps = tuple(other for other in self.pending_dumps if other != node_number)
        dumped_nodes = {**self.dumped_nodes, process: node_number}
        return Emit(op, replace(self, pending_dumps=pending_dumps, dumped_nodes=dumped_nodes))

    @property
    def has_reads(self) -> bool:
        return self.position < len(self.keys) or bool(self.pending_reads)

    def _next_read(self) -> tuple[tuple[int, ...], FinalTxns]:
        if keys := self.keys[self.position : self.position + self.chunk]:
            size = self.round_keys
            chunk = tuple(key for key in keys if key // size == keys[0] // size)
            return chunk, replace(self, position=self.position + len(chunk))
        return self.pending_reads[0], replace(self, pending_reads=self.pending_reads[1:])

    def _start(self, test: Mapping[str, Any], ctx: Context) -> FinalTxns:
        used = heapq.merge(_packed(self.used), *self.used_earlier)
        keys = array("q", (key for key, _ in itertools.groupby(used)))
        # A worker can dump nodes other than its own only if their names are known.
        workers = sum(thread >= 0 for thread in ctx.threads)
        count = min(self.nodes, max(workers, len(test.get("nodes", ()))))
        return replace(self, has_begun=True, keys=keys, pending_dumps=tuple(range(count)))

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Collect keys until the final reads begin, and then track completions and failures."""
        if not self.has_begun:
            keys = frozenset(self.keys_of(event))
            if keys <= self.used:
                return self
            if len(self.used) < _USED_MAX:
                return replace(self, used=self.used | keys)
            return replace(
                self, used=keys, used_earlier=(*self.used_earlier, _packed(self.used))
            )
        if event.type == "invoke" or (event.f != "dump" and event.process not in self.readers):
            return self
        repeats = event.type != "ok" and self.retries > 0
        if event.f == "dump":
            if not repeats or (event.error or "").startswith("no-dump"):
                return self
            pending_dumps = (*self.pending_dumps, self.dumped_nodes[event.process])
            return replace(self, pending_dumps=pending_dumps, retries=self.retries - 1)
        pending_reads, retries = self.pending_reads, self.retries
        if repeats:
            chunk = tuple(sorted(self.keys_of(event)))
            pending_reads, retries = (*pending_reads, chunk), retries - 1
        elif event.type == "ok":
            retries += retries < RETRIES_MAX
        readers = self.readers - {event.process}
        return replace(self, pending_reads=pending_reads, retries=retries, readers=readers)


def _packed(keys: Iterable[int]) -> Sequence[int]:
    """Sort keys into eight bytes each. A faulty client may have returned keys that are not integers."""
    return array("q", sorted(key for key in keys if isinstance(key, int)))


def final_by_key(f: str, nodes: int, value: Any = None) -> FinalTxns:
    """Run a final operation ``f`` on each key that was used, and then dump the nodes."""
    return FinalTxns(
        read=lambda keys: (f, keys[0], value),
        keys_of=lambda op: (op.key,) if isinstance(op.key, int) else (),
        nodes=nodes,
        chunk=1,
    )
