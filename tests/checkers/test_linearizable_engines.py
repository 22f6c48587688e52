"""Every engine, compared with the reference engine, which tries every order."""

import time

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import decide
from splitbrain.checkers.linearizable.classify import contradiction
from splitbrain.checkers.linearizable.explain import shrink
from splitbrain.checkers.linearizable.jit import check_jit
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.prepare import calls_of, is_linearization
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, broken, synthetic
from splitbrain.checkers.linearizable.zones import check_zones
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID
from splitbrain.env.random import Random
from splitbrain.history.history import History

from .calls import UNLIMITED, make_calls, outcomes_of

MODEL = make_model("kv")
REFERENCE_STEPS = 20_000
FUNCTIONS = [
    ("read", "write"),
    ("read", "write"),
    ("read", "write", "cas"),
    ("read", "write", "cas", "cas", "delete"),
    ("read", "read", "cas"),
    ("read", "append"),
    ("read", "append", "write", "cas"),
    ("read", "append", "delete"),
]


def mismatched(history):
    """Mark failed cas calls that report no value as observed mismatches."""
    return History(
        msgspec.structs.replace(op, ext={"mismatch": True})
        if op.error == "cas-mismatch" and not op.ext
        else op
        for op in history
    )


def histories(seed, calls_max):
    """Return a linearizable history and two corrupted copies, with a shape drawn from the seed."""
    stream = Random(seed).stream("differential")
    shape = HistoryProfile(
        calls=stream.randrange(1, calls_max),
        processes=stream.randrange(1, 8),
        functions=stream.choice(FUNCTIONS),
        values=stream.choice([0, 2, 3, 5]),
        crash=stream.choice([0, 0.2, 0.5]),
        refuse=0.1,
        observe=stream.random() < 0.5,
    )
    history = synthetic(stream, shape)
    if stream.random() < 0.3:
        history = mismatched(history)
    if stream.random() < 0.3:
        history = History(list(history)[: stream.randrange(len(history))])
    once = broken(stream, history)
    return history, once, broken(stream, once)


def compare(seed, calls_max):
    """Check that all engines agree on the histories of one seed, and return the verdicts."""
    verdicts = []
    for number, history in enumerate(histories(seed, calls_max)):
        calls = calls_of(history, MODEL)
        expected = check_reference(calls, MODEL, UNLIMITED, REFERENCE_STEPS)
        if expected.verdict == UNKNOWN:
            continue  # rare, and only for larger histories; the tests require enough verdicts
        assert number > 0 or expected.verdict == VALID, (
            f"seed {seed}: linearizable by construction"
        )
        outcomes = [expected, *outcomes_of(calls, MODEL)]
        for outcome in outcomes:
            assert outcome.verdict == expected.verdict, (
                f"seed {seed}/{number}: {outcome.engine}"
            )
            if outcome.order is not None:
                assert is_linearization(calls, outcome.order, MODEL), f"seed {seed}/{number}"
            assert all(calls[n].crashed for n in outcome.needed)
        contradictory = contradiction(calls, MODEL)
        if contradictory is not None:
            few = [
                msgspec.structs.replace(calls[n], number=i)
                for i, n in enumerate(contradictory.blamed)
            ]
            assert expected.verdict == INVALID, f"seed {seed}/{number}: plain"
            assert check_jit(few, MODEL, UNLIMITED).verdict == INVALID
        if expected.verdict == INVALID and seed % 5 == 0:
            failed = next(o.failed_at for o in outcomes if o.engine == "jit")
            few, final = shrink(calls, MODEL, UNLIMITED, failed)
            assert final.verdict == INVALID
            again = check_reference(few, MODEL, UNLIMITED, REFERENCE_STEPS)
            assert again.verdict in (INVALID, UNKNOWN)
            assert len(outcomes[-1].blamed) <= 6
        verdicts.append(expected.verdict)
    return verdicts


def test_engines_agree_on_a_thousand_small_histories():
    verdicts = [v for seed in range(400) for v in compare(seed, 14)]
    assert verdicts.count(INVALID) > 130
    assert verdicts.count(VALID) > 530
    assert len(verdicts) > 1180


def test_engines_agree_on_some_larger_histories():
    verdicts = [v for seed in range(10_000, 10_250) for v in compare(seed, 26)]
    assert verdicts.count(INVALID) > 50
    assert len(verdicts) > 600


@pytest.mark.deep
def test_engines_agree_on_many_histories():
    decided = sum(len(compare(seed, 20)) for seed in range(20_000, 25_000))
    assert decided > 14_000


# --- histories that Hypothesis generates and shrinks ---------------------------------------------

VALUES = st.integers(0, 2)
TEXTS = st.sampled_from(["", "a", "b", "ab", "ba", "aa"])
MIXES = {
    "cas-register": st.one_of(
        st.tuples(st.sampled_from(["read", "write", "not"]), VALUES),
        st.tuples(st.just("cas"), VALUES, VALUES),
    ),
    "kv": st.one_of(
        st.tuples(st.sampled_from(["read", "write", "append", "append"]), TEXTS),
        st.tuples(st.just("cas"), TEXTS, TEXTS),
    ),
}


