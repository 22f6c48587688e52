"""``splitbrain up``: runs a local minitikv for the user's own clients until it receives a signal.

The stores n1, n2, ... and the placement driver members pd1, pd2, ... each have their own process,
unless the members share the processes of the first stores. There are no faults and no history, so
nodes connect directly. As in a test run, a journal records what was started, so that ``splitbrain
heal`` can stop the remaining processes if the command is killed.

By default, all files are in a temporary directory. If the user names a directory, the data is kept,
and the next ``up`` in that directory reuses it::

    DIR/up.json          the mode, stores and members, which must match the next time
    DIR/lock             locked while the directory is in use
    DIR/data/n1          n1's data, which stays here so that it survives a kill of the command
    DIR/logs             see ``substrates.real.testbed``
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Protocol, TypeVar

import msgspec

from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.frontends.serving import ServerOptions, serving
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Node, RunInfo, Testbed
from splitbrain.env.nesting import decode_record
from splitbrain.env.random import Random
from splitbrain.env.real import RealPacer
from splitbrain.env.signals import Signals
from splitbrain.errors import CannotError, HostError, NodeFailed, RequestError, Unsupported
from splitbrain.substrates.heal import heal
from splitbrain.substrates.journal import FileJournal
from splitbrain.substrates.local import LocalSubstrate
from splitbrain.substrates.local.testbed import LocalOptions
from splitbrain.substrates.tools.private import make_private, private_path, remove_private
from splitbrain.systems.minitikv.reconcile.testbed import node_status
from splitbrain.systems.minitikv.running import NodePlan, RunningMinitikv, start_nodes
from splitbrain.systems.minitikv.system import SCALE

T = TypeVar("T")

_POLL_S = 0.25
_READY_S = 60.0
_STATUS_S = 0.5


class FixedLayout(msgspec.Struct, frozen=True, kw_only=True):
    """The layout of a fixed cluster. It is saved in ``up.json``, because the data depends on it."""

    mode: str = "txn"
    stores: int = 3
    pds: int = 3
    pd: str = "apart"

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(f"n{number + 1}" for number in range(self.stores))

    @property
    def members(self) -> tuple[str, ...]:
        """The names of the nodes that run a placement driver member."""
        if self.pd == "beside":
            return self.names[: self.pds]
        return tuple(f"pd{number + 1}" for number in range(self.pds))

    @property
    def nodes(self) -> tuple[str, ...]:
        """The names of all nodes, starting with the stores."""
        return tuple(dict.fromkeys((*self.names, *self.members)))

    def check(self) -> None:
        if self.pd == "beside" and self.pds > self.stores:
            raise RequestError(
                f"--pds {self.pds} requires at least {self.pds} stores, but --stores is "
                f"{self.stores}. Each placement driver member runs inside a store's process. "
                "Add stores, or use --pd apart to run the members separately."
            )

    def plan(self, node: str) -> NodePlan:
        stores, members = self.names, self.members
        replicas = min(5, self.stores - 1 + self.stores % 2)
        store = member = None
        if node in stores:
            store = StoreConfig(
                node=node,
                nodes=stores,
                scale=SCALE,
                mode=self.mode,
                pd=members,
                first_stores=stores[:replicas],
            )
        if node in members:
            member = PdConfig(node=node, nodes=members, scale=SCALE, replicas=replicas)
        return NodePlan(store, member, stores)

    def claim(self, directory: Path) -> None:
        """Claim the directory for this cluster. Raise RequestError if it holds a different one."""
        path = directory / "up.json"
        if not path.exists():
            if (directory / "data").exists():
                raise RequestError(
                    f"{directory} contains data that was not created by 'splitbrain up'. "
                    "Choose another --dir."
                )
            path.write_bytes(msgspec.json.encode(self) + b"\n")
            return
        try:
            stored = decode_record(path.read_bytes(), FixedLayout)
        except msgspec.MsgspecError as error:
            raise RequestError(
                f"cannot read {path}: {error}. Remove the directory, or choose another --dir."
            ) from error
        if stored != self:
            raise RequestError(
                f"{directory} holds a cluster that was created with --mode {stored.mode} "
                f"--stores {stored.stores} --pds {stored.pds} --pd {stored.pd}. Use the same "
                "options, or choose another --dir."
            )

    def visible_stores(self, testbed: Testbed) -> tuple[str, ...]:
        """Return the stores to display."""
        return self.names

    @contextlib.asynccontextmanager
    async def maintain(
        self, testbed: Testbed, cluster: RunningMinitikv, viewer: Viewer, stop: asyncio.Event
    ) -> AsyncIterator[None]:
        """Do nothing, because a fixed cluster does not replace nodes that exit."""
        yield


class Form(Protocol):
    """The layout of a cluster: either a fixed ``FixedLayout``, or one that is declared in a file."""

    @property
    def mode(self) -> str:
        """``txn`` or ``raw``."""

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all stores, including those that may be added later."""

    @property
    def members(self) -> tuple[str, ...]:
        """The nodes that run a placement driver member."""

    @property
    def nodes(self) -> tuple[str, ...]:
        """All nodes, in the order of their ports."""

    def check(self) -> None:
        """Raise RequestError or Unsupported if the layout is invalid."""

    def plan(self, node: str) -> NodePlan:
        """Return the roles of a node."""

    def claim(self, directory: Path) -> None:
        """Claim the directory for this cluster. Raise RequestError if it holds a different one."""

    def visible_stores(self, testbed: Testbed) -> tuple[str, ...]:
        """Return the stores to display."""

    def maintain(
        self, testbed: Testbed, cluster: RunningMinitikv, viewer: Viewer, stop: asyncio.Event
    ) -> contextlib.AbstractAsyncContextManager[None]:
        """Return a context that keeps the cluster as declared. An exception in it stops ``up``."""


