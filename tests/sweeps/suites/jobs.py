"""A project that uses Redis. A comment marks each line at which a sweep must find a bug."""

import asyncio
import contextlib
import os
import time

import redis
import redis.asyncio


class Unavailable(Exception):
    pass


def connect():
    return redis.Redis(connection_pool=redis.ConnectionPool(host="localhost", port=6379))


def twice(function, *arguments):
    try:
        return function(*arguments)
    except redis.ConnectionError:
        return function(*arguments)


def push(client, job):
    for _ in range(2):
        with contextlib.suppress(redis.ConnectionError):
            return client.rpush("jobs", job)  # failed
    return None


def audit(client):
    for _ in range(2):
        with contextlib.suppress(redis.ConnectionError):
            return client.rpush("audit", "event")  # state
    return None


def vote():
    retry = redis.retry.Retry(redis.backoff.NoBackoff(), 1)
    client = redis.Redis(retry=retry, retry_on_error=[redis.ConnectionError])
    votes = client.incr("votes")  # failed
    return votes + client.hincrby("voters", "anna")  # failed


def remember(client, job):
    twice(client.sadd, "seen", job)


def rename(client, name):
    try:
        client.set("name", name)
    except redis.RedisError as error:
        raise Unavailable from error


def relabel(client, label):
    client.set("label", label)


def count(client):
    with contextlib.suppress(redis.ConnectionError):
        return client.llen("jobs")
    return -1


def finish_in_a_child():
    if (pid := os.fork()) == 0:
        with contextlib.suppress(redis.RedisError):
            connect().hset("results", "job", "done")  # failed
        os._exit(0)
    os.waitpid(pid, 0)


async def stamp():
    client = redis.asyncio.Redis(connection_pool=redis.asyncio.ConnectionPool())

    async def write():
        with contextlib.suppress(redis.ConnectionError):
            await client.setnx("stamp", "1")  # failed

    async def read():
        await client.get("other")

    await asyncio.gather(read(), write(), read())
    await client.connection_pool.disconnect()


def signal_and_wait(client):
    with contextlib.suppress(redis.ConnectionError):
        client.lpush("signal", "go")  # hung
    while not client.exists("signal"):
        time.sleep(0.1)
