"""``Deployment``, the object that a system has for each run, and its optional protocols.

A deployment has a feature if it defines the feature's methods, whether or not it inherits from the
protocol. The base class must therefore not define them, or every system would appear to have every
feature. The protocols' methods are abstract, so that an inherited stub is never called.
"""

from __future__ import annotations

import asyncio
import contextlib
from abc import abstractmethod
from collections.abc import (
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from itertools import compress
from types import GenericAlias
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    ParamSpec,
    Protocol,
    TypeAlias,
    TypeVar,
    runtime_checkable,
)

from splitbrain.contracts.clients import RELAY
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.env.threads import call_plugin
from splitbrain.errors import Definite, NodeFailed, Undetermined

if TYPE_CHECKING:
    from typing import Generic

    import typing_extensions  # typing.TypeVar accepts a default only since Python 3.13

    # With this default, a plugin that names no system can still use its system's own attributes.
    S = typing_extensions.TypeVar("S", bound="SystemDescription", default=Any)
else:
    S = TypeVar("S")

    class Generic:
        """Accepts a type argument. ``typing.Generic`` would restrict the order of a plugin's bases."""

        __class_getitem__ = classmethod(GenericAlias)


D = TypeVar("D", bound="Deployment")
P = ParamSpec("P")
T = TypeVar("T")
MaybeAwaitable: TypeAlias = T | Awaitable[T]

_POLL_S: Final = 0.05
_LEADER_TIMEOUT_S: Final = 1.0


class SystemDescription(Protocol):
    """Stands for ``SystemUnderTest``, whose module imports this one."""

    def consistency(self, spec: TestSpec) -> str: ...


def overridable_with_def(
    method: Callable[P, Coroutine[Any, Any, T]],
) -> Callable[P, Coroutine[Any, Any, T] | Any]:
    """Make type checkers accept an ordinary method as an override of this ``async`` method.

    The result is not ``MaybeAwaitable``, because an override may await the inherited method.
    """
    return method


class Deployment(Generic[S]):
    """The servers of one run, which splitbrain has started or was given with ``--endpoints``.

    Subclass it for everything that contacts the servers or keeps state during a run. splitbrain sets
    the attributes below, and then calls ``__init__`` without arguments. The methods that you define
    may be ordinary, and then run in a thread, or ``async def``.

    Further methods enable leaders, membership changes, maintenance actions, server information and
    existing servers. See docs/reference/systems.md.

    To have mypy check a deployment, give the class of its system as a type argument, and list the
    ``splitbrain.protocols`` that it implements::

        class StoreDeployment(Deployment["Store"], protocols.LeaderCheck):
            def is_leader(self, node: str) -> bool: ...

    Attributes:
        system: the system's description.
        spec: the test.
        testbed: the nodes.
        timeout_s: the timeout for one client operation.
        namespace: where the run keeps its data. If the class defines ``create_namespace``, this is a
            new name such as ``splitbrain_3f2a9c01b7d4``. Otherwise it is the prefix that splitbrain
            adds to keys, which is empty for servers that it started.
    """

    system: S
    spec: TestSpec
    testbed: Testbed
    timeout_s: float
    namespace: str
    _endpoint_of: Mapping[str, str]
    _awaited = ""

    def address(self, node: str) -> str:
        """Return a node's ``host:port``, or its entry in ``--endpoints`` as the user wrote it.

        On Kubernetes, the host and port are replaced with a local port that leads to the server.
        """
        return self._endpoint_of.get(node) or self.testbed.client_address(node)

    @overridable_with_def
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

    @overridable_with_def
    async def close(self) -> None:
        """Release the deployment's connections and tasks, before splitbrain stops the nodes."""


class ReportedSetting(Protocol):
    """The interface of ``splitbrain.Setting``, which is defined in a higher layer."""

    @property
    def is_essential(self) -> bool: ...

    def is_applied(self) -> bool: ...

    def describe(self) -> str: ...


# A result of type ``object`` permits both ``def`` and ``async def``. Parameters are positional, so
# that a plugin can choose their names.


@runtime_checkable
class Launch(Protocol):
    """A deployment that starts its nodes in a particular order."""

    @abstractmethod
    async def launch(self, start: Callable[[Iterable[str]], Awaitable[None]], /) -> object:
        """Start the nodes, with ``await start(names)``."""


@runtime_checkable
class Initialization(Protocol):
    """A deployment that forms its cluster after the nodes have started."""

    @abstractmethod
    def initialize(self) -> object:
        """Form the cluster. The call is repeated after ``OSError`` or ``Definite``."""


@runtime_checkable
class Startup(Protocol):
    """A deployment that waits for the cluster as a whole."""

    @abstractmethod
    def wait_ready(self) -> object:
        """Wait for a condition of the whole cluster, once."""


@runtime_checkable
class Readiness(Protocol):
    """A deployment that reports when a node is ready."""

    @abstractmethod
    def is_ready(self, node: str, /) -> MaybeAwaitable[bool]:
        """Return whether the node serves clients."""


@runtime_checkable
class Sessions(Protocol):
    """A deployment that opens clients that find their own servers."""

    @abstractmethod
    async def open_session(self, node: str, vocabulary: str, /) -> object:
        """Open an asynchronous client with the methods of the vocabulary."""


@runtime_checkable
class Leaders(Protocol):
    """A deployment that reports all of its leaders at once."""

    @abstractmethod
    def leaders(self) -> MaybeAwaitable[Sequence[str] | None]:
        """Return the current leaders, the most recent first."""


@runtime_checkable
class LeaderCheck(Protocol):
    """A deployment that queries each node for its role."""

    @abstractmethod
    def is_leader(self, node: str, /) -> MaybeAwaitable[bool]:
        """Return whether the node is a leader."""


