"""Tests of the steps and conditions that the operator derives from what it observes."""

from __future__ import annotations

import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import jsonschema
import msgspec
import pytest
from click.testing import CliRunner

from splitbrain.cli import main
from splitbrain.cluster.messages.pd import WatchTopologyReply
from splitbrain.cluster.messages.pd_types import DownPeer, PdRegion, StoreMeta, StoreState
from splitbrain.cluster.messages.region import Peer, Region
from splitbrain.cluster.node import NodeConfig
from splitbrain.substrates.wheels import read_source
from splitbrain.systems.minitikv.kubernetes import objects
from splitbrain.systems.minitikv.kubernetes.manifests import MODULE
from splitbrain.systems.minitikv.kubernetes.objects import write_time
from splitbrain.systems.minitikv.kubernetes.observed import NodeStatus, observe
from splitbrain.systems.minitikv.kubernetes.resource import (
    ResourceSpec,
    read_resource_spec,
    spec_schema,
)
from splitbrain.systems.minitikv.kubernetes.rollout import next_step
from splitbrain.systems.minitikv.kubernetes.status import status_of
from splitbrain.systems.minitikv.operator_image import OPERATOR_VARIANT
from splitbrain.systems.minitikv.reconcile.spec import InvalidSpec

NOW = datetime(2026, 1, 1, tzinfo=UTC)
OWNER = objects.Owner(name="demo", namespace="default", uid="1")
SPEC = ResourceSpec(max_stores=5, placement_drivers=1)
NODES = ("pd1", "n1", "n2", "n3")


def ago(seconds: float) -> str:
    return write_time(NOW - timedelta(seconds=seconds))


def pod(
    node: str,
    *,
    silent_s: float = 0,
    age_s: float = 900,
    spec: ResourceSpec = SPEC,
    **status: object,
) -> dict:
    """Return a Pod as the API server would report it."""
    ready = {
        "type": "Ready",
        "status": str(not silent_s),
        "lastTransitionTime": ago(silent_s or age_s),
    }
    manifest = objects.pod(OWNER, spec, node, 3, "image")
    return {
        **manifest,
        "metadata": {**manifest["metadata"], "creationTimestamp": ago(age_s)},
        "status": {"phase": "Running", "conditions": [ready], **status},
    }


def topology(*stores: str, tombstone: str = "") -> WatchTopologyReply:
    """Return a topology with one region on the first three stores."""
    metas = tuple(
        StoreMeta(int(name[1:]), name, state=StoreState(2 * (name == tombstone)))
        for name in stores
    )
    peers = tuple(Peer(10 + meta.id, meta.id) for meta in metas[:3])
    region = PdRegion(Region(1, peers=peers), leader=peers[0])
    return WatchTopologyReply(1, 1, True, (region,), (), metas)


def step(pods: list, reply: WatchTopologyReply | None, old_nodes: tuple = (), spec=SPEC) -> str:
    claims = [objects.claim(OWNER, SPEC, node) for node in NODES]
    return str(next_step(spec, observe(spec, pods, claims, reply, old_nodes, NOW)))


def test_next_step_depends_on_the_observed_state() -> None:
    stores = ("n1", "n2", "n3")
    pods = [pod(node) for node in NODES]
    assert step(pods, topology(*stores)) == "None"
    with_silent_store = [*pods[:3], pod("n3", silent_s=120)]
    assert step(with_silent_store, topology(*stores)).startswith(
        "stop store n3: it has not responded for 2 min"
    )
    old_nodes = tuple(NodeStatus(name=name, membership="up", regions=1) for name in stores)
    assert step(with_silent_store, None, old_nodes) == "None", (
        "no store is given up while the placement driver is unreachable"
    )

    missing_node = NodeStatus(
        name="n3", membership="up", silent_since=write_time(NOW - timedelta(seconds=9))
    )
    assert step(pods[:3], topology(*stores), (missing_node,)).startswith(
        "restart n3: its process exited 9"
    )
    deleted_pod = {
        **pods[3],
        "metadata": {**pods[3]["metadata"], "deletionTimestamp": write_time(NOW)},
    }
    assert step([*pods[:3], deleted_pod], topology(*stores)) == "None", (
        "the node was responding until now"
    )

    larger_spec = ResourceSpec(stores=4, placement_drivers=1)
    assert step(pods, topology(*stores), spec=larger_spec).startswith("add store n4")
    assert step(pods, topology(*stores, "n4", tombstone="n4"), spec=larger_spec).startswith(
        "add store n5"
    )


PODS = [pod(node) for node in NODES]
SERVING = topology("n1", "n2", "n3")
KNOWN_NODES = (
    NodeStatus(name="pd1"),
    *(NodeStatus(name=name, membership="up", regions=1) for name in NODES[1:]),
)


def conditions(
    pods: list,
    reply: WatchTopologyReply | None,
    old_nodes: tuple = KNOWN_NODES,
    spec: ResourceSpec = SPEC,
    claims: tuple = (),
) -> dict[str, str]:
    """Return the status and reason of each condition."""
    status = status_of(
        spec, observe(spec, pods, claims, reply, old_nodes, NOW), None, {}, 1, NOW
    )
    return {each["type"]: f"{each['status']} {each['reason']}" for each in status["conditions"]}


