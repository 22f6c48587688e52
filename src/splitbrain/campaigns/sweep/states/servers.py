"""Reads all data of a database or a broker. The functions block, and raise their drivers' errors."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from splitbrain.campaigns.sweep.observing.views import POSTGRES_DATABASES
from splitbrain.campaigns.sweep.states.tables import (
    ROWS_MAX,
    Argument,
    Command,
    Row,
    TableAccess,
    TableName,
    TableRows,
    Tables,
    glob_of,
    quoted,
    value_of,
)
from splitbrain.errors import CannotError
from splitbrain.substrates.proxy.protocols.signatures import NAME_BYTES_MAX, mask_key

_TIMEOUT_S: Final = 5
_POSTGRES_TABLES: Final = """SELECT own_schema.nspname, own.relname, root_schema.nspname, root.relname,
    ARRAY(
        SELECT attname::text FROM pg_attribute
        LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
        WHERE attrelid IN (own.oid, root.oid)
        AND (attidentity <> '' OR pg_get_expr(adbin, adrelid) LIKE 'nextval(%')),
    ARRAY(
        SELECT attname::text FROM pg_index
        JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY(indkey)
        WHERE indrelid = root.oid AND indisprimary)
    FROM pg_class own JOIN pg_namespace own_schema ON own_schema.oid = own.relnamespace
    JOIN pg_class root ON root.oid = coalesce(pg_partition_root(own.oid), own.oid)
    JOIN pg_namespace root_schema ON root_schema.oid = root.relnamespace
    WHERE own.relkind = 'r' AND own.relpersistence <> 't'
    AND own_schema.nspname NOT IN ('pg_catalog', 'information_schema')"""
"""Each table that stores rows, its partition root (or itself), and that root's keys."""
_POSTGRES_FOREIGN: Final = """SELECT nspname, relname
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE relkind = 'f'"""
_POSTGRES_SEQUENCES: Final = "SELECT schemaname, sequencename, last_value FROM pg_sequences"
_MYSQL_OWN: Final = """table_schema NOT LIKE 'splitbrain_saved%'
    AND table_schema NOT IN ('information_schema', 'performance_schema', 'mysql', 'sys')"""
_MYSQL_TABLES: Final = f"""SELECT table_schema, table_name, engine FROM information_schema.tables
    WHERE table_type IN ('BASE TABLE', 'SYSTEM VERSIONED') AND {_MYSQL_OWN}"""  # noqa: S608
_MYSQL_KEYS: Final = """SELECT column_name, column_key = 'PRI', extra LIKE '%%auto_increment%%'
    FROM information_schema.columns WHERE table_schema = %s AND table_name = %s"""
_MYSQL_LOCAL_ENGINES: Final = (
    "ARCHIVE", "ARIA", "BLACKHOLE", "CSV", "INNODB", "MEMORY", "MROONGA", "MRG_MYISAM", "MYISAM",
    "ROCKSDB", "TOKUDB",
)  # fmt: skip
"""Any other engine, such as FEDERATED, CONNECT or SPIDER, may contact another server."""
_REDIS_COMMANDS: Final[Mapping[bytes, tuple[tuple[Any, ...], tuple[str, ...]]]] = {
    b"string": (("GET",), ("key",)),
    b"list": (("LRANGE", 0, -1), ()),
    b"set": (("SMEMBERS",), ()),
    b"hash": (("HGETALL",), ("key", "field")),
    b"zset": (("ZRANGE", 0, -1, "WITHSCORES"), ("key", "member")),
    b"stream": (("XRANGE", "-", "+"), ()),
}
"""For each type of key, the command that reads its entries, and the columns that identify one."""
_NEVER_EXPIRES: Final = -1


class ServerAccess(NamedTuple):
    """A server to read.

    Attributes:
        queues: the possible names of a broker's queues, which AMQP cannot list.
        limits: receives a text for anything that is left out.
    """

    service: str
    url: str
    queues: Collection[str]
    limits: set[str]

    def argument(self, part: str, prefix: str = "") -> Argument:
        return Argument(f"{self.service}.{part}", prefix)


def _read_postgres(server: ServerAccess) -> Tables:
    import psycopg

    def connect(**login: Any) -> psycopg.Connection[Any]:
        return psycopg.connect(
            server.url,
            **login,
            connect_timeout=_TIMEOUT_S,
            options=f"-c statement_timeout={_TIMEOUT_S}s",
            client_encoding="utf8",
            autocommit=True,
        )

    with connect() as connection:
        default = connection.info.dbname
        tables = _postgres_tables(server, connection, "")
        databases = [name for (name,) in connection.execute(POSTGRES_DATABASES)]
    for database in databases:
        if database != default:
            with connect(dbname=database) as connection:
                tables |= _postgres_tables(server, connection, f"{database}/")
    return tables


