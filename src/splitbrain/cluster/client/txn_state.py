"""The state of one transaction, shared by the classes that read, lock and commit.

This module also defines the client's failpoints and conflict statistics.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any, Literal, TypeAlias, get_args

import msgspec

from splitbrain.cluster.client.options import CommitPath, TxnOptions
from splitbrain.cluster.client.snapshot import ScannedRange
from splitbrain.cluster.messages.key_errors import (
    AlreadyExist,
    AssertionFailed,
    ConflictReason,
    Deadlock,
    TxnError,
    WriteConflict,
)
from splitbrain.cluster.messages.txn import Mutation
from splitbrain.cluster.mvcc.safe_point import is_collected
from splitbrain.env import Pacer
from splitbrain.errors import Definite, Undetermined, UnknownName

# -- failpoints --------------------------------------------------------------------------------


Step = Literal[
    "after-begin",
    "before-lock",
    "after-lock",
    "before-prewrite",
    "before-expel",
    "after-expel",
    "after-prewrite",
    "before-commit-primary",
    "after-commit-primary",
    "before-commit-secondaries",
    "after-commit-secondaries",
    "before-rollback",
]
STEPS: tuple[str, ...] = get_args(Step)
"""The steps in execution order. Only pessimistic transactions reach the lock steps."""


class Dropped(Exception):
    """Raised by a hook to simulate a client crash."""


class StepFault(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A fault to inject at the given transaction steps.

    Attributes:
        count: how many times the fault fires. It can fire at several steps of one transaction.
    """

    action: Literal["pause", "drop"]
    steps: tuple[str, ...]
    pause_s: float = 0.0
    count: int = 1

    def __post_init__(self) -> None:
        for step in self.steps:
            if step not in STEPS:
                raise UnknownName("transaction step", step, STEPS)
        if not self.steps or self.count < 1 or self.pause_s < 0:
            raise ValueError(
                f"invalid transaction fault (steps={self.steps}, count={self.count}, "
                f"pause_s={self.pause_s}): expected at least one step, a count of at least 1, "
                "and a pause_s of at least 0"
            )


class ClientFailpoints:
    """The armed client faults, with counters for each transaction step.

        failpoints = ClientFailpoints(pacer)
        client = TxnClient(..., hook=failpoints.hook)
        failpoints.arm("p1", StepFault("pause", ("before-commit-primary",), pause_s=2.0, count=3))
        ...
        failpoints.disarm("p1");  failpoints.counts()

    A transaction calls its client's hook when it begins, around each lock request, and before and
    after each commit phase. If the hook sleeps, the client is paused and sends no heartbeats, so
    its locks may expire. If the hook raises :class:`Dropped`, the client behaves as if it had
    crashed and sends no more requests for the transaction. The commit timestamp is fetched before
    ``before-commit-primary``. Only group commits reach ``before-expel`` and ``after-expel``.

    All clients in a runner share one ``ClientFailpoints``. A fault fires for the next ``count``
    transactions, from any client, that reach one of its steps. ``counts`` reports how many
    transactions reached, paused at and were dropped at each step, and the longest pause by the
    client's clock.
    """

    def __init__(self, pacer: Pacer) -> None:
        self._pacer = pacer
        self._armed_faults: dict[str, tuple[StepFault, int]] = {}
        self._pass_counts: Counter[str] = Counter()
        self._drop_counts: Counter[str] = Counter()
        self._pause_counts: Counter[str] = Counter()
        self._longest_pause_ns = 0

    def arm(self, id_: str, fault: StepFault) -> None:
        """Arm a fault, replacing any earlier fault with the same ID."""
        self._armed_faults[id_] = (fault, fault.count)

    def disarm(self, id_: str | None = None) -> None:
        """Disarm the fault with this ID, or all faults if the ID is None."""
        if id_ is None:
            self._armed_faults.clear()
        else:
            self._armed_faults.pop(id_, None)

    def counts(self) -> dict[str, Any]:
        """Return the cumulative counts for each step, and the longest pause in milliseconds."""
        return {
            "passed": dict(self._pass_counts),
            "paused": dict(self._pause_counts),
            "dropped": dict(self._drop_counts),
            "longest_ms": self._longest_pause_ns // 1_000_000,
            "armed": sorted(self._armed_faults),
        }

    async def hook(self, step: Step, _: object) -> None:
        """Record that a transaction reached ``step``, and inject any fault that is armed for it.

        Raises:
            Dropped: the fault simulates a client crash.
        """
        self._pass_counts[step] += 1
        fault = self._take(step) if self._armed_faults else None
        if fault is None:
            return
        if fault.action == "drop":
            self._drop_counts[step] += 1
            raise Dropped(step)
        began_ns = self._pacer.monotonic_ns()
        await self._pacer.sleep(fault.pause_s)
        self._pause_counts[step] += 1
        self._longest_pause_ns = max(
            self._longest_pause_ns, self._pacer.monotonic_ns() - began_ns
        )

    def _take(self, step: str) -> StepFault | None:
        """Return the first fault armed for the step, if any, and decrement its count."""
        for id_, (fault, remaining) in self._armed_faults.items():
            if step in fault.steps:
                if remaining > 1:
                    self._armed_faults[id_] = (fault, remaining - 1)
                else:
                    del self._armed_faults[id_]
                return fault
        return None


