"""White-box invariants: correct dumps keep them, and each kind of breach is reported by its name."""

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
    Step,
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


def foot(start_ts: int, commit_ts: int = 0, *steps: Step, **more: Any) -> Footprint:
    return Footprint(start_ts=start_ts, commit_ts=commit_ts, steps=list(steps), **more)


def put(key: str, value: Any) -> Step:
    return Step("put", key, value)


def make_history(*feet: Footprint, parts: tuple[Part, ...] = (), kinds: str = "") -> History:
    """A sequential history, and then a dump of each part, on nodes n1, n2 ..."""
    ops: list[Op] = []
    for number, footprint in enumerate(feet):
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
"""A transaction of two keys."""
TXN_RECORDS = (commit("a", 5, 9), commit("b", 5, 9))
"""The records that it leaves."""


@pytest.mark.parametrize("seed", range(60))
def test_a_correct_database_keeps_all_invariants(seed: int) -> None:
    history, _ = play(recipe(seed, dump=True))
    result = check(history)
    assert result.verdict == VALID, result.summary


def test_dumps_without_breaches_are_valid() -> None:
    replica = part(*TXN_RECORDS, applied=7, resolved_ts=20)
    read = foot(10, 0, Step("get", "a", 1, 0, 9))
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
    "one commit timestamp twice": (
        "I2",
        make_history(parts=(part(commit("a", 5, 9), commit("a", 6, 9)),)),
    ),
    "a writer that saw no conflict": (
        "I2",
        make_history(
            foot(5, 9, put("a", 1)),
            foot(8, 12, put("a", 2)),
            parts=(part(commit("a", 5, 9), commit("a", 8, 12, 2)),),
        ),
    ),
    "a lock that saw no conflict": (
        "I2",
        make_history(
            msgspec.structs.replace(PESSIMISTIC, for_update_ts={"a": 8}),
            parts=(part(commit("a", 5, 9), commit("a", 6, 12, 2)),),
        ),
    ),
    "a lock taken anew after a read under the first": (
        "I2",
        make_history(
            msgspec.structs.replace(PESSIMISTIC, steps=[Step("lock", "a", 0, 8), put("a", 2)]),
            parts=(part(commit("a", 5, 9), commit("a", 6, 12, 2)),),
        ),
    ),
    "rolled back and committed": (
        "I3",
        make_history(parts=(part(commit("a", 5, 9), WriteRecord("a", 5, 5, "rollback")),)),
    ),
    "a mark of a rollback": (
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
    "a writer that saw no conflict, whose start was read at later": (
        "I2",
        make_history(
            foot(5, 9, put("a", 1)),
            foot(8, 12, put("a", 2)),
            foot(8, 0, version=8),
            parts=(part(commit("a", 5, 9), commit("a", 8, 12, 2)),),
        ),
    ),
    "secondary without primary, whose start was read at later": (
        "I4",
        make_history(TXN, foot(5, 0, version=5), parts=(part(commit("b", 5, 9)),), kinds="io"),
    ),
    "a put without its value": ("I5", make_history(parts=(part(commit("a", 5, 9, None)),))),
    "another value than was written": (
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
    "another commit timestamp than was told": (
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
            foot(10, 0, Step("get", "a", 1, 0, 4)),
            parts=(part(commit("a", 3, 4), commit("a", 5, 9, 2)),),
        ),
    ),
    "commit timestamp before the prewrite": (
        "I7",
        make_history(msgspec.structs.replace(TXN, prewritten_ns=6000, commit_asked_ns=5000)),
    ),
    "a timestamp that went back": ("I8", make_history(foot(8), foot(7))),
    "a timestamp twice": ("I8", make_history(foot(8), foot(8))),
    "acknowledged, and not there": ("I9", make_history(TXN, parts=(part(),))),
    "async, and one key not there": (
        "I9",
        make_history(
            msgspec.structs.replace(TXN, path="async"), parts=(part(commit("a", 5, 9)),)
        ),
    ),
    "a lock after a pass that resolved": (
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
    "one commit timestamp twice": "duplicate-commit-ts",
    "a writer that saw no conflict": "write-overlap",
    "a lock that saw no conflict": "write-overlap",
    "a lock taken anew after a read under the first": "lost-update",
    "a writer that saw no conflict, whose start was read at later": "write-overlap",
    "async, and one key not there": "half-transaction",
    "another value than was written": "garbage-read",
    "a value that cannot be decoded": "garbage-read",
    "another commit timestamp than was told": "commit-ts-mistold",
}
"""Breaches whose kind is that of the timestamp replay, not that of the invariant."""


@pytest.mark.parametrize("what", BROKEN)
def test_each_breach_has_its_kind(what: str) -> None:
    name, history = BROKEN[what]
    result = check(history)
    assert result.verdict == INVALID
    assert {anomaly.kind for anomaly in result.anomalies} == {
        REPLAY_KINDS.get(what, NAMES[name])
    }, result.anomalies
    assert f"({name})" in result.summary


LAWFUL: dict[str, History] = {
    "shared locks": make_history(
        parts=(part(locks=(lock("a", 5, "shared"), lock("a", 6, "shared"))),)
    ),
    "a start at another's commit": make_history(
        foot(5, 9, put("a", 1)),
        foot(9, 12, put("a", 2)),
        parts=(part(commit("a", 5, 9), commit("a", 9, 12, 2)),),
    ),
    "a pessimistic transaction's start may overlap": make_history(
        PESSIMISTIC, parts=(part(commit("a", 5, 9), commit("a", 6, 12, 2)),)
    ),
    "read committed looks for no conflict": make_history(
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
    "a primary's region dumped before": make_history(
        TXN,
        parts=(
            part(locks=(lock("a", 5),), end="b"),
            part(commit("b", 5, 9), start="b", region=2),
        ),
        kinds="i",
    ),
    "collected": make_history(TXN, parts=(part(safe_point=9),)),
    "a replica behind": make_history(
        TXN, parts=(part(*TXN_RECORDS, applied=3), part(applied=2, fresh=False))
    ),
    "collected on one": make_history(
        parts=(part(*TXN_RECORDS, applied=3, safe_point=4), part(applied=3, safe_point=9))
    ),
    "an idle lock": make_history(parts=(part(locks=(lock("a", 5),)),)),
    "an old version asked for": make_history(
        foot(10, 0), foot(5, 0, Step("get", "a", None), version=5)
    ),
}


@pytest.mark.parametrize("what", LAWFUL)
def test_lawful_histories_are_valid(what: str) -> None:
    assert check(LAWFUL[what]).verdict == VALID


# --- dumps as evidence for the replay ---------------------------------------------------------------


def replay(history: History) -> Result:
    return TimestampChecker().check(history, {}, Budget(20))


def test_a_dump_shows_when_a_transaction_of_unknown_outcome_committed() -> None:
    unsure = foot(5, 0, put("a", 1))
    late = foot(12, 0, Step("get", "a", 1))
    early = foot(8, 0, Step("get", "a", 1))
    for reader, verdict in ((late, VALID), (early, INVALID)):
        assert (
            replay(
                make_history(unsure, reader, parts=(part(*TXN_RECORDS),), kinds="io")
            ).verdict
            == verdict
        )
    alone = replay(make_history(unsure, early, kinds="io"))
    assert (alone.verdict, alone.stats["supposed"]) == (VALID, 1)
    begun_later = replay(make_history(foot(4, 0, Step("get", "a", 1)), unsure, kinds="oi"))
    assert [anomaly.kind for anomaly in begun_later.anomalies] == ["future-read"]


def test_no_commit_timestamp_explains_a_write_that_is_seen_and_then_missed() -> None:
    unsure = foot(5, 0, put("a", 1), put("b", 1))
    seeing, missing = foot(12, 0, Step("get", "a", 1)), foot(14, 0, Step("get", "b", None))
    result = replay(make_history(unsure, seeing, missing, kinds="ioo"))
    assert (result.verdict, result.reason) == (UNKNOWN, "no-evidence")
    earlier = foot(11, 0, Step("get", "b", None))
    assert replay(make_history(unsure, seeing, earlier, kinds="ioo")).verdict == VALID
    # The dump has the region of its other key, and no record of it.
    with_dump = make_history(unsure, seeing, parts=(part(start="b"),), kinds="io")
    assert replay(with_dump).verdict == UNKNOWN


def test_async_locks_on_all_keys_are_a_commit_without_any_record() -> None:
    unsure = foot(5, 0, put("a", 1), put("b", 2), primary="a")
    first = lock("a", 5, async_commit=True, min_commit_ts=8, secondaries=("b",))
    second = lock("b", 5, primary="a", async_commit=True, min_commit_ts=9, value=2)
    late, early = (foot(at, 0, Step("get", "b", 2)) for at in (12, 8))
    missed = foot(12, 0, Step("get", "b", None))

    def verdict(reader: Footprint, *parts: Part) -> str:
        return replay(make_history(unsure, reader, parts=parts, kinds="io")).verdict

    all_locks = part(locks=(first, second))
    assert [verdict(footprint, all_locks) for footprint in (late, early, missed)] == [
        VALID,
        INVALID,
        INVALID,
    ]
    # Without the primary's lock it is not committed; if no dump has the primary, it may have been.
    assert verdict(late, part(locks=(second,))) == INVALID
    assert verdict(late, part(locks=(second,), start="b")) == VALID
    without_secondaries = msgspec.structs.replace(first, secondaries=None)
    assert verdict(late, part(locks=(without_secondaries, second))) == VALID


def test_a_read_shows_when_a_transaction_of_unknown_outcome_committed() -> None:
    unsure = foot(5, 0, put("a", 1), put("b", 2))
    seen = foot(12, 0, Step("get", "a", 1, 0, 9))
    missed = foot(11, 0, Step("get", "b", None))
    assert replay(make_history(unsure, seen, kinds="io")).verdict == VALID
    result = replay(make_history(unsure, missed, seen, kinds="ioo"))
    assert {anomaly.kind for anomaly in result.anomalies} == {"stale-read"}


def test_ghost_and_foreign_commits_in_a_dump() -> None:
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


def test_a_serializable_transaction_may_leave_locks_where_it_only_read() -> None:
    serializable = foot(
        5, 9, Step("get", "a", None), put("b", 1), isolation="serializable", primary="b"
    )
    reader = foot(3, 0, Step("get", "a", None))
    later_writer = foot(20, 22, put("a", 2), primary="a")
    records = part(WriteRecord("a", 9, 5, "lock"), commit("b", 5, 9), commit("a", 20, 22, 2))
    history = make_history(reader, serializable, later_writer, parts=(records,))
    assert replay(history).verdict == VALID
    assert check(history).verdict == VALID


def test_a_scan_that_returns_an_own_write_reads_no_version_of_that_key() -> None:
    """Its lock of x is later than the other's commit, so it need not have seen that commit."""
    other = foot(11, 12, Step("delete", "x"), primary="x")
    own_write, scan = put("x", 1), Step("scan", ["a", "z", 0], [["x", 1]])
    options = {"mode": "pessimistic", "isolation": "serializable", "for_update_ts": {"x": 13}}
    ends = [(1, other), (0, foot(10, 20, own_write, scan, **options))]
    invocations = [Op(process=process, type="invoke", f="txn") for process in (0, 1)]
    completions = [
        Op(process=p, type="ok", f="txn", ext=footprint.ext()) for p, footprint in ends
    ]
    assert replay(History([*invocations, *completions])).verdict == VALID


def test_an_insert_after_a_delete_of_unknown_outcome_shows_that_it_committed() -> None:
    writer = foot(5, 9, put("a", 1))
    unsure = foot(12, 0, Step("delete", "a"))
    insert = foot(20, 25, Step("insert", "a", 2))
    assert replay(make_history(writer, unsure, insert, kinds="oio")).verdict == VALID
    refuted = replay(make_history(writer, insert))
    assert [anomaly.kind for anomaly in refuted.anomalies] == ["insert-over-value"]


# --- garbage collection: missing versions prove nothing, archived ones do ---------------------------

UNKNOWN_WRITER = foot(10, 0, put("a", 5), put("b", 5))
"""A transaction of unknown outcome, which committed at 14."""
LATER_WRITER = foot(30, 34, put("a", 6))
REMAINING_COMMITS = (commit("a", 30, 34, 6), commit("b", 10, 14, 5))
ARCHIVED_COMMITS = (commit("a", 10, 14, 5), commit("b", 10, 14, 5))


def replay_verdict(seen: Any, dump: Part) -> str:
    """The verdict if a reader between both writers saw ``seen`` in the first key, after collection."""
    reader = foot(20, 0, Step("get", "a", seen))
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


def test_a_collected_key_alone_refutes_nothing() -> None:
    """Its other key was collected, too: without an archive only the reader shows that it committed."""
    without_archive = part(commit("a", 30, 34, 6), safe_point=40)
    assert replay_verdict(5, without_archive) == VALID
    with_archive = part(commit("a", 30, 34, 6), safe_point=40, archive=ARCHIVED_COMMITS)
    assert replay_verdict(5, with_archive) == VALID


def test_an_archive_has_every_collected_version() -> None:
    """The archive has no version of the transaction of unknown outcome, so it did not commit."""
    reader = foot(20, 0, Step("get", "a", 5))
    dump = part(commit("a", 30, 34, 6), safe_point=40, archive=())
    history = make_history(UNKNOWN_WRITER, reader, LATER_WRITER, parts=(dump,), kinds="i")
    assert replay(history).verdict == INVALID
