"""What a generator can see: the time, which threads are free, which process each thread runs.

A context is immutable, except for ``random``, the generator's random stream.  Sets of threads are bit
masks: thread t is the bit ``1 << (t + 1)``, the nemesis (-1) is bit 0.  So marking a thread busy, or
finding the free threads of a group, is one integer operation, however many threads there are.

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
"""The mask of all clients, however many there are."""


def thread_bit(thread: int) -> int:
    return 1 << (thread + 1)


def bits(mask: int) -> tuple[int, ...]:
    """Positions of the set bits, ascending.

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
    """Position of the n-th set bit, by binary search."""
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
    """The state of a run as a generator sees it; implements ``contracts.generator.Context``.

    Attributes:
        time_ns: the current time, since the test began.
        concurrency: number of client threads in the whole test.
        processes: the process of each thread, at index thread + 1.
        mask: the threads of this context.
        free_mask: the threads of this context that have no operation in flight.
    """

    time_ns: int
    concurrency: int
    processes: tuple[int, ...]
    mask: int
    free_mask: int
    random: Stream

    @classmethod
    def start(cls, concurrency: int, random: Stream, *, nemesis: bool = True) -> Context:
        """The context at the start of a test: all threads are free, and thread t runs process t."""
        all_threads = (1 << (concurrency + 1)) - 1
        mask = all_threads if nemesis else all_threads & CLIENTS
        return cls(0, concurrency, (NEMESIS, *range(concurrency)), mask, mask, random)

    @property
    def threads(self) -> tuple[int, ...]:
        return threads_of(self.mask)

    @property
    def free_threads(self) -> tuple[int, ...]:
        """The threads without an operation in flight, ascending."""
        return threads_of(self.free_mask)

    @property
    def free_processes(self) -> tuple[int, ...]:
        """The processes of the free threads, in the order of their threads."""
        return tuple(self.processes[position] for position in bits(self.free_mask))

    def process(self, thread: int) -> int:
        return self.processes[thread + 1]

    def thread(self, process: int) -> int:
        """The thread that runs, or ran, this process."""
        return process if process < 0 else process % self.concurrency

    def some_free_process(self) -> int | None:
        """A free process, drawn uniformly; None if all threads of this context are busy."""
        free = self.free_mask
        if not free:
            return None
        count = free.bit_count()
        if count == 1:
            return self.processes[free.bit_length() - 1]
        return self.processes[_nth_bit(free, int(self.random.random() * count))]

    def restrict(self, mask: int) -> Context:
        """The same context with only those of its threads that are in ``mask``."""
        return Context(
            self.time_ns, self.concurrency, self.processes,
            self.mask & mask, self.free_mask & mask, self.random,
        )  # fmt: skip

    def at(self, time_ns: int) -> Context:
        return Context(
            time_ns, self.concurrency, self.processes, self.mask, self.free_mask, self.random
        )

    def with_busy(self, thread: int) -> Context:
        """The same context with an operation in flight on ``thread``."""
        return Context(
            self.time_ns, self.concurrency, self.processes,
            self.mask, self.free_mask & ~thread_bit(thread), self.random,
        )  # fmt: skip

    def with_free(self, thread: int) -> Context:
        """The same context with nothing in flight on ``thread``."""
        return Context(
            self.time_ns, self.concurrency, self.processes,
            self.mask, self.free_mask | (thread_bit(thread) & self.mask), self.random,
        )  # fmt: skip

    def with_new_process(self, thread: int) -> Context:
        """The same context after ``thread`` went on as a new process: its number plus the concurrency.

        The old process ended with ``info``, so its operation may still take effect, and nobody may
        ever use its number again.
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
