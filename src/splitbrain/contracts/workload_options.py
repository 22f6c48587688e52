"""Options of workloads that systems, the runner or campaigns also read."""

from __future__ import annotations

from typing import Literal

from splitbrain.contracts.option import MOST, Options, option


class ReadOptions(Options, owner="workloads"):
    read_from: Literal["leader", "follower", "closest", "stale", "eventual"] = option(
        "leader",
        "Which replica serves reads. With stale and eventual, it does not consult the leader.",
    )


class TransactionOptions(ReadOptions, owner="transactions"):
    txn_mode: Literal["optimistic", "pessimistic", "both"] = option(
        "optimistic",
        "Whether transactions detect conflicts at commit (optimistic) or lock keys (pessimistic). "
        "With both, half of them use each mode.",
    )
    commit_path: Literal[
        "", "2pc", "by-region", "parallel", "async", "1pc", "group", "mixed"
    ] = option(
        "",
        "Protocol by which transactions commit. With mixed, they alternate between protocols. "
        "By default the system chooses.",
    )
    locking_reads: bool = option(True, "Pessimistic transactions lock the keys that they read.")


class StalenessOptions(Options, owner="workloads"):
    # An integer is not converted, because results record the bound as it was given.
    staleness_bound: int | float = option(
        5.0,
        "Seconds that a read may lag behind, with promise=bounded-staleness or read-from=stale.",
        between=(0.0, MOST),
    )


class RegisterPromise(StalenessOptions):
    promise: Literal["linearizable", "bounded-staleness", "eventual"] = option(
        "linearizable", "Consistency model that the register workload checks."
    )


class LockKind(Options, owner="workloads"):
    locks: Literal["transactions", "service"] | None = option(
        None,
        "Whether the lock workload builds locks from transactions or uses the system's lock "
        "service. The default is the service if the system has one.",
    )


class ReplicaCheckOptions(Options, owner="replica check"):
    compare_every_s: float = option(
        0.0,
        "Seconds between comparisons of replicas during the test, with check=replicas "
        "(0: compare only at the end).",
    )
    require_recovery: bool = option(
        False,
        "With check=replicas, require that by the end of the test all replicas have recovered, no "
        "membership change is unfinished, and every client operation has ended.",
    )
