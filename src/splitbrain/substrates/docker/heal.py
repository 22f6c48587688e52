"""Docker cleanup: removes the objects that a run created, and restores borrowed containers.

Created objects are found by the run's label. Borrowed containers are listed in the journal.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import docker.errors
import requests.exceptions

import docker
from splitbrain.substrates.clocks.client import RELEASE_S
from splitbrain.substrates.docker import pausing
from splitbrain.substrates.docker.borrowed import (
    Borrowed,
    borrowed_by_engine,
    restore_container,
)
from splitbrain.substrates.docker.engine import RUN, labels
from splitbrain.substrates.docker.image.engine import reason
from splitbrain.substrates.docker.node import agent_argv, clock_agent_argv, pid_mismatch
from splitbrain.substrates.journal import Act

_AGENT_S = 30
_FAILURES = (docker.errors.DockerException, requests.exceptions.RequestException)


def _remedy(error: Exception) -> str:
    if "Permission denied" in reason(error):  # the client library hides the errno
        return "Give this user access to Docker's socket"
    return "Start Docker"


def remove_labelled(label: str, url: str = "") -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Remove all containers, networks, volumes and images with the label, even running ones.

    Args:
        label: the run's label.
        url: the engine's URL from the journal, or empty for the default engine.

    Returns:
        Short descriptions of the objects that were removed, and of the failures.
    """
    removed: list[str] = []
    left: list[str] = []
    try:
        client = _connect(url)
    except _FAILURES as error:
        problem = (
            f"cannot remove the Docker objects of run {label}: Docker is unreachable "
            f"({reason(error)}). {_remedy(error)}, then run splitbrain heal again"
        )
        return (), (problem,)
    filters = {"label": f"{RUN}={label}"}

    def remove(kind: str, name: str, remove_object: Callable[[], Any]) -> None:
        try:
            remove_object()
            removed.append(f"{kind} {name}")
        except docker.errors.NotFound:
            return
        except _FAILURES as error:
            left.append(f"cannot remove {kind} {name} of run {label}: {reason(error)}")

    try:
        for entry in client.containers(all=True, filters=filters):
            remove(
                "container",
                entry["Names"][0].lstrip("/"),
                partial(client.remove_container, entry["Id"], force=True, v=True),
            )
        for entry in client.networks(filters=filters):
            remove("network", entry["Name"], partial(client.remove_network, entry["Id"]))
        for entry in client.volumes(filters=filters)["Volumes"] or ():
            remove(
                "volume",
                entry["Name"],
                partial(client.remove_volume, entry["Name"], force=True),
            )
        for entry in client.images(
            filters=filters
        ):  # the newest, which has no children, is first
            for name in set(entry["RepoTags"] or ()) - {"<none>:<none>"} or [entry["Id"]]:
                remove("image", name, partial(client.remove_image, name))
    except _FAILURES as error:
        left.append(f"cannot list the Docker objects of run {label}: {reason(error)}")
    finally:
        client.close()
    return tuple(removed), tuple(left)


def restore_borrowed(
    label: str, acts: Iterable[Act]
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Restore the state, clocks and network links of each container that a run borrowed.

    Returns:
        Short descriptions of the steps taken, and of the failures.
    """
    returned: list[str] = []
    left: list[str] = []
    for url, containers in borrowed_by_engine(acts).items():
        try:
            client = _connect(url)
        except _FAILURES as error:
            names = ", ".join(borrowed.name for borrowed in containers)
            left.append(
                f"cannot restore containers {names} of run {label}: Docker is unreachable "
                f"({reason(error)}). {_remedy(error)}, then run splitbrain heal again"
            )
            continue
        for borrowed in containers:
            try:
                actions, problem = _restore_clocks(client, borrowed, label)
                actions += restore_container(client, borrowed)
                problem = _remove_stale_rules(client, borrowed, label) or problem
            except _FAILURES as error:
                actions, problem = (), reason(error)
            if actions:
                returned.append(f"container {borrowed.name}: {' and '.join(actions)}")
            if problem:
                left.append(
                    f"cannot restore container {borrowed.name} of run {label}: {problem}"
                )
        client.close()
    return tuple(returned), tuple(left)


def _remove_stale_rules(client: Any, borrowed: Borrowed, label: str) -> str:
    """Start a new agent, which removes a dead agent's rules. Return an error message or ""."""
    try:
        state = client.inspect_container(borrowed.container)["State"]
    except docker.errors.NotFound:
        return ""
    if not state["Running"]:
        return ""
    if problem := pid_mismatch(borrowed.container, int(state["Pid"])):
        return problem
    argv = agent_argv(
        borrowed.container,
        int(state["Pid"]),
        image=borrowed.image,
        container_labels=labels(label),
    )
    problem = _run_agent(argv, {"verb": "hello"}, _AGENT_S)
    return problem and f"cannot check for leftover firewall rules: {problem}"


def _restore_clocks(client: Any, borrowed: Borrowed, label: str) -> tuple[tuple[str, ...], str]:
    """Remove the patch of a clock agent that died. Return the steps taken, and an error or ""."""
    if not borrowed.has_patched_clocks:
        return (), ""
    try:
        state = client.inspect_container(borrowed.container)["State"]
    except docker.errors.NotFound:
        return (), ""
    if not state["Running"]:
        return (), ""
    if problem := pid_mismatch(borrowed.container, int(state["Pid"])):
        return (), problem
    if state["Paused"]:  # frozen processes cannot be traced
        pausing.unpause(client, borrowed.container)
    try:
        argv = clock_agent_argv(image=borrowed.image, container_labels=labels(label))
        request = {"verb": "restore", "container": borrowed.container}
        problem = _run_agent(argv, request, RELEASE_S)
    finally:
        if state["Paused"]:
            pausing.pause(client, borrowed.container)
    return (
        ((), f"cannot restore its clocks: {problem}")
        if problem
        else (("clocks corrected",), "")
    )


def _run_agent(argv: Sequence[str], request: Mapping[str, str], timeout_s: float) -> str:
    """Send one request to a new agent, and return an error message or ""."""
    line = json.dumps({"n": 1, **request}).encode() + b"\n"
    try:
        result = subprocess.run(
            argv, input=line, capture_output=True, timeout=timeout_s, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)
    if b'"ok"' in result.stdout:
        return ""
    error_lines = (result.stderr or result.stdout).decode(errors="replace").strip().splitlines()
    return error_lines[-1] if error_lines else "the agent did not start"


def _connect(url: str) -> Any:
    """Return a low-level Docker client, after checking that the engine responds."""
    environment = {**os.environ, "DOCKER_HOST": url} if url else dict(os.environ)
    client = docker.DockerClient.from_env(environment=environment).api
    client.ping()
    return client
