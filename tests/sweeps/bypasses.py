"""A stack reports the traffic that bypasses its proxy, and nothing else. The kernel is real.

``test_harm.py`` runs these tests in a sandbox.
"""

import ast
import asyncio
import contextlib
import secrets
import socket
import subprocess
import sys
from pathlib import Path

import puppet
import pytest

import splitbrain as sb
from splitbrain.contracts.testbed import NullJournal
from splitbrain.runner.catalog import builtin
from splitbrain.sweeps.applications.bypasses import SandboxEvents
from splitbrain.sweeps.applications.stack import StackApplication
from splitbrain.sweeps.attempts.loop import BackgroundLoop

HOST = "127.0.0.1"
PUPPET = ["{python}", puppet.__file__, "{port}"]
CALLER = "import sys; sys.path[0] = sys.argv[1]; import puppet; puppet.call({})"


class Puppets:
    """A running stack of two puppets and a server."""

    def __init__(self, directory, servers):
        services = {
            "cache": sb.Service("redis", nodes=servers),
            "bank": sb.Service(command=PUPPET),
            "shop": sb.Service(command=PUPPET, env={"BANK": "{bank.port}"}),
        }
        self.application = StackApplication(sb.Stack(services, directory=directory), builtin())
        self.events = SandboxEvents(self.application)
        self.loop = BackgroundLoop()

    def start(self):
        async def starter(launches):
            for node, launch in launches.items():
                await launch()
                while not await self.application.is_listening(node):  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            return True

        self.loop.run(self.application.stop())
        self.loop.run(self.application.start(starter, may_preload=True))
        assert not self.found()

    def found(self, *, is_acting=True):
        return {bypass[:3] for bypass in self.events.take(is_acting=is_acting)}

    def own(self, service):
        return HOST, int(self.application.node(f"{service}-1").address.rpartition(":")[2])

    def other(self, service):
        return self.run(
            service, f"result = serve({(HOST, 0)}, closes_first=True).getsockname()"
        )

    def connections(self, link):
        return self.loop.run(self.application.proxies.counts())[link].connections

    def proxied(self, service):
        return HOST, int(self.application.value(f"{service}.port"))

    def run(self, service, statements):
        response = puppet.call(self.proxied(service), statements)
        assert not response.startswith("failed"), response
        return ast.literal_eval(response)

    def listen(self, service, address):
        address = self.run(service, f"result = serve({address!r}).getsockname()")
        return address[:2] if isinstance(address, tuple) else address


@contextlib.contextmanager
def running(directory, servers=1):
    puppets = Puppets(directory, servers)
    label = f"splitbrain-test-{secrets.token_hex(4)}"
    try:
        puppets.loop.run(puppets.application.open(directory, label, NullJournal()))
        puppets.start()
        yield puppets
    finally:
        puppets.loop.run(puppets.application.close())
        puppets.loop.close()


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with running(tmp_path_factory.mktemp("stack")) as puppets:
        puppets.start()  # from now on, the programs are forks of a zygote
        yield puppets


@pytest.fixture
def stack(shared):
    yield shared
    assert not shared.found(), "a bypass is reported in one period only"
    assert not shared.events.remarks()


def in_child(address):
    return [sys.executable, "-S", "-c", CALLER.format(address), str(Path(__file__).parent)]


def require_ipv6():
    try:
        puppet.datagrams("::1").close()
    except OSError:
        pytest.skip("requires IPv6")


@pytest.mark.parametrize("end", ["close", "wait", "reset"])
def test_a_short_connection_is_found_however_it_ends(stack, end):
    stack.run("shop", f"call({stack.other('bank')}, end={end!r})")
    assert stack.found() == {("shop", "bank", "at another port")}


def test_a_child_process_belongs_to_its_program(stack):
    stack.run("shop", f"subprocess.run({in_child(stack.other('bank'))}, check=True)")
    assert stack.found() == {("shop", "bank", "at another port")}


@pytest.mark.parametrize("service", ["bank", "cache"])
def test_an_advertised_port_leads_through_the_link_of_each_caller(stack, service):
    links = [f"shop-1->{service}-1", f"client->{service}-1"]
    program, test = map(stack.connections, links)
    stack.run("shop", f"call({stack.own(service)})")
    stack.run("shop", f"subprocess.run({in_child(stack.own(service))}, check=True)")
    puppet.call(stack.own(service))
    assert stack.connections(links[0]) == program + 2
    assert stack.connections(links[1]) > test


