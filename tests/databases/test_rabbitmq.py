"""``--system rabbitmq``: clients that lose their connection, and existing brokers."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import ExecResult, Links
from splitbrain.errors import Definite, HostError, Undetermined
from splitbrain.substrates.tools.procfs import find_program

aiormq = pytest.importorskip("aiormq", reason="pip install aiormq")

from splitbrain.systems.cluster import DeployedCluster  # noqa: E402
from splitbrain.systems.rabbitmq.deployment import PASSWORD  # noqa: E402
from splitbrain.systems.rabbitmq.session import (  # noqa: E402
    Broker,
    Ledger,
    Session,
    outcome,
)
from splitbrain.systems.rabbitmq.settings import reject_unsupported_version, settings_of  # noqa: E402
from splitbrain.systems.rabbitmq.system import (  # noqa: E402
    _LAUNCH,
    RabbitMQSystem,
    member_name,
)

needs_rabbitmq = pytest.mark.skipif(
    find_program("rabbitmq-server") is None, reason="apt install rabbitmq-server"
)


@pytest.fixture(autouse=True)
def collect_futures(request):
    """Finalize the futures that aiormq abandons when it loses a connection.

    Each logs a traceback. If that interrupts ``ast.parse``, Python 3.11.2 raises SystemError.
    """
    yield
    if "server" in request.fixturenames:
        gc.collect()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """A broker that is started like a node, with its process group, login and node."""
    directory = tmp_path_factory.mktemp("rabbitmq")
    ports = []
    for _ in range(3):
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            ports.append(free.getsockname()[1])
    node: Any = SimpleNamespace(
        name="n1",
        address=f"127.0.0.1:{ports[0]}",
        ports={"dist": f"127.0.0.1:{ports[1]}", "epmd": f"127.0.0.1:{ports[2]}"},
        data_dir=str(directory),
        config_dir=str(directory),
        exec=execute,
    )
    system = RabbitMQSystem()
    spec = TestSpec(workload="queue", system="rabbitmq", nodes=("n1",))
    program = system.program(spec, node, Links({}, {"dist": {}}))
    for name, content in program.files.items():
        (directory / name).write_bytes(content)
    broker = Broker(
        host="127.0.0.1",
        port=ports[0],
        user="splitbrain",
        password=system.password,
        timeout_s=10,
        arguments={"x-queue-type": "quorum"},
    )
    with (directory / "output").open("wb") as log:
        child = subprocess.Popen(
            program.argv,
            env={**os.environ, **program.environment},
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    try:
        while not asyncio.run(serves(broker)):
            assert child.poll() is None, (directory / "output").read_text()[-2000:]
            time.sleep(0.2)
        yield SimpleNamespace(group=child.pid, broker=broker, node=node)
    finally:
        os.killpg(child.pid, signal.SIGKILL)
        child.wait()


async def execute(argv: tuple[str, ...], *, timeout_s: float) -> ExecResult:
    completed = subprocess.run(argv, capture_output=True, timeout=4 * timeout_s)  # noqa: ASYNC221
    return ExecResult(code=completed.returncode, out=completed.stdout, err=completed.stderr)


async def serves(broker: Broker) -> bool:
    with contextlib.suppress(aiormq.AMQPError, OSError, TimeoutError):
        await (await Session([broker], Ledger(1)).open()).close()
        return True
    return False


@needs_rabbitmq
@pytest.mark.processes
def test_message_held_by_a_disconnected_client_is_not_lost(server: Any) -> None:
    async def main() -> None:
        ledger = Ledger(1.0)
        patient = Session([server.broker], ledger)
        hasty_broker = Broker(**{**fields(server.broker), "timeout_s": 1.0})
        hasty, other = (Session([hasty_broker], ledger) for _ in range(2))
        for element in range(4):
            await patient.enqueue("q", element)
        assert await hasty.dequeue("q") == 0
        await other.enqueue("q", 4)

        pause(server.group)
        try:
            # An unacknowledged message is requeued
            with pytest.raises(Definite, match="timeout"):
                await hasty.dequeue("q")
            with pytest.raises(Undetermined, match="timeout"):
                await other.enqueue("q", 5)
            with pytest.raises(Definite, match="no-connection"):
                await other.enqueue("q", 6)
        finally:
            os.killpg(server.group, signal.SIGCONT)

        assert {1, 2, 3, 4} <= set(await patient.drain("q")) <= {1, 2, 3, 4, 5}
        with pytest.raises(Definite, match="empty"):
            await patient.dequeue("q")
        for session in (patient, hasty, other):
            await session.close()

    asyncio.run(main())


def pause(group: int) -> None:
    """Stop all processes in a group, and wait until none of them is running."""
    os.killpg(group, signal.SIGSTOP)
    while True:
        states = set()
        for stat in Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                state, _, its_group = stat.read_text().rpartition(")")[2].split()[:3]
                if int(its_group) == group:
                    states.add(state)
        if states <= {"T", "Z"}:
            return
        time.sleep(0.001)


def fields(broker: Broker) -> dict[str, Any]:
    return {name: getattr(broker, name) for name in broker.__struct_fields__}


@needs_rabbitmq
@pytest.mark.processes
def test_existing_brokers_are_left_unchanged(
    server: Any, tool: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = server.broker
    url = f"amqp://{broker.user}@127.0.0.1:{broker.port}"
    completed = tool.call(
        "run", "queue", "--system", "rabbitmq", "--endpoints", url, "--time-limit", 2, "--json",
        **{PASSWORD: broker.password},
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert (completed.returncode, result["verdict"]) == (0, "valid"), result["summary"]
    assert result["ops"] > 50
    files = [path for path in tool.store.rglob("*") if path.is_file()]
    assert files
    assert not [path for path in files if broker.password.encode() in path.read_bytes()]

    spec = TestSpec(workload="queue", nodes=("n1", "n2"), options={"endpoints": url})
    testbed = SimpleNamespace(nodes={})

    async def main() -> None:
        with pytest.raises(HostError, match=f"cannot log in.*{PASSWORD}"):
            await DeployedCluster(RabbitMQSystem(), spec, testbed).ready()
        monkeypatch.setenv(PASSWORD, broker.password)
        given_brokers = DeployedCluster(RabbitMQSystem(), spec, testbed)
        ledger = given_brokers.deployment._ledger
        prefix = given_brokers.deployment.namespace
        await given_brokers.ready()
        await (await given_brokers.queue("n2")).enqueue("left", 1)
        assert {name.removeprefix(prefix) for name in ledger.queues} == {
            "ready",
            "left",
        }
        await given_brokers.stop()
        session = await Session([broker], Ledger(1)).open()
        assert session._channel is not None
        with pytest.raises(aiormq.exceptions.ChannelNotFoundEntity):
            await session._channel.queue_declare(f"{prefix}left", passive=True)
        await session.close()

    asyncio.run(main())


@needs_rabbitmq
@pytest.mark.processes
def test_lost_message_is_explained_by_the_broker_settings(server: Any) -> None:
    node = server.node
    name = member_name("n1", node.address, TestSpec(workload="queue"))
    port = node.ports["dist"].rpartition(":")[2]
    settings = asyncio.run(settings_of(node, name=name, port=port))
    assert (settings["partition-handling"], settings["mirrored"]) == ("pause_minority", "false")

    def cause(kind: str, **settings: str) -> str:
        spec = TestSpec(workload="queue", options={"queue-type": kind})
        return RabbitMQSystem().explain(spec, "lost-element", settings)

    assert "restarts the smaller side" in cause(
        "classic", **{"partition-handling": "autoheal", "mirrored": "true"}
    )
    assert cause("classic", **settings) == cause("quorum", **settings) == ""
    healed_by_khepri = {"partition-handling": "none", "mirrored": "false"}
    assert cause("classic", **healed_by_khepri) == cause("quorum", **healed_by_khepri) == ""


@pytest.mark.parametrize(
    ("version", "kind", "handling", "started", "problem"),
    [
        ((3, 7), "quorum", "pause_minority", False, "3.7, which has no quorum queues"),
        ((4, 0), "classic", "pause_minority", True, "4.0, which has no mirrored queues"),
        ((4, 2), "quorum", "autoheal", True, "4.2, which ignores partition-handling=autoheal"),
        ((4, 0), "classic", "autoheal", False, ""),
        ((3, 13), "classic", "autoheal", True, ""),
        ((4, 3), "quorum", "pause_minority", True, ""),
        ((), "quorum", "ignore", True, ""),
    ],
)
def test_version_without_the_requested_feature_is_rejected(
    version: tuple[int, ...], kind: str, handling: str, started: bool, problem: str
) -> None:
    option = {"queue-type": kind, "partition-handling": handling}
    refused = pytest.raises(HostError, match=problem) if problem else contextlib.nullcontext()
    with refused:
        reject_unsupported_version("n1", version, option, started=started)


@pytest.mark.parametrize(("version", "limited"), [((3, 13), False), ((4, 0), True)])
def test_delivery_limit_is_disabled(version: tuple[int, ...], limited: bool) -> None:
    declared = []

    async def queue_declare(queue: str, **arguments: Any) -> None:
        declared.append(arguments["arguments"])

    broker = Broker(user="", password="", timeout_s=1, arguments={"x-queue-type": "quorum"})
    session = Session([broker], Ledger(1))
    session.version = version
    session._channel = SimpleNamespace(is_closed=False, queue_declare=queue_declare)  # type: ignore[assignment]
    asyncio.run(session.declare("q"))
    assert declared == [
        {"x-queue-type": "quorum", **({"x-delivery-limit": -1} if limited else {})}
    ]


def test_only_a_returned_message_is_a_definite_failure() -> None:
    commands = aiormq.spec.Basic
    returned = SimpleNamespace(delivery=commands.Return(reply_text="NO_ROUTE", routing_key="q"))
    assert isinstance(
        outcome(aiormq.exceptions.PublishError(returned, returned.delivery)), Definite
    )
    for error in (
        aiormq.exceptions.DeliveryError(None, commands.Nack(1)),
        aiormq.exceptions.ChannelNotFoundEntity("gone"),
        aiormq.exceptions.ChannelInvalidStateError("closed"),
        aiormq.exceptions.ConnectionInternalError("541"),
        ConnectionResetError(104, "reset"),
        KeyError("x"),
    ):
        assert isinstance(outcome(error), Undetermined)


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        (("register",), 4, "operations; choose queue"),
        (("queue", "--nemesis", "partition", "--on", "local"), 4, "--on netns"),
        (("queue", "--endpoints", "amqp://me:secret@host"), 2, "contains a password"),
        (("queue", "--option", "queue-type=stream"), 2, "quorum"),
    ],
)
def test_invalid_settings_are_rejected(
    invoke: Any, args: tuple[str, ...], code: int, message: str
) -> None:
    result = invoke("run", *args, "--system", "rabbitmq")
    assert (result.exit_code, message in result.stderr) == (code, True), result.stderr
    assert "secret" not in result.stderr


@pytest.mark.processes
@pytest.mark.deep
def test_existing_brokers_must_share_their_queues(
    server: Any, invoke: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker, knows = server.broker, Session.knows
    urls = [f"amqp://{broker.user}@{host}:{broker.port}" for host in ("127.0.0.1", "localhost")]
    flags = ("--system", "rabbitmq", "--endpoints", ",".join(urls), "--time-limit", 1)
    monkeypatch.setenv(PASSWORD, broker.password)
    assert invoke("run", "queue", *flags).exit_code == 0
    # Another cluster would not have the queue.
    monkeypatch.setattr(Session, "knows", lambda self, queue: knows(self, f"{queue}-absent"))
    result = invoke("run", "queue", *flags)
    assert result.exit_code == 4
    assert "is not visible" in result.stderr


@pytest.mark.parametrize("variable", ["PATH", "SPLITBRAIN_SERVER_PROGRAM"])
def test_the_selected_installation_starts_without_its_wrapper(variable, tmp_path):
    """The packages of Debian and conda-forge both have this layout."""
    (tmp_path / "lib").mkdir()
    for name in ("rabbitmq-server", "rabbitmq-script-wrapper"):
        (tmp_path / "lib" / name).write_text('#!/bin/sh\necho "$0"\n')
        (tmp_path / "lib" / name).chmod(0o755)
    link = tmp_path / "rabbitmq-server"
    link.symlink_to("lib/rabbitmq-script-wrapper")
    env = {"HOME": str(tmp_path), "PATH": os.defpath}
    env[variable] = f"{tmp_path}:{os.defpath}" if variable == "PATH" else str(link)
    output = subprocess.check_output(["sh", "-c", _LAUNCH], env=env, text=True)
    assert output == f"{tmp_path}/lib/rabbitmq-server\n"
