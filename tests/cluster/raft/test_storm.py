"""The correct core under random storms of faults, after which all members must agree.

Storms include partitions, one-way cuts, message loss, duplication and reordering, kills, power
losses, pauses, slow disks, slow apply, leader transfers and compaction.

To replay a seed, call ``Storm(seed, size=3 or 5, ...).run(ROUNDS)`` as the tests below do.
"""

from __future__ import annotations

from collections import Counter

import pytest

from .storm import LEASE, Storm

ROUNDS = 200


def storm_of(seed: int) -> Storm:
    """Odd seeds have three nodes and even seeds five. Every third uses leases and drifting clocks."""
    lease = seed % 3 == 0
    return Storm(
        seed,
        size=3 if seed % 2 else 5,
        options=LEASE if lease else None,
        drift=0.12 if lease else 0.0,
    )


def run(seeds: range) -> Counter[str]:
    totals: Counter[str] = Counter()
    for seed in seeds:
        storm = storm_of(seed)
        try:
            cluster = storm.run(ROUNDS)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error
        totals["acked"] += len(cluster.acked)
        totals["reads"] += cluster.served
        totals["leases"] += storm.leases
        totals["restarts"] += storm.restarts
        totals["terms"] += len(cluster.leaders)
        totals["snapshots"] += sum(
            m.raft.snapshot is not None for m in cluster.members.values()
        )
    return totals


def test_correct_core_survives() -> None:
    totals = run(range(40))
    # A storm in which nothing happens proves nothing.
    assert min(totals[kind] for kind in ("acked", "reads", "leases")) > 20 * 40
    assert min(totals[kind] for kind in ("restarts", "terms")) > 2 * 40
    assert totals["snapshots"] > 40 / 2


@pytest.mark.deep
@pytest.mark.parametrize("chunk", range(4))
def test_correct_core_survives_many_seeds(chunk: int) -> None:
    run(range(100_000 + chunk * 100, 100_100 + chunk * 100))


@pytest.mark.parametrize("joint", [False, True])
def test_correct_core_survives_membership_changes(joint: bool) -> None:
    changes = 0
    for seed in range(12):
        storm = Storm(seed, size=5, membership=True, joint=joint)
        try:
            storm.run(ROUNDS)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error
        changes += storm.changes
    assert changes > 30


def test_remaining_members_elect_a_leader_without_removed_members() -> None:
    alone = 0
    for seed in range(50):
        storm = Storm(seed, size=5 if seed % 2 else 3, shrinking=True)
        try:
            cluster = storm.run(ROUNDS)
        except Exception as error:
            raise AssertionError(f"seed {seed}: {error}") from error
        leader = cluster.leader()
        alone += leader is not None and len(leader.raft.voters) == 1
    assert alone > 10


@pytest.mark.deep
def test_correct_core_survives_membership_changes_for_many_seeds() -> None:
    for seed in range(100_000, 100_150):
        Storm(seed, size=5, membership=True, joint=seed % 2 == 0).run(ROUNDS)
        Storm(seed, size=3 + seed % 3, shrinking=True).run(ROUNDS)


def test_same_seed_produces_the_same_run() -> None:
    def trace(seed: int) -> list[object]:
        storm = storm_of(seed)
        cluster = storm.run(60)
        return [storm.sent, sorted(cluster.acked.items()), storm.describe()]

    assert trace(8) == trace(8)
    assert trace(8) != trace(9)
