"""MongoDB's options, the guarantees that follow from them, and the known bugs of its versions."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, Literal
from urllib.parse import parse_qsl, unquote

import msgspec

from splitbrain import (
    DriverOptions,
    Endpoint,
    Options,
    RequestError,
    StandardOptions,
    TestSpec,
    Unsupported,
    may_have_fault,
    option,
)
from splitbrain.systems.common.options import reject_value

DATABASE: Final = "splitbrain"
"""The database of the run's collection, unless the connection string names another."""
MAX_SHARDS: Final = 3
PASSWORD: Final = "MONGODB_PASSWORD"  # noqa: S105 - the name of an environment variable
_HOST: Final = r"(\[[^\]]+\]|[^@/?:,]+)(:\d+)?"
URL: Final = re.compile(
    r"(?P<scheme>mongodb(\+srv)?://)(?P<user>[^@/?:]+@)?"
    rf"(?P<hosts>{_HOST}(,{_HOST})*)"
    r"(/(?P<database>[^/?]*))?(\?(?P<query>.*))?"
)
_READ_PREFERENCES: Final = {
    "leader": "primary",
    "follower": "secondary",
    "closest": "nearest",
    "eventual": "secondaryPreferred",
}
_ANY_HOST_NAME: Final = (
    "tlsallowinvalidhostnames",
    "tlsallowinvalidcertificates",
    "tlsinsecure",
)
_URL_OPTIONS: Final = {
    "w": "write-concern",
    "readconcernlevel": "read-concern",
    "readpreference": "read-from",
    "retrywrites": "driver-retries",
    "retryreads": "driver-retries",
    **dict.fromkeys(
        ("timeoutms", "sockettimeoutms", "connecttimeoutms", "serverselectiontimeoutms"),
        "op-timeout",
    ),
}
"""The options of a connection string that the test sets, each with the option that replaces it."""


