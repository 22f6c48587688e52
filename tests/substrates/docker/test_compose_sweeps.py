"""Sweeps of a private copy of a Compose project."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.errors import NotInstalled, RequestError
from splitbrain.substrates.docker.engine import RUN
from splitbrain.substrates.docker.image import image_tag
from splitbrain.sweeps.applications.compose import ComposeApplication
from tests.commands.conftest import wait_for

pytestmark = [pytest.mark.docker, pytest.mark.processes]
EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "compose_shop"
MAILER = Path(__file__).resolve().parents[2] / "sweeps" / "mailer.py"
SHOP = (
    *("sweep", "--compose", "compose.yaml", "--compose", "override.yaml"),
    *("--act", "curl -fsX PUT {web}/orders/1", "--check", "./check.sh {bank}"),
    *("--quiet-s", "0.5", "--recovery-s", "0.5", "--stall-s", "0.5"),
)
COUNTER = """
import http.server, sys, urllib.request
port, upstream, *files = sys.argv[1:]

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        text = "".join(open(name).read() for name in files).encode()
        self.reply(text + (urllib.request.urlopen(upstream).read() if upstream else b""))

    def do_POST(self):
        for name in files:
            with open(name, "a") as file:
                file.write("+")
        self.reply(urllib.request.urlopen(upstream, b"").read() if upstream else b"")

    def reply(self, body):
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

http.server.ThreadingHTTPServer(("", int(port)), Handler).serve_forever()
"""
SEED = """
import socket
socket.create_connection(("db", 5432)).close()
open("/v/count", "a").write("v")
print("seeded")
"""
MARKED_TEST = """
import pytest, urllib.request

@pytest.mark.sweep(compose="compose.json", setup="seed", roles={"db": "server"}, quiet_s=0.2)
def test_state(sweep):
    assert urllib.request.urlopen(sweep.url("web")).read() == b"$ubsv"
    sweep.act(lambda: urllib.request.urlopen(sweep.url("web"), b"").read())
    assert urllib.request.urlopen(sweep.url("web")).read().count(b"+") in (2, 5)
"""
MIGRATE = """
import os, urllib.request
if not os.path.exists("/own"):
    print("migrating", flush=True)
    for table in "abcdefghij":
        urllib.request.urlopen(f"http://db:5432/{table}", b"")
    for name in ("/own", "/v/count"):
        open(name, "a").write("m")
"""
MIGRATION_TEST = """
import pytest, urllib.request

@pytest.mark.sweep(
    compose="compose.json", setup="job", roles={"db": "server"}, faults=["lost-reply"], startup=False
)
def test_state(sweep):
    assert urllib.request.urlopen(sweep.url("web")).read() == b"mmj" + b"+" * 10
    sweep.act(lambda: urllib.request.urlopen(sweep.url("web"), b"").read())
"""


@pytest.fixture(autouse=True)
def compose():
    try:
        ComposeApplication([EXAMPLE / "compose.yaml"])
    except NotInstalled as error:
        pytest.skip(str(error))


@pytest.fixture
def shop(tool):
    """The example, with images that are built from this machine's programs."""
    if not all(map(shutil.which, ("go", "redis-server", "redis-cli", "curl"))):
        pytest.skip("go, Redis or curl is missing")
    shutil.copytree(EXAMPLE, tool.directory, dirs_exist_ok=True)
    subprocess.run(
        ["go", "build", "-o", "shop", "main.go"],
        cwd=tool.directory,
        env={**os.environ, "CGO_ENABLED": "0"},
        check=True,
    )
    (tool.directory / "Dockerfile").write_text(
        'FROM scratch\nCOPY shop /\nENTRYPOINT ["/shop"]'
    )
    redis = tool.directory / "redis"
    programs = [shutil.which("redis-server"), shutil.which("redis-cli")]
    libraries = re.findall(
        r"(/\S+) \(0x", subprocess.check_output(["ldd", *programs], text=True)
    )
    for path in {*programs, *libraries}:
        (redis / f"root{path}").parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, redis / f"root{path}")
    (redis / "Dockerfile").write_text("FROM scratch\nCOPY root /")
    (tool.directory / ".dockerignore").write_text("*\n!shop")
    (tool.directory / "override.yaml").write_text("services: {queue: {build: redis}}")
    return tool


@pytest.fixture
def counters(tool):
    """A project with state in every kind of storage, and a port that it does not declare."""
    directory, tag = tool.directory, image_tag()
    (directory / "counter.py").write_text(COUNTER)
    (directory / "bound").mkdir()
    (directory / "bound" / "count").write_text("b")
    (directory / "file").write_text("u")
    services = {
        "db": {
            "command": "sh -c '[ -e /own ] || printf s > /own; touch /v/count; "
            'exec python3 /counter.py 5432 "" /own /v/count\'',
            "init": True,
            "expose": [5432],
            "volumes": ["data:/v"],
            "networks": {"back": {"aliases": ["database"]}},
        },
        "seed": {
            "command": ["python3", "-c", SEED],
            "volumes": ["data:/v"],
            "networks": ["back"],
        },
        "web": {
            "command": 'sh -c \'printf "$$SIGN" >> /own; exec python3 /counter.py 81 '
            "http://database:5432 /own /file /bound/count'",
            "environment": {"SIGN": "$$"},
            "container_name": "fixed",
            "restart": "always",
            "volumes": ["./bound:/bound", "./file:/file"],
            "networks": ["default", "back"],
        },
    }
    for service in services.values():
        service["image"] = tag
        service["volumes"].append("./counter.py:/counter.py:ro")
    project = {
        "services": services,
        "volumes": {"data": {"external": True}},
        "networks": {"back": {"external": True}},
    }
    (directory / "compose.json").write_text(json.dumps(project))
    return tool


