"""A client program for the stand-in server. An argument selects a typical mistake."""

import json
import socket
import sys

MISTAKE = "".join(sys.argv[1:])
METHODS = {"read": "GET", "write": "PUT", "cas": "POST", "delete": "DELETE"}


def call(address, request):
    fields = {
        "value": request.get("value"),
        "old": request.get("from"),
        "new": request.get("to"),
    }
    body = json.dumps(fields)
    head = (
        f"{METHODS[request['type']]} /{request['key']} HTTP/1.0\r\nContent-Length: {len(body)}"
    )
    with socket.create_connection(tuple(address.split(":"))) as link:
        link.sendall(f"{head}\r\n\r\n{body}".encode())
        head, body = link.makefile().read().split("\n\n")
    return head.split()[1], json.loads(body)


def execute(address, request):
    try:
        status, fields = call(address, request)
    except (OSError, ValueError):
        return {"type": "error", "code": 11 if f"definite-{request['type']}" == MISTAKE else 13}
    if status == "409" and MISTAKE != "ignores-mismatch":
        return {"type": "error", "code": 22, **fields}
    if MISTAKE == "strings" and fields.get("value") is not None:
        return {"value": str(fields["value"])}
    return fields


print(json.dumps({"operations": list(METHODS)}), flush=True)
for line in sys.stdin:
    message = json.loads(line)
    request = message["body"]
    reply = {"type": f"{request['type']}_ok", "in_reply_to": request["msg_id"]}
    if request["type"] == "init":
        address = request["address"]
    else:
        reply |= execute(address, request)
    print(
        json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True
    )