def with_region(**changes: object) -> WatchTopologyReply:
    region = msgspec.structs.replace(SERVING.regions[0], **changes)
    return msgspec.structs.replace(SERVING, regions=(region,))


def test_conditions_raise_no_false_alarms() -> None:
    """Covers a joining store, and a change of the placement driver's leader."""
    healthy = {
        "Ready": "True Serving",
        "Progressing": "False AsSpecified",
        "Degraded": "False AsExpected",
    }
    assert conditions(PODS, SERVING) == healthy
    assert conditions(PODS, with_region(leader=None)) == healthy
    with_new_store = [*PODS, pod("n4", silent_s=5, age_s=5)]
    for reply in (
        SERVING,
        topology("n1", "n2", "n3", "n4"),
    ):  # it may register before it is ready
        assert conditions(with_new_store, reply)["Degraded"] == "False NodesJoining"


def waiting(reason: str) -> dict:
    return {"containerStatuses": [{"state": {"waiting": {"reason": reason}}}]}


UNSCHEDULABLE = {
    "conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]
}


@pytest.mark.parametrize(
    ("age_s", "status", "reason"),
    [
        (15, UNSCHEDULABLE, "Unschedulable"),
        (5, waiting("ImagePullBackOff"), "ImagePullBackOff"),
        (5, waiting("CrashLoopBackOff"), "CrashLoopBackOff"),
        (5, {"containerStatuses": [{"state": {"terminated": {"exitCode": 96}}}]}, "Error"),
        (5, {"phase": "Failed", "reason": "Evicted"}, "Evicted"),
        (90, waiting("ContainerCreating"), "NotStarted"),
        (90, {"conditions": []}, "NotStarted"),  # no scheduler runs
        (5, waiting("ContainerCreating"), ""),
        (5, UNSCHEDULABLE, ""),  # its claim is not bound yet
    ],
)
def test_pods_that_cannot_start_degrade_the_cluster(
    age_s: int, status: dict, reason: str
) -> None:
    """Covers both the initial Pods and the Pod of an added store."""

    def stuck(node: str) -> dict:
        return pod(node, silent_s=age_s, age_s=age_s, **{"phase": "Pending", **status})

    first = conditions([stuck(node) for node in NODES], None, ())["Degraded"]
    added = conditions([*PODS, stuck("n4")], SERVING)["Degraded"]
    expected = (f"True {reason}",) * 2 if reason else ("Unknown Starting", "False NodesJoining")
    assert (first, added) == expected


def test_nodes_that_run_but_do_not_work_degrade_the_cluster() -> None:
    assert conditions(PODS, None, ())["Degraded"] == "True NotJoined"
    assert conditions([*PODS, pod("n4")], SERVING)["Degraded"] == "True NotJoined"
    assert conditions(PODS, None)["Degraded"] == "True NoPlacementDriver"
    isolated = with_region(down=(DownPeer(SERVING.regions[0].region.peers[2], 30),))
    assert conditions(PODS, isolated)["Degraded"] == "True MissingReplicas"

    claim = objects.claim(OWNER, SPEC, "n1")
    deleted = {**claim, "metadata": {**claim["metadata"], "deletionTimestamp": ago(1)}}
    assert conditions(PODS, SERVING, claims=(deleted,))["Degraded"] == "True VolumeDeleted"
    without_pod = objects.claim(OWNER, SPEC, "n4")
    assert conditions(PODS, SERVING, claims=(without_pod,))["Degraded"] == "True NodesSilent"


def test_unresponsive_nodes_are_reported() -> None:
    expected = {
        "Ready": "True Serving",
        "Progressing": "True Waiting",
        "Degraded": "True NodesSilent",
    }
    with_silent_store = [*PODS[:3], pod("n3", silent_s=5)]
    assert conditions(with_silent_store, SERVING) == expected
    with_silent_store[2] = pod("n2", silent_s=5)
    assert conditions(with_silent_store, SERVING)["Ready"] == "False NoMajority"

    spec = ResourceSpec()
    members = [pod("pd2", spec=spec), pod("pd3", silent_s=5, spec=spec)]
    known = (*KNOWN_NODES, NodeStatus(name="pd2"), NodeStatus(name="pd3"))
    assert conditions([*PODS, *members], SERVING, known, spec) == expected


def test_serving_pods_get_new_resources_one_at_a_time() -> None:
    spec = msgspec.structs.replace(SPEC, cpus=2)
    assert conditions(PODS, SERVING, spec=spec)["Progressing"] == "True Restart"
    assert step(PODS, SERVING, spec=spec) == "restart n1: its resources have changed"
    for first, expected in (
        (pod("n1", silent_s=3, age_s=3, spec=spec), "None"),
        (pod("n1", age_s=3, spec=spec), "None"),
        (pod("n1", age_s=30, spec=spec), "restart n2: its resources have changed"),
    ):
        pods = [PODS[0], first, *PODS[2:]]
        assert step(pods, SERVING, KNOWN_NODES, spec) == expected
        assert conditions(pods, SERVING, spec=spec)["Progressing"].startswith("True")


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ({"resources": {"requests": {"memory": "1Gi"}, "limits": {"memory": "1G"}}}, "exceeds"),
        ({"cpus": 0.5, "resources": {"requests": {"cpu": 1}}}, "limit, which is 500m"),
        ({"cpus": 1, "resources": {"limits": {"cpu": 2}}}, "remove one of them"),
        (
            {"placement_driver_resources": {"limits": {"cpu": "many"}}},
            "is not a valid quantity",
        ),
    ],
)
def test_invalid_resources_are_rejected(spec: dict, message: str) -> None:
    with pytest.raises(InvalidSpec, match=message):
        read_resource_spec(spec)


