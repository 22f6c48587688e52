"""CREATE, DROP, SHOW and DESCRIBE, within the limits that MariaDB and InnoDB enforce."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

import msgspec
from pymysql.constants import ER

from splitbrain.cluster.frontends.sql.columns import (
    BLOB_BYTES,
    base_type,
    capacity,
    is_plain_key,
    stored,
)
from splitbrain.cluster.frontends.sql.comparisons import truth
from splitbrain.cluster.frontends.sql.conditions import existing_table, reject_system_database
from splitbrain.cluster.frontends.sql.errors import NO_PRIMARY_KEY, SqlError, unsupported
from splitbrain.cluster.frontends.sql.expressions import compiled
from splitbrain.cluster.frontends.sql.matching import Part
from splitbrain.cluster.frontends.sql.scope import Context, Result, Scope, folded, type_of
from splitbrain.cluster.frontends.sql.strings import like
from splitbrain.cluster.frontends.sql.syntax import tree_of
from splitbrain.cluster.frontends.sql.values import (
    COLUMN,
    SYSTEM_TEXT,
    Expression,
    Type,
    constant,
    displayed,
)
from splitbrain.cluster.frontends.sql.variables import Variables
from splitbrain.cluster.frontends.tables import Column, Name, Table, Tables

# -- columns and options of CREATE TABLE -------------------------------------------------------


BITS: Final = {"tinyint": 8, "smallint": 16, "mediumint": 24, "int": 32, "bigint": 64}
_SYNONYMS: Final = {
    "integer": "int",
    "int1": "tinyint",
    "int2": "smallint",
    "int4": "int",
    "int8": "bigint",
    "float4": "float",
    "float8": "double",
    "real": "double",
    "character": "char",
    "char varying": "varchar",
    "character varying": "varchar",
}
_DISPLAYED_WORDS: Final = {
    "LENGTH": "octet_length",
    "LOWER": "lcase",
    "UPPER": "ucase",
    "SUBSTRING(": "substr(",
    "FROM": ",",
    "FOR": ",",
    "NULL": "NULL",
}
_PADS: Final = {"utf8mb4_bin": True, "utf8mb4_nopad_bin": False, "utf8mb4_0900_bin": False}
_FURTHER_RULES: Final = {
    **dict.fromkeys(("utf8mb4", "utf8mb3", "utf8"), ("unicode_ci", "unicode_520_ci")),
    "ascii": (),
    "latin1": ("swedish_ci",),
}
_FLOAT_BITS, _DOUBLE_BITS = 24, 53
_LENGTHS_MAX: Final = {"char": 255, "binary": 255, "varchar": 16383, "varbinary": 65532}
_KEY_BYTES_MAX: Final = 3072
_KEY_COLUMNS_MAX: Final = 32
_ROW_BYTES_MAX: Final = 65535
_INLINE_BYTES_MAX: Final = 8000
_COLUMNS_MAX: Final = 1000
_COMMENT_CHARACTERS_MAX: Final = 1024


def pads(part: Part, *, inherited: bool) -> bool:
    """Return whether the collation of a column, table or database ignores trailing spaces.

    Raises:
        SqlError: the character set or collation is not supported.
    """
    charset, collation = part.text("charset").lower(), part.text("collation").lower()
    is_repeated = len(part.all("charset")) > 1 or len(part.all("collation")) > 1
    if is_repeated or (part.get("inherited") and (charset or collation)):
        raise unsupported(
            "specifying more than one character set or collation",
            "specify at most one character set and one collation",
        )
    if charset not in ("", "utf8mb4"):
        raise unsupported(f"the character set {charset!r:.40}", "use utf8mb4")
    if collation and collation not in _PADS:
        raise unsupported(f"the collation {collation!r:.40}", f"use one of {', '.join(_PADS)}")
    return (
        _PADS[collation] if collation else inherited and not (charset or part.get("inherited"))
    )


def _is_common_encoding(root: Part) -> bool:
    """Return whether a table's charset and collation are safe to ignore if no column uses them."""
    options = [*root.all("charset"), *root.all("collation"), *root.all("inherited")]
    text = " ".join(option.tokens[0].value.lower() for option in options)
    return text == "binary" or any(
        text in (charset, f"{charset}_{rules}", f"{charset} {charset}_{rules}")
        for charset, further in _FURTHER_RULES.items()
        for rules in ("bin", "general_ci", *further)
    )


