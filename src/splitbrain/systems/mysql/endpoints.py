"""Parses the addresses of existing servers: ``mysql://USER@HOST:3306/DATABASE``."""

from __future__ import annotations

import ipaddress
import ssl
from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from splitbrain import Endpoint, RequestError, TestSpec
from splitbrain.systems.common.sessions import secret_of

_SCHEMES: Final = {"mysql": 3306, "mariadb": 3306}
_FILES: Final = ("cafile", "certfile", "keyfile")
_TLS: Final = ("on", "unverified", "off")


class MysqlServer(msgspec.Struct, frozen=True, kw_only=True):
    """The address and credentials of a server.

    Attributes:
        database: the default database, if any.
        tls: a context for verified TLS, False for no TLS, or None for unverified TLS if the server
            supports it.
    """

    host: str
    port: int
    user: str
    password: str
    database: str = ""
    tls: ssl.SSLContext | Literal[False] | None = None


def servers_of(spec: TestSpec) -> Mapping[str, MysqlServer]:
    """Return the servers of ``--endpoints`` by address, or nothing if the test starts its own.

    Raises:
        RequestError: a URL is invalid, or has a password or an unknown option.
    """
    endpoints = Endpoint.parse_all(spec, _SCHEMES)
    if len({endpoint.path for endpoint in endpoints}) > 1:
        raise RequestError(
            "the URLs in --endpoints name different databases. All servers must use the "
            "same database.",
            setting="endpoints",
        )
    return {endpoint.address: _server(endpoint) for endpoint in endpoints}


def servers_by_url(spec: TestSpec) -> Mapping[str, tuple[str, MysqlServer]]:
    """Return the address and the server of each URL in ``--endpoints``."""
    return {
        each.url: (each.address, _server(each)) for each in Endpoint.parse_all(spec, _SCHEMES)
    }


def _server(endpoint: Endpoint) -> MysqlServer:
    options = endpoint.options
    for name, value in options.items():
        if name not in ("tls", *_FILES) or (name == "tls" and value not in _TLS):
            raise RequestError(
                f"unknown URL option {name}={value} in --endpoints {endpoint.address}: "
                f"expected tls=on, tls=off, tls=unverified, {', '.join(_FILES)}",
                setting="endpoints",
            )
    mode = options.get("tls", "unverified" if _is_loopback(endpoint.host) else "on")
    tls: ssl.SSLContext | Literal[False] | None = False if mode == "off" else None
    if mode == "on" or any(name in options for name in _FILES):
        tls = endpoint.tls_context()
    return MysqlServer(
        host=endpoint.host,
        port=endpoint.port,
        user=endpoint.user,
        password=secret_of("MYSQL_PWD"),
        database=endpoint.path,
        tls=tls,
    )


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
