"""What a connection sees of kills, power loss and partitions."""

import asyncio

import pytest

from splitbrain.contracts.fault import Shape
from tests.substrates.sim.python.programs import finish, output, simulate, start

ECHO = """
import socketserver
class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(65536):
            self.request.sendall(data)
socketserver.ThreadingTCPServer(("", 80), Echo).serve_forever()
"""
PINGS = """
import socket, time
time.sleep(0.5)
connection, start = socket.create_connection(("n1", 80)), time.monotonic()
time.sleep(1.5)
try:
    connection.sendall(b"ping")
    result = connection.recv(4)
except OSError as error:
    result = type(error).__name__
print(result, round(time.monotonic() - start - 1.5, 1))
"""
BOTH_WAYS = (("n1", "n2"), ("n2", "n1"))


async def cut_for_five_seconds(testbed):
    await testbed.net.cut("cut", BOTH_WAYS)
    await asyncio.sleep(5)
    await testbed.net.heal()


async def cut_power_for_five_seconds(testbed):
    await testbed.node("n1").power()
    await asyncio.sleep(5)
    await testbed.node("n1").restart()


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        (lambda testbed: testbed.node("n1").kill(), "b'' 0.0"),
        # Retransmissions follow after 0.2, 0.6, 1.4, 3.0 and 6.2 s.
        (cut_for_five_seconds, "b'ping' 6.2"),
        (cut_power_for_five_seconds, "ConnectionResetError 6.2"),
        (
            lambda testbed: testbed.net.cut("cut", BOTH_WAYS),
            "TimeoutError 924.6",
        ),  # as in tcp(7)
    ],
)
def test_established_connection_after_a_fault(fault, expected):
    async def test(testbed):
        await start(testbed.node("n1"), ECHO.replace("forever()", "forever(1000)"))
        await start(testbed.node("n2"), PINGS)
        await asyncio.sleep(1.2)
        await fault(testbed)
        return await finish(testbed.node("n2"))

    assert simulate(test, nodes=("n1", "n2"), power=True) == [expected]


def test_stream_is_intact_on_a_link_that_damages_packets():
    source = """
    import os, socket, threading, time
    time.sleep(0.5)
    connection, data = socket.create_connection(("n1", 80)), os.urandom(1_000_000)
    threading.Thread(target=connection.sendall, args=[data]).start()
    print(connection.makefile("rb").read(len(data)) == data)
    """

    async def test(testbed):
        shape = Shape(loss=0.2, duplicate=0.2, reorder=0.2, corrupt=0.1)
        await testbed.net.shape("bad", BOTH_WAYS, shape)
        await start(testbed.node("n1"), ECHO)
        await start(testbed.node("n2"), source)
        return await finish(testbed.node("n2"))

    assert simulate(test, nodes=("n1", "n2")) == ["True"]


def test_late_data_for_a_killed_process_does_not_affect_its_successor():
    source = """
    import socket, time
    time.sleep(0.5)
    connection = socket.create_connection(("n1", 80), timeout=10)
    connection.sendall(b"ping")
    print("sent")
    print(connection.recv(4))
    """

    async def test(testbed):
        node = testbed.node("n2")
        await start(testbed.node("n1"), ECHO)
        await testbed.net.shape("slow", (("n1", "n2"),), Shape(delay_ms=900))
        await start(node, source)
        while not await output(node):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await node.kill()
        await node.restart()
        return await finish(node)

    assert simulate(test, nodes=("n1", "n2")) == ["sent", "sent", "b'ping'"]


def test_connect_succeeds_if_the_listener_restarts_during_the_handshake():
    async def test(testbed):
        server = testbed.node("n1")
        await testbed.net.cut("replies", (("n1", "n2"),))
        await start(server, ECHO)
        await start(testbed.node("n2"), PINGS)
        await asyncio.sleep(1)
        await server.kill()
        await server.restart()
        await testbed.net.heal()
        await asyncio.sleep(10)
        return await output(testbed.node("n2"))

    assert simulate(test, nodes=("n1", "n2")) == ["b'ping' 0.0"]
