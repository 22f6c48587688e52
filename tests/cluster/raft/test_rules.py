"""The core's rules for votes, quorums, flow control, leases and configuration, against models."""

from __future__ import annotations

import itertools
import random

import pytest

from splitbrain.cluster.raft.core import Raft
from splitbrain.cluster.raft.progress import Flow, Progress
from splitbrain.cluster.raft.types import (
    ConfChange,
    ConfChangeKind,
    Entry,
    EntryKind,
    HardState,
    Message,
    MessageKind,
    RaftConfig,
    RestoredState,
    Snapshot,
)

from .cluster import RaftCluster


def raft_of(
    *terms: int, term: int = 0, vote: str = "", voters: str = "abc", **options: object
) -> Raft:
    """Create node a of a group, with log entries of these terms."""
    log = tuple(Entry(i, t, EntryKind.NORMAL) for i, t in enumerate(terms, 1))
    config = RaftConfig(
        node="a", voters=tuple(voters), election_ticks=10, heartbeat_ticks=3, **options
    )  # type: ignore[arg-type]
    return Raft(
        config, RestoredState(hard_state=HardState(term, vote), entries=log), random.Random(1)
    )


def sent_messages(raft: Raft) -> list[Message]:
    ready = raft.ready()
    return [*ready.messages, *ready.after_persist]


def expected_vote(
    *,
    pre: bool,
    term: int,
    own_term: int,
    vote: str,
    leader: str,
    quiet_ticks: int,
    transfer: bool,
    log: tuple[int, int],
    own_log: tuple[int, int],
) -> str:
    """Return the expected outcome of a vote request from node b: ``drop``, ``no`` or ``yes``."""
    hears_leader = quiet_ticks < 10 and not transfer
    if term < own_term:
        return "no" if pre else "drop"
    if term > own_term:
        if hears_leader:
            return "drop"
        if not pre:
            vote, leader = "", ""
        can_vote = True
    else:
        can_vote = (vote == "b" or (vote == "" and leader == "")) and not hears_leader
    own_last_term, own_last = own_log
    last_term, last = log
    is_up_to_date = last_term > own_last_term or (
        last_term == own_last_term and last >= own_last
    )
    return "yes" if can_vote and is_up_to_date else "no"


def test_vote_decisions_match_the_model() -> None:
    cases = itertools.product(
        (False, True),
        (2, 3, 4),
        ("", "b", "c"),
        ("", "b", "c"),
        (0, 9, 10),
        (False, True),
        ((1, 5), (2, 1), (2, 2), (2, 3), (3, 1)),
    )
    counts = {"yes": 0, "no": 0, "drop": 0}
    for pre, term, vote, leader, quiet_ticks, transfer, (last_term, last) in cases:
        raft = raft_of(1, 2, term=3, vote=vote)
        raft.leader, raft.quiet_ticks = leader, quiet_ticks
        raft.ready()
        kind = MessageKind.PRE_VOTE if pre else MessageKind.VOTE
        raft.step(
            Message(
                kind, "b", "a", term, log_index=last, log_term=last_term, transfer=transfer
            ),
            0,
        )
        expected = expected_vote(
            pre=pre,
            term=term,
            own_term=3,
            vote=vote,
            leader=leader,
            quiet_ticks=quiet_ticks,
            transfer=transfer,
            log=(last_term, last),
            own_log=(2, 2),
        )
        ready = raft.ready()
        replies = [*ready.messages, *ready.after_persist]
        outcome = "drop" if not replies else "no" if replies[0].reject else "yes"
        assert outcome == expected, (
            pre,
            term,
            vote,
            leader,
            quiet_ticks,
            transfer,
            last_term,
            last,
        )
        counts[outcome] += 1
        if outcome == "yes":
            assert replies[0].term == term
            if pre:
                assert (raft.term, raft.vote) == (3, vote)
            else:
                assert (raft.term, raft.vote) == (term, "b")
                assert replies == list(ready.after_persist), "a vote must be durable first"
                assert ready.must_sync or vote == "b"
        elif outcome == "no":
            assert replies[0].term == raft.term
    assert min(counts.values()) > 50, counts


