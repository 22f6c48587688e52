"""The addresses, logins and variables with which a test suite expects to reach its servers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple
from urllib.parse import quote, unquote, urlsplit

from splitbrain.errors import RequestError, UnknownName
from splitbrain.sweeps.applications.servers import KINDS

_HOST: Final = "127.0.0.1"
_LOCAL_NAMES: Final = (None, "localhost", _HOST, "::1")


class Server(NamedTuple):
    """A server as the tests know it. ``name`` is that of its system and of its service."""

    name: str
    scheme: str
    port: int
    user: str = ""
    password: str = ""
    database: str = ""

    @property
    def url(self) -> str:
        login = quote(self.user, safe="")
        if self.password:
            login += f":{quote(self.password, safe='')}"
        address = f"{login}@{_HOST}:{self.port}".removeprefix("@")
        return f"{self.scheme}://{address}/{quote(self.database, safe='')}".removesuffix("/")


_SYNONYMS: Final = {"postgresql": "postgres", "mariadb": "mysql", "amqp": "rabbitmq"}
_KINDS: Final = {system: kind for kind in KINDS if kind.usual_url for system in kind.systems}
_VARIABLES: Final = {kind.scheme: kind.variables for kind in _KINDS.values()}


def servers_of(text: str) -> list[Server]:
    """Parse names and URLs that are separated by commas.

    >>> [server.url for server in servers_of("redis, postgres://shop:x@localhost:5433")]
    ['redis://127.0.0.1:6379', 'postgresql://shop:x@127.0.0.1:5433/postgres']
    """
    servers = [server_of(word.strip()) for word in text.split(",")]
    for position, server in enumerate(servers):
        for other in servers[:position]:
            if server.name == other.name or server.port == other.port:
                raise RequestError(
                    f"{other.name} at port {other.port} and {server.name} at port {server.port} "
                    "cannot be swept together. Each server needs its own kind and its own port"
                )
    return servers


def server_of(word: str) -> Server:
    name = word.partition("://")[0].lower()
    name = _SYNONYMS.get(name, name)
    if name not in _KINDS:
        raise UnknownName("server", name, _KINDS)
    kind = _KINDS[name]
    usual = _with_url(Server(name, kind.scheme, kind.port), kind.usual_url)
    return _with_url(usual, word) if "://" in word else usual


def _with_url(server: Server, word: str) -> Server:
    """Replace the parts that a URL has."""
    name = server.name
    try:
        url = urlsplit(word)
        port = url.port or server.port
    except ValueError as error:
        raise RequestError(f"invalid URL for {name}: {error}") from None
    if url.hostname not in _LOCAL_NAMES or url.query or url.fragment:
        raise RequestError(
            f"the URL for {name} must have the host localhost and no query. It describes what the "
            f"tests expect of a server that splitbrain starts, as in {server.url}"
        )
    if url.username is not None:
        if name == "mongodb":
            raise RequestError("the URL for mongodb cannot have a login")
        password = server.password if url.password is None else unquote(url.password)
        server = server._replace(user=unquote(url.username), password=password)
    return server._replace(port=port, database=unquote(url.path[1:]) or server.database)


def environment_of(servers: Sequence[Server]) -> dict[str, str]:
    """Return the usual variables. Where servers share one, the first server gets it."""
    variables: dict[str, str] = {}
    for server in reversed(servers):
        values = {**server._asdict(), "url": server.url, "host": _HOST}
        for field, names in _VARIABLES.get(server.scheme, {}).items():
            variables |= dict.fromkeys(names.split(), str(values[field]))
    return variables
