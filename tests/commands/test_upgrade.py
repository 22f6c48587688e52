"""The options ``binaries`` and ``upgrade-binaries``, and the ``upgrade`` fault."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from splitbrain.substrates.tools.procfs import find_program

SERVER = """\
#!{python} -IS
import socket, sys
host, port = sys.argv[1].split(":")
print("started version {version}", flush=True)
with socket.create_server((host, int(port))) as listener:
    while True:
        with listener.accept()[0] as connection:
            connection.sendall(b"Tiny {version}")
"""
PLUGIN = """
import asyncio
import splitbrain as sb

VALUES = {}

class Client:
    def __init__(self, address, timeout_s): pass
    async def get(self, key): return VALUES.get(key)
    async def put(self, key, value): VALUES[key] = value

class Silent(sb.SystemUnderTest):
    name, client, election_s = "silent", Client, 0.3
    server = sb.Server(requires={"tiny-server": "tiny"})

    def program(self, spec, node, links):
        return sb.Program(name="tiny", argv=("tiny-server", node.address))

class Tiny(Silent):
    name = "tiny"

    def program(self, spec, node, links):
        return sb.Program(name="tiny", argv=("sh", "-c", f"exec tiny-server {node.address}"))

    class Deployment(sb.Deployment):
        async def server_version(self, node):
            reader, writer = await asyncio.open_connection(*self.address(node).split(":"))
            version = await reader.read()
            writer.close()
            return version.decode()

