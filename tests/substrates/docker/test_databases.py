"""Databases in containers: images built from Debian packages, and real network partitions."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from splitbrain.errors import RequestError
from splitbrain.substrates.docker.image import ensure_image, find, image_tag

from .conftest import DockerTool


@pytest.mark.parametrize("name", ["a;reboot", "-o", "A", "a b", ""])
def test_invalid_package_names_are_rejected(name: str) -> None:
    with pytest.raises(RequestError, match="expected the name of a Debian package"):
        image_tag([name])


@pytest.fixture(scope="module")
def etcd_image(client: Any) -> Any:
    """An image with etcd, which is built on first use."""
    return ensure_image(client, packages=["etcd-server"])


@pytest.mark.deep
@pytest.mark.docker
@pytest.mark.processes
@pytest.mark.timeout(1200)
@pytest.mark.usefixtures("etcd_image", "exclusive_machine")
def test_etcd_is_valid_while_a_member_is_partitioned(tool: DockerTool, tmp_path: Path) -> None:
    cut = {"cut": [["n1", "n2"], ["n2", "n1"], ["n1", "n3"], ["n3", "n1"]]}
    faults = [
        {"time_ns": 1_000_000_000, "f": "start-partition", "parameters": cut, "id": "1"},
        {"time_ns": 4_000_000_000, "f": "stop-partition", "id": "1"},
    ]
    (tmp_path / "faults.jsonl").write_text("\n".join(map(json.dumps, faults)))
    completed = tool.call(
        "run", "register", "--system", "etcd", "--on", "docker", "--nodes", 3, "--json", "--seed", 1,
        "--faults", tmp_path / "faults.jsonl", "--time-limit", 6,
        "--option", "min-response-fraction=0",
    )  # fmt: skip
    result = json.loads(completed.stdout)
    assert (completed.returncode, result["verdict"]) == (0, "valid"), result["summary"]
    assert result["faults"]["partition"]["effective"] == 1


@pytest.mark.deep
@pytest.mark.docker
@pytest.mark.processes
@pytest.mark.timeout(1200)
def test_an_image_is_reused_if_it_has_the_required_packages(
    client: Any, etcd_image: Any
) -> None:
    assert "etcd-server" in etcd_image.packages
    assert ensure_image(client, packages=["etcd-server"], on_step=pytest.fail) == etcd_image
    assert find(client, tag=etcd_image.tag) == etcd_image
