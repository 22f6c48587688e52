"""A system of your own in a few lines: a program on each node, and its client.

::

    class Store(ProgramSystem):
        name = "my-store"
        client = MyClient                   # MyClient("127.0.0.1:4001", 2.0).get("key")

        def program(self, spec, node, links):
            peers = ",".join(f"{name}={address}" for name, address in links.items())
            argv = ("my-store", "--listen", node.address, "--data", node.data_dir, "--peers", peers)
            return Program(name="my-store", argv=argv)

    SYSTEMS = {"my-store": Store}

The program does not have to know splitbrain.  Two things matter:

- It keeps its data below ``node.data_dir``, which survives a kill.
- It connects to other nodes by the addresses in ``links``.  These differ from node to node, because
  each leads over a link that can be cut.  A program that connects to ``node.address`` of another node
  is not partitioned; the proof of the fault fails, and the verdict is unknown.  If members must know
  each other by fixed addresses, set ``same_addresses = True``: then partitions need a substrate whose
  nodes have addresses of their own.

A client is one session of one worker with one node.  Its methods are those of the vocabulary, which
``contracts.workload`` describes: ``get``, ``put`` and others of ``kv``; ``enqueue``, ``dequeue`` and
``drain`` of ``queue``.  A class with ``vocabularies = frozenset({"kv", "queue"})`` opens both: its
``client`` has the methods of both, or is a mapping, ``{"kv": Shelf, "queue": Belt}``.

They raise ``Definite`` if the operation has certainly failed, and ``Undetermined``, or anything
else, if its outcome is unknown.  The life cycle of a client follows from that:

- It is made before its worker's first operation.  While ``__init__`` raises, operations fail.
- It is kept after a success and after a ``Definite``, so it has to reconnect by itself.
- After anything else, and after an operation that exceeded the harness's own limit, ``close`` is
  called, if there is one, and the next operation gets a new client.
- ``close`` is called at the end of the test.  Its errors are ignored, and it may take 5 s.

It may be *blocking*: then it has a thread of its own, in which it is made, called and closed.  If its
methods are ``async def``, it is made in a thread as well, but called on the event loop: so it connects
when it is first called.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib
import inspect
import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any, Final, TypeVar

import msgspec

from splitbrain.contracts.fault import BETWEEN_NODES, Fault, Limit
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import RunningSystem, System
from splitbrain.contracts.testbed import Inhabited, Links, Node, Program, Testbed
from splitbrain.contracts.workload import METHODS, Body, Workload
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import (
    Definite,
    HarnessError,
    NodeFailed,
    NotInstalled,
    RequestError,
    Undetermined,
    Unsupported,
    describe_origin,
)
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.tools.procfs import find_program

T = TypeVar("T")

_POLL_S: Final = 0.05
_LEADER_TIMEOUT_S: Final = 1.0
"""A node that takes longer to answer whether it leads counts as a follower."""
_MAIN_METHODS: Final = ("get", "whole", *(names[0] for names in METHODS.values() if names))
"""Every client has one of these methods; if that is a plain function, the client blocks."""
ON_THIS_MACHINE: Final = ("local", "netns")
"""Substrates whose nodes run the programs of this machine."""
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
    """A system whose nodes each run one program; derive yours from it.

    Its other attributes, such as ``name`` and ``election_s``, are those of ``contracts.system.System``.

    Attributes:
        client: makes a session: (address, seconds for one operation) -> session; or, for each
            vocabulary, what makes one.
        same_addresses: its members must know each other by addresses that are the same for all.
        drivers: the Python packages that ``client`` imports, each with what ``pip install`` needs.
    """

    client: Callable[[str, float], Any] | Mapping[str, Callable[[str, float], Any]]
    same_addresses: bool = False
    drivers: Mapping[str, str] = {}
    needs_mounts = True
    fault_model: Mapping[Fault, Limit] = dict.fromkeys(_TOLERATED_FAULTS, Limit())
    asked_who_leads = True

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """What ``node`` runs: argv, environment, files.

        Args:
            spec: the test, with its options.
            node: where: ``address`` to listen at, ``data_dir``, ``config_dir`` with the files.
            links: for each other node the address by which this one connects to it; those of a further
                port are ``links.at("peer")``.
        """
        raise NotImplementedError  # validate has refused such a class

    def open_client(self, spec: TestSpec, address: str) -> Any:
        """A session of ``spec.vocabulary``; override it where that depends on the test's options."""
        return client_factory(type(self), spec.vocabulary)(address, self.op_timeout_s(spec))

    async def serves(self, address: str) -> bool:
        """Whether the node behind ``address`` is ready: by default, whether it accepts a connection."""
        try:
            _, writer = await asyncio.open_connection(*split_address(address))
        except OSError:
            return False
        writer.close()
        return True

    async def leads(self, address: str) -> bool:
        """Whether the node behind ``address`` leads now, for faults that aim at the leader."""
        return False

    async def server_version(self, address: str) -> str:
        """The name and version of the server at ``address``, such as "MyStore 1.2"; "" if unknown."""
        return ""

    async def primaries(self, spec: TestSpec, testbed: Testbed) -> Sequence[str]:
        """The nodes that lead now, the latest first: by default those for which ``leads`` is true."""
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

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        return 2.0 * self.election_s

    def validate(self, spec: TestSpec) -> None:
        """Refuse a test that the class or this machine cannot run.

        Raises:
            RequestError: the class lacks ``program`` or ``client``.
            NotInstalled: a program is missing on this machine, where the nodes would run it.
            Unsupported: a fault needs the help of the program.
        """
        if type(self).program is ProgramSystem.program or not hasattr(type(self), "client"):
            raise RequestError(
                f"system {self.name!r} needs a method program(self, spec, node, links) and a class "
                "attribute client; see docs/own-service.md"
            )
        if spec.vocabulary == "txn" and client_factory(type(self), "txn") is not None:
            # The keys of transactions get no prefix, so they could overwrite existing data.
            refuse_existing_containers(spec, self.name)
        self.refuse_control(spec)
        for package, requirement in self.drivers.items():
            _need_package(package, requirement)
        self.refuse_missing(spec)

    def refuse_missing(self, spec: TestSpec) -> None:
        """Refuse (NotInstalled) a test whose nodes need a program that this machine lacks."""
        if spec.substrate in ON_THIS_MACHINE:
            for program, package in self.needs.items():
                if find_program(program) is None:
                    raise NotInstalled(
                        f"{self.name} needs {program}, which is not installed here: "
                        f"apt install {package}, or put its directory on the PATH"
                    )

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Faults that are impossible for this system on this substrate, each with a remedy."""
        if not self.same_addresses or spec.substrate != "local":
            return {}
        return dict.fromkeys(
            BETWEEN_NODES,
            f"members of {self.name} connect to each other directly, past the proxies of --on "
            "local; use --on netns (as root), docker or ssh",
        )

    def refuse_control(self, spec: TestSpec) -> None:
        """Refuse (Unsupported) simulation, and faults that its program would have to cause itself."""
        if spec.substrate == "sim":
            raise Unsupported(
                f"{self.name} runs programs, which cannot be simulated; choose --on local"
            )
        for name in fault_names(spec):
            if name.partition("-")[0] == "clock":
                raise Unsupported(
                    f"fault {name!r} on {self.name}: it is set through a control socket, which its "
                    "program does not open; leave it out"
                )

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        await self.launch(spec, testbed)
        return Running(self, spec, testbed)

    async def launch(self, spec: TestSpec, testbed: Testbed) -> None:

        def links(name: str) -> Links:
            same_addresses = self.same_addresses
            return Links.direct(testbed.nodes, name) if same_addresses else testbed.links(name)

        await asyncio.gather(
            *(
                node.start(self.program(spec, node, links(name)))
                for name, node in testbed.nodes.items()
            )
        )


def fault_names(spec: TestSpec) -> list[str]:
    """The faults of a test: those of ``--nemesis``, and the scheduled ones."""
    return [*spec.nemesis, *(fault.f.partition("-")[2] for fault in spec.schedule)]


def client_factory(system: type[ProgramSystem], vocabulary: str) -> Any:
    """The factory of a vocabulary's sessions; None if the class has none."""
    client = getattr(system, "client", None)
    return client.get(vocabulary) if isinstance(client, Mapping) else client


