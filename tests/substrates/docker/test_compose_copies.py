"""What a copy of a Compose project can reach, and what it reports about its services."""

import asyncio
import contextlib
import ipaddress
import json
import os
import re
import select
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from splitbrain.contracts.testbed import NullJournal
from splitbrain.errors import NodeFailed, NotInstalled, RequestError
from splitbrain.substrates.docker.image import image_tag
from splitbrain.sweeps.applications import compose
from splitbrain.sweeps.applications.application import Bypass
from splitbrain.sweeps.applications.compose import ComposeApplication
from tests.commands.conftest import wait_for

pytestmark = [pytest.mark.docker, pytest.mark.processes]
SERVE = """
import socket, sys, threading

def serve(server):
    while True:
        server.accept()[0].close()

for address in sys.argv[1:]:
    if address.isdigit():
        server = socket.create_server(("", int(address)))
    else:
        server = socket.create_server(address, family=socket.AF_UNIX)
    threading.Thread(target=serve, args=[server]).start()
"""
CLIENT = """
import os, socket, sys

def call(address, kind=socket.SOCK_STREAM):
    if isinstance(address, str):
        family = socket.AF_UNIX
    else:
        family, _, _, _, address = socket.getaddrinfo(*address)[0]
    with socket.socket(family, kind) as connection:
        connection.settimeout(20)
        connection.connect(address)
        return connection.recv(1) if kind == socket.SOCK_STREAM else connection.send(b"x")

try:
    print(eval(sys.argv[1]))
except OSError as error:
    print(type(error).__name__)
"""


def serving(*addresses, **settings):
    return {"command": ["python3", "-c", SERVE, *map(str, addresses)], **settings}


def application(directory, services, roles=None, **sections):
    services = {name: {"image": image_tag(), **entry} for name, entry in services.items()}
    file = directory / "compose.json"
    file.write_text(json.dumps({"services": services, **sections}))
    try:
        return ComposeApplication([file], roles=roles)
    except NotInstalled as error:
        pytest.skip(str(error))


class Copy:
    """An open application, whose first attempt has started."""

    def __init__(self, runner, opened):
        self.run, self.application = runner.run, opened

    def start(self):
        self.run(self.application.start(self._start_service, may_preload=False))

    async def _start_service(self, launches):
        for node, launch in launches.items():
            await launch()
            while await self.application.is_listening(node) is False:
                assert self.application.node(node).state().status == "running"
                await asyncio.sleep(0.05)
        return True

    def evaluate(self, service, expression):
        argv = ("python3", "-c", CLIENT, expression)
        return self.run(self.application.node(f"{service}-1").output_of(argv)).decode().strip()

    def bypasses(self):
        return set(self.run(self.application.bypasses()))


@contextlib.contextmanager
def started(directory, *arguments, **sections):
    opened, label = application(directory, *arguments, **sections), f"copy-{os.getpid()}"
    with asyncio.Runner() as runner:
        try:
            runner.run(opened.open(directory, f"{label}-{directory.name}", NullJournal()))
            copy = Copy(runner, opened)
            copy.start()
            yield copy
        finally:
            runner.run(opened.close())


def unix_server(path):
    return socket.create_server(str(path), family=socket.AF_UNIX)


