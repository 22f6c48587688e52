"""Parses the addresses of existing servers, which are given with ``--endpoints``.

Addresses are saved with the run, so they must not contain a password. Passwords are read from the
environment.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

from splitbrain.contracts.endpoint_hosts import addresses_in
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError

_SECRET_OPTION: Final = re.compile(
    r"(pass(word|wd|phrase)\d?|\bpass|\bauth|pwd|secret|token|(api|secret|access|account)[-_]?key)\s*=",
    re.IGNORECASE,
)
_SCHEME: Final = re.compile(r"^[\w+.-]+://")
_NOT_A_PORT: Final = re.compile(r":(?!\d+([/,)]|$))")
_IPV6: Final = re.compile(r"\[[^\]@]*\]")
_NAME_OPTION: Final = re.compile(
    r"(?<=[?&;])[\w.-]*(user|name|role|principal|email|account|file|cert|sslkey|host|options)=[^&]*",
    re.IGNORECASE,
)
"""The options whose values can contain ``@``, as in ``?user=me@example.com``."""


class Endpoint(msgspec.Struct, frozen=True, kw_only=True):
    """The URL of one server in ``--endpoints``.

    Attributes:
        url: the address as the user wrote it. The other fields are empty if only the user's client
            can parse it.
        path: the path of the URL, without its leading slash.
        options: the query parameters.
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
        """The host and port for use in messages, or the whole URL if it was not parsed."""
        if not self.host:
            return self.url
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"

    @staticmethod
    def addresses(
        spec: TestSpec,
        noun: str = "an address",
        remedy: str = "let the client read it from the environment instead",
    ) -> tuple[str, ...]:
        """Return the addresses of ``--endpoints`` unparsed. See ``password_error``.

        Raises:
            RequestError: an address contains a password.
        """
        addresses = addresses_in(RunOptions.of(spec).endpoints or "")
        if _may_contain_password(addresses):
            raise Endpoint.password_error(noun, remedy)
        return addresses

    @staticmethod
    def parse_all(spec: TestSpec, schemes: Mapping[str, int]) -> tuple[Endpoint, ...]:
        """Return the servers of ``--endpoints``, or nothing if the test starts its own servers.

        ``schemes`` maps each URL scheme of the system to its default port.

        Raises:
            RequestError: an address is not a URL with one of these schemes, or contains a password.
        """
        urls = Endpoint.addresses(
            spec, "a URL", "provide the password in an environment variable instead"
        )
        return tuple(_parse_url(url, schemes) for url in urls)

    @staticmethod
    def password_error(noun: str, remedy: str) -> RequestError:
        """Return the error for a password in an address, which it calls ``noun`` and never quotes."""
        return RequestError(
            f"{noun} in --endpoints contains a password, which would be saved with the run. "
            f"Remove the password, and {remedy}. Write any other @ after a colon as %40.",
            setting="endpoints",
        )

    def tls_context(self) -> ssl.SSLContext:
        """Return a TLS context for the URL options ``cafile``, ``certfile`` and ``keyfile``.

        Without ``cafile``, the context trusts the operating system's certificates.

        Raises:
            RequestError: a file is missing, or contains no certificate or key.
        """
        cafile, certfile = self.options.get("cafile"), self.options.get("certfile")
        try:
            context = ssl.create_default_context(cafile=cafile)
            if certfile:
                context.load_cert_chain(certfile, self.options.get("keyfile"))
        except (OSError, ssl.SSLError) as error:
            files = ", ".join(file for file in (cafile, certfile) if file)
            reason = error.strerror or "expected a certificate and key in PEM format"
            raise RequestError(
                f"cannot load the TLS files for --endpoints {self.address}: {files}: {reason}"
            ) from error
        return context


def _may_contain_password(addresses: Sequence[str]) -> bool:
    """Whether the addresses have an option such as ``token=``, or could mean ``user:password@``.

    A URL parser cannot decide this, because an unescaped password can contain any delimiter,
    including the comma that separates addresses.
    """
    for index, address in enumerate(addresses):
        text = _SCHEME.sub("", address)
        servers = _IPV6.sub("", text.partition("?")[0])
        is_malformed = _NOT_A_PORT.search(servers)
        if not is_malformed:
            text = _NAME_OPTION.sub("", text)
        if ":" in unquote(text.rpartition("@")[0]) or _SECRET_OPTION.search(unquote(address)):
            return True
        is_bare = ":" in servers and "@" not in servers and "://" not in address
        if (is_malformed or is_bare) and "@" in "".join(addresses[index + 1 :]):
            return True
    return False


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
            "invalid address in --endpoints: expected comma-separated URLs of the form "
            f"{example}://USER@HOST:{schemes[example]}{others and f' (or {others[4:]}...)'}"
        )
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    return Endpoint(
        url=url,
        scheme=parts.scheme,
        host=host,
        port=port or schemes[parts.scheme],
        user=unquote(parts.username or ""),
        path=unquote(parts.path.removeprefix("/")),
        options=options,
    )
