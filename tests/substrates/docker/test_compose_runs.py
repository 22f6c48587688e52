"""Runs on a copy of a Compose file, beside the running original."""

import contextlib
import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from splitbrain.errors import NotInstalled
from splitbrain.substrates.docker.compose.cluster_file import cluster_file
from splitbrain.substrates.docker.compose.config import _find_compose, unused_files
from splitbrain.substrates.docker.compose.original import reserved_ports
from splitbrain.substrates.docker.image import image_tag
from splitbrain.substrates.docker.options import DockerOptions
from tests.commands.conftest import wait_for

from .test_compose_copies import serving, started

pytestmark = [pytest.mark.docker, pytest.mark.processes, pytest.mark.timeout(600)]
PLUGIN = str(Path(__file__).resolve().parents[3] / "examples/own_service/own_service.py")
SERVER = """
import json, os, socket, socketserver, sys
for address in os.environ.get("NEEDS", "").split():
    socket.create_connection(address.split(":"), 5).close()
for address in os.environ.get("TRIES", "").split():
    try:
        socket.create_connection(address.split(":"), 1).close()
    except OSError:
        print("cannot reach", address, flush=True)
if os.path.exists("/version"):
    print("version", open("/version").read(), flush=True)
data = {}

class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        print(os.environ.get("ADVERTISES", ""), file=self.request.makefile("w"), flush=True)
        for line in self.rfile:
            body = json.loads(line)
            if body["type"] == "write":
                data[body["key"]] = body["value"]
            self.wfile.write(json.dumps(data.get(body["key"])).encode() + b"\\n")

socketserver.ThreadingTCPServer(("", int(sys.argv[1])), Handler).serve_forever()
"""
CLIENT = """
import json, socket, sys
for port in sys.argv[1:]:
    socket.socket().connect_ex(("localhost", int(port)))
print('{"operations": ["read", "write"]}', flush=True)

def connect(address):
    server = socket.create_connection(address.split(":"), 3).makefile("rw")
    return server, server.readline().strip()

for line in sys.stdin:
    request = json.loads(line)
    body = request["body"]
    reply = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    try:
        if body["type"] == "init":
            server, advertised = connect(body["address"])
            if advertised:
                server, _ = connect(advertised)
        else:
            print(json.dumps(body), file=server, flush=True)
            reply["value"] = json.loads(server.readline())
            if reply["value"] is None:
                reply |= {"type": "error", "code": 20}
    except (OSError, ValueError) as error:
        reply |= {"type": "error", "code": 13, "text": str(error)}
    print(json.dumps({"src": request["dest"], "dest": request["src"], "body": reply}), flush=True)
"""


def node(port=7000, **settings):
    return {"image": image_tag(), "command": ["python3", "-c", SERVER, str(port)], **settings}


@pytest.fixture
def run(tool):
    """Write a project, and test a copy of it."""
    file = tool.directory / "compose.json"
    (tool.directory / "client.py").write_text(CLIENT)
    try:
        _find_compose()
    except NotInstalled as error:
        pytest.skip(str(error))

    def call(
        services, *flags, system=("--client-program", f"{sys.executable} client.py"), **rest
    ):
        file.write_text(json.dumps({"services": services, **rest}))
        limits = ("--time-limit", "2", "--concurrency", "2")
        return tool.call(
            "run", "register", "--compose", file.name, *system, *limits, *flags, timeout_s=300
        )

    yield call
    name = cluster_file(DockerOptions(compose=str(file)))._images
    for image in tool.client.images.list(name):
        for tag in image.tags:
            if tag.startswith(name):
                tool.client.images.remove(tag)


@pytest.fixture
def original():
    """The port of a server on all addresses of this machine, which must get no connection."""
    with socket.create_server(("", 0)) as server:
        server.setblocking(False)
        yield server.getsockname()[1]
        with pytest.raises(BlockingIOError):
            server.accept()[0].close()


def log_of(tool, name):
    return max(tool.store.glob(f"register/2*/logs/{name}.log")).read_text()


@pytest.mark.deep
def test_containers_need_a_client(tool, run):
    result = run({"db": node(expose=[7000])}, system=())
    hunt = tool.call("hunt", "--compose", "compose.json", "--minutes", "0.1")
    for each in (result, hunt):
        assert each.returncode == 2, each
        assert "Add --client-program COMMAND" in each.stderr


def test_neither_clients_nor_nodes_reach_the_original(tool, run, original):
    db = node(
        ports=[f"{original}:7000"],
        extra_hosts=["outside:host-gateway"],
        environment={"ADVERTISES": f"localhost:{original}", "TRIES": f"outside:{original}"},
    )
    result = run(
        {"db": db},
        "--nemesis",
        "lost-reply",
        "--nemesis-interval",
        "1",
        "--time-limit",
        "4",
        system=("--client-program", f"{sys.executable} client.py {original}"),
    )
    assert result.returncode == 0, result
    assert "cannot reach outside" in log_of(tool, "db")