@pytest.mark.deep
def test_no_packet_reaches_this_machine(client, tmp_path):
    shop = serving(
        80,
        expose=[80],
        extra_hosts=["host.docker.internal:host-gateway", "mine:127.0.0.1"],
        sysctls={"net.ipv6.conf.all.disable_ipv6": "0"},
    )
    with (
        socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=True) as stream,
        socket.socket(type=socket.SOCK_DGRAM) as datagrams,
        started(tmp_path, {"shop": shop}) as copy,
    ):
        datagrams.bind(("", 0))
        tcp_port, udp_port = stream.getsockname()[1], datagrams.getsockname()[1]
        (network,) = client.api.networks(names=[tmp_path.name.replace("_", "-")[-20:]])
        gateway = network["IPAM"]["Config"][0]["Gateway"]
        hosts = {gateway: gateway, "host.docker.internal": "host.docker.internal"}
        for line in Path("/proc/net/if_inet6").read_text().splitlines():
            if line.endswith(f"br-{network['Id'][:12]}"):
                link_local = ipaddress.IPv6Address(bytes.fromhex(line.split()[0]))
                hosts[f"{link_local}%eth0"] = f"[{link_local}]"
        tentative = "ip -6 address show tentative"
        wait_for(
            lambda: not copy.evaluate("shop", f"os.popen({tentative!r}).read()"), "IPv6", 60
        )
        for host, name in hosts.items():
            assert copy.evaluate("shop", f"call(({host!r}, {tcp_port}))").endswith("Error")
            expected = Bypass("shop", f"{name}:{tcp_port}", "over TCP", kind="blocked")
            assert copy.bypasses() == {expected}
        copy.evaluate("shop", f"call(({gateway!r}, {udp_port}), socket.SOCK_DGRAM)")
        assert [each.callee for each in copy.bypasses()] == [f"{gateway}:{udp_port}"]
        assert select.select([stream, datagrams], [], [], 0.2)[0] == []
        raw = "socket.socket(socket.AF_PACKET, socket.SOCK_RAW)"
        assert copy.evaluate("shop", raw) == "PermissionError"
        assert copy.evaluate("shop", "call(('mine', 80))") == "b''"
        assert copy.evaluate("shop", "call(('bank.invalid', 80))") == "gaierror"
        assert copy.bypasses() == set()
        lookups = "lookups of names outside the project: bank.invalid by shop"
        assert any(lookups in remark.text for remark in copy.application.remarks())


@pytest.mark.deep
def test_mounts_are_copies_in_which_a_directory_stays_one(client, tmp_path):
    for name in ("run/deep", "all/media/thumbs", "secret"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "link").symlink_to("all/media")
    os.mkfifo(tmp_path / "run/fifo")
    writer = serving(80, expose=[80], volumes=["./all/media:/media"])
    mounts = [
        "./run:/outer:ro",
        "./all:/a:ro",
        "./link:/b:ro",
        "./link/thumbs:/c:ro",
        "bound:/d",
    ]
    reader = serving(80, expose=[80], volumes=mounts, secrets=["key"])
    options = {"type": "none", "o": "bind", "device": str(tmp_path / "link")}
    with (
        unix_server(tmp_path / "run/deep/early") as early,
        unix_server(tmp_path / "secret/agent") as agent,
        started(
            tmp_path,
            {"writer": writer, "reader": reader},
            volumes={"bound": {"driver_opts": options}},
            secrets={"key": {"file": "./secret"}},
        ) as copy,
        unix_server(tmp_path / "run/late") as late,
    ):
        for path in ("/outer/deep/early", "/outer/late", "/run/secrets/key/agent"):
            assert copy.evaluate("reader", f"call({path!r})").endswith("Error")
        assert select.select([early, agent, late], [], [], 0)[0] == []
        pipe = os.open(tmp_path / "run/fifo", os.O_RDONLY | os.O_NONBLOCK)
        opened = copy.evaluate("reader", "os.open('/outer/fifo', os.O_WRONLY | os.O_NONBLOCK)")
        os.close(pipe)
        assert opened == "OSError"
        assert any("run/deep/early" in remark.text for remark in copy.application.remarks())

        listing = "[os.listdir(d) for d in ('/a/media/thumbs', '/b/thumbs', '/c', '/d/thumbs')]"
        copy.evaluate("writer", "os.mkdir('/media/thumbs/new')")
        assert copy.evaluate("reader", listing) == str([["new"]] * 4)
        assert copy.evaluate("reader", "os.mkdir('/b/other')") == "OSError"
        assert list((tmp_path / "all/media/thumbs").iterdir()) == []
        copy.run(copy.application.stop())
        copy.start()
        assert copy.evaluate("reader", listing) == str([[]] * 4)

        relink = f"os.rmdir('/media/thumbs'), os.symlink('{tmp_path}/run', '/media/thumbs')"
        copy.run(copy.application.node("reader-1").kill())
        copy.evaluate("writer", relink)
        with pytest.raises(NodeFailed, match="has become a symbolic link"):
            copy.run(copy.application.node("reader-1").restart())


