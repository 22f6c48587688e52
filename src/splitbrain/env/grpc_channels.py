"""gRPC channels for every system that uses gRPC: their options, connection attempts and TLS.

The options make a channel reconnect within a second after its link returns.  With gRPC's defaults that
takes up to six seconds after a reset, because the pause between attempts grows (to 120 s after a long
cut).  Here it never exceeds half a second, and a connection is closed after 1.5 s without a response.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any

# gRPC reads this when it is first imported.  By default it logs every lost connection.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")

import grpc
import msgspec

from splitbrain.errors import RequestError

CHANNEL: tuple[tuple[str, int], ...] = (
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 500),
    ("grpc.max_reconnect_backoff_ms", 500),
    ("grpc.keepalive_time_ms", 1000),
    ("grpc.keepalive_timeout_ms", 500),
    # The default is a minute, so that keepalive would not notice an unanswered ping.
    ("grpc.http2.ping_timeout_ms", 500),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.use_local_subchannel_pool", 1),
    # Only our client decides whether an operation may be sent twice.
    ("grpc.enable_retries", 0),
    # Ignore proxies that are set in the environment.
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_send_message_length", -1),
    ("grpc.max_receive_message_length", -1),
)
"""Options of each channel that a node or our client opens."""

FOREIGN_CHANNEL: tuple[tuple[str, int], ...] = tuple(
    {
        **dict(CHANNEL),
        # Other servers close connections that ping more often than their own clients do.
        "grpc.keepalive_time_ms": 10_000,
        "grpc.keepalive_timeout_ms": 3_000,
        "grpc.http2.ping_timeout_ms": 3_000,
        "grpc.keepalive_permit_without_calls": 0,
    }.items()
)
"""Options of each channel to a server that does not use ``SERVER``."""

SERVER: tuple[tuple[str, int], ...] = (
    ("grpc.http2.min_ping_interval_without_data_ms", 100),
    ("grpc.http2.max_ping_strikes", 0),
    # Two nodes on one port would share its connections; the second must fail to start.
    ("grpc.so_reuseport", 0),
    ("grpc.max_send_message_length", -1),
    ("grpc.max_receive_message_length", -1),
)
"""Options of each node's server."""


_READY = grpc.ChannelConnectivity.READY
_FAILED = (grpc.ChannelConnectivity.TRANSIENT_FAILURE, grpc.ChannelConnectivity.SHUTDOWN)


async def wait_connected(channel: Any, problem: str, timeout_s: float) -> None:
    """Wait for a connection, but at most until one attempt has failed.

    The status of a failed call does not show whether gRPC sent the request.  A request that waits here
    has not been passed to gRPC, so it was certainly not sent.

    Raises:
        ConnectionError: there is none; ``problem`` is its text.  Nothing was sent.
    """
    state = channel.get_state(try_to_connect=True)
    if state is _READY:
        return
    try:
        async with asyncio.timeout(timeout_s):
            while state is not _READY:
                if state in _FAILED:
                    raise ConnectionError(problem)
                await channel.wait_for_state_change(state)
                state = channel.get_state(try_to_connect=True)
    except TimeoutError as error:
        raise ConnectionError(f"{problem} within {timeout_s} s") from error


class Tls(msgspec.Struct, frozen=True, kw_only=True):
    """Files in PEM format, like ``ca-path``, ``cert-path`` and ``key-path`` in TiKV's configuration.

    Attributes:
        ca: certificates of the authority that signed the servers' certificates.
        cert: the client's own certificate, which clusters with ``ca-path`` require.
        key: its private key.
    """

    ca: str
    cert: str = ""
    key: str = ""

    def credentials(self) -> grpc.ChannelCredentials:
        """Credentials for gRPC channels.

        Raises:
            RequestError: a file is missing or not in PEM format, or only one of cert and key is set.
        """
        if bool(self.cert) != bool(self.key):
            given, missing = ("cert", "key") if self.cert else ("key", "cert")
            raise RequestError(f"TLS: {given} is given without {missing}; give both or none")
        pems = [_pem(name, getattr(self, name)) for name in ("ca", "key", "cert")]
        return grpc.ssl_channel_credentials(*pems)


def _pem(name: str, path: str) -> bytes | None:
    """A file's content.  It is checked here, as gRPC does not report unusable files."""
    if name != "ca" and not path:
        return None
    try:
        content = Path(path).read_bytes()
    except OSError as error:
        raise RequestError(f"TLS: {name} {path!r} cannot be read: {error.strerror}") from error
    if b"-----BEGIN " not in content:
        raise RequestError(f"TLS: {name} {path!r} holds no PEM (-----BEGIN ...); convert it")
    return content
