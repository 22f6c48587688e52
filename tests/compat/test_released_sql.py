"""The SQL functions of the first release, called as programs for that release call them."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
import sqlglot
from pymysql.constants import FIELD_TYPE
from sqlglot import exp

from splitbrain.data_access import packets
from splitbrain.data_access.columns import columns_of, stored
from splitbrain.data_access.conditions import Reads, reads_of
from splitbrain.data_access.expressions import as_bytes, check, evaluate, literal, with_inserted
from splitbrain.data_access.refusals import SqlError
from splitbrain.data_access.schema import FIRST_DATABASE, define, filtered, show
from splitbrain.data_access.sessions import Session, numbered, parsed
from splitbrain.data_access.statements import (
    Result,
    execute,
    refuse_others,
    select_values,
    table_name,
)
from splitbrain.data_access.tables import Column, Span, Table, Tables
from splitbrain.data_access.variables import LEVELS, VERSION, Variables
from tests.cluster.frontends.conftest import MemoryClient

CREATE = "CREATE TABLE t (id INT PRIMARY KEY, v VARCHAR(5) DEFAULT 'x')"


@pytest.fixture
def memory() -> MemoryClient:
    return MemoryClient()


def tree(sql: str) -> Any:
    return sqlglot.parse_one(sql, dialect="mysql")


def test_old_expression_and_column_functions_still_work() -> None:
    row = with_inserted({"a": 7, "key": "x"}, {"a": 2})
    expected = {
        "t.A / VALUES(a)": 3.5,
        "a + 1": 8,
        "1.5 * a": 10.5,
        "a IS NOT NULL": True,
        "a > NULL": None,
        "CONCAT(`key`, '\\\\', a)": "x\\7",
        "x'00ff'": b"\0\xff",
    }
    assert repr({sql: evaluate(tree(sql), row) for sql in expected}) == repr(expected)
    for sql in ("*", "COUNT(*) + SUM(a) AS total", "VALUES(a)"):
        check(tree(sql), ["a"])
    for sql in ("b + 1", "SLEEP(a)"):
        with pytest.raises(SqlError):
            check(tree(sql), ["a"])
        with pytest.raises(SqlError):
            evaluate(tree(sql), row)
    assert (literal(tree("1 + 2")), literal(tree("a")), as_bytes(12)) == (True, False, b"12")

    key, columns = columns_of(tree(CREATE))
    assert (key, columns[1]) == (
        ("id",),
        Column(name="v", kind="text", sql_type="varchar(5)", length=5, default="x"),
    )
    with pytest.raises(SqlError, match="too long"):
        stored(Column(name="v", kind="text", sql_type="varchar", length=1), "ab")
    table = Table(name=table_name(exp.to_table("t"), "d"), id=1, key=key, columns=columns)
    where = tree("SELECT 1 FROM t WHERE t.id = 3").args["where"]
    assert reads_of(table, where) == Reads(keys=(table.key_of({"id": 3}),))
    assert reads_of(table, tree("SLEEP(id)")) == Reads(spans=(Span.below(table.start()),))
    with pytest.raises(SqlError, match="WHERE"):
        refuse_others(where.parent, "expressions", "from_")


def test_old_statement_and_session_functions_still_work(memory: Any) -> None:
    session = Session(memory, "ann", 1)

    async def statements(tables: Tables) -> None:
        assert not await define(tree(CREATE), tables, "test")
        insert = tree("INSERT INTO t (id) VALUES (1), (2), (3)")
        assert await execute(insert, tables, "test") == Result(changed=3, matched=3)
        assert (await show(tree("DESCRIBE t"), tables, "test")).rows[1][4] == "x"

    def run(sql: str, *values: Any) -> Any:
        sql, count = numbered(sql)
        named = {f"v{index}": exp.convert(values[index]) for index in range(count)}
        return asyncio.run(session.run(exp.replace_placeholders(parsed(sql), **named)))

    asyncio.run(session.transactions.run(statements))
    asyncio.run(session.use(FIRST_DATABASE))
    assert run("UPDATE t SET v = ? WHERE id = ?", "it's", 2) == Result(changed=1, matched=1)
    assert run("DELETE FROM t WHERE id = 3") == Result(changed=1, matched=1)
    assert run("SELECT v FROM t WHERE id = ? LOCK IN SHARE MODE", 2) == Result(
        columns=("v",), rows=[["it's"]]
    )
    assert repr(run("SELECT SUM(id), VERSION() FROM t").rows) == repr([[3, VERSION]])
    assert run("SHOW TABLES").rows == [("t",)]
    run("SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE")
    assert LEVELS[session.variables.get("tx_isolation")] == LEVELS["SERIALIZABLE"]
    asyncio.run(session.run(tree("START TRANSACTION READ ONLY")))
    with pytest.raises(SqlError, match="READ ONLY"):
        run("DELETE FROM t")
    run("COMMIT")
    session.variables.set("autocommit", False)
    run("SELECT id FROM t")
    assert session.transactions.is_open
    assert select_values(tree("SELECT 1 + 1 AS n")) == Result(columns=("n",), rows=[[2]])

    variables = Variables()
    for item in tree("SET NAMES utf8mb4, @@session.wait_timeout = 2 + 3").expressions:
        variables.assign(item)
    assert (variables.get("wait_timeout"), variables.get("read_only")) == (5, "OFF")
    assert filtered(
        tree("SHOW VARIABLES LIKE 'wait%'"), ["Name", "Value"], variables.rows()
    ).rows == [("wait_timeout", "5")]
    assert filtered(tree("SHOW STATUS WHERE n > 9"), ["n"], [(9,), (10,)]).rows == [(10,)]


def test_old_packet_functions_still_work() -> None:
    values = [True, None, "é", 2.0]
    kinds = [FIELD_TYPE.SHORT, *(packets.type_of([value]) for value in values[1:])]
    assert packets.row(values, kinds=kinds, binary=False) == b"\x011\xfb\x02\xc3\xa9\x032.0"
    assert (
        packets.row(values, kinds, binary=True) == b"\0\x08\x01\0\x02\xc3\xa9" + bytes(7) + b"@"
    )
    assert (
        packets.column("a", kind=FIELD_TYPE.LONG).hex()
        == "036465660000000161000c3f0000000001038000000000"
    )
    assert packets.prepared(1, count=2).hex() == "000100000000000200000000"
    statement = packets.Statement(parsed=None, count=4, long_data={3: b"long"})
    packet = packets.Reader(b"\x02\x01\x01\x80\x03\0\xfc\0\xfc\0\xff\x02ab")
    assert statement.values(packet) == [255, None, "ab", "long"]


def test_not_like_and_rollback_and_chain_follow_mariadb(memory: Any) -> None:
    assert evaluate(tree("v NOT LIKE 'a%'"), {"v": "ab"}) is False
    session = Session(memory, "ann", 1)
    asyncio.run(session.run(parsed("ROLLBACK AND CHAIN")))
    assert session.transactions.is_open
