"""The only path from the machine into the cluster: a port on 127.0.0.1 for the API server."""

import os
import signal
import socket
import sys

from .container import Container
from .credentials import copy_kubeconfig


class Forwarder:
    """A process that runs until it is killed or the cluster stops. ``kubeconfig`` uses it."""

    def __init__(self, container: Container) -> None:
        directory, owner = container.directory, str(container.pid())
        program = [sys.executable, "-IS", str(directory / "inside/forward.py"), owner]
        log_flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port = listener.getsockname()[1]
            self.pid = os.posix_spawnp(
                "nsenter",
                ["nsenter", "--net", "--target", owner, *program],
                {},
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, listener.fileno(), 0),
                    (os.POSIX_SPAWN_OPEN, 1, directory / "logs/forwarders", log_flags, 0o600),
                    (os.POSIX_SPAWN_DUP2, 1, 2),
                ],
                setsid=True,
            )
        self._is_killed = False
        self.kubeconfig = directory / f"pki/port-{self.port}.conf"
        server = f"https://127.0.0.1:{self.port}"
        copy_kubeconfig(directory / "pki/admin.conf", self.kubeconfig, server=server)

    def freeze(self) -> None:
        """Stop forwarding, and leave the connections open."""
        os.kill(self.pid, signal.SIGSTOP)

    def thaw(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def kill(self) -> None:
        """Close the connections and the port."""
        if not self._is_killed:
            self._is_killed = True
            os.kill(self.pid, signal.SIGKILL)
            os.waitpid(self.pid, 0)

    def __enter__(self) -> "Forwarder":
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
