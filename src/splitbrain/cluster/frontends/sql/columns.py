"""The values that a column accepts, and how it stores them."""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

from pymysql.constants import ER

from splitbrain.cluster.frontends.sql.errors import SqlError, unsupported
from splitbrain.cluster.frontends.sql.values import (
    ANY,
    NUMBER,
    Type,
    as_bytes,
    check_numeric,
    displayed,
    is_utf8,
    rounded,
)
from splitbrain.cluster.frontends.tables import Column

BLOB_BYTES: Final = {"tiny": 2**8 - 1, "": 2**16 - 1, "medium": 2**24 - 1, "long": 2**32 - 1}
"""The capacity of TEXT and BLOB types, by the prefix of their names."""
_FLOAT_MAX: Final = 3.4028234663852886e38


def base_type(column: Column) -> str:
    """Return the column's type name without its length or UNSIGNED."""
    return column.sql_type.partition("(")[0].partition(" ")[0]


def capacity(column: Column) -> tuple[int, bool]:
    """Return a string column's maximum length, and whether it is in bytes (TEXT or BLOB)."""
    name = base_type(column)
    if name.endswith(("text", "blob")):
        return BLOB_BYTES[name[:-4]], True
    # Tables from earlier versions have types without a length, whose values are unlimited.
    has_length = column.length or "(" in column.sql_type
    return column.length if has_length else BLOB_BYTES["long"], False


def stored(column: Column, value: Any, type_: Type = ANY) -> Any:
    """Convert a value for storage in the column, following MariaDB's strict mode.

    Raises:
        SqlError: the value does not fit.
    """
    if value is None:
        if not column.nullable:
            raise SqlError(ER.BAD_NULL_ERROR, f"Column '{column.name}' cannot be null")
        return None
    if column.kind in ("text", "bytes"):
        return _string(column, value, type_)
    check_numeric(type_)
    if isinstance(value, str | bytes):
        value = _parsed(column, value)
    if not math.isfinite(value):
        raise _out_of_range(column)
    return (
        _integer(column, value) if column.kind == "integer" else _double(column, float(value))
    )


def _out_of_range(column: Column) -> SqlError:
    return SqlError(ER.WARN_DATA_OUT_OF_RANGE, f"Out of range value for column '{column.name}'")


def _incorrect(column: Column, value: str | bytes) -> SqlError:
    return SqlError(
        ER.TRUNCATED_WRONG_VALUE_FOR_FIELD,
        f"Incorrect {column.sql_type} value: {value!r:.60} for column '{column.name}'",
    )


def _parsed(column: Column, value: str | bytes) -> Decimal:
    text = as_bytes(value).decode("latin-1").rstrip(" ")
    if len(text) < 400 and NUMBER.fullmatch(text):
        return Decimal(text)
    if not text or text[0].isalpha():
        raise _incorrect(column, value)
    raise unsupported(
        f"storing {value!r:.60} in the column '{column.name}'", "the column requires a number"
    )


def _integer(column: Column, value: int | float | Decimal) -> int:
    low, high = column.between
    if low == 0 and -1 < value < 0:
        raise unsupported(
            f"storing {value} in the column '{column.name}'",
            "the value is negative, but the column is UNSIGNED",
        )
    # A DOUBLE rounds half to even, and a DECIMAL rounds half away from zero.
    number = int(rounded(value, 0)) if isinstance(value, Decimal) else round(value)
    if (
        high == 2**63 - 1
        and high < number <= (2**63 if low else 2**64)
        and (not low or isinstance(value, float))
    ):
        raise unsupported(
            f"storing {value} in the column '{column.name}'",
            f"the value exceeds the column's maximum of {high}",
        )
    if not low <= number <= high:
        raise _out_of_range(column)
    return number


def _double(column: Column, value: float) -> float:
    if column.is_float:
        if abs(value) > _FLOAT_MAX:
            raise _out_of_range(column)
        value = struct.unpack("f", struct.pack("f", value))[0]
    return value + 0.0  # normalizes negative zero


def _string(column: Column, value: Any, type_: Type) -> str | bytes:
    limit, is_blob = capacity(column)
    if isinstance(value, Decimal) and type_ is ANY:
        value = f"{value:f}"
    data: Any = displayed(type_, value)
    if not _has_one_notation(value, type_) or (isinstance(value, float) and len(data) > limit):
        raise unsupported(
            f"storing {value} in the column '{column.name}'",
            "convert the value to text first, with CONCAT(value)",
        )
    if column.kind == "bytes":
        if len(data) > limit:
            raise _too_long(column)
        return bytes(
            data.ljust(column.length, b"\0") if base_type(column) == "binary" else data
        )
    if not is_utf8(data):
        if len(data) > limit:
            raise unsupported(f"storing {data!r:.60} as text", "the value is not valid UTF-8")
        raise _incorrect(column, data)
    text, space = (data, b" ") if is_blob else (data.decode(), " ")
    if len(text.rstrip(space)) > limit:
        if is_blob and not is_utf8(text[:limit]):
            raise unsupported(
                f"storing {len(text)} bytes in '{column.name}'",
                "the value is too long for the column",
            )
        if not text[limit:].strip():
            raise unsupported(
                f"truncating a value in the column '{column.name}'",
                "trailing whitespace makes the value too long for the column, so remove the "
                "whitespace first",
            )
        raise _too_long(column)
    text = text[:limit].decode() if is_blob else text[:limit]
    return str(text.rstrip(" ") if base_type(column) == "char" else text)


def _has_one_notation(value: Any, type_: Type) -> bool:
    """Return whether MariaDB stores a value in a string column exactly as it displays it."""
    if isinstance(value, Decimal):
        return value.as_tuple().exponent == -type_.scale
    if isinstance(value, float):
        return not type_.is_float and (not value or 1e-3 <= abs(value) < 1e15)
    return not type_.is_switch


def _too_long(column: Column) -> SqlError:
    return SqlError(ER.DATA_TOO_LONG, f"Data too long for column '{column.name}'")


def is_plain_key(column: Column, value: Any) -> bool:
    """Return whether this value sorts the same bytewise as in the column's collation."""
    if not (column.pads or base_type(column) == "char"):
        return True
    return not value.endswith(" ") and min(value, default=" ") >= " "


def indexed(columns: Sequence[Column], name: str, value: Any) -> Any:
    """Return the value to use in a key lookup, or None if a full scan is needed."""
    column = next(column for column in columns if column.name == name)
    if column.kind == "integer":
        return value if isinstance(value, int) and -(2**63) <= value < 2**63 else None
    if column.kind == "bytes":
        return as_bytes(value) if isinstance(value, str | bytes) else None
    is_exact = column.kind == "text" and isinstance(value, str) and is_utf8(value)
    return value if is_exact and (not column.pads or is_plain_key(column, value)) else None
