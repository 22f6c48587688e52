"""HTTP/2 on written transcripts, which are also split and mutated, and between real programs."""

from __future__ import annotations

import random
import shutil
import subprocess
import tracemalloc

import hpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.substrates.proxy.protocols.base import Cancellation, ParsedCall
from splitbrain.substrates.proxy.protocols.http2 import PREFACE
from tests.substrates.proxy.protocols.live_link import live_link
from tests.substrates.proxy.protocols.wiretap import (
    CLIENT,
    SERVER,
    TimedParser,
    parse,
    split,
    summary,
)

END, END_HEADERS, PADDED, PRIORITY = 1, 4, 8, 32
GRPC = {"content-type": "application/grpc+proto"}


def frame(kind: int, stream: int, payload: bytes = b"", flags: int = 0) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def data(stream: int, payload: bytes, flags: int = 0) -> bytes:
    return frame(0, stream, payload, flags)


def message(payload: bytes) -> bytes:
    return len(payload).to_bytes(5) + payload


def reset(stream: int) -> bytes:
    return frame(3, stream, (8).to_bytes(4))


SETTINGS = frame(4, 0, b"\0\3\0\0\0\x64")


class Peers:
    """Writes the headers of one connection."""

    def __init__(self) -> None:
        self.client, self.server = hpack.Encoder(), hpack.Encoder()

    def request(self, stream, method, path, headers=GRPC, flags=0) -> bytes:
        block = self.client.encode({":method": method, ":path": path, **headers})
        return frame(1, stream, block, flags | END_HEADERS)

    def response(self, stream, status=200, headers=GRPC, flags=0) -> bytes:
        block = self.server.encode({":status": status, **headers})
        return frame(1, stream, block, flags | END_HEADERS)

    def trailers(self, stream, code=0) -> bytes:
        return frame(1, stream, self.server.encode({"grpc-status": code}), END | END_HEADERS)


def plain_http():
    peers = Peers()
    peers.client.header_table_size = 100
    block = peers.client.encode({":method": "PUT", ":path": "/orders/17?a=b", "date": "1"})
    put = frame(1, 1, b"\2" + bytes(5) + block[:4] + b"\0\0", PADDED | PRIORITY)
    put += frame(9, 1, block[4:9]) + frame(9, 1, block[9:], END_HEADERS)
    get = peers.request(3, "GET", "/a", {}, END)
    return [
        (SERVER, SETTINGS),
        (CLIENT, PREFACE + SETTINGS + put + get + data(1, b"\1body\0", PADDED | END)),
        (SERVER, peers.response(1, 103, {}) + peers.response(3, 404, {}, END)),
        (SERVER, peers.response(1, 201, {}) + data(1, b"done", END)),
        (CLIENT, peers.request(5, "POST", "/feed", {})),
        (CLIENT, None),
        (CLIENT, data(5, b"pay") + data(5, b"", END)),
    ]


def upgrade():
    peers = Peers()
    return [
        (CLIENT, b"GET /a HTTP/1.1\r\nHost: a\r\nUpgrade: h2c\r\n\r\n"),
        (SERVER, b"HTTP/1.1 101 OK\r\nUpgrade: h2c\r\n\r\n" + SETTINGS),
        (SERVER, peers.response(1, 500, {}, END)),
        (CLIENT, PREFACE + SETTINGS + peers.request(3, "POST", "/b", {}, END)),
        (SERVER, reset(3)),
    ]


def interleaved_grpc():
    peers, long = Peers(), message(bytes(40_000))
    return [
        (CLIENT, PREFACE + SETTINGS + peers.request(1, "POST", "/a.B/Put")),
        (CLIENT, data(1, message(b"abc")[:2]) + peers.request(3, "POST", "/a.B/Upload")),
        (CLIENT, data(3, long[:9]) + data(1, message(b"abc")[2:]) + data(1, b"", END)),
        (CLIENT, data(3, long[9:] + message(b"")) + peers.request(5, "POST", "/a.B/Watch")),
        (CLIENT, data(5, message(b"k"), END)),
        (SERVER, SETTINGS + peers.response(1) + peers.response(5) + data(5, message(b"1"))),
        (SERVER, data(1, message(b"ok")) + peers.trailers(1)),
        (SERVER, None),
        (SERVER, data(5, message(b"2") + message(b"")) + peers.trailers(5, 14)),
    ]


