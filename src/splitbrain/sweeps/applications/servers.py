"""The table of the databases and brokers, which also recognizes them in a Compose project.

A sweep neither kills nor pauses a server, so a program that is mistaken for one loses those faults.
An image, a command or a port therefore only makes a container a suspect, and its processes decide.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple


class ServerKind(NamedTuple):
    """A kind of server.

    Attributes:
        images: a pattern for the names of its images, without their registry and tag.
        command: a pattern for the start of its command line, without the directory.
        port: the port for its clients.
        is_volatile: whether a restart may lose what it has stored.
        login: the variables with its user, password and database, each followed by its default.
        systems: the bundled systems of this kind that keep their data on disk.
        usual_url: where existing tests expect it by default, if splitbrain can start it for them.
        variables: those from which such tests read each part of that URL.
    """

    name: str
    scheme: str
    images: str
    command: str
    port: int
    is_volatile: bool = False
    login: tuple[str, ...] = ()
    systems: tuple[str, ...] = ()
    usual_url: str = ""
    variables: Mapping[str, str] = {}

    def has_image(self, image: str) -> bool:
        without_digest, _, _ = image.partition("@")
        _, _, tagged_name = without_digest.rpartition("/")
        name, _, _ = tagged_name.partition(":")
        return bool(re.fullmatch(self.images, name))

    def has_command(self, command: str) -> bool:
        return bool(re.match(rf"(\S*/)?({self.command})(\s|$)", command))


class Running(NamedTuple):
    """The command line of a process, and its children."""

    command: str
    children: Sequence[Running] = ()

    def includes(self, kind: ServerKind) -> bool:
        return kind.has_command(self.command) or any(
            child.includes(kind) for child in self.children
        )

    def is_only(self, kind: ServerKind) -> bool:
        """Whether this is the server, or merely launches it."""
        if kind.has_command(self.command):
            return True
        is_launcher = bool(re.match(_LAUNCHERS, self.command))
        return is_launcher and all(child.is_only(kind) for child in self.children)


KINDS: Final = (
    ServerKind(
        "PostgreSQL",
        "postgresql",
        "postgres(ql)?|postgis|pgvector|timescaledb(-ha)?",
        "postgres|postmaster",
        5432,
        login=("POSTGRES_USER=postgres", "POSTGRES_PASSWORD=", "POSTGRES_DB="),
        systems=("postgres",),
        usual_url="postgresql://postgres:postgres@localhost/postgres",
        variables={
            "url": "DATABASE_URL",
            "host": "PGHOST POSTGRES_HOST",
            "port": "PGPORT POSTGRES_PORT",
            "user": "PGUSER POSTGRES_USER",
            "password": "PGPASSWORD POSTGRES_PASSWORD",
            "database": "PGDATABASE POSTGRES_DB",
        },
    ),
    ServerKind("CockroachDB", "postgresql", "cockroach", "cockroach", 26257),
    ServerKind(
        "MySQL",
        "mysql",
        "mysql(-server)?|mariadb|percona(-server)?",
        "mysqld|mariadbd",
        3306,
        login=(
            "MYSQL_USER MARIADB_USER=root",
            "MYSQL_PASSWORD MARIADB_PASSWORD MYSQL_ROOT_PASSWORD MARIADB_ROOT_PASSWORD=",
            "MYSQL_DATABASE MARIADB_DATABASE=",
        ),
        systems=("mysql", "mariadb", "oracle-mysql"),
        usual_url="mysql://root@localhost/test",
        variables={
            "url": "DATABASE_URL",
            "host": "MYSQL_HOST",
            "port": "MYSQL_PORT MYSQL_TCP_PORT",
            "user": "MYSQL_USER",
            "password": "MYSQL_PASSWORD MYSQL_PWD",
            "database": "MYSQL_DATABASE",
        },
    ),
    ServerKind(
        "Redis",
        "redis",
        "redis(-stack(-server)?)?|valkey|keydb|dragonfly",
        "(redis|valkey|keydb)-server|dragonfly",
        6379,
        is_volatile=True,
        systems=("redis", "valkey"),
        usual_url="redis://localhost",
        variables={"url": "REDIS_URL", "host": "REDIS_HOST", "port": "REDIS_PORT"},
    ),
    ServerKind(
        "MongoDB",
        "mongodb",
        "mongo(db)?(-community-server)?",
        "mongod|mongos",
        27017,
        systems=("mongodb",),
        usual_url="mongodb://localhost",
        variables={"url": "MONGODB_URI MONGO_URL"},
    ),
    ServerKind(
        "RabbitMQ",
        "amqp",
        "rabbitmq",
        r"beam\.smp .*-s rabbit boot",
        5672,
        is_volatile=True,
        systems=("rabbitmq",),
        usual_url="amqp://guest:guest@localhost",
        variables={"url": "AMQP_URL RABBITMQ_URL"},
    ),
    ServerKind(
        "NATS", "nats", "nats", "nats-server", 4222, is_volatile=True, systems=("nats",)
    ),
    ServerKind("Memcached", "tcp", "memcached", "memcached", 11211, is_volatile=True),
    ServerKind("Kafka", "tcp", "(cp-)?kafka|redpanda", r"java .*kafka\.Kafka|redpanda", 9092),
    ServerKind(
        "ZooKeeper",
        "tcp",
        "(cp-)?zookeeper",
        r"java .*zookeeper\.server\.\S+",
        2181,
        systems=("zookeeper",),
    ),
    ServerKind("Cassandra", "tcp", "cassandra|scylla", "java .*CassandraDaemon|scylla", 9042),
    ServerKind("SQL Server", "tcp", "mssql-server|azure-sql-edge", "sqlservr", 1433),
    ServerKind("etcd", "http", "etcd", "etcd", 2379, systems=("etcd",)),
    ServerKind(
        "Elasticsearch",
        "http",
        "elasticsearch|opensearch",
        r"java .*org\.(elastic|open)search\.(bootstrap|launcher)\.\S+",
        9200,
    ),
    ServerKind(
        "ClickHouse", "http", "clickhouse(-server)?", "clickhouse-(server|watchdog)", 8123
    ),
    ServerKind(
        "LocalStack", "http", "localstack", r"python\S* .*localstack\S*", 4566, is_volatile=True
    ),
    ServerKind("MinIO", "http", "minio", "minio", 9000),
)
OTHER: Final = ServerKind("", "http", "", "", 0, is_volatile=True)
"""A server that the user has declared, and that is not recognized."""
_SHARED_PORTS: Final = (8123, 9000, 9092, 9200)
"""Programs also use these ports, so they do not suggest a server."""
_LAUNCHERS: Final = r"(\S*/)?((ba|da|a)?sh|(docker|dumb)-init|tini|su|runuser|epmd)(\s|$)"


def of_system(system: object) -> ServerKind | None:
    """Return the kind of a bundled system, if it is known to keep its data on disk."""
    return next((kind for kind in KINDS if system in kind.systems), None)


def at_port(ports: Collection[int]) -> ServerKind | None:
    """Return the kind of server whose protocol one of these ports suggests."""
    usual = (kind for kind in KINDS if kind.port not in _SHARED_PORTS)
    return next((kind for kind in usual if kind.port in ports), None)


def suspect(image: str, ports: Collection[int], arguments: Iterable[str]) -> ServerKind | None:
    """Return the kind of server that a service's configuration suggests.

    >>> suspect("docker.io/bitnami/redis:7", (), ()).name, suspect("", [5432], ()).name
    ('Redis', 'PostgreSQL')
    >>> suspect("acme/redis-worker", [9000], ["postgrest"])
    """
    words = " ".join(arguments).split()
    by_image = (kind for kind in KINDS if kind.has_image(image))
    by_command = (kind for kind in KINDS if any(map(kind.has_command, words)))
    return next(by_image, None) or next(by_command, None) or at_port(ports)


def identify(image: str, process: Running) -> ServerKind | None:
    """Return the kind of server that a container runs, given its first process.

    A container that also runs something else is a server only if it has the server's own image.

    >>> redis, shop = Running("redis-server *:6379"), Running("python shop.py")
    >>> identify("", Running("/bin/sh start.sh", [redis])).name
    'Redis'
    >>> identify("", Running("/bin/sh start.sh", [redis, shop])), identify("redis", shop)
    (None, None)
    """
    for kind in KINDS:
        if process.includes(kind) and (process.is_only(kind) or kind.has_image(image)):
            return kind
    return None


def login(kind: ServerKind | None, environment: Mapping[str, str]) -> tuple[str, str, str]:
    """Return the user, password and database that a container's variables define, if any."""
    if kind is None or not kind.login:
        return "", "", ""
    values = []
    for entry in kind.login:
        names, _, default = entry.partition("=")
        defined = [environment[name] for name in names.split() if environment.get(name)]
        values.append(defined[0] if defined else default)
    user, password, database = values
    return user, password, database
