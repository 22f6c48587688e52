"""A Docker dry run prints every command and changes nothing."""

from __future__ import annotations

import json
import subprocess
from typing import Any

import pytest

from .conftest import DockerTool, faults_file
from .project import KILLED, NODES, OWN_SERVICE, Project

pytestmark = pytest.mark.docker


@pytest.mark.processes
def test_a_dry_run_changes_nothing_and_its_commands_reproduce_the_run(
    project: Project, tool: DockerTool
) -> None:
    path = faults_file(tool.directory / "faults.jsonl", *KILLED)
    result = tool.call(
        *("run", "own-kv", "--system", "own-service", "--load", OWN_SERVICE / "own_service.py"),
        *("--on", "docker", "--compose", project.name, "--faults", path, "--dry-run"),
    )
    assert result.returncode == 0, result.stderr
    assert project.inspect() == project.inspected_before
    assert not tool.store.exists()
    assert tool.links() == []
    # Skip the background commands (agents and log copies), and run the rest in a shell.
    lines = [line for line in result.stdout.splitlines() if not line.endswith("&")]
    (heal,) = [index for index, line in enumerate(lines) if line.endswith("  heal")]

    def shell(commands: list[str]) -> None:
        subprocess.run(["sh", "-e"], input="\n".join(commands) + "\n", text=True, check=True)

    shell(lines[:heal])
    assert [project.state(node) for node in NODES] == ["paused", "running", "exited"]
    address = project.inspected_before["n1"]["NetworkSettings"]["Networks"][
        project.network.name
    ]
    assert f"-s {address['IPAddress']}/32 -j DROP" in project.rules("n2")
    shell(lines[heal:])
    project.assert_as_before("n3")


def test_a_dry_run_prints_the_creation_and_removal_of_each_object(
    client: Any, tool: DockerTool
) -> None:
    arguments = "run register --on docker --nodes 3 --seed 1 --time-limit 30 --nemesis all"
    arguments += " --option rotation=turns"
    completed = tool.call(*arguments.split(), "--option", "memory=256m", "--dry-run", "--json")
    assert completed.returncode == 0, completed.stderr
    result = json.loads(completed.stdout)
    assert result["spec"]["seed"] == 1
    commands: dict[str, list[str]] = {}
    for line in result["commands"]:
        first = line.split()
        if first[0] == "docker":
            key = " ".join(first[1 : 3 if first[1] in ("network", "volume") else 2])
            commands.setdefault(key, []).append(line)
    for make, remove in (
        ("create", "rm"),
        ("volume create", "volume rm"),
        ("network create", "network rm"),
    ):
        names = [line.split()[-1] for line in commands[remove]]
        assert len(commands[make]) == len(names) == (1 if "network" in make else 3)
        assert all(any(f" {name}" in line for line in commands[make]) for name in names)
    assert all("--memory 268435456" in line for line in commands["create"])
    assert len(commands["pause"]) == len(commands["unpause"])
    filters = {"label": "splitbrain.run=dry-run"}
    assert (
        client.api.networks(filters=filters)
        == client.api.containers(all=True, filters=filters)
        == []
    )
    assert not client.api.volumes(filters=filters)["Volumes"]
    assert not tool.store.exists()
    assert tool.links() == []
