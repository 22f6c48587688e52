"""The options of ``--on ssh``: pure parsing."""

from __future__ import annotations

import msgspec

from splitbrain.contracts.option import Option
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.substrates.real.testbed import KEEP_DATA, bool_option
from splitbrain.substrates.ssh.hosts import Entry, refuse_unowned, split_hosts

_PORT = 20160

OPTIONS = {
    "keep-data": KEEP_DATA,
    "hosts": Option(
        words="ssh: the hosts, as --node and --hosts write them: 'n1=user@host own=yes; n2=...'"
    ),
    "remote-dir": Option(
        words="ssh: parent of the run's directory on the hosts (default: in /tmp)"
    ),
}


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The options for the hosts of a test.

    Attributes:
        hosts: ``hosts=...``: one for each node, in the spec's order.
        remote_dir: ``remote-dir=DIR``: the parent of the run's directory on the hosts; empty: in /tmp.
        port: ``port=20160``: the port of every node.
        keep_data: ``keep-data=true``: copy the nodes' data into the run directory at the end.
    """

    hosts: tuple[Entry, ...]
    remote_dir: str = ""
    port: int = _PORT
    keep_data: bool = False

    @classmethod
    def from_spec(cls, spec: TestSpec) -> Options:
        """Read and check the options of a test.

        Raises:
            RequestError: one is malformed, or the user has not confirmed that a host may be used.
        """
        text = str(spec.options.get("hosts", ""))
        if not text.strip():
            raise RequestError(
                "--on ssh needs hosts: name each with --node HOST, or list them in a file for "
                "--hosts FILE"
            )
        hosts = split_hosts(text)
        refuse_unowned(hosts)
        by_name = {entry.name: entry for entry in hosts}
        missing = [name for name in spec.nodes if name not in by_name]
        if missing:
            raise RequestError(
                f"option hosts has no host for the node {missing[0]}: it names "
                f"{', '.join(by_name)}, and the test has {', '.join(spec.nodes)}"
            )
        remote_dir = str(spec.options.get("remote-dir", ""))
        if remote_dir and not (remote_dir.startswith("/") and 1 < len(remote_dir) <= 60):
            raise RequestError(
                f"option remote-dir={remote_dir!r}: choose an absolute path of at most 60 bytes, "
                "because paths of unix sockets must be short"
            )
        port = spec.options.get("port", _PORT)
        if not isinstance(port, int) or not 0 < port < 65536:
            raise RequestError(f"option port={port!r}: choose one from 1 to 65535")
        return cls(
            hosts=tuple(by_name[name] for name in spec.nodes),
            remote_dir=remote_dir,
            port=port,
            keep_data=bool_option(spec, "keep-data", default=False),
        )
