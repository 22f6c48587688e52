"""Each bundled object model, compared with a simple implementation that tries every order."""

import msgspec
import pytest

from splitbrain.checkers.linearizable.objects import OBJECTS
from splitbrain.checkers.linearizable.prepare import calls_of, is_linearization
from splitbrain.checkers.linearizable.wgl import check_wgl
from splitbrain.checkers.verdict import INVALID, VALID
from splitbrain.env.random import Random
from splitbrain.history.history import History
from splitbrain.history.op import Op

from .calls import UNLIMITED
from .scripts import atomic

EMPTY, SILENT = "empty", "silent"


def container(leaves):
    """Return the step function of a list.  ``leaves`` returns the positions that may leave next."""

    def step(elements, f, value):
        if f in ("enqueue", "push"):
            return [((*elements, value), SILENT)]
        if not elements:
            return [(elements, EMPTY)]
        return [
            (elements[:position] + elements[position + 1 :], elements[position])
            for position in leaves(elements)
        ]

    return step


def least(elements):
    order = [element[0] if isinstance(element, list) else element for element in elements]
    return [i for i, number in enumerate(order) if number == min(order)]


def plain_set(elements, f, value):
    if f == "read":
        return [(elements, sorted(elements))]
    after = {"add": elements | {value}, "remove": elements - {value}, "contains": elements}[f]
    return [(after, value in elements if f != "add" else value not in elements)]


def plain_lock(times_max, owned):
    """Return the step function of a lock that can be held up to ``times_max`` times."""

    def step(owners, f, value):
        if f == "acquire":
            free = len(owners) < times_max and (not owned or set(owners) <= {value})
            return [((*owners, value), SILENT)] if free else []
        holds = value in owners if owned else owners
        return [(owners[1:], SILENT)] if holds else []

    return step


def fenced(state, f, value):
    last, owner = state
    if f == "release":
        return [((last, None), SILENT)] if owner == value else []
    return [((fence, value), fence) for fence in range(last + 1, 12)] if owner is None else []


def plain_counter(total, f, value):
    return [(total, total)] if f == "read" else [(total + value, SILENT)]


def plain_registers(state, f, value):
    registers, results = dict(state), []
    for kind, name, new_value in value:
        if kind == "w":
            registers[name] = new_value
        results.append([kind, name, registers.get(name)])
    return [(tuple(sorted(registers.items())), results)]


QUEUE = [("enqueue", 1), ("enqueue", 2), ("enqueue", 3), ("dequeue", None), ("dequeue", None)]
LOCK = [(f, owner) for f in ("acquire", "release") for owner in ("a", "b")]
PLAIN = {
    "fifo-queue": ((), container(lambda held: range(1)), QUEUE, {}),
    "unordered-queue": ((), container(lambda held: range(len(held))), QUEUE, {}),
    "priority-queue": (
        (),
        container(least),
        [*QUEUE, ("enqueue", [1, "a"]), ("enqueue", [1, "b"]), ("enqueue", [2, "a"])],
        {},
    ),
    "stack": (
        (),
        container(lambda held: [len(held) - 1]),
        [("push", 1), ("push", 2), ("push", 3), ("pop", None), ("pop", None)],
        {},
    ),
    "sequential-set": (
        frozenset(),
        plain_set,
        [(f, v) for f in ("add", "remove", "contains") for v in (1, 2)] + [("read", None)],
        {},
    ),
    "counter": (
        0,
        plain_counter,
        [("add", 1), *[("read", None)] * 3],
        {},
    ),
    "mutex": ((), plain_lock(1, owned=False), LOCK, {}),
    "lock": ((), plain_lock(1, owned=True), LOCK, {}),
    "reentrant-lock": ((), plain_lock(99, owned=True), LOCK, {}),
    "semaphore": ((), plain_lock(2, owned=False), LOCK, {"initial": 2}),
    "fenced-lock": ((0, None), fenced, LOCK, {}),
    "multi-register": (
        (),
        plain_registers,
        [
            ("txn", [["w", "x", 1], ["r", "y", None]]),
            ("txn", [["w", "y", 1], ["r", "x", None]]),
            ("txn", [["r", "x", None], ["r", "y", None]]),
            ("txn", [["w", "x", 2], ["w", "y", 2]]),
        ],
        {},
    ),
}
"""For each model: the initial state, the step function, the possible calls, and the options."""


