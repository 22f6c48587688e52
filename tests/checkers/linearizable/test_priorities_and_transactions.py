"""The engines for priority queues and multi-registers, compared with the reference engine."""

from collections import Counter

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.engines import try_distinct
from splitbrain.checkers.linearizable.objects import OBJECTS
from splitbrain.checkers.linearizable.prepare import calls_of, is_linearization, renumbered
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID
from splitbrain.env.random import Random
from splitbrain.history import history
from splitbrain.history.op import Op
from tests.rotation import deep_seeds


class PriorityQueue:
    def __init__(self, stream):
        self.stream, self.elements, self.count = stream, [], 0
        self.model = OBJECTS["priority-queue"]()
        self.priorities = stream.choice([3, 100])

    def request(self):
        self.count += 1
        if self.stream.random() < 0.5:
            return "enqueue", [self.stream.randrange(self.priorities), self.count]
        return "drain" if self.stream.random() < 0.1 else "dequeue", None

    def apply(self, f, value, is_wrong):
        if f == "enqueue":
            self.elements.append(value)
            return value
        self.elements.sort(reverse=is_wrong)
        if f == "drain":
            drained, self.elements = self.elements, []
            return drained
        if not self.elements or (is_wrong and self.stream.random() < 0.3):
            return None
        return self.elements.pop(0)


class MultiRegister:
    def __init__(self, stream):
        self.stream, self.count = stream, 0
        initial = stream.choice([None, {"0": -1}])
        nil_reads = stream.choice(["value", "wildcard"])
        self.model = OBJECTS["multi-register"](initial=initial, nil_reads=nil_reads)
        self.versions = {0: [initial and -1], 1: [None], "x": [None]}

    def request(self):
        micros = []
        for _ in range(self.stream.randrange(1, 4)):
            self.count += 1
            register = self.stream.choice(list(self.versions))
            micros.append(
                self.stream.choice([["r", register, None], ["w", register, self.count]])
            )
        return "txn", micros

    def apply(self, _, micros, is_wrong):
        results = []
        for f, register, value in micros:
            versions = self.versions[register]
            if f == "w":
                versions.append(value)
            is_stale = is_wrong and f == "r"
            results.append(
                [f, register, self.stream.choice(versions) if is_stale else versions[-1]]
            )
        return results


def random_calls(stream, service):
    """Interleave a few clients, some of whose operations time out or return a wrong result."""
    timeouts, errors = stream.choice([0, 0, 0.2, 0.5]), stream.choice([0, 0.3, 0.6])
    events = []

    def operation(process):
        f, value = service.request()
        events.append(Op(process=process, type="invoke", f=f, value=value))
        times_out = stream.random() < timeouts
        yield
        if not times_out or stream.random() < 0.6:
            result = service.apply(f, value, stream.random() < errors)
        yield
        if not times_out:
            events.append(Op(process=process, type="ok", f=f, value=result))

    waiting = [operation(process) for process in range(stream.randrange(3, 16))]
    clients = stream.randrange(1, 6)
    while waiting:
        client = stream.choice(waiting[:clients])
        if next(client, True):
            waiting.remove(client)
    return calls_of(history.renumbered(events), service.model)


def compare(service_type, seeds):
    verdicts = Counter()
    for seed in seeds:
        stream = Random(seed).stream("distinct")
        service = service_type(stream)
        model, calls = service.model, random_calls(stream, service)
        outcome = try_distinct(calls, model, Budget(), None)
        verdicts[outcome and outcome.verdict] += 1
        if outcome is None:
            continue
        expected = check_reference(calls, model, Budget(), 50_000).verdict
        assert expected in (outcome.verdict, UNKNOWN), seed
        assert outcome.verdict == VALID or outcome.blamed, seed
        if service_type is MultiRegister:
            continue
        if outcome.verdict == VALID:
            assert is_linearization(calls, outcome.order, model), seed
        elif not any(call.crashed for call in calls):
            few = renumbered(calls[number] for number in outcome.blamed)
            assert check_reference(few, model, Budget()).verdict == INVALID, seed
    return verdicts


@pytest.mark.parametrize(
    ("seeds", "service_type"),
    [
        (range(1000), PriorityQueue),
        (range(150), MultiRegister),
        *deep_seeds(range(1000, 50_000), PriorityQueue),
        *deep_seeds(range(150, 10_000), MultiRegister),
    ],
)
def test_verdicts_agree_with_the_reference(seeds, service_type):
    verdicts = compare(service_type, seeds)
    assert min(verdicts[VALID], verdicts[INVALID]) > len(seeds) / 10
    assert verdicts[None] < len(seeds) / 10
