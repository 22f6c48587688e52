"""The engines for distinct elements, compared with the reference engine."""

from collections import Counter

import msgspec
import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import LinearizableChecker, decide
from splitbrain.checkers.linearizable.distinct import check_distinct
from splitbrain.checkers.linearizable.objects import OBJECTS
from splitbrain.checkers.linearizable.prepare import calls_of, is_linearization
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.sequential_object import ANY
from splitbrain.checkers.linearizable.synthetic import (
    DISTINCT,
    HistoryProfile,
    synthetic_object,
)
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID
from splitbrain.env.random import Random
from splitbrain.errors import RequestError

from .calls import UNLIMITED, make_calls
from .scripts import scripted

REFERENCE_STEPS = 20_000


def few_elements(*functions):
    """Generate set operations on only three elements, so that elements repeat."""

    def make(stream):
        def next_operation(number, client):
            f = stream.choice(functions)
            return f, None if f == "read" else stream.randrange(3)

        return next_operation

    return make


OPERATIONS = DISTINCT | {
    "set that grows": few_elements("add", "contains", "read"),
    "set of few elements": few_elements("add", "remove", "contains"),
}


def simulated(stream, name, shape):
    """Return the model and the calls of a correct object."""
    model = OBJECTS[name if name in DISTINCT else "sequential-set"]()
    history = synthetic_object(stream, model, OPERATIONS[name](stream), shape)
    return model, calls_of(history, model)


def with_errors(stream, calls):
    """Shorten some calls, swap the results of others, and optionally drop some results."""
    share = stream.choice([0, 0.3, 0.9])
    silent = stream.choice([(), ("add", "remove")])
    spans = [
        [
            call.begin,
            None if call.crashed else call.end,
            (*call.action[:2], ANY) if call.action[0] in silent else call.action,
        ]
        for call in calls
    ]
    ended = [span for span in spans if span[1] is not None]
    for span in ended:
        other = stream.choice(ended)
        if stream.random() < share:
            begin, end, _ = span
            span[:2] = stream.choice(
                [(begin, begin + stream.random()), (end - stream.random(), end)]
            )
        elif stream.random() < share / 2 and span[2][0] == other[2][0]:
            span[2], other[2] = (*span[2][:2], other[2][2]), (*other[2][:2], span[2][2])
    events = sorted(event for span in spans for event in span[:2] if event is not None)
    number = {event: index for index, event in enumerate(events)}
    return make_calls(
        *sorted(((number[b], number.get(e), a) for b, e, a in spans), key=lambda span: span[0])
    )


def compare(name, seeds):
    """Check the engine against the reference, and return its verdicts (None if undecided)."""
    verdicts = []
    for seed in seeds:
        stream = Random(seed).stream(name)
        shape = HistoryProfile(
            calls=stream.randrange(3, 15),
            processes=stream.randrange(1, 7),
            crash=stream.choice([0, 0, 0.2, 0.5]),
        )
        model, calls = simulated(stream, name, shape)
        calls = with_errors(stream, calls)
        outcome = check_distinct(calls, model)
        verdicts.append(outcome and outcome.verdict)
        if outcome is None:
            continue
        expected = check_reference(calls, model, UNLIMITED, REFERENCE_STEPS)
        assert expected.verdict in (outcome.verdict, UNKNOWN), f"{name}, seed {seed}"
        if outcome.verdict == VALID:
            assert is_linearization(calls, outcome.order, model), f"{name}, seed {seed}"
        elif not any(call.crashed for call in calls):
            few = [
                msgspec.structs.replace(calls[n], number=i)
                for i, n in enumerate(outcome.blamed)
            ]
            assert check_reference(few, model, UNLIMITED).verdict == INVALID, (
                f"{name}, seed {seed}"
            )
    return verdicts


