"""Every statement has the same outcome as in MariaDB, or is rejected."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from pymysql.constants import CLIENT

from .conftest import MemoryClient, served
from .sql_comparison import SCENARIO_STATEMENTS, BinaryClient, Comparison, TextClient
from .sql_generator import Statement

pytestmark = pytest.mark.processes

Compare = Callable[..., Comparison]

STATEMENTS = """
CREATE TABLE t (a INT PRIMARY KEY, b VARCHAR(5), c BIGINT NOT NULL DEFAULT 7, d DOUBLE, e VARBINARY(4))
CREATE TABLE t (a INT PRIMARY KEY)
CREATE TABLE IF NOT EXISTS t (a INT PRIMARY KEY)
INSERT INTO t (a, b) VALUES (1, 'one'), (2, 'two'), (-3, NULL)
INSERT INTO t VALUES (10, 'ten', 1, 1.5, 'ab'), (20, '', -1, -0.25, x'00ff')
INSERT INTO t (a) VALUES (5), (1)
INSERT INTO t (a, b) VALUES (6, 'too long')
INSERT INTO t (a, c) VALUES (6, NULL)
INSERT INTO t (a, c) VALUES (2147483648, 1)
INSERT INTO t (a, nothing) VALUES (6, 1)
INSERT INTO t (a, b) VALUES (6)
INSERT INTO nothing VALUES (1)
INSERT IGNORE INTO t (a, b) VALUES (1, 'x'), (7, 'seven')
SELECT * FROM t
SELECT * FROM t ORDER BY a
SELECT a, b FROM t ORDER BY a DESC LIMIT 2
SELECT a FROM t ORDER BY b, a
SELECT a FROM t ORDER BY d DESC, a DESC
SELECT a FROM t ORDER BY a LIMIT 3 OFFSET 2
SELECT a FROM t ORDER BY a LIMIT 1, 3
SELECT a FROM t LIMIT 0
SELECT a AS x, a + 1 FROM t WHERE a = 1
SELECT t.a FROM t WHERE t.a IN (1, 2, 99, NULL) ORDER BY a
SELECT a FROM t WHERE a NOT IN (1, 2, NULL)
SELECT a FROM t WHERE a BETWEEN 1 AND 7 ORDER BY a
SELECT a FROM t WHERE a > 1 AND a < 10 ORDER BY a
SELECT a FROM t WHERE a >= 2 AND a <= 10 AND b IS NOT NULL ORDER BY a
SELECT a FROM t WHERE 2 < a ORDER BY a
SELECT a FROM t WHERE a = 1 OR b = 'two' ORDER BY a
SELECT a FROM t WHERE a = 1 AND a = 2
SELECT a FROM t WHERE a = 1.5
SELECT a FROM t WHERE a = '1'
SELECT a FROM t WHERE a > 1.5 AND a < 6.5 ORDER BY a
SELECT a FROM t WHERE b = 'TWO'
SELECT a FROM t WHERE b LIKE 't%' ORDER BY a
SELECT a FROM t WHERE b LIKE '_n_'
SELECT a FROM t WHERE b IS NULL ORDER BY a
SELECT a FROM t WHERE NOT b = 'two' ORDER BY a
SELECT a FROM t WHERE b <=> NULL ORDER BY a
SELECT a FROM t WHERE e = 'ab'
SELECT a FROM t WHERE e = x'00ff'
SELECT nothing FROM t
SELECT COUNT(*), COUNT(b), MIN(a), MAX(a) FROM t
SELECT COUNT(*), MAX(a) FROM t WHERE a = 99
SELECT COUNT(*) + 1 AS n FROM t
SELECT COUNT(*) FROM t LIMIT 1
SELECT COUNT(*) FROM t ORDER BY a LIMIT 1
SELECT COUNT(*) FROM t LIMIT 1 OFFSET 1
SELECT a AS b FROM t ORDER BY b
SELECT -a AS a FROM t ORDER BY a
SELECT a FROM t ORDER BY a, b DESC
SELECT a FROM t WHERE a IN (10, 1, 2) LIMIT 2
SELECT CONCAT(b, '-', a), LENGTH(b), UPPER(b), SUBSTRING(b, 2), SUBSTRING(b, -2, 1) FROM t WHERE a = 2
SELECT COALESCE(b, 'none'), ABS(a), a % 2, -a FROM t WHERE a = -3
SELECT CONCAT(b, 'x'), b = NULL, b IS NULL FROM t WHERE a = -3
SELECT 1 = 1, 1 = 2, NULL AND 0, NULL OR 1, NOT 0, 7 % -4, -7 % 4, 3 - 5, 2 * 3
SELECT 'it''s', 'a\\tb\\\\', "x", x'41', 'a' 'b'
UPDATE t SET b = 'uno' WHERE a = 1
UPDATE t SET b = 'uno' WHERE a = 1
UPDATE t SET c = c + 1, d = c WHERE a > 1
UPDATE t SET c = c + 0.5 WHERE a = 2
UPDATE t SET c = -c - 0.5 WHERE a = 2
UPDATE t SET a = 100 WHERE a = 1
UPDATE t SET a = 100 WHERE a = 2
UPDATE t SET nothing = 1
UPDATE t SET b = NULL WHERE a = 99
SELECT * FROM t ORDER BY a
INSERT INTO t (a, b) VALUES (2, 'zwei') ON DUPLICATE KEY UPDATE b = VALUES(b), c = c + 1
INSERT INTO t (a, b) VALUES (2, 'zwei') ON DUPLICATE KEY UPDATE b = VALUES(b)
INSERT INTO t (a, b) VALUES (3, 'x') ON DUPLICATE KEY UPDATE b = 'y'
SELECT a, b, c FROM t WHERE a < 5 ORDER BY a
DELETE FROM t WHERE a = 2
DELETE FROM t WHERE a = 2
BEGIN
INSERT INTO t (a) VALUES (2)
SELECT COUNT(*) FROM t
INSERT INTO t (a) VALUES (2)
SELECT a FROM t WHERE a = 2 FOR UPDATE
ROLLBACK
SELECT COUNT(*) FROM t
START TRANSACTION READ ONLY
DELETE FROM t
SET TRANSACTION READ WRITE
COMMIT
SET TRANSACTION READ ONLY
BEGIN
DELETE FROM t
COMMIT
SET SESSION TRANSACTION READ ONLY
DELETE FROM t
START TRANSACTION READ WRITE
DELETE FROM t WHERE a = 99
COMMIT
SET SESSION TRANSACTION READ WRITE, ISOLATION LEVEL READ COMMITTED
SELECT @@tx_isolation
SET autocommit = 0
DELETE FROM t WHERE a > 5
ROLLBACK
SET autocommit = 1
DELETE FROM t WHERE a > 5
SELECT a FROM t ORDER BY a
CREATE TABLE two (a VARCHAR(9), b INT, c INT, PRIMARY KEY (a, b))
INSERT INTO two VALUES ('x', 2, 1), ('x', 1, 2), ('w', 3, 3), ('y', 0, 4), ('x y', 5, 5)
SELECT * FROM two WHERE a = 'x' ORDER BY a, b
SELECT c FROM two WHERE a = 'x' AND b > 1
SELECT c FROM two WHERE a >= 'x' AND a < 'y' ORDER BY a, b
SELECT c FROM two WHERE a IN ('x', 'w') AND b = 3
SELECT c FROM two WHERE b = 5
INSERT INTO two VALUES ('x', 2, 1)
DELETE FROM two
SHOW TABLES
DROP TABLE t, two
DROP TABLE t
DROP TABLE IF EXISTS t
SELECT * FROM t
CREATE DATABASE other
CREATE DATABASE other
CREATE TABLE other.t (k VARBINARY(9) PRIMARY KEY)
INSERT INTO other.t VALUES ('k')
SELECT * FROM other.t
DROP DATABASE other
SELECT * FROM other.t
USE other
USE generated
SELECT DATABASE()
""".strip().splitlines()


SETUP = (
    "CREATE TABLE t (id BIGINT PRIMARY KEY, b VARCHAR(20))",
    "INSERT INTO t VALUES (1, 'apple'), (2, 'pear'), (3, NULL), (4, 'é')",
)
CASES = {
    "not like": "DELETE FROM t WHERE b NOT LIKE 'a%'",
    "big integers": """INSERT INTO t (id) VALUES ('1234567890123456789'), (1234567890123456788.0)
        SELECT id FROM t WHERE id = '1234567890123456789'
        SELECT SUM(id), 9007199254740993 + 0.0 FROM t""",
    "chain": """START TRANSACTION READ ONLY
        ROLLBACK AND CHAIN
        DELETE FROM t
        BEGIN
        COMMIT AND CHAIN
        DELETE FROM t
        ROLLBACK""",
    "read only under autocommit": """SET TRANSACTION READ ONLY
        DELETE FROM t
        DELETE FROM t WHERE id = 1""",
    "blob default": """CREATE TABLE v (a INT PRIMARY KEY, b BLOB DEFAULT 'abc', c BINARY(2) DEFAULT 'a')
        INSERT INTO v (a) VALUES (1)
        DESCRIBE v""",
    "characters": "SELECT CHAR_LENGTH(b), LENGTH(b), UPPER('ß'), x'c3a9' LIKE '_' FROM t",
    "truth of text": "SELECT id FROM t WHERE '0' OR '0.0' OR b",
    "executable comments": """SELECT 1 /*!50000 + 1 */ /*!99999 + 2 */ /*M!100100 + 4 */ AS n
        DELETE FROM t /*!50000 WHERE id = 1 */""",
    "precedence": "SELECT 0 = 2 < 3, NOT 1 = 2, !1 = 2, 1 = NULL IS NULL, 2 - -1",
    "numbers": "SELECT 1/3, 1/3*3, 0.1 + 0.2, 1e15, CONCAT(2e0, TRUE), COALESCE(1, 2.50), -7 % 2",
    "padding": """CREATE DATABASE generated2 COLLATE utf8mb4_bin
        CREATE TABLE generated2.v (a VARCHAR(3) PRIMARY KEY, b VARCHAR(3), c CHAR(3))
        INSERT INTO generated2.v VALUES ('a', 'b ', 'c '), ('d', 'e     ', '')
        SELECT * FROM generated2.v WHERE a = 'a ' AND b = 'b' OR b = 'e'""",
    "dropped databases": """DROP DATABASE generated
        SELECT DATABASE()
        DROP DATABASE test
        USE test
        CREATE DATABASE test""",
    "index hints": """SELECT id FROM t USE INDEX () USE KEY FOR ORDER BY (PRIMARY)
        SELECT id FROM t a IGNORE INDEX FOR GROUP BY (PRIMARY) FORCE INDEX FOR JOIN (`PRIMARY`)
        UPDATE t IGNORE INDEX (PRIMARY) SET b = 'x' WHERE id = 2""",
    "rare spellings": """SELECT MID(b, 2, 2), {fn CONCAT(b, 'x')} FROM t ORDER BY id OFFSET 1 ROWS
        SELECT id FROM t OFFSET 3 ROW
        SELECT COUNT(ALL *) FROM t
        SELECT @@`autocommit`, _latin1'a', _ascii'a' = _ascii'A'
        SELECT id IN (1, 2) IN (0), id NOT IN (1) NOT IN (1), b LIKE 'a%' LIKE 0 FROM t
        SELECT id, _latin1'a' = 'A' FROM t WHERE b IN (_latin1'pear', _latin1'APPLE')
        INSERT INTO t SET t.id = 7, b = 'x'
        START TRANSACTION READ ONLY, READ ONLY
        DELETE FROM t""",
    "rare settings": """SET time_zone = '-5:30', lock_wait_timeout = 0, sql_mode = 0
        SELECT @@time_zone, @@lock_wait_timeout, @@sql_mode
        SET sql_mode = 'NO_FIELD_OPTIONS,NO_AUTO_VALUE_ON_ZERO,NO_KEY_OPTIONS,NO_TABLE_OPTIONS'
        SELECT @@sql_mode
        DESCRIBE t
        SET NAMES utf8mb4 COLLATE DEFAULT
        CREATE DATABASE generated2 COMMENT 'x' CHARSET DEFAULT""",
    **{
        definition: f"CREATE TABLE v {definition}\nINSERT INTO v (a) VALUES (1)\nDESCRIBE v"
        for definition in (
            "(a INT KEY, b FLOAT(25) DEFAULT 1.23456789, c FLOAT(24) DEFAULT 1.23456789)",
            "(a INT KEY, b INT DEFAULT (60*60-01), c TEXT DEFAULT ((1))) ENGINE=innobase",
            "(a INT NULL NOT NULL KEY, b INT NOT NULL NULL, c BLOB) CHARSET=binary",
            "(a INT, PRIMARY KEY p (a) USING HASH COMMENT 'x') CHARSET=DEFAULT",
            "(a VARCHAR(3) COLLATE utf8mb4_bin KEY) CHARSET=utf8 COLLATE=utf8_unicode_ci",
        )
    },
    **{
        column: f"""CREATE TABLE v (a INT KEY, b {column})
            INSERT INTO v (a) VALUES (1)
            SELECT * FROM v
            DESCRIBE v"""
        for column in (
            "INT DEFAULT ABS(-03) NOT NULL",
            "DOUBLE DEFAULT ((LENGTH('é')))",
            r"""TEXT DEFAULT CONCAT('a''b"\\', 1, -0, LCASE("X"), '')""",
            "CHAR(5) DEFAULT (UPPER(LOWER('a')))",
            "BLOB DEFAULT SUBSTRING('abc' FROM -2 FOR 1)",
            "BINARY(4) DEFAULT SUBSTR('abc', 2)",
            "INT DEFAULT IFNULL(NULL, COALESCE(NULL, 2))",
        )
    },
    "values in parentheses": """INSERT INTO t (id, b) (VALUES (7, 7), (8, 1.5))
        INSERT INTO t (id, b) (VALUES (7, 'x')) ON DUPLICATE KEY UPDATE b = VALUES(b)
        INSERT IGNORE INTO t (id) (VALUES (8), (9))
        INSERT INTO t (id) (VALUES (10), (9))
        SELECT * FROM t""",
    "many wildcards": f"SELECT '{'a' * 200}' LIKE '{'%a' * 40}%b' AS n",
    "deep nesting": f"SELECT {'(' * 25}id{' BETWEEN 0 AND 1e0)' * 25} AS n FROM t",
    "long chains": f"SELECT id FROM t WHERE {' OR '.join(f'id = {n}' for n in range(2, 2000))}",
}


@pytest.fixture
def compare(memory: MemoryClient, mariadb: str) -> Iterator[Compare]:
    """Yield a function that connects a client of the given type to both servers."""
    clients = []

    def connect(client: Any = TextClient, **options: Any) -> Comparison:
        if client is BinaryClient:
            pytest.importorskip("mysql.connector", reason="pip install mysql-connector-python")
        clients.append(client(host="127.0.0.1", port=port, **options))
        clients.append(client(unix_socket=mariadb, **options))
        comparison = Comparison(*clients[-2:])
        comparison.reset()
        return comparison

    with served(memory) as port:
        yield connect
        for client in clients:
            client.connection.close()


def assert_same(comparison: Comparison, statements: list[str]) -> None:
    for sql in statements:
        comparison.check(Statement(sql.strip()))
        assert comparison.differences == []
        assert not comparison.counts["rejected"], (sql, comparison.ours.message)


def random_condition(generator: random.Random, depth: int = 2) -> str:
    if depth and generator.random() < 0.6:
        parts = [random_condition(generator, depth - 1) for _ in range(2)]
        return generator.choice(
            ("({} AND {})", "({} AND {})", "({} OR {})", "NOT ({} AND {})")
        ).format(*parts)
    column = generator.choice("aabbc")
    values = ["'x'", "'y'", "'xy'", "''"] if column == "a" else ["0", "1", "2", "-1", "1.5"]
    low, high = generator.choices(values, k=2)
    form = generator.choice(
        (
            "{c} = {low}",
            "{c} > {low}",
            "{low} >= {c}",
            "{c} < {low}",
            "{c} <> {low}",
            "{c} IN ({low}, {high})",
            "{c} BETWEEN {low} AND {high}",
            "{c} IS NULL",
        )
    )
    return form.format(c=column, low=low, high=high)


def test_key_ranges_select_the_same_rows(compare: Compare) -> None:
    rows = itertools.product(("''", "'x'", "'xy'", "'y'"), (-1, 0, 1, 2), ("NULL", 1))
    values = ", ".join(f"({a}, {b}, {c}, {n})" for n, (a, b, c) in enumerate(rows))
    statements = [
        "CREATE TABLE many (a VARCHAR(9), b INT, c INT, n INT, PRIMARY KEY (a, b, n))",
        f"INSERT INTO many VALUES {values}",
    ]
    generator = random.Random(1)
    for _ in range(300):
        order = generator.choice(("a, b, n", "n", "c DESC, n", "a DESC, b DESC, n"))
        limit = generator.choice(("", " LIMIT 3"))
        condition = random_condition(generator)
        statements.append(f"SELECT n FROM many WHERE {condition} ORDER BY {order}{limit}")
    assert_same(compare(), statements)


def test_common_statements_have_the_same_outcome(compare: Compare) -> None:
    assert_same(compare(), STATEMENTS)


@pytest.mark.parametrize("case", CASES)
def test_edge_cases_have_the_same_outcome(case: str, compare: Compare) -> None:
    assert_same(compare(), [*SETUP, *CASES[case].splitlines()])


@pytest.mark.parametrize(
    ("client", "options", "count"),
    [
        (TextClient, {}, 500),
        (BinaryClient, {}, 500),
        pytest.param(
            TextClient, {"client_flag": CLIENT.FOUND_ROWS}, 20_000, marks=pytest.mark.deep
        ),
        pytest.param(BinaryClient, {}, 5000, marks=pytest.mark.deep),
    ],
)
@pytest.mark.timeout(1800)
def test_generated_statements_are_the_same_or_rejected(
    client: Any, options: dict[str, Any], count: int, compare: Compare
) -> None:
    comparison = compare(client, **options)
    comparison.run_scenarios(range(count // SCENARIO_STATEMENTS))
    print(dict(comparison.counts))
    assert not comparison.differences, "\n".join(comparison.differences)
    assert comparison.counts["same"] > 0.7 * count
    assert comparison.counts["rejected"] > 0.1 * count
