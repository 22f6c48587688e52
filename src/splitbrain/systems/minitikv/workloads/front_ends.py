"""Workloads that run ordinary transactions through minitikv's MySQL and MongoDB front ends."""

from __future__ import annotations

import asyncio
import importlib.util
from collections.abc import Callable, Mapping
from itertools import count
from typing import Any, Final, Literal

from msgspec.structs import replace

from splitbrain.contracts.option import Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Client, OpenTransactions, Transactions, Workload
from splitbrain.env.install_hints import install_hint
from splitbrain.env.random import Random
from splitbrain.errors import NotInstalled, RequestError
from splitbrain.workloads.bank import bank
from splitbrain.workloads.predicate import predicate
from splitbrain.workloads.txn_client import TxnWorkloadOptions
from splitbrain.workloads.txn_micros import append, mini
from splitbrain.workloads.txn_set import txn_set
from splitbrain.workloads.write_skew import write_skew

MYSQL: Final = "mysql-front-end"
MONGODB: Final = "mongodb-front-end"


class FrontEndOptions(Options, owner="minitikv front ends"):
    front_end_workload: Literal[
        "append", "bank", "mini", "predicate", "txn-set", "write-skew"
    ] = option(
        "append",
        "The workload whose transactions mysql-front-end and mongodb-front-end send. "
        "'predicate' requires mysql-front-end.",
    )
    front_end_drops: float = option(
        0.02,
        "The fraction of the requests to a front end whose connection is dropped before the "
        "response arrives.",
        between=(0.0, 0.5),
    )


OPTIONS = FrontEndOptions.declarations()

_INNER: Final[Mapping[str, Callable[[TestSpec], Workload]]] = {
    "append": append,
    "bank": bank,
    "mini": mini,
    "predicate": predicate,
    "txn-set": txn_set,
    "write-skew": write_skew,
}


def mysql_front_end(spec: TestSpec) -> Workload:
    """Transactions through the MySQL front end keep their isolation level (requires minitikv).

    Clients send SQL as text queries and as prepared statements, and sometimes lose their
    connection. The option `front-end-workload` selects the transactions and the checkers. They run
    at SERIALIZABLE with `isolation=serializable`, and otherwise at REPEATABLE READ.
    """
    return _through_front_end(MYSQL, spec)


def mongodb_front_end(spec: TestSpec) -> Workload:
    """Transactions through the MongoDB front end have snapshot isolation (requires minitikv).

    Clients sometimes lose their connection. They then retry the write or commit, which must be
    applied only once. The option `front-end-workload` selects the transactions and the checkers.
    """
    return _through_front_end(MONGODB, spec)


def _through_front_end(name: str, spec: TestSpec) -> Workload:
    options, txn_options = FrontEndOptions.of(spec), TxnWorkloadOptions.of(spec)
    if name == MONGODB and options.front_end_workload == "predicate":
        raise RequestError(
            f"option front-end-workload=predicate requires the {MYSQL} workload",
            option="front-end-workload",
        )
    is_serializable = name == MYSQL and txn_options.isolation == "serializable"
    level = "strong-serializable" if is_serializable else "strong-snapshot-isolation"
    inner_spec = replace(spec, level=spec.level or level, timestamps=False)
    if options.front_end_workload == "predicate":  # its selects never request locks
        optimistic = TxnWorkloadOptions.named(txn_mode="optimistic")
        inner_spec = replace(inner_spec, options={**spec.options, **optimistic})
    inner = _INNER[options.front_end_workload](inner_spec)

    def client(opener: OpenTransactions) -> Client:
        from splitbrain.systems.minitikv.front_ends.mongo import MongoSession
        from splitbrain.systems.minitikv.front_ends.mysql import MySqlSession

        random, numbers = Random(spec.seed).child("front-end"), count()
        creating_tables, has_tables = asyncio.Lock(), False

        async def open_session(node: str) -> Transactions:
            nonlocal has_tables
            backend: Any = await opener(node)
            session = (MySqlSession if name == MYSQL else MongoSession)(
                backend, txn_options, options.front_end_drops, random.stream(next(numbers))
            )
            try:
                async with creating_tables:
                    if not has_tables:
                        await session.create_tables()
                        has_tables = True
            except BaseException:
                await session.close()
                raise
            return session

        return inner.client(open_session)

    answers = inner.answers | {"connection-lost"} if options.front_end_drops else inner.answers
    return replace(
        inner, name=name, client=client, answers=answers, methods=(), extension="front-end"
    )


def check_installed(spec: TestSpec) -> None:
    """Raise NotInstalled if the test uses a front end, and a package that it needs is missing."""
    if spec.workload not in WORKLOADS:
        return
    for package in ("bson", "pymysql", "regex", "sqlglot"):
        if importlib.util.find_spec(package) is None:
            raise NotInstalled.about(
                f"the {spec.workload} workload",
                f"requires the Python package {package}. " + install_hint("splitbrain[sql]"),
            )


WORKLOADS = {MYSQL: mysql_front_end, MONGODB: mongodb_front_end}