def _postgres_tables(server: ServerAccess, connection: Any, prefix: str) -> Tables:
    psql: Command = ("psql", Argument(server.service), "-XAtc")
    if prefix:
        psql = (
            *("env", server.argument("password", "PGPASSWORD=")),
            *("psql", "-h", server.argument("host"), "-p", server.argument("port")),
            *("-U", server.argument("user"), "-d", connection.info.dbname, "-XAtc"),
        )
    foreign = connection.execute(_POSTGRES_FOREIGN).fetchall()
    tables: Tables = {}
    for *names, generated, key in connection.execute(_POSTGRES_TABLES).fetchall():
        own_schema, own, schema, name = names
        source = f"{quoted(own_schema)}.{quoted(own)}"
        label = name if schema == "public" else f"{schema}.{name}"
        target = quoted(name) if schema == "public" else f"{quoted(schema)}.{quoted(name)}"
        # Without ONLY, a query also reads a foreign table that inherits from this one.
        access = TableAccess("postgresql", psql, f"ONLY {target}" if foreign else target)
        table = tables.setdefault(
            TableName(server.service, prefix + label, "row"),
            TableRows(key=tuple(key), generated=frozenset(generated), access=access),
        )
        query = f"SELECT to_json(t.*)::text FROM ONLY {source} t LIMIT {ROWS_MAX + 1}"  # noqa: S608
        texts = connection.execute(query).fetchall()
        if table.is_counted or table.rows.total() + len(texts) > ROWS_MAX:
            counting = f"SELECT count(*) FROM ONLY {source}"  # noqa: S608 - the names are quoted
            table.keep_only_count(
                table.rows.total() + connection.execute(counting).fetchone()[0]
            )
        else:
            table.rows.update(_row(json.loads(text)) for (text,) in texts)
    for schema, name in foreign:
        server.limits.add(f"the foreign table {prefix}{schema}.{name} in {server.service}")
    for schema, name, last in connection.execute(_POSTGRES_SEQUENCES):  # only to find gaps
        sequence = TableRows(Counter({(("id", last),): 1}), generated=frozenset({"id"}))
        tables[TableName(server.service, f"{prefix}{schema}.{name}", "row")] = sequence
    return tables


def _row(values: Mapping[str, Any]) -> Row:
    return tuple((column, value_of(value)) for column, value in sorted(values.items()))


def read_sql_table(cursor: Any, source: str, table: TableRows) -> None:
    """Fill a table through a cursor of MySQL or SQLite. ``source`` is its quoted name."""
    cursor.execute(f"SELECT * FROM {source} LIMIT {ROWS_MAX + 1}")  # noqa: S608
    columns = [description[0] for description in cursor.description]
    rows = cursor.fetchall()
    if len(rows) > ROWS_MAX:
        cursor.execute(f"SELECT count(*) FROM {source}")  # noqa: S608
        table.keep_only_count(cursor.fetchone()[0])
    else:
        table.rows.update(tuple(zip(columns, map(value_of, row), strict=True)) for row in rows)


def _read_mysql(server: ServerAccess) -> Tables:
    import pymysql

    url = urlsplit(server.url)
    connection = pymysql.connect(
        host=url.hostname,
        port=url.port or 0,
        user=unquote(url.username or ""),
        password=unquote(url.password or ""),
        connect_timeout=_TIMEOUT_S,
        read_timeout=_TIMEOUT_S,
    )
    client: Command = (
        *("env", server.argument("password", "MYSQL_PWD=")),
        *("mysql", "-h", server.argument("host"), "-P", server.argument("port")),
        *("-u", server.argument("user"), "-Ne"),
    )
    tables = {}
    with connection, connection.cursor() as cursor:
        cursor.execute(_MYSQL_TABLES)
        for schema, name, engine in cursor.fetchall():
            if engine and engine.upper() not in _MYSQL_LOCAL_ENGINES:
                server.limits.add(f"the {engine} table {schema}.{name} in {server.service}")
                continue
            source = f"{quoted(schema, '`')}.{quoted(name, '`')}"
            cursor.execute(_MYSQL_KEYS, (schema, name))
            columns = cursor.fetchall()
            table = TableRows(
                key=tuple(column for column, is_key, _ in columns if is_key),
                generated=frozenset(column for column, _, is_serial in columns if is_serial),
                access=TableAccess("mysql", client, source),
            )
            read_sql_table(cursor, source, table)
            tables[TableName(server.service, f"{schema}.{name}", "row")] = table
    return tables


