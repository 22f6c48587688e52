"""``Play``: the steps that a fault sequence can take.

A step that waits for a state, such as a new leader, abandons the play if the state is not reached
in time. The later steps would not test what they were written for, so the play must not count.
``find_leader``, ``send`` and ``probe`` never abandon a play.
"""

from __future__ import annotations

import asyncio
import contextlib
import difflib
import itertools
import re
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Literal, TypeVar

import msgspec

from splitbrain.checkers.result_text import counted
from splitbrain.checkers.runs.plays import NO_NEW_CALL, with_particulars
from splitbrain.contracts.director import ClientLoad
from splitbrain.contracts.fault import Injection
from splitbrain.contracts.substrate_capabilities import (
    CountsResources,
    ReportsReadiness,
    provides,
)
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import HarnessError, RequestError
from splitbrain.nemesis.faults.partition import cut_between
from splitbrain.nemesis.faults.pods import EvictPod
from splitbrain.nemesis.parameters import parameter_problems, settable_parameters
from splitbrain.nemesis.sequences.clients import DirectedClients
from splitbrain.nemesis.sequences.crash_points import next_calls, point_to_repeat
from splitbrain.nemesis.sequences.definition import ALIASES, FaultSequence, PlayAbandoned
from splitbrain.nemesis.sequences.faults import SequenceFaults, Started
from splitbrain.nemesis.triggers.call_faults import side_problem
from splitbrain.nemesis.triggers.events import is_request
from splitbrain.nemesis.triggers.points import WITHIN_S_MAX, names_of

T = TypeVar("T")
Nodes = str | Iterable[str]

_POLL_T: Final = 0.04
_POLL_MIN_S: Final = 0.01
_FAILOVER_T: Final = 3.0
"""The longest wait for a failover that cannot be observed."""
_PATIENCE_SHARE: Final = 1 / 3
"""A step that never abandons its play waits for this share of the usual limit."""
_RETRY_T: Final = 0.1
_BURST_FACTOR: Final = 6
_ARM_S: Final = 0.02
"""The time that a disk or a proxy gets to set its traps."""
_MISSPELLING: Final = 0.76
"""The similarity of ``delta`` and ``delta_ms`` exceeds this, but not that of ``delay_ms``."""
_CRASH_TEXTS: Final = {"power": "cut the power of", "kill": "killed"}


class PlayStage(msgspec.Struct, kw_only=True):
    """What the plays of one run share.

    Attributes:
        nodes: the nodes that store data.
        usable: the faults that each name in a sequence's ``needs`` or ``uses`` stands for.
        serving: the nodes whose clients succeeded before the first fault.
        why_impossible: returns why faults cannot wait for a trigger point, or None.
        limit_s: the longest wait for a state.
        rate_hz: the rate of operations during such a wait.
        indirect: the nodes whose clients any pod may serve, as through a Service.
        turns: how often each name in ``usable`` was used. Its faults take turns.
    """

    faults: SequenceFaults
    clients: DirectedClients
    nodes: tuple[str, ...]
    usable: Mapping[str, Sequence[str]]
    leader_roles: tuple[str, ...]
    sees_disk_calls: bool
    why_impossible: Callable[[str], str | None]
    limit_s: float
    rate_hz: float
    serving: tuple[str, ...] = ()
    indirect: frozenset[str] = frozenset()
    reports_leader: bool = False
    turns: Counter[str] = msgspec.field(default_factory=Counter)


