"""Access to an SSH host: gathering facts, installing the helper programs, and cleaning up.

The helper programs, called *tools* in this module, are stored in the user's cache on the host
(``~/.cache/splitbrain``). They are named by the digest of their contents, so each is uploaded only
once. Nothing outside that cache remains on the host after a run.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import shlex
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.contracts.fault import Fault
from splitbrain.errors import HostError
from splitbrain.substrates.clocks.client import MODULE, Problems, parse_problems
from splitbrain.substrates.package_tree import AGENT, CLOCK_AGENT, SUPERVISOR, zip_application
from splitbrain.substrates.packets.client import missing_faults
from splitbrain.substrates.packets.testbed import LINK_FAULTS
from splitbrain.substrates.ssh.connection import Connection, Login, Shells, login_of
from splitbrain.substrates.ssh.hosts import Entry

_SHELLS = 2
_PYTHON_MIN = (3, 9)
NODE_PYTHON_MIN = (3, 11)
"""The Python version that a host needs to run minitikv nodes or a lossy disk."""
_SWEEP_S = 30.0
_TOOLS = {
    "agent": ("splitbrain.substrates.agent.__main__", AGENT),
    "clocks": (f"{MODULE}.__main__", CLOCK_AGENT),
    "supervisor": ("splitbrain.substrates.ssh.remote.supervisor", SUPERVISOR),
}
"""The main module and the files of each tool that runs on hosts."""

_DESCRIBE_PYTHON = (
    "import json, platform, sys; print(json.dumps({'executable': sys.executable, "
    "'version': list(sys.version_info[:2]), 'machine': platform.machine(), "
    "'libc': list(platform.libc_ver())}))"
)


class HostFacts(msgspec.Struct, frozen=True, kw_only=True):
    """Facts about a host.

    Attributes:
        uid: the login user's ID on the host.
        cache: the directory for files that outlive a run.
        client: this machine's address, as seen by the host.
        address: the host's address in this connection.
        ssh_port: the port of the host's SSH server.
        python: the path of the Python interpreter.
        version: the interpreter's major and minor version.
        machine: the architecture, such as ``x86_64``.
        glibc: the minor glibc version, such as 36 for glibc 2.36, or 0 for another C library.
        sudo: the command prefix for running as root, or None if root is unavailable.
        boot: the host's boot ID.
    """

    uid: int
    cache: str
    client: str
    address: str
    ssh_port: int
    python: str
    version: tuple[int, int]
    machine: str
    glibc: int
    sudo: tuple[str, ...] | None
    boot: str


class SweepReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of cleaning up a host.

    Attributes:
        ended: the PIDs of the processes that were killed.
        removed: the directories that were removed.
        left: one line for each item that could not be cleaned up.
        busy: a message naming another run that is using the host, or empty.
        no_mounts: the reason why lossy disks cannot be mounted on the host. It is set only for
            ``check``.
    """

    ended: tuple[int, ...] = ()
    removed: tuple[str, ...] = ()
    left: tuple[str, ...] = ()
    busy: str = ""
    no_mounts: str = ""


