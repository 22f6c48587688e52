"""The fields of ``result.json`` besides the checkers' results. They never affect a verdict.

A multi-site run records what clients observed at each site, and where the replicas and the leader
of each shard were. A client belongs to the site of the node that it is bound to. The replicas come
from ``Instrumented.replica_nodes``, and the leaders from the nodes' ``leader`` events.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from math import ceil
from typing import TYPE_CHECKING, Any, Final, Literal

import msgspec

from splitbrain.checkers.bands import phase_marks
from splitbrain.checkers.kinds import REPLICAS
from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import site_of
from splitbrain.history.history import History

if TYPE_CHECKING:
    from splitbrain.contracts.system import SystemUnderTest

SHARD_FIELD: Final = "region"
"""The JSON key of a shard's number, in events and in ``result.json``."""
_FIRST_SHARD: Final = 1
"""The shard to which events without a number belong."""
LEADERS_MAX: Final = 100
"""The maximum number of leader changes reported per shard. The latest ones are kept."""

Outcome = tuple[str, int]
"""The type of an operation's completion, and its latency in ns."""


class Calls(msgspec.Struct, frozen=True, kw_only=True):
    """The outcomes and latencies of client operations in the main phase.

    Attributes:
        ok: the number of operations that succeeded.
        failed: the number of operations that definitely did not take effect.
        unknown: the number of operations whose outcome is unknown.
        p50_ms: the median latency of successful operations; null if there are none.
        p99_ms: the 99th percentile latency of successful operations; null if there are none.
    """

    ok: int
    failed: int
    unknown: int
    p50_ms: float | None
    p99_ms: float | None


class Site(Calls, frozen=True, kw_only=True):
    """A site, and the outcomes and latencies of its clients' operations in the main phase.

    Attributes:
        nodes: the nodes at this site.
        functions: the figures for each function, such as `read` and `write`. Read-only transactions
            are listed as `txn-read`.
    """

    nodes: tuple[str, ...]
    functions: Mapping[str, Calls]


class Lead(msgspec.Struct, frozen=True, kw_only=True):
    """A change of leader.

    Attributes:
        at_s: when the node reported that it was the leader, in seconds since the test began.
        node: the new leader.
    """

    at_s: float
    node: str


class Shard(msgspec.Struct, frozen=True, kw_only=True):
    """A part of the data with its own replicas and leader. An unsharded system has one shard.

    Attributes:
        region: the number of the shard; null if the system does not report where its replicas are.
        leader: the leader at the end of the run; null if unknown.
        replicas: the nodes that held a replica at the end of the run, by site; empty if unknown.
        leaders: the last 100 changes of leader, in order.
    """

    region: int | None
    leader: str | None
    replicas: Mapping[str, tuple[str, ...]]
    leaders: tuple[Lead, ...]


class TriedFault(msgspec.Struct, frozen=True, kw_only=True):
    """The result of repeating a simulated run without one of its faults.

    Attributes:
        fault: the fault's name, such as `partition`.
        op: the index of the history event that started the fault.
        until_ns: how far the run was repeated, which is the time of the main anomaly in the
            original run.
        clean: whether the repeated run had no anomaly. If so, the fault caused the original
            anomaly.
    """

    fault: str
    op: int
    until_ns: int
    clean: bool


Sign = Literal[
    "crash", "stuck", "replica", "wrong-results", "disagreement", "unreachable", "new-leader",
    "no-quorum", "repeated-write", "failed-write", "recent-fault", "idle-leader",
    "uncommitted-write",
]  # fmt: skip
"""Only the first four are still produced. The others occur in files of splitbrain 0.3."""


class SuspectFault(msgspec.Struct, frozen=True, kw_only=True):
    """The fault after which a node failed to restart.

    Attributes:
        fault: the fault's name, such as `power`.
        op: the index of the history event that started the fault.
        nodes: its targets.
    """

    fault: str
    op: int
    nodes: tuple[str, ...]


