"""Every coverage point has a well-formed name and description, and is used in the code."""

import re
from pathlib import Path

import splitbrain.cluster
from splitbrain.cluster.coverage import COVERAGE_POINTS, client, mvcc, pd, raft, store
from splitbrain.env.coverage import CoveragePoint, Visits, watch

SOURCES = Path(splitbrain.cluster.__file__).parent.rglob("*.py")


def test_every_coverage_point_is_well_formed_and_used():
    used = {
        name
        for path in SOURCES
        if path.name != "coverage.py"
        for name in re.findall(r"\bcoverage\.(\w+)", path.read_text())
    }
    for module in (raft, store, mvcc, pd, client):
        for name, point in vars(module).items():
            if isinstance(point, CoveragePoint):
                assert re.fullmatch(r"[a-z]+(-[a-z0-9]+)+", point.name)
                assert re.fullmatch(r"[a-z].+[^.]", point.description)
                assert name in used, f"no code reaches {point.name}"


def test_counts_and_triggers_are_scoped_to_the_watched_run():
    point, other_point = (
        CoveragePoint("toy-state", "a state"),
        CoveragePoint("toy-other", "another state"),
    )
    point.reached()  # no run is being watched
    visits, triggered = Visits(), []
    visits.waiting["toy-state"] = [lambda name, node: triggered.append((name, node))]
    watch(visits)
    try:
        visits.node = "n2"
        point.reached()
        point.reached()
    finally:
        watch(None)
    other_point.reached()
    assert visits.counts == {"toy-state": 2}
    assert triggered == [("toy-state", "n2")] * 2
    assert len(COVERAGE_POINTS) >= 150
