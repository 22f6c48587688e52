"""A simulated run is invalid if its nodes violate an invariant, even if no client observes it."""

import msgspec
import pytest

from splitbrain.checkers.compose import merge
from splitbrain.checkers.kinds import NODE_INVARIANTS, is_ranked
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.cluster.mvcc import invariants as mvcc
from splitbrain.cluster.pd import invariants as pd
from splitbrain.cluster.pd.node import IdAllocator
from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.storage.columns import Column, Columns
from splitbrain.cluster.store import invariants as stores
from splitbrain.cluster.store.reads import SafeTimestamps
from splitbrain.cluster.store.store import Store
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.coverage import (
    Agreement,
    Condition,
    Frontier,
    Privilege,
    Succession,
    Visits,
    watch,
)
from splitbrain.results.anomalies import findings
from splitbrain.results.report.advice import advice_for
from splitbrain.runner import catalog as catalogs
from tests.runs import run_in_memory


@pytest.mark.parametrize("bugs", [(), ("no-conflict-truncate",)])
def test_replicas_that_apply_different_entries_are_reported(bugs):
    spec = TestSpec(
        workload="register",
        substrate="sim",
        nodes=("n1", "n2", "n3"),
        nemesis=("partition", "power"),
        nemesis_interval_s=1.0,
        time_limit_s=8.0,
        bugs=bugs,
        options={"rotation": "storm", "required-faults": "none"},
        seed=0,
        concurrency=5,
        rate_hz=50,
    )
    run = run_in_memory(spec, catalogs.builtin())
    assert ("different-entries" in run.kinds) == bool(bugs) == bool(run.kinds)
    if bugs:
        explanations = [
            anomaly.explanation for anomaly in run.result.checkers["node-invariants"].anomalies
        ]
        assert any(
            "replicas of region 1 apply different entries at" in text for text in explanations
        )


def test_an_invariant_violation_does_not_hide_anomalies_in_stored_records():
    spec = TestSpec(
        workload="append",
        substrate="sim",
        nodes=("n1",),
        time_limit_s=1.0,
        bugs=("tells-later-ts",),
        options={"commit-path": "2pc"},
        seed=1,
    )
    assert {"two-outcomes", "commit-ts-mistold"} <= set(
        run_in_memory(spec, catalogs.builtin()).kinds
    )


@pytest.mark.deep_except("quorum-*", "tso-two-leaders-*", "notfound-*")
@pytest.mark.parametrize(
    ("bug", "workload", "kind"),
    [
        ("quorum-off-by-one", "register", "unsafe-commit"),
        ("read-index-no-quorum", "register", "unconfirmed-leader"),
        ("tso-two-leaders", "bank", "unconfirmed-pd-leader"),
        ("tso-window-not-saved", "bank", "timestamp-beyond-bound"),
        ("notfound-is-rollback", "bank", "undecided-resolution"),
    ],
)
def test_bugs_are_detected_before_clients_observe_them(bug, workload, kind):
    """These bugs violate an invariant even in runs without faults."""
    spec = TestSpec(
        workload=workload, substrate="sim", nodes=("n1", "n2", "n3"), time_limit_s=3.0, seed=2,
        options={"split-keys": 4, "sim-jitter-ms": 20} if workload == "bank" else {},
        concurrency=5, rate_hz=50, bugs=(bug,),
    )  # fmt: skip
    assert kind in run_in_memory(spec, catalogs.builtin()).kinds
    assert (
        run_in_memory(msgspec.structs.replace(spec, bugs=()), catalogs.builtin()).kinds == set()
    )


@pytest.mark.deep
def test_a_split_that_loses_a_key_is_reported(monkeypatch):
    split_off = Columns.split_off

    def lossy(state, start, end=b""):
        new_state = split_off(state, start, end)
        new_state.apply(
            [(Column.WRITE, key, None) for key, _ in [*new_state.scan(Column.WRITE)][:1]]
        )
        return new_state

    spec = TestSpec(
        workload="bank", substrate="sim", nodes=("n1", "n2", "n3"), time_limit_s=3.0, seed=1,
        options={"split-keys": 4}, rate_hz=50,
    )  # fmt: skip
    assert run_in_memory(spec, catalogs.builtin()).kinds == set()
    monkeypatch.setattr(Columns, "split_off", lossy)
    assert "different-states" in run_in_memory(spec, catalogs.builtin()).kinds