@pytest.mark.deep
def test_an_advertised_address_outside_the_project_is_refused(run, original):
    db = node(expose=[7000], environment={"ADVERTISES": f"127.0.0.1:{original}"})
    result = run({"db": db}, "-o", "ready-seconds=5")
    assert result.returncode == 4, result
    assert f"not allowed to connect to 127.0.0.1:{original}" in result.stderr


@pytest.mark.deep
def test_the_commands_of_a_system_file_reach_the_copy(tool, run, original):
    ready = [sys.executable, "-c", f"import socket; socket.socket().connect(('', {original}))"]
    (tool.directory / "system.toml").write_text(
        f"client = {json.dumps([sys.executable, 'client.py'])}\nready = {json.dumps(ready)}\n"
        "port = [7000]"
    )
    result = run({"db": node(ports=[f"{original}:7000"])}, system=("--load", "system.toml"))
    assert result.returncode == 0, result


@pytest.mark.deep
@pytest.mark.parametrize(
    "flags", [("--load", PLUGIN, "--system", "own-service"), ("-o", "confine-clients=false")]
)
def test_clients_that_are_not_confined_do_not_start_beside_the_original(run, flags):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        result = run({"db": node(ports=[f"127.0.0.1:{port}:7000"])}, *flags)
    assert result.returncode == 4, result
    assert f"its published port {port} is in use" in result.stderr


@pytest.mark.deep
def test_the_original_cannot_start_beside_clients_that_are_not_confined(tool, run):
    with socket.create_server(("127.0.0.1", 0)) as server:  # it leaves a port in TIME_WAIT
        address = server.getsockname()
        with socket.create_connection(address):
            server.accept()[0].close()
    db = node(ports=[f"127.0.0.1:{address[1]}:7000"])
    history = tool.store / "latest" / "history.jsonl"
    with ThreadPoolExecutor() as threads:
        result = threads.submit(
            run, {"db": db}, "-o", "confine-clients=false", "--time-limit", "10"
        )
        wait_for(lambda: history.exists() and "invoke" in history.read_text(), "a client", 200)
        original = tool.client.containers.create(image_tag(), ["true"], ports={7000: address})
        try:
            with pytest.raises(OSError, match="already"):
                original.start()
        finally:
            original.remove(force=True)
        file = cluster_file(DockerOptions(compose=str(tool.directory / "compose.json")))
        with reserved_ports(file.project, is_required=True):
            pass  # as another run of a hunt does
    assert result.result().returncode == 0, result.result()
    socket.create_server(address).close()


@pytest.fixture
def original_socket(tool, monkeypatch):
    """A server at run/db, which must get no connection."""
    (tool.directory / "run").mkdir()
    with monkeypatch.context() as patch:
        patch.chdir(tool.directory)
        server = socket.create_server("run/db", family=socket.AF_UNIX)
    with server:
        server.setblocking(False)
        yield
        with pytest.raises(BlockingIOError):
            server.accept()[0].close()


def eager_client(tool, *addresses):
    """Write a client that connects to these addresses before it declares its operations."""
    start = f"""
import socket
socket.socket(socket.AF_UNIX).connect_ex("run/db")
for address in {addresses!r}:
    socket.socket().connect_ex(address)
"""
    (tool.directory / "client.py").write_text(start + CLIENT)


@pytest.mark.deep
@pytest.mark.usefixtures("original_socket")
def test_no_start_of_a_client_reaches_the_original(tool, run):
    server = (
        "import socket; server = socket.create_server(('', 7000)); print('up', flush=True);"
        "server.accept(); print('reached')"
    )
    labels = {"com.docker.compose.project": tool.directory.name.lower()}
    container = tool.client.containers.run(
        image_tag(), ["python3", "-uc", server], labels=labels, detach=True
    )
    try:
        wait_for(lambda: b"up" in container.logs(), "the original", 60)
        container.reload()
        ip = container.attrs["NetworkSettings"]["Networks"]["bridge"]["IPAddress"]
        eager_client(tool, (ip, 7000))
        services = {"db": node(expose=[7000], volumes=["./run:/run/db"])}
        result = run(services)
        unconfined = run(services, "-o", "confine-clients=false")
        assert b"reached" not in container.logs()
    finally:
        container.remove(force=True)
    assert result.returncode == 0, result
    assert f"{ip}:7000 (its container {container.name})" in result.stderr
    assert "run/db (a socket in one of its mounts)" in result.stderr
    assert unconfined.returncode == 4, unconfined


