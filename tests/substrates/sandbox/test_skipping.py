"""The skipping clock ends every wait at its deadline, and never passes work that is in progress."""

import asyncio
import os
import platform
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from splitbrain.substrates.clocks import ptrace
from splitbrain.substrates.sandbox.skipping.service import unsupported
from splitbrain.substrates.sandbox.skipping.threads import Member, Threads
from splitbrain.sweeps.applications.application import are_busy
from tests.substrates.sandbox.machines import run

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(platform.machine() != "x86_64", reason="only x86-64 can skip time"),
    pytest.mark.skipif(bool(unsupported()), reason="this machine forbids the skipping clock"),
]

SKIP = """
import threading, time
from splitbrain.substrates.sandbox.messages import SKIP
proxy = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
connection, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
assert not sandbox.start_clock(proxy.pid, other_end)
{before}
prefix = sandbox.tracing_prefix("web", None, "{role}", is_keeper=False)
program = subprocess.Popen([*prefix, *{argv}], stdout=subprocess.PIPE, text=True)
connection.send(SKIP.pack(2**62, 0))
{meanwhile}
result = program.stdout.read()
"""


def output_of(
    program, tmp_path, *, before="", meanwhile="", machine="namespaces", role="program"
):
    """Run a command or a program in Python, and skip all idle time until it exits."""
    argv = [sys.executable, "-S", "-c", program] if isinstance(program, str) else program
    code = SKIP.format(argv=argv, before=before, meanwhile=meanwhile, role=role)
    return run(code, tmp_path, machine)[0].strip()


@pytest.mark.skipif(not shutil.which("cc"), reason="requires a C compiler")
@pytest.mark.parametrize(
    ("machine", "role"), [("namespaces", "program"), ("no-namespaces", "server")]
)
def test_each_kind_of_wait_takes_exactly_its_time(machine, role, tmp_path):
    program = tmp_path / "waits"
    subprocess.run(["cc", "-o", program, Path(__file__).with_name("waits.c")], check=True)
    command = ["sh", "-c", f"{program}; echo $?"]
    assert output_of(command, tmp_path, machine=machine, role=role) == "0"


EXCHANGES = """
import os, socket, time
listener = socket.create_server(("127.0.0.1", 0))
if not os.fork():
    peer, _ = listener.accept()
    while peer.recv(2, socket.MSG_WAITALL):
        peer.send(b"a")
    os._exit(0)
client = socket.create_connection(listener.getsockname(), timeout=30)
for _ in range(300):
    client.send(b"a")  # Nagle's algorithm would hold the second byte
    client.send(b"b")
    client.recv(1)
print("no timeout")
"""
FULL_BACKLOG = """
import socket, threading, time
listener = socket.create_server(("127.0.0.1", 0), backlog=0)
first = socket.create_connection(listener.getsockname())
threading.Timer(0.5, listener.accept).start()
socket.create_connection(listener.getsockname(), timeout=30)
print("no timeout")
"""


@pytest.mark.parametrize("program", [EXCHANGES, FULL_BACKLOG], ids=["bytes", "handshake"])
def test_no_time_is_skipped_while_the_kernel_delivers(program, tmp_path):
    assert output_of(program, tmp_path) == "no timeout"


CLOSE_DEADLINES = """
import ctypes, struct, threading, time
due_ns = time.monotonic_ns() + 3600 * 10**9
def sleep(later_ns):
    deadline = struct.pack("2q", *divmod(due_ns + later_ns, 10**9))
    ctypes.CDLL(None).clock_nanosleep(time.CLOCK_MONOTONIC, 1, deadline, None)
for later_ns in 9 * 10**6, 20 * 10**9:
    threading.Thread(target=sleep, args=[later_ns]).start()
sleep(0)
print((time.monotonic_ns() - due_ns) / 10**9)
"""


def test_a_wait_is_merged_with_a_close_one_but_not_with_one_that_ends_seconds_later(tmp_path):
    assert 0.009 <= float(output_of(CLOSE_DEADLINES, tmp_path)) < 20


SPINS_BETWEEN_TWO_BYTES = """
import os, select
while os.read(0, 1):
    while not select.select([0], [], [], 0)[0]:
        pass
    os.read(0, 1)
"""


def test_a_thread_is_not_blocked_while_another_cpu_is_waking_it():
    threads = Threads()
    command = [sys.executable, "-Sc", SPINS_BETWEEN_TWO_BYTES]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as program:
        threads.add(program.pid, Member("web", "program"))
        for _ in range(100):
            time.sleep(0.002)  # its CPU goes to sleep
            while not threads.are_blocked():
                time.sleep(0.001)
            os.write(program.stdin.fileno(), b"a")
            assert not threads.are_blocked()
            os.write(program.stdin.fileno(), b"b")
        threads.forget(program.pid)


