"""The tests of ``routes``."""

import asyncio
import subprocess
import time

import framework
import pytest
import routes
from asgiref.sync import async_to_sync
from redis.backoff import NoBackoff
from redis.retry import Retry


@pytest.fixture(autouse=True)
def no_key():
    routes.client.delete("key")


@pytest.mark.parametrize(
    "action",
    [
        routes.careful,
        lambda: (time.sleep(0.05), routes.careless()),
        lambda: routes.store_all(["first", "second", "key"]),
        routes.in_a_pool,
        lambda: asyncio.run(routes.in_a_task()),
        lambda: asyncio.run(routes.in_a_context()),
        lambda: asyncio.run(routes.in_a_task_group()),
        lambda: asyncio.run(routes.in_a_thread()),
        lambda: async_to_sync(routes.in_the_thread_of_the_test)(),
        routes.in_a_checked_pool,
        lambda: framework.serve(routes.unprotected_view, routes.error_handler),
        lambda: framework.serve_in_background(routes.client),
        routes.with_a_script,
        routes.in_a_program,
        routes.in_a_checked_program,
        lambda: subprocess.run(["redis-cli", "-e", "set", "key", "1"], check=False),
        routes.with_a_broken_handler,
        routes.giving_up,
    ],
)
def test_stored(action):
    action()
    assert routes.client.exists("key")


def test_retry_by_a_library():
    Retry(NoBackoff(), 1).call_with_retry(routes.increment, lambda _: None)
    assert routes.client.get("key") == b"1"


def test_too_weak():
    routes.weakly_tested()


def test_strong():
    time.sleep(0.1)
    routes.weakly_tested()
    assert routes.client.exists("key")


def test_status():
    status = routes.unavailable()
    assert status == 200


def test_status_that_the_test_ignores():
    response = routes.view()
    assert response.body["id"] == 1


@pytest.mark.parametrize("view", ["rejecting_view", "quoting_view", "failed_login"])
def test_status_below_500(view):
    getattr(routes, view)()
    assert routes.client.exists("key")


def test_redirect_to_a_missing_item():
    response = framework.follow(routes.redirecting_view, routes.item_view)
    assert response.status_code == 200


def test_several_requests_on_one_line():
    statuses = {routes.counting_view().status_code for _ in range(2)}
    assert len(statuses) == 1


def test_decorator_of_a_library():
    routes.decorated()
    assert routes.client.exists("key")


def test_write_in_an_assertion():
    assert routes.in_an_assertion()
    assert routes.client.exists("key")


def test_cache():
    routes.cached()
