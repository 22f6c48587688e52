"""Resetting a running RabbitMQ broker."""

import contextlib
import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from splitbrain import HostError, split_address
from splitbrain.systems.rabbitmq.settings import member_name
from tests.databases.saved_services import with_service_fixture  # noqa: F401

pika = pytest.importorskip("pika")
pytestmark = [
    pytest.mark.processes,
    pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated:DeprecationWarning"),
]

QUEUES = {
    "classic": {"x-max-priority": 5, "x-dead-letter-exchange": "events"},
    "quorum": {"x-queue-type": "quorum"},
    "stream": {"x-queue-type": "stream"},
}
ACCOUNTS = """A = rabbit_auth_backend_internal, U = <<"test">>, All = <<".*">>,
    Shop = <<"shop">>, Clerk = <<"clerk">>, P = rabbit_runtime_parameters,"""
SET_UP = """ok = rabbit_vhost:add(Shop, <<"kept">>, [tagged], U),
    ok = A:add_user(Clerk, <<"a">>, U), ok = A:set_tags(Clerk, [monitoring], U),
    ok = A:set_user_limits(Clerk, #{<<"max-channels">> => 9}, U),
    ok = A:set_permissions(Clerk, Shop, All, All, All, U),
    ok = A:set_topic_permissions(Clerk, Shop, <<"amq.topic">>, All, <<"a">>, U),
    ok = rabbit_policy:set(Shop, <<"short">>, All, [{<<"max-length">>, 7}], 1, <<"queues">>, U),
    ok = rabbit_vhost_limit:set(Shop, [{<<"max-queues">>, 5}], U),
    ok = P:set_global(kept, [{<<"a">>, 1}], U)"""
CHANGES = (
    """ok = A:change_password(Clerk, <<"b">>, U), ok = A:add_user(<<"late">>, <<"a">>, U),
    ok = rabbit_policy:set(Shop, <<"short">>, All, [{<<"max-length">>, 1}], 1, <<"queues">>, U),
    ok = rabbit_policy:set_op(Shop, <<"late">>, All, [{<<"max-length">>, 1}], 1, <<"queues">>, U),
    ok = P:set_global(late, 1, U), ok = P:clear_global(kept, U),
    ok = rabbit_vhost:add(<<"late">>, U)""",
    """ok = rabbit_vhost:delete(Shop, U), ok = A:set_topic_permissions(
    <<"splitbrain">>, <<"/">>, <<"events">>, <<"none">>, <<"none">>, U)""",
)


def evaluate(db, expressions):
    host = member_name("db-1", db.node.address, db.running.deployment.spec).partition("@")[2]
    address = f"{host}:{split_address(db.node.ports['dist'])[1]}"
    program = (
        shutil.which("erl_call") or Path(shutil.which("erl")).resolve().parent / "erl_call"
    )
    output = subprocess.check_output(
        [program, "-address", address, "-R", "-e"],
        input=f"{ACCOUNTS} {expressions}.\n",
        env={**os.environ, "HOME": db.node.data_dir},
        text=True,
    )
    assert output.startswith("{ok,"), output