@pytest.mark.parametrize(
    ("image", "namespace", "is_valid"),
    [
        ("localhost:5000/team_a/splitbrain:v1.0", "1st-team", True),
        (f"splitbrain@sha256:{'0' * 64}", "default", True),
        ("splitbrain:1", "my.team", False),
        ("splitbrain:1", "*", False),
        ("splitbrain:1", "n" * 64, False),
        ("", "default", False),
        ("example.org/Splitbrain:1", "default", False),
        ("https://example.org/splitbrain", "default", False),
    ],
)
def test_manifests_need_a_valid_image_and_namespace(
    image: str, namespace: str, is_valid: bool
) -> None:
    result = CliRunner().invoke(main, ["operator", "--image", image, "--namespace", namespace])
    assert result.exit_code == (0 if is_valid else 2), result.output


def test_store_with_a_pending_pod_is_not_replaced() -> None:
    """Pulling an image may take longer than ``replace_after``."""
    pending_pods = [pod(node, silent_s=600, phase="Pending") for node in NODES]
    assert step(pending_pods, None) == "None"
    silent_pods = [pod(node, silent_s=600) for node in NODES]
    assert step(silent_pods, None) == "None", "the first stores wait for the placement driver"
    with_new_store = [*(pod(node) for node in NODES), pod("n4", silent_s=600, phase="Pending")]
    assert step(with_new_store, topology("n1", "n2", "n3")) == "None"
    with_new_store[-1] = pod("n4", silent_s=600)
    assert step(with_new_store, topology("n1", "n2", "n3")).startswith(
        "remove store n4: it has not joined"
    )


def test_nodes_can_read_their_configuration() -> None:
    spec = ResourceSpec(sites=("north", "south"), disk="20G", cpus=0.5)
    manifest = objects.pod(OWNER, spec, "n2", 3, "image")
    config = NodeConfig.from_json(
        manifest["metadata"]["annotations"][objects.CONFIG_ANNOTATION].encode(), {}
    )
    assert config.addresses["pd3"] == "pd3.demo.default.svc.cluster.local.:20160"
    assert config.store is not None
    assert config.store.labels["n2"] == (("zone", "south"),)
    assert manifest["spec"]["nodeSelector"] == {"topology.kubernetes.io/zone": "south"}
    assert manifest["spec"]["containers"][0]["resources"] == {"limits": {"cpu": "500m"}}
    storage = objects.claim(OWNER, spec, "n2")["spec"]["resources"]["requests"]["storage"]
    assert storage == str(20 << 30)


@pytest.mark.parametrize("module", [MODULE, "splitbrain.systems.minitikv.kubernetes"])
def test_image_contains_every_module_that_the_operator_imports(
    tmp_path: Path, module: str
) -> None:
    for name, content in read_source(OPERATOR_VARIANT).files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    command = [sys.executable, "-m", module]
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    result = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert (result.returncode, result.stderr.split()[0]) == (2, "usage:"), result.stderr


@pytest.mark.parametrize(
    "spec",
    [
        {},
        {"stores": 5, "sites": ["a", "b"], "rules": [{"metric": "cpu", "above": 0.5}]},
        {"recovery": {"replace_after": "5m"}, "placement_drivers": 1, "cpus": 0.5},
        {"stores": 0},
        {"sites": ["north pole"]},
        {"resources": {"requests": {"cpu": 1, "memory": "0.5Gi"}, "limits": {"cpu": "1e1"}}},
        {"resources": {"requests": {"cpu": -1}}},
        {"placement_driver_resources": {"limits": {"memory": "1GB"}}},
        {"placement_drivers": 2},
        {"cpus": "1"},
        {"rules": [{"metric": "load", "above": 1}]},
        {"rules": [{"metric": "cpu"}]},
        {"rules": [{"metric": "cpu", "above": 0}]},
    ],
)
def test_schema_accepts_the_same_specs_as_the_parser(spec: dict) -> None:
    schema = spec_schema()
    assert set(schema["properties"]) == set(ResourceSpec.__struct_fields__)
    assert all(inner["description"] for inner in schema["properties"].values())
    assert "$ref" not in msgspec.json.encode(schema).decode()
    try:
        read_resource_spec(spec)
        valid = True
    except InvalidSpec:
        valid = False
    # OpenAPI 3.0 defines exclusiveMinimum as Draft 4 does.
    assert jsonschema.Draft4Validator(schema).is_valid(spec) is valid
