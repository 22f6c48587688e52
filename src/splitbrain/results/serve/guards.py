"""Access control for ``splitbrain serve``. Every request is checked before it is routed.

- Only GET and HEAD are allowed, because the server is read-only.
- A ``Host`` header with an unknown name is rejected. Otherwise another site could point its own
  host name at this address (DNS rebinding) and read every response.
- A token is required unless the server listens only on loopback. The printed link contains the
  token, and later requests use an HttpOnly cookie instead.

    >>> host_of("[::1]:8080"), host_of("LOCALHOST"), is_loopback("127.0.0.2"), is_loopback("0.0.0.0")
    ('::1', 'localhost', True, False)

Only files inside the results directory are accessible. Symbolic links such as ``latest`` are
followed, but a path that resolves to a location outside the directory is treated as missing.
"""

from __future__ import annotations

import hashlib
import hmac
import ipaddress
import mimetypes
import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, urlencode

import msgspec
from starlette.datastructures import Headers, MutableHeaders
from starlette.requests import Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from splitbrain.results.store_index.walk import resolve_inside
from splitbrain.results.text import count, utc_text

TOKEN: Final = "token"  # noqa: S105 - the name of the query parameter, not a token
_HEADERS: Final[Mapping[str, str]] = {
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-cache",
}


class Access(msgspec.Struct, frozen=True, kw_only=True):
    """The rules that determine which requests are allowed.

    Attributes:
        hosts: the host names and addresses that are accepted in a ``Host`` header.
        any_address: accept any IP address in a ``Host`` header, because the server listens on all
            interfaces.
        token: the token that visitors must present, or empty if none is required.
        cookie: the cookie's name. It includes the port, because browsers share cookies between
            ports.
    """

    hosts: Collection[str] = ("localhost", "127.0.0.1", "::1")
    any_address: bool = False
    token: str = ""
    cookie: str = "splitbrain"

    def allows_host(self, host_header: str) -> bool:
        """Whether a request with this ``Host`` header is meant for this server."""
        host = host_of(host_header)
        return host in self.hosts or (self.any_address and _address(host) is not None)

    @property
    def key(self) -> str:
        """The cookie's value. It is a digest, because a token may not be valid in a header."""
        return _digest(self.token)

    def accepts_token(self, token: str) -> bool:
        return self.accepts_key(_digest(token))

    def accepts_key(self, key: str) -> bool:
        """Check a cookie's value in constant time."""
        return hmac.compare_digest(key.encode(), self.key.encode())


def _digest(token: str) -> str:
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()


def host_of(header: str) -> str:
    """Return the host in a ``Host`` header, in lowercase and without the port or brackets."""
    host = header.strip().lower()
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return host.partition(":")[0]


def is_loopback(host: str) -> bool:
    address = _address(host)
    return host == "localhost" or (address is not None and address.is_loopback)


def _address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


class Guards:
    """ASGI middleware that rejects disallowed requests and adds security headers to responses."""

    def __init__(self, app: ASGIApp, access: Access) -> None:
        self._app = app
        self._access = access

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Reject a request or pass it on."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def send_guarded(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                for name, value in _HEADERS.items():
                    headers.setdefault(name, value)
            await send(message)

        response = self._rejection(scope) or self._app
        await response(scope, receive, send_guarded)

    def _rejection(self, scope: Scope) -> Response | None:
        """Return the response to a request that is not allowed, or None if it is allowed."""
        headers = Headers(scope=scope)
        if not self._access.allows_host(headers.get("host", "")):
            return _reject(
                400,
                "This host name is not allowed. Open the address that `splitbrain serve` "
                "printed, or allow this name with --allow-host.",
            )
        if scope["method"] not in ("GET", "HEAD"):
            return _reject(405, "This server is read-only. Use GET or HEAD.", Allow="GET, HEAD")
        return self._check_token(scope, headers) if self._access.token else None

    def _check_token(self, scope: Scope, headers: Headers) -> Response | None:
        """Return None if the request has the cookie. A request with the token gets the cookie."""
        pairs = parse_qsl(scope["query_string"].decode("latin-1"), keep_blank_values=True)
        token = dict(pairs).get(TOKEN)
        if token is not None and self._access.accepts_token(token):
            query = urlencode([pair for pair in pairs if pair[0] != TOKEN])
            # A location that starts with two slashes would redirect to another host.
            path = "/" + scope.get("raw_path", b"/").decode("latin-1").lstrip("/")
            response = RedirectResponse(f"{path}?{query}" if query else path, 303)
            # SameSite is lax so that links from other pages work, including sandboxed reports.
            response.set_cookie(
                self._access.cookie,
                self._access.key,
                secure=scope["scheme"] == "https",
                httponly=True,
                samesite="lax",
            )
            return response
        if self._access.accepts_key(Request(scope).cookies.get(self._access.cookie, "")):
            return None
        return _reject(
            403, "A token is required. Open the full link that `splitbrain serve` printed."
        )


