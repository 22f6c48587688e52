"""A fault counts only if it stands between the clients and the server that they really use."""

import socket
import subprocess
import sys

import pytest

import splitbrain as sb
from splitbrain.substrates.docker.compose.client_access import _can_confine

pytestmark = pytest.mark.processes

SERVER = """
import pathlib, socket, socketserver, sys, threading

class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            verb, *words = line.decode().split()
            if verb == "VIA":
                host, port = words[0].split(":")
                with socket.create_connection((host, int(port))) as node:
                    node.sendall(" ".join(words[1:]).encode() + b"\\n")
                    self.wfile.write(node.recv(100))
                continue
            if verb == "ALIAS":
                self.wfile.write(b"127.0.0.1:%d\\n" % alias.server_address[1])
                continue
            if verb == "SET":
                data[words[0]] = words[1]
            reply = sys.argv[2] if verb == "WHERE" else data.get(words[0], "-")
            self.wfile.write(reply.encode() + b"\\n")

data = {}
socketserver.ThreadingTCPServer.allow_reuse_address = True
server = socketserver.ThreadingTCPServer(("127.0.0.1", int(sys.argv[1])), Handler)
alias = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
threading.Thread(target=alias.serve_forever, daemon=True).start()
path = pathlib.Path(sys.path[0], sys.argv[1])
path.unlink(missing_ok=True)
local = socketserver.ThreadingUnixStreamServer(str(path), Handler)
threading.Thread(target=local.serve_forever, daemon=True).start()
print("listening", flush=True)
server.serve_forever()
"""
CLIENT = """
import json, socket, sys, time

def ask(address, line, is_unix=False):
    host, port = address.split(":")
    with socket.socket(socket.AF_UNIX if is_unix else socket.AF_INET) as connection:
        connection.settimeout(None if is_unix else 1)
        connection.connect(f"{sys.path[0]}/{port}" if is_unix else (host, int(port)))
        connection.settimeout(1)
        connection.sendall(line.encode() + b"\\n")
        if not (reply := connection.recv(100).decode().strip()):
            raise OSError("closed")
        return reply

def perform(line):
    if habit == "built-in":
        return ask(other, line)
    if habit == "lookup":
        return ask(ask(own, "WHERE"), line)
    if habit == "numbered-lookup":
        return ask(ask(own, f"WHERE {time.time_ns()}"), line)
    if habit == "ping":
        ask(own, "WHERE")
        return ask(other, line)
    if habit in ("unix", "own-unix"):
        ask(own, "WHERE")
        return ask(other if habit == "unix" else own, line, is_unix=True)
    if habit == "undeclared-port":
        return ask(ask(own, "ALIAS"), line)
    if habit == "proxied":
        return ask(other, f"VIA {own} {line}")
    if habit == "slow":
        time.sleep(0.8)
        return ask(other, line)
    if habit == "telemetry":
        try:
            ask(other, "WHERE")
        except OSError:
            pass
    if habit == "fallback":  # writes go to both servers, so the history has no anomaly
        reply = ask(other, line)
        try:
            ask(own, line)
        except ConnectionError:
            pass
        return reply
    return ask(own, line)

habit, other = sys.argv[1:]
print(json.dumps({"operations": ["read", "write"]}), flush=True)
for line in sys.stdin:
    request = json.loads(line)
    body = request["body"]
    reply = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    try:
        if body["type"] == "init":
            own = body["address"]
        elif body["type"] == "write":
            perform(f"SET {body['key']} {json.dumps(body['value']).encode().hex()}")
        elif (value := perform(f"GET {body['key']}")) == "-":
            reply |= {"type": "error", "code": 20}
        else:
            reply["value"] = json.loads(bytes.fromhex(value))
    except OSError:
        reply |= {"type": "error", "code": 13}
    print(json.dumps({"src": request["dest"], "dest": request["src"], "body": reply}), flush=True)
"""
PLUGIN = """
import ctypes, socket, struct, sys
import splitbrain as sb

def connect(port, is_unix):
    if not is_unix:
        return socket.create_connection(("localhost", port), 1)
    connection = socket.socket(socket.AF_UNIX)
    try:
        connection.connect(f"{directory}/{{port}}")
    except OSError:
        connection.close()
        raise
    connection.settimeout(1)
    return connection

def ask(port, line, is_unix=False):
    with connect(port, is_unix) as connection:
        connection.sendall(line.encode() + b"\\n")
        return connection.recv(100).decode().strip()

class Client:
    def __init__(self, address, timeout_s):
        self.port = int(address.split(":")[1])
        self.native = socket.socket(socket.AF_UNIX if {is_unix} else socket.AF_INET)
        if {is_native}:  # as libpq does, it connects without Python's socket module
            name = struct.pack("H", socket.AF_INET) + struct.pack(">H4B8x", {other}, 127, 0, 0, 1)
            if {is_unix}:
                name = struct.pack("H", socket.AF_UNIX) + b"{directory}/{other}"
            ctypes.CDLL(None).connect(self.native.fileno(), name, len(name))

    def close(self):
        self.native.close()

    def request(self, line):
        try:
            ask(self.port, "WHERE")
            if {is_native}:
                self.native.sendall(line.encode() + b"\\n")
                return self.native.recv(100).decode().strip()
            return ask(self.port if {is_correct} else {other}, line, {is_unix})
        except OSError as error:
            raise sb.Undetermined("no-answer", str(error)) from error

    def get(self, key):
        value = self.request(f"GET {{key}}")
        return None if value == "-" else int(value)

    def put(self, key, value):
        self.request(f"SET {{key}} {{value}}")

class Store(sb.SystemUnderTest):
    name = "misdirected"
    client = Client

    def program(self, spec, node, links):
        port = node.address.split(":")[1]
        return sb.Program(name="store", argv=(sys.executable, "-S", {server!r}, port, "-"))

SYSTEMS = {{"misdirected": Store}}
"""
LOST_REPLIES = ("lost-reply", {"share": 0.5, "after_ms": 50, "ending": "close"})


