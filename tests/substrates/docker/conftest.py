"""Fixtures for container tests: the Docker client, the CLI, a bystander container and the host."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.substrates.docker.image import connect, image_tag
from tests.commands.conftest import Tool, wait_for
from tests.substrates.conftest import no_containers

from .host_state import HostState, Leftovers
from .project import Project

NODES = ("n1", "n2", "n3")
LABEL = "splitbrain.test"


@pytest.fixture(scope="session")
def client() -> Iterator[Any]:
    """A Docker client. The test is skipped if containers are unavailable."""
    if reason := no_containers():
        pytest.skip(f"docker: {reason}")
    with contextlib.closing(connect()) as engine:
        yield engine


class DockerTool(Tool):
    """Runs the CLI with containers, and removes anything that is left over after the test."""

    def __init__(self, directory: Path, client: Any) -> None:
        super().__init__(directory)
        self.client = client

    def leftovers(self, wait_s: float = 30.0) -> Leftovers:
        """Return the objects that the current run has created so far."""
        wait_for(self.links, "the run's link file", wait_s)
        (link,) = self.links()
        return Leftovers(link)

    def end_all(self) -> None:
        for child in self.started:
            if child.poll() is None:
                child.kill()
            child.communicate()
        if self.links():
            self.call("heal")
        super().end_all()


@pytest.fixture
def tool(tmp_path: Path, client: Any) -> Iterator[DockerTool]:
    docker_tool = DockerTool(tmp_path, client)
    yield docker_tool
    docker_tool.end_all()


class Bystander:
    """A container, a network and a volume that do not belong to any run."""

    def __init__(self, client: Any, name: str) -> None:
        self.client = client
        labels = {LABEL: name}
        self.network = client.networks.create(f"{name}-net", labels=labels)
        self.volume = client.volumes.create(f"{name}-volume", labels=labels)
        self.container = client.containers.create(
            image_tag(),
            ["sleep", "600"],
            name=f"{name}-splitbrain-n1",
            hostname="n1",
            labels=labels,
            init=True,
            environment={"SPLITBRAIN_NODE": "n1"},
            volumes={f"{name}-volume": {"bind": "/splitbrain/data", "mode": "rw"}},
            network=f"{name}-net",
        )
        self.container.start()
        self.state_before = self._state()

    def _state(self) -> tuple[Any, ...]:
        self.container.reload()
        state = self.container.attrs["State"]
        rules = subprocess.run(
            ["nsenter", f"--net=/proc/{state['Pid']}/ns/net", "iptables-save"],
            capture_output=True, text=True, check=False,
        ).stdout  # fmt: skip
        appended_rules = [line for line in rules.splitlines() if line.startswith("-A")]
        self.network.reload()
        self.client.volumes.get(self.volume.name)
        state_fields = ("Pid", "StartedAt", "Status", "Paused")
        return *(state[key] for key in state_fields), appended_rules, self.network.id

    def assert_untouched(self) -> None:
        """Assert that the container is still running and unchanged."""
        assert self._state() == self.state_before
        assert self.state_before[2] == "running"

    def remove(self) -> None:
        self.container.remove(force=True)
        self.network.remove()
        self.volume.remove()


@pytest.fixture
def bystander(client: Any, tmp_path: Path) -> Iterator[Bystander]:
    other_container = Bystander(client, f"bystander-{os.getpid()}")
    yield other_container
    other_container.remove()


@pytest.fixture(scope="module")
def composed(client: Any) -> Iterator[Project]:
    compose_project = Project(client, f"attach{os.getpid()}x{time.monotonic_ns() % 1000}")
    yield compose_project
    compose_project.remove()


@pytest.fixture
def project(composed: Project) -> Project:
    """Three containers that are already running before the test starts."""
    composed.run_all()
    return composed


@pytest.fixture
def host(client: Any) -> HostState:
    """The state of this machine before the test. Reading all of it requires root."""
    if os.geteuid():
        pytest.skip("reading this machine's firewall requires root")
    return HostState()


def faults_file(
    path: Path, *faults: tuple[float, str, tuple[str, ...], dict[str, Any]]
) -> Path:
    """Write a ``--faults`` file in which each fault starts at the given second and never stops."""
    lines = [
        {
            "time_ns": int(at_s * 1e9),
            "f": f"start-{fault}",
            "targets": targets,
            "parameters": parameters,
            "id": f"{fault}-{number}",
        }
        for number, (at_s, fault, targets, parameters) in enumerate(faults)
    ]
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    return path


def nemesis_ops(run: Path) -> list[dict[str, Any]]:
    """Return the nemesis operations in the run's history so far."""
    path = run / "history.jsonl"
    lines = path.read_text().splitlines(keepends=True) if path.exists() else []
    ops = (json.loads(line) for line in lines if line.endswith("\n"))
    return [op for op in ops if op["process"] == -1]


def active_faults(run: Path) -> list[str]:
    """Return the faults whose start operation has completed."""
    starts = [op["f"] for op in nemesis_ops(run) if op["f"].startswith("start-")]
    return [f.removeprefix("start-") for f in sorted(set(starts)) if starts.count(f) > 1]
