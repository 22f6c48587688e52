"""The parser between pymongo and a real replica set."""

from __future__ import annotations

import re
import shutil
import socket

import pytest

from tests.commands.conftest import wait_for
from tests.substrates.proxy.protocols.servers import free_port, running
from tests.substrates.proxy.protocols.wiretap import CLIENT, SECRET, SERVER, wiretap

pymongo = pytest.importorskip("pymongo", reason="pip install -e .[dev]")
pytestmark = [pytest.mark.processes, pytest.mark.deep]


def connect(port: int, **options):
    return pymongo.MongoClient("127.0.0.1", port, directConnection=True, **options)


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    if not shutil.which("mongod"):
        pytest.skip("micromamba install -c conda-forge mongodb")
    port = free_port()
    argv = ["mongod", f"--port={port}", "--bind_ip=127.0.0.1", "--nounixsocket", "--replSet=r"]
    argv += [f"--dbpath={tmp_path_factory.mktemp('mongodb')}"]
    with running(argv, lambda: socket.create_connection(("127.0.0.1", port))):
        with connect(port) as client:
            client.admin.command("replSetInitiate")
            wait_for(lambda: client.admin.command("hello")["isWritablePrimary"], "a primary")
            client.admin.command("createUser", SECRET, pwd=SECRET, roles=["root"])
        yield port


@pytest.fixture
def direct(port):
    with connect(port) as client:
        client.drop_database("shop")
        client.shop.stock.insert_one({"_id": 1, "left": 5})
        client.shop.create_collection("orders")
        yield client


@pytest.fixture
def tap(port, direct):
    with wiretap(port) as tap:
        yield tap


@pytest.fixture(params=[[], ["zlib"]], ids=["plain", "zlib"])
def client(request, tap):
    login = {"username": SECRET, "password": SECRET, "heartbeatFrequencyMS": 500}
    with connect(tap.port, compressors=request.param, **login) as client:
        yield client


def test_commands_and_their_outcomes(tap, client):
    orders = client.shop.orders
    client.admin.command("ping")
    orders.insert_many([{"_id": 1, "text": SECRET * 50_000}, {"_id": 2}])
    with pytest.raises(pymongo.errors.DuplicateKeyError):
        orders.insert_one({"_id": 1})
    orders.update_one({"_id": 3}, {"$set": {"text": SECRET}})
    orders.update_one({"_id": 3}, {"$set": {"text": SECRET}}, upsert=True)
    orders.find_one_and_delete({"_id": 3})
    orders.find_one_and_delete({"text": re.compile("^x")})
    list(orders.find(batch_size=2))
    orders.count_documents({"_id": 3})
    orders.aggregate([{"$out": "copy_2031"}])
    with pytest.raises(pymongo.errors.WriteConcernError):
        orders.with_options(write_concern=pymongo.WriteConcern(w=SECRET)).delete_one({})
    with pytest.raises(pymongo.errors.OperationFailure):
        client.shop.command("frobnicate", SECRET)
    assert [
        (call.signature, call.outcome, call.writes, call.may_write) for call in tap.calls
    ] == [
        ("insert orders", "data", True, True),
        ("insert orders", "error", False, True),
        ("update orders", "empty", False, False),
        ("update orders", "data", True, True),
        ("findAndModify orders", "data", True, True),
        ("findAndModify orders", "empty", False, False),
        ("find orders", "data", False, False),
        ("getMore orders", "empty", False, False),
        ("aggregate orders", "empty", False, False),
        ("aggregate orders", "data", True, True),
        ("delete orders", "error", True, True),
        ("frobnicate", "error", False, True),
    ]


def test_unacknowledged_write_and_exhaust_cursor(tap, client):
    orders = client.shop.orders
    unacknowledged = orders.with_options(write_concern=pymongo.WriteConcern(w=0))
    unacknowledged.insert_many([{}, {}, {}, {}, {}], ordered=False)
    client.shop.command("insert", "orders", documents=[{}, {}], writeConcern={"w": 0})
    assert len(list(orders.find(batch_size=2, cursor_type=pymongo.CursorType.EXHAUST))) == 7
    assert not tap.calls[0].has_reply
    assert tap.take() == [
        "insert orders -> , writes",
        "insert orders -> data, writes",
        "find orders -> data",
        *["getMore orders -> data"] * 3,
    ]


def test_equal_polls_have_equal_contents_and_results(tap, client, direct):
    def poll(key):
        direct.shop.orders.insert_one({})  # advances the cluster time
        with client.start_session() as session:
            for _ in range(2):
                client.shop.stock.find_one({"_id": key}, session=session)
                client.shop.stock.update_one(
                    {"_id": key}, {"$max": {"left": 1}}, session=session
                )

    poll(1)
    poll(1)
    assert len({(call.content, call.result) for call in tap.calls}) == 2
    poll(2)
    assert len({call.content for call in tap.calls}) == 4
    assert len({call.result for call in tap.calls}) == 4


def test_commit_keeps_its_name_when_it_is_retried_on_another_connection(port, direct):
    with wiretap(port) as tap, connect(tap.port) as client:
        tap.reset_at = (CLIENT, "commitTransaction")
        for key in (1, 2):
            with client.start_session() as session, session.start_transaction():
                client.shop.stock.update_one(
                    {"_id": key}, {"$inc": {"left": -1}}, session=session
                )
                if client.shop.stock.find_one({"_id": key}, session=session):
                    client.shop.orders.insert_one({}, session=session)
        assert tap.reset_at is None
        assert [call.signature for call in tap.calls if call.may_write] == [
            "commitTransaction[update stock, insert orders]"
        ]
        assert tap.take()[-1] == "commitTransaction[update stock] -> empty"


@pytest.mark.parametrize("side", [CLIENT, SERVER])
def test_write_is_lasting_only_at_the_reply_mark(tap, direct, side):
    tap.reset_at = (side, "insert")
    with (
        connect(tap.port, retryWrites=False) as client,
        pytest.raises(pymongo.errors.AutoReconnect),
    ):
        client.shop.orders.insert_one({})
    assert direct.shop.orders.count_documents({}) == side
