"""Tests of the operator against a real control plane, through kubectl.

Most tests run the Pods as local processes. Those marked ``docker`` run them from the real image.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.cluster import connect
from splitbrain.cluster.connection import delete_versions
from splitbrain.errors import SplitbrainError
from splitbrain.substrates.docker import image as images
from splitbrain.systems.minitikv.kubernetes.manifests import manifests
from splitbrain.systems.minitikv.kubernetes.resource import definition
from splitbrain.systems.minitikv.operator_image import OPERATOR_VARIANT
from tests.cluster.rpc.processes import find_port
from tests.systems.minitikv.kubernetes.control_plane import (
    ControlPlane,
    control_plane,
    missing_programs,
)
from tests.systems.minitikv.kubernetes.installation import (
    OPERATOR,
    Installation,
    install,
    resource,
)
from tests.systems.minitikv.kubernetes.machines import add_machines
from tests.systems.minitikv.kubernetes.runtimes import Containers, Processes

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(bool(missing_programs()), reason=missing_programs()),
]
IMAGE = "registry.example/splitbrain-operator:1"
SMALL = {"stores": 1, "replicas": 1, "placement_drivers": 1}
DOMAIN = "kubernetes.test"


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    with control_plane(tmp_path_factory.mktemp("kubernetes"), definition()) as running:
        add_machines(running)
        yield running


@pytest.fixture
def namespace(request: pytest.FixtureRequest) -> str:
    return request.node.name.replace("_", "-")[:63].rstrip("-")


@pytest.fixture
def kubernetes(plane: ControlPlane, namespace: str) -> Iterator[Installation]:
    with install(plane, namespace, IMAGE, Processes(plane)) as installation:
        yield installation


async def _count_keys(address: str, *, write: bool) -> int:
    async with connect([address]) as client, client.begin() as txn:
        if write:
            for number in range(50):
                await txn.put(b"k%02d" % number, b"v")
        return len(await txn.scan(b"k", b"l"))


def _granted_permissions() -> set[tuple[str, str, str]]:
    role = next(item for item in manifests(IMAGE, "default") if item["kind"] == "Role")
    return {
        (group, plural, verb)
        for rule in role["rules"]
        for group in rule["apiGroups"]
        for plural in rule["resources"]
        for verb in rule["verbs"]
    }


@pytest.mark.deep
def test_lost_machine_is_replaced(kubernetes: Installation) -> None:
    """The cluster keeps its data, and is deleted together with its resource."""
    spec = {"stores": 3, "placement_drivers": 1, "recovery": {"replace_after": "10s"}}
    kubernetes.apply("demo", **spec)
    kubernetes.wait("demo", "Progressing", "False")
    kubernetes.kubectl("wait", "--for=condition=Ready", "minitikv/demo")
    driver = kubernetes.driver_address("demo")
    assert asyncio.run(_count_keys(driver, write=True)) == 50

    kubernetes.machines.lost_pods.add("demo-n2")
    assert kubernetes.wait("demo", "Degraded", reason="NodesSilent") == "no response from n2"
    kubernetes.wait("demo", "Progressing", "False")
    kubernetes.wait("demo", "Degraded", "False")
    assert {"n1", "n2", "n3"} < kubernetes.stores("demo"), (
        "the Pod of n2 remains until its machine is back"
    )
    kubernetes.apply("demo", **spec, placement_driver_resources={"requests": {"cpu": "100m"}})
    kubernetes.wait("demo", "Progressing", "False")  # that Pod does not block an update
    kubernetes.machines.lost_pods.clear()
    kubernetes.until(lambda: "demo-n2" not in kubernetes.objects("persistentvolumeclaims"))
    assert len(kubernetes.stores("demo")) == 3
    assert asyncio.run(_count_keys(driver, write=False)) == 50

    table = kubernetes.kubectl("get", "minitikv")
    assert re.search(r"^demo +True +3 +3 +\d+ +as specified", table, re.MULTILINE), table
    events = kubernetes.kubectl("describe", "minitikv", "demo").partition("Events:")[2]
    for step in (
        "Created",
        "NodesSilent",
        "AddStore",
        "StopStore",
        "DrainStore",
        "RemoveStore",
    ):
        assert f" {step} " in events

    kubernetes.kubectl("delete", "minitikv", "demo", "--timeout=60s")
    kubernetes.until(lambda: "demo" not in kubernetes.kubectl("get", "pods,pvc,services"))
    assert kubernetes.plane.used_permissions(kubernetes.namespace) == _granted_permissions()


@pytest.mark.deep
def test_unschedulable_pods_are_reported_and_follow_new_requests(
    kubernetes: Installation,
) -> None:
    """Pending Pods are replaced immediately. Running Pods are replaced one at a time, keeping data."""

    def requests() -> list[dict]:
        containers = [pod["spec"]["containers"][0] for pod in kubernetes.pods("demo").values()]
        return [container["resources"].get("requests") for container in containers]

    kubernetes.apply("demo", **SMALL, resources={"requests": {"memory": "64Gi"}})
    message = kubernetes.wait("demo", "Degraded", reason="Unschedulable")
    assert re.match(r"n1, pd1: 0/3 nodes are available: 3 Insufficient memory", message), (
        message
    )
    assert "Insufficient memory" in kubernetes.kubectl("get", "minitikv")

    kubernetes.apply("demo", **SMALL, resources={"requests": {"memory": "1Gi", "cpu": 1}})
    kubernetes.wait("demo", "Progressing", "False")
    assert requests() == [{"memory": "1Gi", "cpu": "1"}] * 2
    assert asyncio.run(_count_keys(kubernetes.driver_address("demo"), write=True)) == 50

    driver_resources = {"requests": {"cpu": "100m"}}
    kubernetes.apply("demo", **SMALL, placement_driver_resources=driver_resources)
    kubernetes.wait("demo", "Progressing", "False")
    assert requests() == [None, {"cpu": "100m"}]
    assert asyncio.run(_count_keys(kubernetes.driver_address("demo"), write=False)) == 50


def test_invalid_names_and_quantities_are_rejected(kubernetes: Installation) -> None:
    """The schema rejects them. The operator does too, if an older schema admitted the resource."""
    names = ("my.db", "1demo", "d" * 64)
    cases = [(resource(name), "metadata.name") for name in names] + [
        (resource("demo", stores="x"), "spec.stores"),
        (resource("demo", sites=["north pole"]), "spec.sites[0]"),
        (resource("demo", resources={"requests": {"memory": "1GB"}}), "requests.memory"),
        (resource("demo", resources={"requests": {"cpu": -1}}), "requests.cpu"),
        (resource("demo", resources={"limits": {"cpus": 1}}), "limits.cpus"),
    ]
    for body, field in cases:
        assert field in kubernetes.kubectl("apply", "-f", "-", stdin=body, fails=True)

    longest = "d" * 63
    kubernetes.apply(longest, **SMALL, sites=["nowhere"])
    kubernetes.until(lambda: len(kubernetes.pods(longest)) == 2)

    older = definition()
    del older["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["metadata"]
    kubernetes.kubectl("apply", "-f", "-", stdin=json.dumps(older))
    for name in names:
        kubernetes.until(lambda name=name: _try_to_apply(kubernetes, name))
        assert repr(name) in kubernetes.wait(name, "Degraded", reason="InvalidName")
    assert len(kubernetes.objects("persistentvolumeclaims")) == 2
    kubernetes.kubectl("apply", "-f", "-", stdin=json.dumps(definition()))
    kubernetes.kubectl("delete", "minitikv", *names, "--timeout=60s")


def _try_to_apply(kubernetes: Installation, name: str) -> bool:
    """Return whether the resource is accepted. The API server loads a new schema with a delay."""
    with contextlib.suppress(AssertionError):
        kubernetes.apply(name, **SMALL)
        return True
    return False


@pytest.mark.deep
def test_rejected_specs_and_calls_are_reported(kubernetes: Installation) -> None:
    """The cluster starts once each cause is removed."""

    def wait_for_message(text: str) -> None:
        kubernetes.until(lambda: text in kubernetes.status("small").get("message", ""))
        kubernetes.wait("small", "Degraded")

    kubernetes.apply("small", stores=2)
    wait_for_message("3 replicas require at least 3 stores, but stores is 2")
    assert not kubernetes.pods("small")

    kubernetes.kubectl("create", "service", "clusterip", "small", "--clusterip=None")
    kubernetes.apply("small", **SMALL)
    wait_for_message('"small" already exists')
    kubernetes.kubectl("label", "service", "small", "minitikv.splitbrain/cluster=small")
    kubernetes.wait("small", "Degraded", reason="NameTaken")

    kubernetes.kubectl("create", "-f", "-", stdin=_unreachable_webhook(kubernetes.namespace))
    kubernetes.kubectl("create", "quota", "few", "--hard=pods=2")  # including the operator
    kubernetes.kubectl("delete", "service", "small")
    wait_for_message("failed calling webhook")
    kubernetes.kubectl("delete", "validatingwebhookconfiguration", "unreachable")
    wait_for_message("exceeded quota")
    kubernetes.apply("small", **SMALL | {"placement_drivers": 3})
    assert "cannot change from 1 to 3" in kubernetes.wait(
        "small", "Degraded", reason="InvalidSpec"
    )
    kubernetes.apply("small", **SMALL)
    kubernetes.kubectl("delete", "quota", "few")
    kubernetes.wait("small", "Progressing", "False", "AsSpecified")
    assert asyncio.run(delete_versions([kubernetes.driver_address("small")], life_s=60))

    kubernetes.kubectl("create", "service", "clusterip", "extra", "--tcp=20160")
    kubernetes.kubectl("label", "service", "extra", "minitikv.splitbrain/cluster=small")
    kubernetes.apply("small", **SMALL | {"stores": 3, "replicas": 3})
    kubernetes.wait("small", "Progressing", "False", "InvalidSpec")
    kubernetes.wait("small", "Ready")
    assert kubernetes.stores("small") == {"n1"}

    kubernetes.apply("small", **SMALL)
    without_list = [{"op": "replace", "path": "/rules/2/verbs", "value": ["create"]}]
    kubernetes.kubectl("patch", "role", OPERATOR, "--type=json", "-p", json.dumps(without_list))
    assert "is forbidden" in kubernetes.wait("small", "Ready", "Unknown")
    assert "readyStores" not in kubernetes.status("small")


def _unreachable_webhook(namespace: str) -> str:
    """Return an admission webhook for Pods, at a loopback port where nothing listens."""
    webhook = {
        "name": "unreachable.splitbrain.test",
        "clientConfig": {"url": f"https://127.0.0.1:{find_port()}/"},
        "rules": [
            {
                "apiGroups": [""],
                "apiVersions": ["v1"],
                "resources": ["pods"],
                "operations": ["CREATE"],
            }
        ],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    return json.dumps(
        {
            "apiVersion": "admissionregistration.k8s.io/v1",
            "kind": "ValidatingWebhookConfiguration",
            "metadata": {"name": "unreachable"},
            "webhooks": [webhook],
        }
    )


@pytest.mark.deep
def test_scaling_continues_after_restarts(kubernetes: Installation) -> None:
    """The API server and the operator restart between the changes."""
    kubernetes.apply("demo", stores=3)
    kubernetes.wait("demo", "Progressing", "False")
    assert asyncio.run(_count_keys(kubernetes.driver_address("demo"), write=True)) == 50

    kubernetes.plane.stop("kube-apiserver")
    kubernetes.plane.start_api_server()
    kubernetes.apply("demo", stores=4)
    kubernetes.wait("demo", "Progressing", "False")
    assert kubernetes.stores("demo") == {"n1", "n2", "n3", "n4"}

    kubernetes.kubectl("delete", "pod", kubernetes.operator_pod())
    kubernetes.apply("demo", stores=3)
    kubernetes.wait("demo", "Progressing", "False")
    kubernetes.until(lambda: kubernetes.stores("demo") == {"n1", "n2", "n3"})
    assert asyncio.run(_count_keys(kubernetes.driver_address("demo"), write=False)) == 50


# -- the real image ------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def engine() -> Iterator[Any]:
    try:
        client = images.connect()
    except SplitbrainError as error:
        pytest.skip(f"docker: {error}")
    with contextlib.closing(client):
        yield client


@pytest.fixture(scope="module")
def image(engine: Any) -> str:
    """Build the same image as ``splitbrain image build --operator``."""
    try:
        images.ensure_image(engine)
    except SplitbrainError as error:
        pytest.skip(f"no image can be built here: {error}")
    return images.build_image(engine, variant=OPERATOR_VARIANT).tag


@pytest.mark.deep
@pytest.mark.docker
def test_the_operator_runs_from_its_image(
    image: str, engine: Any, plane: ControlPlane, namespace: str
) -> None:
    """It runs as its Deployment's user, with its service account's token, and without DNS."""
    runtime = Containers(plane, engine, DOMAIN, nameserver="127.0.0.1")
    with install(plane, namespace, image, runtime) as kubernetes:
        (container,) = kubernetes.until(lambda: list(runtime.containers.values()))
        kubernetes.apply("demo", **SMALL, sites=["nowhere"])
        kubernetes.until(
            lambda: kubernetes.status("demo") or "Traceback" in container.logs().decode()
        )
        assert "Traceback" not in container.logs().decode()
        kubernetes.wait("demo", "Degraded", reason="Unschedulable")
        assert container.exec_run("id -u").output == b"1000\n"
        config = kubernetes.pods("demo")["n1"]["metadata"]["annotations"][
            "minitikv.splitbrain/config"
        ]
        assert (
            json.loads(config)["addresses"]["pd1"]
            == f"pd1.demo.{namespace}.svc.{DOMAIN}.:20160"
        )

        kubernetes.kubectl("delete", "minitikv", "demo", "--timeout=60s")
        container.stop(timeout=30)
        assert container.wait()["StatusCode"] == 0
        assert not re.search("ERROR|Traceback", container.logs().decode())


@pytest.fixture
def coredns(engine: Any, plane: ControlPlane, tmp_path: Path) -> Iterator[tuple[str, Path]]:
    """Run CoreDNS on Docker's bridge without forwarding, and yield its address and query log."""
    if shutil.which("coredns") is None or os.geteuid() != 0:
        pytest.skip("needs coredns on PATH, and root to listen on port 53")
    subnet = engine.networks.get("bridge").attrs["IPAM"]["Config"][0]["Subnet"]
    address = str(ipaddress.ip_network(subnet)[1])
    corefile, log_path = tmp_path / "Corefile", tmp_path / "queries.log"
    corefile.write_text(
        f".:53 {{\n bind {address}\n log\n"
        f" kubernetes {DOMAIN} {{\n  kubeconfig {plane.admin_config} test\n }}\n}}\n"
    )
    with log_path.open("w") as log:
        command = [str(shutil.which("coredns")), "-conf", str(corefile)]
        process = subprocess.Popen(command, env={}, stdout=log, stderr=log)
    try:
        plane.until(lambda: "CoreDNS-" in log_path.read_text(), log_path.read_text)
        yield address, log_path
    finally:
        process.kill()
        process.wait()


