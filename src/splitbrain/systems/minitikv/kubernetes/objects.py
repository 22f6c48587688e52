"""The Kubernetes objects that make up a cluster.

    Service demo                         DNS names: n1.demo.NAMESPACE.svc.cluster.local
    Pod, PersistentVolumeClaim demo-n1   a store and its data
    Pod, PersistentVolumeClaim demo-pd1  a placement driver member and its data

The custom resource owns all of them, so deleting it also deletes them and their data. A node's
configuration is stored in an annotation of its Pod, which the container reads as a file.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

import msgspec

from splitbrain.cluster.node import NodeConfig
from splitbrain.systems.minitikv.kubernetes.resource import (
    DEFAULT_DOMAIN,
    GROUP,
    KIND,
    VERSION,
    ResourceSpec,
)
from splitbrain.systems.minitikv.reconcile.spec import (
    ClusterSpec,
    member_config,
    member_names,
    site_of,
    store_config,
    store_names,
)

Object = Mapping[str, Any]


PORT = 20160
CLUSTER_LABEL = f"{GROUP}/cluster"
NODE_LABEL = f"{GROUP}/node"
CONFIG_ANNOTATION = f"{GROUP}/config"
NAMES_ANNOTATION = f"{GROUP}/names"
"""The number of store names in the node's configuration."""
RESOURCES_ANNOTATION = f"{GROUP}/resources"
"""The resources that the operator requested. Admission controllers may change those of the Pod."""
ZONE_LABEL = "topology.kubernetes.io/zone"

_SCALE = 1 / 3
_USER = 1000
_DEFAULT_DISK = "10Gi"


class Owner(msgspec.Struct, frozen=True, kw_only=True):
    """The custom resource that declares a cluster. ``domain`` is the Kubernetes DNS domain."""

    name: str
    namespace: str
    uid: str
    domain: str = DEFAULT_DOMAIN

    def object_name(self, node: str) -> str:
        return f"{self.name}-{node}"

    def address(self, node: str) -> str:
        """Return the node's address. The trailing dot stops resolvers from trying search domains."""
        return f"{node}.{self.name}.{self.namespace}.svc.{self.domain}.:{PORT}"

    def is_named_as_part(self, item: Object) -> bool:
        """Whether a Pod or claim is really a node's, as opposed to one that a user has labeled."""
        node = item["metadata"]["labels"].get(NODE_LABEL, "")
        is_node = re.fullmatch(r"(pd|n)[1-9][0-9]*", node) is not None
        return is_node and item["metadata"]["name"] == self.object_name(node)

    @property
    def selector(self) -> str:
        """The label selector for the cluster's objects."""
        return f"{CLUSTER_LABEL}={self.name}"

    def metadata(self, name: str, node: str = "") -> dict[str, Any]:
        labels = {"app.kubernetes.io/name": "minitikv", CLUSTER_LABEL: self.name}
        owner = {
            "apiVersion": f"{GROUP}/{VERSION}",
            "kind": KIND,
            "name": self.name,
            "uid": self.uid,
            "controller": True,
        }
        return {
            "name": name,
            "namespace": self.namespace,
            "labels": {**labels, NODE_LABEL: node} if node else labels,
            "ownerReferences": [owner],
        }


# -- nodes ---------------------------------------------------------------------------------------


def service(owner: Owner) -> Object:
    """Return the headless Service. It includes unready nodes, which need each other to get ready."""
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": owner.metadata(owner.name),
        "spec": {
            "clusterIP": "None",
            "publishNotReadyAddresses": True,
            "selector": {CLUSTER_LABEL: owner.name},
            "ports": [{"name": "tikv", "port": PORT}],
        },
    }


def claim(owner: Owner, spec: ClusterSpec, node: str) -> Object:
    """Return the PersistentVolumeClaim for the node's data."""
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": owner.metadata(owner.object_name(node), node),
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": str(spec.disk_bytes or _DEFAULT_DISK)}},
        },
    }


