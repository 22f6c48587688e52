"""Nodes that run in containers.

The node's program is the container's main process, so Docker can kill, pause and limit it. Each
time a container starts, it gets a new network namespace without the previous firewall rules. The
program therefore waits at a *gate*, a small ``sh`` loop, until the node's agent has restored the
rules. This ensures that no packet from a restarted node crosses an active partition.

The node uses these paths in the container::

    /splitbrain/data      a volume or a lossy disk, which survives kills and restarts
    /splitbrain/config    the program's configuration files
    /splitbrain/run       the control socket, the gate and the program's assertions
    /splitbrain/log       standard output and standard error
    /splitbrain/events    events reported by the node
"""

from __future__ import annotations

import abc
import asyncio
import contextlib
import io
import os
import posixpath
import shutil
import signal
import tarfile
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any, Protocol

import msgspec

from splitbrain.contracts.testbed import OOM_KILLED, ExecResult, Program, RunInfo
from splitbrain.errors import HostError
from splitbrain.substrates.addresses import PORT
from splitbrain.substrates.clocks.client import CLOCK_AGENT_ARGV, MODULE, ProgramClocks
from splitbrain.substrates.docker import pausing
from splitbrain.substrates.docker.engine import (
    ChunkReader,
    Engine,
    labels,
    object_name,
    returncode,
)
from splitbrain.substrates.package_tree import tar_archive, unpack_tar
from splitbrain.substrates.packets.client import AGENT_ARGV, netns_prefix
from splitbrain.substrates.packets.net import PacketNet
from splitbrain.substrates.packets.testbed import PacketHost
from splitbrain.substrates.real.assertion_files import LocalAssertionFile
from splitbrain.substrates.real.disk import LocalDisk, needs_disk
from splitbrain.substrates.real.node import Instance, Paths, ProcessState, write_files
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.agent import Agent
from splitbrain.substrates.tools.cgroups import is_frozen, memory_bytes, throttled_ns, used_ns
from splitbrain.substrates.tools.data_archive import pack_stream
from splitbrain.substrates.tools.mounts import is_lossy

DATA, CONFIG, RUN_DIR = "/splitbrain/data", "/splitbrain/config", "/splitbrain/run"
LOG, EVENTS, CONTROL, GO = (
    "/splitbrain/log",
    "/splitbrain/events",
    f"{RUN_DIR}/control",
    f"{RUN_DIR}/go",
)
GATE = f'until [ -e {GO} ]; do sleep 0.01 || sleep 1; done; exec "$@" >>{LOG} 2>&1'
PERIOD_US = 100_000
_QUOTA_US_MIN = 1_000
_HEADROOM_BYTES = 16 << 20
_UNLIMITED_BYTES = 1 << 50
_WAIT_S = 60.0
_ALLOCATE_MEMORY = ("sh", "-c", "head -c 4096m /dev/zero | tail >/dev/null")
"""Exhausts memory, because ``tail`` buffers a whole line and the input has no newline."""
_END_S = 10.0
_POLL_S = 0.05


