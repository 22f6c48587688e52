"""Correct dumps satisfy the white-box invariants, and each violation is reported by kind."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import result_problems
from splitbrain.checkers.transactions.evidence import (
    Dump,
    Footprint,
    LockRecord,
    Part,
    TxnStep,
    WriteRecord,
)
from splitbrain.checkers.transactions.invariants import NAMES, InvariantChecker
from splitbrain.checkers.transactions.timestamps import TimestampChecker
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.systems.minitikv.sessions import as_stored

from .histories import play, recipe


def check(history: History) -> Result:
    result = InvariantChecker().check(history, {}, Budget(20))
    assert not result_problems(result, history)
    return result


def foot(start_ts: int, commit_ts: int = 0, *steps: TxnStep, **more: Any) -> Footprint:
    return Footprint(start_ts=start_ts, commit_ts=commit_ts, steps=list(steps), **more)


def put(key: str, value: Any) -> TxnStep:
    return TxnStep("put", key, value)


def make_history(
    *footprints: Footprint, parts: tuple[Part, ...] = (), kinds: str = ""
) -> History:
    """Build a sequential history, followed by a dump of each part on nodes n1, n2 and so on."""
    ops: list[Op] = []
    for number, footprint in enumerate(footprints):
        kind: Any = {"f": "fail", "i": "info"}.get(kinds[number : number + 1], "ok")
        ops.append(Op(process=number, type="invoke", f="txn"))
        ops.append(Op(process=number, type=kind, f="txn", ext=footprint.ext()))
    for number, part in enumerate(parts):
        dump = Dump(node=f"n{number + 1}", parts=(part,)).plain()
        ops.append(Op(process=100, type="invoke", f="dump"))
        ops.append(Op(process=100, type="ok", f="dump", value=dump))
    return History(ops)


def part(*writes: WriteRecord, locks: tuple[LockRecord, ...] = (), **more: Any) -> Part:
    return Part(**{"fresh": True, **more}, writes=writes, locks=locks)


def commit(key: str, start_ts: int, commit_ts: int, value: Any = 1) -> WriteRecord:
    return WriteRecord(key, commit_ts, start_ts, "put", value)


TXN = foot(5, 9, put("a", 1), put("b", 1), primary="a", path="2pc")
"""A transaction that writes two keys."""
TXN_RECORDS = (commit("a", 5, 9), commit("b", 5, 9))
"""The records that ``TXN`` leaves."""


@pytest.mark.parametrize("seed", range(60))
def test_a_correct_database_satisfies_all_invariants(seed: int) -> None:
    history, _ = play(recipe(seed, dump=True))
    result = check(history)
    assert result.verdict == VALID, result.summary


def test_dumps_without_violations_are_valid() -> None:
    replica = part(*TXN_RECORDS, applied=7, resolved_ts=20)
    read = foot(10, 0, TxnStep("get", "a", 1, 0, 9))
    with_times = msgspec.structs.replace(TXN, prewritten_ns=5, commit_asked_ns=6)
    result = check(make_history(with_times, read, parts=(replica, replica)))
    assert result.verdict == VALID
    assert result.stats["not_seen"] == ["I1"]
    assert all(result.stats[name]["looked_at"] for name in set(NAMES) - {"I1"})


def lock(key: str, start_ts: int, kind: Any = "put", **more: Any) -> LockRecord:
    return LockRecord(key, kind, start_ts, **{"primary": key, "value": 1, **more})


PESSIMISTIC = foot(
    6, 12, put("a", 2), mode="pessimistic", for_update_ts={"a": 10}, primary="a", path="2pc"
)

BROKEN: dict[str, tuple[str, History]] = {
    "two locks": ("I1", make_history(parts=(part(locks=(lock("a", 5), lock("a", 6))),))),
    "commit before start": ("I2", make_history(parts=(part(commit("a", 9, 9)),))),
    "duplicate commit timestamp": (
        "I2",
        make_history(parts=(part(commit("a", 5, 9), commit("a", 6, 9)),)),
    ),
    "a writer missed a conflict": (
        "I2",
        make_history(
            foot(5, 9, put("a", 1)),
            foot(8, 12, put("a", 2)),
            parts=(part(commit("a", 5, 9), commit("a", 8, 12, 2)),),
        ),
    ),
    "a lock missed a conflict": (
        "I2",
        make_history(
            msgspec.structs.replace(PESSIMISTIC, for_update_ts={"a": 8}),
            parts=(part(commit("a", 5, 9), commit("a", 6, 12, 2)),),
        ),
    ),
    "a lock was reacquired after a locking read": (
        "I2",
        make_history(
            msgspec.structs.replace(
                PESSIMISTIC, steps=[TxnStep("lock", "a", 0, 8), put("a", 2)]
            ),
            parts=(part(commit("a", 5, 9), commit("a", 6, 12, 2)),),
        ),
    ),
    "rolled back and committed": (
        "I3",
        make_history(parts=(part(commit("a", 5, 9), WriteRecord("a", 5, 5, "rollback")),)),
    ),
    "an overlapped rollback flag": (
        "I3",
        make_history(
            parts=(
                part(
                    msgspec.structs.replace(commit("a", 3, 5), overlapped_rollback=True),
                    commit("a", 5, 9),
                ),
            )
        ),
    ),
    "secondary without primary": (
        "I4",
        make_history(TXN, parts=(part(commit("b", 5, 9)),), kinds="i"),
    ),
    "secondary before primary": (
        "I4",
        make_history(TXN, parts=(part(commit("b", 5, 9), locks=(lock("a", 5),)),), kinds="i"),
    ),
    "two commit timestamps": (
        "I4",
        make_history(TXN, parts=(part(commit("a", 5, 9), commit("b", 5, 10)),)),
    ),
    "a writer missed a conflict, and a later read used its start_ts": (
        "I2",
        make_history(
            foot(5, 9, put("a", 1)),
            foot(8, 12, put("a", 2)),
            foot(8, 0, version=8),
            parts=(part(commit("a", 5, 9), commit("a", 8, 12, 2)),),
        ),
    ),
    "secondary without primary, and a later read used its start_ts": (
        "I4",
        make_history(TXN, foot(5, 0, version=5), parts=(part(commit("b", 5, 9)),), kinds="io"),
    ),
    "a put without its value": ("I5", make_history(parts=(part(commit("a", 5, 9, None)),))),
    "the stored value differs from the written one": (
        "I5",
        make_history(TXN, parts=(part(commit("a", 5, 9, 7), TXN_RECORDS[1]),)),
    ),
    "a value that cannot be decoded": (
        "I5",
        make_history(
            TXN,
            parts=(part(locks=(lock("a", 5, value=as_stored(b"[1", "a")),)),),
            kinds="i",
        ),
    ),
    "the stored commit timestamp differs from the reported one": (
        "I4",
        make_history(TXN, parts=(part(commit("a", 5, 10), commit("b", 5, 10)),)),
    ),
    "a lock without its value": (
        "I5",
        make_history(parts=(part(locks=(lock("a", 5, value=None),)),)),
    ),
    "a snapshot that changed": (
        "I6",
        make_history(
            foot(10, 0, TxnStep("get", "a", 1, 0, 4)),
            parts=(part(commit("a", 3, 4), commit("a", 5, 9, 2)),),
        ),
    ),
    "commit timestamp before the prewrite": (
        "I7",
        make_history(msgspec.structs.replace(TXN, prewritten_ns=6000, commit_asked_ns=5000)),
    ),
    "a timestamp went backward": ("I8", make_history(foot(8), foot(7))),
    "a duplicate timestamp": ("I8", make_history(foot(8), foot(8))),
    "an acknowledged commit is missing": ("I9", make_history(TXN, parts=(part(),))),
    "one key of an async commit is missing": (
        "I9",
        make_history(
            msgspec.structs.replace(TXN, path="async"), parts=(part(commit("a", 5, 9)),)
        ),
    ),
    "a lock remains after resolution": (
        "I10",
        make_history(parts=(part(locks=(lock("a", 5),), resolved_ts=5),)),
    ),
    "replicas that differ": (
        "I11",
        make_history(
            parts=(
                part(*TXN_RECORDS, applied=3),
                part(TXN_RECORDS[0], applied=3, fresh=False),
            )
        ),
    ),
}


REPLAY_KINDS = {
    "duplicate commit timestamp": "duplicate-commit-ts",
    "a writer missed a conflict": "write-overlap",
    "a lock missed a conflict": "write-overlap",
    "a lock was reacquired after a locking read": "lost-update",
    "a writer missed a conflict, and a later read used its start_ts": "write-overlap",
    "one key of an async commit is missing": "half-transaction",
    "the stored value differs from the written one": "garbage-read",
    "a value that cannot be decoded": "garbage-read",
    "the stored commit timestamp differs from the reported one": "commit-ts-mistold",
}
"""Violations that are reported with the timestamp replay's kind instead of the invariant's."""


@pytest.mark.parametrize("what", BROKEN)
def test_each_violation_is_reported_with_its_kind(what: str) -> None:
    name, history = BROKEN[what]
    result = check(history)
    assert result.verdict == INVALID
    assert {anomaly.kind for anomaly in result.anomalies} == {
        REPLAY_KINDS.get(what, NAMES[name])
    }, result.anomalies
    assert f"(invariant {name})" in result.summary
    assert all(f"(invariant {name})" in anomaly.steps[-1].text for anomaly in result.anomalies)


def evidence(result: Result) -> list[tuple[int, str]]:
    return [(step.op, step.text) for step in result.anomalies[0].steps]


def test_the_evidence_for_an_invariant_has_the_events_the_violation_and_the_rule() -> None:
    assert evidence(check(make_history(TXN, parts=(part(),)))) == [
        (1, "process 0's txn (start_ts 5) committed at timestamp 9"),
        (3, "the records on n1 were dumped"),
        (-1, "the acknowledged commit at timestamp 9 is missing on n1"),
        (-1, "an up-to-date replica must have every acknowledged commit (invariant I9)"),
    ]


PERMITTED: dict[str, History] = {
    "shared locks": make_history(
        parts=(part(locks=(lock("a", 5, "shared"), lock("a", 6, "shared"))),)
    ),
    "a start_ts equals another commit_ts": make_history(
        foot(5, 9, put("a", 1)),
        foot(9, 12, put("a", 2)),
        parts=(part(commit("a", 5, 9), commit("a", 9, 12, 2)),),
    ),
    "a pessimistic transaction's start may overlap": make_history(
        PESSIMISTIC, parts=(part(commit("a", 5, 9), commit("a", 6, 12, 2)),)
    ),
    "read committed does not check for conflicts": make_history(
        foot(8, 12, put("a", 2), isolation="read-committed"),
        parts=(part(commit("a", 5, 9), commit("a", 8, 12, 2)),),
    ),
    "a secondary's lock": make_history(
        TXN, parts=(part(commit("a", 5, 9), locks=(lock("b", 5, primary="a"),)),)
    ),
    "an async primary's lock": make_history(
        msgspec.structs.replace(TXN, path="async"),
        parts=(part(commit("b", 5, 9), locks=(lock("a", 5, async_commit=True),)),),
    ),
    "the primary's region was dumped first": make_history(
        TXN,
        parts=(
            part(locks=(lock("a", 5),), end="b"),
            part(commit("b", 5, 9), start="b", region=2),
        ),
        kinds="i",
    ),
    "collected": make_history(TXN, parts=(part(safe_point=9),)),
    "a lagging replica": make_history(
        TXN, parts=(part(*TXN_RECORDS, applied=3), part(applied=2, fresh=False))
    ),
    "collected on only one replica": make_history(
        parts=(part(*TXN_RECORDS, applied=3, safe_point=4), part(applied=3, safe_point=9))
    ),
    "an idle lock": make_history(parts=(part(locks=(lock("a", 5),)),)),
    "a read of an old version": make_history(
        foot(10, 0), foot(5, 0, TxnStep("get", "a", None), version=5)
    ),
}


@pytest.mark.parametrize("what", PERMITTED)
def test_permitted_states_are_valid(what: str) -> None:
    assert check(PERMITTED[what]).verdict == VALID


# --- dumps as evidence for the replay ---------------------------------------------------------------


def replay(history: History) -> Result:
    return TimestampChecker().check(history, {}, Budget(20))


def test_a_dump_resolves_a_transaction_with_an_unknown_outcome() -> None:
    unsure = foot(5, 0, put("a", 1))
    late = foot(12, 0, TxnStep("get", "a", 1))
    early = foot(8, 0, TxnStep("get", "a", 1))
    for reader, verdict in ((late, VALID), (early, INVALID)):
        assert (
            replay(
                make_history(unsure, reader, parts=(part(*TXN_RECORDS),), kinds="io")
            ).verdict
            == verdict
        )
    alone = replay(make_history(unsure, early, kinds="io"))
    assert (alone.verdict, alone.stats["supposed"]) == (VALID, 1)
    begun_later = replay(make_history(foot(4, 0, TxnStep("get", "a", 1)), unsure, kinds="oi"))
    assert [anomaly.kind for anomaly in begun_later.anomalies] == ["future-read"]


def test_no_commit_timestamp_explains_a_write_that_is_seen_and_then_missed() -> None:
    unsure = foot(5, 0, put("a", 1), put("b", 1))
    seeing, missing = (
        foot(12, 0, TxnStep("get", "a", 1)),
        foot(14, 0, TxnStep("get", "b", None)),
    )
    result = replay(make_history(unsure, seeing, missing, kinds="ioo"))
    assert (result.verdict, result.reason) == (UNKNOWN, "no-evidence")
    earlier = foot(11, 0, TxnStep("get", "b", None))
    assert replay(make_history(unsure, seeing, earlier, kinds="ioo")).verdict == VALID
    # The dump covers the transaction's other key, and has no record of the transaction.
    with_dump = make_history(unsure, seeing, parts=(part(start="b"),), kinds="io")
    assert replay(with_dump).verdict == UNKNOWN


def test_async_locks_on_all_keys_count_as_a_commit() -> None:
    unsure = foot(5, 0, put("a", 1), put("b", 2), primary="a")
    first = lock("a", 5, async_commit=True, min_commit_ts=8, secondaries=("b",))
    second = lock("b", 5, primary="a", async_commit=True, min_commit_ts=9, value=2)
    late, early = (foot(at, 0, TxnStep("get", "b", 2)) for at in (12, 8))
    missed = foot(12, 0, TxnStep("get", "b", None))

    def verdict(reader: Footprint, *parts: Part) -> str:
        return replay(make_history(unsure, reader, parts=parts, kinds="io")).verdict

    all_locks = part(locks=(first, second))
    assert [verdict(footprint, all_locks) for footprint in (late, early, missed)] == [
        VALID,
        INVALID,
        INVALID,
    ]
    # Without a lock on the primary it is not committed, unless no dump covers the primary.
    assert verdict(late, part(locks=(second,))) == INVALID
    assert verdict(late, part(locks=(second,), start="b")) == VALID
    without_secondaries = msgspec.structs.replace(first, secondaries=None)
    assert verdict(late, part(locks=(without_secondaries, second))) == VALID


def test_a_read_resolves_a_transaction_with_an_unknown_outcome() -> None:
    unsure = foot(5, 0, put("a", 1), put("b", 2))
    seen = foot(12, 0, TxnStep("get", "a", 1, 0, 9))
    missed = foot(11, 0, TxnStep("get", "b", None))
    assert replay(make_history(unsure, seen, kinds="io")).verdict == VALID
    result = replay(make_history(unsure, missed, seen, kinds="ioo"))
    assert {anomaly.kind for anomaly in result.anomalies} == {"stale-read"}


def test_the_evidence_for_a_fractured_read_has_the_write_and_the_read() -> None:
    reader = foot(12, 0, TxnStep("get", "a", 1), TxnStep("get", "b", None))
    assert evidence(replay(make_history(TXN, reader))) == [
        (1, "process 0 wrote 1 to key b in a transaction that committed at timestamp 9"),
        (3, "process 1 read key b as nil at timestamp 12"),
        (
            -1,
            (
                "the read had to return 1 (committed at timestamp 9), as the reader did see that "
                "transaction's write to key a"
            ),
        ),
    ]


def test_the_evidence_for_a_lost_update_has_both_transactions() -> None:
    first = foot(5, 9, put("a", 1))
    second = foot(8, 12, TxnStep("get", "a", None), put("a", 2))
    ops = [Op(process=process, type="invoke", f="txn") for process in (0, 1)]
    ops += [
        Op(process=process, type="ok", f="txn", ext=footprint.ext())
        for process, footprint in enumerate((first, second))
    ]
    assert evidence(replay(History(ops))) == [
        (2, "process 0 ran T1 (start_ts 5), which wrote key a, then committed at timestamp 9"),
        (
            3,
            (
                "process 1 ran T2 (start_ts 8), which read and wrote key a, then committed at "
                "timestamp 12"
            ),
        ),
        (
            -1,
            (
                "T1 committed between T2's conflict check at timestamp 8 and T2's commit, so T2 "
                "should have aborted"
            ),
        ),
    ]


def test_ghost_and_foreign_commits_in_a_dump_are_reported() -> None:
    ghost = replay(
        make_history(foot(5, 0, put("a", 1)), parts=(part(commit("a", 5, 9)),), kinds="f")
    )
    assert [anomaly.kind for anomaly in ghost.anomalies] == ["ghost-commit"]
    with_foreign_commit = make_history(
        foot(20, 30, put("a", 1)), parts=(part(commit("a", 5, 9)),)
    )
    assert [anomaly.kind for anomaly in replay(with_foreign_commit).anomalies] == [
        "foreign-commit"
    ]


def test_without_timestamps_the_verdict_is_unknown() -> None:
    bare = History([Op(process=0, type="invoke", f="txn"), Op(process=0, type="ok", f="txn")])
    assert (replay(bare).verdict, replay(bare).reason) == (UNKNOWN, "no-evidence")
    assert (replay(History()).verdict, replay(History()).reason) == (UNKNOWN, "vacuous")
    without_commit_ts = make_history(foot(5, 0, put("a", 1)))
    assert replay(without_commit_ts).reason == "no-evidence"


def test_malformed_evidence_is_a_request_error() -> None:
    for end in (
        Op(process=0, type="ok", f="txn", ext={"start_ts": "soon"}),
        Op(process=0, type="ok", f="dump", value={"node": 3}),
    ):
        history = History([Op(process=0, type="invoke", f=end.f), end])
        for checker in (TimestampChecker(), InvariantChecker()):
            with pytest.raises(RequestError, match="event 1"):
                checker.check(history, {}, Budget(5))


def test_a_serializable_transaction_may_leave_lock_records_on_keys_it_only_read() -> None:
    serializable = foot(
        5, 9, TxnStep("get", "a", None), put("b", 1), isolation="serializable", primary="b"
    )
    reader = foot(3, 0, TxnStep("get", "a", None))
    later_writer = foot(20, 22, put("a", 2), primary="a")
    records = part(WriteRecord("a", 9, 5, "lock"), commit("b", 5, 9), commit("a", 20, 22, 2))
    history = make_history(reader, serializable, later_writer, parts=(records,))
    assert replay(history).verdict == VALID
    assert check(history).verdict == VALID


def test_a_scan_of_an_own_write_is_not_a_read_of_that_key() -> None:
    """The transaction locked x after the other's commit, so it did not have to see that commit."""
    other = foot(11, 12, TxnStep("delete", "x"), primary="x")
    own_write, scan = put("x", 1), TxnStep("scan", ["a", "z", 0], [["x", 1]])
    options = {"mode": "pessimistic", "isolation": "serializable", "for_update_ts": {"x": 13}}
    ends = [(1, other), (0, foot(10, 20, own_write, scan, **options))]
    invocations = [Op(process=process, type="invoke", f="txn") for process in (0, 1)]
    completions = [
        Op(process=p, type="ok", f="txn", ext=footprint.ext()) for p, footprint in ends
    ]
    assert replay(History([*invocations, *completions])).verdict == VALID


