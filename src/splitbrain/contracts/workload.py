"""Workloads, their clients, and the vocabularies (sets of operations) that they use."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final, Literal, Protocol, TypeVar

import msgspec

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.checkers.verdict import Checker
from splitbrain.checkers.workloads.durability import Durability
from splitbrain.checkers.workloads.final_reads import FinalReadScope
from splitbrain.contracts.generator import Generator
from splitbrain.contracts.witness_keys import WitnessPlan
from splitbrain.errors import HarnessError, Undetermined
from splitbrain.history.op import Op

T = TypeVar("T")

METHODS: Final[Mapping[str, tuple[str, ...]]] = {
    "kv": (),
    "txn": ("transact",),
    "lock": ("acquire", "release"),
    "queue": ("enqueue", "dequeue", "drain"),
}
"""The methods that a session of each vocabulary must have. For ``kv``, the workload decides.

The protocols below define the methods. A session may also have a ``close`` method.
"""

ROW_CHANGED: Final = "row-changed"
"""The error code of a ``predicate`` transaction whose update or delete did not find its old value."""


class Kv(Protocol):
    """The ``kv`` vocabulary: one client's session with a key-value system.

    Keys are strings, and values must be JSON-serializable. None means that the key is absent. Each
    method raises ``Definite`` if the operation certainly did not take effect. Any other exception
    means that the outcome is unknown.
    """

    async def get(self, key: str) -> Any:
        """Return the value, or None if the key is absent."""

    async def put(self, key: str, value: Any) -> None:
        """Set the value."""

    async def delete(self, key: str) -> None:
        """Remove the key."""

    async def cas(self, key: str, old: Any, new: Any) -> None:
        """Set the value to ``new`` if it is ``old``.

        Otherwise raise ``Definite("cas-mismatch", observed=...)``, where ``observed`` is the actual
        value, or None if the key was absent. Omit ``observed`` if the system does not report it.
        The failure then shows only that the value was not ``old``.
        """

    async def close(self) -> None:
        """Close the session."""


OpenKv = Callable[[str], Awaitable[Kv]]
"""Opens a session that prefers the named node."""


class TxnOptions(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Options for running a transaction.

    Attributes:
        mode: with ``optimistic``, conflicts are detected at commit. With ``pessimistic``, keys are
            locked when they are written or read for update, and stay locked until the transaction
            ends.
        isolation: what plain reads see. With ``snapshot``, they see the state at the start of the
            transaction. With ``read-committed``, they see the state at the time of each read. With
            ``serializable``, they see the state at the start, which must be unchanged at commit. A
            system with other levels uses its own setting.
        path: the commit protocol: ``2pc`` (one key at a time), ``by-region``, ``parallel``,
            ``async``, ``1pc`` or ``group``. If empty, the system chooses.
        version: if not 0, a past timestamp at which to read. The transaction must be read-only.
        read_from: which replica serves plain reads. ``leader`` reads from the leader. ``follower``
            reads from another replica, which first checks with the leader. ``closest`` does the
            same with the replica closest to the client. ``stale`` requires ``version``, and reads
            from the closest replica without contacting the leader if that replica has all data up
            to ``version``. ``eventual`` reads from the replica on the client's node, however stale
            it is.
        reads_only: whether the transaction is read-only.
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
        """Return the value, or None, without locking the key."""

    async def get_for_update(self, key: str) -> Any:
        """Lock the key and return its latest value, or None. Pessimistic transactions only."""

    async def scan(self, start: str, end: str, limit: int = 0) -> list[tuple[str, Any]]:
        """Return the entries in [start, end) in key order. End "" and limit 0 mean unbounded."""

    async def put(self, key: str, value: Any) -> None:
        """Set the value on commit. The value must not be None."""

    async def insert(self, key: str, value: Any) -> None:
        """Set the value if the key is absent, or fail with ``already-exists`` now or at commit."""

    async def delete(self, key: str) -> None:
        """Remove the key on commit."""

    # An optional ``async def append(key, element)`` appends to a list in one step. Without it, the
    # list is read and written back, so updates can be lost if the isolation level permits that.


Body = Callable[[Txn], Awaitable[T]]
"""The body of a transaction. It runs once, and an exception rolls the transaction back."""


class Transactions(Protocol):
    """The ``txn`` vocabulary: one client's session with a transactional system.

    Each method raises ``Definite`` if the transaction certainly did not commit and never will. Any
    other exception means that the outcome is unknown. All systems share these error codes:
    ``write-conflict``, ``deadlock``, ``lock-timeout`` (it waited too long for a lock),
    ``already-exists``, ``collected`` (the requested version may have been garbage-collected),
    ``txn-timeout`` (it exceeded its time limit) and ``aborted`` (another transaction rolled it
    back).
    """

    # In the append, wr and mini workloads, transactions do not depend on what they read. For those,
    # a session can implement ``async def whole(micros)`` instead of ``transact``, and the workloads
    # prefer it. It runs a list such as ``[["r", key, None], ["append", key, element], ["w", key,
    # value]]`` in one transaction, and returns the list with the read values filled in.

    # For the predicate workload, a system adds "predicate" to its vocabularies, and its session
    # implements ``async def transact_rows(steps)``. See docs/reference/workload-details.md.

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run ``body`` in one transaction, commit, and return the result of ``body``.

        ``footprint`` is filled in as the transaction proceeds, so that the caller has it even if
        this method raises:

        - mode, isolation and version immediately, and start_ts with the first response;
        - each read when its response arrives, and each write when it is requested;
        - for_update_ts when a lock is granted;
        - primary, path and commit_ts when they are decided.

        The transaction is never retried with a new start_ts. An exception from ``body`` is
        re-raised after the rollback.
        """

    async def timestamp(self) -> int:
        """Return a fresh timestamp from the system's timestamp oracle."""

    async def safe_timestamp(self, keys: Sequence[str]) -> int:
        """Return the latest version up to which the closest replicas of these keys are complete."""

    async def dump(self) -> Mapping[str, Any]:
        """Return the node's data as ``evidence.Dump.plain``, or raise ``Definite("no-dump")``."""

    async def close(self) -> None:
        """Close the session."""