class ContainerInstance(Instance):
    """One incarnation of a container, observed through Docker events and the local kernel."""

    def __init__(self, engine: Engine, container: str, pid: int) -> None:
        super().__init__(container=container, pid=pid)
        self._engine = engine
        self._container = container
        self.pid = pid
        process = procfs.read_process(pid) if pid else None
        self._start = process.start if process is not None else 0

    def set_ended(self, code: int) -> None:
        """Handle an exit reported by Docker, ignoring late events from an earlier incarnation."""
        if self.process_state() is None:
            super().set_ended(code)

    def process_state(self) -> ProcessState | None:
        """Read the state of the container's main process and cgroup from the local kernel."""
        process = (
            procfs.read_process(self.pid) if self.returncode is None and self.pid else None
        )
        if process is None or not process.alive or process.start != self._start:
            return None
        stopped = process.state in ("T", "t") or is_frozen(self.pid)
        started = f"{self._container[:12]}:{process.pid}:{process.start}"
        return ProcessState(started, stopped, throttled_ns(self.pid), used_ns(self.pid))

    async def observe(self) -> ProcessState | None:
        """Return the container's state according to the kernel."""
        return self.process_state()

    async def count_resources(self) -> Mapping[str, int]:
        """Count for the main process and its descendants. It adopts the container's orphans."""
        if self.process_state() is None:
            return {}
        pids = [self.pid]
        processes = await asyncio.to_thread(list, procfs.processes())
        for process in sorted(processes, key=lambda each: (each.start, each.pid)):
            if process.parent in pids:
                pids.append(process.pid)
        return procfs.resource_counts(pids)

    async def stop(self, timeout_s: float) -> None:
        """Send SIGTERM, followed by SIGKILL after ``timeout_s``."""
        await self._end("stop", timeout=max(1, round(timeout_s)))

    async def kill(self) -> None:
        """Send SIGKILL. Docker also thaws the container if it is frozen."""
        await self._end("kill", signal=signal.SIGKILL.name)

    async def kill_leftovers(self) -> None:
        """Do nothing, because all processes in a container exit with its main process."""

    async def _end(self, method: str, **arguments: Any) -> None:
        try:
            await self._engine.call(method, self._container, **arguments)
        except (HostError, FileNotFoundError):
            if self.process_state() is not None:
                raise
        if await self.wait(_END_S):
            return
        state = (await self._engine.call("inspect_container", self._container))["State"]
        if state["Running"]:
            raise HostError(
                f"container {self._container[:12]} did not exit within {_END_S:.0f} s of "
                "SIGKILL. It may be blocked on a hung disk"
            )
        self.set_ended(returncode(int(state["ExitCode"])))

    async def freeze(self) -> None:
        await self._run_unless_gone(pausing.pause)

    async def thaw(self) -> None:
        await self._run_unless_gone(pausing.unpause)

    async def _run_unless_gone(self, request: Callable[[Any, str], None]) -> None:
        try:
            await self._engine.run(request, self._container)
        except (HostError, FileNotFoundError):
            if self.process_state() is not None:
                raise


class ContainerTestbed(Protocol):
    """The parts of a testbed that its containers use."""

    run: RunInfo
    engine: Engine
    net: PacketNet

    async def start_agent(self, node: str, container: str, pid: int) -> Agent:
        """Start an agent in the network namespace of a container whose main process is ``pid``."""

    async def start_clock_agent(self, node: str, log: str) -> Agent:
        """Start an agent that can trace the processes of containers."""


