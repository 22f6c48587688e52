"""Where a confined program can connect. Sockets on 127.0.0.2 take the place of a copy."""

import errno
import os
import select
import signal
import socket
import subprocess
import sys

import pytest

from splitbrain.substrates.docker.compose import client_access

pytestmark = pytest.mark.processes
CLIENT = """
import errno, socket, sys, threading
published, other, direct = map(int, sys.argv[1:])

def outcome(action):
    try:
        action()
    except OSError as error:
        return error.errno
    return 0

def send(address, text, family=socket.AF_INET, timeout=None):
    with socket.socket(family) as connection:
        connection.settimeout(timeout)
        connection.connect(address)
        connection.sendmsg([text])

send(("localhost", published), b"blocking")
arguments = (("127.0.0.1", published), b"thread", socket.AF_INET, 60)
thread = threading.Thread(target=send, args=arguments)
thread.start()
thread.join()
send(("127.0.0.2", direct), b"direct")
own = socket.create_server(("127.0.0.1", 0))
send(own.getsockname(), b"")
outside = ("127.0.0.1", other)
datagrams = socket.socket(type=socket.SOCK_DGRAM)
print(
    outcome(lambda: send(outside, b"")),
    outcome(lambda: datagrams.sendto(b"x", outside)),
    outcome(lambda: datagrams.sendmsg([b"x"], [], 0, outside)),
    outcome(lambda: socket.socket().sendto(b"x", socket.MSG_FASTOPEN, outside)),
)
"""


@pytest.fixture
def confined(tmp_path):
    if not client_access._can_confine():
        pytest.skip("this machine cannot confine programs")

    def run(*argv, published=()):
        log = str(tmp_path / "refused")
        command = client_access._confined(
            argv, hosts=["127.0.0.2"], published=published, log=log
        )
        return subprocess.run(command, capture_output=True, text=True, check=False)

    return run


def test_a_published_port_leads_to_the_copy_and_others_are_refused(confined, tmp_path):
    with (
        socket.create_server(("127.0.0.1", 0)) as original,
        socket.create_server(("127.0.0.1", 0)) as other,
        socket.create_server(("127.0.0.2", 0)) as copy,
        socket.socket(type=socket.SOCK_DGRAM) as datagrams,
    ):
        datagrams.bind(other.getsockname())
        ports = [server.getsockname()[1] for server in (original, other, copy)]
        # The program is a grandchild.
        argv = (
            "sh",
            "-c",
            '"$@"; exit',
            "sh",
            sys.executable,
            "-ISc",
            CLIENT,
            *map(str, ports),
        )
        result = confined(*argv, published=[("", ports[0], *copy.getsockname())])
        assert result.stdout.split() == [str(errno.ECONNREFUSED)] * 4, result.stderr
        for expected in (b"blocking", b"thread", b"direct"):
            with copy.accept()[0] as connection:
                assert connection.recv(100) == expected
        assert select.select([original, other], [], [], 0)[0] == []
    assert (tmp_path / "refused").read_text() == f"127.0.0.1:{ports[1]}\n"


SOCKET_CLIENT = """
import os, socket, sys
def outcome(path):
    return socket.socket(socket.AF_UNIX).connect_ex(path.replace("@", "\\0"))
os.chdir(sys.argv[1])
own = socket.create_server("own", family=socket.AF_UNIX)
directory = os.open("run", os.O_PATH)
print(outcome(os.path.abspath("own")), outcome("missing"))
print(*map(outcome, [f"/proc/self/fd/{directory}/db", *sys.argv[2:]]))
"""


def test_only_the_programs_own_unix_sockets_are_allowed(confined, tmp_path, monkeypatch):
    (tmp_path / "run").mkdir()
    monkeypatch.chdir(tmp_path / "run")
    name = f"original-{os.getpid()}"
    with (
        socket.create_server("db", family=socket.AF_UNIX) as original,
        socket.create_server(f"\0{name}", family=socket.AF_UNIX) as abstract,
    ):
        (tmp_path / "link").symlink_to("run")
        (tmp_path / "hard").hardlink_to("db")
        paths = ("run/db", "link/../run/db", "link/db", "hard", f"@{name}")
        result = confined(sys.executable, "-ISc", SOCKET_CLIENT, str(tmp_path), *paths)
        expected = [0, errno.ENOENT] + [errno.ECONNREFUSED] * 6
        assert result.stdout.split() == list(map(str, expected)), result.stderr
        assert select.select([original, abstract], [], [], 0)[0] == []
    refused = (tmp_path / "refused").read_text().splitlines()
    assert refused == [f"{tmp_path}/run/db", f"{tmp_path}/hard", f"@{name}"]


def test_the_exit_of_the_program_is_passed_on(confined):
    assert confined("sh", "-c", "exit 7").returncode == 7
    assert confined("sh", "-c", "kill -PIPE $$").returncode == -signal.SIGPIPE
    assert "cannot start no-such-program" in confined("no-such-program").stderr