class MongoOptions(Options, owner="mongodb"):
    write_concern: str = option(
        "majority",
        "How many members must have a write before it is acknowledged: 'majority', or a "
        "number. With less than a majority, a failover can roll back acknowledged writes.",
    )
    read_concern: Literal["local", "majority", "linearizable", "snapshot"] | None = option(
        None,
        "MongoDB's read concern. The default is the strongest one that applies: snapshot in "
        "transactions, linearizable for other reads from the primary, and otherwise majority.",
    )
    shards: int = option(
        0,
        "Number of shards in the cluster that splitbrain starts (0: a replica set without "
        "sharding). Each node runs a mongos, a config server and one member of every shard.",
        between=(0, MAX_SHARDS),
    )


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The driver settings of a test."""

    write_concern: int | str
    read_concern: str
    read_preference: str
    retries: bool

    @classmethod
    def of(cls, spec: TestSpec) -> Settings:
        options, read_from = MongoOptions.of(spec), StandardOptions.of(spec).read_from
        strongest = "linearizable" if read_from == "leader" else "majority"
        strongest = {"txn": "snapshot", "watch": "majority"}.get(spec.vocabulary, strongest)
        members = options.write_concern
        return cls(
            write_concern=int(members) if members.isdecimal() else members,
            read_concern=options.read_concern or strongest,
            read_preference=_READ_PREFERENCES.get(read_from, "primary"),
            retries=DriverOptions.of(spec).driver_retries,
        )


def reject_invalid_settings(spec: TestSpec) -> None:
    """Raise RequestError or Unsupported for options that MongoDB or the client cannot honor."""
    options, read_from = MongoOptions.of(spec), StandardOptions.of(spec).read_from
    settings = Settings.of(spec)
    most = 50 if spec.has_endpoints else len(spec.nodes)  # MongoDB allows 50 members
    if settings.write_concern not in ("majority", *range(1, most + 1)):
        raise RequestError(
            f"invalid value {options.write_concern} for option write-concern: expected "
            f"majority, or a number of members from 1 to {most}",
            option="write-concern",
        )
    reject_value("read-from", read_from, "MongoDB", tuple(_READ_PREFERENCES))
    if spec.vocabulary == "txn":
        concerns = ("local", "majority", "snapshot")
        reject_value("read-concern", options.read_concern, "a MongoDB transaction", concerns)
    elif spec.vocabulary == "watch":
        reject_value("read-concern", options.read_concern, "a change stream", ("majority",))
    else:
        concerns = ("local", "majority", "linearizable")
        reject_value("read-concern", options.read_concern, "a single MongoDB read", concerns)
    if read_from != "leader":
        if spec.vocabulary == "txn" or settings.read_concern == "linearizable":
            raise RequestError(
                f"option read-from={read_from} cannot be used, because MongoDB serves "
                "transactions and linearizable reads only on the primary. Remove the option",
                option="read-from",
            )
        if read_from == "follower" and len(spec.nodes) == 1 and not spec.has_endpoints:
            raise RequestError(
                "option read-from=follower needs a secondary. Increase --nodes",
                option="read-from",
            )
        if (router := _router(spec)) and not options.shards:
            raise Unsupported(
                f"option read-from={read_from} cannot be combined with {router}, "
                "because clients then connect only to the primary. Remove one of them",
                option="read-from",
            )
    if spec.has_endpoints:
        if options.shards:
            raise RequestError(
                "option shards applies only to a cluster that splitbrain starts. To test an "
                "existing sharded cluster, pass its mongos routers to --endpoints",
                option="shards",
            )
        urls = Endpoint.addresses(spec, "a URL", f"set {PASSWORD} instead")
        databases = {unquote(_parse_url(spec, url)["database"] or DATABASE) for url in urls}
        if len(databases) > 1:
            raise RequestError(
                f"the URLs in --endpoints use different databases: {', '.join(sorted(databases))}. "
                "Name the same database in every URL",
                setting="endpoints",
            )
    elif len(spec.nodes) > 7:
        raise RequestError(
            f"a MongoDB replica set has at most 7 voting members, but --nodes is {len(spec.nodes)}"
        )


def _router(spec: TestSpec) -> str:
    """Name the part of the test that leads clients through local ports, or return ""."""
    if spec.traits.relays_clients:
        return f"--on {spec.substrate}"
    return f"the fault {spec.client_faults[0]!r}" if spec.client_faults else ""


def _parse_url(spec: TestSpec, url: str) -> re.Match[str]:
    parts = URL.fullmatch(url)
    if parts is None:
        raise RequestError(
            "invalid address in --endpoints: expected a connection string such as "
            "mongodb://USER@HOST:27017,HOST:27017/DATABASE"
        )
    query = {
        name.lower(): value
        for name, value in parse_qsl((parts["query"] or "").replace(";", "&"))
    }
    if "token:" in query.get("authmechanismproperties", "").lower():
        raise Endpoint.password_error(
            "a URL", "provide the token in an environment variable instead"
        )
    for name in sorted(query.keys() & _URL_OPTIONS.keys()):
        raise RequestError(
            f"the URL in --endpoints sets {name}, which the test controls. Remove it, and use "
            f"--option {_URL_OPTIONS[name]}=... instead",
            setting="endpoints",
        )
    enabled = {name for name, value in query.items() if value == "true"}
    implies_tls = "+srv" in parts["scheme"] or any(
        name.startswith(("tls", "ssl")) for name in query
    )
    has_tls = implies_tls and "false" not in (query.get("tls"), query.get("ssl"))
    checks_name = has_tls and enabled.isdisjoint(_ANY_HOST_NAME)
    is_local = re.fullmatch(r"((localhost|127\.0\.0\.1):\d+,?)+", parts["hosts"])
    if spec.traits.relays_clients and not re.fullmatch(r"([^,]+:\d+(,|$))+", parts["hosts"]):
        raise Unsupported(
            f"--on {spec.substrate} needs the port of each host in {url}. Write the URL as "
            "mongodb://HOST:27017, with the host's name inside the cluster"
        )
    if (router := _router(spec)) and checks_name and not is_local:
        raise Unsupported(
            f"{router} connects clients to a proxy on 127.0.0.1, which the "
            "server's TLS certificate would not match. Add tlsAllowInvalidHostnames=true to the URL"
        )
    return parts


def _has_majority_writes(spec: TestSpec) -> bool:
    """Whether writes survive a failover. A number of members does not imply a journal sync."""
    return Settings.of(spec).write_concern == "majority"


def level_of(spec: TestSpec) -> str:
    """Return the level that the workload checks. Existing servers may be a sharded cluster."""
    if spec.workload in ("register", "set"):  # other key-value workloads have no weaker level
        return "" if Settings.of(spec).read_concern == "linearizable" else "eventual"
    is_replica_set = not MongoOptions.of(spec).shards and not spec.has_endpoints
    if spec.vocabulary == "watch":
        return "linearizable" if is_replica_set and _has_majority_writes(spec) else "ordered"
    if not _has_majority_writes(spec):
        return "read-uncommitted"
    if MongoOptions.of(spec).read_concern not in (None, "snapshot"):
        return "snapshot-isolation" if is_replica_set else "read-committed"
    # A replica set commits even a read-only transaction through a majority, so it cannot be stale.
    # A mongos chooses the latest snapshot that it knows of, which may precede another one's commit.
    return (
        "strong-snapshot-isolation" if is_replica_set else "strong-session-snapshot-isolation"
    )


def explanation_of(spec: TestSpec, kind: str, server: Mapping[str, str]) -> str:
    """Name the settings that can cause an anomaly, or return ""."""
    settings, causes = Settings.of(spec), []
    if kind == "node-crash":
        return ""
    if spec.vocabulary == "txn" and kind.startswith(("G2", "write-skew")):
        return "MongoDB's transactions provide snapshot isolation, which allows write skew"
    has_faults = may_have_fault(spec, *spec.nemesis) or bool(spec.schedule)
    if not _has_majority_writes(spec) and (has_faults or settings.read_concern != "local"):
        causes.append(
            f"with write-concern={settings.write_concern}, a write is acknowledged before it "
            "is durable on a majority, so a failover can roll it back"
        )
    if spec.vocabulary == "watch":  # read settings do not weaken a change stream
        return "; ".join(causes)
    if settings.read_preference != "primary":
        read_from = StandardOptions.of(spec).read_from
        causes.append(
            f"read-from={read_from} (read preference {settings.read_preference}) reads from "
            "secondaries, which lag behind the primary"
        )
    elif spec.vocabulary != "txn" and settings.read_concern != "linearizable":
        causes.append(
            f"with read-concern={settings.read_concern}, a replaced primary can return stale data"
        )
    if spec.vocabulary != "txn" and settings.read_concern == "local" and has_faults:
        causes.append("read-concern=local can return a write that is later rolled back")
    if spec.vocabulary == "txn" and server.get("topology") == "sharded":
        if settings.read_concern != "snapshot":
            causes.append(
                f"with read-concern={settings.read_concern}, a transaction reads a different "
                "snapshot on each shard"
            )
        if kind.endswith("-realtime"):
            causes.append(
                "a mongos can choose a snapshot that precedes commits through another"
            )
    return "; ".join(causes)


def similar_bug(spec: TestSpec, kind: str, server: Mapping[str, str]) -> str:
    """Describe the published bug of this version that can have such symptoms, or return ""."""
    version = server.get("version", "")
    is_sharded_txn = spec.vocabulary == "txn" and server.get("topology") == "sharded"
    has_faults = may_have_fault(spec, *spec.nemesis) or spec.schedule or spec.sequences
    is_other_kind = kind.startswith(("node-crash", "G2", "write-skew")) or kind.endswith(
        "-realtime"
    )
    if (
        is_sharded_txn
        and has_faults
        and not is_other_kind
        and re.fullmatch(r"4\.2\.[0-7]", version)
    ):
        return (
            f"MongoDB {version} can report a committed transaction as aborted when its "
            "commit is retried (SERVER-48307, fixed in 4.2.8)"
        )
    return ""
