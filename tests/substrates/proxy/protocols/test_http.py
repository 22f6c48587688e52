"""The parser between real HTTP clients and a real server."""

from __future__ import annotations

import contextlib
import http.client
import http.server
import socket
import ssl
import threading

import pytest

from tests.certificates import certificate
from tests.substrates.proxy.protocols.wiretap import CLIENT, SECRET, SERVER, wiretap

httpx = pytest.importorskip("httpx2", reason="pip install -e .[dev]")


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.server.handled += 1
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if "Transfer-Encoding" in self.headers:
            while self.rfile.readline() != b"0\r\n":
                pass
            self.rfile.readline()
        self.send_response(int(self.headers.get("Status", 200)))
        if self.path == "/events":
            self.send_header("Connection", "close")
        else:
            self.send_header("Content-Length", "5")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(b"data\n")
        if self.path == "/events":
            self.rfile.read()  # the stream stays open until the client has read the event

    do_GET = do_HEAD = do_POST  # noqa: N815

    def log_message(self, *_) -> None:
        pass


@pytest.fixture
def server():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.handled = 0
        server.handle_error = lambda *_: None
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def tap(server):
    with wiretap(server.server_port) as tap:
        yield tap


def test_requests_on_one_connection(tap):
    address = f"http://127.0.0.1:{tap.port}"
    with httpx.Client(base_url=address, auth=("a", SECRET), trust_env=False) as client:
        client.post(f"/orders/17?token={SECRET}", content=iter([b"a", SECRET.encode()]))
        client.head("/orders")
        client.get(f"/users/{SECRET}@example.com", headers={"Status": "404"})
        client.post("/charges", content=bytes(3_000_000), headers={"Status": "503"})
        with client.stream("GET", "/events") as response:
            assert next(response.iter_lines()) == "data"
    assert [call.status for call in tap.calls] == ["200", "200", "404", "503", "200"]
    assert tap.take() == [
        "POST /orders/? -> data, writes",
        "HEAD /orders -> data",
        "GET /users/? -> empty",
        "POST /charges -> error, writes",
        "GET /events -> data",
    ]


def test_expect_continue_and_pipelining(tap):
    with socket.create_connection(("127.0.0.1", tap.port)) as connection:
        head = (
            b"POST /a HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n"
        )
        connection.sendall(head)
        assert connection.recv(4096).startswith(b"HTTP/1.1 100")
        assert not tap.calls[0].outcome
        connection.sendall(b"xHEAD /b HTTP/1.1\r\nHost: a\r\n\r\nGET /c HTTP/1.0\r\n\r\n")
        while connection.recv(4096):
            pass
    assert tap.take() == ["POST /a -> data, writes", "HEAD /b -> data", "GET /c -> data"]


@pytest.mark.parametrize("side", [CLIENT, SERVER])
def test_handler_has_run_only_at_the_reply_mark(tap, server, side):
    def order() -> None:
        connection.request("POST", "/orders")
        connection.getresponse()

    tap.reset_at = (side, "POST")
    connection = http.client.HTTPConnection("127.0.0.1", tap.port)
    with contextlib.closing(connection), pytest.raises(ConnectionError):
        order()
    assert server.handled == side


def test_tls_falls_back_to_exchanges(tap, server, tmp_path):
    public, private = certificate(tmp_path, "server")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(public, private)
    server.get_request = lambda: (context.wrap_socket(server.socket.accept()[0], True), ("", 0))
    trust = ssl.create_default_context(cafile=public)
    connection = http.client.HTTPSConnection("127.0.0.1", tap.port, context=trust)
    with contextlib.closing(connection):
        connection.request("GET", "/")
        assert connection.getresponse().read() == b"data\n"
    assert {(call.protocol, call.signature) for call in tap.calls} == {("tls", "TLS")}