OpenTransactions = Callable[[str], Awaitable[Transactions]]
"""Opens a session that prefers the named node."""


class Locks(Protocol):
    """The ``lock`` vocabulary: one client's session with a system's native lock service.

    Each method raises ``Definite`` if the operation certainly did not take effect. Any other
    exception means that the outcome is unknown.
    """

    async def acquire(self, name: str) -> None:
        """Acquire the lock, or raise ``Definite("lock-held")`` if another session holds it."""

    async def release(self, name: str) -> None:
        """Release the lock, or raise ``Definite("not-held")`` if this session does not hold it."""

    async def close(self) -> None:
        """Close the session."""


class Queues(Protocol):
    """The ``queue`` vocabulary: one client's session with a message queue system.

    A queue is created empty when it is first used. Elements are unique and JSON-serializable. Each
    method raises ``Definite`` if it certainly enqueued or dequeued nothing. Any other exception
    means that the outcome is unknown. ``consistency`` names the guarantee of a system's queues, which
    must be in ``checkers.workloads.queue.PROMISES``. The default is ``fifo``.
    """

    async def enqueue(self, queue: str, element: Any) -> None:
        """Add the element, and return once the system has acknowledged it."""

    async def dequeue(self, queue: str) -> Any:
        """Dequeue and acknowledge one element, or raise ``Definite("empty")``."""

    async def drain(self, queue: str) -> list[Any]:
        """Dequeue all remaining elements.

        Return only when no more can arrive, including redeliveries of elements that a disconnected
        client never acknowledged.
        """

    async def close(self) -> None:
        """Close the session."""


