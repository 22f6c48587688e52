"""The state that a generator can read: the time, the free threads and their processes.

A context is immutable, except for its ``random`` stream. Sets of threads are bit masks, in which
thread t is the bit ``1 << (t + 1)`` and the nemesis (thread -1) is bit 0. Marking a thread busy or
finding the free threads of a group is therefore a single integer operation.

    >>> from splitbrain.env.random import Random
    >>> ctx = Context.start(3, Random(1).stream("doc"))
    >>> ctx.threads
    (-1, 0, 1, 2)
    >>> ctx.with_busy(1).free_threads
    (-1, 0, 2)
    >>> later = ctx.with_new_process(1)
    >>> later.process(1), later.thread(4)
    (4, 1)
    >>> later.with_busy(0).free_processes
    (-1, 4, 2)
    >>> ctx.restrict(thread_bit(2)).some_free_process()
    2
"""

from __future__ import annotations

import msgspec

from splitbrain.env.random import Stream
from splitbrain.history.op import NEMESIS

NEMESIS_ONLY = 1
"""The mask of the nemesis."""

CLIENTS = ~NEMESIS_ONLY
"""The mask of all client threads, for any concurrency."""


def thread_bit(thread: int) -> int:
    return 1 << (thread + 1)


def bits(mask: int) -> tuple[int, ...]:
    """Return the positions of the set bits, in ascending order.

    >>> bits(0b1011)
    (0, 1, 3)
    """
    positions = []
    while mask:
        low = mask & -mask
        positions.append(low.bit_length() - 1)
        mask ^= low
    return tuple(positions)


def threads_of(mask: int) -> tuple[int, ...]:
    return tuple(position - 1 for position in bits(mask))


def _nth_bit(mask: int, n: int) -> int:
    """Find the position of the n-th set bit by binary search."""
    base = 0
    width = mask.bit_length()
    while width > 1:
        half = width >> 1
        low = mask & ((1 << half) - 1)
        count = low.bit_count()
        if n < count:
            mask = low
            width = half
        else:
            n -= count
            base += half
            mask >>= half
            width -= half
    return base


class Context(msgspec.Struct, frozen=True, eq=False):
    """The state of a run as a generator sees it. Implements ``contracts.generator.Context``.

    Attributes:
        time_ns: the time since the test began.
        concurrency: the number of client threads in the whole test.
        processes: the process of each thread, at index thread + 1.
        mask: the threads in this context.
        free_mask: the threads in this context that have no operation in flight.
    """

    time_ns: int
    concurrency: int
    processes: tuple[int, ...]
    mask: int
    free_mask: int
    random: Stream

    @classmethod
    def start(cls, concurrency: int, random: Stream, *, nemesis: bool = True) -> Context:
        """Create the initial context, in which all threads are free and thread t runs process t."""
        all_threads = (1 << (concurrency + 1)) - 1
        mask = all_threads if nemesis else all_threads & CLIENTS
        return cls(0, concurrency, (NEMESIS, *range(concurrency)), mask, mask, random)

    @property
    def threads(self) -> tuple[int, ...]:
        return threads_of(self.mask)

    @property
    def free_threads(self) -> tuple[int, ...]:
        """The threads that have no operation in flight, in ascending order."""
        return threads_of(self.free_mask)

    @property
    def free_processes(self) -> tuple[int, ...]:
        """The processes of the free threads, in the order of their threads."""
        return tuple(self.processes[position] for position in bits(self.free_mask))

    def process(self, thread: int) -> int:
        return self.processes[thread + 1]

    def thread(self, process: int) -> int:
        """Return the thread that runs or ran a process."""
        return process if process < 0 else process % self.concurrency

    def some_free_process(self) -> int | None:
        """Return a uniformly random free process, or None if all threads are busy."""
        free = self.free_mask
        if not free:
            return None
        count = free.bit_count()
        if count == 1:
            return self.processes[free.bit_length() - 1]
        return self.processes[_nth_bit(free, int(self.random.random() * count))]

    def restrict(self, mask: int) -> Context:
        """Return a copy of this context with only the threads that are also in ``mask``."""
        return Context(
            self.time_ns, self.concurrency, self.processes,
            self.mask & mask, self.free_mask & mask, self.random,
        )  # fmt: skip

    def at(self, time_ns: int) -> Context:
        return Context(
            time_ns, self.concurrency, self.processes, self.mask, self.free_mask, self.random
        )

    def with_busy(self, thread: int) -> Context:
        """Return a copy of this context in which ``thread`` is busy."""
        return Context(
            self.time_ns, self.concurrency, self.processes,
            self.mask, self.free_mask & ~thread_bit(thread), self.random,
        )  # fmt: skip

    def with_free(self, thread: int) -> Context:
        """Return a copy of this context in which ``thread`` is free."""
        return Context(
            self.time_ns, self.concurrency, self.processes,
            self.mask, self.free_mask | (thread_bit(thread) & self.mask), self.random,
        )  # fmt: skip

    def with_new_process(self, thread: int) -> Context:
        """Return a copy of this context in which ``thread`` runs a new process.

        The new process number is the old one plus the concurrency. The old process ended with
        ``info``, so its operation may still take effect and its number must never be reused.
        """
        position = thread + 1
        old_processes = self.processes
        processes = (
            *old_processes[:position],
            old_processes[position] + self.concurrency,
            *old_processes[position + 1 :],
        )
        return Context(
            self.time_ns, self.concurrency, processes, self.mask, self.free_mask, self.random
        )