def columns_of(context: Context, *, database_pads: bool) -> tuple[list[str], list[Column]]:
    """Return the primary key and the columns of a CREATE TABLE statement.

    Raises:
        SqlError: the statement is invalid or not supported.
    """
    root = context.statement.root
    for engine in root.all("engine"):
        if engine.tokens[0].value.lower() not in ("innodb", "innobase"):
            raise unsupported(
                f"the engine {engine.tokens[0].value!r:.40}",
                "remove the ENGINE option from the statement",
            )
    parts = root.all("column")
    is_inherited = any(
        _typed_column(part).kind == "text" and not part.get("collation") for part in parts
    )
    encoding_matters = is_inherited or not _is_common_encoding(root)
    table_pads = encoding_matters and pads(root, inherited=database_pads)
    columns = [_column(part, context, table_pads=table_pads) for part in parts]
    keys = [[part.text("column_name")] for part in parts if part.get("primary")]
    keys += [
        [name.tokens[0].value for name in key.all("key_column")] for key in root.all("key")
    ]
    if not keys:
        raise SqlError(
            NO_PRIMARY_KEY, "a table without a primary key is not supported; add a PRIMARY KEY"
        )
    by_name = {folded(column.name): column for column in columns}
    key_columns = [
        by_name[folded(name)] for key in keys for name in key if folded(name) in by_name
    ]
    _check_limits(columns, key_columns)
    if len(by_name) < len(columns):
        raise SqlError(ER.DUP_FIELDNAME, "Two columns have the same name")
    if len(keys) > 1:
        raise SqlError(ER.MULTIPLE_PRI_KEY, "Multiple primary key defined")
    for name in keys[0]:
        if folded(name) not in by_name:
            raise SqlError(ER.KEY_COLUMN_DOES_NOT_EXITS, f"Key column '{name}' doesn't exist")
    return [column.name for column in key_columns], columns


def _column(part: Part, context: Context, *, table_pads: bool) -> Column:
    column = _typed_column(part)
    if column.kind != "text" and part.get("collation"):
        raise unsupported(
            f"COLLATE for the type {column.sql_type}",
            "remove the COLLATE clause from the column",
        )
    if len(part.all("default")) > 1:
        raise unsupported(
            f"repeating DEFAULT in the definition of the column '{column.name}'",
            "specify only one default value",
        )
    column = msgspec.structs.replace(
        column,
        nullable=part.text("null").upper() != "NOT NULL",
        pads=column.kind == "text" and pads(part, inherited=table_pads),
    )
    default = part.get("default")
    if default is None:
        return column
    value = compiled(tree_of(default), Scope(context=context))
    try:
        result = stored(column, value.evaluate({}), value.type)
    except SqlError as error:
        raise unsupported(
            f"the default value of the column '{column.name}'", error.message
        ) from None
    if isinstance(result, str) and displayed(value.type, value.evaluate({})) != result.encode():
        raise unsupported(
            f"the default value of the column '{column.name}'",
            "the column would truncate the value's trailing spaces, so remove them",
        )
    if result is None and part.get("primary"):
        raise unsupported(
            "DEFAULT NULL in a primary key", "remove DEFAULT NULL from the primary key column"
        )
    if default.get("calculation"):
        terms = (str(token.key or int(token.value)) for token in default.tokens[1:-1])
        column = msgspec.structs.replace(column, default_sql=f"({' '.join(terms)})")
    elif default.get("call"):
        if result is None:
            raise unsupported(
                f"a function that returns NULL as the default of the column '{column.name}'",
                "write DEFAULT NULL",
            )
        column = msgspec.structs.replace(column, default_sql=_call_sql(default))
    elif isinstance(result, str | bytes) and capacity(column)[1]:
        column = msgspec.structs.replace(column, default_sql=_default_sql(default, value))
    return msgspec.structs.replace(column, default=result)


def _call_sql(default: Part) -> str:
    """Return how DESCRIBE displays a default that calls a function of constants."""
    tokens, words = default.tokens, list[str]()
    while tokens[0].key == "(":
        tokens = tokens[1:-1]
    for token in tokens:
        if token.kind == "string":
            if token.prefix or not all(c.isprintable() and c <= "\uffff" for c in token.value):
                raise unsupported(
                    f"the string {token.value!r:.60} as a function argument in DEFAULT",
                    "write the function's result as the default value",
                )
            words.append("'" + re.sub(r"['\\]", r"\\\g<0>", token.value) + "'")
        elif token.key:
            words.append(_DISPLAYED_WORDS.get(token.key, token.key.lower()))
        else:
            if words[-1] == "-" and not int(token.value):
                words.pop()
            words.append(str(int(token.value)))
    return "".join(words)


