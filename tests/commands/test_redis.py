"""``--system redis`` from the command line: what it finds, and its error messages."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import socket
from collections.abc import Iterator
from typing import Any

import pytest

from splitbrain.substrates.lossy_disk.client import why_impossible

pytest.importorskip("redis", reason="pip install 'splitbrain[redis]'")

if shutil.which("redis-server") is None:
    pytest.skip("redis-server is not installed", allow_module_level=True)


@contextlib.contextmanager
def silent_port() -> Iterator[str]:
    """An address at which nobody listens; its port stays reserved in the context."""
    with socket.socket() as bound_socket:
        bound_socket.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound_socket.getsockname()[1]}"


@pytest.mark.processes
@pytest.mark.usefixtures("network_namespaces")
def test_a_primary_that_was_cut_off_loses_what_it_acknowledges(tool: Any) -> None:
    completed = tool.call(
        "run", "register", "--system", "redis", "--on", "netns", "--nodes", 3, "--seed", 1,
        "--time-limit", 6, "--faults", "primary-cut-off.jsonl", "--option", "failover-after-s=0.5",
        timeout_s=100,
    )  # fmt: skip
    assert completed.returncode == 1, completed.stdout + completed.stderr
    assert re.search(r"^server  (Redis|Valkey) \d+\.\d+\.\d+$", completed.stdout, re.MULTILINE)
    (why,) = (line for line in completed.stdout.splitlines() if line.startswith("why "))
    assert "acknowledges a write before its replicas have it" in why
    assert "(min-replicas-to-write=0); n1 led, then n" in why
    assert tool.labelled() == []


@pytest.mark.processes
def test_a_server_that_syncs_each_write_survives_its_death(tool: Any) -> None:
    completed = tool.call(
        "run", "append", "--system", "redis", "--nodes", 1, "--seed", 1, "--time-limit", 3, "--json",
        "--nemesis", "kill", "--nemesis-interval", 1, "--option", "appendfsync=always",
        "--option", "answered-share=0", timeout_s=100,
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert result["verdict"] == "valid", result["summary"]
    assert result["faults"]["kill"]["effective"]


def test_all_faults_spare_what_redis_cannot_do_without(invoke: Any) -> None:
    def all_faults(*words: str) -> Any:
        result = invoke(
            "run", "register", "--system", "redis", "--nemesis", "all", "--dry-run", *words
        )
        spec = json.loads(result.stdout)
        return sorted(spec.get("nemesis", [])), spec.get("options", {}).get("targets")

    assert all_faults("--nodes", "3") == (["kill", "pause"], "follower")
    assert all_faults("--nodes", "3", "--option", "targets=leader") == ([], "leader")
    assert all_faults("--nodes", "1") == (["pause"], None)
    power = ["power"] if why_impossible() is None else []
    durable = all_faults("--nodes", "1", "--option", "appendfsync=always")
    assert durable == (["kill", "pause", *power], None)


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("--nemesis partition", 4, "use --on netns"),
        ("--option min-replicas-to-write=3", 2, "of 3 nodes 2 are replicas"),
        ("--option read-from=closest", 2, "Redis has leader and eventual"),
        ("--endpoints redis://:secret@{}", 2, "a URL holds a password"),
        ("--endpoints redis://{}/tests", 2, "the number of a database"),
        ("--endpoints rediss://{}?cafile=none.pem", 2, "none.pem: No such file"),
    ],
)
def test_what_cannot_be_is_refused_in_one_line(
    invoke: Any, one_line: Any, words: str, code: int, message: str
) -> None:
    with silent_port() as address:
        words = words.format(address)
        result = invoke("run", "register", "--system", "redis", "--nodes", "3", *words.split())
    line = one_line(result)
    assert (result.exit_code, message in line) == (code, True), line
    assert "secret" not in line


def test_a_server_that_does_not_answer_is_told(invoke: Any) -> None:
    with silent_port() as address:
        result = invoke(
            "run", "register", "--system", "redis", "--endpoints", f"redis://{address}"
        )
    assert result.exit_code == 4
    line, _ = result.stderr.splitlines()  # and where the history so far is kept
    assert line.startswith(f"splitbrain: {address} does not serve: Error 111 connecting")
    assert line.endswith("is it running, and is the address right?")
