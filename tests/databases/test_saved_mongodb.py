"""Resetting a running MongoDB server."""

import datetime

import pytest

from tests.databases.saved_services import with_service_fixture  # noqa: F401

pymongo = pytest.importorskip("pymongo")
bson = pytest.importorskip("bson")
pytestmark = [
    pytest.mark.processes,
    pytest.mark.filterwarnings("ignore:unclosed <socket:ResourceWarning"),
]
NOON = datetime.datetime(2020, 1, 1, 12, tzinfo=datetime.UTC)


def dump(client):
    """Return what clients can see, with the documents as bytes in their natural order."""
    state = {
        "users": client.admin.command("usersInfo", {"forAllDBs": True}, showCredentials=True)[
            "users"
        ],
        "roles": client.shop.command("rolesInfo", 1, showPrivileges=True)["roles"],
        "parameter": client.admin.command("getParameter", notablescan=1)["notablescan"],
        "databases": client.list_database_names(),
    }
    for database in set(state["databases"]) - {"config", "local"}:
        for entry in client[database].list_collections(
            filter={"name": {"$not": {"$regex": "^system.[^j]"}}}
        ):
            collection = client[database][entry["name"]]
            indexes = [] if entry["type"] == "view" else list(collection.list_indexes())
            documents = b"".join(collection.find_raw_batches())
            state[collection.full_name] = (entry["options"], indexes, documents)
    return state


def set_up(client):
    shop = client.shop
    values = [1, bson.Int64(1), 1.0, -0.0, bson.Decimal128("1.00"), bson.Binary(b"x" * 16, 3)]
    values += [
        bson.Regex("a", "i"),
        bson.DatetimeMS(2**62),
        bson.MinKey(),
        {"b": 1, "a": [None]},
    ]
    shop.orders.insert_many(
        {"_id": -number, "value": each} for number, each in enumerate(values)
    )
    shop.orders.create_index("code", unique=True, partialFilterExpression={"code": {"$gt": 0}})
    shop.command("collMod", "orders", validator={"code": {"$type": "int"}})
    shop.create_collection("names", collation={"locale": "fr"})
    shop.names.create_index("name", collation={"locale": "simple"})
    shop.names.create_index([("about", "text")], collation={"locale": "simple"})
    shop.create_collection("log", capped=True, size=4096, max=3)
    shop.log.insert_many({"_id": -number} for number in range(5))
    shop.create_collection("cheap", viewOn="orders", pipeline=[{"$match": {"value": 1}}])
    shop.create_collection("prices", timeseries={"timeField": "at", "metaField": "item"})
    shop.prices.insert_many(
        {"at": NOON, "item": number % 2, "n": number} for number in range(5)
    )
    shop.create_collection("sorted", clusteredIndex={"key": {"_id": 1}, "unique": True})
    shop["system.js"].insert_one({"_id": "one", "value": bson.Code("function () { return 1 }")})
    client.other.many.insert_many({"_id": number} for number in range(300))
    shop.command("createRole", "reader", privileges=[], roles=["read"])
    shop.command("createUser", "clerk", pwd="a", roles=["reader"])


def change_documents(client):
    shop = client.shop
    first = shop.orders.find_one_and_delete({"_id": 0})  # only the order changes
    shop.orders.insert_one(first, bypass_document_validation=True)
    shop.log.insert_one({})
    shop.prices.insert_one({"at": NOON, "item": 0})
    shop.sorted.insert_one({"_id": 1})
    client.other.many.update_one({"_id": 299}, {"$set": {"late": 1}})
    shop.command("updateUser", "clerk", pwd="b")


def change_definitions(client):
    shop = client.shop
    shop.command("collMod", "orders", validator={})
    shop.names.drop_indexes()
    shop.cheap.drop()
    shop.log.rename("cheap")
    shop.create_collection("log", viewOn="cheap", pipeline=[])
    shop.prices.drop()
    shop["system.js"].delete_many({})
    client.drop_database("other")
    client.OTHER.late.insert_one({})
    client.admin.late.insert_one({})
    shop.command("dropRole", "reader")
    client.admin.command("createUser", "late", pwd="a", roles=[])
    client.admin.command("setParameter", notablescan=True)


def test_mongodb_returns_to_its_saved_states(with_service):
    async def body(db):
        with pymongo.MongoClient(db.url) as client:
            empty, restore_empty = dump(client), await db.save()
            set_up(client)
            expected, restore = dump(client), await db.save()
            assert dump(client) == expected
            for change in (change_documents, change_definitions):
                change(client)
                with client.start_session() as leftover:
                    leftover.start_transaction()
                    client.shop.orders.delete_one({"_id": -1}, session=leftover)
                    await restore()
                    with pytest.raises(pymongo.errors.OperationFailure):
                        leftover.commit_transaction()
                assert dump(client) == expected
            client.admin.command("fsync", lock=True)
            await restore_empty()
            assert dump(client) == empty
            await restore()
            assert dump(client) == expected
        with pymongo.MongoClient(
            db.url, username="clerk", password="a", authSource="shop"
        ) as clerk:
            clerk.admin.command("ping")
        assert db.node.state().incarnation == 1

    with_service("mongodb", body)


def store_an_empty_timestamp(client):
    """An insert replaces this value with the current time."""
    client.other.many.update_one({}, {"$set": {"at": bson.Timestamp(0, 0)}})


def store_a_resume_token(client):
    with client.shop.orders.watch() as stream:
        client.shop.tokens.insert_one({"token": stream.resume_token})


@pytest.mark.deep
@pytest.mark.parametrize("obstacle", [store_an_empty_timestamp, store_a_resume_token])
def test_mongodb_restarts_for_a_state_that_it_cannot_recreate(with_service, obstacle):
    async def body(db):
        states = []
        for change in (set_up, obstacle):
            with pymongo.MongoClient(db.url) as client:
                change(client)
                expected = dump(client)
            states.append((expected, await db.save()))
        assert db.node.state().incarnation == 2
        for expected, restore in (*states, states[0]):
            await db.node.kill()
            await restore()
            with pymongo.MongoClient(db.url) as client:
                assert dump(client) == expected
                change_documents(client)

    with_service("mongodb", body)
