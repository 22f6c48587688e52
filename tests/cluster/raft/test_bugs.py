"""Random storms detect the seeded bugs that they can reach, and those are harmless without faults.

Each of the other bugs has a directed scene in ``golden/*_bug_*``. ``test_storm`` tests the correct
core.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

import pytest

from splitbrain.cluster.bugs import all_bugs, with_bugs
from splitbrain.cluster.bugs.base import RaftBug
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.raft.types import ASSERTIONS, RaftPanic

from .cluster import INTERNAL_VIOLATIONS, InvariantViolation
from .storm import Storm

RAFT_BUGS = [one for bug in all_bugs().values() for one in bug if issubclass(one, RaftBug)]
OFF: Mapping[str, object] = {"assertions_off": ASSERTIONS}


def outcomes(
    bug: str,
    count: int,
    *,
    expected: Collection[str] = (),
    rounds: int = 200,
    client_view: bool = False,
    **options: object,
) -> Counter[str]:
    """Count how runs end: ``fine``, the violated invariant, or the assertion that stopped a node.

    Stop after the first run that ends in one of the ``expected`` ways.
    """
    counts: Counter[str] = Counter()
    for seed in range(count):
        if any(counts[kind] for kind in expected):
            break
        storm = Storm(seed, size=3 if seed % 2 else 5, core=with_bugs(Raft, (bug,)), **options)  # type: ignore[arg-type]
        if client_view:
            storm.cluster.ignored_kinds = INTERNAL_VIOLATIONS
        try:
            storm.run(rounds)
        except (InvariantViolation, RaftPanic) as error:
            counts[error.kind if isinstance(error, InvariantViolation) else error.reason] += 1
        else:
            counts["fine"] += 1
        for member in storm.cluster.members.values():
            counts["probe"] += member.probes + getattr(member.raft, "probe", 0)
    return counts


@pytest.mark.parametrize(
    ("bug", "kinds"),
    [
        ("append-no-fsync", {"commit-not-durable"}),
        ("no-conflict-truncate", {"state-machine-safety", "commit-not-durable"}),
        ("truncate-on-match", {"commit-beyond-last", "commit-not-durable"}),
        ("quorum-off-by-one", {"commit-not-durable"}),
        ("ack-on-append", {"lost-write"}),
        ("read-index-before-noop", {"stale-read"}),
        ("local-leader-read", {"stale-read"}),
        ("read-index-no-quorum", {"stale-read"}),
    ],
)
def test_storm_detects_the_bug(bug: str, kinds: set[str]) -> None:
    counts = outcomes(bug, 40, expected=kinds)
    assert any(counts[kind] for kind in kinds), counts
    assert counts["probe"] > 0


@pytest.mark.parametrize("core", RAFT_BUGS, ids=lambda core: core.id)
def test_bug_is_invisible_to_clients_without_faults(core: type[RaftBug]) -> None:
    """This holds even though the changed code usually runs."""
    counts = outcomes(core.name, 2, rounds=120, client_view=True, calm=True, options=OFF)
    assert counts["fine"] == 2, counts
    assert (counts["probe"] > 0) is not core.finding.needs_fault


def test_append_no_fsync_is_hidden_by_kills() -> None:
    counts = outcomes("append-no-fsync", 8, client_view=True, power=False)
    assert counts["fine"] == 8, counts
    assert counts["probe"] > 0
