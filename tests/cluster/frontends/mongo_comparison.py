"""Runs commands on the front end and on a real ``mongod``, and compares them byte for byte."""

from __future__ import annotations

import contextlib
import socket
import struct
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import bson

from tests.cluster.rpc.processes import find_port

from .mongo_commands import OBJECT_ID, Command, Scenario

DATABASE = "generated"
Reply = dict[str, Any]

_IGNORED = (
    *("$clusterTime", "operationTime", "electionId", "opTime", "retriedStmtIds"),
    *("errmsg", "codeName"),
)
_ITEMS = {"update": "updates", "delete": "deletes"}


class Connection:
    """Sends commands verbatim, without a driver's checks and additions."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        self._file = self._socket.makefile("rb")

    def close(self) -> None:
        self._file.close()
        self._socket.close()

    def run(self, command: Command) -> Reply:
        data = bson.encode({**command, "$db": command.get("$db", DATABASE)})
        self._socket.sendall(struct.pack("<iiiiIB", 21 + len(data), 1, 0, 2013, 0, 0) + data)
        [size] = struct.unpack("<i", self._file.read(4))
        options = bson.CodecOptions(datetime_conversion=bson.DatetimeConversion.DATETIME_AUTO)
        return bson.decode(self._file.read(size - 4)[17:], options)

    def run_to_end(self, command: Command) -> Reply:
        """Run a command, and merge all of its cursor's batches into the first."""
        reply = self.run(command)
        cursor = reply.get("cursor", {})
        session = {
            key: command[key] for key in ("lsid", "txnNumber", "autocommit") if key in command
        }
        while cursor.get("id"):
            more = self.run(
                {
                    "getMore": cursor["id"],
                    "collection": cursor["ns"].partition(".")[2],
                    **session,
                }
            )
            if not more["ok"]:
                return more
            cursor["firstBatch"] += more["cursor"]["nextBatch"]
            cursor["id"] = more["cursor"]["id"]
        return reply

    def names(self) -> list[str]:
        reply = self.run({"listCollections": 1, "nameOnly": True})
        return sorted(entry["name"] for entry in reply["cursor"]["firstBatch"])

    def contents(self, *, sort_fields: bool = False) -> dict[str, list[bytes]]:
        """Return the documents in each collection."""
        contents = {}
        for name in self.names():
            documents = self.run_to_end({"find": name})["cursor"]["firstBatch"]
            contents[name] = sorted(
                map(_bytes, _sorted(documents) if sort_fields else documents)
            )
        return contents

    def reset(self, documents: list[dict[str, Any]]) -> None:
        commands = [{"drop": name} for name in self.names() if name != "c"]
        commands += [{"create": "c"}, {"delete": "c", "deletes": [{"q": {}, "limit": 0}]}]
        commands += [{"insert": "c", "documents": documents}] * bool(documents)
        for command in commands:
            reply = self.run(command)
            assert (reply["ok"], reply.get("writeErrors")) == (1, None), reply


@contextlib.contextmanager
def running_mongod(directory: Path) -> Iterator[Connection]:
    """Start a one-node replica set, and yield a connection to it."""
    port = find_port()
    arguments = ["mongod", f"--dbpath={directory}", f"--port={port}", "--bind_ip=127.0.0.1"]
    arguments += ["--replSet=test", "--nounixsocket", "--wiredTigerCacheSizeGB=0.25"]
    server = subprocess.Popen(arguments, stdout=subprocess.DEVNULL)
    try:
        deadline_s = time.monotonic() + 120
        while True:
            assert server.poll() is None, "mongod exited"
            assert time.monotonic() < deadline_s
            with contextlib.suppress(ConnectionRefusedError):
                connection = Connection(port)
                break
            time.sleep(0.1)
        with contextlib.closing(connection):
            config = {"_id": "test", "members": [{"_id": 0, "host": f"127.0.0.1:{port}"}]}
            assert connection.run({"replSetInitiate": config, "$db": "admin"})["ok"]
            while not connection.run({"hello": 1})["isWritablePrimary"]:
                assert time.monotonic() < deadline_s
                time.sleep(0.1)
            # The default, majority, would wait for the journal after every write.
            default = {
                "setDefaultRWConcern": 1,
                "defaultWriteConcern": {"w": 1},
                "$db": "admin",
            }
            assert connection.run(default)["ok"]
            yield connection
    finally:
        server.kill()
        server.wait()


def _masked(value: Any) -> Any:
    """Mask generated IDs and times, and sort the items of any field named ``set``."""
    if isinstance(value, list):
        return [*map(_masked, value)]
    if value in ({"": bson.MinKey()}, {"": bson.MaxKey()}):
        return value[""]  # a bug in mongod 8.3 wraps these values after $mergeObjects
    if isinstance(value, dict):
        fields = {name: _masked(field) for name, field in value.items()}
        fields |= {name: "generated" for name in ("uuid", "atClusterTime") if name in fields}
        return (
            {**fields, "set": sorted(fields["set"], key=_bytes)} if "set" in fields else fields
        )
    if isinstance(value, bson.ObjectId) and value != OBJECT_ID:
        return "generated"
    if isinstance(value, float) and value != value:
        return float("nan")  # the sign of NaN depends on the CPU
    return "now" if isinstance(value, datetime) and value.year > 2024 else value


