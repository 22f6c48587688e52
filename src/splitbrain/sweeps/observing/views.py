"""Looks up which SQL views may write, and which of PostgreSQL's ``functions`` cannot.

The text of a query does not show that, so the definitions come from the servers' catalogs. A view
may write if its definition would count as a possible write when it is sent as a query.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from splitbrain.env.install_hints import install_hint
from splitbrain.substrates.proxy.knowledge import SqlCatalog
from splitbrain.substrates.proxy.protocols.sql import analyze
from splitbrain.substrates.proxy.protocols.sql_effects import SqlEffect
from splitbrain.substrates.proxy.protocols.sql_tokens import LexicalRules
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.functions import (
    FUNCTIONS_QUERY,
    StoredFunction,
    harmless_names,
)

_TIMEOUT_S: Final = 5
POSTGRES_DATABASES: Final = """SELECT datname FROM pg_database
    WHERE datallowconn AND NOT datistemplate AND datname NOT LIKE 'splitbrain_saved%'
    AND has_database_privilege(oid, 'CONNECT')"""
_POSTGRES_VIEWS: Final = """SELECT viewname, definition FROM pg_views
    WHERE schemaname NOT IN ('pg_catalog', 'information_schema')"""
_MYSQL_VIEWS: Final = """SELECT table_name, view_definition FROM information_schema.views
    WHERE table_schema NOT IN ('information_schema', 'mysql', 'sys')"""


class _View(NamedTuple):
    """Its definition is empty if the login may not see it."""

    protocol: str
    name: str
    definition: str


_Definitions = tuple[list[_View], list[StoredFunction]]


class CatalogLookup(NamedTuple):
    """What the servers' catalogs show, and an assumption for each that was not examined."""

    catalog: SqlCatalog
    doubts: Sequence[str]


def look_up_catalog(application: SweptApplication, calls: Sequence[Observed]) -> CatalogLookup:
    """Query the servers that have received SQL calls. This blocks.

    Programs, such as poolers, are left out, because their logins are unknown.
    """
    readers = {"postgres": _postgres_definitions, "mysql": _mysql_definitions}
    servers = {
        (call.target, call.protocol)
        for call in calls
        if call.protocol in readers and call.target not in application.programs
    }
    views, functions = list[_View](), list[StoredFunction]()
    doubts = []
    for node, protocol in sorted(servers):
        doubt = f"no view of {node} writes when it is queried; reading the definitions"
        try:
            own_views, own_functions = readers[protocol](_login(application, node))
        except ImportError:
            doubts.append(
                f"{doubt} requires a driver. {install_hint(f'splitbrain[{protocol}]')}"
            )
        except Exception as error:  # noqa: BLE001 - each driver has its own errors
            reason, _, _ = str(error).partition("\n")
            doubts.append(f"{doubt} failed ({reason})")
        else:
            views += own_views
            functions += own_functions
    # A server that was not examined may have other functions with the same names.
    return CatalogLookup(_classify(views, [] if doubts else functions), doubts)


def _classify(views: Sequence[_View], functions: Sequence[StoredFunction]) -> SqlCatalog:
    """Views and functions can use each other, so this repeats until no further view may write."""
    names = frozenset(view.name.lower() for view in views if not view.definition)
    while True:
        harmless = harmless_names(functions, names) if functions else frozenset()
        catalog = SqlCatalog(writing_views=names, harmless_functions=harmless)
        further = {
            view.name.lower()
            for view in views
            if view.name.lower() not in names and _may_write(view, catalog)
        }
        if not further:
            return catalog
        names |= further


def _may_write(view: _View, catalog: SqlCatalog) -> bool:
    dialect = LexicalRules(view.protocol, backslashes=view.protocol == "mysql")
    query = analyze(view.definition.encode(), dialect, catalog=catalog)
    return any(statement.effect > SqlEffect.READS for statement in query)


def _login(application: SweptApplication, node: str) -> dict[str, Any]:
    return {
        "host": application.value(f"{node}.host"),
        "port": int(application.value(f"{node}.port")),
        "user": application.value(f"{node}.user"),
        "password": application.value(f"{node}.password"),
        "connect_timeout": _TIMEOUT_S,
    }


def _postgres_definitions(login: dict[str, Any]) -> _Definitions:
    import psycopg

    def query(database: str, text: str) -> list[Any]:
        options = f"-c statement_timeout={_TIMEOUT_S}s"
        with psycopg.connect(
            **login, dbname=database, options=options, client_encoding="utf8", autocommit=True
        ) as connection:
            return connection.execute(text).fetchall()

    views, functions = set[Any](), set[Any]()
    for (database,) in query("postgres", POSTGRES_DATABASES):
        views.update(query(database, _POSTGRES_VIEWS))
        functions.update(query(database, FUNCTIONS_QUERY))
    return (
        [_View("postgres", *row) for row in views],
        [StoredFunction.of(*row) for row in functions],
    )


def _mysql_definitions(login: dict[str, Any]) -> _Definitions:
    import pymysql

    with (
        pymysql.connect(**login, read_timeout=_TIMEOUT_S) as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute(_MYSQL_VIEWS)
        return [_View("mysql", *row) for row in cursor.fetchall()], []
