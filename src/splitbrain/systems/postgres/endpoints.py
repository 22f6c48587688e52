"""Addresses of servers that run already: URLs as ``psql`` takes them, but without a password."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from psycopg import ProgrammingError
from psycopg.conninfo import conninfo_to_dict

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.systems.endpoints import addresses_of, password_error

_SCHEME: Final = re.compile(r"postgres(ql)?://")
_PASSWORD_ERROR: Final = ("a URL", "give it by PGPASSWORD, ~/.pgpass or a service file")


def endpoints_of(spec: TestSpec) -> tuple[str, ...]:
    """The URLs of ``--endpoints``; none if the test starts its own server.

    Raises:
        RequestError: one is not a URL of PostgreSQL, or contains a password.
    """
    urls = addresses_of(spec, *_PASSWORD_ERROR)
    if any({"password", "sslpassword"} & _parse_url(url).keys() for url in urls):
        raise password_error(*_PASSWORD_ERROR)
    return urls


def place_of(url: str) -> str:
    """The host, port and database of a URL, for messages.

    >>> place_of("postgresql://me@db.example/test?sslmode=require")
    'db.example:5432/test'
    >>> place_of("postgresql://me@a:5433,b/test")
    'a:5433,b:5432/test'
    """
    parts = _parse_url(url)
    hosts = str(parts.get("host") or parts.get("hostaddr") or "").split(",")
    if hosts == [""]:
        return f"service {parts['service']}" if "service" in parts else "the default server"
    ports = str(parts.get("port", "")).split(",")
    ports *= len(hosts) if len(ports) == 1 else 1
    addresses = (f"{host}:{port or 5432}" for host, port in zip(hosts, ports, strict=False))
    database = f"/{parts['dbname']}" if "dbname" in parts else ""
    return f"{','.join(addresses)}{database}"


def _parse_url(url: str) -> Mapping[str, object]:
    try:
        parts = conninfo_to_dict(url) if _SCHEME.match(url) else {}
    except ProgrammingError:
        parts = {}
    if not parts and url.rstrip("/") not in ("postgresql:", "postgres:"):
        raise RequestError(
            "--endpoints: write each server as postgresql://USER@HOST:PORT/DATABASE, "
            "joined by commas"
        )
    return parts