class Play:
    """One execution of a fault sequence, which receives this object and calls its methods.

    The clients are idle unless a step releases operations. Durations are in election timeouts.
    Where a method takes nodes, each argument is a name or a list of names. If a wait reaches its
    limit, the play ends and does not count. All faults are healed after the sequence returns.

    Attributes:
        nodes: the names of the nodes that store data.
        variant: a number that differs in each play of this sequence, counting from 0.
        is_simulated: whether the nodes run in the simulator.
        election_ms: the system's election timeout in milliseconds.
        leader_roles: ``leader``, preceded by the roles of the system's other elected nodes.
        random: a ``random.Random`` that depends only on the seed, the sequence and the variant.
    """

    def __init__(
        self,
        stage: PlayStage,
        sequence: FaultSequence,
        variant: int,
        crash_points: list[str],
        record: Callable[..., None],
    ) -> None:
        self._stage = stage
        self._sequence = sequence
        self._record = record
        self._faults = stage.faults
        self._run = stage.faults.context.run
        self._restarts_nodes = self._run.spec.traits.restarts_nodes
        self._crash_points = crash_points
        self.random = self._run.random.stream("play", sequence.script.__name__, variant)
        self._call_fault = ""
        self._parts: dict[str, str] = {}
        self.nodes = stage.nodes
        self.variant = variant
        self.is_simulated = self._run.spec.is_simulated
        self.leader_roles = stage.leader_roles
        self.election_ms = 1000 * self._run.election_s

    # --- choices ----------------------------------------------------------------------------------

    def has(self, fault: str) -> bool:
        """Whether the test supports a fault that the sequence has declared."""
        return bool(self._usable(fault))

    def accepts(self, fault: str, parameter: str) -> bool:
        """Whether the test supports a bundled fault that has this parameter."""
        injectors = [self._faults.injectors[name] for name in self._usable(fault)]
        return bool(injectors) and all(
            parameter in (settable_parameters(injector) or ()) for injector in injectors
        )

    def may_stop(self, fault: str, *nodes: Nodes) -> bool:
        """Whether ``crash`` or ``pause`` may strike the nodes, besides those that are down."""
        names = self._names(nodes)
        return self.has(fault) and all(
            self._faults.may_stop(name, names) for name in self._usable(fault)
        )

    def may_isolate(self, *nodes: Nodes) -> bool:
        """Whether the fault model allows isolating the nodes, besides the active partitions."""
        names = self._names(nodes)
        return self._faults.may_cut(cut_between(names, self.others(names)))

    @property
    def reports_leader(self) -> bool:
        """Whether the system reports one leader for all of its data."""
        return self._stage.reports_leader and not self._run.running.has_leader_per_shard

    def pick(self, *values: T) -> T:
        """Return the first value in variant 0, the second in variant 1, and later a random one."""
        return (
            values[self.variant] if self.variant < len(values) else self.random.choice(values)
        )

    def others(self, *nodes: Nodes) -> list[str]:
        """Return all nodes except the given ones."""
        return [node for node in self.nodes if node not in self._names(nodes)]

    def minority(self, part: str, *, besides: Nodes = ()) -> list[str]:
        """Choose a largest minority of at least one node. The steps call its nodes ``part``."""
        others = self.others(besides)
        spared = self._faults.leaders if self._sequence.spares_leader else ()
        others = [node for node in others if node not in spared]
        if not others:
            raise PlayAbandoned(f"no node is left to be the {part}")
        chosen = self.random.shuffled(others)[: max(1, (len(self.nodes) - 1) // 2)]
        self._parts |= dict.fromkeys(chosen, part)
        return sorted(chosen)

    # --- waits ------------------------------------------------------------------------------------

    async def leader(
        self, part: str = "leader", *, besides: Nodes = (), role: str = "leader"
    ) -> str:
        """Wait for a leader that is not one of ``besides``. The steps call it ``part``.

        If the system reports no leader, each variant takes another node. The system may still have
        a leader, so the step first waits until the other nodes work without ``besides``.
        """
        excluded = self._names([besides])
        if role == "leader" and not self._stage.reports_leader:
            return await self._any_node(excluded)
        if excluded and not self.reports_leader:
            await self.sleep(_FAILOVER_T)
        try:
            async with asyncio.timeout(self._stage.limit_s):
                while True:
                    leaders = [
                        node for node in await self._leaders(role) if node not in excluded
                    ]
                    if leaders:
                        break
                    await asyncio.sleep(max(_POLL_MIN_S, _POLL_T * self._run.election_s))
        except TimeoutError:
            raise self._timeout(
                f"no {'other ' if excluded else ''}node became the {role}"
            ) from None
        node = leaders[0]
        self._parts[node] = part if role == "leader" else f"{part}, {role}"
        verb = "is" if self._stage.reports_leader else "is treated as"
        self._record(text=f"{node} {verb} the {'new ' if excluded else ''}{role}")
        return node

    async def _any_node(self, excluded: Sequence[str]) -> str:
        candidates = [node for node in await self._leaders("leader") if node not in excluded]
        if not candidates:
            raise PlayAbandoned("no other node is left")
        if excluded:
            available = list(filter(self._faults.is_available, candidates))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_FAILOVER_T * self._run.election_s):
                    await self.probe(2, available, of="reads")  # a write could hide a loss
                    await self.probe(1, available, of="writes")
        return candidates[0]

    async def find_leader(
        self, *, besides: Nodes = (), within: float | None = None, every: float = 0.12
    ) -> str | None:
        """Wait until the newest leader is not one of ``besides``, and return it.

        Unlike ``leader``, it returns None if there is none in time, or if the system reports none.
        By default, it waits for a few election timeouts. ``every`` is the time between two queries.
        """
        if not self._stage.reports_leader:
            return None
        excluded = self._names([besides])
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._patience_s(within)):
                while True:
                    leaders = await self._faults.query_leaders()
                    if leaders and leaders[0] not in excluded:
                        self._record(text=f"{leaders[0]} is the leader")
                        return leaders[0]
                    await asyncio.sleep(max(_POLL_MIN_S, every * self._run.election_s))
        self._record(text=f"no {'other ' if excluded else ''}node became the leader in time")
        return None

    async def _leaders(self, role: str) -> Sequence[str]:
        if role != "leader":
            query = Injection("partition", (role,), id="query")
            await self._faults.context.system.resolve(self._run, query)
            return self._names(query.targets)
        if self._stage.reports_leader:
            return await self._faults.query_leaders()
        first = self.variant % len(self.nodes)
        nodes = self.nodes[first:] + self.nodes[:first]
        return sorted(nodes, key=lambda node: not self._faults.is_available(node))

    @contextlib.contextmanager
    def optional(self, ability: str) -> Iterator[None]:
        """Continue after a ``with`` block whose wait reaches its limit.

        The verdict then reports that the steps that need ``ability`` were skipped.
        """
        try:
            yield
        except PlayAbandoned as reason:
            self._record(text=f"continued although {reason}", omitted=[ability])

    async def sleep(self, election_timeouts: float) -> None:
        """Wait for a fixed time."""
        await asyncio.sleep(election_timeouts * self._run.election_s)

    async def writes(self, count: int, *via: Nodes) -> None:
        """Write until ``count`` writes are acknowledged, through the clients of the given nodes.

        By default, these are the nodes that are running and can reach a majority.
        """
        nodes = self._names(via) or tuple(filter(self._faults.is_available, self.nodes))
        load = ClientLoad(rate_hz=self._stage.rate_hz, prefers="writes", nodes=nodes)
        limit_s = self._stage.limit_s + 2 * count / load.rate_hz
        if not await self._stage.clients.work_until(
            load, lambda: load.acknowledged_writes >= count, limit_s
        ):
            counts = f"{load.acknowledged_writes} of {count} within {limit_s:.0f} s"
            raise PlayAbandoned(with_particulars("too few writes were acknowledged", counts))
        self._record(text=f"the system acknowledged {counted(count, 'write')}")

    async def reads(self, *via: Nodes, count: int = 10) -> None:
        """Wait until each of the nodes serves its clients, and has returned ``count`` reads.

        This shows a node's data before later writes can repair it. By default, the nodes are those
        that are running and can reach a majority.
        """
        named = self._names(via) or filter(self._faults.is_available, self.nodes)
        nodes = tuple(node for node in named if node in self._stage.serving)
        if not nodes:
            raise PlayAbandoned("no client can use the nodes from which it reads")
        if via:
            await self._await_readiness(sorted(self._stage.indirect.intersection(nodes)))
        load = ClientLoad(rate_hz=2 * self._stage.rate_hz, prefers="reads", nodes=nodes)

        def missing() -> list[str]:
            return [node for node in nodes if load.served[node] < count]

        if not await self._stage.clients.work_until(
            load, lambda: not missing(), self._stage.limit_s
        ):
            if self._stage.indirect.issuperset(missing()):
                raise self._timeout("the shared endpoint did not serve all clients")
            raise self._timeout("a node did not serve its clients", f"{', '.join(missing())}, ")
        self._record(text=f"clients read through {self._route_text(nodes)}")

    async def _await_readiness(self, nodes: Sequence[str]) -> None:
        """Wait until nodes are ready, because a read through a shared endpoint does not show that."""
        testbed = self._run.testbed
        if not provides(testbed, ReportsReadiness):
            return
        for node in filter(self._faults.is_available, nodes):
            try:
                async with asyncio.timeout(self._stage.limit_s):
                    while not testbed.is_ready(node):
                        await self.sleep(_POLL_T)
            except TimeoutError:
                raise self._timeout("a node did not become ready", f"{node}, ") from None

    # --- load -------------------------------------------------------------------------------------

    async def burst(
        self, count: int, *via: Nodes, of: Literal["", "reads", "writes"] = ""
    ) -> None:
        """Send up to ``count`` operations in quick succession, without waiting for the results.

        ``of`` selects reads or writes. By default, the clients of all nodes take part.
        """
        self._check_kind(of)
        rate_hz = _BURST_FACTOR * self._stage.rate_hz
        nodes = self._names(via)
        load = ClientLoad(rate_hz=rate_hz, prefers=of, nodes=nodes, limit=count)
        load.is_cut_off = self._are_cut_off(nodes)
        through = f" through {self._route_text(nodes)}" if nodes else ""
        self._record(text=f"clients sent a burst of {of or 'operations'}{through}")
        clients = self._stage.clients
        await clients.work_until(load, lambda: load.invoked >= count, 2 * count / rate_hz)
        if not await clients.work_until(load, lambda: load.invoked > 0, self._stage.limit_s):
            raise self._timeout("no client was free for a burst")

    async def send(self, count: int, *via: Nodes, of: Literal["reads", "writes"]) -> None:
        """Send a burst through the clients of the nodes that are free now, which may be none."""
        self._check_kind(of)
        if not count:
            return
        nodes = self._with_clients(via)
        if not nodes:
            return
        rate_hz = _BURST_FACTOR * self._stage.rate_hz
        load = ClientLoad(rate_hz=rate_hz, prefers=of, nodes=nodes, limit=count)
        load.is_cut_off = self._are_cut_off(nodes)
        self._record(text=f"clients sent {of} through {self._route_text(nodes)}")
        clients = self._stage.clients
        await clients.work_until(load, lambda: load.invoked >= count, 2 * count / rate_hz)

    async def probe(
        self,
        count: int,
        *via: Nodes,
        of: Literal["reads", "writes"],
        within: float | None = None,
    ) -> bool:
        """Send operations through the nodes until ``count`` succeed, and return whether they did.

        At most ``count`` are in flight. The play continues after ``within`` election timeouts, or
        by default after a few.
        """
        self._check_kind(of)
        if not count:
            return True
        nodes = self._with_clients(via)
        if not nodes:
            return False
        loads: list[ClientLoad] = []

        def missing() -> int:
            if of == "writes":
                return count - sum(load.acknowledged_writes for load in loads)
            return count - sum(load.served.total() for load in loads)

        def is_over() -> bool:
            return loads[-1].completed == loads[-1].limit

        patience_s = self._patience_s(within)
        rate_hz = _BURST_FACTOR * self._stage.rate_hz
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(patience_s):
                while missing() > 0:
                    if loads:
                        await self.sleep(_RETRY_T)
                    loads.append(
                        ClientLoad(rate_hz=rate_hz, prefers=of, nodes=nodes, limit=missing())
                    )
                    await self._stage.clients.work_until(loads[-1], is_over, 2 * patience_s)
        successes = counted(count - missing(), of.removesuffix("s"))
        self._record(text=f"{successes} succeeded through {self._route_text(nodes)}")
        return missing() <= 0

    @contextlib.contextmanager
    def load(self, *, of: Literal["", "reads", "writes"] = "") -> Iterator[None]:
        """Keep all clients working at the test's rate during a ``with`` block."""
        self._check_kind(of)
        self._record(text=f"all clients began to send {of or 'operations'}")
        with self._stage.clients.working(
            ClientLoad(rate_hz=self._run.spec.rate_hz, prefers=of)
        ):
            yield

    # --- faults -----------------------------------------------------------------------------------

    async def isolate(self, *nodes: Nodes) -> Started:
        """Partition the nodes from all others. Their clients can still reach them."""
        group = self._names(nodes)
        rest = [node for node in self._run.spec.nodes if node not in group]
        return await self._partition(cut_between(group, rest), f"isolated {self._text(group)}")

    async def cut(self, senders: Nodes, receivers: Nodes, *, both_ways: bool = True) -> Started:
        """Cut the links between two groups. Without ``both_ways``, it needs the fault ``one-way``."""
        sources = self._names([senders])
        targets = self._names([receivers])
        if not both_ways:
            self._choose("one-way")
        words = "between {} and {}" if both_ways else "from {} to {}"
        text = "cut the links " + words.format(self._text(sources), self._text(targets))
        return await self._partition(cut_between(sources, targets, both_ways=both_ways), text)

    async def _partition(self, cut: Iterable[tuple[str, str]], text: str) -> Started:
        parameters = {"cut": [list(link) for link in cut], "proof": False}
        return await self._strike(Injection(self._choose("partition"), (), parameters), text)

    async def slow_links(self, delay: float, *, to: Nodes = ()) -> Started | None:
        """Delay all messages between nodes, so that a fault can strike between two of them.

        With ``to``, only the messages to those nodes are delayed. The step is skipped if the test
        does not support the fault ``delay``.
        """
        receivers = self._names([to])
        pairs = itertools.permutations(self.nodes, 2)
        links = [[i, j] for i, j in pairs if not receivers or j in receivers]
        if not (self.has("delay") and links):
            return None
        delay_ms = round(delay * self.election_ms, 1)
        which = f"to {self._text(receivers)}" if receivers else "between nodes"
        injection = Injection("delay", (), {"links": links, "delay_ms": delay_ms})
        return await self._strike(injection, f"delayed the messages {which} by {delay_ms:g} ms")

    async def crash(self, *nodes: Nodes) -> None:
        """Crash the nodes at the same time, usually by a power loss if the system withstands one."""
        # Every fourth variant prefers a kill, which keeps the writes that were not synced.
        fault = _preferred_crash(self._crash_faults(), prefers_kill=self.variant % 4 == 3)
        names = self._names(nodes)
        states = {node: self._run.testbed.node(node).state().status for node in names}
        names = tuple(node for node in names if states[node] != "killed")
        started = [self._faults.start(Injection(fault, (node,))) for node in names]
        if started:
            caveat = ", which may be restarted at once" if self._restarts_nodes else ""
            self._record(text=f"{_CRASH_TEXTS[fault]} {self._text(names)}{caveat}")
        await self._faults.await_effect(started)

    async def restart(self, *nodes: Nodes) -> None:
        """Restart crashed nodes, without waiting for them to recover."""
        names = self._names(nodes)
        action = "waited for the restart of" if self._restarts_nodes else "restarted"
        self._record(text=f"{action} {self._text(names)}")
        await self._faults.stop(
            fault
            for fault in self._faults.active
            if fault.injection.fault in _CRASH_TEXTS and fault.completion.done()
            if not set(fault.injection.targets).isdisjoint(names)
        )

    async def recover(self, *nodes: Nodes) -> None:
        """Restart crashed nodes, and wait until they serve reads."""
        await self.restart(*nodes)
        await self.reads(*nodes)

    async def crash_during(
        self, node: str, step: Coroutine[Any, Any, None], *, at: str = ""
    ) -> str:
        """Take a step, and crash the node at its first disk call that the sequence has not tried.

        If it makes no such call, or its calls cannot be observed, it crashes when the step ends.

        Args:
            step: a call without ``await``, such as ``play.writes(20)`` or ``play.recover(node)``.
            at: a disk call to use instead, such as the result of an earlier crash. If it is any
                other call and the node does not make it, the play does not count. It can also be
                a request, as in ``after-request(POST /charges)``.

        Returns:
            The call at which the node crashed, or "".
        """
        with contextlib.closing(step):
            at_request = self._waits_for_request("kill", at)
            if at_request:
                names = self._names([node])
                if len(names) != 1:
                    raise self._mistake(
                        f"passes {node!r} to crash_during, which takes one node"
                    )
                node = names[0]
            elif not self._sequence.crash_points:
                raise self._mistake("calls crash_during, so it must declare crash_points=True")
            if not (at_request or self._stage.sees_disk_calls):
                await step
            elif point := await self._crash_at_call(node, step, at):
                return point
        if at and at not in self._crash_points:
            raise PlayAbandoned(
                with_particulars("a node did not reach its crash point", f"{node}, {at}")
            )
        await self.crash(node)
        return ""

    async def _crash_at_call(self, node: str, step: Coroutine[Any, Any, None], at: str) -> str:
        """Crash the node at ``at``, or else at the next crash point. Return the point, or "".

        A new point gets a kill, and then a power loss if the test supports both. A crash at a given
        point uses the same fault as the play's latest new point, if there was one.
        """
        faults = self._crash_faults()
        repeated = ""
        if not at:
            if len(faults) > 1:
                repeated = point_to_repeat(self._crash_points)
            self._call_fault = _preferred_crash(faults, prefers_kill=not repeated)
        tried: list[str] = []
        if at or repeated:
            calls = [at or repeated]
        else:
            calls, tried = next_calls(self._crash_points)
        trigger = {"at": calls, "except": tried, "node": node, "within_s": WITHIN_S_MAX}
        # A kill keeps an incomplete record, which a power loss would usually discard.
        prefers_kill = at == "after-write" and self.variant % 2 == 0
        fault = self._call_fault or _preferred_crash(faults, prefers_kill=prefers_kill)
        crash = self._faults.start(Injection(fault, self._names([node]), trigger))
        await asyncio.sleep(_ARM_S)
        task = asyncio.create_task(step)
        try:
            events: list[asyncio.Future[Any]] = [task, crash.completion]
            await asyncio.wait(events, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await end_tasks([task])
        self._faults.give_up(crash.injection)
        await self._faults.await_effect([crash])
        outcome = crash.completion.result().value["parameters"]
        if "event" in outcome:
            point = re.sub(r"#\d+$", "", outcome["at"])
            text = f"{_CRASH_TEXTS[crash.injection.fault]} {self._text([node])}: {outcome['event']}"
        else:
            await self._faults.stop([crash])
            if not task.cancelled():
                task.result()
            point, text = "", f"{node} did not reach {at or repeated or 'a new crash point'}"
        if at:
            self._record(text=text)
        else:
            self._crash_points.append(repeated or point or NO_NEW_CALL)
            self._record(text=text, crash_point=self._crash_points[-1])
        return point

    async def promote(self, node: str) -> None:
        """Read a node's own data. It is made the leader first, if the test supports ``transfer``."""
        await self.reads(node, count=3)
        if self.has("transfer"):
            await self.sleep(0.5)
            leaders = await self._faults.query_leaders()
            if not leaders or leaders[0] != node:
                await self.inject("transfer", to=node)
        await self.reads(node, count=15)

    async def inject(self, fault: str, *nodes: Nodes, **parameters: Any) -> Started:
        """Inject any declared fault, such as ``pause``. Omitted parameters are drawn at random."""
        started = self.launch(fault, *nodes, **parameters)
        await self._faults.await_effect([started])
        return started

    def launch(self, fault: str, *nodes: Nodes, **parameters: Any) -> Started:
        """Begin like ``inject``, but return at once, so that other faults can interrupt this one."""
        injection = self._faults.draw(self._choose(fault))
        self._check_parameters(fault, injection, parameters)
        injection.parameters |= parameters
        # In a stack, a target can also be a role such as db:leader, or a link such as web/db.
        roles = tuple(
            target
            for target in nodes
            if isinstance(target, str) and (":" in target or "/" in target)
        )
        are_known_roles = roles == nodes and set(roles) <= set(
            self._faults.context.system.roles
        )
        at_request = self._waits_for_request(injection.fault, parameters.get("at", ()))
        names = roles if are_known_roles else self._names(nodes)
        if names or at_request:
            injection.targets = names  # without any, the fault strikes the caller
        elif self._faults.injectors[injection.fault].kind and injection.targets:
            injection.targets = names = (self.random.choice(self.nodes),)
        started = self._faults.start(injection)
        given = ", ".join(f"{name}={value}" for name, value in parameters.items())
        where = f" on {self._text(names)}" if names else ""
        how = f" with {given}" if given else ""
        may_be_rejected = self._faults.injectors[injection.fault] is EvictPod
        action = "requested" if may_be_rejected else "injected"
        self._record(text=f"{action} {injection.fault}{where}{how}")
        return started

    async def heal(self, *faults: Started | None) -> None:
        """End the faults that the given steps returned, or all faults if there is no argument."""
        ending = [fault for fault in self._faults.active if fault in faults or not faults]
        if names := ", ".join(dict.fromkeys(fault.injection.fault for fault in ending)):
            healing = "began to heal" if self._restarts_nodes else "healed"
            self._record(text=f"ended {names}" if faults else f"{healing} all faults")
        await self._faults.stop(ending)

    # --- observations -----------------------------------------------------------------------------

    async def count_resources(self, node: str) -> Mapping[str, int]:
        """Return a real node's numbers of ``sockets``, other ``file descriptors`` and ``threads``."""
        if not self._sequence.counts_resources:
            raise self._mistake(
                "calls count_resources, so it must declare counts_resources=True"
            )
        target = self._run.testbed.node(self._names([node])[0])
        counts = await target.count_resources() if provides(target, CountsResources) else {}
        if not counts:
            raise PlayAbandoned("the processes of a node could not be inspected")
        return counts

    def report_lead(self, text: str) -> None:
        """Add a suspicious observation to the verdict, without changing the exit code."""
        self._record(text=text, is_lead=True)

    # --- helpers ----------------------------------------------------------------------------------

    def _check_parameters(
        self, fault: str, drawn: Injection, parameters: Mapping[str, Any]
    ) -> None:
        injectors = self._faults.injectors
        possible = [injectors[name] for name in self._usable(fault)]
        if problem := next(parameter_problems(possible, parameters), None):
            raise self._mistake(f"cannot inject {fault}: {problem}")
        if settable_parameters(injectors[drawn.fault]) is not None:
            return
        # A custom fault does not declare its parameters, so only a near miss is certainly wrong.
        known = {*drawn.parameters, *injectors[drawn.fault].parameter_ranges}
        for name in sorted(parameters.keys() - known):
            if similar := difflib.get_close_matches(
                name, sorted(known), n=1, cutoff=_MISSPELLING
            ):
                raise self._mistake(
                    f"passes {name} to {fault}, whose parameter is {similar[0]}"
                )

    def _waits_for_request(self, fault: str, at: str | Sequence[str]) -> bool:
        """Return whether some trigger points are requests, and reject those that cannot work."""
        points = list(filter(is_request, names_of(at)))
        for point in points:
            if not self._sequence.requests:
                raise self._mistake(f"waits for '{point}', so it must declare requests=True")
            try:
                problem = side_problem(fault, point) or self._stage.why_impossible(point)
            except RequestError as error:
                problem = str(error)
            if problem:
                raise self._mistake(f"waits for an impossible event: {problem}")
        return bool(points)

    def _with_clients(self, groups: Iterable[Nodes]) -> tuple[str, ...]:
        return tuple(node for node in self._names(groups) if node in self._stage.serving)

    def _are_cut_off(self, nodes: Sequence[str]) -> bool:
        return bool(nodes) and not any(map(self._faults.is_available, nodes))

    def _patience_s(self, within: float | None) -> float:
        if within is None:
            return _PATIENCE_SHARE * self._stage.limit_s
        return within * self._run.election_s

    def _check_kind(self, of: str) -> None:
        if of not in ("", "reads", "writes"):
            raise self._mistake(f"passes of={of!r}, but only 'reads' and 'writes' are valid")

    def _usable(self, fault: str) -> Sequence[str]:
        aliases = [alias for alias, members in ALIASES.items() if fault in members]
        for declared in (fault, *aliases):
            if declared in (*self._sequence.needs, *self._sequence.uses):
                usable = self._stage.usable[declared]
                return (
                    usable if declared == fault else [name for name in usable if name == fault]
                )
        raise self._mistake(f"uses the fault {fault!r}, so it must list it in needs or uses")

    def _choose(self, fault: str) -> str:
        if not self.has(fault):
            raise PlayAbandoned(f"the test does not support the {fault} fault")
        usable = self._run.random.stream("sequence-order", fault).shuffled(self._usable(fault))
        self._stage.turns[fault] += 1
        return usable[self._stage.turns[fault] % len(usable)]

    def _crash_faults(self) -> Sequence[str]:
        """Return ``power``, ``kill``, or both in that order."""
        declared = (*self._sequence.needs, *self._sequence.uses)
        name = next((fault for fault in ("crash", *_CRASH_TEXTS) if fault in declared), "crash")
        self._choose(name)
        return self._usable(name)

    async def _strike(self, injection: Injection, text: str) -> Started:
        started = self._faults.start(injection)
        self._record(text=text)
        await self._faults.await_effect([started])
        return started

    def _names(self, groups: Iterable[Nodes]) -> tuple[str, ...]:
        names: list[str] = []
        for group in groups:
            if isinstance(group, str):
                names.append(group)
            else:
                names.extend(group)
        named_nodes = self._faults.context.system.named_nodes
        names = [node for name in names for node in named_nodes(self._run.spec, name)]
        for name in names:
            if name not in self._run.spec.nodes:
                raise self._mistake(f"refers to {name!r}, which is not the name of a node")
        return tuple(dict.fromkeys(names))

    def _text(self, nodes: Iterable[str]) -> str:
        return ", ".join(f"{n} ({self._parts[n]})" if n in self._parts else n for n in nodes)

    def _route_text(self, nodes: Sequence[str]) -> str:
        """Describe where the clients of the nodes send their operations."""
        direct = [node for node in nodes if node not in self._stage.indirect]
        shared = "the shared endpoint" if len(direct) < len(nodes) else ""
        return " and ".join(filter(None, (self._text(direct), shared)))

    def _timeout(self, text: str, detail: str = "") -> PlayAbandoned:
        return PlayAbandoned(
            with_particulars(text, f"{detail}within {self._stage.limit_s:.0f} s")
        )

    def _mistake(self, text: str) -> HarnessError:
        return HarnessError(f"the sequence {self._sequence.script.__name__} {text}")


def _preferred_crash(faults: Sequence[str], *, prefers_kill: bool) -> str:
    """Choose from the result of ``Play._crash_faults``, which may have only the other fault."""
    return faults[-1] if prefers_kill else faults[0]
