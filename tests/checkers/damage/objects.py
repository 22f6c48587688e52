"""The linearizability models, written again from their documentation.

A *behavior* takes a state and an operation, and yields each possible next state with its result.
"""

from dataclasses import replace
from functools import cache, partial

from .histories import ECHO, Malformed, Subject, draw, draw_status, scheduled, succeeded


class Word(str):
    """A string that is only replaced as a whole."""


def register(state, op):
    if op.f == "read":
        yield state, state
    elif op.f == "cas":
        yield (op.value[1], True) if state == op.value[0] else (state, False)
    else:
        yield (state or "") + op.value if op.f == "append" else op.value, ECHO


def versioned_kv(state, op):
    value, version = state
    if op.f == "get":
        yield state, {"value": value, "version": version} if version else None
    elif op.value["version"] in (version, None):
        for response in "OK", "ErrMaybe":
            yield (op.value["value"], version + 1), Word(response)
    else:
        for response in ["ErrVersion", "ErrMaybe"] + ["ErrNoKey"] * (version == 0):
            yield state, Word(response)


def multi_register(state, op):
    values = dict(state)
    for f, key, value in op.value:
        if f == "w":
            values[key] = value
        elif op.status == "ok" and values.get(key) != value:
            return
    yield frozenset(values.items()), ECHO


def counter(state, op):
    yield (state, state) if op.f == "read" else (state + op.value, ECHO)


def container(removable, state, op):
    if op.f in ("enqueue", "push"):
        yield (*state, op.value), ECHO
    elif not state:
        yield state, [] if op.f == "drain" else None
    else:
        for at in removable(state):
            rest = state[:at] + state[at + 1 :]
            if op.f == "drain":
                yield (), [state[at], *next(container(removable, rest, op))[1]]
            else:
                yield rest, state[at]


def sequential_set(state, op):
    if op.f == "read":
        is_right = op.result is not ECHO and sorted(op.result) == sorted(state)
        yield state, op.result if is_right else sorted(state)
    elif op.f == "contains":
        yield state, op.value in state
    else:
        after = state | {op.value} if op.f == "add" else state - {op.value}
        yield after, after != state


def permits(count, taken, op):
    taken += 1 if op.f == "acquire" else -1
    if 0 <= taken <= count:
        yield taken, ECHO


def lock(holders, op, *, is_reentrant=False):
    if op.f == "release":
        if op.process in holders:
            yield holders[1:], ECHO
    elif not holders or (is_reentrant and op.process in holders):
        yield (*holders, op.process), ECHO


def fenced_lock(state, op):
    holders, token = state
    for after, _ in lock(holders, op):
        if op.f == "release" or op.status != "ok":
            yield (after, token), ECHO if op.f == "release" else token + 1
        else:
            larger = token + 2 if op.result is ECHO else max(op.result, token + 1)
            yield (after, larger), larger


def generate(behavior, state, requests, random):
    operations = []
    size = random.choice([3, 20])  # repeated and distinct values take different engines
    statuses = [("ok", True)] * 2 + [draw_status(random) for _ in range(5)]
    for _ in range(100):
        f = random.choice(list(requests))
        status, takes_effect = statuses[len(operations)]
        op = draw(random, f, requests[f](random, size), status=status)
        outcomes = list(behavior(state, scheduled([*operations, op])[-1]))
        if outcomes:
            after, result = random.choice(outcomes)
            operations.append(replace(op, result=result))
            state = after if takes_effect else state
        if len(operations) == 7:
            break
    return operations


def steps_of(op, operations):
    """Return the atomic steps of an operation. A drain is a series of dequeues."""
    if op.f != "drain":
        return (op,)
    results = [*op.result, None] if op.status == "ok" else [None] * len(operations)
    return tuple(replace(op, f="dequeue", result=result) for result in results)


def is_linearizable(behavior, initial, operations):
    for op in succeeded(operations, "read"):
        if isinstance(op.result, list) and len(set(op.result)) < len(op.result):
            raise Malformed

    @cache
    def search(state, remaining):
        if all(steps[0].status == "info" for steps in remaining):
            return True
        return any(
            search(after, (remaining | {steps[1:]}) - {steps, ()})
            for steps in remaining
            if not any(others[0].precedes(steps[0]) for others in remaining)
            for after, result in behavior(state, steps[0])
            if steps[0].status == "info" or result == steps[0].result
        )

    possible = [steps_of(op, operations) for op in operations if op.status != "fail"]
    return search(initial, frozenset(possible))


def subject(behavior, initial, **requests):
    return Subject(
        partial(generate, behavior, initial, requests),
        partial(is_linearizable, behavior, initial),
    )


def nothing(random, size):
    return None


def number(random, size):
    return random.randrange(size)


def small_number(random, size):
    return random.randrange(3)


def numbers(random, size):
    return random.choice([None, 0, 1]), number(random, size)


def letter(random, size):
    return ["", *"abcdefghijklmnopqrs"][number(random, size)]


def versioned_value(random, size):
    return {"value": number(random, size), "version": random.choice([None, 0, 1, 2])}


def accesses(random, size):
    return [
        (f, random.randrange(2), random.choice([None, value]) if f == "r" else value)
        for f in random.choices("rrw", k=random.randint(2, 3))
        for value in [number(random, min(size, 8))]
    ]


def without_reads(micros):
    return [(f, key, None if f in ("r", "select") else value) for f, key, value in micros]


def queue(removable):
    return subject(
        partial(container, removable), (), enqueue=number, dequeue=nothing, drain=nothing
    )


LOCK = {"acquire": nothing, "release": nothing}
SUBJECTS = {
    "register": subject(register, None, read=nothing, write=number),
    "cas-register": subject(
        register, None, read=nothing, write=number, cas=numbers, delete=nothing
    ),
    "kv": subject(register, None, read=nothing, write=letter, append=letter, delete=nothing),
    "versioned-kv": subject(versioned_kv, (None, 0), get=nothing, put=versioned_value),
    "multi-register": replace(subject(multi_register, (), txn=accesses), request=without_reads),
    "counter": subject(counter, 0, read=nothing, add=lambda *draws: number(*draws) - 1),
    "fifo-queue": queue(lambda items: [0]),
    "unordered-queue": queue(lambda items: range(len(items))),
    "priority-queue": queue(lambda items: [items.index(min(items))]),
    "stack": subject(
        partial(container, lambda items: [len(items) - 1]), (), push=number, pop=nothing
    ),
    "sequential-set": subject(
        sequential_set,
        frozenset(),
        add=number,
        remove=small_number,
        contains=small_number,
        read=nothing,
    ),
    "mutex": subject(partial(permits, 1), 0, **LOCK),
    "semaphore": replace(subject(partial(permits, 2), 0, **LOCK), fixed_options={"initial": 2}),
    "lock": subject(lock, (), **LOCK),
    "reentrant-lock": subject(partial(lock, is_reentrant=True), (), **LOCK),
    "fenced-lock": subject(fenced_lock, ((), 0), **LOCK),
}