def test_an_insert_proves_that_an_indeterminate_delete_committed() -> None:
    writer = foot(5, 9, put("a", 1))
    unsure = foot(12, 0, TxnStep("delete", "a"))
    insert = foot(20, 25, TxnStep("insert", "a", 2))
    assert replay(make_history(writer, unsure, insert, kinds="oio")).verdict == VALID
    refuted = replay(make_history(writer, insert))
    assert [anomaly.kind for anomaly in refuted.anomalies] == ["insert-over-value"]


# --- garbage collection: archived versions are evidence, missing ones are not
# -----------------------

UNKNOWN_WRITER = foot(10, 0, put("a", 5), put("b", 5))
"""A transaction with an unknown outcome, which actually committed at 14."""
LATER_WRITER = foot(30, 34, put("a", 6))
REMAINING_COMMITS = (commit("a", 30, 34, 6), commit("b", 10, 14, 5))
ARCHIVED_COMMITS = (commit("a", 10, 14, 5), commit("b", 10, 14, 5))


def replay_verdict(seen: Any, dump: Part) -> str:
    """Return the verdict for a read of key a between the two writers, after garbage collection."""
    reader = foot(20, 0, TxnStep("get", "a", seen))
    history = make_history(UNKNOWN_WRITER, reader, LATER_WRITER, parts=(dump,), kinds="i")
    assert check(history).verdict == VALID
    return replay(history).verdict


