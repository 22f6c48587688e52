"""Connections to Redis: sending commands, finding the primary, and querying a server's settings.

Commands are retried only with the option ``driver-retries``. A failure is definite only if no
attempt was executed.
"""

from __future__ import annotations

import asyncio
import functools
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

from redis import VERSION
from redis.asyncio import Connection, Redis, SSLConnection
from redis.asyncio.connection import DefaultParser
from redis.asyncio.retry import Retry
from redis.asyncio.sentinel import Sentinel
from redis.backoff import FullJitterBackoff
from redis.exceptions import ConnectionError as NoConnection
from redis.exceptions import RedisError, ResponseError

from splitbrain import Definite, Undetermined, split_address, undetermined_after_retry
from splitbrain.systems.common.sessions import routed
from splitbrain.systems.common.timeouts import ReusableTimeout
from splitbrain.systems.redis.node import PRIMARY

_DEFINITE: Final[Mapping[str, str]] = {
    "READONLY": "read-only",  # the server is a replica
    "NOREPLICAS": "no-replicas",  # fewer than min-replicas-to-write
    "LOADING": "loading",
    "MASTERDOWN": "no-primary",  # a replica that is configured not to serve stale data
    "CLUSTERDOWN": "no-cluster",
    "MOVED": "other-node",
    "ASK": "other-node",
    "TRYAGAIN": "other-node",
    "CROSSSLOT": "other-node",
    "NOAUTH": "no-login",
    "WRONGPASS": "no-login",
    "NOPERM": "refused",
    "OOM": "no-resources",
    "MISCONF": "no-resources",  # persistence failed, so the server rejects writes
    "BUSY": "busy",  # a script is running
    "NOSCRIPT": "refused",
    "WRONGTYPE": "refused",
    "EXECABORT": "refused",  # a queued command was rejected, so none was executed
}
"""Error codes that mean a definite failure, mapped to the codes used in histories."""


_SCRIPT_POSITION: Final = re.compile(r"^@user_script: \d+: -")
"""The prefix that Redis 6 adds to the error of a command in a script."""


Command = tuple[str | bytes, ...]
_RECONNECT_PAUSE_S: Final = 0.1
_RETRIED: Final = frozenset({"no-connection", "connection-lost", "timeout", "loading"})
"""The failures that redis-py raises as ConnectionError or TimeoutError, and therefore retries."""
_RETRY_TIMEOUTS: Final = 3
"""The time limit for all attempts of a command, as a multiple of the timeout for one."""
Check = Callable[[Any], None]
"""Raises ``Definite`` if a reply means that a conditional command changed nothing."""
Open = Callable[[], Awaitable[Connection]]
"""Connects to whichever server should currently be used."""


_POLL_S: Final = 0.25
_SENTINEL_TIMEOUT_S: Final = 0.5
"""If a sentinel does not respond within this time, the next one is queried."""


_RESP2: Final[Mapping[str, Any]] = {"protocol": 2} if VERSION[0] >= 5 else {}
"""All servers support it. The application in a stack may pin a redis-py that has nothing else."""

_SETTING_NAMES: Final = (
    "appendonly",
    "appendfsync",
    "save",
    "min-replicas-to-write",
    "min-replicas-max-lag",
    "maxmemory",
    "maxmemory-policy",
)


def outcome(error: RedisError) -> Definite | Undetermined:
    """Convert the error of a command that was sent to ``Definite`` or ``Undetermined``.

    The first word of an error reply is its code. Redis returns the codes in ``_DEFINITE`` before it
    executes a command. After any other code, the outcome is unknown, because even ``ERR`` may come
    from a proxy that lost its connection.

    >>> outcome(ResponseError("NOREPLICAS Not enough good replicas to write."))
    Definite('no-replicas: NOREPLICAS Not enough good replicas to write.')
    >>> outcome(RedisError("Connection closed by server."))
    Undetermined('connection-lost: Connection closed by server.')
    """
    message = _SCRIPT_POSITION.sub("", " ".join(str(error).split()))
    # redis-py strips the code from the message for only some errors.
    code = getattr(error, "status_code", None) or message.partition(" ")[0]
    if code in _DEFINITE:
        detail = message if message.startswith(code) else f"{code} {message}"
        return Definite(_DEFINITE[code], detail)
    connection_lost = not isinstance(error, ResponseError)
    return Undetermined("connection-lost" if connection_lost else "unknown-error", message)


