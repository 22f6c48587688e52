"""``ProgramSystem``, the base class of plugins that start one program on each node."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib
import inspect
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from splitbrain.contracts.clients import proxied
from splitbrain.contracts.fault import BETWEEN_NODES, Fault, Limit
from splitbrain.contracts.revisions import reporting
from splitbrain.contracts.services import Composite
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem, System
from splitbrain.contracts.testbed import Inhabited, Links, Node, Program, Testbed
from splitbrain.contracts.workload import METHODS, Body, Workload
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.env.threads import CallThread, call_plugin
from splitbrain.errors import (
    Definite,
    HarnessError,
    NodeFailed,
    NotInstalled,
    RequestError,
    SplitbrainError,
    Undetermined,
    Unsupported,
    describe_origin,
)
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.tools.keeper import WORKING_DIRECTORY
from splitbrain.substrates.tools.procfs import find_program
from splitbrain.systems.binaries import selected_program
from splitbrain.systems.read_back import Setting, verify_settings

if TYPE_CHECKING:
    from splitbrain.systems.simulated.client_process import ClientProcess

T = TypeVar("T")

_POLL_S: Final = 0.05
_LEADER_TIMEOUT_S: Final = 1.0
"""A node counts as a follower if ``leads`` takes longer than this."""
_MAIN_METHODS: Final = (
    "get",
    "put",
    "whole",
    "transact_rows",
    *(names[0] for names in METHODS.values() if names),
)
"""Every client has one of these methods. The client is asynchronous if that method is."""
ON_THIS_MACHINE: Final = ("local", "netns")
"""Substrates whose nodes run the programs installed on this machine."""
_TOLERATED_FAULTS: Final = (
    Fault.PARTITION,
    Fault.ONE_WAY,
    Fault.KILL,
    Fault.PAUSE,
    Fault.DELAY,
    Fault.RATE,
    Fault.LOSS,
    Fault.DUPLICATION,
    Fault.REORDERING,
    Fault.CLIENT_LINKS,
    Fault.DISK_SLOW,
)
"""The faults that a correct replicated program tolerates over TCP."""


class ProgramSystem(System):
    """Base class for a system that splitbrain starts by running one program on each node.

    A subclass needs a name, a client and the method ``program``::

        class Store(ProgramSystem):
            name = "my-store"
            client = MyClient  # used as MyClient("127.0.0.1:4001", 2.0).get("key")

            def program(self, spec, node, links):
                peers = ",".join(f"{name}={address}" for name, address in links.items())
                argv = ("my-store", "--listen", node.address, "--data", node.data_dir)
                return Program(name="my-store", argv=(*argv, "--peers", peers))

        SYSTEMS = {"my-store": Store}

    To test this example system, save it as ``store.py`` and run ``splitbrain run register --load
    store.py --system my-store``.

    The program that runs on each node needs no splitbrain-specific code, but it must follow two
    rules:

    - It stores its data under ``node.data_dir``, which survives a kill.
    - It connects to other nodes at the addresses in ``links``, an argument of the ``program``
      method. Each node gets different addresses for its peers, so that splitbrain can cut each
      connection separately. If the program connects directly to another node's ``node.address``,
      partitions have no effect, and the test reports its verdict as unknown. If your system
      requires all nodes to use the same address for a given peer, set ``same_addresses = True`` in
      your class.

    The ``client`` class connects one worker to one node. It must have a method for each operation
    that the workload performs. These operations come in sets called vocabularies. Keys are strings,
    and values are JSON-serializable.

    - The ``kv`` vocabulary has ``get(key)``, ``put(key, value)``, ``delete(key)`` and ``cas(key,
      old, new)``. ``get`` returns None for an absent key. ``cas`` raises
      ``Definite("cas-mismatch")`` if the value is not ``old``.
    - The ``queue`` vocabulary has ``enqueue(queue, element)``, ``dequeue(queue)`` and
      ``drain(queue)``. ``dequeue`` raises ``Definite("empty")`` if there is no element. ``drain``
      removes and returns all remaining elements.
    - For the ``txn`` and ``lock`` vocabularies, see ``Transactions`` and ``Locks`` in
      ``splitbrain.contracts.workload``.

    A client method should raise ``Definite`` if the operation certainly had no effect. If it raises
    ``Undetermined`` or any other exception, splitbrain records the outcome as unknown. Disable your
    driver's automatic retries, because a retried write can take effect twice.

    A client has this life cycle:

    - The client is created before its worker's first operation. If ``__init__`` raises an
      exception, that operation fails.
    - The client is reused after an operation succeeds or raises ``Definite``. A reused client must
      reconnect by itself if its connection has been lost.
    - The client is closed after an operation raises any other exception, or exceeds splitbrain's
      time limit for an operation. The next operation gets a new client.
    - The client is also closed at the end of the test. Its ``close`` method is optional. splitbrain
      waits up to 5 s for ``close``, and ignores any errors from it.

    A client's methods can be either ordinary or ``async def``. Ordinary methods may block, because
    splitbrain creates, calls and closes the client in a dedicated thread. ``async def`` methods run
    on the event loop. ``__init__`` always runs outside the event loop, so an async client should
    connect in its first operation rather than in ``__init__``.

    A subclass can also form its cluster, change its members, transfer the leadership and run
    maintenance actions. See ``operation`` and ``maintenance``.

    Attributes:
        name: the name to pass to ``--system``.
        client: a class or function that is called as ``client(address, timeout_s)`` and returns a
            client. ``timeout_s`` is the timeout for one operation. To use a separate class for each
            vocabulary, give a mapping such as ``{"kv": KvClient, "queue": QueueClient}``.
        vocabularies: the sets of operations that the client supports, such as ``frozenset({"kv",
            "queue"})``. The default is ``kv`` only.
        election_s: roughly how many seconds the system needs to recover from the loss of a node.
            Fault durations and the default operation timeout scale with it.
        ports: names of additional ports for each node. ``node.ports[name]`` is the address to
            listen on, and ``links.at(name)`` has the addresses of the peers.
        needs: maps each required program to the Debian package that provides it.
        same_addresses: set this if all members must use the same address for a given peer.
            Partitions then require a substrate in which each node has its own IP address
            (``netns``, ``docker`` or ``ssh``).
        drivers: maps each Python package that the client imports to its ``pip install`` argument.
        simulated: whether ``--on sim`` may run the program if it is written in Python. Set it to
            False if the program uses features that the simulator does not support.

    ``ProgramSystem`` also inherits the attributes of ``System``.
    """

    client: Callable[[str, float], Any] | Mapping[str, Callable[[str, float], Any]]
    same_addresses: bool = False
    drivers: Mapping[str, str] = {}
    simulated: bool = True
    needs_mounts = True
    fault_model: Mapping[Fault, Limit] = dict.fromkeys(_TOLERATED_FAULTS, Limit())
    asked_who_leads = True
    proxied_clients = True

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """Return the ``Program`` (command, environment and files) that ``node`` runs.

        Every subclass must implement this method.

        Args:
            spec: the test. ``spec.nodes`` has the names of all nodes, and ``spec.options`` has the
                values given with ``--option``.
            node: the node to start. The program must serve clients at ``node.address``
                (``host:port``) and store its data under ``node.data_dir``. The files of the
                ``Program`` are written to ``node.config_dir``.
            links: maps the name of each other node to the address at which this node must connect
                to it. For a port declared in ``ports``, use ``links.at("peer")``.
        """
        raise NotImplementedError  # validate rejects a class that does not override this

    def open_client(self, spec: TestSpec, address: str) -> Any:
        """Create a client for ``address``. Override this if the client needs the test's options."""
        return client_factory(type(self), spec.vocabulary)(address, self.op_timeout_s(spec))

    async def serves(self, address: str) -> bool:
        """Return whether the node at ``address`` is ready for clients.

        The test starts when this is true for every node. By default, a node is ready when it
        accepts a TCP connection.
        """
        try:
            _, writer = await asyncio.open_connection(*split_address(address))
        except OSError:
            return False
        writer.close()
        return True

    async def leads(self, address: str) -> bool:
        """Return whether the node at ``address`` is currently the leader.

        Override this so that faults can target the leader. A node counts as a follower if this
        method raises ``OSError`` or takes more than one second.
        """
        return False

    async def server_version(self, address: str) -> str:
        """Return the server's name and version, such as "MyStore 1.2", or "" if unknown."""
        return ""

    async def server_time(self, address: str) -> float | None:
        """Return the server's wall-clock time in seconds since 1970, or None if it is unknown.

        Clock faults use this time as their proof of effect. Return an ``int`` if the server reports
        only whole seconds, as in the ``Date`` header of HTTP.
        """
        return None

    async def primaries(self, spec: TestSpec, testbed: Testbed) -> Sequence[str]:
        """Return the names of the current leaders, the most recent first.

        By default, these are the nodes for which ``leads`` returns True.
        """
        if type(self).leads is ProgramSystem.leads:
            return ()

        async def leads(node: str) -> bool:
            try:
                async with asyncio.timeout(_LEADER_TIMEOUT_S):
                    return await self.leads(testbed.client_address(node))
            except (OSError, TimeoutError):
                return False

        answers = await asyncio.gather(*map(leads, testbed.nodes))
        return [node for node, leads in zip(testbed.nodes, answers, strict=True) if leads]

    async def _read_back_settings(
        self, spec: TestSpec, testbed: Testbed, node: str
    ) -> Sequence[Setting]:
        """Return the settings that a bundled server was given, with the values that it reports."""
        return ()

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        return 2.0 * self.election_s

    def validate(self, spec: TestSpec) -> None:
        """Reject a test that this class or this machine cannot run.

        Raises:
            RequestError: the class does not define ``program`` or ``client``.
            NotInstalled: a required program or Python package is missing.
            Unsupported: the system does not support the substrate or a requested fault.
        """
        if type(self).program is ProgramSystem.program or not hasattr(type(self), "client"):
            raise RequestError(
                f"system {self.name!r} must define the method program(self, spec, node, "
                "links) and the class attribute client. See "
                "docs/getting-started/own-service.md."
            )
        if spec.vocabulary == "txn" and client_factory(type(self), "txn") is not None:
            # Keys in transactions get no prefix, so they could overwrite existing data.
            reject_existing_containers(spec, self.name)
        self._reject_unused_settings(spec)
        self.refuse_control(spec)
        self._require_drivers()
        self.refuse_missing(spec)

    def _require_drivers(self) -> None:
        for package, requirement in self.drivers.items():
            _need_package(package, requirement)

    def refuse_missing(self, spec: TestSpec) -> None:
        """Raise NotInstalled if the nodes run on this machine and a program in ``needs`` is missing."""
        if spec.substrate in ON_THIS_MACHINE:
            for program, package in self.needs.items():
                if (selected_program(spec, program) or find_program(program)) is None:
                    raise NotInstalled(
                        f"{self.name} requires {program}, which is not installed. Run apt "
                        f"install {package}, or add the program's directory to the PATH."
                    )

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the faults that cannot be injected in this test, each with advice for the user."""
        if not self.same_addresses or spec.substrate != "local":
            return {}
        return dict.fromkeys(
            BETWEEN_NODES,
            f"members of {self.name} connect to each other directly, which bypasses the "
            "proxies of --on local. Use --on netns (as root), docker or ssh",
        )

    def refuse_control(self, spec: TestSpec) -> None:
        """Raise Unsupported if the test uses the simulator, but the system does not support it."""
        if spec.substrate != "sim":
            return
        if not self.simulated:
            raise Unsupported(
                f"{self.name} runs as real processes and cannot be simulated. Use --on local."
            )
        from splitbrain.systems.simulated.client_process import require_python  # slow to import

        require_python(self.program, tuple(self.ports), spec)

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        await self.launch(spec, testbed)
        return Running(self, spec, testbed)

    async def launch(self, spec: TestSpec, testbed: Testbed) -> None:
        await asyncio.gather(
            *(
                node.start(program_on(self, spec, testbed, name))
                for name, node in testbed.nodes.items()
            )
        )

    def program_for_joining(self, spec: TestSpec, testbed: Testbed, name: str) -> Program:
        """Return the program with which a node joins the running cluster.

        To change it, define ``joining_program`` and decorate it with ``operation``.
        """
        routine = self.routine_operations().get("joining_program")
        return program_on(self, spec, testbed, name, routine.method if routine else None)


def program_on(
    system: ProgramSystem,
    spec: TestSpec,
    testbed: Testbed,
    name: str,
    build: Callable[[TestSpec, Node, Links], Program] | None = None,
) -> Program:
    """Return a node's program from ``build``, or else from the system's ``program`` method.

    A bundled server starts in its data directory. A user's program may have relative paths.
    """
    node, build = testbed.node(name), build or system.program
    program = build(spec, node, _links_of(system, testbed, name))
    is_bundled = _starts_bundled_server(system) and _is_bundled(build)
    if not is_bundled or spec.substrate not in ON_THIS_MACHINE:
        return program
    environment = {**program.environment, WORKING_DIRECTORY: node.data_dir}
    return msgspec.structs.replace(program, environment=environment)


def _starts_bundled_server(system: ProgramSystem) -> bool:
    """False for plugins that build their own command, and for systems that run a user's program."""
    return bool(system.needs) and _is_bundled(system.program)


