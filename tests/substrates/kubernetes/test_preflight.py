"""What stops a test before its first fault, and whether the advice then works."""

import json
import re
import subprocess
import sys

import pytest
import yaml

from splitbrain import HostError, RequestError
from splitbrain.substrates.packets.net import AGENT_PORT
from tests.substrates.kubernetes.cluster import wait_until

pytestmark = pytest.mark.deep
BRIEF = {"time_limit": 4, "nemesis_interval": 1}


def command(*words, exit_code=0):
    argv = [sys.executable, "-m", "splitbrain", *words]
    result = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert result.returncode == exit_code, result.stdout + result.stderr
    return result.stdout + result.stderr


@pytest.mark.parametrize("storage", ["--dir /tmp --appendonly yes", "--dir /data"])
def test_data_beside_a_persistent_volume_is_never_discarded(
    storage, redis, tmp_path, monkeypatch
):
    monkeypatch.setenv("KUBECONFIG", str(redis.cluster.kubeconfig))
    arguments = f"{storage} --logfile /data/log --protected-mode no".split()
    container = {"name": "redis", "command": ["redis-server"], "args": arguments}
    patch = {"spec": {"template": {"spec": {"containers": [container]}}}}
    redis.kubectl("patch", "deployment/redis", "--patch", json.dumps(patch))
    redis.kubectl("rollout", "status", "deployment/redis")
    redis.wait_until_ready()
    client = ("exec", "deployment/redis", "--", "redis-cli")
    redis.kubectl(*client, "set", "customer", "precious")
    schedule = tmp_path / "faults.jsonl"
    schedule.write_text(
        '{"time_ns": 1000000000, "f": "start-kill", "id": "1", "targets": ["one"]}'
    )
    run = f"""
        run set --system redis --on kubernetes --context {redis.cluster.context} --rate 10
        --namespace {redis.namespace} --selector app=redis --endpoints redis://redis
        --time-limit 8 --results-dir {tmp_path}
    """.split()
    faults = [f"--nemesis={name}" for name in ("kill", "delete", "evict", "restart")]
    for flag in (*faults, f"--faults={schedule}"):
        assert "kubernetes.disposable" in command(*run, flag, exit_code=4)
    assert "could discard the data" in command(*run, "--nemesis=all", "--dry-run")
    assert "kubernetes.disposable" in command(*run, "--nemesis=all", "--nemesis-interval=2")
    assert "precious" in redis.kubectl(*client, "get", "customer")
    command(*run, f"--faults={schedule}", "--option=kubernetes.disposable=true", exit_code=1)
    assert "precious" not in redis.kubectl(*client, "get", "customer")


def test_helpers_require_consent(beacons, namespace_name, tmp_path):
    options = {"kubernetes.helper-namespace": namespace_name("helpers")}
    beacons.run(tmp_path, options=options, time_limit=1)  # the relay creates the namespace
    with pytest.raises(HostError, match=r"kubernetes\.privileged=true"):
        beacons.run(tmp_path, nemesis="pause", options=options, **BRIEF)


def test_a_patch_adapts_the_pods_that_a_dry_run_reports(beacons, namespace_name, tmp_path):
    cluster, helpers = beacons.cluster, namespace_name("helpers")
    options = {"kubernetes.helper-namespace": helpers}

    def plan(nemesis="pause"):
        flags = [f"--option={name}={value}" for name, value in options.items()]
        return command("run", "register", *beacons.flags(nemesis=nemesis), *flags, "--dry-run")

    def set_resources(**resources):
        patch = {"spec": {"containers": [{"name": "splitbrain", "resources": resources}]}}
        (tmp_path / "patch.yaml").write_text(yaml.safe_dump(patch))
        options["kubernetes.helper-patch"] = str(tmp_path / "patch.yaml")

    cluster.create_namespace(helpers)
    assert re.search("REJECTED  the helper: .*PodSecurity", plan())
    cluster.apply(plan())
    cluster.apply(plan("delete"))
    assert "REJECTED" not in plan()

    set_resources(requests={"cpu": 1000})
    direct = {**options, "kubernetes.clients": "direct"}  # a relay would wait for a machine
    with pytest.raises(HostError, match="Free some resources"):
        beacons.run(tmp_path, nemesis="pause", options=direct, **BRIEF)

    cluster.kubectl("create", "quota", "memory", "-n", helpers, "--hard=limits.memory=1Gi")
    wait_until(lambda: "must specify limits.memory" in plan(), "the quota")
    set_resources(limits={"memory": "300Mi"})
    assert "the 4 pods together exceed the quota memory" in plan()
    set_resources(limits={"memory": "256Mi"})
    assert "REJECTED" not in plan()
    result = beacons.run(tmp_path, nemesis="pause", options=options, **BRIEF)
    assert result.verdict == "valid", result.sentence

    for patch in ("missing.yaml", "tolerations: []", "spec: {restartPolicy: Always}", "{"):
        with pytest.raises(RequestError, match="helper-patch"):
            beacons.run(tmp_path, options={**options, "kubernetes.helper-patch": patch})


def test_blocked_probes_print_a_policy_for_the_restricted_direction(beacons, tmp_path):
    deny = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "deny"},
        "spec": {"podSelector": {}, "policyTypes": ["Egress"]},
    }
    beacons.cluster.apply(json.dumps(deny), beacons.namespace)
    # The cluster's network plugin does not enforce policies.
    rule = f"iptables -A OUTPUT -p udp --dport {AGENT_PORT} -j DROP".split()
    beacons.cluster.in_pod_network(beacons.namespace, "beacon-1", *rule)
    flags = beacons.flags(nemesis="partition", results_dir=tmp_path)
    error = command("run", "register", *flags, exit_code=4)
    beacons.cluster.apply(error.split("---")[1])
    policy = beacons.cluster.get("networkpolicy/splitbrain-probes", "-n", beacons.namespace)
    pods = {"matchExpressions": [{"key": "app", "operator": "In", "values": ["beacon"]}]}
    ports = [{"protocol": "UDP", "port": AGENT_PORT}]
    assert policy["spec"] == {
        "podSelector": pods,
        "policyTypes": ["Egress"],
        "egress": [{"to": [{"podSelector": pods}], "ports": ports}],
    }
