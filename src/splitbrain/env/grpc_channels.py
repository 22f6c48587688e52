"""Channel options, connection handling and TLS for all systems that use gRPC.

With these options, a channel reconnects within a second after its link is restored. With gRPC's
defaults this takes up to six seconds after a reset, because the backoff between attempts grows (up
to 120 s after a long partition). These options cap the backoff at half a second, and close a
connection after 1.5 s without a response.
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
    # With the default of one minute, keepalive would not notice an unanswered ping in time.
    ("grpc.http2.ping_timeout_ms", 500),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.use_local_subchannel_pool", 1),
    # Only the splitbrain client may decide whether an operation is safe to retry.
    ("grpc.enable_retries", 0),
    # Ignore proxy settings in the environment.
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_send_message_length", -1),
    ("grpc.max_receive_message_length", -1),
)
"""The options for channels opened by minitikv nodes and clients."""

FOREIGN_CHANNEL: tuple[tuple[str, int], ...] = tuple(
    {
        **dict(CHANNEL),
        # Third-party servers close connections that ping more often than their own clients do.
        "grpc.keepalive_time_ms": 10_000,
        "grpc.keepalive_timeout_ms": 3_000,
        "grpc.http2.ping_timeout_ms": 3_000,
        "grpc.keepalive_permit_without_calls": 0,
    }.items()
)
"""The options for channels to servers that are not configured with ``SERVER``."""

SERVER: tuple[tuple[str, int], ...] = (
    ("grpc.http2.min_ping_interval_without_data_ms", 100),
    ("grpc.http2.max_ping_strikes", 0),
    # A second node on the same port must fail to start, or the two would share connections.
    ("grpc.so_reuseport", 0),
    ("grpc.max_send_message_length", -1),
    ("grpc.max_receive_message_length", -1),
)
"""The options for a minitikv node's server."""


_READY = grpc.ChannelConnectivity.READY
_FAILED = (grpc.ChannelConnectivity.TRANSIENT_FAILURE, grpc.ChannelConnectivity.SHUTDOWN)


async def wait_connected(channel: Any, problem: str, timeout_s: float) -> None:
    """Wait until the channel is connected, giving up after the first failed attempt.

    The status of a failed gRPC call does not reveal whether the request was sent. Waiting for the
    connection first means that a failure at this stage is definite, because the request has not
    been passed to gRPC yet.

    Raises:
        ConnectionError: the channel could not connect, and nothing was sent. ``problem`` is the
            message.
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
    """Paths of PEM files, equivalent to TiKV's ``ca-path``, ``cert-path`` and ``key-path``.

    Attributes:
        ca: the certificates of the authority that signed the server certificates.
        cert: the client certificate, which is required by clusters that set ``ca-path``.
        key: the private key for the client certificate.
    """

    ca: str
    cert: str = ""
    key: str = ""

    def credentials(self) -> grpc.ChannelCredentials:
        """Load the files as gRPC channel credentials.

        Raises:
            RequestError: a file is missing or not in PEM format, or only one of ``cert`` and
                ``key`` is set.
        """
        if bool(self.cert) != bool(self.key):
            given, missing = ("cert", "key") if self.cert else ("key", "cert")
            raise RequestError(
                f"the TLS {given} file is set, but the {missing} file is not. Set both or "
                "neither"
            )
        pems = [_pem(name, getattr(self, name)) for name in ("ca", "key", "cert")]
        return grpc.ssl_channel_credentials(*pems)


def _pem(name: str, path: str) -> bytes | None:
    """Read a PEM file and validate it, because gRPC does not report unusable files."""
    if name != "ca" and not path:
        return None
    try:
        content = Path(path).read_bytes()
    except OSError as error:
        raise RequestError(
            f"cannot read the TLS {name} file {path!r}: {error.strerror}"
        ) from error
    if b"-----BEGIN " not in content:
        raise RequestError(
            f"the TLS {name} file {path!r} is not in PEM format (no -----BEGIN line). "
            "Convert it to PEM"
        )
    return content


class Grpc:
    """Helpers for a client that uses ``grpc.aio``, so that its errors can be classified.

    Attributes:
        CHANNEL_OPTIONS: disable gRPC's own retries, and reconnect soon after a fault is healed.
    """

    CHANNEL_OPTIONS = FOREIGN_CHANNEL
    wait_connected = staticmethod(wait_connected)

    @staticmethod
    def credentials(ca: str, cert: str = "", key: str = "") -> grpc.ChannelCredentials:
        """Load PEM files, and raise ``RequestError`` for those that gRPC would silently ignore."""
        return Tls(ca=ca, cert=cert, key=key).credentials()
