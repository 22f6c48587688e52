"""Compares the checker of leases with a sequential model, by trying every linearization."""

import math
import random
from collections import Counter
from functools import cache

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import result_problems
from splitbrain.checkers.workloads.leased_keys import LeasedKeysChecker
from splitbrain.errors import BadOperation
from splitbrain.history.history import History
from splitbrain.history.op import Op
from tests.rotation import deep_seeds

from .scripts import scripted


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
    history = History(ops)
    result = LeasedKeysChecker().check(history, {}, Budget())
    assert not result_problems(result, history)
    return {anomaly.kind for anomaly in result.anomalies}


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


@pytest.mark.parametrize(
    ("script", "kind"),
    [
        ("grant, put? 1, read [1], read []", "lost-lease"),
        ("grant, detach? 1, read [1], read []", "lost-lease"),
        ("grant, revoke, put 1, read []", "revoked-key"),
        ("grant, revoke, detach? 1, read [1]", "revoked-key"),
        ("grant, revoke, revoke", "revoked-key"),
        ("grant?, put 1, put! 2", "lost-lease"),
        ("grant!, put 1", "phantom-element"),
        ("grant, put 1, read [1 1]", "duplicate-element"),
        ("grant, put 1, put 2, revoke?, read [2]", "not-linearizable"),
        ("grant, put 1, revoke?, read [], read [1]", "not-linearizable"),
        ("grant, put 1, revoke?, read [], put 2", "not-linearizable"),
        ("grant, detach? 1, revoke?, read [1], read [], read [1], read []", "not-linearizable"),
        ("grant, detach? 1, revoke?, read [1], read [], read [1]", ""),
        ("grant?, put! 1, read [], put 2, read [2]", ""),
    ],
)
def test_each_anomaly_has_its_kind(script, kind):
    assert kinds_of(scripted(script, key=0, error="no-lease")) == {kind} - {""}


@pytest.mark.parametrize("script", ["grant, grant?", "grant, put 1, detach 1"])
def test_repeated_grants_and_keys_are_rejected(script):
    with pytest.raises(BadOperation, match="twice"):
        kinds_of(scripted(script, key=0))


def apply(state, f, number):
    """Return the response to one request, and the next state."""
    lease, attached, detached = state
    if f == "read":
        return sorted(attached | detached), state
    if f == "grant":
        return "ok", ("live", attached, detached)
    if f == "overwrite":  # the second request of a detach
        return "ok", (lease, attached - {number}, detached | {number})
    if lease != "live":
        return "no-lease", state
    if f == "revoke":
        return "ok", ("revoked", frozenset(), detached)
    return "ok", (lease, attached | {number}, detached)


NO_STATE = ("not granted", frozenset(), frozenset())


def is_linearizable(history):
    """Try every order of the requests. One with an unknown outcome may never take effect."""
    responses, requests = {}, set()
    for invoke, end in history.invocations():
        if end.error != "unavailable":
            deadline = math.inf if end.type == "info" else end.index
            requests.add((invoke.index, deadline, invoke.f, invoke.value))
            responses[deadline] = end.value if invoke.f == "read" else end.error or "ok"

    @cache
    def search(waiting, state):
        limit = min((deadline for _, deadline, _, _ in waiting), default=math.inf)
        for request in waiting if limit < math.inf else ():
            begin, deadline, f, number = request
            response, after = apply(state, f, number)
            if begin < limit and (deadline == math.inf or response == responses[deadline]):
                rest = waiting - {request}
                if (f, response) == ("detach", "ok"):
                    rest |= {(begin, deadline, "overwrite", number)}
                if search(rest, after):
                    return True
        return limit == math.inf

    return search(frozenset(requests), NO_STATE)


def random_history(draw):
    """Simulate a lease that sometimes uses an earlier state, or returns a wrong key."""
    writes = draw.choice([["put"], ["detach"], ["detach"], ["put", "detach"]])
    functions = draw.choices(writes, k=draw.randint(1, 3)) + ["read"] * draw.randint(3, 6)
    draw.shuffle(functions)
    for _ in range(draw.choice([0, 1, 1, 1, 2])):
        functions.insert(draw.randint(2, len(functions)), "revoke")
    functions.insert(draw.choice([0] * 8 + [1, 2]), "grant")
    requests = [(n, n, f) for n, f in enumerate(functions)]
    requests += [
        (n + draw.uniform(0, 4), n, "overwrite") for n, _, f in requests if f == "detach"
    ]
    states, responses, ends, written = [NO_STATE], {}, {}, []
    for moment, n, f in sorted(requests):
        if f != "overwrite" or responses[n] == "ok":
            state = draw.choice(states[1:] or states) if draw.random() < 0.1 else states[-1]
            responses[n], after = apply(state, f, n)
            states += [after] * (after != state)
            written += [n] * (f in writes and responses[n] == "ok")
            ends[n] = moment
        if f == "read" and written and draw.random() < 0.4:
            responses[n] = sorted({*responses[n]} ^ {draw.choice(written * 20 + [n + 1])})
    events, spread = [], draw.choice([0.1, 1, 4, 20])
    for n, f in enumerate(functions):
        call = {"process": n, "f": f, "key": 0, "value": n if f in writes else None}
        end = {"type": "ok", "value": responses[n] if f == "read" else call["value"]}
        if draw.random() < (0.02 if f == "read" else 0.4):
            end = {"type": "info"}
        elif draw.random() < 0.02:
            end = {"type": "fail", "error": "unavailable"}
        elif responses[n] == "no-lease":
            end = {"type": "fail", "error": "no-lease"}
        events.append((n - draw.uniform(0, spread), Op(type="invoke", **call)))
        events.append((ends[n] + draw.uniform(0, spread), Op(**call | end)))
    return History(op for _, op in sorted(events, key=lambda event: event[0]))


@pytest.mark.parametrize("seeds", [range(1000), *deep_seeds(range(1000, 200_000))])
def test_verdicts_agree_with_brute_force(seeds):
    verdicts = Counter()
    for seed in seeds:
        history = random_history(random.Random(seed))
        kinds = kinds_of(history)
        assert (not kinds) == is_linearizable(history), seed
        verdicts.update(kinds or ["valid"])
    assert verdicts["valid"] > len(seeds) / 4
    assert len(verdicts) == 5, verdicts
