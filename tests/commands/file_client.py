"""A client program that stores its data in a file, which it locks unless --racy is given."""

import contextlib
import fcntl
import json
import os
import sys
import time

RACY = "--racy" in sys.argv


@contextlib.contextmanager
def open_data(path):
    """Yield the file's data, and write it back on exit."""
    with open(f"{path}.lock", "w") as lock:
        if not RACY:
            fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            with open(path) as file:
                data = json.load(file)
        except FileNotFoundError:
            data = {}
        time.sleep(0.003 if RACY else 0)
        yield data
        with open(f"{path}.{os.getpid()}", "w") as file:
            json.dump(data, file)
        os.replace(file.name, path)


def execute_on_object(data, body):
    kind, key = body["type"], body["key"]
    if kind == "read_counter":
        return {"value": data.get(key, 0)}
    if kind == "dequeue":
        return {"value": data[key].pop(0)} if data.get(key) else {"type": "error", "code": 20}
    if kind == "enqueue":
        data.setdefault(key, []).append(body["value"])
    else:
        data[key] = data.get(key, 0) + body["delta"] * (1 if kind == "increment" else -1)
    return {}


def execute(data, body):
    kind, key = body["type"], body.get("key")
    if kind == "write":
        data[key] = body["value"]
    elif kind == "txn":
        for micro in body["txn"]:
            if micro[0] == "append":
                data.setdefault(micro[1], []).append(micro[2])
            else:
                micro[2] = list(data.get(micro[1]) or []) or None
        return {"txn": body["txn"]}
    elif kind == "cas" and body["from"] is None and key not in data:
        data[key] = body["to"]
    elif key not in data:
        return {"type": "error", "code": 20}
    elif kind == "read":
        return {"value": data[key]}
    elif kind == "delete":
        del data[key]
    elif kind == "cas":
        if data[key] != body["from"]:
            return {"type": "error", "code": 22, "value": data[key]}
        data[key] = body["to"]
    return {}


path = None
for line in sys.stdin:
    message = json.loads(line)
    request = message["body"]
    reply = {"type": f"{request['type']}_ok", "in_reply_to": request["msg_id"]}
    if request["type"] == "init":
        path = request["address"]
    else:
        with open_data(path) as state:
            is_plain = request["type"] in ("read", "write", "cas", "delete", "txn")
            reply.update((execute if is_plain else execute_on_object)(state, request))
    print(
        json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True
    )
