"""The user's SSH configuration is honored, including jump hosts, Include and proxy commands."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.errors import HostError
from splitbrain.substrates.ssh.access import Access
from splitbrain.substrates.ssh.connection import login_of
from splitbrain.substrates.ssh.hosts import parse_entry

SSHD = shutil.which("sshd") or "/usr/sbin/sshd"
pytestmark = pytest.mark.processes
needs_ssh = pytest.mark.skipif(not shutil.which("ssh"), reason="apt install openssh-client")


def run(*argv: object, **environment: str) -> str:
    return subprocess.run(
        [str(word) for word in argv],
        check=True, capture_output=True, text=True, env={**os.environ, **environment},
    ).stdout  # fmt: skip


class Server:
    """A loopback SSH server that accepts one key for the current user."""

    def __init__(self, directory: Path, key: Path) -> None:
        directory.mkdir()
        with socket.create_server(("127.0.0.1", 0)) as sock:
            self.port = sock.getsockname()[1]
        self.log = directory / "log"
        run("ssh-keygen", "-qt", "ed25519", "-N", "", "-f", directory / "host")
        self.known_host = f"[127.0.0.1]:{self.port} {(directory / 'host.pub').read_text()}"
        (directory / "config").write_text(
            f"ListenAddress 127.0.0.1:{self.port}\nHostKey {directory}/host\nPidFile none\n"
            f"AuthorizedKeysFile {key}.pub\nStrictModes no\nPermitRootLogin yes\nUsePAM no\n"
        )
        self.process = subprocess.Popen(
            [SSHD, "-D", "-f", directory / "config", "-E", self.log]
        )
        for _ in range(500):
            if self.log.exists() and "Server listening" in self.log.read_text():
                return
            time.sleep(0.02)
        raise AssertionError(f"{SSHD} did not start: {self.log.read_text()}")

    def logins(self) -> int:
        return self.log.read_text().count("Accepted publickey")


class Lab:
    """Three servers: two jump hosts and the destination. The first one's key has a passphrase."""

    def __init__(self, directory: Path) -> None:
        self.encrypted_key, plain_key = directory / "locked", directory / "plain"
        run("ssh-keygen", "-qt", "ed25519", "-N", "secret", "-f", self.encrypted_key)
        run("ssh-keygen", "-qt", "ed25519", "-N", "", "-f", plain_key)
        keys = {"first": self.encrypted_key, "second": plain_key, "behind": plain_key}
        self.servers = {name: Server(directory / name, key) for name, key in keys.items()}
        first, second, behind = (server.port for server in self.servers.values())
        (directory / "known_127.0.0.1").write_text(
            "".join(s.known_host for s in self.servers.values())
        )
        (directory / "lab.conf").write_text(
            f"Host first\n Port {first}\n ProxyJump none\n IdentityFile {self.encrypted_key}\n"
            f"Host second\n Port {second}\n"
            f"Host behind\n Port {behind}\n ProxyJump first,second\n"
            f"Match originalhost straight\n Port {behind}\n ProxyJump none\n"
        )
        self.config = directory / "config"
        self.config.write_text(
            f"Include {directory}/*.conf\n"
            f"Host *\n HostName 127.0.0.1\n ProxyJump first\n IdentityFile {plain_key}\n"
            f" UserKnownHostsFile {directory}/none {directory}/known_%h\n"
        )

    def reach(self, host: str) -> list[str]:
        """Connect to a host, and return the names of the servers that were logged in to."""

        async def connect() -> int:
            login = login_of(parse_entry(host, "test"), str(self.config))
            access = await Access.open(login, python=sys.executable, sudo=False)
            await access.close()
            return access.facts.ssh_port

        logins = {name: server.logins() for name, server in self.servers.items()}
        assert asyncio.run(connect()) == self.servers["behind"].port
        return [name for name, server in self.servers.items() if server.logins() > logins[name]]

    def close(self) -> None:
        for server in self.servers.values():
            server.process.terminate()
            server.process.wait()


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Lab]:
    if not Path(SSHD).exists():
        pytest.skip("no SSH server is installed (apt-get install openssh-server)")
    Path("/run/sshd").mkdir(exist_ok=True)
    variables = dict(re.findall(r"(\w+)=([^;]+);", run("ssh-agent", "-s")))
    monkeypatch.setenv("SSH_AUTH_SOCK", variables["SSH_AUTH_SOCK"])
    lab_servers = Lab(tmp_path)
    yield lab_servers
    lab_servers.close()
    os.kill(int(variables["SSH_AGENT_PID"]), signal.SIGTERM)


def test_hosts_are_reached_through_jump_hosts(lab: Lab, tmp_path: Path) -> None:
    assert lab.reach("straight") == ["behind"]
    with pytest.raises(
        HostError, match=r"through the jump host first,second: .*denied.*ssh-add"
    ):
        lab.reach("behind")
    (tmp_path / "ask").write_text("#!/bin/sh\necho secret\n")
    (tmp_path / "ask").chmod(0o700)
    run(
        "ssh-add",
        lab.encrypted_key,
        SSH_ASKPASS=str(tmp_path / "ask"),
        SSH_ASKPASS_REQUIRE="force",
    )
    assert lab.reach("behind") == ["first", "second", "behind"]
    assert lab.reach(f"127.0.0.1:{lab.servers['behind'].port}") == ["first", "behind"]


@needs_ssh
def test_a_malformed_configuration_is_reported(tmp_path: Path) -> None:
    (tmp_path / "config").write_text("ProxyJumpp a\n")
    with pytest.raises(HostError, match="line 1: Bad configuration option: proxyjumpp"):
        login_of(parse_entry("n1", "test"), str(tmp_path / "config"))


@needs_ssh
def test_proxy_command_tokens_are_expanded(tmp_path: Path) -> None:
    (tmp_path / "config").write_text("HostName %h.lab\nProxyCommand go %n %h %p %r %%h\n")
    login = login_of(parse_entry("me@n1:7", "test"), str(tmp_path / "config"))
    assert login.proxy == "go n1 n1.lab 7 me %h"


def test_include_and_proxyjump_are_rejected_without_openssh(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    (tmp_path / "config").write_text("Host n1\n User me\n")
    assert login_of(parse_entry("n1", "test"), str(tmp_path / "config")).user == "me"
    for line in ("Include other", "ProxyJump a"):
        (tmp_path / "config").write_text(f"{line}\n")
        with pytest.raises(HostError, match="apt-get install openssh-client"):
            login_of(parse_entry("n1", "test"), str(tmp_path / "config"))
