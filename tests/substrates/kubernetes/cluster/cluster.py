"""The interface through which tests start, inspect and stop the cluster."""

import json
import os
import shutil
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import images
from .container import NODES, Container
from .credentials import CONTEXT, copy_kubeconfig, create_credentials
from .deployments import KINDS, Deployment, manifest
from .forwarder import Forwarder
from .layers import Layer
from .prerequisites import find_program, missing_prerequisite
from .processes import Process, processes_in_cgroup
from .tools import ClusterError, locked, run, wait_until


class Cluster:
    """All state is in ``directory``, so several processes can use one cluster."""

    context = CONTEXT
    nodes = NODES

    def __init__(self, directory: Path | str) -> None:
        self.directory = Path(directory).resolve()
        self.kubeconfig = self.directory / "kubeconfig"
        self.container = Container(self.directory)

    def up(self) -> None:
        """Start the cluster in a new directory. After a failure, only that directory remains."""
        if reason := missing_prerequisite():
            raise ClusterError(reason)
        if self.directory.exists():
            raise ClusterError(f"{self.directory} already exists. Choose a new directory.")
        self.directory.mkdir(mode=0o700, parents=True)
        for name in ("logs", "images"):
            (self.directory / name).mkdir()
        create_credentials(self.directory / "pki", NODES)
        try:
            self.container.start()
            shutil.copy(self.forwarder().kubeconfig, self.kubeconfig)
            wait_until(self._are_nodes_ready, f"the nodes (see {self.directory}/logs)")
            self.apply(manifest("storage_class"))
            self.create_namespace("splitbrain", "privileged")
            self.image("pause")
            self.image("python")
        except BaseException:
            self.container.remove()
            raise

    def _are_nodes_ready(self) -> bool:
        self.container.pid()
        return self.kubectl("get", "nodes", check=False).split().count("Ready") == len(NODES)

    def down(self) -> None:
        """Stop the cluster, and remove its directory."""
        if not (self.directory / "pki/tokens.csv").exists():
            raise ClusterError(f"{self.directory} is not the directory of a test cluster")
        self.container.remove()
        shutil.rmtree(self.directory)

    def kubectl(self, *arguments: str, stdin: str = "", check: bool = True) -> str:
        """Run kubectl as an administrator, and return its output."""
        options = (f"--kubeconfig={self.kubeconfig}", f"--cache-dir={self.directory}/cache")
        return run(find_program("kubectl"), *options, *arguments, stdin=stdin, check=check)

    def get(self, *arguments: str) -> dict:
        return json.loads(self.kubectl("get", "--output=json", *arguments))

    def apply(self, text: str, namespace: str = "") -> None:
        self.kubectl("apply", f"--namespace={namespace}", "--filename=-", stdin=text)

    def forwarder(self) -> Forwarder:
        """Open another path to the API server, which a test can freeze or kill."""
        return Forwarder(self.container)

    def account_kubeconfig(self, namespace: str, account: str) -> Path:
        """Return a kubeconfig file for an existing ServiceAccount."""
        token = self.kubectl("create", "token", account, "-n", namespace, "--duration=24h")
        path = self.directory / f"pki/{namespace}.{account}.conf"
        copy_kubeconfig(self.kubeconfig, path, token=token.strip())
        return path

    def on_node(self, node: str, *command: str, check: bool = True) -> str:
        return self.container.on_node(node, *command, check=check)

    def in_pod_network(
        self, namespace: str, pod: str, *command: str, check: bool = True
    ) -> str:
        """Run a program of this machine in a pod's network, even if its containers are down.

        Give it IP addresses, because it does not use the cluster's DNS server.
        """
        processes = processes_in_cgroup(
            self.get("pod", pod, "-n", namespace)["metadata"]["uid"]
        )
        if not processes:
            raise ClusterError(f"pod {namespace}/{pod} has no sandbox")
        return run("nsenter", "--net", "--target", processes[0].pid, *command, check=check)

    def processes(self, namespace: str, pod: str) -> list[Process]:
        """Return the processes of a pod's containers, without that of its sandbox."""
        statuses = self.get("pod", pod, "-n", namespace)["status"].get("containerStatuses", ())
        ids = [it["containerID"].partition("://")[2] for it in statuses if "containerID" in it]
        return [process for id_ in ids for process in processes_in_cgroup(id_)]

    def image(self, name: str) -> str:
        """Return the reference of one of ``IMAGES``, and build it if the nodes do not have it."""
        stamp = self.directory / f"images/{name}.{images.version(name)}"
        with locked(self.directory / f"images/{name}.lock"):
            if not stamp.exists():
                self._load(name, images.IMAGES[name]())
                stamp.touch()
        return images.reference(name)

    def build_image(
        self, name: str, packages: Sequence[str] = (), directory: Path | None = None
    ) -> str:
        """Build an image from installed Debian packages, and a directory that is copied to /."""
        with locked(self.directory / f"images/{name}.lock"):
            self._load(name, [images.debian(*packages, directory=directory)])
        return images.reference(name)

    def _load(self, name: str, layers: list[Layer]) -> None:
        archive = f"images/{name}.tar"
        images.write_archive(self.directory / archive, name, layers)
        command = ("ctr", "--namespace=k8s.io", "images", "import", f"/state/{archive}")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: self.on_node(node, *command), NODES))
        (self.directory / archive).unlink()

    def create_namespace(self, namespace: str, security: str = "restricted") -> None:
        """Create a namespace that enforces the given Pod Security Standard."""
        text = manifest("namespace", namespace=namespace, security=security)
        self.kubectl("create", "--filename=-", stdin=text)
        self.kubectl("wait", "--for=create", "serviceaccount/default", "-n", namespace)

    def create_volumes(self, namespace: str, claims: Sequence[str], owner: int = 1000) -> None:
        """Reserve a local volume for each future claim, on one node after another."""
        volumes = []
        for index, claim in enumerate(claims):
            node = NODES[index % len(NODES)]
            path = self.directory / node / "var/lib/volumes" / namespace / claim
            path.mkdir(parents=True)
            os.chown(path, owner, owner)
            volumes.append(manifest("volume", namespace=namespace, claim=claim, node=node))
        self.apply("---\n".join(volumes))

    def deploy(self, kind: str, namespace: str) -> Deployment:
        """Deploy one of ``KINDS`` in a new namespace, and wait until it is ready."""
        deployment = self.deployment(kind, namespace)
        deployment.create()
        deployment.wait_until_ready()
        return deployment

    def deployment(self, kind: str, namespace: str) -> Deployment:
        """Return an object for an existing deployment."""
        return KINDS[kind](self, namespace)

    def remove(self, namespace: str) -> None:
        """Delete a namespace, together with its volumes."""
        self.kubectl("delete", "namespace", namespace, "--ignore-not-found", "--wait=false")
        # Without this, a paused or partitioned pod would use its whole grace period.
        self.kubectl("delete", "pods", "--all", "-n", namespace, "--now", "--timeout=5m")
        self.kubectl("delete", "pv", f"--selector=namespace={namespace}", "--timeout=5m")
        self.kubectl("wait", "--for=delete", f"namespace/{namespace}", "--timeout=5m")
        for path in self.directory.glob(f"node*/var/lib/volumes/{namespace}"):
            shutil.rmtree(path)
