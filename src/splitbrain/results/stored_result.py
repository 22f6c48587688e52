"""What ``result.json`` holds in addition to the results of the checkers.  No verdict depends on it.

A run in several sites records what clients observed at each site, and where the replicas and the leader
of each shard were.  A client belongs to the site of the node that it is bound to.  The replicas come
from ``System.replica_nodes``, and the leaders from the nodes' ``leader`` events.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from math import ceil
from typing import Any, Final

import msgspec

from splitbrain.checkers.bands import phase_marks
from splitbrain.checkers.kinds import REPLICAS
from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System, with_defaults
from splitbrain.contracts.testbed import site_of
from splitbrain.history.history import History

SHARD_FIELD: Final = "region"
"""The JSON key of a shard's number, in events and in ``result.json``."""
_FIRST_SHARD: Final = 1
"""The shard to which events without a number belong."""
LEADERS_MAX: Final = 100
"""How many changes of a shard's leader are reported, the latest ones."""

Outcome = tuple[str, int]
"""The type of an operation's completion, and its latency in ns."""


class Calls(msgspec.Struct, frozen=True, kw_only=True):
    """What clients saw in the main phase.

    Attributes:
        ok: operations that succeeded.
        failed: operations that certainly did not happen.
        unknown: operations of which nobody knows whether they happened.
        p50_ms: half of the successes took no longer; None without any.
        p99_ms: 99 of 100 successes took no longer.
    """

    ok: int
    failed: int
    unknown: int
    p50_ms: float | None
    p99_ms: float | None


class Site(Calls, frozen=True, kw_only=True):
    """A site, and what the clients there saw in the main phase.

    Attributes:
        nodes: those that stand there.
        functions: the same by function, such as `read` and `write`; transactions that only read are
            `txn-read`.
    """

    nodes: tuple[str, ...]
    functions: Mapping[str, Calls]


class Lead(msgspec.Struct, frozen=True, kw_only=True):
    """A node that came to lead.

    Attributes:
        at_s: when it said so, in seconds since the test began.
        node: its name.
    """

    at_s: float
    node: str


class Shard(msgspec.Struct, frozen=True, kw_only=True):
    """A part of the data that has its own replicas and leader; all data if a system is not sharded.

    Attributes:
        region: the number of the shard; None if the system does not report where its replicas are.
        leader: the node that led it at the end; None if unknown.
        replicas: by site, the nodes that held a replica at the end; empty if unknown.
        leaders: the nodes that became its leader, in order; the latest 100.
    """

    region: int | None
    leader: str | None
    replicas: Mapping[str, tuple[str, ...]]
    leaders: tuple[Lead, ...]


class TriedFault(msgspec.Struct, frozen=True, kw_only=True):
    """A fault without which a simulated run was repeated.

    Attributes:
        fault: its name, such as `partition`.
        op: index of the event of the history that began it.
        until_ns: the moment up to which the run was repeated: when the leading anomaly had shown.
        clean: whether there was no anomaly by then. If so, the fault triggered what the run shows.
    """

    fault: str
    op: int
    until_ns: int
    clean: bool


class StoredResult(Result, frozen=True, kw_only=True):
    """The answer of all checkers on a run, and what else is told of it.

    Attributes:
        sites: of a run in several sites: each, by name.
        regions: of a run in several sites: the replicas and leaders of each shard.
        tried_faults: of a simulated run that is invalid: faults without which it was repeated.
        sentence: the first line of the verdict, as it was printed.
        details: the remaining lines of the verdict: the evidence and the totals.
        server: the name and version of the tested servers, such as ``MariaDB 10.11.6``.
        figures: of the main phase, by name, such as ``throughput`` (successful operations per
            second), ``p50-ms`` and ``p99-ms`` (their latency).
    """

    sites: Mapping[str, Site] = {}
    regions: tuple[Shard, ...] = ()
    tried_faults: tuple[TriedFault, ...] = ()
    sentence: str = ""
    details: tuple[str, ...] = ()
    server: str = ""
    figures: Mapping[str, float] = {}


def tried_faults_of(result: Result | None) -> tuple[TriedFault, ...]:
    return result.tried_faults if isinstance(result, StoredResult) else ()


def with_tried_faults(result: Result, tried: tuple[TriedFault, ...]) -> Result:
    return with_fields(result, tried_faults=tried) if tried else result


def complete_result(
    result: Result,
    spec: TestSpec,
    history: History,
    events: Iterable[Mapping[str, Any]],
    system: System,
) -> Result:
    """``result`` as it is stored: if the run has several sites, with their figures."""
    if spec.topology:
        # Malformed events of a plug-in must not cost the verdict; the report, which computes the same
        # figures, names the mistake.
        with suppress(Exception):
            shards = shards_of(spec, with_defaults(system).replica_nodes(history), events)
            return with_fields(result, sites=sites_of(spec, history), regions=shards)
    return result


def with_fields(result: Result, **fields: Any) -> StoredResult:
    """``result`` with fields that only the result of a run has."""
    return StoredResult(**{**msgspec.structs.asdict(result), **fields})


# --- sites and shards -----------------------------------------------------------------------------


def sites_of(spec: TestSpec, history: History) -> Mapping[str, Site]:
    """What clients saw at each site; empty for a run without sites."""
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
    """The replicas and leaders of each shard; only the leader if ``replica_nodes`` is empty."""
    leaders = _leaders(events)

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


def _leaders(events: Iterable[Mapping[str, Any]]) -> Mapping[int, Sequence[Lead]]:
    """The leaders of each shard, in order.

    If two nodes act as leader at once, the one with the older term is deposed.  An event is therefore
    ignored if a later term has already begun.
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
