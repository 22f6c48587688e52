"""The tracer does not change what a program's calls return."""

import platform
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.substrates.sandbox.machines import run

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

TRACE = """
import tempfile
address = tempfile.mkdtemp(dir=os.environ["SPLITBRAIN_PRIVATE_DIRECTORY"]) + "/proxy"
proxy = socket.create_server(address, family=socket.AF_UNIX)
files = {{"address": address, "roots": {{}}, "ignored": []}}
prefix = sandbox.tracing_prefix("web", files, is_keeper=False)
result = subprocess.run([*prefix, *{argv}]).returncode
"""


def events_of(program, tmp_path):
    """Run a command, or a program in Python, that must exit with 7."""
    argv = [sys.executable, "-S", "-c", program] if isinstance(program, str) else program
    code, events = run(TRACE.format(argv=argv), tmp_path)
    assert code == 7
    return [kind for kind, _, _ in events]


@pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 restarts the call")
def test_the_exit_of_a_child_does_not_interrupt_connect(tmp_path):
    assert events_of(BLOCKED_PROGRAM, tmp_path) == []


@pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 restarts the calls")
@pytest.mark.skipif(not shutil.which("cc"), reason="requires a C compiler")
def test_ignored_signals_neither_shorten_nor_interrupt_a_call(tmp_path):
    program = tmp_path / "blocking"
    subprocess.run(["cc", "-o", program, Path(__file__).with_name("blocking.c")], check=True)
    assert subprocess.run([program], check=False).returncode == 7
    assert "late" not in events_of([str(program)], tmp_path)


@pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 restarts the calls")
def test_a_timeout_whose_beginning_is_unknown_is_reported_once(tmp_path):
    assert events_of(CHILDLESS_PROGRAM, tmp_path) == ["late"]
