"""Conversations in AMQP and MongoDB's protocol, with what common clients rarely send."""

from __future__ import annotations

import struct
import zlib

from pamqp import body, commands, frame, header

from tests.substrates.proxy.protocols.wiretap import SECRET

Basic, Channel, Queue, Tx = commands.Basic, commands.Channel, commands.Queue, commands.Tx
VALUE = SECRET.encode()


def methods(channel: int, *frames) -> bytes:
    return b"".join(frame.marshal(each, channel) for each in frames)


def raw_frame(kind: int, channel: int, payload: bytes) -> bytes:
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"


def message(channel: int, method, *pieces: bytes) -> bytes:
    properties = Basic.Properties(headers={"key": SECRET}, message_id=f"id-{channel}")
    start = header.ContentHeader(0, sum(map(len, pieces)), properties)
    return methods(channel, method, start, *map(body.ContentBody, pieces))


def publish(channel: int, key: str, *pieces: bytes) -> bytes:
    return message(channel, Basic.Publish(routing_key=key, mandatory=True), *pieces)


AMQP_LOGIN = [
    b"AMQP\0\0\x09\1",
    methods(0, commands.Connection.Start()),
    methods(0, commands.Connection.StartOk(response=f"\0{SECRET}\0{SECRET}"))
    + methods(1, Channel.Open(), commands.Confirm.Select())
    + methods(2, Channel.Open()),
    methods(1, Channel.OpenOk(), commands.Confirm.SelectOk()) + methods(2, Channel.OpenOk()),
]
_LAST_FRAME = methods(1, body.ContentBody(VALUE))
AMQP_PUBLISHER = (
    [
        *AMQP_LOGIN,
        publish(1, "a", VALUE, VALUE).removesuffix(_LAST_FRAME)
        + publish(2, "unconfirmed")
        + raw_frame(8, 0, b"")
        + _LAST_FRAME
        + b"".join(publish(1, key, VALUE) for key in "bcde"),
        message(1, Basic.Return(312, "NO_ROUTE", "", "b"), VALUE)
        + message(2, Basic.Return(312, "NO_ROUTE", "", "unconfirmed"))
        + methods(
            1, Basic.Nack(4), Basic.Ack(3, multiple=True), Channel.Close(406, SECRET, 0, 0)
        ),
        methods(1, Channel.CloseOk(), Channel.Open())
        + publish(1, "reopened")
        + raw_frame(1, 2, b"\0\x1e\0\x0a" + VALUE)
        + raw_frame(1, 2, b"\0\x32\0\x0a\0\0\1q\2\0\0\0\3\1\xff?")  # an invalid field table
        + methods(2, Queue.Delete(queue="q", nowait=True)),
        methods(0, commands.Connection.Close(540, SECRET, 0, 0)),
    ],
    [
        "publish unconfirmed -> , writes",
        "publish a -> data, writes",
        "publish b -> error",
        "publish c -> data, writes",
        "publish d -> error, writes",
        "publish e -> error, writes",
        "return unconfirmed -> error",
        "publish reopened -> , writes",
        "method 30.10 -> , writes",
        "queue.declare q -> error, writes",
        "queue.delete q -> , writes",
    ],
)
AMQP_CONSUMER = (
    [
        *AMQP_LOGIN,
        methods(
            2,
            Tx.Select(),
            Basic.Consume(queue="jobs", consumer_tag=SECRET, nowait=True),
            Basic.Get(queue="mail-17"),
        ),
        methods(2, Tx.SelectOk())
        + message(2, Basic.Deliver(SECRET, 1, False, "", "jobs"), VALUE)
        + message(2, Basic.GetOk(2, False, "", "mail-17", 0), VALUE),
        methods(2, Basic.Ack(0, multiple=True)) + publish(2, "done") + methods(2, Tx.Commit()),
        methods(2, Tx.CommitOk(), Basic.Cancel(SECRET)),
    ],
    [
        "consume jobs -> ",
        "get mail-? -> data",
        "deliver jobs -> data",
        "ack jobs, mail-? -> ",
        "publish done -> ",
        "tx.commit[ack jobs, mail-?, publish done] -> data, writes",
        "cancelled jobs -> data",
    ],
)