@pytest.mark.deep
@pytest.mark.usefixtures("original_socket")
def test_a_served_socket_in_a_mount_stops_clients_that_are_not_confined(tool, run):
    eager_client(tool)
    services = {"db": node(expose=[7000], volumes=["./run:/run/db"])}
    result = run(services, "-o", "confine-clients=false")
    assert result.returncode == 4, result
    assert "run/db in one of its mounts is in use" in result.stderr


@pytest.mark.deep
@pytest.mark.usefixtures("original_socket")
def test_a_client_in_a_service_reaches_no_socket_of_the_original(tool, run):
    eager_client(tool)
    app = {
        "image": image_tag(),
        "command": "sleep infinity",
        "working_dir": "/app",
        "volumes": ["./client.py:/app/client.py", "./run:/app/run"],
    }
    system = ("--client-program", "python3 client.py", "-o", "client-service=app")
    result = run({"db": node(expose=[7000]), "app": app}, system=system)
    assert result.returncode == 0, result


@pytest.mark.parametrize(
    ("given", "variables", "unused"),
    [
        ("compose.yaml", "", "docker-compose.override.yml"),
        ("compose.yaml docker-compose.override.yml", "", ""),
        ("other.yaml", "", ""),
        ("compose.yaml", "COMPOSE_FILE='compose.yaml:other.yaml'", "other.yaml"),
        ("compose.yaml", "COMPOSE_FILE=other.yaml", ""),
    ],
)
def test_files_that_compose_would_add_are_found(
    tmp_path, monkeypatch, given, variables, unused
):
    monkeypatch.delenv("COMPOSE_FILE", raising=False)
    (tmp_path / "docker-compose.override.yml").touch()
    (tmp_path / ".env").write_text(variables)
    found = unused_files([tmp_path / name for name in given.split()])
    assert [file.name for file in found] == unused.split()


@pytest.mark.deep
def test_names_restarts_and_ports_are_those_of_the_project(tool, run):
    project = tool.directory.name.lower()
    slow = ["sh", "-c", 'sleep 3; exec "$$@"', "sh"]
    needs = f"seed.ring:1 peer:1 first.ring:1 {project}-seed-1.ring:1 linked:1"
    services = {
        "seed": node(
            1, entrypoint=slow, container_name="first", networks={"ring": {"aliases": ["peer"]}}
        ),
        "decoy": node(2, networks={"other": {"aliases": ["peer"]}}),
        "a": node(
            7001,
            networks=["ring"],
            links=["seed:linked"],
            environment={"NEEDS": needs, "TRIES": "peer:2"},
            deploy={"restart_policy": {"condition": "on-failure"}},
        ),
        "b": node(7002),
    }
    networks = {"ring": {"name": "ring"}, "other": {}}
    flags = ("-o", "node-services=b,a", "-o", "port=7002,7001")
    result = run(services, *flags, networks=networks)
    assert result.returncode == 1, result  # the nodes do not replicate
    assert "stale read" in result.stdout
    assert "cannot reach peer:2" in log_of(tool, "a")
    assert "deploy.restart_policy (a): a node is restarted only until" in result.stderr


@contextlib.contextmanager
def outdated_base(client, directory):
    """Yield services whose images are built from one that the user has built from older files."""
    name = f"outdated-base-{os.getpid()}"
    (directory / "base").mkdir()
    (directory / "base/Dockerfile").write_text(f"FROM {image_tag()}\nCOPY version /")
    (directory / "base/version").write_text("old")
    subprocess.run(["docker", "build", "-qt", name, directory / "base"], check=True)
    old = client.images.get(name).id
    (directory / "base/version").write_text("new")
    (directory / "db").mkdir()
    (directory / "db/Dockerfile").write_text("ARG BASE\nFROM $BASE\nENV DERIVED=1")
    try:
        yield {
            "db": {"build": {"context": "db", "args": {"BASE": name}}, "image": f"{name}-db"},
            "z": {"build": "base", "image": name, "profiles": ["tools"]},
        }
        assert client.images.get(name).id == old
    finally:
        client.images.remove(name)


@pytest.mark.deep
def test_a_run_does_not_use_an_outdated_base_image(tool, run):
    with outdated_base(tool.client, tool.directory) as services:
        result = run(services | {"db": node(expose=[7000]) | services["db"]})
    assert result.returncode == 0, result
    assert "version new" in log_of(tool, "db")


@pytest.mark.deep
def test_a_sweep_has_current_images_and_all_names(client, tmp_path):
    with outdated_base(client, tmp_path) as services:
        services["db"] |= serving(80, expose=[80])
        services["bank"] = serving(80, expose=[80])
        with started(tmp_path, services) as copy:
            assert copy.evaluate("db", "open('/version').read()") == "new"
            project = tmp_path.name.lower()
            for name in (f"bank.{project}_default", f"{project}-bank-1"):
                assert copy.evaluate("db", f"call(({name!r}, 80))") == "b''"
