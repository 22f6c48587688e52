"""Sweeps of a worker with a lease of five minutes, and the rule for looking ahead."""

import shutil
from collections import Counter
from pathlib import Path

import pytest

from splitbrain.nemesis.triggers.call_points import AFTER, CallPoint, Name
from splitbrain.substrates.sandbox.skipping.service import unsupported
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.sweeps.attempts.pending import may_be_pending
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.timing import Timing
from tests.sweeps.test_sweeps import require

VERDICTS = {
    "late_duplicate": "failure INVALID: .*passed until the application worked again, after 5 min",
    "slow_recovery": "VALID: .*at the slowest, it recovered after 5 min",
    "missed_bound": "failure INVALID: added_once failed after a kill",
    "kept_bound": "VALID: .*no timer fires later than 6 min 40 s",
    "slow_job": "VALID: .*recovered after 7 min",
    "expiring_result": "VALID: .*without any fault, the check stops passing after",
    "result_that_expires_before_a_recovery": "failure UNKNOWN: .*known to pass for only",
    "repetition_without_a_fault": "failure UNKNOWN: .*INCRBY total is repeated",
    "late_write": "VALID: .*1 write long after the test, such as worker->queue INCRBY reports",
    "busy_thread": "failure UNKNOWN: .*still missing after 20 s.* of worker is hardly ever idle",
    "no_skipping": "failure UNKNOWN: .*still missing after 20 s.*next +set recovery_s",
    "no_skipping_with_a_bound": "failure INVALID: added_once failed after a kill",
    "fenced_write": "VALID: .*pauses",
    "unfenced_write": "failure INVALID: .*held for 5 min.* until worker-. had made the same call",
    "job_that_kills_twice": "failure INVALID: added_once failed after .*kills",
}


@pytest.mark.processes
@pytest.mark.skipif(not find_program("redis-server"), reason="requires Redis")
@pytest.mark.skipif(bool(unsupported()), reason="this machine cannot skip idle time")
@pytest.mark.deep_except("late_duplicate")
@pytest.mark.parametrize("name", VERDICTS)
def test_verdict(name, tmp_path):
    for file in ("leases.py", "leaseholder.py"):
        shutil.copy(Path(__file__).with_name(file), tmp_path)
    (tmp_path / "pytest.ini").touch()
    require(tmp_path, {name: VERDICTS[name]}, file="leases.py")


def write(signature, fault="", outcome="data"):
    name = Name("worker", "queue", signature)
    return Observed(
        name=name,
        node="worker-1",
        target="queue-1",
        protocol="redis",
        writes=True,
        sent_ns=0,
        outcome=outcome,
        fault=fault,
        after=CallPoint(AFTER, name, outcome, 1) if outcome else None,
    )


TAKE, FINISH = write("take"), write("finish")


@pytest.mark.parametrize(
    ("calls", "has_recovered", "is_pending"),
    [
        ([TAKE, FINISH], False, False),
        ([TAKE], False, True),
        ([TAKE, write("finish", "lost-reply")], False, True),
        ([TAKE, write("finish", "lost-reply"), FINISH], False, False),
        ([TAKE, write("finish", "kill")], True, False),
        ([TAKE, write("finish", "kill", outcome="")], True, True),
        ([TAKE, write("schedule a retry"), FINISH], False, True),
        ([TAKE, write("schedule a retry"), FINISH], True, False),
    ],
)
def test_only_finished_work_spares_the_look_ahead(calls, has_recovered, is_pending):
    names = {TAKE.name, FINISH.name}
    timing = Timing(work=Counter(names), names=names)
    assert may_be_pending(calls, timing, has_recovered=has_recovered) == is_pending


def test_a_write_that_is_also_a_routine_counts_as_made_only_after_the_work_has_resumed():
    names = {TAKE.name, FINISH.name}
    timing = Timing(work=Counter(names), names=names, routines={FINISH.kind})
    calls = [write("take", "kill")]
    assert may_be_pending(calls, timing, has_recovered=True)
    assert not may_be_pending([*calls, TAKE], timing, has_recovered=True, late_calls=[TAKE])
