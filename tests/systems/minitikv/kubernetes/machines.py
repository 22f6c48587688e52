"""A substitute for the kubelet, which runs the scheduled Pods and reports their status.

``runtimes`` implements the two ways to run a Pod.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from datetime import UTC, datetime
from typing import Protocol

import requests

from tests.systems.minitikv.kubernetes.control_plane import ControlPlane


class Running(Protocol):
    """The program of one Pod."""

    ip: str

    def is_alive(self) -> bool: ...
    def stop(self) -> None: ...


class Runtime(Protocol):
    def start(self, pod: dict) -> Running: ...


def add_machines(plane: ControlPlane) -> None:
    """Register three machines with 4 cores and 8 GiB each, a default StorageClass, and volumes."""
    for number in (1, 2, 3):
        name = f"machine{number}"
        node = {
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "status": {"capacity": {"cpu": "4", "memory": "8Gi", "pods": "110"}},
        }
        plane.call("POST", "/api/v1/nodes", node)
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    storage_class = {
        "metadata": {"name": "local", "annotations": default},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }
    plane.call("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)
    for number in range(60):
        volume = {
            "storageClassName": "local",
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": f"/unused/{number}"},
        }
        body = {"metadata": {"name": f"volume{number}"}, "spec": volume}
        plane.call("POST", "/api/v1/persistentvolumes", body)


class Machines:
    """Runs the Pods of one namespace.  A program that exits is not restarted."""

    def __init__(self, plane: ControlPlane, namespace: str, runtime: Runtime) -> None:
        self._plane = plane
        self._path = f"/api/v1/namespaces/{namespace}/pods"
        self._runtime = runtime
        self._running: dict[str, Running] = {}
        self.lost_pods: set[str] = set()
        """Pods whose machine is down. Their programs are dead, and their deletion never completes."""
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Machines:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        for running in self._running.values():
            running.stop()

    def _run(self) -> None:
        while not self._stop.wait(0.3):
            with contextlib.suppress(requests.RequestException):  # the next round retries
                for pod in self._plane.call("GET", self._path)["items"]:
                    if pod["spec"].get("nodeName"):
                        self._update(pod)

    def _update(self, pod: dict) -> None:
        name, uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        is_lost, is_deleted = name in self.lost_pods, "deletionTimestamp" in pod["metadata"]
        if (is_lost or is_deleted) and uid in self._running:
            self._running.pop(uid).stop()
        if is_lost:
            self._report(pod, pod["status"].get("podIP"), is_ready=False)
        elif is_deleted:
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
            self._plane.call("DELETE", f"{self._path}/{name}", options)
        else:
            if uid not in self._running:
                self._running[uid] = self._runtime.start(pod)
            running = self._running[uid]
            self._report(
                pod, running.ip, is_ready=running.is_alive() and _probe(pod, running.ip)
            )

    def _report(self, pod: dict, ip: str | None, *, is_ready: bool) -> None:
        conditions = {each["type"]: each for each in pod["status"].get("conditions", ())}
        if conditions.get("Ready", {}).get("status") == str(is_ready):
            return
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        conditions["Ready"] = {
            "type": "Ready",
            "status": str(is_ready),
            "lastTransitionTime": now,
        }
        status = {"phase": "Running", "podIP": ip, "conditions": list(conditions.values())}
        self._plane.call(
            "PATCH", f"{self._path}/{pod['metadata']['name']}/status", {"status": status}
        )


def _probe(pod: dict, ip: str) -> bool:
    """Whether the port of the Pod's readiness probe is open, if it has one."""
    probe = pod["spec"]["containers"][0].get("readinessProbe")
    try:
        if probe is not None:
            socket.create_connection((ip, probe["grpc"]["port"]), timeout=1).close()
    except OSError:
        return False
    return True
