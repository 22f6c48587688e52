"""Server-side encoding and decoding of MySQL packets, using PyMySQL's constants.

https://dev.mysql.com/doc/dev/mysql-server/latest/PAGE_PROTOCOL.html
"""

from __future__ import annotations

import hashlib
import hmac
import math
import re
import struct
from collections.abc import Iterable, Sequence
from decimal import Decimal
from typing import Any, Final

import msgspec
from pymysql.constants import CLIENT, ER, FIELD_TYPE, FLAG

from splitbrain.cluster.frontends.sql.errors import SqlError, unsupported
from splitbrain.cluster.frontends.sql.strings import PACKET_BYTES_MAX
from splitbrain.cluster.frontends.sql.syntax import Statement
from splitbrain.cluster.frontends.sql.values import (
    DOUBLE,
    LITERAL,
    NULL,
    Expression,
    Type,
    constant,
    displayed,
    number_constant,
    rounded,
)

PLUGIN: Final = "caching_sha2_password"
CAPABILITIES: Final = (
    CLIENT.LONG_PASSWORD
    | CLIENT.FOUND_ROWS
    | CLIENT.LONG_FLAG
    | CLIENT.CONNECT_WITH_DB
    | CLIENT.PROTOCOL_41
    | CLIENT.TRANSACTIONS
    | CLIENT.SECURE_CONNECTION
    | CLIENT.PLUGIN_AUTH
    | CLIENT.PLUGIN_AUTH_LENENC_CLIENT_DATA
)
_UTF8: Final = 45
_BINARY: Final = 63
_NUMBER_WIDTH: Final = 80
_LENGTH_SIZES: Final = {0xFC: 2, 0xFD: 3, 0xFE: 8}
"""The size of a length-encoded integer, by its prefix byte."""
_STRUCT_FORMATS: Final = {
    FIELD_TYPE.TINY: "b",
    FIELD_TYPE.SHORT: "h",
    FIELD_TYPE.YEAR: "h",
    FIELD_TYPE.INT24: "i",
    FIELD_TYPE.LONG: "i",
    FIELD_TYPE.LONGLONG: "q",
    FIELD_TYPE.FLOAT: "f",
    FIELD_TYPE.DOUBLE: "d",
}
_DATE_TYPES: Final = (FIELD_TYPE.DATE, FIELD_TYPE.DATETIME, FIELD_TYPE.TIMESTAMP)
_DECIMAL_TYPES: Final = (FIELD_TYPE.DECIMAL, FIELD_TYPE.NEWDECIMAL)
_TEXT_TYPES: Final = (FIELD_TYPE.VARCHAR, FIELD_TYPE.VAR_STRING, FIELD_TYPE.STRING)
_BLOB_TYPES: Final = range(FIELD_TYPE.TINY_BLOB, FIELD_TYPE.BLOB + 1)
_FIELD_TYPES: Final = {
    "null": FIELD_TYPE.NULL,
    "integer": FIELD_TYPE.LONGLONG,
    "decimal": FIELD_TYPE.NEWDECIMAL,
    "double": FIELD_TYPE.DOUBLE,
    "text": FIELD_TYPE.VAR_STRING,
    "bytes": FIELD_TYPE.BLOB,
    "any": FIELD_TYPE.VAR_STRING,
}


