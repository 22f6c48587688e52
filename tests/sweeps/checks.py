"""A user's tests with weak and strong checks. ``test_checks.py`` runs them."""

import time

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import splitbrain as sb

CACHE = sb.Stack({"cache": sb.Service("redis")})
pytestmark = pytest.mark.sweep(CACHE, nemesis="lost-reply", depth="writes", recovery_s=0.1)


@pytest.fixture
def cache(sweep):
    with redis.from_url(sweep.url("cache"), retry=Retry(NoBackoff(), 0)) as client:
        yield client


def retried(function):
    try:
        return function()
    except redis.ConnectionError:
        return function()


def test_sound(sweep, cache):
    order = sweep.act(lambda: cache.rpush("orders", "tea"))
    sweep.eventually(lambda: cache.llen("orders") == 1 or not order.ok)


def test_idempotent(sweep, cache):
    sweep.act(lambda: retried(lambda: cache.sadd("orders", "tea")))
    assert cache.scard("orders") >= 1


def test_blind(sweep, cache):
    sweep.act(lambda: cache.rpush("orders", "tea"))
    cache.llen("orders")


@pytest.mark.sweep(fail_on="blind-check")
def test_blind_and_strict(sweep, cache):
    test_blind(sweep, cache)


def test_reads_its_own_write(sweep, cache):
    saved = sweep.act(lambda: cache.set("name", "tea") and cache.get("name"))
    assert saved.value == b"tea" or not saved.ok


def test_overlooks_a_duplicate(sweep, cache):
    sweep.act(lambda: retried(lambda: cache.rpush("orders", "tea")))
    assert cache.llen("orders") >= 1


@pytest.mark.sweep(fail_on="leads")
def test_strict(sweep, cache):
    test_overlooks_a_duplicate(sweep, cache)


@pytest.mark.sweep(fail_on="leads", dismiss=["cache:orders", "absent"], controls=False)
def test_dismissed(sweep, cache):
    sweep.act(lambda: retried(lambda: cache.rpush("orders", "tea")) and cache.set("done", 1))
    assert cache.llen("orders") >= 1


@pytest.mark.sweep(dismiss=["logins"])
def test_ignores_what_is_dismissed(sweep, cache):
    order = sweep.act(lambda: cache.rpush("logins", "ann") and cache.sadd("orders", "tea"))
    assert cache.scard("orders") == 1 or not order.ok


@pytest.mark.sweep(fail_on="leads", controls=False)
def test_uncompared(sweep, cache):
    """The reply to a bulk update is lost, and its repetition doubles each score."""
    cache.zadd("board", dict.fromkeys(map(str, range(1001)), 1))
    sweep.act(lambda: retried(lambda: cache.zunionstore("board", {"board": 2})))
    cache.set("done", 1)


@pytest.mark.sweep(fail_on="leads", controls=False, dismiss=["cache:board"])
def test_uncompared_but_dismissed(sweep, cache):
    test_uncompared(sweep, cache)


LOST_REPLIES = []


@pytest.mark.sweep(fail_on="leads", controls=False)
def test_unrepeatable(sweep, cache):
    """The call that causes a duplicate is never made again."""

    def order():
        if LOST_REPLIES:
            return cache.lpush("orders", "tea")
        try:
            return cache.rpush("orders", "tea")
        except redis.ConnectionError as error:
            LOST_REPLIES.append(error)
            return cache.rpush("orders", "tea")

    sweep.act(order)


@pytest.mark.sweep(nemesis=[], double=True, controls=False)
def test_lost_update(sweep, cache):
    sweep.act(lambda: cache.set("visits", int(cache.get("visits") or 0) + 1))
    assert cache.get("visits") == b"1"


@pytest.mark.sweep(nemesis=[], double=True, controls=False)
def test_atomic_update(sweep, cache):
    sweep.act(lambda: cache.incr("visits") and cache.incr("total"))
    assert cache.get("visits") == b"1"


@pytest.mark.sweep(controls=False)
def test_score(sweep, cache):
    sweep.act(lambda: retried(lambda: cache.zincrby("board", 5, "ann")))
    cache.set("lock", 1, ex=60)


@pytest.mark.timeout(10)
def test_polls_forever(sweep, cache):
    cache.set("balance", 1_800_000_000)
    if sweep.act(lambda: cache.decrby("balance", 1)).ok:
        while cache.get("balance").endswith(b"0"):
            time.sleep(0.05)
