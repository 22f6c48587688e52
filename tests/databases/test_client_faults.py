"""Faults between clients and servers, and the option ``driver-retries``, against real servers."""

from __future__ import annotations

import asyncio
import itertools
import json
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.contracts.clients import ROUTE, proxied
from splitbrain.substrates.proxy import TrapReport
from splitbrain.substrates.proxy.routes import ClientRoutes
from tests.certificates import certificate

redis = pytest.importorskip("redis", reason="pip install redis")

if shutil.which("redis-server") is None:
    pytest.skip("redis-server is not installed", allow_module_level=True)

pytestmark = pytest.mark.processes

REDIS = "--system redis --nodes 1"
BUSY_KEY = (
    "--option keys=1 --option ops-per-key-min=5000 --option ops-per-key-max=5000 "
    "--rate 300 --concurrency 20"
)
PLUGIN = '''
import redis
import splitbrain as sb

class Client:
    """Reports a failure even if the driver has resent the request."""

    def __init__(self, address, timeout_s, retries):
        host, port = address.split(":")
        retry = {} if retries else {"retry": None}
        self.redis = redis.Redis(host, int(port), socket_timeout=timeout_s, protocol=2, **retry)

    def get(self, key):
        value = self.redis.get(key)
        return value and int(value)

    def put(self, key, value):
        if not self.redis.set(f"{key}/{value}", 1, nx=True):
            raise sb.Definite("already-exists")

    def delete(self, key):
        self.redis.delete(key)

    def close(self):
        self.redis.close()

class Shop(sb.SystemUnderTest):
    driver = sb.Driver(retries=("kv",))

    class Deployment(sb.Deployment):
        def open_client(self, address, vocabulary):
            return Client(address, self.timeout_s, sb.DriverOptions.of(self.spec).driver_retries)

SYSTEMS = {"shop": Shop}
'''


@pytest.fixture
def run(invoke: Any, tmp_path: Path) -> Any:
    """Run a test in which the given faults are active from the start, and return its result."""

    def call(arguments: str, *faults: str, seconds: float = 1.5, **parameters: Any) -> Any:
        starts = [
            {"time_ns": 0, "f": f"start-{name}", "id": name, "parameters": parameters}
            for name in faults
        ]
        (tmp_path / "faults.jsonl").write_text("\n".join(map(json.dumps, starts)))
        schedule = ("--faults", "faults.jsonl") if faults else ()
        result = invoke(
            "run", *arguments.split(), *schedule, "--json", "--seed", 1, "--time-limit", seconds
        )
        assert result.exit_code in (0, 1, 3), result.output
        return json.loads(result.stdout)

    return call


def events(result: Any) -> list[Any]:
    lines = Path(result["run"], "history.jsonl").read_text().splitlines()
    return [json.loads(line) for line in lines]


@pytest.fixture
def server(tmp_path: Path, wait_for: Any) -> Iterator[tuple[Any, str, str]]:
    """An existing Redis server: a client, the plain address, and the URL of its TLS port."""
    with socket.socket() as first, socket.socket() as second:
        for each in (first, second):
            each.bind(("127.0.0.1", 0))
        port, tls_port = first.getsockname()[1], second.getsockname()[1]
    cert, key = certificate(tmp_path, "redis")
    argv = (
        f"redis-server --bind 127.0.0.1 --port {port} --tls-port {tls_port} --dir {tmp_path} "
        f"--tls-cert-file {cert} --tls-key-file {key} --tls-auth-clients no --logfile redis.log"
    )
    log = tmp_path / "redis.log"
    with subprocess.Popen(argv.split()) as process:
        try:
            wait_for(lambda: log.exists() and "Ready to accept" in log.read_text(), "Redis")
            with redis.Redis("127.0.0.1", port, protocol=2) as client:
                yield (
                    client,
                    f"127.0.0.1:{port}",
                    f"rediss://127.0.0.1:{tls_port}?cafile={cert}",
                )
        finally:
            process.kill()