@runtime_checkable
class PodRoles(Protocol):
    """A bundled deployment that reports its leaders on Kubernetes. This protocol is internal."""

    @abstractmethod
    async def term_of_pod(self, node: str, /) -> int:
        """Return 0 unless the pod is a leader. A more recent leader has no smaller number.

        A negative number marks the leader of another shard, which is never reported first.
        During the call, ``proxied`` leads every address to this pod.
        """


@runtime_checkable
class LeaderTransfer(Protocol):
    """A deployment that supports the fault ``transfer``."""

    @abstractmethod
    def transfer_leader(self, leader: str, to: str, /) -> object:
        """Move the leadership. A system that chooses the new leader itself may ignore ``to``."""


@runtime_checkable
class Membership(Protocol):
    """A deployment that supports the fault ``change-members``."""

    @abstractmethod
    def members(self, node: str, /) -> MaybeAwaitable[Collection[str]]:
        """Return the nodes that this node reports as members."""

    @abstractmethod
    def remove_node(self, node: str, via: str, /) -> object:
        """Remove ``node`` through the member ``via``."""

    @abstractmethod
    def add_node(self, node: str, via: str, /) -> object:
        """Add ``node`` through the member ``via``."""


@runtime_checkable
class JoiningProgram(Protocol):
    """A deployment that starts new members with a different command."""

    @abstractmethod
    def joining_program(self, node: Node, links: Links, /) -> Program:
        """Return the program of a node that joins a running cluster."""


@runtime_checkable
class Preflight(Protocol):
    """A deployment that checks existing servers before it uses them."""

    @abstractmethod
    def check_servers(self) -> object:
        """Reject unusable existing servers, before the namespace is created."""


@runtime_checkable
class Namespace(Protocol):
    """A deployment that keeps each run's data in a separate namespace."""

    @abstractmethod
    def create_namespace(self) -> object:
        """Create the table, collection or bucket for the run's data."""


@runtime_checkable
class Cleanup(Protocol):
    """A deployment that deletes its own data."""

    @abstractmethod
    def drop_namespace(self) -> object:
        """Remove the run's data from existing servers."""


@runtime_checkable
class ServerVersion(Protocol):
    """A deployment that reports the versions of its servers."""

    @abstractmethod
    def server_version(self, node: str, /) -> MaybeAwaitable[str | None]:
        """Return the server's name and version."""


@runtime_checkable
class ServerTime(Protocol):
    """A deployment that reads the servers' clocks, to prove that clock faults took effect."""

    @abstractmethod
    def server_time(self, node: str, /) -> MaybeAwaitable[float | None]:
        """Return the server's wall-clock time in seconds since 1970."""


@runtime_checkable
class ServerSettings(Protocol):
    """A deployment that provides the settings for the system's ``explain`` method."""

    @abstractmethod
    def server_settings(self) -> MaybeAwaitable[Mapping[str, str]]:
        """Return the settings that could explain an anomaly."""


@runtime_checkable
class AppliedSettings(Protocol):
    """A deployment that verifies the configuration of its servers."""

    @abstractmethod
    def applied_settings(self, node: str, /) -> MaybeAwaitable[Iterable[ReportedSetting]]:
        """Return a ``Setting`` for each value that the server was given."""


@runtime_checkable
class SavedData(Protocol):
    """A deployment that resets its data for each attempt of a sweep."""

    @abstractmethod
    def save_data(self) -> object:
        """Save the servers' data, or raise ``Unsupported`` to have their files copied instead."""

    @abstractmethod
    def restore_data(self) -> object:
        """End all sessions, and return to the saved data. This is called many times."""


@runtime_checkable
class ReplicaContents(Protocol):
    """A deployment that reports the data of single nodes, so that they can be compared."""

    @abstractmethod
    def replica_contents(self, node: str, /) -> MaybeAwaitable[Mapping[str, object]]:
        """Return the node's values or hashes by name, or raise an exception if it lags.

        The result must reflect every write that was committed before the call. An entry whose
        value is None is not compared.
        """


PROTOCOLS: Final = (
    Launch, Initialization, Startup, Readiness, Sessions, Leaders, LeaderCheck, LeaderTransfer,
    Membership, JoiningProgram, Preflight, Namespace, Cleanup, ServerVersion, ServerTime,
    ServerSettings, AppliedSettings, SavedData, ReplicaContents,
)  # fmt: skip


def new_deployment(kind: type[D], **attributes: Any) -> D:
    deployment = kind.__new__(kind)
    vars(deployment).update(attributes)
    kind.__init__(deployment)
    return deployment


def routes_connections(kind: type[Deployment]) -> bool:
    """Whether the class passes every address through ``proxied``, and so can keep its host name."""
    return bool(getattr(kind, "routes_connections", False))


@contextlib.contextmanager
def connecting_to_pod(node: str) -> Iterator[None]:
    """On Kubernetes, make ``proxied`` lead to this pod within the block, whatever the host.

    The driver still sees the host in ``--endpoints``, which certificates and password files name.
    """
    relay = RELAY.get()
    token = RELAY.set(None if relay is None else lambda _, port: relay(node, port))
    try:
        yield
    finally:
        RELAY.reset(token)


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


async def poll_leaders(
    is_leader: Callable[[str], MaybeAwaitable[bool]], nodes: Collection[str]
) -> list[str]:
    """Return the nodes that report being a leader in time."""

    async def check(node: str) -> bool:
        try:
            async with asyncio.timeout(_LEADER_TIMEOUT_S):
                return bool(await call_plugin(is_leader, node))
        except (OSError, Definite, Undetermined):
            return False

    return list(compress(nodes, await asyncio.gather(*map(check, nodes))))
