"""Leases and the comparison of replicas, on a real cluster."""

import re
from pathlib import Path

import pytest

import splitbrain as sb
import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain.systems.common.sessions import closing
from splitbrain.systems.etcd.deployment import EtcdDeployment
from tests.databases.etcd.server import ETCD, MISSING

pytestmark = [pytest.mark.skipif(ETCD is None, reason=MISSING), pytest.mark.processes]


def damage(path):
    with path.open("r+b") as file:
        for match in re.finditer(b"original", file.read()):
            file.seek(match.start())
            file.write(b"modified")


def test_a_damaged_value_that_no_client_reads_is_found(monkeypatch, tmp_path):
    wait_ready = EtcdDeployment.wait_ready

    async def start_with_damage(self):
        await wait_ready(self)
        async with closing(self._connect("n2", 30)) as member:
            await member.ask(pb.PutRequest(key=b"unread", value=b"original"))
            await member.ask(pb.DefragmentRequest())  # writes the value to the file
        damage(Path(self.testbed.node("n2").data_dir, "member/snap/db"))

    monkeypatch.setattr(EtcdDeployment, "wait_ready", start_with_damage)
    finished = sb.run(
        "leased-keys",
        system="etcd",
        on="local",
        nodes=3,
        time_limit=1,
        results_dir=tmp_path,
        options={"compare-replicas": True},
    )
    assert finished.result.checkers["leased-keys"].verdict == "valid"
    (anomaly,) = finished.result.evidence
    assert (anomaly.kind, anomaly.picture["node"]) == ("replica-divergence", "n2")
    assert "but modified" in anomaly.explanation
    assert "the hash of all revisions" in anomaly.explanation