def _is_bundled(method: object) -> bool:
    return getattr(method, "__module__", "").startswith("splitbrain.systems.")


def _links_of(system: ProgramSystem, testbed: Testbed, name: str) -> Links:
    return Links.direct(testbed.nodes, name) if system.same_addresses else testbed.links(name)


def fault_names(spec: TestSpec) -> list[str]:
    """Return the names of a test's faults, from ``--nemesis`` and from the schedule."""
    return [*spec.nemesis, *(fault.f.partition("-")[2] for fault in spec.schedule)]


def client_factory(system: type[ProgramSystem], vocabulary: str) -> Any:
    """Return the system's client factory for a vocabulary, or None if it has none."""
    client = getattr(system, "client", None)
    return client.get(vocabulary) if isinstance(client, Mapping) else client


def reject_missing_methods(system: object, workload: Workload) -> None:
    """Raise RequestError if the client class is missing a method that the workload calls.

    Classes that define ``__getattr__`` cannot be checked in advance.
    """
    vocabulary = workload.vocabulary
    if isinstance(system, Composite):
        client = system.clients.get(vocabulary)
    elif isinstance(system, ProgramSystem):
        client = client_factory(type(system), vocabulary)
    else:
        return
    if client is None and isinstance(getattr(type(system), "client", None), Mapping):
        raise RequestError(
            f"system {system.name!r} declares support for the {vocabulary!r} set of "
            "operations, but has no client for it. "
            f'Add one: client = {{"{vocabulary}": ...}}'
        )
    if not inspect.isclass(client) or hasattr(client, "__getattr__"):
        return
    for names in workload.methods or METHODS.get(vocabulary, ()):
        alternatives = (names,) if isinstance(names, str) else names
        if not any(hasattr(client, name) for name in alternatives):
            raise RequestError(
                f"workload {workload.name!r} calls the client method "
                f"{' or '.join(alternatives)}, which {describe_origin(client)} does not "
                "define. See docs/guides/add-a-database.md."
            )


