"""Workloads, their clients, and the vocabularies by which they speak to systems."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, Literal, Protocol, TypeVar

import msgspec

from splitbrain.checkers.durability import Durability
from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.checkers.verdict import Checker
from splitbrain.contracts.generator import Generator
from splitbrain.errors import Undetermined
from splitbrain.history.op import Op

T = TypeVar("T")

METHODS: Final[Mapping[str, tuple[str, ...]]] = {
    "kv": (),
    "txn": ("transact",),
    "lock": ("acquire", "release"),
    "queue": ("enqueue", "dequeue", "drain"),
}
"""The methods that a session of each vocabulary must have; for ``kv`` that depends on the workload.

The Protocols below define the methods.  A session may have a ``close``, too.
"""


class Kv(Protocol):
    """The vocabulary ``kv``: one session of one client with a key-value system.

    Keys are strings, values JSON-able; None means that the key is absent.  Each method raises
    ``Definite`` if the operation certainly did not happen; any other exception means that it may
    have.
    """

    async def get(self, key: str) -> Any:
        """The value, or None."""

    async def put(self, key: str, value: Any) -> None:
        """Set the value."""

    async def delete(self, key: str) -> None:
        """Remove the key."""

    async def cas(self, key: str, old: Any, new: Any) -> None:
        """Set ``new`` if the value is ``old``; else ``Definite("cas-mismatch", observed=...)``.

        ``observed`` is the actual value, None if the key was absent.  Omit it if the system does not
        tell; the failure then says only that the value was not ``old``.
        """

    async def close(self) -> None:
        """End the session."""


OpenKv = Callable[[str], Awaitable[Kv]]
"""Opens a session bound (by preference) to the named node."""


class TxnOptions(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How to run a transaction.

    Attributes:
        mode: optimistic: conflicts are detected at the commit.  pessimistic: keys are locked when they
            are written, or read for update, and stay locked until the end.
        isolation: what plain reads see.  snapshot: the state at the start.  read-committed: the state
            at the time of each read.  serializable: the state at the start, which must be unchanged at
            the commit.  A system that has other levels follows its own setting.
        path: how to commit: ``2pc`` (one key after the other), ``by-region``, ``parallel``,
            ``async``, ``1pc``, ``group``; "" is the system's choice.
        version: not 0: read as of this older timestamp; such a transaction writes nothing.
        read_from: which replica serves plain reads.  leader.  follower: another replica, which first
            asks the leader.  closest: the replica closest to the client, which does the same.  stale:
            the closest, without asking, if it has everything up to ``version``; for transactions with
            a version.  eventual: the replica on the client's node, whatever its state.
        reads_only: the transaction writes nothing.
    """

    mode: Literal["optimistic", "pessimistic"] = "optimistic"
    isolation: Literal["snapshot", "read-committed", "serializable"] = "snapshot"
    path: str = ""
    version: int = 0
    read_from: Literal["leader", "follower", "closest", "stale", "eventual"] = "leader"
    reads_only: bool = False


class Txn(Protocol):
    """A transaction in progress.  Its reads see its own writes."""

    async def get(self, key: str) -> Any:
        """The value, or None; locks nothing."""

    async def get_for_update(self, key: str) -> Any:
        """The newest value, or None; locks the key until the end.  Only in pessimistic transactions."""

    async def scan(self, start: str, end: str, limit: int = 0) -> list[tuple[str, Any]]:
        """Keys of [start, end) with their values, ascending; end "" and limit 0: unbounded."""

    async def put(self, key: str, value: Any) -> None:
        """Set the value (not None) when it commits."""

    async def insert(self, key: str, value: Any) -> None:
        """Set the value if the key is absent; else ``already-exists``, now or at the commit."""

    async def delete(self, key: str) -> None:
        """Remove the key when it commits."""

    # An optional ``async def append(key, element)`` adds to a list in one step.  Without it the list is
    # read and written back, so updates can be lost if the isolation level permits that.


Body = Callable[[Txn], Awaitable[T]]
"""What a transaction does; it runs once.  If it raises an exception, the transaction is rolled back."""