class Suspect(msgspec.Struct, frozen=True, kw_only=True):
    """The only node on which a failure was observed. The bug itself may be in another node.

    Files of splitbrain 0.3 may have a guessed node or none, other signs, and guessed faults.

    Attributes:
        node: the node's name.
        sign: what was observed: `crash`, `replica`, `wrong-results` or `stuck`.
        time_ns: when that was first observed.
        faults: for a node that crashed before it served again, the fault that had restarted it.
            Otherwise, it is empty.
    """

    node: str | None = None
    sign: Sign | None = None
    time_ns: int
    faults: tuple[SuspectFault, ...] = ()

    def __bool__(self) -> bool:
        """Whether this is an observation, and not the guess of an earlier version."""
        return self.sign in _OBSERVATIONS

    def __str__(self) -> str:
        return f"{self.node} {_OBSERVATIONS[self.sign]}" if self else ""


_OBSERVATIONS: Final[Mapping[Sign | None, str]] = {
    "crash": "crashed or logged a failure",
    "stuck": "was the only node that did not recover",
    "replica": "has different data than the other nodes",
    "wrong-results": "returned the wrong results, while other nodes responded correctly",
}


class StoredResult(Result, frozen=True, kw_only=True):
    """The combined result of all checkers, with additional information about the run.

    Attributes:
        sites: for a multi-site run, the figures of each site, by name.
        regions: for a multi-site run, the replicas and leaders of each shard.
        tried_faults: for an invalid simulated run, the results of repeating it without individual
            faults.
        sentence: the first line of the verdict, as it was printed.
        details: the remaining lines of the verdict: the evidence and the totals.
        server: the name and version of the tested servers, such as ``MariaDB 10.11.6``.
        figures: measurements of the main phase, by name, such as ``throughput`` (successful
            operations per second) and the latencies ``p50-ms`` and ``p99-ms``.
        typed_text: true in files that splitbrain 0.3 or later wrote. Earlier versions stored
            headlines, advice and hints only within sentences.
        suspect: the only node on which the failure was observed.
    """

    sites: Mapping[str, Site] = {}
    regions: tuple[Shard, ...] = ()
    tried_faults: tuple[TriedFault, ...] = ()
    sentence: str = ""
    details: tuple[str, ...] = ()
    server: str = ""
    figures: Mapping[str, float] = {}
    typed_text: bool = False
    suspect: Suspect | None = None


def tried_faults_of(result: Result | None) -> tuple[TriedFault, ...]:
    return result.tried_faults if isinstance(result, StoredResult) else ()


def with_tried_faults(result: Result, tried: tuple[TriedFault, ...]) -> Result:
    return with_fields(result, tried_faults=tried) if tried else result


def stored_suspect(result: Result) -> Suspect | None:
    return result.suspect if isinstance(result, StoredResult) else None


def with_suspect(result: Result, suspect: Suspect | None) -> Result:
    return with_fields(result, suspect=suspect) if suspect else result


def complete_result(
    result: Result,
    spec: TestSpec,
    history: History,
    events: Iterable[Mapping[str, Any]],
    system: SystemUnderTest,
) -> Result:
    """Add the figures of sites and shards to the result of a multi-site run."""
    from splitbrain.contracts.instrumented import instruments_of

    if spec.topology:
        # Malformed events from a plugin must not prevent the verdict from being stored. The report
        # computes the same figures and shows the error.
        with suppress(Exception):
            shards = shards_of(spec, instruments_of(system).replica_nodes(history), events)
            return with_fields(result, sites=sites_of(spec, history), regions=shards)
    return result


def with_fields(result: Result, **fields: Any) -> StoredResult:
    """Return ``result`` as a ``StoredResult`` with these fields set."""
    return StoredResult(**{**msgspec.structs.asdict(result), **fields})


# --- sites and shards -----------------------------------------------------------------------------


