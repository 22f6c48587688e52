"""Sweeps of a worker with a lease of five minutes, and the rule for looking ahead."""

import asyncio
import shutil
from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import pytest

from splitbrain.nemesis.triggers.call_points import AFTER, CallPoint, Name
from splitbrain.substrates.sandbox.messages import ClockUsage
from splitbrain.substrates.sandbox.skipping.service import unsupported
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.sweeps.attempts.pending import is_unfinished, missing_work, reactions_in
from splitbrain.sweeps.attempts.waiting import AttemptWaits
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.timing import Timing
from tests.sweeps.test_sweeps import require

VERDICTS = {
    "late_duplicate": "failure INVALID: .*passed until the application worked again, after 5 min",
    "slow_recovery": "VALID: .*at the slowest, it recovered after 5 min",
    "missed_bound": "failure INVALID: added_once failed after a kill",
    "kept_bound": "VALID: .*no timer fires later than 6 min 40 s",
    "each_attempt_begins_at_the_real_time": "VALID: ",
    "slow_job": "VALID: .*recovered after 7 min",
    "slow_job_with_a_bound": "VALID: .*recovered after 5 min",
    "endless_job": "failure UNKNOWN: .*without any fault, but the application was still working",
    "slow_job_without_skipping": "failure UNKNOWN: .*over 20 s could not be awaited",
    "expiring_result": "VALID: .*without any fault, the check stops passing after",
    "result_that_expires_before_a_recovery": "failure UNKNOWN: .*known to pass for only",
    "repetition_without_a_fault": "failure UNKNOWN: .*INCRBY total is made",
    "damage_without_a_fault": "failure UNKNOWN: .*after 15 min.*DECRBY total is made",
    "damage_by_a_poll": "failure UNKNOWN: .*the application keeps changing queue:total",
    "loss_between_slow_polls": "failure INVALID: added_once failed without any fault",
    "timer_after_a_retry": "failure INVALID: .*worked again, after 10 min",
    "late_write": "VALID: .*1 write long after the test, such as worker->queue INCRBY reports",
    "periodic_write_in_one_recording": "VALID: .*1 fault at calls that vary",
    "busy_thread": "failure UNKNOWN: .*still missing after 20 s.* of worker is hardly ever idle",
    "no_skipping": "failure UNKNOWN: .*still missing after 20 s.*next +set recovery_s",
    "no_skipping_with_a_bound": "failure INVALID: added_once failed after a kill",
    "fenced_write": "VALID: .*pauses",
    "unfenced_write": "failure INVALID: .*held for 5 min.* until worker-. had made the same call",
    "unfenced_write_beside_a_similar_job": "failure INVALID: first_added_once .*held for 5 min",
    "unfenced_second_script": "failure INVALID: added_once failed after a pause",
    "job_that_kills_twice": "failure INVALID: added_once failed after .*kills",
}


@pytest.mark.processes
@pytest.mark.skipif(not find_program("redis-server"), reason="requires Redis")
@pytest.mark.skipif(bool(unsupported()), reason="this machine cannot skip idle time")
@pytest.mark.deep_except("late_duplicate")
@pytest.mark.timeout(900)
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


NAMES = {TAKE.name, FINISH.name}
TIMING = Timing(work=Counter(NAMES), names=NAMES)


@pytest.mark.parametrize(
    ("calls", "expected"),
    [
        ([TAKE, FINISH], False),
        ([TAKE], True),
        ([TAKE, write("finish", "lost-reply")], True),
        ([TAKE, write("finish", "lost-reply"), FINISH], False),
        ([TAKE, write("finish", "kill")], False),
        ([TAKE, write("finish", "kill", outcome="")], True),
    ],
)
def test_work_is_unfinished_until_each_usual_write_has_succeeded(calls, expected):
    assert is_unfinished(calls, TIMING) == expected


def test_a_write_that_is_also_a_routine_counts_as_made_only_after_the_work_has_resumed():
    timing = Timing(work=Counter(NAMES), names=NAMES, routines={FINISH.kind})
    killed = write("take", "kill")
    assert is_unfinished([killed], timing)
    assert not is_unfinished([killed, TAKE], timing, late_calls=[TAKE])


def test_attempts_share_a_look_ahead_only_if_the_programs_have_gone_through_the_same():
    def reaction(*calls):
        return frozenset(reactions_in([*calls, TAKE, FINISH], TIMING))

    assert reaction(write("take", "kill", "")) == reaction(write("finish", "kill", ""))
    assert not reaction()
    others = [
        reaction(),
        reaction(TAKE),
        reaction(write("schedule a retry")),
        reaction(write("take", "kill", "")),
        reaction(write("take", "dropped-request", "")),
        reaction(write("take", "read-only", "")),
        reaction(write("finish", "dropped-request", "")),
    ]
    assert len(set(others)) == len(others)


@pytest.mark.parametrize(
    ("speeds", "may_give_up", "obstacle"),
    [([1, 1, 1], True, "busy"), ([1, 1, 100, 1, 1], True, ""), ([1, 1, 1], False, "")],
)
def test_only_lasting_slowness_ends_the_skipping(speeds, may_give_up, obstacle, monkeypatch):
    clock = SimpleNamespace(is_started=True, obstacle="", real_s=0, skipped_s=0)
    clock.usage = lambda: ClockUsage(clock.skipped_s, clock.real_s, "busy")
    remaining = iter(speeds)

    async def skip(*_):
        clock.real_s += 11
        clock.skipped_s += 11 * next(remaining)

    clock.skip = skip
    monkeypatch.setattr("splitbrain.sweeps.attempts.waiting.real_time_s", lambda: clock.real_s)
    waits = AttemptWaits(
        clock, SimpleNamespace(active_s=0, began_ns=0), may_give_up=may_give_up
    )
    for _ in speeds:
        asyncio.run(waits.wait(5))
    assert waits.obstacle == obstacle


def test_a_race_that_has_only_taken_another_branch_leaves_no_work_missing():
    assert not missing_work([write("take", "overtake"), TAKE], TIMING)
    assert missing_work([write("take", "overtake")], TIMING)
    assert missing_work([write("take", "kill"), TAKE], TIMING)
