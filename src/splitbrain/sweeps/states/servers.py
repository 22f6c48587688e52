"""Reads all data of a database or a broker. The functions block, and raise their drivers' errors."""

from __future__ import annotations

import asyncio
import contextlib
import json
import zlib
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from splitbrain.errors import CannotError
from splitbrain.substrates.proxy.protocols.signatures import NAME_BYTES_MAX, mask_key
from splitbrain.sweeps.observing.views import POSTGRES_DATABASES
from splitbrain.sweeps.states.buckets import (
    BUCKET,
    BUCKETS,
    HASH,
    digests_query,
    read_buckets,
)
from splitbrain.sweeps.states.tables import (
    BYTES_MAX,
    ROWS_MAX,
    Argument,
    Command,
    Record,
    Row,
    TableAccess,
    TableName,
    TableRows,
    Tables,
    decimal_value,
    glob_of,
    quoted,
    records_of,
    value_of,
)

_TIMEOUT_S: Final = 5
_SCAN_TIMEOUT_S: Final = 60
_REDIS_KEYS_MAX: Final = 10_000
_POSTGRES_OPTIONS: Final = (
    f"-c lock_timeout={_TIMEOUT_S}s -c statement_timeout={_SCAN_TIMEOUT_S}s -c jit=off"
    r" -c default_transaction_isolation=repeatable\ read"
)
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
    WHERE own.relkind IN ('r', 'm') AND own.relispopulated AND own.relpersistence <> 't'
    AND (own_schema.nspname NOT IN ('pg_catalog', 'information_schema')
        OR own.relname = 'pg_largeobject' AND has_table_privilege(own.oid, 'SELECT')
        AND EXISTS (SELECT FROM pg_largeobject_metadata))"""
"""Each table that stores rows, its partition root (or itself), and that root's keys."""
_POSTGRES_FOREIGN: Final = """SELECT nspname, relname
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE relkind = 'f'"""
_POSTGRES_SEQUENCES: Final = "SELECT schemaname, sequencename, last_value FROM pg_sequences"
_MYSQL_OWN: Final = """table_schema NOT LIKE 'splitbrain_saved%'
    AND table_schema NOT IN ('information_schema', 'performance_schema', 'mysql', 'sys')"""
_MYSQL_TABLES: Final = f"""SELECT table_schema, table_name, engine FROM information_schema.tables
    WHERE table_type IN ('BASE TABLE', 'SYSTEM VERSIONED') AND {_MYSQL_OWN}"""  # noqa: S608
_MYSQL_COLUMNS: Final = """SELECT column_name, column_key = 'PRI', extra LIKE '%%auto_increment%%',
    character_set_name IS NOT NULL OR numeric_precision IS NOT NULL
    FROM information_schema.columns WHERE table_schema = %s AND table_name = %s
    ORDER BY ordinal_position"""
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
_REDIS_DUMP: Final = (("DUMP",), ("key",))
"""A key of any other type is one entry, which has its serialized value."""
_NEVER_EXPIRES: Final = -1


class ServerAccess(NamedTuple):
    """A server to read.

    Attributes:
        queues: the possible names of a broker's queues, which AMQP cannot list.
        limits: receives a text for anything that is left out.
        earlier: the results of its latest reads.
    """

    service: str
    url: str
    queues: Collection[str]
    limits: set[str]
    earlier: Sequence[Tables] = ()

    def earlier_reads(self, name: TableName) -> list[TableRows]:
        return [tables[name] for tables in self.earlier if name in tables]

    def argument(self, part: str, prefix: str = "") -> Argument:
        return Argument(f"{self.service}.{part}", prefix)


