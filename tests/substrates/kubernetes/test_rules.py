"""The rules for pods, names and exits, which need no cluster."""

import pytest

import splitbrain
from splitbrain.substrates.kubernetes.exits import Circumstances, classify
from splitbrain.substrates.kubernetes.options import KubernetesOptions
from splitbrain.substrates.kubernetes.pods import Container, Exit, Pod, by_node
from splitbrain.substrates.kubernetes.services import Names
from splitbrain.substrates.kubernetes.storage import Storage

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


VOLUMES = {
    "data": {"persistentVolumeClaim": {}},
    "frozen": {"persistentVolumeClaim": {"readOnly": True}},
    "scratch": {"emptyDir": {}},
    "settings": {"configMap": {}},
    "file": {"hostPath": {"type": "File"}},
    "untyped": {"hostPath": {"type": ""}},
}


def container(*volumes, name="db", read_only=False, **fields):
    mounts = [{"name": it, "mountPath": f"/{it}", "readOnly": read_only} for it in volumes]
    return {"name": name, "volumeMounts": mounts, **fields}


def storage(containers, usage=None, **options):
    """By default, each container uses its first volume."""
    names = {"data", *(mount["name"] for each in containers for mount in each["volumeMounts"])}
    used = {}
    for each in containers:
        paths = [mount["mountPath"] for mount in each["volumeMounts"]]
        used |= {(each["name"], path): [path] == paths[:1] for path in ("/", *paths)}
    used |= {("db", f"/{volume}"): is_used for volume, is_used in (usage or {}).items()}
    return Storage(
        pod(containers=containers, volumes=[{"name": it, **VOLUMES[it]} for it in names]),
        KubernetesOptions(**options),
        {key: is_used for key, is_used in used.items() if is_used is not None},
    )


@pytest.mark.parametrize(
    ("containers", "settings", "refused"),
    [
        ([container("data", "scratch", livenessProbe={})], {}, ""),
        ([container()], {}, "kill delete"),
        ([container(livenessProbe={})], {}, "kill delete pause"),
        ([container("scratch", livenessProbe={})], {}, "delete"),
        ([container("data", read_only=True)], {}, "kill delete"),
        ([container("frozen", "settings", "file", "untyped")], {}, "kill delete"),
        ([container("untyped")], {"usage": {"untyped": True}}, ""),
        ([container("data")], {"usage": {"data": False}}, "kill delete"),
        ([container("data")], {"usage": {"data": None}}, "kill delete"),
        ([container("data", "scratch")], {"usage": {"scratch": None}}, "kill delete"),
        ([container("data")], {"usage": {"": True}}, "kill delete"),
        ([container("data")], {"usage": {"": None, "data": None}, "data_volume": "data"}, ""),
        ([container("data", "scratch")], {"usage": {"data": True, "scratch": True}}, "delete"),
        ([container("data", "scratch")], {"data_volume": "scratch"}, "delete"),
        ([container(), container("data", name="backup")], {}, "kill delete"),
        ([container(), container("data", name="backup")], {"container": "db"}, "kill delete"),
        ([container("data"), container(name="metrics")], {"container": "db"}, ""),
        ([container("data"), container(name="metrics")], {"data_volume": "data"}, ""),
    ],
)
def test_faults_that_would_discard_data_require_disposable_pods(containers, settings, refused):
    rules = {
        "kill": Storage.why_no_kills,
        "delete": Storage.why_no_deletion,
        "pause": Storage.why_no_stalls,
    }
    for fault, rule in rules.items():
        assert ("kubernetes.disposable" in rule(storage(containers, **settings))) == (
            fault in refused
        )
        assert not rule(storage(containers, **settings, disposable=True))


@pytest.mark.parametrize(
    ("volume", "faults", "back_off", "is_deleted"),
    [
        ("data", ("kill",), "auto", False),
        ("data", ("kill", "delete"), "auto", True),
        ("data", ("kill", "delete"), "wait", False),
        ("data", ("kill",), "replace", True),
        ("scratch", ("kill",), "replace", False),
    ],
)
def test_a_killed_pod_is_deleted_only_on_request(volume, faults, back_off, is_deleted):
    options = {"kubernetes.back-off": back_off}
    spec = splitbrain.TestSpec(workload="set", nemesis=faults, options=options)
    assert storage([container(volume)]).is_deleted_in_back_off(spec) == is_deleted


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
