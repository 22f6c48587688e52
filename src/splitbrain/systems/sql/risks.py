"""Finds the ways in which a test could stop the replication of an existing SQL server.

A test creates a table and writes to it. That is unsafe if a PostgreSQL publication includes all
tables, if a MySQL replica accepts the writes, or if a multi-primary group receives savepoints.
Dropping the table afterwards does not repair the replication. A query that the server rejects is
taken as no evidence of a risk, because each product supports only some of the queries.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from splitbrain.errors import Definite, Undetermined
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.common.sql_connection import Connection
from splitbrain.systems.sql.options import UPDATE_INSERT
from splitbrain.systems.sql.variants import Variant

_Rows = Sequence[Sequence[Any]]
_Query = Callable[[str], Awaitable[_Rows]]

_PUBLICATIONS: Final = "SELECT pubname FROM pg_catalog.pg_publication WHERE puballtables"
_VARIABLES: Final = (
    "SHOW GLOBAL VARIABLES WHERE variable_name IN ('read_only', 'super_read_only', "
    "'group_replication_single_primary_mode')"
)
_CHANNELS: Final = (
    "SHOW GLOBAL STATUS WHERE variable_name = 'Slave_running' AND value = 'ON'",  # no privilege
    "SHOW ALL SLAVES STATUS",
    "SHOW REPLICA STATUS",
    "SHOW SLAVE STATUS",
)
"""Queries that return a row on a replica. Each server supports only some of them."""
_IGNORES_READ_ONLY: Final = re.compile(
    r"(ALL PRIVILEGES|SUPER|READ_ONLY ADMIN|CONNECTION_ADMIN).* ON \*\.\*"
)
_NO_RESPONSE: Final = ("timeout", "connection-lost")


async def risk_of(connect: Callable[[], Awaitable[Connection]], variant: Variant) -> str:
    """Describe a risk and how to avoid it, or return "".

    The server is identified by its version, so that the dialects of plugins are also covered.

    Raises:
        Definite: the server is unreachable.
        Undetermined: the server did not respond to a query.
    """

    async def query(statement: str) -> _Rows:
        """Return no rows if the server rejects the statement, which may end the connection."""
        async with closing(await connect()) as connection:
            try:
                return (await connection.ask(statement)).rows
            except (Definite, Undetermined) as error:
                if error.code in _NO_RESPONSE:
                    raise
                return ()

    version = "".join(str(row[0]) for row in await query("SELECT version()"))
    if version.startswith("PostgreSQL"):
        return await _postgres_risk(query)
    if version[:1].isdigit():  # MySQL and MariaDB start with the number
        return await _mysql_risk(query, variant)
    return ""


async def _postgres_risk(query: _Query) -> str:
    if publications := await query(_PUBLICATIONS):
        (name,) = publications[0]
        return (
            f"the publication {name} is FOR ALL TABLES, so it would include the test's table. A "
            "subscriber without that table stops replicating, even after the table is dropped. "
            "Use a database without such a publication"
        )
    return ""


async def _mysql_risk(query: _Query, variant: Variant) -> str:
    variables = {row[0]: row[1] for row in await query(_VARIABLES)}
    is_multi_primary = variables.get("group_replication_single_primary_mode") == "OFF"
    if is_multi_primary and UPDATE_INSERT in variant.upserts:
        return (
            f"sql-upsert={UPDATE_INSERT} uses savepoints, which can make a member leave a "
            "multi-primary group. Choose another value of sql-upsert"
        )
    if "read_only" not in variables or variables.get("super_read_only") == "ON":
        return ""
    if variables["read_only"] != "OFF":
        grants = await query("SHOW GRANTS")
        if not any(_IGNORES_READ_ONLY.search(str(row[0])) for row in grants):
            return ""
    for statement in _CHANNELS:
        if await query(statement):
            return (
                "the server is a replica that accepts this user's writes. They can conflict with "
                "those of its source, which stops replication. Use the address of the primary"
            )
    return ""
