"""The region tree and the topology history, each tested against a simple model."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.cluster.messages.region import Epoch, Peer, Region
from splitbrain.cluster.pd.cluster import Topology
from splitbrain.cluster.pd.regions import Accepted, RegionInfo, RegionTree, Rejected

A, B = Peer(11, 1), Peer(12, 2)


def info(number, start=b"", end=b"", conf=1, version=1, leader=A, term=6):
    return RegionInfo(Region(number, start, end, Epoch(conf, version), (A, B)), leader, term)


@pytest.mark.parametrize(
    ("leader", "term", "expected"),
    [
        (A, 7, Accepted(False, ())),
        (B, 8, Accepted(True, ())),
        (B, 6, Rejected("term 6 is behind 7")),
        (A, 0, Accepted(False, ())),  # a heartbeat without a term
    ],
)
def test_heartbeats_from_earlier_terms_are_rejected(leader, term, expected):
    tree = RegionTree()
    tree.put(info(1, term=7))
    assert tree.put(info(1, leader=leader, term=term)) == expected


keys = st.binary(max_size=2)
infos = st.builds(
    lambda number, bounds, version, conf: info(
        number, min(bounds), max(bounds) if len(bounds) > 1 else b"", conf, version
    ),
    st.integers(1, 6),
    st.sets(keys, min_size=1, max_size=2),
    st.integers(1, 4),
    st.integers(1, 2),
)


def overlaps(one, other):
    return (not one.end or other.start < one.end) and (not other.end or one.start < other.end)


@given(st.lists(infos, max_size=25), st.lists(keys, max_size=8))
def test_tree_behaves_like_a_list_of_non_overlapping_regions(stream, probes):
    """The model is a dictionary with linear search."""
    tree, model = RegionTree(), {}
    for new_info in stream:
        region, old = new_info.region, model.get(new_info.region.id)
        others = [r for r in model.values() if r.region.id != region.id]
        overlapping = [r for r in others if overlaps(r.region, region)]
        stale = old is not None and (
            region.epoch.version < old.region.epoch.version
            or region.epoch.conf_version < old.region.epoch.conf_version
        )
        rejected = stale or any(
            r.region.epoch.version > region.epoch.version for r in overlapping
        )
        result = tree.put(new_info)
        assert isinstance(result, Rejected) == rejected
        if not rejected:
            assert result.changed == (old is None or old.region != region)
            assert sorted(result.removed) == sorted(
                removed.region.id for removed in overlapping
            )
            for removed in overlapping:
                del model[removed.region.id]
            model[region.id] = new_info
    ordered = sorted(model.values(), key=lambda r: r.region.start)
    assert list(tree) == ordered
    for key in probes:
        assert tree.find(key) == next((r for r in ordered if r.region.covers(key)), None)
    for start, end in pairwise(probes):
        expected = [r for r in ordered if overlaps(r.region, Region(0, start, end))]
        if not end or start < end:
            assert list(tree.scan(start, end)) == expected
            assert list(tree.scan(start, end, limit=1)) == expected[:1]


@given(st.lists(st.tuples(st.sampled_from("csr"), st.integers(1, 5)), max_size=40), st.data())
def test_changes_since_a_revision_are_complete(changes, data):
    topology = Topology(term=3)
    history = []
    for kind, number in changes:
        if kind == "c":
            topology.region_changed(number)
        elif kind == "r":
            topology.region_removed(number)
        else:
            topology.store_changed(number)
        history.append((topology.revision, kind, number))
    known_revision = data.draw(st.integers(1, topology.revision))
    changes_since = topology.changes_since(3, known_revision)
    later_changes = [
        (kind, number) for revision, kind, number in history if revision > known_revision
    ]
    last_kinds = {number: kind for kind, number in later_changes if kind != "s"}
    assert changes_since.regions == tuple(
        sorted(n for n, kind in last_kinds.items() if kind == "c")
    )
    assert changes_since.removed == tuple(
        sorted(n for n, kind in last_kinds.items() if kind == "r")
    )
    assert changes_since.stores == tuple(
        sorted({n for kind, n in later_changes if kind == "s"})
    )
    assert topology.has_changes(3, known_revision) == (known_revision != topology.revision)
    assert topology.changes_since(2, known_revision).is_complete
    assert topology.changes_since(3, topology.revision + 1).is_complete