# -- the state of a transaction ----------------------------------------------------------------


class Facts(msgspec.Struct, frozen=True):
    """The details of a transaction that are recorded in the history.

    Attributes:
        start_ts: the timestamp at which it reads.
        commit_ts: the commit timestamp, or 0 if it did not commit or the outcome is unknown.
        primary: the primary key, or empty if it wrote nothing.
        path: the commit path that was used, which may be a fallback from the requested one.
        for_update_ts: the timestamp at which a pessimistic transaction locked each key.
        prewritten_ns: when the last prewrite completed, by the client's monotonic clock (0: not
            yet).
        commit_asked_ns: when ``commit_ts`` was requested, by the same clock (0: the stores chose
            it).
        group_ts: the start_ts on its locks and records if it was in a group commit, otherwise 0.
    """

    start_ts: int
    commit_ts: int
    primary: bytes
    path: CommitPath
    for_update_ts: dict[bytes, int]
    prewritten_ns: int = 0
    commit_asked_ns: int = 0
    group_ts: int = 0


class TxnState:
    """The mutable state of one transaction.

    Attributes:
        mutations: the buffered writes, in the order in which each key was first written.
        for_update_ts: the lock timestamp of each key that is locked or may be locked.
        confirmed_locks: the lock timestamp of each key whose lock a store has confirmed.
        prewriting: whether prewritten locks may exist.
        commit_sent: whether the primary's commit was sent, after which the client cannot roll back.
        over: whether the transaction has ended, with any outcome, or its client has crashed.
        prewritten_ns: see :class:`Facts`.
        requested_ns: when each candidate commit timestamp was requested.
        in_hook: whether the transaction is paused at a failpoint, where it sends no heartbeats.
        lock_waits: the number of prewrites that are waiting for other transactions' locks. The TTL
            is not extended during such a wait, because the other transactions may be waiting for
            this one's locks, and no store would detect that deadlock.
        group_ts: see :class:`Facts`.
        scanned: the ranges that a serializable transaction has scanned.
        read_unlocked: the keys that a serializable transaction has read at start_ts without a lock.
        hook: an optional function that is called at each step (see ``ClientFailpoints``).
    """

    def __init__(
        self, start_ts: int, options: TxnOptions, pacer: Pacer, hook: Hook | None
    ) -> None:
        self.start_ts = start_ts
        self.options = options
        self.began_ns = pacer.monotonic_ns()
        self.mutations: dict[bytes, Mutation] = {}
        self.for_update_ts: dict[bytes, int] = {}
        self.confirmed_locks: dict[bytes, int] = {}
        self.primary = b""
        self.commit_ts = 0
        self.prewritten_ns = 0
        self.requested_ns: dict[int, int] = {}
        self.path: CommitPath = options.commit_path
        self.prewriting = self.commit_sent = self.over = self.in_hook = False
        self.lock_waits = 0
        self.group_ts = 0
        self.scanned: list[ScannedRange] = []
        self.read_unlocked: dict[bytes, None] = {}
        self.hook = hook
        self._pacer = pacer

    def facts(self) -> Facts:
        return Facts(
            self.start_ts,
            self.commit_ts,
            self.primary,
            self.path,
            dict(self.confirmed_locks),
            self.prewritten_ns,
            self.requested_ns.get(self.commit_ts, 0),
            self.group_ts,
        )

    @property
    def sequential(self) -> bool:
        """Whether all commit requests, including those for secondaries, are sent one at a time."""
        return self.path in ("plain", "by-region")

    def now_ns(self) -> int:
        """Return the time on the client's monotonic clock."""
        return self._pacer.monotonic_ns()

    def age_s(self) -> float:
        return (self.now_ns() - self.began_ns) / 1e9

    def ttl_ms(self) -> int:
        """Return a TTL that expires lock_ttl_ms from now. Stores measure TTLs from start_ts."""
        return int(self.age_s() * 1e3) + self.options.lock_ttl_ms

    def check_age(self) -> None:
        """Check the time limit.

        Raises:
            Definite: txn-timeout.
        """
        if self.age_s() > self.options.limit_s:
            raise Definite(
                "txn-timeout",
                f"the transaction exceeded its time limit of {self.options.limit_s:g} s",
            )

    async def reach_commit_step(self, name: Step) -> None:
        """Call the hook at a step of the commit.

        Raises:
            Dropped: a failpoint simulated a client crash.
        """
        if self.hook is None:
            return
        self.in_hook = True
        try:
            await self.hook(name, self)
        except Dropped:
            self.over = True
            raise
        self.in_hook = False

    async def reach_step(self, name: Step) -> None:
        """Call the hook at a step outside the commit.

        Raises:
            Undetermined: client-dropped.
        """
        try:
            await self.reach_commit_step(name)
        except Dropped:
            raise Undetermined("client-dropped") from None


