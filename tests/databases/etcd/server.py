"""Starts a single etcd member on the loopback interface."""

from __future__ import annotations

import contextlib
import socket
import ssl
import subprocess
from http.client import HTTPConnection, HTTPSConnection

from splitbrain.substrates.tools.procfs import find_program
from tests.commands.conftest import wait_for

ETCD = find_program("etcd")
MISSING = "etcd is not installed: apt install etcd-server"


def free_address():
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{sock.getsockname()[1]}"


def is_healthy(address, cert):
    if cert:
        connection = HTTPSConnection(address, context=ssl.create_default_context(cafile=cert))
    else:
        connection = HTTPConnection(address)
    with contextlib.suppress(OSError), contextlib.closing(connection):
        connection.request("GET", "/health")
        return b"true" in connection.getresponse().read()


@contextlib.contextmanager
def etcd(data_dir, *flags, cert=None, key=None):
    """Yield the member's client address once it is ready."""
    address, peer = free_address(), f"http://{free_address()}"
    client = f"http://{address}"
    if cert:
        client = f"https://{address}"
        flags += ("--cert-file", str(cert), "--key-file", str(key))
    argv = [
        ETCD, "--data-dir", str(data_dir), "--name", "one", "--initial-cluster", f"one={peer}",
        "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
        "--listen-client-urls", client, "--advertise-client-urls", client, *flags,
    ]  # fmt: skip
    child = subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        wait_for(lambda: is_healthy(address, cert), "etcd to start")
        yield address
    finally:
        child.kill()
        child.wait()