@pytest.mark.parametrize("name", OPERATIONS)
def test_verdicts_match_brute_force(name):
    verdicts = compare(name, range(1_000))
    assert verdicts.count(VALID) > 400
    assert verdicts.count(INVALID) > 50
    assert verdicts.count(None) < (450 if name in ("lock", "set of few elements") else 10)


@pytest.mark.deep
@pytest.mark.parametrize("name", OPERATIONS)
def test_verdicts_match_brute_force_on_many_histories(name):
    compare(name, range(1_000, 6_000))


@pytest.mark.parametrize("name", OPERATIONS)
def test_thirty_clients_and_thousands_of_calls_need_no_search(name):
    stream = Random(1).stream(name)
    crash = 0.0 if name in ("lock", "mutex") else 0.05
    model, calls = simulated(
        stream, name, HistoryProfile(calls=3_000, processes=30, crash=crash)
    )
    outcome = decide(calls, model, "auto", Budget(60))
    assert (outcome.verdict, outcome.engine) == (VALID, "distinct")
    assert is_linearization(calls, outcome.order, model)


EXPLANATIONS = {
    ("fifo-queue", "enqueue 3, enqueue 7, dequeue 7, dequeue 3"): (
        "3 was enqueued before 7, but 7 was dequeued by process 2 at 0.500 s and 3 was "
        "dequeued only later by process 3 at 0.700 s"
    ),
    ("fifo-queue", "enqueue 3, dequeue 3, dequeue 3"): (
        "3 was removed twice, by process 1 at 0.300 s and by process 2 at 0.500 s"
    ),
    ("fifo-queue", "enqueue 3, enqueue 4, dequeue? nil, dequeue nil"): (
        "the dequeue by process 3 at 0.700 s found nothing, although 4 was present "
        "throughout that operation; 1 dequeue with an unknown outcome had begun, but that "
        "only accounts for other missing elements"
    ),
    ("fifo-queue", "enqueue 3, enqueue 7, drain [7 3]"): (
        "3 was enqueued before 7, but the drain by process 2 at 0.500 s returned 7 first"
    ),
    ("unordered-queue", "enqueue 3, enqueue 7, drain [7]"): (
        "the drain by process 2 at 0.500 s found nothing, although 3 was present throughout "
        "that operation"
    ),
    ("fifo-queue", "enqueue? 3, enqueue 3, dequeue 3, dequeue 3, dequeue 3"): (
        "3 was removed 3 times, most recently by process 4 at 0.900 s, but by then it had "
        "been inserted at most 2 times"
    ),
    ("fifo-queue", "enqueue 7, enqueue? 3, enqueue 3, dequeue 3, dequeue 7"): (
        "7 was enqueued before 3, but 3 was dequeued by process 3 at 0.700 s and 7 was "
        "dequeued only later by process 4 at 0.900 s; 3 was inserted more than once, but no "
        "other choice among the copies works either"
    ),
    ("stack", "push 3, push 7, pop 3, pop 7"): (
        "3 was popped by process 2 at 0.500 s, although 7 had been pushed on top of it and was "
        "still there"
    ),
    ("stack", "push 3, 8 push 7 .., 9 push 5 .., 9 ok, pop 3, 8 ok, pop 5, pop 7"): (
        "the stack always held 3, 5 or 7, so one of them must have been pushed first and "
        "popped last, but none can have been"
    ),
    ("sequential-set", "add 3, read []"): (
        "3 had already been added by process 0 at 0.100 s before process 1 began a read "
        "that did not find 3 at 0.200 s"
    ),
    ("sequential-set", "8 read .., add 3, add 7, 8 ok [7]"): (
        "the read by process 8 at 0.500 s returned 7 but not 3, although 3 had been added "
        "by process 1 at 0.200 s before process 2 began to add 7 at 0.300 s"
    ),
    ("lock", "7 acquire, 8 acquire, 7 release"): (
        "owner 8 acquired the lock at 0.300 s, although owner 7 had acquired it at 0.100 s "
        "and started to release it only later at 0.400 s"
    ),
    ("mutex", "7 acquire, 8 acquire"): (
        "the mutex was acquired by process 8 at 0.300 s, although it had already been "
        "acquired by process 7 at 0.100 s; it cannot have been released in between, because "
        "every release that had begun by then is already paired with an earlier acquire"
    ),
}