_CLIENT = """
import asyncio, sys
from splitbrain.cluster import connect

async def main():
    async with connect([sys.argv[1]]) as client:
        async with client.begin() as txn:
            await txn.put(sys.argv[2].encode(), b"v")
        async with client.begin() as txn:
            print([key.decode() for key, _ in await txn.scan(b"a", b"z")])

asyncio.run(main())
"""


@pytest.mark.deep
@pytest.mark.docker
def test_a_cluster_in_containers_makes_no_dns_queries_while_idle(
    image: str, engine: Any, plane: ControlPlane, namespace: str, coredns: tuple[str, Path]
) -> None:
    """Nodes find each other through CoreDNS, even after all Pods have been replaced."""
    nameserver, query_log = coredns
    runtime = Containers(plane, engine, DOMAIN, nameserver)

    def write(key: str) -> str:
        command = ["python", "-c", _CLIENT, f"pd1.demo.{namespace}.svc:20160", key]
        return runtime.containers["demo-n1"].exec_run(command).output.decode().strip()

    with install(plane, namespace, image, runtime) as kubernetes:
        kubernetes.apply("demo", stores=3)
        kubernetes.wait("demo", "Progressing", "False")
        time.sleep(10)
        start = query_log.read_text().count("\n")
        time.sleep(20)
        query_count = query_log.read_text().count("\n") - start
        print(f"{query_count / 20:.1f} DNS queries per second")
        assert query_count <= 20
        names = set(re.findall(r'"A+ IN (\S+)', query_log.read_text()))
        nodes = kubernetes.pods("demo")
        assert names == {f"{node}.demo.{namespace}.svc.{DOMAIN}." for node in nodes}
        assert write("before") == "['before']"

        kubernetes.apply("demo", stores=4, resources={"requests": {"memory": "256Mi"}})
        for node, pod in nodes.items():
            uid = pod["metadata"]["uid"]
            kubernetes.until(
                lambda node=node, uid=uid: _uid(kubernetes, node) not in (uid, None)
            )
        kubernetes.wait("demo", "Progressing", "False")
        assert write("later") == "['before', 'later']"


def _uid(kubernetes: Installation, node: str) -> str | None:
    pod = kubernetes.pods("demo").get(node)
    return pod and pod["metadata"]["uid"]
