"""Leader transfers and maintenance actions, on any system that declares them."""

from __future__ import annotations

import inspect
from collections.abc import Mapping, Sequence
from typing import ClassVar, Final

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.routine import Routine
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.faults.members import ChangeMembers
from splitbrain.nemesis.routine import Reply, RoutineFault, in_existing_containers

_ATTEMPTS: Final = 3
"""An operation may be rejected while the cluster recovers from the previous fault."""
_EFFECT_T: Final = 3.0
"""How many election timeouts to wait for the effect of a call that was not rejected."""
_RETRY_T: Final = 1.0


class Transfer(RoutineFault):
    """Moves the leadership to another node, through the system's ``transfer_leader`` operation.

    In a fault schedule, the ``to`` parameter names the new leader. To confirm that the fault took
    effect, splitbrain checks that another node now reports being the leader. The leadership is not
    transferred back afterward. On minitikv, the fault moves the leadership of one region.
    """

    name = "transfer"
    description = "Transfers the leadership to another node."
    legend = "leader transferred"
    methods = ("transfer_leader",)
    min_nodes = 2
    is_instant = True

    def draw(self, stream: Stream) -> Injection:
        return Injection(self.name, aimed=True)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        since_event = self.ledger.event_count
        stream = self.run.random.stream("transfer", injection.id)
        proof = Proof(target="cluster")
        for _ in range(_ATTEMPTS):
            proof = await self._attempt(injection, stream, since_event)
            if proof.effective or self._other_fault():
                break
        return [proof]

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
        reply = await self._call(self.routines["transfer_leader"].method, leader, to)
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


class Maintenance(RoutineFault):
    """Runs a maintenance action on each target, and reads the action's probe before and after."""

    role: ClassVar[str] = "one"

    @classmethod
    def missing(cls, spec: TestSpec, system: System) -> str | None:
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
        since_event = self.ledger.event_count
        if self.role == "leader":
            # Without a leader, the role would resolve to a random node.
            deadline = self._deadline(_EFFECT_T)
            while not await self.run.running.primaries() and not self._other_fault():
                if not await self._wait_before(deadline):
                    break
        injection.targets = injection.targets or (self.role,)
        names = await self.resolve_targets(injection, record_leader=self.role == "leader")
        self.ledger.mark_ended(self.record(injection, nodes=names))
        return [await self._maintain(name, since_event) for name in names]

    async def _maintain(self, node: str, since_event: int) -> Proof:
        proof = self.proof(node, None, "")
        for _ in range(0 if proof.masked else _ATTEMPTS):
            proof = await self._attempt(self.routines[self.methods[0]], node, since_event)
            if proof.effective or self._other_fault():
                break
        return proof

    async def _attempt(self, routine: Routine, node: str, since_event: int) -> Proof:
        assert routine.probe is not None
        quantity = routine.probe.__name__.strip("_").replace("_", " ")
        incarnation = self.run.testbed.node(node).state().incarnation
        before = await self._read(routine, node)
        if before.error:
            deadline = self._deadline(_RETRY_T)
            while not self._other_fault() and await self._wait_before(deadline):
                pass
            return self._failure(node, f"cannot read {quantity}: {before.error}", since_event)
        reply = await self._call(routine.method, node)
        deadline = self._deadline(
            _RETRY_T if reply.rejected or self._other_fault() else _EFFECT_T
        )
        while True:
            after = await self._read(routine, node)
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

    async def _read(self, routine: Routine, node: str) -> Reply:
        assert routine.probe is not None
        reply = await self._call(routine.probe, node)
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
    methods = ("compact",)


def _with_error(observed: str, reply: Reply) -> str:
    return f"{observed} (the operation failed: {reply.error})" if reply.error else observed


def routine_faults(system: System) -> Mapping[str, type[FaultInjector]]:
    """Return the faults that call this system's routine operations, by name."""
    routines = system.routine_operations()
    bound = {
        "routines": routines,
        "joining_program": getattr(system, "program_for_joining", None),
    }
    faults = [
        type(fault.__name__, (fault,), {**bound, "__doc__": fault.__doc__})
        for fault in (Transfer, ChangeMembers)
        if not routines.keys().isdisjoint(fault.methods)
    ]
    for method, routine in routines.items():
        if routine.probe is not None:
            name, text = method.replace("_", "-"), inspect.getdoc(routine.method) or ""
            attributes = {
                "name": name,
                "description": text.partition("\n")[0] or "Runs a maintenance action.",
                "legend": f"maintenance: {name}",
                "methods": (method,),
                "routines": routines,
                "role": routine.on,
                "min_nodes": 2 if routine.on == "follower" else 1,
                "__doc__": text,
            }
            faults.append(type(name, (Maintenance,), attributes))
    return {fault.name: fault for fault in faults}  # type: ignore[attr-defined]


NEMESES = {"transfer": Transfer, "compact": Compact}
