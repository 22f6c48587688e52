"""Undo what a run did in Docker: remove what it created, and restore the containers that it borrowed.

Objects that it created have the run's label; containers that it borrowed are in the journal.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import docker.errors
import requests.exceptions

import docker
from splitbrain.substrates.docker.borrowed import Borrowed, borrowed_by_engine, give_back
from splitbrain.substrates.docker.engine import RUN, labels
from splitbrain.substrates.docker.image.engine import reason
from splitbrain.substrates.docker.node import agent_argv, why_foreign
from splitbrain.substrates.journal import Act

_AGENT_S = 30
_FAILURES = (docker.errors.DockerException, requests.exceptions.RequestException)


def remove_labelled(label: str, url: str = "") -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Remove the containers, networks and volumes that carry the label, running or not.

    Args:
        label: the run's label.
        url: the engine's address from the journal; empty: the default.

    Returns:
        What was removed, and what could not be: each in a few words.
    """
    removed: list[str] = []
    left: list[str] = []
    try:
        client = _connect(url)
    except _FAILURES as error:
        return (), (f"Docker objects of run {label}: no engine answers: {reason(error)}",)
    filters = {"label": f"{RUN}={label}"}

    def remove(kind: str, name: str, remove_object: Callable[[], Any]) -> None:
        try:
            remove_object()
            removed.append(f"{kind} {name}")
        except docker.errors.NotFound:
            return
        except _FAILURES as error:
            left.append(f"{kind} {name} of run {label}: {reason(error)}")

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
    except _FAILURES as error:
        left.append(f"Docker objects of run {label}: {reason(error)}")
    finally:
        client.close()
    return tuple(removed), tuple(left)


def return_borrowed(label: str, acts: Iterable[Act]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Restore the state and the links of each container that a run borrowed.

    Returns:
        What was done, and what could not be: each in a few words.
    """
    returned: list[str] = []
    left: list[str] = []
    for url, containers in borrowed_by_engine(acts).items():
        try:
            client = _connect(url)
        except _FAILURES as error:
            names = ", ".join(borrowed.name for borrowed in containers)
            left.append(
                f"containers {names} of run {label}: no engine answers: {reason(error)}"
            )
            continue
        for borrowed in containers:
            try:
                actions = give_back(client, borrowed)
                problem = _remove_stale_rules(client, borrowed, label)
            except _FAILURES as error:
                actions, problem = (), reason(error)
            if actions:
                returned.append(f"container {borrowed.name}: {' and '.join(actions)}")
            if problem:
                left.append(f"container {borrowed.name} of run {label}: {problem}")
        client.close()
    return tuple(returned), tuple(left)


def _remove_stale_rules(client: Any, borrowed: Borrowed, label: str) -> str:
    """Start an agent, which removes the rules of a dead one; returns the problem, if there is one."""
    try:
        state = client.inspect_container(borrowed.container)["State"]
    except docker.errors.NotFound:
        return ""
    if not state["Running"]:
        return ""
    if problem := why_foreign(borrowed.container, int(state["Pid"])):
        return problem
    argv = agent_argv(
        borrowed.container,
        int(state["Pid"]),
        image=borrowed.image,
        container_labels=labels(label),
    )
    try:
        result = subprocess.run(
            argv,
            input=b'{"n":1,"verb":"hello"}\n',
            capture_output=True,
            timeout=_AGENT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"its links cannot be looked at: {error}"
    if b'"ok"' in result.stdout:
        return ""
    error_lines = (result.stderr or result.stdout).decode(errors="replace").strip().splitlines()
    return (
        "its links cannot be looked at: "
        f"{error_lines[-1] if error_lines else 'no agent starts there'}"
    )


def _connect(url: str) -> Any:
    """The low-level client of an engine that answers."""
    environment = {**os.environ, "DOCKER_HOST": url} if url else dict(os.environ)
    client = docker.DockerClient.from_env(environment=environment).api
    client.ping()
    return client
