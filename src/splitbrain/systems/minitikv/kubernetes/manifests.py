"""The manifests that install the custom resource definition, the RBAC rules and the operator.

The operator is permitted only the calls that it makes, and only in its own namespace. kopf is
configured not to scan other namespaces or resource kinds.
"""

from __future__ import annotations

from typing import Any

from splitbrain.systems.minitikv.kubernetes.resource import (
    GROUP,
    PLURAL,
    check_image,
    check_namespace,
    definition,
)

NAME = "minitikv-operator"
MODULE = "splitbrain.systems.minitikv.kubernetes"
"""The module that starts the operator. This name works in images of every splitbrain version."""


def manifests(image: str, namespace: str) -> list[dict[str, Any]]:
    """Return all manifests, in the order in which they must be applied.

    Args:
        image: the container image of the operator and of the clusters' nodes.
        namespace: the namespace in which the operator runs and manages clusters.

    Raises:
        RequestError: the image reference or the namespace is malformed.
    """
    check_image(image)
    check_namespace(namespace)
    metadata = {"name": NAME, "namespace": namespace}
    account = {"kind": "ServiceAccount", **metadata}
    role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": NAME}
    rbac = "rbac.authorization.k8s.io/v1"
    return [
        definition(),
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata},
        {"apiVersion": rbac, "kind": "Role", "metadata": metadata, "rules": _rules()},
        {
            "apiVersion": rbac,
            "kind": "RoleBinding",
            "metadata": metadata,
            "subjects": [account],
            "roleRef": role,
        },
        _deployment(image, metadata),
    ]


def _rules() -> list[dict[str, Any]]:
    return [
        _rule(GROUP, [PLURAL], ["list", "watch", "patch"]),
        _rule(GROUP, [f"{PLURAL}/status"], ["patch"]),
        _rule("", ["pods", "persistentvolumeclaims"], ["list", "create", "delete"]),
        _rule("", ["services"], ["list", "create"]),
        _rule("", ["events"], ["create"]),
    ]


def _rule(group: str, resources: list[str], verbs: list[str]) -> dict[str, Any]:
    return {"apiGroups": [group], "resources": resources, "verbs": verbs}


def _deployment(image: str, metadata: dict[str, str]) -> dict[str, Any]:
    labels = {"app.kubernetes.io/name": NAME}
    container = {
        "name": "operator",
        "image": image,
        "command": ["python", "-m", MODULE, image, metadata["namespace"]],
        "resources": {"requests": {"cpu": "50m", "memory": "128Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
        },
    }
    pod = {
        "serviceAccountName": NAME,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": 1000,
            "runAsGroup": 1000,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "containers": [container],
    }
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": metadata,
        "spec": {
            "replicas": 1,
            "strategy": {"type": "Recreate"},  # two operators would interfere with each other
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": dict(labels)}, "spec": pod},
        },
    }
