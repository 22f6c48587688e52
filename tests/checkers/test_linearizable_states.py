"""The possible states before a failing call, compared with an enumeration of all orders."""

import msgspec
import pytest

import splitbrain.checkers.linearizable.possible_states as module
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.explain import states_picture
from splitbrain.checkers.linearizable.model import NIL, make_model
from splitbrain.checkers.linearizable.possible_states import possible_states, why_not
from splitbrain.checkers.linearizable.prepare import OPEN, calls_of, is_linearization
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, broken, synthetic
from splitbrain.checkers.verdict import INVALID
from splitbrain.env.random import Random

from .calls import make_calls
from .scripts import scripted

KV = make_model("kv")
CAS = make_model("cas-register")
FUNCTIONS = [
    ("read", "write"),
    ("read", "write", "write"),
    ("read", "write", "cas"),
    ("read", "write", "cas", "cas", "delete"),
    ("read", "append"),
    ("read", "append", "write", "cas"),
]


class Deque:
    """A model outside the register family: a queue of at most two elements, whose reads dequeue."""

    name, family = "pair", None

    def init(self):
        return ()

    def step(self, state, action):
        if action[0] == "write":
            return (*state, action[1]) if len(state) < 2 else None
        return state[1:] if state and state[0] == action[1] else None

    def describe(self, action):
        return f"{action[0]} {action[1]}"


def history_of(stream):
    shape = HistoryProfile(
        calls=stream.randrange(2, 13),
        processes=stream.randrange(1, 6),
        functions=stream.choice(FUNCTIONS),
        values=stream.choice([0, 2, 3]),
        crash=stream.choice([0, 0.2, 0.4]),
        observe=stream.random() < 0.5,
    )
    return broken(stream, broken(stream, synthetic(stream, shape)))


def until(calls, end):
    """Return the calls that began before the event ``end``, leaving unfinished ones open."""
    early = [call for call in calls if call.begin < end]
    return tuple(
        msgspec.structs.replace(call, number=n, end=call.end if call.end < end else OPEN)
        for n, call in enumerate(early)
    )


def reachable(calls, model):
    """Return the state after every order of all completed calls and any of the others."""
    before = [{other.number for other in calls if other.end < call.begin} for call in calls]
    completed = {call.number for call in calls if not call.crashed}
    visited, states, todo = set(), set(), [(frozenset(), model.init())]
    while todo:
        placed, state = node = todo.pop()
        if node in visited:
            continue
        visited.add(node)
        if completed <= placed:
            states.add(state)
        for call in calls:
            if call.number not in placed and before[call.number] <= placed:
                after = model.step(state, call.action)
                if after is not None:
                    todo.append((placed | {call.number}, after))
    return states


def compare(calls, model):
    """Check the possible states, and return whether the calls are not linearizable."""
    possibilities = possible_states(calls, model, Budget(20))
    for failed in sorted((c for c in calls if not c.crashed), key=lambda call: call.end):
        prefix = until(calls, failed.end + 1)
        if check_reference(prefix, model, Budget(20)).verdict == INVALID:
            break
    else:
        assert (possibilities.failed, possibilities.states, possibilities.why) == (
            None,
            (),
            None,
        )
        return False
    prefix = until(calls, failed.end)
    assert possibilities.failed == failed.number
    assert {each.state for each in possibilities.states} == reachable(prefix, model)
    for possible, order in possibilities.states:
        assert is_linearization(prefix, order, model)
        state = model.init()
        for number in order:
            state = model.step(state, calls[number].action)
        assert state == possible
        assert failed.number not in order
        assert why_not(model, state, failed.action) is not None
    return True


@pytest.mark.parametrize("seed", range(4))
def test_states_match_an_enumeration_of_all_orders(seed):
    stream = Random(seed).stream("possible")
    invalid = 0
    for _ in range(250):
        for part in KV.split(history_of(stream)).values():
            invalid += compare(calls_of(part, KV), KV)
    assert invalid >= 40, "too few invalid histories for a meaningful test"


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(100, 120))
def test_states_match_an_enumeration_of_all_orders_for_more_seeds(seed, monkeypatch):
    monkeypatch.setattr(module, "STRINGS_MAX", module.CONFIGURATIONS_MAX)
    test_states_match_an_enumeration_of_all_orders(seed)


def test_states_are_correct_for_a_non_register_model():
    """The search must not use reductions that hold only for registers."""
    invalid = 0
    stream = Random(4).stream("possible-other")
    for _ in range(120):
        history = synthetic(stream, HistoryProfile(calls=7, processes=4, crash=0.2, values=2))
        invalid += compare(calls_of(history, KV), Deque())
    assert invalid >= 20


def test_impossible_observations_that_are_not_shown_are_skipped():
    """There are two stale reads, and only the second is shown."""
    calls = make_calls(
        (0, 1, ("write", 1)),
        (2, 3, ("write", 2)),
        (4, 5, ("read", 1)),
        (6, 7, ("write", 3)),
        (8, 9, ("read", 2)),
    )
    assert possible_states(calls, CAS, Budget(5)).failed == 2
    possibilities = possible_states(calls, CAS, Budget(5), about={1, 3, 4})
    assert (
        possibilities.failed,
        possibilities.left_out,
        [each.state for each in possibilities.states],
    ) == (4, (2,), [3])
    assert possible_states(calls, CAS, Budget(5), about={3, 4}).failed == 4
    # A cas changes the state, so it cannot be skipped.
    calls = make_calls((0, 1, ("cas", 7, 8)), (2, 3, ("read", 9)))
    assert possible_states(calls, CAS, Budget(5), about={1}).failed == 0


