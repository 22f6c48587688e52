"""``setsockopt`` and ``getsockopt``. Options that only affect performance are just stored."""

from __future__ import annotations

import _socket
import errno
import struct
from _socket import IPPROTO_IP, IPPROTO_TCP, IPPROTO_UDP, SOCK_STREAM, SOL_SOCKET
from collections.abc import Callable
from select import POLLIN, POLLOUT
from typing import Any, Final

from splitbrain.guest import scheduler
from splitbrain.guest.endpoints import BUFFER_BYTES, TIMER_DEFAULTS, Endpoint, Stream
from splitbrain.guest.patching import os_error

_LINGER: Final = SOL_SOCKET, _socket.SO_LINGER
_BUFFERS: Final = (SOL_SOCKET, _socket.SO_RCVBUF), (SOL_SOCKET, _socket.SO_SNDBUF)
_BUFFER_BYTES_MIN: Final = 2304
_TIMEOUTS: Final = {
    (SOL_SOCKET, _socket.SO_RCVTIMEO): POLLIN,
    (SOL_SOCKET, _socket.SO_SNDTIMEO): POLLOUT,
}
_SWITCHES: Final = {
    (SOL_SOCKET, _socket.SO_BROADCAST),
    (SOL_SOCKET, _socket.SO_KEEPALIVE),
    (SOL_SOCKET, _socket.SO_REUSEADDR),
    (SOL_SOCKET, _socket.SO_REUSEPORT),
    (IPPROTO_TCP, _socket.TCP_CORK),
    (IPPROTO_TCP, _socket.TCP_NODELAY),
}
_POSITIVE: Final = {
    (IPPROTO_TCP, option)
    for option in (_socket.TCP_KEEPIDLE, _socket.TCP_KEEPINTVL, _socket.TCP_KEEPCNT)
}
_DEFAULTS: Final[dict[tuple[int, int], Any]] = {
    **TIMER_DEFAULTS,
    **dict.fromkeys(_BUFFERS, BUFFER_BYTES),
    **dict.fromkeys(_TIMEOUTS, bytes(16)),
    _LINGER: bytes(8),
    (IPPROTO_TCP, _socket.TCP_MAXSEG): 1448,
}
_UNSUPPORTED: Final = {
    (IPPROTO_IP, _socket.IP_ADD_MEMBERSHIP): "IP_ADD_MEMBERSHIP",
    (IPPROTO_TCP, _socket.TCP_INFO): "TCP_INFO",
}


def protocol_of(endpoint: Endpoint) -> int:
    if endpoint.is_pair:
        return 0
    return IPPROTO_TCP if endpoint.kind == SOCK_STREAM else IPPROTO_UDP


def _take_error(endpoint: Endpoint) -> int:
    code, endpoint.error = endpoint.error, 0
    return code


_COMPUTED: Final[dict[tuple[int, int], Callable[[Endpoint], int]]] = {
    (SOL_SOCKET, _socket.SO_ERROR): _take_error,
    (SOL_SOCKET, _socket.SO_TYPE): lambda endpoint: endpoint.kind,
    (SOL_SOCKET, _socket.SO_PROTOCOL): protocol_of,
    (SOL_SOCKET, _socket.SO_DOMAIN): lambda endpoint: (
        _socket.AF_UNIX if endpoint.is_pair else _socket.AF_INET
    ),
    (SOL_SOCKET, _socket.SO_ACCEPTCONN): lambda endpoint: (
        getattr(endpoint, "state", "") == "listening"
    ),
}


def _check(endpoint: Endpoint, level: int, option: int) -> None:
    if endpoint.is_pair and level != SOL_SOCKET:
        raise os_error(errno.EOPNOTSUPP)
    if level == IPPROTO_TCP and endpoint.kind != SOCK_STREAM:
        raise os_error(errno.ENOPROTOOPT)
    if (level, option) in _UNSUPPORTED:
        scheduler.escape(f"used the socket option {_UNSUPPORTED[level, option]}")


def _unpack(layout: str, value: Any) -> tuple[int, ...]:
    try:
        return struct.unpack_from(
            layout, struct.pack("i", value) if isinstance(value, int) else value
        )
    except struct.error:
        raise os_error(errno.EINVAL) from None


def put(endpoint: Endpoint, level: int, option: int, value: Any) -> None:
    _check(endpoint, level, option)
    key = level, option
    if key in _SWITCHES:
        value = int(_unpack("i", value)[0] != 0)
    elif key in _BUFFERS:
        value = max(_BUFFER_BYTES_MIN, 2 * min(_unpack("i", value)[0], BUFFER_BYTES))
    elif key in TIMER_DEFAULTS:
        (value,) = _unpack("i", value)
        if value < (key in _POSITIVE):
            raise os_error(errno.EINVAL)
    elif key in _TIMEOUTS:
        seconds, microseconds = _unpack("ll", value)
        timeout = seconds + microseconds / 1e6 or None
        endpoint.timeouts = {**endpoint.timeouts, _TIMEOUTS[key]: timeout}
    elif key == _LINGER:
        is_on, seconds = _unpack("ii", value)
        if isinstance(endpoint, Stream):
            endpoint.resets_on_close = bool(is_on and not seconds)
    endpoint.options[key] = value if isinstance(value, int) else bytes(memoryview(value))
    if key in TIMER_DEFAULTS and isinstance(endpoint, Stream):
        endpoint.report_timers()


def get(endpoint: Endpoint, level: int, option: int, size: int) -> int | bytes:
    _check(endpoint, level, option)
    key = level, option
    if key in _COMPUTED:
        value = _COMPUTED[key](endpoint)
    else:
        value = endpoint.options.get(key, _DEFAULTS.get(key, 0))
    packed = struct.pack("i", value) if isinstance(value, int) else bytes(value)
    return packed[:size] if size else int.from_bytes(packed[:4], "little", signed=True)
