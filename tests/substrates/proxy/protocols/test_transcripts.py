"""The parser on written transcripts, which are also split and mutated at random."""

from __future__ import annotations

import gc
import random
import tracemalloc

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.substrates.proxy.protocols.base import ParsedCall
from splitbrain.substrates.proxy.protocols.detection import ConnectionParser
from tests.substrates.proxy.protocols import broker_transcripts as brokers
from tests.substrates.proxy.protocols.wiretap import (
    CLIENT,
    SECRET,
    SERVER,
    parse,
    split,
    summary,
)


def pg(*messages: bytes) -> bytes:
    return b"".join(each[:1] + (len(each) + 3).to_bytes(4) + each[1:] for each in messages)


def my(first: int, *payloads: bytes) -> bytes:
    return b"".join(
        len(payload).to_bytes(3, "little") + bytes([number]) + payload
        for number, payload in enumerate(payloads, first)
    )


def dialogue(*turns: bytes, first: int = CLIENT) -> list[tuple[int, bytes]]:
    return [(index % 2, turn) for index, turn in enumerate(turns, first)]


def mysql_login(capabilities: int) -> list[tuple[int, bytes]]:
    """A login with an authentication switch. The server offers all capabilities of MariaDB."""
    greeting = b"\x0a11\0" + bytes(13) + b"\xfe\xff\0\2\0\xff\xff" + bytes(7) + b"\xff" * 4
    flags = (capabilities | 0x200).to_bytes(8, "little")
    response = flags[:4] + bytes(24) + flags[4:] + b"user\0"
    turns = my(0, greeting), my(1, response), my(2, b"\xfeplugin\0"), my(3, b""), my(4, OK)
    return dialogue(*turns, first=SERVER)


SSL_REQUEST = b"\0\0\0\x08\x04\xd2\x16\x2f"
PG_LOGIN = dialogue(SSL_REQUEST, b"N", b"\0\0\0\x09\0\3\0\0\0", pg(b"R\0\0\0\0", b"ZI"))
PG_EXECUTE = pg(b"P\0DELETE FROM t\0\0\0", b"B\0\0\0\0\0\0\0\0", b"E\0\0\0\0\0")
OK, END, CURSOR = b"\0\1\0\2\0\0\0", b"\xfe\0\0\2\0\0\0", b"\xfe\0\0\x42\0\0\0"
GET = b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n"
EXCHANGE = "bytes -> data, writes"
PUSH = "bytes pushed -> data"
TRANSCRIPTS = {
    "postgres": (
        PG_LOGIN
        + dialogue(
            PG_EXECUTE + pg(b"H"),
            pg(b"1", b"2", b"CDELETE 1\0"),
            pg(b"S"),
            pg(b"ZI"),
            PG_EXECUTE * 2 + pg(b"S", b"QBEGIN; UPDATE t SET a = 'x'; COMMIT\0"),
            pg(b"ESERROR\0C40001\0\0", b"ZI", b"CBEGIN\0", b"CUPDATE 2\0", b"CCOMMIT\0", b"ZI"),
        ),
        [
            "DELETE FROM t -> data",
            "COMMIT[DELETE t] -> data, writes",
            *["DELETE FROM t -> error"] * 2,
            "UPDATE t SET a = ?; COMMIT[UPDATE t] -> data, writes",
        ],
    ),
    "postgres with TLS": (
        dialogue(SSL_REQUEST, b"S", b"\x16\3\1", b"\x16\3\3"),
        ["TLS -> data, writes"],
    ),
    "postgres cancellation": (dialogue(b"\0\0\0\x10\x04\xd2\x16\x2e" + bytes(8)), []),
    "mariadb with a cursor and cached metadata": (
        mysql_login(1 << 24 | 1 << 36)
        + dialogue(
            my(0, b"\x16SELECT a FROM t WHERE b = ?"),
            my(1, b"\0\7\0\0\0\1\0\1\0\0\0\0", b"\3def", b"\3def"),
            my(0, b"\x18\7\0\0\0\0\0long") + my(0, b"\x17\7\0\0\0\1\1\0\0\0"),
            my(1, b"\1\0", CURSOR),
            my(0, b"\x1c\7\0\0\0\1\0\0\0"),
            my(1, b"\0\0\1a", END),
            my(0, b"\x19\7\0\0\0") + my(0, b"\3ALTER TABLE t FORCE"),
            my(1, b"\xff\xff\xff\1\1\2\0\0\0\0", OK),
        ),
        [
            "SELECT a FROM t WHERE b = ? -> data",
            "FETCH ? -> data",
            "ALTER TABLE t FORCE -> data, writes",
        ],
    ),
    "redis": (
        dialogue(
            b"*1\r\n$5\r\nMULTI\r\n",
            b"+OK\r\n",
            b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n",
            b"+QUEUED\r\n",
            b"*1\r\n$4\r\nEXEC\r\nGET b\r\n",
            b"*1\r\n:1\r\n>2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nb\r\n_\r\n",
        ),
        ["MULTI[INCR a] -> data, writes", "GET b -> empty", "invalidate -> data"],
    ),
    "websocket": (
        dialogue(
            GET,
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1;x\r\na\r\n0\r\nA: b\r\n\r\n",
            GET.replace(b"Host", b"Upgrade: websocket\r\nHost"),
            b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n\x81\0",
            b"\x81\0",
            b"\x81\0",
        ),
        ["GET /a -> data", "GET /a -> data", PUSH, EXCHANGE],
    ),
    "unknown protocol": (dialogue(b"\1\2", b"\3", b"\0", b"\0"), [EXCHANGE] * 2),
    "AMQP publisher": (dialogue(*brokers.AMQP_PUBLISHER[0]), brokers.AMQP_PUBLISHER[1]),
    "AMQP consumer": (dialogue(*brokers.AMQP_CONSUMER[0]), brokers.AMQP_CONSUMER[1]),
    "mongodb": (dialogue(*brokers.MONGODB[0]), brokers.MONGODB[1]),
    "SMTP": (dialogue(b"220 a\r\n", b"HELO b\r\n", b"250\r\n", first=SERVER), [PUSH, EXCHANGE]),
}
transcripts = st.sampled_from([transcript for transcript, _ in TRANSCRIPTS.values()])
seeds = st.integers(0, 1 << 32).map(random.Random)