@pytest.fixture
def run(tmp_path):
    """Run a test of one node, next to a second server that is not part of it."""
    (tmp_path / "server.py").write_text(SERVER)
    (tmp_path / "client.py").write_text(CLIENT)
    with socket.create_server(("127.0.0.1", 0)) as placeholder:
        port = placeholder.getsockname()[1]
    python = f"{sys.executable} -S"

    def run(habit, fault, **options):
        load = tmp_path / "system.toml"
        if is_plugin := habit.endswith("plugin"):
            load = tmp_path / "plugin.py"
            load.write_text(
                PLUGIN.format(
                    server=str(tmp_path / "server.py"),
                    other=port,
                    directory=tmp_path,
                    is_native="native" in habit,
                    is_unix="unix" in habit,
                    is_correct="own" in habit,
                )
            )
        (tmp_path / "system.toml").write_text(
            f'command = "{python} {tmp_path}/server.py {{port}} {{address}}"\n'
            f'client = "{python} {tmp_path}/client.py {habit} 127.0.0.1:{port}"\n'
            "nodes = 1\n"
        )
        return sb.run(
            "register",
            load=str(load),
            **({"system": "misdirected"} if is_plugin else {}),
            on="local",
            nodes=1,
            concurrency=2,
            rate=200,
            time_limit=2,
            faults=[(0.6, 1.8, *fault)],
            options=options,
            results_dir=tmp_path / "store",
        )

    command = [sys.executable, "-S", tmp_path / "server.py", str(port), "-"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as other:
        other.stdout.readline()
        run.other = f"127.0.0.1:{port}"
        run.other_socket = tmp_path / str(port)
        yield run
        other.kill()


@pytest.mark.parametrize(
    ("habit", "fault", "state"),
    [("built-in", "kill", "paused"), ("fallback", "kill", "dead")],
)
def test_operations_that_succeed_without_the_nodes_make_a_run_unknown(run, habit, fault, state):
    result = run(habit, (fault, "n1"))
    assert (result.verdict, result.reason) == ("unknown", "no-effect")
    assert "the clients did not use the nodes" in str(result)
    assert f"while every node was {state}" in str(result)


@pytest.fixture
def confinable():
    if not _can_confine():
        pytest.skip("this machine cannot confine programs")


@pytest.mark.usefixtures("confinable")
@pytest.mark.deep_except("ping", "unix")
@pytest.mark.parametrize("habit", ["ping", "plugin", "slow", "unix", "unix-plugin"])
def test_client_that_needs_another_server_makes_a_run_unknown(run, habit):
    result = run(habit, ("pause", "n1"), **{"op-timeout": 3})
    assert (result.verdict, result.reason) == ("unknown", "no-effect")
    other = run.other_socket if "unix" in habit else run.other
    assert f"only if they can connect to {other}" in str(result)
    assert "did not stop" not in str(result)


@pytest.mark.usefixtures("confinable")
@pytest.mark.deep_except("undeclared-port")
@pytest.mark.parametrize(
    "habit", ["undeclared-port", "proxied", "telemetry", "own-unix", "own-unix-plugin"]
)
def test_other_addresses_of_a_correct_client_keep_a_run_valid(run, habit):
    result = run(habit, ("pause", "n1"))
    assert result.valid
    assert "not verified" not in str(result)
    assert (f"sent no operation to {run.other}" in str(result)) == (habit == "telemetry")


@pytest.mark.deep
@pytest.mark.parametrize("habit", ["native-plugin", "native-unix-plugin"])
def test_verdict_names_a_server_that_a_c_library_uses(run, habit):
    result = run(habit, ("pause", "n1"))
    other = run.other_socket if "unix" in habit else run.other
    assert f"they also send data to {other}" in str(result)


@pytest.mark.deep
@pytest.mark.usefixtures("confinable")
def test_check_of_a_program_warns_about_another_server(run, caplog):
    run("ping", ("pause", "n1"), **{"check-client-replies": True})
    assert f"works only if it can connect to {run.other}" in caplog.text


@pytest.mark.deep
@pytest.mark.parametrize("is_verified", [True, False])
def test_valid_verdict_states_whether_the_clients_were_verified(run, is_verified):
    result = run("direct", ("pause", "n1"), **{"verify-clients": is_verified})
    assert result.valid
    assert ("the clients used the nodes (not verified" in str(result)) != is_verified


def test_lost_reply_to_a_search_for_the_leader_does_not_count(run):
    result = run("lookup", LOST_REPLIES)
    assert (result.verdict, result.reason) == ("unknown", "no-effect")
    assert "did not send their operations through the proxy" in str(result)


@pytest.mark.deep
@pytest.mark.parametrize("habit", ["numbered-lookup", "direct"])
def test_run_states_that_no_client_fault_reached_a_write(run, habit):
    result = run(habit, LOST_REPLIES)
    assert result.valid
    assert ("reached a write" in str(result)) == (habit != "direct")
