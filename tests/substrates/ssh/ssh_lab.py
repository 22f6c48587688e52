"""Hosts for the ``ssh`` tests: containers with an SSH server that last for one test session."""

from __future__ import annotations

import contextlib
import hashlib
import io
import os
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

from splitbrain.errors import HostError

LABEL = "splitbrain.test"
USER = "tester"

_SERVER = """
RUN apt-get update -q && apt-get install -qy --no-install-recommends openssh-server sudo fuse3 \\
    && rm -rf /var/lib/apt/lists/* && mkdir -p /run/sshd \\
    && useradd -m -s /bin/bash tester && echo 'tester ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/tester \\
    && useradd -m -s /bin/sh guest \\
    && for user in tester guest; do \\
         mkdir -m 700 /home/$user/.ssh && chown $user:$user /home/$user/.ssh; done
CMD ["/usr/sbin/sshd", "-D", "-e"]
"""


class Lab:
    """Containers with three users: root, ``tester`` (with sudo) and ``guest`` (without sudo).

    Attributes:
        home: a home directory for the local user, which contains the key and the known hosts.
        addresses: the addresses of the hosts.
    """

    def __init__(self, home: Path, count: int) -> None:
        from splitbrain.substrates.docker.image import connect

        self.home = home
        self.client = connect()
        self.containers: list[Any] = []
        try:
            self._make_key()
            image = self._image()
            names = [f"lab{number + 1}" for number in range(count)]
            with ThreadPoolExecutor() as pool:
                futures = [pool.submit(self._start, image, name) for name in names]
                wait(futures)
                self.containers = [
                    future.result() for future in futures if not future.exception()
                ]
                for future in futures:
                    future.result()
                self.addresses = [self._address(container) for container in self.containers]
                keys = [*pool.map(self._authorize_key, self.containers)]
            hosts = zip(self.addresses, keys, strict=True)
            known_hosts = "".join(f"{address} {key}\n" for address, key in hosts)
            (self.home / ".ssh" / "known_hosts").write_text(known_hosts)
            self._wait_ready()
        except BaseException:
            self.close()
            raise

    def _make_key(self) -> None:
        directory = self.home / ".ssh"
        directory.mkdir(parents=True, mode=0o700)
        self.key = directory / "id_ed25519"
        subprocess.run(
            ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(self.key)], check=True
        )

    def _image(self) -> str:
        """Return the image's tag, building the image if it is missing or its base has changed."""
        import docker
        from splitbrain.substrates.docker.image import base
        from splitbrain.substrates.docker.image.base import Progress
        from splitbrain.substrates.wheels import cache_directory

        base_image = base.choose(self.client, None, cache_directory(), Progress(None))
        recipe = f"FROM {base_image}{_SERVER}"
        digest = hashlib.sha256((recipe + str(self.client.images.get(base_image).id)).encode())
        tag = f"splitbrain-test-sshd:{digest.hexdigest()[:12]}"
        if not self.client.images.list(tag):
            self.client.images.build(
                fileobj=io.BytesIO(recipe.encode()),
                tag=tag,
                rm=True,
                forcerm=True,
                labels={LABEL: "ssh"},
            )
        for old in self.client.images.list("splitbrain-test-sshd"):
            if tag not in old.tags:
                with contextlib.suppress(docker.errors.APIError):  # another session is using it
                    self.client.images.remove(old.id)
        return tag

    def _start(self, image: str, name: str) -> Any:
        container = self.client.containers.run(
            image,
            name=f"splitbrain-test-{os.getpid()}-{name}",
            hostname=name,
            detach=True,
            init=True,
            cap_add=["NET_ADMIN", "NET_RAW", "SYS_ADMIN"],
            devices=["/dev/fuse"],
            security_opt=["apparmor=unconfined"],
            labels={LABEL: "ssh"},
        )
        # The device inherits this machine's permissions, which may allow only root to open it.
        container.exec_run(["chmod", "666", "/dev/fuse"])
        return container

    def _address(self, container: Any) -> str:
        container.reload()
        return str(container.attrs["NetworkSettings"]["Networks"]["bridge"]["IPAddress"])

    def _authorize_key(self, container: Any) -> str:
        """Authorize the lab's key for each user, and return the host key."""
        public = self.key.with_suffix(".pub").read_text().strip()
        script = (
            f"set -e; for user in root {USER} guest; do place=$(eval echo ~$user)/.ssh; "
            f"mkdir -p -m 700 $place; echo '{public}' >$place/authorized_keys; "
            "chown -R $user $place; done; cut -d ' ' -f 1,2 /etc/ssh/ssh_host_ed25519_key.pub"
        )
        code, out = container.exec_run(["sh", "-c", script])
        assert code == 0, out
        return str(out.decode().strip())

    def _wait_ready(self) -> None:
        for address in self.addresses:
            deadline = time.monotonic() + 20
            while True:
                with contextlib.suppress(OSError), socket.create_connection((address, 22), 1):
                    break
                if time.monotonic() > deadline:
                    raise HostError(f"no SSH server at {address}")
                time.sleep(0.05)

    def hosts(self, count: int, *, settings: str = "sudo=yes own=yes") -> str:
        """Return a ``hosts`` option that uses root on the first host and sudo on the others."""
        users = ["root", *[USER] * 4]
        return "; ".join(
            f"n{n + 1}={users[n]}@{self.addresses[n]} {settings}" for n in range(count)
        )

    def run_on(self, index: int, script: str) -> str:
        """Run a shell script as root in a container, and return its output."""
        code, out = self.containers[index].exec_run(["sh", "-c", script])
        assert code == 0, out
        return str(out.decode())

    def leftovers(self) -> list[str]:
        """Return the files, iptables rules and processes that runs have left on the hosts."""
        script = (
            "ls -d /tmp/* 2>/dev/null; iptables -S | grep SPLITBRAIN; "
            "grep -lz '^SPLITBRAIN_RUN=' /proc/[0-9]*/environ 2>/dev/null | "
            "while read f; do tr '\\0' ' ' <${f%environ}cmdline; echo; done; true"
        )
        return [
            f"{container.name}: {line}"
            for index, container in enumerate(self.containers)
            for line in self.run_on(index, script).splitlines()
        ]

    def close(self) -> None:
        for container in self.containers:
            container.remove(force=True, v=True)
        self.client.close()
