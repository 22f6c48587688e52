"""Options of the client: everything that a test may want to compare."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, get_args

import msgspec

from splitbrain.cluster.client.backoff import Policy
from splitbrain.cluster.client.balancer import BalancingStrategy, Trip
from splitbrain.errors import RequestError

ReadFrom = Literal["leader", "follower", "closest", "stale", "eventual"]
"""Which replica serves reads.

    leader    linearizable, from the leader
    follower  linearizable, from any follower, which asks the leader for a read index
    closest   like follower, from the replica on ``home``, else from one with the most matching labels
    stale     like closest, at a given version, if the replica's safe timestamp has reached it
    eventual  from any replica, without a read index
"""

CommitPath = Literal["plain", "by-region", "parallel", "async", "one-phase", "group"]
"""How a transaction commits.

    plain      two phases, one key after another, secondaries before the return
    by-region  like plain, but with one Prewrite for all keys of a region
    parallel   two phases, all regions in parallel, secondaries in the background
    async      committed when all keys are prewritten; else parallel
    one-phase  committed by one request, if one region has all keys; else parallel
    group      several small optimistic transactions as one (see ``group_commit``); else parallel
"""

TxnIsolation = Literal["snapshot", "read-committed", "serializable"]

SAFE_WINDOW_MS = 2000


class ClientOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of a client.

    Attributes:
        op_timeout_s: deadline of one operation (get, scan, commit ...).
        rpc_timeout_s: longest wait for one answer; None: a quarter of op_timeout_s.
        pd_timeout_s: the same for PD.
        budget_s: time that one operation may spend in backoff.
        breaker: what opens a store's circuit breaker, and for how long.
        health_s: interval of health checks for a store whose breaker is open; 0: none.
        balancer: how to choose among several replicas, see ``balancer``.
        weights: weights of stores, for ``weighted``.
        home: the client's nearest node, for ``closest`` and ``stale``; may be empty.
        labels: the client's location, for ``closest`` and ``stale``.
        trust_refusals: False against a TiKV that is not ours; see ``outcome``.
        region_idle_s: after this time without use a cached region is looked up again.
        group_members_max: maximum size of a group commit.
        group_wait_s: maximum time that a transaction waits for the next group.
        safe_window_ms: how far ahead of the oracle a store may choose the timestamp of an async or
            one-phase commit; beyond that the commit falls back to two phases.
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


_TXN_CHOICES = {
    "isolation": get_args(TxnIsolation),
    "commit_path": get_args(CommitPath),
    "read_from": get_args(ReadFrom),
}


class TxnOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of one transaction.

    Attributes:
        pessimistic: lock keys when they are written or read for update, not at the commit.
        isolation: ``snapshot``: reads are at start_ts; ``read-committed``: each read sees the latest
            commits; ``serializable``: snapshot, and the commit fails if a key that was read has been
            written since, or a new key has appeared in a scanned range (see ``snapshot``).
        lock_newest: False: a pessimistic transaction locks a key only if nobody has written it since
            the start, else ``write-conflict``.  So it overwrites only values of its snapshot.
        lock_ttl_ms: after this time without a heartbeat the locks of a client expire.
        heartbeat_s: interval of heartbeats; None: half of the TTL.  The transaction sends none while it
            waits for the lock of another one, so after the TTL a reader may roll it back.
        limit_s: an older transaction is rolled back instead of committed.
        on_conflict: ``retry``: ``TxnClient.run`` retries after a write conflict; ``fail``: it does not.
        read_from: for snapshot reads, see :data:`ReadFrom`.
        wait_ms: how long a pessimistic lock request may wait on the store; < 0: not at all, 0: the
            store's default.
        batch_bytes: largest request of a commit, in bytes of keys and values.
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
                raise RequestError(f"{name}={getattr(self, name)!r}; known: {names}")
        if self.lock_ttl_ms < 1:
            raise RequestError(f"lock_ttl_ms={self.lock_ttl_ms}; give 1 or more")
