"""Leases and timestamps in the report: overlapping holders are marked, but handovers are not."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from splitbrain.cli import main
from splitbrain.results.bands import bands_of
from splitbrain.results.report import roles
from splitbrain.results.report.roles import LeaderTerm, leader_terms, overlaps
from splitbrain.results.runs import read_run

MS = 10**6
LEASE_BUG = """
    register --bug lease-from-response --faults lease-from-response --nodes 3 --concurrency 20
    --rate 150 --option lease-reads=true --option op-timeout=0.5
    --option election-timeouts=n1=1,n2=1.1,n3=3
"""
TIMESTAMP_BUG = """
    monotonic --bug tso-two-leaders --nemesis partition --concurrency 40 --rate 40
    --nemesis-interval 2 --option shapes=isolate-pd-leader
"""
CORRECT = "bank --nemesis partition,kill,clock --nemesis-interval 1 --option lease-reads=true"


def event(time_ms: int, node: str, kind: str, **figures: float) -> dict[str, object]:
    return {"time_ns": time_ms * MS, "node": node, "kind": kind, **figures}


def test_lease_ends_when_released_or_when_its_holder_loses_leadership():
    events = [
        event(0, "n1", "lease", left_ms=600),
        event(400, "n1", "lease", left_ms=600),
        event(500, "n1", "lease", left_ms=0),
        event(900, "n2", "lease", left_ms=600),
        event(1200, "n3", "lease", left_ms=600),
        event(1300, "n3", "lease", left_ms="long"),
    ]
    terms = [LeaderTerm(800 * MS, "n2", 4, 1100 * MS)]
    lease_spans = roles.leases_of(events, terms)
    assert [(begin // MS, end // MS, node) for begin, end, node in lease_spans] == [
        (0, 500, "n1"),
        (900, 1100, "n2"),
        (1200, 1800, "n3"),
    ]
    assert overlaps(lease_spans) == []


def test_late_response_to_an_old_request_is_not_an_overlap():
    old_leader = [event(time_ms, "n1", "timestamp", ms=time_ms) for time_ms in (0, 200, 400)]
    new_leader = [
        event(time_ms, "n2", "timestamp", ms=3000 + time_ms) for time_ms in (700, 900)
    ]
    late_reply = event(800, "n1", "timestamp", ms=410, waited_ms=390)
    correct = roles.timestamps_of([*old_leader, *new_leader, late_reply])
    assert overlaps(roles.issuers_of(correct)) == []
    assert [mark.text for mark in roles.holder_events_of(correct, 10**9)] == ["+3.00 s"]
    wrong = roles.timestamps_of([*old_leader, *new_leader, {**late_reply, "waited_ms": 0}])
    assert overlaps(roles.issuers_of(wrong))
    assert "back by 3.29 s" in [mark.text for mark in roles.holder_events_of(wrong, 10**9)]


@pytest.mark.parametrize(
    ("arguments", "seconds", "two_leases", "two_issuers"),
    [
        (LEASE_BUG, 7, True, False),
        (TIMESTAMP_BUG, 6, False, True),
        (CORRECT, 3, False, False),
    ],
)
def test_seeded_bugs_appear_as_overlaps(
    tmp_path: Path, arguments, seconds, two_leases, two_issuers
):
    run_arguments = (
        f"--on sim --seed 1 -o trigger-seconds=0 --time-limit {seconds} "
        f"--results-dir {tmp_path}"
    )
    CliRunner().invoke(main, ["run", *arguments.split(), *run_arguments.split()])
    run = read_run(tmp_path / "latest")
    terms = leader_terms(run.events, bands_of(run.history), run.history[-1].time_ns)
    lease_spans = roles.leases_of(run.events, terms)
    issuers = roles.issuers_of(roles.timestamps_of(run.events))
    assert bool(lease_spans) is ("lease-reads" in arguments)
    assert bool(issuers) is ("register" not in arguments)
    assert (bool(overlaps(lease_spans)), bool(overlaps(issuers))) == (two_leases, two_issuers)
    page = (run.path / "report.html").read_text()
    assert (">overlap<" in page) is (two_leases or two_issuers)
