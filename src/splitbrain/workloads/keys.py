"""A sliding window of keys, which produces many short histories instead of one long one.

The cost of checking one key is exponential in the number of concurrent operations. Each key is
therefore retired and replaced after a limited number of operations or crashed processes. Several
keys are in use at a time, so that a key stays in use from before a fault until after it. For
example, a write that a deposed leader acknowledged is read again after the next leader has been
elected.

The final reads cover every key that was used, either once or on every node.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.option import NUMBER_MAX, Options, option
from splitbrain.env.random import Stream
from splitbrain.errors import RequestError
from splitbrain.history.op import Op

RETRIES_MAX: Final = 100
"""The budget for retries of final reads. Each successful read restores one retry."""


class KeyCount(Options, owner="workloads"):
    keys: int = option(6, "Number of keys in use at the same time.", between=(1, NUMBER_MAX))


class Window(KeyCount):
    key_skew: float = option(
        0.0,
        "How unevenly operations are spread over the keys that are currently in use. A value "
        "of 0 spreads them evenly. Higher values send more operations to the oldest keys.",
        between=(0.0, 10.0),
    )


class KeyWindow(Window):
    ops_per_key_min: int = option(
        100,
        "Minimum number of operations on a key before the workload replaces it with a new key.",
        between=(1, NUMBER_MAX),
    )
    ops_per_key_max: int = option(
        200,
        "Maximum number of operations on a key before the workload replaces it with a new key.",
        between=(1, NUMBER_MAX),
    )


class ReadShare(Options, owner="workloads"):
    read_share: float = option(
        0.5,
        "Fraction of operations that are reads. It has no effect on a workload with a fixed mix "
        "of operations, such as cas-register.",
        between=(0.0, 1.0),
    )


class ConvergenceOptions(Options, owner="workloads"):
    converge_seconds: float = option(
        2.0,
        "Seconds that nodes may take to agree after the last change, in workloads that do "
        "not require linearizability. In the register workload, the default grows to the "
        "staleness bound, and to catch-up-seconds if that is given.",
    )


class StalenessOptions(Options, owner="workloads"):
    # An integer is not converted to a float, because results record the bound as it was given.
    staleness_bound: int | float = option(
        5.0,
        "Maximum number of seconds by which a read may be out of date. Applies with "
        "guarantee=bounded-staleness or read-from=stale.",
        between=(0.0, NUMBER_MAX),
    )


def hot_key_count(count: int, skew: float, stream: Stream) -> int:
    """Draw the number of oldest keys from which the next operation chooses its key.

    >>> from splitbrain.env.random import Random
    >>> stream = Random(1).stream("doc")
    >>> {hot_key_count(4, 0.0, stream) for _ in range(99)}
    {4}
    >>> {hot_key_count(4, 2.0, stream) for _ in range(99)}
    {1, 2, 3, 4}
    """
    return 1 + int(count * stream.random() ** skew) if skew else count


DrawOp = Callable[[Stream, int], tuple[str, Any]]
"""Draws (f, value) of the next operation, given an integer that is unique in the test."""


class _Key(msgspec.Struct, frozen=True, gc=False):
    """A key in use, with its counts of remaining operations and of those that ended in ``info``."""

    key: int
    ops_left: int
    crashed: int = 0


class SlidingKeys(msgspec.Struct, frozen=True, kw_only=True):
    """Generates an endless stream of random operations on random keys in the window.

    Attributes:
        width: the number of keys in use at a time.
        least: the minimum number of operations per key. ``most`` is the maximum.
        skew: the value of the ``key-skew`` option.
        crashes: a key is retired once this many of its operations have ended in ``info``.
        window: the keys in use.
        unique: the next unique integer.
    """

    draw: DrawOp
    width: int
    least: int = 100
    most: int = 200
    skew: float = 0.0
    crashes: int = 20
    window: tuple[_Key, ...] = ()
    next_key: int = 0
    unique: int = 1

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Offer an operation for a random free process, to start immediately."""
        process = ctx.some_free_process()
        if process is None:
            return PENDING
        window, next_key = self.window, self.next_key
        if len(window) < self.width:
            window, next_key = self._fill_window(ctx.random)
        index = int(ctx.random.random() * hot_key_count(len(window), self.skew, ctx.random))
        entry = window[index]
        f, value = self.draw(ctx.random, self.unique)
        key, ops_left = entry.key, entry.ops_left - 1
        op = Op(time_ns=ctx.time_ns, process=process, type="invoke", f=f, key=key, value=value)
        remaining = (_Key(key, ops_left, entry.crashed),) if ops_left else ()
        window = (*window[:index], *remaining, *window[index + 1 :])
        return Emit(op, self._with(window, next_key, self.unique + 1))

    def _fill_window(self, stream: Stream) -> tuple[tuple[_Key, ...], int]:
        window, next_key = list(self.window), self.next_key
        while len(window) < self.width:
            window.append(_Key(next_key, stream.randint(self.least, self.most)))
            next_key += 1
        return tuple(window), next_key

    def _with(self, window: tuple[_Key, ...], next_key: int, unique: int) -> SlidingKeys:
        # Spelled out, because msgspec.structs.replace is several times slower.
        return SlidingKeys(
            draw=self.draw,
            width=self.width,
            least=self.least,
            most=self.most,
            skew=self.skew,
            crashes=self.crashes,
            window=window,
            next_key=next_key,
            unique=unique,
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Count an operation that ended in ``info`` against its key."""
        if event.type != "info" or event.key is None:
            return self
        window = []
        for entry in self.window:
            if entry.key == event.key:
                if entry.crashed + 1 >= self.crashes:
                    continue
                entry = _Key(entry.key, entry.ops_left, entry.crashed + 1)
            window.append(entry)
        return self._with(tuple(window), self.next_key, self.unique)


def sliding_keys(draw: DrawOp, options: KeyWindow) -> SlidingKeys:
    """Create the generator for a workload's options.

    Raises:
        RequestError: the minimum number of operations per key exceeds the maximum.
    """
    least, most = options.ops_per_key_min, options.ops_per_key_max
    if least > most:
        raise RequestError(
            f"option ops-per-key-min={least} is greater than ops-per-key-max={most}. Lower "
            "the minimum or raise the maximum",
            option="ops-per-key-min",
        )
    return SlidingKeys(
        draw=draw, width=options.keys, least=least, most=most, skew=options.key_skew
    )


class FinalReads(msgspec.Struct, frozen=True, kw_only=True):
    """Reads every key that was used. The keys are collected from the events of the test.

    Failed reads are retried, because only a successful read can reveal a lost write.

    Attributes:
        keys: one more than the highest key so far.
        retries: the number of retries left, which ensures that the test ends even if the system is
            down.
    """

    keys: int = 0
    next_key: int = 0
    failed_keys: tuple[int, ...] = ()
    retries: int = RETRIES_MAX

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        if self.next_key >= self.keys and not self.failed_keys:
            return None
        process = ctx.some_free_process()
        if process is None:
            return PENDING
        key, next_key, failed_keys = self.next_key, self.next_key + 1, self.failed_keys
        if self.next_key >= self.keys:
            key, next_key, failed_keys = failed_keys[0], self.next_key, failed_keys[1:]
        op = Op(time_ns=ctx.time_ns, process=process, type="invoke", f="read", key=key)
        next_generator = FinalReads(
            keys=self.keys, next_key=next_key, failed_keys=failed_keys, retries=self.retries
        )
        return Emit(op, next_generator)

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Track the highest key and, once the final reads have begun, the reads that failed."""
        key = event.key
        if not isinstance(key, int):
            return self
        keys, failed_keys, retries = max(self.keys, key + 1), self.failed_keys, self.retries
        if self.next_key and retries and event.f == "read" and event.type in ("fail", "info"):
            failed_keys, retries = (*failed_keys, key), retries - 1
        elif event.type == "ok":
            retries = min(retries + 1, RETRIES_MAX)
        if (keys, failed_keys, retries) == (self.keys, self.failed_keys, self.retries):
            return self
        return FinalReads(
            keys=keys, next_key=self.next_key, failed_keys=failed_keys, retries=retries
        )


class FinalReadsByAll(msgspec.Struct, frozen=True, kw_only=True):
    """Makes every worker read every key. The keys are collected from the events of the test.

    Workers are bound to nodes, so this reveals writes that are missing on a single replica. A
    failed read is retried by the same worker. The number of retries is limited, so that the
    test ends even if the system is down.

    Attributes:
        f: the function that reads a key.
        readers: if set, only this many workers read. The first ones all have different nodes.
        wait_ns: the delay between the last event of the main phase and the first read.
        keys: one more than the highest key so far.
        next_keys: the next key for each thread.
        failed_reads: the (thread, key) pairs of reads that failed.
        last_ns: the time of the last event before the first read.
    """

    f: str = "read"
    readers: int | None = None
    wait_ns: int = 0
    keys: int = 0
    next_keys: tuple[int, ...] = ()
    failed_reads: tuple[tuple[int, int], ...] = ()
    retries: int = 2 * RETRIES_MAX
    last_ns: int = 0

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Offer a read of the next key to a free worker that still has keys to read."""
        if all(self._next_key(thread) is None for thread in ctx.threads):
            return None
        threads = [thread for thread in ctx.free_threads if self._next_key(thread) is not None]
        if not threads:
            return PENDING
        thread = threads[int(ctx.random.random() * len(threads))]
        key = self._next_key(thread)
        time_ns = max(ctx.time_ns, self.last_ns + self.wait_ns)
        op = Op(time_ns=time_ns, process=ctx.process(thread), type="invoke", f=self.f, key=key)
        return Emit(op, self._advance(thread))

    def _next_key(self, thread: int) -> int | None:
        if self.readers is not None and thread >= self.readers:
            return None
        next_key = self.next_keys[thread] if thread < len(self.next_keys) else 0
        if next_key < self.keys:
            return next_key
        return next((key for other, key in self.failed_reads if other == thread), None)

    def _advance(self, thread: int) -> FinalReadsByAll:
        next_keys = (*self.next_keys, *(0 for _ in range(thread + 1 - len(self.next_keys))))
        if next_keys[thread] < self.keys:
            next_keys = (*next_keys[:thread], next_keys[thread] + 1, *next_keys[thread + 1 :])
            return msgspec.structs.replace(self, next_keys=next_keys)
        failed_reads = list(self.failed_reads)
        failed_reads.remove(next(pair for pair in failed_reads if pair[0] == thread))
        return msgspec.structs.replace(
            self, next_keys=next_keys, failed_reads=tuple(failed_reads)
        )

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Track the highest key and the last event or, once the reads have begun, failed reads."""
        key = event.key
        if not isinstance(key, int):
            return self
        if not self.next_keys:
            if key < self.keys and event.time_ns <= self.last_ns:
                return self
            keys, last_ns = max(self.keys, key + 1), max(self.last_ns, event.time_ns)
            return msgspec.structs.replace(self, keys=keys, last_ns=last_ns)
        if event.type == "ok" and self.retries < 2 * RETRIES_MAX:
            return msgspec.structs.replace(self, retries=self.retries + 1)
        if event.f != self.f or event.type not in ("fail", "info") or not self.retries:
            return self
        failed_reads = (*self.failed_reads, (ctx.thread(event.process), key))
        return msgspec.structs.replace(
            self, failed_reads=failed_reads, retries=self.retries - 1
        )