def pod(owner: Owner, spec: ResourceSpec, node: str, last: int, image: str) -> Object:
    """Return the node's Pod, which cannot start without its claim."""
    stores = store_names(spec, last)
    config = node_config(owner, spec, node, stores)
    metadata = owner.metadata(owner.object_name(node), node)
    metadata["annotations"] = {
        CONFIG_ANNOTATION: msgspec.json.encode(config).decode(),
        NAMES_ANNOTATION: str(len(stores)),
        RESOURCES_ANNOTATION: _resources_text(spec, node),
    }
    is_store = node in stores
    site = site_of(spec, node) if is_store else ""
    container: dict[str, Any] = {
        "name": "minitikv",
        "image": image,
        "command": ["python", "-m", "splitbrain.cluster.node", "/splitbrain/config/node.json"],
        "ports": [{"name": "tikv", "containerPort": PORT}],
        "resources": spec.container_resources(node),
        "readinessProbe": {"grpc": {"port": PORT}, "periodSeconds": 2},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
        },
        "volumeMounts": [
            {"name": "data", "mountPath": "/splitbrain/data"},
            {"name": "config", "mountPath": "/splitbrain/config"},
        ],
    }
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": metadata,
        "spec": {
            "hostname": node,
            "subdomain": owner.name,
            "automountServiceAccountToken": False,
            "enableServiceLinks": False,
            "terminationGracePeriodSeconds": 10,
            "securityContext": {
                "runAsNonRoot": True,
                "runAsUser": _USER,
                "runAsGroup": _USER,
                "fsGroup": _USER,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            **({"nodeSelector": {ZONE_LABEL: site}} if site else {}),
            "affinity": _anti_affinity(owner, stores if is_store else member_names(spec)),
            "containers": [container],
            "volumes": [
                {
                    "name": "data",
                    "persistentVolumeClaim": {"claimName": owner.object_name(node)},
                },
                {"name": "config", "downwardAPI": {"items": [_CONFIG_FILE]}},
            ],
        },
    }


def has_current_resources(pod: Object, spec: ResourceSpec, node: str) -> bool:
    """Whether the Pod was created with the resources that the spec currently assigns to its node."""
    text: str = pod["metadata"].get("annotations", {}).get(RESOURCES_ANNOTATION, "{}")
    return text == _resources_text(spec, node)


def _resources_text(spec: ResourceSpec, node: str) -> str:
    return msgspec.json.encode(spec.container_resources(node)).decode()


_CONFIG_FILE = {
    "path": "node.json",
    "fieldRef": {"fieldPath": f"metadata.annotations['{CONFIG_ANNOTATION}']"},
}


def _anti_affinity(owner: Owner, nodes: Sequence[str]) -> dict[str, Any]:
    """Return an affinity that prefers machines that run none of the other nodes."""
    term = {
        "topologyKey": "kubernetes.io/hostname",
        "labelSelector": {
            "matchLabels": {CLUSTER_LABEL: owner.name},
            "matchExpressions": [{"key": NODE_LABEL, "operator": "In", "values": list(nodes)}],
        },
    }
    preferred = [{"weight": 100, "podAffinityTerm": term}]
    return {"podAntiAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}}


def node_config(
    owner: Owner, spec: ClusterSpec, node: str, stores: tuple[str, ...]
) -> NodeConfig:
    members = member_names(spec)
    is_store = node in stores
    return NodeConfig(
        addresses={name: owner.address(name) for name in (*members, *stores)},
        data_dir="/splitbrain/data",
        store=store_config(spec, node, _SCALE, stores) if is_store else None,
        pd=None if is_store else member_config(spec, node, _SCALE),
        stores=stores,
        listen=f"0.0.0.0:{PORT}",
    )


# -- standard fields of all Kubernetes objects -------------------------------------------------


def condition(conditions: Sequence[Object], kind: str) -> Object:
    """Return the condition of this type, or an empty mapping."""
    return next((condition for condition in conditions if condition.get("type") == kind), {})


def ready_condition(pod: Object) -> Object:
    return condition(pod.get("status", {}).get("conditions", ()), "Ready")


def is_ready(pod: Object) -> bool:
    return ready_condition(pod).get("status") == "True"


def is_deleted(item: Object) -> bool:
    """Whether the object is being deleted, which can take long if a Pod's machine is down."""
    return "deletionTimestamp" in item["metadata"]


def age_s(item: Object, now: datetime) -> float:
    """Seconds since the object was created."""
    return seconds_since(item["metadata"].get("creationTimestamp"), now)


def seconds_since(timestamp: str | None, now: datetime) -> float:
    """Return the seconds since a timestamp, or 0 if there is none."""
    return (now - datetime.fromisoformat(timestamp)).total_seconds() if timestamp else 0.0


def write_time(time: datetime) -> str:
    """Format a time as Kubernetes does.

    >>> from datetime import UTC
    >>> write_time(datetime(2026, 1, 2, 3, 4, 5, 678, UTC))
    '2026-01-02T03:04:05Z'
    """
    return time.strftime("%Y-%m-%dT%H:%M:%SZ")
