"""Two ways to run a Pod without a kubelet: as a local process, or in a container of the real image."""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.systems.minitikv.kubernetes.control_plane import ControlPlane

PORT = 20160
_FAST_OPERATOR = """
import sys
from splitbrain.systems.minitikv.kubernetes import __main__, operator, rollout
operator.RECONCILE_INTERVAL_S, rollout._STABLE_S = 0.5, 2.0
sys.exit(__main__.main(sys.argv[1:]))
"""
"""An operator with shorter intervals, so that tests take less time."""


def _account_token(plane: ControlPlane, pod: dict) -> str:
    namespace, account = pod["metadata"]["namespace"], pod["spec"]["serviceAccountName"]
    path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
    return plane.call("POST", path, {"spec": {}})["status"]["token"]


def _data_directory(plane: ControlPlane, pod: dict, volume: dict) -> Path:
    """Return a directory that lasts as long as the volume claim."""
    namespace, name = pod["metadata"]["namespace"], volume["persistentVolumeClaim"]["claimName"]
    claim = plane.call("GET", f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}")
    return plane.directory / claim["metadata"]["uid"]


class _Process:
    def __init__(self, process: subprocess.Popen, ip: str) -> None:
        self._process, self.ip = process, ip

    def is_alive(self) -> bool:
        return self._process.poll() is None

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()


