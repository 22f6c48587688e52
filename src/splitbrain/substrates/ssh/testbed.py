"""The testbed of the ``ssh`` substrate, in which each node runs on a separate host.

The run's directory on each host has mode 0700, and is removed after the run. It contains::

    data/        the node's data
    config/      the program's configuration files
    log          standard output and standard error
    events       events reported by the node
    assertions   the file for the program's assertions (see ``tools.spool``)
    control      the control socket, which is forwarded to a local socket
    run/pid      the program's {"pid": ..., "start": ...}
    run/cgroup   the path of the program's cgroup
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hashlib
import ipaddress
import json
import os
import shlex
import time
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.contracts.testbed import ExecResult, Program, RunInfo
from splitbrain.errors import HostError, NotInstalled
from splitbrain.substrates.addresses import PORT, additional_ports
from splitbrain.substrates.clocks.client import ProgramClocks, choose_method
from splitbrain.substrates.lossy_disk.client import LINE_BYTES_MAX, DiskClient, why_failed
from splitbrain.substrates.package_tree import unpack_tar
from splitbrain.substrates.packets.testbed import PacketHost, PacketTestbed
from splitbrain.substrates.real.assertion_files import RemoteAssertionFile
from splitbrain.substrates.real.disk import NodeDisk, needs_disk, synced_directory
from splitbrain.substrates.real.node import Instance, Paths, ProcessState
from splitbrain.substrates.real.testbed import RunFiles, gather_all
from splitbrain.substrates.ssh.access import Access
from splitbrain.substrates.ssh.connection import (
    ChannelStream,
    Shells,
    command_result,
    command_script,
    login_of,
)
from splitbrain.substrates.ssh.hosts import Entry, SshOptions
from splitbrain.substrates.ssh.install import Installer
from splitbrain.substrates.ssh.supervisor import Supervisor, append
from splitbrain.substrates.tools.agent import Agent
from splitbrain.substrates.tools.child import Refused
from splitbrain.substrates.tools.data_archive import TIME_LIMIT_S
from splitbrain.substrates.tools.mounts import SERVED_MOUNT

_MOUNT_S = 30.0
_POLL_S = 0.1
_FIND_S = 60.0


_COMMANDS = 3
_AGENT_END_S = 3.0
_END_S = 10.0


class HostDisk(NodeDisk):
    """A lossy disk mounted on an SSH host.

    The file system process carries the run's label, so cleaning up the host stops it and unmounts
    the disk. If splitbrain dies, the process exits with its parent, the SSH session. A node that
    needs a lossy disk has no control socket, so the disk uses that socket's path.
    """

    def __init__(self, access: Access, synced: str, disk: DiskClient) -> None:
        super().__init__(disk)
        self._access = access
        self._synced = synced

    @classmethod
    async def mount(cls, access: Access, paths: Paths, label: str) -> HostDisk:
        """Mount the node's data directory on the host, where splitbrain must be installed.

        Args:
            access: the connection to the host.
            paths: the node's paths. Connections to ``control_file`` must be forwarded to
                ``control_path``.
            label: the run's label.

        Raises:
            HostError: the disk cannot be mounted.
        """
        data, synced = paths.data_dir, synced_directory(paths.data_dir)
        script = (
            f"mv {shlex.quote(data)} {shlex.quote(synced)} && mkdir -m 700 {shlex.quote(data)}"
        )
        result = await access.shells.run(script)
        if result.code:
            raise HostError(
                f"host {access.destination}: {result.err.decode(errors='replace').strip()}"
            )
        argv = [
            *("env", f"SPLITBRAIN_RUN={label}", f"{SERVED_MOUNT}={data}", paths.python, "-m"),
            *("splitbrain.substrates.lossy_disk", synced, data, paths.control_path),
        ]
        session = await access.connection.session(f"exec {shlex.join(argv)}")
        try:
            async with asyncio.timeout(_MOUNT_S):
                disk = await _connect_to_disk(access.destination, session, paths.control_file)
        except TimeoutError:
            raise HostError(
                f"host {access.destination}: timed out while mounting {data}"
            ) from None
        return cls(access, synced, disk)

    async def _has_data(self) -> bool:
        script = f"find {shlex.quote(self._synced)} -type f -size +0c | head -n 1"
        return bool((await self._access.shells.run(script, timeout_s=_FIND_S)).out)

    async def close(self, *, keep: bool) -> None:
        """Close the connection. Data to keep has been copied, and host cleanup unmounts the disk."""
        self._disk.disconnect()


async def _connect_to_disk(destination: str, session: ChannelStream, socket: str) -> DiskClient:
    """Wait until the file system process responds, which means that the mount is ready."""
    while not await session.wait_closed(_POLL_S):
        reader, writer = await asyncio.open_unix_connection(socket, limit=LINE_BYTES_MAX)
        disk = DiskClient(
            f"host {destination}: the file system for the node's data", reader, writer
        )
        try:
            await disk.sync_counts()
        except HostError:  # the process is not listening yet
            disk.disconnect()
        else:
            return disk
    why = why_failed((await session.errors.read()).decode(errors="replace"))
    raise HostError(f"host {destination}: cannot mount the node's data directory: {why}")


class _RemoteInstance(Instance):
    """One incarnation of a node, controlled through its host's supervisor."""

    def __init__(self, host: SshHost, incarnation: int, pid: int, start: int) -> None:
        super().__init__(host=host.entry.destination, pid=pid, start=start)
        self._host = host
        self.incarnation = incarnation
        self.pid = pid
        self._start = start
        self.state: ProcessState | None = ProcessState(f"{pid}:{start}", False)

    def set_ended(self, code: int) -> None:
        self.state = None
        super().set_ended(code)

    async def observe(self) -> ProcessState | None:
        """Return the combined state of all of the node's processes, according to the host's /proc."""
        if self._host.is_closed:  # the testbed killed its nodes before it disconnected
            return self.state
        state = await self._host.supervisor.call("state")
        alive = int(state.get("alive", 0))
        self.state = (
            ProcessState(f"{self.pid}:{self._start}", bool(state["still"]), processes=alive)
            if alive
            else None
        )
        return self.state

    async def count_resources(self) -> Mapping[str, int]:
        return dict((await self._host.supervisor.call("resources"))["counts"])

    async def stop(self, timeout_s: float) -> None:
        """Send SIGTERM to the process group, then kill whatever remains after exit or timeout."""
        await self._host.supervisor.call("term", pid=self.pid)
        await self._wait_stopped(timeout_s)
        await self.kill()

    async def kill(self) -> None:
        """Send SIGKILL to all processes until none is left."""
        surviving = (await self._host.supervisor.call("kill"))["left"]
        if not await self.wait(_END_S):
            surviving = surviving or [self.pid]
        if surviving:
            raise HostError(
                f"host {self._host.entry.destination}: pid {', '.join(map(str, surviving))} "
                "did not exit after SIGKILL. It may be blocked on a hung disk, or the "
                "connection may have been lost"
            )

    async def freeze(self) -> None:
        await self._host.supervisor.call("freeze")

    async def thaw(self) -> None:
        await self._host.supervisor.call("thaw")


