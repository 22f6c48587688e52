"""The options of ``--on ssh``."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.substrates.packets.testbed import PortOptions
from splitbrain.substrates.ssh.hosts import Entry, refuse_unowned, split_hosts


class SshOptions(PortOptions, owner="ssh"):
    hosts: str = option(
        "",
        "The hosts, in the form that --node and --hosts produce: 'n1=user@host own=yes; n2=...'.",
    )
    remote_dir: str = option(
        "",
        "Directory on the hosts in which the run's directory is created.  The default is /tmp.",
    )

    def validate(self, spec: TestSpec) -> None:
        self.hosts_of(spec.nodes)
        remote_dir = self.remote_dir
        if remote_dir and not (remote_dir.startswith("/") and 1 < len(remote_dir) <= 60):
            raise RequestError(
                f"option remote-dir={remote_dir!r}: choose an absolute path of at most 60 bytes, "
                "because paths of unix sockets must be short"
            )
        if self.port == 0:
            raise RequestError("option port=0: choose one from 1 to 65535")

    def hosts_of(self, nodes: Sequence[str]) -> tuple[Entry, ...]:
        """The host of each node.

        Raises:
            RequestError: a host is missing or malformed, or the user has not confirmed owning it.
        """
        if not self.hosts.strip():
            raise RequestError(
                "--on ssh needs hosts: name each with --node HOST, or list them in a file for "
                "--hosts FILE"
            )
        hosts = split_hosts(self.hosts)
        refuse_unowned(hosts)
        by_name = {entry.name: entry for entry in hosts}
        if missing := [name for name in nodes if name not in by_name]:
            raise RequestError(
                f"option hosts has no host for the node {missing[0]}: it names "
                f"{', '.join(by_name)}, and the test has {', '.join(nodes)}"
            )
        return tuple(by_name[name] for name in nodes)
