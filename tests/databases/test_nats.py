"""``--system nats``: JetStream queues in files or in memory, when all nodes are killed."""

from __future__ import annotations

import json
import re

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import NotInstalled
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.systems import nats

needs_nats = pytest.mark.skipif(
    find_program("nats-server") is None, reason="apt install nats-server"
)


@pytest.mark.deep_except("memory-1-*")
@needs_nats
@pytest.mark.processes
@pytest.mark.parametrize(
    ("storage", "nodes", "verdict"),
    [
        ("file", 3, "valid"),
        ("memory", 1, "invalid"),  # the smallest cluster that can lose a message
        ("memory", 3, "invalid"),
    ],
)
def test_only_in_memory_storage_loses_messages(tool, storage, nodes, verdict):
    completed = tool.call(
        "run", "queue", "--system", "nats", "--nodes", nodes, "--nemesis", "kill", "--json",
        "--nemesis-interval", 2, "--time-limit", 5, "--seed", 1, "--option", "targets=all",
        "--option", f"storage={storage}", "--option", "min-response-fraction=0", timeout_s=150,
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert result["verdict"] == verdict, result["summary"]
    assert re.fullmatch(r"NATS \d+\.\d+\.\d+", result["server"])
    assert tool.labelled() == []


def test_server_too_old_for_sync_always_is_rejected(monkeypatch):
    monkeypatch.setattr("splitbrain.systems.installation.find_program", lambda name: name)
    spec = TestSpec(workload="queue", substrate="local", options={"sync-interval": "always"})
    monkeypatch.setattr(nats.Installation, "version", lambda _: ("nats-server:", (2, 10, 0)))
    nats.NatsSystem().validate(spec)
    monkeypatch.setattr(nats.Installation, "version", lambda _: ("nats-server:", (2, 9, 10)))
    with pytest.raises(
        NotInstalled, match=r"NATS 2\.10 or later, but this machine has 2\.9\.10"
    ):
        nats.NatsSystem().validate(spec)
