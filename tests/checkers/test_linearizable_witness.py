"""Witness orders of valid histories, checked against the reference engine."""

import pytest

from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.explain import renumbered
from splitbrain.checkers.linearizable.longest_order import keeps_order
from splitbrain.checkers.linearizable.prepare import calls_of
from splitbrain.checkers.linearizable.reference import check_reference
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.checkers.linearizable.witness import witness
from splitbrain.checkers.linearizable.zones import zones_apply, zones_order
from splitbrain.checkers.verdict import INVALID, VALID
from splitbrain.env.random import Random
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.results.verdict_text import witness_lines

from .calls import UNLIMITED
from .test_linearizable_engines import MODEL, REFERENCE_STEPS, histories


def compare(seed):
    """Check a seed's witnesses, and count them, those from zones, and the needed operations."""
    witness_count = by_zones = needed = 0
    for history in histories(seed, 14):
        calls = calls_of(history, MODEL)
        if check_reference(calls, MODEL, UNLIMITED, REFERENCE_STEPS).verdict != VALID:
            continue
        if zones_apply(calls, MODEL):
            assert keeps_order(zones_order(calls, MODEL), calls, MODEL), seed
            by_zones += 1
        result = witness(calls, MODEL, None, UNLIMITED)
        number_of = {call.invoke.index: call.number for call in calls}
        order = [number_of[index] for index, _ in result["order"]]
        assert keeps_order(order, calls, MODEL), seed
        for operation in result["uncertain"]:
            fewer = renumbered(call for call in calls if call.begin != operation["op"])
            other = check_reference(fewer, MODEL, UNLIMITED, REFERENCE_STEPS)
            assert not operation["needed"] or other.verdict == INVALID, seed
            needed += operation["needed"]
        witness_count += 1
    return witness_count, by_zones, needed


def test_each_valid_history_has_a_witness_that_lists_needed_operations():
    shown, by_zones, needed = map(sum, zip(*map(compare, range(60_000, 60_700)), strict=True))
    assert shown > 1500
    assert by_zones > 600
    assert needed > 60


@pytest.mark.deep
def test_witnesses_of_many_histories_are_correct():
    assert sum(compare(seed)[0] for seed in range(100_000, 105_000)) > 11_000


def test_witness_is_formatted_as_lines():
    def events(key, *steps):
        return [
            Op(process=process, type=kind, f=f, key=key, value=value, error=error)
            for process, f, value, end, error in steps
            for kind, error in (("invoke", None), (end, error))
        ]

    either = [(n, "write", 4, "info", "timeout: 1 s") for n in (5, 6)]
    history = History(
        [
            *events("x", (0, "write", 1, "ok", None), (1, "read", 1, "ok", None)),
            *events("y", *either, (0, "read", 4, "ok", None)),
            *events("z", (7, "write", 4, "info", None), (8, "write", 9, "info", None)),
            *events("z", (0, "read", 4, "ok", None)),
        ]
    )
    result = LinearizableChecker("register").check(history, {"witness": True}, UNLIMITED)
    assert witness_lines(result) == [
        'key "y": write 4 (outcome unknown), read 4',
        (
            "  write 4 by process 5 at event 4 (timeout) took effect in the order shown, but "
            "another valid order may exist in which that is not required"
        ),
        'key "z": write 4 (outcome unknown), read 4',
        "  valid only if write 4 by process 7 at event 10 took effect",
        'key "x": write 1, read 1',
    ]


def test_long_witness_shows_its_ends_and_needed_operations():
    shape = HistoryProfile(calls=3000, processes=5, crash=0.002)
    history = synthetic(Random(8).stream("long"), shape)
    result = LinearizableChecker("register", witness=True).check(history, {}, UNLIMITED)
    line, needed = witness_lines(result)
    assert line.count(" more ...") == line.count("(outcome unknown)") + 1
    assert len(line) < 600
    assert needed.startswith("  valid only if write ")