class Transactions(Protocol):
    """The vocabulary ``txn``: one session of one client with a transactional system.

    Each method raises ``Definite`` if the transaction certainly did not happen, and never will; any
    other exception means that it may have.  Codes that all systems share: ``write-conflict``,
    ``deadlock``, ``lock-timeout`` (it waited too long for another's lock), ``already-exists``,
    ``collected`` (the requested version may be garbage-collected), ``txn-timeout`` (it exceeded its own
    time limit), ``aborted`` (another transaction rolled it back).
    """

    # Workloads whose transactions do not depend on what they read (append, wr, mini) need only
    # ``async def whole(micros)`` instead, and prefer it.  It runs ``[["r", key, None], ["append", key,
    # element], ["w", key, value]]`` in one transaction, and returns that list with the values read.

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run ``body`` in one transaction, commit, and return what it returned.

        ``footprint`` is filled in step by step, so that the caller has it even if this raises: mode,
        isolation and version at once, start_ts with the first reply, each read when its reply arrives,
        each write when it is requested, for_update_ts when a lock is granted, primary, path and
        commit_ts when they are decided.  There is no retry with another start_ts.  What ``body``
        raises is raised here once the transaction has been rolled back.
        """

    async def timestamp(self) -> int:
        """A fresh timestamp of the system's oracle."""

    async def safe_timestamp(self, keys: Sequence[str]) -> int:
        """The newest version up to which the closest replicas of these keys are complete."""

    async def dump(self) -> Mapping[str, Any]:
        """What the session's node holds, as ``evidence.Dump.plain``; ``Definite("no-dump")``."""

    async def close(self) -> None:
        """End the session."""


OpenTransactions = Callable[[str], Awaitable[Transactions]]
"""Opens a session bound (by preference) to the named node."""


class Locks(Protocol):
    """The vocabulary ``lock``: one session of one client with a system's own lock service.

    Each method raises ``Definite`` if it certainly did not happen; any other exception means that it
    may have.
    """

    async def acquire(self, name: str) -> None:
        """Take the lock; ``Definite("lock-held")`` if another session has it."""

    async def release(self, name: str) -> None:
        """Release the lock; ``Definite("not-held")`` if the session has lost it, or never had it."""

    async def close(self) -> None:
        """End the session."""


class Queues(Protocol):
    """The vocabulary ``queue``: one session of one client with a system of message queues.

    A queue exists, and is empty, when it is first named.  Elements are JSON-able and unique.  Each
    method raises ``Definite`` if it certainly enqueued or dequeued nothing; any other exception means
    that it may have.  ``System.level`` says what the queues promise, by a name of
    ``checkers.queue.PROMISES``; the default is ``fifo``.
    """

    async def enqueue(self, queue: str, element: Any) -> None:
        """Add the element, and return when the system has confirmed it."""

    async def dequeue(self, queue: str) -> Any:
        """Take one element and acknowledge it; ``Definite("empty")`` if there is none."""

    async def drain(self, queue: str) -> list[Any]:
        """Take all remaining elements.

        It returns when nothing can arrive any more, including redeliveries of elements that a lost
        client had not acknowledged.
        """

    async def close(self) -> None:
        """End the session."""


class Taken(Undetermined):
    """Raised if elements were dequeued, but the outcome is otherwise indeterminate.

    ``unacknowledged``: the system may not have the acknowledgement, and deliver them again.
    ``unfinished``: there may be more of them.
    """

    def __init__(self, code: str, elements: Sequence[Any], detail: str = "") -> None:
        super().__init__(code, detail)
        self.elements = elements


class Client(Protocol):
    """One worker's client.  ``open`` returns a client bound to a node, which has the other methods."""

    async def open(self, node: str) -> Client:
        """A fresh client for ``node``; an exception makes the operation fail with ``no-client``."""

    async def setup(self) -> None:
        """Called once before the test, on the first client of each node."""

    async def invoke(self, op: Op) -> Op:
        """Carry out the operation and return its completion (same process, f and key).

        Raises:
            Definite: -> a ``fail`` completion.
            Exception: anything else -> ``info``.
        """

    async def teardown(self) -> None:
        """Called once after the test."""

    async def close(self) -> None:
        """Close the connection."""


class Workload(msgspec.Struct, frozen=True, kw_only=True):
    """What the clients do, and the checkers that judge it.

    Attributes:
        name: as in ``splitbrain run NAME``.
        vocabulary: what a system must support: one of ``METHODS``, or one of your own.
        generator: the main phase, without rate and time limit, which the harness adds.
        final_generator: operations at the end of the final phase, for instance final reads.  The main
            generator continues until each worker has had a success, and then this one runs to its end;
            its ``update`` receives all client events from the start.
        client: makes the client from a session opener of the vocabulary.
        functions: the ``f`` of client operations; each must succeed at least once.
        answers: codes of ``Definite`` that are regular answers, not refusals.
        stale: it has reads of older versions, which any replica may serve under ``read-from=stale``.
        methods: the methods of a session that its client calls, if they differ from ``METHODS``; of a
            tuple of names one is enough.
        durability: if set, the harness repeats final reads that are missing acknowledged writes.
        wait_s: how long an operation may wait on purpose, besides its calls to the system.  The harness
            adds this to the time after which it ends an operation.
    """

    name: str
    vocabulary: str
    generator: Generator
    final_generator: Generator | None = None
    client: Callable[[Any], Client]
    checkers: Mapping[str, Checker]
    functions: tuple[str, ...]
    answers: frozenset[str] = frozenset()
    stale: bool = False
    methods: tuple[str | tuple[str, ...], ...] = ()
    durability: Durability | None = None
    wait_s: float = 0.0
