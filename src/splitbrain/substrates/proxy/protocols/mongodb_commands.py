"""Describes MongoDB's commands and their replies."""

from __future__ import annotations

import re
from collections.abc import Collection

from splitbrain.substrates.proxy.protocols import bson
from splitbrain.substrates.proxy.protocols.base import ParsedCall
from splitbrain.substrates.proxy.protocols.excerpts import ByteExcerpt
from splitbrain.substrates.proxy.protocols.mongodb_messages import MongoMessage
from splitbrain.substrates.proxy.protocols.signatures import (
    NAME_BYTES_MAX,
    mask_key,
    shorten,
    vocabulary,
)

PLUMBING = vocabulary("""
    hello isMaster ismaster ping buildInfo buildinfo whatsmyuri connectionStatus
    saslStart saslContinue authenticate getnonce logout
    startSession refreshSessions endSessions killCursors abortTransaction
""")
WRITES = vocabulary("insert update delete findAndModify findandmodify bulkWrite")
"""The commands that change documents, and whose replies count them."""
_READS = vocabulary("""
    find getMore count distinct explain listCollections listDatabases listIndexes collStats dbStats
    dbstats serverStatus hostInfo getParameter getLog getCmdLineOpts replSetGetStatus currentOp
""")
_ON_COLLECTION = WRITES | vocabulary("""
    find count distinct aggregate mapReduce create drop collMod collStats
    createIndexes dropIndexes listIndexes
""")
"""The commands whose own value is a collection. That of others may be a secret."""
_NAME = re.compile(r"[A-Za-z_]{1,40}")
_GENERATED = vocabulary("""
    lsid txnNumber stmtId stmtIds startTransaction recoveryToken $clusterTime $readPreference
    readConcern maxTimeMS getMore operationTime opTime electionId lastCommittedOpTime $gleStats
    $configTime $topologyTime $configServerState retriedStmtId retriedStmtIds topologyVersion
""")
"""The fields that drivers and servers fill in by themselves."""
_RENDERED_DOCUMENTS_MAX = 100
_CURSOR_STATE = ("id", "postBatchResumeToken", "atClusterTime")


def name_of(message: MongoMessage) -> str:
    """Return the name of a command, or "" if it cannot be decoded."""
    return next(iter(message.body), "")


def is_acknowledged(message: MongoMessage) -> bool:
    return message.body["writeConcern"].fields()["w"].number() != 0


def describe(message: MongoMessage) -> ParsedCall:
    """Return the call of a command, as it is outside a transaction."""
    name = name_of(message)
    if not name:
        signature = "compressed" if message.is_compressed else f"opcode {message.opcode}"
        return ParsedCall("mongodb", signature, content=ByteExcerpt(message.data).value())
    words = [name if _NAME.fullmatch(name) else "?"]
    if collections := _collections(name, message):
        words.append(", ".join(collections))
    writes = name not in _READS
    if name == "aggregate":
        stages = message.body["pipeline"].fields().values()
        has_output = any(stage.fields().keys() & {"$out", "$merge"} for stage in stages)
        writes = has_output or "pipeline" in message.sequences
    content = _values(message.body, _GENERATED)
    for documents in message.sequences.values():
        for index, document in enumerate(bson.sequence(documents)):
            content.add(document.render() if index < _RENDERED_DOCUMENTS_MAX else document.data)
    signature = shorten(" ".join(words))
    return ParsedCall("mongodb", signature, writes, may_write=writes, content=content.value())


def _collections(name: str, message: MongoMessage) -> list[str]:
    body = message.body
    names = []
    if name == "bulkWrite":
        entries = [*body["nsInfo"].fields().values()]
        entries += bson.sequence(message.sequences.get("nsInfo", b""))
        names = [entry.fields()["ns"].text().partition(b".")[2] for entry in entries]
    elif name == "getMore":
        names = [body["collection"].text().removeprefix(b"$cmd.")]
    elif name in _ON_COLLECTION:
        names = [body[name].text()]
    return sorted({mask_key(collection[:NAME_BYTES_MAX]) for collection in names if collection})


def set_result(call: ParsedCall, name: str, reply: bson.Document) -> None:
    """Record the reply to the command ``name``. A reply that was not decoded counts as data."""
    call.outcome = "data"
    if not reply:
        return
    cursor = reply["cursor"].fields()
    result = _values(reply, _GENERATED | {"cursor"})
    result.add(_values(cursor, _CURSOR_STATE).value())
    call.result = result.value()
    count = _count(name, reply)
    if error := _error(reply, cursor):
        call.outcome = "error"
        call.status = str(error["code"].number() or "error")
        # An update that fails may already have changed documents, so may_write remains true.
        if count == 0 or reply["ok"].number() == 0:
            call.writes = False
        return
    call.status = "ok" if count is None else f"n={count}"
    arrays = cursor["firstBatch"], cursor["nextBatch"], reply["values"]
    found_nothing = name in _READS | {"aggregate"} and any(
        array.is_empty_array() for array in arrays
    )
    if count == 0 or (found_nothing and not call.may_write):
        call.outcome = "empty"
        call.writes = call.may_write = False


def _count(name: str, reply: bson.Document) -> int | None:
    """Return how many documents a command has matched or added, if its reply counts them."""
    if name == "bulkWrite":
        counts = [
            reply[key].number() for key in ("nInserted", "nMatched", "nUpserted", "nDeleted")
        ]
        return None if None in counts else sum(filter(None, counts))
    if name in WRITES or name == "count":
        return (reply["lastErrorObject"].fields() or reply)["n"].number()
    return None


def _error(reply: bson.Document, cursor: bson.Document) -> bson.Document:
    """Return the part of a reply that describes its first error, or else an empty document."""
    if reply["ok"].number() == 0:
        return reply
    if reply["nErrors"].number():
        results = (document.fields() for document in cursor["firstBatch"].fields().values())
        return next((result for result in results if "code" in result), reply)
    return reply["writeErrors"].fields()["0"].fields() or reply["writeConcernError"].fields()


def _values(document: bson.Document, omitted: Collection[str]) -> ByteExcerpt:
    values = ByteExcerpt()
    for name, value in document.items():
        if name not in omitted:
            values.add(b"%b:%b," % (name.encode(), value.render()))
    return values
