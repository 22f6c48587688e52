"""Leader transfers and maintenance actions, on any system that declares them."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import ClassVar, Final

from splitbrain.contracts.capabilities import routines_of
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.routine import Routine
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.faults.members import ChangeMembers
from splitbrain.nemesis.routine import Reply, RoutineFault, in_existing_containers

_PATIENCE_T: Final = 10.0
"""For how many election timeouts to retry, since the cluster may be recovering from a fault."""
_EFFECT_T: Final = 3.0
"""How many election timeouts to wait for the effect of a call that was not rejected."""
_RETRY_T: Final = 1.0


class _BriefFault(RoutineFault):
    """An operation that is retried until it has an effect, unless another fault is in its way."""

    async def _retry(self, attempt: Callable[[], Awaitable[Proof]], deadline: float) -> Proof:
        while True:
            proof = await attempt()
            if proof.effective or self._is_blocked() or not await self._wait_before(deadline):
                return proof

    def _is_blocked(self) -> bool:
        """Whether a fault is active that may not end until this operation has returned."""
        replacement = next(iter(self.ledger.active_entries(ChangeMembers.name)), None)
        return self._other_fault(except_id=replacement.id if replacement else "") is not None


class Transfer(_BriefFault):
    """Moves the leadership to another node, through the system's ``transfer_leader`` operation.

    In a fault schedule, the ``to`` parameter names the new leader. To confirm that the fault took
    effect, splitbrain checks that another node now reports being the leader. The leadership is not
    transferred back afterward. On minitikv, the fault moves the leadership of one region.
    """

    name = "transfer"
    description = "Transfers the leadership to another node."
    legend = "leader transferred"
    wording = FaultWording(
        "leader transfer",
        (
            "the leadership was transferred from {from} to {to}",
            "the leadership was transferred",
        ),
    )
    methods = ("transfer_leader",)
    min_nodes = 2
    is_instant = True
    optional_parameters = ("to",)
    recorded_parameters = ("from", "region")

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        for start in (each for each in spec.schedule if each.f == f"start-{cls.name}"):
            # A recorded transfer also has ``from``, and may come from a larger cluster.
            to = start.parameters.get("to")
            if to not in (None, *spec.nodes) and "from" not in start.parameters:
                return f"needs one of the nodes {', '.join(spec.nodes)} for to, not {to!r}"
        return super().missing(spec, system)

    def draw(self, stream: Stream) -> Injection:
        return Injection(self.name, aimed=True)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        since_event = self.ledger.event_count
        stream = self.run.random.stream("transfer", injection.id)
        attempt = partial(self._attempt, injection, stream, since_event)
        return [await self._retry(attempt, self._deadline(_PATIENCE_T))]

    async def _attempt(self, injection: Injection, stream: Stream, since_event: int) -> Proof:
        leader = await self._wait_for_leader(_RETRY_T)
        if leader is None:
            cause = self._other_fault(since_event)
            return Proof(target="cluster", masked=cause, observed="no node is the leader")
        others = [name for name in self.run.client_nodes if name != leader]
        to = injection.parameters.get("to")
        if to not in others:
            to = stream.choice([name for name in others if not self.down(name)] or others)
        injection.targets = (leader,)
        injection.parameters |= {"from": leader, "to": to}
        self.ledger.mark_ended(self.record(injection, nodes=(leader, to)))
        reply = await self._perform("transfer_leader", leader, to)
        is_brief = reply.rejected or self._other_fault()
        new_leader = await self._wait_for_leader(_RETRY_T if is_brief else _EFFECT_T, leader)
        if new_leader is None:
            observed = _with_error(f"the leadership did not move from {leader} to {to}", reply)
            return self._failure(leader, observed, since_event)
        observed = _with_error(f"{new_leader} replaced {leader} as the leader", reply)
        # Another fault may have caused an election.
        cause = self._other_fault(since_event)
        if cause and (reply.error or new_leader != to):
            return Proof(target=leader, masked=cause, observed=observed)
        return Proof(
            target=leader, effective=None if reply.rejected else True, observed=observed
        )

    async def _wait_for_leader(self, election_timeouts: float, old: str = "") -> str | None:
        """Return the newest leader as soon as it is not ``old``, or None after the given time."""
        deadline = self._deadline(election_timeouts)
        while True:
            leaders = await self.run.running.primaries()
            if leaders and leaders[0] != old:
                return leaders[0]
            if not await self._wait_before(deadline):
                return None


class Maintenance(_BriefFault):
    """Runs a maintenance action on each target, and reads the action's probe before and after."""

    role: ClassVar[str] = "one"
    optional_parameters = ()

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if reason := super().missing(spec, system):
            return reason
        if not cls.routines[cls.methods[0]].keeps_data and in_existing_containers(spec):
            return (
                "cannot run in existing containers, because it may discard data that the test "
                "does not own. Remove --compose and --container, so that splitbrain starts "
                "its own nodes"
            )
        return None

    def draw(self, stream: Stream) -> Injection:
        return Injection(self.name, (self.role,), aimed=self.role in ("leader", "follower"))

    async def start(self, injection: Injection) -> Sequence[Proof]:
        since_event, deadline = self.ledger.event_count, self._deadline(_PATIENCE_T)
        if self.role in ("leader", "follower"):
            # Without a leader, the role would resolve to a random node.
            while not await self.run.running.primaries() and not self._is_blocked():
                if not await self._wait_before(deadline):
                    break
        injection.targets = injection.targets or (self.role,)
        names = await self.resolve_targets(injection, record_leader=self.role == "leader")
        self.ledger.mark_ended(self.record(injection, nodes=names))
        attempt = partial(self._attempt, self.routines[self.methods[0]], since_event)
        return [await self._retry(partial(attempt, name), deadline) for name in names]

    async def _attempt(self, routine: Routine, since_event: int, node: str) -> Proof:
        if (proof := self.proof(node, None, "")).masked:
            return proof
        quantity = _quantity(routine)
        incarnation = self.run.testbed.node(node).state().incarnation
        before = await self._read(node)
        if before.error:
            return self._failure(node, f"cannot read {quantity}: {before.error}", since_event)
        reply = await self._perform(self.methods[0], node)
        deadline = self._deadline(
            _RETRY_T if reply.rejected or self._other_fault() else _EFFECT_T
        )
        while True:
            after = await self._read(node)
            change = 0 if after.error else after.value - before.value
            has_moved = change < 0 if routine.decreases else change > 0
            if has_moved or not await self._wait_before(deadline):
                break
        after_text = f"unknown ({after.error})" if after.error else f"{after.value:,}"
        observed = _with_error(f"{quantity}: {before.value:,}, then {after_text}", reply)
        # A restart can reset a counter or shrink a file.
        is_same_process = self.run.testbed.node(node).state().incarnation == incarnation
        if has_moved and is_same_process and not reply.rejected:
            return Proof(target=node, effective=True, observed=observed)
        return self._failure(node, observed, since_event)

    async def _read(self, node: str) -> Reply:
        reply = await self._call(self.methods[0], node, probe=True)
        if reply.error or isinstance(reply.value, int | float):
            return reply
        return Reply(error=f"the probe must return a number, but returned {reply.value!r}")


