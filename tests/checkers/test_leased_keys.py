"""The checker of leases, against a lease whose operations take effect at known points."""

import random

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.workloads.leased_keys import LeasedKeysChecker
from splitbrain.history.history import History
from splitbrain.history.op import Op


class Lease:
    def __init__(self, bug=""):
        self.bug, self.exists, self.attached, self.detached = bug, True, set(), set()

    def apply(self, f, value):
        if f == "read":
            return {"type": "ok", "value": sorted(self.attached | self.detached)}
        if not self.exists:
            if value and self.bug == "writes-anyway":
                self.attached.add(value)
            return {"type": "fail", "value": value, "error": "no-lease"}
        if f == "revoke":
            self.exists = False
            if self.bug != "keeps-keys":
                self.attached.clear()
        elif f == "detach" and self.bug != "stays-attached":
            self.detached.add(value)
        elif self.bug != "drops-keys":
            self.attached.add(value)
        self.exists &= self.bug != "forgets-lease"
        return {"type": "ok", "value": value}


def history_of(seed, bug, concurrency):
    """An operation with an unknown outcome may take effect at any later time."""
    stream, lease = random.Random(seed), Lease(bug)
    events = [{"process": 0, "f": "grant", "type": kind} for kind in ("invoke", "ok")]

    def operation(process):
        f = stream.choice(["read", "put", "detach"] * 3 + ["revoke"])
        call = {
            "process": process,
            "f": f,
            "value": process if f in ("put", "detach") else None,
        }
        events.append({**call, "type": "invoke"})
        times_out = concurrency > 1 and stream.random() < 0.2
        if times_out:
            events.append({**call, "type": "info"})
        yield True
        response = lease.apply(f, call["value"])
        yield True
        if not times_out:
            events.append(call | response)

    waiting = [operation(process) for process in range(1, 20)]
    while waiting:
        chosen = stream.choice(waiting[:concurrency])
        if not next(chosen, False):
            waiting.remove(chosen)
    return [Op(index=i, time_ns=i, key=0, **event) for i, event in enumerate(events)]


def kinds_of(ops):
    return {a.kind for a in LeasedKeysChecker().check(History(ops), {}, Budget()).anomalies}


def test_a_correct_lease_has_no_anomaly():
    for seed in range(500):
        assert not kinds_of(history_of(seed, "", concurrency=5)), seed


@pytest.mark.parametrize(
    ("bug", "kind"),
    [
        ("keeps-keys", "revoked-key"),
        ("drops-keys", "lost-lease"),
        ("stays-attached", "lost-lease"),
        ("forgets-lease", "lost-lease"),
        ("writes-anyway", "phantom-element"),
    ],
)
def test_every_visible_bug_of_a_sequential_history_is_found(bug, kind):
    for seed in range(100):
        ops = history_of(seed, bug, concurrency=1)
        is_visible = ops != history_of(seed, "", concurrency=1)
        assert kinds_of(ops) == ({kind} if is_visible else set()), seed
