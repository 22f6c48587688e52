"""The outcome of a statement that a PEP 249 driver rejects, with SQLite as the driver."""

import asyncio
import sqlite3

import pytest

from splitbrain.errors import Definite, Undetermined
from splitbrain.systems.sql.dbapi import DbApiConnection


class Sqlite:
    paramstyle = "qmark"

    def connect(self, address, timeout_s):
        return sqlite3.connect(":memory:")

    def classify_error(self, error):
        return "conflict" if isinstance(error, sqlite3.IntegrityError) else None


def test_only_a_classified_error_is_definite_and_keeps_the_connection():
    async def main():
        connection = await DbApiConnection.open(Sqlite(), "memory", 60)
        try:
            await connection.ask("CREATE TABLE kv (key INTEGER PRIMARY KEY)")
            await connection.ask("INSERT INTO kv VALUES (%s)", 1)
            with pytest.raises(Definite, match="UNIQUE"):
                await connection.ask("INSERT INTO kv VALUES (%s)", 1)
            with pytest.raises(Undetermined, match="no such table"):
                await connection.ask("DELETE FROM missing")
            with pytest.raises(Definite, match="was not sent"):
                await connection.ask("DELETE FROM kv")
        finally:
            await connection.close()

    asyncio.run(main())
