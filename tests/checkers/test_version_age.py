"""The ages of stale reads in examples, and compared with a quadratic implementation."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.workloads.version_age import VersionAgeChecker, stale_versions
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op


def history(*events):
    """Build a history from (process, type, seconds, ext).  For the nemesis, ext is the function."""
    ops = []
    for index, (process, type_, time_s, ext) in enumerate(events):
        nemesis = process == NEMESIS
        ops.append(
            Op(
                index=index,
                time_ns=int(time_s * 1e9),
                process=process,
                type=type_,
                f=ext if nemesis else "read",
                value={"id": "p"} if nemesis else None,
                ext=None if nemesis else ext,
                node=None if nemesis else "n1",
            )
        )
    return History(ops)


def txn(process, begin_s, end_s, start_ts):
    return (process, "invoke", begin_s, None), (process, "ok", end_s, {"start_ts": start_ts})


def read(process, begin_s, end_s, version):
    ext = {"start_ts": version, "version": version, "read_from": "stale"}
    return (process, "invoke", begin_s, None), (process, "ok", end_s, ext)


def check(*events, bound_s=1.0):
    checker = VersionAgeChecker(bound_s=bound_s)
    return checker.check(history(*events), {}, Budget())


def test_version_is_outdated_once_a_client_has_a_larger_timestamp():
    early, late = read(1, 3, 3.1, 80), read(2, 3.2, 3.3, 95)
    result = check(*txn(0, 0, 1, 90), *early, *late)
    assert result.verdict == "invalid"
    (anomaly,) = result.anomalies
    assert anomaly.kind == "stale-beyond-bound"
    assert (
        "stale by 2.000 s, but the maximum allowed staleness is 1.000 s" in anomaly.explanation
    )
    assert result.stats["nodes"] == {"n1": {"reads": 2, "worst_s": 2.0}}
    assert check(*txn(0, 0, 1, 90), *early, *late, bound_s=2.0).verdict == "valid"


def test_fault_excuses_stale_reads_until_recovery():
    cut = ((NEMESIS, "info", 0.5, "start-partition"), (NEMESIS, "info", 0.6, "start-partition"))
    heal = ((NEMESIS, "info", 4.0, "stop-partition"), (NEMESIS, "info", 4.1, "stop-partition"))
    newer = txn(0, 0, 0.4, 90)
    hindered = check(*newer, *cut, *read(1, 3, 3.1, 80), *heal)
    assert (hindered.verdict, hindered.stats["hindered"]) == ("valid", 1)
    fresh = txn(2, 5.3, 5.4, 99)
    assert check(*newer, *cut, *heal, *fresh, *read(1, 7, 7.1, 95)).verdict == "invalid"


def naive(ops):
    """Compute the age of each stale read's version in quadratic time."""
    pairs = [(i, e) for i, e in ops.invocations() if e is not None]
    ages = []
    for invoke, end in pairs:
        if "read_from" not in end.ext:
            continue
        past = [
            other.time_ns
            for _, other in pairs
            if "read_from" not in other.ext
            and other.ext["start_ts"] > end.ext["version"]
            and other.index < invoke.index
        ]
        ages.append(invoke.time_ns - min(past) if past else 0)
    return ages


@given(st.lists(st.tuples(st.booleans(), st.integers(1, 30), st.integers(0, 3)), max_size=30))
def test_ages_match_the_quadratic_implementation(drawn):
    events, open_ = [], []
    for number, (stale, at, later) in enumerate(drawn):
        begun, ended = (read if stale else txn)(number, number, 0, at)
        events.append(begun)
        open_.append([later, ended])
        for entry in list(open_):
            if entry[0] == 0:
                open_.remove(entry)
                process, type_, _, ext = entry[1]
                events.append((process, type_, number + 0.5, ext))
            entry[0] -= 1
    ops = history(*events)
    assert sorted(read_.age_ns for read_ in stale_versions(ops)) == sorted(naive(ops))
