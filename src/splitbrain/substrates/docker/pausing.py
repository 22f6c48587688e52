"""Pauses and resumes containers, with retries.

Docker updates its record of a container when it handles a request, and again when containerd's
event arrives. A late event restores an earlier state until the next one arrives, and meanwhile Docker
rejects a request with "is not paused" or "is already paused". On a busy machine, it also gives up
freezing a container after a few milliseconds.
"""

from __future__ import annotations

from collections.abc import Callable
from time import sleep
from typing import Any, Final

import docker.errors

_RETRY_S: Final = (0.05, 0.2, 0.5, 1.0)


def pause(api: Any, container: str) -> None:
    _retry(api.pause, api, container)


def unpause(api: Any, container: str) -> None:
    _retry(api.unpause, api, container)


def _retry(request: Callable[[str], None], api: Any, container: str) -> None:
    for wait_s in _RETRY_S:
        try:
            return request(container)
        except docker.errors.APIError:
            if not api.inspect_container(container)["State"]["Running"]:
                raise
        sleep(wait_s)
    return request(container)
