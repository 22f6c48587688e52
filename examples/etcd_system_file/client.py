"""A client program for etcd's JSON gateway."""

# ruff: noqa: T201

import json
import sys
from base64 import b64decode, b64encode
from http.client import HTTPConnection, HTTPException


def encode(value):
    return b64encode(json.dumps(value).encode()).decode()


def call(connection, method, body):
    connection.request("POST", f"/v3/kv/{method}", json.dumps(body))
    response = json.load(connection.getresponse())
    if "error" in response:
        raise HTTPException(response["error"])
    return response


def execute(connection, request):
    key = encode(request["key"])
    if request["type"] == "write":
        call(connection, "put", {"key": key, "value": encode(request["value"])})
        return {}
    if entries := call(connection, "range", {"key": key}).get("kvs"):
        return {"value": json.loads(b64decode(entries[0]["value"]))}
    return {"type": "error", "code": 20}


print(json.dumps({"operations": ["read", "write"]}), flush=True)
for line in sys.stdin:
    message = json.loads(line)
    request = message["body"]
    reply = {"type": f"{request['type']}_ok", "in_reply_to": request["msg_id"]}
    try:
        if request["type"] == "init":
            connection = HTTPConnection(request["address"])
        else:
            reply |= execute(connection, request)
    except (OSError, ValueError, HTTPException) as error:
        connection.close()
        # A read changes nothing, and a refused connection sends nothing.
        is_definite = request["type"] == "read" or isinstance(error, ConnectionRefusedError)
        reply |= {"type": "error", "code": 11 if is_definite else 13, "text": str(error)}
    message = {"src": message["dest"], "dest": message["src"], "body": reply}
    print(json.dumps(message), flush=True)
