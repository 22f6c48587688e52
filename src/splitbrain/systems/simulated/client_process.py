"""Starts the simulated process of a plugin's clients, and forwards calls to it."""

from __future__ import annotations

import asyncio
import os
import sys
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.revisions import report_revision
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Links, Program
from splitbrain.errors import Unsupported
from splitbrain.substrates.sim.python.command import CONFIG_DIR, DATA_DIR, python_entry
from splitbrain.substrates.sim.python.options import PythonOptions
from splitbrain.substrates.sim.python.process import Image
from splitbrain.substrates.sim.python.sources import plugin_directories
from splitbrain.substrates.sim.python.support import require_support
from splitbrain.systems.simulated.remote import Peer, Remote, invoke, release, shared

if TYPE_CHECKING:
    from splitbrain.substrates.sim.python.testbed import PythonTestbed

_AGENT: Final = "splitbrain.systems.simulated.agent"
_LOOP_METHODS: Final = frozenset({"transact", "watch", "close"})
"""The methods of a session that need the event loop of the clients' process, even if they block."""


class NodeView(NamedTuple):
    """The addresses and directories of a node."""

    name: str
    address: str
    ports: Mapping[str, str]
    data_dir: str = DATA_DIR
    config_dir: str = CONFIG_DIR
    python: str = sys.executable
    control_path: str = ""

    def __getattr__(self, name: str) -> NoReturn:
        reject_in_simulation("node", name)


class TestbedView:
    """What a plugin's methods can use of the testbed while they run in the clients' process."""

    def __init__(self, nodes: Mapping[str, NodeView]) -> None:
        self.nodes = nodes

    def node(self, name: str) -> NodeView:
        return self.nodes[name]

    def links(self, node: str) -> Links:
        return Links.direct(self.nodes, node)

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        return self.nodes[node].ports[port] if port else self.nodes[node].address

    def crashes(self) -> tuple[()]:
        return ()

    def __getattr__(self, name: str) -> NoReturn:
        reject_in_simulation("testbed", name)


def reject_in_simulation(owner: str, name: str) -> NoReturn:
    if name.startswith("_"):
        raise AttributeError(name)
    raise Unsupported(f"a plugin cannot use {owner}.{name} in a simulation. Use --on local.")


def require_python(
    program: Callable[[TestSpec, Any, Links], Program], ports: Sequence[str], spec: TestSpec
) -> None:
    """Raise Unsupported if the first node's program cannot be simulated, before the test starts."""
    require_support()
    address = "192.0.2.1:7001"
    nodes = {
        name: NodeView(name, address, dict.fromkeys(ports, address)) for name in spec.nodes
    }
    try:
        first = program(spec, nodes[spec.nodes[0]], TestbedView(nodes).links(spec.nodes[0]))
    except Exception:  # noqa: BLE001 - if the error is real, starting the node reports it
        return
    python_entry(first)


def _image(classes: Sequence[type], spec: TestSpec) -> Image:
    """Return a zygote that has loaded the agent, and the modules of the system's classes."""
    preloads: dict[tuple[Any, ...], None] = {(_AGENT,): None}
    for name in reversed([base.__module__ for each in classes for base in each.__mro__]):
        path = getattr(sys.modules.get(name), "__file__", None)
        if path is not None and not name.startswith("splitbrain.") and name != "typing":
            digest = zlib.crc32(Path(path).read_bytes())
            preloads[_AGENT, "load", name, os.path.abspath(path), digest] = None
    paths = tuple(os.path.abspath(path) for path in sys.path)
    options = PythonOptions.of(spec)
    return Image(options.sim_hash_seed, paths, tuple(preloads), options.sim_sqlite)


class ClientProcess:
    """Has the methods of ``DeploymentCalls``, and runs them in the simulator.

    Args:
        create: creates the deployment, given its ``testbed``.
        classes: the plugin's classes, whose modules the process loads.
    """

    def __init__(
        self,
        create: Callable[..., object],
        classes: Sequence[type],
        spec: TestSpec,
        testbed: PythonTestbed,
    ) -> None:
        view = TestbedView(
            {
                name: NodeView(name, node.address, node.ports)
                for name, node in testbed.nodes.items()
            }
        )
        for node in testbed.nodes.values():
            node.sources.directories = plugin_directories(classes[0])
        is_ready = asyncio.Event()
        self._peer = peer = Peer(lambda data: machine.post("remote", data))
        handlers: dict[str, Callable[..., Any]] = {
            "remote": peer.receive,
            "ready": is_ready.set,
        }
        machine = testbed.start_clients(_image(classes, spec), (_AGENT, "main"), handlers)

        async def attach() -> None:
            await is_ready.wait()
            await peer.call(0, "attach", create, view)

        self._attached = asyncio.ensure_future(attach())

    async def call(self, method: str, *arguments: Any) -> Any:
        """Call a method of ``agent._Agent``."""
        if self._attached.done():
            self._attached.result()
        else:
            await asyncio.shield(self._attached)
        return await self._peer.call(0, method, *arguments)

    def __getattr__(self, method: str) -> Callable[..., Awaitable[Any]]:
        return partial(self.call, "forward", method)

    async def session(self, vocabulary: str, node: str) -> Any:
        return _Session(*await self.call("open", vocabulary, node))


class _Body:
    """A transaction body, which runs in the harness on a transaction in the clients' process."""

    def __init__(self, body: Callable[[Any], Awaitable[Any]]) -> None:
        self._body = body

    async def run(self, txn: Remote) -> Any:
        try:
            return await self._body(txn)
        finally:
            release(txn)


async def _stream(items: Remote) -> AsyncIterator[Any]:
    """Yield the items of an asynchronous generator in the clients' process."""
    try:
        while (item := await items.next()) is not None:
            yield item[0]
    finally:
        await items.close()
        release(items)


class _Session:
    """A session in the clients' process."""

    def __init__(self, remote: Remote, blocking: Remote | None) -> None:
        self._remote, self._blocking = remote, blocking

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        getattr(self._remote, name)  # raises AttributeError if the client has no such method
        return partial(self._call, name)

    async def _call(self, method: str, /, *arguments: Any, **named: Any) -> Any:
        if method == "transact":
            arguments = (shared(_Body(arguments[0])), *arguments[1:])
        target = self._remote if method in _LOOP_METHODS else self._blocking or self._remote
        result, error, revisions, fields = await invoke(
            target, "call", method, arguments, named
        )
        for revision in revisions:
            report_revision(revision)
        for footprint in (
            argument for argument in arguments if isinstance(argument, Footprint)
        ):
            for name, value in fields.items():
                setattr(footprint, name, value)
        if error is not None:
            raise error
        return _stream(result) if isinstance(result, Remote) else result

    async def close(self) -> None:
        try:
            await self._call("close")
        finally:
            for remote in filter(None, (self._remote, self._blocking)):
                release(remote)
