"""Looks up the SQL views whose queries may write, such as one that calls a stored function.

The text of a query does not show that, so the definitions come from the servers' catalogs. A view
may write if its definition would count as a possible write when it is sent as a query.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from splitbrain.campaigns.sweep.applications.application import SweptApplication
from splitbrain.campaigns.sweep.calls import Observed
from splitbrain.env.install_hints import install_hint
from splitbrain.substrates.proxy.protocols.sql import analyze
from splitbrain.substrates.proxy.protocols.sql_effects import SqlEffect
from splitbrain.substrates.proxy.protocols.sql_tokens import LexicalRules

_TIMEOUT_S: Final = 5
POSTGRES_DATABASES: Final = """SELECT datname FROM pg_database
    WHERE datallowconn AND NOT datistemplate AND datname NOT LIKE 'splitbrain_saved%'
    AND has_database_privilege(oid, 'CONNECT')"""
_POSTGRES_VIEWS: Final = """SELECT viewname, definition FROM pg_views
    WHERE schemaname NOT IN ('pg_catalog', 'information_schema')"""
_MYSQL_VIEWS: Final = """SELECT table_name, view_definition FROM information_schema.views
    WHERE table_schema NOT IN ('information_schema', 'mysql', 'sys')"""

_View = tuple[str, str]
"""A name and a definition, which is empty if the login may not see it."""


class WritingViews(NamedTuple):
    """The lowercase names of the views, and an assumption for each server that was not examined."""

    names: frozenset[str]
    doubts: Sequence[str]


def find_writing_views(
    application: SweptApplication, calls: Sequence[Observed]
) -> WritingViews:
    """Query the servers that have received SQL calls. This blocks.

    Programs, such as poolers, are left out, because their logins are unknown.
    """
    readers = {"postgres": _postgres_views, "mysql": _mysql_views}
    servers = {
        (call.target, call.protocol)
        for call in calls
        if call.protocol in readers and call.target not in application.programs
    }
    names = set[str]()
    doubts = []
    for node, protocol in sorted(servers):
        doubt = f"no view of {node} writes when it is queried; reading the definitions"
        try:
            views = list(readers[protocol](_login(application, node)))
        except ImportError:
            doubts.append(
                f"{doubt} requires a driver. {install_hint(f'splitbrain[{protocol}]')}"
            )
        except Exception as error:  # noqa: BLE001 - each driver has its own errors
            reason, _, _ = str(error).partition("\n")
            doubts.append(f"{doubt} failed ({reason})")
        else:
            names |= _writing(views, LexicalRules(protocol, backslashes=protocol == "mysql"))
    return WritingViews(frozenset(names), doubts)


def _writing(views: Sequence[_View], dialect: LexicalRules) -> set[str]:
    """A view can query another, so this repeats until it finds no further one."""
    names = {name.lower() for name, definition in views if not definition}
    while True:
        further = {
            name.lower()
            for name, definition in views
            if name.lower() not in names
            for statement in analyze(definition.encode(), dialect, views=names)
            if statement.effect > SqlEffect.READS
        }
        if not further:
            return names
        names |= further


def _login(application: SweptApplication, node: str) -> dict[str, Any]:
    return {
        "host": application.value(f"{node}.host"),
        "port": int(application.value(f"{node}.port")),
        "user": application.value(f"{node}.user"),
        "password": application.value(f"{node}.password"),
        "connect_timeout": _TIMEOUT_S,
    }


def _postgres_views(login: dict[str, Any]) -> Iterator[_View]:
    import psycopg

    def query(database: str, text: str) -> list[Any]:
        options = f"-c statement_timeout={_TIMEOUT_S}s"
        with psycopg.connect(
            **login, dbname=database, options=options, client_encoding="utf8", autocommit=True
        ) as connection:
            return connection.execute(text).fetchall()

    for (database,) in query("postgres", POSTGRES_DATABASES):
        yield from query(database, _POSTGRES_VIEWS)


def _mysql_views(login: dict[str, Any]) -> Iterator[_View]:
    import pymysql

    with (
        pymysql.connect(**login, read_timeout=_TIMEOUT_S) as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute(_MYSQL_VIEWS)
        yield from cursor.fetchall()