class Taken(Undetermined):
    """Raised by a queue client that received ``elements`` but could not finish the operation.

    Set ``code`` to ``unacknowledged`` if the client received queue elements but its acknowledgment
    may have been lost, so the system may deliver them again. Set it to ``unfinished`` if a
    ``drain`` call stopped early, and the queue may still contain elements.
    """

    def __init__(self, code: str, elements: Sequence[Any], detail: str = "") -> None:
        if not isinstance(code, str):
            raise HarnessError(
                f"Taken takes a code and then the elements, but its code is {code!r}"
            )
        super().__init__(code, detail)
        self.elements = elements


class Client(Protocol):
    """The client of one worker. Call ``open`` first, and the other methods on its result."""

    async def open(self, node: str) -> Client:
        """Return a new client for ``node``. If this raises, the operation fails as ``no-client``."""

    async def setup(self) -> None:
        """Called once before the test, on the first client of each node."""

    async def invoke(self, op: Op) -> Op:
        """Execute the operation and return its completion, with the same process, f and key.

        Raises:
            Definite: recorded as a ``fail`` completion.
            Exception: any other exception is recorded as ``info``.
        """

    async def teardown(self) -> None:
        """Called once after the test."""

    async def close(self) -> None:
        """Close the connection."""


class ClientState(StrEnum):
    """The values of ``Workload.client_state``.

    Bundled workloads use these members, and plugins use plain strings. A member in a plugin's
    workload was therefore inherited, and may not be true of what the plugin has changed.
    """

    STATELESS = "stateless"
    STATEFUL = "stateful"


class Workload(msgspec.Struct, frozen=True, kw_only=True):
    """The operations that clients perform, and the checkers that verify their history.

    Attributes:
        name: the name used in ``splitbrain run NAME``.
        vocabulary: the set of operations that a system must support: ``kv``, ``txn``, ``lock``,
            ``queue`` or a custom name.
        generator: produces the operations of the main phase. The harness adds the rate limit and
            the time limit.
        final_generator: produces the operations that end the test, such as final reads. After the
            faults are healed, ``generator`` continues until every worker has completed an operation
            successfully. ``final_generator`` then runs for as long as it makes progress. Its
            ``update`` method receives all client events from the start of the test.
        client: creates the client, given a function that opens a session of the vocabulary.
        functions: the ``f`` values of the client operations. Each must succeed at least once.
        answers: the ``Definite`` codes that are normal results rather than errors, such as
            ``cas-mismatch``.
        stale: whether the workload reads older versions, which any replica may serve with
            ``read-from=stale``.
        methods: the session methods that the client calls, if they differ from the vocabulary's
            defaults. An entry that is a tuple lists alternatives, of which one is required.
        durability: if set, the harness retries final reads that are missing acknowledged writes.
        wait_s: how long an operation may deliberately wait, apart from its calls to the system. The
            harness adds this to its timeout for an operation.
        extension: an optional part of the vocabulary, such as ``predicate``, that the system must
            also list in its ``vocabularies``.
        final_reads: ``any-node`` if ``final_generator`` must read every written key, or
            ``every-node`` if it must do so on each node. Otherwise the verdict is unknown. The
            reads must be named ``read``, ``get`` or ``drain``, or be ``r`` steps of a ``txn``. If
            this is empty, each distinct final operation must succeed once.
        witness_keys: set by the bundled workloads that overwrite their data. A workload that is
            derived from one of them keeps its witness keys if it keeps its generator, client and
            checkers.
        final_wait_s: how long ``final_generator`` deliberately waits before its first operation.
        client_state: ``stateful`` if a client may hold something between its operations, such as a
            lock or a watch, and otherwise ``stateless``. Only stateless clients are replaced after
            a failover. By default, clients are stateless if all ``functions`` have standard names,
            such as ``read``. The value is not inherited from a bundled workload.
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
    extension: str = ""
    final_reads: FinalReadScope = ""
    witness_keys: WitnessPlan | None = None
    final_wait_s: float = 0.0
    client_state: str = ""
