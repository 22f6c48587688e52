"""Keeps a network agent in the current pod of a node, and records the times without one.

A replacement has a new network namespace and a new address. It escapes all link faults from the
start of its first process until every agent has new rules. That time is a *gap*.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from splitbrain.errors import HostError
from splitbrain.substrates.kubernetes.context import Context
from splitbrain.substrates.kubernetes.helper import RESTORE_POD, Helper
from splitbrain.substrates.kubernetes.net import PodNet
from splitbrain.substrates.kubernetes.node import PodNode
from splitbrain.substrates.kubernetes.pods import Pod
from splitbrain.substrates.tools.agent import Agent

_POLL_S: Final = 0.1


class Attachment:
    """Follows the pods of one node, and sets the node's ``agent`` and ``ip``."""

    def __init__(self, node: PodNode, net: PodNet, context: Context) -> None:
        self._node = node
        self._net = net
        self._context = context
        self._agent: Agent | None = None
        self._act = 0

    async def follow(self) -> None:
        node, tasks = self._node, self._context.tasks
        while True:
            await tasks.until(
                lambda: node.pod and node.pod.machine and not node.pod.is_finished
            )
            pod, created_ns = node.pod, node.created_ns
            assert pod is not None
            if problem := pod.why_no_link_faults():
                raise HostError(f"cannot continue the test: {problem}")
            helper = await self._context.helpers.on(pod.machine)
            started_ns = await self._attach(pod, helper)
            self._record_gap(created_ns if started_ns is None else started_ns)
            if started_ns is None:
                continue
            node.attached_uid = pod.uid
            await tasks.until(partial(self._has_moved, pod))
            node.attached_uid = ""
            # The containers of a pod that was deleted by force outlive it.
            while node.uid != pod.uid and await helper.states(node.containers_of(pod.uid)):  # noqa: ASYNC110
                await asyncio.sleep(_POLL_S)
            await self._net.forget(node.name)
            await self.detach()

    async def _attach(self, pod: Pod, helper: Helper) -> int | None:
        """Apply the faults to a pod, and return when it started. Return None if it is gone."""
        context, node = self._context, self._node
        journal = context.run.journal
        self._act = context.run.intend(
            "start-agent", pod.name, undo=RESTORE_POD, uid=pod.uid, machine=pod.machine
        )
        ip = await self._await_address(pod, helper)
        asked_ns = context.time_ns()
        started = await helper.start_agent(pod.uid, node.name) if ip else None
        if started is None:
            journal.undone(self._act)
            return None
        self._agent, age_s = started
        node.kubelet_ip = (await helper.request("machine-address", to=ip))["address"]
        node.agent, node.ip = self._agent, ip
        await self._net.set_up_agent(node.name)
        journal.done(self._act)
        return asked_ns - round(age_s * 1e9)

    async def _await_address(self, pod: Pod, helper: Helper) -> str:
        while (
            (current := self._node.pod) and current.uid == pod.uid and not current.is_finished
        ):
            addresses: list[str] = (await helper.request("await-pod", uid=pod.uid))["addresses"]
            if len(addresses) > 1:
                addresses = [ip for ip in addresses if ip in current.ips]
                await asyncio.sleep(_POLL_S)
            if addresses:
                return addresses[0]
        return ""

    def _has_moved(self, pod: Pod) -> bool:
        """Whether the pod is gone, or the kubelet has given it a new network namespace."""
        if self._agent is not None and not self._agent.alive:
            raise self._context.own_pods.lost(self._agent.name)
        current = self._node.pod
        if current is None or current.uid != pod.uid or current.is_finished:
            return True
        return bool(current.ips) and self._node.ip not in current.ips

    def _record_gap(self, started_ns: int) -> None:
        name, now_ns = self._node.name, self._context.time_ns()
        for period in self._net.periods_since(started_ns):
            if not any(name in link for link in period.links):
                continue
            begin_ns, end_ns = max(started_ns, period.begin_ns), period.end_ns or now_ns
            seconds = (end_ns - begin_ns) / 1e9
            text = f"the new pod of {name} escaped {period.id} for up to {seconds:.2f} s"
            self._context.record(
                name, "gap", text, fault=period.id, begin_ns=begin_ns, end_ns=end_ns
            )

    async def detach(self) -> None:
        """End the agent. If it has not confirmed that, its rules are left to ``heal``."""
        agent, self._agent = self._agent, None
        self._node.agent, self._node.ip = None, ""
        if agent is not None and agent.alive:
            await agent.close()
            self._context.run.journal.undone(self._act)
