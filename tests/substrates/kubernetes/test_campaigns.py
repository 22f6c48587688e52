"""Hunts, drills and pytest tests on the pods of a real cluster."""

import json
import subprocess
import sys

import pytest

from splitbrain.results.runs import read_run, read_spec

pytestmark = pytest.mark.deep
ETCD = "http://etcd-0,http://etcd-1,http://etcd-2"
PYTEST_FILE = '''
import pytest
from splitbrain import sequence

@sequence(needs="delete")
async def replaced_leader(play):
    """Deletes the pod of the leader."""
    leader = await play.leader()
    await play.inject("delete", leader)
    await play.reads(leader, count=2)

@pytest.mark.splitbrain(
    "register", sequences=replaced_leader, time_limit=300, options={"sequence-rounds": 1}, **%r
)
def test_replaced_leader(splitbrain):
    assert splitbrain.valid, str(splitbrain)
'''


@pytest.fixture
def command(cluster, monkeypatch, tmp_path):
    monkeypatch.setenv("KUBECONFIG", str(cluster.kubeconfig))

    def run(*words, exit_code=0):
        argv = [sys.executable, "-m", *map(str, words)]
        result = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert result.returncode == exit_code, result.stdout + result.stderr
        return result

    return run


def settings_of(deployment, system, endpoints):
    return {
        "system": system,
        "on": "kubernetes",
        "context": deployment.cluster.context,
        "namespace": deployment.namespace,
        "selector": deployment.selector,
        "endpoints": endpoints,
        "rate": 20,
    }


def test_hunt_finds_the_lost_writes_of_asynchronous_patroni(patroni, command, tmp_path):
    settings = settings_of(patroni, "postgres", "postgresql://app@postgres-primary/app")
    flags = [f"--{name}={value}" for name, value in settings.items()]
    argv = [sys.executable, "-m", "splitbrain", "hunt", "--seed=1", "--minutes=6", *flags]
    with subprocess.Popen(
        argv, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as hunt:
        output = ""
        for line in hunt.stdout:
            output += line
            if "  found " in line and "lost" in line:
                break
        hunt.terminate()
        output += hunt.stdout.read()
    assert hunt.returncode == 1, output
    findings = json.loads((tmp_path / "store/hunt/hunt.json").read_text())["findings"]
    assert any("lost" in finding["cause"]["kind"] for finding in findings.values()), output
    patroni.wait_until_ready()
    for pod in patroni.pods():
        rules = patroni.cluster.in_pod_network(patroni.namespace, pod, "iptables-save")
        assert "SPLITBRAIN" not in rules


def test_a_hunt_without_findings_states_its_limits(beacons, command):
    flags = beacons.flags(nemesis="partition", time_limit=4, minutes=0.8)
    hunt = command(
        "splitbrain", "hunt", "register", *flags, "--nemesis-interval=1", "--verbose"
    )
    assert "no failover was observed" in hunt.stdout
    assert hunt.stdout.count("the pods reach each other directly") == 1


def test_hunt_starts_no_run_without_permissions_or_ready_pods(
    beacons, command, monkeypatch, tmp_path
):
    beacons.kubectl("create", "serviceaccount", "viewer")
    beacons.kubectl(
        "create", "role", "viewer", "--verb=get,list", "--resource=pods,statefulsets"
    )
    account = f"--serviceaccount={beacons.namespace}:viewer"
    beacons.kubectl("create", "rolebinding", "viewer", "--role=viewer", account)
    hunt = (
        "splitbrain",
        "hunt",
        "register",
        *beacons.flags(option="kubernetes.data-volume=data"),
    )
    with monkeypatch.context() as patch:
        kubeconfig = beacons.cluster.account_kubeconfig(beacons.namespace, "viewer")
        patch.setenv("KUBECONFIG", str(kubeconfig))
        error = command(*hunt, exit_code=4).stderr
    for permission in ("delete pods", "create pods/eviction", "create pods/exec"):
        assert permission in error

    beacons.kubectl("scale", "statefulset", "beacon", "--replicas=4")  # it has no volume
    error = command(*hunt, "--option=ready-seconds=1", exit_code=4).stdout
    assert "the cluster is not ready after 1 s, because the pod beacon-3" in error
    assert not (tmp_path / "store/hunt/runs").exists()


def test_drill_and_pytest_on_etcd(etcd, command, tmp_path):
    scenario = {
        **settings_of(etcd, "etcd", ETCD),
        "name": "failover",
        "workload": "register",
        "sequences": "divergent-log",
    }
    keys = [f"{key} = {json.dumps(value)}" for key, value in scenario.items()]
    lines = ["[[scenario]]", *keys, "options = { sequence-rounds = 1 }"]
    (tmp_path / "pods.toml").write_text("\n".join(lines))
    command("splitbrain", "drill", "pods.toml")
    spec = read_spec(next(tmp_path.glob("store/drills/**/spec.json")))
    assert spec.nodes == ("etcd-0", "etcd-1", "etcd-2")

    settings = settings_of(etcd, "etcd", "http://etcd-client")
    (tmp_path / "test_pods.py").write_text(PYTEST_FILE % settings)
    command("pytest", "-W", "error", "test_pods.py")
    history = read_run(tmp_path / "store/latest").history
    steps = [op.value.get("text") for op in history if op.f == "sequence-step"]
    assert "clients read through the shared endpoint" in steps