LATER_VOTERS = {
    "voters take over just after the commit": TestSpec(
        workload="cas-register", substrate="sim", nodes=("n1", "n2", "n3", "n4"), time_limit_s=4.0,
        nemesis=("partition", "pause", "change-members", "client-net", "transfer"),
        nemesis_interval_s=1.0, seed=391278525, rate_hz=10, concurrency=5,
        options={
            "rotation": "storm", "trigger-points": 0.9, "first-stores": "n1,n2,n3",
            "slow-disks": "n1=50",
            "snapshot-every": 5, "slow-apply-ms": 0.0, "sim-fsync-ms": 0.5, "sim-order": "time",
            "link-jitter-ms": 20, "op-timeout": 0.5, "key-skew": 2.0, "compare-every-s": 3.0,
            "check": "replicas",
        },
    ),
    "voters join while the leader is applying earlier entries": TestSpec(
        workload="kv", substrate="sim", nodes=("n1", "n2", "n3", "n4", "n5"), time_limit_s=12.0,
        nemesis=("power", "change-members", "transfer"),
        nemesis_interval_s=1.2, seed=534906470, rate_hz=10, concurrency=20,
        options={
            "rotation": "storm", "scale": 0.2, "entries-per-append": 64, "inflight": 256,
            "snapshot-every": 10, "snapshot-tail": 10, "slow-apply-ms": 20.0, "slow-disks": "n3=10",
            "slow-commit-ms": 200.0, "lease-reads": True, "requests": "varied", "route": "bound",
            "op-timeout": 0.3, "sim-delay-ms": 0.05, "sim-jitter-ms": 0.0, "sim-fsync-ms": 0.5,
            "sim-order": "time", "sim-duplicates": 0.5, "clocks-ahead": "n1=300", "keys": 6,
            "key-skew": 2.0, "read-share": 0.8, "check": "replicas", "compare-every-s": 3.6,
            "served-clients": "rest", "link-jitter-ms": 0,
        },
    ),
}  # fmt: skip


@pytest.mark.parametrize("spec", LATER_VOTERS.values(), ids=LATER_VOTERS)
def test_a_commit_is_checked_against_the_voters_at_commit_time(spec):
    assert run_in_memory(spec, catalogs.builtin()).kinds == set()


def test_a_deposed_leader_need_not_track_its_successors_reads():
    spec = TestSpec(
        workload="txn-set", substrate="sim", nodes=("n1", "n2", "n3", "n4"), time_limit_s=8.0,
        nemesis=("pause", "unplanned-change"), nemesis_interval_s=3.0, seed=941326730, rate_hz=12.5,
        vocabulary="txn",
        options={
            "rotation": "storm", "slow-apply-ms": 20.0, "slow-commit-ms": 0.0, "lock-ttl-ms": 20,
            "regions": 2, "merge-keys": 1000, "merge-pause-s": 2.0, "region-heartbeat-s": 3.0,
            "replicas": 4, "election-timeouts": "n3=1,n4=1.5,n1=2,n2=2.5", "trigger-points": 0.9,
            "sim-delay-ms": 3.0, "sim-order": "time", "key-skew": 3.0, "read-share": 0.8,
        },
    )  # fmt: skip
    assert run_in_memory(spec, catalogs.builtin()).kinds == set()


def test_a_vote_is_checked_against_the_log_at_request_time(monkeypatch):
    """n5 votes for n1, then gets an entry from the winner n4 before its vote is durable."""
    spec = TestSpec(
        workload="kv", substrate="sim", time_limit_s=0.5, seed=817013522, rate_hz=10,
        options={
            "scale": 0.2, "slow-disks": "n5=50", "link-jitter-ms": 5, "sim-delay-ms": 0.5,
            "sim-duplicates": 0.5, "sim-fsync-ms": 0.5, "sim-jitter-ms": 1.0, "sim-order": "time",
            "sim-reordering": 0.1,
        },
    )  # fmt: skip
    assert run_in_memory(spec, catalogs.builtin()).kinds == set()
    monkeypatch.setattr(Raft, "accepts_log", lambda *_: True)
    spec = TestSpec(
        workload="register", substrate="sim", nodes=("n1", "n2", "n3"), time_limit_s=8.0,
        nemesis=("partition", "kill"), nemesis_interval_s=1.0, seed=1, rate_hz=20,
        options={"required-faults": "none", "rotation": "storm"},
    )  # fmt: skip
    assert "vote-for-old-log" in run_in_memory(spec, catalogs.builtin()).kinds