@contextlib.contextmanager
def channel_of(db):
    with pika.BlockingConnection(pika.URLParameters(db.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def consume(channel, queue):
    arguments = {"x-stream-offset": "first"} if queue == "stream" else None
    messages = []
    for delivery, properties, body in channel.consume(
        queue, arguments=arguments, inactivity_timeout=60
    ):
        route = (delivery.exchange, delivery.routing_key, delivery.redelivered)
        messages.append((route, vars(properties), body))
        channel.basic_ack(delivery.delivery_tag)
        if body == b"end":
            break
    channel.cancel()
    assert len(messages) > 4
    return messages[:-1]


def definitions(db, path):
    """Return the broker's own export of its definitions."""
    evaluate(
        db,
        f"""Export = rabbit_definitions:all_definitions(),
        Text = fun(Each) -> iolist_to_binary(io_lib:format("~0p", [Each])) end,
        Lines = [Text({{Kind, Each}})
                 || {{Kind, [_ | _] = List}} <- maps:to_list(Export), Each <- List],
        ok = file:write_file("{path}", rabbit_json:encode(lists:sort(Lines)))""",
    )
    return json.loads(path.read_text())


def dump(db, path):
    """Return the definitions and all messages, which this consumes."""
    state = {"definitions": definitions(db, path)}
    with channel_of(db) as channel:
        channel.basic_qos(prefetch_count=100)
        for queue in QUEUES:
            channel.basic_publish("", queue, b"end")
            state[queue] = consume(channel, queue)
    return state


def set_up(db):
    with channel_of(db) as channel:
        channel.exchange_declare("events", "topic", durable=True, auto_delete=True)
        channel.exchange_declare("inner", "headers", internal=True)
        channel.exchange_bind("inner", "events", "inner.*")
        for queue, arguments in QUEUES.items():
            channel.queue_declare(queue, durable=True, arguments=arguments)
            channel.queue_bind(queue, "events", "order.*")
        channel.queue_bind("classic", "inner", arguments={"x-match": "any", "n": 2**40})
        for number in range(4):
            properties = pika.BasicProperties(
                delivery_mode=1 + number % 2,
                headers={"n": number, "text": "é"},
                priority=1,
                message_id=str(number),
                user_id="splitbrain",
                expiration="3600000",
            )
            channel.basic_publish(
                "events", f"order.{number}", b"\xff" * 3000 * number, properties
            )
        channel.basic_get("classic")  # it will be redelivered, but after the urgent one
        channel.basic_publish("", "classic", b"urgent", pika.BasicProperties(priority=3))


@pytest.mark.deep
def test_rabbitmq_returns_to_its_saved_states(with_service, tmp_path):
    export = tmp_path / "export.json"

    async def body(db):
        empty, restore_empty = definitions(db, export), await db.save()
        evaluate(db, SET_UP)
        set_up(db)
        expected = dump(db, export)
        assert expected["classic"][1][0] == ("events", "order.0", True)
        with channel_of(db) as channel:
            for queue in QUEUES:
                channel.queue_delete(queue)
        set_up(db)
        restore = await db.save()
        assert dump(db, export) == expected
        for change in CHANGES:
            with pytest.raises(pika.exceptions.AMQPConnectionError), channel_of(db) as leftover:  # noqa: PT012
                leftover.queue_declare("late", exclusive=True)
                leftover.queue_bind("late", "amq.fanout")
                leftover.exchange_declare("late")
                leftover.basic_publish("events", "order.late", b"late")
                leftover.basic_get("quorum")
                leftover.queue_delete("classic")
                leftover.exchange_delete("inner")
                evaluate(db, change)
                await restore()
                leftover.queue_declare("late", passive=True)
            assert dump(db, export) == expected
            await restore_empty()
            assert definitions(db, export) == empty
            await restore()
        assert db.node.state().incarnation == 1

    with_service("rabbitmq", body)


@pytest.mark.deep
def test_rabbitmq_restarts_for_a_state_that_it_cannot_recreate(with_service, tmp_path):
    export = tmp_path / "export.json"

    async def body(db):
        set_up(db)
        restore = await db.save()
        expected = dump(db, export)
        await restore()
        with channel_of(db) as channel:
            channel.basic_get("quorum")  # the queue counts this delivery
        restore_counted = await db.save()
        assert db.node.state().incarnation == 2
        await db.node.kill()
        await restore()
        assert dump(db, export) == expected
        await restore_counted()
        with channel_of(db) as channel:
            _, properties, _ = channel.basic_get("quorum")
        assert (properties.message_id, properties.headers["x-delivery-count"]) == ("0", 1)

    with_service("rabbitmq", body)


@pytest.mark.deep
def test_a_reset_names_the_stream_that_does_not_recover(with_service):
    async def body(db):
        if not (await db.running.version_on("db-1")).startswith("RabbitMQ 3.10."):
            pytest.skip("this applies to RabbitMQ 3.10; 4.2 resets such a stream")
        restore = await db.save()
        with channel_of(db) as channel:
            channel.queue_declare("café", durable=True, arguments=QUEUES["stream"])
        await db.node.kill()
        member = member_name("db-1", db.node.address, db.running.deployment.spec)
        shutil.rmtree(f"{db.node.data_dir}/mnesia/{member}/coordination")
        with pytest.raises(HostError, match=r"have not recovered .*: 'café' in /$"):
            await restore()

    with_service("rabbitmq", body)
