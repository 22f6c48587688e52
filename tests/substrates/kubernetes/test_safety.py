"""What a test may do to a shared cluster, and what it leaves behind when it dies."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from splitbrain import HostError, RequestError, Unsupported
from tests.substrates.driven import watcher_report
from tests.substrates.kubernetes.beacons import NODES
from tests.substrates.kubernetes.cluster import wait_until

pytestmark = pytest.mark.deep
SPLITBRAIN = (sys.executable, "-m", "splitbrain")
SCHEDULE = (
    {"f": "start-delay", "parameters": {"links": [NODES[:2]], "delay_ms": 100}},
    {"f": "start-partition", "targets": ["beacon-2"]},
    {"f": "start-kill", "targets": ["beacon-2"]},
    {"f": "start-pause", "targets": ["beacon-1"]},
)


def splitbrain(*arguments):
    result = subprocess.run(
        [*SPLITBRAIN, *arguments], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def own_pods(cluster, namespace):
    pods = cluster.get("pods", "-n", namespace)["items"]
    return {pod["metadata"]["name"]: pod["status"]["phase"] for pod in pods}


@pytest.fixture
def helpers(namespace_name, monkeypatch, tmp_path):
    """A namespace for the helper pods. Only this test's ``heal`` finds its runs."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return namespace_name("helpers")


@contextlib.contextmanager
def run_with_active_faults(beacons, helpers, tmp_path, kubeconfig, *later):
    lines = [
        json.dumps({"time_ns": (number + 1) * 10**9, "id": str(number), **fault})
        for number, fault in enumerate((*SCHEDULE, *later))
    ]
    (tmp_path / "faults.jsonl").write_text("\n".join(lines))
    flags = beacons.flags(
        faults=tmp_path / "faults.jsonl",
        time_limit=900,
        results_dir=tmp_path,
        option=f"kubernetes.helper-namespace={helpers}",
    )
    environment = {**os.environ, "KUBECONFIG": str(kubeconfig)}
    command = [*SPLITBRAIN, "run", "register", *flags, "--option=kubernetes.privileged=true"]
    with subprocess.Popen(
        command, env=environment, stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            wait_until(lambda: process.poll() or beacons.paused(), "the pause")
            assert process.poll() is None, process.stderr.read()
            assert beacons.with_rules() == list(NODES)
            yield process
        finally:
            process.kill()


def kill_splitbrain(process):
    """Kill the command and the child in which it runs the test, but no kubectl and no watcher."""
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    for pid in (process.pid, *map(int, children)):
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):
            if not re.search(b"kubectl|watcher", Path(f"/proc/{pid}/cmdline").read_bytes()):
                os.kill(pid, signal.SIGKILL)
    process.wait()


@pytest.mark.parametrize("death", ["kill", "silence"])
def test_faults_end_by_themselves(beacons, helpers, tmp_path, death):
    cluster = beacons.cluster
    with (
        cluster.forwarder() as forwarder,
        run_with_active_faults(beacons, helpers, tmp_path, forwarder.kubeconfig) as process,
    ):
        began = time.monotonic()
        if death == "kill":
            kill_splitbrain(process)
        else:
            forwarder.freeze()
        wait_until(
            lambda: set(own_pods(cluster, helpers).values()) <= {"Succeeded"}, "the helpers"
        )
        print(f"the helpers had ended {time.monotonic() - began:.1f} s after the {death}")
        assert beacons.with_rules() == beacons.paused() == []
        if death == "silence":
            forwarder.thaw()
            assert "lost the connection" in process.communicate()[1]
            assert process.returncode == 4
        splitbrain("heal")
    assert own_pods(cluster, helpers) == {}
    assert splitbrain("heal") == "nothing to heal\n"


@pytest.mark.parametrize("fault", ["delete", "evict", "restart"])
def test_nothing_remains_after_a_kill_during_a_replacement(beacons, helpers, tmp_path, fault):
    cluster = beacons.cluster
    later = {"time_ns": 30 * 10**9, "f": f"start-{fault}", "targets": ["beacon-0"]}
    patch = ("patch", "pod", "beacon-0", "--type=merge", "--patch")
    beacons.kubectl(*patch, '{"metadata": {"finalizers": ["example.com/hold"]}}')
    with run_with_active_faults(
        beacons, helpers, tmp_path, cluster.kubeconfig, later
    ) as process:
        wait_until(lambda: "deletionTimestamp" in beacons.pods()["beacon-0"]["metadata"], fault)
        began = time.monotonic()
        kill_splitbrain(process)
    beacons.kubectl(*patch, '{"metadata": {"finalizers": null}}')
    wait_until(lambda: set(own_pods(cluster, helpers).values()) <= {"Succeeded"}, "the helpers")
    print(f"the helpers had ended {time.monotonic() - began:.1f} s after the kill")
    beacons.wait_until_ready()
    assert beacons.with_rules() == beacons.paused() == []
    splitbrain("heal")