def sites_of(spec: TestSpec, history: History) -> Mapping[str, Site]:
    """Compute the figures of each site. The result is empty for a run without sites."""
    nodes: dict[str, list[str]] = {}
    for node in spec.nodes:
        nodes.setdefault(site_of(spec, node), []).append(node)
    nodes.pop("", None)
    if not nodes:
        return {}
    site_by_node = {node: site for site, site_nodes in nodes.items() for node in site_nodes}
    calls: dict[str, dict[str, list[Outcome]]] = {site: {} for site in nodes}
    phase_starts = phase_marks(history)
    begin, end = phase_starts.get("main", 0), phase_starts.get("heal")
    for invoke, completion in history.invocations():
        site = site_by_node.get(invoke.node or "")
        is_late = end is not None and invoke.time_ns > end
        if site is None or invoke.time_ns < begin or is_late or invoke.f == REPLICAS:
            continue
        outcome = (
            ("info", 0)
            if completion is None
            else (completion.type, completion.time_ns - invoke.time_ns)
        )
        is_read_only = invoke.f == "txn" and all(step[0] == "r" for step in invoke.value or ())
        calls[site].setdefault("txn-read" if is_read_only else invoke.f, []).append(outcome)
    return {
        site: Site(
            nodes=tuple(nodes[site]),
            functions={f: Calls(**_figures(f_calls)) for f, f_calls in sorted(by_f.items())},
            **_figures([call for f_calls in by_f.values() for call in f_calls]),
        )
        for site, by_f in calls.items()
    }


def _figures(calls: Sequence[Outcome]) -> dict[str, Any]:
    """The fields of ``Calls``."""
    latencies_ms = sorted(
        latency_ns / 1e6 for completion_type, latency_ns in calls if completion_type == "ok"
    )
    failed = sum(1 for completion_type, _ in calls if completion_type == "fail")
    figures = {
        "ok": len(latencies_ms),
        "failed": failed,
        "unknown": len(calls) - len(latencies_ms) - failed,
    }
    if not latencies_ms:
        return {**figures, "p50_ms": None, "p99_ms": None}
    p50, p99 = (latencies_ms[ceil(len(latencies_ms) * share) - 1] for share in (0.5, 0.99))
    return {**figures, "p50_ms": round(p50, 3), "p99_ms": round(p99, 3)}


def shards_of(
    spec: TestSpec,
    replica_nodes: Mapping[int, Sequence[str]],
    events: Iterable[Mapping[str, Any]],
) -> tuple[Shard, ...]:
    """Return the replicas and leaders of each shard; only leaders if ``replica_nodes`` is empty."""
    leaders = leaders_by_shard(events)

    def shard(number: int | None, leads: Sequence[Lead], nodes: Sequence[str]) -> Shard:
        by_site: dict[str, tuple[str, ...]] = {}
        for node in sorted(nodes, key=spec.nodes.index):
            site = site_of(spec, node)
            by_site[site] = (*by_site.get(site, ()), node)
        return Shard(
            region=number,
            leader=leads[-1].node if leads else None,
            replicas=dict(sorted(by_site.items())),
            leaders=tuple(leads[-LEADERS_MAX:]),
        )

    if not replica_nodes and _FIRST_SHARD in leaders:
        return (shard(None, leaders[_FIRST_SHARD], ()),)
    return tuple(
        shard(number, leaders.get(number, ()), nodes) for number, nodes in replica_nodes.items()
    )


def leaders_by_shard(events: Iterable[Mapping[str, Any]]) -> Mapping[int, Sequence[Lead]]:
    """Return the leaders of each shard, in order.

    If two nodes both act as leader, the one with the older term has been deposed. An event is
    therefore ignored if a later term has already begun.
    """
    leader_events = (event for event in events if event.get("kind") == "leader")
    by_shard: dict[int, list[Lead]] = {}
    newest_terms: dict[int, int] = {}
    for event in sorted(leader_events, key=lambda event: event["time_ns"]):
        shard = _FIRST_SHARD if event.get(SHARD_FIELD) is None else event[SHARD_FIELD]
        node, term = event["node"], event.get("term", 0)
        leads = by_shard.setdefault(shard, [])
        if term < newest_terms.get(shard, 0):
            continue
        newest_terms[shard] = term
        if not leads or leads[-1].node != node:
            leads.append(Lead(at_s=round(event["time_ns"] / 1e9, 3), node=node))
    return by_shard
