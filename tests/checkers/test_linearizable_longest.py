"""The longest order, compared with the reference engine on every prefix of small histories."""

import pytest

from splitbrain import LinearizableChecker, SequentialObject
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.longest_order import calls_until
from splitbrain.checkers.linearizable.model import make_model
from splitbrain.checkers.linearizable.prepare import calls_of, is_linearization
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, broken, synthetic
from splitbrain.checkers.verdict import INVALID, VALID
from splitbrain.env.random import Random
from splitbrain.errors import RequestError
from splitbrain.history.history import History

from .calls import UNLIMITED
from .scripts import scripted

MODEL = make_model("kv")


@pytest.mark.parametrize("engine", ["auto", "wgl", "reference"])
def test_order_ends_before_the_first_impossible_operation(engine):
    misfits = 0
    for seed in range(60):
        stream = Random(seed).stream("longest")
        functions = stream.choice([("read", "write"), ("read", "write", "cas")])
        values = stream.choice([0, 3])
        shape = HistoryProfile(
            calls=12, processes=4, functions=functions, values=values, crash=0.2
        )
        history = broken(stream, synthetic(stream, shape))
        (part,) = MODEL.split(history).values()
        calls = calls_of(part, MODEL)
        result = LinearizableChecker(MODEL, engine=engine).check(history, {}, UNLIMITED)
        operations, misfit = result.longest_order(budget=UNLIMITED)
        ends = sorted(call.end for call in calls if not call.crashed)
        fitting = [
            end
            for end in ends
            if check_reference(calls_until(calls, end, MODEL), MODEL, UNLIMITED).verdict
            == VALID
        ]
        assert (misfit is None) == (result.verdict == VALID) == (fitting == ends), seed
        if misfit is not None:
            misfits += 1
            assert misfit[1].index == ends[len(fitting)], seed
        prefix = calls_until(calls, fitting[-1] if fitting else -1, MODEL)
        number_of = {call.begin: call.number for call in prefix}
        order = [number_of[invoke.index] for invoke, _ in operations]
        assert is_linearization(prefix, order, MODEL), seed
    assert misfits > 10


class Tickets(SequentialObject):
    name, initial = "tickets", 0

    def apply(self, state, f, value):
        return state + 1, state + 1


def test_custom_model_names_the_impossible_operation():
    history = scripted("take 1, take 2, take 2, take 4, take 5")
    result = LinearizableChecker(Tickets()).check(history, {}, Budget(5))
    assert result.verdict == INVALID
    assert result.anomalies[0].blamed == 5
    operations, misfit = result.longest_order()
    assert [completion.value for _, completion in operations] == [1, 2]
    assert misfit == (history[4], history[5])
    with pytest.raises(RequestError, match="no key 'x'"):
        result.longest_order("x")


def test_an_empty_history_has_an_empty_order():
    result = LinearizableChecker("register").check(History(), {}, Budget(5))
    assert result.longest_order() == ((), None)