@pytest.mark.parametrize("name", TRANSCRIPTS)
@given(rng=seeds)
def test_calls_do_not_depend_on_splitting(name, rng):
    transcript, expected = TRANSCRIPTS[name]
    assert summary(parse(transcript)) == expected
    whole, divided = parse(transcript), parse(split(transcript, rng))
    assert repr(divided) == repr(whole)
    assert SECRET not in repr(whole)
    for one, other in zip(divided, whole, strict=True):
        if one.protocol not in ("bytes", "tls"):
            assert (one.content, one.result) == (other.content, other.result)


@settings(max_examples=500)
@given(transcripts, st.lists(st.binary(max_size=12), min_size=1, max_size=4), seeds)
def test_mutated_transcript_is_forwarded_unchanged(transcript, insertions, rng):
    transcript = list(transcript)
    for insertion in insertions:
        index = rng.randrange(len(transcript))
        side, data = transcript[index]
        start = rng.randrange(len(data) + 1)
        end = start + rng.choice((0, 1, len(insertion)))
        transcript[index] = side, data[:start] + insertion + data[end:] or b"?"
        if rng.random() < 0.2:
            transcript.insert(rng.randrange(len(transcript)), transcript[index])
    parse(transcript)
    parse(split(transcript, rng))


@given(st.lists(st.tuples(st.sampled_from([CLIENT, SERVER]), st.binary(min_size=1))))
def test_random_bytes_are_forwarded_unchanged(transcript):
    parse(transcript)


def parser_after(transcript: list[tuple[int, bytes]]) -> ConnectionParser:
    parser = ConnectionParser()
    for side, data in transcript:
        (parser.from_client, parser.from_server)[side](data)
    return parser


def test_command_complete_is_withheld_until_the_commit():
    parser = parser_after([*PG_LOGIN, (CLIENT, PG_EXECUTE + pg(b"S"))])
    assert not parser.from_server(pg(b"CDELETE 1\0"))
    call, reply = parser.from_server(pg(b"ZI"))
    assert isinstance(call, ParsedCall)
    assert reply == pg(b"CDELETE 1\0", b"ZI")


@pytest.mark.parametrize(
    ("transcript", "start"),
    [
        (dialogue(b"GET a\r\n"), b"$100000000\r\n"),
        (dialogue(GET), b"HTTP/1.1 200 OK\r\nContent-Length: 100000000\r\n\r\n"),
        ([*PG_LOGIN, (CLIENT, pg(b"QTABLE t\0"))], b"D" + (100_000_004).to_bytes(4)),
        (
            dialogue(*brokers.AMQP_LOGIN),
            brokers.methods(2, brokers.Basic.Deliver("tag", 1, False, "", "jobs"))
            + brokers.raw_frame(2, 2, b"\0\x3c\0\0" + (100_000_000).to_bytes(8) + b"\0\0")
            + b"\3\0\2"
            + (100_000_000).to_bytes(4),
        ),
    ],
    ids=["redis", "http", "postgres", "amqp"],
)
def test_large_value_is_not_buffered(transcript, start):
    parser = parser_after([*transcript, (SERVER, start)])
    tracemalloc.start()
    try:
        for _ in range(1000):
            parser.from_server(bytes(100_000))
        assert tracemalloc.get_traced_memory()[1] < 2_000_000
    finally:
        tracemalloc.stop()


def test_content_omits_channels_message_ids_and_frame_sizes():
    requests = (
        brokers.publish(1, "jobs", b"a" * 5000, b"b")
        + brokers.publish(2, "jobs", b"a", b"a" * 4999 + b"b")
        + brokers.publish(2, "jobs", b"a" * 5000, b"c")
    )
    first, same, other = parse(dialogue(*brokers.AMQP_LOGIN, requests))
    assert first.content == same.content != other.content


def test_transaction_spans_connections():
    def on_new_connection(**command):
        request = brokers.command(**command, **brokers.IN_TRANSACTION)
        return parse(dialogue(request, brokers.reply(n=1)))[0]

    assert not on_new_connection(insert="orders", startTransaction=1).may_write
    on_new_connection(update="stock")
    commit = on_new_connection(commitTransaction=1)
    assert summary([commit]) == [
        "commitTransaction[insert orders, update stock] -> data, writes"
    ]


@pytest.mark.parametrize(("name", "end"), [("AMQP consumer", None), ("mongodb", -2)])
def test_long_connection_does_not_accumulate_state(name, end):
    transcript = TRANSCRIPTS[name][0]
    parser = parser_after(transcript[:4])
    tracemalloc.start()
    try:
        for side, data in transcript[4:end] * 200:
            (parser.from_client, parser.from_server)[side](data)
        gc.collect()
        assert tracemalloc.get_traced_memory()[0] < 50_000
    finally:
        tracemalloc.stop()
