"""Code whose bugs depend on how a call is reached. A comment marks each line with a finding."""

import asyncio
import contextlib
import subprocess
import types
from concurrent.futures import ThreadPoolExecutor

import framework
import redis
import redis.asyncio
from asgiref.sync import sync_to_async

client = redis.Redis(connection_pool=redis.ConnectionPool())


def store(key):
    client.set(key, "1")  # failed


def careful():
    store("key")


def careless():
    with contextlib.suppress(redis.RedisError):
        store("key")


def store_all(keys):
    for position, key in enumerate(keys):
        try:
            client.set(key, "1")  # failed
        except redis.RedisError:
            if position == 0:
                raise


def in_a_pool():
    with ThreadPoolExecutor() as pool:  # failed
        pool.submit(client.set, "key", "1")


async def in_a_task():
    pool = redis.asyncio.ConnectionPool()
    write = redis.asyncio.Redis(connection_pool=pool).set("key", "1")
    await asyncio.gather(write, return_exceptions=True)  # failed
    await pool.disconnect()


async def in_a_task_group():
    pool = redis.asyncio.ConnectionPool()
    with contextlib.suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:  # failed
            group.create_task(redis.asyncio.Redis(connection_pool=pool).set("key", "1"))
    await pool.disconnect()


async def in_a_thread():
    with contextlib.suppress(redis.RedisError):
        await asyncio.to_thread(client.set, "key", "1")  # failed


async def in_the_thread_of_the_test():
    with contextlib.suppress(redis.RedisError):
        await sync_to_async(client.set)("key", "1")  # failed


def in_a_checked_pool():
    with ThreadPoolExecutor() as pool:
        write = pool.submit(client.set, "key", "1")
    if write.exception():
        raise RuntimeError("not stored")


def in_a_program():
    subprocess.run(["redis-cli", "set", "key", "1"], check=False)  # failed


def in_a_checked_program():
    subprocess.run(["redis-cli", "-e", "set", "key", "1"], check=True)


def in_an_assertion():
    with contextlib.suppress(redis.RedisError):
        client.set("key", "1")  # failed
    return True


@contextlib.asynccontextmanager
async def _storing(own_client):
    yield
    await own_client.set("key", "1")  # failed


async def in_a_context():
    pool = redis.asyncio.ConnectionPool()
    with contextlib.suppress(redis.RedisError):
        async with _storing(redis.asyncio.Redis(connection_pool=pool)):
            pass
    await pool.disconnect()


def increment():
    client.incr("key")  # failed


def with_a_broken_handler():
    try:
        client.set("key", "1")  # failed
    except redis.RedisError as error:
        raise RuntimeError(error.message) from None


def giving_up():
    with contextlib.suppress(redis.RedisError):
        return client.set("key", "1")
    raise RuntimeError("gave up")


def unavailable():
    try:
        client.set("key", "1")
    except redis.RedisError:
        return 503
    return 200


def view():
    response = types.SimpleNamespace(status_code=503, body={})
    with contextlib.suppress(redis.RedisError):
        response.body["id"] = client.incr("key")
        response.status_code = 200
    return response


def rejecting_view():
    try:
        client.set("key", "1")
    except redis.RedisError:
        return types.SimpleNamespace(status_code=400)
    return types.SimpleNamespace(status_code=200)


def quoting_view():
    try:
        client.set("key", "1")
    except redis.RedisError as error:
        body = f"/list?error={error}".replace(" ", "+").encode()
        return types.SimpleNamespace(status_code=200, body=body)
    return types.SimpleNamespace(status_code=200)


def failed_login():
    with contextlib.suppress(redis.RedisError):
        client.set("key", "1")  # failed
    return types.SimpleNamespace(status_code=401)


def redirecting_view():
    with contextlib.suppress(redis.RedisError):
        client.set("key", "1")  # failed
    return types.SimpleNamespace(status_code=302)


def item_view():
    return types.SimpleNamespace(status_code=200 if client.exists("key") else 404)


@framework.quietly
def decorated():
    client.set("key", "1")  # failed


def counting_view():
    try:
        client.incr("key")
    except redis.RedisError:
        return types.SimpleNamespace(status_code=503)
    return types.SimpleNamespace(status_code=200)


def unprotected_view():
    client.set("key", "1")  # failed


def error_handler():
    return types.SimpleNamespace(status_code=200)


def with_a_script():
    client.register_script("return redis.call('SET', KEYS[1], 1)")(["key"])


def weakly_tested():
    with contextlib.suppress(redis.RedisError):
        client.set("key", "1", ex=600)  # failed


def cached():
    if not client.exists("cache"):
        client.set("cache", "1")
