"""A store that recognizes repeated requests by their IDs, and a client program that retries them.

numbered_store.py server ADDRESS ELECTION_SECONDS
numbered_store.py client OPERATIONS [MISTAKE]
"""

import json
import secrets
import socket
import socketserver
import sys
import threading
import time


def execute(data, request):
    kind, key = request["type"], request["key"]
    if kind == "write":
        data[key] = request["value"]
    elif kind == "increment":
        data[key] = data.get(key, 0) + request["delta"]
    elif kind == "read_counter":
        return {"value": data.get(key, 0)}
    else:
        return {"value": data[key]} if key in data else {"type": "error", "code": 20}
    return {}


def serve(address, election_s):
    data, responses, lock = {}, {}, threading.Lock()
    elected_s = time.monotonic() + float(election_s)

    def respond(request):
        if time.monotonic() < elected_s:
            return {"type": "error", "code": 11}
        if len(responses) % 5 == 4:
            return {"type": "error", "code": 30}
        return execute(data, request)

    class Session(socketserver.StreamRequestHandler):
        def handle(self):
            for request in map(json.loads, self.rfile):
                with lock:
                    if request["id"] not in responses:
                        responses[request["id"]] = respond(request)
                self.wfile.write(json.dumps(responses[request["id"]]).encode() + b"\n")

    host, port = address.split(":")
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer.request_queue_size = 128
    socketserver.ThreadingTCPServer((host, int(port)), Session).serve_forever()


class Client:
    def __init__(self, mistake=""):
        self.mistake = mistake
        self.address = self.link = None

    def handle(self, request):
        if request["type"] == "init":
            if not (self.address and self.mistake == "keeps-address"):
                self.address = tuple(request["address"].split(":"))
        elif request["type"] == "close":
            if self.mistake == "rejects-close":
                return {"type": "error", "code": 10}
            if self.mistake != "keeps-connection":
                self.link = None
        else:
            return self.call({**request, "id": secrets.token_hex(8)})
        return {}

    def call(self, request):
        for _ in range(10):
            try:
                self.link = self.link or socket.create_connection(self.address, 0.15)
                self.link.sendall(json.dumps(request).encode() + b"\n")
                return json.loads(self.link.recv(4096).splitlines()[0])
            except (OSError, IndexError) as error:
                if self.mistake == "keeps-connection" and isinstance(error, TimeoutError):
                    break
                self.link = None
        return {"type": "error", "code": 13}


def run_client(operations, *mistake):
    print(json.dumps({"operations": operations.split(",")}), flush=True)
    client = Client(*mistake)
    for message in map(json.loads, sys.stdin):
        request = message["body"]
        body = {"type": f"{request['type']}_ok", "in_reply_to": request["msg_id"]}
        body |= client.handle(request)
        print(
            json.dumps({"src": message["dest"], "dest": message["src"], "body": body}),
            flush=True,
        )


{"server": serve, "client": run_client}[sys.argv[1]](*sys.argv[2:])
