"""Every MongoDB command gives the same result as a real ``mongod``, or is rejected."""

from __future__ import annotations

import contextlib
import math
import shutil
import struct
from collections.abc import Iterator
from datetime import datetime
from typing import Any

import pytest
from bson import Binary, Decimal128, Int64, Regex
from bson.raw_bson import RawBSONDocument

from splitbrain.cluster.frontends.mongo import MongoServer
from splitbrain.cluster.frontends.mql import patterns

from .conftest import MemoryClient, served
from .mongo_commands import Command, Scenario, scenarios
from .mongo_comparison import Comparison, Connection, is_rejection, running_mongod


@pytest.fixture(scope="module")
def mongod(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    if shutil.which("mongod") is None:
        pytest.skip("mongod is not on PATH; install the mongodb package from conda-forge")
    with running_mongod(tmp_path_factory.mktemp("mongod")) as connection:
        yield connection


@pytest.fixture
def comparison(mongod: Connection, memory: MemoryClient) -> Iterator[Comparison]:
    with (
        served(memory, MongoServer(memory).serve) as port,
        contextlib.closing(Connection(port)) as ours,
    ):
        yield Comparison(ours, mongod)


@pytest.mark.processes
@pytest.mark.parametrize(
    ("seed", "count"), [(0, 200), pytest.param(1, 5000, marks=pytest.mark.deep)]
)
def test_generated_commands_agree_or_are_rejected(
    seed: int, count: int, comparison: Comparison
) -> None:
    for scenario in scenarios(seed):
        comparison.play(scenario)
        if comparison.counts.total() >= count:
            break
    print(dict(comparison.counts))
    assert not comparison.differences, "\n\n".join(comparison.differences[:3])
    assert comparison.counts["same"] > 0.65 * count
    assert comparison.counts["rejected"] > 0.1 * count


def update(change: Any, query: Any = None, **options: Any) -> Command:
    return {"update": "c", "updates": [{"q": query or {}, "u": change, **options}]}


def aggregate(*pipeline: Any) -> Command:
    return {"aggregate": "c", "pipeline": [*pipeline], "cursor": {}}


def nested(depth: int) -> Any:
    return {"a": nested(depth - 1)} if depth else 1


VALUES = [
    1,
    True,
    1.0,
    Int64(1),
    Decimal128("1"),
    math.nan,
    None,
    [],
    [None, 1],
    "a\n",
    2**31 - 1,
]
DOCUMENTS = [
    {"_id": 0, "r": [{"k": "x", "n": 1}, {"k": "y", "n": 2}], "o": {"x": 1, "y": 2}, "$x": 1},
    *({"_id": index, "a": value} for index, value in enumerate(VALUES, 1)),
]
SUPPORTED = [
    *({"find": "c", "filter": {"a": value}} for value in (*VALUES, Regex("^A$", "i"))),
    *({"find": "c", "filter": {"_id": value}} for value in (1.0, True, Decimal128("1"), None)),
    {"find": "c", "filter": {"_id": {"$in": [3, 1, 1.0]}}, "limit": 1},
    {"find": "c", "filter": {"o": {"y": 2, "x": 1}}},
    {"find": "c", "sort": {"a": 1, "_id": 1}, "projection": {"o": 1, "r.n": 1, "a": 1}},
    {"find": "c", "singleBatch": True, "batchSize": 2},
    {"delete": "c", "deletes": [{"q": {"a": 1}, "limit": 0}]},
    {"delete": "c", "deletes": [{"q": {"_id": {"$in": [1, 2]}}, "limit": 1}]},
    {"delete": "missing", "deletes": [{"q": {}, "limit": 0}]},
    *(update({"$set": {"a": value}}, multi=True) for value in VALUES),
    update({"$set": {"z": 1, "b": 1, "10": 1, "9": 1, "o": {"y": 2, "x": 1}}}),
    update({"$set": {"a": 2}}, {"_id": {"$in": [1, 2]}}),
    update({"$inc": {"a": 1}}, multi=True),
    update({"$inc": {"a": 1}}, {"_id": 11}),
    update({"$inc": {"a": Decimal128("0.00")}}, {"_id": 5}),
    update({"$inc": {"a": 2**63 - 1}}, {"_id": 1}),
    update({"$unset": {"a.0": 1}}, {"_id": 9}),
    update({"$inc": {"r.$.n": 5}}, {"_id": 0, "r.k": "y"}),
    update({"$addToSet": {"a": {"$each": [True, 1.0, True]}}}, {"_id": 9}),
    update({"$set": {"_id": 50}}),
    update({"$inc": {"n": 1}, "$setOnInsert": {"b": 1}}, {"_id": 50, "k.j": 1}, upsert=True),
    update({"a": 1}, {"_id": 1, "a": 5}, upsert=True),
    *(
        {
            "insert": "c",
            "documents": [{"_id": 50}, {"_id": 1.0}, {"_id": 51}],
            "ordered": ordered,
        }
        for ordered in (True, False)
    ),
    {"insert": "c", "documents": [nested(180), nested(181)]},
    {"insert": "c", "documents": [{"a": {"$ref": "c", "$id": 1}, "_id": Binary(bytes(16), 4)}]},
    aggregate({"$match": {}}, {"$group": {"_id": 1, "n": {"$sum": 1}}}),
    aggregate({"$group": {"_id": "$a", "n": {"$sum": "$_id"}, "m": {"$avg": "$_id"}}}),
    aggregate({"$unwind": "$r"}, {"$project": {"t": {"$multiply": ["$r.n", 2**31 - 1]}}}),
    aggregate({"$match": {"a": 5}}, {"$count": "n"}),
    {"find": "c", "filter": {"_id": {"$gt": 9}, "a": {"$not": Regex(r"\S\s$")}}},
    {
        "find": "c",
        "min": {},
        **dict.fromkeys(("skip", "limit", "let", "maxTimeMS", "readConcern")),
    },
    {"find": "c", "$readPreference": {"mode": "nearest", "hedge": {"enabled": True}}},
    {"count": "c", "skip": None, "fields": {}, "collation": None},
    {"insert": "c", "documents": [{"_id": 1}, {"_id": 50}], "ordered": None},
    {"create": "d", "capped": 0, "validator": {}, "size": None, "writeConcern": {"j": 1}},
    {"listCollections": 1, "filter": None, "nameOnly": None},
    {"endSessions": [], "$db": "admin"},
    {**aggregate(), "explain": False, "bypassDocumentValidation": 0},
    update({"$set": {"a": 2}}, upsert=None, multi=None, arrayFilters=None, collation=None),
    *(
        update({"$set": {"z": 1}}, {"_id": 50, operator: branches}, upsert=True)
        for operator in ("$or", "$nor")
        for branches in ([{"a": {"$lt": 1}}, {"a": {"$exists": False}}, {"b": 2}], [{"b": 2}])
    ),
    *(
        aggregate({"$project": {"x": expression}})
        for expression in (
            [{"$add": ["$_id"]}, {"$multiply": ["$_id"]}, {"$log": [{"$add": ["$_id", 1]}, 3]}],
            [{"$toDecimal": value} for value in ("$_id", "-1.50", True, "$none")],
            {"$dateToString": {"date": datetime(2021, 1, 3), "format": "%G %V %u %b %B"}},
            [
                {"$hour": {"date": {"$dateFromParts": parts}, "timezone": zone}}
                for zone in ("UTC", "Europe/Paris", "Asia/Kolkata")
                for parts in (
                    {"year": 2021, "month": 3, "day": 28, "hour": "$_id"},
                    {"year": 2050},
                )
            ],
            [
                {"$regexMatch": {"input": text, "regex": pattern}}
                for text in ("aa", "ab", "Ab", "]", "[", "\n", "a" * 1000)
                for pattern in (
                    *(r"(.)\1", "(?P<n>.)(?P=n)", "a++a", "^(?>a|ab)$", "a(?#c){2}", "(?i:a)b"),
                    *("(?i)(?s)^A.", "[]b]", "[^]a]", "[b[]", r"[\a\012]", "a{1000}"),
                    "[^a]|[^b]",
                )
            ],
            [
                {"$regexMatch": {"input": text, "regex": pattern}}
                for text in ("aba", "abba", "abx", "")
                for pattern in (r"^(a.?)(b)*?\1?$", "^b?(?P<n>.)+b{1,2}(?:(?P=n).?)?$")
            ],
            {"$regexMatch": {"input": "999", "regex": "|".join(map(str, range(100, 1000)))}},
        )
    ),
    update({"$set": {"a": 2}}, {"_id": 1}, sort={}, multi=False),
    {"insert": "system.js", "documents": [{"_id": "f", "value": 1}]},
    {"create": "system.js"},
    {"create": "c"},
    {"listCollections": 1, "filter": {"name": {"$in": ["c"]}}},
]


@pytest.mark.processes
def test_common_commands_agree_and_are_not_rejected(comparison: Comparison) -> None:
    failed = [
        command
        for command in SUPPORTED
        if comparison.play(Scenario(DOCUMENTS, [command])) != ["same"]
    ]
    assert not failed, "\n\n".join(comparison.differences)


@pytest.mark.parametrize(
    "fields",
    [b"\x0aa\0\x0aa\0", b"\x06a\0", b"\x0ea\0\x02\0\0\0x\0", b"\x02a\0\x02\0\0\0\xff\0"],
    ids=["duplicate name", "undefined", "symbol", "invalid UTF-8"],
)
def test_bson_that_decoding_would_alter_is_rejected(
    fields: bytes, memory: MemoryClient
) -> None:
    document = RawBSONDocument(struct.pack("<i", len(fields) + 5) + fields + b"\0")
    with (
        served(memory, MongoServer(memory).serve) as port,
        contextlib.closing(Connection(port)) as ours,
    ):
        assert is_rejection(ours.run({"insert": "c", "documents": [document]}))
        assert ours.contents() == {}


@pytest.mark.parametrize(
    ("pattern", "length", "count"),
    [("^(a|aa)+$", 200, 1), ("^(a|aa)+$", 20, 2000), ("((a{999}){999}){999}", 1, 1)],
    ids=["one slow match", "many quick matches", "slow compilation"],
)
def test_an_expensive_pattern_is_rejected_without_an_effect(
    pattern: str, length: int, count: int, memory: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(patterns, "_TIME_LIMIT_S", 0.1)
    deletes = [{"q": query, "limit": 0} for query in ({"_id": 1}, {"a": Regex(pattern)})]
    with (
        served(memory, MongoServer(memory).serve) as port,
        contextlib.closing(Connection(port)) as ours,
    ):
        ours.reset([{"_id": 1, "a": "a"}, {"_id": 2, "a": ["a" * length + "!"] * count}])
        assert is_rejection(ours.run({"delete": "c", "deletes": deletes}))
        assert ours.run({"count": "c", "query": {"a": Regex("^a")}})["n"] == 2


@pytest.mark.processes
def test_rare_commands_agree_or_are_rejected(comparison: Comparison) -> None:
    for command in (
        update({"$set": {"a": 2}}, sort={}, multi=True),
        {"find": "c", "filter": {"a": Regex(r"^(.*?)*?\1$")}},
        {"find": "c", "filter": {"a": Regex("^((?(1)b)+a??b??)+b+$")}},
    ):
        comparison.play(Scenario([{"_id": 1, "a": "a"}, {"_id": 2, "a": "bab"}], [command]))
    assert not comparison.differences


@pytest.mark.processes
def test_current_timestamps_increase(comparison: Comparison, mongod: Connection) -> None:
    for server in (comparison.ours, mongod):
        server.reset([{"_id": 1}, {"_id": 2}])
        stamps = []
        for _ in range(2):
            server.run(update({"$currentDate": {"t": {"$type": "timestamp"}}}, multi=True))
            found = server.run({"find": "c", "filter": {"t": {"$type": "timestamp"}}})
            stamps += [document["t"] for document in found["cursor"]["firstBatch"]]
        assert stamps[0] < stamps[1] < stamps[2] < stamps[3]
