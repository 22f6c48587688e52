"""Options that several layers read.  Every other option is declared by the component that uses it."""

from __future__ import annotations

from typing import Final, Literal

from splitbrain.contracts.option import MOST, Options, option

NO_CHECK: Final = "none"


class RunOptions(Options, owner="run"):
    """Options of every run, whatever its workload, system and faults."""

    scale: float | None = option(
        None,
        "Factor for all protocol times of a system that supports it. The default for minitikv "
        "is 1/3, which gives an election timeout of 1 s.",
        between=(0.001, 1000.0),
    )
    op_timeout: float | None = option(
        None,
        "Seconds that a client waits for one operation. The default depends on the system, and "
        "is usually twice its election timeout.",
        between=(0.001, MOST),
    )
    ready_seconds: float = option(
        60, "Seconds to wait for the system to become ready.", between=(0.001, MOST)
    )
    recovery_seconds: float = option(
        30, "Seconds to wait for every client to succeed after the last fault is healed."
    )
    served_clients: Literal["work", "rest"] = option(
        "work",
        "Whether a client that has succeeded in the final phase keeps working or rests until "
        "all clients have succeeded.",
    )
    answered_share: float = option(
        0.9,
        "Share of the operations outside faults that must get a response for a valid verdict.",
        between=(0.0, 1.0),
    )
    unproven_share: float = option(
        0.2,
        "Share of a fault's injections whose effect may remain unproven.",
        between=(0.0, 1.0),
    )
    check: tuple[Literal["replicas", "none"], ...] = option(
        (),
        "Additional checks of the system's internal state, as with --check. By default, all "
        "checks that the system supports run.",
        alone=NO_CHECK,
        kind="check",
    )
    compare_every_s: float = option(
        0.0,
        "With check=replicas, seconds between comparisons of the replicas during the test "
        "(0: compare only at the end).",
    )
    require_recovery: bool = option(
        False,
        "With check=replicas, require that at the end all data is fully replicated, no "
        "membership change is in progress, and every client has got a response or given up.",
    )
    check_seconds: float = option(60, "Time budget of the checkers, in seconds.")
    trigger_seconds: float = option(
        10,
        "Seconds of CPU time for finding the faults that triggered an anomaly in a simulation "
        "(0: do not search).",
    )
    endpoints: str | None = option(
        None, "Addresses of an existing system to test, as with --endpoints."
    )


class ConsistencyOptions(Options, owner="consistency"):
    """What workloads request from a system, and what checkers then require of it."""

    read_from: Literal["leader", "follower", "closest", "stale", "eventual"] = option(
        "leader", "Which replica serves reads, and how recent its data must be."
    )
    promise: Literal["linearizable", "bounded-staleness", "eventual"] = option(
        "linearizable", "The consistency model against which the register workload is checked."
    )
    isolation: Literal[
        "snapshot", "read-uncommitted", "read-committed", "repeatable-read", "serializable"
    ] = option(
        "snapshot",
        "The isolation level that transactions request, by the system's own name for it. "
        "SQL databases have their own default.",
    )
    level: str | None = option(
        None,
        "The isolation level against which transactions are checked, as with --level. By "
        "default, it is the level that the system promises.",
    )
    txn_mode: Literal["optimistic", "pessimistic", "both"] = option(
        "optimistic", "Whether transactions are optimistic, pessimistic, or half of each."
    )
    locking_reads: bool = option(True, "Whether pessimistic transactions lock what they read.")


class TestbedOptions(Options, owner="substrates"):
    """Permanent properties of the links and disks of a testbed."""

    site_delay_ms: float = option(
        20.0,
        "With --topology, the one-way delay between two sites, in milliseconds.",
        between=(0.0, 10_000.0),
    )
    link_jitter_ms: float = option(
        0,
        "On sim and local, give each link between nodes its own jitter of up to this many "
        "milliseconds.",
        between=(0.0, 10_000.0),
    )
    slow_disks: str = option(
        "", "Nodes whose disk syncs take longer, with the delay in milliseconds, such as n3=20."
    )


OPTIONS = {
    **RunOptions.declarations(),
    **ConsistencyOptions.declarations(),
    **TestbedOptions.declarations(),
}
