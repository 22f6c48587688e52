"""The hosts of a test, their login settings, and the options for ``--on ssh``.

A hosts file has one host per line. Listing a host in the file confirms that splitbrain may use it::

    # [name=][user@]host[:port]   key=FILE  sudo=yes|no  address=IP  python=FILE  accept-new
    n1=test@10.0.0.11        key=~/.ssh/lab  sudo=yes
    n2=test@10.0.0.12:2222   key=~/.ssh/lab  sudo=yes
    10.0.0.13

Omitted settings come from ``~/.ssh/config``, the SSH agent and the default keys. ``--node HOST``
selects the entry with that name or host. If there is no such entry, HOST is used directly, which
requires ``--yes-i-own-these-hosts``.

A test stores its hosts in a single option, so that it can be rerun from its spec alone::

    hosts = "n1=test@10.0.0.11 sudo=yes own=yes; n2=test@10.0.0.12 sudo=yes own=yes"
"""

from __future__ import annotations

import ipaddress
import re
import shlex
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import msgspec

from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import MalformedFile, RequestError
from splitbrain.history.text import read_text
from splitbrain.substrates.packets.testbed import PortOptions

_DESTINATION = re.compile(
    r"(?:(?P<user>[^@\s:]+)@)?(?P<host>[A-Za-z0-9._-]+)(?::(?P<port>\d{1,5}))?"
)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,40}")
_SYNTAX = "expected [name=][user@]host[:port]"


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """One host entry.

    Attributes:
        name: the node's name. If empty, nodes are named n1, n2 and so on by position.
        host: a host name, an IPv4 address, or an alias from ``~/.ssh/config``.
        user: the login name, or empty for ssh's default.
        port: the SSH port, or 0 for ssh's default.
        key: the path of a private key. If empty, the SSH agent and the default keys are used.
        sudo: whether to use ``sudo -n`` for link faults. If None, it is used if it works.
        address: the IPv4 address that clients and other nodes use. If empty, it is that of
            ``host``.
        python: the Python interpreter on the host.
        accept_new: whether to add an unknown host key to the known hosts.
        own: whether the user has confirmed that the host may be used.
    """

    name: str = ""
    host: str
    user: str = ""
    port: int = 0
    key: str = ""
    sudo: bool | None = None
    address: str = ""
    python: str = "python3"
    accept_new: bool = False
    own: bool = False

    @property
    def destination(self) -> str:
        """The host in the form ``[user@]host[:port]``."""
        user = f"{self.user}@" if self.user else ""
        port = f":{self.port}" if self.port else ""
        return f"{user}{self.host}{port}"


def parse_entry(text: str, source: str) -> Entry:
    """Parse one host entry.

    >>> parse_entry("n1=test@10.0.0.11:2222 sudo=yes", "--node").port
    2222

    Args:
        text: a line of a hosts file, or the value of ``--node``.
        source: the file and line, or the option, for error messages.

    Raises:
        RequestError: the entry is malformed.
    """
    try:
        destination, *settings = shlex.split(text, comments=True)
    except ValueError as error:
        raise RequestError(f"{source}: {text!r}: {error or 'no host'}; {_SYNTAX}") from None
    name, equals, rest = destination.rpartition("=")
    match = _DESTINATION.fullmatch(rest)
    if match is None or (equals and not _NAME.fullmatch(name)) or name == "client":
        raise RequestError(f"{source}: invalid host {destination!r}: {_SYNTAX}")
    port = int(match["port"] or 0)
    if match["port"] and not 0 < port < 65536:
        raise RequestError(
            f"{source}: invalid port {port} in {destination!r}: expected a port from 1 to 65535"
        )
    fields: dict[str, object] = {"name": name, "host": match["host"], "port": port}
    for setting in settings:
        key, value = _parse_setting(setting, source)
        fields[key] = value
    return Entry(user=match["user"] or "", **fields)  # type: ignore[arg-type]


def _parse_setting(setting: str, source: str) -> tuple[str, object]:
    key, equals, value = setting.partition("=")
    if key == "accept-new" and value in ("", "yes", "no"):
        return "accept_new", value != "no"
    if key in ("sudo", "own") and value in ("yes", "no"):
        return key, value == "yes"
    if key in ("key", "python") and value and ";" not in value:
        return key, value
    if key == "address" and equals:
        try:
            return key, str(ipaddress.IPv4Address(value))
        except ValueError:
            raise RequestError(f"{source}: address={value} is not an IPv4 address") from None
    raise RequestError(
        f"{source}: unknown setting {setting!r}: expected key=FILE, sudo=yes|no, address=IP, "
        "python=FILE or accept-new"
    )


def split_hosts(text: str) -> tuple[Entry, ...]:
    """Parse the ``hosts`` option into entries with unique names.

    >>> [entry.name for entry in split_hosts("10.0.0.1; b=10.0.0.2; 10.0.0.3")]
    ['n1', 'b', 'n3']

    Raises:
        RequestError: an entry is malformed, or two entries have the same host or name.
    """
    entries = [
        parse_entry(part, "option hosts") for part in re.split("[;\n]", text) if part.strip()
    ]
    named = tuple(
        msgspec.structs.replace(entry, name=entry.name or f"n{number}")
        for number, entry in enumerate(entries, 1)
    )
    for kind, values in (
        ("name", [entry.name for entry in named]),
        ("host", [f"{entry.host}:{entry.port}" for entry in named]),
    ):
        duplicates = sorted({value for value in values if values.count(value) > 1})
        if duplicates:
            raise RequestError(
                f"the {kind} {duplicates[0].removesuffix(':0')} is listed twice. Each node "
                "needs a unique name. It also needs its own host, because network faults are "
                "applied by IP address"
            )
    return named


