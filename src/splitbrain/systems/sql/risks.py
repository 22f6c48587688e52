"""Finds the ways in which a test could harm an existing SQL server, or what is connected to it.

A test creates a table and writes to it. That is unsafe if a PostgreSQL publication includes all
tables, if a MySQL replica accepts the writes, or if a multi-primary group receives savepoints.
Dropping the table afterwards does not repair the replication. Event triggers and logical slots pass the
table on to other programs. A query that the server does not support is no evidence of a risk,
because each product supports only some of the queries.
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

_POSTGRES_RISKS: Final = {
    "SELECT pubname FROM pg_catalog.pg_publication WHERE puballtables": (
        "the publication {} is FOR ALL TABLES, so it would include the test's table. A "
        "subscriber without that table stops replicating, even after the table is dropped. "
        "Use a database without such a publication"
    ),
    "SELECT evtname FROM pg_catalog.pg_event_trigger WHERE evtenabled IN ('O', 'A')": (
        "creating or dropping the test's table can fire the event trigger {}. Use a database "
        "without event triggers"
    ),
    # pgoutput decodes only the tables of a publication.
    "SELECT slot_name FROM pg_catalog.pg_replication_slots "
    "WHERE database = current_database() AND plugin <> 'pgoutput'": (
        "the logical slot {} would pass the test's rows to its consumer. Use a database "
        "without such a slot"
    ),
}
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
_DENIAL: Final = re.compile(r"\b(1227|42501)\b|permission denied")
"""How MySQL and PostgreSQL report a missing privilege, through any driver."""


async def risk_of(connect: Callable[[], Awaitable[Connection]], variant: Variant) -> str:
    """Describe a risk and how to avoid it, or return "".

    The server is identified by its version, so that the dialects of plugins are also covered.

    Raises:
        Definite: the server is unreachable, or denies a query.
        Undetermined: the server did not respond to a query.
    """

    async def query(statement: str) -> _Rows:
        """Return no rows if the server does not support the statement, which may end the connection."""
        async with closing(await connect()) as connection:
            try:
                return (await connection.ask(statement)).rows
            except (Definite, Undetermined) as error:
                if error.code in _NO_RESPONSE or _DENIAL.search(error.detail):
                    raise
                return ()

    version = "".join(str(row[0]) for row in await query("SELECT version()"))
    if version.startswith("PostgreSQL"):
        return await _postgres_risk(query)
    if version[:1].isdigit():  # MySQL and MariaDB start with the number
        return await _mysql_risk(query, variant)
    return ""


async def _postgres_risk(query: _Query) -> str:
    for statement, risk in _POSTGRES_RISKS.items():
        if rows := await query(statement):
            return risk.format(rows[0][0])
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
