"""The Docker container that holds the whole cluster. It runs the scripts in ``inside``."""

import hashlib
import os
import shutil
from pathlib import Path

from .layers import skeleton, write_layer
from .prerequisites import KUBERNETES_PROGRAMS, find_program
from .tools import ClusterError, run

NODES = ("node1", "node2", "node3")
_OPTIONS = (
    # Without a network or a published port, Docker does not change the machine's firewall.
    "--network=none",
    "--cgroupns=private",
    "--cpu-shares=8192",
    # --privileged fails on machines without CAP_SYS_RESOURCE, and grants more than is needed.
    "--cap-add=ALL",
    "--cap-drop=SYS_RESOURCE",
    "--cap-drop=SYS_TIME",
    "--cap-drop=SYS_MODULE",
    "--device=/dev/kmsg",
    "--security-opt=apparmor=unconfined",
    "--security-opt=seccomp=unconfined",
    "--security-opt=systempaths=unconfined",
    "--tmpfs=/run",
    "--volume=/usr:/usr:ro",
    "--volume=/etc/alternatives:/etc/alternatives:ro",
    "--env=PATH=/opt/kubernetes:/usr/sbin:/usr/bin",
)


class Container:
    """The container sees ``directory`` as /state."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.name = f"test-kubernetes-{hashlib.sha256(bytes(directory)).hexdigest()[:8]}"

    def start(self) -> None:
        shutil.copytree(Path(__file__).with_name("inside"), self.directory / "inside")
        root = self.directory / "root.tar"
        files = {path: Path(path) for path in ("/etc/passwd", "/etc/group", "/etc/protocols")}
        write_layer(root, skeleton() | files)
        run("docker", "import", root, self.name)
        options = [
            *_OPTIONS,
            f"--name={self.name}",
            f"--volume={self.directory}:/state",
            f"--env=MACHINE_NETWORK={os.readlink('/proc/self/ns/net')}",
        ]
        for name in KUBERNETES_PROGRAMS:
            options.append(f"--volume={find_program(name)}:/opt/kubernetes/{name}:ro")
        if run("docker", "info", "--format={{.CgroupDriver}}").strip() == "cgroupfs":
            # Under the default parent, the CPU shares would count only against other containers.
            options.append("--cgroup-parent=/")
        run(
            "docker", "run", "-d", *options, self.name, "bash", "/state/inside/control_plane.sh"
        )

    def remove(self) -> None:
        if run("docker", "ps", "--all", "--quiet", f"--filter=name={self.name}"):
            run("docker", "rm", "--force", self.name)
        run("docker", "rmi", self.name, check=False)

    def pid(self) -> int:
        """Return the ID of the first process, or raise ClusterError if it has exited."""
        if pid := int(run("docker", "inspect", "--format={{.State.Pid}}", self.name)):
            return pid
        output = run("sh", "-c", f"docker logs {self.name} 2>&1")
        raise ClusterError(f"the cluster has stopped. See {self.directory}/logs.\n{output}")

    def on_node(self, node: str, *command: str, check: bool = True) -> str:
        pid = (self.directory / node / "pid").read_text().strip()
        enter = ("nsenter", "--target", pid, "--net", "--mount", "--uts", "--pid")
        return run("docker", "exec", self.name, *enter, *command, check=check)