class Reader:
    """Reads the fields of a packet, and raises SqlError if the packet is too short."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    @property
    def remaining(self) -> int:
        return len(self._data) - self._position

    def take(self, count: int) -> bytes:
        if count > self.remaining:
            raise SqlError(
                ER.HANDSHAKE_ERROR,
                "the client sent a malformed packet that ends before all of its fields",
            )
        self._position += count
        return self._data[self._position - count : self._position]

    def number(self, size: int) -> int:
        return int.from_bytes(self.take(size), "little")

    def struct(self, form: str) -> Any:
        return struct.unpack(f"<{form}", self.take(struct.calcsize(f"<{form}")))[0]

    def length(self) -> int:
        first = self.number(1)
        return self.number(_LENGTH_SIZES[first]) if first in _LENGTH_SIZES else first

    def sized(self) -> bytes:
        return self.take(self.length())

    def text(self) -> str:
        """Read a null-terminated string, or the rest of the packet if there is no terminator."""
        end = self._data.find(b"\0", self._position)
        data = self.take((len(self._data) if end < 0 else end) - self._position)
        if end >= 0:
            self.take(1)
        return data.decode("utf-8", "replace")


def length(value: int) -> bytes:
    if value < 0xFB:
        return bytes([value])
    for first, size in _LENGTH_SIZES.items():
        if value < 256**size:
            return bytes([first]) + value.to_bytes(size, "little")
    raise AssertionError(f"{value} is too large for a length-encoded integer")


def sized(data: bytes) -> bytes:
    return length(len(data)) + data


# -- login -----------------------------------------------------------------------------------


class Login(msgspec.Struct, frozen=True, kw_only=True):
    """The client's handshake response.

    Attributes:
        starts_tls: this is only a TLS request. The full response follows the TLS handshake.
        proof: the scrambled password (see ``proves``).
    """

    flags: int
    starts_tls: bool = False
    user: str = ""
    proof: bytes = b""
    database: str = ""
    plugin: str = ""

    @classmethod
    def read(cls, data: bytes) -> Login:
        packet = Reader(data)
        flags = packet.number(4)
        if not flags & CLIENT.PROTOCOL_41:
            raise SqlError(ER.HANDSHAKE_ERROR, "clients older than MySQL 4.1 are not supported")
        packet.take(28)
        if flags & CLIENT.SSL and not packet.remaining:
            return cls(flags=flags, starts_tls=True)
        user = packet.text()
        lengths = flags & CLIENT.PLUGIN_AUTH_LENENC_CLIENT_DATA
        proof = packet.sized() if lengths else packet.take(packet.number(1))
        return cls(
            flags=flags,
            user=user,
            proof=proof,
            database=packet.text() if flags & CLIENT.CONNECT_WITH_DB else "",
            plugin=packet.text() if flags & CLIENT.PLUGIN_AUTH else "",
        )


def greeting(version: str, number: int, nonce: bytes, status: int, *, tls: bool) -> bytes:
    """Build the initial handshake packet. The nonce must be 20 nonzero bytes."""
    flags = CAPABILITIES | (CLIENT.SSL if tls else 0)
    return b"".join(
        (
            b"\x0a" + version.encode() + b"\0",
            struct.pack("<I", number) + nonce[:8] + b"\0",
            struct.pack("<HBHH", flags & 0xFFFF, _UTF8, status, flags >> 16),
            bytes([len(nonce) + 1]) + bytes(10),
            nonce[8:] + b"\0",
            PLUGIN.encode() + b"\0",
        )
    )


def switch(nonce: bytes) -> bytes:
    """Build a request for the client to switch to this server's authentication plugin."""
    return b"\xfe" + PLUGIN.encode() + b"\0" + nonce + b"\0"


FAST_LOGIN: Final = b"\x01\x03"
"""Reports that fast authentication succeeded, so the client need not send the password."""


def proves(password: str, nonce: bytes, proof: bytes) -> bool:
    """Return whether ``proof`` is the correct scramble of the password."""
    password_hash = hashlib.sha256(password.encode()).digest()
    mask = hashlib.sha256(hashlib.sha256(password_hash).digest() + nonce).digest()
    return hmac.compare_digest(
        bytes(a ^ b for a, b in zip(password_hash, mask, strict=True)), proof
    )


# -- responses -------------------------------------------------------------------------------


def ok(status: int, changed: int = 0) -> bytes:
    return b"\0" + length(changed) + b"\0" + struct.pack("<HH", status, 0)