def test_retries_apply_a_write_twice_after_a_lost_reply(run: Any) -> None:
    """The retry is visible only if other clients read and overwrite the value before it.

    Few clients and a late retry leave time for that even on a busy machine.
    """
    result = run(
        f"register {REDIS} {BUSY_KEY} --concurrency 6 --stop-on-anomaly "
        "--option driver-retries=true --option op-timeout=10",
        "lost-reply",
        seconds=60,
        ending="close",
        after_ms=500,
    )
    assert result["verdict"] == "invalid", result["summary"]
    assert "retries probably applied a write" in Path(result["run"], "report.html").read_text()


def test_mismatch_after_a_retry_is_not_a_failure(run: Any) -> None:
    """The workload would otherwise add the element again."""
    result = run(
        f"set {REDIS} --option driver-retries=true", "lost-reply", ending="close", after_ms=100
    )
    assert result["verdict"] == "valid", result["summary"]
    assert any(op.get("error", "").startswith("retried") for op in events(result))


def test_failure_that_a_plugin_reports_after_a_retry_is_unknown(
    run: Any, server: Any, tmp_path: Path
) -> None:
    (tmp_path / "shop.py").write_text(PLUGIN)
    system = (
        f"--load shop.py --system shop --endpoints {server[1]} --option driver-retries=true"
    )
    result = run(f"register {system}", "lost-reply", seconds=1, ending="close", after_ms=100)
    types = {op["type"] for op in events(result) if "already-exists" in op.get("error", "")}
    assert types == {"info"}


@pytest.mark.deep_except("late-request")
@pytest.mark.parametrize("fault", ["lost-reply", "late-request"])
def test_affected_writes_take_effect_on_an_existing_tls_server(
    run: Any, server: Any, fault: str
) -> None:
    client, _, url = server
    arguments = f"register --system redis --endpoints {url} {BUSY_KEY} --option op-timeout=1"
    result = run(arguments, fault, seconds=4, share=1, after_ms=50)
    assert result["verdict"] == "valid", result["summary"]
    assert result["faults"][fault]["effective"] == 1
    history = events(result)
    unknown = {op["value"] for op in history if (op["type"], op["f"]) == ("info", "write")}
    reads = [op for op in history if (op["type"], op["f"]) == ("ok", "read")]
    assert unknown & {op.get("value") for op in reads}
    assert client.keys() == []  # no request arrived after the cleanup


def test_redis_lock_has_two_holders_if_a_holder_is_paused(run: Any) -> None:
    arguments = f"lock {REDIS} --option lease-s=2"
    paused = run(arguments, "client-pause", seconds=3.5)
    assert "was then paused for 3.0 s" in " ".join(paused["details"]), paused["summary"]
    assert paused["faults"]["client-pause"]["effective"] == 1


@pytest.mark.deep
def test_redis_lock_is_renewed_while_its_release_is_late(run: Any) -> None:
    result = run(f"lock {REDIS} --option lease-s=2 --rate 3 --option keys=1", seconds=20)
    assert result["verdict"] == "valid", result["summary"]
    assert not any(op.get("error", "").startswith("not-held") for op in events(result))


@pytest.mark.parametrize(
    ("workload", "fault", "seconds"),
    [
        ("register", "lost-reply", 1),
        ("register", "late-request", 1),
        ("lock", "client-pause", 3.5),
    ],
)
def test_fault_that_does_nothing_has_no_effect(
    run: Any, monkeypatch: pytest.MonkeyPatch, workload: str, fault: str, seconds: float
) -> None:
    """The proxy claims success, so only the clients' observations can reveal the truth."""

    async def do_nothing(*_: object) -> None:
        pass

    async def claim_success(*_: object) -> TrapReport:
        return TrapReport(exchanges=1, caught=next(claims), answered=True, is_over=True)

    claims = itertools.cycle((False, True))
    for method in ("arm", "hold", "release"):
        monkeypatch.setattr(ClientRoutes, method, do_nothing)
    monkeypatch.setattr(ClientRoutes, "disarm", claim_success)
    parameters = {} if workload == "lock" else {"after_ms": 5000}
    result = run(f"{workload} {REDIS} --option lease-s=2", fault, seconds=seconds, **parameters)
    assert result["verdict"] == "unknown"
    assert "was observed to have no effect" in result["summary"]