@contextlib.contextmanager
def outcome(
    unanswered: Callable[[str, str], Exception], *, refusals: Mapping[str, str] = {}
) -> Iterator[None]:
    """Convert a driver's exceptions to ``Definite`` or ``Undetermined`` inside a ``with`` block.

    Use this context manager in your client's methods, around each call to the database driver. It
    converts the driver's exceptions to the exception class that you pass as its first argument.
    Pass ``Definite`` (the operation had no effect) for calls that change nothing, such as
    connecting and reading. Pass ``Undetermined`` (the outcome is unknown) for writes. An exception
    that is already a ``Definite`` or an ``Undetermined`` is not converted.

    Args:
        unanswered: the exception class to raise for errors that are not in ``refusals``. It is
            called with the class name and the message of the original exception.
        refusals: the errors that prove that the operation had no effect. Maps the exact class name
            of each exception to the code of the ``Definite`` to raise.

    >>> with outcome(Undetermined, refusals={"KeyError": "no-such-key"}):
    ...     {}["x"]
    Traceback (most recent call last):
    splitbrain.errors.Definite: no-such-key: 'x'
    """
    try:
        yield
    except (Definite, Undetermined):
        raise
    except Exception as error:
        name = type(error).__name__
        if name in refusals:
            raise Definite(refusals[name], str(error)) from error
        raise unanswered(name, str(error)) from error


