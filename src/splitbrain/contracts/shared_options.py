"""Options that several layers read. All others are declared by the component that uses them."""

from __future__ import annotations

from typing import Final, Literal

from splitbrain.contracts.option import NUMBER_MAX, Options, option

NO_CHECK: Final = "none"


class RunOptions(Options, owner="run"):
    """Options that apply to every run, regardless of workload, system and faults."""

    scale: float | None = option(
        None,
        "Multiplier for all protocol timeouts and intervals, if the system supports it. The "
        "default for minitikv is 1/3, which gives an election timeout of 1 s.",
        between=(0.001, 1000.0),
    )
    op_timeout: float | None = option(
        None,
        "Timeout for each client operation, in seconds. The default depends on the system, "
        "and is usually twice its election timeout.",
        between=(0.001, NUMBER_MAX),
    )
    election_seconds: float | None = option(
        None,
        "Roughly how many seconds an existing cluster takes to detect a failed node. Faults are "
        "timed in multiples of this. The default depends on the system. Requires --endpoints, "
        "--compose or --container.",
        between=(0.1, 30),
    )
    failover_seconds: float | None = option(
        None,
        "Seconds within which another node must replace an isolated leader (0: the leader is "
        "fixed). If a longer isolation causes no failover, the verdict is unknown. The default is "
        "three election timeouts.",
        between=(0, NUMBER_MAX),
    )
    ready_seconds: float = option(
        60,
        "Seconds to wait for the system to become ready. The default for pods is 120.",
        between=(0.001, NUMBER_MAX),
    )
    recovery_seconds: float = option(
        30,
        "Seconds to wait, after the last fault is healed, for every client to complete "
        "an operation successfully.",
    )
    burst_size: int = option(
        1,
        "Mean number of operations that start together, on the same key if the workload has "
        "keys. The mean rate is still --rate. Scripts and fault sequences have their own timing.",
        between=(1, 1000),
    )
    spare_clients: bool = option(
        False,
        "Whether half of a node's clients are held back while it does not respond. One of them "
        "sends a read every half election timeout, so that new requests reach the node during a "
        "pause or a partition. Scripts and fault sequences have their own timing.",
    )
    served_clients: Literal["work", "rest"] = option(
        "work",
        "After the last fault is healed, the test waits until every client has completed an "
        "operation successfully. With 'work', a client that has succeeded keeps issuing "
        "operations during that wait. With 'rest', it stays idle. On real nodes, the other "
        "clients then also take turns if they keep failing, so that an overloaded system can "
        "recover.",
    )
    min_response_fraction: float = option(
        0.9,
        "Minimum fraction of operations that must get a response while no fault is active. "
        "If fewer do, the verdict is unknown instead of valid.",
        between=(0.0, 1.0),
    )
    unproven_share: float = option(
        0.2,
        "splitbrain tries to confirm that each injected fault took effect. If, for any type "
        "of fault, more than this fraction of the injections are unconfirmed, the verdict is "
        "unknown instead of valid.",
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
        "With check=replicas, require the cluster to recover by the end of the run. All data "
        "must be fully replicated, all membership changes must be complete, and every "
        "client operation must have received a response or timed out.",
    )
    strict_nodes: bool = option(
        False,
        "Make the verdict invalid if a node logs a panic, a failed assertion or a sanitizer report. "
        "On real nodes, also make it unknown if a restarted node does not accept clients again. "
        "Hunts set this option.",
    )
    compare_replicas: bool | None = option(
        None,
        "Compare the data of a real system's nodes at the end of the test. By default, they are "
        "compared if strict-nodes is set, as in hunts, and if the system must keep them identical.",
    )
    verify_clients: bool | None = option(
        None,
        "After a test with faults on real nodes, pause all nodes for a fraction of a second. If an "
        "operation still succeeds, the clients did not use the nodes, and the verdict is unknown. "
        "It is also unknown if a new client works only with a server outside the test. "
        "The default is true, except on Kubernetes.",
    )
    require_redundancy: bool | None = option(
        None,
        "At the end of the test, pause minorities of the nodes in turn. The verdict is unknown "
        "unless the other nodes accept a write within half of recovery-seconds. By default, only "
        "hunts do this, and compare the result with a fresh cluster.",
    )
    essential_nodes: str | None = option(
        None,
        "Comma-separated list of the nodes without which the system cannot work. The check of "
        "require-redundancy never pauses them.",
    )
    expected_log: str | None = option(
        None,
        "A regular expression for log lines that look like a panic or a failed assertion, but "
        "are expected.",
    )
    check_seconds: float = option(
        60, "Time limit for the checkers, in seconds. It grows with the size of a long history."
    )
    trigger_seconds: float = option(
        10,
        "Seconds of CPU time to spend, after a simulation finds an anomaly, on identifying "
        "which faults caused it (0: skip this step).",
    )
    endpoints: str | None = option(
        None, "Addresses of an existing cluster to test, as with --endpoints."
    )


