"""Runs real nodes that log failures, or that hang after a restart."""

import json

import pytest

SERVER = """
import json, os, signal, socketserver, sys, threading, time
from pathlib import Path

address, data_dir, flaw = sys.argv[1:]
is_restart = os.path.exists(f"{data_dir}/started")
open(f"{data_dir}/started", "w").close()


def compact():
    assert not is_restart, "the log has a gap"


def shut_down(*_):
    print("panic: close of closed channel", flush=True)
    os._exit(2)


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        key, *new = json.loads(self.rfile.readline() or '["none"]')
        path = Path(data_dir, key)
        if new:
            Path(data_dir, "new").write_text(json.dumps(new[0]))
            Path(data_dir, "new").replace(path)
        self.wfile.write((path.read_bytes() if path.exists() else b"null") + b"\\n")


signal.signal(signal.SIGTERM, shut_down)
if flaw == "asserts":
    thread = threading.Thread(target=compact)
    thread.start()
    thread.join()
if flaw == "hangs" and is_restart:
    print("waiting for a snapshot", flush=True)
    time.sleep(600)
host, port = address.split(":")
socketserver.TCPServer.allow_reuse_address, socketserver.TCPServer.request_queue_size = True, 128
socketserver.TCPServer((host, int(port)), Handler).serve_forever()
"""

PLUGIN = '''
import json
import socket

import splitbrain as sb


class Client:
    def __init__(self, address, timeout_s):
        host, port = address.split(":")
        self.address, self.timeout_s = (host, int(port)), timeout_s

    def get(self, key):
        return self.request(str(key))

    def put(self, key, value):
        self.request(str(key), value)

    def request(self, *words):
        with socket.create_connection(self.address, self.timeout_s) as link:
            link.sendall(json.dumps(words).encode() + b"\\n")
            with link.makefile() as stream:
                return json.loads(stream.readline())


class Pair(sb.SystemUnderTest):
    """Clients use only n1, so they never notice what happens to n2."""

    name, client = "pair", Client

    class Deployment(sb.Deployment):
        def open_client(self, address, vocabulary):
            return Client(self.address("n1"), self.timeout_s)

    def program(self, spec, node, links):
        return sb.Program(
            name="pair", argv=(node.python, "-c", SERVER, node.address, node.data_dir, FLAW)
        )


SYSTEMS = {"pair": Pair}
'''
STRICT = ("--option", "strict-nodes=true")


@pytest.fixture
def run(tmp_path, invoke):
    """Test the pair, with one fault that takes n2 down and restarts it."""

    def run(flaw, *arguments, fault="kill", declaration=""):
        (tmp_path / "pair.py").write_text(
            f"SERVER, FLAW = {SERVER!r}, {flaw!r}\n{PLUGIN}{declaration}"
        )
        faults = [
            {"time_ns": 200_000_000, "f": f"start-{fault}", "targets": ["n2"], "id": "f"},
            {"time_ns": 300_000_000, "f": f"stop-{fault}", "id": "f"},
        ][: 1 if fault == "restart" else 2]
        (tmp_path / "faults.jsonl").write_text("".join(f"{json.dumps(it)}\n" for it in faults))
        return invoke(
            "run", "register", "--load", "pair.py", "--system", "pair", "--nodes", 2,
            "--time-limit", 1, "--faults", "faults.jsonl", *arguments,
        )  # fmt: skip

    return run


def test_failed_assertion_in_a_surviving_node_is_an_anomaly_with_strict_nodes(run):
    strict = run("asserts", *STRICT)
    assert strict.exit_code == 1, strict.output
    assert "INVALID: node n2 logged a failure" in strict.output
    assert "AssertionError: the log has a gap" in strict.output


def test_plain_run_stays_valid_and_mentions_the_failure(run):
    plain = run("asserts", "--time-limit", 3)
    assert plain.exit_code == 0, plain.output
    assert "warning    node n2 logged a failure" in plain.output


def test_line_that_the_plugin_expects_is_not_a_failure(run):
    result = run(
        "asserts",
        *STRICT,
        declaration="Pair.server = sb.Server(expected_log_lines=('has a gap',))",
    )
    assert result.exit_code == 0, result.output


def test_panic_during_a_requested_shutdown_is_not_a_failure(run, tmp_path):
    result = run("", *STRICT, fault="restart")
    assert result.exit_code == 0, result.output
    assert "panic: close" in (tmp_path / "store/latest/logs/n2.log").read_text()


def test_node_that_hangs_after_its_restart_makes_the_verdict_unknown(run):
    result = run("hangs", *STRICT, "--option", "recovery-seconds=2")
    assert result.exit_code == 3, result.output
    assert "n2 has not accepted clients since its restart" in result.output
    assert "waiting for a snapshot" in result.output


def test_malformed_expression_is_rejected(run):
    result = run("", "--option", "expected-log=(")
    assert result.exit_code == 2
    assert "invalid regular expression '('" in result.output


@pytest.mark.deep
def test_shrink_finds_the_cause_of_a_failure_that_no_script_reproduces(tmp_path, invoke):
    """The server has its flaw only in runs without a script, like a race that a replay misses."""
    plugin = PLUGIN.replace("FLAW", '"" if spec.operations else "asserts"')
    (tmp_path / "pair.py").write_text(f"SERVER = {SERVER!r}\n{plugin}")
    first = invoke(
        "run", "register", "--load", "pair.py", "--system", "pair", "--nodes", 2, "--time-limit", 2,
        "--nemesis", "kill", "--nemesis-interval", 0.3, "--concurrency", 2, *STRICT,
        "--option", "targets=all", "--option", "keys=2", "--results-dir", "first",
    )  # fmt: skip
    assert first.exit_code == 1, first.output
    shrunk = invoke("shrink", "first/latest", "--minutes", 4, "--attempts", 2, "--json")
    assert shrunk.exit_code == 0, shrunk.output
    row = json.loads(shrunk.stdout)
    assert row["failed"] == row["tried"] >= 2
    (directory,) = tmp_path.glob("store/register/*")
    test = (directory / "test_no_node_crash.py").read_text()
    assert all(word in test for word in ('"restart"', "strict-nodes"))
    assert "operations=" not in test
    assert row["diagnosis"]["needs"] == ["restart"], "the kill was stronger than necessary"