class ContainerHost(PacketHost):
    """A container that hosts a node. Each restart gives it a new network namespace and agent.

    Subclasses either create a container for the run or use an existing one.
    """

    def __init__(self, name: str, paths: Paths, testbed: ContainerTestbed) -> None:
        super().__init__(name, paths)
        self.instance: ContainerInstance | None = None
        self.container = ""
        self._testbed = testbed
        self._engine = testbed.engine
        self._run = testbed.run
        self._lock = asyncio.Lock()
        self._closed = False

    async def launch(
        self, program: Program, environment: Mapping[str, str]
    ) -> ContainerInstance:
        """Start the container with all active link faults applied."""
        async with self._lock:  # the testbed can be closed while its nodes are starting
            if self._closed:
                raise HostError(
                    f"cannot start node {self.name}, because the test's cluster is being shut "
                    "down"
                )
            return await self._launch(program, environment)

    async def remove(self) -> None:
        """Remove the container, or restore it if it existed before the run."""
        async with self._lock:
            self._closed = True
            await self._remove()

    @abc.abstractmethod
    async def _launch(
        self, program: Program, environment: Mapping[str, str]
    ) -> ContainerInstance:
        """Create the container or use an existing one, and start it."""

    @abc.abstractmethod
    async def _remove(self) -> None:
        """Remove or restore the container."""

    async def start_clock_agent(self, log: str) -> ProgramClocks:
        return ProgramClocks(await self._testbed.start_clock_agent(self.name, log), self._run)

    async def _replace_agent(self, instance: ContainerInstance) -> None:
        await self.end_agent()
        if problem := pid_mismatch(self.container, instance.pid):
            raise HostError(f"node {self.name}: {problem}")
        self._agent = await self._testbed.start_agent(self.name, self.container, instance.pid)
        await self._testbed.net.set_up_agent(self.name)

    @property
    def agent(self) -> Agent | None:
        return super().agent if self._process_state() is not None else None

    @property
    def is_up(self) -> bool:
        state = self._process_state()
        return state is not None and not state.stopped

    def pids(self) -> tuple[int, ...]:
        if self.instance is None or self.instance.returncode is not None:
            return ()
        return (self.instance.pid,)

    def _process_state(self) -> ProcessState | None:
        return self.instance.process_state() if self.instance is not None else None

    def on_event(self, action: str, attributes: Mapping[str, str]) -> None:
        """Handle a Docker event for this container."""
        if action == "oom" and self.instance is not None:
            self.instance.ended_by = OOM_KILLED
        if action == "die" and self.instance is not None:
            self.instance.set_ended(returncode(int(attributes.get("exitCode", "0"))))

    async def exec(self, argv: Sequence[str], *, timeout_s: float) -> ExecResult:
        created = await self._engine.call("exec_create", self._require_container(), list(argv))
        running = asyncio.ensure_future(
            self._engine.call("exec_start", created["Id"], demux=True)
        )
        done, _ = await asyncio.wait((running,), timeout=timeout_s)
        if not done:
            while not running.done():  # on a busy machine, the command may not have started yet
                details = await self._engine.call("exec_inspect", created["Id"])
                process = procfs.read_process(int(details.get("Pid") or 0))
                if process is not None:
                    procfs.send_signal(process.pid, process.start, signal.SIGKILL)
                await asyncio.wait((running,), timeout=_POLL_S)
            await running
            raise TimeoutError(f"node {self.name}: {argv[0]!r} timed out after {timeout_s:g} s")
        out, err = await running
        code = int((await self._engine.call("exec_inspect", created["Id"]))["ExitCode"] or 0)
        if code in (126, 127) and b"OCI runtime" in (out or b""):
            raise HostError(
                f"node {self.name}: cannot run {argv[0]!r}. Check that it is installed in "
                "the image"
            )
        return ExecResult(code=returncode(code), out=out or b"", err=err or b"")

    async def put(self, path: str, content: bytes) -> None:
        """Write a file in the container, which does not need to be running."""
        owner = os.getuid(), os.getgid()
        archive = tar_archive({posixpath.basename(path): content}, owner=owner)
        folder = posixpath.dirname(path) or "/"
        await self._engine.call("put_archive", self._require_container(), folder, archive)

    async def get(self, path: str) -> bytes:
        """Read a file from the container, which does not need to be running."""
        return (await self.download(path))[0]

    async def download(self, path: str) -> tuple[bytes, int, float]:
        """Return a file's content, and its size and modification time just before."""
        stream, status = await self._engine.call("get_archive", self._require_container(), path)
        try:
            content = await asyncio.to_thread(b"".join, stream)
            with tarfile.open(fileobj=io.BytesIO(content)) as archive:
                first = archive.next()
                file = archive.extractfile(first) if first is not None else None
                data = file.read() if file is not None else None
        except (OSError, tarfile.TarError) as error:
            raise HostError(f"node {self.name}: cannot download {path}: {error}") from error
        if data is None:
            raise FileNotFoundError(f"node {self.name}: {path} is not a file")
        return data, int(status["size"]), datetime.fromisoformat(status["mtime"]).timestamp()

    def _require_container(self) -> str:
        if not self.container:
            raise HostError(f"node {self.name} has no container yet. Start the node first")
        return self.container


class ContainerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings for a node's container.

    Attributes:
        image: the default image, which a Program can override.
        network: the run's Docker network.
        memory: the memory limit in bytes, or 0 for no limit.
        cpus: the CPU limit in cores, or 0 for no limit.
        files: the local directory for the control socket and the gate.
        data: the local directory on which a lossy disk is mounted.
        published: maps each published node port to its port on 127.0.0.1.
    """

    image: str
    network: str
    memory: int = 0
    cpus: float = 0.0
    files: str
    data: str
    published: Mapping[int, int] = {}


class CreatedContainer(ContainerHost):
    """A container that is created for the run and removed afterward."""

    def __init__(
        self, name: str, paths: Paths, testbed: ContainerTestbed, settings: ContainerSettings
    ) -> None:
        super().__init__(name, paths, testbed)
        self.settings = settings
        self.assertion_file = LocalAssertionFile(
            name, f"{RUN_DIR}/assertions", f"{settings.files}/run/assertions"
        )
        self._created_from: tuple[Program, Mapping[str, str]] | None = None
        self._act_numbers: dict[str, int] = {}
        self._starved = False

    async def _launch(
        self, program: Program, environment: Mapping[str, str]
    ) -> ContainerInstance:
        """Create and start the container, restore its link faults, and then open the gate."""
        await asyncio.to_thread(self._close_gate, program)
        if self.disk is None and needs_disk(self._run, program):
            await self._mount_disk()
        if self._created_from != (program, environment):
            await self._create(program, environment)
        elif self._starved:
            await _limit_memory(self._engine, self.container, self.settings.memory)
        self._starved = False
        await self._engine.call("start", self.container)
        state = (await self._engine.call("inspect_container", self.container))["State"]
        instance = ContainerInstance(self._engine, self.container, int(state["Pid"]))
        self.instance = instance
        if not state["Running"]:
            instance.set_ended(returncode(int(state["ExitCode"])))
            return instance
        if self.disk is not None and not is_lossy(DATA, pid=instance.pid):
            raise HostError(
                f"node {self.name}: the disk mounted at {self.settings.data} is not visible "
                "in the container, because Docker and splitbrain use different mount "
                "namespaces. Run splitbrain directly on the Docker host"
            )
        await self._replace_agent(instance)
        if self.clocks is not None:
            await self.clocks.attach(self.container, existing=False)
        self._gate.touch()
        return instance

    async def _mount_disk(self) -> None:
        """Mount the lossy disk outside the container.

        A file system process inside the container would die with each kill, and a plain kill must
        not lose written data. The mount is bound into the container each time it starts.
        """
        os.chmod(self.settings.data, 0o1777)  # noqa: S103 - an image may run its program as any user
        self.disk = await LocalDisk.mount(self.settings.data, self._run)

    def _close_gate(self, program: Program) -> None:
        write_files(self.name, str(Path(self.settings.files) / "config"), program.files)
        self._gate.unlink(missing_ok=True)
        # A killed program leaves its socket file behind.
        Path(self.paths.control_file).unlink(missing_ok=True)

    @property
    def _gate(self) -> Path:
        return Path(self.settings.files) / "run" / "go"

    async def _create(self, program: Program, environment: Mapping[str, str]) -> None:
        await self._remove_container()
        image = program.image or self.settings.image
        argv = list(program.argv) or await self._image_argv(image)
        act = self._intend("make-container", object_name(self._run.label, self.name))
        is_own_image = image == self.settings.image
        api: Any = self._engine.client.api
        endpoint = api.create_endpoint_config(ipv4_address=self.ip)
        try:
            created = await self._engine.call(
                "create_container",
                image,
                name=object_name(self._run.label, self.name),
                hostname=self.name,
                labels=dict(labels(self._run.label, self.name)),
                entrypoint=["sh", "-c", GATE, "sh"],
                command=argv,
                environment=dict(environment),
                # splitbrain must be able to open the control socket. Other programs may need to run
                # as the image's default user.
                user=f"{os.getuid()}:{os.getgid()}"
                if is_own_image and program.control
                else None,
                ports=[PORT, *self.settings.published],
                host_config=self._host_config(),
                networking_config=api.create_networking_config(
                    {self.settings.network: endpoint}
                ),
            )
        except FileNotFoundError as error:
            self._run.journal.undone(act)
            raise HostError(
                f"node {self.name}: Docker has no image {image!r}. Pull or build it first "
                f"({error})"
            ) from error
        self.container = str(created["Id"])
        self._run.journal.done(act, id=self.container)
        self._act_numbers["container"] = act
        self._created_from = (program, dict(environment))

    async def _image_argv(self, image: str) -> list[str]:
        try:
            config = (await self._engine.call("inspect_image", image))["Config"]
        except FileNotFoundError as error:
            raise HostError(
                f"node {self.name}: Docker has no image {image!r}. Pull or build it first "
                f"({error})"
            ) from error
        return [*(config.get("Entrypoint") or ()), *(config.get("Cmd") or ())]

    def _host_config(self) -> Any:
        files, settings = Path(self.settings.files), self.settings
        return self._engine.client.api.create_host_config(
            network_mode=settings.network,
            binds=[
                f"{self._volume() if self.disk is None else settings.data}:{DATA}",
                f"{files / 'config'}:{CONFIG}",
                f"{files / 'run'}:{RUN_DIR}",
                f"{self.paths.log}:{LOG}",
                f"{self.paths.events}:{EVENTS}",
            ],
            mem_limit=settings.memory or None,
            memswap_limit=settings.memory or None,
            cpu_period=PERIOD_US if settings.cpus else None,
            cpu_quota=quota_us(settings.cpus) if settings.cpus else None,
            port_bindings={
                port: ("127.0.0.1", host_port) for port, host_port in settings.published.items()
            },
        )

    def _volume(self) -> str:
        return object_name(self._run.label, self.name)

    def _intend(self, act: str, target: str) -> int:
        undo = act.replace("make", "remove")
        return self._run.intend(act, target, engine=self._engine.url, undo=undo)

    async def prepare(self) -> None:
        """Create the volume and the local files that the container mounts."""
        for name in ("config", "run"):
            (Path(self.settings.files) / name).mkdir(parents=True, exist_ok=True)
        for path in map(Path, (self.paths.log, self.paths.events)):
            path.touch()
            path.chmod(0o666)  # an image may run its program as any user
        self._act_numbers["volume"] = self._intend("make-volume", self._volume())
        await self._engine.call(
            "create_volume",
            self._volume(),
            labels=dict(labels(self._run.label, self.name)),
        )
        self._run.journal.done(self._act_numbers["volume"])

    async def copy_data(self, directory: str) -> None:
        """Copy the node's data to a directory on this machine."""
        stream, _ = await self._engine.call(
            "get_archive", self._require_container(), f"{DATA}/."
        )
        content = await asyncio.to_thread(b"".join, stream)
        await asyncio.to_thread(unpack_tar, content, directory)

    async def pack_data(self, path: str, limit_bytes: int) -> Mapping[str, str]:
        """Pack the node's data while Docker sends it. See ``real.testbed.Packer``."""
        chunks, _ = await self._engine.call(
            "get_archive", self._require_container(), f"{DATA}/."
        )
        try:
            return await asyncio.to_thread(
                pack_stream, io.BufferedReader(ChunkReader(chunks)), path, limit_bytes
            )
        except tarfile.TarError as error:
            raise HostError(f"Docker sent an incomplete archive ({error})") from error
        finally:
            chunks.close()

    async def _remove(self) -> None:
        await self.end_agent()
        await self._remove_container()
        if "volume" in self._act_numbers:
            with contextlib.suppress(FileNotFoundError):
                await self._engine.call("remove_volume", self._volume(), force=True)
            self._run.journal.undone(self._act_numbers.pop("volume"))

    async def _remove_container(self) -> None:
        if self.container:
            with contextlib.suppress(FileNotFoundError):
                await self._engine.call("remove_container", self.container, force=True)
            self._run.journal.undone(self._act_numbers.pop("container"))
            self.container = ""

    async def throttle(self, cores: float | None) -> None:
        """Limit the container's CPU time. The limit persists across restarts."""
        quota = quota_us(cores or self.settings.cpus or None)
        await self._engine.call(
            "update_container", self._require_container(), cpu_period=PERIOD_US, cpu_quota=quota
        )

    async def starve(self) -> None:
        """Exhaust the container's memory until it is killed. The next start restores the limit."""
        if self.instance is not None:
            self._starved = True
            await _starve(self._engine, self._require_container(), self.instance)


