"""Access control: every request is checked here before any page is made.

- Only GET and HEAD are allowed, as no page changes anything.
- A ``Host`` header that names another host is refused.  Otherwise a page of another site could point
  its own host name to this address (DNS rebinding) and read every response.
- Beyond loopback a token is needed.  The printed link contains it; later requests carry a cookie
  instead, which no script can read.

    >>> host_of("[::1]:8080"), host_of("LOCALHOST"), is_loopback("127.0.0.2"), is_loopback("0.0.0.0")
    ('::1', 'localhost', True, False)

Only the files of the results directory are accessible.  Symbolic links such as ``latest`` are followed,
but a path that resolves to anything outside counts as missing.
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
    """Which requests are allowed.

    Attributes:
        hosts: host names and addresses that a ``Host`` header may have.
        any_address: a ``Host`` header may have any IP address, as the server listens on all of them.
        token: the token that visitors need; empty if they need none.
        cookie: the cookie's name.  It contains the port, as browsers share cookies between ports.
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
        """The cookie's value: a digest, as a token may have characters that no header can have."""
        return _digest(self.token)

    def accepts_token(self, token: str) -> bool:
        return self.accepts_key(_digest(token))

    def accepts_key(self, key: str) -> bool:
        """Compare in constant time."""
        return hmac.compare_digest(key.encode(), self.key.encode())


def _digest(token: str) -> str:
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()


def host_of(header: str) -> str:
    """The host of a ``Host`` header, in lower case, without its port and brackets."""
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
    """ASGI middleware that refuses requests, and adds security headers to all responses."""

    def __init__(self, app: ASGIApp, access: Access) -> None:
        self._app = app
        self._access = access

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Refuse one request, or pass it on."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def send_guarded(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                for name, value in _HEADERS.items():
                    headers.setdefault(name, value)
            await send(message)

        response = self._refusal(scope) or self._app
        await response(scope, receive, send_guarded)

    def _refusal(self, scope: Scope) -> Response | None:
        """The response to a request that is not allowed; None if it is."""
        headers = Headers(scope=scope)
        if not self._access.allows_host(headers.get("host", "")):
            return _refuse(
                400,
                "This server is not called that. Open the address that `splitbrain serve` printed, or "
                "name this host with its option --allow-host.",
            )
        if scope["method"] not in ("GET", "HEAD"):
            return _refuse(405, "This server only shows: GET and HEAD.", Allow="GET, HEAD")
        return self._check_token(scope, headers) if self._access.token else None

    def _check_token(self, scope: Scope, headers: Headers) -> Response | None:
        """None for a visitor with the cookie; a visitor with the printed link gets the cookie."""
        pairs = parse_qsl(scope["query_string"].decode("latin-1"), keep_blank_values=True)
        token = dict(pairs).get(TOKEN)
        if token is not None and self._access.accepts_token(token):
            query = urlencode([pair for pair in pairs if pair[0] != TOKEN])
            # A location that begins with two slashes would lead to another host.
            path = "/" + scope.get("raw_path", b"/").decode("latin-1").lstrip("/")
            response = RedirectResponse(f"{path}?{query}" if query else path, 303)
            # Lax, not strict, so that links from elsewhere work, also those of a sandboxed report.
            response.set_cookie(
                self._access.cookie, self._access.key, httponly=True, samesite="lax"
            )
            return response
        if self._access.accepts_key(Request(scope).cookies.get(self._access.cookie, "")):
            return None
        return _refuse(
            403, "A token is needed: open the whole link that `splitbrain serve` printed."
        )


def _refuse(status: int, text: str, **headers: str) -> Response:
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
    """A file or directory in a list; ``path`` is relative to the store, with slashes."""

    name: str
    path: str
    is_directory: bool
    size: str
    changed: str


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """The files of a directory.

    Attributes:
        files: files and directories, directories first.
        left_out: how many files are not listed.
        problem: why the directory cannot be read; empty if it can.
    """

    files: tuple[ListedFile, ...] = ()
    left_out: int = 0
    problem: str = ""


class StoreFiles:
    """A store's directory; ``root`` is its real path."""

    def __init__(self, store: Path) -> None:
        self.root = Path(os.path.realpath(store))

    def real_path(self, path: str) -> Path | None:
        """The real path of a regular file or a directory; None if there is none in the store."""
        resolved = resolve_inside(self.root, self.root / path.lstrip("/"))
        return resolved if resolved and (resolved.is_file() or resolved.is_dir()) else None

    def store_path(self, real_path: Path) -> str:
        """The inverse of ``real_path``: the path in the store; empty for the store itself."""
        return "" if real_path == self.root else real_path.relative_to(self.root).as_posix()

    def listing(self, directory: Path) -> Listing:
        """A directory's files by name, without hidden files and links that lead out of the store."""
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
        except OSError:  # deleted meanwhile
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
    """The media type for a browser, which shows text, pages and images, and saves all other files.

    >>> [media_type(name) for name in ("report.html", "history.jsonl", "disk.img")]
    ['text/html', 'text/plain', 'application/octet-stream']
    """
    if Path(name).suffix.lower() in _TEXT_SUFFIXES:
        return "text/plain"
    guess = mimetypes.guess_type(name)[0] or ""
    return guess if guess in _DISPLAYED_TYPES else "application/octet-stream"


def _size_text(size: int) -> str:
    """A number of bytes in a readable unit.

    >>> _size_text(812), _size_text(2_340_000)
    ('812 B', '2.3 MB')
    """
    for unit in ("B", "kB", "MB"):
        if size < 1000:
            return f"{count(round(size, 1 if size < 10 and unit != 'B' else 0))} {unit}"
        size /= 1000  # type: ignore[assignment]
    return f"{size:,.1f} GB"
