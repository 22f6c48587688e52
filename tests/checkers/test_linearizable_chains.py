"""The zones engine on histories with cas and append, compared with the reference engine."""

import random
from collections import Counter
from functools import partial

import pytest

from splitbrain.checkers.linearizable import chains
from splitbrain.checkers.linearizable.chains import check_chains
from splitbrain.checkers.linearizable.depth_first import check_depth_first
from splitbrain.checkers.linearizable.final_states import final_states
from splitbrain.checkers.linearizable.model import NIL, make_model
from splitbrain.checkers.linearizable.prepare import is_linearization, renumbered
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.verdict import INVALID, VALID
from tests.rotation import deep_seeds

from .calls import UNLIMITED, make_calls

KV = make_model("kv")
MIXES = [
    ("read", "append"),
    ("read", "read", "append", "append", "write"),
    ("read", "append", "write", "write", "cas"),
    ("read", "write", "cas"),
    ("read", "write", "cas", "cas", "not"),
    ("read", "append", "append", "write", "cas", "not"),
]
UPDATES = ("write", "append", "cas")
OVERLAPPING = ["a", "b", "ab", "ba", "aa", "abc", "c", "bc", "1", "12", "2", ""]


def simulated(rng, model, kinds, values, *, count, clients, crash):
    """Return the spans of linearizable calls, and every state.  A rejected cas is a mismatch."""
    states, spans = [model.init()], []
    for point in range(count):
        begin, end = (point + side * rng.expovariate(2 / clients) for side in (-1, 1))
        kind, state = rng.choice(kinds), states[-1]
        if kind in ("cas", "not"):
            old = rng.choice([state, rng.choice(states[-clients:])])
            action = ("cas", old, values(kind)) if old == state else ("not", old)
        else:
            action = (kind, state if kind == "read" else values(kind))
        is_crashed = action[0] not in ("read", "not") and rng.random() < crash
        if not is_crashed or rng.random() < 0.5:
            states.append(model.step(state, action))
        if action[0] != "not" or "not" in kinds:
            spans.append((begin, None if is_crashed else end, action))
    return spans, states


def calls_from(spans):
    times = sorted(time for span in spans for time in span[:2] if time is not None)
    index = {None: None} | {time: number for number, time in enumerate(times)}
    return make_calls(*sorted((index[b], index[e], action) for b, e, action in spans))


def corrupt(rng, spans, states):
    """Move one call in time, or change the value that it observed."""
    number = rng.randrange(len(spans))
    begin, end, action = spans[number]
    if action[0] in ("write", "append") or rng.random() < 0.2:
        begin = rng.uniform(0, len(spans))
        end = begin + rng.random()
    else:
        value = rng.choice(states)
        appended = [other[1] for _, _, other in spans if other[0] == "append"]
        if appended and rng.random() < 0.4:
            value = KV.step(value, ("append", rng.choice(appended)))
        elif action[0] == "cas" and rng.random() < 0.3:
            value = rng.choice(spans)[2][-1]
        action = (action[0], value, *action[2:])
    spans[number] = (begin, end, action)


def decided(calls, model, searched):
    """Return the outcome, after resuming each search at every step.  List the searched calls."""

    def search(few, budget, steps_max):
        searched.append(few)
        return check_depth_first(few, model, budget, steps_max)

    outcome = check_chains(calls, model, partial(search, budget=UNLIMITED, steps_max=1))
    while outcome is not None and outcome.resume is not None:
        outcome = outcome.resume(UNLIMITED, outcome.explored + 1)
    return outcome


def compare(seed, reused=()):
    """Compare the engines on one history.  Return the engine and verdict, if there is one."""
    rng = random.Random(seed)
    model = make_model("kv", initial=rng.choice([None, None, "", "a", 1]))
    pool = [f"{number};" for number in range(20)] if seed % 2 else OVERLAPPING[:]
    rng.shuffle(pool)
    repeats = rng.choice([0.1, 0.1, 0.7])

    def values(kind):
        if kind != "append" and rng.random() < repeats:
            return rng.choice([NIL, NIL, 1, 12, "a"])
        if reused and rng.random() < 0.3:
            return rng.choice(reused)
        return rng.choice(pool) if rng.random() < 0.05 else pool.pop()

    shape = {"count": rng.randint(2, 11), "clients": rng.randint(1, 5)}
    crash = rng.choice([0, 0.2, 0.5])
    spans, states = simulated(rng, model, rng.choice(MIXES), values, crash=crash, **shape)
    for _ in range(rng.randrange(4) if spans else 0):
        corrupt(rng, spans, states)
    calls = calls_from(spans)
    outcome = decided(calls, model, [])
    if outcome is None:
        return None

    def reference(some):
        return check_reference(renumbered(some), model, UNLIMITED).verdict

    assert outcome.verdict == reference(calls), seed
    if outcome.verdict == VALID:
        assert is_linearization(calls, outcome.order, model), seed
        assert final_states(calls, model, outcome)
    elif outcome.failed_at is None:
        some = [calls[number] for number in outcome.blamed]
        assert reference(some) == INVALID, seed
        # Shrinking must not be able to find a violation that only the omitted calls explain.
        for observer in (call for call in some if call.action[0] == "read"):
            alone = [call for call in some if call is observer or call.action[0] in UPDATES]
            whole = [call for call in calls if call is observer or call.action[0] in UPDATES]
            assert reference(alone) == VALID or reference(whole) == INVALID, seed
        last_end = max(calls[n].end for n in outcome.blamed if not calls[n].crashed)
        assert reference(call for call in calls if call.begin < last_end) == INVALID, seed
    else:
        last_end = calls[outcome.failed_at].end
        assert reference(call for call in calls if call.begin < last_end) == INVALID, seed
    return outcome.engine, outcome.verdict


