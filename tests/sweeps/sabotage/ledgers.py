"""Clients of a ledger, one for each protocol.

``add(kind, key)`` records an entry, and ``charges()`` counts those of the kind ``charge``. Except in
``Paths``, all entries have one signature. In an idempotent ledger, a repeated key has no effect.
Each client has ``connection_errors``, and raises ``Unavailable`` for a response with an error status.
"""

import asyncio
import http.client
import json
import queue
import socket
from urllib.parse import urlencode, urlsplit

TIMEOUT_S = 20


class Unavailable(Exception):
    """The callee has responded with a 5xx, or with the status UNAVAILABLE."""


class Ledger:
    spellings = ("",)
    server = None
    """The system that keeps the entries, or None if the program ``bank`` does."""
    has_statuses = False
    connection_errors = (OSError,)

    def __init__(self, url, spelling, is_idempotent):
        self.url, self.address = url, urlsplit(url)
        self.spelling, self.is_idempotent = spelling, is_idempotent
        self.connection = self.connect()

    def create(self):
        """Create the schema."""

    def close(self):
        self.connection.close()


class Bank(Ledger):
    """A client of the program ``bank``, which ``exchange`` sends a message to."""

    def add(self, kind, key):
        self.exchange({"kind": kind, "key": key})

    def charges(self):
        return self.exchange({"kind": "count", "key": ""})


class Rpc(Bank):
    has_statuses = True
    connection_errors = (OSError, http.client.HTTPException)

    def connect(self):
        return http.client.HTTPConnection(self.address.netloc, timeout=TIMEOUT_S)

    def exchange(self, message):
        return self.request("POST", "/rpc", json.dumps(message))

    def request(self, method, path, body=None):
        self.connection.request(method, path, body)
        response = self.connection.getresponse()
        content = response.read()
        if response.status >= 500:
            raise Unavailable(response.status)
        return json.loads(content)


class Paths(Rpc):
    def exchange(self, message):
        if message["kind"] == "count":
            return self.request("GET", f"/charges?{urlencode(message)}")
        return self.request("POST", f"/{message['kind']}s", json.dumps(message))


class Get(Rpc):
    def exchange(self, message):
        return self.request("GET", f"/api?{urlencode(message)}")


class Lines(Bank):
    def connect(self):
        address = self.address.hostname, self.address.port
        with socket.create_connection(address, TIMEOUT_S) as connection:
            return connection.makefile("rw")

    def exchange(self, message):
        print("~", message["kind"], message["key"], file=self.connection, flush=True)
        line = self.connection.readline()
        if not line:
            raise ConnectionResetError
        return int(line)


class Unary(Bank):
    has_statuses = True

    def connect(self):
        import grpc

        self.failure = grpc.RpcError
        return grpc.insecure_channel(
            self.address.netloc, [("grpc.use_local_subchannel_pool", 1)]
        )

    def exchange(self, message):
        try:
            return int(self.call(json.dumps(message).encode()))
        except self.failure as error:
            if error.code().name == "UNAVAILABLE" and "splitbrain" in error.details():
                raise Unavailable from error
            raise ConnectionError(error.details()) from error

    def call(self, request):
        return self.connection.unary_unary("/bank.Bank/Call")(request, timeout=TIMEOUT_S)


class Stream(Unary):
    def connect(self):
        channel, self.requests = super().connect(), queue.SimpleQueue()
        self.responses = channel.stream_stream("/bank.Bank/Talk")(iter(self.requests.get, None))
        return channel

    def call(self, request):
        self.requests.put(request)
        return next(self.responses)

    def close(self):
        self.requests.put(None)
        super().close()


class Redis(Ledger):
    spellings = ("command", "multi", "script")
    server = "redis"

    def connect(self):
        import redis
        from redis.backoff import NoBackoff
        from redis.retry import Retry

        self.connection_errors = (redis.ConnectionError,)
        return redis.from_url(self.url, retry=Retry(NoBackoff(), 0))

    def add(self, kind, key):
        command, entry = "HSET" if self.is_idempotent else "HINCRBY", f"{kind} {key}"
        if self.spelling == "command":
            self.connection.execute_command(command, "ledger", entry, 1)
        elif self.spelling == "multi":
            self.connection.pipeline().execute_command(command, "ledger", entry, 1).execute()
        else:
            script = f"return redis.call('{command}', KEYS[1], ARGV[1], 1)"
            self.connection.eval(script, 1, "ledger", entry)

    def charges(self):
        entries = self.connection.hgetall("ledger").items()
        return sum(int(count) for entry, count in entries if entry.startswith(b"charge "))


