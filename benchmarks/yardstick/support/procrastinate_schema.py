"""Procrastinate's tables in the database at ``DATABASE_URL``."""

import os

import psycopg
from procrastinate.schema import SchemaManager


def reset_schema() -> None:
    with psycopg.connect(os.environ["DATABASE_URL"]) as database:
        database.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        database.execute(SchemaManager.get_schema())


def count_jobs() -> int:
    with psycopg.connect(os.environ["DATABASE_URL"]) as database:
        return database.execute("SELECT count(*) FROM procrastinate_jobs").fetchone()[0]
