"""The sequence that looks for leaks, on real processes that react to each restart of a peer."""

import asyncio
import sys

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.nemesis.sequences import leaks
from splitbrain.runner.catalog import builtin
from tests.runs import run_stored

SERVER = """
import os, socket, sys, threading, time
kind, starts, held = sys.argv[1], os.open(sys.argv[2], os.O_WRONLY | os.O_APPEND), []
os.write(starts, b"+")
seen = os.fstat(starts).st_size
while True:
    time.sleep(0.01)
    if os.fstat(starts).st_size == seen and kind != "timer":
        continue
    seen += 1
    if kind in ("socket", "timer") or (kind == "pool" and len(held) < 5):
        held.append(socket.socket())
    elif kind == "thread":
        threading.Thread(target=time.sleep, args=(600,)).start()
"""


class Client:
    def __init__(self, cluster):
        self.cluster, self.values = cluster, cluster.values

    async def get(self, key):
        await self.cluster.await_starts()
        return self.values.get(key)

    async def put(self, key, value):
        self.values[key] = value


@pytest.mark.deep_except("socket-*")
@pytest.mark.parametrize(
    ("kind", "leaked"),
    [("socket", "sockets"), ("thread", "threads"), ("pool", ""), ("timer", ""), ("none", "")],
)
def test_only_growth_that_follows_the_fault_is_a_lead(tmp_path, monkeypatch, kind, leaked):
    monkeypatch.setattr(leaks, "_RELEASE_S", 0.2)
    starts = tmp_path / "starts"
    starts.touch()

    class Cluster(sb.Deployment):
        def __init__(self):
            self.values = {}

        async def is_ready(self, node):
            return True

        async def open_session(self, node, vocabulary):
            return Client(self)

        async def await_starts(self):
            """Let the play continue only when each process has announced itself."""
            nodes = self.testbed.nodes.values()
            while starts.stat().st_size < sum(node.state().incarnation for node in nodes):  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    class Store(sb.SystemUnderTest):
        Deployment = Cluster
        election_s = 0.05

        def program(self, spec, node, links):
            argv = (sys.executable, "-S", "-c", SERVER, kind, str(starts))
            return sb.Program(name="store", argv=argv)

    spec = sb.TestSpec(
        workload="register",
        system="store",
        substrate="local",
        nodes=("n1", "n2"),
        concurrency=4,
        time_limit_s=120,
        nemesis=("kill",),
        sequences=("repeated-outage",),
        options={"sequence-rounds": 1, "verify-clients": False},
    )
    result = run_stored(spec, replace(builtin(), systems={"store": Store}), tmp_path)
    assert result.valid, result.sentence
    leads = result.result.checkers["earned"].stats.get("leads", [])
    assert len(leads) == bool(leaked), leads
    for lead in leads:
        assert lead.startswith(f"the {leaked} of n")
        assert "grew by 1.0 with each crash" in lead
