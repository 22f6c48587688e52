"""Every place has a name and a description of the usual form, and some code reaches it."""

import re
from pathlib import Path

import splitbrain.cluster
from splitbrain.cluster.coverage import COVERAGE_POINTS, client, mvcc, pd, raft, store
from splitbrain.env.coverage import CoveragePoint, Visits, watch

SOURCES = Path(splitbrain.cluster.__file__).parent.rglob("*.py")


def test_each_is_described_and_used():
    used = {
        name
        for path in SOURCES
        if path.name != "coverage.py"
        for name in re.findall(r"\bplaces\.(\w+)", path.read_text())
    }
    for module in (raft, store, mvcc, pd, client):
        for name, place in vars(module).items():
            if isinstance(place, CoveragePoint):
                assert re.fullmatch(r"[a-z]+(-[a-z0-9]+)+", place.name)
                assert re.fullmatch(r"[a-z].+[^.]", place.description)
                assert name in used, f"nothing reaches {place.name}"


def test_counts_and_waits_are_those_of_one_run():
    place, other_place = (
        CoveragePoint("toy-state", "a state"),
        CoveragePoint("toy-other", "another state"),
    )
    place.reached()  # nobody listens
    visits, struck = Visits(), []
    visits.waiting["toy-state"] = [lambda name, node: struck.append((name, node))]
    watch(visits)
    try:
        visits.node = "n2"
        place.reached()
        place.reached()
    finally:
        watch(None)
    other_place.reached()
    assert visits.counts == {"toy-state": 2}
    assert struck == [("toy-state", "n2")] * 2
    assert len(COVERAGE_POINTS) >= 150
