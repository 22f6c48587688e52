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
    CountCommand,
    Row,
    TableName,
    TableRows,
    Tables,
    quoted,
    value_of,
)
from splitbrain.errors import CannotError
from splitbrain.substrates.proxy.protocols.signatures import NAME_BYTES_MAX, mask_key

_TIMEOUT_S: Final = 5
_POSTGRES_TABLES: Final = """SELECT nspname, relname, ARRAY(
        SELECT attname::text FROM pg_attribute
        LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
        WHERE attrelid = pg_class.oid
        AND (attidentity <> '' OR pg_get_expr(adbin, adrelid) LIKE 'nextval(%'))
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE relkind = 'r' AND relpersistence <> 't'
    AND nspname NOT IN ('pg_catalog', 'information_schema')"""
_POSTGRES_FOREIGN: Final = """SELECT nspname, relname
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE relkind = 'f'"""
_POSTGRES_SEQUENCES: Final = "SELECT schemaname, sequencename, last_value FROM pg_sequences"
_MYSQL_OWN: Final = """table_schema NOT LIKE 'splitbrain_saved%'
    AND table_schema NOT IN ('information_schema', 'performance_schema', 'mysql', 'sys')"""
_MYSQL_TABLES: Final = f"""SELECT table_schema, table_name, engine FROM information_schema.tables
    WHERE table_type IN ('BASE TABLE', 'SYSTEM VERSIONED') AND {_MYSQL_OWN}"""  # noqa: S608
_MYSQL_GENERATED: Final = """SELECT column_name FROM information_schema.columns
    WHERE table_schema = %s AND table_name = %s AND extra LIKE '%%auto_increment%%'"""
_MYSQL_LOCAL_ENGINES: Final = (
    "ARCHIVE", "ARIA", "BLACKHOLE", "CSV", "INNODB", "MEMORY", "MROONGA", "MRG_MYISAM", "MYISAM",
    "ROCKSDB", "TOKUDB",
)  # fmt: skip
"""Any other engine, such as FEDERATED, CONNECT or SPIDER, may contact another server."""
_REDIS_COMMANDS: Final[Mapping[bytes, tuple[tuple[Any, ...], str]]] = {
    b"string": (("GET",), ""),
    b"list": (("LRANGE", 0, -1), "LLEN"),
    b"set": (("SMEMBERS",), "SCARD"),
    b"hash": (("HGETALL",), "HLEN"),
    b"zset": (("ZRANGE", 0, -1, "WITHSCORES"), "ZCARD"),
    b"stream": (("XRANGE", "-", "+"), "XLEN"),
}
"""For each type of key, the commands that read and count its entries."""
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
    psql: CountCommand = (
        *("env", server.argument("password", "PGPASSWORD=")),
        *("psql", "-h", server.argument("host"), "-p", server.argument("port")),
        *("-U", server.argument("user"), "-d", connection.info.dbname, "-Atc"),
    )
    tables = {}
    for schema, name, generated in connection.execute(_POSTGRES_TABLES).fetchall():
        source = f"{quoted(schema)}.{quoted(name)}"
        # Without ONLY, it would also read a foreign table that inherits from this one.
        counting = f"SELECT count(*) FROM ONLY {source}"  # noqa: S608 - the names are quoted
        table = TableRows(generated=frozenset(generated), count_command=(*psql, counting))
        query = f"SELECT to_json(t.*)::text FROM ONLY {source} t LIMIT {ROWS_MAX + 1}"  # noqa: S608
        texts = connection.execute(query).fetchall()
        if len(texts) > ROWS_MAX:
            table.keep_only_count(connection.execute(counting).fetchone()[0])
        else:
            table.rows.update(_row(json.loads(text)) for (text,) in texts)
        label = name if schema == "public" else f"{schema}.{name}"
        tables[TableName(server.service, prefix + label, "row")] = table
    for schema, name in connection.execute(_POSTGRES_FOREIGN):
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
    client: CountCommand = (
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
            table = TableRows(count_command=(*client, f"SELECT count(*) FROM {source}"))  # noqa: S608
            cursor.execute(_MYSQL_GENERATED, (schema, name))
            table.generated = frozenset(column for (column,) in cursor.fetchall())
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
        with redis.Redis.from_url(url, socket_timeout=_TIMEOUT_S) as client:
            for key, kind, contents in _lasting_keys(client):
                masked = mask_key(key[:NAME_BYTES_MAX])
                label = masked if number == "0" else f"{number}/{masked}"
                table = tables.setdefault(
                    TableName(server.service, label, "entry"), TableRows()
                )
                table.rows.update(_entries(kind, contents))
                _, counting = _REDIS_COMMANDS[kind]
                if counting and masked.encode() == key:
                    redis_cli = (
                        "redis-cli",
                        "--no-auth-warning",
                        "-u",
                        Argument(server.service),
                    )
                    table.count_command = (*redis_cli, "-n", number, counting, masked)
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
                script = (
                    f"db.getSiblingDB({json.dumps(database)})"
                    f".getCollection({json.dumps(name)}).countDocuments()"
                )
                mongosh = ("mongosh", "--quiet", Argument(server.service), "--eval", script)
                table = TableRows(count_command=mongosh)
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