def elect(raft: Raft) -> None:
    """Make node a the leader, and complete all its writes."""
    raft.quiet_ticks = 99
    assert raft.campaign()
    for _ in range(3):
        ready = raft.ready()
        raft.persisted(ready.number)
        for message in (*ready.messages, *ready.after_persist):
            if message.kind in (MessageKind.PRE_VOTE, MessageKind.VOTE):
                reply = MessageKind(message.kind + 1)
                raft.step(Message(reply, message.to, "a", message.term), 0)
    raft.persisted(raft.ready().number)
    assert raft.role == "leader"


def test_commit_is_the_index_that_a_majority_holds() -> None:
    rng = random.Random(3)
    for _ in range(200):
        voters = "abcdefg"[: rng.randrange(2, 8)]
        raft = raft_of(term=1, voters=voters, learners=("x", "y"))
        elect(raft)
        for _ in range(6):
            raft.propose(b"")
        matches = {"a": 1}
        for peer in [*voters[1:], "x", "y"]:
            matches[peer] = rng.randrange(8)
            raft.step(
                Message(
                    MessageKind.APPEND_REPLY, peer, "a", raft.term, log_index=matches[peer]
                ),
                0,
            )
        holders = [matches[name] for name in voters]
        best = max(
            index for index in range(8) if sum(h >= index for h in holders) > len(voters) / 2
        )
        assert raft.commit == best


def test_a_leader_counts_itself_only_when_durable() -> None:
    raft = raft_of(term=1)
    elect(raft)
    raft.step(Message(MessageKind.APPEND_REPLY, "b", "a", raft.term, log_index=1), 0)
    index, _ = raft.propose(b"x") or (0, 0)
    ready = raft.ready()
    raft.step(Message(MessageKind.APPEND_REPLY, "b", "a", raft.term, log_index=index), 0)
    assert raft.commit < index
    raft.persisted(ready.number)
    assert raft.commit == index


def test_read_rounds_go_to_a_minimal_majority() -> None:
    """They go to the fastest members and, in a joint configuration, to a majority of both halves."""
    rng = random.Random(4)
    for _ in range(200):
        voters, outgoing = (("a", *rng.sample("bcdefg", rng.randrange(1, 7))) for _ in "12")
        raft = raft_of(term=1, voters=voters)
        elect(raft)
        raft._set_membership(voters, (), rng.choice(((), outgoing)))
        raft.progress |= {name: Progress(1) for name in raft.peers}
        for progress in raft.progress.values():
            progress.quick_round = rng.randrange(5)
        members = {"a", *raft._quickest_majority()}
        for half in filter(None, (voters, raft.outgoing)):
            assert len(members & {*half}) > len(half) / 2
        if not raft.outgoing:
            assert len(members) == len(voters) // 2 + 1
            slowest = min(raft.progress[name].quick_round for name in members - {"a"})
            assert all(
                raft.progress[name].quick_round <= slowest for name in {*voters} - members
            )


def test_reply_from_a_non_member_does_not_count() -> None:
    raft = raft_of(term=1)
    elect(raft)
    for kind in (MessageKind.APPEND_REPLY, MessageKind.HEARTBEAT_REPLY):
        raft.step(Message(kind, "z", "a", raft.term, log_index=1), 0)
    assert raft.commit == 0
    candidate = raft_of()
    candidate.campaign()
    candidate.step(Message(MessageKind.PRE_VOTE_REPLY, "z", "a", 1), 0)
    assert candidate.role == "pre_candidate"


def test_stale_rejection_changes_nothing() -> None:
    """Stale means at or below ``match`` in REPLICATE, and not for the append in flight in PROBE."""
    progress = Progress(9)
    progress.update_match(5)
    progress.replicate()
    progress.note_sent(3, 256)
    assert not progress.back_off(5, 2)
    assert progress.back_off(6, 2)
    assert progress.next == 6
    progress = Progress(9)
    assert not progress.back_off(5, 2)
    assert progress.back_off(8, 4)
    assert (progress.next, progress.flow) == (5, Flow.PROBE)
    assert progress.back_off(4, 7)
    assert progress.next == 4


def test_proposals_are_rejected_before_they_are_appended() -> None:
    raft = raft_of()
    assert raft.propose(b"x") is None
    raft = raft_of(term=1, max_uncommitted=2)
    elect(raft)
    assert raft.propose(b"x") == (2, raft.term)
    assert raft.propose(b"y") is None
    assert raft.last_index == 2


