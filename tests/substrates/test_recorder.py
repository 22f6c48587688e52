"""The recorder of connections does not change what a program's calls return."""

import json
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.substrates.sockets.recorder import command_prefix
from splitbrain.substrates.tools.process_tree import command

PROGRAM = """
import signal, socket
signal.signal(signal.SIGALRM, lambda *_: None)
listener = socket.create_server(("127.0.0.1", 0))
signal.setitimer(signal.ITIMER_REAL, 0.0005, 0.0005)
for _ in range(300):
    with socket.socket() as client:
        client.connect(listener.getsockname())
        client.sendall(b"x")
        listener.accept()[0].close()
signal.setitimer(signal.ITIMER_REAL, 0)
raise SystemExit(7)
"""


# Only a traced process is woken by the SIGCHLD that it ignores.
BLOCKED_PROGRAM = """
import ctypes, errno, socket, struct, subprocess
listener, first, second = (socket.socket(socket.AF_UNIX) for _ in range(3))
listener.bind("")
listener.listen(0)
first.connect(listener.getsockname())
second.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack("ll", 0, 200_000))
address = struct.pack("H", socket.AF_UNIX) + listener.getsockname()
child = subprocess.Popen(["sleep", "0.05"])
ctypes.CDLL(None, use_errno=True).connect(second.fileno(), address, len(address))
raise SystemExit(7 if ctypes.get_errno() == errno.EAGAIN else ctypes.get_errno())
"""


CHILDLESS_PROGRAM = """
import ctypes, select, signal
signal.signal(signal.SIGALRM, signal.SIG_IGN)
events, event = select.epoll(), ctypes.create_string_buffer(16)
signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
results = [ctypes.CDLL(None).epoll_wait(events.fileno(), event, 1, 50) for _ in range(3)]
raise SystemExit(7 if results == [0, 0, 0] else 1)
"""

UNTRACED_PROGRAM = """
import socket
listener = socket.create_server(("127.0.0.1", 0))
socket.socket().connect(listener.getsockname())
raise SystemExit(7 if "TracerPid:\\t0" in open("/proc/self/status").read() else 1)
"""


def recorded_calls(program, tmp_path, **options):
    """Run a command, or a program in Python, that must exit with 7."""
    path = tmp_path / "records"
    prefix = command_prefix(str(path), (), is_server=False, **options)
    keeper = command(
        [sys.executable, "-S", "-c", program] if isinstance(program, str) else program
    )
    done = subprocess.run([*prefix, *keeper], capture_output=True, check=True, timeout=60)
    assert json.loads(done.stdout.splitlines()[-1]) == {"code": 7}, done.stderr
    records = [json.loads(line) for line in path.read_text().splitlines()]
    if records and records[0]["kind"] == "off":
        pytest.skip(records[0]["reason"])
    return [record["kind"] for record in records]


def test_signals_do_not_make_connect_fail(tmp_path):
    assert recorded_calls(PROGRAM, tmp_path) == ["bind", "listen", *["connect"] * 300]


@pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 restarts the call")
def test_the_exit_of_a_child_does_not_interrupt_connect(tmp_path):
    assert "connect" in recorded_calls(BLOCKED_PROGRAM, tmp_path)


@pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 restarts the calls")
@pytest.mark.skipif(not shutil.which("cc"), reason="requires a C compiler")
def test_ignored_signals_neither_shorten_nor_interrupt_a_call(tmp_path):
    program = tmp_path / "blocking"
    subprocess.run(["cc", "-o", program, Path(__file__).with_name("blocking.c")], check=True)
    assert subprocess.run([program], check=False).returncode == 7
    assert "late" not in recorded_calls([str(program)], tmp_path)


@pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 restarts the calls")
def test_a_timeout_whose_beginning_is_unknown_is_reported_once(tmp_path):
    assert recorded_calls(CHILDLESS_PROGRAM, tmp_path) == ["late"]


def test_connections_are_recorded_without_ptrace(tmp_path):
    calls = recorded_calls(UNTRACED_PROGRAM, tmp_path, uses_ptrace=False)
    assert calls == ["bind", "listen", "connect"]