def test_losing_half_of_a_joint_configuration_is_reported(monkeypatch):
    set_membership = Raft._set_membership
    spec = TestSpec(
        workload="register", substrate="sim", nodes=("n1", "n2", "n3", "n4"), time_limit_s=8.0,
        nemesis=("change-members",), nemesis_interval_s=1.0, seed=1, rate_hz=20,
        options={"required-faults": "none", "first-stores": "n1,n2,n3"},
    )  # fmt: skip
    assert run_in_memory(spec, catalogs.builtin()).kinds == set()
    monkeypatch.setattr(
        Raft, "_set_membership", lambda core, *halves: set_membership(core, *halves[:2])
    )
    assert "different-members" in run_in_memory(spec, catalogs.builtin()).kinds


def test_reusing_a_removed_members_progress_is_reported(monkeypatch):
    apply_conf, removed_progress = Raft._apply_conf, {}

    def broken(core, entry):
        progress_before = dict(core.progress)
        apply_conf(core, entry)
        earlier_progress = removed_progress.setdefault((core.node, core.term), {})
        returned_members = (
            core.progress.keys() & earlier_progress.keys() - progress_before.keys()
        )
        core.progress.update(
            {name: earlier_progress[name] for name in sorted(returned_members)}
        )
        earlier_progress.update(progress_before)

    spec = TestSpec(
        workload="register", substrate="sim", nodes=("n1", "n2", "n3", "n4"), time_limit_s=10.0,
        nemesis=("change-members",), nemesis_interval_s=1.0, seed=1, rate_hz=20,
        options={"required-faults": "none"},
    )  # fmt: skip
    assert run_in_memory(spec, catalogs.builtin()).kinds == set()
    monkeypatch.setattr(Raft, "_apply_conf", broken)
    assert "unacknowledged-entries" in run_in_memory(spec, catalogs.builtin()).kinds


@pytest.mark.parametrize(
    ("use", "kind"),
    [
        ("vote", "unelected-leader"),
        ("commit", "unstored-commit"),
        ("contact", "unconfirmed-leader"),
    ],
)
def test_majorities_are_checked_independently_of_the_core(monkeypatch, use, kind):
    original = Raft._quorum
    monkeypatch.setattr(
        Raft, "_quorum", lambda core, of, voters: 1 if of == use else original(core, of, voters)
    )
    spec = TestSpec(
        workload="register", substrate="sim", nodes=("n1", "n2", "n3"), time_limit_s=3.0, seed=1,
        options={"required-faults": "none"}, rate_hz=50,
    )  # fmt: skip
    assert kind in run_in_memory(spec, catalogs.builtin()).kinds


def test_a_write_must_be_acknowledged_for_its_own_entry(visits):
    callback, other_callback = object(), object()
    stores.note_response(1, callback, 5, [(4, other_callback), (5, callback)])
    assert not visits.violations
    stores.note_response(1, other_callback, 5, [(4, other_callback)])
    assert list(visits.violations) == ["wrong-answer"]


def test_recreating_a_removed_member_is_reported(monkeypatch):
    create = Store._create_peer_by_message

    def broken(store, *arguments):
        store._tombstones.clear()
        return create(store, *arguments)

    spec = TestSpec(
        workload="register", substrate="sim", nodes=("n1", "n2", "n3", "n4"), time_limit_s=10.0,
        nemesis=("change-members", "partition", "power", "client-net"), nemesis_interval_s=1.0,
        seed=5, rate_hz=20,
        options={
            "required-faults": "none", "rotation": "storm", "sim-reordering": 0.2,
            "sim-duplicates": 0.5,
        },
    )  # fmt: skip
    assert run_in_memory(spec, catalogs.builtin()).kinds == set()
    monkeypatch.setattr(Store, "_create_peer_by_message", broken)
    assert "forgotten-promise" in run_in_memory(spec, catalogs.builtin()).kinds


@pytest.mark.deep
def test_a_safe_timestamp_beyond_the_applied_entries_is_reported(monkeypatch):
    original = SafeTimestamps.safe_ts
    spec = TestSpec(
        workload="bank", substrate="sim", nodes=("n1", "n2", "n3"), time_limit_s=5.0, seed=1,
        rate_hz=50,
        options={"required-faults": "none", "safe-ts-s": 0.1, "slow-appliers": "n1=150,n2=150"},
    )  # fmt: skip
    assert run_in_memory(spec, catalogs.builtin()).kinds == set()
    monkeypatch.setattr(
        SafeTimestamps,
        "safe_ts",
        lambda times, applied, version: original(times, applied + 100, version),
    )
    assert "unsafe-timestamp" in run_in_memory(spec, catalogs.builtin()).kinds


