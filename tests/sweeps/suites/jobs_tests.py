"""The tests of ``jobs``, which know nothing of splitbrain."""

import asyncio
import itertools
import unittest
from functools import partial

import click
import jobs
import pytest
from click.testing import CliRunner

EXECUTIONS = itertools.count()


@pytest.fixture(scope="session")
def session_client():
    return jobs.connect()


@pytest.fixture
def client(session_client):
    yield session_client
    session_client.flushall()


class QueueTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.client = jobs.connect()
        cls.client.flushall()

    def setUp(self):
        jobs.push(self.client, "first")

    def tearDown(self):
        self.client.flushall()

    def test_push(self):
        jobs.push(self.client, "second")
        assert jobs.count(self.client) == 2

    def test_audit(self):
        jobs.audit(self.client)


@pytest.mark.usefixtures("client")
def test_vote():
    total = jobs.vote()
    assert total == 2


def test_correct_retry(client):
    jobs.remember(client, "job")
    assert client.scard("seen") == 1


def test_correct_error(client):
    jobs.rename(client, "shop")
    assert client.get("name") == b"shop"


def test_correct_error_that_a_test_client_catches(client):
    CliRunner().invoke(click.Command("relabel", callback=partial(jobs.relabel, client, "new")))
    assert client.get("label") == b"new"


def test_child(client):
    jobs.finish_in_a_child()
    assert client.hget("results", "job")


def test_task(client):
    asyncio.run(jobs.stamp())
    assert client.exists("stamp")


def test_hang(client):
    jobs.signal_and_wait(client)


def test_flaky(client):
    jobs.remember(client, "job")
    assert next(EXECUTIONS) % 2 == 0


def test_broken(client):
    jobs.push(client, "job")
    pytest.fail("always")


def test_without_calls():
    assert jobs.Unavailable