def need_driver(package: str, extra: str) -> None:
    """Raise NotInstalled if a system's Python driver is missing."""
    _need_package(package, f"splitbrain[{extra}]")


def _need_package(package: str, requirement: str) -> None:
    try:
        importlib.import_module(package)
    except ImportError as error:
        raise NotInstalled(
            f"the Python package {package} is not installed. Install it with: pip install "
            f"'{requirement}'"
        ) from error


def reject_existing_containers(spec: TestSpec, name: str) -> None:
    """Raise Unsupported if the test attaches to existing containers, whose password is unknown."""
    from splitbrain.substrates.docker.options import DockerOptions  # most tests need no Docker

    if DockerOptions.of(spec).attached:
        raise Unsupported(
            f"cannot test {name} in existing containers, because splitbrain does not have the "
            "database password. Specify the servers with --endpoints instead, or use --on "
            "docker without --compose or --container to start new containers."
        )


class Running:
    """A started ``ProgramSystem``. Implements ``contracts.system.RunningSystem``.

    It opens sessions for every vocabulary that the system declares.

    Attributes:
        awaited: a description of what ``ready`` is waiting for, for use in error messages.
    """

    awaited = ""

    def __init__(self, system: ProgramSystem, spec: TestSpec, testbed: Testbed) -> None:
        self._system = system
        self._spec = spec
        self._testbed = testbed
        self._simulated = _client_process(system, spec, testbed)

    @property
    def client_process(self) -> ClientProcess | None:
        """In a simulation, the process in which the system's methods can reach the nodes."""
        return self._simulated

    @property
    def _probes(self) -> ProgramSystem | ClientProcess:
        """The object whose ``serves``, ``primaries`` and similar methods can reach the nodes."""
        return self._simulated or self._system

    async def ready(self) -> None:
        """Form the cluster if necessary, and wait until every node is ready for clients."""
        routine = self._system.routine_operations().get("initialize")
        # A cluster in existing containers has already been formed.
        is_new = not isinstance(self._testbed, Inhabited)
        if routine and is_new and not routine.unavailable(self._spec):
            await self._wait_for_listeners()
            await self._initialize(routine.method)
        await self._wait_for_nodes(self._probes.serves)
        await self._verify_settings()

    async def _verify_settings(self) -> None:
        """Raise HostError if a bundled server has ignored an essential setting."""
        system, testbed = self._system, self._testbed
        if _starts_bundled_server(system) and not isinstance(testbed, Inhabited):
            self.awaited = "the servers to report their settings"
            read = functools.partial(system._read_back_settings, self._spec, testbed)
            await verify_settings(testbed, read)

    async def _wait_for_listeners(self) -> None:
        if self._simulated is not None:
            await self._wait_for_nodes(functools.partial(self._simulated.call, "accepts"))
        else:
            await self._wait_for_nodes(functools.partial(ProgramSystem.serves, self._system))

    async def _wait_for_nodes(self, serves: Callable[[str], Awaitable[bool]]) -> None:
        for name in self._testbed.nodes:
            address = self._testbed.client_address(name)
            self.awaited = f"{name} at {address}"
            await self.wait_until(functools.partial(serves, address))

    async def _initialize(self, initialize: Callable[..., Any]) -> None:
        """Call ``initialize`` until it returns, for as long as its errors are transient."""
        self.awaited = "initialize has not returned"
        while True:
            try:
                if self._simulated is not None:
                    await self._simulated.call("initialize")
                else:
                    await call_plugin(initialize, self._spec, self._testbed)
            except (OSError, Definite) as error:
                self.awaited = f"initialize failed with {error!r}"
            except SplitbrainError:
                raise
            except Exception as error:
                raise HarnessError(
                    f"the initialize method of {describe_origin(type(self._system))} failed "
                    f"with {error!r}"
                ) from error
            else:
                return
            self.raise_crash()
            await asyncio.sleep(_POLL_S)

    async def wait_until(self, condition: Callable[[], Awaitable[object]]) -> None:
        """Poll until the condition is true. Connection and client errors count as false.

        Raises:
            NodeFailed: a node exited unexpectedly.
        """
        while True:
            with contextlib.suppress(OSError, Definite, Undetermined):
                if await condition():
                    return
            self.raise_crash()
            await asyncio.sleep(_POLL_S)

    def raise_crash(self) -> None:
        """Raise NodeFailed, with the tail of the log, if a node exited unexpectedly."""
        for crash in self._testbed.crashes():
            raise NodeFailed(crash.node, crash.reason, crash.log)

    async def primaries(self) -> Sequence[str]:
        return await self._probes.primaries(self._spec, self._testbed)

    async def server_versions(self) -> Sequence[str]:
        return await server_versions_at(self._probes, self._server_addresses())

    async def version_on(self, node: str) -> str | None:
        """Return the version that a node's server reports, or None if it is not ready."""
        address = self._testbed.client_address(node)
        if not await self._probes.serves(address):
            return None
        return await self._probes.server_version(address)

    async def server_time(self, node: str) -> float | None:
        return await self._probes.server_time(self._testbed.client_address(node))

    def _client_address(self, node: str) -> str:
        return self._testbed.client_address(node)

    def _server_addresses(self) -> Iterable[str]:
        return map(self._testbed.client_address, self._testbed.nodes)

    async def kv(self, node: str) -> Any:
        return await self._session_at("kv", node)

    def __getattr__(self, vocabulary: str) -> Callable[[str], Awaitable[Any]]:
        """Return the session opener for a vocabulary that has no method in the subclass."""
        if (
            not vocabulary.startswith("_")
            and vocabulary in self._system.vocabularies
            and client_factory(type(self._system), vocabulary) is not None
        ):
            return functools.partial(self._session_at, vocabulary)
        raise AttributeError(f"{type(self).__name__!r} has no attribute {vocabulary!r}")

    async def _session_at(self, vocabulary: str, node: str) -> Any:
        if self._simulated is not None:
            return await self._simulated.session(vocabulary, self._client_address(node))
        spec = msgspec.structs.replace(self._spec, vocabulary=vocabulary)
        address = await proxied(self._client_address(node))
        session = await session_of(functools.partial(self._system.open_client, spec, address))
        if isinstance(self._testbed, Inhabited):
            return Prefixed(session, self._testbed.key_prefix)
        return session

    async def admin(self, action: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Raise HarnessError, because the system has no admin actions."""
        raise HarnessError(f"system {self._system.name!r} has no admin action {action!r}")

    async def probes(self) -> Mapping[str, int]:
        """Return no counters, because the system has no seeded bugs."""
        return {}

    async def stop(self) -> None:
        if self._simulated is None:  # a simulated testbed just kills its nodes when it closes
            await asyncio.gather(*(node.stop() for node in self._testbed.nodes.values()))


def _client_process(
    system: ProgramSystem, spec: TestSpec, testbed: Any
) -> ClientProcess | None:
    """Start a simulated process for the clients, if the nodes are simulated."""
    if not hasattr(testbed, "start_clients"):
        return None
    from splitbrain.systems.simulated.client_process import (
        ClientProcess,  # only for simulations
    )

    return ClientProcess(system, spec, testbed)


async def server_versions_at(
    system: ProgramSystem | ClientProcess, addresses: Iterable[str]
) -> list[str]:
    """The versions that ``ProgramSystem.server_version`` reports for these addresses."""
    versions = [await system.server_version(address) for address in dict.fromkeys(addresses)]
    return [version for version in versions if version]


async def session_of(make: Callable[[], Any]) -> Any:
    """Create a session, and give it its own thread unless its methods are coroutines."""
    thread = CallThread()
    try:
        session = await thread.call(make)
    except BaseException:
        thread.end()
        raise
    if any(inspect.iscoroutinefunction(getattr(session, name, None)) for name in _MAIN_METHODS):
        thread.end()
        return session
    return _InThread(session, thread)


def unwrapped(wrapper: Any) -> Any:
    """Return the plugin's own session or transaction, which may be wrapped because it blocks."""
    if isinstance(wrapper, _InThread):
        return wrapper._session
    return wrapper._inner if isinstance(wrapper, _Awaitable) else wrapper


def thread_of(session: Any) -> CallThread | None:
    """Return the thread of a session from ``session_of``, or None if its methods are coroutines."""
    return session._thread if isinstance(session, _InThread) else None


class Prefixed:
    """A session that prepends the run's prefix to every key."""

    def __init__(self, session: Any, prefix: str) -> None:
        self._session = session
        self._prefix = prefix

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        method: Callable[..., Awaitable[Any]] = getattr(self._session, name)

        def call(key: str, *arguments: Any, **named: Any) -> Awaitable[Any]:
            return method(f"{self._prefix}{key}", *arguments, **named)

        return call

    async def close(self) -> None:
        close = getattr(self._session, "close", None)
        if close is not None:
            await close()


class _InThread:
    """Wraps a blocking session, and runs its calls in order in the session's thread.

    A cancelled call continues until it reaches its own timeout.
    """

    def __init__(self, session: Any, thread: CallThread) -> None:
        self._session = session
        self._thread = thread

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        method = getattr(self._session, name)

        async def call(*arguments: Any, **named: Any) -> Any:
            if name == "transact":
                arguments = (_blocking(arguments[0]), *arguments[1:])
            bound = reporting(functools.partial(method, *arguments, **named))
            result = await self._thread.call(bound)
            is_stream = name == "watch" and inspect.isgenerator(result)
            return self._thread.iterate(result) if is_stream else result

        return call

    async def close(self) -> None:
        try:
            if hasattr(self._session, "close"):
                await self.__getattr__("close")()
        finally:
            self._thread.end()


def _blocking(body: Body[T]) -> Callable[[Any], T]:
    """Convert an async transaction body to a blocking function that takes a blocking ``Txn``."""
    return lambda txn: asyncio.run(body(_Awaitable(txn)))  # type: ignore[arg-type]


class _Awaitable:
    """Wraps an object so that its blocking methods can be awaited."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        method = getattr(self._inner, name)

        async def call(*arguments: Any, **named: Any) -> Any:
            return method(*arguments, **named)

        return call
