"""The rules for pods, names and exits, which need no cluster."""

import pytest

import splitbrain
from splitbrain.substrates.kubernetes.exits import Circumstances, classify
from splitbrain.substrates.kubernetes.pods import (
    Container,
    Exit,
    Pod,
    by_node,
    is_deleted_in_back_off,
)
from splitbrain.substrates.kubernetes.services import Names

CLAIM = {"name": "data", "persistentVolumeClaim": {}}


def pod(name="db-0", *, owner="StatefulSet", ips=("10.0.0.1",), phase="Running", **spec):
    metadata = {"name": name, "uid": name, "generateName": name.rpartition("-")[0] + "-"}
    if owner:
        metadata["ownerReferences"] = [{"kind": owner, "name": "db", "controller": True}]
    if owner == "ReplicaSet":
        metadata["labels"] = {"pod-template-hash": name.split("-")[1]}
    spec = {"containers": [{"name": "db"}], "volumes": [CLAIM], **spec}
    status = {"phase": phase, "podIPs": [{"ip": ip} for ip in ips]}
    return Pod.of({"metadata": metadata, "spec": spec, "status": status})


@pytest.mark.parametrize(
    ("rule", "changes", "reason"),
    [
        (Pod.why_no_deletion, {"owner": ""}, "no controller"),
        (Pod.why_no_deletion, {"volumes": [{"name": "a", "emptyDir": {}}]}, "delete its data"),
        (
            Pod.why_no_deletion,
            {"volumes": [CLAIM, {"name": "a", "ephemeral": {}}]},
            "ephemeral",
        ),
        (Pod.why_no_kills, {"restartPolicy": "Never"}, "stay down"),
        (Pod.why_no_link_faults, {"hostNetwork": True}, "whole machine"),
        (Pod.why_no_link_faults, {"ips": ("10.0.0.1", "fd00::1")}, "IPv6"),
        (Pod.why_no_link_faults, {"runtimeClassName": "gvisor"}, "sandbox"),
    ],
)
def test_harmful_and_ineffective_faults_are_ruled_out(rule, changes, reason):
    assert rule(pod()) == ""
    assert reason in rule(pod(**changes))


def test_kills_alone_never_delete_an_empty_dir():
    with_empty_dir = pod(volumes=[CLAIM, {"name": "a", "emptyDir": {}}])
    kills = splitbrain.TestSpec(workload="set", nemesis=("kill",))
    deletions = splitbrain.TestSpec(workload="set", nemesis=("kill", "delete"))
    assert is_deleted_in_back_off(pod(), kills)
    assert not is_deleted_in_back_off(with_empty_dir, kills)
    assert is_deleted_in_back_off(with_empty_dir, deletions)


def test_nodes_have_names_that_outlast_their_pods():
    web = [pod(name, owner="ReplicaSet") for name in ("web-5d9-x7k", "web-6f4-b2c")]
    job = pod("backup-q8z", owner="Job", phase="Succeeded")
    assert list(by_node([pod("db-10"), job, *web, pod("db-9")])) == [
        "db-9",
        "db-10",
        "web-0",
        "web-1",
    ]


def test_only_names_in_the_namespace_lead_to_the_selected_pods():
    backends = {"db": "10.0.0.1", "cache": "10.0.0.9"}
    services = [
        {"metadata": {"name": name}, "spec": {"clusterIP": "None"}} for name in backends
    ]
    slices = [
        {
            "metadata": {"labels": {"kubernetes.io/service-name": name}},
            "endpoints": [{"addresses": [ip]}],
        }
        for name, ip in backends.items()
    ]
    names = Names("test", {"db-0": pod()}, services, slices)
    for host in ("db", "db.test", "db-0", "db-0.db", "db-0.db.test.svc.cluster.local."):
        assert not names.why_unrelated(host)
    for host in ("cache", "db.production", "db-0.db.production.svc", "db-1.db", "localhost"):
        assert names.why_unrelated(host)


@pytest.mark.parametrize(
    ("code", "probe", "known", "expected"),
    [
        (1, "readiness", {"had_faults": True}, "crash"),
        (1, "liveness", {}, "crash"),
        (2, "liveness", {"was_stopped": True, "has_panicked": True}, "unclear"),
        (139, "liveness", {"was_stopped": True}, "crash"),
        (1, "liveness", {"is_new": True}, "unclear"),
        (139, "readiness", {"is_new": True, "was_ready": False, "was_cut_off": True}, "crash"),
        (2, "readiness", {"is_new": True, "was_ready": False, "has_panicked": True}, "crash"),
        (1, "liveness", {"was_stopped": True}, "restart"),
        (137, "liveness", {"had_faults": True}, "restart"),
        (1, "readiness", {"is_new": True, "was_ready": False}, "unclear"),
        (1, "liveness", {"had_faults": True}, "unclear"),
        (137, "readiness", {"had_faults": True}, "unclear"),
        (1, "readiness", {"was_cut_off": True}, "unclear"),
        (2, "readiness", {"was_cut_off": True, "has_panicked": True}, "unclear"),
        (1, "readiness", {"is_expected": True}, "restart"),
        (139, "readiness", {"is_expected": True}, "crash"),
        (1, "readiness", {"is_database": False}, "unclear"),
    ],
)
def test_exits(code, probe, known, expected):
    container = Container(name="db", probes=frozenset({probe}))
    judgment, _ = classify(container, Exit(id="a", code=code), Circumstances(**known))
    assert judgment == expected