@pytest.mark.deep
def test_brief_traffic_that_avoids_the_proxy_is_reported_once(client, tmp_path):
    check = {"test": ["CMD", "python3", "-c", CLIENT, "call('/shared/bank')"]}
    services = {
        "bank": serving(
            "/shared/bank", 80, expose=[80], volumes=["sockets:/shared"], healthcheck=check
        ),
        "shop": serving("/own", 80, expose=[80], volumes=["sockets:/run/bank"]),
    }
    with started(tmp_path, services, volumes={"sockets": {}}) as copy:
        address = copy.evaluate("bank", "socket.gethostbyname(socket.gethostname())")
        assert copy.evaluate("shop", "call(('bank', 80)), call('/own')") == "(b'', b'')"
        assert copy.evaluate("bank", f"call(({address!r}, 80))") == "b''"
        assert copy.bypasses() == set()
        for expression, route in {
            f"call(({address!r}, 80))": "at its IP address (port 80)",
            "call(('bank', 8125), socket.SOCK_DGRAM)": "over UDP (port 8125)",
            "call('/run/bank/bank')": "through the socket /run/bank/bank",
        }.items():
            assert not copy.evaluate("shop", expression).endswith("Error")
            assert copy.bypasses() == {Bypass("shop", "bank", route)}
            assert copy.bypasses() == set()
        assert [remark.label for remark in copy.application.remarks()] == ["tested"]


@pytest.mark.deep
def test_a_socket_in_a_read_only_mount_may_have_been_used(client, tmp_path):
    services = {
        "bank": serving("/shared/bank", 80, expose=[80], volumes=["./shared:/shared"]),
        "shop": serving(80, expose=[80], volumes=["./shared:/shared:ro"]),
    }
    with started(tmp_path, services) as copy:
        assert [each[:2] for each in copy.bypasses()] == [("shop", "bank")]


@pytest.mark.deep
def test_roles_follow_from_what_runs(client, tmp_path, monkeypatch):
    if not (redis := shutil.which("redis-server")):
        pytest.skip("Redis is missing")
    monkeypatch.setattr(compose, "READY_S", 5.0)
    libraries = re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", redis], text=True))
    (tmp_path / "redis").mkdir()
    for path in (redis, *libraries):
        (tmp_path / f"redis/root{path}").parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, tmp_path / f"redis/root{path}")
    (tmp_path / "redis/Dockerfile").write_text("FROM scratch\nCOPY root /")
    services = {
        "cache": {"build": "redis", "image": "c", "command": [redis, "--port", "7000"]},
        "pooler": serving(3306, expose=[3306]),
        "mock": serving(80),
        "laravel.test": serving(80, expose=[80, 5432]),
        "worker": {"command": "sleep infinity", "expose": [5678]},
        "seed": {"command": ["python3", "-c", CLIENT, "call(('pooler', 3306))"]},
    }
    with started(tmp_path, services, {"mock": "server", "seed": "setup"}) as copy:
        opened = copy.application
        assert [remark.text for remark in opened.remarks()] == [
            (
                "with these roles: programs: laravel.test, pooler, worker; servers: cache (Redis, "
                "listens at 7000), mock (declared, listens at 80); setup: seed"
            ),
            "all calls of seed (setup), mock (declared a server)",
        ]
        assert set(opened.programs) == {"laravel.test-1", "pooler-1", "worker-1"}
        callers = {caller for caller, _ in opened.links.values()}
        assert callers == {"client", "cache-1", *opened.programs}
        assert copy.run(opened.node("seed-1").log_tail()) == ["b''"]
        assert opened.value("laravel.test").endswith(f":{opened.value('laravel.test.port')}")
        schemes = [opened.value(name).partition(":")[0] for name in ("cache", "pooler")]
        assert schemes == ["redis", "mysql"]


@pytest.mark.deep
def test_a_volume_that_binds_a_fifo_is_rejected(tmp_path):
    os.mkfifo(tmp_path / "fifo")
    options = {"type": "none", "o": "bind", "device": str(tmp_path / "fifo")}
    with pytest.raises(RequestError, match=r"FIFO .*fifo, which leads outside the copy"):
        application(
            tmp_path,
            {"a": {"volumes": ["pipe:/v"]}},
            volumes={"pipe": {"driver_opts": options}},
        )