def document(**fields) -> bytes:
    """Encode BSON, without the optional pymongo."""
    data = b""
    for name, value in fields.items():
        if isinstance(value, str):
            kind, encoded = 2, struct.pack("<I", len(value) + 1) + value.encode() + b"\0"
        elif isinstance(value, dict):
            kind, encoded = 3, document(**value)
        elif isinstance(value, list):
            kind, encoded = (
                4,
                document(**{str(index): each for index, each in enumerate(value)}),
            )
        else:
            kind, encoded = 16, struct.pack("<i", value)
        data += bytes([kind]) + name.encode() + b"\0" + encoded
    return struct.pack("<I", len(data) + 5) + data + b"\0"


def packet(opcode: int, data: bytes, response_to: int = 0) -> bytes:
    """Return a request with the ID 7, or a reply with the ID 8."""
    identifier = 8 if response_to else 7
    return struct.pack("<IIII", len(data) + 16, identifier, response_to, opcode) + data


def command(flags: int = 0, before: bytes = b"", **fields) -> bytes:
    checksum = b"\1\2\3\4" if flags & 1 else b""
    return packet(
        2013, struct.pack("<I", flags) + before + b"\0" + document(**fields) + checksum
    )


def reply(flags: int = 0, response_to: int = 7, **fields) -> bytes:
    return packet(2013, command(flags, **fields, ok=1)[16:], response_to)


def compressed(compressor: int, request: bytes) -> bytes:
    start = struct.pack("<IIB", 2013, len(request) - 16, compressor)
    return packet(2012, start + zlib.compress(request[16:]))


_DOCUMENTS = b"documents\0" + document(key=SECRET) * 2
_SEQUENCE = b"\1" + struct.pack("<I", len(_DOCUMENTS) + 4) + _DOCUMENTS
IN_TRANSACTION = {"lsid": {"id": SECRET}, "txnNumber": 1, "autocommit": 0}
MONGODB_LOGIN = [
    packet(2004, b"\0\0\0\0admin.$cmd\0" + bytes(8) + document(isMaster=1)),
    packet(1, bytes(20) + document(ok=1), 7),
    command(saslStart=1, payload=SECRET),
    reply(),
]
MONGODB = (
    [
        *MONGODB_LOGIN,
        command(1, _SEQUENCE, insert="orders"),
        reply(1, n=1, writeErrors=[{"code": 11000, "errmsg": SECRET}]),
        command(2, delete="carts") + compressed(2, command(find="jobs", filter={"a": SECRET})),
        reply(cursor={"firstBatch": []}),
        compressed(3, command(find="jobs")),
        reply(),
        command(createUser=SECRET),
        reply(),
        command(bulkWrite=1, nsInfo=[{"ns": "shop.stock"}, {"ns": "shop.orders"}]),
        reply(cursor={"firstBatch": []}, nInserted=1, nMatched=0, nUpserted=0, nDeleted=0),
        command(update="stock", startTransaction=1, **IN_TRANSACTION),
        reply(n=1),
        command(commitTransaction=1, **IN_TRANSACTION),
        reply(writeConcernError={"code": 64}),
        command(commitTransaction=1, **IN_TRANSACTION | {"txnNumber": 2}),
        reply(),
        command(hello=1),
        reply(2) + reply(2, response_to=8),
    ],
    [
        "insert orders -> error, writes",
        "delete carts -> , writes",
        "find jobs -> empty",
        "compressed -> data, writes",
        "createUser -> data, writes",
        "bulkWrite orders, stock -> data, writes",
        "update stock -> data",
        "commitTransaction[update stock] -> error, writes",
        "commitTransaction[?] -> data, writes",
    ],
)
