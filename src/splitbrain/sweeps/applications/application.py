"""What a sweep needs from the application that it tests."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Journal, NodeState, Observation
from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.sweeps.applications.clock import SharedClock
from splitbrain.sweeps.applications.replicas import Replicas
from splitbrain.sweeps.remarks import COUNTED, Remark
from splitbrain.systems.stack.running import Starter

FILE_BYTES_MAX: Final = 64 << 20
"""The files of a program are not read if they are larger than this together."""
_BUSY_SAMPLES: Final = 3
_SAMPLE_S: Final = 0.004


class SweptProcess(Protocol):
    """The part of ``contracts.testbed.Node`` that a sweep uses, and the status of its last exit."""

    def state(self) -> NodeState: ...
    async def restart(self) -> None: ...
    async def kill(self) -> None: ...
    async def pause(self) -> None: ...
    async def resume(self) -> None: ...
    async def observe(self) -> Observation: ...
    async def exit_code(self) -> int: ...
    async def log_tail(self, lines: int = 20) -> Sequence[str]: ...


class SweptServer(Protocol):
    """A database or a broker with one node. ``faults`` are the ways in which it can restart."""

    faults: frozenset[str]

    async def shut_down(self) -> None:
        """Stop it cleanly, so that it saves all that it is configured to keep."""

    async def start(self, *, loses_data: bool) -> None:
        """Wait until it is ready. If it ``loses_data``, it has only what ``open`` has saved."""


class StopPolicy(NamedTuple):
    """The signal that asks a program to shut down, and the time after which it is killed."""

    signal: str
    grace_s: float


class Bypass(NamedTuple):
    """Traffic that has not gone through the proxy, or a change that the sandbox has refused.

    Attributes:
        caller: a service, ``client``, or "" if the kernel does not show who connected.
        callee: a service or ``client``, or else an address such as ``10.0.0.7:443`` or a path.
        route: how the callee was reached, as in ``at its own port`` or ``over UDP``.
        kind: one of the sandbox's ``Event``, or ``blocked`` by the firewall of a container.
        sender: names the caller in a sentence, unless that is simply the service.
        address: that of a ``direct`` call.
    """

    caller: str
    callee: str
    route: str
    kind: str = "direct"
    sender: str = ""
    address: str = ""


class ProgramFiles(NamedTuple):
    """The contents of each path, and the placeholder for their directory if the test has one."""

    contents: Mapping[str, bytes]
    placeholder: str = ""


class SweptApplication(Protocol):
    """An application whose calls go through a proxy. The methods run on the sweep's event loop.

    Attributes:
        spec: describes the nodes, for the run directories of the attempts.
        services: the nodes of each service.
        programs: the nodes that run the application's own code, and start afresh in each attempt.
        protected: the services whose calls get no faults.
        passive: the services that are declared to work only while they handle a request.
        given_data: the programs whose own command or variables name a data directory, other than
            in the path of a log or a PID file.
        links: the caller's node (or ``client``) and the callee's node (or ``files``) of each link.
            This and the following attributes are available after ``open``.
        action_files: the arguments of ``FileChanges`` for an action's command, if its changes to
            files are calls. It then has its own data directory, as if it were the node ``client``.
        servers: the services that can be restarted.
        replicas: those of each service whose replication can be held.
        clock: the one that its processes share with the test.
        ports: those of 127.0.0.1 at which the proxy and the nodes listen.
    """

    spec: TestSpec
    services: Mapping[str, tuple[str, ...]]
    programs: tuple[str, ...]
    protected: frozenset[str]
    passive: frozenset[str]
    given_data: frozenset[str]
    links: Mapping[str, tuple[str, str]]
    action_files: Mapping[str, object] | None
    servers: Mapping[str, SweptServer]
    replicas: Mapping[str, Replicas]
    ports: Collection[int]
    proxies: Proxies
    clock: SharedClock

    async def open(self, directory: Path, label: str, journal: Journal) -> None:
        """Start the proxy and the servers, and save their data. Logs go to ``logs/NODE.log``."""

    async def start(self, starter: Starter, *, may_preload: bool) -> None:
        """Start the programs for an attempt, with the saved data. Their calls must be released.

        Args:
            starter: starts each service of programs, once those that it depends on are ready.
            may_preload: whether this attempt may take shortcuts to start and restart programs.
        """

    def trace(self, *, is_enabled: bool) -> None:
        """Choose whether programs are launched under their tracers from now on."""

    def has_tracer(self) -> bool:
        """Return whether any node can run under a tracer, as far as is known."""

    async def read_files(self, node: str) -> ProgramFiles:
        """Return a program's regular files. Raise CannotError if they exceed ``FILE_BYTES_MAX``."""

    def server_urls(self) -> Mapping[str, str]:
        """Return a URL with a login for each server, or "". Its calls are not reported."""

    async def stop(self) -> None:
        """Kill the programs at the end of an attempt."""

    async def close(self) -> None:
        """Remove everything. This is also called if ``open`` has failed."""

    def node(self, name: str) -> SweptProcess:
        """Return a node, to kill, pause, restart or observe it."""

    async def send_stop_signal(self, node: str) -> StopPolicy:
        """Begin a program's shutdown. Its exit is then no crash, and it needs a kill and a restart."""

    def describe_wait(self) -> str:
        """Describe what ``open`` or ``start`` waits for, or return "". Any thread may call this."""

    def ready_s(self, node: str) -> float:
        """Return how long a program may take to become ready."""

    async def is_listening(self, node: str, *, is_migrating: bool = False) -> bool | None:
        """Return whether a program accepts connections, or None if it has no port.

        One that ``is_migrating`` may open a port however late.
        """

    async def is_busy(self, nodes: Collection[str]) -> bool:
        """Return whether any of these nodes is computing, or waits for a CPU, disk or tracer."""

    async def bypasses(self) -> Collection[Bypass]:
        """Return what containers have sent past the proxy, since the previous call or ``start``."""

    def remarks(self) -> Sequence[Remark]:
        """Return the lines that the verdict must have, such as the roles."""

    def value(self, placeholder: str) -> str:
        """Return what ``web``, ``web-2`` or ``db.port`` means for the test, or raise RequestError."""

    def environment(self) -> Mapping[str, str]:
        """Return the variables with which a command of the test finds the services."""