def _sorted(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _sorted(value[name]) for name in sorted(value)}
    return [*map(_sorted, value)] if isinstance(value, list) else value


def _upserts_in_random_order(command: Command, reply: Reply) -> bool:
    """Return whether an upsert copied several query fields, whose order in mongod is random."""
    queries = [command["updates"][each["index"]]["q"] for each in reply.get("upserted", ())]
    return any(
        len(set(query) - {"_id"}) > 1 or {"$and", "$or"} & set(query) for query in queries
    )


def _bytes(value: Any) -> bytes:
    return bson.encode({"": _masked(value)})


def comparable(command: Command, reply: Reply) -> dict[str, bytes]:
    """Return a reply without its messages and replication metadata, which may differ."""
    fields = {name: value for name, value in reply.items() if name not in _IGNORED}
    if "writeErrors" in fields:
        fields["writeErrors"] = [{**error, "errmsg": ""} for error in fields["writeErrors"]]
    if "cursor" in fields:
        cursor = fields["cursor"] = dict(sorted(fields["cursor"].items()))
        stages = [next(iter(stage)) for stage in command.get("pipeline", ())]
        is_grouped = "$group" in stages and "$sort" not in stages[stages.index("$group") :]
        if is_grouped or "listCollections" in command:
            cursor["firstBatch"] = sorted(cursor["firstBatch"], key=_bytes)
    return {name: _bytes(value) for name, value in fields.items()}


def is_rejection(reply: Reply) -> bool:
    return not reply["ok"] and ("is not supported" in reply["errmsg"] or reply["code"] == 59)


def in_id_order(command: Command) -> Command:
    """Add a hint that makes ``mongod`` visit documents in the same order as the front end."""
    name, hint = next(iter(command)), {"hint": {"_id": 1}}
    if name in _ITEMS:
        return {**command, _ITEMS[name]: [{**item, **hint} for item in command[_ITEMS[name]]]}
    return {**command, **hint} if name in ("find", "aggregate") else command


class Comparison:
    """Counts each command as ``same``, ``rejected`` or ``different``.

    A rejected command must leave the data unchanged, and is not sent to ``mongod``.
    """

    def __init__(self, ours: Connection, mongod: Connection) -> None:
        self.ours, self.mongod = ours, mongod
        self.counts: Counter[str] = Counter()
        self.differences: list[str] = []

    def play(self, scenario: Scenario) -> list[str]:
        """Return each command's outcome, stopping once the servers' states may have diverged."""
        self.ours.reset(scenario.documents)
        self.mongod.reset(scenario.documents)
        outcomes, writes = [], 0
        for command in scenario.commands:
            writes += sum(
                len(command.get(name, ())) for name in ("documents", *_ITEMS.values())
            )
            # The natural order matches _id order only until a write, and $or may use the _id index.
            needs_hint = writes > 1 or "lsid" in command or "$or" in repr(command)
            reply = self.ours.run_to_end(command)
            reference = in_id_order(command) if needs_hint else command
            if difference := self._difference(reference, reply):
                self.differences.append(
                    f"documents: {scenario.documents}\ncommand: {command}\n{difference}"
                )
            outcomes.append(
                "different" if difference else "rejected" if is_rejection(reply) else "same"
            )
            has_diverged = is_rejection(reply) and "lsid" in command
            if difference or has_diverged or _upserts_in_random_order(command, reply):
                break
        if sessions := [command["lsid"] for command in scenario.commands if "lsid" in command]:
            self.ours.run({"endSessions": sessions[:1], "$db": "admin"})
            self.mongod.run({"killSessions": sessions[:1], "$db": "admin"})
        self.counts.update(outcomes)
        return outcomes

    def _difference(self, command: Command, ours: Reply) -> str:
        if "readConcern" in command:  # wait until the earlier writes are majority-committed
            nothing = [{"q": {"_id": None}, "limit": 1}]
            self.mongod.run(
                {"delete": "none", "deletes": nothing, "writeConcern": {"w": "majority"}}
            )
        theirs = ours if is_rejection(ours) else self.mongod.run_to_end(command)
        if comparable(command, ours) != comparable(command, theirs):
            return f"ours: {ours}\nmongod: {theirs}"
        if next(iter(command)) in ("find", "aggregate", "count"):
            return ""
        sort_fields = _upserts_in_random_order(command, ours)
        ours, theirs = (
            each.contents(sort_fields=sort_fields) for each in (self.ours, self.mongod)
        )
        return "" if ours == theirs else f"ours: {ours}\nmongod: {theirs}"
