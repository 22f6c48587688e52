"""A user's test suite with sweeps. ``test_sweeps.py`` runs it, and checks each verdict."""

import contextlib
import ctypes
import itertools
import json
import socket
import threading
import time
import urllib.request
from pathlib import Path

import psycopg
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import splitbrain as sb

pytestmark = pytest.mark.sweep(recovery_s=0.5, quiet_s=0.3, stall_s=0.3)
REDIS = sb.Stack({"cache": sb.Service("redis")})
TABLE = "CREATE TABLE t (n int); INSERT INTO t VALUES (10)"
SETUP = [
    "{python}",
    "-c",
    f"import psycopg; psycopg.connect('{{db}}', autocommit=True).execute('{TABLE}')",
]
POSTGRES = sb.Stack({"db": sb.Service("postgres", setup=SETUP)})
VANISHING, FLAKY, ERRATIC, LEAKING, RARE = (itertools.count(1) for _ in range(5))
EXECUTED_SCRIPTS = set()


def shop(bug, *names):
    services = {
        name: sb.Service(
            command=f"{{python}} services.py {name} {'0' if name == 'worker' else '{port}'} {bug}",
            faults=name != "bank",
        )
        for name in names or ("web", "worker", "bank")
    }
    env = {"QUEUE": "{queue}", **({"BANK": "{bank}"} if "bank" in services else {})}
    return sb.Stack(
        {"queue": sb.Service("redis"), **services}, env=env, directory=Path(__file__).parent
    )


def request(url, data=None):
    with urllib.request.urlopen(url, data, timeout=60) as response:
        return json.load(response)


@pytest.fixture
def cache(sweep):
    with contextlib.closing(redis.from_url(sweep.url("cache"))) as client:
        yield client


def increment(sweep, retries):
    retry = Retry(NoBackoff(), retries)
    with contextlib.closing(redis.from_url(sweep.url("cache"), retry=retry)) as client:
        added = sweep.act(lambda: client.incr("visits"))
        assert client.get("visits") in ([b"1"] if added.ok else [None, b"1"])


@pytest.mark.sweep(REDIS)
def test_retried_increment(sweep):
    increment(sweep, 3)


@pytest.mark.sweep(REDIS)
def test_single_increment(sweep):
    increment(sweep, 0)


@pytest.mark.sweep(REDIS)
def test_wrong_without_faults(sweep, cache):
    sweep.act(lambda: cache.incr("visits"))
    assert cache.get("visits") == b"2"


@pytest.mark.sweep(REDIS)
def test_broken_action(sweep):
    sweep.act(lambda: 1 / 0)


@pytest.mark.sweep(REDIS)
def test_no_call(sweep, cache):
    cache.incr("visits")
    sweep.act(lambda: None)


@pytest.mark.sweep(REDIS, minutes=1e-6)
def test_no_time(sweep):
    increment(sweep, 0)


@pytest.mark.sweep(REDIS, faults=["lost-reply"])
def test_vanishing_call(sweep, cache):
    sweep.act(lambda: cache.incr("a") if next(VANISHING) <= 3 else cache.get("a"))


@pytest.mark.sweep(REDIS, faults=["lost-reply"])
def test_flaky(sweep, cache):
    sweep.act(lambda: cache.incr("a"))
    assert next(FLAKY) != 4


@pytest.mark.sweep(REDIS, faults=["lost-reply"], recovery_s=2)
def test_slow_recovery(sweep, cache):
    added = sweep.act(lambda: cache.incr("a"))
    recovered_s = time.monotonic() + 3 * (not added.ok)
    sweep.eventually(lambda: time.monotonic() >= recovered_s)


@pytest.mark.sweep(REDIS)
def test_false_condition(sweep, cache):
    sweep.act(lambda: cache.incr("a"))
    sweep.eventually(lambda: cache.exists("b"))


@pytest.mark.sweep(REDIS)
def test_skips_after_a_fault(sweep, cache):
    if not sweep.act(lambda: cache.incr("a")).ok:
        pytest.skip()


@pytest.mark.sweep(REDIS, faults=["lost-reply"])
def test_fails_before_acting(sweep):
    pytest.fail("such as an async test without its plugin")


@pytest.mark.sweep(REDIS, faults=["lost-reply"])
def test_only_asserts_in_action(sweep):
    with redis.from_url(sweep.url("cache"), retry=Retry(NoBackoff(), 1)) as client:

        @sweep.act
        def first_visit():
            assert client.incr("visits") == 1


@pytest.mark.sweep(REDIS, faults=["lost-reply"])
def test_one_error(sweep, cache):
    sweep.act(lambda: cache.incr("a"))
    if next(ERRATIC) == 4:
        raise TimeoutError


@pytest.mark.sweep(REDIS, faults=["lost-reply"])
def test_leaked_state(sweep, cache):
    keys = ["a", "b"] if next(LEAKING) == 1 else ["a"]
    sweep.act(lambda: [cache.incr(key) for key in keys])


def increment_after_a_first_script(sweep, cache, script):
    scripts = [] if script in EXECUTED_SCRIPTS else [script]
    EXECUTED_SCRIPTS.add(script)
    sweep.act(lambda: ([cache.eval(each, 0) for each in scripts], cache.incr("a")))


@pytest.mark.sweep(REDIS, faults=["lost-reply"])
def test_probing_script(sweep, cache):
    increment_after_a_first_script(sweep, cache, "return 1")


@pytest.mark.sweep(REDIS, faults=["lost-reply"])
def test_leaked_script(sweep, cache):
    increment_after_a_first_script(sweep, cache, "return redis.call('incr', 'a')")


