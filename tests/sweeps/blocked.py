"""Tests that block forever. ``test_time_limits.py`` runs them, and checks each verdict."""

import asyncio
import ctypes
import os
import socket
import subprocess
import threading
from pathlib import Path
from urllib.request import urlopen

import pytest

import splitbrain as sb


def stack(**service):
    command = "{python} restarts.py {port} {data} none"
    return sb.Stack({"web": sb.Service(command=command, **service)})


pytestmark = pytest.mark.sweep(stack(), quiet_s=0.1, recovery_s=0.3)


SLEEP = "touch blocked; sleep 999; true"


def block(function, *arguments):
    """The time limit expires just after the file has appeared."""
    Path("blocked").touch()
    return function(*arguments)


def post(sweep):
    urlopen(sweep.url("web"), b"")


def test_lock(sweep):
    def pay():
        Path("blocked").touch()
        threading.Event().wait()

    sweep.act(pay)


def test_caught(sweep):
    """The assertion fails only because the action was interrupted."""
    left, right = socket.socketpair()
    with left, right:
        try:
            sweep.act(lambda: block(left.recv, 1))
        except BaseException:  # noqa: BLE001
            pytest.fail("the action has failed")


def test_race(sweep):
    sweep.race(lambda: post(sweep), lambda: subprocess.call(["sh", "-c", SLEEP]))


def test_async(sweep):
    sweep.act(lambda: block(asyncio.sleep, 999))


def test_check(sweep):
    sweep.act(lambda: post(sweep))

    @sweep.eventually
    def is_paid():
        assert os.system(SLEEP) == 0


@pytest.fixture
def stuck(sweep):
    yield
    block(threading.Event().wait)


@pytest.mark.usefixtures("stuck")
def test_teardown(sweep):
    sweep.act(lambda: post(sweep))


@pytest.fixture(scope="module")
def early():
    block(threading.Event().wait)


@pytest.mark.usefixtures("early")
def test_fixture(sweep):
    pass


@pytest.mark.sweep(stack(setup=["sh", "-c", SLEEP]))
def test_slow_setup(sweep):
    pass


@pytest.mark.sweep(stack(setup=["sh", "-c", "echo error: no such table; echo bye; exit 2"]))
def test_failed_setup(sweep):
    pass


def test_native(sweep):
    library, mutex = ctypes.CDLL(None), ctypes.create_string_buffer(64)
    library.pthread_mutex_lock(mutex)
    sweep.act(lambda: block(library.pthread_mutex_lock, mutex))
