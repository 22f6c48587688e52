r"""Encoding of stored keys: all versions of a key are adjacent, the newest first.

A user key is cut into groups of eight bytes, the last one padded with zeros.  After each group comes a
marker: 0xFF minus the number of padding bytes.  A key whose length is a multiple of eight gets one more
group, of padding only.  So encoded keys have the same order as user keys, and no encoded key is a
prefix of another: with suffixes, the versions of two keys never mix.  (This is MyRocks' memcomparable
format, which TiKV uses.)

    >>> encode_key(b"abc").hex(" ")
    '61 62 63 00 00 00 00 00 fa'
    >>> encode_key(b"a") < encode_key(b"a\0") < encode_key(b"b")
    True

The suffix of a version is its timestamp with all bits flipped, big-endian, so a later one sorts first.

    >>> key = encode_key(b"abc")
    >>> versioned(key, 7) < versioned(key, 6)
    True
    >>> split_version(versioned(key, 7)) == (key, 7)
    True

In ``mvcc`` a "key" is an encoded key; messages have user keys, which are converted where requests come
in and replies go out.  An empty bound of a range means "unbounded" and is never encoded.
"""

from __future__ import annotations

import struct

TS_MAX = 2**64 - 1
"""As the version of a read: the newest one."""

LOGICAL_BITS = 18
_GROUP = 8
_FULL_MARKER = b"\xff"
_ENDINGS = tuple(bytes(padding) + bytes([0xFF - padding]) for padding in range(_GROUP, 0, -1))
"""Padding and marker of the last group, by the number of the key's bytes in it."""
_SUFFIX = struct.Struct(">Q")


def encode_key(key: bytes) -> bytes:
    """The encoded form of a user key."""
    groups = []
    start, length = 0, len(key)
    while start + _GROUP <= length:
        groups.append(key[start : start + _GROUP])
        start += _GROUP
    groups.append(key[start:] + _ENDINGS[length - start])
    return _FULL_MARKER.join(groups)


def encode_bound(key: bytes) -> bytes:
    """The encoded form of a range's bound; empty stays empty."""
    return encode_key(key) if key else b""


def decode_key(encoded: bytes) -> bytes:
    """The user key.

    Raises:
        ValueError: this is not an encoded key.
    """
    if encoded:
        padded_key = bytearray(encoded)
        del padded_key[_GROUP :: _GROUP + 1]  # the markers
        key = bytes(padded_key[: encoded[-1] - 0xFF])
        if encode_key(key) == encoded:
            return key
    raise ValueError(f"not an encoded key: {encoded.hex()}")


def versioned(key: bytes, timestamp: int) -> bytes:
    """The stored key of one version of an encoded key."""
    return key + _SUFFIX.pack(TS_MAX - timestamp)


def split_version(stored: bytes) -> tuple[bytes, int]:
    """The encoded key and the timestamp of a stored version."""
    return stored[:-8], TS_MAX - int.from_bytes(stored[-8:], "big")


def versions_end(key: bytes) -> bytes:
    """A bound above all versions of ``key`` and below those of the next key."""
    return key + b"\xff" * (_SUFFIX.size + 1)


def physical_ms(timestamp: int) -> int:
    """The wall-clock part of an oracle's timestamp, in milliseconds."""
    return timestamp >> LOGICAL_BITS
