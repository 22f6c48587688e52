"""A node that is a pod, or a series of pods that replace each other.

splitbrain never starts a pod or a container. ``restart`` waits for Kubernetes to do so.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NoReturn, final

from splitbrain.contracts.substrate_capabilities import ReplacesPods, ReportsPanics
from splitbrain.contracts.testbed import ExecResult, NodeCrash, NodeState, Observation, Program
from splitbrain.errors import HostError, NodeFailed, Unsupported
from splitbrain.substrates.kubernetes.context import Context
from splitbrain.substrates.kubernetes.helper import RESTORE_POD, Helper
from splitbrain.substrates.kubernetes.kubectl import ApiError, path
from splitbrain.substrates.kubernetes.logs import NodeLog
from splitbrain.substrates.kubernetes.pods import Container, Pod
from splitbrain.substrates.kubernetes.storage import Storage
from splitbrain.substrates.kubernetes.tasks import POLL_S
from splitbrain.substrates.tools.agent import Agent

_SIGNAL_S: Final = 5.0
_SHORT_BACK_OFF_S: Final = 20.0
_BACK_OFF_MAX_S: Final = 330.0
_DELETION_SLACK_S: Final = 30.0


@final
class PodNode(ReportsPanics, ReplacesPods):
    """Implements ``contracts.testbed.Node`` and ``packets.net.PacketNode``.

    Args:
        has_faults: returns whether any active fault could keep the pod from becoming ready.
        replacement_lock: held while a pod is deleted to end its back-off.

    Attributes:
        pod: the current pod, or None between two pods.
        created_ns: when that pod was first seen.
        kubelet_ip: the source address of the kubelet's probes.
        attached_uid: the pod to which link faults apply, or None if the test has no agents.
        ended: the containers that splitbrain has killed, and the pods that it has deleted.
        fault_ns: when a fault last struck or released the node.
        is_stuck: whether a wait for the pod has reached its limit, so that another is pointless.
    """

    ports: Mapping[str, str] = {}
    data_dir = config_dir = control_path = python = ""

    def __init__(
        self,
        name: str,
        storage: Storage,
        context: Context,
        has_faults: Callable[[], bool],
        replacement_lock: asyncio.Lock,
    ) -> None:
        pod = storage.pod
        self._usage = storage.usage
        self.name = self.address = name
        self.pod: Pod | None = pod
        self.family = pod.family
        self.created_ns = 0
        self.agent: Agent | None = None
        self.ip = self.kubelet_ip = ""
        self.attached_uid: str | None = None
        self.ended: set[str] = set()
        self.fault_ns: int | None = None
        self.log = NodeLog(name, context)
        self._context = context
        self._has_faults = has_faults
        self._replacement_lock = replacement_lock
        self._containers = defaultdict[str, set[str]](set, {pod.uid: set(self._running(pod))})
        self._incarnation = 1
        self._struck: Pod | None = None
        """The pod as it was when it was killed or deleted, until ``restart`` is called."""
        self._struck_ns = 0
        self._paused: tuple[Pod, int] | None = None
        """The paused pod, and the number of its record in the journal."""
        self.is_stuck = False

    # --- state ----------------------------------------------------------------------------------

    def update(self, pod: Pod | None) -> None:
        """Take note of a change that the API server has reported."""
        was_running = self.is_running
        self.pod = pod
        self.log.update(pod)
        if pod is None:
            return
        known = self._containers[pod.uid]
        if not known.issuperset(self._running(pod)):
            known.update(self._running(pod))
            self._incarnation += 1
        if self.is_ready:
            self.is_stuck = False
        is_killed = self._struck is not None and self._struck.uid == pod.uid
        if is_killed and self.is_running and not was_running:
            seconds = (self._context.time_ns() - self._struck_ns) / 1e9
            text = f"the kubelet restarted {self.name} after {seconds:.1f} s, before its kill ended"
            self._context.record(self.name, "early-restart", text, seconds=round(seconds, 1))

    def targets(self, pod: Pod) -> list[Container]:
        """Return the containers that faults strike."""
        return pod.containers_named(self._context.options.container)

    def storage(self, pod: Pod) -> Storage:
        """A replacement may have other volumes, if the template of its controller has changed."""
        return Storage(pod, self._context.options, self._usage)

    def _running(self, pod: Pod) -> list[str]:
        return [container.id for container in self.targets(pod) if container.is_running]

    def containers_of(self, uid: str) -> list[str]:
        return sorted(self._containers[uid])

    @property
    def uid(self) -> str:
        return self.pod.uid if self.pod else ""

    @property
    def is_running(self) -> bool:
        """Whether all containers run. The API server shows a kill only after a delay."""
        pod = self.pod
        if pod is None or pod.is_terminating or pod.uid in self.ended:
            return False
        return all(each.is_running and each.id not in self.ended for each in self.targets(pod))

    @property
    def is_ready(self) -> bool:
        if self.pod is None or not self._has_started():
            return False
        return self.pod.is_ready or not self._context.options.readiness

    def _has_started(self) -> bool:
        return self.is_running and self.attached_uid in (None, self.uid)

    @property
    def is_held(self) -> bool:
        """Whether a fault has killed or paused the node, and has not ended."""
        return self._struck is not None or self._paused is not None

    @property
    def is_up(self) -> bool:
        return self.state().status == "running"

    def state(self) -> NodeState:
        if self._struck is not None or not self._has_started():
            status = "killed"
        elif self._paused is not None:
            status = "paused"
        else:
            status = "running"
        return NodeState(status=status, incarnation=self._incarnation)

    def describe_state(self) -> str:
        return self.pod.describe_state() if self.pod else "has no pod"

    async def observe(self) -> Observation:
        """Observe the struck containers, even if the kubelet has already replaced them.

        The source is the machine's /proc, or the API server if the test has no helper pods.
        """
        pod = self._struck or self.pod
        if pod is None or not self._running(pod):
            return Observation(process="absent")
        if not self._context.needs.helpers:
            process = "running" if pod.uid == self.uid else "absent"
            return Observation(process=process, started=pod.uid)
        states = await (await self._helper(pod)).states(self._running(pod))
        if not states:
            return Observation(process="absent")
        return Observation(
            process="stopped" if set(states) <= {"T", "t"} else "running",
            started=",".join(self._running(pod)),
            processes=len(states),
        )

    async def log_tail(self, lines: int = 20) -> Sequence[str]:
        return self.log.tail(lines)

    def panics(self, *, is_last: bool = False) -> Sequence[NodeCrash]:
        failures = self.log.take_failures(is_last=is_last)
        return [self.crash(message, lines) for message, lines in failures]

    def crash(self, reason: str, log: Sequence[str]) -> NodeCrash:
        return NodeCrash(
            node=self.name,
            time_ns=self._context.time_ns(),
            incarnation=self._incarnation,
            reason=reason,
            log=tuple(log),
        )

    # --- signals --------------------------------------------------------------------------------

    async def _helper(self, pod: Pod) -> Helper:
        if problem := pod.why_no_signals():
            raise Unsupported(problem)
        return await self._context.helpers.on(pod.machine)

    async def _await_process(self, *states: str) -> None:
        deadline = time.monotonic() + _SIGNAL_S
        while (await self.observe()).process not in states and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)

    def _strike(self, pod: Pod, ids: Sequence[str]) -> None:
        self.ended.update(ids)
        self._struck = pod
        self._struck_ns = self.fault_ns = self._context.time_ns()

    async def kill(self) -> None:
        pod, run = self.pod, self._context.run
        if pod is None or not self.is_running:
            return
        if problem := self.storage(pod).why_no_kills():
            raise Unsupported(problem)
        helper, containers = await self._helper(pod), self._running(pod)
        if not await helper.states(containers):  # their absence would look like a proof
            raise HostError(f"{helper.name} finds no process of {pod.name}")
        act = run.intend("kill", pod.name, undo="", containers=containers)
        self._strike(pod, containers)
        await helper.request("kill", containers=containers)
        run.journal.done(act)
        await self._await_process("absent")
        await self.resume()

    async def pause(self) -> None:
        pod, run = self.pod, self._context.run
        if pod is None or not self.is_up:
            return
        if problem := self.storage(pod).why_no_stalls():
            raise Unsupported(problem)
        helper, containers = await self._helper(pod), self._running(pod)
        act = run.intend(
            "pause", pod.name, undo=RESTORE_POD, machine=pod.machine, containers=containers
        )
        self._paused = pod, act
        await helper.request("pause", containers=containers)
        run.journal.done(act)
        await self._await_process("stopped", "absent")

    async def resume(self) -> None:
        if self._paused is None:
            return
        (pod, act), self._paused = self._paused, None
        self.fault_ns = self._context.time_ns()
        await (await self._helper(pod)).request("resume", containers=self._running(pod))
        self._context.run.journal.undone(act)

    # --- replacement ----------------------------------------------------------------------------

    async def stop(self) -> None:
        await self.remove_pod(evict=False)

    async def remove_pod(self, *, evict: bool) -> str:
        pod, context = self.pod, self._context
        if pod is None:
            return ""
        if problem := self.storage(pod).why_no_deletion():
            raise Unsupported(problem)
        act = context.run.intend("evict" if evict else "delete", pod.name, undo="", uid=pod.uid)
        self.ended.add(pod.uid)
        try:
            await self._request_removal(pod, evict=evict)
        except ApiError as error:
            self.ended.discard(pod.uid)
            if evict and "disruption budget" in str(error):
                return "the pod's disruption budget rejected the eviction"
            if evict and "more than one PodDisruptionBudget" in str(error):
                return "Kubernetes never evicts a pod that has several disruption budgets"
            raise
        self._strike(pod, ())
        context.run.journal.done(act)
        await context.tasks.until(lambda: self.uid != pod.uid, pod.grace_s + _DELETION_SLACK_S)
        await self.resume()
        return ""

    async def _request_removal(self, pod: Pod, *, evict: bool) -> None:
        """The precondition protects a later pod that has the same name."""
        kubectl, url = (
            self._context.kubectl,
            path(self._context.options.namespace, "pods", pod.name),
        )
        options = {
            "apiVersion": "v1",
            "kind": "DeleteOptions",
            "preconditions": {"uid": pod.uid},
        }
        if not evict:
            await kubectl.send("delete", url, options)
            return
        eviction = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": pod.name},
            "deleteOptions": options,
        }
        await kubectl.send("create", f"{url}/eviction", eviction)

    async def restart(self) -> None:
        """Wait until the pod runs again. Unless other faults are active, it must also be ready."""
        if self.is_up or (self.is_stuck and self._struck is None):
            return
        context = self._context
        if (struck := self._struck) is not None:
            if (await self.observe()).process != "absent":  # the fault had no effect
                self.ended -= {struck.uid, *self._running(struck)}
            self._struck = None
        await self._await_back_off()

        def is_back() -> bool:
            return self.is_ready or (self._has_started() and self._has_faults())

        is_in_time = await context.tasks.until(is_back, context.ready_s)
        self.fault_ns = context.time_ns()
        if not is_in_time and not self._has_faults():
            self.is_stuck = True
            reason = f"{self.describe_state()}, {context.ready_s:g} s after a fault"
            raise NodeFailed(self.name, reason, tuple(await self.log_tail()))

    def _is_backing_off(self) -> bool:
        """Whether the kubelet has yet to restart a container that splitbrain killed."""
        return self.pod is not None and any(
            each.id in self.ended for each in self.pod.containers
        )

    async def _await_back_off(self) -> None:
        """The kubelet doubles its delay with each kill, up to five minutes. A new pod has none."""
        context, until = self._context, self._context.tasks.until
        waited_s = (context.time_ns() - self._struck_ns) / 1e9
        if await until(lambda: not self._is_backing_off(), _SHORT_BACK_OFF_S - waited_s):
            return
        # A StatefulSet that starts its pods in order may never recover if several are missing.
        async with self._replacement_lock:
            may_delete = self.pod and self.storage(self.pod).is_deleted_in_back_off(
                context.run.spec
            )
            if may_delete and self._is_backing_off():
                text = f"the killed pod {self.name} was deleted to end the kubelet's back-off"
                context.record(self.name, "back-off", text)
                await self.stop()
                self._struck = None
                await until(lambda: self.pod, _BACK_OFF_MAX_S)
        await until(lambda: not self._is_backing_off(), _BACK_OFF_MAX_S)

    # --- other methods of a node ----------------------------------------------------------------

    async def exec(self, argv: Sequence[str], *, timeout_s: float = 10.0) -> ExecResult:
        if self.pod is None:
            raise HostError(f"cannot run a command on {self.name}, because it has no pod")
        options = self._context.options
        target = (f"--namespace={options.namespace}", f"--container={options.container}")
        arguments = ("exec", "--quiet", *target, self.pod.name, "--", *argv)
        async with self._context.kubectl.process(*arguments) as process:
            out, err = await asyncio.wait_for(process.communicate(), timeout_s)
        return ExecResult(code=await process.wait(), out=out, err=err)

    def _reject(self, action: str) -> NoReturn:
        raise Unsupported(f"node {self.name}: cannot {action} an existing pod")

    async def start(self, program: Program) -> None:
        self._reject("start a program in")

    async def power(self) -> None:
        self._reject("cut the power of")

    async def throttle(self, cores: float | None) -> None:
        if cores is not None:
            self._reject("limit the CPU time of")

    async def starve(self) -> None:
        self._reject("limit the memory of")

    async def control(
        self, verb: str, arguments: Mapping[str, Any], *, timeout_s: float = 1.0
    ) -> Mapping[str, Any]:
        self._reject("send a control request to")

    async def put(self, path: str, content: bytes) -> None:
        self._reject("write a file in")

    async def get(self, path: str) -> bytes:
        self._reject("read a file in")
