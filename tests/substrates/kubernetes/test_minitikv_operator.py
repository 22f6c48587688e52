"""minitikv's operator under real kubelets, installed as its documentation describes."""

import re
import sys
from pathlib import Path

import pytest

from tests.substrates.kubernetes.cluster.tools import run

pytestmark = pytest.mark.deep

PAGE = Path(__file__).parents[3] / "docs/minitikv/kubernetes.md"
NODES = ("n1", "n2", "n3", "pd1", "pd2", "pd3")
CLIENT = """
import asyncio, sys
from splitbrain.cluster import connect

async def main():
    async with connect([sys.argv[1]]) as client, client.begin() as txn:
        await txn.put(b"ann", b"7")
        await txn.put(b"bob", b"3")
    async with connect([sys.argv[1]]) as client, client.begin() as txn:
        print(await txn.scan(b"a", b"c"))

asyncio.run(main())
"""


def test_documented_cluster_commits_a_transaction(cluster, namespace_name):
    namespace, image = namespace_name("minitikv"), cluster.image("splitbrain")
    cluster.create_namespace(namespace)
    # Like those of a cloud provider, the volumes belong to root. The pods depend on fsGroup.
    cluster.create_volumes(namespace, [f"demo-{node}" for node in NODES], owner=0)

    def kubectl(*arguments):
        return cluster.kubectl("--namespace", namespace, *arguments)

    options = ("--image", image, "--namespace", namespace)
    cluster.apply(run(sys.executable, "-m", "splitbrain", "operator", *options))
    kubectl("wait", "--for=condition=Established", "crd/minitikvclusters.minitikv.splitbrain")
    cluster.apply(re.search(r"<<END\n(.*?)\nEND", PAGE.read_text(), re.DOTALL)[1], namespace)
    try:
        kubectl("wait", "--for=condition=Ready", "--timeout=5m", "minitikv/demo")
        operator = kubectl("get", "deployments", "--output=name").strip()
        address = f"pd1.demo.{namespace}.svc:20160"
        output = kubectl("exec", operator, "--", "python", "-c", CLIENT, address)
        assert output == "[(b'ann', b'7'), (b'bob', b'3')]\n"
    finally:
        print(kubectl("get", "minitikv,pods,events"))
        # Only the operator removes the finalizer, so the cluster is deleted before the namespace.
        kubectl("delete", "minitikv/demo", "--timeout=5m")