def test_rejected_membership_change_has_no_effect() -> None:
    raft = raft_of(term=1, voters="a")
    elect(raft)
    raft.applied(raft.commit)
    index, _ = raft.propose_conf(ConfChange(ConfChangeKind.ADD_LEARNER, "b")) or (0, 0)
    raft.persisted(raft.ready().number)  # the entry
    raft.persisted(raft.ready().number)  # its commit index
    assert [entry.index for entry in raft.ready().committed] == [index]
    raft.refuse_conf(index)
    raft.applied(index)
    assert raft.learners == ()


def test_compaction_of_unapplied_entries_is_rejected() -> None:
    raft = raft_of(1, 1)
    meta = raft.applied_meta()
    with pytest.raises(ValueError, match="must not exceed the applied index"):
        raft.compact(1, Snapshot(meta, b""))


def test_loss_of_committed_entries_is_detected_at_startup() -> None:
    with pytest.raises(Exception, match="commit-beyond-last"):
        Raft(
            RaftConfig(node="a", voters=("a",)),
            RestoredState(hard_state=HardState(1, "a", 3)),
            random.Random(1),
        )


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"heartbeat_ticks": 30}, "invalid value 30 for heartbeat_ticks"),
        ({"election_timeout_ticks": 29}, r"must be at least election_ticks \(30\)"),
        (
            {"assertions_off": frozenset({"nonsense"})},
            "unknown assertion 'nonsense': expected one of applied",
        ),
        ({"lease_reads": True, "lease_ns": 27, "tick_ns": 1}, "27 for lease_ns"),
        ({"lease_reads": True, "lease_ns": 0, "tick_ns": 1}, "must be positive"),
        ({"lease_reads": True, "check_quorum": False}, "requires check_quorum"),
    ],
)
def test_invalid_configuration_is_rejected(options: dict[str, object], problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        RaftConfig(node="a", voters=("a",), **options)  # type: ignore[arg-type]


def test_lease_blocks_elections_for_the_duration_of_e_minus_1_ticks() -> None:
    """This holds however the ticks are spaced. After a pause, two may fire back to back."""
    raft = raft_of(term=1, lease_reads=True, lease_ns=800, tick_ns=100)
    for tick in range(1, 12):
        raft.tick(tick * 100)
    raft.step(Message(MessageKind.HEARTBEAT, "b", "a", 1), 5_190)
    raft.ready()
    ticks = [5_191, 5_200, *range(5_300, 6_200, 100)]
    vote = Message(MessageKind.VOTE, "c", "a", 2, log_index=9, log_term=1)
    campaigned = granted = 0
    for now_ns in range(5_191, 6_190):
        if now_ns in ticks:
            raft.tick(now_ns)
            campaigned += raft.campaign()
            raft.step(vote, now_ns)
            granted += bool(sent_messages(raft))
        if now_ns < 5_190 + 900:
            assert (raft.term, campaigned, granted) == (1, 0, 0), now_ns
    assert campaigned


def test_election_timeout_is_redrawn_from_e_to_2e() -> None:
    raft = raft_of()
    timeouts = set()
    for _ in range(300):
        raft._reset(raft.term + 1)
        timeouts.add(raft.timeout_ticks)
    assert timeouts == set(range(10, 20))


def test_node_with_a_short_timeout_and_stale_log_cannot_block_elections_forever():
    """Without pre-votes, each of its attempts resets the election timeouts of the others."""
    options = {"election_ticks": 10, "heartbeat_ticks": 3, "pre_vote": False}
    per_node = {
        name: {"election_timeout_ticks": n} for name, n in (("a", 10), ("b", 40), ("c", 45))
    }
    cluster = RaftCluster(("a", "b", "c"), options=options, per_node=per_node)

    def run_until_stored(index: int, *names: str) -> None:
        while any(len(cluster.members[name].durable.entries) < index for name in names):
            cluster.round += 1
            assert cluster.round < 2000, "no leader"
            for name in names:
                member = cluster.members[name]
                member.raft.tick(member.now_ns())
                while member.raft.has_ready():
                    member.take()
                    member.persist()
            messages, cluster.wire[:] = list(cluster.wire), []
            for message in messages:
                if {message.sender, message.to} <= set(names):
                    member = cluster.members[message.to]
                    member.raft.step(message, member.now_ns())

    run_until_stored(1, "b", "c")
    cluster.wire.clear()
    for member in cluster.members.values():
        member.stop()
        member.start()
    run_until_stored(2, "a", "b", "c")