def starting_text(application: SweptApplication) -> str:
    wait = application.describe_wait()
    return f"the application was starting ({wait})" if wait else "the application was starting"


async def are_busy(pids: Iterable[int]) -> bool:
    """Whether some thread of these processes is active in each of several samples.

    A process that only polls is almost never active that often.
    """
    pids = tuple(pids)
    for _ in range(_BUSY_SAMPLES):
        if not any(map(_is_active, pids)):
            return False
        await asyncio.sleep(_SAMPLE_S)
    return True


def _is_active(pid: int) -> bool:
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with open(f"/proc/{pid}/task/{thread}/stat", "rb") as file:
                _, _, after_name = file.read().rpartition(b") ")
            # It is runnable, or is waiting for the disk or for the tracer.
            if after_name.startswith((b"R", b"D", b"t")):
                return True
    return False


def late_timeout_remark(owner: str, call: str) -> Remark:
    text = (
        f"no bug depends on a timeout of {call} in {owner}, which the tracer (ptrace) extended "
        "after a signal; to test that, sweep again with SPLITBRAIN_RECORD_CONNECTIONS=0"
    )
    return Remark(Label.ASSUMED, text, COUNTED)


def unrecorded_files_remark(service: str, reason: str) -> Remark:
    summary = f"{service} made no unrecorded change to its files"
    return Remark(Label.ASSUMED, f"{summary}, which would get no kill ({reason})", summary)
