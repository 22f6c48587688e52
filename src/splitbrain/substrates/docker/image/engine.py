"""Connect to the Docker engine, and turn its errors into one line each."""

from __future__ import annotations

import contextlib
import gc
import os
import warnings
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from splitbrain.errors import HostError

if TYPE_CHECKING:
    from docker import DockerClient

_DEFAULT_URL = "unix:///var/run/docker.sock"
_TIMEOUT_S = 120
_CONNECT_TIMEOUT_S = 15
"""The timeout of the first call; it is short in case the engine hangs."""


def connect() -> DockerClient:
    """A client of the engine that the environment names; the caller must close it.

    Raises:
        HostError: no engine answers, or we have no permission to use it.
    """
    try:
        import docker
    except ImportError:
        raise HostError(
            "the Python package docker is missing: pip install 'splitbrain[docker]'"
        ) from None
    url = os.environ.get("DOCKER_HOST") or _DEFAULT_URL
    with warnings.catch_warnings():
        # If it cannot connect, the package does not close its socket.
        warnings.simplefilter("ignore", ResourceWarning)
        try:
            # This already asks for the API version.
            client = docker.from_env(timeout=_CONNECT_TIMEOUT_S)
            client.api.timeout = _TIMEOUT_S
        except Exception as error:  # noqa: BLE001 - over ssh:// each layer has errors of its own
            problem = _unreachable(url, error)
        else:
            return client
        gc.collect()
    raise HostError(problem)


def _unreachable(url: str, error: BaseException) -> str:
    if "Permission denied" in str(error):
        return (
            f"no permission to use the Docker engine at {url}: join the group docker "
            "(usermod -aG docker USER, then log in anew), or run as root"
        )
    usual = ("No such file", "Connection refused")
    detail = "" if any(word in str(error) for word in usual) else f" ({reason(error)})"
    return (
        f"no Docker engine answers at {url}{detail}: start it (systemctl start docker), "
        "or set DOCKER_HOST to where one runs"
    )


@contextlib.contextmanager
def engine_errors(action: str) -> Iterator[None]:
    """Turn errors of the engine, or of the connection, into one line that begins with ``action``.

    Raises:
        HostError: in place of every error of the docker package.
    """
    import requests

    import docker

    try:
        yield
    except (docker.errors.DockerException, requests.exceptions.RequestException) as error:
        raise HostError(f"{action}: {reason(error)}") from error


def reason(error: Any) -> str:
    """The engine's message on one line."""
    explanation = getattr(error, "explanation", None) or str(error)
    if isinstance(explanation, bytes):
        explanation = explanation.decode(errors="replace")
    return " ".join(str(explanation).split())
