"""The parser between redis-py and a real server."""

from __future__ import annotations

import contextlib
import shutil
import socket

import pytest

from splitbrain.substrates.proxy.protocols import redis_commands
from tests.substrates.proxy.protocols.oracle import check_changes_are_writes
from tests.substrates.proxy.protocols.servers import free_port, running
from tests.substrates.proxy.protocols.wiretap import CLIENT, SECRET, SERVER, wiretap

redis = pytest.importorskip("redis", reason="pip install -e .[dev]")
pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    if not shutil.which("redis-server"):
        pytest.skip("apt install redis-server")
    port = free_port()
    argv = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    argv += ["--requirepass", SECRET, "--dir", str(tmp_path_factory.mktemp("redis"))]
    with running(argv, lambda: socket.create_connection(("127.0.0.1", port))):
        yield port


@pytest.fixture
def direct(port):
    with redis.Redis("127.0.0.1", port, password=SECRET) as client:
        client.flushall()
        client.script_flush()
        yield client


@pytest.fixture
def tap(port, direct):
    with wiretap(port) as tap:
        yield tap


@pytest.fixture(params=[2, 3])
def client(request, tap):
    options = {"password": SECRET, "protocol": request.param, "retry": None}
    with redis.Redis("127.0.0.1", tap.port, **options) as client:
        yield client


def test_commands_pipelines_and_transactions(tap, client):
    client.ping()
    client.pipeline(transaction=False).set("user:17", SECRET).get("user:18").execute()
    client.pipeline().incr("stock:1").incr("stock:2").lpush("jobs", SECRET).execute()
    client.brpop(["mail", "jobs"], 0.01)
    client.brpop(["jobs", "mail"], 0.01)
    client.hgetall("cart")
    client.register_script("return redis.call('SET', KEYS[1], ARGV[1])")(["lock:9"], [SECRET])
    client.register_script("return 1 -- you can redistribute it")()
    assert client.set("large", SECRET * 500_000, nx=True)
    assert len(client.get("large")) == 3_000_000
    assert tap.take() == [
        "SET user:? -> data, writes",
        "GET user:? -> empty",
        "MULTI[INCRBY stock:?, LPUSH jobs] -> data, writes",
        "BRPOP jobs mail -> data, writes",
        "BRPOP jobs mail -> empty",
        "HGETALL cart -> empty",
        "EVALSHA lock:? -> error",
        "SCRIPT LOAD -> data",
        "EVALSHA lock:? -> data, writes",
        "EVALSHA -> error",
        "SCRIPT LOAD -> data",
        "EVALSHA -> data",
        "SET large -> data, writes",
        "GET large -> data",
    ]


def test_only_the_messages_of_a_subscription_are_calls(tap, client, direct):
    with client.pubsub() as subscription, client.monitor() as monitor:
        subscription.subscribe("a", "b")
        assert [subscription.get_message(timeout=60)["data"] for _ in "ab"] == [1, 2]
        direct.publish("a", SECRET)
        assert subscription.get_message(timeout=60)["data"] == SECRET.encode()
        assert any("PUBLISH" in command["command"] for command in monitor.listen())
    assert tap.take() == ["message a -> data"]


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_stay_matched_after_unusual_commands(tap, protocol):
    script = [
        f"HELLO {protocol} AUTH default {SECRET}",
        *(
            "CLIENT REPLY OFF",
            "INCR a",
            "CLIENT REPLY ON",
            "CLIENT REPLY SKIP",
            "INCR a",
            "GET b",
        ),
        *("SUBSCRIBE x y", "PSUBSCRIBE z", "PING", "UNSUBSCRIBE", "PUNSUBSCRIBE", "GET a"),
        *("MULTI", "INCR c", "DISCARD", "", "RPUSH d message", "LRANGE d 0 0", "GET b", "QUIT"),
    ]
    with socket.create_connection(("127.0.0.1", tap.port)) as connection:
        connection.sendall("".join(f"{line}\r\n" for line in script).encode())
        while connection.recv(4096):
            pass
    assert [call.has_reply for call in tap.calls[:3]] == [False, False, True]
    assert tap.take() == [
        *["INCR a -> , writes"] * 2,
        "GET b -> empty",
        "GET a -> data",
        "RPUSH d -> data, writes",
        "LRANGE d -> data",
        "GET b -> empty",
    ]


@pytest.mark.parametrize("side", [CLIENT, SERVER])
def test_transaction_is_executed_only_at_the_reply_mark(tap, client, direct, side):
    tap.reset_at = (side, "MULTI")
    with pytest.raises(redis.ConnectionError):
        client.pipeline().incr("a").execute()
    assert direct.exists("a") == side


def test_every_change_passes_through_a_possible_write(tap, client, direct):
    def send(request: str) -> None:
        with contextlib.suppress(redis.ResponseError):
            connection.send_command(*request.split())
            connection.read_response()

    def read_state() -> object:
        data = {key: direct.dump(key) for key in direct.scan_iter()}
        return data, direct.config_get("lua-time-limit"), direct.acl_users()

    connection = client.connection_pool.get_connection()
    for script in (
        "SET a 1 GET",
        "GETSET b 1",
        "HSET h a 1, HSET h a 2, HINCRBY h b 0",
        "RPUSH l 0 1, SORT l STORE m, LPOP l",
        "EVAL redis.call('INCR','c');error('no') 0",
        "EVAL _G['re'..'dis'].call('INCR','c') 0",
        "MULTI, DEL missing, SET d 1 GET, EXEC",
        "CONFIG SET lua-time-limit 4000",
        "MULTI, CONFIG SET lua-time-limit 5000, EXEC",
        "ACL SETUSER ann",
        "ACL DELUSER ann",
    ):
        assert check_changes_are_writes(tap, script.split(", "), send, read_state), script
    tap.take()
    for request in ("GET a", "LPOP no", "SET a 2 NX", "INCR h", "MULTI", "DEL no", "EXEC"):
        send(request)
    assert [call.may_write for call in tap.calls] == [False] * 5


def test_server_agrees_that_reads_do_not_write(direct):
    writes = direct.execute_command("ACL", "CAT", "write")
    names = {name.decode() if isinstance(name, bytes) else name for name in writes}
    assert {name.upper() for name in names} & redis_commands.READS <= {"PFCOUNT"}


def test_content_has_all_arguments(tap, client):
    for ending in "aab":
        client.pipeline().set("a", "x" * 1000 + ending).execute()
    client.set("a", "x" * 100_000)
    first, same, other, large = (call.content for call in tap.calls)
    assert first == same != other
    assert large is None
