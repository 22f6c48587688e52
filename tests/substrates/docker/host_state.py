"""Snapshots of this machine's firewall, routes, mounts, kernel settings and clock.

Docker's own chains, bridges and mounts are excluded, because any container can change them.
``Leftovers`` finds the objects that a run has created.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import time
import weakref
from pathlib import Path
from typing import Any

import docker.errors

from splitbrain.substrates.docker.engine import RUN, object_name
from splitbrain.substrates.journal import read_acts, read_link
from splitbrain.substrates.tools import procfs

_OF_ENGINE = re.compile(r"DOCKER|docker0|\bbr-[0-9a-f]{12}|MASQUERADE|\bsb[0-9a-f]+\b")
"""The last alternative matches the interfaces of netns tests, which may be running in parallel."""
_CHANGING_SETTINGS = re.compile(
    r"^(kernel/(random|pty|ns_last_pid|sched_domain|perf)|fs/(aio|binfmt|dentry|file-nr|inode|quota)"
    r"|net/ipv[46]/(conf|neigh)/(br-|docker0|veth|sb)|net/netfilter/nf_conntrack_count|.*expect_count)"
)
_ENGINE_MOUNTS = ("/var/lib/docker", "/run/docker", "/var/run/docker", "/var/lib/containerd")


def firewall() -> frozenset[str]:
    """Return the rules and policies of every table, from all versions of iptables."""
    lines: set[str] = set()
    for name in ("iptables-legacy-save", "iptables-nft-save", "ip6tables-save"):
        if shutil.which(name):
            result = subprocess.run([name], capture_output=True, text=True, check=True)
            lines |= {f"{name}: {line}" for line in result.stdout.splitlines()}
    without_counters = (re.sub(r"\[\d+:\d+\]", "", line) for line in lines if ": #" not in line)
    return frozenset(line for line in without_counters if not _OF_ENGINE.search(line))


def routes() -> frozenset[str]:
    """Return the routes in the main table."""
    result = subprocess.run(["ip", "route"], capture_output=True, text=True, check=True)
    return frozenset(line for line in result.stdout.splitlines() if not _OF_ENGINE.search(line))


def mounts() -> frozenset[str]:
    """Return this machine's mount points, excluding those of tests that run in parallel."""
    points = (it.split()[4] for it in Path("/proc/1/mountinfo").read_text().splitlines())
    other_worker = re.compile(rf"/popen-(?!{os.environ.get('PYTEST_XDIST_WORKER')}/)gw\d+/")
    return frozenset(
        point
        for point in points
        if not point.startswith(_ENGINE_MOUNTS) and not other_worker.search(point)
    )


def settings() -> dict[str, str]:
    """Return all values under /proc/sys, except those that change by themselves."""
    values = {}
    for directory_name in ("kernel", "net", "vm", "fs"):
        for directory, _, names in os.walk(f"/proc/sys/{directory_name}"):
            for name in names:
                path = Path(directory) / name
                key = str(path.relative_to("/proc/sys"))
                if _CHANGING_SETTINGS.match(key) or not os.access(path, os.R_OK):
                    continue
                try:
                    values[key] = path.read_text(errors="replace")
                except OSError:
                    continue
    return values


def clock_s() -> float:
    """Return the difference between the wall clock and the monotonic clock."""
    return (time.time_ns() - time.monotonic_ns()) / 1e9


def _assert_equal(subject: str, before: frozenset[str], now: frozenset[str]) -> None:
    assert before == now, (
        f"{subject}: removed {sorted(before - now)}, added {sorted(now - before)}"
    )


class HostState:
    """A snapshot of this machine's state."""

    def __init__(self) -> None:
        self.firewall, self.routes, self.mounts = firewall(), routes(), mounts()
        self.settings, self.clock_s = settings(), clock_s()

    def assert_same(self) -> None:
        """Assert that nothing has changed since the snapshot."""
        _assert_equal("firewall", self.firewall, firewall())
        _assert_equal("routes", self.routes, routes())
        _assert_equal("mounts", self.mounts, mounts())
        now = settings()
        changed = {
            key: (value, now[key])
            for key, value in self.settings.items()
            if now.get(key, value) != value
        }
        assert not changed, changed
        assert abs(clock_s() - self.clock_s) < 0.2