def quota_us(cores: float | None) -> int:
    """Return the CPU quota in microseconds per period, or -1 for no limit.

    >>> quota_us(0.05), quota_us(None)
    (5000, -1)
    """
    return -1 if cores is None else max(_QUOTA_US_MIN, round(cores * PERIOD_US))


async def _limit_memory(engine: Engine, container: str, size: int) -> None:
    limits = {"mem_limit": size or _UNLIMITED_BYTES, "memswap_limit": size or -1}
    await engine.call("update_container", container, **limits)


async def _starve(engine: Engine, container: str, instance: ContainerInstance) -> None:
    """Exhaust a container's memory until the kernel kills its main process.

    Docker rejects a memory limit below the current usage. The limit is therefore set just above it,
    and a command in the container then allocates more. The node's OOM score is raised so that the
    kernel kills the node first.

    Raises:
        HostError: the kernel did not kill the process.
    """
    used_bytes = memory_bytes(instance.pid)
    if used_bytes is None:
        raise HostError(
            "cannot inject the oom fault: the kernel does not report the memory usage of "
            f"container {container[:12]}"
        )
    # Raising the OOM score of the user's own process needs no privileges.
    with contextlib.suppress(OSError):
        await asyncio.to_thread(Path(f"/proc/{instance.pid}/oom_score_adj").write_text, "1000")
    await _limit_memory(engine, container, used_bytes + _HEADROOM_BYTES)
    try:
        created = await engine.call("exec_create", container, list(_ALLOCATE_MEMORY))
        await engine.call("exec_start", created["Id"], detach=True)
    except HostError:
        if instance.returncode is None and instance.process_state() is not None:
            raise
    if not await instance.wait(_WAIT_S):
        raise HostError(
            f"the oom fault tried to exhaust the memory of container {container[:12]}, but "
            f"the container was not killed within {_WAIT_S:.0f} s. Check that its image "
            "contains sh, head and tail, which the fault uses to allocate memory"
        )