class Sql(Ledger):
    def add(self, kind, key):
        for statement in self.writes[self.spelling]:
            self.execute(statement, (kind, key) if "%s" in statement else None)

    def charges(self):
        return self.execute("SELECT count(*) FROM s.ledger WHERE kind = 'charge'").fetchone()[0]

    def create(self):
        unique = ", UNIQUE (kind, id)" if self.is_idempotent else ""
        self.execute("CREATE SCHEMA s")
        self.execute(f"CREATE TABLE s.ledger (kind varchar(50), id varchar(50){unique})")
        self.execute(self.function)

    def execute(self, statement, parameters=None):
        cursor = self.connection.cursor()
        cursor.execute(statement, parameters)
        return cursor


class Postgres(Sql):
    server = "postgres"
    insert = "INSERT INTO s.ledger VALUES (%s, %s) ON CONFLICT DO NOTHING"
    writes = {  # noqa: RUF012
        "insert": [insert],
        "transaction": ["BEGIN", insert, "COMMIT"],
        "function": ["SELECT s.pay(%s, %s)"],
        "with": [f"WITH added AS ({insert} RETURNING 1) SELECT count(*) FROM added"],
        "catalog": ["SELECT s.pay(%s, %s) FROM pg_catalog.pg_database LIMIT 1"],
    }
    spellings = tuple(writes)
    function = (
        "CREATE FUNCTION s.pay(text, text) RETURNS void LANGUAGE sql "
        f"AS '{insert % ('$1', '$2')}'"
    )

    def connect(self):
        import psycopg

        self.connection_errors = (psycopg.OperationalError,)
        return psycopg.connect(self.url, autocommit=True)


class Mysql(Sql):
    server = "mariadb"
    insert = "INSERT IGNORE INTO s.ledger VALUES (%s, %s)"
    writes = {  # noqa: RUF012
        "insert": [insert],
        "transaction": ["START TRANSACTION", insert, "COMMIT"],
        "dual": ["SELECT s.pay(%s, %s) FROM DUAL"],
        "set": ["SET @paid = s.pay(%s, %s)"],
        "do": ["/* pay */ DO s.pay(%s, %s)"],
    }
    spellings = tuple(writes)
    function = (
        "CREATE FUNCTION s.pay(a text, b text) RETURNS int DETERMINISTIC "
        f"BEGIN {insert % ('a', 'b')}; RETURN 1; END"
    )

    def connect(self):
        import pymysql

        self.connection_errors, address = (pymysql.OperationalError,), self.address
        login = {"user": address.username, "password": address.password}
        return pymysql.connect(
            host=address.hostname, port=address.port, autocommit=True, **login
        )


class Mongo(Ledger):
    spellings = ("update", "find-and-modify")
    server = "mongodb"

    def connect(self):
        import pymongo

        self.connection_errors = (pymongo.errors.ConnectionFailure,)
        return pymongo.MongoClient(self.url, retryWrites=False)

    def add(self, kind, key):
        ledger = self.connection.s.ledger
        write = ledger.update_one if self.spelling == "update" else ledger.find_one_and_update
        change = {"$set" if self.is_idempotent else "$inc": {"count": 1}}
        write({"kind": kind, "key": key}, change, upsert=True)

    def charges(self):
        return sum(
            entry["count"] for entry in self.connection.s.ledger.find({"kind": "charge"})
        )


class Amqp(Ledger):
    """Publishes with confirms. The program ``bank`` consumes the entries, and counts them."""

    server = "rabbitmq"

    def connect(self):
        import aiormq

        self.connection_errors = (OSError, aiormq.AMQPError, asyncio.CancelledError)
        self.loop = asyncio.new_event_loop()
        connection = self.loop.run_until_complete(aiormq.connect(self.url))
        self.channel = self.loop.run_until_complete(connection.channel())
        return connection

    def create(self):
        self.loop.run_until_complete(self.channel.queue_declare("ledger", durable=True))

    def add(self, kind, key):
        body = json.dumps({"kind": kind, "key": key}).encode()
        self.loop.run_until_complete(self.channel.basic_publish(body, routing_key="ledger"))

    def close(self):
        try:
            self.loop.run_until_complete(self.connection.close())
        finally:
            self.loop.close()


LEDGERS = {
    "paths": Paths,
    "rpc": Rpc,
    "get": Get,
    "grpc": Unary,
    "stream": Stream,
    "lines": Lines,
    "redis": Redis,
    "postgres": Postgres,
    "mysql": Mysql,
    "mongodb": Mongo,
    "amqp": Amqp,
}
