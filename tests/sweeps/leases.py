"""A user's sweeps of ``leaseholder.py``. ``test_timers.py`` runs them, and checks each verdict."""

import contextlib
import itertools
import time
from pathlib import Path

import pytest
import redis

import splitbrain as sb

pytestmark = pytest.mark.sweep(
    depth="writes", faults=["kill"], exclude="client->queue", controls=False, startup=False
)
ONLY_THE_TOTAL = ["client->queue", "SET lease", "LPOP jobs"]
BEGAN_S = time.time()  # noqa: TID251
ATTEMPTS = itertools.count(1)
UNTRACED = {"SPLITBRAIN_RECORD_CONNECTIONS": "0"}


def stack(*traits, **settings):
    worker = sb.Service(command=["{python}", "leaseholder.py", *traits], **settings)
    services = {"queue": sb.Service("redis"), "worker": worker}
    return sb.Stack(services, env={"QUEUE": "{queue}"}, directory=Path(__file__).parent)


def add_once(sweep, job="job"):
    with contextlib.closing(redis.from_url(sweep.url("queue"))) as queue:
        sweep.act(lambda: queue.rpush("jobs", job))

        @sweep.eventually
        def added_once():
            assert queue.get("total") == b"1"


@pytest.mark.sweep(stack())
def test_slow_recovery(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("two-steps"), exclude=ONLY_THE_TOTAL)
def test_late_duplicate(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack(), recovery_s=60)
def test_missed_bound(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack(), recovery_s=400)
def test_kept_bound(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack(), exclude=["client->queue", "SET lease"])
def test_each_attempt_begins_at_the_real_time(sweep):
    assert time.time() < BEGAN_S + 1800  # noqa: TID251
    add_once(sweep)


@pytest.mark.sweep(stack("slow"))
def test_slow_job(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("slow"), exclude=ONLY_THE_TOTAL, recovery_s="20m", minutes=4)
def test_slow_job_with_a_bound(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("endless"))
def test_endless_job(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("slow", env=UNTRACED))
def test_slow_job_without_skipping(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("expires"))
def test_expiring_result(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("two-steps", "expires-soon"), exclude=ONLY_THE_TOTAL)
def test_result_that_expires_before_a_recovery(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("two-steps", "repeats"), exclude=ONLY_THE_TOTAL)
def test_repetition_without_a_fault(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("undoes"), exclude=ONLY_THE_TOTAL)
def test_damage_without_a_fault(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("two-steps", "reaps"), exclude=ONLY_THE_TOTAL)
def test_damage_by_a_poll(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("drops", "polls-slowly"))
def test_loss_between_slow_polls(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("forgets-timer"), exclude=ONLY_THE_TOTAL, faults=["dropped-request"])
def test_timer_after_a_retry(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("reports"), exclude=ONLY_THE_TOTAL)
def test_late_write(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("locks"), exclude=ONLY_THE_TOTAL)
def test_periodic_write_in_one_recording(sweep):
    add_once(sweep, "coincidence" if next(ATTEMPTS) == 3 else "job")


@pytest.mark.sweep(stack("spins"), exclude=ONLY_THE_TOTAL)
def test_busy_thread(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack(env=UNTRACED), exclude=ONLY_THE_TOTAL)
def test_no_skipping(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack(env=UNTRACED), recovery_s=2)
def test_no_skipping_with_a_bound(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack(nodes=2), faults=["pause"])
def test_fenced_write(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("unfenced", nodes=2), faults=["pause"])
def test_unfenced_write(sweep):
    add_once(sweep)


@pytest.mark.sweep(
    stack("two-accounts", nodes=2),
    faults=["pause"],
    occurrences=1,
    exclude=["client->queue", "SET lease*"],
)
def test_unfenced_write_beside_a_similar_job(sweep):
    with contextlib.closing(redis.from_url(sweep.url("queue"))) as queue:
        sweep.act(lambda: queue.mset({"due:1": 1, "due:2": 1}))

        @sweep.eventually
        def first_added_once():
            assert queue.exists("due:1", "due:2") == 0
            assert queue.get("total:1") == b"1"


@pytest.mark.sweep(stack("scripts", nodes=2), faults=["kill", "pause"])
def test_unfenced_second_script(sweep):
    add_once(sweep)


@pytest.mark.sweep(stack("gives-up"), depth="full")
def test_job_that_kills_twice(sweep):
    add_once(sweep)