class Compact(Maintenance):
    """Discards old versions or log entries, through the system's ``compact`` action.

    To confirm that the fault took effect, splitbrain checks that the action's probe has changed. On
    minitikv, the target stores snapshot each of their regions and truncate its Raft log.
    """

    name = "compact"
    description = "Makes nodes discard old versions of their data, or truncate their logs."
    legend = "compacted"
    wording = FaultWording("compaction", "{nodes} compacted old data")
    methods = ("compact",)


def _quantity(routine: Routine) -> str:
    """Name the number that a probe reads, after the probe's method."""
    name = getattr(routine.probe, "__name__", "")
    return name.strip("_").replace("_", " ") if name.isidentifier() else "probe"


def _with_error(observed: str, reply: Reply) -> str:
    return f"{observed} (the operation failed: {reply.error})" if reply.error else observed


def routine_faults(system: SystemUnderTest) -> Mapping[str, type[FaultInjector]]:
    """Return the faults that call this system's routine operations, by name."""
    routines = routines_of(system)
    faults = [
        type(fault.__name__, (fault,), {"routines": routines, "__doc__": fault.__doc__})
        for fault in (Transfer, ChangeMembers)
        if not routines.keys().isdisjoint(fault.methods)
    ]
    for method, routine in routines.items():
        if routine.probe is not None:
            name, text = method.replace("_", "-"), inspect.getdoc(routine.method) or ""
            quantity = _quantity(routine)
            proof_text = (
                "To confirm that this maintenance action took effect, "
                f"splitbrain compares the server's {quantity} before and after it."
            )
            attributes = {
                "name": name,
                "description": text.partition("\n")[0] or "Runs a maintenance action.",
                "legend": "maintenance action",
                "wording": routine.wording,
                "methods": (method,),
                "routines": routines,
                "role": routine.on,
                "min_nodes": 2 if routine.on == "follower" else 1,
                "__doc__": f"{text}\n\n{proof_text}".strip(),
            }
            faults.append(type(name, (Maintenance,), attributes))
    return {fault.name: fault for fault in faults}  # type: ignore[attr-defined]


NEMESES = {"transfer": Transfer, "compact": Compact}
