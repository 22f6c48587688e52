"""Compares the checkers of object stores with oracles that try every order."""

import math
import random
from collections import Counter
from itertools import permutations
from typing import NamedTuple

import pytest

from splitbrain import Budget, History, Op
from splitbrain.checkers.object_store.listing import ListingChecker
from splitbrain.checkers.object_store.objects import ObjectsChecker
from splitbrain.checkers.workloads.read_after_write import ReadAfterWriteChecker

COUNTS = [600, pytest.param(10_000, marks=pytest.mark.deep)]
NAMES = ("a", "b/", "b/a", "b/b")
LISTINGS = [
    ({}, NAMES, ()),
    ({"delimiter": "/"}, NAMES[:1], NAMES[1:]),
    ({"start-after": "b/a"}, NAMES[3:], ()),
    ({"prefix": "b/", "delimiter": "/", "start-after": "a"}, NAMES[1:], ()),
]
"""Each request, the names that it shows as objects, and those that it groups as ``b/``."""


class Call(NamedTuple):
    begin: float
    end: float
    f: str
    request: dict
    result: object
    """What a read returned, an error code, or None. It is unknown if ``end`` is infinite."""


def history_of(calls):
    events = []
    for process, call in enumerate(calls):
        common = {"process": process, "f": call.f, "key": 0}
        events.append((call.begin, Op(type="invoke", value=call.request, **common)))
        if call.end == math.inf:
            events.append((call.begin + 1, Op(type="info", **common)))
        elif isinstance(call.result, str):
            events.append((call.end, Op(type="fail", error=call.result, **common)))
        else:
            events.append((call.end, Op(type="ok", value=call.result, **common)))
    return History(op for _, op in sorted(events, key=lambda event: event[0]))


def outcomes(state, f, request):
    """Return the pairs of a result and a new state that S3 allows."""
    if request.get("variant") == "put-cut":
        return [("abandoned", state)]
    if f == "get" and state is None:
        return [(None, None)] + [("precondition-failed", None)] * ("if-match" in request)
    if request.get("if-match", state) != state:
        results = ["precondition-failed"]
        if state is None:
            results += ["no-such-key", None] if f == "delete" else ["no-such-key"]
        return [(result, state) for result in results]
    if request.get("if-absent") and state is not None:
        return [("precondition-failed", state)]
    if f == "get":
        return [("not-modified" if request.get("if-none-match") == state else state, state)]
    return [(None, request.get("version"))]


def is_linearizable(calls, state=None):
    first_end = min((call.end for call in calls), default=math.inf)
    return first_end == math.inf or any(
        is_linearizable([other for other in calls if other is not call], after)
        for call in calls
        if call.begin < first_end
        for result, after in outcomes(state, call.f, call.request)
        if call.end == math.inf or result == call.result
    )


def reads_after_writes(calls):
    reads = [call for call in calls if call.f == "get" and call.end < math.inf]
    for order in permutations(call for call in calls if call.f != "get"):
        if any(later.end < write.begin for i, write in enumerate(order) for later in order[i:]):
            continue
        if all(read.result in readable(read, order) for read in reads):
            return True
    return False


def readable(read, order):
    values = [None]
    for write in order:
        if write.end < read.begin:
            values = []
        if write.begin < read.end:
            values.append(write.request.get("version"))
    return values


def interval(rng, moment):
    end = math.inf if rng.random() < 0.1 else moment + rng.expovariate(0.8)
    return moment - rng.expovariate(0.8), end


def object_calls(rng, conditional):
    """Return the calls of a store that sometimes uses an old state."""
    calls, states = [], [None]
    for moment in range(1, 10 if conditional else 9):
        begin, end = interval(rng, moment)
        f = rng.choice(["put", "put", "delete", "get", "get", "put" if conditional else "get"])
        request = {"version": moment, "size": 8} if f == "put" else {}
        puts = [call for call in calls if call.f == "put" and call.result is None]
        known = [call.request["version"] for call in puts if call.end < begin]
        if conditional and known and rng.random() < 0.7:
            name = "if-none-match" if f == "get" and rng.random() < 0.5 else "if-match"
            request[name] = rng.choice(known[-2:])
        elif conditional and f == "put" and rng.random() < 0.4:
            request["if-absent"] = True
        elif conditional and f == "put" and end < math.inf and rng.random() < 0.3:
            request["variant"] = "put-cut"
            states.append(rng.choice([states[-1], None, moment]))
        elif f == "get" and rng.random() < 0.3:
            request |= {"variant": "get-suffix", "tail": -3}
        state = rng.choice(states[-3:]) if rng.random() < 0.6 else states[-1]
        result, after = rng.choice(outcomes(state, f, request))
        if f != "get" and result is None:
            states.append(after)
        calls.append(Call(begin, end, f, request, result))
    return calls


