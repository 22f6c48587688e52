"""The check during a run, compared with the check of the whole history."""

import pytest

from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.ongoing import OngoingCheck
from splitbrain.checkers.linearizable.synthetic import HistoryProfile, synthetic
from splitbrain.checkers.verdict import INVALID
from splitbrain.env.random import Random
from splitbrain.history.history import History
from tests.rotation import deep_seeds

from .calls import UNLIMITED
from .test_linearizable_engines import MODEL, histories


def event_of_violation(history, every):
    """Return the number of events after which a violation was found, or None."""
    check = OngoingCheck(MODEL)
    for number, op in enumerate(history, start=1):
        check.add(op)
        if (number % every == 0 or number == len(history)) and check.broken_key():
            return number
    return None


def compare(seed):
    """Return whether each of a seed's histories is invalid, and whether that was found early."""
    verdicts = []
    for history in histories(seed, 60):
        final_verdict = LinearizableChecker(MODEL).check(history, {}, UNLIMITED).verdict
        violation_event = event_of_violation(history, 1 + seed % 7)
        if violation_event is not None:
            so_far = LinearizableChecker(MODEL).check(
                History(list(history)[:violation_event]), {}, UNLIMITED
            )
            assert (final_verdict, so_far.verdict) == (INVALID, INVALID), seed
        verdicts.append((final_verdict == INVALID, violation_event is not None))
    return verdicts


def test_early_violations_are_real():
    verdicts = [verdict for seed in range(80_000, 80_130) for verdict in compare(seed)]
    missed, found = verdicts.count((True, False)), verdicts.count((True, True))
    assert found > 80
    assert missed < found / 20


@pytest.mark.parametrize("seeds", deep_seeds(range(300_000, 303_000)))
def test_no_false_alarm_in_many_histories(seeds):
    assert sum(len(compare(seed)) for seed in seeds) > 2.8 * len(seeds)


def test_checked_operations_are_discarded():
    shape = HistoryProfile(
        calls=20_000, processes=4, keys=2, functions=("read", "write", "cas"), values=5
    )
    history = synthetic(Random(2).stream("ongoing"), shape)
    check, operations_max = OngoingCheck(MODEL), 0
    for number, op in enumerate(history):
        check.add(op)
        if number % 200 == 0:
            assert check.broken_key() is None
            operations_max = max(
                operations_max, *(len(key.operations) for key in check._keys.values())
            )
    assert operations_max < 1000