def late_unary_request():
    peers = Peers()
    return [
        (CLIENT, PREFACE + SETTINGS + peers.request(1, "POST", "/a.B/Put")),
        (CLIENT, None),
        (CLIENT, data(1, message(b"abc"), END)),
        (SERVER, SETTINGS + peers.response(1) + data(1, message(b"ok")) + peers.trailers(1)),
    ]


def cancellations():
    peers = Peers()
    calls = b"".join(
        peers.request(stream, "POST", "/a.B/Put") + data(stream, message(b""), END)
        for stream in (1, 3, 5, 7)
    )
    return [
        (CLIENT, PREFACE + SETTINGS + calls + reset(1)),
        (SERVER, SETTINGS + frame(7, 0, (5).to_bytes(4) + bytes(4))),
        (SERVER, peers.response(1, 200, GRPC | {"grpc-status": 0}, END) + reset(3)),
        (SERVER, peers.response(5, 502, {}) + data(5, b"<html>", END)),
    ]


def http1_bodies():
    head = b"POST /rpc HTTP/1.1\r\nHost: a\r\n"
    chunked = b"Transfer-Encoding: chunked\r\n\r\n2\r\npi\r\n2\r\nng\r\n0\r\n\r\n"
    return [
        (CLIENT, head + b"Date: 1\r\nContent-Length: 4\r\n\r\nping"),
        (SERVER, b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nping"),
        (CLIENT, head + b"Date: 2\r\n" + chunked),
        (SERVER, b"HTTP/1.1 200 OK\r\n" + chunked),
        (CLIENT, head + b"X-Amz-Target: Put\r\n" + chunked),
        (SERVER, b"HTTP/1.1 204 OK\r\n\r\n"),
        (CLIENT, head + chunked[:-5]),
        (CLIENT, None),
        (CLIENT, b"3\r\npay\r\n"),
        (SERVER, b"HTTP/1.0 200 OK\r\n\r\nuntil the end"),
    ]


TRANSCRIPTS = {
    plain_http: [
        "PUT /orders/? -> data, writes",
        "GET /a -> empty",
        "POST /feed -> , writes",
        "POST /feed send -> , writes",
    ],
    upgrade: ["GET /a -> error", "POST /b -> error, writes"],
    interleaved_grpc: [
        "/a.B/Put -> data, writes",
        "/a.B/Upload -> , writes",
        "/a.B/Upload send -> , writes",
        "/a.B/Watch -> data",
        "/a.B/Watch receive -> data",
        "/a.B/Watch receive -> empty",
        "/a.B/Watch end -> error",
    ],
    late_unary_request: ["/a.B/Put open -> , writes", "/a.B/Put -> data, writes"],
    cancellations: [f"/a.B/Put -> {outcome}, writes" for outcome in ("", "error", "error", "")],
    http1_bodies: ["POST /rpc -> data, writes"] * 4 + ["POST /rpc send -> , writes"],
}
seeds = st.integers(0, 1 << 32).map(random.Random)


def values(calls):
    return [(call.content, call.result) for call in calls]


@pytest.mark.parametrize("write", TRANSCRIPTS)
@settings(max_examples=30)
@given(rng=seeds)
def test_calls_and_their_values_do_not_depend_on_splitting(write, rng):
    whole, divided = parse(write()), parse(split(write(), rng))
    assert summary(whole) == TRANSCRIPTS[write]
    assert (repr(divided), values(divided)) == (repr(whole), values(whole))


def test_content_has_the_values_that_select_an_operation():
    assert values(parse(plain_http()))[0] == (b"/orders/17?a=b\n\nbody", b"201\ndone")
    assert values(parse(http1_bodies())) == [
        *[(b"/rpc\n\nping", b"200\nping")] * 2,
        (b"/rpc\nx-amz-target: Put\n\nping", b"204\n"),
        (None, b"200\nuntil the end"),
        (b"/rpc\n\npay", None),
    ]


def test_cancelled_and_refused_calls_do_not_stay_pending():
    parser = TimedParser()
    parts = [part for event in cancellations() for part in parser.feed(*event)]
    assert [part.call.stream_id for part in parts if isinstance(part, Cancellation)] == [1, 7]


def test_unary_reply_is_marked_before_its_headers():
    peers, parser = Peers(), TimedParser()
    parser.feed(SERVER, SETTINGS)
    parser.feed(CLIENT, PREFACE + peers.request(1, "POST", "/a.B/Put") + data(1, bytes(5), END))
    reply = [peers.response(1), data(1, message(b"ok")), peers.trailers(1)]
    call, *forwarded = (part for each in reply for part in parser.feed(SERVER, each))
    assert isinstance(call, ParsedCall)
    assert forwarded == reply


@settings(max_examples=300)
@given(st.sampled_from(list(TRANSCRIPTS)), st.lists(st.binary(max_size=4), max_size=3), seeds)
def test_mutated_transcript_is_forwarded_unchanged(write, insertions, rng):
    transcript = write()
    for insertion in insertions:
        index = rng.randrange(len(transcript))
        side, sent = transcript[index]
        if sent:
            start = rng.randrange(min(len(sent), 200))
            end = start + rng.choice((0, len(insertion), len(insertion)))
            transcript[index] = side, sent[:start] + insertion + sent[end:]
        event = rng.choice([(side, None), transcript[index]])
        transcript.insert(rng.randrange(len(transcript)), event)
    parse(transcript)
    parse(split(transcript, rng))


def test_memory_does_not_grow_with_calls_or_message_sizes():
    peers, parser = Peers(), TimedParser()
    parser.feed(SERVER, SETTINGS)
    parser.feed(
        CLIENT, PREFACE + peers.request(1, "POST", "/a.B/Put") + data(1, b"\0" + b"\7" * 4)
    )
    tracemalloc.start()
    try:
        for stream in range(3, 1000, 2):
            parser.feed(CLIENT, data(1, bytes(16_000)))
            parser.feed(CLIENT, peers.request(stream, "POST", "/a.B/Put"))
            parser.feed(CLIENT, data(stream, message(bytes(5000)), END))
            parser.feed(SERVER, peers.response(stream) + peers.trailers(stream))
            parser.feed(CLIENT, None)
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()


NODE_SERVER = """
let count = 0;
const server = require("http2").createServer((request, response) => {
  const number = ++count;
  request.resume().on("end", () => response.end(`${number} `));
});
server.listen(0, "127.0.0.1", () => console.log(server.address().port));
"""


@pytest.mark.processes
@pytest.mark.parametrize("side", ["request", "reply"])
def test_curl_gets_an_error_from_a_node_server(side):
    if not (shutil.which("node") and shutil.which("curl")):
        pytest.skip("needs node and curl")

    def post(body: bytes) -> bytes:
        command = ["curl", "-sS", "--http2-prior-knowledge", "--noproxy", "*", "-m", "30"]
        command += ["-w", "%{http_code}", "--data-binary", "@-", f"127.0.0.1:{link.port}/a/17"]
        return subprocess.run(command, input=body, stdout=subprocess.PIPE, check=True).stdout

    with subprocess.Popen(["node", "-e", NODE_SERVER], stdout=subprocess.PIPE) as server:
        try:
            with live_link(int(server.stdout.readline())) as link:
                for body in (b"a", bytes(3_000_000)):
                    link.strike(side, "POST /a/?")
                    assert post(body) == b"503"
                assert post(b"a") == (b"1 200" if side == "request" else b"3 200")
        finally:
            server.kill()