@pytest.mark.parametrize(
    ("bound", "called"),
    [(HOST, HOST), ("127.0.0.9", "127.0.0.9"), ("::1", "::1"), (HOST, f"::ffff:{HOST}")],
)
def test_a_port_that_a_service_opens_by_itself(stack, bound, called):
    if ":" in called:
        require_ipv6()
    address = called, stack.listen("bank", (bound, 0))[1]
    stack.run("shop", f"call({address})")
    assert stack.found() == {("shop", "bank", "at another port")}
    stack.run("bank", f"call({address})")
    assert not stack.found()
    assert not stack.found()
    puppet.call(address)
    assert stack.found() == {("client", "bank", "at another port")}


@pytest.mark.parametrize(
    "name", ["relative.sock", f"\0{secrets.token_hex(8)}"], ids=["file", "abstract"]
)
def test_a_unix_socket_of_a_service(stack, name):
    stack.listen("bank", name)
    stack.run("bank", f"call({name!r})")
    assert not stack.found()
    stack.run("shop", f"call({name!r})")
    assert stack.found() == {("shop", "bank", "over a Unix socket")}


@pytest.mark.parametrize("send", ["sendto(b'x', {})", "sendmsg([b'x'], [], 0, {})"])
def test_a_datagram(stack, send):
    address = stack.run("bank", "udp = datagrams(); result = udp.getsockname()")
    stack.run("shop", f"socket.socket(type=socket.SOCK_DGRAM).{send.format(address)}")
    assert stack.found() == {("shop", "bank", "over UDP")}


def test_a_mock_in_the_tests_process_is_reached_without_the_proxy(stack):
    with puppet.serve((HOST, 0)) as mock:
        puppet.call(mock.getsockname())
        assert not stack.found()
        stack.run("shop", f"call({mock.getsockname()})")
        assert stack.found() == {("shop", "client", "over TCP")}


def test_the_test_itself_can_bypass_the_proxy(stack):
    expected, address = {("client", "bank", "at another port")}, stack.other("bank")
    for end in ("close", "reset"):
        puppet.call(stack.proxied("bank"))
        puppet.call(address, end=end)
        assert stack.found() == expected
    subprocess.run(in_child(address), check=True)
    assert stack.found() == expected


def test_a_connection_of_the_test_counts_only_if_it_is_open_during_an_action(stack):
    address = stack.other("bank")
    puppet.call(address)
    assert not stack.found(is_acting=False)
    assert not stack.found()
    with puppet.connect(address):
        assert not stack.found(is_acting=False)
    assert stack.found() == {("client", "bank", "at another port")}


def test_ordinary_traffic_is_never_reported(stack):
    busy = """
def poll():
    while True:
        call(("127.0.0.1", int(os.environ["BANK"])), end="reset")
        call(("127.0.0.1", int(sys.argv[1])))
threading.Thread(target=poll, daemon=True).start()
"""
    with socket.socket() as closed, puppet.serve((HOST, 0)) as unrelated:
        closed.bind((HOST, 0))
        for _ in range(2):
            stack.run("shop", busy)
            stack.run("shop", f"socket.socket().connect_ex({closed.getsockname()})")
            stack.run("shop", "socket.socket(socket.AF_UNIX).connect_ex('missing.sock')")
            stack.run("shop", "import pwd; pwd.getpwall(); socket.getaddrinfo('localhost', 80)")
            for _ in range(15):
                assert stack.loop.run(stack.application.is_listening("bank-1"))
                puppet.call(stack.proxied("cache"))
                puppet.call(unrelated.getsockname())
                assert not stack.found()
            stack.start()


def test_neither_a_cluster_nor_its_failover_controller_bypasses_the_proxy(tmp_path):
    with running(tmp_path, servers=3) as stack:
        stack.loop.run(asyncio.sleep(1))
        assert not stack.found()
        stack.run("shop", f"call({stack.other('bank')})")
        assert stack.found() == {("shop", "bank", "at another port")}
