"""The databases that tests can deploy. Each has its own namespace, with a pod named bystander."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import jinja2

from .tools import ClusterError, wait_until

if TYPE_CHECKING:
    from .cluster import Cluster


def manifest(name: str, **values: object) -> str:
    text = (Path(__file__).with_name("manifests") / f"{name}.yaml.j2").read_text()
    return jinja2.Template(text, undefined=jinja2.StrictUndefined).render(values) + "\n"


def _is_ready(pod: dict) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Deployment:
    name: str
    """The name of the image and of the manifest."""
    selector: str
    claims: tuple[str, ...]
    """The volume claim of each pod."""

    def __init__(self, cluster: Cluster, namespace: str) -> None:
        self.cluster = cluster
        self.namespace = namespace

    def create(self) -> None:
        database = manifest(self.name, image=self.cluster.image(self.name), deployment=self)
        bystander = manifest("bystander", image=self.cluster.image("python"))
        self.cluster.create_namespace(self.namespace)
        self.cluster.create_volumes(self.namespace, self.claims)
        self.cluster.apply(f"{database}---\n{bystander}", self.namespace)

    def kubectl(self, *arguments: str, stdin: str = "", check: bool = True) -> str:
        return self.cluster.kubectl("-n", self.namespace, *arguments, stdin=stdin, check=check)

    def pods(self) -> dict[str, dict]:
        """Return the database's pods by name."""
        pods = self.cluster.get("pods", "-n", self.namespace, "-l", self.selector)["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def is_ready(self) -> bool:
        pods = self.pods().values()
        return len(pods) == len(self.claims) and all(map(_is_ready, pods))

    def wait_until_ready(self) -> None:
        try:
            wait_until(self.is_ready, f"{self.name} in namespace {self.namespace}")
            self.kubectl("wait", "--for=condition=Ready", "pod/bystander", "--timeout=5m")
        except ClusterError as error:
            error.add_note(self.kubectl("get", "pods,events", check=False))
            error.add_note(self.kubectl("logs", "--prefix", "-l", self.selector, check=False))
            raise


class Etcd(Deployment):
    name = "etcd"
    selector = "app=etcd"
    claims = ("data-etcd-0", "data-etcd-1", "data-etcd-2")


class Redis(Deployment):
    name = "redis"
    selector = "app=redis"
    claims = ("data",)


class Patroni(Deployment):
    name = "patroni"
    selector = "app=postgres"
    claims = ("data-postgres-0", "data-postgres-1", "data-postgres-2")
    is_strict = False

    def primaries(self) -> list[str]:
        """Return the pods that are labeled as the primary. A partition can leave two."""
        roles = {
            name: pod["metadata"]["labels"].get("role") for name, pod in self.pods().items()
        }
        return [name for name, role in roles.items() if role == "primary"]

    def sql(self, pod: str, query: str, *, check: bool = True) -> str:
        """Run a query in the database ``app``, as the superuser."""
        psql = ("psql", "host=/tmp user=postgres dbname=app")
        return self.kubectl("exec", pod, "--", *psql, "-Atc", query, check=check).strip()

    def is_ready(self) -> bool:
        """Also require that both standbys stream from a single primary."""
        if not super().is_ready() or len(primaries := self.primaries()) != 1:
            return False
        query = "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'"
        standbys = self.sql(primaries[0], query, check=False).split()
        return len(standbys) == 2 and ("sync" in standbys) == self.is_strict


class StrictPatroni(Patroni):
    is_strict = True


KINDS = {"etcd": Etcd, "patroni": Patroni, "patroni-strict": StrictPatroni, "redis": Redis}
