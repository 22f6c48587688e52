"""A user's sweeps with depths and parallel copies. ``test_sweeps.py`` checks each verdict."""

import contextlib
import os
import socket
import time
from pathlib import Path

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import splitbrain as sb

REDIS = sb.Stack({"cache": sb.Service("redis")})
pytestmark = pytest.mark.sweep(REDIS, recovery_s=0.5, stall_s=0.1, jobs=2, max_faults=1)
IS_COPY = "SPLITBRAIN_COPY" in os.environ


@pytest.fixture
def cache(sweep):
    with contextlib.closing(
        redis.from_url(sweep.url("cache"), retry=Retry(NoBackoff(), 0))
    ) as client:
        yield client


def write_and_read(sweep, cache):
    return sweep.act(lambda: (cache.incr("a"), cache.incr("b"), cache.get("a")))


def meet_the_copy(request, outcome):
    """The first attempt that a fault disturbs waits, so that the copy makes the next one."""
    if outcome.ok:
        return
    sign = Path("signs", request.node.originalname)
    if IS_COPY:
        sign.touch()
    deadline_s = time.monotonic() + 90
    while not sign.exists():
        if time.monotonic() > deadline_s:
            pytest.exit("no copy has made an attempt")
        time.sleep(0.05)


def test_correct(sweep, cache, request, tmp_path_factory):
    (tmp_path_factory.getbasetemp() / "private").write_text("")
    meet_the_copy(request, write_and_read(sweep, cache))


def test_bug_that_a_copy_finds(sweep, cache, request):
    outcome = write_and_read(sweep, cache)
    meet_the_copy(request, outcome)
    assert outcome.ok or cache.get("b") is None


@pytest.mark.sweep(depth="writes", faults=["lost-reply"])
@pytest.mark.parametrize("is_bad", [True, False] if IS_COPY else [False, True], ids=["a", "b"])
def test_reordered_parameters(sweep, cache, request, is_bad):
    assert not is_bad
    outcome = write_and_read(sweep, cache)
    meet_the_copy(request, outcome)


@pytest.mark.sweep(depth="writes", faults=["lost-reply"])
def test_fails_only_in_a_copy(sweep, cache, request):
    outcome = write_and_read(sweep, cache)
    meet_the_copy(request, outcome)
    assert outcome.ok or not IS_COPY


@pytest.mark.sweep(depth="writes", faults=["lost-reply"])
def test_copy_crashes(sweep, cache, request):
    outcome = write_and_read(sweep, cache)
    meet_the_copy(request, outcome)
    if IS_COPY and not outcome.ok:
        raise pytest.skip.Exception("only in the copy")


@pytest.mark.sweep(depth="writes")
def test_own_file(sweep, cache, request):
    Path("state.db").touch(exist_ok=False)
    meet_the_copy(request, write_and_read(sweep, cache))


@pytest.fixture
def mock_server():
    """Listens at a port that is free at first, and then stays the same."""
    path = Path("signs/port")
    port = int(path.read_text()) if path.exists() else 0
    with socket.create_server(("127.0.0.1", port)) as server:
        if not port:
            path.write_text(str(server.getsockname()[1]))
        yield


@pytest.mark.sweep(depth="writes")
def test_shared_port(sweep, cache, mock_server):
    write_and_read(sweep, cache)


@pytest.fixture
def single_instance():
    """Fails in the sweep's own process for as long as a copy is running."""
    sign = Path("signs/instance")
    if not IS_COPY:
        assert not sign.exists()
    return sign


@pytest.fixture(scope="session")
def instance_sign():
    yield
    Path("signs/instance").unlink(missing_ok=True)


@pytest.mark.sweep(depth="writes")
def test_copy_blocks_the_sweep(instance_sign, single_instance, sweep, cache, request):
    outcome = write_and_read(sweep, cache)
    if IS_COPY and not outcome.ok:
        single_instance.touch()
    meet_the_copy(request, outcome)
    if IS_COPY and not outcome.ok:
        time.sleep(2)  # leaves the next attempt to the sweep's own process


@pytest.mark.sweep(jobs=1)
def test_bug_at_a_read(sweep, cache):
    written = sweep.act(lambda: cache.incr("a"))
    assert sweep.act(lambda: cache.get("a")).ok or not written.ok


@pytest.mark.sweep(jobs=1, depth="writes")
def test_only_reads(sweep, cache):
    sweep.act(lambda: cache.get("a"))


@pytest.mark.sweep(jobs=1)
def test_interrupted(sweep, cache):
    written = sweep.act(lambda: cache.incr("a"))
    if not sweep.act(lambda: cache.get("a")).ok and written.ok:
        raise KeyboardInterrupt
