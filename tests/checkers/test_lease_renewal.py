"""Compares the check of short leases with a server that keeps each lease as briefly as it may."""

import random

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import result_problems
from splitbrain.checkers.workloads.leased_keys import LeasedKeysChecker
from splitbrain.history.history import History
from splitbrain.history.op import Op

TERM_S = 2


def history_of(seed, lost_s=None):
    """The server also drops the lease at ``lost_s``. Calls overlap, and some of them time out."""
    stream = random.Random(seed)
    calls = [(0.0, 0.05, 0.1, "grant-short")]
    begin_s = 0.2
    for _ in range(25):
        begin_s += stream.choice((0.1, 0.3, 0.3, 1.2))
        effect_s = begin_s + stream.expovariate(4)
        calls.append((begin_s, effect_s, effect_s + stream.expovariate(4), "renew-short"))
    events, expiry_s = [], float("inf")
    for process, (begin_s, effect_s, end_s, f) in enumerate(sorted(calls, key=lambda c: c[1])):
        is_gone = effect_s >= min(expiry_s, lost_s or expiry_s)
        end = {"type": "fail", "error": "no-lease"} if is_gone else {"type": "ok"}
        if not is_gone:
            expiry_s = effect_s + TERM_S
        if process and stream.random() < 0.3:
            end = {"type": "info"}
        call = {"process": process, "f": f, "key": 0, "value": None if process else TERM_S}
        events += [(begin_s, call | {"type": "invoke"}), (end_s, call | end)]
    events.sort(key=lambda event: event[0])
    return History(
        [Op(index=i, time_ns=round(s * 1e9), **event) for i, (s, event) in enumerate(events)]
    )


def is_early(history):
    """Extend the guarantee until no renewal can, and look for a rejection within it."""
    calls = [
        (op.time_ns / 1e9, end.time_ns / 1e9, end.type) for op, end in history.invocations()
    ]
    until_s = TERM_S
    for _ in calls:
        timely = [begin for begin, end, kind in calls if kind == "ok" and end < until_s]
        until_s = max(timely) + TERM_S
    return any(kind == "fail" and end < until_s for _, end, kind in calls)


def kinds_of(history):
    result = LeasedKeysChecker().check(history, {}, Budget())
    assert not result_problems(result, history)
    return [anomaly.kind for anomaly in result.anomalies]


def test_a_lease_may_expire_once_a_renewal_is_late():
    histories = [history_of(seed) for seed in range(600)]
    assert not any(map(kinds_of, histories))
    assert sum(any(op.type == "fail" for op in each) for each in histories) > 10


def test_a_late_renewal_is_a_limit_of_the_verdict():
    def limits(*times_s):
        events = []
        for time_s in times_s:
            call = {"process": 0, "key": 0, "time_ns": round(time_s * 1e9)}
            call |= {"f": "renew-short"} if events else {"f": "grant-short", "value": TERM_S}
            events += [call | {"type": "invoke"}, call | {"type": "ok"}]
        history = History([Op(index=i, **event) for i, event in enumerate(events)])
        result = LeasedKeysChecker().check(history, {}, Budget())
        return {each.subject for each in result.observations}

    assert limits(0, 1, 4) - limits(0, 1, 2.5, 4) == {"timely renewals"}


def test_an_early_expiry_is_found_exactly_if_the_history_shows_it():
    found = 0
    for seed in range(200):
        history = history_of(seed, lost_s=1 + seed % 7)
        assert kinds_of(history) == ["lost-lease"] * is_early(history), seed
        found += is_early(history)
    assert 50 < found < 200
