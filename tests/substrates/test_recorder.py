"""The recorder of connections does not change what a program's calls return."""

import json
import subprocess
import sys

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


def test_signals_do_not_make_connect_fail(tmp_path):
    path = tmp_path / "records"
    prefix = command_prefix(str(path), (), is_server=False)
    keeper = command([sys.executable, "-S", "-c", PROGRAM])
    done = subprocess.run([*prefix, *keeper], capture_output=True, check=True, timeout=60)
    assert json.loads(done.stdout.splitlines()[-1]) == {"code": 7}, done.stderr
    records = [json.loads(line) for line in path.read_text().splitlines()]
    if records[0]["kind"] == "off":
        pytest.skip(records[0]["reason"])
    assert [record["kind"] for record in records] == ["bind", "listen", *["connect"] * 300]