def _default_sql(default: Part, value: Expression) -> str:
    """Return how DESCRIBE displays a TEXT or BLOB default, or "" for a plain string."""
    token = next(token for token in reversed(default.tokens) if token.key != ")")
    if token.kind == "string" and token.prefix:
        raise unsupported(
            "a character set prefix (such as _utf8mb4) on the default value of a TEXT or "
            "BLOB column",
            "remove the character set prefix from the default value",
        )
    if token.kind == "hex":
        digits = token.value.hex()
        return f"0x{digits}" if value.type.is_hex else f"X'{digits}'"
    if value.type.kind == "double":
        return f"-{token.value}" if value.evaluate({}) < 0 else str(token.value)
    return displayed(value.type, value.evaluate({})).decode() if value.type.is_number else ""


def _typed_column(part: Part) -> Column:
    """Build a column from its declared type, including its value range."""
    name, type_name = part.text("column_name"), part.text("type").lower()
    type_name = _SYNONYMS.get(type_name, type_name)
    length = int(part.text("length")) if part.get("length") else None
    if type_name in ("bool", "boolean"):
        type_name, length = "tinyint", 1
    if type_name == "float" and length is not None and length > _FLOAT_BITS:
        if length > _DOUBLE_BITS:
            raise unsupported(f"the type float({length})", "use DOUBLE")
        type_name = "double"
    if type_name in ("float", "double"):
        return Column(
            name=name, kind="double", sql_type=type_name, is_float=type_name == "float"
        )
    is_text = type_name.endswith(("char", "text"))
    is_blob = type_name.endswith(("text", "blob"))
    length_max = _LENGTHS_MAX.get(type_name, 2**30 - 1 if is_blob else 255)
    if length is not None and length > length_max:
        raise unsupported(
            f"the type {type_name}({length})",
            "specify a smaller length, or use the type TEXT or BLOB",
        )
    if type_name in BITS:
        bits, unsigned = BITS[type_name], bool(part.get("unsigned"))
        end = min(2**bits, 2**63) if unsigned else 2 ** (bits - 1)
        sql_type = f"{type_name}({length})" if length else type_name
        if unsigned:
            sql_type += " unsigned"
        between = (0 if unsigned else -end, end - 1)
        return Column(name=name, kind="integer", sql_type=sql_type, between=between)
    if is_blob and length:
        size = length * (4 if is_text else 1)
        prefix = next(prefix for prefix in BLOB_BYTES if size <= BLOB_BYTES[prefix])
        type_name = prefix + type_name
    length = 0 if is_blob else 1 if length is None else length
    return Column(
        name=name,
        kind="text" if is_text else "bytes",
        sql_type=type_name if is_blob else f"{type_name}({length})",
        length=length,
    )


def _size(column: Column) -> int:
    """Return an upper bound on the bytes that MariaDB reserves for a column in a row or key."""
    if column.kind in ("integer", "double"):
        return 8
    return 12 if capacity(column)[1] else column.length * (4 if column.kind == "text" else 1)


def _check_limits(columns: Sequence[Column], key: Sequence[Column]) -> None:
    for column in key:
        if column.kind == "double" or (column.kind != "integer" and not column.length):
            raise unsupported(
                f"the type {column.sql_type} in a primary key",
                "a primary key column must have an integer type, or the type CHAR, VARCHAR, "
                "BINARY or VARBINARY",
            )
        if column.default is not None and not is_plain_key(column, column.default):
            raise unsupported(
                "a default value with trailing spaces or control characters for the primary "
                f"key column '{column.name}'"
            )
    if len(set(key)) < len(key):
        raise unsupported(
            "listing a column twice in a primary key", "list each primary key column only once"
        )
    if len(key) > _KEY_COLUMNS_MAX or sum(map(_size, key)) > _KEY_BYTES_MAX:
        raise unsupported(
            f"a primary key of more than {_KEY_BYTES_MAX} bytes or {_KEY_COLUMNS_MAX} columns",
            "use fewer or shorter key columns (each character of a text column counts as 4 "
            "bytes)",
        )
    sizes = [_size(column) + 3 for column in columns]
    if (
        len(columns) > _COLUMNS_MAX
        or sum(sizes) > _ROW_BYTES_MAX
        or sum(max(size, 21) if size < 259 else 21 for size in sizes) > _INLINE_BYTES_MAX
    ):
        raise unsupported(
            "a table whose rows can exceed InnoDB's size limits",
            "use fewer columns, or change long columns to TEXT or BLOB",
        )


# -- CREATE and DROP ---------------------------------------------------------------------------


FIRST_DATABASE: Final = "test"
"""The database that exists by default, as in a new MariaDB installation."""