class SshHost(PacketHost):
    """An SSH host that runs one node. Create one with :meth:`open`.

    Attributes:
        access: the connection to the host.
        directory: the run's directory on the host.
    """

    def __init__(
        self, entry: Entry, access: Access, installer: Installer, directory: str, run: RunInfo
    ) -> None:
        super().__init__(entry.name, Paths(address="", log="", events=""))
        self.is_closed = False
        self.entry = entry
        self.access = access
        self.directory = directory
        self.instance: _RemoteInstance | None = None
        self._installer = installer
        self._run = run
        self._port = 0
        # User commands get separate shells, because they may hang.
        self._commands = Shells(access.connection, _COMMANDS)
        self._command_count = 0
        self._supervisor: Supervisor | None = None
        self._open_acts: set[int] = set()
        self._incarnation = 0
        self._exit_codes: dict[int, int] = {}
        self._server: asyncio.Server | None = None

    @classmethod
    async def open(
        cls,
        entry: Entry,
        *,
        installer: Installer,
        run: RunInfo,
        parent: str,
        port: int,
        files: RunFiles,
    ) -> SshHost:
        """Connect to the host, without changing anything on it.

        Args:
            entry: the host.
            installer: the run's installer.
            run: the run that uses the host.
            parent: the remote directory in which to create the run's directory. If empty, a
                directory in ``/tmp`` is used.
            port: the node's port.
            files: the run's local files.

        Raises:
            HostError: the host is unreachable or is missing a prerequisite.
        """
        access = await Access.open(login_of(entry), python=entry.python, sudo=entry.sudo)
        digest = hashlib.sha256(run.label.encode()).hexdigest()[:16]
        directory = f"{parent.rstrip('/') or access.lock}/{digest}"
        host = cls(entry, access, installer, directory, run)
        host._port = port
        address = f"{host._address()}:{port}"
        host.paths = Paths(
            address=address,
            ports=additional_ports(address, run.ports),
            data_dir=f"{directory}/data",
            config_dir=f"{directory}/config",
            control_path=f"{directory}/control",
            events_path=f"{directory}/events",
            python=await installer.python(access.facts),
            log=files.log(entry.name),
            events=files.events(entry.name),
            control_file=files.control(entry.name),
        )
        host.assertion_file = RemoteAssertionFile(
            entry.name, f"{directory}/assertions", lambda: host.supervisor.call("flush")
        )
        return host

    def _address(self) -> str:
        """Return the IPv4 address at which clients and peers reach the host, or "" if none."""
        facts = self.access.facts
        for address in (self.entry.address, self.access.connection.peer, facts.address):
            with contextlib.suppress(ValueError):
                return str(ipaddress.IPv4Address(address))
        return ""

    @property
    def supervisor(self) -> Supervisor:
        """The host's supervisor, which is available after ``claim``."""
        assert self._supervisor is not None
        return self._supervisor

    @property
    def is_up(self) -> bool:
        """Whether the node was running and not paused when it was last observed."""
        state = self.instance.state if self.instance is not None else None
        return state is not None and not state.stopped

    async def claim(self, agent_log: str) -> None:
        """Lock the host, create the run's directory, and start the supervisor and the agent.

        Raises:
            HostError: another run is using the host, or a helper program cannot be started.
        """
        self._intend("use-host", undo="clear-host")
        command = await self.access.command(
            "supervisor",
            ("serve", self.directory, self._run.label, self.access.lock),
            label=self._run.label,
        )
        stream = await self.access.connection.session(f"exec {command}")
        self._supervisor = Supervisor(
            self.entry.destination,
            stream,
            log=self.paths.log,
            events=self.paths.events,
            on_assertions=self.assertion_file.add,
            on_end=self._on_end,
        )
        await self._supervisor.compare_clocks()
        if self.access.facts.sudo is not None:  # link faults require root
            command = await self.access.command("agent", label=self._run.label, root=True)
            self._agent = await self._start_agent(command, f"agent of {self.name}", agent_log)
        self._server = await asyncio.start_unix_server(
            self._forward, path=self.paths.control_file, backlog=64
        )

    async def check_programs(self, needs: Mapping[str, str]) -> None:
        """Raise NotInstalled if the host is missing a program. See ``RunInfo`` for ``needs``."""
        if not needs:
            return
        missing = (await self.supervisor.call("find", programs=list(needs)))["missing"]
        if missing:
            packages = " ".join(sorted({needs[name] for name in missing}))
            raise NotInstalled(
                f"host {self.entry.destination} is missing {' and '.join(missing)}. On that "
                f"host, run: apt install {packages}"
            )

    async def start_clock_agent(self, log: str) -> ProgramClocks:
        method = choose_method(self._run.spec, await self.access.clock_problems())
        command = await self.access.command("clocks", (method,), label=self._run.label)
        agent = await self._start_agent(command, f"clock agent of {self.name}", log)
        clocks = ProgramClocks(agent, self._run)
        await clocks.listen(self.paths.control_path, self.paths.config_dir)
        return clocks

    async def _start_agent(self, command: str, name: str, log: str) -> Agent:
        stream = await self.access.connection.session(f"exec {command}")

        async def close() -> None:
            stream.write_end()
            await stream.wait_closed(_AGENT_END_S)
            error_output = await stream.errors.read(1 << 20)
            await asyncio.to_thread(append, log, error_output)
            await stream.close()

        agent = Agent(name, stream.reader, stream.write, close)
        try:
            await agent.call("hello")
        except OSError as error:
            await agent.close()
            raise HostError(f"host {self.entry.destination}: {error}. See {log}") from error
        return agent

    def _intend(self, act: str, **fields: Any) -> int:
        """Record an action on this host in the journal, with everything needed to undo it."""
        number = self._run.intend(
            act,
            self.name,
            host=self.entry.destination,
            login=msgspec.to_builtins(self.access.connection.login),
            python=self.entry.python,
            sudo=self.entry.sudo,
            directory=self.directory,
            **fields,
        )
        self._open_acts.add(number)
        return number

    def _record_undone(self, act: int) -> None:
        if act in self._open_acts:
            self._open_acts.discard(act)
            self._run.journal.undone(act)

    async def fetch_data(self, local_directory: str) -> None:
        """Copy the node's data to a local directory."""
        archive = f"{self.directory}/data.tar"
        result = await self.access.shells.run(
            f"cd {self.directory}/data && tar -cf {archive} .", timeout_s=300.0
        )
        if result.code:
            raise HostError(
                f"host {self.entry.destination}: {result.err.decode(errors='replace').strip()}"
            )
        unpack_tar(await self.access.connection.get(archive), local_directory)

    async def pack_data(self, path: str, limit_bytes: int) -> Mapping[str, str]:
        """Pack the node's data on the host, and download it. See ``real.testbed.Packer``."""
        archive = f"{self.directory}/data.tar.gz"
        arguments = ("pack", self.directory, archive, str(limit_bytes))
        command = await self.access.command("supervisor", arguments, label=self._run.label)
        result = await self.access.shells.run(command, timeout_s=3 * TIME_LIMIT_S)
        if result.code:
            problem = result.err.decode(errors="replace").strip().rpartition("\n")[2]
            raise HostError(f"host {self.entry.destination}: {problem}")
        await asyncio.to_thread(append, path, await self.access.connection.get(archive))
        omitted: Mapping[str, str] = json.loads(result.out)
        return omitted

    async def launch(self, program: Program, environment: Mapping[str, str]) -> _RemoteInstance:
        """Run the program under a keeper, first installing splitbrain if it is needed."""
        mounts = self.disk is None and needs_disk(self._run, program)
        if mounts or self.paths.python in program.argv:
            await self._installer.install(self.access)
        if mounts:
            self.disk = await HostDisk.mount(self.access, self.paths, self._run.label)
        act = self._intend("start-remote", argv=list(program.argv), undo="end-remote")
        self._incarnation += 1
        files = program.files.items()
        try:
            process = await self.supervisor.call(
                "launch",
                argv=list(program.argv),
                environment=dict(environment),
                files={k: base64.b64encode(data).decode() for k, data in files},
                port=self._port,
                incarnation=self._incarnation,
            )
        except Refused as error:
            self._record_undone(act)
            raise HostError(f"node {self.name}: {error}") from error
        instance = _RemoteInstance(
            self, self._incarnation, int(process["pid"]), int(process["start"])
        )
        instance.on_end(lambda: self._record_undone(act))
        self._run.journal.done(act, pid=instance.pid, start=process["start"])
        self.instance = instance
        if instance.incarnation in self._exit_codes:
            instance.set_ended(self._exit_codes[instance.incarnation])
        return instance

    def _on_end(self, incarnation: int, code: int) -> None:
        """Handle an exit reported by the supervisor, possibly before ``launch`` has returned."""
        self._exit_codes[incarnation] = code
        if self.instance is not None and self.instance.incarnation == incarnation:
            self.instance.set_ended(code)

    async def exec(self, argv: Sequence[str], *, timeout_s: float) -> ExecResult:
        """Run a command on the host, in the node's data directory."""
        self._command_count += 1
        scratch = f"{self.directory}/run/command-{self._command_count}"
        script = command_script(argv, self.paths.data_dir, self._run.label, timeout_s, scratch)
        start = time.monotonic()
        result = await self._commands.run(script, timeout_s=timeout_s + _END_S)
        timed_out = time.monotonic() - start >= timeout_s
        return command_result(self.name, argv, result, timed_out)

    async def put(self, path: str, content: bytes) -> None:
        """Write a file on the host, creating its directory if necessary."""
        try:
            await self.access.connection.put(path, content)
        except FileNotFoundError:
            directory = shlex.quote(path.rpartition("/")[0])
            await self.access.shells.run(f"mkdir -p {directory}")
            await self.access.connection.put(path, content)

    async def get(self, path: str) -> bytes:
        return await self.access.connection.get(path)

    async def _forward(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Forward one connection to the control socket on the host, until either end closes."""
        try:
            stream = await self.access.connection.forward(self.paths.control_path)
        except (OSError, HostError):
            writer.close()
            return

        async def copy_back() -> None:
            while data := await stream.reader.read(1 << 16):
                writer.write(data)
            writer.close()

        task = asyncio.create_task(copy_back())
        try:
            with contextlib.suppress(OSError):
                while data := await reader.read(1 << 16):
                    stream.write(data)
        finally:
            writer.close()
            await stream.close()
            await task

    async def clean_up(self) -> None:
        """Kill all of the run's processes on the host, and remove the run's directory.

        Raises:
            HostError: the cleanup was incomplete. The actions stay open in the journal.
        """
        if self._server is not None:
            self._server.close()
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self.paths.control_file)
        await self.end_agent()
        await self.unmount_disk(keep=False)
        if self._supervisor is not None:
            await self._supervisor.close()
        if not self._open_acts:
            return  # the host was never claimed
        report = await self.access.sweep(self.directory, self._run.label)
        if report.left:
            raise HostError(
                f"host {self.entry.destination}: cleanup was incomplete: "
                f"{'; '.join(report.left)}"
            )
        for act in tuple(self._open_acts):
            self._record_undone(act)

    async def close(self) -> None:
        self.is_closed = True
        await self._commands.close()
        await self.access.close()


class SshTestbed(PacketTestbed[SshHost]):
    """The testbed of the ``ssh`` substrate. See ``contracts.testbed.Testbed``."""

    def __init__(self, run: RunInfo, options: SshOptions) -> None:
        super().__init__(run, keep_data=options.keep_data)
        self._options = options
        self._hosts: list[SshHost] = []

    async def _open(self) -> None:
        """Connect to all hosts, claim them, and set up the network between them."""
        installer = Installer()

        async def connect(entry: Entry) -> None:
            self._hosts.append(
                await SshHost.open(
                    entry,
                    installer=installer,
                    run=self.run,
                    parent=self._options.remote_dir,
                    port=self._options.port or PORT,
                    files=self.files,
                )
            )

        entries = self._options.hosts_of(self.run.spec.nodes)
        await gather_all(connect(entry) for entry in entries)
        self._hosts.sort(key=lambda host: entries.index(host.entry))
        addresses = [host.ip for host in self._hosts]
        for host in self._hosts:
            if not host.ip or addresses.count(host.ip) > 1:
                what = (
                    f"the same address as another node ({host.ip})"
                    if host.ip
                    else "no IPv4 address"
                )
                raise HostError(
                    f"host {host.entry.destination} has {what}, but network faults need a "
                    "unique IPv4 address for each node. In the hosts file, set address=IP "
                    "to the address at which the other nodes reach this host"
                )
        for host in self._hosts:
            self.add(host)
        await gather_all(host.claim(self.files.log("agents")) for host in self._hosts)
        if self.run.binaries is None or not self.run.binaries.directory:
            await gather_all(host.check_programs(self.run.needs) for host in self._hosts)
        facts = {host.name: host.access.facts for host in self._hosts}
        self.make_net(
            {name: host_facts.client for name, host_facts in facts.items()},
            # Hosts with the same boot ID, such as containers on one machine, share a clock.
            same_clock=len({host_facts.boot for host_facts in facts.values()}) == 1,
            exempt_ports=sorted({host_facts.ssh_port for host_facts in facts.values()}),
        )
        await asyncio.gather(
            *(self.net.set_up_agent(host.name) for host in self._hosts if host.agent)
        )
        self._report_clocks()
        self.start_event_reader()

    def _report_clocks(self) -> None:
        """Emit an event for each host with the offset of its monotonic clock from the local one."""
        for host in self._hosts:
            self.run.events(
                {
                    "kind": "host-clock",
                    "time_ns": self.time_ns(),
                    "node": host.name,
                    "ahead_ns": host.supervisor.ahead_ns,
                    "doubt_ns": host.supervisor.clock_error_ns,
                }
            )

    async def _clean_hosts(self) -> None:
        try:
            if self._options.keep_data:
                await gather_all(
                    host.fetch_data(self.files.data(host.name)) for host in self._hosts
                )
            if self._event_task is not None:
                await self._fetch_failed_data(
                    {host.name: host.pack_data for host in self._hosts}
                )
                # The change in the offset during the run shows how precise the event times are.
                await gather_all(host.supervisor.compare_clocks() for host in self._hosts)
                self._report_clocks()
        finally:
            await gather_all(host.clean_up() for host in self._hosts)

    async def _disconnect(self) -> None:
        await gather_all(host.close() for host in self._hosts)