@pytest.mark.parametrize("count", [2_000, pytest.param(200_000, marks=pytest.mark.deep)])
def test_chains_agree_with_the_reference(count):
    verdicts = Counter(map(compare, range(count)))
    assert verdicts["zones", VALID] > 0.4 * count
    assert verdicts["zones", INVALID] > 0.2 * count
    assert verdicts["jit", VALID] > 0.03 * count
    assert verdicts["jit", INVALID] > 0.003 * count
    assert verdicts[None] > 0.02 * count


@pytest.mark.parametrize("seeds", [range(600), *deep_seeds(range(600, 100_000))])
def test_repeated_and_empty_updates_agree_with_the_reference(monkeypatch, seeds):
    monkeypatch.setattr(chains, "_DISTINCT_MIN", 0)
    reused = [[""], ["x;"], ["", "x;", "y;"]]
    verdicts = Counter(compare(seed, reused[seed % 3]) for seed in seeds)
    assert verdicts["jit", VALID] > 0.15 * len(seeds)
    assert verdicts["jit", INVALID] > 0.03 * len(seeds)


@pytest.mark.parametrize(
    ("kinds", "value", "positions"),
    [
        (("read", "write"), "0;", range(150)),
        (("read", "write", "cas"), "0;", range(200, 250)),
        (MIXES[1], "", range(0, 500, 50)),
        (MIXES[1], "0;", range(0, 500, 50)),
    ],
)
def test_some_equal_values_do_not_send_every_call_to_the_search(kinds, value, positions):
    values = (value if number in positions else f"<{number}>" for number in range(800))
    spans, _ = simulated(
        random.Random(1), KV, kinds, lambda kind: next(values), count=800, clients=10, crash=0
    )
    calls, searched = calls_from(spans), []
    assert is_linearization(calls, decided(calls, KV, searched).order, KV)
    assert sum(map(len, searched)) < 0.8 * len(calls)


@pytest.mark.parametrize("count", [1_000, pytest.param(20_000, marks=pytest.mark.deep)])
def test_deletes_with_mismatches_agree_with_the_reference(count):
    searches = Counter()
    for seed in range(count):
        rng = random.Random(seed)
        spans, states = with_deletes(
            rng, count=rng.randint(6, 14), clients=rng.randint(2, 6), crash=rng.choice([0, 0.3])
        )
        for _ in range(rng.randrange(3)):
            corrupt(rng, spans, states)
        calls, searched = calls_from(spans), []
        outcome = decided(calls, KV, searched)
        if searched:
            assert outcome.verdict == check_reference(calls, KV, UNLIMITED).verdict, seed
            if outcome.verdict == VALID:
                assert is_linearization(calls, outcome.order, KV), seed
                assert set(outcome.needed) == {n for n in outcome.order if calls[n].crashed}
            searches[len(searched), outcome.verdict] += 1
    for method in (1, VALID), (1, INVALID), (2, VALID), (3, INVALID):
        assert searches[method] > count / 2_000, searches


def with_deletes(rng, **shape):
    numbers = iter(range(10_000))

    def values(kind):
        return NIL if kind == "write" and rng.random() < 0.6 else f"<{next(numbers)}>"

    kinds = ("read", "append", "write", "write", "cas", "not")
    return simulated(rng, KV, kinds, values, **shape)


@pytest.mark.parametrize(("clients", "crash"), [(5, 0.03), (20, 0)])
def test_deletes_with_mismatches_need_no_search_of_appends(clients, crash):
    spans, _ = with_deletes(random.Random(1), count=1_500, clients=clients, crash=crash)
    calls, searched = calls_from(spans), []
    assert is_linearization(calls, decided(calls, KV, searched).order, KV)
    assert not any(call.action[0] == "append" for few in searched for call in few)


@pytest.mark.parametrize("kinds", MIXES)
@pytest.mark.parametrize("crash", [0, 0.05])
def test_fifty_clients_need_no_search(kinds, crash):
    rng, numbers = random.Random(1), iter(range(10_000))
    spans, states = simulated(
        rng, KV, kinds, lambda kind: f"<{next(numbers)}>", count=2_000, clients=50, crash=crash
    )
    calls = calls_from(spans)
    assert is_linearization(calls, check_chains(calls, KV).order, KV)
    stale = calls_from([*spans, (1_500.1, 1_500.2, ("read", states[500]))])
    assert check_chains(stale, KV).verdict == INVALID


@pytest.mark.parametrize(
    ("appended", "read", "verdict"),
    [
        (["1,", "11,"], "11,1,", VALID),
        (["a", "b", "ab"], "ba", INVALID),
        (["a", "b", "ab"], "ab", None),
        (["a", "a"], "aa", None),
        (["a"], "aa", INVALID),
    ],
)
def test_only_a_string_with_two_origins_needs_a_search(appended, read, verdict):
    spans = [(number, 10 + number, ("append", text)) for number, text in enumerate(appended)]
    outcome = check_chains(make_calls(*spans, (20, 21, ("read", read))), KV)
    assert (outcome and outcome.verdict) == verdict
