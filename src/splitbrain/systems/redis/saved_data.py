"""Saves a server's keys, functions, users and configuration in memory, and restores them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from redis.exceptions import ResponseError

from splitbrain import HostError
from splitbrain.systems.redis.connection import Command, ReconnectingConnection, info_of, scan

_BATCH: Final = 1000
_EXPIRED_TTLS: Final = (0, -2)
"""What PTTL returns for a key that has just expired. It returns -1 for a key that never expires."""
_INTERRUPT: Final[Sequence[Command]] = (
    ("SCRIPT", "KILL"),
    ("FUNCTION", "KILL"),
    ("CLIENT", "UNPAUSE"),
)
"""These fail if there is nothing to interrupt, or if the server is too old to have them."""
_DISCONNECT: Final[Sequence[Command]] = (
    ("CLIENT", "KILL", "TYPE", "normal"),
    ("CLIENT", "KILL", "TYPE", "pubsub"),
)
_CONFIGURING: Final = (b"cmdstat_config:", b"cmdstat_config|set:", b"cmdstat_config|resetstat:")


@dataclass(frozen=True)
class SavedKeys:
    """A server's configuration, its users' rules, and the commands that recreate its data."""

    configuration: Mapping[bytes, bytes]
    users: Mapping[bytes, Sequence[bytes]]
    commands: Sequence[Command]
    was_configured: bool
    """Whether the configuration may differ from the one with which the server starts."""

    async def restore(self, connection: ReconnectingConnection) -> None:
        await connection.ask_all(_INTERRUPT)
        await _execute(connection, _DISCONNECT)
        current = self.configuration
        if self.was_configured or await _was_configured(connection):  # reading it is slow
            current = await _configuration(connection)
        settings: list[Command] = [
            ("CONFIG", "SET", name, value)
            for name, value in self.configuration.items()
            if current.get(name) != value
        ]
        await _execute(connection, [*settings, *await self._user_changes(connection)])
        await _execute(connection, self.commands)

    async def _user_changes(self, connection: ReconnectingConnection) -> list[Command]:
        current = await _users(connection)
        changes: list[Command] = [
            ("ACL", "DELUSER", name) for name in current if name not in self.users
        ]
        for name, rules in self.users.items():
            if current.get(name) != rules:
                changes.append(("ACL", "SETUSER", name, "reset", *rules))
        return changes


async def save_keys(connection: ReconnectingConnection) -> SavedKeys:
    """Read a server's data. Each restore gives a key the time to live that it has now."""
    commands: list[Command] = [("FLUSHALL",), ("SCRIPT", "FLUSH")]
    (functions,) = await connection.ask_all([("FUNCTION", "DUMP")])
    if not isinstance(functions, ResponseError):  # Redis 7 introduced functions
        commands.append(("FUNCTION", "RESTORE", functions, "FLUSH"))
    for database in info_of(await connection.ask("INFO", "keyspace")):
        select = ("SELECT", database.removeprefix("db"))
        await connection.ask(*select)
        commands.append(select)
        async for keys in scan(connection, "*"):
            replies = await _execute(
                connection, [(command, key) for key in keys for command in ("PTTL", "DUMP")]
            )
            ttls_ms, values = replies[::2], replies[1::2]
            for key, ttl_ms, value in zip(keys, ttls_ms, values, strict=True):
                if value is not None and ttl_ms not in _EXPIRED_TTLS:
                    # REPLACE is needed because SCAN may repeat keys.
                    commands.append(("RESTORE", key, str(max(ttl_ms, 0)), value, "REPLACE"))
    was_configured = await _was_configured(connection)
    configuration = await _configuration(connection)
    users = await _users(connection)
    return SavedKeys(configuration, users, commands, was_configured)


async def _was_configured(connection: ReconnectingConnection) -> bool:
    used = await connection.ask("INFO", "commandstats")
    return any(statistic in used for statistic in _CONFIGURING)


async def _users(connection: ReconnectingConnection) -> dict[bytes, Sequence[bytes]]:
    (lines,) = await connection.ask_all([("ACL", "LIST")])
    if isinstance(lines, ResponseError):  # Redis 6 introduced users
        return {}
    return {name: rules for _, name, *rules in map(bytes.split, lines)}


async def _configuration(connection: ReconnectingConnection) -> dict[bytes, bytes]:
    reply = await connection.ask("CONFIG", "GET", "*")
    return dict(zip(reply[::2], reply[1::2], strict=True))


async def _execute(
    connection: ReconnectingConnection, commands: Sequence[Command]
) -> list[Any]:
    replies: list[Any] = []
    for start in range(0, len(commands), _BATCH):
        replies += await connection.ask_all(commands[start : start + _BATCH])
    for command, reply in zip(commands, replies, strict=True):
        if isinstance(reply, ResponseError):
            raise HostError(f"the server rejected {command[0]!s}: {reply}")
    return replies
