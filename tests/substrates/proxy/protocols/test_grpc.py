"""The parser between grpcio's clients and its server."""

from __future__ import annotations

import queue

import pytest

from tests.substrates.proxy.protocols.grpc_bank import open_channel, serve_bank
from tests.substrates.proxy.protocols.wiretap import SECRET, wiretap


@pytest.fixture
def tap():
    with serve_bank() as bank, wiretap(bank.port) as tap:
        yield tap


def test_unary_calls(tap):
    with open_channel(tap.port) as channel:

        def call(method, request=b"a", timeout=30, **metadata):
            rpc = channel.unary_unary(f"/shop.v1.Bank/{method}")
            rpc.future(request, timeout, tuple(metadata.items())).exception()

        call("Charge", SECRET.encode(), traceparent="1")
        call("Charge", SECRET.encode(), 40, traceparent="2")
        call("Charge", b"other")
        call("Read0", b"")
        call("Read1", abort="NOT_FOUND")
        call("GetOrCreate", code="ABORTED")
        call("Store", bytes(3_000_000))
    first, same, other, *_, large = tap.calls
    assert first.content == same.content != other.content
    assert first.result == same.result != other.result
    assert large.content is None
    assert [call.status for call in tap.calls[3:6]] == ["OK", "NOT_FOUND", "ABORTED"]
    assert {(call.protocol, call.may_write) for call in tap.calls} == {("grpc", True)}
    assert tap.take() == [
        *["/shop.v1.Bank/Charge -> data, writes"] * 3,
        "/shop.v1.Bank/Read0 -> empty",
        "/shop.v1.Bank/Read1 -> empty",
        "/shop.v1.Bank/GetOrCreate -> error, writes",
        "/shop.v1.Bank/Store -> data, writes",
    ]


def test_each_message_of_a_stream_is_a_call(tap):
    with open_channel(tap.port) as channel:
        assert list(channel.unary_stream("/Bank/Watch")(b"ab")) == [b"a", b"b"]
        assert tap.take() == [
            "/Bank/Watch -> data",
            "/Bank/Watch receive -> data",
            "/Bank/Watch end -> empty",
        ]

        assert channel.stream_unary("/Bank/Upload")(iter([b"a", b"b"])) == b"2"
        assert [call.has_reply for call in tap.calls] == [False, False, False, True, True]
        assert tap.take() == [
            "/Bank/Upload open -> , writes",
            *["/Bank/Upload send -> , writes"] * 2,
            "/Bank/Upload receive -> data",
            "/Bank/Upload end -> empty",
        ]

        requests = queue.SimpleQueue()
        chat = channel.stream_stream("/Bank/Chat")(iter(requests.get, None), timeout=30)
        chat.initial_metadata()  # the server is reached before the first message
        for message in (b"a", bytes(200_000)):
            requests.put(message)
            assert next(chat) == message
        requests.put(None)
        assert not list(chat)
        assert tap.take() == [
            "/Bank/Chat open -> , writes",
            *["/Bank/Chat send -> , writes", "/Bank/Chat receive -> data"] * 2,
            "/Bank/Chat end -> empty",
        ]