def _read_postgres(server: ServerAccess) -> Tables:
    import psycopg

    def connect(**login: Any) -> psycopg.Connection[Any]:
        return psycopg.connect(
            server.url,
            **login,
            connect_timeout=_TIMEOUT_S,
            options=_POSTGRES_OPTIONS,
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
    partitions = defaultdict[TableName, list[str]](list)
    for *names, generated, key in connection.execute(_POSTGRES_TABLES).fetchall():
        own_schema, own, schema, name = names
        label = name if schema == "public" else f"{schema}.{name}"
        target = quoted(name) if schema == "public" else f"{quoted(schema)}.{quoted(name)}"
        # Without ONLY, a query also reads a foreign table that inherits from this one.
        access = TableAccess("postgresql", psql, f"ONLY {target}" if foreign else target)
        full_name = TableName(server.service, prefix + label, "row")
        tables.setdefault(
            full_name,
            TableRows(
                key=tuple(key), generated=frozenset(generated), access=access, decode=_json_row
            ),
        )
        partitions[full_name].append(f"ONLY {quoted(own_schema)}.{quoted(own)}")
    for full_name, table in tables.items():
        _read_postgres_rows(
            connection, partitions[full_name], table, server.earlier_reads(full_name)
        )
    for schema, name in foreign:
        server.limits.add(f"the foreign table {prefix}{schema}.{name} in {server.service}")
    for schema, name, last in connection.execute(_POSTGRES_SEQUENCES):  # only to find gaps
        sequence = TableRows(Counter({(("id", last),): 1}), generated=frozenset({"id"}))
        tables[TableName(server.service, f"{prefix}{schema}.{name}", "row")] = sequence
    return tables


def _read_postgres_rows(
    connection: Any, sources: Sequence[str], table: TableRows, earlier: Sequence[TableRows]
) -> None:
    """``OFFSET 0`` keeps the server from encoding a row again for each use."""
    texts = " UNION ALL ".join(
        f"SELECT to_json(t.*)::text AS record FROM {source} t"  # noqa: S608 - the names are quoted
        for source in sources
    )
    columns = (
        f"record, hashtextextended(record, 0) AS {HASH}, octet_length(record) AS row_bytes"
    )
    hashed = f"SELECT {columns} FROM ({texts} OFFSET 0) texts"  # noqa: S608

    def fetch(condition: str) -> dict[int, Sequence[Record]]:
        joined = f"{BUCKET}, string_agg(record, chr(1))"  # JSON has no such character
        query = f"SELECT {joined} FROM ({hashed}) hashed WHERE {condition} GROUP BY 1"  # noqa: S608
        return {number: text.split("\x01") for number, text in connection.execute(query)}

    with connection.transaction():
        read_buckets(table, earlier, connection.execute(digests_query(hashed)), fetch)


def _json_row(record: str) -> Row:
    return _row(json.loads(record, parse_float=decimal_value))


def _row(values: Mapping[str, Any]) -> Row:
    return tuple((column, value_of(value)) for column, value in sorted(values.items()))


class _MysqlColumn(NamedTuple):
    name: str
    is_key: bool
    is_serial: bool
    is_text_or_number: bool

    @property
    def as_bytes(self) -> str:
        return f"CAST({quoted(self.name, '`')} AS BINARY)"

    @property
    def selection(self) -> str:
        """The driver may not know any other type."""
        name = quoted(self.name, "`")
        return name if self.is_text_or_number else f"{self.as_bytes} AS {name}"


def _read_mysql(server: ServerAccess) -> Tables:
    import pymysql

    url = urlsplit(server.url)
    connection = pymysql.connect(
        host=url.hostname,
        port=url.port or 0,
        user=unquote(url.username or ""),
        password=unquote(url.password or ""),
        connect_timeout=_TIMEOUT_S,
        read_timeout=_SCAN_TIMEOUT_S,
        init_command=f"SET lock_wait_timeout = {_TIMEOUT_S}",
    )
    client: Command = (
        *("env", server.argument("password", "MYSQL_PWD=")),
        *("mysql", "-h", server.argument("host"), "-P", server.argument("port")),
        *("-u", server.argument("user"), "-Ne"),
    )
    tables = {}
    with connection, connection.cursor() as cursor:
        cursor.execute("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        cursor.execute(_MYSQL_TABLES)
        for schema, name, engine in cursor.fetchall():
            if engine and engine.upper() not in _MYSQL_LOCAL_ENGINES:
                server.limits.add(f"the {engine} table {schema}.{name} in {server.service}")
                continue
            source = f"{quoted(schema, '`')}.{quoted(name, '`')}"
            cursor.execute(_MYSQL_COLUMNS, (schema, name))
            columns = [_MysqlColumn(*row) for row in cursor]
            table = TableRows(
                key=tuple(column.name for column in columns if column.is_key),
                generated=frozenset(column.name for column in columns if column.is_serial),
                access=TableAccess("mysql", client, source),
            )
            full_name = TableName(server.service, f"{schema}.{name}", "row")
            _read_mysql_rows(cursor, source, columns, table, server.earlier_reads(full_name))
            tables[full_name] = table
    return tables


def _read_mysql_rows(
    cursor: Any,
    source: str,
    columns: Sequence[_MysqlColumn],
    table: TableRows,
    earlier: Sequence[TableRows],
) -> None:
    """A long value is hashed by itself, because a text over ``max_allowed_packet`` becomes NULL."""
    values = [column.as_bytes for column in columns]
    parts = (
        f"IF(LENGTH({each}) > 1000, SHA2({each}, 256), IFNULL(HEX({each}), 'NULL'))"
        for each in values
    )
    header = zlib.crc32(",".join(values).encode())
    text = f"CONCAT_WS(',', {header}, {', '.join(parts)})"
    row_hash = f"CAST(CONV(LEFT(SHA2({text}, 256), 15), 16, 10) AS UNSIGNED) AS {HASH}"
    row_bytes = " + ".join(f"IFNULL(LENGTH({each}), 0)" for each in values)

    def fetch(condition: str) -> dict[int, list[Record]]:
        selected = ", ".join([row_hash, *(column.selection for column in columns)])
        cursor.execute(f"SELECT {selected} FROM {source} HAVING {condition}")  # noqa: S608
        buckets = defaultdict[int, list[Record]](list)
        for record in records_of(cursor):
            (_, hashed), fields = record[0], record[1:]
            buckets[hashed % BUCKETS].append(fields)
        return buckets

    # The limit keeps the server from hashing a row again for each use.
    hashed = f"SELECT {row_hash}, {row_bytes} AS row_bytes FROM {source} LIMIT {1 << 62}"  # noqa: S608
    cursor.execute(digests_query(hashed))
    read_buckets(table, earlier, cursor.fetchall(), fetch)


def _read_redis(server: ServerAccess) -> Tables:
    import redis

    tables: Tables = {}
    with redis.Redis.from_url(server.url, socket_timeout=_TIMEOUT_S) as client:
        keyspace: Any = client.info("keyspace")
    for database, sizes in keyspace.items():
        if sizes["keys"] > _REDIS_KEYS_MAX:
            raise CannotError(f"it has more than {_REDIS_KEYS_MAX:,} keys")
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
                _, key_columns = _REDIS_COMMANDS.get(kind, _REDIS_DUMP)
                access = TableAccess("redis", redis_cli, glob_of(masked), kind.decode())
                table = tables.setdefault(
                    TableName(server.service, label, "entry"),
                    TableRows(
                        key=key_columns, access=access if kind in _REDIS_COMMANDS else None
                    ),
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
        if ttl == _NEVER_EXPIRES
    ]
    for key, kind in lasting:
        (command, *arguments), _ = _REDIS_COMMANDS.get(kind, _REDIS_DUMP)
        pipeline.execute_command(command, key, *arguments)
    for (key, kind), contents in zip(lasting, pipeline.execute(), strict=True):
        if contents or contents == b"":  # it may have just been deleted
            yield key, kind, contents


def _entries(kind: bytes, contents: Any) -> list[Row]:
    if kind == b"string" or kind not in _REDIS_COMMANDS:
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
                access = TableAccess("mongodb", mongosh, target)
                table = TableRows(key=("_id",), access=access, decode=_bson_row)
                _read_documents(collection, table)
                tables[TableName(server.service, f"{database}.{name}", "document")] = table
    return tables


def _read_documents(collection: Any, table: TableRows) -> None:
    """The server's own digest, ``dbHash``, would wait for every open transaction."""
    records: list[bytes] = []
    size = 0
    with collection.find_raw_batches() as batches:
        for batch in batches:
            records += _documents_in(batch)
            size += len(batch)
            if len(records) > ROWS_MAX or size > BYTES_MAX:
                table.keep_only_count(collection.count_documents({}), fingerprint=object())
                return
    table.rows.update(records)


def _documents_in(batch: bytes) -> Iterator[bytes]:
    """Each document begins with its length."""
    start = 0
    while start < len(batch):
        end = start + int.from_bytes(batch[start : start + 4], "little")
        yield batch[start:end]
        start = end


def _bson_row(record: bytes) -> Row:
    import bson

    dates = bson.DatetimeConversion.DATETIME_AUTO  # also those beyond Python's range
    return _row(bson.decode(record, bson.CodecOptions(datetime_conversion=dates)))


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