def reject_missing_methods(system: object, workload: Workload) -> None:
    """Refuse (RequestError) a class of clients without the methods that a workload calls.

    This is known in advance only of classes without a ``__getattr__``.
    """
    if not isinstance(system, ProgramSystem):
        return
    vocabulary = workload.vocabulary
    client = client_factory(type(system), vocabulary)
    if client is None and isinstance(getattr(type(system), "client", None), Mapping):
        raise RequestError(
            f"system {system.name!r} offers the vocabulary {vocabulary!r}, but has no client "
            "for it: "
            f'client = {{"{vocabulary}": ...}}'
        )
    if not inspect.isclass(client) or hasattr(client, "__getattr__"):
        return
    for names in workload.methods or METHODS.get(vocabulary, ()):
        alternatives = (names,) if isinstance(names, str) else names
        if not any(hasattr(client, name) for name in alternatives):
            raise RequestError(
                f"workload {workload.name!r} calls {' or '.join(alternatives)} of a client, which "
                f"{describe_origin(client)} does not have; see docs/databases.md"
            )


@contextlib.contextmanager
def outcome(
    unanswered: Callable[[str, str], Exception], *, refusals: Mapping[str, str] = {}
) -> Iterator[None]:
    """Around one call of a driver: translate its errors to ``Definite`` or ``Undetermined``.

    Args:
        unanswered: makes the exception for errors that are not refusals.
        refusals: names of errors after which the operation has certainly failed, each with its code in
            the history.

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
    """Refuse (NotInstalled) a system whose Python driver is missing."""
    _need_package(package, f"splitbrain[{extra}]")


def _need_package(package: str, requirement: str) -> None:
    try:
        importlib.import_module(package)
    except ImportError as error:
        raise NotInstalled(
            f"the Python package {package} is missing: pip install '{requirement}'"
        ) from error


def refuse_existing_containers(spec: TestSpec, name: str) -> None:
    """Refuse (Unsupported) existing containers, whose password is unknown."""
    from splitbrain.substrates.docker.options import DockerOptions  # most tests need no Docker

    if DockerOptions.of(spec).attached:
        raise Unsupported(
            f"splitbrain has no password for {name} in containers that already exist; give "
            "the servers by --endpoints, or let the test start its own by --on docker"
        )


class Running:
    """See ``contracts.system.RunningSystem``; it opens each vocabulary that the system declares.

    Attributes:
        awaited: the node that ``ready`` waits for, and where it has to serve.
    """

    awaited = ""

    def __init__(self, system: ProgramSystem, spec: TestSpec, testbed: Testbed) -> None:
        self._system = system
        self._spec = spec
        self._testbed = testbed

    async def ready(self) -> None:
        """Wait until every node serves."""
        for name in self._testbed.nodes:
            address = self._testbed.client_address(name)
            self.awaited = f"{name} at {address}"
            await self.wait_until(functools.partial(self._system.serves, address))

    async def wait_until(self, condition: Callable[[], Awaitable[object]]) -> None:
        """Wait until the condition is true; a server that does not answer counts as false.

        Raises:
            NodeFailed: a node has ended by itself.
        """
        while True:
            with contextlib.suppress(OSError, Definite, Undetermined):
                if await condition():
                    return
            self.raise_crash()
            await asyncio.sleep(_POLL_S)

    def raise_crash(self) -> None:
        """NodeFailed with the end of its log, if a node has ended by itself."""
        for crash in self._testbed.crashes():
            raise NodeFailed(crash.node, crash.reason, crash.log)

    async def primaries(self) -> Sequence[str]:
        return await self._system.primaries(self._spec, self._testbed)

    async def server_versions(self) -> Sequence[str]:
        return await server_versions_at(self._system, self._server_addresses())

    def _server_addresses(self) -> Iterable[str]:
        return map(self._testbed.client_address, self._testbed.nodes)

    async def kv(self, node: str) -> Any:
        return await self._session_at("kv", node)

    def __getattr__(self, vocabulary: str) -> Callable[[str], Awaitable[Any]]:
        """The opener of another vocabulary, as long as no class derived from this one has its own."""
        if (
            not vocabulary.startswith("_")
            and vocabulary in self._system.vocabularies
            and client_factory(type(self._system), vocabulary) is not None
        ):
            return functools.partial(self._session_at, vocabulary)
        raise AttributeError(f"{type(self).__name__!r} has no attribute {vocabulary!r}")

    async def _session_at(self, vocabulary: str, node: str) -> Any:
        spec = msgspec.structs.replace(self._spec, vocabulary=vocabulary)
        address = self._testbed.client_address(node)
        session = await session_of(functools.partial(self._system.open_client, spec, address))
        if isinstance(self._testbed, Inhabited):
            return Prefixed(session, self._testbed.key_prefix)
        return session

    async def admin(self, action: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Nothing: there are no such actions."""
        raise HarnessError(f"system {self._system.name!r} has no admin action {action!r}")

    async def probes(self) -> Mapping[str, int]:
        """There are no seeded bugs."""
        return {}

    async def stop(self) -> None:
        await asyncio.gather(*(node.stop() for node in self._testbed.nodes.values()))


