"""Finds the software that the cluster and its images are made of."""

import os
import shutil
from pathlib import Path

from .tools import run

KUBERNETES_PROGRAMS = {
    "kube-apiserver": "kubernetes-server",
    "kube-controller-manager": "kubernetes-server",
    "kube-scheduler": "kubernetes-server",
    "kube-proxy": "kubernetes-server",
    "kubelet": "kubernetes-server",
    "kubectl": "kubernetes-client",
    "coredns": "coredns",
}
_DEBIAN_FILES = {
    "/usr/bin/containerd": "containerd",
    "/usr/bin/etcd": "etcd-server",
    "/usr/bin/openssl": "openssl",
    "/usr/bin/python3.11": "python3.11",
    "/usr/bin/redis-server": "redis-server",
    "/usr/lib/cni/bridge": "containernetworking-plugins",
    "/usr/lib/postgresql/15/bin/postgres": "postgresql-15",
    "/usr/sbin/ip": "iproute2",
    "/usr/sbin/iptables": "iptables",
    "/etc/protocols": "netbase",
}


def find_program(name: str) -> Path | None:
    """Look for a program on the PATH, and then next to kube-apiserver."""
    path = shutil.which(name)
    if not path and (server := shutil.which("kube-apiserver")):
        path = shutil.which(name, path=Path(server).resolve().parent)
    return Path(path).resolve() if path else None


def patroni_packages() -> Path | None:
    """Return the site-packages of the virtual environment that contains Patroni."""
    if program := find_program("patroni"):
        return next(program.parent.parent.glob("lib/python3.11/site-packages"), None)
    return None


def missing_prerequisite() -> str:
    """Return the reason why the cluster cannot run on this machine, or "" if it can."""
    if os.geteuid() != 0:
        return "the test cluster requires root"
    if not shutil.which("docker") or not run("docker", "ps", check=False):
        return "the test cluster requires a running Docker engine"
    if not Path("/sys/fs/cgroup/cpuset/cpuset.cpus").exists():
        return "the test cluster requires cgroup v1"
    for program, package in KUBERNETES_PROGRAMS.items():
        if not find_program(program):
            return f"{program} is not on the PATH: install {package} from conda-forge"
    if missing := [name for path, name in _DEBIAN_FILES.items() if not Path(path).exists()]:
        return f"apt install {' '.join(missing)}"
    if not patroni_packages():
        return "install Patroni in a virtual environment of Python 3.11, as .ci/run does"
    return ""
