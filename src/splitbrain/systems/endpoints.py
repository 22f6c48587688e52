"""The addresses of existing servers, given by ``--endpoints``.

A run stores its addresses, so none may contain a password.  Passwords come from the environment.
"""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Mapping
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

from splitbrain.contracts.option import split_list
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError

_SECRETS: Final = ("password", "passwd", "pwd", "secret", "token")
_SECRET: Final = re.compile(
    rf"(?:[\w+.-]+://)?+[^?]*:[^?]*@|.*({'|'.join(_SECRETS)})\s*=", re.IGNORECASE
)
"""``scheme://user:password@host``, also without the scheme or unescaped, and such an option."""


class Endpoint(msgspec.Struct, frozen=True, kw_only=True):
    """One server.

    Attributes:
        url: as the user wrote it; the rest is empty if only the user's client understands it.
        path: what follows the address, without its first slash.
        options: of the query.
    """

    url: str
    scheme: str = ""
    host: str = ""
    port: int = 0
    user: str = ""
    path: str = ""
    options: Mapping[str, str] = {}

    @property
    def address(self) -> str:
        """The host and port for messages, or the URL if only the user's client understands it."""
        if not self.host:
            return self.url
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


def has_endpoints(spec: TestSpec) -> bool:
    """Whether the test uses existing servers instead of starting its own."""
    return RunOptions.of(spec).endpoints is not None


def addresses_in(value: object) -> tuple[str, ...]:
    """The addresses in the value of ``--endpoints``, each once.

    Commas separate addresses, and also the hosts of one URL.  So after a URL only another URL begins a
    new address.

    >>> addresses_in("postgresql://a:1,b:2/db, postgresql://c/db")
    ('postgresql://a:1,b:2/db', 'postgresql://c/db')
    >>> addresses_in("a:1, b:2")
    ('a:1', 'b:2')
    """
    addresses: list[str] = []
    for word in split_list(value):
        if addresses and "://" in addresses[-1] and "://" not in word:
            addresses[-1] += f",{word}"
        else:
            addresses.append(word)
    return tuple(dict.fromkeys(addresses))


def addresses_of(
    spec: TestSpec,
    noun: str = "an address",
    remedy: str = "let the client take it from the environment",
) -> tuple[str, ...]:
    """The addresses of ``--endpoints``, none of which contains a password.

    Raises:
        RequestError: one does.
    """
    addresses = addresses_in(RunOptions.of(spec).endpoints or "")
    if any(map(_SECRET.match, addresses)):
        raise password_error(noun, remedy)
    return addresses


def password_error(noun: str, remedy: str) -> RequestError:
    """The refusal of an address, which it does not show: any part may be the password."""
    return RequestError(
        f"--endpoints: {noun} holds a password, which would be stored with the run; leave it out, "
        f"and {remedy}"
    )


def endpoints_of(spec: TestSpec, schemes: Mapping[str, int]) -> tuple[Endpoint, ...]:
    """The servers of ``--endpoints``; none if the test starts its own.

    ``schemes`` has the URL schemes of the system, each with its default port.

    Raises:
        RequestError: an address is not such a URL, or contains a password.
    """
    urls = addresses_in(RunOptions.of(spec).endpoints or "")
    return tuple(_parse_url(url, schemes) for url in urls)


def _parse_url(url: str, schemes: Mapping[str, int]) -> Endpoint:
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if not host or port == 0 or "," in host or parts.scheme not in schemes:
        example = next(iter(schemes))
        others = "".join(f" or {scheme}://" for scheme in list(schemes)[1:])
        raise RequestError(
            f"--endpoints: write each server as {example}://USER@HOST:{schemes[example]}"
            f"{others and f' ({others[4:]}...)'}, joined by commas"
        )
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    if parts.password is not None or any(name.lower() in _SECRETS for name in options):
        raise password_error("a URL", "give it by the environment")
    return Endpoint(
        url=url,
        scheme=parts.scheme,
        host=host,
        port=port or schemes[parts.scheme],
        user=unquote(parts.username or ""),
        path=unquote(parts.path.removeprefix("/")),
        options=options,
    )


def secret_of(*names: str) -> str:
    """The first of these environment variables that is set; empty if none is."""
    return next((os.environ[name] for name in names if os.environ.get(name)), "")


def tls_of(endpoint: Endpoint) -> ssl.SSLContext:
    """TLS by the options ``cafile``, ``certfile`` and ``keyfile``; without them the system's own.

    Raises:
        RequestError: a file is missing, or contains no certificate or key.
    """
    cafile, certfile = endpoint.options.get("cafile"), endpoint.options.get("certfile")
    try:
        context = ssl.create_default_context(cafile=cafile)
        if certfile:
            context.load_cert_chain(certfile, endpoint.options.get("keyfile"))
    except (OSError, ssl.SSLError) as error:
        files = ", ".join(file for file in (cafile, certfile) if file)
        reason = error.strerror or "no certificate and key in PEM"
        raise RequestError(f"--endpoints {endpoint.address}: {files}: {reason}") from error
    return context
