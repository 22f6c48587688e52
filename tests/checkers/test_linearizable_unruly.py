"""The fast engines, compared with the reference on histories of clients that follow no protocol.

Intervals are arbitrary, several processes share an owner's name, clients continue after a timeout,
and an operation that timed out may take effect much later.  Elements repeat, and drains interleave.
"""

from collections import Counter

import pytest

from splitbrain.checkers.linearizable.distinct import check_distinct
from splitbrain.checkers.linearizable.longest_order import order_of
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.objects import OBJECTS
from splitbrain.checkers.linearizable.prepare import (
    accepts,
    calls_of,
    is_linearization,
    steps_accept,
)
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.wgl import check_wgl
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID
from splitbrain.env.random import Random
from splitbrain.history.history import History
from splitbrain.history.op import Op

from .calls import UNLIMITED, outcomes_of

QUEUE = ("enqueue", "enqueue", "dequeue")
LOCK = ("acquire", "release")
MIXES = {
    "fifo-queue": [
        QUEUE,
        (*QUEUE, "dequeue"),
        (*QUEUE, "enqueue", "drain"),
        (*QUEUE[:2], "drain"),
    ],
    "unordered-queue": [QUEUE, (*QUEUE, "dequeue"), (*QUEUE, "drain"), (*QUEUE[:2], "drain")],
    "priority-queue": [QUEUE, (*QUEUE, "dequeue"), (*QUEUE, "drain")],
    "stack": [("push", "pop"), ("push", "push", "pop")],
    "sequential-set": [
        ("add", "remove", "contains"),
        ("add", "contains", "read"),
        ("add", "remove", "read"),
    ],
    "lock": [LOCK],
    "mutex": [LOCK],
    "kv": [("read", "write"), ("read", "write", "cas", "delete"), ("read", "write", "append")],
}
REFUSED = object()


class PlainObject:
    """A simple sequential implementation of all the modeled objects."""

    def __init__(self, name, stream):
        self.name, self.stream = name, stream
        self.items, self.value = [], None

    def take(self):
        if not self.items:
            return None
        if self.name == "priority-queue":
            return self.items.pop(self.items.index(min(self.items)))
        position = {"fifo-queue": 0, "stack": -1}.get(self.name)
        return self.items.pop(
            self.stream.randrange(len(self.items)) if position is None else position
        )

    def execute(self, f, value):
        if self.name == "kv":
            return self._register(f, value)
        if self.name == "sequential-set":
            was_there = value in self.items
            self.items = sorted(
                {*self.items, value}
                if f == "add"
                else {*self.items} - {value if f == "remove" else None}
            )
            return {"add": not was_there, "read": self.items}.get(f, was_there)
        if f in ("dequeue", "pop"):
            return self.take()
        owner = value if self.name == "lock" else None
        if f in LOCK and self.items != ([] if f == "acquire" else [owner]):
            return REFUSED
        self.items = {"acquire": [owner], "release": []}.get(f, [*self.items, value])
        return value

    def _register(self, f, value):
        if f == "read":
            return self.value
        if f == "cas" and self.value != value[0]:
            return REFUSED
        self.value = (
            value[1] if f == "cas" else (self.value or "") + value if f == "append" else value
        )
        return value


def argument(stream, f, number, values):
    element = stream.randrange(values) if values else number
    if f in LOCK:
        return "abc"[stream.randrange(values or 3) % 3]
    if f in ("write", "append", "cas"):
        return (
            [str(stream.randrange(values or number + 1)), str(element)]
            if f == "cas"
            else str(element)
        )
    if f in ("remove", "contains"):
        return stream.randrange(values or number + 1)
    if f == "enqueue" and not values:
        return number * 7 % 11
    return element if f in ("enqueue", "push", "add") else None


def take_effect(plain, operations, events):
    """Fill in the results.  A drain takes one element at each effect, and the rest at its last one."""
    last_effect = {number: time for time, number, event in sorted(events) if event == "effect"}
    for time, number, event in sorted(events):
        operation = operations[number]
        if event == "effect" and operation["f"] == "drain":
            while not operation.get("is_done"):
                element = plain.take()
                operation["is_done"] = element is None
                operation["result"] += [] if element is None else [element]
                if time != last_effect[number] or operation["type"] == "info":
                    break
        elif event == "effect":
            operation["result"] = plain.execute(operation["f"], operation["value"])


