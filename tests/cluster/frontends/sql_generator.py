"""A seeded SQL generator that covers the supported subset and much that lies outside it."""

from __future__ import annotations

import datetime
import random
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any, NamedTuple


def options(text: str) -> list[str]:
    """Split text into alternatives separated by ¦ or line breaks."""
    return [part.strip() for part in re.split("[¦\n]", text.strip())]


INTEGER_TYPES = options("""
    INT ¦ INT ¦ BIGINT ¦ BIGINT ¦ TINYINT ¦ SMALLINT ¦ MEDIUMINT ¦ INTEGER ¦ INT(4) ¦ BOOLEAN
    INT UNSIGNED ¦ BIGINT UNSIGNED ¦ TINYINT UNSIGNED""")
TEXT_TYPES = options(
    "VARCHAR(8) ¦ VARCHAR(30) ¦ VARCHAR(30) ¦ CHAR(6) ¦ VARCHAR(9) COLLATE utf8mb4_bin"
)
BYTES_TYPES = options("VARBINARY(8) ¦ VARBINARY(30) ¦ BINARY(4)")

# Each key is a rule.  <name> stands for another rule, or for a method of the generator.
RULES = {
    "integer": "0 ¦ 1 ¦ 1 ¦ 2 ¦ 3 ¦ 5 ¦ 7 ¦ 10 ¦ 12 ¦ 100 ¦ -1 ¦ -2 ¦ -7",
    "big": """127 ¦ 128 ¦ -128 ¦ 255 ¦ 256 ¦ 32768 ¦ 2147483647 ¦ 2147483648 ¦ -2147483648
        4294967295
        9007199254740992 ¦ 9007199254740993 ¦ 1234567890123456789 ¦ 9223372036854775807 ¦ 007
        -9223372036854775808 ¦ 9223372036854775808 ¦ 18446744073709551615 ¦ 18446744073709551616
        '1234567890123456789' ¦ '9007199254740993' ¦ '9007199254740992' ¦ 1234567890123456789.0
        9007199254740992e0 ¦ 9223372036854775807e0 ¦ -9223372036854775809 ¦ 1e300 ¦ 1e-300""",
    "fraction": """0.5 ¦ 1.5 ¦ 2.5 ¦ -0.5 ¦ -2.5 ¦ 0.1 ¦ 0.2 ¦ 1.0 ¦ 2.50 ¦ .25 ¦ 3. ¦ 0.0 ¦ 0.3333
        1.23456789 ¦ 0.000001 ¦ 0.5e0 ¦ 2.5e0 ¦ -1.5e0 ¦ 1e0 ¦ 0e0 ¦ 1e2 ¦ 0.1e0 ¦ 1e15 ¦ 1e-7
        1E+20""",
    "digits": """'0' ¦ '1' ¦ '2' ¦ '10' ¦ '-1' ¦ '1.5' ¦ '2.5' ¦ '0.0' ¦ '1e1' ¦ ' 1'
        '1 ' ¦ '+3' ¦ '.5'""",
    "word": "'a' ¦ 'a' ¦ 'A' ¦ 'ab' ¦ 'abc' ¦ 'b' ¦ 'B' ¦ '' ¦ 'a ' ¦ 'é' ¦ 'x y' ¦ '1' ¦ '10'",
    "odd_string": r"""' ' ¦ ' a' ¦ 'a\t' ¦ 'a\0' ¦ 'a\nb' ¦ 'É' ¦ 'ß' ¦ 'Straße' ¦ 'ǅ' ¦ 'İ'
        'ΟΔΟΣ'
        'я' ¦ '日本' ¦ '😀' ¦ 'it''s' ¦ "q""q" ¦ 'a\\b' ¦ 'a%' ¦ 'a_b' ¦ '\%' ¦ '\a\f\Z' ¦ 'a' 'b'
        '12abc'
        'abcdefghi' ¦ 'abcdef      ' ¦ 'nan' ¦ 'inf' ¦ '1_0' ¦ '1e' ¦ '٣' ¦ '0x10' ¦ '?'
        '-- x' ¦ '/*!'
        x'61' ¦ X'00ff' ¦ x'' ¦ x'c3a9' ¦ x'31' ¦ 0x61 ¦ 0x1 ¦ _binary'a' ¦ _binary 'É'
        _binary x'31'
        N'a' ¦ _utf8mb4'A' ¦ _utf8'a' ¦ _latin1'a' ¦ b'1' ¦ 0b1 ¦ DATE '2020-01-02' ¦ x'6' ¦ 1a
        1_0""",
    "pattern": r"""'a%' ¦ '%' ¦ '_' ¦ '__' ¦ '%b%' ¦ '_b%' ¦ 'A%' ¦ '%a' ¦ 'a' ¦ '' ¦ 'a\%'
        'a\_b' ¦ '%\\'
        '%\\\\%' ¦ '1%' ¦ '% ' ¦ '%_%_' ¦ '.%' ¦ 'é%' ¦ '\\a' ¦ '%a%b%' ¦ <string>""",
    "constant": """<integer> ¦ <integer> ¦ <word> ¦ <fraction> ¦ <big> ¦ <digits> ¦ <odd_string>
        NULL ¦ TRUE ¦ false""",
    "number_leaf": """<number_column> ¦ <number_column> ¦ <number_column> ¦ <number_column>
        <integer>
        <integer> ¦ <integer> ¦ <fraction> ¦ <fraction> ¦ <big> ¦ <digits> ¦ NULL ¦ <parameter>""",
    "string_leaf": """<string_column> ¦ <string_column> ¦ <string_column> ¦ <string_column> ¦ <word>
        <word> ¦ <word> ¦ <odd_string> ¦ <parameter>""",
    "number_node": """<number> + <number> ¦ <number> - <number> ¦ <number> * <number> ¦ (<number>)
        <number> / <number> ¦ <number> % <number> ¦ -<number> ¦ - <number> ¦ +<number>
        ABS(<number>)
        (<number> + <number>) ¦ <number> MOD <number> ¦ MOD(<number>, <number>) ¦ LENGTH(<any>)
        CHAR_LENGTH(<any>) ¦ COALESCE(<number>, <number>) ¦ IFNULL(<number>, <number>)
        (<condition>)
        COALESCE(<number_column>, NULL)""",
    "string_node": """CONCAT(<any>, <any>) ¦ CONCAT(<string>, <string>, <string>) ¦ concat(<any>)
        LOWER(<any>) ¦ UPPER(<string>) ¦ UCASE(<string>) ¦ SUBSTRING(<any>, <integer>) ¦ (<string>)
        SUBSTRING(<string>, <integer>, <integer>) ¦ SUBSTR(<string>, <number>, <number>)
        SUBSTRING(<string> FROM <integer> FOR <integer>) ¦ COALESCE(<string>, <any>)""",
    "operator": "= ¦ = ¦ = ¦ <> ¦ != ¦ < ¦ <= ¦ > ¦ >= ¦ <=>",
    "not": " ¦  ¦ NOT",
    "condition_leaf": """<number> <operator> <number> ¦ <string> <operator> <string>
        <key_condition>
        <key_condition> ¦ <key_condition> ¦ <any> IS <not> NULL ¦ <number> IS <not> TRUE ¦ <number>
        <number> <not> IN (<number>, <number>) ¦ <string> <not> IN (<string>, <string>, <string>)
        <number> <not> BETWEEN <number> AND <number> ¦ <string> <not> BETWEEN <string> AND <string>
        <string> <not> LIKE <pattern> ¦ <any> <not> LIKE <pattern> ¦ <any> <operator> <any>
        <number_column> <not> IN (<integer>, <constant>) ¦ <any> <not> BETWEEN <any> AND <any>""",
    "condition_node": """<condition> AND <condition> ¦ <condition> AND <condition> ¦ NOT <condition>
        <condition> OR <condition> ¦ (<condition> OR <condition>) ¦ NOT (<condition>) ¦ !<number>
        <condition> && <condition> ¦ <condition> || <condition> ¦ <condition> <operator> <number>
        <number> <operator> <condition> ¦ <condition> IS <not> NULL ¦ <condition> IS <not> FALSE
        <condition> IS UNKNOWN ¦ ISNULL(<any>)""",
    "any": "<number> ¦ <string>",
    "beyond": """<number> DIV <number> ¦ <number> XOR <number> ¦ <number> & <number>
        ~<number> ¦ @x
        <number> == <number> ¦ <string> LIKE <pattern> ESCAPE '!' ¦ <string> REGEXP 'a'
        BINARY <any>
        <string> COLLATE utf8mb4_general_ci ¦ CAST(<any> AS SIGNED) ¦ IF(<condition>, 1, 2)
        LEN(<any>)
        CASE WHEN <condition> THEN 1 END ¦ NULLIF(<any>, <any>) ¦ ROUND(<number>) ¦ TRIM(<string>)
        (SELECT 1) ¦ <any> IN (SELECT 1) ¦ <any> IN () ¦ <any> IN (1,,2) ¦ (1, 2) = (1, 2)
        COUNT(*)
        LAST_INSERT_ID() ¦ ROW_COUNT() ¦ ABS(1, 2) ¦ CONCAT() ¦ IFNULL(1, 2, 3) ¦ nothing ¦ other.id
        VALUES(n) ¦ DEFAULT ¦ <any> ILIKE 'a' ¦ <number>::int ¦ <number> BETWEEN SYMMETRIC 2 AND 1
        <any> IS DISTINCT FROM <any> ¦ NVL(<any>, <any>) ¦ OCTET_LENGTH(<any>) ¦ <any> ¦ <any>
        <any>
        1 /*! + 1 */ ¦ 1 /*!50000 + 1*/ ¦ 1 /*!80000 + 1 */ ¦ 1 /*M!100100 + 1 */ ¦ 1 /* + 1 */ + 2
        1--1 ¦ DATABASE() ¦ @@autocommit ¦ @@tx_isolation ¦ SUBSTRING (<string>, 1) ¦ 1 + NOT 0""",
    "item": """<number> ¦ <string> ¦ <condition> ¦ <column> ¦ <column> ¦ <any> AS <alias>
        <any> <alias>""",
    "alias": "x ¦ y ¦ `a b` ¦ n ¦ s ¦ X ¦ 'z' ¦ date ¦ rank",
    "items": "<item> ¦ <item> ¦ <item>, <item> ¦ <item>, <item>, <item> ¦ * ¦ *, <item> ¦ <table>.*",
    "aggregate": """COUNT(*) ¦ COUNT(<any>) ¦ SUM(<number>) ¦ SUM(<number_column>) ¦ MIN(<any>)
        MAX(<any>) ¦ MIN(<column>) ¦ max(<column>) AS x ¦ SUM(<number>) / COUNT(*) ¦ COUNT(*) + 1
        MIN(id) ¦ MAX(id) ¦ MAX(k)
        COALESCE(SUM(<number_column>), 0) ¦ CONCAT(MAX(<any>), 'a')""",
    "where": " ¦ WHERE <condition> ¦ WHERE <condition> ¦ WHERE <key_condition>",
    "direction": " ¦ ASC ¦ DESC",
    "sorted": "<column> ¦ <column> ¦ <column> ¦ <any> ¦ <condition> ¦ <alias>",
    "order": """ORDER BY <key> ¦ ORDER BY <key> DESC ¦ ORDER BY <sorted> <direction>, <key>
        ORDER BY <sorted> <direction>, <sorted> <direction>, <key>""",
    "limit": """ ¦  ¦  ¦  ¦ LIMIT 2 ¦ LIMIT 0 ¦ LIMIT 1, 2 ¦ LIMIT 3 OFFSET 1
        LIMIT 18446744073709551615""",
    "lock": " ¦  ¦  ¦  ¦  ¦  ¦ FOR UPDATE ¦ LOCK IN SHARE MODE",
    "select": """SELECT <items> FROM <table> <where> <order> <limit> <lock>
        SELECT <items> FROM <table> <where> <order> <limit> <lock>
        SELECT <items> FROM <table> ORDER BY <key>
        SELECT * FROM <table> WHERE <condition> <limit>
        SELECT <aggregate>, <aggregate> FROM <table> <where> <limit>
        SELECT <without_columns>""",
    "ignore": " ¦  ¦  ¦  ¦  ¦ IGNORE",
    "write": """INSERT <ignore> INTO <table> <new_rows> ¦ INSERT <ignore> <table> <new_rows>
        INSERT <ignore> INTO <table> <new_rows> ON DUPLICATE KEY UPDATE <assignment>, n = VALUES(n)
        INSERT INTO <table> <new_rows> ON DUPLICATE KEY UPDATE s = CONCAT(s, VALUES(s))
        INSERT INTO <table> SET id = <integer>, k = <word>, n = <constant>
        UPDATE <table> SET <assignment> <where> ¦ UPDATE <table> SET <assignment> <where>
        UPDATE <table> SET <assignment>, <assignment> <where>
        UPDATE <table> SET <column> = <constant>
        DELETE FROM <table> WHERE <condition> AND <key_condition>""",
    "assignment": """<number_column> = <number> ¦ <string_column> = <string> ¦ <column> = <constant>
        <string_column> = <any> ¦ n = n + 1""",
    "unusual": """SELECT DISTINCT n FROM <table> ORDER BY n ¦ SELECT COUNT(DISTINCT n) FROM <table>
        SELECT n, COUNT(*) FROM <table> ¦ SELECT AVG(n) FROM <table>
        SELECT COUNT(n, s) FROM <table>
        SELECT n FROM <table> GROUP BY n HAVING n > 0 ¦ SELECT MAX(n, 1) FROM <table>
        SELECT COUNT(*)
        SELECT SUM(n) OVER () FROM <table> ¦ SELECT 1 UNION SELECT 2 ¦ SELECT 1; SELECT 2
        SELECT 1;
        SELECT a.id FROM <table> a ORDER BY a.id ¦ SELECT <table>.id FROM <table> AS a ¦ SELECT *
        SELECT other.* FROM <table> ¦ SELECT id FROM T ¦ SELECT id, FROM <table>
        SELECT 1 FROM DUAL
        SELECT id FROM <table> LIMIT -1 ¦ SELECT id FROM <table> LIMIT '1'
        SELECT id, * FROM <table>
        SELECT id FROM <table> OFFSET 1 ¦ SELECT id FROM <table> LIMIT 1 WHERE id > 1 ¦ SELECT ?
        SELECT n FROM <table> ORDER BY n NULLS LAST ¦ SELECT n FROM <table> ORDER BY 1 ¦ ; ¦ -- x
        SELECT id FROM <table> FORCE INDEX (PRIMARY) ¦ SELECT id FROM <table> USE INDEX (nothing)
        SELECT id FROM <table> PARTITION (p) ¦ SELECT id FROM <table> FOR UPDATE NOWAIT ¦ (SELECT 1)
        SELECT id FROM <table> FOR SHARE ¦ SELECT t.id FROM t, u ¦ SELECT id AS key FROM <table>
        SELECT COUNT(*) FROM <table> ORDER BY nothing ¦ SELECT COUNT(*) FROM <table> ORDER BY n
        SELECT COUNT (*) FROM <table> ¦ SELECT * FROM nothing.t ¦ SELECT id FROM <table> # WHERE 0
        DELETE FROM <table> /*!50000 WHERE id = 1 */ ¦ DELETE FROM <table> ORDER BY id LIMIT 1
        DELETE FROM <table> WHERE id = 1 RETURNING id ¦ DELETE FROM <table> a WHERE a.id = 1
        UPDATE <table> a SET a.n = 1 WHERE a.id = 2 ¦ UPDATE <table> SET other.n = 1 ¦ TRUNCATE u
        UPDATE IGNORE <table> SET id = 1 ¦ UPDATE <table> SET n = DEFAULT ¦ DELETE FROM nothing
        UPDATE <table> SET id = id + 1 ¦ UPDATE <table> SET n = 1, n = n + 1
        UPDATE <table> SET n = 1 = 1
        REPLACE INTO <table> <new_rows> ¦ INSERT INTO <table> () VALUES ()
        INSERT INTO t SELECT * FROM t
        INSERT INTO <table> (id, ID) VALUES (1, 2)
        INSERT INTO <table> (id, k, n) VALUE (50, 'v', id)
        INSERT INTO <table> (id, nothing) VALUES (1)
        INSERT INTO <table> (nothing) VALUES (1), (1, 2)
        INSERT INTO <table> (n) VALUES (1) ¦ INSERT INTO <table> <new_rows> ON CONFLICT DO NOTHING
        INSERT INTO <table> <new_rows> AS new ON DUPLICATE KEY UPDATE n = new.n
        ALTER TABLE u ADD z INT
        SHOW TABLES ¦ SHOW FULL TABLES ¦ SHOW TABLES LIKE 'T%' ¦ SHOW TABLES FROM nothing
        SHOW WARNINGS
        SHOW DATABASES LIKE 'gen%' ¦ DESCRIBE <table> ¦ SHOW COLUMNS FROM <table> LIKE 'N'
        DESC t id
        SHOW FULL COLUMNS FROM <table> ¦ SHOW COLUMNS FROM <table> WHERE `Key` = 'pri'
        SHOW WARNINGS
        SHOW VARIABLES LIKE 'AUTOCOMMIT' ¦ SHOW GLOBAL VARIABLES LIKE 'autocommit'
        SHOW CREATE TABLE t
        SHOW VARIABLES WHERE Variable_name IN ('sql_notes', 'TX_ISOLATION') AND Value <> 'off'""",
    "level": "READ COMMITTED ¦ READ UNCOMMITTED ¦ REPEATABLE READ ¦ SERIALIZABLE",
    "access": "READ ONLY ¦ READ WRITE ¦ READ WRITE",
    "scope": " ¦  ¦ SESSION",
    "variable": """autocommit ¦ sql_safe_updates ¦ tx_read_only ¦ tx_isolation ¦ sql_notes
        time_zone
        foreign_key_checks ¦ sql_auto_is_null ¦ lock_wait_timeout ¦ sql_mode ¦ character_set_results
        collation_connection ¦ character_set_client""",
    "setting": """0 ¦ 1 ¦ ON ¦ off ¦ 'ON' ¦ TRUE ¦ 'true' ¦ '1' ¦ 2 ¦ 1.0 ¦ NULL ¦ ''
        'READ-COMMITTED'
        '+02:00' ¦ 'UTC' ¦ utf8mb4 ¦ 'latin1' ¦ 'utf8mb4_general_ci' ¦ 'TRADITIONAL' ¦ 1 - 1""",
    "session": """BEGIN ¦ BEGIN WORK ¦ START TRANSACTION ¦ START TRANSACTION <access> ¦ COMMIT
        COMMIT
        COMMIT WORK ¦ ROLLBACK ¦ ROLLBACK ¦ COMMIT AND CHAIN ¦ ROLLBACK AND CHAIN
        COMMIT AND NO CHAIN
        START TRANSACTION WITH CONSISTENT SNAPSHOT ¦ SAVEPOINT s ¦ ROLLBACK TO s ¦ BEGIN TRANSACTION
        SET <scope> TRANSACTION <access> ¦ SET <scope> TRANSACTION <access> ¦ SET autocommit = 0
        SET <scope> TRANSACTION ISOLATION LEVEL <level> ¦ SET autocommit = 1
        SET autocommit = DEFAULT
        SET <scope> <variable> = <setting> ¦ SET @@<variable> = <setting> ¦ SELECT @@<variable>
        SET @@session.<variable> := <setting>, <variable> = <setting> ¦ SELECT @@session.<variable>
        SET sql_mode = '' ¦ SET sql_mode = 'ANSI_QUOTES'
        SET sql_mode = 'only_full_group_by,TRADITIONAL'
        SET sql_mode = CONCAT(@@sql_mode, ',STRICT_ALL_TABLES')
        SET sql_mode = 'EMPTY_STRING_IS_NULL'
        SET NAMES utf8mb4 COLLATE utf8mb4_bin ¦ SET NAMES 'utf8mb4' COLLATE 'utf8mb4_general_ci'
        SET NAMES utf8mb4 COLLATE utf8mb4_unicode_ci ¦ SET NAMES latin1 ¦ SET sql_select_limit = 1
        SET NAMES utf8mb4 COLLATE utf8mb4_nopad_bin ¦ SET @x = 1 ¦ USE nothing ¦ USE generated""",
    "type": """<plain_type> ¦ <plain_type> ¦ <plain_type> ¦ <plain_type> ¦ <plain_type>
        <odd_type>""",
    "plain_type": "¦".join(
        (*INTEGER_TYPES, *TEXT_TYPES, *BYTES_TYPES, "TEXT ¦ BLOB ¦ DOUBLE ¦ FLOAT")
    ),
    "odd_type": """INT8 ¦ INT1 ¦ REAL ¦ DOUBLE PRECISION ¦ FLOAT(30) ¦ DOUBLE(5,1)
        DECIMAL(5,2) ¦ DATE
        INT ZEROFILL ¦ INT(300) ¦ VARCHAR ¦ VARCHAR(0) ¦ CHAR ¦ BINARY ¦ CHAR(256)
        VARCHAR(1000) ¦ LONG
        VARCHAR(16383) ¦ TINYTEXT ¦ TEXT(10) ¦ BLOB(300) ¦ LONGBLOB ¦ NCHAR(3) ¦ CHAR(3) BINARY
        STRING
        VARCHAR(3) CHARACTER SET latin1 ¦ VARCHAR(3) CHARACTER SET binary ¦ ENUM('a') ¦ SERIAL
        JSON""",
    "attribute": """ ¦  ¦  ¦  ¦  ¦  ¦  ¦ NOT NULL ¦ NOT NULL ¦ NULL ¦ DEFAULT <constant>
        COMMENT 'c'
        DEFAULT <integer> ¦ DEFAULT <word> ¦ NOT NULL DEFAULT <constant> ¦ <odd_attribute>""",
    "odd_attribute": """AUTO_INCREMENT ¦ UNIQUE ¦ PRIMARY KEY ¦ CHECK (b > 0) ¦ DEFAULT (1 + 1)
        KEY
        COLLATE utf8mb4_general_ci ¦ NULL NOT NULL ¦ REFERENCES t (id) ¦ INVISIBLE ¦ AS (1)""",
    "table_option": """ ¦  ¦  ¦  ¦  ¦  ¦  ¦  ¦ ENGINE=InnoDB ¦ ENGINE=MyISAM ¦ ENGINE=BLACKHOLE
        COMMENT='c'
        DEFAULT CHARSET=latin1 ¦ COLLATE=utf8mb4_general_ci ¦ AUTO_INCREMENT=5
        /*!50100 ENGINE=InnoDB */
        ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_bin""",
    "primary_key": "(a) ¦ (a) ¦ (A) ¦ (a, b) ¦ (b, a) ¦ (a DESC) ¦ (a(2)) ¦ (a, a) ¦ (nothing)",
    "create": """CREATE TABLE v (a <type> PRIMARY KEY, b <type> <attribute>) <table_option>
        CREATE TABLE v (a INT PRIMARY KEY, b <type> <attribute>) <table_option>
        CREATE TABLE v (a INT <attribute>, b <type> <attribute>, PRIMARY KEY <primary_key>)
        CREATE TABLE IF NOT EXISTS v (a <type> <attribute> PRIMARY KEY, b <type>)""",
    "definition": """<create> ¦ <create> ¦ <create> ¦ <create> ¦ <create> ¦ DROP TABLE v
        DROP TABLE v
        DROP TABLE IF EXISTS v ¦ DROP TABLE IF EXISTS v, nothing ¦ DROP TABLE nothing, v
        DESCRIBE v
        DESCRIBE v ¦ INSERT INTO v (a) VALUES (<constant>) ¦ INSERT INTO v (a) VALUES (<integer>)
        INSERT INTO v VALUES (<constant>, <constant>) ¦ INSERT INTO v VALUES (<integer>, <constant>)
        <odd_definition>""",
    "odd_definition": """CREATE TABLE v (a INT) ¦ CREATE TABLE v (a INT PRIMARY KEY, A INT)
        CREATE TEMPORARY TABLE v (a INT PRIMARY KEY) ¦ DROP TEMPORARY TABLE v
        CREATE TABLE v LIKE t
        CREATE TABLE v (a INT PRIMARY KEY, order INT) ¦ CREATE TABLE v (a INT PRIMARY KEY, KEY (a))
        CREATE TABLE `v ` (a INT PRIMARY KEY) ¦ CREATE TABLE nothing.v (a INT PRIMARY KEY)
        DROP TABLE v, v
        CREATE DATABASE generated2 ¦ CREATE SCHEMA IF NOT EXISTS generated2 COLLATE utf8mb4_bin
        DROP DATABASE generated2 ¦ DROP DATABASE IF EXISTS generated2 ¦ CREATE INDEX i ON t (n)""",
}
RULES_BY_NAME = {name: options(text) for name, text in RULES.items()}
WEIGHTS = {"select": 52, "write": 24, "unusual": 6, "session": 8, "definition": 10}
PARAMETERS: list[Any] = [
    *(0, 1, 2, -1, 300, 2**40, 2**63 - 1, 2**63, 0.5, 2.0, 1e20, None, True),
    *("a", "A", "", "é", "1", "1234567890123456789", "it's", b"a", b"\xff\x00"),
    *(Decimal("1.50"), Decimal("-2.5"), Decimal(1234567890123456789)),
    *(datetime.date(2020, 1, 2), datetime.datetime(2020, 1, 2)),
]


