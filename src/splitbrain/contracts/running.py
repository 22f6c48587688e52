"""A started system, as the harness and the faults see it. Plugins reach it as ``run.running``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple

from splitbrain.contracts.replicas import ReplicaReader
from splitbrain.contracts.testbed import Program
from splitbrain.errors import HarnessError

Opener = Callable[[str], Awaitable[Any]]
"""Opens a session that prefers a node."""


class ProgramClients(NamedTuple):
    """The client program of a run.

    Attributes:
        stop: stops the processes that wait for another session.
        check: checks the program on a ready cluster, if the test requests that.
    """

    stop: Callable[[], Awaitable[None]]
    check: Callable[[], Awaitable[None]] | None = None


class RunningSystem:
    """The base class of started systems. The defaults report that nothing is known.

    Attributes:
        openers: the opener of each vocabulary. It is also an attribute, as in ``running.kv(node)``.
        has_leader_per_shard: see ``Server.sharded``.
        leader_poll_s: the time between two calls of ``primaries`` that only record the leader.
        program_clients: set if the sessions are those of a client program.
    """

    openers: Mapping[str, Opener] = {}
    has_leader_per_shard = False
    leader_poll_s = 0.25
    program_clients: ProgramClients | None = None

    def __getattr__(self, vocabulary: str) -> Opener:
        if vocabulary in self.openers:
            return self.openers[vocabulary]
        raise AttributeError(f"{type(self).__name__!r} has no attribute {vocabulary!r}")

    async def ready(self) -> None:
        """Wait until the system serves requests. Raise NodeFailed, with a log tail, on failure."""

    def describe_wait(self) -> str:
        """Return what ``ready`` is waiting for."""
        return ""

    async def accepts_clients(self, node: str) -> bool:
        """Return whether a node is known to be ready. If it ever is, it must be so after a restart."""
        return False

    async def primaries(self) -> Sequence[str]:
        """Return the reachable nodes that report being the leader, newest term first."""
        return ()

    async def planned_primaries(self) -> Sequence[str]:
        """Return the leaders for a dry run, in which no node is running."""
        return ()

    async def server_versions(self) -> Sequence[str]:
        """Return the name and version of each server, such as ``["MariaDB 10.11.6"]``."""
        return ()

    async def version_on(self, node: str) -> str | None:
        """Return the version of a node's server, "" if it is unknown, or None if it is not ready."""
        return ""

    async def server_time(self, node: str) -> float | None:
        return None

    async def settings(self) -> Mapping[str, str] | None:
        """Return the servers' settings that could explain an anomaly."""
        return None

    async def capacity_problem(self) -> str:
        """Return why the test must stop writing to an existing server, or ""."""
        return ""

    def replica_reader(self) -> ReplicaReader | None:
        """Prepare to read single nodes. Call this before the test's sessions are opened."""
        return None

    async def run_routine(
        self, run: Any, name: str, is_probe: bool, arguments: Sequence[str]
    ) -> Any:
        """Call a routine operation or its probe. ``run`` is the ``RunContext``."""
        raise NotImplementedError

    def program_for_joining(self, node: str) -> Program:
        """Return the program with which a node joins the running cluster."""
        raise NotImplementedError

    async def admin(self, action: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Perform one of ``Instrumented.admin_actions``."""
        raise HarnessError(f"the system has no admin action {action!r}")

    async def probes(self) -> Mapping[str, int]:
        """Return counters, such as the messages sent and how often each seeded bug's code ran."""
        return {}

    def events(self) -> Sequence[Mapping[str, Any]]:
        """Return the events to record at the end of the run, such as the number of requests."""
        return ()

    async def stop(self) -> None:
        """Shut down the nodes' programs cleanly, and close the resources that clients share."""