@pytest.mark.parametrize(
    ("seen", "archive", "verdict"),
    [
        (5, ARCHIVED_COMMITS, VALID),
        (None, ARCHIVED_COMMITS, INVALID),
        (7, ARCHIVED_COMMITS, INVALID),
        (7, None, INVALID),
    ],
)
def test_the_archive_replaces_collected_versions(seen: Any, archive: Any, verdict: str) -> None:
    assert (
        replay_verdict(seen, part(*REMAINING_COMMITS, safe_point=40, archive=archive))
        == verdict
    )


def test_a_garbage_collected_version_does_not_refute_a_commit() -> None:
    """Both keys were collected, so without an archive only the read shows the commit."""
    without_archive = part(commit("a", 30, 34, 6), safe_point=40)
    assert replay_verdict(5, without_archive) == VALID
    with_archive = part(commit("a", 30, 34, 6), safe_point=40, archive=ARCHIVED_COMMITS)
    assert replay_verdict(5, with_archive) == VALID


def test_a_version_missing_from_the_archive_was_never_committed() -> None:
    """The archive has no version from the indeterminate transaction, so it did not commit."""
    reader = foot(20, 0, TxnStep("get", "a", 5))
    dump = part(commit("a", 30, 34, 6), safe_point=40, archive=())
    history = make_history(UNKNOWN_WRITER, reader, LATER_WRITER, parts=(dump,), kinds="i")
    assert replay(history).verdict == INVALID