def _reject(status: int, text: str, **headers: str) -> Response:
    return PlainTextResponse(f"{text}\n", status, headers)


# --- files ----------------------------------------------------------------------------------------


_LISTED_MAX: Final = 2000
_TEXT_SUFFIXES: Final = frozenset(
    {"", ".cfg", ".conf", ".edn", ".json", ".jsonl", ".log", ".md", ".py", ".toml", ".txt", ".xml"}
)  # fmt: skip
_DISPLAYED_TYPES: Final = frozenset(
    {"text/html", "text/css", "image/png", "image/jpeg", "image/svg+xml"}
)


class ListedFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file or directory in a listing. ``path`` is relative to the results directory."""

    name: str
    path: str
    is_directory: bool
    size: str
    changed: str


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of a directory.

    Attributes:
        files: its entries, directories first.
        left_out: the number of entries that are not listed.
        problem: the reason why the directory cannot be read, or empty.
    """

    files: tuple[ListedFile, ...] = ()
    left_out: int = 0
    problem: str = ""


class StoreFiles:
    """The files of a results directory. ``root`` is its real path."""

    def __init__(self, store: Path) -> None:
        self.root = Path(os.path.realpath(store))

    def real_path(self, path: str) -> Path | None:
        """Resolve a path, or return None unless it is a regular file or directory inside the root."""
        resolved = resolve_inside(self.root, self.root / path.lstrip("/"))
        return resolved if resolved and (resolved.is_file() or resolved.is_dir()) else None

    def store_path(self, real_path: Path) -> str:
        """Return the path relative to the root, which is empty for the root itself."""
        return "" if real_path == self.root else real_path.relative_to(self.root).as_posix()

    def listing(self, directory: Path) -> Listing:
        """List a directory by name, omitting hidden files and links that point outside the root."""
        try:
            names = sorted(name for name in os.listdir(directory) if not name.startswith("."))
        except OSError as error:
            return Listing(problem=f"cannot be opened: {error.strerror}")
        listed_files = map(self._list_file, (directory / name for name in names[:_LISTED_MAX]))
        files = [file for file in listed_files if file is not None]
        files.sort(key=lambda file: not file.is_directory)
        return Listing(files=tuple(files), left_out=max(0, len(names) - _LISTED_MAX))

    def _list_file(self, path: Path) -> ListedFile | None:
        if self.real_path(self.store_path(path.parent) + "/" + path.name) is None:
            return None
        try:
            status = path.stat()
        except OSError:  # deleted since it was listed
            return None
        is_directory = path.is_dir()
        return ListedFile(
            name=path.name,
            path=self.store_path(path.parent / path.name),
            is_directory=is_directory,
            size="" if is_directory else _size_text(status.st_size),
            changed=utc_text(status.st_mtime),
        )


def media_type(name: str) -> str:
    """Return a media type with which browsers display text, HTML and images, and save the rest.

    >>> [media_type(name) for name in ("report.html", "history.jsonl", "disk.img")]
    ['text/html', 'text/plain', 'application/octet-stream']
    """
    if Path(name).suffix.lower() in _TEXT_SUFFIXES:
        return "text/plain"
    guess = mimetypes.guess_type(name)[0] or ""
    return guess if guess in _DISPLAYED_TYPES else "application/octet-stream"


def _size_text(size: int) -> str:
    """Format a size in bytes with a readable unit.

    >>> _size_text(812), _size_text(2_340_000)
    ('812 B', '2.3 MB')
    """
    for unit in ("B", "kB", "MB"):
        if size < 1000:
            return f"{count(round(size, 1 if size < 10 and unit != 'B' else 0))} {unit}"
        size /= 1000  # type: ignore[assignment]
    return f"{size:,.1f} GB"
