"""The behavior of the generator combinators, with simulated clients."""

import collections
import itertools

import pytest
from msgspec.structs import replace

from splitbrain.contracts.generator import PENDING
from splitbrain.env.random import Random
from splitbrain.errors import HarnessError
from splitbrain.harness.context import Context
from splitbrain.harness.generator import (
    any_of,
    clients,
    concat,
    concurrent_keys,
    cycle,
    cycle_times,
    delay,
    filter,  # noqa: A004
    imperfect,
    instant,
    invocations,
    lift,
    limit,
    mix,
    nemesis,
    on_threads,
    on_update,
    phases,
    repeat,
    reserve,
    simulate,
    sleep,
    stagger,
    synchronize,
    then,
    time_limit,
    trace,
    until_ok,
)

SECOND = 10**9
READ, WRITE = {"f": "read"}, {"f": "write"}


def names(ops):
    return [op.f for op in ops]


def shape(ops):
    return [(op.time_ns, op.process, op.type, op.f) for op in ops]


def slow(seconds):
    """Return a completion function that succeeds after ``seconds``."""
    return lambda op, random: (round(seconds * SECOND), replace(op, type="ok"))


# --- lifting --------------------------------------------------------------------------------------


def test_empty_generators_yield_nothing():
    assert simulate(None) == []
    assert simulate([]) == []
    assert simulate([None, [], [None]]) == []
    assert simulate(cycle(None)) == []


def test_explicit_fields_are_kept():
    [op] = invocations({"f": "read", "process": 1, "time_ns": 700})
    assert (op.process, op.time_ns) == (1, 700)


def test_callable_is_called_again_after_its_result_is_exhausted():
    calls = itertools.count()

    def two():
        return [{"f": "a", "value": next(calls)}, {"f": "b"}]

    ops = invocations(on_threads({0}, two), max_ops=5)
    assert names(ops) == ["a", "b", "a", "b", "a"]


def test_callable_can_receive_the_test_and_the_context():
    def look(test, ctx):
        return {"f": "look", "value": (test["concurrency"], ctx.time_ns, ctx.free_threads)}

    first = invocations(clients(look), concurrency=2, max_ops=1)[0]
    assert first.value == (2, 0, (0, 1))


def test_callable_that_returns_none_is_exhausted():
    results = iter([READ, READ, None, READ])
    assert len(invocations(on_threads({0}, lambda: next(results)))) == 2


def test_callable_is_not_called_while_all_threads_are_busy():
    calls = []

    def call():
        calls.append(1)
        return READ

    ctx = Context.start(1, Random(1).stream("x"), nemesis=False).with_busy(0)
    assert lift(call).op({}, ctx) is PENDING
    assert calls == []


def test_many_results_of_a_callable_do_not_nest():
    gen = lift(lambda: [READ, READ])
    ctx = Context.start(1, Random(1).stream("x"))
    for _ in range(5_000):
        gen = gen.op({}, ctx).next
    assert repr(gen).count("Concat") < 5


def test_iterator_is_read_lazily_and_cached():
    read = []

    def numbers():
        for n in itertools.count():
            read.append(n)
            yield {"f": "write", "value": n}

    gen = lift(numbers())
    first = [op.value for op in invocations(gen, max_ops=4)]
    again = [op.value for op in invocations(gen, max_ops=4)]
    assert first == again == [0, 1, 2, 3]
    assert len(read) < 10


def test_a_list_is_copied():
    ops = [READ, WRITE]
    gen = lift(ops)
    ops.clear()
    assert names(invocations(gen)) == ["read", "write"]


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        ("read", "cannot convert 'read' to a generator"),
        (7, "cannot convert 7 to a generator"),
        ({"value": 3}, "no string field 'f'"),
        ({"f": "read", "vaule": 3}, "unknown field 'vaule'"),
        (lambda a: None, "takes 1 arguments"),
        ({"a", "b"}, "no fixed order"),
    ],
)
def test_value_that_cannot_be_lifted_is_reported(wrong, message):
    with pytest.raises(HarnessError, match=message):
        lift(wrong)


@pytest.mark.parametrize(
    "endless",
    [itertools.repeat(None), list, filter(lambda op: False, repeat(READ))],
    ids=["iterator", "callable", "filter"],
)
def test_endless_empty_generators_are_reported_instead_of_hanging(endless):
    with pytest.raises(HarnessError, match="in a row"):
        invocations(endless)


# --- threads ----------------------------------------------------------------------------------------


