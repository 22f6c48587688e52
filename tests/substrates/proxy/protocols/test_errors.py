"""Held calls that the proxy answers with an error, between real clients and servers."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import http.server
import json
import queue
import re
import socket
import threading
import time
import urllib.error
import urllib.request

import grpc
import pytest

from splitbrain.substrates.proxy.protocols.http2 import PREFACE
from splitbrain.substrates.proxy.protocols.http2_frames import (
    DATA,
    SETTINGS,
    encode_frame,
    encode_headers,
)
from tests.substrates.proxy.protocols.grpc_bank import open_channel, serve_bank
from tests.substrates.proxy.protocols.live_link import live_link

both_sides = pytest.mark.parametrize("side", ["request", "reply"])


def wait_until(condition) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.server.handled.append(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        if self.path == "/chunked":
            self.send_header("Transfer-Encoding", "chunked")
            body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
        else:
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.path == "/slow":
            time.sleep(0.2)
        self.wfile.write(body)

    do_HEAD = do_POST  # noqa: N815

    def log_message(self, *_) -> None:
        pass


@pytest.fixture
def web():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.handled = []
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            with live_link(server.server_port) as link:
                yield link, server.handled
        finally:
            server.shutdown()


@both_sides
@pytest.mark.parametrize(("method", "size"), [("POST", 5), ("POST", 20_000_000), ("HEAD", 0)])
def test_http_client_gets_the_status_and_can_continue(web, side, method, size):
    link, handled = web
    link.strike(side, f"{method} /b")
    statuses = []
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", link.port)) as connection:
        for path in ("/a", "/b", "/c"):
            connection.request(method, path, bytes(size if path == "/b" else 0))
            with connection.getresponse() as response:
                statuses.append((response.status, response.read()))
    assert statuses == [(200, b""), (503, b""), (200, b"")]
    assert handled == (["/a", "/c"] if side == "request" else ["/a", "/b", "/c"])
    assert link.sides(f"{method} /b") == ["request", "abandoned" if side == "request" else side]
    wait_until(lambda: not link.counts().open)


@pytest.mark.parametrize("path", ["/b", "/slow", "/chunked"])
@pytest.mark.parametrize("size", [1, 1000, 5_000_000])
def test_a_cut_reply_has_its_head_and_only_a_part_of_its_body(web, path, size):
    link, _ = web
    link.strike("reply", f"POST {path}", error="cut")
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", link.port)) as connection:
        connection.request("POST", "/a", b"earlier")
        assert connection.getresponse().read() == b"earlier"
        connection.request("POST", path, bytes(size))
        response = connection.getresponse()
        with pytest.raises(http.client.IncompleteRead) as cut:
            response.read()
    assert response.status == 200
    assert path == "/chunked" or len(cut.value.partial) == size // 2
    wait_until(lambda: not link.counts().open)


@pytest.mark.parametrize("status", ["429", "500", "503", "504"])
def test_urllib_raises_the_status(web, status):
    link, handled = web
    link.strike("request", "POST /a", error=status)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with pytest.raises(urllib.error.HTTPError, match=status) as raised:
        opener.open(f"http://127.0.0.1:{link.port}/a", b"x")
    raised.value.close()
    assert raised.value.headers["Retry-After"] == ("1" if status == "429" else None)
    assert not handled


@both_sides
def test_error_follows_the_earlier_responses_of_a_half_closed_pipeline(web, side):
    link, handled = web
    link.strike(side, "POST /b")
    request = b"POST %b HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody"
    with socket.create_connection(("127.0.0.1", link.port)) as connection:
        connection.sendall(request % b"/slow" + request % b"/b" + request % b"/c")
        connection.shutdown(socket.SHUT_WR)
        received = b"".join(iter(lambda: connection.recv(4096), b""))
    assert re.findall(rb"HTTP/1.1 \d+|body", received) == [
        b"HTTP/1.1 200",
        b"body",
        b"HTTP/1.1 503",
    ]
    assert handled[:2] == (["/slow"] if side == "request" else ["/slow", "/b"])


@pytest.fixture
def bank():
    with serve_bank() as bank, live_link(bank.port) as link:
        yield link, bank.started


@both_sides
def test_grpc_error_leaves_the_rest_of_the_connection_intact(bank, side):
    link, started = bank
    # A window that does not grow would be exhausted by the discarded messages.
    with open_channel(link.port, ("grpc.http2.bdp_probe", 0)) as channel:
        charge = channel.unary_unary("/Bank/Charge")
        link.strike(side, "/Bank/Charge")
        assert charge.future(b"", 30).code() == grpc.StatusCode.UNAVAILABLE
        requests = queue.SimpleQueue()
        chat = channel.stream_stream("/Bank/Chat")(iter(requests.get, None), timeout=30)
        for number, size in enumerate([1, 30_000, 30_000, 30_000, *[3_000_000] * 4]):
            link.strike(side, "/Bank/Charge")
            metadata = [("tag", str(number))]
            assert (
                charge.future(bytes(size), 30, metadata).code() == grpc.StatusCode.UNAVAILABLE
            )
            reply, rpc = charge.with_call(bytes(size), 30, metadata)
            assert (len(reply), dict(rpc.trailing_metadata())) == (size, dict(metadata))
            assert started.count(("Charge", str(number))) == (1 if side == "request" else 2)
            requests.put(b"hello")
            assert next(chat) == b"hello"
        requests.put(None)
        assert not list(chat)
    assert link.counts().connections == 1


def test_proxy_reads_on_after_discarding_a_request_that_filled_its_buffer(bank):
    """A gRPC client adds other frames at random, and forwarding any of them would hide a stall."""
    link, _ = bank
    link.strike("request", "/Bank/Charge", hold_s=0.2)
    headers = {
        b":method": b"POST",
        b":path": b"/Bank/Charge",
        b"content-type": b"application/grpc",
    }
    message = b"\0" + (3_000_000).to_bytes(4) + bytes(3_000_000)
    request = encode_headers(1, list(headers.items()), ends_stream=False) + b"".join(
        encode_frame(DATA, 1, message[start : start + 16_000])
        for start in range(0, len(message), 16_000)
    )
    ping = encode_frame(6, 0, b"any ping")
    with socket.create_connection(("127.0.0.1", link.port), timeout=20) as connection:
        connection.sendall(PREFACE + encode_frame(SETTINGS, 0, b"") + request + ping)
        received = b""
        while b"any ping" not in received:
            data = connection.recv(65536)
            assert data
            received += data
    assert b"error injected by splitbrain" in received


def test_each_status_has_a_grpc_counterpart(bank):
    link, started = bank
    codes = {"429": "RESOURCE_EXHAUSTED", "500": "INTERNAL", "504": "DEADLINE_EXCEEDED"}
    with open_channel(link.port) as channel:
        for status, code in codes.items():
            link.strike("request", "/Bank/Charge", error=status)
            assert channel.unary_unary("/Bank/Charge").future(b"", 30).code().name == code
        assert not started
        link.strike("request", "/Bank/Chat send", error="429")  # too late for a rate limit
        assert list(channel.stream_stream("/Bank/Chat")(iter([b"a", b"b"]))) == [b"a", b"b"]


@pytest.mark.parametrize("ending", ["error", "reset"])
def test_grpc_retry_policy_applies_to_a_failed_reply(bank, ending):
    link, started = bank
    policy = {
        "maxAttempts": 2,
        "initialBackoff": "0.01s",
        "maxBackoff": "0.01s",
        "backoffMultiplier": 1,
        "retryableStatusCodes": ["UNAVAILABLE"],
    }
    config = json.dumps({"methodConfig": [{"name": [{}], "retryPolicy": policy}]})
    link.strike("reply", "/Bank/Charge", ending)
    with open_channel(link.port, ("grpc.service_config", config)) as channel:
        assert channel.unary_unary("/Bank/Charge")(b"a", 30, wait_for_ready=True) == b"a"
    assert len(started) == 2


@pytest.mark.parametrize(
    ("side", "signature", "received"),
    [
        ("request", "/Bank/Chat open", []),
        ("request", "/Bank/Chat send", []),
        ("reply", "/Bank/Chat receive", []),
        ("reply", "/Bank/Chat end", [b"a", b"b"]),
    ],
)
def test_error_ends_a_stream_of_the_asyncio_client(bank, side, signature, received):
    link, _ = bank
    link.strike(side, signature)
    replies = []

    async def chat(channel):
        rpc = channel.stream_stream("/Bank/Chat")(iter([b"a", b"b"]), timeout=30)
        with contextlib.suppress(grpc.RpcError):
            while (reply := await rpc.read()) is not grpc.aio.EOF:
                replies.append(reply)
        return await rpc.code()

    async def main():
        options = [("grpc.enable_http_proxy", 0)]
        async with grpc.aio.insecure_channel(f"127.0.0.1:{link.port}", options) as channel:
            assert await chat(channel) == grpc.StatusCode.UNAVAILABLE
            assert await chat(channel) == grpc.StatusCode.OK

    asyncio.run(main())
    assert replies == [*received, b"a", b"b"]


def test_cancelled_grpc_call_is_abandoned_but_still_arrives_late(bank):
    link, started = bank
    link.strike("request", "/Bank/Charge", "forward", hold_s=0.5)
    with open_channel(link.port) as channel:
        rpc = channel.unary_unary("/Bank/Charge").future(b"a")
        wait_until(lambda: link.sides("/Bank/Charge"))
        rpc.cancel()
        wait_until(lambda: started and len(link.sides("/Bank/Charge")) == 2)
        assert link.sides("/Bank/Charge") == ["request", "abandoned"]
