"""Compares injected errors with those of a Redis server that has become a replica."""

from __future__ import annotations

import hashlib
import shlex
import socket

import pytest

from splitbrain.substrates.proxy.protocols.redis_errors import WRITES
from tests.substrates.proxy.protocols import test_redis
from tests.substrates.proxy.protocols.live_link import live_link
from tests.substrates.proxy.protocols.test_redis import redis
from tests.substrates.proxy.protocols.wiretap import SECRET

pytestmark = pytest.mark.processes
port, direct = test_redis.port, test_redis.direct

SCRIPT = "return redis.call('INCR', 'a')"
CASES = [
    ("PING", "INCR a"),
    ("HELLO 3", "BRPOP jobs 0"),
    ("PING", "INCR a | GET a | PUBLISH news 1 | DEL a"),
    ("WATCH a | MULTI | INCR a | GET a", "EXEC"),
    ("PING", f'EVAL "{SCRIPT}" 0 | INCR a'),
    ("PING", f'EVAL "#!lua\n{SCRIPT}" 0'),
    ("PING", f'EVAL "{SCRIPT.replace("call", "pcall")}" 0'),
    ("PING", f'EVAL "{SCRIPT.replace("INCR", "GET")}" 0'),
    (f'SCRIPT LOAD "{SCRIPT}"', f"EVALSHA {hashlib.sha1(SCRIPT.encode()).hexdigest()} 0"),
    ("PING", f"EVALSHA {'0' * 40} 0"),
]


def send(connection, pipeline):
    commands = [shlex.split(command) for command in pipeline.split("|")]
    connection.sendall(b"".join(redis.Connection().pack_commands([*commands, ["ECHO", "end"]])))
    received = b""
    while not received.endswith((b"end\r\n", b"+QUEUED\r\n" * 3)):
        received += connection.recv(4096)
    return received


@pytest.mark.parametrize(("before", "failing"), CASES)
def test_replies_equal_those_of_a_replica(port, direct, before, failing):
    def run(target, demote):
        direct.set("a", 1)
        with socket.create_connection(("127.0.0.1", target), 30) as connection:
            send(connection, f"AUTH {SECRET} | {before}")
            demote()
            replies = send(connection, failing)
            direct.replicaof("NO", "ONE")
            return replies, send(connection, "INCR a | MULTI | INCR a | EXEC")

    with socket.create_server(("127.0.0.1", 0)) as primary, live_link(port) as link:
        real = run(port, lambda: direct.replicaof(*primary.getsockname()))
        assert run(link.port, lambda: link.strike("request", "", error="read-only")) == real


def test_a_demoted_primary_stays_read_only_on_its_old_connection(port, direct):
    def run(target, demote):
        with socket.create_connection(("127.0.0.1", target), 30) as connection:
            send(connection, f"AUTH {SECRET}")
            demote()
            pipelines = "INCR a", "GET a", "INCR a", f'EVAL "{SCRIPT}" 0'
            return [send(connection, pipeline) for pipeline in pipelines]

    with socket.create_server(("127.0.0.1", 0)) as primary, live_link(port) as link:
        real = run(port, lambda: direct.replicaof(*primary.getsockname()))
        direct.replicaof("NO", "ONE")
        injected = run(
            link.port, lambda: link.strike("request", "", error="read-only", is_lasting=True)
        )
        assert injected == real
        assert run(link.port, lambda: None)[0].startswith(b":1")


def test_the_server_flags_every_rejected_command_as_a_write(direct):
    known = {name.upper(): command["flags"] for name, command in direct.command().items()}
    # Only the subcommands of XGROUP have flags.
    assert {name for name in WRITES & known.keys() if "write" not in known[name]} <= {"XGROUP"}
