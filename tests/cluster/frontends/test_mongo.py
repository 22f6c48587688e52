"""The MongoDB front end with PyMongo: documents, transactions, retryable writes and errors."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import bson
import pymongo
import pytest
from pymongo import WriteConcern
from pymongo.errors import DuplicateKeyError, ExecutionTimeout, OperationFailure, PyMongoError

from splitbrain.cluster.frontends.mongo import MongoServer
from splitbrain.cluster.frontends.serving import ServerOptions
from splitbrain.cluster.frontends.tables import Tables, Transactions
from splitbrain.errors import Definite, Undetermined
from tests.certificates import certificate

from .conftest import APPLIED, MemoryClient, MemoryTxn, served
from .mongo_comparison import Connection

Documents = Any


@pytest.fixture
def stock(memory: MemoryClient) -> Iterator[Documents]:
    """A collection with two documents."""
    with (
        served(memory, MongoServer(memory).serve) as port,
        pymongo.MongoClient("127.0.0.1", port, serverSelectionTimeoutMS=5000) as client,
    ):
        client.shop.stock.insert_many([{"_id": 1, "n": 1}, {"_id": "two", "n": 2}])
        yield client.shop.stock


def test_documents_are_found_changed_and_deleted(stock: Documents) -> None:
    assert list(stock.find({"n": {"$gt": 0}}, {"n": 1}).sort("n", -1).limit(1)) == [
        {"_id": "two", "n": 2}
    ]
    update = stock.update_many({"n": {"$lt": 5}}, {"$inc": {"n": 1}, "$push": {"tags": "new"}})
    assert (update.matched_count, update.modified_count) == (2, 2)
    assert stock.find_one({"_id": 1}) == {"_id": 1, "n": 2, "tags": ["new"]}
    assert stock.update_one({"_id": 3}, {"$set": {"n": 9}}, upsert=True).upserted_id == 3
    assert stock.replace_one({"_id": 3}, {"m": 1}).modified_count == 1
    assert stock.delete_many({"_id": {"$in": [3, 4]}}).deleted_count == 1
    assert stock.count_documents({"tags": "new"}) == 2
    with pytest.raises(DuplicateKeyError):
        stock.insert_one({"_id": 1.0})
    assert stock.database.list_collection_names() == ["stock"]


def test_a_stored_field_with_a_dollar_sign_can_be_read_and_deleted(
    stock: Documents, memory: MemoryClient
) -> None:
    async def store_directly(tables: Tables) -> None:
        tables.put(await tables.table(("shop", "stock")), {"_id": 3, "$x": 1})

    asyncio.run(Transactions(memory).run(store_directly))
    stock.insert_one({"_id": 4, "$x": 2})
    assert list(stock.find({"n": None})) == [{"_id": 3, "$x": 1}, {"_id": 4, "$x": 2}]
    assert stock.delete_many({"n": None}).deleted_count == 2
    assert stock.count_documents({}) == 2


def test_a_name_that_mongodb_forbids_works_only_for_stored_data(
    stock: Documents, memory: MemoryClient
) -> None:
    async def create(tables: Tables) -> None:
        tables.put(await tables.create(("config", "a$"), ("_id",)), {"_id": 1})

    asyncio.run(Transactions(memory).run(create))
    config = stock.database.client.config
    assert config.command("count", "a$")["n"] == 1
    assert config.list_collection_names() == ["a$"]
    config.command("drop", "a$")
    with pytest.raises(OperationFailure, match="the database name 'config' is not supported"):
        config.command("create", "a$")


def test_true_does_not_equal_one(stock: Documents) -> None:
    assert stock.update_one({"_id": 1}, {"$set": {"n": True}}).modified_count == 1
    assert stock.delete_many({"n": 1}).deleted_count == 0
    assert stock.find_one({"_id": 1})["n"] is True


def test_drop_is_rejected_in_a_transaction(stock: Documents) -> None:
    with stock.database.client.start_session() as session:
        session.start_transaction()
        with pytest.raises(OperationFailure, match="not supported in a transaction") as error:
            stock.drop(session=session)
        session.abort_transaction()
    assert (error.value.code, stock.count_documents({})) == (263, 2)


def test_a_snapshot_session_never_sees_a_later_write(stock: Documents) -> None:
    with stock.database.client.start_session(snapshot=True) as session:
        assert stock.count_documents({}, session=session) == 2
        stock.insert_one({"_id": 3})
        with pytest.raises(OperationFailure, match=r"snapshot session .* is not supported"):
            stock.count_documents({}, session=session)


def test_a_write_that_is_too_large_is_not_retryable(
    stock: Documents, memory: MemoryClient
) -> None:
    memory.fail[:] = [Definite("too-large", "")]
    with pytest.raises(OperationFailure, match="max-entry-bytes") as error:
        stock.insert_one({"_id": 3})
    assert (error.value.code, error.value.details.get("errorLabels")) == (10334, None)


def test_a_write_that_exceeds_its_time_limit_changes_nothing(
    stock: Documents, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(MemoryTxn, "lock", lambda *_: asyncio.sleep(600))
    with pytest.raises(ExecutionTimeout):
        stock.database.command("insert", "stock", documents=[{"_id": 3}], maxTimeMS=10)
    assert stock.count_documents({}) == 2


def test_an_abort_that_overtakes_the_first_write_does_not_commit_it(
    stock: Documents, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_writing, put = threading.Event(), MemoryTxn.put

    async def slow_put(txn: MemoryTxn, key: bytes, value: bytes) -> None:
        is_writing.set()
        await asyncio.sleep(0.3)
        await put(txn, key, value)

    monkeypatch.setattr(MemoryTxn, "put", slow_put)
    session = {"lsid": {"id": bson.Binary(bytes(16), 4)}, "txnNumber": bson.Int64(1)}
    session["autocommit"] = False
    insert = {"insert": "stock", "documents": [{}], "$db": "shop", "startTransaction": True}
    port = stock.database.client.address[1]
    with (
        contextlib.closing(Connection(port)) as one,
        contextlib.closing(Connection(port)) as other,
        ThreadPoolExecutor() as pool,
    ):
        pool.submit(one.run, insert | session)
        assert is_writing.wait(60)
        assert other.run({"abortTransaction": 1, "$db": "admin", **session})["ok"]
    assert stock.count_documents({}) == 2


def test_a_restarted_server_does_not_repeat_or_forget_writes(memory: MemoryClient) -> None:
    def run(command: dict[str, Any], number: int) -> dict[str, Any]:
        session = {"lsid": {"id": bson.Binary(bytes(16), 4)}, "txnNumber": bson.Int64(number)}
        with (
            served(memory, MongoServer(memory).serve) as port,
            contextlib.closing(Connection(port)) as connection,
        ):
            return connection.run(command | session)

    insert = {"insert": "c", "documents": [{"_id": 1}]}
    commit = {"commitTransaction": 1, "$db": "admin", "autocommit": False}
    assert run(insert, 5) == {"n": 1, "ok": 1}
    assert [run(command, 4)["code"] for command in (insert, commit)] == [225, 225]
    assert run({"insert": "c", "documents": [{"_id": 2}]}, 5)["code"] == 117
    assert run(insert, 5) == {"n": 1, "ok": 1}


def test_login_over_tls_requires_the_correct_password(
    memory: MemoryClient, tmp_path: Path
) -> None:
    cert, key = certificate(tmp_path, "server")
    tls = ServerOptions(mongo=1, cert=str(cert), key=str(key)).tls()
    with served(memory, MongoServer(memory, password="rîght", tls=tls).serve) as port:
        options = {"tls": True, "tlsCAFile": str(cert), "serverSelectionTimeoutMS": 5000}
        for login, code in (
            ({"username": "ann", "password": "rîght"}, 0),
            ({"username": "ann", "password": "wrong"}, 18),
            ({}, 13),
        ):
            with pymongo.MongoClient("127.0.0.1", port, **options, **login) as client:
                if not code:
                    assert client.shop.stock.count_documents({}) == 0
                    continue
                with pytest.raises(OperationFailure) as error:
                    client.shop.stock.find_one()
                assert error.value.code == code


def test_transaction_commits_or_rolls_back_atomically(stock: Documents) -> None:
    with stock.database.client.start_session() as session:
        with session.start_transaction():
            stock.insert_one({"_id": 3}, session=session)
            assert (stock.count_documents({}, session=session), stock.count_documents({})) == (
                3,
                2,
            )
        assert stock.count_documents({}) == 3
        session.start_transaction()
        stock.delete_many({}, session=session)
        session.abort_transaction()
    assert stock.count_documents({}) == 3


@pytest.mark.parametrize("code", ["timeout", APPLIED])
def test_retried_write_takes_effect_once(
    code: str, stock: Documents, memory: MemoryClient
) -> None:
    memory.fail[:] = [Undetermined(code, "")]
    assert stock.update_one({"_id": 1}, {"$inc": {"n": 1}}).modified_count == 1
    assert stock.find_one({"_id": 1}) == {"_id": 1, "n": 2}


@pytest.mark.parametrize(
    "failure",
    [Undetermined("timeout", ""), Undetermined(APPLIED, ""), Definite("deadlock", "")],
)
def test_retried_transaction_takes_effect_once(
    failure: Exception, stock: Documents, memory: MemoryClient
) -> None:
    attempts = []

    def body(session: Any) -> None:
        attempts.append(session)
        stock.update_one({"_id": 1}, {"$inc": {"n": 1}}, session=session)
        if len(attempts) == 1:
            memory.fail[:] = [failure]

    with stock.database.client.start_session() as session:
        session.with_transaction(body)
    assert stock.find_one({"_id": 1}) == {"_id": 1, "n": 2}
    assert len(attempts) == (1 if failure.args[0] == APPLIED else 2)


@pytest.mark.parametrize(
    ("ask", "code", "message"),
    [
        (
            lambda stock: stock.create_index("n"),
            59,
            "no such command: 'createIndexes'; the supported commands are",
        ),
        (lambda stock: list(stock.find({"$where": "1"})), 238, r"\$where is not supported"),
        (lambda stock: list(stock.find({"n": {"$no": 1}})), 2, r"unknown operator: \$no"),
        (lambda stock: list(stock.aggregate([{"$out": "x"}])), 238, r"\$out is not supported"),
        (
            lambda stock: list(stock.find().hint("n")),
            40415,
            "'hint' in find is not supported",
        ),
        (lambda stock: stock.insert_one({"_id": []}), 53, "cannot be of type array"),
        (
            lambda stock: stock.insert_many([{}, {"_id": 1.5}]),
            2,
            "cannot be part of a primary key",
        ),
        (lambda stock: stock.insert_one({"a": bson.DatetimeMS(2**60)}), 238, "a date outside"),
        (lambda stock: stock.find_one({"s": {"$regex": r"\p{L}"}}), 238, "regular expression"),
        (
            lambda stock: stock.with_options(write_concern=WriteConcern(w=5)).delete_many({}),
            238,
            "the value 5 for w in writeConcern is not supported",
        ),
        (lambda stock: stock.update_one({}, [{"$set": {"n": 1}}]), 238, "use update operators"),
        (lambda stock: stock.database.command("insert", "x"), 2, "add the missing field"),
    ],
)
def test_unsupported_commands_are_rejected_with_a_reason(
    ask: Callable[[Documents], object], code: int, message: str, stock: Documents
) -> None:
    with pytest.raises(OperationFailure, match=message) as error:
        ask(stock)
    assert error.value.code == code
    assert stock.count_documents({}) == 2


def test_sql_table_accepts_only_documents_that_match_its_columns(memory: MemoryClient) -> None:
    import pymysql

    with (
        served(memory) as mysql,
        served(memory, MongoServer(memory).serve) as mongo,
        pymongo.MongoClient("127.0.0.1", mongo) as client,
        pymysql.connect(host="127.0.0.1", port=mysql, database="test", autocommit=True) as sql,
        sql.cursor() as cursor,
    ):
        cursor.execute(
            "CREATE TABLE t (a INT, b VARCHAR(5), n INT NOT NULL, PRIMARY KEY (a, b))"
        )
        cursor.execute("INSERT INTO t VALUES (1, 'x', 5)")
        key = {"a": 1, "b": "x"}
        assert client.test.t.find_one({"_id": key}) == {"_id": key, "n": 5}
        client.test.t.insert_one({"_id": {"a": 2, "b": "y"}, "n": 6})
        assert client.test.t.count_documents({"_id": {"a": 2.0, "b": "y"}}) == 1
        other_ids = ({"b": "", "a": 3}, {"a": 3, "b": "", "c": 1}, 3)
        for fields in (
            *({"m": 1}, {"n": "six"}, {}, {"n": True}, {"n": 1, "a": 4}),
            *({"_id": other, "n": 1} for other in other_ids),
        ):
            with pytest.raises(PyMongoError):
                client.test.t.insert_one({"_id": {"a": 3, "b": ""}, **fields})
        cursor.execute("SELECT * FROM t")
        assert cursor.fetchall() == ((1, "x", 5), (2, "y", 6))
        cursor.execute("CREATE TABLE padded (k VARCHAR(5) COLLATE utf8mb4_bin PRIMARY KEY)")
        with pytest.raises(OperationFailure, match="PAD SPACE collation"):
            client.test.padded.insert_one({"_id": "a "})
        client.test.free.insert_one({"x": [1], "y": "z"})
        assert cursor.execute("UPDATE free SET y = 'zz', w = 1") == 1
        assert client.test.free.find_one({}, {"_id": 0}) == {"x": [1], "y": "zz", "w": 1}