def test_forty_indeterminate_writes_are_cheap():
    writes = [(n, None, ("write", n)) for n in range(1, 41)]
    calls = make_calls((0, 0.5, ("write", 0)), *writes, (60, 61, ("read", "never")))
    possibilities = possible_states(calls, CAS, Budget(5))
    assert (possibilities.failed, len(possibilities.states)) == (41, 41)


@pytest.mark.parametrize(
    ("count", "seconds", "most", "why", "expected_text"),
    [
        (14, 0.05, 10**9, "time", "ran out of time"),
        (10, 10, 100, "size", "too many possible orders"),
    ],
)
def test_search_stops_at_its_limits_and_reports_which(
    monkeypatch, count, seconds, most, why, expected_text
):
    monkeypatch.setattr(module, "CONFIGURATIONS_MAX", most)
    monkeypatch.setattr(module, "STRINGS_MAX", most)
    appends = [(n, 100 + n, ("append", str(n))) for n in range(count)]
    calls = make_calls(*appends, (90, 95, ("read", "never")))
    possibilities = possible_states(calls, KV, Budget(seconds))
    assert (possibilities.failed, possibilities.states, possibilities.why) == (None, (), why)
    picture = states_picture(calls, calls, calls, KV, Budget(seconds))
    assert picture["states"] == []
    assert expected_text in picture["unstated"]


@pytest.mark.parametrize(
    ("model", "state", "action", "reason"),
    [
        (KV, 3, ("read", 5), "read 5 needs the value 5, but it is 3"),
        (KV, NIL, ("read", "a"), 'read "a" needs the value "a", but it is nil'),
        (KV, 3, ("cas", 2, 4), "cas 2 to 4 needs the value 2, but it is 3"),
        (KV, 2, ("not", 2), "a cas from 2 can fail only if the value is not 2, but it is 2"),
        (KV, 2, ("write", 2), None),
        (Deque(), (1,), ("read", 2), "read 2 is impossible in state [1]"),
    ],
)
def test_reason_why_an_action_is_impossible(model, state, action, reason):
    assert why_not(model, state, action) == reason


# --- diagram data -------------------------------------------------------------------------------


def picture_of(script):
    """Return the diagram data of the script's only anomaly."""
    history = scripted(script, key="x")
    (anomaly,) = LinearizableChecker("cas-register").check(history, {}, Budget(10)).anomalies
    return {name: item for name, item in anomaly.picture.items() if name != "ops"}


def test_diagram_data_of_a_stale_read():
    because = "read 3 needs the value 3, but it is"
    assert picture_of("0 write 3, 5 write? 7, 1 write 9, 4 read 9, 7 read 3") == {
        "hidden": 0, "op": 9, "scope": "whole", "calls": 5, "left_out": 0, "more_states": 0,
        "order": [[0, "3"], [4, "9"], [6, "9"]],
        "states": [
            {"state": "9", "order": [0, 4, 6], "earlier": 0, "open": [], "more_next": 0,
             "next": [{"op": 8, "what": "read 3", "why": f"{because} 9"},
                      {"op": 2, "what": "write 7", "leads": "7"}]},
            {"state": "7", "order": [0, 4, 6, 2], "earlier": 0, "more_next": 0,
             "open": [{"op": 2, "what": "write 7", "crashed": True}],
             "next": [{"op": 8, "what": "read 3", "why": f"{because} 7"}]},
        ],
        "why": [f"{because} 9", f"{because} 7"],
    }  # fmt: skip


def test_diagram_data_of_a_lost_write_and_an_impossible_cas():
    picture = picture_of("write 1, write 2, read 1, read 1")
    assert picture["order"] == [[0, "1"], [2, "2"]]
    assert [state["state"] for state in picture["states"]] == ["2"]
    assert picture["why"] == ["read 1 needs the value 1, but it is 2"]
    assert (picture["op"], picture["left_out"]) in ((5, 0), (7, 1))
    picture = picture_of("0 write 3, 1 cas 2>4 .., 2 write! 2, 1 ok")
    assert picture["states"][0]["state"] == "3"
    assert picture["why"] == ["cas 2 to 4 needs the value 2, but it is 3"]


def test_states_fall_back_to_the_shrunk_calls():
    """The first failing call of the whole history is a cas that is not shown and cannot be skipped."""
    whole = make_calls(
        (0, 1, ("cas", 7, 8)), (2, 3, ("write", 1)), (4, 5, ("write", 2)), (6, 7, ("read", 1))
    )
    few = tuple(msgspec.structs.replace(call, number=n) for n, call in enumerate(whole[1:]))
    picture = states_picture(whole, few, few, CAS, Budget(5))
    assert (picture["scope"], picture["op"], picture["calls"]) == ("few", 6, 3)
    assert picture["why"] == ["read 1 needs the value 1, but it is 2"]