async def server_versions_at(system: ProgramSystem, addresses: Iterable[str]) -> list[str]:
    """The versions that ``ProgramSystem.server_version`` reports for these addresses."""
    versions = [await system.server_version(address) for address in dict.fromkeys(addresses)]
    return [version for version in versions if version]


async def session_of(make: Callable[[], Any]) -> Any:
    """A session, in a thread of its own if its methods are plain functions."""
    thread = _Thread()
    try:
        session = await thread.call(make)
    except BaseException:
        thread.end()
        raise
    if any(inspect.iscoroutinefunction(getattr(session, name, None)) for name in _MAIN_METHODS):
        thread.end()
        return session
    return _InThread(session, thread)


class _Thread:
    """Runs calls one after the other.  One that never returns does not keep the process alive."""

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = SimpleQueue()
        threading.Thread(target=self._work, name="client", daemon=True).start()

    async def call(self, function: Callable[[], Any]) -> Any:
        """What ``function`` returns or raises.  If this is cancelled, a call that has begun goes on."""
        result: Future[Any] = Future()
        self._calls.put((result, function))
        return await asyncio.wrap_future(result)

    def _work(self) -> None:
        while (call := self._calls.get()) is not None:
            result, function = call
            if not result.set_running_or_notify_cancel():
                continue
            try:
                result.set_result(function())
            except BaseException as error:  # noqa: BLE001 - the caller gets it
                result.set_exception(error)

    def end(self) -> None:
        """End the thread once all calls are done."""
        self._calls.put(None)


class Prefixed:
    """A session that puts the run's prefix before each key."""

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
    """A blocking session: its calls are made one after the other in its thread.

    A cancelled call goes on until its own timeout ends it.
    """

    def __init__(self, session: Any, thread: _Thread) -> None:
        self._session = session
        self._thread = thread

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        method = getattr(self._session, name)

        async def call(*arguments: Any, **named: Any) -> Any:
            if name == "transact":
                arguments = (_blocking(arguments[0]), *arguments[1:])
            return await self._thread.call(functools.partial(method, *arguments, **named))

        return call

    async def close(self) -> None:
        try:
            if hasattr(self._session, "close"):
                await self.__getattr__("close")()
        finally:
            self._thread.end()


def _blocking(body: Body[T]) -> Callable[[Any], T]:
    """What a transaction does, as a plain function of a ``Txn`` whose methods are plain functions."""
    return lambda txn: asyncio.run(body(_Awaitable(txn)))  # type: ignore[arg-type]


class _Awaitable:
    """An object whose plain methods can be awaited."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        method = getattr(self._inner, name)

        async def call(*arguments: Any, **named: Any) -> Any:
            return method(*arguments, **named)

        return call
