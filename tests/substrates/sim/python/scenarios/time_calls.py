# ruff: noqa: TID251
"""Scenarios for clocks, dates and randomness."""

import copy
import datetime as dt
import decimal
import email.utils
import logging
import os
import pickle
import random
import sched
import secrets
import sys
import time
import uuid
import warnings
import zoneinfo

from observe import BRIEF_S, attempt, main, scenario

CLOCKS = ("time", "monotonic", "perf_counter")
MOMENT = dt.datetime(2024, 2, 29, 12, 30, 15, 5, dt.UTC)


def is_now(timestamp):
    return abs(timestamp - time.time()) < 60


@scenario
def timeouts_of_any_real_type():
    yield sys.version_info < (3, 15) or attempt(time.sleep, decimal.Decimal("0.001"))


@scenario
def clocks_advance():
    for name in CLOCKS:
        seconds, nanoseconds = getattr(time, name), getattr(time, f"{name}_ns")
        before = seconds()
        time.sleep(BRIEF_S)
        yield type(before), type(nanoseconds()), seconds() - before >= BRIEF_S * 0.99
        yield abs(nanoseconds() / 1e9 - seconds()) < 60, time.get_clock_info(name).monotonic
    yield is_now(time.clock_gettime(time.CLOCK_REALTIME)), attempt(time.clock_gettime, 12345)
    yield abs(time.clock_gettime_ns(time.CLOCK_MONOTONIC) - time.monotonic_ns()) < 60e9
    before = time.process_time()
    time.sleep(0.03)
    yield time.process_time() - before < 0.03, type(time.thread_time_ns())


@scenario
def loop_that_watches_the_clock():
    for name in CLOCKS:
        clock = getattr(time, name)
        deadline = clock() + 0.002
        while clock() < deadline:
            pass
        yield name


@scenario
def clocks_as_class_attributes():
    class Holder:
        clock, pause, entropy, convert = time.monotonic, time.sleep, os.urandom, time.gmtime

    holder = Holder()
    yield type(holder.clock()), holder.pause(0), len(holder.entropy(3)), holder.convert(0)
    yield pickle.loads(pickle.dumps(time.time)) is time.time, time.time.__name__
    yield copy.deepcopy([time.monotonic, os.urandom]) == [time.monotonic, os.urandom]


@scenario
def sleep_arguments():
    yield [attempt(time.sleep, value) for value in (0, -1, "1", None, float("nan"), 1e30)]


@scenario
def calendar_time():
    yield is_now(time.mktime(time.localtime())), is_now(time.mktime(time.localtime(None)))
    yield is_now(time.mktime(time.strptime(time.ctime()))), time.gmtime(86400)
    yield (
        is_now(time.mktime(time.strptime(time.asctime()))),
        time.strftime("%Y", time.gmtime(0)),
    )
    yield (
        is_now(int(time.strftime("%s"))),
        time.gmtime().tm_year == dt.datetime.now(dt.UTC).year,
    )
    yield is_now(email.utils.parsedate_to_datetime(email.utils.formatdate()).timestamp())
    record = logging.makeLogRecord({})
    yield is_now(record.created), len(logging.Formatter().formatTime(record))


@scenario
def current_date():
    yield is_now(dt.datetime.now().timestamp()), is_now(dt.datetime.today().timestamp())
    yield is_now(dt.datetime.now(tz=dt.UTC).timestamp()), dt.datetime.now().tzinfo
    warnings.simplefilter("ignore", DeprecationWarning)
    yield is_now(dt.datetime.utcnow().replace(tzinfo=dt.UTC).timestamp())
    yield abs(dt.date.today() - dt.datetime.now().date()).days <= 1, attempt(dt.datetime.now, 1)
    yield dt.datetime.now(dt.timezone(dt.timedelta(hours=2))).utcoffset()
    yield issubclass(zoneinfo.ZoneInfo, dt.tzinfo)


@scenario
def datetime_type():
    yield MOMENT, str(MOMENT), dt.datetime, dt.datetime.__module__, dt.datetime.__qualname__
    yield type(dt.datetime), [kind.__name__ for kind in dt.datetime.__mro__]
    derived = [
        dt.datetime.now(),
        dt.datetime.min,
        MOMENT + dt.timedelta(1),
        MOMENT.replace(year=2000),
        MOMENT.astimezone(dt.timezone.max),
        dt.datetime.strptime("2020", "%Y"),
        dt.datetime.fromisoformat("2020-01-01"),
        dt.datetime.combine(MOMENT.date(), MOMENT.time()),
        copy.deepcopy(MOMENT),
    ]
    yield [type(value) is dt.datetime and isinstance(value, dt.date) for value in derived]
    yield isinstance(MOMENT.date(), dt.datetime), attempt(setattr, MOMENT, "extra", 1)


@scenario
def datetime_pickles():
    for protocol in (0, 2, pickle.HIGHEST_PROTOCOL):
        data = pickle.dumps(MOMENT, protocol)
        yield data, pickle.loads(data) == MOMENT, type(pickle.loads(data)) is dt.datetime


@scenario
def datetime_subclass():
    class Stamp(dt.datetime):
        pass

    yield type(Stamp.now()).__name__, is_now(Stamp.now().timestamp()), Stamp(2020, 1, 1)
    yield (
        isinstance(MOMENT, Stamp),
        issubclass(dt.datetime, Stamp),
        issubclass(Stamp, dt.datetime),
    )


@scenario
def scheduled_calls():
    scheduler, calls = sched.scheduler(), []
    now = time.monotonic()
    for delay in (0.002, 0.001):
        scheduler.enterabs(now + delay, 0, calls.append, [delay])
    scheduler.run()
    yield calls


@scenario
def randomness():
    yield random.Random(1).random(), random.Random("text").getrandbits(8)
    random.seed(2)
    yield random.random(), random.Random().random() != random.Random().random()
    yield len(os.urandom(5)), os.urandom(0), attempt(os.urandom, -1), len(os.getrandom(3))
    yield secrets.token_hex() != secrets.token_hex(), 0 <= random.SystemRandom().random() < 1
    yield uuid.uuid4().version, uuid.uuid4() != uuid.uuid4()


main()
