"""Installs the operator in a new namespace, and uses it through kubectl as the docs describe."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterator
from typing import Any

from click.testing import CliRunner

from splitbrain.cli import main
from tests.systems.minitikv.kubernetes.control_plane import ControlPlane
from tests.systems.minitikv.kubernetes.machines import Machines
from tests.systems.minitikv.kubernetes.runtimes import PORT, Containers, Processes

OPERATOR = "minitikv-operator"


def resource(name: str, **spec: object) -> str:
    return json.dumps(
        {
            "apiVersion": "minitikv.splitbrain/v1alpha1",
            "kind": "MinitikvCluster",
            "metadata": {"name": name},
            "spec": spec,
        }
    )


class Installation:
    def __init__(
        self, plane: ControlPlane, namespace: str, runtime: Processes | Containers
    ) -> None:
        self.plane, self.namespace, self.runtime = plane, namespace, runtime
        self.machines = Machines(plane, namespace, runtime)
        self._clusters = (
            f"/apis/minitikv.splitbrain/v1alpha1/namespaces/{namespace}/minitikvclusters"
        )

    def kubectl(self, *arguments: str, stdin: str = "", fails: bool = False) -> str:
        return self.plane.kubectl("-n", self.namespace, *arguments, stdin=stdin, fails=fails)

    def apply(self, name: str, **spec: object) -> None:
        self.kubectl("apply", "-f", "-", stdin=resource(name, **spec))

    def objects(self, plural: str) -> dict[str, dict]:
        items = self.plane.call("GET", f"/api/v1/namespaces/{self.namespace}/{plural}")["items"]
        return {item["metadata"]["name"]: item for item in items}

    def pods(self, cluster: str) -> dict[str, dict]:
        """Return a cluster's Pods, by node name."""
        return {
            pod["spec"]["hostname"]: pod
            for pod in self.objects("pods").values()
            if pod["spec"].get("subdomain") == cluster
        }

    def stores(self, cluster: str) -> set[str]:
        return {node for node in self.pods(cluster) if node.startswith("n")}

    def driver_address(self, cluster: str) -> str:
        return f"{self.pods(cluster)['pd1']['status']['podIP']}:{PORT}"

    def operator_pod(self) -> str:
        return next((name for name in self.objects("pods") if name.startswith(OPERATOR)), "")

    def status(self, name: str) -> dict:
        """Return the status for the current spec, which is empty until the operator writes it."""
        body = self.plane.call("GET", f"{self._clusters}/{name}")
        status = body.get("status", {})
        return (
            status if status.get("observedGeneration") == body["metadata"]["generation"] else {}
        )

    def wait(self, name: str, kind: str, value: str = "True", reason: str = "") -> str:
        """Wait for a condition of the current spec, and return its message."""

        def find() -> dict | None:
            for condition in self.status(name).get("conditions", ()):
                is_match = (condition["type"], condition["status"]) == (kind, value)
                if is_match and reason in ("", condition["reason"]):
                    return condition
            return None

        return self.until(find)["message"]

    def until(self, check: Callable[[], Any]) -> Any:
        return self.plane.until(check, self._describe)

    def _describe(self) -> str:
        return (
            self.kubectl("get", "pods,pvc")
            + self.kubectl("describe", "minitikv")
            + self.runtime.log(self.operator_pod())
        )


@contextlib.contextmanager
def install(
    plane: ControlPlane, namespace: str, image: str, runtime: Processes | Containers
) -> Iterator[Installation]:
    """Install the operator in a new namespace that enforces the restricted Pod Security Standard."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    plane.call(
        "POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}}
    )
    arguments = ["operator", "--image", image, "--namespace", namespace]
    manifests = CliRunner().invoke(main, arguments, catch_exceptions=False).output
    installation = Installation(plane, namespace, runtime)
    installation.kubectl("apply", "-f", "-", stdin=manifests)
    installation.until(lambda: "default" in installation.objects("serviceaccounts"))
    with installation.machines:
        yield installation