class Access:
    """An open connection to a host. Create one with :meth:`open`.

    Attributes:
        shells: the shells for splitbrain's own short commands.
    """

    def __init__(self, connection: Connection, facts: HostFacts) -> None:
        self.connection = connection
        self.facts = facts
        self.shells = Shells(connection, _SHELLS)

    @classmethod
    async def open(cls, login: Login, *, python: str, sudo: bool | None) -> Access:
        """Connect to the host and gather its facts.

        Args:
            login: how to log in.
            python: the name or path of the Python interpreter on the host.
            sudo: whether to use sudo. If None, it is used if it works without a password.

        Raises:
            HostError: the host is unreachable or is missing a prerequisite.
        """
        connection = await Connection.open(login)
        try:
            return cls(connection, await _read_facts(connection, python, sudo))
        except BaseException:
            await connection.close()
            raise

    @property
    def lock(self) -> str:
        """The directory on the host that holds the lock against concurrent runs."""
        return f"/tmp/splitbrain-{self.facts.uid}"  # noqa: S108 - mode 0700, and its owner is checked

    async def tool(self, kind: str) -> str:
        """Return the remote path of a tool, uploading it if necessary."""
        content = zip_application(*_TOOLS[kind])
        digest = hashlib.sha256(content).hexdigest()[:16]
        directory = f"{self.facts.cache}/splitbrain/tools"
        path = f"{directory}/{kind}-{digest}.pyz"
        result = await self.shells.run(
            f"mkdir -p -m 700 {shlex.quote(directory)} && [ -e {shlex.quote(path)} ] && echo there"
        )
        if result.out != b"there\n":
            if result.err:
                raise HostError(
                    f"host {self.destination}: {result.err.decode(errors='replace').strip()}"
                )
            await self.connection.put(path, content)
        return path

    async def command(
        self, kind: str, arguments: Sequence[str] = (), *, label: str = "", root: bool = False
    ) -> str:
        """Return the shell command that runs a tool on the host."""
        argv: list[str] = [*(self.facts.sudo or ())] if root else []
        argv += ["env", f"SPLITBRAIN_RUN={label}"] if label else []
        argv += [self.facts.python, "-I", await self.tool(kind), *arguments]
        return shlex.join(argv)

    async def check(self) -> str:
        """Return the reason why lossy disks cannot be mounted on the host, or "" if they can.

        Raises:
            HostError: another run is using the host. Starting an agent would heal that run's
                faults.
        """
        command = await self.command("supervisor", ("free", "", "", self.lock))
        result = await self.shells.run(command)
        report = msgspec.json.decode(result.out, type=SweepReport)
        if report.busy:
            raise HostError(
                f"host {self.destination}: {report.busy}. Wait for the other run to finish, "
                "or run 'splitbrain heal' on the machine that started it"
            )
        return report.no_mounts

    async def clock_problems(self) -> Problems:
        """Try both methods of changing a program's clocks on the host."""
        result = await self.shells.run(await self.command("clocks", ("check",)), timeout_s=30.0)
        return parse_problems(result.out, result.err)

    async def sweep(self, directory: str, label: str) -> SweepReport:
        """Kill a run's processes on the host, and remove its directory and firewall rules.

        Raises:
            HostError: the connection was lost, or the cleanup failed.
        """
        command = await self.command(
            "supervisor", ("sweep", directory, label, self.lock), root=True
        )
        result = await self.shells.run(command, timeout_s=_SWEEP_S)
        try:
            report = msgspec.json.decode(result.out, type=SweepReport)
        except msgspec.MsgspecError:
            last_error = result.err.decode(errors="replace").strip().split("\n")[-1]
            raise HostError(f"host {self.destination}: cleanup failed: {last_error}") from None
        if not report.busy and self.facts.sudo is not None:
            # A new agent removes the rules left by earlier ones. With no input, it then exits.
            agent = await self.command("agent", root=True)
            await self.shells.run(f"{agent} </dev/null", timeout_s=_SWEEP_S)
        return report

    async def close(self) -> None:
        await self.shells.close()
        await self.connection.close()

    @property
    def destination(self) -> str:
        return self.connection.login.place


async def _read_facts(connection: Connection, python: str, sudo: bool | None) -> HostFacts:
    shells = Shells(connection, 1)
    destination = connection.login.place
    script = (
        'id -u; echo "${XDG_CACHE_HOME:-$HOME/.cache}"; echo "${SSH_CONNECTION:-}"\n'
        "cat /proc/sys/kernel/random/boot_id\n"
        "if [ $(id -u) = 0 ] || sudo -n true 2>/dev/null; then echo root; else echo user; fi\n"
        f"exec {shlex.quote(python)} -c {shlex.quote(_DESCRIBE_PYTHON)}"
    )
    try:
        result = await shells.run(script, timeout_s=30.0)
        return _parse_facts(result.out.decode().splitlines(), destination, sudo)
    except (ValueError, IndexError):
        error_lines = result.err.decode(errors="replace").strip().splitlines()[-1:] or [
            "nothing"
        ]
        raise HostError(
            f"host {destination} must run Linux and have {python} installed, but checking "
            f"for them failed: {error_lines[0]}. To use another Python, set python=FILE in "
            "the hosts file"
        ) from None
    except TimeoutError:
        raise HostError(
            f"host {destination}: logged in, but the shell did not respond. Check that the "
            "user's login scripts do not wait for input"
        ) from None
    finally:
        await shells.close()


def _parse_facts(lines: Sequence[str], destination: str, sudo: bool | None) -> HostFacts:
    uid, cache, connection, boot, user, python_facts = lines[:6]
    client, _, address, port = connection.split() if connection else ("", "", "", "22")
    python: dict[str, Any] = json.loads(python_facts)
    libc, _, release = python["libc"][0], None, python["libc"][1]
    major, minor = python["version"]
    if (major, minor) < _PYTHON_MIN:
        raise HostError(
            f"host {destination}: {python['executable']} is Python {major}.{minor}, but 3.9 "
            "or newer is required. To use another Python, set python=FILE in the hosts file"
        )
    if sudo and int(uid) and user != "root":
        raise HostError(
            f"host {destination}: sudo=yes is set, but sudo requires a password. Allow "
            "passwordless sudo (NOPASSWD), log in as root, or set sudo=no to run without "
            "network faults"
        )
    can_be_root = user == "root" and (sudo is not False or not int(uid))
    return HostFacts(
        uid=int(uid),
        cache=cache,
        client=client,
        address=address,
        ssh_port=int(port),
        python=python["executable"],
        version=(major, minor),
        machine=python["machine"],
        glibc=int(release.split(".")[1]) if libc == "glibc" else 0,
        sudo=(() if not int(uid) else ("sudo", "-n")) if can_be_root else None,
        boot=boot,
    )