def is_accepted(checker, calls):
    result = checker.check(history_of(calls), {}, Budget())
    assert result.reason in (None, "vacuous")
    return result.verdict != "invalid"


def compare(count, make_calls, checker, oracle):
    verdicts = Counter()
    for seed in range(count):
        calls = make_calls(random.Random(seed))
        expected = oracle(calls)
        assert is_accepted(checker, calls) == expected, seed
        verdicts[expected] += 1
    assert min(verdicts[True], verdicts[False]) > count / 20


@pytest.mark.parametrize("count", COUNTS)
def test_linearizable_objects_agree_with_the_oracle(count):
    checker = ObjectsChecker(linearizable=True)
    compare(count, lambda rng: object_calls(rng, True), checker, is_linearizable)


@pytest.mark.parametrize("count", COUNTS)
def test_read_after_write_agrees_with_the_oracle(count):
    def oracle(calls):
        expected = reads_after_writes(calls)
        register_calls = [
            call._replace(
                f="read" if call.f == "get" else "write", request=call.request.get("version")
            )
            for call in calls
        ]
        assert is_accepted(ReadAfterWriteChecker(), register_calls) == expected
        return expected

    compare(
        count, lambda rng: object_calls(rng, False), ObjectsChecker(linearizable=False), oracle
    )


def names_of(request):
    return [request.get("name"), *request.get("others", ())]


def listing_calls(rng):
    calls, states = [], {name: [None] for name in NAMES}
    for moment in range(1, 12):
        f, name = rng.choice(["put", "put", "delete", "list", "list"]), rng.choice(NAMES)
        request, result = {"name": name}, None
        if f == "put":
            request["version"] = 0 if name == "b/" else moment
        if f == "list":
            request, shown, grouped = rng.choice(LISTINGS)
            entries = {}
            for name in (*shown, *grouped):
                version = rng.choice(states[name][-2:] + states[name][-1:] * 3)
                if version is not None:
                    entries |= {"b/": None} if name in grouped else {name: version}
            result = list(entries.items())
        else:
            if name.startswith("b/") and name != "b/" and rng.random() < 0.2:
                request["others"] = ["a"]
            for changed in names_of(request):
                states[changed].append(request.get("version"))
        calls.append(Call(*interval(rng, moment), f, request, result))
    return calls


def is_correct_listing(calls, is_correct_object):
    writes = {name: [c for c in calls if name in names_of(c.request)] for name in NAMES}
    reads = {name: [] for name in NAMES}
    for call in calls:
        if call.f != "list" or call.end == math.inf:
            continue
        shown, grouped = next(each[1:] for each in LISTINGS if each[0] == call.request)
        entries, names = dict(call.result), (*shown, *grouped)
        read = call._replace(f="get", request={})
        if grouped and "b/" in entries:
            names = shown
            if not any(
                reads_after_writes(
                    [*writes[name], read._replace(result=put.request["version"])]
                )
                for name in grouped
                for put in writes[name]
                if put.f == "put"
            ):
                return False
        for name in names:
            reads[name].append(read._replace(result=entries.get(name)))
    return all(is_correct_object(writes[name] + reads[name]) for name in NAMES)


@pytest.mark.parametrize("count", COUNTS)
@pytest.mark.parametrize("oracle", [is_linearizable, reads_after_writes])
def test_listings_agree_with_the_oracle(count, oracle):
    checker = ListingChecker(linearizable=oracle is is_linearizable)
    compare(count // 2, listing_calls, checker, lambda calls: is_correct_listing(calls, oracle))


@pytest.mark.parametrize(("via", "is_valid"), [("multipart", True), ("copy", False)])
def test_only_an_upload_may_be_superseded_by_a_conditional_write(via, is_valid):
    calls = [
        Call(1, 4, "put", {"version": 1, "size": 8, "via": via}, None),
        Call(2, 3, "put", {"version": 2, "size": 8, "if-absent": True}, None),
        Call(5, 6, "get", {}, 2),
    ]
    assert is_accepted(ObjectsChecker(linearizable=True), calls) == is_valid


@pytest.mark.parametrize("condition", [{"if-match": 1}, {"if-none-match": 2}])
def test_a_read_must_not_return_a_version_that_its_condition_excludes(condition):
    calls = [
        Call(1, 2, "put", {"version": 1, "size": 8}, None),
        Call(3, 4, "put", {"version": 2, "size": 8}, None),
        Call(5, 6, "get", condition, 2),
    ]
    result = ObjectsChecker(linearizable=True).check(history_of(calls), {}, Budget())
    assert [anomaly.kind for anomaly in result.anomalies] == ["ignored-read-condition"]