class Served(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses of a cluster that is ready for clients.

    Attributes:
        pd: the addresses of the placement driver members, in the form that a TiKV client expects.
        stores: the address of each store.
        directory: the directory that holds the logs and the data.
        mysql: the address for MySQL clients, or "" if there is none.
        mongo: the address for MongoDB clients, or "" if there is none.
    """

    mode: str
    pd: tuple[str, ...]
    stores: dict[str, str]
    directory: str
    mysql: str = ""
    mongo: str = ""


class Viewer(Protocol):
    """Displays the status of the cluster to the user."""

    def serves(self, served: Served) -> None:
        """Called once, when the cluster is ready for clients."""

    def update(self, status: ClusterStatus) -> None:
        """Called several times a second with the current status."""

    def ended(self, node: str, reason: str) -> None:
        """Called when a node exits unexpectedly."""

    def stepped(self, line: str) -> None:
        """Called with a message about a reconciliation step, or about a problem with the cluster."""


# -- starting and serving ----------------------------------------------------------------------


def bring_up(
    shape: Form,
    viewer: Viewer,
    *,
    on: str,
    directory: Path | None,
    port_base: int,
    seed: int,
    servers: ServerOptions = ServerOptions(),  # noqa: B008 - frozen
) -> None:
    """Start the cluster, display its status, and stop it on SIGINT or SIGTERM.

    Raises:
        RequestError: the layout is invalid, or does not match the directory.
        Unsupported: ``on`` is not ``local``.
        HostError: a port or the directory is in use, or a permission is missing.
        NodeFailed: a node did not start, or all nodes have exited.
    """
    shape.check()
    servers.check(shape.mode)
    if on != "local":
        raise Unsupported(
            "the command 'splitbrain up' runs only local processes, so it does not support "
            f"--on {on}. Remove --on."
        )
    options = LocalOptions.named(proxies=False)
    if port_base:
        options |= LocalOptions.named(port_base=port_base)
    with Signals(own_process=True) as signals, contextlib.suppress(KeyboardInterrupt):
        label = f"splitbrain-up-{secrets.token_hex(8)}"
        with _open_directory(directory, shape, label, signals) as (directory_path, journal):
            # The shape's list of nodes is complete only after ``claim``.
            spec = TestSpec(workload="up", nodes=shape.nodes, seed=seed, options=options)
            run_info = RunInfo(
                spec=spec,
                directory=directory_path,
                label=label,
                random=Random(seed),
                journal=journal,
                events=lambda _: None,
                has_persistent_data=True,
            )

            async def serve(stop: asyncio.Event) -> None:
                await _serve(shape, run_info, viewer, stop, servers)

            # A second signal cancels ``serve``. Closing the directory cleans up whatever remains.
            with signals.hold(), contextlib.suppress(asyncio.CancelledError):
                LocalSubstrate().run(partial(signals.run, serve))


@contextlib.contextmanager
def _open_directory(
    directory: Path | None, shape: Form, label: str, signals: Signals
) -> Iterator[tuple[str, FileJournal]]:
    """Yield the cluster's directory and journal. A temporary directory is removed at the end."""
    with (
        _temporary_directory(label)
        if directory is None
        else _user_directory(directory, shape) as directory_path
    ):
        path = Path(directory_path) / f"journal-{label}.jsonl"
        journal = FileJournal(str(path), label=label)
        act_number = None
        if directory is None:  # record it, so that ``splitbrain heal`` can remove it
            act_number = journal.intent(
                "make-directory", target=directory_path, label=label, undo="remove-directory"
            )
            journal.done(act_number)
        try:
            yield directory_path, journal
        finally:
            signals.ignore()
            if (
                act_number is not None
                and journal.unfinished == 1
                and remove_private(directory_path, label)
            ):
                journal.undone(act_number)
            if journal.close() or not heal(only=label, own=True).left:
                path.unlink(missing_ok=True)


@contextlib.contextmanager
def _temporary_directory(label: str) -> Iterator[str]:
    heal()
    path = private_path("up", label, holds_data=True)
    make_private(path, label)
    yield path


@contextlib.contextmanager
def _user_directory(directory: Path, shape: Form) -> Iterator[str]:
    """Lock the user's directory, and stop any processes left over from an earlier ``up``."""
    path = directory.absolute()
    try:
        path.mkdir(parents=True, exist_ok=True)
        handle = os.open(path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    except OSError as error:
        raise HostError(
            f"cannot use the directory {directory}: {error.strerror}. Choose another --dir, "
            "or omit it."
        ) from error
    try:
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            raise HostError(
                f"{directory} is in use by another 'splitbrain up' command. Stop that "
                "command, or choose another --dir."
            ) from error
        heal()
        shape.claim(path)
        yield str(path)
    finally:
        os.close(handle)


async def _serve(
    shape: Form, run_info: RunInfo, viewer: Viewer, stop: asyncio.Event, servers: ServerOptions
) -> None:
    testbed = await LocalSubstrate().open(run_info)
    running: list[RunningMinitikv] = []
    try:
        if not await _unless_stopped(stop, _start(shape, run_info, testbed, running)):
            return
        nodes = testbed.nodes
        addresses = {name: node.address for name, node in nodes.items()}
        served = Served(
            mode=shape.mode,
            pd=tuple(addresses[name] for name in shape.members),
            stores={name: addresses[name] for name in shape.visible_stores(testbed)},
            directory=testbed.files.directory,
            mysql=servers.address(servers.mysql),
            mongo=servers.address(servers.mongo),
        )
        place_ranges = partial(_place_ranges, [nodes[name] for name in shape.members])
        async with serving(servers, served.pd, _labels(shape), place_ranges):
            viewer.serves(served)
            async with shape.maintain(testbed, running[0], viewer, stop):
                await _watch(shape, testbed, viewer, stop)
    finally:
        for cluster in running:
            await cluster.stop()
        await testbed.close()


def _labels(shape: Form) -> set[tuple[str, str]]:
    stores = (shape.plan(name).store for name in shape.names)
    return {
        label
        for store in stores
        if store
        for labels in store.labels.values()
        for label in labels
    }


async def _place_ranges(members: Sequence[Node], rules: Sequence[Any]) -> None:
    """Send placement rules to every placement driver member. Only the leader accepts them."""
    for member in members:
        with contextlib.suppress(OSError, ValueError):
            await member.control("pd-place-ranges", {"rules": rules}, timeout_s=_STATUS_S)


async def _start(
    shape: Form, run_info: RunInfo, testbed: Testbed, running: list[RunningMinitikv]
) -> bool:
    """Start the nodes, and wait until the placement driver reports a region leader."""
    plans = {node: shape.plan(node) for node in shape.nodes}
    timeout_s = 2 * next(p.store.election_timeout_s for p in plans.values() if p.store)
    random = run_info.random.child("system")
    cluster = await start_nodes(run_info.spec, testbed, random, RealPacer(), plans, timeout_s)
    running.append(cluster)
    await cluster.ready()
    deadline_s = time.monotonic() + _READY_S
    while not has_leader(await node_statuses(testbed)):
        if time.monotonic() > deadline_s:
            raise CannotError(
                f"the placement driver reported no region leader within {_READY_S:g} s"
            )
        await asyncio.sleep(0.05)
    return True


async def _unless_stopped(stop: asyncio.Event, step: Awaitable[T]) -> T | None:
    step_task = asyncio.ensure_future(step)
    stop_task = asyncio.ensure_future(stop.wait())
    try:
        await asyncio.wait([step_task, stop_task], return_when=asyncio.FIRST_COMPLETED)
        return step_task.result() if step_task.done() else None
    finally:
        for task in (step_task, stop_task):
            task.cancel()
        await asyncio.gather(step_task, stop_task, return_exceptions=True)


async def _watch(shape: Form, testbed: Testbed, viewer: Viewer, stop: asyncio.Event) -> None:
    while not stop.is_set():
        stores = {name: testbed.node(name).address for name in shape.visible_stores(testbed)}
        viewer.update(cluster_status(stores, await node_statuses(testbed)))
        for crash in testbed.crashes():
            viewer.ended(crash.node, crash.reason)
            if all(node.state().status == "exited" for node in testbed.nodes.values()):
                raise NodeFailed(
                    crash.node,
                    f"this node exited ({crash.reason}), and no other node is still running",
                    crash.log,
                )
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), _POLL_S)


