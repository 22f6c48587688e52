"""The example client in Java, against ZooKeeper."""

import shutil
import subprocess
from pathlib import Path

import pytest

import splitbrain as sb

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/zookeeper_java"
JAR = "/usr/share/java/zookeeper.jar"
BUGS = {
    "lock": (
        "create(path, CreateMode.EPHEMERAL) ?",
        "zk.exists(path, false) == null && (create(path, CreateMode.EPHEMERAL) || true) ?",
        "two-holders",
    ),
    "queue": (
        "zk.delete(oldest, ANY_VERSION);",
        "zk.delete(oldest, ANY_VERSION, (code, deleted, context) -> {}, null);",
        "duplicate-element",
    ),
    "g-counter": ("+ delta), stat.getVersion())", "+ delta), ANY_VERSION)", "wrong-sum"),
}
"""A race for each workload: the correct code, its replacement, and the anomaly."""
pytestmark = [pytest.mark.processes, pytest.mark.interop, pytest.mark.timeout(600)]


@pytest.fixture(autouse=True)
def example(tmp_path, monkeypatch):
    if not shutil.which("javac"):
        pytest.skip("javac is not installed: apt install default-jdk-headless")
    if not Path(JAR).exists():
        pytest.skip("ZooKeeper is not installed: apt install zookeeper")
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)


def run(workload, **settings):
    quick = ("-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC")
    subprocess.run(["javac", *quick, "-cp", JAR, "Client.java"], check=True)
    return sb.run(workload, load="splitbrain.toml", seed=1, **settings)


def test_the_client_follows_the_protocol():
    options = {"check-client-replies": True}
    result = run("queue", nodes=1, concurrency=2, rate=30, time_limit=1, options=options)
    assert result.valid, result.result.summary


@pytest.mark.deep
@pytest.mark.parametrize("workload", ["lock", "queue", "pn-counter"])
def test_locks_queues_and_counters_survive_lost_replies(workload):
    """Kills are not used, because they can make ZooKeeper 3.8.0 lose writes (ZOOKEEPER-4643)."""
    result = run(
        workload, nodes=3, concurrency=6, nemesis="lost-reply", nemesis_interval=2, time_limit=10,
        options={"lease-s": 60},
    )  # fmt: skip
    assert result.valid, result.result.summary


@pytest.mark.deep
@pytest.mark.parametrize("workload", BUGS)
def test_a_planted_race_is_found(workload):
    correct, racy, anomaly = BUGS[workload]
    source = Path("Client.java")
    source.write_text(source.read_text().replace(correct, racy))
    result = run(workload, nodes=3, concurrency=6, rate=1000, time_limit=5)
    assert anomaly in {each.kind for each in result.result.anomalies}, result.result.summary
