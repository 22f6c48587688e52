"""The state of one transaction, shared by the classes that read, lock and commit for it.

Its failpoints and the statistics of its conflicts are here too.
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
"""In the order of a transaction; only pessimistic ones have the steps of locks."""


class Dropped(Exception):
    """Raised by a hook: the client is dead."""


class StepFault(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A fault at steps of transactions.

    Attributes:
        count: how often it hits; a transaction may be hit at several steps.
    """

    action: Literal["pause", "drop"]
    steps: tuple[str, ...]
    pause_s: float = 0.0
    count: int = 1

    def __post_init__(self) -> None:
        for step in self.steps:
            if step not in STEPS:
                raise UnknownName("step of a transaction", step, STEPS)
        if not self.steps or self.count < 1 or self.pause_s < 0:
            raise ValueError("a step fault: wants steps, a count from 1, and a pause_s from 0")


class ClientFailpoints:
    """The armed faults, and counts by step.

        failpoints = ClientFailpoints(pacer)
        client = TxnClient(..., hook=failpoints.hook)
        failpoints.arm("p1", StepFault("pause", ("before-commit-primary",), pause_s=2.0, count=3))
        ...
        failpoints.disarm("p1");  failpoints.counts()

    A transaction calls its client's hook when it begins, around each lock, and before and after each
    phase of the commit.  The hook may sleep: the client is paused and sends no heartbeats, perhaps
    until its locks have expired.  Or it raises :class:`Dropped`: the client is dead, and sends no
    further request of the transaction.  The commit timestamp is taken before ``before-commit-primary``.
    Only groups have the steps ``before-expel`` and ``after-expel``, see ``group_commit``.

    All clients of a runner share one ``ClientFailpoints``.  A fault hits the next ``count``
    transactions, of any client, that reach one of its steps.  ``counts`` reports how many transactions
    reached each step, how many were paused there and for how long by their own clock, and how many
    ended there.
    """

    def __init__(self, pacer: Pacer) -> None:
        self._pacer = pacer
        self._armed_faults: dict[str, tuple[StepFault, int]] = {}
        self._pass_counts: Counter[str] = Counter()
        self._drop_counts: Counter[str] = Counter()
        self._pause_counts: Counter[str] = Counter()
        self._longest_pause_ns = 0

    def arm(self, id_: str, fault: StepFault) -> None:
        """Inject this fault from now on; it replaces an earlier one with that id."""
        self._armed_faults[id_] = (fault, fault.count)

    def disarm(self, id_: str | None = None) -> None:
        """Remove the fault of that id; None: all faults."""
        if id_ is None:
            self._armed_faults.clear()
        else:
            self._armed_faults.pop(id_, None)

    def counts(self) -> dict[str, Any]:
        """Counts by step since the start; the longest pause in ms."""
        return {
            "passed": dict(self._pass_counts),
            "paused": dict(self._pause_counts),
            "dropped": dict(self._drop_counts),
            "longest_ms": self._longest_pause_ns // 1_000_000,
            "armed": sorted(self._armed_faults),
        }

    async def hook(self, step: Step, _: object) -> None:
        """A transaction has reached a step.

        Raises:
            Dropped: the client is dead.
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
        """Use up one hit of the first fault that is armed for the step; None: there is none."""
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
    """What is known of a transaction, for its history.

    Attributes:
        start_ts: the timestamp of its reads.
        commit_ts: 0: unknown, or not committed.
        primary: its primary key; empty if it wrote nothing.
        path: how it was committed, which may be simpler than the option.
        for_update_ts: if pessimistic, the timestamp at which each key was locked.
        prewritten_ns: when the last prewrite was answered, by the client's monotonic clock; 0: not yet.
        commit_asked_ns: when ``commit_ts`` was requested, by the same clock; 0: the stores chose it.
        group_ts: start_ts of its locks and records if it was in a group commit; else 0.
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
        mutations: its writes, in the order of the first write to each key.
        for_update_ts: the keys that it has locked, or may have locked, with the timestamps of the
            locks.
        confirmed_locks: the same for the keys whose lock a store has confirmed.
        prewriting: there may be prewritten locks.
        commit_sent: the commit of the primary was sent, so the client cannot roll back any more.
        over: it is committed, rolled back or undetermined, or its client is dead.
        prewritten_ns: see :class:`Facts`.
        requested_ns: by timestamp that was requested for the commit, the time of the request.
        in_hook: the transaction is paused at a fail point and sends no heartbeats.
        lock_waits: how many of its prewrites wait for other transactions' locks.  Meanwhile its own TTL
            is not extended: the others may wait for its locks, a deadlock that no store detects.
        group_ts: see :class:`Facts`.
        scanned: the ranges that a serializable transaction has scanned.
        read_unlocked: keys that a serializable transaction has read at start_ts, without a lock.
        hook: called at each step, if there is one; see ``ClientFailpoints``.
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
        """Whether it sends one request after another, until the last secondary is committed."""
        return self.path in ("plain", "by-region")

    def now_ns(self) -> int:
        """The time by the client's monotonic clock."""
        return self._pacer.monotonic_ns()

    def age_s(self) -> float:
        return (self.now_ns() - self.began_ns) / 1e9

    def ttl_ms(self) -> int:
        """The TTL of a lock that expires lock_ttl_ms from now; stores count it from start_ts."""
        return int(self.age_s() * 1e3) + self.options.lock_ttl_ms

    def check_age(self) -> None:
        """Check the time limit.

        Raises:
            Definite: txn-timeout.
        """
        if self.age_s() > self.options.limit_s:
            raise Definite("txn-timeout", f"older than {self.options.limit_s:g} s")

    async def reach_commit_step(self, name: Step) -> None:
        """Call the hook at a step of the commit.

        Raises:
            Dropped: a fail point has ended the client.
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


def refusal(error: TxnError) -> Definite:
    """The exception for a key error that has ended a transaction."""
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


# -- the cost of conflicts ---------------------------------------------------------------------


RETRYABLE = frozenset({"write-conflict", "deadlock", "aborted"})
"""Conflicts after which a retry may succeed at once."""
_CONFLICTS = RETRYABLE | {"lock-timeout"}


class ConflictStats(msgspec.Struct):
    """Statistics over all transactions that one client has run by ``TxnClient.run``.

    Attributes:
        aborts: attempts that were aborted because of another transaction.
        deadlocks: those that were the victim of a deadlock.
        spent_ns: duration of all attempts, without the backoff between them.
        wasted_ns: duration of the aborted ones.
    """

    aborts: int = 0
    deadlocks: int = 0
    spent_ns: int = 0
    wasted_ns: int = 0

    def add(self, duration_ns: int, error: Exception | None) -> None:
        """Count one attempt; ``error``: what ended it, None if it was committed."""
        self.spent_ns += duration_ns
        if isinstance(error, Definite) and error.code in _CONFLICTS:
            self.aborts += 1
            self.deadlocks += error.code == "deadlock"
            self.wasted_ns += duration_ns