class Leftovers:
    """The objects that a run has created, collected from its journal and label while it runs."""

    def __init__(self, link: Path) -> None:
        link = read_link(str(link))
        self.label, self.journal = link.label, link.journal
        self.pids: set[tuple[int, int]] = set()
        self.namespaces: dict[str, int] = {}
        """Kept open, so that the kernel does not reuse their inode numbers."""
        self.containers: set[str] = set()
        self.networks: set[str] = set()
        self.directories: set[str] = set()
        self.update()

    def update(self) -> None:
        """Add the objects that were created since the previous call."""
        for act in read_acts(self.journal).values():
            result = act.result or {}
            if act.name == "make-container" and "id" in result:
                self.containers.add(str(result["id"]))
            elif act.name == "make-network" and "id" in result:
                self.networks.add(str(result["id"]))
            elif act.name == "start-process" and "pid" in result:
                self.pids.add((int(result["pid"]), int(result["start"])))
            elif act.name == "make-directory":
                self.directories.add(str(act.fields["target"]))
        own_namespace = os.readlink("/proc/self/ns/net")
        for process in procfs.processes():
            if self._is_contained(process.pid):
                self.pids.add((process.pid, process.start))
                path = f"/proc/{process.pid}/ns/net"
                try:
                    name = os.readlink(path)
                    if name != own_namespace and name not in self.namespaces:
                        fd = os.open(path, os.O_RDONLY)
                        weakref.finalize(self, os.close, fd)
                        self.namespaces[f"net:[{os.fstat(fd).st_ino}]"] = fd
                except OSError:
                    continue
        self.namespaces.pop(own_namespace, None)

    def _is_contained(self, pid: int) -> bool:
        try:
            cgroup = Path(f"/proc/{pid}/cgroup").read_text()
        except OSError:
            return False
        return any(id_ in cgroup for id_ in self.containers)

    def remaining(self, client: Any) -> list[str]:
        """Describe each object that still exists."""
        objects = [
            f"process {pid}" for pid, start in self.pids if procfs.is_running(pid, start)
        ]
        for process in procfs.processes():
            if procfs.environment_of(process.pid).get(procfs.LABEL) == self.label:
                objects.append(f"labeled process {process.pid}")
            try:
                is_inside = os.readlink(f"/proc/{process.pid}/ns/net") in self.namespaces
            except OSError:
                continue
            if is_inside:
                objects.append(f"process {process.pid} in a node's network namespace")
        objects += self._remaining_in_engine(client)
        objects += [f"directory {path}" for path in self.directories if Path(path).exists()]
        # Tolerates cgroups that disappear
        for directory, names, _ in os.walk("/sys/fs/cgroup"):
            objects += [
                f"cgroup {directory}/{name}"
                for name in names
                if any(id_ in name for id_ in self.containers)
            ]
        mounted = Path("/proc/1/mountinfo").read_text()
        objects += [f"mount of container {it[:12]}" for it in self.containers if it in mounted]
        for id_ in self.networks:
            if Path(f"/sys/class/net/br-{id_[:12]}").exists():
                objects.append(f"bridge br-{id_[:12]}")
        objects += [f"rule {line}" for line in firewall() if "SPLITBRAIN" in line]
        return objects

    def _remaining_in_engine(self, client: Any) -> list[str]:
        api, filters = client.api, {"label": f"{RUN}={self.label}"}
        objects = [
            f"container {it['Names']}" for it in api.containers(all=True, filters=filters)
        ]
        objects += [f"network {it['Name']}" for it in api.networks(filters=filters)]
        objects += [
            f"volume {it['Name']}" for it in api.volumes(filters=filters)["Volumes"] or ()
        ]
        for id_ in self.containers:
            try:
                api.inspect_container(id_)
                objects.append(f"container {id_[:12]}")
            except docker.errors.NotFound:
                continue
        prefix = object_name(self.label)
        objects += [f"a network {n.name}" for n in client.networks.list(names=[prefix])]
        return objects