def test_a_program_that_waits_for_the_tracer_is_busy():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as program:
        ptrace.call(ptrace.SEIZE, program.pid)
        ptrace.call(ptrace.INTERRUPT, program.pid)
        os.waitpid(program.pid, 0)
        is_busy = asyncio.run(are_busy([program.pid]))
        ptrace.call(ptrace.DETACH, program.pid)
    assert is_busy


SLOW_SERVER = """
server = socket.create_server(("127.0.0.1", 0))
os.environ["PORT"] = str(server.getsockname()[1])
"""
SLOW_REPLY = """
peer, _ = server.accept()
time.sleep(0.3)
peer.send(b"no timeout")
"""
CLIENT = """
import os, socket
print(socket.create_connection(("127.0.0.1", int(os.environ["PORT"])), timeout=30).recv(99).decode())
"""


def test_no_time_is_skipped_while_a_program_waits_for_the_test(tmp_path):
    assert output_of(CLIENT, tmp_path, before=SLOW_SERVER, meanwhile=SLOW_REPLY) == "no timeout"


ECHO_SERVER = """
from splitbrain.substrates.sandbox.messages import CALLER
echo = '''
import socket
listener = socket.create_server(("127.0.0.1", 0))
print(listener.getsockname()[1], flush=True)
peer, _ = listener.accept()
while peer.recv(1):
    sum(range(200_000))
    peer.send(b"a")
'''
prefix = sandbox.tracing_prefix("db", None, "server", is_keeper=False)
os.environ[CALLER] = "db"
server = subprocess.Popen([*prefix, sys.executable, "-Sc", echo], stdout=subprocess.PIPE, text=True)
os.environ.update({CALLER: "web", "PORT": server.stdout.readline()})
"""
ECHO_CLIENT = """
import os, socket, time
client = socket.create_connection(("127.0.0.1", int(os.environ["PORT"])), timeout=30)
for _ in range(100):
    time.sleep(1)
    client.send(b"a")
    client.recv(1)
print("no timeout")
"""


def test_no_time_is_skipped_while_a_server_works_on_a_call_that_bypassed_the_proxy(tmp_path):
    assert output_of(ECHO_CLIENT, tmp_path, before=ECHO_SERVER) == "no timeout"


WORKS_AFTER_A_TIMER = """
import ctypes, os, struct, threading, time
libc = ctypes.CDLL(None)
timer, began_s = libc.timerfd_create(time.CLOCK_MONOTONIC, 0), time.monotonic()
for _ in range(50):
    libc.timerfd_settime(timer, 0, struct.pack("4q", 0, 0, 60, 0), None)
    threading.Timer(1, int).start()  # the thread that has waited last is always examined
    os.read(timer, 8)
    sum(range(200_000))
print(int(time.monotonic() - began_s) // 60)
"""


def test_no_time_is_skipped_while_a_server_works_after_its_timer(tmp_path):
    assert output_of(WORKS_AFTER_A_TIMER, tmp_path, role="server") == "50"


AGES = """
import os, time
from pathlib import Path
time.sleep(3600)
Path("lock").touch()
time.sleep(0.1)
end_s = os.times().elapsed + 0.05  # longer than a tick of the clock that files get
while os.times().elapsed < end_s:
    pass
fresh_s = time.time() - os.stat("lock").st_mtime
time.sleep(600)
print(round(fresh_s / 60), round((time.time() - os.stat("lock").st_mtime) / 60))
"""


def test_a_file_ages_with_the_clock(tmp_path):
    assert output_of(AGES, tmp_path) == "0 10"


TIME_LIMIT = """
program.wait()
sleeper = subprocess.Popen([*prefix, "sleep", "999999"])
began_s, began_real_s = time.monotonic(), os.times().elapsed
threading.Event().wait(0.5)
assert os.times().elapsed - began_real_s > 0.4
assert time.monotonic() - began_s > 86_400
"""


def test_the_waits_of_the_test_take_real_time(tmp_path):
    output_of(["true"], tmp_path, meanwhile=TIME_LIMIT)


def test_a_busy_thread_holds_the_clock_and_is_named(tmp_path):
    meanwhile = """
program.stdout.readline()
before = sandbox.clock_usage()
time.sleep(0.5)
after = sandbox.clock_usage()
assert after.skipped_s == before.skipped_s
assert after.cause == "the thread sh of web is hardly ever idle", after
program.kill()
"""
    output_of(["sh", "-c", "echo; while :; do :; done"], tmp_path, meanwhile=meanwhile)
