"""A real Kubernetes control plane on loopback: etcd, API server, controllers and scheduler.

There is no kubelet or kube-proxy, because they change the sysctls and the firewall of the whole
machine. ``machines`` runs the Pods instead. Every client gets an explicit kubeconfig.
"""

from __future__ import annotations

import contextlib
import json
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import requests

from tests.certificates import certificate
from tests.cluster.rpc.processes import find_port

_T = TypeVar("_T")
_PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl")
_CONTROLLERS = (
    "deployment,replicaset,garbagecollector,serviceaccount,root-ca-cert-publisher,resourcequota,"
    "persistentvolume-binder,pvc-protection,pv-protection,endpointslice"
)
_AUDIT_POLICY = {
    "apiVersion": "audit.k8s.io/v1",
    "kind": "Policy",
    "rules": [{"level": "Metadata", "userGroups": ["system:serviceaccounts"]}],
}


def find_program(name: str) -> str | None:
    """Find a program next to the real kube-apiserver, so that versions match, or else on the PATH."""
    server = shutil.which("kube-apiserver")
    sibling = shutil.which(name, path=Path(server).resolve().parent) if server else None
    return sibling or shutil.which(name)


def missing_programs() -> str:
    """Return a message that lists the missing programs, or "" if all are installed."""
    missing = ", ".join(name for name in _PROGRAMS if find_program(name) is None)
    return missing and f"not installed: {missing} (see docs/minitikv/kubernetes.md)"


class ControlPlane:
    """The control plane's processes, and administrator access to its API."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port = find_port()
        self.url = f"https://127.0.0.1:{self.port}"
        self.ca, self._key = certificate(directory, "server")
        self._token = secrets.token_hex(16)
        self.admin_config = self.kubeconfig("admin", self._token)
        self._processes: dict[str, subprocess.Popen] = {}
        self._session = requests.Session()
        self._session.trust_env = False
        self._session.verify = str(self.ca)
        self._session.headers["Authorization"] = f"Bearer {self._token}"

    def start_etcd(self) -> None:
        self._etcd, peer = (f"http://127.0.0.1:{find_port()}" for _ in range(2))
        self._start(
            "etcd",
            f"--data-dir={self.directory / 'etcd'}",
            f"--listen-client-urls={self._etcd}",
            f"--advertise-client-urls={self._etcd}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        )

    def start_api_server(self) -> None:
        tokens, policy = self.directory / "tokens.csv", self.directory / "audit-policy.json"
        tokens.write_text(f"{self._token},admin,admin,system:masters\n")
        policy.write_text(json.dumps(_AUDIT_POLICY))
        self._start(
            "kube-apiserver",
            f"--etcd-servers={self._etcd}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self.port}",
            f"--tls-cert-file={self.ca}",
            f"--tls-private-key-file={self._key}",
            f"--token-auth-file={tokens}",
            f"--service-account-issuer={self.url}",
            f"--service-account-key-file={self.ca}",
            f"--service-account-signing-key-file={self._key}",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--authorization-mode=RBAC",
            "--endpoint-reconciler-type=none",
            "--disable-admission-plugins=TaintNodesByCondition",
            f"--audit-policy-file={policy}",
            f"--audit-log-path={self.directory / 'audit.jsonl'}",
        )
        self.until(self._is_ready)

    def start_controllers(self) -> None:
        """Start the controllers. Apply CRDs first, or the garbage collector finds them late."""
        options = (
            f"--kubeconfig={self.admin_config}",
            "--secure-port=0",
            "--leader-elect=false",
        )
        self._start("kube-scheduler", *options)
        self._start(
            "kube-controller-manager",
            *options,
            f"--controllers={_CONTROLLERS}",
            f"--root-ca-file={self.ca}",
            f"--flex-volume-plugin-dir={self.directory / 'plugins'}",
        )

    def _start(self, name: str, *arguments: str) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen(
                [str(find_program(name)), *arguments], env={}, stdout=log, stderr=log
            )

    def stop(self, name: str) -> None:
        process = self._processes.pop(name)
        process.kill()
        process.wait()

    def close(self) -> None:
        self._session.close()
        for name in reversed(list(self._processes)):
            self.stop(name)

    def _is_ready(self) -> bool:
        with contextlib.suppress(requests.ConnectionError):
            return self._session.get(f"{self.url}/readyz", timeout=30).ok
        return False

    # -- clients -----------------------------------------------------------------------------

    def kubeconfig(self, user: str, token: str) -> Path:
        cluster = {"server": self.url, "certificate-authority": str(self.ca)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": user}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": user, "user": {"token": token}}],
        }
        path = self.directory / f"{user}.kubeconfig"
        path.write_text(json.dumps(config))
        return path

    def call(self, method: str, path: str, body: Any = None) -> Any:
        """Call the API as the administrator. Raise ``requests.HTTPError`` if the call is rejected."""
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Content-Type": f"application/{kind}"}
        response = self._session.request(
            method, self.url + path, json=body, headers=headers, timeout=30
        )
        if not response.ok:
            raise requests.HTTPError(response.text, response=response)
        return response.json()

    def kubectl(self, *arguments: str, stdin: str = "", fails: bool = False) -> str:
        """Run kubectl, and return its output, or its error message if ``fails`` is set."""
        result = subprocess.run(
            [str(find_program("kubectl")), f"--kubeconfig={self.admin_config}", *arguments],
            env={"HOME": str(self.directory)},
            input=stdin,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert (result.returncode != 0) is fails, result.stdout + result.stderr
        return result.stderr if fails else result.stdout

    def used_permissions(self, namespace: str) -> set[tuple[str, str, str]]:
        """Return the API group, resource and verb of each service account call in the namespace."""
        used = set()
        for line in (self.directory / "audit.jsonl").read_text().split("\n")[:-1]:
            entry = json.loads(line)
            target = entry.get("objectRef", {})
            if target.get("namespace") == namespace:
                resource = "/".join(filter(None, map(target.get, ("resource", "subresource"))))
                used.add((target.get("apiGroup", ""), resource, entry["verb"]))
        return used

    def until(self, check: Callable[[], _T], describe: Callable[[], str] = str) -> _T:
        """Wait until ``check`` returns a true value, and return that value."""
        end_s = time.monotonic() + 120
        while not (result := check()):
            for name, process in self._processes.items():
                assert process.poll() is None, (self.directory / f"{name}.log").read_text()[
                    -3000:
                ]
            assert time.monotonic() < end_s, describe()
            time.sleep(0.2)
        return result


@contextlib.contextmanager
def control_plane(directory: Path, definition: dict) -> Iterator[ControlPlane]:
    """Run a control plane with this custom resource definition."""
    with contextlib.closing(ControlPlane(directory)) as plane:
        plane.start_etcd()
        plane.start_api_server()
        plane.kubectl("apply", "-f", "-", stdin=json.dumps(definition))
        plane.kubectl("wait", "--for=condition=Established", "crd", "--all")
        plane.start_controllers()
        yield plane
