"""A container of splitbrain that sets up its own network namespace, and hands out its sockets.

A socket stays in the namespace in which it was created, so this machine needs no privileges to use it.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

_PROGRAM: Final = """
import json, os, signal, socket, subprocess
setup = json.load(open("/handover/setup.json"))

def restore(name, rules):
    commands = ([f"{name}{kind}-restore", "--noflush"] for kind in ("", "-legacy"))
    return any(subprocess.run(argv, input=rules, text=True).returncode == 0 for argv in commands)

def ipv6_devices():
    exists = os.path.exists("/proc/net/if_inet6")
    return open("/proc/net/if_inet6").read().split()[5::6] if exists else []

if not restore("iptables", setup["rules"]):
    raise SystemExit("cannot add firewall rules")
if setup["ipv6_rules"] and ipv6_devices():
    if restore("ip6tables", setup["ipv6_rules"]):
        subprocess.run("ip -6 route add default dev lo".split())
    elif set(ipv6_devices()) != {"lo"}:
        raise SystemExit("cannot add firewall rules for IPv6")
subprocess.run(["ip", "-batch", "-"], input=setup["commands"], text=True, check=True)
server = socket.create_server("/handover/new", family=socket.AF_UNIX)
os.chmod("/handover/new", 0o666)
os.rename("/handover/new", "/handover/socket")
while True:
    with server.accept()[0] as peer, socket.socket(*setup["kind"]) as created:
        if setup["greeting"]:
            created.send(bytes.fromhex(setup["greeting"]))
        socket.send_fds(peer, [b"."], [created.fileno()])
"""
COMMAND: Final = ("python3", "-ISc", _PROGRAM)


class NetworkNamespace:
    """The files through which this machine controls such a container.

    Args:
        directory: a new directory, inside one that only this user can enter.

    Attributes:
        socket: appears when the namespace is ready. Each connection to it receives a new socket.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self._directory = directory
        self.socket = directory / "socket"

    def prepare(
        self,
        commands: Sequence[str],
        rules: str,
        *,
        ipv6_rules: str = "",
        kind: Sequence[int] = (),
        greeting: bytes = b"",
    ) -> dict[str, Any]:
        """Write the setup, and return the container's ``HostConfig``.

        Args:
            commands: the arguments of each ``ip`` command.
            rules: the input of ``iptables-restore``.
            kind: the family, type and protocol of the sockets. The default is TCP.
            greeting: is sent on each new socket, with the container's privileges.
        """
        setup = {
            "commands": "".join(f"{command}\n" for command in commands),
            "rules": rules,
            "ipv6_rules": ipv6_rules,
            "kind": kind,
            "greeting": greeting.hex(),
        }
        (self._directory / "setup.json").write_text(json.dumps(setup))
        return {"CapAdd": ["NET_ADMIN", "NET_RAW"], "Binds": [f"{self._directory}:/handover:z"]}

    def new_socket(self) -> socket.socket:
        with socket.socket(socket.AF_UNIX) as handover:
            handover.settimeout(30.0)
            handover.connect(str(self.socket))
            _, (descriptor,), _, _ = socket.recv_fds(handover, 1, 1)
        return socket.socket(fileno=descriptor)
