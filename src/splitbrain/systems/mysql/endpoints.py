"""Addresses of servers that run already: ``mysql://USER@HOST:3306/DATABASE``."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.systems.endpoints import Endpoint, endpoints_of, secret_of, tls_of

_SCHEMES: Final = {"mysql": 3306, "mariadb": 3306}
_FILES: Final = ("cafile", "certfile", "keyfile")
_TLS: Final = ("on", "off")


class Server(msgspec.Struct, frozen=True, kw_only=True):
    """The address of a server, and the login.

    Attributes:
        database: the default database, if any.
        tls: False: no TLS; None: TLS without verification if the server supports it.
    """

    host: str
    port: int
    user: str
    password: str
    database: str = ""
    tls: ssl.SSLContext | Literal[False] | None = None


def servers_of(spec: TestSpec) -> Mapping[str, Server]:
    """The servers by address; empty if the test starts its own.

    Raises:
        RequestError: a URL is invalid, or has a password or an unknown option.
    """
    endpoints = endpoints_of(spec, _SCHEMES)
    if len({endpoint.path for endpoint in endpoints}) > 1:
        raise RequestError(
            "--endpoints: give several servers of one database, not two databases"
        )
    return {endpoint.address: _server(endpoint) for endpoint in endpoints}


def _server(endpoint: Endpoint) -> Server:
    options = endpoint.options
    for name, value in options.items():
        if name not in ("tls", *_FILES) or (name == "tls" and value not in _TLS):
            raise RequestError(
                f"--endpoints {endpoint.address}: option {name}={value} is unknown; there are tls=on, "
                f"tls=off and {', '.join(_FILES)}"
            )
    verified = options.get("tls") == "on" or any(name in options for name in _FILES)
    return Server(
        host=endpoint.host,
        port=endpoint.port,
        user=endpoint.user,
        password=secret_of("MYSQL_PWD"),
        database=endpoint.path,
        tls=tls_of(endpoint) if verified else False if options.get("tls") == "off" else None,
    )
