"""The testbed of existing pods."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Mapping, Sequence
from typing import NoReturn, Self, final

from splitbrain.checkers.runs.pod_events import POD_EVENT
from splitbrain.contracts.substrate_capabilities import (
    HasRunFiles,
    HasRunInfo,
    RelaysClients,
    ReportsReadiness,
    WatchesNodes,
)
from splitbrain.contracts.testbed import Links, NodeCrash, RunInfo
from splitbrain.errors import HostError, UnknownName, Unsupported
from splitbrain.history.op import NEMESIS, Op
from splitbrain.substrates.kubernetes import permissions
from splitbrain.substrates.kubernetes.attachment import Attachment
from splitbrain.substrates.kubernetes.context import Context
from splitbrain.substrates.kubernetes.exit_watch import ExitWatch
from splitbrain.substrates.kubernetes.heal import DELETE_OWN_PODS
from splitbrain.substrates.kubernetes.kubectl import path
from splitbrain.substrates.kubernetes.net import PodNet
from splitbrain.substrates.kubernetes.node import PodNode
from splitbrain.substrates.kubernetes.pods import Pod
from splitbrain.substrates.kubernetes.roster import Roster
from splitbrain.substrates.kubernetes.routes import Routes
from splitbrain.substrates.kubernetes.selection import select
from splitbrain.substrates.kubernetes.services import api_addresses
from splitbrain.substrates.kubernetes.storage import Storage
from splitbrain.substrates.kubernetes.volume_usage import inspect_storage
from splitbrain.substrates.real.testbed import gather_all


def _reject(part: str) -> NoReturn:
    raise Unsupported(f"splitbrain does not inject faults into the {part} of pods")


class _UnchangedClocks:
    async def jump(self, node: str, delta_ms: float) -> None:
        _reject("clocks")

    async def strobe(self, node: str, delta_ms: float, period_ms: float) -> None:
        _reject("clocks")

    async def drift(self, node: str, rate: float) -> None:
        _reject("clocks")

    async def reset(self, node: str) -> None:
        """Do nothing."""


@final
class PodTestbed(HasRunInfo, HasRunFiles, RelaysClients, ReportsReadiness, WatchesNodes):
    """Implements ``contracts.testbed.Testbed``."""

    relay_advice = "Check the port in --endpoints, and any NetworkPolicy"

    net: PodNet
    _roster: Roster
    _exits: ExitWatch

    def __init__(self, run: RunInfo) -> None:
        self._context = Context(run)
        self.run = run
        self.files = self._context.files
        self.nodes: dict[str, PodNode] = {}
        self.clock = _UnchangedClocks()
        self._routes = Routes(self.nodes, self._context)
        self._attachments: dict[Attachment, asyncio.Task[None]] = {}
        self._own_pods_act: int | None = None

    # --- start and end --------------------------------------------------------------------------

    async def open(self) -> Self:
        """Wait for the pods, and start the helper and relay pods. On failure, close the testbed."""
        try:
            await self._open()
        except BaseException:
            with contextlib.suppress(Exception):  # it must not hide the original error
                await self.close()
            raise
        return self

    async def _open(self) -> None:
        context = self._context
        self.run.events(
            {"kind": "test-start", "time_ns": self.time_ns(), "wall_ns": time.time_ns()}
        )
        await asyncio.to_thread(self._require_permissions)
        self._roster = Roster(await asyncio.to_thread(select, context.options), context)
        pods = await self._roster.await_ready()
        replacement_lock = asyncio.Lock()
        storages = await asyncio.to_thread(inspect_storage, pods, context.options)
        for name, storage in storages.items():
            self.nodes[name] = PodNode(
                name, storage, context, self._has_faults, replacement_lock
            )
        self.net = PodNet(self.nodes, context)
        await self._routes.check_endpoints()
        self._routes.record_indirect_nodes()
        self._record_spared_containers(pods)
        self._record_storage(storages)
        self._record_own_pods()
        await gather_all((self._routes.open(), self._start_helpers(pods), self._follow(pods)))
        self.net.spared_ips = self._routes.spared_ips()

    def _require_permissions(self) -> None:
        context = self._context
        required = permissions.required(context.options, context.needs)
        if denied := permissions.denied(context.kubectl, required):
            raise HostError(
                f"this test needs permissions that the context {context.options.context} does not "
                f"have: {', '.join(map(str, denied))}. To print roles that grant them, add --dry-run"
            )
        permissions.require_consent(context.kubectl, context.options, context.needs)

    def _record_spared_containers(self, pods: Mapping[str, Pod]) -> None:
        chosen = self._context.options.container
        others = {each.name for pod in pods.values() for each in pod.containers} - {chosen}
        if chosen and others:
            spared = ", ".join(sorted(others))
            text = f"kills, pauses and crashes in containers other than {chosen}: {spared}"
            self._context.record(None, "unselected", text)

    def _record_storage(self, storages: Mapping[str, Storage]) -> None:
        context = self._context
        if not self.run.spec.fault_names:
            return
        for storage in storages.values():
            if not (storage.is_persistent or context.options.disposable):
                text = f"faults that require kubernetes.disposable ({storage.describe()})"
                context.record(None, "unselected", text)
            elif not storage.is_persistent:
                context.record(
                    None, "indirect", f"the pods are disposable ({storage.describe()})"
                )

    def _record_own_pods(self) -> None:
        context, options = self._context, self._context.options
        if context.needs.helpers or context.needs.relay:
            self._own_pods_act = self.run.intend(
                "create-pods",
                options.helper_namespace,
                undo=DELETE_OWN_PODS,
                context=options.context,
                kubeconfig=context.kubectl.kubeconfig,
                image=options.helper_image,
                patch=context.own_pods.patch,
            )

    async def _follow(self, pods: Mapping[str, Pod]) -> None:
        self._exits = ExitWatch(self.nodes, self.net, self._context)
        await gather_all(self.nodes[name].log.begin(pod) for name, pod in pods.items())
        self._roster.follow(self.nodes, self._exits.update)

    async def _start_helpers(self, pods: Mapping[str, Pod]) -> None:
        context, needs = self._context, self._context.needs
        if needs.helpers:
            await gather_all(context.helpers.on(pod.machine) for pod in pods.values())
        if not needs.agents or any(pod.why_no_link_faults() for pod in pods.values()):
            return
        for node in self.nodes.values():
            node.attached_uid = ""
            attachment = Attachment(node, self.net, context)
            self._attachments[attachment] = context.tasks.start(attachment.follow())
        if needs.api_addresses:
            self.net.api_addresses = api_addresses(
                await context.kubectl.get(path("default", "services", "kubernetes")),
                await context.kubectl.get(path("default", "endpointslices", "kubernetes")),
            )
        nodes = self.nodes.values()
        if not await context.tasks.until(lambda: all(n.is_up for n in nodes), context.ready_s):
            missing = ", ".join(node.name for node in nodes if not node.is_up)
            raise HostError(f"the helper pods find no process of {missing}")
        await self.net.require_probes()

    async def close(self) -> None:
        """Undo all faults, and delete splitbrain's pods. The journal keeps what is not confirmed."""
        context = self._context
        async with contextlib.AsyncExitStack() as later:
            later.callback(context.files.remove, keep_data=False)
            for node in self.nodes.values():
                later.callback(node.log.close)
            later.push_async_callback(self._delete_own_pods)
            later.push_async_callback(context.tasks.close)
            for task in self._attachments.values():
                task.cancel()
            resumptions = [node.resume() for node in self.nodes.values()]
            await gather_all((*resumptions, *(each.detach() for each in self._attachments)))

    async def _delete_own_pods(self) -> None:
        if self._own_pods_act is not None:
            await self._context.own_pods.delete(wait=False)
            self.run.journal.undone(self._own_pods_act)

    # --- pods -----------------------------------------------------------------------------------

    def _has_faults(self) -> bool:
        return bool(self.net.faults) or any(node.is_held for node in self.nodes.values())

    async def route(self, host: str, port: int) -> tuple[str, int]:
        return await self._routes.route(host, port)

    def relay_problem(self) -> str:
        return self._routes.problems()

    def is_ready(self, node: str) -> bool:
        return self.node(node).is_ready

    async def await_readiness(self, is_over: Callable[[], bool], *, is_last: bool) -> None:
        context, nodes = self._context, self.nodes.values()

        def is_settled() -> bool:
            have_settled = all(node.is_ready or node.is_stuck for node in nodes)
            return is_over() or (have_settled and not self._exits.pending)

        await context.tasks.until(is_settled, context.ready_s)
        if is_over():
            return
        for node in nodes:
            node.is_stuck = not node.is_ready
            if node.is_stuck and is_last:
                text = f"{node.name} never recovered, and {node.describe_state()}"
                context.record(node.name, "stuck", text, log=list(await node.log_tail()))
        if is_last:
            self._roster.record_strangers()

    def require_connection(self) -> None:
        if self._context.tasks.failure is not None:
            raise self._context.tasks.failure

    def node_events(self) -> Sequence[Op]:
        events, self._context.pod_events = self._context.pod_events, []
        return [
            Op(process=NEMESIS, type="info", f=POD_EVENT, node=node, value=value)
            for node, value in events
        ]

    def crashes(self) -> Sequence[NodeCrash]:
        crashes, self._context.crashes = self._context.crashes, []
        return crashes

    # --- other methods of a testbed -------------------------------------------------------------

    def node(self, name: str) -> PodNode:
        if name not in self.nodes:
            raise UnknownName("node", name, self.nodes)
        return self.nodes[name]

    def links(self, node: str) -> Links:
        return Links.direct(self.nodes, node)

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        raise Unsupported("the ports of pods are unknown. Use the addresses in --endpoints")

    def caller(self, client: str, *, near: str = "") -> None:
        """Return None, because clients use the network."""

    def time_ns(self) -> int:
        return self._context.time_ns()

    async def slow_disk(self, node: str, extra_ms: float) -> None:
        if extra_ms:
            _reject("disks")

    async def fail_disk(self, node: str, error: str | None) -> None:
        if error is not None:
            _reject("disks")