class _ParserWithCodes(DefaultParser):  # type: ignore[misc,valid-type]
    """Sets the ``status_code`` of error replies, which redis-py does itself from version 7.2."""

    def parse_error(self, response: str) -> Any:
        error = super().parse_error(response)
        error.status_code = response.partition(" ")[0]
        return error


_PARSER: Final[Mapping[str, Any]] = (
    {"parser_class": _ParserWithCodes} if VERSION < (7, 2) else {}
)


class _Routed(Connection):
    """A connection whose socket goes to ``via``, while ``host`` remains the name of the server."""

    via: tuple[str, int]

    def _connection_arguments(self) -> Mapping[str, Any]:
        arguments = {
            **super()._connection_arguments(),
            "host": self.via[0],
            "port": self.via[1],
        }
        return {**arguments, "server_hostname": self.host} if "ssl" in arguments else arguments


class _RoutedTls(_Routed, SSLConnection):
    """A routed connection with TLS."""


async def connected(
    address: str,
    *,
    password: str = "",
    username: str = "",
    database: int = 0,
    tls: Mapping[str, str | None] | None = None,
) -> Connection:
    """Connect and log in, without retries. ``tls`` has redis-py's TLS options, or is None.

    Raises:
        RedisError: the server does not respond, or rejects the login.
    """
    host, port = split_address(address)
    connection_class: Any = _Routed if tls is None else _RoutedTls
    connection: _Routed = connection_class(
        host=host.strip("[]"),
        port=port,
        username=username or None,
        password=password or None,
        db=database,
        **_RESP2,
        **_PARSER,
        socket_timeout=None,  # callers set a timeout for the whole operation
        socket_connect_timeout=None,
        **(tls or {}),
    )
    connection.via = await routed(connection.host, port)
    await connection.connect()  # type: ignore[no-untyped-call]
    return connection


