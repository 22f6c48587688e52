"""Assembles the frames of AMQP 0-9-1 into methods, each with the message that it carries.

pamqp describes the methods. Names and field tables remain bytes, because brokers accept some that
pamqp cannot decode.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import cast

from pamqp import base, commands, decode

from splitbrain.substrates.proxy.protocols.excerpts import ByteExcerpt
from splitbrain.substrates.proxy.protocols.stream import (
    TEXT_BYTES_MAX,
    ByteStream,
    Reading,
    Unreadable,
)

_METHOD, _HEADER, _BODY, _HEARTBEAT = 1, 2, 3, 8
ACK_FRAME_BYTES = 21
"""A frame of this size is forwarded only as a whole, so that a fault can replace it."""
_FRAME_END = b"\xce"
HEARTBEAT_FRAME = struct.pack(">BHI", _HEARTBEAT, 0, 0) + _FRAME_END
_FRAME_BYTES_MAX = 1 << 20
"""The limit for frames other than bodies. RabbitMQ's default limit is 128 KB."""
_DEFINITIONS = cast("dict[int, type[base.Frame]]", commands.INDEX_MAPPING)
_WITH_MESSAGE = ("basic.publish", "basic.deliver", "basic.getok", "basic.return")
_GENERATED = ("ticket", "consumer_tag", "delivery_tag", "message_id", "timestamp")
"""Arguments and properties that client libraries and brokers fill in by themselves."""


def _layout(definition: type[base.Frame | base.BasicProperties]) -> list[tuple[str, str]]:
    """Return the name and the type of each argument or property."""
    return [(name, definition.amqp_type(name)) for name in definition.__slots__]


_ARGUMENTS = {definition: _layout(definition) for definition in _DEFINITIONS.values()}
_PROPERTIES = _layout(commands.Basic.Properties)


@dataclass(slots=True)
class AmqpMethod:
    """A method on a channel.

    Attributes:
        name: in lower case, such as ``queue.declareok``, or ``method 30.10`` if it is unknown.
        responses: the names of the methods that answer it.
        numbers: its arguments that are integers or bits.
        strings: its other arguments.
        values: all arguments that are not generated.
        message: the properties and the body of its message.
    """

    channel: int
    name: str
    responses: tuple[str, ...] = ()
    numbers: dict[str, int] = field(default_factory=dict)
    strings: dict[str, bytes] = field(default_factory=dict)
    values: bytes = b""
    message: bytes = b""

    def has(self, flag: str) -> bool:
        return bool(self.numbers.get(flag))


@dataclass(slots=True)
class _Assembly:
    """A method whose message is incomplete. Its size is unknown until the header arrives."""

    method: AmqpMethod
    message: ByteExcerpt = field(default_factory=ByteExcerpt)
    missing_bytes: int | None = None


class MethodReader:
    """Reads one direction of a connection, in which the frames of several channels interleave."""

    def __init__(self, stream: ByteStream) -> None:
        self._stream = stream
        self._incomplete: dict[int, _Assembly] = {}

    def read(self) -> Reading[AmqpMethod]:
        """Return the next complete method. A call is then marked before its last frame."""
        while True:
            self._stream.release()
            self._stream.hold(ACK_FRAME_BYTES)
            kind, channel, size = struct.unpack(">BHI", (yield from self._stream.read(7)))
            method = yield from self._read_payload(kind, channel, size)
            if (yield from self._stream.read(1)) != _FRAME_END:
                raise Unreadable
            if method:
                return method

    def _read_payload(self, kind: int, channel: int, size: int) -> Reading[AmqpMethod | None]:
        if kind == _HEARTBEAT and size == 0:
            return None
        if kind == _METHOD and size <= _FRAME_BYTES_MAX:
            method = _decode_method(channel, (yield from self._stream.read(size, size)))
            if method.name not in _WITH_MESSAGE:
                return method
            self._incomplete[channel] = _Assembly(method)
            return None
        assembly = self._incomplete.get(channel)
        if assembly is None:
            raise Unreadable
        if kind == _HEADER and assembly.missing_bytes is None and size <= _FRAME_BYTES_MAX:
            header = yield from self._stream.read(size, size)
            # The class and the weight take 4 bytes, and the size of the body takes 8.
            assembly.missing_bytes = int.from_bytes(header[4:12])
            assembly.message.add(_chosen_properties(header[12:]))
        elif kind == _BODY and assembly.missing_bytes and size <= assembly.missing_bytes:
            assembly.missing_bytes -= size
            for start in range(0, size, TEXT_BYTES_MAX):
                piece = yield from self._stream.read(min(TEXT_BYTES_MAX, size - start))
                assembly.message.add(piece)
        else:
            raise Unreadable
        if assembly.missing_bytes:
            return None
        del self._incomplete[channel]
        assembly.method.message = assembly.message.value()
        return assembly.method


def _decode_method(channel: int, payload: bytes) -> AmqpMethod:
    class_id, method_id = struct.unpack_from(">HH", payload)
    definition = _DEFINITIONS.get(class_id << 16 | method_id)
    if definition is None:
        return AmqpMethod(
            channel, f"method {class_id}.{method_id}", values=ByteExcerpt(payload).value()
        )
    responses = tuple(name.lower() for name in definition.valid_responses)
    method = AmqpMethod(channel, definition.name.lower(), responses)
    values = ByteExcerpt()
    rest = payload[4:]
    bits, bits_used = b"", 0  # consecutive flags share a byte
    for name, kind in _ARGUMENTS[definition]:
        if kind == "bit":
            if not bits_used:
                bits, rest = rest[:1], rest[1:]
                values.add(bits)
            _, method.numbers[name] = decode.bit(bits, bits_used)
            bits_used += 1
            continue
        bits_used = 0
        encoded, value, rest = _split_value(kind, rest)
        if kind in ("shortstr", "longstr", "table"):
            method.strings[name] = value
        else:
            method.numbers[name] = int.from_bytes(value)
        if name not in _GENERATED:
            values.add(encoded)
    method.values = values.value()
    return method


def _chosen_properties(data: bytes) -> bytes:
    """Return the properties of a message that the application has chosen."""
    flags = int.from_bytes(data[:2])
    rest = data[2:]
    chosen = []
    for name, kind in _PROPERTIES:
        if flags & commands.Basic.Properties.flags[name]:
            _, value, rest = _split_value(kind, rest)
            if name not in _GENERATED:
                chosen.append(b"%b:%b," % (name.encode(), value))
    return b"".join(chosen)


def _split_value(kind: str, data: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the first value with and without its length, and the bytes after it."""
    if kind in ("shortstr", "longstr", "table"):
        start = 1 if kind == "shortstr" else 4
        end = start + int.from_bytes(data[:start])
    else:
        start = 0
        end = {"octet": 1, "short": 2, "long": 4, "longlong": 8, "timestamp": 8}[kind]
    if end > len(data):
        raise Unreadable
    return data[:end], data[start:end], data[end:]