def _read_redis(server: ServerAccess) -> Tables:
    import redis

    tables: Tables = {}
    with redis.Redis.from_url(server.url, socket_timeout=_TIMEOUT_S) as client:
        keyspace: Any = client.info("keyspace")
    for database, sizes in keyspace.items():
        if sizes["keys"] > ROWS_MAX:
            raise CannotError(f"it has more than {ROWS_MAX:,} keys")
        if sizes["expires"]:
            server.limits.add(f"the keys in {server.service} that expire")
        number = database.removeprefix("db")
        url = urlsplit(server.url)._replace(path=f"/{number}").geturl()
        redis_cli: Command = ("redis-cli", "--no-auth-warning", "-u", Argument(server.service))
        if number != "0":
            redis_cli += ("-n", number)
        with redis.Redis.from_url(url, socket_timeout=_TIMEOUT_S) as client:
            for key, kind, contents in _lasting_keys(client):
                masked = mask_key(key[:NAME_BYTES_MAX])
                label = masked if number == "0" else f"{number}/{masked}"
                _, key_columns = _REDIS_COMMANDS[kind]
                access = TableAccess("redis", redis_cli, glob_of(masked), kind.decode())
                table = tables.setdefault(
                    TableName(server.service, label, "entry"),
                    TableRows(key=key_columns, access=access),
                )
                if table.key != key_columns:  # the name stands for keys of several types
                    table.key = ()
                origin = (("key", value_of(key)),)
                table.rows.update(origin + entry for entry in _entries(kind, contents))
    return tables


def _lasting_keys(client: Any) -> Iterator[tuple[bytes, bytes, Any]]:
    """Yield the name, type and contents of each key. One that expires is a cache or a lock."""
    keys = list(set(client.scan_iter(count=1000)))
    pipeline = client.pipeline(transaction=False)
    for key in keys:
        pipeline.type(key).pttl(key)
    replies = pipeline.execute()
    lasting = [
        (key, kind)
        for key, kind, ttl in zip(keys, replies[::2], replies[1::2], strict=True)
        if ttl == _NEVER_EXPIRES and kind in _REDIS_COMMANDS
    ]
    for key, kind in lasting:
        (command, *arguments), _ = _REDIS_COMMANDS[kind]
        pipeline.execute_command(command, key, *arguments)
    for (key, kind), contents in zip(lasting, pipeline.execute(), strict=True):
        if contents or contents == b"":  # it may have just been deleted
            yield key, kind, contents


def _entries(kind: bytes, contents: Any) -> list[Row]:
    if kind == b"string":
        return [(("", value_of(contents)),)]
    if kind == b"hash":
        return [_row({"field": name, "value": value}) for name, value in contents.items()]
    if kind == b"zset":
        members = contents[::2], contents[1::2]  # RESP3 has pairs instead
        pairs = zip(*members, strict=True) if isinstance(contents[0], bytes) else contents
        return [_row({"member": member, "score": score}) for member, score in pairs]
    if kind == b"stream":
        return [
            _row({name.decode(errors="replace"): value for name, value in fields.items()})
            for _, fields in contents
        ]
    return [(("", value_of(element)),) for element in contents]


def _read_mongodb(server: ServerAccess) -> Tables:
    import pymongo

    tables = {}
    client: Any = pymongo.MongoClient(
        server.url,
        directConnection="," not in urlsplit(server.url).netloc,
        timeoutMS=1000 * _TIMEOUT_S,
    )
    with client:
        for database in client.list_database_names():
            if database in ("admin", "config", "local") or database.startswith(
                "splitbrain_saved"
            ):
                continue
            for name in client[database].list_collection_names(filter={"type": "collection"}):
                collection = client[database][name]
                target = (
                    f"db.getSiblingDB({json.dumps(database)}).getCollection({json.dumps(name)})"
                )
                mongosh = ("mongosh", "--quiet", Argument(server.service), "--eval")
                table = TableRows(key=("_id",), access=TableAccess("mongodb", mongosh, target))
                documents = list(collection.find(limit=ROWS_MAX + 1))
                if len(documents) > ROWS_MAX:
                    table.keep_only_count(collection.count_documents({}))
                else:
                    table.rows.update(map(_row, documents))
                tables[TableName(server.service, f"{database}.{name}", "document")] = table
    return tables


def _read_rabbitmq(server: ServerAccess) -> Tables:
    server.limits.add(
        f"the contents of messages in {server.service}, and queues that no call names"
    )
    return asyncio.run(asyncio.wait_for(_count_messages(server), _TIMEOUT_S))


async def _count_messages(server: ServerAccess) -> Tables:
    """Reading the messages would mark them as redelivered."""
    import aiormq

    tables: Tables = {}
    connection = await aiormq.connect(server.url)
    try:
        for queue in server.queues:
            channel = await connection.channel(publisher_confirms=False)
            with contextlib.suppress(
                aiormq.ChannelClosed
            ):  # it is only a routing key, or exclusive
                reply = await channel.queue_declare(queue, passive=True)
                name = TableName(server.service, mask_key(queue.encode()), "message")
                tables.setdefault(name, TableRows()).rows[()] += reply.message_count or 0
    finally:
        await connection.close()
    return tables


class ServerReader(NamedTuple):
    """``extra`` is the one of splitbrain that installs its driver."""

    read: Callable[[ServerAccess], Tables]
    extra: str


READERS: Final = {
    "postgresql": ServerReader(_read_postgres, "postgres"),
    "mysql": ServerReader(_read_mysql, "mysql"),
    "redis": ServerReader(_read_redis, "redis"),
    "mongodb": ServerReader(_read_mongodb, "mongodb"),
    "amqp": ServerReader(_read_rabbitmq, "rabbitmq"),
}
"""By the scheme of a server's URL."""