_NAME: Final = re.compile(
    r"(?!#mysql50#|(?i:db_(row_id|trx_id|roll_ptr))$)[^\0-\x1f\u0130]{1,64}(?<! )"
)
"""Names that MariaDB and InnoDB accept, and whose case Python folds in the same way."""


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a CREATE or DROP.

    Attributes:
        dropped: the tables whose rows can now be removed.
        changed: the number of affected rows that MariaDB reports.
        error: an error to report after the commit. DROP TABLE drops the tables that exist even if
            others are missing.
    """

    dropped: Sequence[Table] = ()
    changed: int = 0
    error: SqlError | None = None


def name_of(table: Part, context: Context, database: str = "") -> Name:
    """Return a table's qualified name. ``database`` overrides the one in the name."""
    names = [token.value for token in table.tokens[::2]]
    return context.table_name(database or (names[0] if len(names) > 1 else ""), names[-1])


async def has_database(tables: Tables, name: str) -> bool:
    if await tables.has_database(name):
        return True
    reject_system_database(name)
    return name == FIRST_DATABASE and await tables.database_state(name) != "dropped"


def check_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        raise unsupported(
            f"the name {name!r:.80}",
            "a name must have 1 to 64 characters, and cannot contain control characters or "
            "end with a space",
        )


def check(context: Context) -> None:
    """Raise the errors that precede the implicit commit, including all unsupported features."""
    root = context.statement.root
    for token in root.tokens:
        if token.kind == "name":
            check_name(token.value)
    for part in (root, *root.all("column")):
        if any(len(c.tokens[0].value) > _COMMENT_CHARACTERS_MAX for c in part.all("comment")):
            raise unsupported(f"a comment of more than {_COMMENT_CHARACTERS_MAX} characters")
    names = [name_of(table, context) for table in root.all("table")]
    if len(set(names)) < len(names):
        raise unsupported("listing a table twice in DROP TABLE", "list each table only once")
    if root.label == "create_database":
        reject_system_database(root.text("database"))
        pads(root, inherited=False)
    elif root.label == "create_table":
        try:
            columns_of(context, database_pads=False)
        except SqlError as error:
            if error.is_rejection:
                raise


async def define(context: Context, tables: Tables) -> Outcome:
    """Execute a CREATE or DROP.

    Raises:
        SqlError: the statement failed and had no effect.
    """
    root = context.statement.root
    context.has_warnings = bool(root.get("exists") or root.get("key_name"))
    if root.label == "create_table":
        return await _create_table(root, context, tables)
    if root.label == "drop_table":
        return await _drop_tables(root, context, tables)
    if root.label == "create_database":
        return await _create_database(root, root.text("database"), tables)
    return await _drop_database(root, root.text("database"), tables)


async def _create_database(root: Part, name: str, tables: Tables) -> Outcome:
    if await has_database(tables, name):
        if root.get("exists"):
            return Outcome()
        raise SqlError(ER.DB_CREATE_EXISTS, f"Can't create database '{name}'; database exists")
    await tables.set_database(name, exists=True)
    if pads(root, inherited=False):
        await tables.set_database_state(name, "pads")
    return Outcome(changed=1)


async def _drop_database(root: Part, name: str, tables: Tables) -> Outcome:
    if not await has_database(tables, name):
        if root.get("exists"):
            return Outcome()
        raise SqlError(
            ER.DB_DROP_EXISTS, f"Can't drop database '{name}'; database doesn't exist"
        )
    dropped = await tables.tables_of(name)
    for table in dropped:
        await tables.drop(table)
    await tables.set_database(name, exists=False)
    if name == FIRST_DATABASE:
        await tables.set_database_state(name, "dropped")
    return Outcome(dropped=dropped, changed=len(dropped))


async def _create_table(root: Part, context: Context, tables: Tables) -> Outcome:
    name = name_of(root.all("table")[0], context)
    if not await has_database(tables, name[0]):
        raise SqlError(ER.BAD_DB_ERROR, f"Unknown database '{name[0]}'")
    if await tables.table(name) is None:
        database_pads = await tables.database_state(name[0]) == "pads"
        await tables.create(name, *columns_of(context, database_pads=database_pads))
    elif not root.get("exists"):
        raise SqlError(ER.TABLE_EXISTS_ERROR, f"Table '{name[1]}' already exists")
    return Outcome()


async def _drop_tables(root: Part, context: Context, tables: Tables) -> Outcome:
    dropped, missing = [], []
    for part in root.all("table"):
        name = name_of(part, context)
        table = await tables.table(name)
        if table is None:
            missing.append(".".join(name))
        else:
            await tables.drop(table)
            dropped.append(table)
    if missing and not root.get("exists"):
        error = SqlError(ER.BAD_TABLE_ERROR, f"Unknown table '{','.join(missing)}'")
        return Outcome(dropped=dropped, error=error)
    return Outcome(dropped=dropped)