def end(status: int) -> bytes:
    """Build the EOF packet that follows the column definitions and the rows."""
    return b"\xfe" + struct.pack("<HH", 0, status)


def error(refusal: SqlError) -> bytes:
    message = " ".join(refusal.message.split()).encode("utf-8", "replace")
    return b"\xff" + struct.pack("<H", refusal.number) + f"#{refusal.state}".encode() + message


def resolved(type_: Type, values: Iterable[Any]) -> Type:
    """Return a result column's type. For a document field, infer it from the values."""
    if type_.kind != "any":
        return type_
    kinds = {type(value) for value in values if value is not None}
    if kinds and all(issubclass(kind, int) for kind in kinds):
        return Type("integer")
    if kinds and all(issubclass(kind, int | float | Decimal) for kind in kinds):
        return DOUBLE
    return Type("bytes" if any(issubclass(kind, bytes) for kind in kinds) else "text")


def field_type_of(type_: Type) -> int:
    return int(FIELD_TYPE.FLOAT if type_.is_float else _FIELD_TYPES[type_.kind])


def column(name: str, type_: Type, field_type: int | None = None) -> bytes:
    """Build a result column's definition. By default, ``field_type`` is derived from the type."""
    is_text = type_.kind in ("text", "any")
    names = (b"def", b"", b"", b"", name.encode("utf-8", "replace"), b"")
    details = struct.pack(
        "<HIBHB",
        _UTF8 if is_text else _BINARY,
        _NUMBER_WIDTH if type_.is_number else 2**24,
        field_type_of(type_) if field_type is None else field_type,
        (0 if is_text else FLAG.BINARY) | (FLAG.UNSIGNED if type_.unsigned else 0),
        31 if type_.kind == "double" else type_.scale,
    )
    return b"".join(map(sized, names)) + b"\x0c" + details + b"\0\0"


def row(values: Sequence[Any], types: Sequence[Type], *, binary: bool) -> bytes:
    """Encode a row in the text protocol, or in the binary protocol for prepared statements."""
    pairs = zip(values, types, strict=True)
    if not binary:
        return b"".join(
            b"\xfb" if value is None else sized(displayed(type_, value))
            for value, type_ in pairs
        )
    return binary_row(
        [
            None
            if value is None
            else packed(value, field_type_of(type_), unsigned=type_.unsigned)
            or sized(displayed(type_, value))
            for value, type_ in pairs
        ]
    )