def agents_on_host(packets: str) -> bool:
    """Return whether agents run directly on this machine, given the ``packets`` option.

    This requires root and nsenter.
    """
    return packets != "container" and os.geteuid() == 0 and shutil.which("nsenter") is not None


def agent_argv(
    container: str, pid: int, *, image: str, container_labels: Mapping[str, str]
) -> tuple[str, ...]:
    """Return the command that runs an agent in a container's network namespace.

    Args:
        container: the container's ID.
        pid: the PID of its main process on this machine.
        image: the image for a helper container, or empty to run the agent directly on this machine.
        container_labels: the labels for the helper container.
    """
    if not image:
        return (*netns_prefix(pid), *AGENT_ARGV)
    return (
        *("docker", "run", "--rm", "-i", f"--network=container:{container}"),
        *("--cap-add=NET_ADMIN", "--cap-add=NET_RAW", "--user=0"),
        *(f"--label={name}={value}" for name, value in container_labels.items()),
        *("--entrypoint=python3", image, "-m", "splitbrain.substrates.agent"),
    )


def clock_agent_argv(*, image: str, container_labels: Mapping[str, str]) -> tuple[str, ...]:
    """Return the command that runs a clock agent. See ``agent_argv`` for the arguments.

    A helper container uses this machine's PID namespace, because the namespace of the node's
    container ends with each kill.
    """
    if not image:
        return (*CLOCK_AGENT_ARGV, "vdso")
    return (
        *("docker", "run", "--rm", "-i", "--network=none", "--pid=host"),
        *("--cap-add=SYS_PTRACE", "--user=0"),
        *(f"--label={name}={value}" for name, value in container_labels.items()),
        *("--entrypoint=python3", image, "-m", MODULE, "vdso"),
    )


def pid_mismatch(container: str, pid: int) -> str:
    """Return an error message if the local process ``pid`` is not in the container.

    The result is empty if the process is in the container or no longer exists.

    Docker reports the PID. If Docker runs on another machine or in another PID namespace, the same
    PID refers to an unrelated local process. Adding firewall rules in that process's namespace
    could disconnect this machine. A rootless engine also fails this check if it does not create a
    separate cgroup for each container.
    """
    try:
        is_container_process = container in Path(f"/proc/{pid}/cgroup").read_text(
            encoding="utf-8"
        )
        # Without root this check is unnecessary, because agents then run in helper containers.
        with contextlib.suppress(PermissionError):
            is_container_process = is_container_process and not os.path.samefile(
                f"/proc/{pid}/ns/net", "/proc/self/ns/net"
            )
    except OSError:
        return ""
    if is_container_process:
        return ""
    return (
        f"local process {pid} does not belong to container {container[:12]}, so the engine "
        "appears to be rootless, on another machine or in another PID namespace. Rootless Docker "
        "and rootless Podman are not supported. Use a rootful engine, and run splitbrain directly "
        "on its host"
    )
