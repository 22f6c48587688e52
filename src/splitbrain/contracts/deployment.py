"""``Deployment``, the object that a system has for each run, and its optional protocols."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from itertools import compress
from typing import Any, Final, Protocol, TypeVar, runtime_checkable

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.env.threads import call_plugin
from splitbrain.errors import Definite, NodeFailed, Undetermined

D = TypeVar("D", bound="Deployment")

_POLL_S: Final = 0.05
_LEADER_TIMEOUT_S: Final = 1.0


class Deployment:
    """The servers of one run, which splitbrain has started or was given with ``--endpoints``.

    Subclass it for everything that contacts the servers or keeps state during a run. splitbrain sets
    the attributes below, and then calls ``__init__`` without arguments. The methods that you define
    may be ordinary, and then run in a thread, or ``async def``.

    Further methods enable leaders, membership changes, maintenance actions, server information and
    existing servers. See docs/reference/systems.md.

    Attributes:
        system: the system's description.
        spec: the test.
        testbed: the nodes.
        timeout_s: the timeout for one client operation.
        namespace: where the run keeps its data. If the class defines ``create_namespace``, this is a
            new name such as ``splitbrain_3f2a9c01b7d4``. Otherwise it is the prefix that splitbrain
            adds to keys, which is empty for servers that it started.
    """

    system: Any
    spec: TestSpec
    testbed: Testbed
    timeout_s: float
    namespace: str
    _endpoint_of: Mapping[str, str]
    _awaited = ""

    def address(self, node: str) -> str:
        """Return a node's ``host:port``, or its entry in ``--endpoints`` as the user wrote it."""
        return self._endpoint_of.get(node) or self.testbed.client_address(node)

    async def is_ready(self, node: str) -> bool:
        """Return whether a started node serves clients. By default, it must accept a connection.

        The test begins when this is true for every node, and a restarted node must become ready
        again. ``OSError``, ``Definite`` and ``Undetermined`` count as false.
        """
        return await accepts_connections(self.address(node))

    def open_client(self, address: str, vocabulary: str) -> Any:
        """Create a client, in its own thread. Override this if ``client`` needs more arguments."""
        return client_factory(self.system, vocabulary)(address, self.timeout_s)

    async def wait_until(
        self, condition: Callable[[], Awaitable[object]], awaited: str = ""
    ) -> None:
        """Poll until the condition is true, and end the test if a node exits meanwhile.

        ``OSError``, ``Definite`` and ``Undetermined`` count as false. If the system does not become
        ready in time, the error includes the text ``awaited``.
        """
        self._awaited = awaited or self._awaited
        while True:
            with contextlib.suppress(OSError, Definite, Undetermined):
                if await condition():
                    return
            raise_crash(self.testbed)
            await asyncio.sleep(_POLL_S)

    async def close(self) -> None:
        """Release the deployment's connections and tasks, before splitbrain stops the nodes."""


@runtime_checkable
class Launch(Protocol):
    def launch(self, start: Callable[[Iterable[str]], Awaitable[None]]) -> Any:
        """Start the nodes in a particular order, with ``await start(names)``."""


@runtime_checkable
class Startup(Protocol):
    def wait_ready(self) -> Any:
        """Wait for a condition of the whole cluster, once."""


@runtime_checkable
class Sessions(Protocol):
    def open_session(self, node: str, vocabulary: str) -> Any:
        """Open an asynchronous client that finds its own servers."""


@runtime_checkable
class Leaders(Protocol):
    def leaders(self) -> Any:
        """Return the current leaders, the most recent first."""


@runtime_checkable
class LeaderCheck(Protocol):
    def is_leader(self, node: str) -> Any:
        """Return whether the node is a leader."""


@runtime_checkable
class Preflight(Protocol):
    def check_servers(self) -> Any:
        """Reject unusable existing servers, before the namespace is created."""


@runtime_checkable
class Namespace(Protocol):
    def create_namespace(self) -> Any:
        """Create the table, collection or bucket for the run's data."""


@runtime_checkable
class Cleanup(Protocol):
    def drop_namespace(self) -> Any:
        """Remove the run's data from existing servers."""


@runtime_checkable
class ServerVersion(Protocol):
    def server_version(self, node: str) -> Any:
        """Return the server's name and version."""


@runtime_checkable
class ServerTime(Protocol):
    def server_time(self, node: str) -> Any:
        """Return the server's wall-clock time in seconds since 1970."""


@runtime_checkable
class ServerSettings(Protocol):
    def server_settings(self) -> Any:
        """Return the settings that could explain an anomaly."""


@runtime_checkable
class AppliedSettings(Protocol):
    def applied_settings(self, node: str) -> Any:
        """Return a ``Setting`` for each value that the server was given."""


@runtime_checkable
class SavedData(Protocol):
    def save_data(self) -> Any:
        """Save the servers' data, or raise ``Unsupported`` to have their files copied instead."""

    def restore_data(self) -> Any:
        """End all sessions, and return to the saved data. This is called many times."""


PROTOCOLS: Final = (
    Launch, Startup, Sessions, Leaders, LeaderCheck, Preflight, Namespace, Cleanup, ServerVersion,
    ServerTime, ServerSettings, AppliedSettings, SavedData,
)  # fmt: skip
"""The protocols besides the routine operations, which ``contracts.routine`` defines."""


def new_deployment(kind: type[D], **attributes: Any) -> D:
    deployment = kind.__new__(kind)
    vars(deployment).update(attributes)
    kind.__init__(deployment)
    return deployment


def client_factory(system: Any, vocabulary: str) -> Any:
    """Return a system's client factory for a vocabulary, or None. A function is not bound."""
    client = vars(system).get("client", type(system).client)
    return client.get(vocabulary) if isinstance(client, Mapping) else client


async def accepts_connections(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        _, writer = await asyncio.open_connection(host, int(port))
    except OSError:
        return False
    writer.close()
    return True


def raise_crash(testbed: Testbed) -> None:
    """Raise NodeFailed, with the tail of the log, if a node exited unexpectedly."""
    for crash in testbed.crashes():
        raise NodeFailed(crash.node, crash.reason, crash.log)


async def poll_leaders(is_leader: Callable[[str], Any], nodes: Collection[str]) -> list[str]:
    """Return the nodes that report being a leader in time."""

    async def check(node: str) -> bool:
        try:
            async with asyncio.timeout(_LEADER_TIMEOUT_S):
                return bool(await call_plugin(is_leader, node))
        except (OSError, Definite, Undetermined):
            return False

    return list(compress(nodes, await asyncio.gather(*map(check, nodes))))