@pytest.mark.deep
@pytest.mark.parametrize(
    ("keys", "exit_code", "evidence"),
    [
        ({"stop_signal": "SIGINT"}, 1, r"web-1 exited within \S+ s of SIGINT"),
        ({"stop_grace_period": "1s"}, 0, "tested +1 graceful stop"),
    ],
)
def test_a_graceful_stop_uses_the_keys_of_the_service(tool, keys, exit_code, evidence):
    shutil.copy(MAILER, tool.directory)
    (tool.directory / "counter.py").write_text(COUNTER)
    services = {
        "mail": {
            "command": "sh -c 'touch /count; exec python3 /app/counter.py 80 \"\" /count'"
        },
        "web": {
            "command": "python3 /app/mailer.py 80 / discards-on-sigint",
            "environment": {"MAIL_URL": "http://mail"},
            **keys,
        },
    }
    for service in services.values():
        service |= {"image": image_tag(), "expose": [80], "volumes": [".:/app:ro"]}
    (tool.directory / "compose.json").write_text(json.dumps({"services": services}))
    done = tool.call(
        *("sweep", "--compose", "compose.json", "--protect", "mail", "--no-controls"),
        *("--act", "curl -fsX POST {web}", "--check", "sh -c 'curl -fs {mail} | grep ++'"),
        *("--nemesis", "graceful-stop", "--quiet-s", "0.3", "--recovery-s", "0.5"),
        *("--attempt", "graceful-stop at before-request(web->mail POST /render)#1"),
        timeout_s=400,
    )
    assert done.returncode == exit_code, done.stdout + done.stderr
    assert re.search(evidence, done.stdout), done.stdout


def objects(tool):
    """Return the Docker objects of the sweeps in a test's results directory."""
    sweeps = tool.store.glob("sweep/*")
    prefixes = tuple(f"splitbrain-sweep-{it.name}-" for it in sweeps)
    api, filters = tool.client.api, {"label": RUN}
    found = (
        *api.containers(all=True, filters=filters),
        *api.networks(filters=filters),
        *(api.volumes(filters=filters)["Volumes"] or ()),
        *api.images(filters=filters),
    )
    return [it for it in found if it["Labels"][RUN].startswith(prefixes)]


@pytest.mark.deep
@pytest.mark.parametrize(
    ("appendonly", "expected"),
    [
        ("yes", r"tested +\d+ server restarts? and 1 data loss"),
        ("no", r"tested +1 data loss.*server restarts at queue \(it .* may not keep its data"),
    ],
)
def test_a_server_is_restarted_by_default_only_if_it_keeps_its_data(shop, appendonly, expected):
    command = (
        f"redis-server --protected-mode no --dir /data --save '' --appendonly {appendonly}"
    )
    queue = {"build": "redis", "command": command}
    (shop.directory / "override.yaml").write_text(json.dumps({"services": {"queue": queue}}))
    result = shop.call(
        *(*SHOP, "--nemesis", "server-restart,data-loss", "--depth", "writes", "--no-controls"),
        timeout_s=280,
        IDEMPOTENT="1",
    )
    assert result.returncode == 0, result
    assert re.search(expected, result.stdout, re.DOTALL), result.stdout
    assert objects(shop) == []


@pytest.mark.deep
def test_existing_tests_use_the_servers_of_a_compose_file(shop):
    shutil.copytree(MAILER.with_name("suites"), shop.directory, dirs_exist_ok=True)
    queue = {"build": "redis", "command": "redis-server --protected-mode no"}
    (shop.directory / "override.yaml").write_text(json.dumps({"services": {"queue": queue}}))
    selection = ["jobs_tests.py", "-k", "push", "--splitbrain-sweep=compose.yaml,override.yaml"]
    (shop.directory / "migrate.py").write_text("import redis\nredis.Redis(db=1).set('a', 1)")
    (shop.directory / "conftest.py").write_text(
        "import redis\nassert redis.Redis(db=1).get('a')"
    )
    selection.append(f"--splitbrain-migrate={sys.executable} migrate.py")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *selection],
        cwd=shop.directory,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1, done
    assert "jobs-push" in done.stdout
    assert objects(shop) == []


