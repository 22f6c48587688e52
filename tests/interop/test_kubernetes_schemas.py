"""Validates the generated Kubernetes objects against the schemas in a PyPI package."""

from __future__ import annotations

import json
import subprocess

import pytest

from splitbrain.systems.minitikv.kubernetes import objects
from splitbrain.systems.minitikv.kubernetes.manifests import manifests
from splitbrain.systems.minitikv.kubernetes.resource import Resources, ResourceSpec
from tests.interop.conftest import installed

VALIDATE = """
import json, sys
from kubernetes_validate import validate
for item in json.load(sys.stdin):
    for version in ("1.27", "1.37"):
        validate(item, version, strict=True)
        print(item["kind"])
"""


@pytest.mark.deep
@pytest.mark.interop
def test_objects_match_the_kubernetes_schemas(request: pytest.FixtureRequest) -> None:
    """Validation is strict, so a misspelled field fails."""
    owner = objects.Owner(name="demo", namespace="default", uid="1")
    resources = Resources(requests={"memory": "1Gi"})
    spec = ResourceSpec(sites=("north", "south"), cpus=0.5, disk="20G", resources=resources)
    items = [
        *manifests("image", "default"),
        objects.service(owner),
        objects.claim(owner, spec, "n1"),
        *(objects.pod(owner, spec, node, 3, "image") for node in ("n1", "pd1")),
    ]
    python = installed(request.config.cache.mkdir("interop"), "kubernetes-validate==1.37.0")
    done = subprocess.run(
        [str(python), "-c", VALIDATE],
        input=json.dumps(items),
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout.count("\n") == 2 * len(items), done.stderr
