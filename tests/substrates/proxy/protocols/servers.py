"""Starts the real servers that the parsers are tested against."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence

from tests.commands.conftest import wait_for


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextlib.contextmanager
def running(
    argv: Sequence[str], connect: Callable, environment: Mapping[str, str] | None = None
) -> Iterator[None]:
    """Run a server. It is ready when ``connect`` returns a connection."""

    def is_ready() -> bool:
        assert child.poll() is None, "the server has exited"
        with contextlib.suppress(Exception):
            connect().close()
            return True
        return False

    variables = {**os.environ, **(environment or {})}
    with subprocess.Popen(argv, env=variables, stdout=subprocess.DEVNULL) as child:
        try:
            wait_for(is_ready, "the server", 200)
            yield
        finally:
            child.terminate()