def binary_row(fields: Sequence[bytes | None]) -> bytes:
    """Build a binary row from encoded values, with None for NULL."""
    nulls = sum(1 << (index + 2) for index, field in enumerate(fields) if field is None)
    bitmap = nulls.to_bytes((len(fields) + 9) // 8, "little")
    return b"\0" + bitmap + b"".join(filter(None, fields))


def packed(value: Any, field_type: int, *, unsigned: bool = False) -> bytes:
    """Encode a number in binary form. Return empty bytes for types that are sent as text."""
    form = _struct_format(field_type, unsigned=unsigned)
    return struct.pack(f"<{form}", value) if form else b""


def _struct_format(field_type: int, *, unsigned: bool) -> str:
    """Return the ``struct`` format of a numeric type, or an empty string for other types."""
    form = _STRUCT_FORMATS.get(field_type, "")
    return form.upper() if unsigned and form not in "fd" else form


# -- prepared statements -----------------------------------------------------------------------


class Prepared(msgspec.Struct, kw_only=True):
    """A prepared statement in one session.

    Attributes:
        database: the default database when the statement was prepared.
        types: the parameter types that the client last sent.
        long_data: parameter values that were sent in chunks, by position.
    """

    statement: Statement
    database: str
    types: list[int] = []
    long_data: dict[int, bytearray] = {}

    def add_long_data(self, index: int, data: bytes) -> None:
        """Append a chunk to a value. This command has no response, so ``values`` reports errors."""
        value = self.long_data.setdefault(
            min(index, len(self.statement.parameters)), bytearray()
        )
        value += data[: PACKET_BYTES_MAX + 1 - len(value)]

    def values(self, packet: Reader, text_type: Type) -> list[Expression]:
        """Read the parameter values for one execution."""
        count = len(self.statement.parameters)
        long_data, self.long_data = self.long_data, {}
        if count in long_data or any(
            len(data) > PACKET_BYTES_MAX for data in long_data.values()
        ):
            raise SqlError(
                ER.WRONG_ARGUMENTS,
                "Invalid COM_STMT_SEND_LONG_DATA command: either it refers to a parameter "
                "that does not exist, or the parameter value exceeds 16 MiB",
            )
        if not count:
            return []
        nulls = packet.number((count + 7) // 8)
        if packet.number(1):
            self.types = [packet.number(2) for _ in range(count)]
        if len(self.types) != count:
            raise SqlError(
                ER.WRONG_ARGUMENTS,
                "Cannot execute the prepared statement, because the client did not send the "
                "types of its parameters",
            )
        values = []
        for index, kind in enumerate(self.types):
            if index in long_data:
                values.append(_string(bytes(long_data[index]), kind & 0xFF, text_type))
            elif nulls >> index & 1 or kind & 0xFF == FIELD_TYPE.NULL:
                values.append(constant(NULL, None))
            else:
                values.append(parameter(packet, kind, text_type))
        return values


def parameter(packet: Reader, kind: int, text_type: Type) -> Expression:
    """Read a non-NULL parameter. ``kind`` is its field type combined with the UNSIGNED flag."""
    field_type, unsigned = kind & 0xFF, bool(kind >> 15)
    if form := _struct_format(field_type, unsigned=unsigned):
        number = packet.struct(form)
        if not math.isfinite(number):
            raise unsupported(
                f"the parameter value {number}",
                "a numeric parameter must be a finite number or NULL",
            )
        return constant(DOUBLE if form in "fd" else Type("integer", unsigned=unsigned), number)
    if field_type in _DATE_TYPES:
        text = _date(Reader(packet.sized()), has_time=field_type != FIELD_TYPE.DATE)
        return constant(Type("text", collation="date", coercibility=LITERAL), text)
    if field_type not in _DECIMAL_TYPES:
        return _string(packet.sized(), field_type, text_type)
    text = packet.sized().decode("latin-1")
    if not re.fullmatch(r"-?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]{1,2})?", text):
        raise unsupported(
            f"the DECIMAL parameter {text!r:.40}", "a DECIMAL parameter must be a finite number"
        )
    digits = f"{Decimal(text.lstrip('-')):f}"
    type_ = number_constant(digits if "." in digits else f"{digits}.").type
    return constant(type_, rounded(Decimal(text), type_.scale))


def _string(data: bytes, field_type: int, text_type: Type) -> Expression:
    if field_type in _BLOB_TYPES:
        return constant(Type("bytes", coercibility=LITERAL), data)
    if field_type not in _TEXT_TYPES:
        raise unsupported(
            f"a parameter of type {field_type}", "a parameter must be a number, text or bytes"
        )
    # Some drivers send bytes as text. The column's type determines how they are interpreted.
    return constant(text_type, data.decode("utf-8", "surrogateescape"))


def _date(packet: Reader, *, has_time: bool) -> str:
    packet = Reader(packet.take(packet.remaining).ljust(11, b"\0"))
    text = f"{packet.number(2):04}-{packet.number(1):02}-{packet.number(1):02}"
    if not has_time:
        return text
    text += f" {packet.number(1):02}:{packet.number(1):02}:{packet.number(1):02}"
    microseconds = packet.number(4)
    return f"{text}.{microseconds:06}" if microseconds else text


def prepared(number: int, column_count: int, parameter_count: int) -> bytes:
    """Build the first packet of the response to COM_STMT_PREPARE."""
    return b"\0" + struct.pack("<IHHBH", number, column_count, parameter_count, 0, 0)
