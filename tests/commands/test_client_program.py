"""``--client-program``: each session is a process of the user's program, in any language."""

import json
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

FILE_CLIENT = f"{sys.executable} -S {Path(__file__).with_name('file_client.py')}"
pytestmark = pytest.mark.processes


def run_client_program(invoke, workload, address, client, *args):
    """Run a test with a client program, and return its JSON result."""
    result = invoke(
        "run", workload, "--endpoints", address, "--client-program", client, "--json",
        "--concurrency", 3, "--time-limit", 1.5, "--seed", 1, *args,
    )  # fmt: skip
    assert result.exit_code in (0, 1), result.output
    return json.loads(result.stdout)


@pytest.mark.parametrize("workload", ["kv", "append"])
def test_client_program_works_without_a_plugin(invoke, tmp_path, workload):
    row = run_client_program(invoke, workload, tmp_path / "data", FILE_CLIENT)
    assert row["verdict"] == "valid", row["summary"]
    assert row["ops"] > 50
    assert json.loads((tmp_path / "data").read_text()) == {}  # the test has removed its keys
    check_result = invoke("check", row["run"])
    assert check_result.exit_code == 0, check_result.output


@pytest.mark.parametrize("workload", ["pn-counter", "queue"])
@pytest.mark.deep_except("pn-counter*")
def test_counters_and_queues_on_existing_servers_are_deleted(invoke, tmp_path, workload):
    operations = "-oclient-operations=increment,decrement,read_counter,enqueue,dequeue"
    row = run_client_program(invoke, workload, tmp_path / "data", FILE_CLIENT, operations)
    assert row["verdict"] == "valid", row["summary"]
    assert json.loads((tmp_path / "data").read_text()) == {}


def test_lost_updates_of_a_racy_client_are_detected(invoke, tmp_path):
    racy, no_replicas = f"{FILE_CLIENT} --racy", "--option=catch-up-seconds=0.2"
    row = run_client_program(invoke, "append", tmp_path / "data", racy, no_replicas)
    assert row["verdict"] == "invalid", row["summary"]


@pytest.fixture
def redis(tmp_path):
    """The port of a new Redis server."""
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed: apt install redis-server")
    with socket.socket() as free_socket:
        free_socket.bind(("127.0.0.1", 0))
        port = free_socket.getsockname()[1]
    args = ["--port", str(port), "--bind", "127.0.0.1", "--dir", str(tmp_path), "--save", ""]
    server = subprocess.Popen(["redis-server", *args], stdout=subprocess.DEVNULL)
    try:
        for _ in range(200):
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    break
            time.sleep(0.02)
        yield port
    finally:
        server.terminate()
        server.wait(10)


@pytest.fixture(scope="module")
def go_client(tmp_path_factory):
    """The path of a compiled Go client, which does not declare its operations."""
    go = shutil.which("go")
    if go is None:
        pytest.skip("go is not installed: apt install golang")
    program = tmp_path_factory.mktemp("go") / "redis-client"
    source_directory = Path(__file__).with_name("redis_client")
    subprocess.run([go, "build", "-o", program, "."], cwd=source_directory, check=True)
    return program


def test_go_example_tests_an_existing_redis(invoke, redis, go_client):
    row = run_client_program(invoke, "kv", f"127.0.0.1:{redis}", go_client)
    assert row["verdict"] == "valid", row["summary"]
    with socket.create_connection(("127.0.0.1", redis)) as link:
        link.sendall(b"DBSIZE\r\n")
        assert link.recv(100) == b":0\r\n"


def test_client_program_logs_in_to_nodes_that_the_test_starts_and_kills(invoke, go_client):
    pytest.importorskip("redis", reason="pip install redis")
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed: apt install redis-server")
    result = invoke(
        "run", "register", "--system", "redis", "--client-program", go_client, "--nodes", 1,
        "--option", "appendfsync=always", "--nemesis", "kill", "--nemesis-interval", 1,
        "--time-limit", 4, "--seed", 1,
    )  # fmt: skip
    assert result.exit_code == 0, result.output


def program_that_replies(args):
    """Return a command that replies to every line with the same text."""
    return f"sh -c 'echo to the log >&2; while read line; do echo {args}; done'"


@pytest.mark.parametrize(
    ("client", "code", "message"),
    [
        ("./nowhere", 2, "'./nowhere' does not exist"),
        ("'", 2, "No closing quotation"),
        (program_that_replies("hello"), 4, "'hello' is not a valid message: JSON is malformed"),
        (
            "sh -c 'echo no driver >&2; exit 3'",
            4,
            "exited with code 3 before it replied to init",
        ),
        (
            "sh -c 'exec >&-; sleep 9'",
            4,
            "closed its standard output before it replied to init",
        ),
        (
            program_that_replies(
                r"{\"src\":\"a\",\"dest\":\"b\",\"body\":{\"type\":\"init_ok\"}}"
            ),
            4,
            "init_ok with in_reply_to None, but the pending init request has msg_id 1",
        ),
        (
            program_that_replies(
                r"{\"src\":\"a\",\"dest\":\"b\",\"body\":{\"type\":\"error\",\"code\":11,"
                r"\"text\":\"refused\",\"in_reply_to\":1}}"
            ),
            4,
            "cannot connect to h:1: unavailable: refused",
        ),
    ],
)
def test_broken_client_program_is_reported(invoke, client, code, message):
    result = invoke(
        "run", "register", "--endpoints", "h:1", "--client-program", client, "--time-limit", 1
    )
    assert result.exit_code == code
    first, *log = result.stderr.splitlines()
    assert message in first
    assert "Traceback" not in result.output
    assert [line.strip() for line in log if "driver" in line] == ["no driver"] * (
        "driver" in client
    )


@pytest.mark.parametrize(
    ("args", "message"),
    [
        ("register --endpoints redis://me:secret@h:1", "contains a password"),
        ("register --endpoints me:secret@h:1", "contains a password"),
        ("register --endpoints h:1?password=secret", "contains a password"),
        (
            "register --endpoints h:1 --system postgres",
            "--system postgres cannot be used with both",
        ),
        ("register --system client-program", "--client-program COMMAND is missing"),
        ("register --on sim", "--client-program cannot be used with simulated nodes"),
        (
            "bank --endpoints h:1",
            "'bank'. The program receives each transaction as one request",
        ),
        ("register --endpoints redis://me@h:1 --nemesis kill", "does not control servers"),
    ],
)
def test_invalid_settings_are_rejected_before_the_run_starts(invoke, one_line, args, message):
    line = one_line(invoke("run", *args.split(), "--client-program", "cat"))
    assert message in line
    assert "secret" not in line