def test_an_unnamed_context_must_be_confirmed(beacons, tmp_path):
    flags = beacons.flags(time_limit=3, results_dir=tmp_path)
    flags.remove(f"--context={beacons.cluster.context}")
    for answer, exit_code in ((b"\n", 2), (b"y\n", 0)):
        keyboard, terminal = os.openpty()
        os.write(keyboard, answer)
        command = [*SPLITBRAIN, "run", "register", *flags]
        done = subprocess.run(
            command, stdin=terminal, capture_output=True, text=True, check=False
        )
        os.close(keyboard)
        os.close(terminal)
        assert f"of the context {beacons.cluster.context}? [y/N]" in done.stderr
        assert done.returncode == exit_code, done.stdout + done.stderr
        assert (tmp_path / "latest").exists() == (exit_code == 0)


@pytest.mark.parametrize("survives", [False, True])
def test_what_killed_helpers_have_left_is_removed(beacons, helpers, tmp_path, survives):
    cluster = beacons.cluster
    with run_with_active_faults(beacons, helpers, tmp_path, cluster.kubeconfig) as process:
        pids = [
            it.pid
            for pod in own_pods(cluster, helpers)
            for it in cluster.processes(helpers, pod)
        ]
        for pid in pids:  # so that none of them can react to the death of another
            os.kill(pid, signal.SIGSTOP)
        if not survives:
            kill_splitbrain(process)
        for pid in reversed(pids):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        process.communicate()
    if not survives:
        assert "restored pod beacon-1" in watcher_report(tmp_path / "latest")
    assert beacons.with_rules() == beacons.paused() == []
    assert own_pods(cluster, helpers) == {}


def test_the_printed_roles_allow_the_test_and_no_other(beacons, helpers, tmp_path, monkeypatch):
    cluster = beacons.cluster
    option = f"kubernetes.helper-namespace={helpers}"
    plan = splitbrain(
        "run", "register", *beacons.flags(nemesis="partition", option=option), "--dry-run"
    )
    assert all(f"#   {node}: " in plan for node in NODES)
    assert helpers not in cluster.kubectl("get", "namespaces")
    cluster.apply(plan)
    monkeypatch.setenv("KUBECONFIG", str(cluster.account_kubeconfig(helpers, "splitbrain")))
    settings = {"options": {"kubernetes.helper-namespace": helpers}, "nemesis_interval": 1}
    with pytest.raises(Unsupported, match=r"could not be inspected.*kubernetes\.data-volume"):
        beacons.run(tmp_path, nemesis="kill", **settings)
    settings["options"]["kubernetes.data-volume"] = "data"
    with pytest.raises(HostError, match=r"delete pods in .*, create pods/eviction in"):
        beacons.run(tmp_path, nemesis="partition,delete,evict", **settings)
    with pytest.raises(RequestError, match="Add --context"):
        beacons.run(tmp_path, context=None, **settings)
    with pytest.raises(HostError, match="neither a selected pod nor a Service"):
        beacons.run(tmp_path, endpoints="bystander:7000", **settings)
    assert own_pods(cluster, helpers) == {}
    with pytest.raises(HostError, match="relay pod cannot connect to beacon-0:7001"):
        beacons.run(tmp_path, endpoints="beacon-0:7001", **settings)
    result = beacons.run(tmp_path, nemesis="partition", time_limit=4, **settings)
    assert result.verdict == "valid", result.sentence


def test_a_pod_in_the_cluster_needs_no_relay(etcd, helpers, monkeypatch):
    """The stale reads show that its clients still reach an isolated pod."""
    cluster = etcd.cluster
    monkeypatch.setenv("KUBECONFIG", str(cluster.kubeconfig))
    command = f"""
        run register --system etcd --on kubernetes --namespace {etcd.namespace} --selector app=etcd
        --endpoints http://etcd-0,http://etcd-1,http://etcd-2 --option read-from=eventual
        --sequence deposed-leader --option sequence-rounds=1 --time-limit 200 --rate 20
        --option kubernetes.helper-namespace={helpers} --option kubernetes.data-volume=data
        --results-dir /tmp/store
    """.split()
    cluster.apply(splitbrain(*command, "--dry-run"))
    output = cluster.kubectl(
        *("run", "tester", "-n", helpers, "--attach", "--restart=Never"),
        f"--image={cluster.image('splitbrain')}",
        '--overrides={"spec": {"serviceAccountName": "splitbrain"}}',
        *("--command", "--", "splitbrain", *command, "--context=in-cluster"),
        check=False,
    )
    assert "\nINVALID" in f"\n{output}"
    assert "all other hosts" in output, output
    events = cluster.kubectl("get", "events", "-n", helpers)
    assert "pod/helper-" in events
    assert "pod/relay-" not in events