@pytest.mark.deep
def test_allocating_an_id_twice_is_reported(monkeypatch):
    spec = TestSpec(
        workload="bank", substrate="sim", nodes=("n1", "n2", "n3"), time_limit_s=6.0, seed=1,
        rate_hz=50, options={"required-faults": "none", "split-keys": 5, "id-block": 10},
    )  # fmt: skip
    assert run_in_memory(spec, catalogs.builtin()).kinds == set()
    original = IdAllocator.add_block
    monkeypatch.setattr(
        IdAllocator, "add_block", lambda ids, start, end: original(ids, start - 9, end)
    )
    assert "repeated-id" in run_in_memory(spec, catalogs.builtin()).kinds


def test_a_node_whose_log_was_truncated_may_lose_data():
    spec = TestSpec(
        workload="set", substrate="sim", nemesis=("truncate",), nemesis_interval_s=2.0,
        time_limit_s=8.0, seed=22, rate_hz=50,
    )  # fmt: skip
    run = run_in_memory(spec, catalogs.builtin())
    assert any(fault.f == "start-truncate" for fault in run.faults)
    assert run.kinds == set()


@pytest.fixture
def visits():
    visits = Visits()
    watch(visits)
    yield visits
    watch(None)


def test_only_the_first_violation_of_each_invariant_is_kept(visits):
    leader = Agreement("two-leaders", "region {} has two leaders in term {}")
    lease = Frontier("lease-overrun", "region {} is read on an old lease")
    for visits.node, term in (("n1", 5), ("n2", 6), ("n3", 7)):
        leader.state((2, term), visits.node)
        lease.reach((2,), term)
        lease.rely((2,), term)
    assert not visits.violations
    leader.state((2, 6), "n3")
    leader.state((2, 5), "n3")
    lease.rely((2,), 6)
    assert [tuple(violation) for violation in visits.violations.values()] == [
        ("two-leaders", "region 2 has two leaders in term 6", ("n2", "n3")),
        ("lease-overrun", "region 2 is read on an old lease", ("n3",)),
    ]


def test_a_new_leader_must_have_everything_from_earlier_terms(visits):
    complete = Succession(
        "incomplete-leader", "region {}: the leader of term {} is missing entries"
    )
    complete.reach((1,), 5, 100)
    complete.take_over((1,), 5, 0)  # the same term
    complete.reach((1,), 7, 200)
    complete.take_over((1,), 6, 100)  # an earlier term that takes over late is harmless
    complete.take_over((2,), 9, 0)
    assert not visits.violations
    complete.take_over((1,), 8, 199)
    assert (
        visits.violations["incomplete-leader"].text
        == "region 1: the leader of term 8 is missing entries"
    )


def test_rely_since_ignores_values_reached_after_the_mark(visits):
    acknowledged = Frontier("read-below-write", "region {} misses a write")
    mark = acknowledged.reached((1,))
    acknowledged.reach((1,), 10)
    acknowledged.rely_since(mark, (1,), 3)
    assert not visits.violations
    acknowledged.rely_since(acknowledged.reached((1,)), (1,), 9)
    assert list(visits.violations) == ["read-below-write"]


def test_a_false_condition_is_a_violation(visits):
    commit = Condition("unsafe-commit", "region {}: an entry may be lost")
    visits.node = "n1"
    commit.unless(True, (1,), "n2")
    assert not visits.violations
    commit.unless(False, (1,), "n2")
    assert visits.violations["unsafe-commit"].nodes == ("n2", "n1")


def test_reports_have_advice_for_every_minitikv_invariant():
    modules = stores, pd, mvcc
    declared = [value for module in modules for value in vars(module).values()]
    for groups in (stores.RAFT, pd.RAFT):
        declared += vars(groups).values()
    invariants = Agreement, Condition, Frontier, Privilege, Succession
    kinds = {value.name for value in declared if isinstance(value, invariants)}
    assert len(kinds) > 60
    assert {kind for kind in kinds if is_ranked(kind)} == {"timestamp-order"}
    assert all(advice_for(kind, NODE_INVARIANTS) for kind in kinds - {"timestamp-order"})


def test_invariant_violations_are_listed_after_client_visible_anomalies():
    def invalid(*kinds):
        anomalies = tuple(Anomaly(kind=kind, explanation=kind) for kind in kinds)
        return Result(verdict="invalid", summary="", anomalies=anomalies)

    result = merge(
        {
            NODE_INVARIANTS: invalid("two-leaders", "timestamp-order"),
            "other": invalid("unhandled-error", "wrong-total", "of-a-plugin"),
        }
    )
    expected = [
        "timestamp-order",
        "of-a-plugin",
        "wrong-total",
        "two-leaders",
        "unhandled-error",
    ]
    for anomalies in (
        result.anomalies,
        result.evidence,
        [each.anomaly for each in findings(result)],
    ):
        assert [anomaly.kind for anomaly in anomalies] == expected
