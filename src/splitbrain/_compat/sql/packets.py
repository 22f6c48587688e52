"""MySQL packets, with column types given as PyMySQL ``FIELD_TYPE`` constants."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
from pymysql.constants import ER, FIELD_TYPE

from splitbrain._compat.sql.expressions import as_bytes
from splitbrain.cluster.frontends import mysql_packets
from splitbrain.cluster.frontends.sql.errors import SqlError
from splitbrain.cluster.frontends.sql.values import ANY, DOUBLE, Type


def type_of(values: Sequence[Any]) -> int:
    """Infer the type of a result column from its values."""
    return mysql_packets.field_type_of(mysql_packets.resolved(ANY, values))


def column(name: str, kind: int) -> bytes:
    """Encode the definition of a result column."""
    type_ = {FIELD_TYPE.VAR_STRING: ANY, FIELD_TYPE.DOUBLE: DOUBLE}.get(kind, Type("bytes"))
    return mysql_packets.column(name, type_, kind)


def row(values: Sequence[Any], kinds: Sequence[int], *, binary: bool) -> bytes:
    """Encode one row, either as text or in the binary format of prepared statements."""
    plain = [int(value) if isinstance(value, bool) else value for value in values]
    if not binary:
        texts = [None if value is None else as_bytes(value) for value in plain]
        return mysql_packets.row(texts, [ANY] * len(texts), binary=False)
    fields = [
        None
        if value is None
        else mysql_packets.packed(value, kind) or mysql_packets.sized(as_bytes(value))
        for value, kind in zip(plain, kinds, strict=True)
    ]
    return mysql_packets.binary_row(fields)


def prepared(number: int, count: int) -> bytes:
    """Encode the first packet of a COM_STMT_PREPARE response, for ``count`` parameters."""
    return mysql_packets.prepared(number, 0, count)


class Statement(msgspec.Struct, kw_only=True):
    """A prepared statement with ``count`` parameters, their most recent types and their long data."""

    parsed: Any
    count: int
    types: list[int] = []
    long_data: dict[int, bytes] = {}

    def values(self, packet: mysql_packets.Reader) -> list[Any]:
        """Decode the parameters of one execution as None, integers, floats or text."""
        nulls = packet.number((self.count + 7) // 8)
        if self.count and packet.number(1):
            self.types = [packet.number(2) for _ in range(self.count)]
        if len(self.types) != self.count:
            raise SqlError(
                ER.WRONG_ARGUMENTS,
                "Cannot execute the prepared statement, because the client did not send the "
                "types of its parameters",
            )
        values = []
        for index, kind in enumerate(self.types):
            value: Any = self.long_data.pop(index, None)
            if value is None and not nulls >> index & 1 and kind & 0xFF != FIELD_TYPE.NULL:
                value = mysql_packets.parameter(packet, kind, ANY).evaluate({})
            is_plain = value is None or isinstance(value, int | float)
            values.append(
                value if is_plain else as_bytes(value).decode("utf-8", "surrogateescape")
            )
        return values
