"""The objects that splitbrain creates: its namespace, its helper pods and its relay pod."""

from __future__ import annotations

import inspect
import json
from collections.abc import Iterator
from typing import Any, Final

from splitbrain.substrates.kubernetes.kubectl import Object
from splitbrain.substrates.kubernetes.remote import keeper

RUN_LABEL: Final = "splitbrain-run"
SECURITY_LABEL: Final = "pod-security.kubernetes.io/enforce"
CONTAINER: Final = "splitbrain"
CAPABILITIES: Final = ("KILL", "NET_ADMIN", "NET_RAW", "SYS_ADMIN", "SYS_CHROOT", "SYS_PTRACE")
_MANAGED: Final = {"app.kubernetes.io/managed-by": "splitbrain"}
_HELPER_SECURITY: Final = {
    "runAsUser": 0,
    "capabilities": {"drop": ["ALL"], "add": CAPABILITIES},
    "seccompProfile": {"type": "Unconfined"},
    "appArmorProfile": {"type": "Unconfined"},
    "seLinuxOptions": {"type": "spc_t"},
}
_RELAY_SECURITY: Final = {
    "runAsUser": 65534,
    "runAsNonRoot": True,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}


def namespace_manifest(name: str, *, is_privileged: bool) -> Object:
    """Other tests may need helpers in the namespace, so it is never labeled as restricted."""
    labels = dict(_MANAGED)
    if is_privileged:
        labels[SECURITY_LABEL] = "privileged"
    return {
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": name, "labels": labels},
    }


def pod_manifest(name: str, run: str, image: str, machine: str) -> Object:
    """Return the helper pod for a machine, or the relay pod if ``machine`` is empty."""
    container = {
        "name": CONTAINER,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["python3", "-I", "-c", inspect.getsource(keeper)],
        "securityContext": _HELPER_SECURITY if machine else _RELAY_SECURITY,
        "resources": {"requests": {"cpu": "50m", "memory": "32Mi"}},
    }
    spec: dict[str, Any] = {
        "containers": [container],
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 15,
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "nodeSelector": {"kubernetes.io/os": "linux"},
    }
    if machine:
        spec |= {"nodeName": machine, "hostPID": True, "tolerations": [{"operator": "Exists"}]}
    metadata = {"name": name, "labels": {**_MANAGED, RUN_LABEL: run}}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


def yaml_lines(manifest: Object) -> Iterator[str]:
    yield "---"
    for key, value in manifest.items():
        if isinstance(value, list):
            yield f"{key}:"
            yield from (f"  - {json.dumps(item)}" for item in value)
        elif isinstance(value, str):
            yield f"{key}: {value}"
        else:
            yield f"{key}:"
            yield from (f"  {name}: {json.dumps(item)}" for name, item in value.items())
