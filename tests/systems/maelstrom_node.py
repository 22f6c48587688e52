"""A Maelstrom node for every workload: ``maelstrom_node.py STYLE WORKLOAD [--alone]``.

All nodes forward requests to n1, which keeps the state. With ``--alone``, each node uses its own
state, which is a bug. STYLE selects how the node reads its standard input.
"""

import asyncio
import itertools
import json
import sys
import threading
from collections import defaultdict
from typing import Any

ME = ""
IDS = itertools.count()
LOCK = threading.Lock()
FORWARDED: dict[int, tuple[str, int]] = {}
VALUES: dict[Any, Any] = {}
LISTS: dict[Any, list[Any]] = defaultdict(list)
WORKLOAD = sys.argv[2]


def transact(micros: list[Any]) -> list[Any]:
    results = []
    for kind, key, value in micros:
        if kind == "append":
            VALUES[key] = [*VALUES.get(key, ()), value]
        elif kind == "w":
            VALUES[key] = value
        results.append([kind, key, VALUES.get(key) if kind == "r" else value])
    return results


def execute(body: dict[str, Any]) -> dict[str, Any]:  # noqa: C901 - one case for each request
    match body:
        case {"type": "echo", "echo": text}:
            return {"echo": text}
        case {"type": "generate"}:
            return {"id": next(IDS)}
        case {"message": value} | {"element": value} | {"delta": value}:
            LISTS[None].append(value)
        case {"type": "read" | "cas", "key": key} if key not in VALUES:
            return {"type": "error", "code": 20}
        case {"type": "read", "key": key}:
            return {"value": VALUES[key]}
        case {"type": "cas", "key": key, "from": old} if VALUES[key] != old:
            return {"type": "error", "code": 22}
        case {"key": key, "value": value} | {"key": key, "to": value}:
            VALUES[key] = value
        case {"type": "read"}:
            added = LISTS[None]
            return {"messages": added, "value": sum(added) if "counter" in WORKLOAD else added}
        case {"txn": micros}:
            return {"txn": transact(micros)}
        case {"type": "send", "key": key, "msg": value}:
            LISTS[key].append([len(LISTS[key]), value])
            return {"offset": len(LISTS[key]) - 1}
        case {"type": "poll", "offsets": offsets}:
            return {"msgs": {key: LISTS[key][start:] for key, start in offsets.items()}}
        case {"type": "commit_offsets", "offsets": offsets}:
            VALUES.update({key: max(end, VALUES.get(key, 0)) for key, end in offsets.items()})
        case {"type": "list_committed_offsets", "keys": keys}:
            return {"offsets": {key: VALUES[key] for key in keys if key in VALUES}}
    return {}


def send(dest: str, body: dict[str, Any]) -> None:
    sys.stdout.write(json.dumps({"src": ME, "dest": dest, "body": body}) + "\n")
    sys.stdout.flush()


def handle(line: str | bytes) -> None:
    global ME
    message = json.loads(line)
    body = message["body"]
    with LOCK:
        ME = body.get("node_id", ME)
        if "in_reply_to" in body:
            client, number = FORWARDED.pop(body["in_reply_to"], ("", 0))
            if client:
                send(client, {**body, "in_reply_to": number})
        elif ME == "n1" or "--alone" in sys.argv or body["type"] in ("init", "topology"):
            reply = {"type": f"{body['type']}_ok", "in_reply_to": body["msg_id"]}
            send(message["src"], reply | execute(body))
        else:
            number = next(IDS)
            FORWARDED[number] = message["src"], body["msg_id"]
            send("n1", {**body, "msg_id": number})


async def read_pipe() -> None:
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    await asyncio.get_running_loop().connect_read_pipe(lambda: protocol, sys.stdin)
    while line := await reader.readline():
        handle(line)


async def read_in_executor() -> None:
    while line := await asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline):
        handle(line)


if __name__ == "__main__":
    match sys.argv[1]:
        case "loop":
            while True:
                handle(input())
        case "threads":
            for request in sys.stdin:
                threading.Thread(target=handle, args=(request,)).start()
        case "pipe":
            asyncio.run(read_pipe())
        case "executor":
            asyncio.run(read_in_executor())