@pytest.mark.deep
def test_the_sqlite_database_of_a_container_can_be_busy(tool):
    shutil.copy(MAILER.with_name("forgetful.py"), tool.directory)
    web = {
        "image": image_tag(),
        "command": "python3 /app/forgetful.py notes 80 /data",
        "environment": {"JOURNAL": "wal"},
        "expose": [80],
        "volumes": [".:/app:ro", "/data"],
    }
    (tool.directory / "compose.json").write_text(json.dumps({"services": {"web": web}}))
    done = tool.call(
        *("sweep", "--compose", "compose.json", "--quiet-s", "0.3", "--recovery-s", "0.5"),
        *("--act", "curl -fsd x {web}/7", "--check", "sh -c 'curl -fs {web} | grep 7'"),
        *("--attempt", "sqlite-busy at before-request(web->files commit /data/notes.db)#2"),
        timeout_s=280,
    )
    assert done.returncode == 1, done.stdout + done.stderr
    assert "the database was locked for" in done.stdout


@pytest.mark.deep
def test_a_killed_worker_charges_twice(shop):
    step = "kill at after-request(worker->bank POST /charges => data)#1"
    result = shop.call(*SHOP, "--attempt", step, timeout_s=250)
    assert (result.returncode, "2 charges" in result.stdout) == (1, True), result
    (log,) = shop.store.glob("sweep/2*/logs/worker-1.log")
    assert log.read_text().count("charged order 1") == 3
    assert objects(shop) == []


@pytest.mark.deep
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("idempotent", "code"), [("", 1), ("1", 0)])
def test_the_whole_sweep_passes_only_with_an_idempotency_key(shop, idempotent, code):
    result = shop.call(
        *SHOP, "--max-faults=1", "--verbose", timeout_s=800, IDEMPOTENT=idempotent
    )
    assert result.returncode == code, result
    assert "worker -> bank" in result.stdout


@pytest.mark.deep
@pytest.mark.parametrize(("port", "is_repeated"), [("5432", False), ("6379", True)])
def test_each_attempt_starts_from_the_state_after_setup(counters, port, is_repeated):
    """A server at the port of Redis may lose its data in a restart, so the setup is repeated."""
    file = counters.directory / "compose.json"
    file.write_text(file.read_text().replace("5432", port))
    (counters.directory / "test_state.py").write_text(MARKED_TEST)
    step = "lost-reply at after-request(client->web POST / => data)#1"
    result = subprocess.run(
        [sys.executable, "-m", "pytest", f"--splitbrain-attempt={step}"],
        cwd=counters.directory,
        env=counters.environment(),
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout
    (log,) = counters.store.glob("sweep/2*/logs/seed-1.log")
    attempts = len(list(counters.store.glob("sweep/2*/runs/[0-9]*")))
    assert log.read_text().count("seeded") == (1 + attempts if is_repeated else 1)
    assert (counters.directory / "file").read_text() == "u"
    assert (counters.directory / "bound" / "count").read_text() == "b"


@pytest.mark.deep
@pytest.mark.timeout(900)
def test_every_attempt_repeats_a_migration_and_a_later_job(tool):
    mounts = ["./counter.py:/counter.py:ro", "./migrate.py:/migrate.py:ro"]
    web = "python3 /migrate.py; exec python3 /counter.py 81 http://db:5432 /own /v/count"
    services = {
        "db": {"command": 'python3 /counter.py 5432 "" /own', "expose": [5432]},
        "web": {"command": ["sh", "-c", web], "expose": [81]},
        "job": {"command": "sh -c 'printf j >> /v/count'", "depends_on": ["web"]},
    }
    for service in services.values():
        service |= {"image": image_tag(), "init": True, "volumes": [*mounts, "data:/v"]}
    files = {
        "compose.json": json.dumps({"services": services, "volumes": {"data": {}}}),
        "counter.py": COUNTER,
        "migrate.py": MIGRATE,
        "test_state.py": MIGRATION_TEST,
    }
    for name, text in files.items():
        (tool.directory / name).write_text(text)
    result = subprocess.run(
        [sys.executable, "-m", "pytest", "-rA"],
        cwd=tool.directory,
        env=tool.environment(),
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout
    (log,) = tool.store.glob("sweep/2*/logs/web-1.log")
    assert log.read_text().count("migrating") > 2, result.stdout
    assert objects(tool) == []


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_sweep_leaves_nothing_behind(counters, number):
    commands = ("--act", "touch signs/acted", "--check", "sleep 100")
    flags = ("--compose", "compose.json", "--setup", "seed", "--writable", "signs")
    (counters.directory / "signs").mkdir()
    child = counters.start("sweep", *flags, *commands)
    wait_for((counters.directory / "signs/acted").exists, "the action", 120)
    assert objects(counters)
    child.send_signal(number)
    child.communicate()
    if number == signal.SIGKILL:
        assert counters.call("heal").returncode == 0
    assert (objects(counters), counters.links()) == ([], [])


def test_a_service_that_would_bypass_the_proxy_is_rejected(tmp_path):
    file = tmp_path / "compose.yaml"
    file.write_text("services: {web: {image: shop, network_mode: host}}")
    with pytest.raises(RequestError, match="'web', because it uses network_mode"):
        ComposeApplication([file])