Hook: TypeAlias = Callable[[Step, TxnState], Awaitable[None]]


def exception_for_key_error(error: TxnError) -> Definite:
    """Convert a key error that aborts a transaction to an exception."""
    code = "collected" if is_collected(error) else "aborted"
    if isinstance(error, WriteConflict):
        if error.reason is not ConflictReason.SELF_ROLLED_BACK:
            code = "write-conflict"
    elif isinstance(error, AlreadyExist):
        code = "already-exists"
    elif isinstance(error, Deadlock):
        code = "deadlock"
    elif isinstance(error, AssertionFailed):
        code = "assertion-failed"
    return Definite(code, f"{error}")


# -- conflict statistics -----------------------------------------------------------------------


RETRYABLE = frozenset({"write-conflict", "deadlock", "aborted"})
"""Conflicts after which an immediate retry may succeed."""
_CONFLICTS = RETRYABLE | {"lock-timeout"}


class ConflictStats(msgspec.Struct):
    """Statistics for all transactions that one client has run with ``TxnClient.run``.

    Attributes:
        aborts: the number of attempts that were aborted because of another transaction.
        deadlocks: the number of attempts that were deadlock victims.
        spent_ns: the total duration of all attempts, excluding backoff.
        wasted_ns: the total duration of the aborted attempts.
    """

    aborts: int = 0
    deadlocks: int = 0
    spent_ns: int = 0
    wasted_ns: int = 0

    def add(self, duration_ns: int, error: Exception | None) -> None:
        """Record one attempt. ``error`` is its exception, or None if it committed."""
        self.spent_ns += duration_ns
        if isinstance(error, Definite) and error.code in _CONFLICTS:
            self.aborts += 1
            self.deadlocks += error.code == "deadlock"
            self.wasted_ns += duration_ns
