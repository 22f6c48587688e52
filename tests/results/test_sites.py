"""The results of a three-site run: client figures per site, and the locations of replicas."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import msgspec

from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.report import ReportData, build_report
from splitbrain.results.runs import RunRecorder, create_run
from splitbrain.results.stored_result import (
    Calls,
    Lead,
    Shard,
    StoredResult,
    complete_result,
    shards_of,
    sites_of,
)
from splitbrain.runner.catalog import builtin
from splitbrain.runner.checking.check import CheckOptions, check_path
from splitbrain.systems.minitikv.system import MinitikvSystem

SPEC = TestSpec(
    workload="append",
    topology="3dc",
    nodes=("n1", "n2", "n3", "<n4>"),
    options={"check": "replicas"},
)
SYSTEM = MinitikvSystem()
MS = 1_000_000


def call(
    process: int,
    node: str,
    f: str,
    value: object,
    start_ms: int,
    latency_ms: int,
    end_type: str,
) -> list[Op]:
    """The events of an operation."""
    invoke = Op(
        process=process, type="invoke", f=f, value=value, node=node, time_ns=start_ms * MS
    )
    return [
        invoke,
        msgspec.structs.replace(invoke, type=end_type, time_ns=(start_ms + latency_ms) * MS),
    ]


def phase(name: str, time_ms: int) -> Op:
    return Op(
        process=NEMESIS, type="info", f="phase", value={"phase": name}, time_ns=time_ms * MS
    )


REPLICA_HASHES = [
    {
        "region": 1,
        "index": 9,
        "roots": {"<n4>": "a", "n2": "a"},
        "skipped": {"n3": "no-answer"},
    },
    {"region": 7, "index": 9, "roots": {"n1": "a"}, "skipped": {}},
]
HISTORY = History(
    [
        *call(0, "n1", "txn", [["r", 1, None]], 1, 500, "ok"),  # before the main phase
        phase("main", 600),
        *call(0, "n1", "txn", [["r", 1, None]], 600, 2, "ok"),
        *call(0, "<n4>", "txn", [["r", 1, None], ["append", 1, 1]], 610, 40, "ok"),
        *call(0, "n1", "txn", [["append", 1, 2]], 660, 5, "fail"),
        *call(0, "n3", "txn", [["append", 1, 3]], 670, 5, "info"),
        phase("heal", 700),
        *call(1, "n1", "replicas", None, 800, 100, "ok")[:1],
        *call(1, "n1", "replicas", REPLICA_HASHES, 800, 100, "ok")[1:],
    ]
)
EVENTS = [
    {"kind": "leader", "node": "n2", "term": 1, "time_ns": 10 * MS},
    {"kind": "leader", "node": "<n4>", "term": 3, "time_ns": 650 * MS},
    {"kind": "leader", "node": "n3", "term": 2, "time_ns": 651 * MS},  # from an outdated term
    {"kind": "leader", "node": "n1", "term": 6, "time_ns": 655 * MS, "region": 7},
    {"kind": "follower", "node": "n2", "term": 3, "time_ns": 660 * MS},
]


def shards(history: History, events: Iterable[dict[str, object]]) -> tuple[Shard, ...]:
    return shards_of(SPEC, SYSTEM.replica_nodes(history), events)


def test_operations_are_counted_by_site_with_read_only_transactions_separate() -> None:
    sites = sites_of(SPEC, HISTORY)
    assert {name: site.nodes for name, site in sites.items()} == {
        "dc1": ("n1", "<n4>"),
        "dc2": ("n2",),
        "dc3": ("n3",),
    }
    assert sites["dc1"].functions == {
        "txn": Calls(ok=1, failed=1, unknown=0, p50_ms=40.0, p99_ms=40.0),
        "txn-read": Calls(ok=1, failed=0, unknown=0, p50_ms=2.0, p99_ms=2.0),
    }
    assert (sites["dc1"].ok, sites["dc1"].p50_ms, sites["dc1"].p99_ms) == (2, 2.0, 40.0)
    assert (sites["dc3"].unknown, sites["dc3"].p50_ms) == (1, None)


def test_shards_list_replicas_by_site_and_leaders_in_order() -> None:
    first, second = shards(HISTORY, EVENTS)
    assert first == Shard(
        region=1,
        leader="<n4>",
        replicas={"dc1": ("<n4>",), "dc2": ("n2",), "dc3": ("n3",)},
        leaders=(Lead(at_s=0.01, node="n2"), Lead(at_s=0.65, node="<n4>")),
    )
    assert (second.leader, second.replicas) == ("n1", {"dc1": ("n1",)})
    # Without a replica comparison, only the leader is known.
    (region,) = shards(HISTORY[:-2], EVENTS)
    assert (region.region, region.leader, region.replicas) == (None, "<n4>", {})
    assert shards(HISTORY[:-2], ()) == ()


def test_report_has_a_sites_section_only_for_multi_site_runs() -> None:
    data = ReportData(
        result=Result(verdict="valid", summary=""),
        spec=SPEC,
        history=HISTORY,
        events=EVENTS,
        replica_nodes=SYSTEM.replica_nodes,
    )
    page = build_report(data)
    assert '<span class="replica leads">&lt;n4&gt; (leader)</span>' in page
    assert "<n4>" not in page.partition('id="sites"')[2].partition("</section>")[0]
    single_site = msgspec.structs.replace(data, spec=msgspec.structs.replace(SPEC, topology=""))
    assert 'id="sites"' not in build_report(single_site)


def test_malformed_plugin_events_are_reported_and_do_not_affect_the_verdict() -> None:
    result, odd_events = Result(verdict="valid", summary=""), [{"kind": "leader", "node": "n1"}]
    assert complete_result(result, SPEC, HISTORY, odd_events, SYSTEM) is result
    page = build_report(
        ReportData(result=result, spec=SPEC, history=HISTORY, events=odd_events)
    )
    assert "Sites could not be shown: KeyError" in page


def test_a_stored_run_gets_its_sites_when_it_is_checked(tmp_path: Path) -> None:
    directory = create_run(tmp_path, SPEC)
    recorder = RunRecorder(directory)
    for op in HISTORY:
        recorder.op(op)
    for event in EVENTS:
        recorder.event(event)
    recorder.close()
    check_path(directory, CheckOptions(), builtin())
    result = msgspec.json.decode((directory / "result.json").read_bytes(), type=StoredResult)
    stored = msgspec.json.decode((directory / "result.json").read_bytes())
    assert [shard["region"] for shard in stored["regions"]] == [1, 7]
    assert result.sites == sites_of(SPEC, HISTORY)
    assert result.regions == shards(HISTORY, EVENTS)