class ReconnectingConnection:
    """A connection that reconnects before the next command if it was lost or a command was rejected.

    A rejection often means that there is a new primary, which ``connect`` then finds.

    Args:
        timeout_s: the timeout for connecting, and for each batch of commands.
        holds: returns whether a connection still leads to the right server. None means that it
            always does.
        retries: whether ``ask`` uses the default retry policy of redis-py's client.
    """

    _retried_codes = _RETRIED

    def __init__(
        self,
        connect: Open,
        timeout_s: float,
        holds: Callable[[Connection], bool] | None = None,
        *,
        retries: bool = False,
    ) -> None:
        self.retries = retries
        self._connect = connect
        self._timeout_s = timeout_s
        self._timeout = ReusableTimeout(timeout_s)
        self._holds = holds
        self._connection: Connection | None = None

    def another(self) -> ReconnectingConnection:
        """Return a separate connection to the same server. It connects on first use."""
        return ReconnectingConnection(
            self._connect, self._timeout_s, self._holds, retries=self.retries
        )

    async def open(self) -> Connection:
        """Return the underlying connection, connecting first if necessary.

        Raises:
            Definite: the server does not respond, or rejects the login.
        """
        if self._connection is not None and self._connection.is_connected:
            if self._holds is None or self._holds(self._connection):
                return self._connection
            await self.close()
        try:
            async with asyncio.timeout(self._timeout_s):
                self._connection = await self._connect()
        except (RedisError, TimeoutError) as error:
            # Otherwise clients would reconnect in a busy loop to a server that is down.
            await asyncio.sleep(_RECONNECT_PAUSE_S)
            if isinstance(error, TimeoutError):
                raise Definite(
                    "no-connection", f"no response within {self._timeout_s:g} s"
                ) from None
            failure = outcome(error)
            code = failure.code if isinstance(failure, Definite) else "no-connection"
            raise Definite(code, failure.detail) from None
        return self._connection

    async def ask(self, *arguments: str | bytes, check: Check | None = None) -> Any:
        """Send one command, and return the reply.

        Raises:
            Definite: the command was not executed, or ``check`` shows that it changed nothing.
            Undetermined: the outcome is unknown.
        """
        if self.retries:
            return await self._ask_with_retries(arguments, check)
        return await self._ask_once(arguments, check)

    async def _ask_once(self, command: Command, check: Check | None) -> Any:
        (reply,) = await self.ask_all([command])
        if isinstance(reply, ResponseError):
            await self.close()
            raise outcome(reply)
        if check is not None:
            check(reply)
        return reply

    async def _ask_with_retries(self, command: Command, check: Check | None) -> Any:
        """Send a command as ``Redis.execute_command`` does, and track the outcome of each attempt."""
        failures: list[Definite | Undetermined] = []

        async def attempt() -> Any:
            try:
                return await self._ask_once(command, check)
            except (Definite, Undetermined) as failure:
                failures.append(failure)
                if failure.code in self._retried_codes:
                    raise NoConnection from failure
                raise

        limit_s = _RETRY_TIMEOUTS * self._timeout_s
        try:
            async with asyncio.timeout(limit_s):
                return await self._retry_policy().call_with_retry(
                    attempt, lambda _: self.close()
                )
        except TimeoutError:
            raise Undetermined("timeout", f"no response within {limit_s:g} s") from None
        except (NoConnection, Definite):
            last = failures[-1]
            if isinstance(last, Undetermined) or all(isinstance(f, Definite) for f in failures):
                raise last from None
            raise undetermined_after_retry(last) from None

    def _retry_policy(self) -> Any:
        return _default_retry()

    async def ask_all(
        self, commands: Sequence[Command], *, on: Connection | None = None
    ) -> Sequence[Any]:
        """Send commands as one pipeline, and return their replies, including error replies.

        Args:
            commands: the commands, each with its arguments.
            on: the connection of the current transaction, which the commands must use.

        Raises:
            Definite: no command was executed.
            Undetermined: it is unknown which commands were executed.
        """
        connection = await self.open()
        if on is not None and on is not connection:
            raise Definite("connection-lost", "the connection was lost during the transaction")
        replies: list[Any] = []
        try:
            with self._timeout:
                await connection.send_packed_command(_packed(commands), check_health=False)
                while len(replies) < len(commands):
                    replies.append(await _next_reply(connection))
        except TimeoutError:
            raise Undetermined("timeout", f"no response within {self._timeout_s:g} s") from None
        except RedisError as error:
            raise outcome(error) from None
        finally:
            if len(replies) < len(commands):  # a late reply must not match a later command
                await self.close()
        return replies

    async def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.disconnect(nowait=True)


@functools.cache
def _default_retry() -> Any:
    """Return the retry policy that applications get from ``Redis()``. This does not connect."""
    return Redis().get_retry() or fallback_retry()


def fallback_retry() -> Retry:
    """Return a policy like that of redis-py 8, for versions before 6, which have no default."""
    return Retry(FullJitterBackoff(cap=1, base=0.01), retries=10)


def _packed(commands: Sequence[Command]) -> bytes:
    r"""Encode commands for the server. redis-py's general encoder takes several times as long.

    >>> _packed([("GET", b"key")])
    b'*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n'
    """
    pieces = []
    for command in commands:
        pieces.append(b"*%d\r\n" % len(command))
        for argument in command:
            data = argument if isinstance(argument, bytes) else str(argument).encode()
            pieces.append(b"$%d\r\n%b\r\n" % (len(data), data))
    return b"".join(pieces)


async def _next_reply(connection: Connection) -> Any:
    """Return the next reply, which may be an error.

    redis-py treats some errors, such as LOADING, as a lost connection. In fact, the server goes on
    to execute the following commands and reply to them.
    """
    try:
        return await connection.read_response(disconnect_on_error=False)
    except ResponseError as rejection:
        return rejection
    except NoConnection as error:
        code = getattr(error, "status_code", None)
        if code is None:
            raise
        reply = ResponseError(*error.args)
        reply.status_code = code
        return reply


