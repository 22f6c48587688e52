"""The on-disk format of rows and keys."""

from __future__ import annotations

from datetime import datetime

import bson
import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.cluster.frontends.tables import Table, part_of

INTEGERS = st.integers(-(2**63), 2**63 - 1)


@given(st.one_of(*(st.lists(kind, min_size=2) for kind in (INTEGERS, st.binary(), st.text()))))
def test_keys_sort_in_the_order_of_their_values(values: list[object]) -> None:
    def order(value: object) -> object:
        return value.encode() if isinstance(value, str) else value

    assert sorted(values, key=part_of) == sorted(values, key=order)


@given(st.tuples(st.binary(), st.binary()), st.tuples(st.binary(), st.binary()))
def test_composite_keys_are_compared_column_by_column(
    one: tuple[bytes, bytes], two: tuple[bytes, bytes]
) -> None:
    table = Table(name=("d", "t"), id=1, key=("a", "b"))
    assert (table.start(one) < table.start(two)) == (one < two)


def test_format_1_is_stable() -> None:
    table = Table(name=("shop", "stock"), id=258, key=("a", "b", "c", "d", "e"))
    row = {
        "a": -1,
        "b": "é\0",
        "c": b"\xff",
        "d": bson.ObjectId("0102030405060708090a0b0c"),
        "e": datetime(1970, 1, 1, 0, 0, 1),
    }
    assert table.key_of(row) == (
        b"sb1r\0\0\0\0\0\0\x01\x02\x20shop\0\x01\x20stock\0\x01"
        b"\x10\x7f\xff\xff\xff\xff\xff\xff\xff"
        b"\x20\xc3\xa9\0\xff\0\x01"
        b"\x30\xff\0\x01"
        b"\x40\x01\x02\x03\x04\x05\x06\x07\x08\x09\x0a\x0b\x0c"
        b"\x50\x80\0\0\0\0\0\x03\xe8"
    )


@pytest.mark.parametrize("value", [None, True, 1.5, 2**63, [1]])
def test_unsupported_values_cannot_be_part_of_a_key(value: object) -> None:
    with pytest.raises(ValueError, match="cannot be part of a primary key"):
        part_of(value)
