"""Socket behaviour that needs a second machine, and so cannot be compared over loopback."""

import asyncio

import pytest

from tests.substrates.sim.python.programs import finish, simulate, start

SILENT_SERVER = """
import socket, time
server = socket.create_server(("", 80))
connection = server.accept()
time.sleep(1000)
"""
CLIENT = """
import socket, sys, time
from socket import *
time.sleep(0.5)
connection, start = create_connection(("n1", 80), timeout=30), time.monotonic()
try:
    exec(sys.argv[1])
    result = connection.recv(1)
except OSError as error:
    result = error.strerror or error
print(result, round(time.monotonic() - start))
"""
KEEPALIVE = """
connection.setsockopt(SOL_SOCKET, SO_KEEPALIVE, 1)
for option, value in ((TCP_KEEPIDLE, 4), (TCP_KEEPINTVL, 2), (TCP_KEEPCNT, 3)):
    connection.setsockopt(IPPROTO_TCP, option, value)
"""
USER_TIMEOUT = """
connection.setsockopt(IPPROTO_TCP, TCP_USER_TIMEOUT, 5000)
time.sleep(2)
connection.send(b"x")
"""


async def cut(testbed):
    await testbed.net.cut("cut", (("n1", "n2"), ("n2", "n1")))


async def reboot(testbed):
    await testbed.node("n1").power()
    await testbed.node("n1").restart()


@pytest.mark.parametrize(
    ("code", "fault", "expected"),
    [
        (KEEPALIVE, lambda _: asyncio.sleep(0), "timed out 30"),  # the client's own timeout
        (KEEPALIVE, cut, "Connection timed out 10"),
        (KEEPALIVE, reboot, "Connection reset by peer 4"),
        (USER_TIMEOUT, cut, "Connection timed out 7"),
        (
            "connection.send(b'x')",
            lambda it: it.node("n1").kill(),
            "Connection reset by peer 1",
        ),
    ],
    ids=["alive", "keepalive", "half-open", "user-timeout", "killed-with-unread-data"],
)
def test_waiting_client_detects_a_failed_server(code, fault, expected):
    async def test(testbed):
        await start(testbed.node("n1"), SILENT_SERVER)
        await start(testbed.node("n2"), CLIENT, code)
        await asyncio.sleep(1.6)
        await fault(testbed)
        return await finish(testbed.node("n2"))

    assert simulate(test, nodes=("n1", "n2"), power=True) == [expected]


def test_connected_datagram_socket_ignores_the_same_port_of_another_machine():
    source = """
    import socket, time
    sock = socket.socket(type=socket.SOCK_DGRAM)
    sock.bind(("", 53))
    name = socket.gethostname()
    sock.connect(("n3" if name == "n1" else "n1", 53))
    time.sleep(int(name[1]))
    if name != "n1":
        sock.send(name.encode())
    print(sock.recv(9))
    """

    async def test(testbed):
        for node in testbed.nodes.values():
            await start(node, source)
        return await finish(testbed.node("n1"))

    assert simulate(test, nodes=("n1", "n2", "n3")) == ["b'n3'"]