@st.composite
def drawn_calls(draw, actions):
    """Generate calls with arbitrary overlap and arbitrary results."""
    count = draw(st.integers(1, 7))
    bounds = {}
    for position, number in enumerate(draw(st.permutations([*range(count), *range(count)]))):
        bounds.setdefault(number, []).append(position)
    spans = []
    for begin, end in sorted(bounds.values()):
        action = draw(actions)
        crashed = action[0] in ("write", "cas", "append") and draw(st.booleans())
        spans.append((begin, None if crashed else end, action))
    return make_calls(*spans)


@pytest.mark.parametrize(
    ("name", "initials"), [("cas-register", [None, 0]), ("kv", [None, "", "a"])]
)
def test_engines_agree_on_generated_calls(name, initials):
    @settings(max_examples=300, deadline=None)
    @given(drawn_calls(MIXES[name]), st.sampled_from(initials))
    def agree(calls, initial):
        model = make_model(name, initial=initial)
        expected = check_reference(calls, model, UNLIMITED).verdict
        assert {outcome.verdict for outcome in outcomes_of(calls, model)} == {expected}

    agree()


EXAMPLES = {
    # The order is write 1, write 16, the second crashed write of 1 (which hides 16), and the
    # crashed cas.
    "a crashed write of the current value hides another write": (
        VALID,
        (0, None, ("write", 1)),
        (1, None, ("cas", 1, 8)),
        (2, 3, ("read", 1)),
        (4, None, ("write", 1)),
        (5, 8, ("write", 16)),
        (6, 7, ("read", 8)),
        (9, 10, ("cas", 8, 17)),
    ),
    "a failed cas saw a value that no call expects: appends": (
        VALID,
        (1, 5, ("append", "b")),
        (2, 3, ("append", "c")),
        (4, 7, ("not", "ab")),
        (8, 9, ("not", "cb")),
    ),
    "a failed cas saw a value that no call expects: a crashed cas": (
        VALID,
        (0, None, ("cas", MODEL.init(), "b")),
        (1, 2, ("append", "c")),
        (3, 4, ("not", "c")),
    ),
} | {
    f"an append does not hide an acknowledged call: {early} {inner}": (
        INVALID, (0, 3, (early, "b")), (1, 2, ("append", inner)), (4, 5, ("read", inner))
    )
    for early in ("append", "write")
    for inner in ("a", "")
}  # fmt: skip


@pytest.mark.parametrize("name", EXAMPLES)
def test_verdicts_of_examples(name):
    verdict, *spans = EXAMPLES[name]
    calls = make_calls(*spans)
    assert check_reference(calls, MODEL, Budget(5)).verdict == verdict
    assert {outcome.verdict for outcome in outcomes_of(calls, MODEL)} == {verdict}


def test_zones_that_touch_overlap():
    """Real event indexes are never equal, but equal ones would count as overlapping."""
    for begin, verdict in ((5, VALID), (6, INVALID)):
        calls = make_calls((0, 5, ("write", 1)), (begin, 9, ("read", MODEL.init())))
        assert check_zones(calls, MODEL).verdict == verdict


# --- limits --------------------------------------------------------------------------------------


@pytest.mark.parametrize("crash", [0, 0.01, 0.1])
def test_thirty_clients_with_few_values_are_decided(crash):
    """Nearly every order is possible, so no search can try them all."""
    cas = ("read", "write", "cas")
    shape = HistoryProfile(calls=1500, processes=30, functions=cas, values=5, crash=crash)
    history = synthetic(Random(3).stream("hard"), shape)
    calls = calls_of(history, MODEL)
    outcome = decide(calls, MODEL, "auto", UNLIMITED, 100_000)
    assert outcome.verdict == VALID
    assert is_linearization(calls, outcome.order, MODEL)
    last = max(call.completion.index for call in calls if call.action[0] == "read")
    changed = msgspec.structs.replace(history[last], value="never written")
    calls = calls_of(history.with_ops({last: changed}), MODEL)
    outcome = decide(calls, MODEL, "auto", UNLIMITED, 100_000)
    assert outcome.verdict == INVALID
    assert calls[outcome.failed_at].end == last


@pytest.mark.parametrize("engine", ["jit", "wgl", "reference"])
def test_engines_respect_their_limits(engine):
    shape = HistoryProfile(
        calls=1500, processes=30, functions=("read", "append", "delete"), values=3, crash=0.02
    )
    calls = calls_of(synthetic(Random(3).stream("hard"), shape), MODEL)
    began = time.process_time()
    outcome = decide(calls, MODEL, engine, Budget(1.0))
    spent = time.process_time() - began
    assert (outcome.verdict, outcome.why) == (UNKNOWN, "time")
    assert spent < 1.5  # CPU time, so other load on the machine does not matter
    outcome = decide(calls[:400], MODEL, engine, Budget(60, megabytes=0.5))
    assert (outcome.verdict, outcome.why) == (UNKNOWN, "memory")
    outcome = decide(calls[:400], MODEL, engine, Budget(60), 500)
    assert (outcome.verdict, outcome.why) == (UNKNOWN, "steps")
    assert outcome.explored < 2000


def test_register_with_10_000_operations_is_decided():
    shape = HistoryProfile(calls=10_000, processes=30, crash=0.05)
    calls = calls_of(synthetic(Random(4).stream("long"), shape), MODEL)
    outcome = decide(calls, MODEL, "auto", Budget(5))
    assert (outcome.verdict, outcome.engine) == (VALID, "zones")
