"""Recognizes the databases and brokers among the containers of a Compose project."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple


class Kind(NamedTuple):
    """A kind of server.

    Attributes:
        images: a pattern for the names of its images, without their registry and tag.
        port: the port for its clients.
        is_volatile: whether a restart may lose what it has stored.
        login: the variables with its user, password and database, each followed by its default.
    """

    scheme: str
    images: str
    port: int
    is_volatile: bool = False
    login: tuple[str, ...] = ()


_KINDS: Final = (
    Kind(
        "postgresql",
        "postgres(ql)?|postgis|pgvector|timescaledb(-ha)?",
        5432,
        login=("POSTGRES_USER=postgres", "POSTGRES_PASSWORD=", "POSTGRES_DB="),
    ),
    Kind("postgresql", "cockroach", 26257),
    Kind(
        "mysql",
        "mysql(-server)?|mariadb|percona(-server)?",
        3306,
        login=(
            "MYSQL_USER MARIADB_USER=root",
            "MYSQL_PASSWORD MARIADB_PASSWORD MYSQL_ROOT_PASSWORD MARIADB_ROOT_PASSWORD=",
            "MYSQL_DATABASE MARIADB_DATABASE=",
        ),
    ),
    Kind("redis", "redis(-stack(-server)?)?|valkey|keydb|dragonfly", 6379, is_volatile=True),
    Kind("mongodb", "mongo(db)?(-community-server)?", 27017),
    Kind("amqp", "rabbitmq", 5672, is_volatile=True),
    Kind("nats", "nats", 4222, is_volatile=True),
    Kind("tcp", "memcached", 11211, is_volatile=True),
    Kind("tcp", "(cp-)?kafka|redpanda", 9092),
    Kind("tcp", "(cp-)?zookeeper", 2181),
    Kind("tcp", "cassandra|scylla", 9042),
    Kind("tcp", "mssql-server|azure-sql-edge", 1433),
    Kind("http", "etcd", 2379),
    Kind("http", "elasticsearch|opensearch", 9200),
    Kind("http", "clickhouse(-server)?", 8123),
    Kind("http", "localstack", 4566, is_volatile=True),
    Kind("http", "minio", 9000),
)
_SHARED_PORTS: Final = (8123, 9000, 9092, 9200)
"""Programs also use these ports, so they do not identify a server."""


def recognize(image: str, ports: Collection[int]) -> Kind | None:
    """Return the kind of a server, or None for any other program.

    >>> recognize("docker.io/bitnami/redis:7", ()).port, recognize("", [5432]).scheme
    (6379, 'postgresql')
    >>> recognize("acme/redis-worker", [9000])
    """
    name = image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    by_image = (kind for kind in _KINDS if re.fullmatch(kind.images, name))
    by_port = (kind for kind in _KINDS if kind.port in ports and kind.port not in _SHARED_PORTS)
    return next(by_image, None) or next(by_port, None)


def login(kind: Kind | None, environment: Mapping[str, str]) -> tuple[str, str, str]:
    """Return the user, password and database that a container's variables define, if any."""
    values = []
    for entry in kind.login if kind and kind.login else ("=",) * 3:
        names, _, default = entry.partition("=")
        values.append(next(filter(None, map(environment.get, names.split())), default))
    return values[0], values[1], values[2]