class Statement(NamedTuple):
    sql: str
    parameters: tuple[Any, ...] = ()


class Generator:
    """Generates scenarios: two tables with rows, followed by statements of all kinds."""

    def __init__(self, seed: int, *, has_parameters: bool = False) -> None:
        self._random = random.Random(seed)
        self._has_parameters = has_parameters
        self._parameters: list[Any] = []
        self._table = "t"
        self._depth = 0
        self._has_columns = True

    def setup(self) -> Iterator[Statement]:
        choice = self._random.choice
        for self._table, key in (("t", "id"), ("u", "k, id")):
            yield Statement(
                f"CREATE TABLE {self._table} (id {choice(('INT', 'BIGINT', 'BIGINT UNSIGNED'))}, "
                f"k {choice(TEXT_TYPES + BYTES_TYPES)}, n {choice(INTEGER_TYPES)}, "
                f"m BIGINT NOT NULL DEFAULT 7, d {choice(('DOUBLE', 'DOUBLE', 'FLOAT'))}, "
                f"s {choice([*TEXT_TYPES, 'TEXT'])}, b {choice([*BYTES_TYPES, 'BLOB'])}, "
                f"PRIMARY KEY ({key}))"
            )
            for _ in range(9):
                yield self._statement(f"INSERT INTO {self._table} {{}}", self._row)

    def statement(self) -> Statement:
        self._table = self._random.choice("tu")
        [rule] = self._random.choices(list(WEIGHTS), list(WEIGHTS.values()))
        statement = self._statement("{}", lambda: self._expand(f"<{rule}>"))
        if rule in ("select", "write") and self._random.random() < 0.03:
            return self._mutated(statement)
        return statement

    def _statement(self, form: str, generate: Any) -> Statement:
        self._parameters = []
        return Statement(form.format(generate()).strip(), tuple(self._parameters))

    def _mutated(self, statement: Statement) -> Statement:
        """Remove or repeat one word, leaving ORDER BY intact so that results stay deterministic."""
        head, order, tail = statement.sql.partition(" ORDER BY")
        words = head.split(" ")
        index = self._random.randrange(len(words))
        if "?" not in words[index]:
            words[index : index + 1] = self._random.choice(([], [words[index]] * 2))
        return statement._replace(sql=" ".join(words) + order + tail)

    def _expand(self, text: str) -> str:
        def replace(match: re.Match[str]) -> str:
            if match[1] in RULES_BY_NAME:
                return self._expand(self._random.choice(RULES_BY_NAME[match[1]]))
            return str(getattr(self, f"_{match[1]}_rule")())

        return re.sub(r"<([a-z_]+)>", replace, text)

    def _nested(self, name: str) -> str:
        draw = self._random.random()
        rule = (
            "beyond"
            if draw > 0.985
            else f"{name}_{'node' if draw < 0.45 / (self._depth + 1) else 'leaf'}"
        )
        self._depth += 1
        text = self._expand(f"<{rule}>")
        self._depth -= 1
        return text

    def _number_rule(self) -> str:
        return self._nested("number")

    def _string_rule(self) -> str:
        return self._nested("string")

    def _condition_rule(self) -> str:
        return self._nested("condition")

    def _table_rule(self) -> str:
        return self._table

    def _key_rule(self) -> str:
        return "t.id" if self._table == "t" else "u.k, u.id"

    def _named(self, names: str, otherwise: str) -> str:
        if not self._has_columns:
            return self._expand(otherwise)
        name = self._random.choice(names.split())
        spellings = (
            name.upper(),
            f"`{name}`",
            f"{self._table}.{name}",
            f"generated.{self._table}.{name}",
        )
        return self._random.choice(spellings) if self._random.random() < 0.1 else name

    def _number_column_rule(self) -> str:
        return self._named("id n n m m d d", "<integer>")

    def _string_column_rule(self) -> str:
        return self._named("k s s b", "<word>")

    def _column_rule(self) -> str:
        return self._named("id k n m d s b", "<constant>")

    def _parameter_rule(self) -> str:
        if not self._has_parameters:
            return self._expand("<constant>")
        self._parameters.append(self._random.choice(PARAMETERS))
        return "?"

    def _key_condition_rule(self) -> str:
        column, value = self._random.choice((("id", "<integer>"), ("k", "<word>")))
        value = self._random.choice((value, value, value, "<parameter>"))
        forms = options("C <operator> V ¦ V <operator> C ¦ C IN (V, V, V) ¦ C BETWEEN V AND V")
        form = self._random.choice([re.sub(r"\bV\b", value, form) for form in forms])
        return self._expand(re.sub(r"\bC\b", column if self._has_columns else "1", form))

    def _without_columns_rule(self, text: str = "<item>, <item>") -> str:
        self._has_columns = False
        text = self._expand(text)
        self._has_columns = True
        return text

    def _row(self) -> str:
        values = [
            self._random.choice(options(choices))
            for choices in (
                "0 ¦ 1 ¦ 2 ¦ 3 ¦ 5 ¦ 7 ¦ 10 ¦ 12 ¦ <integer> ¦ <big>",
                "<word>",
                "<integer> ¦ <integer> ¦ 0 ¦ NULL",
                "<integer> ¦ <integer> ¦ <integer> ¦ <integer> ¦ <big>",
                "<fraction> ¦ <integer> ¦ NULL",
                "<word> ¦ <word> ¦ <digits> ¦ <odd_string> ¦ NULL",
                "<word> ¦ <word> ¦ <digits> ¦ x'ff00' ¦ NULL",
            )
        ]
        return self._expand(f"VALUES ({', '.join(values)})")

    def _new_rows_rule(self) -> str:
        if self._random.random() < 0.4:
            return self._row()
        column = self._random.choice("nmdsb")
        value = self._random.choice(("<constant>", "<parameter>", "<any>"))
        rows = [f"(<integer>, <word>, {value})"] * self._random.choice((1, 1, 2, 3))
        return self._without_columns_rule(f"(id, k, {column}) VALUES {', '.join(rows)}")