def test_on_threads_by_set_and_by_predicate():
    by_set = invocations(on_threads({0, 3}, repeat(READ, times=50)), concurrency=5)
    assert {op.process for op in by_set} == {0, 3}
    odd = on_threads(lambda thread: thread % 2 == 1, repeat(READ, times=50))
    assert {op.process for op in invocations(odd, concurrency=4)} == {-1 % 4 - 4, 1, 3}


def test_on_threads_receives_only_the_events_of_its_threads():
    learned = set()

    def handler(this, test, ctx, event):
        learned.add((event.process % 3, ctx.threads))
        return this

    observer = on_threads({1}, on_update(handler, repeat({"f": "a"}, times=5)))
    simulate(clients(any_of(observer, repeat({"f": "b"}, times=20))), concurrency=3)
    # Events are filtered by thread, so the other generator's operations on thread 1 also count.
    assert learned == {(1, (1,))}


def test_clients_and_nemesis_use_separate_threads():
    gen = clients(repeat(READ, times=40), repeat({"f": "start-kill"}, times=5))
    ops = simulate(gen, concurrency=3)
    assert {op.process for op in ops if op.f == "read"} == {0, 1, 2}
    kills = [op for op in ops if op.f == "start-kill"]
    assert {(op.process, op.type) for op in kills} == {(-1, "info")}
    assert len(kills) == 10
    swapped = invocations(nemesis({"f": "start-kill"}, READ), concurrency=1)
    assert {(op.f, op.process) for op in swapped} == {("start-kill", -1), ("read", 0)}


def test_reserve_continues_when_one_group_is_exhausted():
    gen = reserve(1, repeat({"f": "a"}, times=2), repeat({"f": "b"}, times=9))
    counts = collections.Counter(names(invocations(clients(gen), concurrency=3)))
    assert counts == {"a": 2, "b": 9}


def test_reserve_passes_each_group_its_own_events():
    gen = reserve(1, until_ok(repeat({"f": "a"})), repeat({"f": "b"}, times=20))
    ops = simulate(clients(gen), concurrency=2)
    assert names(ops).count("a") == 2


@pytest.mark.parametrize("shares", [(1, READ), (0, READ, READ), ("x", READ, READ)])
def test_reserve_rejects_invalid_arguments(shares):
    with pytest.raises(HarnessError, match="reserve"):
        reserve(*shares)


# --- choice -------------------------------------------------------------------------------------


def test_any_of_breaks_ties_fairly():
    gen = any_of(repeat({"f": "a"}), repeat({"f": "b"}), repeat({"f": "c"}))
    counts = collections.Counter(names(invocations(gen, max_ops=3000)))
    assert all(900 < counts[f] < 1100 for f in "abc")


def test_mix_yields_every_operation_of_every_generator():
    gen = mix([{"f": "a"}] * 3, [{"f": "b"}] * 50, None)
    counts = collections.Counter(names(invocations(gen)))
    assert counts == {"a": 3, "b": 50}


def test_mix_is_not_blocked_by_a_pending_generator():
    gen = mix(synchronize(repeat({"f": "a"})), repeat({"f": "b"}))
    ops = invocations(clients(gen), concurrency=2, max_ops=50, completion=slow(1))
    assert {"b"} <= set(names(ops))
    assert len(ops) == 50


# --- bounds -------------------------------------------------------------------------------------


def test_time_limit_ends_even_while_all_threads_are_busy():
    gen = clients(time_limit(3, stagger(0.1, repeat(READ))))
    ops = simulate(gen, concurrency=2, completion=slow(10))
    assert names(ops) == ["read"] * 4
    assert max(op.time_ns for op in ops if op.type == "invoke") < 3 * SECOND


# --- pace ---------------------------------------------------------------------------------------


def test_stagger_does_not_catch_up_after_a_delay():
    ops = invocations(
        on_threads({0}, stagger(0.1, repeat(READ))), max_ops=20, completion=slow(1)
    )
    gaps = [b.time_ns - a.time_ns for a, b in itertools.pairwise(ops)]
    assert min(gaps) >= SECOND


def test_sleep_keeps_one_thread_busy_and_is_not_recorded():
    gen = clients(any_of(sleep(2), delay(1, repeat(READ, times=4))))
    ops = simulate(gen, concurrency=2, completion=instant)
    assert names(ops) == ["read"] * 8
    assert names(invocations(on_threads({0}, concat(sleep(1), READ)))) == ["read"]