def join_hosts(entries: Iterable[Entry]) -> str:
    """Format entries as the value of the ``hosts`` option.

    >>> text = join_hosts([parse_entry("a=u@h:1 sudo=no accept-new own=yes", "here")])
    >>> text, join_hosts(split_hosts(text)) == text
    ('a=u@h:1 sudo=no accept-new own=yes', True)
    """
    return "; ".join(_line(entry) for entry in entries)


def _line(entry: Entry) -> str:
    settings = [f"{entry.name}={entry.destination}" if entry.name else entry.destination]
    if entry.key:
        settings.append(f"key={entry.key}")
    if entry.sudo is not None:
        settings.append(f"sudo={'yes' if entry.sudo else 'no'}")
    if entry.address:
        settings.append(f"address={entry.address}")
    if entry.python != "python3":
        settings.append(f"python={entry.python}")
    settings += ["accept-new"] if entry.accept_new else []
    settings += ["own=yes"] if entry.own else []
    return shlex.join(settings)


def choose_hosts(nodes: Sequence[str], file: str | None, *, own: bool) -> str:
    """Build the ``hosts`` option from command-line arguments.

    Args:
        nodes: the values of ``--node``, in order. If empty, all hosts in the file are used.
        file: the hosts file, or None.
        own: whether ``--yes-i-own-these-hosts`` was given.

    Raises:
        RequestError: the file cannot be read, a host is malformed, or the user has not confirmed
            that a host may be used.
    """
    file_entries = _read(file) if file is not None else ()
    chosen: list[Entry] = []
    for text in nodes:
        requested = parse_entry(text, f"--node {text}")
        matches = [
            e for e in file_entries if requested.destination in (e.name, e.host, e.destination)
        ]
        chosen.append(matches[0] if matches else msgspec.structs.replace(requested, own=own))
    entries = split_hosts(join_hosts(chosen or file_entries))
    reject_unconfirmed(entries)
    return join_hosts(entries)


def reject_unconfirmed(entries: Iterable[Entry]) -> None:
    for entry in entries:
        if not entry.own:
            raise RequestError(
                f"using host {entry.destination} requires confirmation, because injected "
                "faults affect everything that runs on the host. Pass "
                "--yes-i-own-these-hosts, or list the host in a file and pass --hosts FILE"
            )


def _read(file: str) -> tuple[Entry, ...]:
    try:
        lines = read_text(file).replace("\xa0", " ").split("\n")
    except MalformedFile as error:
        raise RequestError(f"--hosts {error}", setting="hosts") from error
    entries = [
        msgspec.structs.replace(parse_entry(line, f"{file}:{number}"), own=True)
        for number, line in enumerate(lines, 1)
        if line.split("#")[0].strip()
    ]
    if not entries:
        raise RequestError(
            f"--hosts {file} lists no hosts: {_SYNTAX}, one host per line", setting="hosts"
        )
    return tuple(entries)


class SshOptions(PortOptions, owner="ssh"):
    if TYPE_CHECKING:  # ``validate`` rejects a list
        port: int | None
    hosts: str = option(
        "",
        "SSH hosts to run the nodes on. You normally use --node or --hosts instead of this "
        "option. The format is 'n1=user@host own=yes; n2=...'. The setting own=yes confirms "
        "that splitbrain may inject faults on that host.",
    )
    remote_dir: str = option(
        "",
        "Directory on each host in which the run's working directory is created. The "
        "default is /tmp.",
    )

    def validate(self, spec: TestSpec) -> None:
        self.hosts_of(spec.nodes)
        remote_dir = self.remote_dir
        if remote_dir and not (remote_dir.startswith("/") and 1 < len(remote_dir) <= 60):
            raise RequestError(
                f"invalid value {remote_dir!r} for option remote-dir: expected an absolute "
                "path of at most 60 bytes. The path must be short because Unix sockets are "
                "created under it",
                option="remote-dir",
            )
        if self.port == 0 or len(self.ports) > 1:
            raise RequestError(
                f"invalid value {self.port} for option port: expected a port from 1 to 65535",
                option="port",
            )

    def hosts_of(self, nodes: Sequence[str]) -> tuple[Entry, ...]:
        """Return the host for each node.

        Raises:
            RequestError: a host is missing or malformed, or the user has not confirmed that it may
                be used.
        """
        if not self.hosts.strip():
            raise RequestError(
                "--on ssh requires hosts, but none were given. Give each one with --node "
                "HOST, or list them in a file and pass --hosts FILE",
                setting="on",
            )
        hosts = split_hosts(self.hosts)
        reject_unconfirmed(hosts)
        by_name = {entry.name: entry for entry in hosts}
        if missing := [name for name in nodes if name not in by_name]:
            raise RequestError(
                f"no SSH host is assigned to node {missing[0]}. The test uses the nodes "
                f"{', '.join(nodes)}, but the 'hosts' option lists only {', '.join(by_name)}"
            )
        return tuple(by_name[name] for name in nodes)
