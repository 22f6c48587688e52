"""Signatures contain no values, and are the same in every run."""

from __future__ import annotations

import base64
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.substrates.proxy.protocols.signatures import mask_key, mask_path
from splitbrain.substrates.proxy.protocols.sql import analyze
from splitbrain.substrates.proxy.protocols.sql_effects import SqlEffect
from splitbrain.substrates.proxy.protocols.sql_tokens import LexicalRules

POSTGRES, MYSQL = LexicalRules("postgres", False), LexicalRules("mysql", True)
COLUMNS = ", ".join(f'"shop_order"."column_{letter}"' for letter in "abcdefgh")


def signature(text: str, dialect: LexicalRules = POSTGRES) -> str:
    return analyze(text.encode(), dialect)[0].signature


@pytest.mark.parametrize(
    ("dialect", "literal"),
    [
        *(
            (POSTGRES, literal)
            for literal in (
                *(
                    "'a''b;'",
                    r"'a\'",
                    r"E'a\'b'",
                    "E'a'\n'b\\'c'",
                    "$$a'$$",
                    "$x$ $$ a $x$",
                    "U&'a'",
                ),
                *(
                    "x'1f'",
                    "-1.5e-3",
                    ".5",
                    "$12",
                    "NULL",
                    "true",
                    "'a'::timestamp with time zone",
                ),
                *(
                    "ARRAY['a'::uuid, 'b'::uuid]",
                    "$1::NUMERIC(10, 2)",
                    "/* a /* b */ c */ 1 -- d",
                ),
                *("'unterminated", "$a$ unterminated", "1 /* unterminated"),
            )
        ),
        *(
            (MYSQL, literal)
            for literal in (
                r"'a\'b'",
                r'"a\"b"',
                "0xCAFE",
                "_binary'a'",
                "b'01'",
                "? # a",
                '"a',
            )
        ),
    ],
)
def test_literal_is_masked(dialect, literal):
    assert signature(f"update t set a={literal}", dialect) == "UPDATE t SET a = ?"


@given(st.text(), st.integers(1, 4))
def test_signature_does_not_depend_on_values_or_their_number(value, count):
    plain, escaped = value.replace("'", "''"), value.replace("\\", "\\\\").replace("'", "\\'")
    for dialect, literal in ((POSTGRES, plain), (MYSQL, escaped)):
        rows = ", ".join([f"(-1, '{literal}', now())"] * count)
        assert (
            signature(f"INSERT INTO t VALUES {rows}", dialect)
            == "INSERT INTO t VALUES (?, now())"
        )


@given(
    st.lists(
        st.sampled_from([*"()[],;.'\"`$\\-?*\n\0é1 ", "::", "/*", "SELECT ", "WHEN ", "a"])
    )
)
def test_any_text_has_a_printable_signature(parts):
    for dialect in (POSTGRES, MYSQL):
        for statement in analyze("".join(parts).encode(), dialect):
            assert statement.signature.isprintable()


def test_long_statements_stay_readable_and_distinct():
    query = f'SELECT {COLUMNS} FROM "shop_order" WHERE "shop_order"."id" IN (1, 2) LIMIT 21'
    assert signature(query)[:-6] == "SELECT ... FROM shop_order WHERE id IN (?) LIMIT ? #"
    assert signature(query) != signature(query.replace("column_h", "column_i"))
    bulk = "INSERT INTO t VALUES " + ", ".join(f"({number}, 'a')" for number in range(20_000))
    assert signature(bulk) == "INSERT INTO t VALUES (?)"


@pytest.mark.parametrize(
    ("text", "writes"),
    [
        ("select pg_catalog.version()", None),
        ("select current_schema()", None),
        ("SELECT CAST('test plain returns' AS VARCHAR(60)) AS anon_1", None),
        (
            "SELECT t.oid, typarray FROM pg_type t JOIN pg_namespace n ON typnamespace = n.oid",
            None,
        ),
        ("SELECT 1 FROM pg_class, orders", ()),
        ("ROLLBACK TO SAVEPOINT sa_savepoint_1", None),
        ("SELECT count(*), extract(year FROM day) FROM t FOR UPDATE SKIP LOCKED", ()),
        ("SELECT * FROM pgmq.read('jobs', 30, 1)", ("SELECT pgmq.read",)),
        ("SELECT pg_advisory_lock(1)", ("SELECT pg_advisory_lock",)),
        (
            "WITH a AS (DELETE FROM t RETURNING *) INSERT INTO u TABLE a",
            ("DELETE t", "INSERT u"),
        ),
        ('INSERT INTO "public"."t" VALUES (1) ON CONFLICT DO NOTHING', ("INSERT public.t",)),
        ("CREATE TABLE tmp_48213 (a int)", ("CREATE tmp_?",)),
    ],
)
def test_housekeeping_and_writes_are_recognized(text, writes):
    (statement,) = analyze(text.encode(), POSTGRES)
    assert (None if statement.effect is SqlEffect.NONE else statement.writes) == writes


@pytest.mark.parametrize(
    ("key", "masked"),
    [
        (b"celery-task-meta-abcdefab-cafe-4bad-beef-0123456789ab", "celery-task-meta-?"),
        (b":1:views.decorators.cache.deadbeef", ":?:views.decorators.cache.?"),
        (b"rq:job:{17}:dependents", "rq:job:{?}:dependents"),
        (b"_kombu.binding.celery\x06\x163", "_kombu.binding.celery"),
        (b"session:QwErTyUiOp", "session:?"),
        (b"\xff\x00", "?"),
    ],
)
def test_key_is_masked(key, masked):
    assert mask_key(key) == masked


def test_random_tokens_have_one_signature():
    rng = random.Random(1)
    tokens = [base64.urlsafe_b64encode(rng.randbytes(18)).decode() for _ in range(1000)]
    signatures = [mask_path(f"/v2/resetPassword/{token}/a%20b") for token in tokens]
    assert signatures.count("/v2/resetPassword/?/?") >= 995