@pytest.mark.parametrize(("model", "script"), EXPLANATIONS)
def test_explanation_describes_the_contradiction(model, script):
    result = LinearizableChecker(model).check(scripted(script, step_s=0.1), {}, Budget(10))
    assert (result.verdict, result.kernel) == (INVALID, "distinct")
    (anomaly,) = result.anomalies
    assert anomaly.explanation == EXPLANATIONS[model, script]
    assert anomaly.picture["why"]


def test_element_with_many_copies_falls_back_to_the_search():
    history = scripted("enqueue 3, dequeue 3, " * 30)
    result = LinearizableChecker("fifo-queue").check(history, {}, Budget(10))
    assert (result.verdict, result.kernel) == (VALID, "wgl")
    with pytest.raises(RequestError, match=r"few repeated elements.*Use --engine auto"):
        LinearizableChecker("fifo-queue", engine="distinct").check(history, {}, Budget(10))


def with_retries(stream, name, retries):
    """Generate 1,000 operations in which some puts repeat an element, usually a recent one."""
    model = OBJECTS[name]()
    put, take = model.functions
    retry_numbers = {stream.randrange(10, 1_000) for _ in range(retries)}
    elements = []

    def next_operation(number, client):
        if number in retry_numbers and elements:
            return put, stream.choice(elements[-stream.choice([1, 3, 1_000]) :])
        if stream.random() < 0.47:
            return take, None
        elements.append(number)
        return put, number

    crash = 0 if name == "stack" else stream.choice([0, 0.05])
    shape = HistoryProfile(calls=1_000, processes=stream.choice([5, 20]), crash=crash)
    return model, synthetic_object(stream, model, next_operation, shape)


@pytest.mark.parametrize("name", ["fifo-queue", "unordered-queue", "stack"])
def test_retried_elements_cost_a_few_runs_of_the_fast_engine(name):
    """Twenty retries have a million matchings, but 300,000 steps allow only 300 runs."""
    verdicts = []
    for seed in range(6):
        stream = Random(seed).stream(name)
        model, history = with_retries(stream, name, 20)
        calls = calls_of(history, model)
        outcome = decide(calls, model, "distinct", UNLIMITED, 300_000)
        assert outcome.verdict == VALID, seed
        assert is_linearization(calls, outcome.order, model)
        copies = Counter(call.action[1] for call in calls if call.action[1] is not None)
        takes = [call for call in calls if call.action[2] not in (None, ANY)]
        one = stream.choice([call for call in takes if copies[call.action[2]] > 1])
        other = stream.choice(takes)
        swapped = list(calls)
        swapped[one.number] = msgspec.structs.replace(one, action=other.action)
        swapped[other.number] = msgspec.structs.replace(other, action=one.action)
        verdicts.append(decide(swapped, model, "distinct", UNLIMITED, 300_000).verdict)
    assert INVALID in verdicts
    assert UNKNOWN not in verdicts


class BoundedQueue(OBJECTS["fifo-queue"]):
    name = "bounded-queue"

    def apply(self, state, f, value):
        return None if f == "enqueue" and len(state) == 2 else super().apply(state, f, value)


def test_subclass_of_a_model_uses_the_general_search():
    """It has the calls of a queue, but may behave differently."""
    history = scripted("enqueue 1, enqueue 2, enqueue 3, dequeue 1")
    for model, verdict in ((OBJECTS["fifo-queue"](), VALID), (BoundedQueue(), INVALID)):
        assert LinearizableChecker(model).check(history, {}, Budget(10)).verdict == verdict