SYSTEMS = {"tiny": Tiny, "silent": Silent}
"""
NO_OP = """
from splitbrain.substrates.real.node import RealNode
RealNode.select_upgrade = lambda node: ("none", node._run.binaries.upgrade_directory)
"""
BOTH = ("--option", "binaries=v1", "--option", "upgrade-binaries=v2")


def write_program(path: Path, text: str) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


@pytest.fixture(autouse=True)
def files(tmp_path: Path) -> None:
    (tmp_path / "tiny.py").write_text(PLUGIN)
    (tmp_path / "empty").mkdir()
    for version in (1, 2):
        server = SERVER.format(python=sys.executable, version=version)
        write_program(tmp_path / f"v{version}" / "tiny-server", server)


def run(tool: Any, system: str, *args: object, **environment: str) -> Any:
    return tool.call(
        "run", "register", "--load", "tiny.py", "--system", system, "--nodes", 2, "--seed", 1,
        "--option", "verify-clients=false",  # the clients keep the data themselves
        *args, **environment,
    )  # fmt: skip


def schedule(tool: Any, *rows: tuple[float, str, str]) -> Path:
    path = Path(tool.directory, "schedule.jsonl")
    lines = (
        {"time_ns": int(at * 1e9), "f": f, "targets": nodes.split(), "id": f"{f[-4:]} {nodes}"}
        for at, f, nodes in rows
    )
    path.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return path


def versions_started(tool: Any, node: str) -> str:
    lines = (tool.run_directory() / "logs" / f"{node}.log").read_text().splitlines()
    return "".join(line[-1] for line in lines if line.startswith("started"))


@pytest.mark.processes
def test_upgrade_skips_a_dead_node_and_survives_a_kill(tool: Any) -> None:
    faults = schedule(
        tool,
        (0.0, "start-kill", "n1"),
        (0.1, "start-upgrade", "n1"),
        (0.2, "start-upgrade", ""),
        (1.2, "stop-kill", "n1"),
        (1.5, "start-kill", "n2"),
        (1.6, "stop-kill", "n2"),
        (2.2, "start-upgrade", "n2"),
    )
    completed = run(tool, "tiny", *BOTH, "--faults", faults, "--time-limit", 3)
    assert completed.returncode == 0, completed.stdout + completed.stderr
    assert (versions_started(tool, "n1"), versions_started(tool, "n2")) == ("11", "122")
    server = "Tiny 1, with n2 upgraded to Tiny 2"
    assert f" on {server}, with 2 kills and 1 upgrade (" in completed.stdout
    assert server in (tool.run_directory() / "report.html").read_text()
    assert tool.labelled() == []


@pytest.mark.processes
def test_upgrade_without_a_reported_version_is_proven_by_the_kernel(tool: Any) -> None:
    completed = run(
        tool, "silent", *BOTH, "--nemesis", "upgrade", "--nemesis-interval", 0.2,
        "--time-limit", 1,
    )  # fmt: skip
    assert completed.returncode == 0, completed.stdout + completed.stderr
    history = (tool.run_directory() / "history.jsonl").read_text()
    assert f"the node runs {tool.directory}/v2/tiny-server" in history


@pytest.mark.processes
def test_upgrade_that_restarts_the_old_version_has_no_effect(tool: Any) -> None:
    (tool.directory / "tiny.py").write_text(PLUGIN + NO_OP)
    completed = run(
        tool, "tiny", *BOTH, "--nemesis", "upgrade", "--nemesis-interval", 0.2,
        "--time-limit", 1, "--json",
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert (result["verdict"], result["reason"]) == ("unknown", "no-effect")
    assert "upgraded" not in result["server"]


@pytest.mark.processes
def test_launch_never_falls_back_to_the_path(tool: Any) -> None:
    # Without ``needs``, the directory can only be checked when the node starts.
    (tool.directory / "tiny.py").write_text(PLUGIN.replace("needs = ", "unused = "))
    path = f"{tool.directory}/v1:{tool.environment()['PATH']}"
    completed = run(tool, "silent", "--option", "binaries=empty", PATH=path)
    assert completed.returncode == 4
    assert "empty does not contain the program tiny-server" in completed.stderr


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        ("tiny --option binaries=empty", 4, "empty does not contain the program tiny-server"),
        ("tiny --option binaries=v1 --option upgrade-binaries=v3", 4, "v3 does not exist"),
        (
            "tiny --option binaries=v1 --option upgrade-binaries=v1/",
            2,
            "two different versions",
        ),
        ("tiny --option binaries=v1:v2", 2, "expected one directory"),
        ("tiny --option binaries=v1 --nemesis upgrade", 4, "Add --option upgrade-binaries="),
        ("tiny --option binaries=v1 --on docker", 2, "expected an absolute path"),
        ("minitikv --option binaries=v1", 4, "is not supported for minitikv"),
        (
            "etcd --endpoints 127.0.0.1:1 --option binaries=v1",
            4,
            "cannot be used with --endpoints",
        ),
    ],
)
def test_impossible_request_is_rejected(
    invoke: Any, args: str, code: int, message: str
) -> None:
    result = invoke(
        "run", "register", "--dry-run", "--load", "tiny.py", "--system", *args.split()
    )
    assert result.exit_code == code, result.output
    assert message in result.stderr


@pytest.mark.parametrize(
    ("system", "programs", "old", "new", "message"),
    [
        ("postgres", "postgres initdb", "postgres 15.4", "postgres 16.1", "PostgreSQL 15 ("),
        ("postgres", "postgres initdb", "postgres 15.4", "postgres 15.2", ""),
        ("etcd", "etcd", "etcd Version: 3.3.1", "etcd Version: 3.5.0", "from 3.3.1 to 3.5.0"),
        ("etcd", "etcd", "etcd Version: 3.3.1", "etcd Version: 3.4.0", ""),
        ("redis", "redis-server", "Redis v=7.4.0", "Valkey v=8.0.0", "Redis 7.2 and earlier"),
        ("redis", "redis-server", "Redis v=7.2.0", "Redis v=7.0.0", "an older release"),
    ],
)
def test_incompatible_versions_are_rejected(
    invoke: Any, tmp_path: Path, system: str, programs: str, old: str, new: str, message: str
) -> None:
    pytest.importorskip({"postgres": "psycopg", "etcd": "grpc", "redis": "redis"}[system])
    for directory, version in (("v1", old), ("v2", new)):
        for program in programs.split():
            write_program(tmp_path / directory / program, f"#!/bin/sh\necho {version}\n")
    result = invoke("run", "register", "--system", system, "--nodes", "1", "--dry-run", *BOTH)
    assert result.exit_code == (4 if message else 0), result.output
    assert message in result.stderr


@pytest.mark.processes
@pytest.mark.skipif(
    not (find_program("redis-server") and find_program("valkey-server")),
    reason="redis-server or valkey-server is not installed",
)
def test_redis_is_upgraded_to_valkey(tool: Any) -> None:
    (tool.directory / "v2" / "valkey-server").symlink_to(str(find_program("valkey-server")))
    completed = tool.call(
        "run", "set", "--system", "redis", "--nodes", 1, "--nemesis", "upgrade", "--seed", 1,
        "--nemesis-interval", 0.5, "--time-limit", 1.5, "--option", "upgrade-binaries=v2",
    )  # fmt: skip
    assert completed.returncode == 0, completed.stdout + completed.stderr
    assert "with n1 upgraded to Valkey" in completed.stdout