class Limitations(msgspec.Struct, frozen=True):
    """The faults that are unavailable on a set of hosts, each with a remedy.

    Attributes:
        no_mounts: the reason why lossy disks cannot be mounted, or empty if they can.
    """

    missing: Mapping[Fault, str]
    no_mounts: str = ""


async def limitations(hosts: Iterable[Entry]) -> Limitations:
    """Find the faults that are unavailable on at least one of the hosts.

    Raises:
        HostError: a host is unreachable.
    """
    results = await asyncio.gather(
        *(_limitations_of(entry) for entry in hosts), return_exceptions=True
    )
    missing: dict[Fault, str] = {}
    no_mounts = ""
    for result in results:
        if isinstance(result, BaseException):
            raise result
        missing = {**result.missing, **missing}
        no_mounts = no_mounts or result.no_mounts
    return Limitations(missing, no_mounts)


async def _limitations_of(entry: Entry) -> Limitations:
    access = await Access.open(login_of(entry), python=entry.python, sudo=entry.sudo)
    try:
        no_mounts = await access.check()
        if access.facts.version < NODE_PYTHON_MIN:
            major, minor = access.facts.version
            no_mounts = (
                f"{access.facts.python} is Python {major}.{minor}, but disk faults require "
                "3.11 or newer. To use another Python, set python=FILE in the hosts file"
            )
        if no_mounts:
            no_mounts = f"host {entry.destination}: {no_mounts}"
        if access.facts.sudo is None:
            reason = (
                f"host {entry.destination}: network faults require root privileges. Log in "
                "as root, or allow passwordless sudo on the host"
            )
            return Limitations(dict.fromkeys(LINK_FAULTS, reason), no_mounts)
        command = await access.command("agent", root=True)
        result = await access.shells.run(
            f'printf \'%s\\n\' \'{{"n":1,"verb":"hello"}}\' | {command}', timeout_s=30.0
        )
        try:
            hello = json.loads(result.out.splitlines()[0])["ok"]
        except (ValueError, KeyError, IndexError):
            last_error = result.err.decode(errors="replace").strip().split("\n")[-1]
            raise HostError(
                f"host {entry.destination}: the agent that injects network faults failed to "
                f"start: {last_error}"
            ) from None
        missing = missing_faults(hello).items()
        return Limitations(
            {fault: f"host {entry.destination}: {reason}" for fault, reason in missing},
            no_mounts,
        )
    finally:
        await access.close()


async def clock_problems(entry: Entry) -> Problems:
    """Connect to a host, and try both methods of changing a program's clocks there."""
    access = await Access.open(login_of(entry), python=entry.python, sudo=entry.sudo)
    try:
        return await access.clock_problems()
    finally:
        await access.close()


class _HostUse(msgspec.Struct, frozen=True):
    """The fields of a journal action that describe how to reach its host."""

    host: str
    login: Login
    python: str
    sudo: bool | None
    directory: str


def clean_hosts(
    label: str, acts: Iterable[Mapping[str, Any]]
) -> tuple[Mapping[str, SweepReport], tuple[str, ...]]:
    """Kill a run's processes on its hosts, and remove its directories and firewall rules.

    Args:
        label: the run's label.
        acts: the fields of the run's actions on hosts that have not been undone.

    Returns:
        A report for each host, and one line for each item that could not be cleaned up.
    """
    try:
        hosts = {
            host_use.host: host_use
            for host_use in (msgspec.convert(act, _HostUse) for act in acts)
        }
    except msgspec.ValidationError as error:
        return {}, (
            f"cannot find the hosts of run {label}, because its journal is malformed: {error}",
        )
    return asyncio.run(_clean_all(label, list(hosts.values())))


async def _clean_all(
    label: str, hosts: list[_HostUse]
) -> tuple[Mapping[str, SweepReport], tuple[str, ...]]:
    reports: dict[str, SweepReport] = {}
    left: list[str] = []
    results = await asyncio.gather(
        *(_clean(label, host_use) for host_use in hosts), return_exceptions=True
    )
    for host_use, result in zip(hosts, results, strict=True):
        if isinstance(result, SweepReport):
            reports[host_use.host] = result
            left += [
                f"host {host_use.host}, run {label}: {description}"
                for description in result.left
            ]
        elif isinstance(result, HostError | TimeoutError):
            reason = str(result) or f"host {host_use.host} did not respond"
            left.append(f"{reason} (run {label})")
        else:
            raise result
    return reports, tuple(left)


async def _clean(label: str, host_use: _HostUse) -> SweepReport:
    access = await Access.open(host_use.login, python=host_use.python, sudo=host_use.sudo)
    try:
        return await access.sweep(host_use.directory, label)
    finally:
        await access.close()