# -- the cluster's status, from the statuses of its nodes --------------------------------------


class StoreStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A store's state (``up`` or ``down``), and the numbers of regions that it holds and leads."""

    node: str
    address: str
    state: str
    regions: int = 0
    leaders: int = 0


class ClusterStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of the cluster.

    Attributes:
        driver: the leader of the placement driver, or "" if it is unknown.
        regions: the number of regions, including those without a leader.
        physical_ms: the physical part of the last timestamp, or of the next one if there was none.
        timestamps: the number of timestamps that the leader has allocated since its process
            started.
    """

    driver: str = ""
    stores: tuple[StoreStatus, ...] = ()
    regions: int = 0
    physical_ms: int = 0
    timestamps: int = 0


def cluster_status(addresses: dict[str, str], statuses: dict[str, Any]) -> ClusterStatus:
    """Combine the statuses of the nodes into that of the cluster. A store without a status is down.

    ``addresses`` maps each store to its address.

    >>> leads = {"regions": {"2": {"role": "leader"}, "7": {"role": "follower"}}}
    >>> leads["member"] = {"serves": True, "physical_ms": 5, "timestamps": 3}
    >>> status = cluster_status({"n1": "h:1", "n2": "h:2"}, {"n1": leads, "n2": {}})
    >>> status.driver, status.regions, status.timestamps
    ('n1', 2, 3)
    >>> [(store.state, store.regions, store.leaders) for store in status.stores]
    [('up', 2, 1), ('down', 0, 0)]
    """
    stores, region_ids = [], set()
    driver, member = "", {}
    for node, address in addresses.items():
        status = statuses.get(node) or {}
        regions = status.get("regions", {})
        region_ids |= regions.keys()
        stores.append(
            StoreStatus(
                node=node,
                address=address,
                state="up" if status else "down",
                regions=len(regions),
                leaders=sum(region["role"] == "leader" for region in regions.values()),
            )
        )
    for node, status in statuses.items():
        if status.get("member", {}).get("serves"):
            driver, member = node, status["member"]
    return ClusterStatus(
        driver=driver,
        stores=tuple(stores),
        regions=len(region_ids),
        physical_ms=member.get("physical_ms", 0),
        timestamps=member.get("timestamps", 0),
    )


def has_leader(statuses: dict[str, Any]) -> bool:
    """Whether the placement driver reports a leader for any region."""
    return any(
        store["leaders"]
        for status in statuses.values()
        for store in status.get("member", {}).get("cluster", {}).get("stores", {}).values()
    )


async def node_statuses(testbed: Testbed) -> dict[str, Any]:
    """Return the status of each node. The status of a node that is down is empty."""
    nodes = testbed.nodes
    answers = await asyncio.gather(*map(node_status, nodes.values()))
    return dict(zip(nodes, answers, strict=True))