def random_history(stream, name, calls):
    """Simulate a correct object.  In half of the histories, results are then mixed up."""
    state, step, menu, _ = PLAIN[name]

    def next_invocation():
        f, value = stream.choice(menu)
        return Op(process=0, type="invoke", f=f, value=value)

    def execute(op):
        nonlocal state
        outcomes = step(state, op.f, op.value)
        if not outcomes:
            return msgspec.structs.replace(op, type="fail", value=None, error="refused")
        state, result = stream.choice(outcomes[:3])
        if result == EMPTY:
            if stream.random() < 0.5:
                return msgspec.structs.replace(op, type="fail", error="empty: nothing there")
            result = None
        value = op.value if result == SILENT else result
        return msgspec.structs.replace(op, type="ok", value=value)

    ops = list(atomic(stream, next_invocation, execute, calls))
    if stream.random() < 0.5:
        requests = {op.process: (op.f, op.value) for op in ops if op.type == "invoke"}
        ends = [n for n, op in enumerate(ops) if op.type in ("ok", "fail")]
        for n in ends:
            same_invocations = [
                ops[m] for m in ends if requests[ops[m].process] == requests[ops[n].process]
            ]
            ops[n] = msgspec.structs.replace(
                ops[n], type="ok", value=stream.choice(same_invocations).value, error=None
            )
    return History(ops)


def fits(history, name):
    """Return whether some order of the calls explains all results."""
    first, step, _, _ = PLAIN[name]
    pending = []
    for invoke, end in history.invocations():
        empty = end is not None and (end.error or "").startswith("empty")
        if end is not None and end.type == "fail" and not empty:
            continue
        is_completed = end is not None and end.type != "info"
        observed = end.value if is_completed else SILENT
        if observed is None:
            observed = EMPTY if invoke.f in ("dequeue", "pop") else SILENT
        pending.append((invoke, end.index if is_completed else 10**9, is_completed, observed))

    def search(state, remaining):
        if not any(is_completed for _, _, is_completed, _ in remaining):
            return True
        earliest_end = min(end for _, end, _, _ in remaining)
        for call in remaining:
            invoke, _, _, observed = call
            if invoke.index > earliest_end:
                continue
            rest = [other for other in remaining if other is not call]
            for after, result in step(state, invoke.f, invoke.value):
                if (result == observed or SILENT in (result, observed)) and search(after, rest):
                    return True
        return False

    return search(first, pending)


def compare(name, seeds, calls):
    verdicts = []
    for seed in seeds:
        stream = Random(seed).stream(name)
        history = random_history(stream, name, stream.randrange(3, calls))
        model = OBJECTS[name](**PLAIN[name][3])
        (part,) = model.split(history).values()
        outcome = check_wgl(calls_of(part, model), model, UNLIMITED)
        expected = VALID if fits(history, name) else INVALID
        assert outcome.verdict == expected, f"{name}, seed {seed}: {list(history)}"
        if outcome.order is not None:
            assert is_linearization(calls_of(part, model), outcome.order, model)
        verdicts.append(outcome.verdict)
    return verdicts


@pytest.mark.parametrize("name", OBJECTS)
def test_each_model_matches_a_simple_implementation(name):
    verdicts = compare(name, range(200), 8)
    assert verdicts.count(VALID) > 40
    assert verdicts.count(INVALID) > 10


@pytest.mark.deep
@pytest.mark.parametrize("name", OBJECTS)
def test_each_model_matches_on_many_histories(name):
    compare(name, range(1_000, 3_000), 9)