@pytest.mark.sweep(REDIS, faults=["lost-reply"])
def test_rare_write(sweep, cache):
    keys = ["a", "b"] if next(RARE) == 2 else ["a"]
    sweep.act(lambda: [cache.incr(key) for key in keys])


@pytest.mark.sweep(REDIS, faults=["lost-reply"])
def test_write_after_the_action(sweep, cache):
    flush = threading.Timer(0.8, cache.incr, ["b"])  # under load, an action ends slowly
    sweep.act(lambda: (cache.incr("a"), flush.start()))
    if flush.is_alive():
        flush.join()


@pytest.mark.sweep(REDIS, faults=["lost-reply"], exclude=["INCRBY visits", "client->db"])
def test_excluded(sweep, cache):
    sweep.act(lambda: cache.set("a", 1))
    increment(sweep, 3)


@pytest.mark.sweep(
    REDIS,
    faults=["lost-reply", "late-request", "partition", "silent-partition", "server-restart"],
)
def test_client_keeps_the_gil(sweep):
    receive = ctypes.PyDLL(None).recv
    address = sweep.url("cache.host"), int(sweep.url("cache.port"))

    @sweep.act
    def store():
        with socket.create_connection(address) as connection:
            for command in (f"AUTH {sweep.url('cache.password')}", "SET k 1", "SET k 2"):
                connection.sendall(f"{command}\r\n".encode())
                if receive(connection.fileno(), ctypes.create_string_buffer(99), 99, 0) <= 0:
                    raise ConnectionError


@pytest.mark.skip
@pytest.mark.sweep(sb.Stack({"broken": sb.Service(command="false {port}")}))
def test_skipped(sweep):
    pass


@pytest.mark.sweep(sb.Stack({"broken": sb.Service(command="false {port}")}))
def test_broken_service(sweep):
    pass


def race_updates(sweep, lock):
    def update():
        with psycopg.connect(sweep.url("db")) as connection:
            (number,) = connection.execute(f"SELECT n FROM t {lock}").fetchone()
            connection.execute("UPDATE t SET n = %s", [number + 1])

    assert all(sweep.race(update, update))
    with psycopg.connect(sweep.url("db")) as connection:
        assert connection.execute("TABLE t").fetchall() == [(12,)]


@pytest.mark.sweep(POSTGRES, faults=[])
def test_lost_update(sweep):
    race_updates(sweep, "")


@pytest.mark.sweep(POSTGRES, faults=[])
def test_row_lock(sweep):
    race_updates(sweep, "FOR UPDATE")


def race_requests(sweep):
    sweep.race(*[lambda: request(sweep.url("web") + "/increment", b"")] * 2)
    assert request(sweep.url("web")) == 2


@pytest.fixture
def cleanup(sweep):
    yield
    request(sweep.url("web"))


@pytest.mark.usefixtures("cleanup")
@pytest.mark.sweep(shop("no-mutex", "web"), faults=[])
def test_no_mutex(sweep):
    race_requests(sweep)


@pytest.mark.sweep(shop("", "web"), faults=[], preemptions=1)
def test_mutex(sweep):
    race_requests(sweep)


def seeded(bug, **web):
    command = f"{{python}} services.py web {{port}} seeds {bug}"
    services = {"queue": sb.Service("redis"), "web": sb.Service(command=command, **web)}
    return sb.Stack(services, env={"QUEUE": "{queue}"}, directory=Path(__file__).parent)


def read_counter(sweep, expected=10):
    sweep.act(lambda: request(sweep.url("web")))
    assert request(sweep.url("web")) == expected


@pytest.mark.sweep(seeded("marks-first"), faults=["kill"])
def test_half_seeded(sweep):
    read_counter(sweep)


@pytest.mark.sweep(seeded("marks-first"), faults=["kill"], startup=False)
def test_without_startup(sweep):
    read_counter(sweep)


@pytest.mark.sweep(seeded("marks-first strict"), faults=["kill"], ready_s=15)
def test_crash_loop(sweep):
    read_counter(sweep)


@pytest.mark.sweep(seeded("marks-first"), faults=["kill"])
def test_failed_preparation(sweep):
    with redis.from_url(sweep.url("queue")) as queue, contextlib.suppress(redis.ResponseError):
        queue.rename("count", "count")
    read_counter(sweep)


@pytest.mark.sweep(shop("subscribes", "web"), faults=["partition"])
def test_no_subscription(sweep):
    with redis.from_url(sweep.url("queue")) as queue:
        published = sweep.act(lambda: queue.publish("news", "text"))
    assert published.value == 1 or not published.ok


INCREMENT = "import urllib.request as it; it.urlopen('http://{host}:{port}/increment', b'')"


@pytest.mark.sweep(
    seeded("", setup=["{python}", "-c", INCREMENT]), faults=["kill", "partition"], max_faults=1
)
def test_seeded(sweep):
    read_counter(sweep, 11)


def order(sweep):
    placed = sweep.act(lambda: request(sweep.url("web") + "/orders/4711", b""))

    @sweep.eventually
    def charged_once():
        charges = len(request(sweep.url("bank")))
        assert charges == 1 if placed.ok else charges <= 1


@pytest.mark.sweep(shop("no-key"), faults=["lost-reply"])
def test_double_charge(sweep):
    order(sweep)


@pytest.mark.sweep(shop("early-pop"), faults=["kill"])
def test_lost_order(sweep):
    order(sweep)


@pytest.mark.sweep(shop(""), faults=["pause"], recovery_s=5)
def test_paused_shop(sweep):
    order(sweep)


@pytest.mark.sweep(shop(""), recovery_s=5)
def test_correct_shop(sweep):
    order(sweep)
