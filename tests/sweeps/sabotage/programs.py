"""The programs of a generated application: ``python -m sabotage.programs ROLE DESIGN TWIN PORT``.

``shop`` charges an order in a ledger, and retries the charge. That is correct only if the twin is
``idempotent``. The ledger is a server or the program ``bank``. ``metrics`` receives telemetry.
"""

import asyncio
import contextlib
import itertools
import json
import os
import socketserver
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from .designs import Design
from .ledgers import LEDGERS, Rpc, Unavailable

TRIES = 4


class Client:
    """Calls the ledger, and reconnects after an error. Threads take turns."""

    def __init__(self, design, twin, url, bank_url):
        self.design, self.url, self.bank_url = design, url, bank_url
        self.is_idempotent = twin == "idempotent"
        self.reuses_connection = design.choose("reuse", [True, True, False])
        self.ledger, self.lock = None, threading.Lock()

    def open(self):
        kind = LEDGERS[self.design.protocol]
        return kind(self.url, self.design.spelling, self.is_idempotent)

    def close(self):
        ledger, self.ledger = self.ledger, None
        if ledger is not None:
            with contextlib.suppress(*ledger.connection_errors):
                ledger.close()

    def call(self, method, *arguments):
        with self.lock:
            try:
                ledger = self.ledger = self.ledger or self.open()
            except Exception as error:
                raise ConnectionError(error) from error
            try:
                result = getattr(ledger, method)(*arguments)
            except Unavailable:
                self.close()
                raise
            except ledger.connection_errors as error:
                self.close()
                raise ConnectionError(error) from error
            if not self.reuses_connection:
                self.close()
            return result

    def add(self, kind, key):
        retried = Unavailable if self.design.way == "status" else ConnectionError
        for _ in range(TRIES - 1):
            with contextlib.suppress(retried):
                return self.call("add", kind, key)
        return self.call("add", kind, key)

    def order(self):
        if self.design.way != "eighth":
            self.add("charge", "order")
            return
        are_equal = self.design.choose("equal quotes", [True, False])
        for number in range(1, 11):
            if number == 8:
                self.add("charge", "order")
            else:
                self.add("quote", "item" if are_equal else f"item{number}")

    def charges(self):
        if self.design.protocol == "amqp":
            with contextlib.closing(Rpc(self.bank_url, "", False)) as bank:
                return bank.charges()
        return self.call("charges")


def in_background(function):
    threading.Thread(target=function, daemon=True).start()


def serve_http(port, respond):
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            self.reply(dict(parse_qsl(urlsplit(self.path).query, keep_blank_values=True)))

        def do_POST(self):
            self.reply(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))

        def reply(self, message):
            try:
                status, body = 200, json.dumps(respond(message)).encode()
            except (ConnectionError, Unavailable):
                status, body = 502, b"null"
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    ThreadingHTTPServer(("127.0.0.1", port), Handler).serve_forever()


def serve_lines(port, respond):
    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            for line in self.rfile:
                _, kind, key = line.decode().rstrip("\n").split(" ")
                self.wfile.write(b"%d\n" % respond({"kind": kind, "key": key}))

    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer(("127.0.0.1", port), Handler).serve_forever()


def serve_grpc(port, respond):
    import grpc

    def call(request, _):
        return b"%d" % respond(json.loads(request))

    def talk(requests, context):
        return (call(request, context) for request in requests)

    methods = {
        "Call": grpc.unary_unary_rpc_method_handler(call),
        "Talk": grpc.stream_stream_rpc_method_handler(talk),
    }
    handler = grpc.method_handlers_generic_handler("bank.Bank", methods)
    server = grpc.server(ThreadPoolExecutor(8), [handler])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


def run_bank(client, port):
    entries = []

    def respond(message):
        if message["kind"] == "count":
            return sum(entry["kind"] == "charge" for entry in entries)
        if not (client.is_idempotent and message in entries):
            entries.append(message)
            if path := os.environ.get("ENTRIES"):
                with open(path, "a") as file:
                    print(json.dumps(message), file=file)
        return 0

    async def on_delivery(delivery):
        respond(json.loads(delivery.body))
        await delivery.channel.basic_ack(delivery.delivery.delivery_tag)

    protocol = client.design.protocol
    if protocol == "amqp":
        broker = client.open()
        broker.loop.run_until_complete(broker.channel.basic_consume("ledger", on_delivery))
        in_background(lambda: broker.loop.run_until_complete(asyncio.Event().wait()))
    servers = {"grpc": serve_grpc, "stream": serve_grpc, "lines": serve_lines}
    servers.get(protocol, serve_http)(port, respond)


def run_shop(client, port):
    design, has_order = client.design, threading.Event()

    def beat():
        if design.traffic == "late":
            has_order.wait()
        varying = design.choose("varying", [itertools.count(), iter(time.monotonic, None)])
        while True:
            key = str(next(varying)) if design.traffic == "counter" else "shop"
            with contextlib.suppress(ConnectionError, Unavailable):
                client.call("add", "ping", key)
            time.sleep(design.choose("heartbeat", [0.15, 0.25, 0.7]))

    def report():
        while True:
            time.sleep(design.choose("telemetry", [2, 3, 4]))
            metrics = Rpc(os.environ["METRICS"], "", False)
            with (
                contextlib.closing(metrics),
                contextlib.suppress(Unavailable, *Rpc.connection_errors),
            ):
                metrics.add("uptime", str(time.monotonic()))

    def order_later():
        time.sleep(0.05)
        client.order()

    def respond(message):
        if message["kind"] == "count":
            return client.charges()
        has_order.set()
        if message["kind"] == "order" and design.way == "background":
            in_background(order_later)
        elif message["kind"] == "order":
            client.order()
        return 0

    if design.traffic != "none":
        in_background(report if design.traffic == "telemetry" else beat)
    serve_http(port, respond)


def main(role, design, twin, port="0"):
    urls = os.environ.get("LEDGER"), os.environ.get("BANK")
    client = Client(Design.parse(design), twin, *urls)
    if role == "setup":
        client.call("create")
        client.close()
    elif role == "bank":
        run_bank(client, int(port))
    elif role == "shop":
        run_shop(client, int(port))
    else:
        serve_http(int(port), lambda _: 0)


if __name__ == "__main__":
    main(*sys.argv[1:])