class SentinelClient:
    """Finds the primary for one node's clients by querying the sentinels, starting with its own.

    Most client libraries subscribe to a sentinel, and leave the old primary after a failover even
    if it still responds. This class achieves the same by polling the sentinel a few times a second.

    Args:
        sentinels: the host:port of each sentinel, in the order in which they are queried.
        servers: maps each address that sentinels return to the address that clients must use.
        password: the password of all servers and sentinels.
    """

    def __init__(
        self, sentinels: Sequence[str], servers: Mapping[str, str], password: str
    ) -> None:
        self._sentinels = sentinels
        self._servers = servers
        self._password = password
        self._leader = ""

    async def open(self) -> Connection:
        """Connect to the primary, and verify its role.

        Raises:
            RedisError: no sentinel reports a primary, or the server is a replica.
        """
        address = await self._ask(self._sentinels)
        connection = await connected(address, password=self._password)
        await connection.send_command("ROLE")
        if (await connection.read_response())[0] != b"master":
            await connection.disconnect(nowait=True)
            raise NoConnection(f"{address} is no longer the primary")
        self._leader = address
        return connection

    def holds(self, connection: Connection) -> bool:
        """Whether a connection still leads to the primary, according to the sentinels."""
        return self._leader == f"{connection.host}:{connection.port}"

    async def listen(self) -> None:
        """Poll the node's own sentinel until cancelled."""
        while True:
            await asyncio.sleep(_POLL_S)
            try:
                self._leader = await self._ask(self._sentinels[:1])
            except RedisError:
                continue

    async def _ask(self, sentinels: Sequence[str]) -> str:
        client = Sentinel(
            [split_address(address) for address in sentinels],
            sentinel_kwargs={
                "password": self._password,
                **_RESP2,
                "socket_timeout": _SENTINEL_TIMEOUT_S,
                "socket_connect_timeout": _SENTINEL_TIMEOUT_S,
            },
        )
        try:
            host, port = await client.discover_master(PRIMARY)
        finally:
            for sentinel in client.sentinels:  # older versions have no Sentinel.aclose
                await sentinel.connection_pool.disconnect()
        return self._servers[f"{host}:{port}"]


async def scan(connection: ReconnectingConnection, pattern: str) -> AsyncIterator[list[bytes]]:
    """Yield the server's keys that match a pattern, in batches that are not empty."""
    cursor = b"0"
    while True:
        cursor, keys = await connection.ask("SCAN", cursor, "MATCH", pattern, "COUNT", "1000")
        if keys:
            yield keys
        if cursor == b"0":
            return


def info_of(reply: bytes) -> Mapping[str, str]:
    r"""Parse the fields of a reply to INFO.

    >>> info_of(b"# Replication\r\nrole:master\r\nconnected_slaves:0\r\n")
    {'role': 'master', 'connected_slaves': '0'}
    """
    lines = reply.decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def server_name(reply: bytes) -> str:
    r"""Return the product and version from INFO SERVER. Valkey also reports a Redis version.

    >>> server_name(b"redis_version:7.2.4\r\nserver_name:valkey\r\nvalkey_version:8.1.3\r\n")
    'Valkey 8.1.3'
    """
    info = info_of(reply)
    for product in ("Valkey", "Dragonfly", "Redis"):
        if version := info.get(f"{product.lower()}_version"):
            return f"{product} {version}"
    return ""


async def settings_of(line: ReconnectingConnection) -> Mapping[str, str]:
    """Return the settings that the server discloses, and its number of ``replicas``.

    Raises:
        Definite: the server is unreachable.
        Undetermined: the request timed out, or the connection was lost.
    """
    info, *replies = await line.ask_all(
        [("INFO", "replication"), *(("CONFIG", "GET", name) for name in _SETTING_NAMES)]
    )
    settings = {}
    if not isinstance(info, ResponseError):
        settings["replicas"] = info_of(info).get("connected_slaves", "0")
    for name, reply in zip(_SETTING_NAMES, replies, strict=True):
        if (
            not isinstance(reply, ResponseError) and reply
        ):  # an old server may not have the setting
            settings[name] = reply[1].decode()
    return settings
