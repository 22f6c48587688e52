"""The parser between AMQP clients and a real RabbitMQ."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket

import pytest

from tests.substrates.proxy.protocols.servers import free_port, running
from tests.substrates.proxy.protocols.wiretap import CLIENT, SECRET, SERVER, wiretap

aiormq = pytest.importorskip("aiormq", reason="pip install -e .[dev]")
pytestmark = [pytest.mark.processes, pytest.mark.deep]
BROKER = "/usr/lib/rabbitmq/bin/rabbitmq-server"
BODY = SECRET.encode()


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    if not os.path.exists(BROKER):
        pytest.skip("apt install rabbitmq-server")
    port, home = free_port(), tmp_path_factory.mktemp("rabbitmq")
    (home / "plugins").write_text("[].")
    (home / "rabbitmq.conf").write_text(
        f"listeners.tcp.1 = 127.0.0.1:{port}\ndefault_user = {SECRET}\ndefault_pass = {SECRET}\n"
        "disk_free_limit.absolute = 1MB\n"
    )
    mapper = free_port()
    environment = {
        "HOME": str(home),
        "ERL_EPMD_PORT": str(mapper),
        "RABBITMQ_NODENAME": "parser@localhost",
        "RABBITMQ_DIST_PORT": str(free_port()),
        "RABBITMQ_CONF_ENV_FILE": "/dev/null",
        "RABBITMQ_CONFIG_FILE": f"{home}/rabbitmq.conf",
        "RABBITMQ_ENABLED_PLUGINS_FILE": f"{home}/plugins",
        "RABBITMQ_MNESIA_BASE": f"{home}/mnesia",
        "RABBITMQ_LOG_BASE": f"{home}/log",
    }
    with (
        running(["epmd", "-port", str(mapper)], lambda: connect(mapper)),
        running([BROKER], lambda: connect(port), environment),
    ):
        yield port


def connect(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port))


def url(port: int) -> str:
    return f"amqp://{SECRET}:{SECRET}@127.0.0.1:{port}/"


@contextlib.asynccontextmanager
async def connected(port: int):
    connection = await aiormq.connect(url(port))
    try:
        yield connection
    finally:
        await connection.close()


def count_and_purge(port: int) -> int:
    async def purge() -> int:
        async with connected(port) as connection:
            channel = await connection.channel()
            await channel.queue_declare("jobs", durable=True)
            return (await channel.queue_purge("jobs")).message_count

    return asyncio.run(purge())


@pytest.fixture
def tap(port):
    count_and_purge(port)
    with wiretap(port) as tap:
        yield tap


def test_confirmed_publishes_on_several_channels(tap):
    async def publish():
        async with connected(tap.port) as connection:
            channels = [await connection.channel() for _ in range(2)]
            await asyncio.gather(
                *(
                    channel.basic_publish(BODY * size, routing_key="jobs")
                    for size in (0, 1, 50_000) * 5
                    for channel in channels
                )
            )
            assert len({call.content for call in tap.calls}) == 3
            assert tap.take() == ["publish jobs -> data, writes"] * 30
            with pytest.raises(aiormq.exceptions.PublishError):
                await channels[0].basic_publish(BODY, routing_key="reply-17", mandatory=True)
            with pytest.raises(aiormq.ChannelNotFoundEntity):
                await channels[1].basic_publish(BODY, exchange="missing", routing_key="a.b")

    asyncio.run(publish())
    assert [(call.signature, call.outcome, call.status) for call in tap.calls] == [
        ("publish reply-?", "error", "312"),
        ("publish missing a.b", "error", "404"),
    ]


def test_deliveries_and_acknowledgements_are_named_after_their_queue(tap):
    async def consume():
        async with connected(tap.port) as connection:
            channel, inbox = await connection.channel(), asyncio.Queue()
            queue = (await channel.queue_declare("", exclusive=True)).queue
            await channel.queue_bind(queue, "amq.topic", "order.*")
            await channel.basic_get(queue)
            await channel.basic_publish(BODY, exchange="amq.topic", routing_key="order.1")
            tag = (await channel.basic_consume(queue, inbox.put)).consumer_tag
            await channel.basic_nack((await inbox.get()).delivery.delivery_tag)
            await channel.basic_ack((await inbox.get()).delivery.delivery_tag, multiple=True)
            await channel.basic_cancel(tag)

    asyncio.run(consume())
    assert tap.calls[5].content == tap.calls[7].content
    assert [call.signature for call in tap.calls if not call.has_reply] == [
        "nack amq.gen-?",
        "ack amq.gen-?",
    ]
    assert tap.take() == [
        "queue.declare amq.gen-? -> data",
        "queue.bind amq.gen-? amq.topic order.* -> data, writes",
        "get amq.gen-? -> empty",
        "publish amq.topic order.? -> data, writes",
        "consume amq.gen-? -> data",
        "deliver amq.gen-? -> data",
        "nack amq.gen-? -> , writes",
        "deliver amq.gen-? -> data",
        "ack amq.gen-? -> , writes",
        "cancel amq.gen-? -> data",
    ]


@pytest.mark.parametrize("side", [CLIENT, SERVER])
def test_message_is_lasting_only_at_the_reply_mark(tap, port, side):
    async def publish():
        async with connected(tap.port) as connection:
            channel = await connection.channel()
            await channel.basic_publish(BODY * 50_000, routing_key="jobs")

    tap.reset_at = (side, "publish")
    with pytest.raises((ConnectionError, aiormq.AMQPError)):
        asyncio.run(publish())
    assert count_and_purge(port) == side


@pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")
def test_transaction_with_pika(tap):
    pika = pytest.importorskip("pika", reason="pip install pika")
    with pika.BlockingConnection(pika.URLParameters(url(tap.port))) as connection:
        channel = connection.channel()
        channel.basic_publish("", "jobs", BODY, pika.BasicProperties(headers={b"\xff": BODY}))
        channel.tx_select()
        channel.basic_publish("amq.fanout", "", BODY)
        channel.tx_rollback()
        channel.basic_ack(channel.basic_get("jobs")[0].delivery_tag)
        channel.basic_publish("", "receipts", BODY)
        channel.tx_commit()
    assert tap.take() == [
        "publish jobs -> , writes",
        "publish amq.fanout -> ",
        "get jobs -> data",
        "ack jobs -> ",
        "publish receipts -> ",
        "tx.commit[ack jobs, publish receipts] -> data, writes",
    ]


def test_queue_with_kombu(tap):
    kombu = pytest.importorskip("kombu", reason="pip install kombu")
    with (
        kombu.Connection(url(tap.port)) as connection,
        connection.SimpleQueue("tasks") as queue,
    ):
        queue.put({"name": SECRET})
        queue.get(timeout=30).ack()
    signatures = [call.signature for call in tap.calls]
    assert signatures[:3] == [
        "exchange.declare tasks",
        "queue.declare tasks",
        "queue.bind tasks tasks tasks",
    ]
    assert signatures[-5:] == [
        "publish tasks tasks",
        "consume tasks",
        "deliver tasks",
        "ack tasks",
        "cancel tasks",
    ]
