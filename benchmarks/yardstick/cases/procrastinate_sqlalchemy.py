"""Procrastinate: after a lost reply, the SQLAlchemy connector defers a job twice.

Cause: its ``wrap_query_exceptions`` repeats any query whose connection broke, even at the COMMIT.
Fix: the connector for psycopg, which does not retry.

The source distribution has no tests, so this is an ordinary test of our own.
"""

import os
from collections.abc import Iterator

import procrastinate
import pytest
from case import IS_FIXED
from procrastinate.contrib.sqlalchemy import SQLAlchemyPsycopg2Connector
from procrastinate_schema import count_jobs, reset_schema


@pytest.fixture
def app() -> Iterator[procrastinate.App]:
    reset_schema()
    url = os.environ["DATABASE_URL"]
    if IS_FIXED:
        connector = procrastinate.SyncPsycopgConnector(conninfo=url)
    else:
        connector = SQLAlchemyPsycopg2Connector(dsn=url.replace("://", "+psycopg2://"))
    with procrastinate.App(connector=connector).open() as app:
        yield app


def test_defer_stores_one_job(app: procrastinate.App) -> None:
    app.configure_task("send_mail").defer(to="ada")
    assert count_jobs() == 1
