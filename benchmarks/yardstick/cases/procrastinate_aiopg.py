"""Procrastinate: after a lost reply, the aiopg connector defers a job twice.

Cause: its own ``wrap_query_exceptions`` repeats any query after "server closed the connection".
Fix: the connector for psycopg, which does not retry.

The source distribution has no tests, so this is an ordinary test of our own.
"""

import asyncio
import os

import procrastinate
import pytest
from case import IS_FIXED
from procrastinate.contrib.aiopg import AiopgConnector
from procrastinate_schema import count_jobs, reset_schema


@pytest.fixture
def app() -> procrastinate.App:
    reset_schema()
    url = os.environ["DATABASE_URL"]
    if IS_FIXED:
        return procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=url))
    return procrastinate.App(connector=AiopgConnector(dsn=url))


def test_defer_stores_one_job(app: procrastinate.App) -> None:
    async def defer() -> None:
        async with app.open_async():
            await app.configure_task("send_mail").defer_async(to="ada")

    asyncio.run(defer())
    assert count_jobs() == 1