class Processes:
    """Runs Pods as processes, with a loopback address in place of each DNS name."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._hosts: dict[str, str] = {}
        self._subnet = ipaddress.ip_address("127.1.0.1") + (os.getpid() % 8000 << 11)

    def start(self, pod: dict) -> _Process:
        name, command = pod["metadata"]["name"], pod["spec"]["containers"][0]["command"]
        if "splitbrain.systems.minitikv.kubernetes" in command:
            config = self._plane.kubeconfig(name, _account_token(self._plane, pod))
            arguments, ip = ["-c", _FAST_OPERATOR, *command[3:]], "127.0.0.1"
            environment = {"KUBECONFIG": str(config)}
        else:
            config, ip = self._node_config(pod)
            arguments, environment = [*command[1:3], str(config)], {}
        with self._log(name).open("ab") as log:
            process = subprocess.Popen(
                [sys.executable, *arguments], env=environment, stdout=log, stderr=log
            )
        return _Process(process, ip)

    def _node_config(self, pod: dict) -> tuple[Path, str]:
        config = json.loads(pod["metadata"]["annotations"]["minitikv.splitbrain/config"])
        node = pod["spec"]["hostname"]
        ips = {node: self._ip(address) for node, address in config["addresses"].items()}
        config["addresses"] = {node: f"{ip}:{PORT}" for node, ip in ips.items()}
        config["listen"] = config["addresses"][node]
        config["data_dir"] = str(_data_directory(self._plane, pod, pod["spec"]["volumes"][0]))
        path = self._plane.directory / f"{pod['metadata']['uid']}.json"
        path.write_text(json.dumps(config))
        return path, ips[node]

    def _ip(self, address: str) -> str:
        return self._hosts.setdefault(address, str(self._subnet + len(self._hosts)))

    def _log(self, name: str) -> Path:
        return self._plane.directory / f"{name}.log"

    def log(self, name: str) -> str:
        return self._log(name).read_text() if self._log(name).exists() else ""


class _Container:
    def __init__(self, container: Any) -> None:
        self._container = container
        container.reload()
        self.ip = (
            container.attrs["NetworkSettings"]["Networks"].get("bridge", {}).get("IPAddress")
        )
        self.ip = self.ip or "127.0.0.1"

    def is_alive(self) -> bool:
        self._container.reload()
        return self._container.status == "running"

    def stop(self) -> None:
        self._container.remove(force=True)


class Containers:
    """Runs Pods in Docker, with the image, command, user, security context and mounts of their spec.

    Nodes have their own addresses on Docker's default bridge. The operator uses the host's network,
    because the API server listens only on loopback.

    Args:
        plane: the control plane.
        client: the Docker client.
        domain: the DNS domain of the cluster.
        nameserver: the address of the cluster's DNS server.
    """

    def __init__(self, plane: ControlPlane, client: Any, domain: str, nameserver: str) -> None:
        self._plane, self._client = plane, client
        self._domain, self._nameserver = domain, nameserver
        self.containers: dict[str, Any] = {}

    def start(self, pod: dict) -> _Container:
        spec = pod["spec"]
        (container,) = spec["containers"]
        security = {**spec["securityContext"], **container["securityContext"]}
        assert security.pop("seccompProfile") == {"type": "RuntimeDefault"}
        assert security.pop("runAsNonRoot")
        options = {
            "user": f"{security.pop('runAsUser')}:{security.pop('runAsGroup', 0)}",
            "group_add": [security.pop("fsGroup")] if "fsGroup" in security else [],
            "cap_drop": security.pop("capabilities")["drop"],
            "security_opt": []
            if security.pop("allowPrivilegeEscalation")
            else ["no-new-privileges"],
        }
        assert not security, "these fields of the security context are not applied"
        environment = {
            "KUBERNETES_SERVICE_HOST": "127.0.0.1",
            "KUBERNETES_SERVICE_PORT": str(self._plane.port),
            **{entry["name"]: entry["value"] for entry in container.get("env", ())},
        }
        created = self._client.containers.create(
            container["image"],
            entrypoint=container["command"],
            hostname=spec.get("hostname"),
            environment=environment,
            volumes=self._mounts(pod),
            network_mode="bridge" if "ports" in container else "host",
            labels={"splitbrain.test": "kubernetes"},
            **options,
        )
        self.containers[pod["metadata"]["name"]] = created
        created.start()
        return _Container(created)

    def _mounts(self, pod: dict) -> list[str]:
        directory = self._plane.directory / pod["metadata"]["uid"]
        domains = f"{pod['metadata']['namespace']}.svc.{self._domain} svc.{self._domain} {self._domain}"
        resolv_conf = f"search {domains}\nnameserver {self._nameserver}\noptions ndots:5\n"
        _write_files(directory, {"resolv.conf": resolv_conf})
        mounts = [f"{directory}/resolv.conf:/etc/resolv.conf:ro"]
        volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
        for mount in pod["spec"]["containers"][0]["volumeMounts"]:
            volume = volumes[mount["name"]]
            if "persistentVolumeClaim" in volume:
                source, mode = _data_directory(self._plane, pod, volume), "rw"
                source.mkdir(exist_ok=True)
                source.chmod(0o777)
            else:
                source, mode = directory / mount["name"], "ro"
                _write_files(source, self._volume_files(pod, volume))
            mounts.append(f"{source}:{mount['mountPath']}:{mode}")
        return mounts

    def _volume_files(self, pod: dict, volume: dict) -> dict[str, str]:
        if "projected" in volume:  # the API server adds it for the service account
            return {
                "token": _account_token(self._plane, pod),
                "ca.crt": self._plane.ca.read_text(),
                "namespace": pod["metadata"]["namespace"],
            }
        (item,) = volume["downwardAPI"]["items"]
        (key,) = re.findall(r"^metadata\.annotations\['(.*)'\]$", item["fieldRef"]["fieldPath"])
        return {item["path"]: pod["metadata"]["annotations"][key]}

    def log(self, name: str) -> str:
        import docker

        with contextlib.suppress(KeyError, docker.errors.NotFound):
            return self.containers[name].logs().decode()
        return ""


def _write_files(directory: Path, files: dict[str, str]) -> None:
    """Write files that any user of a container can read."""
    directory.mkdir(exist_ok=True)
    directory.chmod(0o755)
    for name, text in files.items():
        (directory / name).write_text(text)
        (directory / name).chmod(0o644)