def unruly_history(stream, name):
    """Return a history, and whether it is linearizable by construction."""
    count, functions = stream.randrange(2, 11), stream.choice(MIXES[name])
    values, timeouts = stream.choice([0, 0, 1, 2, 3, 6]), stream.choice([0, 0.2, 0.5])
    errors, length = stream.choice([0, 0.15, 0.5]), stream.choice([0.5, 3, count])
    is_silent = stream.random() < 0.3
    operations, events = [], []
    for number in range(count):
        f, begin = stream.choice(functions), stream.random() * count
        end = begin + stream.random() * length
        kind = "info" if stream.random() < timeouts else "ok"
        earliest, latest = begin, end + count * (kind == "info")
        if stream.random() < errors:
            earliest, latest = 0, count
        value = argument(stream, f, number, values)
        operations.append(
            {"f": f, "value": value, "type": kind, "result": [] if f == "drain" else value}
        )
        events += [(begin, number, "invoke"), (end, number, "end")]
        events += [
            (earliest + stream.random() * (latest - earliest), number, "effect")
            for _ in range(stream.choice([2, count + 1]) if f == "drain" else 1)
        ]
    take_effect(PlainObject(name, stream), operations, events)
    ops, process_of = [], {}
    for _, number, event in sorted(events):
        f, value, kind, result = (
            operations[number][k] for k in ("f", "value", "type", "result")
        )
        if (
            event == "invoke"
        ):  # use the lowest free number, so that a process continues after its timeout
            process_of[number] = min(set(range(count)) - set(process_of.values()))
            ops.append(Op(process=process_of[number], type="invoke", f=f, value=value))
        elif event == "end":
            if result is REFUSED and kind == "ok" and stream.random() >= errors:
                kind = "fail"
            if result is REFUSED or kind != "ok" or (is_silent and f in ("add", "remove")):
                result = value
            ops.append(Op(process=process_of.pop(number), type=kind, f=f, value=result))
    return History(ops), errors == 0


def compare(name, seeds):
    """Check the engines, and count the verdicts of the fast one (None if undecided)."""
    model = make_model(name) if name == "kv" else OBJECTS[name]()
    verdicts = Counter()
    for seed in seeds:
        stream = Random(seed).stream(name)
        history, is_correct = unruly_history(stream, name)
        calls = calls_of(history, model)
        expected = check_reference(calls, model, UNLIMITED, 20_000).verdict
        if expected == UNKNOWN:
            continue
        assert expected == VALID or not is_correct, f"{name}, seed {seed}"
        if name == "kv":
            outcomes = outcomes_of(calls, model)
        elif name == "priority-queue":
            outcomes = [check_wgl(calls, model, UNLIMITED)]
        else:
            outcomes = [
                check_wgl(calls, model, UNLIMITED),
                check_distinct(calls, model, UNLIMITED),
            ]
        for outcome in filter(None, outcomes):
            assert outcome.verdict == expected, f"{name}, seed {seed}: {outcome.engine}"
            if outcome.order is not None:
                actions = [calls[number].action for number in outcome.order]
                assert is_linearization(calls, outcome.order, model), f"{name}, seed {seed}"
                assert steps_accept(model, actions), f"{name}, seed {seed}"
                for _ in range(2 if len(actions) > 1 else 0):
                    actions.insert(stream.randrange(len(actions)), actions.pop())
                    assert accepts(model, actions) == steps_accept(model, actions), seed
        if expected == VALID:
            assert order_of(calls, model, outcomes[0].order, UNLIMITED) is not None
        verdicts[outcomes[-1] and expected] += 1
    return verdicts


@pytest.mark.parametrize("name", MIXES)
def test_fast_engines_agree_with_the_reference(name):
    verdicts = compare(name, range(300))
    assert verdicts[VALID] > 90
    assert verdicts[INVALID] > 10


@pytest.mark.deep
@pytest.mark.parametrize("name", MIXES)
def test_fast_engines_agree_on_many_histories(name):
    assert compare(name, range(300, 5_300)).total() > 4_900
