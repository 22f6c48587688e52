"""Reads the settings of a server that can explain a lost write."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from redis.exceptions import ResponseError

from splitbrain.systems.redis.line import Line

_SETTING_NAMES: Final = (
    "appendonly",
    "appendfsync",
    "save",
    "min-replicas-to-write",
    "min-replicas-max-lag",
    "maxmemory",
    "maxmemory-policy",
)


def info_of(reply: bytes) -> Mapping[str, str]:
    r"""The fields of a reply to INFO.

    >>> info_of(b"# Replication\r\nrole:master\r\nconnected_slaves:0\r\n")
    {'role': 'master', 'connected_slaves': '0'}
    """
    lines = reply.decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def server_name(reply: bytes) -> str:
    r"""The product and version in a reply to INFO SERVER.  Valkey also reports a Redis version.

    >>> server_name(b"redis_version:7.2.4\r\nserver_name:valkey\r\nvalkey_version:8.1.3\r\n")
    'Valkey 8.1.3'
    """
    info = info_of(reply)
    for product in ("Valkey", "Dragonfly", "Redis"):
        if version := info.get(f"{product.lower()}_version"):
            return f"{product} {version}"
    return ""


async def settings_of(line: Line) -> Mapping[str, str]:
    """The server's settings, and ``replicas``, their number; without those that it refuses to show.

    Raises:
        Definite: it does not answer.
        Undetermined: likewise.
    """
    info, *replies = await line.ask_all(
        [("INFO", "replication"), *(("CONFIG", "GET", name) for name in _SETTING_NAMES)]
    )
    settings = {}
    if not isinstance(info, ResponseError):
        settings["replicas"] = info_of(info).get("connected_slaves", "0")
    for name, reply in zip(_SETTING_NAMES, replies, strict=True):
        if not isinstance(reply, ResponseError) and reply:  # an old server may not know it
            settings[name] = reply[1].decode()
    return settings
