"""The metadata of every seeded bug, and the classes that it replaces. See also ``tests/finds``."""

from __future__ import annotations

import sys

import pytest

from splitbrain.cluster.bugs import all_bugs, with_bugs
from splitbrain.cluster.client.commit import Committer
from splitbrain.cluster.client.gc import GarbageDriver
from splitbrain.cluster.client.raw import RawClient
from splitbrain.cluster.client.resolver import Resolver
from splitbrain.cluster.client.snapshot import Snapshot
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.mvcc.service import Mvcc
from splitbrain.cluster.pd.oracle import Oracle, Tso
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.store.changes import Changes
from splitbrain.cluster.store.peer import Peer
from splitbrain.cluster.store.reads import Reads
from splitbrain.errors import UnknownName

REPLACEABLE_CLASSES = (
    *(Raft, Peer, Changes, Reads, Mvcc, Oracle, Tso),
    *(RawClient, TxnClient, Committer, Resolver, Snapshot, GarbageDriver),
)
"""The node and client classes that bugs may replace."""


@pytest.mark.parametrize("name", all_bugs())
def test_bug_has_its_own_module_and_metadata_and_replaces_a_class(name: str) -> None:
    described_class, *other_classes = all_bugs()[name]
    module = sys.modules[described_class.__module__]
    assert module.__name__.endswith("." + name.replace("-", "_"))
    assert "\n\nProbe: " in (module.__doc__ or "")
    assert described_class.id
    assert described_class.anomalies
    assert described_class.finding.share > 0
    changed_classes = {with_bugs(correct, (name,)) for correct in REPLACEABLE_CLASSES} - set(
        REPLACEABLE_CLASSES
    )
    assert changed_classes == {described_class, *other_classes}


def test_bugs_in_the_same_class_are_combined() -> None:
    names = ("ack-on-append", "append-no-fsync", "lease-from-response")
    joined = with_bugs(Raft, names)
    assert all(issubclass(joined, all_bugs()[name][0]) for name in names)


def test_unknown_bug_error_suggests_similar_names() -> None:
    with pytest.raises(UnknownName, match="local-leader-read"):
        with_bugs(Peer, ("local-leader-reads",))
