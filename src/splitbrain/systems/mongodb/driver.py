"""Connections to MongoDB through pymongo, and the classification of its errors."""

from __future__ import annotations

import asyncio
import contextlib
import os
import warnings
from collections.abc import Iterator, Mapping
from typing import Any, Final

import pymongo
from pymongo import errors
from pymongo.common import MIN_SUPPORTED_SERVER_VERSION

from splitbrain import Definite, NotInstalled, RequestError, Undetermined, install_hint
from splitbrain.systems.common.options import dotted
from splitbrain.systems.mongodb.settings import PASSWORD, URL

Client = pymongo.AsyncMongoClient[dict[str, Any]]
_CLOSE_S: Final = 2.0
ERRORS: Final = (errors.PyMongoError, TimeoutError)
"""The driver's errors, and the expiry of the time limit of a whole operation."""

_CODES: Final = {
    24: "lock-timeout",
    112: "write-conflict",
    251: "aborted",  # NoSuchTransaction
    11000: "already-exists",
}
"""The server's error codes that correspond to codes of ``contracts.workload.Transactions``."""


def reject_newer_driver(server: tuple[int, ...]) -> None:
    """Raise NotInstalled if the installed pymongo no longer supports this server version."""
    if server < tuple(map(int, MIN_SUPPORTED_SERVER_VERSION.split("."))):
        raise _driver_too_new(f"MongoDB {dotted(server)}")


def _driver_too_new(server: str) -> NotInstalled:
    return NotInstalled(
        f"pymongo {pymongo.version} requires MongoDB {MIN_SUPPORTED_SERVER_VERSION} or later, "
        f"so it cannot connect to {server}. MongoDB 4.2 needs an older pymongo. "
        + install_hint("pymongo<4.18")
    )


def url_of(address: str, host: str = "") -> str:
    """Return the connection string for an address, optionally with its hosts replaced.

    >>> url_of("a:1"), url_of("mongodb://me@a:1,b:2/db?tls=true", "c:3")
    ('mongodb://a:1', 'mongodb://me@c:3/db?tls=true')
    """
    url = address if "://" in address else f"mongodb://{address}"
    start, end = _parts(url).span("hosts")
    return f"{url[:start]}{host}{url[end:]}" if host else url


def hosts_of(address: str) -> list[str]:
    return str(_parts(url_of(address))["hosts"]).split(",")


def _parts(url: str) -> Any:
    return URL.fullmatch(url)


def client_of(address: str, timeout_s: float, **options: Any) -> Client:
    """Create a client, which connects in its first operation and by default does not retry.

    Raises:
        RequestError: the connection string is invalid, or names a TLS file that is.
    """
    url, timeout_ms = url_of(address), max(1, round(timeout_s * 1000))
    if _parts(url)["user"] and os.environ.get(PASSWORD):
        options["password"] = os.environ[PASSWORD]
    defaults = {
        "retryWrites": False,
        "retryReads": False,
        **dict.fromkeys(
            ("connectTimeoutMS", "socketTimeoutMS", "serverSelectionTimeoutMS"), timeout_ms
        ),
    }
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("error", UserWarning)  # pymongo only warns of invalid options
            return pymongo.AsyncMongoClient(url, **{**defaults, **options})
    except (errors.PyMongoError, ValueError, OSError, UserWarning) as error:
        raise RequestError(f"cannot use a URL in --endpoints: {error}") from None


async def close(client: Client) -> None:
    """Close a client, without waiting for an unresponsive server to end its sessions."""
    # A timeout leaves the client open, but without sessions, so the second attempt sends nothing.
    for _ in range(2):
        with contextlib.suppress(TimeoutError), pymongo.timeout(0.2):
            await asyncio.wait_for(client.close(), _CLOSE_S)
            return


def describe(error: BaseException) -> tuple[str, str]:
    """Return the code and the text with which an error is recorded in the history."""
    if isinstance(error, errors.ServerSelectionTimeoutError):
        return "no-server", str(error).partition(" (configured")[0].partition(", Timeout:")[0]
    if isinstance(error, TimeoutError | errors.NetworkTimeout):
        return "timeout", ""
    details = getattr(error, "details", None)
    if not isinstance(details, Mapping) or "errmsg" not in details:
        return "no-connection", str(error).partition(" (configured")[0]
    name = "write-concern" if isinstance(error, errors.WriteConcernError) else ""
    name = name or _CODES.get(details.get("code", 0)) or details.get("codeName", "error")
    return name, str(details["errmsg"])[:200]


@contextlib.contextmanager
def reading() -> Iterator[None]:
    """Classify the errors of requests that change nothing."""
    try:
        yield
    except ERRORS as error:
        raise Definite(*describe(error)) from error


@contextlib.contextmanager
def writing(*, retries: bool = False) -> Iterator[None]:
    """Classify the errors of a single write outside a transaction.

    Only a failed server selection proves that the write had no effect, and only if there was no
    earlier attempt. A write concern error does not undo the write. A "not primary" error can
    interrupt a write that has begun, and a mongos passes it on after its own retries.
    """
    try:
        yield
    except ERRORS as error:
        is_unsent = isinstance(error, errors.ServerSelectionTimeoutError) and not retries
        raise (Definite if is_unsent else Undetermined)(*describe(error)) from error


class Admin:
    """Runs administrative commands. It keeps one client for each address.

    A command continues until its own timeout if its caller is canceled. When concurrent commands
    are canceled just as their waits for a server expire, pymongo never releases one of its locks,
    and all later commands of that client hang.
    """

    def __init__(self, timeout_s: float, *, discovers: bool = True) -> None:
        self._discovers = discovers
        self._timeout_s = timeout_s
        self._clients: dict[str, Client] = {}
        self._commands: set[asyncio.Task[Any]] = set()

    def client(self, address: str) -> Client:
        """Return the client of a connection string, or of the one server at ``host:port``."""
        if address not in self._clients:
            discovers = self._discovers and "://" in address
            direct: dict[str, Any] = {} if discovers else {"directConnection": True}
            self._clients[address] = client_of(address, self._timeout_s, **direct)
        return self._clients[address]

    async def run(self, address: str, command: str, value: Any = 1, **fields: Any) -> Any:
        """Run a command in the ``admin`` database, and return the response.

        Raises:
            Definite: the server cannot be reached.
            Undetermined: the command failed. The code is the server's ``codeName``.
            NotInstalled: the driver is too new for the server.
        """
        task = asyncio.create_task(self.client(address).admin.command(command, value, **fields))
        self._commands.add(task)
        task.add_done_callback(self._forget)
        with writing():
            try:
                return await asyncio.shield(task)
            except errors.ConfigurationError as error:
                if "requires at least" in str(error):
                    raise _driver_too_new(f"the server at {address}") from None
                raise

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._commands.discard(task)
        if not task.cancelled():
            task.exception()  # asyncio logs an exception that is never retrieved

    async def close(self) -> None:
        while self._commands:  # one at a time, which is safe
            task = self._commands.pop()
            task.cancel()
            await asyncio.wait([task], timeout=_CLOSE_S)
        while self._clients:
            await close(self._clients.popitem()[1])
