"""Member replacement, on any system that declares how to list, remove and add members."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import ErasesData, ExpectsExits, provides
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import IDLE_ARGV, Node, Program
from splitbrain.env.random import Stream
from splitbrain.errors import HarnessError, HostError, NodeFailed
from splitbrain.nemesis.base import FaultContext
from splitbrain.nemesis.data_commands import erase_command
from splitbrain.nemesis.faults.upgrade import Upgrade
from splitbrain.nemesis.ledger import HOLDS, Entry, Harm
from splitbrain.nemesis.routine import RoutineFault, in_existing_containers

_PATIENCE_T: Final = 15.0
"""How many election timeouts one step may take while no other fault is active."""
_CRASH_PATIENCE_T: Final = 2.0
"""How many it may take after a node has crashed. Such a node is restarted only after the heal."""
_RETRY_T: Final = 1.0
"""The least time between two requests for the same change, or two starts of the new member."""
_LIMIT_S: Final = 90.0
"""The time limit of one operation, which is less than that of the harness."""


class _Replacement(msgspec.Struct, kw_only=True):
    """The progress of one replacement.

    Attributes:
        steps: the remaining steps. Each is polled until it returns True.
        may_be_removed: whether a request to remove the node may have had an effect.
        is_listed: whether a majority still listed the original member when it was last queried.
        retry_at: the event loop's time before which the current step repeats no request.
        obstacle: the reason why the current step is not complete.
        is_requesting: whether a request to remove the node is in progress.
    """

    node: Node
    entry: Entry
    stream: Stream
    began_ns: int
    steps: list[Callable[[_Replacement], Awaitable[bool]]]
    may_be_removed: bool = False
    is_listed: bool = True
    is_erased: bool = False
    retry_at: float = 0.0
    obstacle: str = ""
    is_requesting: bool = False


class ChangeMembers(RoutineFault):
    """Removes a node from the cluster, erases its data, and adds it again as a new member.

    Other faults continue meanwhile, and the replacement waits for them if it must. The data is
    erased only after a majority of the nodes report that the node is no longer a member. To confirm
    that the fault took effect, splitbrain checks that the member list lost the node and then
    regained it. A replacement that is incomplete at the end of the run is completed then.

    On minitikv, the fault changes the voters of the first region's Raft group instead, either one
    at a time or through joint consensus.
    """

    name = "change-members"
    description = "Changes the members of the cluster, by removing and adding nodes."
    legend = "member replaced"
    wording = FaultWording(
        "membership change",
        (
            "the set of voters was changed to {voters}",
            "{node} was removed and added again without its data",
            "the members of the cluster were changed",
        ),
    )
    methods = ("members", "remove_node", "add_node")
    min_nodes = 3
    harm = Harm.FAILING | Harm.REPLACED
    runs_in_background = True
    is_instant = True
    optional_parameters = ()
    recorded_parameters = ("voters",)

    def __init__(self, context: FaultContext) -> None:
        super().__init__(context)
        self._lock = asyncio.Lock()
        self._pending: _Replacement | None = None

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if reason := super().missing(spec, system):
            return reason
        if not capabilities_of(system).has_program:
            return f"needs the method program, which {spec.system} does not define"
        if in_existing_containers(spec):
            return (
                "cannot run in existing containers, because it erases a node's data. Remove "
                "--compose and --container, so that splitbrain starts its own nodes"
            )
        return None

    def draw(self, stream: Stream) -> Injection:
        return Injection(self.name, (stream.choice(("leader", "one", "one")),))

    async def start(self, injection: Injection) -> Sequence[Proof]:
        name, *_ = await self.resolve_targets(injection, record_leader=True)
        injection.targets = (name,)
        if self._pending is not None:
            observed = f"the replacement of {self._pending.node.name} is not complete"
            return [Proof(target=name, masked=self.name, observed=observed)]
        if self.down(name) == "node-crash":
            return [self.proof(name, None, "")]
        joining = (self._erase, self._launch, self._add)
        if not self.routines["add_node"].start_first:
            joining = (self._add, self._erase, self._launch)
        change = self._pending = _Replacement(
            node=self.run.testbed.node(name),
            entry=self.ledger.record_start(injection.id, self.name, nodes=(name,)),
            stream=self.run.random.stream("members", injection.id),
            began_ns=self.run.testbed.time_ns(),
            steps=[self._check_members, self._remove, *joining, self._await_member],
        )
        _set_may_exit(change.node, partial(self._may_exit, change))
        if await self._advance(change):
            observed = f"a majority reported that {name} had left; it rejoined without its data"
            return [Proof(target=name, effective=True, observed=observed)]
        cause = self._rival(change) or ("node-crash" if self._is_other_crashed() else None)
        if not change.may_be_removed or (change.is_listed and not cause):
            await self._finish(change)
        effective = None if cause else False
        return [Proof(target=name, effective=effective, masked=cause, observed=change.obstacle)]

    async def heal(self) -> None:
        """Complete an interrupted replacement, or else keep its node out of the cluster."""
        change = self._pending
        if change is None or await self._advance(change):
            return
        is_out = change.may_be_removed and not change.is_listed
        if is_out:
            # A restart with the old program, on old or erased data, could violate the fault model.
            await change.node.kill()
            await change.node.start(self._idle_program(change))
        await self._finish(change)
        if is_out:
            raise TimeoutError(  # recorded in the history, which is still checked
                f"cannot complete the replacement of {change.node.name}: {change.obstacle}"
            )

    async def _advance(self, change: _Replacement) -> bool:
        """Perform the remaining steps, and return whether the replacement is complete."""
        async with self._lock:
            limit = self._deadline(0) + _LIMIT_S
            deadline, step_limit = self._deadline(_PATIENCE_T), limit
            while change.steps:
                if await change.steps[0](change):
                    del change.steps[0]
                    change.retry_at, deadline = 0.0, self._deadline(_PATIENCE_T)
                    step_limit = limit
                    continue
                if self._rival(change):
                    deadline = self._deadline(_PATIENCE_T)
                elif self._is_other_crashed() or self._has_crashed(change):
                    step_limit = min(step_limit, self._deadline(_CRASH_PATIENCE_T))
                if not await self._wait_before(min(deadline, step_limit)):
                    return False
            await self._finish(change)
            return True

    async def _finish(self, change: _Replacement) -> None:
        """Release the node, and restart it if a fault that has since ended killed it."""
        if self._pending is change:
            self._pending = None
            self.ledger.mark_ended(change.entry)
            _set_may_exit(change.node, lambda: False)
            if change.node.state().status == "killed":
                with suppress(NodeFailed):  # reported as a crash
                    await self.restart_if_free(change.node.name)

    # --- steps ------------------------------------------------------------------------------------

    async def _check_members(self, change: _Replacement) -> bool:
        """Wait until a majority reports all nodes, so that a stale list cannot confirm the removal."""
        lists = await self._lists_of_others(change)
        everyone = set(self.run.client_nodes)
        complete = [name for name, members in lists.items() if everyone <= set(members)]
        if not self._is_majority(complete):
            if len(complete) < len(lists):
                change.obstacle = f"too few nodes report all members: {_describe(lists)}"
            return False
        if self._is_held(change):
            return False
        change.entry.harm = self.harm  # other faults no longer restart the node
        return True

    async def _remove(self, change: _Replacement) -> bool:
        node = change.node
        change.may_be_removed |= change.is_requesting
        lists = await self._lists_of_others(change)
        others = set(self.run.client_nodes) - {node.name}
        # A list that is missing other members too, such as an empty one, proves nothing.
        without = [name for name, members in lists.items() if set(members) == others]
        via = [name for name, members in lists.items() if node.name in members]
        change.is_listed = self._is_majority(via)
        if change.may_be_removed and self._is_majority(without):
            await node.stop()
            return True
        change.is_requesting = True  # it stays set if the call is cancelled
        if await self._request(change, "remove_node", via, f"{node.name} is still a member"):
            change.may_be_removed = True
        change.is_requesting = False
        return False

    async def _add(self, change: _Replacement) -> bool:
        """Add the member, and wait for all nodes, since it may copy the list from any of them."""
        name = change.node.name
        if change.is_erased and not await self._launch(change):
            return False
        lists = await self._lists_of_others(change)
        via = [other for other, members in lists.items() if name not in members]
        is_everyone = len(lists) == len(self.run.client_nodes) - 1
        if not via and self._is_majority(lists) and (is_everyone or self._rival(change)):
            return True
        if len(via) == len(lists):
            await self._request(change, "add_node", via, f"{name} is not a member again")
        return False

    async def _erase(self, change: _Replacement) -> bool:
        node = change.node
        if self._is_held(change):
            return False
        if node.state().status != "killed":  # a rolling restart was already in progress
            await node.kill()
        if provides(node, ErasesData):
            node.erase_data()
            change.is_erased = True
            return True
        command = erase_command(self.run.spec, node)
        if not node.data_dir.strip("/"):
            raise HarnessError(
                f"cannot erase the data of {node.name}: it has no data directory"
            )
        try:
            try:
                result = await node.exec(command)
            except HostError:  # commands need a running container
                await node.start(self._idle_program(change))
                result = await node.exec(command)
        except (HostError, NodeFailed, TimeoutError) as error:
            change.obstacle = f"cannot erase the data of {node.name}: {error}"
            return False
        finally:
            await node.kill()
        output = result.err.decode(errors="replace").strip()
        change.obstacle = f"cannot erase the data of {node.name}: {output or 'files remain'}"
        change.is_erased = result.code == 0
        return change.is_erased

    async def _launch(self, change: _Replacement) -> bool:
        """Start the new member unless it is running, and return whether it is running."""
        node = change.node
        if node.state().status == "running":
            return True
        if not self._is_held(change) and self._may_retry(change):
            change.obstacle = f"{node.name} exited when it joined the cluster"
            self.context.instance(Upgrade).include_new_member(node.name)
            with suppress(NodeFailed):
                await node.start(self._program(change))
        return False

    async def _await_member(self, change: _Replacement) -> bool:
        name = change.node.name
        if not await self._launch(change):
            return False
        members = await self._list_of(change, name)
        if members is not None and name not in members:
            change.obstacle = f"{name} does not report being a member"
        return name in (members or ()) and change.node.state().status != "exited"

    # --- helpers ----------------------------------------------------------------------------------

    async def _request(
        self, change: _Replacement, method: str, via: Sequence[str], obstacle: str
    ) -> bool:
        """Request a change through one of the nodes. Return whether that may have an effect."""
        if not via or not self._may_retry(change):
            return False
        member = change.stream.choice(via)
        reply = await self._perform(method, change.node.name, member)
        change.obstacle = obstacle + (
            f" ({method} failed: {reply.error})" if reply.error else ""
        )
        return not reply.rejected

    async def _lists_of_others(self, change: _Replacement) -> Mapping[str, Collection[str]]:
        """Return the member list of each other node that responds."""
        names = [name for name in self.run.client_nodes if name != change.node.name]
        lists = await asyncio.gather(*(self._list_of(change, name) for name in names))
        return {name: each for name, each in zip(names, lists, strict=True) if each is not None}

    async def _list_of(self, change: _Replacement, name: str) -> Collection[str] | None:
        if self.run.testbed.node(name).state().status != "running":
            change.obstacle = f"{name} is down"
            return None
        reply = await self._call("members", name)
        members = reply.value
        if isinstance(members, Collection) and not isinstance(members, str | bytes):
            return [member for member in members if member in self.run.client_nodes]
        problem = reply.error or f"expected node names, but got {members!r}"
        change.obstacle = f"cannot list the members at {name}: {problem}"
        return None

    def _is_majority(self, names: Collection[str]) -> bool:
        return 2 * len(names) > len(self.run.client_nodes)

    def _may_retry(self, change: _Replacement) -> bool:
        if self._deadline(0) < change.retry_at:
            return False
        change.retry_at = self._deadline(_RETRY_T)
        return True

    def _rival(self, change: _Replacement, since_event: int | None = None) -> str | None:
        return self._other_fault(since_event, except_id=change.entry.id)

    def _is_other_crashed(self) -> bool:
        return any(self.down(name) == "node-crash" for name in self.run.client_nodes)

    def _has_crashed(self, change: _Replacement) -> bool:
        """Whether the node that is being replaced has exited unexpectedly during the replacement."""
        return any(
            crash.node == change.node.name
            and crash.time_ns > change.began_ns
            and not crash.disk_error
            for crash in self.run.testbed.crashes()
        )

    def _may_exit(self, change: _Replacement) -> bool:
        """A removed member may exit, and so may a new one that cannot reach the cluster."""
        if change.is_erased:
            return self._rival(change, change.entry.start_event) is not None
        return change.may_be_removed or change.is_requesting

    def _is_held(self, change: _Replacement) -> bool:
        """Whether another fault keeps the node down."""
        name = change.node.name
        cause = self.ledger.disturbance((name,), HOLDS, except_id=change.entry.id)
        if cause:
            change.obstacle = f"{name} is down because of the {cause} fault"
        return cause is not None

    def _program(self, change: _Replacement) -> Program:
        return self.run.running.program_for_joining(change.node.name)

    def _idle_program(self, change: _Replacement) -> Program:
        if self.run.spec.is_simulated:
            return Program(
                name="idle", argv=("python3", "-c", "import time; time.sleep(86400)")
            )
        image = self._program(change).image
        return Program(name="idle", argv=IDLE_ARGV, image=image)


def _set_may_exit(node: Node, may_exit: Callable[[], bool]) -> None:
    if provides(node, ExpectsExits):
        node.may_exit = may_exit


def _describe(lists: Mapping[str, Collection[str]]) -> str:
    return "; ".join(
        f"{name} reports {', '.join(sorted(members)) or 'none of the node names'}"
        for name, members in lists.items()
    )


NEMESES = {"change-members": ChangeMembers}
