"""The command that starts an agent in a container's network namespace.

It runs on this machine, or in a helper container.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Mapping
from pathlib import Path

from splitbrain.substrates.packets.client import AGENT_ARGV, netns_prefix


def agents_on_host(packets: str) -> bool:
    """Whether agents run on this machine, which needs root; ``packets`` is the option of that name."""
    return packets != "container" and os.geteuid() == 0 and shutil.which("nsenter") is not None


def agent_argv(
    container: str, pid: int, *, image: str, container_labels: Mapping[str, str]
) -> tuple[str, ...]:
    """The command that runs an agent in the network namespace of a container.

    Args:
        container: its id.
        pid: the pid of its first process on this machine.
        image: the image of a helper container; empty: run the agent on this machine.
        container_labels: labels of the helper container.
    """
    if not image:
        return (*netns_prefix(pid), *AGENT_ARGV)
    return (
        *("docker", "run", "--rm", "-i", f"--network=container:{container}"),
        *("--cap-add=NET_ADMIN", "--cap-add=NET_RAW", "--user=0"),
        *(f"--label={name}={value}" for name, value in container_labels.items()),
        *("--entrypoint=python3", image, "-m", "splitbrain.substrates.agent"),
    )


def why_foreign(container: str, pid: int) -> str:
    """Why a process of this machine does not belong to the container; empty if it does, or is gone.

    The pid comes from the engine.  If that runs on another machine, or in another pid namespace,
    the same pid here is another process, and a packet rule in its namespace might cut off this
    machine.
    """
    try:
        is_container_process = container in Path(f"/proc/{pid}/cgroup").read_text(
            encoding="utf-8"
        )
        with contextlib.suppress(
            PermissionError
        ):  # without root, no rules are made from this machine
            is_container_process = is_container_process and not os.path.samefile(
                f"/proc/{pid}/ns/net", "/proc/self/ns/net"
            )
    except OSError:
        return ""
    if is_container_process:
        return ""
    return (
        f"process {pid} of this machine does not belong to container {container[:12]}: splitbrain must "
        "run on the same machine as the Docker engine, and see its processes"
    )