class PredicateIndexOptions(Options, owner="workloads"):
    predicate_index: Literal["value", "group", "none"] = option(
        "value",
        "The index on the table of the predicate workload. With 'value', it covers the whole "
        "condition. With 'group', it does not cover the value column. With 'none', every "
        "select scans the table.",
    )


class ConsistencyOptions(Options, owner="consistency"):
    """The consistency that workloads request from a system and that checkers verify."""

    read_from: Literal["leader", "follower", "closest", "stale", "eventual"] = option(
        "leader", "Which replica serves reads, and how recent its data must be."
    )
    guarantee: Literal["linearizable", "read-after-write", "bounded-staleness", "eventual"] = (
        option(
            "linearizable",
            "The consistency model against which the workloads register, objects and listing are "
            "checked. The last two accept only linearizable and read-after-write.",
        )
    )
    isolation: Literal[
        "snapshot", "read-uncommitted", "read-committed", "repeatable-read", "serializable"
    ] = option(
        "snapshot",
        "The isolation level that transactions request, as the system under test names it. "
        "For SQL databases, the default depends on the database.",
    )
    level: str | None = option(
        None,
        "The isolation level against which transactions are checked, as with --level. The "
        "default is the level that the system guarantees.",
    )
    txn_mode: Literal["optimistic", "pessimistic", "both"] = option(
        "optimistic",
        "Whether transactions are optimistic or pessimistic. With 'both', "
        "about half of the transactions use each mode.",
    )
    locking_reads: bool = option(
        True, "Whether pessimistic transactions lock the keys that they read."
    )


class OutsideOptions(Options, owner="minitikv"):
    outside: bool = option(
        False,
        "Test minitikv from outside, like an unmodified database: only the clients' history and "
        "node crashes count. This turns off internal invariants, replica comparisons, dumps, "
        "transaction timestamps, coverage points, trigger points and fail points.",
    )


class RequestOptions(Options, owner="minitikv clients"):
    requests: Literal["single", "varied"] = option(
        "single",
        "Whether clients send only single-key requests (single), or also batch and range "
        "requests (varied).",
    )


class StallOptions(Options, owner="sim"):
    sim_stalls: tuple[str, ...] = option(
        ("all",),
        "Where the threads of a simulated Python program may be stalled, so that races occur: "
        "'all', 'none', or comma-separated sites. A site is 'event-loop', or a line such as "
        "store.py:Store.put+3, which is the third line of code in that function.",
    )


class TestbedOptions(Options, owner="substrates"):
    """Permanent properties of the links and disks of a testbed."""

    site_delay_ms: float = option(
        20.0,
        "With --topology, the one-way delay between two sites, in milliseconds.",
        between=(0.0, 10_000.0),
    )
    link_jitter_ms: float = option(
        0,
        "With --on sim or --on local, give each link between nodes a random jitter of "
        "up to this many milliseconds.",
        between=(0.0, 10_000.0),
    )
    slow_disks: str = option(
        "",
        "Nodes with slow disk syncs, each with its extra delay in milliseconds, such as n3=20.",
    )


OPTIONS = {
    **RunOptions.declarations(),
    **ConsistencyOptions.declarations(),
    **OutsideOptions.declarations(),
    **TestbedOptions.declarations(),
}