# -- SHOW and DESCRIBE -------------------------------------------------------------------------


_TEXT: Final = msgspec.structs.replace(SYSTEM_TEXT, coercibility=COLUMN)
_CASE_SENSITIVE: Final = Type("text", coercibility=COLUMN)
_WIDTHS: Final = {
    "tinyint": (4, 3),
    "smallint": (6, 5),
    "mediumint": (9, 8),
    "int": (11, 10),
    "bigint": (20, 20),
}
"""The default display widths of signed and unsigned integers."""
_ESCAPES: Final = str.maketrans(
    {"\\": "\\\\", "'": "\\'", "\0": "\\0", "\n": "\\n", "\r": "\\r", "\x1a": "\\Z"}
)


def show_variables(context: Context) -> Result:
    """Execute SHOW VARIABLES or SHOW STATUS. The latter always returns no rows."""
    root = context.statement.root
    variables = Variables() if root.get("global") else context.variables
    rows = variables.rows() if root.get("variables") else ()
    return filtered(context, ("Variable_name", "Value"), rows, _TEXT)


async def show_schema(context: Context, tables: Tables) -> Result:
    """Execute SHOW DATABASES, SHOW TABLES, SHOW COLUMNS or DESCRIBE."""
    root = context.statement.root
    suffix = f" ({root.text('like')})" if root.get("like") else ""
    if table := root.get("table"):
        name = name_of(table, context, root.text("database"))
        fields = _fields(await existing_table(tables, name))
        titles = ("Field", "Type", "Null", "Key", "Default", "Extra")
        return filtered(context, titles, fields, _TEXT)
    if root.get("databases"):
        names = set(await tables.databases())
        if await has_database(tables, FIRST_DATABASE):
            names.add(FIRST_DATABASE)
        rows = [(name,) for name in sorted(names)]
        return filtered(context, (f"Database{suffix}",), rows, _CASE_SENSITIVE)
    database, _ = context.table_name(root.text("database"), "")
    if not await has_database(tables, database):
        raise SqlError(ER.BAD_DB_ERROR, f"Unknown database '{database}'")
    count = 2 if root.get("full") else 1
    return filtered(
        context,
        (f"Tables_in_{database}{suffix}", "Table_type")[:count],
        [(name, "BASE TABLE")[:count] for name in await tables.names(database)],
        _CASE_SENSITIVE,
    )


def _fields(table: Table) -> list[tuple[Any, ...]]:
    if not table.columns:
        return [(name, "any", "NO", "PRI", None, "") for name in table.key]
    return [
        (
            column.name,
            _type_name(column),
            "YES" if column.nullable and column.name not in table.key else "NO",
            "PRI" if column.name in table.key else "",
            _default(column),
            "",
        )
        for column in table.columns
    ]


def _type_name(column: Column) -> str:
    name = base_type(column)
    if name not in _WIDTHS or "(" in column.sql_type:
        return column.sql_type
    return column.sql_type.replace(name, f"{name}({_WIDTHS[name][type_of(column).unsigned]})")


def _default(column: Column) -> str | None:
    if column.default is None or column.default_sql:
        return column.default_sql or None
    text = displayed(type_of(column), column.default).decode("utf-8", "surrogateescape")
    text = "".join(
        "?" if part > "\uffff" or "\udc80" <= part <= "\udcff" else part for part in text
    )
    is_blob = column.kind in ("text", "bytes") and capacity(column)[1]
    return f"'{text.translate(_ESCAPES)}'" if is_blob else text


def filtered(
    context: Context, titles: Sequence[str], rows: Sequence[Sequence[Any]], like_type: Type
) -> Result:
    """Filter rows by the WHERE clause, or by matching the first column against LIKE."""
    root = context.statement.root
    if where := root.get("where"):
        names = [folded(title) for title in titles]
        scope = Scope(context=context, columns=dict.fromkeys(names, _TEXT))
        condition = truth(compiled(tree_of(where), scope), scope.settings)
        rows = [row for row in rows if condition.evaluate(dict(zip(names, row, strict=True)))]
    elif root.get("like"):
        if not root.text("like"):
            raise unsupported("SHOW with an empty pattern", "omit LIKE")
        pattern = constant(like_type, root.text("like"))
        rows = [
            row
            for row in rows
            if like(constant(like_type, row[0]), pattern, "nopad").evaluate({})
        ]
    return Result(columns=[(title, _TEXT) for title in titles], rows=rows)
