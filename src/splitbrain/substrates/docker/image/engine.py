"""Connecting to the Docker engine, and converting its errors to one-line messages."""

from __future__ import annotations

import contextlib
import gc
import os
import warnings
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from splitbrain.env.install_hints import missing_package
from splitbrain.errors import HostError

if TYPE_CHECKING:
    from docker import DockerClient

_DEFAULT_URL = "unix:///var/run/docker.sock"
_TIMEOUT_S = 120
_CONNECT_TIMEOUT_S = 15
"""The timeout for the first call. It is short, so that a hung engine is detected quickly."""


def connect() -> DockerClient:
    """Connect to the Docker engine set in the environment. The caller must close the client.

    Raises:
        HostError: Docker is unreachable, or the user has no permission to use it.
    """
    try:
        import docker
    except ImportError:
        raise HostError(missing_package("docker", "splitbrain[docker]")) from None
    url = os.environ.get("DOCKER_HOST") or _DEFAULT_URL
    with warnings.catch_warnings():
        # The docker package leaks its socket when a connection attempt fails.
        warnings.simplefilter("ignore", ResourceWarning)
        try:
            # This connects immediately, to query the API version.
            client = docker.from_env(timeout=_CONNECT_TIMEOUT_S)
            client.api.timeout = _TIMEOUT_S
        except Exception as error:  # noqa: BLE001 - ssh:// URLs raise many exception types
            problem = _unreachable(url, error)
        else:
            return client
        gc.collect()
    raise HostError(problem)


def _unreachable(url: str, error: BaseException) -> str:
    if "Permission denied" in str(error):
        return (
            f"no permission to use the Docker engine at {url}. Add your user to the docker "
            "group (usermod -aG docker USER) and log in again, or run as root"
        )
    usual = ("No such file", "Connection refused")
    detail = "" if any(word in str(error) for word in usual) else f" ({reason(error)})"
    return (
        f"cannot connect to the Docker engine at {url}{detail}. Start it (systemctl start "
        "docker), or set DOCKER_HOST to the address of a running engine"
    )


@contextlib.contextmanager
def engine_errors(action: str) -> Iterator[None]:
    """Convert Docker and connection errors to a one-line message that starts with ``action``.

    Raises:
        HostError: in place of any error from the docker package.
    """
    import requests

    import docker

    try:
        yield
    except (docker.errors.DockerException, requests.exceptions.RequestException) as error:
        raise HostError(f"{action}: {reason(error)}") from error


def reason(error: Any) -> str:
    """Return Docker's error message as one line."""
    explanation = getattr(error, "explanation", None) or str(error)
    if isinstance(explanation, bytes):
        explanation = explanation.decode(errors="replace")
    return " ".join(str(explanation).split())
