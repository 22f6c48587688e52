"""Reads a host's settings from the user's SSH configuration, using OpenSSH itself.

Unlike Python libraries, ``ssh -G`` supports the full syntax, including Include and Match. If a host
is reachable only through jump hosts, ``ssh -W`` makes the connection, using the user's agent, keys
and known hosts.
"""

from __future__ import annotations

import getpass
import os
import re
import shlex
import shutil
import socket
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec
import paramiko

from splitbrain.errors import HostError

_READ_TIMEOUT_S = 15.0
_JUMP_TIMEOUT_S = 10
_DEFAULT_KNOWN_HOSTS = ("~/.ssh/known_hosts",)


class HostSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The SSH settings for one host.

    Attributes:
        host: the host's address or name.
        user: the login name, or empty if it is not set.
        port: the port, or 0 if it is not set.
        keys: the paths of private keys, which may not exist.
        known_hosts: the known hosts files. New keys are written to the first one.
        proxy: the proxy command, or empty if there is none.
        jump_hosts: the jump hosts, for error messages.
        accept_new: whether to add an unknown host key to the known hosts.
    """

    host: str
    user: str = ""
    port: int = 0
    keys: tuple[str, ...] = ()
    known_hosts: tuple[str, ...] = _DEFAULT_KNOWN_HOSTS
    proxy: str = ""
    jump_hosts: str = ""
    accept_new: bool = False


def read_configuration(
    host: str, user: str, port: int, file: str | None = None
) -> HostSettings:
    """Read the settings for a host.

    Args:
        host: the host name as the user wrote it.
        user: the login name that the user specified, or empty.
        port: the port that the user specified, or 0.
        file: the configuration file, or None for the user's and the system's defaults.

    Raises:
        HostError: the configuration is malformed, or requires ``ssh``, which is not installed.
    """
    config_path = Path(file or "~/.ssh/config").expanduser()
    if shutil.which("ssh") is None:
        return _without_openssh(host, config_path)
    options = _file_options(config_path, is_explicit=file is not None)
    argv = ["ssh", "-G", *options, *(["-l", user] if user else [])]
    argv += [*(["-p", str(port)] if port else []), "--", host]
    try:
        result = subprocess.run(
            argv,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_READ_TIMEOUT_S,
        )
    except subprocess.TimeoutExpired:
        raise HostError(
            f"cannot read {config_path}: ssh -G {host} timed out after {_READ_TIMEOUT_S:.0f} s"
        ) from None
    if result.returncode:
        reason = "; ".join(result.stderr.split("\n")[:-1]) or f"ssh -G {host} failed"
        raise HostError(f"invalid SSH configuration for {host}: {reason}")
    values: dict[str, list[str]] = {}
    for line in result.stdout.splitlines():
        name, _, value = line.partition(" ")
        values.setdefault(name, []).append(value)
    return _parse(host, values, options)


def _home() -> str:
    """Return the home directory that OpenSSH uses. OpenSSH ignores HOME."""
    import pwd  # Windows does not have it

    return pwd.getpwuid(os.getuid()).pw_dir


def _file_options(config_path: Path, *, is_explicit: bool) -> list[str]:
    """Return the options that make ``ssh`` read the file, unless it does so by default."""
    if is_explicit or (
        config_path.is_file() and config_path != Path(_home(), ".ssh", "config")
    ):
        return ["-F", str(config_path)]
    return []


def _parse(
    host: str, values: Mapping[str, Sequence[str]], options: Sequence[str]
) -> HostSettings:
    def first(name: str) -> str:
        value = values.get(name, ("",))[0]
        return "" if value == "none" else value

    tokens = {
        "%": "%",
        "d": os.path.expanduser("~"),
        "h": first("hostname"),
        "L": socket.gethostname().split(".")[0],
        "l": socket.gethostname(),
        "n": host,
        "p": first("port"),
        "r": first("user"),
        "u": getpass.getuser(),
    }

    def expand(text: str) -> str:
        return re.sub("%(.)", lambda match: tokens.get(match[1], match[0]), text)

    known_hosts = tuple(shlex.split(first("userknownhostsfile")))
    default_files = tuple(f"{_home()}/.ssh/known_hosts{suffix}" for suffix in ("", "2"))
    jump_hosts = first("proxyjump")
    proxy_command = _jump_command(jump_hosts, options) if jump_hosts else first("proxycommand")
    return HostSettings(
        host=tokens["h"],
        user=tokens["r"],
        port=int(tokens["p"]),
        keys=tuple(
            os.path.expanduser(expand(key)) for key in values.get("identityfile", ()) if key
        ),
        known_hosts=_DEFAULT_KNOWN_HOSTS if known_hosts in (default_files, ()) else known_hosts,
        proxy=expand(proxy_command),
        jump_hosts=jump_hosts,
        accept_new=first("stricthostkeychecking") in ("accept-new", "no", "off", "false"),
    )


def _jump_command(jump_hosts: str, options: Sequence[str]) -> str:
    """Return a proxy command that connects to ``%h``, port ``%p``, through the jump hosts."""
    *before, last = jump_hosts.split(",")
    argv = ["ssh", *options, "-o", "BatchMode=yes", "-o", f"ConnectTimeout={_JUMP_TIMEOUT_S}"]
    argv += ["-J", ",".join(before)] if before else []
    argv += ["-W", "[%h]:%p", "--", last if last.startswith("ssh://") else f"ssh://{last}"]
    return shlex.join(argv)


def _without_openssh(host: str, config_path: Path) -> HostSettings:
    try:
        settings = (
            paramiko.SSHConfig.from_path(str(config_path)).lookup(host)
            if config_path.is_file()
            else {}
        )
        text = config_path.read_text(errors="replace") if config_path.is_file() else ""
    except (OSError, paramiko.ConfigParseError) as error:
        raise HostError(f"{config_path}: {error}") from error
    if "proxyjump" in settings or re.search(
        r"^\s*include\b", text, re.IGNORECASE | re.MULTILINE
    ):
        raise HostError(
            f"{config_path} uses Include or ProxyJump, which require the OpenSSH client on "
            "this machine. Install it with: apt-get install openssh-client"
        )
    return HostSettings(
        host=str(settings.get("hostname", host)),
        user=str(settings.get("user", "")),
        port=int(settings.get("port", 0)),
        keys=tuple(settings.get("identityfile", ())),
        known_hosts=tuple(
            str(settings.get("userknownhostsfile", _DEFAULT_KNOWN_HOSTS[0])).split()
        ),
        proxy=str(settings.get("proxycommand", "")),
    )
