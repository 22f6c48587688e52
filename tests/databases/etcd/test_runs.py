"""``--system etcd``, with members that the run starts and with an existing cluster."""

from __future__ import annotations

import json
import re
import shutil
import subprocess

import pytest

from tests.certificates import certificate
from tests.databases.etcd.server import ETCD, MISSING, etcd

needs_etcd = pytest.mark.skipif(ETCD is None, reason=MISSING)
PASSWORD = "of-this-test-alone"


def run(*args):
    return ("run", *args, "--system", "etcd", "--seed", 1, "--json")


@needs_etcd
@pytest.mark.processes
def test_transactions_are_strictly_serializable_under_kill_and_pause(tool):
    completed = tool.call(
        *run("append", "--nodes", 3, "--nemesis", "kill,pause", "--nemesis-interval", 1),
        "--time-limit", 4, "--option", "min-response-fraction=0",
        ETCD_NAME="of-another", ETCD_DATA_DIR="/nowhere",
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert (completed.returncode, result["verdict"]) == (0, "valid"), result["summary"]
    assert result["checkers"]["isolation"]["stats"]["level"] == "strong-serializable"
    assert re.fullmatch(r"etcd 3\.\d+\.\d+", result["server"])
    assert tool.labelled() == []


@needs_etcd
@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.usefixtures("network_namespaces")
def test_partitioned_follower_serves_stale_reads(tool):
    args = run(
        "register", "--on", "netns", "--nodes", 3, "--nemesis", "partition", "--time-limit", 4,
        "--nemesis-interval", 1.5, "--rate", 0,
    )  # fmt: skip
    completed = tool.call(*args, "--option", "read-from=eventual")
    result = json.loads(completed.stdout)
    assert (completed.returncode, result["verdict"]) == (1, "invalid"), result["summary"]


@needs_etcd
@pytest.mark.processes
@pytest.mark.skipif(shutil.which("etcdctl") is None, reason="apt install etcd-client")
def test_existing_cluster_is_left_unchanged(tool, tmp_path):
    cert, key = certificate(tmp_path, "server")

    with etcd(tmp_path / "data", cert=cert, key=key) as address:

        def ctl(*args):
            argv = [
                "etcdctl",
                "--endpoints",
                f"https://{address}",
                "--cacert",
                str(cert),
                *args,
            ]
            environment = {"ETCDCTL_API": "3"}
            return subprocess.run(argv, env=environment, check=True, capture_output=True).stdout

        ctl("put", "mine", "1")
        ctl("user", "add", f"root:{PASSWORD}")
        ctl("user", "grant-role", "root", "root")
        ctl("auth", "enable")
        args = run(
            "kv", "--endpoints", f"https://root@{address}?cafile={cert}", "--time-limit", 5,
            "--concurrency", 3,
        )  # fmt: skip
        completed = tool.call(*args, ETCD_PASSWORD=PASSWORD)
        result = json.loads(completed.stdout)
        assert (completed.returncode, result["verdict"]) == (0, "valid"), result["summary"]
        assert ctl("--user", f"root:{PASSWORD}", "get", "", "--from-key") == b"mine\n1\n"
        rejected = tool.call(*args, ETCD_PASSWORD="wrong")
    assert rejected.returncode == 4
    assert "the password in ETCD_PASSWORD" in rejected.stderr
    files = [path for path in tool.store.rglob("*") if path.is_file()]
    assert files
    assert not [path for path in files if PASSWORD.encode() in path.read_bytes()]


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        (("--endpoints", "http://u:hush@127.0.0.1"), 2, "contains a password"),
        (("--endpoints", "127.0.0.1:2379"), 2, "URLs of the form http://USER@HOST:2379"),
        (
            ("--endpoints", "https://h?certfile=a"),
            2,
            "sets certfile or keyfile, but not cafile",
        ),
        (("--endpoints", "http://h", "--nemesis", "kill"), 4, "does not control servers"),
        (("--endpoints", "http://127.0.0.1:1"), 4, "cannot use the server at 127.0.0.1:1"),
        (
            ("--option", "read-from=follower"),
            2,
            "etcd supports only the values leader and eventual",
        ),
        (("--option", "lease-s=1"), 2, "an integer from 2"),
    ],
)
def test_invalid_settings_are_reported(args, code, message, invoke, one_line):
    result = invoke("run", "register", "--system", "etcd", "--time-limit", 1, *args)
    assert result.exit_code == code
    assert message in result.stderr
    assert "hush" not in result.output


@needs_etcd
@pytest.mark.processes
def test_single_member_cluster_is_valid(invoke):
    assert invoke(*run("queue", "--nodes", 1, "--time-limit", 1)).exit_code == 0


def test_missing_etcd_error_names_its_package(invoke, one_line, monkeypatch):
    monkeypatch.setattr("splitbrain.systems.installation.find_program", lambda name: None)
    result = invoke("run", "register", "--system", "etcd", "--nodes", 3)
    assert result.exit_code == 4
    assert "apt install etcd-server" in one_line(result)
