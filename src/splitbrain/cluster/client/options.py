"""Client and transaction options, covering the design choices that a test can compare."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, get_args

import msgspec

from splitbrain.cluster.client.backoff import Policy
from splitbrain.cluster.client.balancer import BalancingStrategy, Trip
from splitbrain.errors import RequestError

ReadFrom = Literal["leader", "follower", "closest", "stale", "eventual"]
"""Which replica serves reads.

    leader    the leader; reads are linearizable
    follower  any follower; reads are linearizable because it gets a read index from the leader
    closest   like follower, but prefers the replica on ``home``, then the most matching labels
    stale     the closest replica, at a given version that its safe timestamp has reached
    eventual  any replica, without a read index
"""

CommitPath = Literal["plain", "by-region", "parallel", "async", "one-phase", "group"]
"""How a transaction commits.

    plain      two-phase commit, one key at a time; returns after committing the secondaries
    by-region  like plain, but with one Prewrite request per region
    parallel   two-phase commit, all regions in parallel; secondaries commit in the background
    async      commits as soon as all keys are prewritten
    one-phase  commits with a single request if all keys are in one region
    group      commits several small optimistic transactions as one (see ``group_commit``)

``async``, ``one-phase`` and ``group`` fall back to ``parallel`` when they do not apply.
"""

TxnIsolation = Literal["snapshot", "read-committed", "serializable"]

SAFE_WINDOW_MS = 2000


class ClientOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Timeouts, retries and replica selection for a client. Times are in seconds unless noted.

    Attributes:
        op_timeout_s: the deadline for one operation, such as a get, scan or commit, including its
            retries.
        rpc_timeout_s: the timeout for one request to a store (None: a quarter of ``op_timeout_s``).
        pd_timeout_s: the timeout for one request to the placement driver (PD).
        budget_s: the total time that one operation may spend in backoff.
        backoff: the retry policy, which controls the delays between attempts, their jitter and the
            number of attempts.
        breaker: the settings of the circuit breaker, which makes the client avoid a store that
            keeps failing: how many failures open the breaker, and how long it stays open.
        health_s: the interval between health checks of a store that the circuit breaker has marked
            as failing (0: no health checks).
        balancer: how to choose among equally suitable replicas: ``turns`` (round robin),
            ``weighted``, ``random``, ``outstanding``, ``latency`` or ``topology``.
        weights: each store's weight for the ``weighted`` balancer, by node name.
        home: the name of the node closest to the client, if any. Reads with ``read_from`` set to
            ``closest`` or ``stale`` prefer this node.
        labels: the client's location labels. Reads with ``read_from`` set to ``closest`` or
            ``stale`` prefer stores with matching labels.
        trust_refusals: whether the client may assume that a write was not applied when a store
            returns a StaleCommand or RegionNotFound error. The assumption holds for minitikv. Set
            this to False for a real TiKV.
        region_idle_s: how long a region's cached location may go unused before the client looks it
            up again.
        group_members_max: the maximum number of transactions in a group commit.
        group_wait_s: the maximum time that a transaction waits for the next group commit to start.
        safe_window_ms: the limit on how far the commit timestamp of an async or one-phase commit
            may be ahead of the placement driver's clock, in milliseconds. If a store would need a
            later timestamp, the transaction falls back to two-phase commit.
        commit_keys_max: the maximum number of keys in one commit request. A transaction with more
            keys does not use async commit.
    """

    op_timeout_s: float = 2.0
    rpc_timeout_s: float | None = None
    pd_timeout_s: float = 0.5
    budget_s: float = 20.0
    backoff: Policy = Policy()
    breaker: Trip = Trip()
    health_s: float = 0.0
    balancer: BalancingStrategy = "turns"
    weights: Mapping[str, float] = {}
    home: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    trust_refusals: bool = True
    region_idle_s: float = 600.0
    group_members_max: int = 100
    group_wait_s: float = 0.1
    safe_window_ms: int = SAFE_WINDOW_MS
    commit_keys_max: int = 256


_TXN_CHOICES = {
    "isolation": get_args(TxnIsolation),
    "commit_path": get_args(CommitPath),
    "read_from": get_args(ReadFrom),
}


class TxnOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Isolation, locking and commit settings for one transaction.

    Attributes:
        pessimistic: lock each key when it is written or read for update, instead of at commit.
        isolation: the isolation level. With ``snapshot``, all reads use the start timestamp. With
            ``read-committed``, each read sees the latest commits. ``serializable`` is like
            ``snapshot``, but the commit fails if a key that was read has since been written, or if
            a new key has appeared in a scanned range.
        lock_newest: whether a pessimistic transaction may lock a key that another transaction has
            written since this one started. If False, such an attempt fails with ``write-conflict``,
            so the transaction only overwrites values from its own snapshot.
        commit_path: the commit protocol: ``plain``, ``by-region``, ``parallel``, ``async``,
            ``one-phase`` or ``group``.
        lock_ttl_ms: the transaction's locks expire after this many milliseconds without a
            heartbeat.
        heartbeat_s: the interval between the heartbeats that keep the transaction's locks alive, in
            seconds (None: half of the time set by ``lock_ttl_ms``). No heartbeats are sent while
            the commit is waiting for another transaction's lock. If that wait exceeds
            ``lock_ttl_ms``, a reader can roll this transaction back.
        limit_s: the time limit, in seconds. A transaction that exceeds it is rolled back.
        on_conflict: whether ``TxnClient.run`` retries after a conflict (``retry``) or raises the
            error (``fail``).
        retries_max: the maximum number of times that ``TxnClient.run`` retries the transaction.
        read_from: which replica serves reads: ``leader``, ``follower``, ``closest``, ``stale`` or
            ``eventual``.
        wait_ms: how long a pessimistic lock request may wait at the store, in milliseconds (0: the
            default of 1 s; negative: do not wait). It is capped at half of the request timeout.
        batch_bytes: the maximum size of one prewrite request, in bytes of keys and values.
    """

    pessimistic: bool = False
    isolation: TxnIsolation = "snapshot"
    lock_newest: bool = True
    commit_path: CommitPath = "parallel"
    lock_ttl_ms: int = 3000
    heartbeat_s: float | None = None
    limit_s: float = 30.0
    on_conflict: Literal["retry", "fail"] = "retry"
    retries_max: int = 8
    read_from: ReadFrom = "leader"
    wait_ms: int = 0
    batch_bytes: int = 16 * 1024

    def __post_init__(self) -> None:
        for name, choices in _TXN_CHOICES.items():
            if getattr(self, name) not in choices:
                names = ", ".join(choices)
                raise RequestError(
                    f"invalid value {getattr(self, name)!r} for {name}: expected one of {names}"
                )
        if self.lock_ttl_ms < 1:
            raise RequestError(
                f"invalid value {self.lock_ttl_ms} for lock_ttl_ms: expected at least 1"
            )