def test_proxies_exit_when_splitbrain_is_killed(tool: Any, server: Any, wait_for: Any) -> None:
    child = tool.start(
        "run", "register", "--system", "redis", "--endpoints", f"redis://{server[1]}",
        "--nemesis", "late-request", "--nemesis-interval", 0.5,
    )  # fmt: skip
    journal = tool.run_directory() / "journal.jsonl"
    wait_for(lambda: journal.exists() and "fault-clients" in journal.read_text(), "the fault")
    assert tool.labelled()
    child.kill()
    wait_for(lambda: not tool.labelled(), "the proxies to exit")
    assert tool.call("heal").returncode == 0
    assert tool.links() == []


@pytest.mark.deep
@pytest.mark.parametrize(
    "arguments",
    [
        "append --system postgres --nodes 3",
        "bank --system mysql --nodes 1",
        "lock --system etcd --nodes 3",
        "cas-register --system zookeeper --nodes 1",
        "queue --system nats --nodes 1",
        "queue --system rabbitmq --nodes 1",
        "append --system redis --nodes 3",
    ],
)
def test_databases_withstand_lost_replies_and_late_requests(run: Any, arguments: str) -> None:
    result = run(
        f"{arguments} --nemesis lost-reply,late-request --nemesis-interval 2", seconds=15
    )
    assert result["verdict"] == "valid", result["summary"]


@pytest.mark.deep
@pytest.mark.parametrize("system", ["etcd", "zookeeper"])
def test_retries_of_other_drivers_apply_a_write_twice(run: Any, system: str) -> None:
    arguments = f"register --system {system} --nodes 1 {BUSY_KEY} --option driver-retries=true"
    assert run(arguments, "lost-reply", seconds=10, ending="close")["verdict"] == "invalid"


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        ("register --nemesis lost-reply --on sim", 4, "needs real TCP connections"),
        ("register --nemesis late-request --on local", 4, "clients of minitikv share their"),
        (f"register {REDIS} --nemesis client-pause", 4, "Use the lock workload"),
        (f"lock {REDIS} --nemesis client-pause --option lease-s=90", 4, "Lower the option lease-s"),
        (f"register {REDIS} --faults bad.jsonl", 2, "share is 'all'; expected a number"),
        (f"append {REDIS} --option driver-retries=true", 2, "retries only kv and lock"),
        ("register --option driver-retries=true", 2, "does not resend requests"),
        ("register --client-program true --endpoints db --nemesis lost-reply", 4, "as HOST:PORT"),
        ("register --client-program true --endpoints https://db:1 --nemesis lost-reply", 4, "TLS"),
        ("register --system postgres --endpoints postgresql:///db --nemesis lost-reply", 4, "TCP"),
    ],
)  # fmt: skip
def test_impossible_request_is_rejected(
    invoke: Any, one_line: Any, tmp_path: Path, arguments: str, code: int, message: str
) -> None:
    fault = {"time_ns": 0, "f": "start-lost-reply", "parameters": {"share": "all"}}
    (tmp_path / "bad.jsonl").write_text(json.dumps(fault))
    result = invoke("run", *arguments.split(), "--dry-run")
    assert message in one_line(result)
    assert result.exit_code == code


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("db:1", "<db>:101"),
        ("a.b:1,[::1]:2", "<a.b>:101,<::1>:102"),
        ("pg://me@a:1,b:2/db?options=x:3", "pg://me@<a>:101,<b>:102/db?options=x:3"),
        ("/run/db.sock", "/run/db.sock"),
    ],
)
def test_only_the_servers_in_an_address_are_replaced(address: str, expected: str) -> None:
    async def route(host: str, port: int) -> tuple[str, int]:
        return f"<{host}>", port + 100

    async def main() -> None:
        assert await proxied(address) == address
        ROUTE.set(route)
        assert await proxied(address) == expected

    asyncio.run(main())