def test_cycle_times_with_an_idle_first_window_keeps_its_start_time():
    quiet = cycle_times(5, None, 1, repeat({"f": "start-kill"}, times=2))
    gen = any_of(nemesis(quiet), clients(delay(0.1, repeat(READ, times=100))))
    kills = [op.time_ns for op in invocations(gen) if op.f == "start-kill"]
    assert kills[0] == 5 * SECOND


@pytest.mark.parametrize("turns", [(), (5,), (5, READ, 0, READ)])
def test_cycle_times_rejects_invalid_arguments(turns):
    with pytest.raises(HarnessError, match="cycle_times"):
        cycle_times(*turns)


# --- order ----------------------------------------------------------------------------------------


def test_phases_wait_for_everything_in_flight():
    gen = clients(
        phases(repeat({"f": "a"}, times=20), repeat({"f": "b"}, times=20), {"f": "c"})
    )
    ops = simulate(gen, concurrency=4, completion=imperfect, seed=3)
    last_a = max(op.index for op in ops if op.f == "a")
    first_b = min(op.index for op in ops if op.f == "b")
    last_b = max(op.index for op in ops if op.f == "b")
    assert last_a < first_b
    assert last_b < min(op.index for op in ops if op.f == "c")


def test_concat_does_not_wait_but_then_does():
    first, second = limit(2, repeat({"f": "a"})), {"f": "b"}
    concat_ops = simulate(clients(concat(first, second)), concurrency=3, completion=slow(1))
    assert [op.type for op in concat_ops[:3]] == ["invoke"] * 3
    then_ops = simulate(clients(then(first, second)), concurrency=3, completion=slow(1))
    assert [op.f for op in then_ops] == ["a"] * 4 + ["b"] * 2


def test_concat_passes_events_only_to_its_current_generator():
    gen = on_threads({0}, concat(until_ok(repeat({"f": "a"})), until_ok(repeat({"f": "b"}))))
    ops = simulate(gen, completion=imperfect, seed=5)
    assert [op.f for op in ops if op.type == "ok"] == ["a", "b"]


# --- change ----------------------------------------------------------------------------------------


def test_on_update_can_replace_the_generator():
    def handler(this, test, ctx, event):
        return [WRITE, WRITE] if event.type == "fail" else this

    outcome_types = iter(["ok", "ok", "fail", "ok", "ok"])

    def completion(op, random):
        return 1, replace(op, type=next(outcome_types))

    gen = on_threads({0}, on_update(handler, repeat(READ)))
    assert names(invocations(gen, completion=completion)) == ["read"] * 3 + ["write"] * 2


def test_trace_changes_nothing():
    lines = []
    plain = mix(repeat(READ, times=20), repeat(WRITE, times=20))
    traced = trace("t", plain, sink=lines.append)
    assert simulate(traced) == simulate(plain)
    assert len(lines) > 100


# --- keys ----------------------------------------------------------------------------------------


def test_concurrent_keys_accepts_an_infinite_key_sequence():
    gen = clients(concurrent_keys(1, itertools.count(), lambda key: limit(3, repeat(READ))))
    ops = invocations(gen, concurrency=4, max_ops=300)
    counts = collections.Counter(op.key for op in ops)
    assert sorted(counts) == list(range(len(counts)))  # no key is skipped
    assert set(counts.values()) - {1, 2} == {3}
    assert sum(count < 3 for count in counts.values()) <= 4


def test_key_that_a_group_took_but_has_not_used_yet_is_not_lost():
    def make(key):
        later = {"f": "read", "time_ns": key * SECOND}
        return [later, later] if key % 2 else limit(2, repeat(READ))

    gen = clients(concurrent_keys(1, range(20), make))
    for seed in range(5):
        ops = invocations(gen, concurrency=3, seed=seed)
        assert collections.Counter(op.key for op in ops) == dict.fromkeys(range(20), 2)


def test_generator_of_a_key_receives_only_its_own_events():
    gen = clients(concurrent_keys(2, "abcdefgh", lambda key: until_ok(repeat(READ))))
    for seed in range(5):
        ops = simulate(gen, concurrency=4, completion=imperfect, seed=seed)
        for key in "abcdefgh":
            assert "ok" in [op.type for op in ops if op.key == key]


def test_concurrent_keys_requires_complete_groups():
    with pytest.raises(HarnessError, match="multiple of 3"):
        invocations(clients(concurrent_keys(3, "ab", lambda key: READ)), concurrency=4)
