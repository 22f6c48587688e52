"""Behavior of newer etcd releases, which is imitated on the connection to a real member."""

from __future__ import annotations

import json
import subprocess

import pytest

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain import Definite, TestSpec
from splitbrain.systems.etcd import config, member
from tests.databases.etcd.server import ETCD, MISSING, etcd, free_address

pytestmark = [pytest.mark.skipif(ETCD is None, reason=MISSING), pytest.mark.processes]


def test_revision_of_the_created_response_is_not_progress(invoke, monkeypatch):
    parse = pb.WatchResponse.FromString

    class Late:
        @staticmethod
        def FromString(data):  # noqa: N802
            response = parse(data)
            response.header.revision += 3 * response.created
            return response

    monkeypatch.setattr(pb, "WatchResponse", Late)
    # With the default share, such a short run sometimes draws no resume, and is unknown.
    flags = ("--nodes", 1, "--time-limit", 2, "--option", "reconnect-share=0.7", "--seed", 1)
    result = invoke("run", "watch", "--system", "etcd", *flags)
    assert result.exit_code == 0, result.output


def test_user_does_not_need_permission_for_the_status(invoke, monkeypatch, tmp_path):
    ask = member.Member.ask

    async def restricted(self, request, **options):
        if isinstance(request, pb.StatusRequest):
            raise Definite("no-permission", "etcdserver: permission denied")
        return await ask(self, request, **options)

    monkeypatch.setattr(member.Member, "ask", restricted)
    with etcd(tmp_path / "data") as address:
        flags = ("--system", "etcd", "--endpoints", f"http://{address}", "--time-limit", 1)
        result = invoke("run", "register", *flags)
    assert result.exit_code == 0, result.output


@pytest.mark.parametrize(
    ("version", "key"),
    [
        ("3.5.13", "SnapshotCatchUpEntries"),
        ("3.5.14", "experimental-snapshot-catch-up-entries"),
        ("3.6.0", "snapshot-catchup-entries"),
        ("3.7.1", "snapshot-catchup-entries"),
    ],
)
def test_keys_depend_on_the_version(version, key, tmp_path):
    (tmp_path / "etcd").write_text(f"#!/bin/sh\necho etcd Version: {version}")
    (tmp_path / "etcd").chmod(0o755)
    spec = TestSpec(workload="watch", substrate="local", options={"binaries": str(tmp_path)})
    keys = config.for_version(
        spec, {"snapshot-catchup-entries": 7, "compaction-batch-limit": 1}
    )
    assert keys[key] == 7
    assert ("experimental-compaction-batch-limit" in keys) == (version < "3.6")


@pytest.mark.parametrize("substrate", ["local", "ssh"])
def test_installed_version_reads_the_keys(substrate, tmp_path):
    spec = TestSpec(workload="watch", substrate=substrate)
    settings = config.for_version(spec, {"snapshot-catchup-entries": 7, "logger": "zap"})
    for name in ("listen-peer-urls", "listen-client-urls", "advertise-client-urls"):
        settings[name] = f"http://{free_address()}"
    (tmp_path / "etcd.yaml").write_text(json.dumps(settings))
    argv = [ETCD, "--config-file", "etcd.yaml"]
    with subprocess.Popen(argv, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as server:
        try:
            line = next(line for line in server.stderr if "starting an etcd server" in line)
        finally:
            server.kill()
    assert json.loads(line)["snapshot-catchup-entries"] == 7
