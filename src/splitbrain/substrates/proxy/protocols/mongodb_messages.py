"""Reads the messages of MongoDB's wire protocol."""

from __future__ import annotations

import struct
import zlib
from dataclasses import dataclass, field

from splitbrain.substrates.proxy.protocols import bson
from splitbrain.substrates.proxy.protocols.stream import ByteStream, Reading, Unreadable

HEADER = struct.Struct("<IIII")
"""The length, the ID, the ID of the message that is answered, and the opcode."""
_MESSAGE_BYTES_MAX = 48_000_000
_REPLY, _QUERY, _GET_MORE, _COMPRESSED, _MSG = 1, 2004, 2005, 2012, 2013
_ONE_WAY = (2001, 2002, 2006, 2007)
"""The updates, inserts, deletes and closed cursors of drivers for MongoDB 5.0 and older."""
_HAS_CHECKSUM, _MORE_TO_COME = 1, 2
_UNCOMPRESSED, _ZLIB = 0, 2
_BODY_SECTION, _SEQUENCE_SECTION = 0, 1


@dataclass(slots=True)
class MongoMessage:
    """A request or a reply.

    Attributes:
        data: everything after the header.
        body: the command or the reply. It is empty if the message cannot be decoded.
        sequences: the arrays of the command that are sent beside it, as concatenated documents.
        more_to_come: whether the sender continues without waiting for the receiver.
    """

    identifier: int
    response_to: int
    opcode: int
    data: bytes
    body: bson.Document = field(default_factory=bson.Document)
    sequences: dict[str, bytes] = field(default_factory=dict)
    more_to_come: bool = False

    @property
    def is_compressed(self) -> bool:
        return self.opcode == _COMPRESSED


def begins_with_request(client: ByteStream) -> bool:
    """Return whether the bytes so far include the header of a command.

    Almost any bytes can begin a header. Waiting for more would miss the short first request of
    another protocol, and drivers send a header in one piece.
    """
    start = client.available(HEADER.size)
    if len(start) < HEADER.size:
        return False
    length, _, response_to, opcode = HEADER.unpack_from(start)
    has_valid_length = HEADER.size < length <= _MESSAGE_BYTES_MAX
    return has_valid_length and response_to == 0 and opcode in (_QUERY, _COMPRESSED, _MSG)


def read_message(stream: ByteStream) -> Reading[MongoMessage]:
    length, identifier, response_to, opcode = HEADER.unpack(
        (yield from stream.read(HEADER.size))
    )
    is_known = opcode in (_REPLY, _QUERY, _GET_MORE, _COMPRESSED, _MSG, *_ONE_WAY)
    if not is_known or not HEADER.size < length <= _MESSAGE_BYTES_MAX:
        raise Unreadable
    size = length - HEADER.size
    message = MongoMessage(
        identifier, response_to, opcode, (yield from stream.read(size, size))
    )
    try:
        _decode(message)
    except (ValueError, struct.error, zlib.error):
        message.body = bson.Document()
    return message


def _decode(message: MongoMessage) -> None:
    if message.is_compressed:
        _decompress(message)
    if message.opcode == _MSG:
        _decode_sections(message)
    elif message.opcode == _REPLY:
        # The flags, the cursor's ID, its position and a count precede the documents.
        message.body = bson.parse(message.data[20:])
    elif message.opcode == _QUERY:
        # The flags precede the collection's name, and two 4-byte counts follow its terminator.
        end = message.data.index(0, 4)
        if message.data[4:end].endswith(b".$cmd"):
            query = bson.parse(message.data[end + 9 :])
            message.body = query["$query"].fields() or query
    else:
        message.more_to_come = message.opcode in _ONE_WAY


def _decompress(message: MongoMessage) -> None:
    """Decompress a message, unless that requires a library such as snappy or zstd."""
    opcode, size, compressor = struct.unpack_from("<IIB", message.data)
    data = message.data[struct.calcsize("<IIB") :]
    if compressor == _UNCOMPRESSED:
        message.opcode = opcode
        message.data = data
    elif compressor == _ZLIB and 0 < size <= _MESSAGE_BYTES_MAX:
        message.data = zlib.decompressobj().decompress(data, size)
        message.opcode = opcode  # after an error, the message stays compressed


def _decode_sections(message: MongoMessage) -> None:
    data = message.data
    (flags,) = struct.unpack_from("<I", data)
    message.more_to_come = bool(flags & _MORE_TO_COME)
    end = len(data) - 4 if flags & _HAS_CHECKSUM else len(data)
    position = 4
    while position < end:
        kind = data[position]
        start = position + 1
        position = start + bson.length_at(data, start)
        if kind == _BODY_SECTION and not message.body:
            message.body = bson.parse(data[start:position])
        elif kind == _SEQUENCE_SECTION:
            name, _, documents = data[start + 4 : position].partition(b"\0")
            message.sequences[name.decode("latin-1")] = documents
        else:
            raise ValueError("a section is unexpected")
