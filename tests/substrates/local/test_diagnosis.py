"""Tests of the hints for nodes that cannot reach each other, with the program in ``peer.py``."""

from __future__ import annotations

import socket
import sys
from pathlib import Path
from typing import Any

import pytest

import splitbrain
from splitbrain import Definite, Deployment, Program, Server, SystemUnderTest
from splitbrain.errors import CannotError
from splitbrain.substrates.addresses import split_address

pytestmark = pytest.mark.processes


class Client:
    def __init__(self, address: str, timeout_s: float) -> None:
        self._address = split_address(address)

    def get(self, key: str, *values: Any) -> None:
        with socket.create_connection(self._address) as connection:
            connection.sendall(b"?")
            if connection.recv(1) != b"y":
                raise Definite("no-quorum")

    put = cas = delete = get


def run(directory, mode, options, faults=None, **attributes):
    def program(self: Any, spec: Any, node: Any, links: Any) -> Program:
        script = str(Path(__file__).with_name("peer.py"))
        argv = (sys.executable, "-I", "-S", script, mode, node.address, *links.values())
        return Program(name="peer", argv=argv)

    attributes |= {"name": "peer", "client": Client, "program": program}
    system = type("Peer", (SystemUnderTest,), attributes)
    return splitbrain.run(
        "register",
        system=system,
        on="local",
        nodes=2,
        faults=faults,
        time_limit=0.5,
        options={"recovery-seconds": 0.1, **options},
        results_dir=directory,
    )


@pytest.mark.deep_except("udp-*")
@pytest.mark.parametrize(
    ("mode", "hint"),
    [
        ("udp", "they listen for UDP (n1, n2) and the proxies of --on local carry only TCP"),
        ("strict", "may be rejecting the proxy addresses"),
        ("deaf", "no bytes crossed any link between the nodes"),
        ("broken", ""),
    ],
)
def test_an_unknown_verdict_names_the_likely_cause(
    tmp_path: Path, mode: str, hint: str
) -> None:
    result = run(tmp_path, mode, {})
    assert result.verdict == "unknown"
    assert hint in result.cause
    assert bool(result.cause) == bool(hint)
    assert ("same_addresses=True" in result.cause) == (mode in ("strict", "deaf"))


@pytest.mark.deep
def test_a_pause_explains_closed_connections(tmp_path: Path) -> None:
    faults = [{"time_ns": 0, "f": "start-pause", "targets": ["n1"], "id": "p"}]
    faults.append({"time_ns": 100_000_000, "f": "stop-pause", "id": "p"})
    result = run(tmp_path, "strict", {}, faults)
    assert any(op.f == "start-pause" for op in result.history)
    assert (result.verdict, result.cause) == ("unknown", "")


class NeedsQuorum(Deployment):
    async def is_ready(self, node: str) -> bool:
        Client(self.address(node), 1).get("")
        return True


def test_a_system_that_is_never_ready_gets_the_hint_in_its_error(tmp_path: Path) -> None:
    with pytest.raises(CannotError, match=r"not ready after 1 s.*no bytes crossed any link"):
        run(tmp_path, "deaf", {"ready-seconds": 1}, Deployment=NeedsQuorum)


@pytest.mark.deep
@pytest.mark.parametrize("mode", ["udp", "strict"])
def test_the_same_programs_work_with_direct_addresses(tmp_path: Path, mode: str) -> None:
    result = run(tmp_path, mode, {}, Deployment=NeedsQuorum, server=Server(same_addresses=True))
    assert any(op.type == "ok" for op in result.history)
    assert "link-diagnosis" not in (result.directory / "events.jsonl").read_text()
