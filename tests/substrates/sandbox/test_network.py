"""What a sandbox can reach. The servers outside it belong to the test."""

import contextlib
import os
import select
import socket

import pytest

from tests.substrates.sandbox.machines import MACHINES, run

pytestmark = pytest.mark.processes
HOST = "127.0.0.1"

SENDS = """
import ctypes, threading
tcp, udp, path, name = {addresses}
def stream(address, family=socket.AF_INET):
    socket.socket(family).connect(address)
datagrams = lambda: socket.socket(type=socket.SOCK_DGRAM)
connected = datagrams()
result = [
    outcome(lambda: stream(tcp)),
    outcome(lambda: stream(("0.0.0.0", tcp[1]))),
    outcome(lambda: socket.socket().sendto(b"x", socket.MSG_FASTOPEN, tcp)),
    outcome(lambda: datagrams().sendto(b"x", udp)),
    outcome(lambda: datagrams().sendmsg([b"x"], [], 0, udp)),
    outcome(lambda: stream(path, socket.AF_UNIX)),
    outcome(lambda: stream("link", socket.AF_UNIX)),
    outcome(lambda: stream(name, socket.AF_UNIX)),
    outcome(lambda: (connected.connect(udp), connected.send(b"x"))),
]
"""


@pytest.fixture
def servers(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "link").symlink_to("db")
    name = f"\0outside-{os.getpid()}"
    with contextlib.ExitStack() as stack:
        datagrams = socket.socket(type=socket.SOCK_DGRAM)
        datagrams.bind((HOST, 0))
        sockets = [
            socket.create_server((HOST, 0)),
            datagrams,
            socket.create_server(str(tmp_path / "db"), family=socket.AF_UNIX),
            socket.create_server(name, family=socket.AF_UNIX),
        ]
        yield [stack.enter_context(each) for each in sockets]


def names_of(servers):
    tcp, udp, path, name = (server.getsockname() for server in servers)
    return [f"{HOST}:{tcp[1]}", f"{HOST}:{udp[1]}", path, f"@{name[1:].decode()}"]


def sends_to(servers):
    return SENDS.format(addresses=[server.getsockname() for server in servers])


@pytest.mark.essential
@pytest.mark.parametrize("machine", MACHINES)
def test_nothing_reaches_an_outside_server_and_each_address_is_named(
    machine, servers, tmp_path
):
    result, events = run(sends_to(servers), tmp_path, machine)
    assert result == ["ECONNREFUSED"] * 8 + ["ok"]
    assert events == [("refused", "client", name) for name in names_of(servers)]
    assert select.select(servers, [], [], 0)[0] == []


@pytest.mark.parametrize("machine", MACHINES)
def test_an_allowed_link_is_open_only_to_its_caller(machine, servers, tmp_path):
    links = [f"client->{name}" for name in names_of(servers)]
    _, events = run(
        sends_to(servers), tmp_path, machine, links=[f"web{each[6:]}" for each in links]
    )
    assert {kind for kind, _, _ in events} == {"refused"}
    _, events = run(sends_to(servers), tmp_path, machine, links=links)
    assert events == [("allowed", "client", name) for name in names_of(servers)]
    assert len(select.select(servers, [], [], 0)[0]) == len(servers)


def test_a_connected_datagram_socket_counts_only_once_it_sends(servers, tmp_path):
    code = f"""
probe = socket.socket(type=socket.SOCK_DGRAM)
probe.connect({servers[1].getsockname()})
result = sandbox.events()
probe.send(b"x")
"""
    assert run(code, tmp_path) == ([], [("refused", "client", names_of(servers)[1])])


@pytest.mark.parametrize("machine", MACHINES)
def test_own_sockets_and_closed_ports_behave_as_usual(machine, tmp_path):
    code = """
import tempfile
path = tempfile.gettempdir() + f"/own-{os.getpid()}"
servers = [
    socket.create_server(("127.0.0.1", 0)),
    socket.create_server(path + ".new", family=socket.AF_UNIX),
    socket.create_server(f"\\0{path}", family=socket.AF_UNIX),
]
os.rename(path + ".new", path)
closed = socket.socket()
closed.bind(("127.0.0.1", 0))
addresses = [servers[0].getsockname(), path, f"\\0{path}", closed.getsockname()]
result = [
    outcome(lambda: socket.socket(socket.AF_UNIX if isinstance(each, str) else -1).connect(each))
    for each in [*addresses, "missing"]
]
asking, answering = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
answering.bind(("127.0.0.1", 0))
asking.sendto(b"?", answering.getsockname())
answering.sendto(b"!", answering.recvfrom(1)[1])
assert asking.recv(1) == b"!"
"""
    assert run(code, tmp_path, machine) == (["ok"] * 3 + ["ECONNREFUSED", "ENOENT"], [])


def test_a_port_that_the_sandbox_has_given_up_is_no_longer_its_own(tmp_path):
    """A sibling sandbox takes the place of the user's server."""
    code = """
from splitbrain.substrates.sandbox.launch import Permissions, SandboxedProcess
with socket.create_server(("127.0.0.1", 0)) as server:
    address = server.getsockname()
    socket.create_connection(address).close()
ready, other_end = socket.socketpair()
script = f"import os, socket; s = socket.create_server({address}); os.write(1, b'.'); s.accept()"
other = SandboxedProcess(
    [sys.executable, "-Sc", script], Permissions(), directory=Path.cwd(), environment=os.environ,
    descriptors={1: other_end.fileno()},
)
ready.recv(1)
result = outcome(lambda: socket.create_connection(address))
"""
    result, [(kind, _, _)] = run(code, tmp_path)
    assert (result, kind) == ("ECONNREFUSED", "refused")


def test_a_descendant_has_its_services_name_even_with_another_environment(servers, tmp_path):
    code = f"""
script = "import socket; socket.socket().connect_ex({servers[0].getsockname()})"
command = ["sh", "-c", 'env -i "$@"; exit', "sh", sys.executable, "-Sc", script]
subprocess.run(command, env={{**os.environ, "SPLITBRAIN_CALLER": "web"}}, check=True)
"""
    assert run(code, tmp_path)[1] == [("refused", "web", names_of(servers)[0])]


def test_only_splitbrains_own_threads_may_reach_docker(servers, tmp_path):
    code = """
connect = lambda: socket.socket(socket.AF_UNIX).connect("db")
with inside.own_work():
    result = [outcome(connect)]
result.append(outcome(connect))
"""
    assert run(code, tmp_path, has_containers=True)[0] == ["ok", "ECONNREFUSED"]
    assert run(code, tmp_path)[0] == ["ECONNREFUSED"] * 2


def test_an_allowed_socket_is_reachable_if_it_was_bound_to_a_relative_path(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    code = "result = outcome(lambda: socket.socket(socket.AF_UNIX).connect('server'))"
    with socket.create_server("server", family=socket.AF_UNIX):
        result, _ = run(code, tmp_path, links=[f"client->{tmp_path}/server"])
    assert result == "ok"
