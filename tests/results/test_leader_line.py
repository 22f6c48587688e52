"""A valid verdict states whether the faults changed the leader."""

import pytest

from splitbrain import Result, TestSpec
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.results.verdict_text import verdict_text


@pytest.mark.parametrize(
    ("leaders", "line"),
    [
        ("n1 n1", ("untested", "no failover from n1 was observed")),
        ("n1 n2 n1", ("tested", "the leader changed at least 2 times")),
    ],
)
def test_a_valid_verdict_counts_leader_changes(leaders, line):
    events = [
        {"kind": "leader", "node": node, "term": term, "time_ns": term}
        for term, node in enumerate(leaders.split())
    ]
    spec = TestSpec(workload="register", substrate="local", nodes=("n1", "n2"))
    faults = [ScheduledFault(time_ns=0, f="start-pause", targets=("n1",))]
    verdict = verdict_text(Result(verdict="valid", summary=""), (), spec, faults, events)
    assert line in verdict.evidence
