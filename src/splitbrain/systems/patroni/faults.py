"""Faults that affect only Patroni, PostgreSQL or etcd on a node, or Patroni's link to etcd.

The node's supervisor injects them. Their proofs come from /proc or from Patroni's own status.
"""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import ClassVar, Final

from splitbrain import (
    Fault,
    FaultInjector,
    FaultWording,
    Harm,
    HostError,
    Injection,
    Node,
    Proof,
    SystemUnderTest,
    TestSpec,
    Undetermined,
)
from splitbrain.systems.patroni.archive import node_command
from splitbrain.systems.patroni.node.supervisor import FAULTS_FILE
from splitbrain.systems.patroni.rest import RestApi
from splitbrain.systems.patroni.settings import LOOP_WAIT_S, REST_PORT

_POLL_S: Final = 0.2
_EFFECT_POLLS: Final = 15
_CONTACT_POLLS: Final = round(3 * LOOP_WAIT_S / _POLL_S)
_CACHED_CYCLES: Final = 5
"""Patroni may complete a few more cycles from its cache of etcd's keys."""
_PROBE_ERRORS: Final = (OSError, HostError, Undetermined)


class _FaultFiles:
    """The active faults of each node, which all injectors of a run share."""

    def __init__(self, context: object) -> None:
        self._faults: dict[str, dict[str, tuple[str, str]]] = defaultdict(dict)
        self._lock = asyncio.Lock()

    async def add(self, node: Node, fault_id: str, action: str, component: str) -> None:
        self._faults[node.name][fault_id] = (action, component)
        await self._write(node)

    async def remove(self, node: Node, fault_id: str) -> None:
        self._faults[node.name].pop(fault_id, None)
        await self._write(node)

    async def _write(self, node: Node) -> None:
        async with self._lock:
            content = json.dumps(self._faults[node.name]).encode()
            await node.put(f"{node.config_dir}/{FAULTS_FILE}", content)


class ComponentFault(FaultInjector):
    """Makes the supervisors of the target nodes kill or pause one component."""

    action: ClassVar[str]
    component: ClassVar[str]
    optional_parameters = ()
    slowness = 1

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if REST_PORT in system.server.ports and not spec.has_endpoints:
            return None
        return "applies only to the nodes that splitbrain starts for --system patroni"

    async def start(self, injection: Injection) -> Sequence[Proof]:
        names = await self.resolve_targets(injection, record_leader=True)
        nodes = [self.run.testbed.node(name) for name in names]
        self.record(injection, nodes=names, undo=partial(self._heal, nodes, injection.id))
        proofs = await asyncio.gather(*(self._strike(node, injection.id) for node in nodes))
        if self.one_shot:
            await self.undo(injection)
        return proofs

    async def _strike(self, node: Node, fault_id: str) -> Proof:
        since_event = self.ledger.event_count
        before: set[str] = set()
        effective = None
        observed = f"{self._subject()} was not active before the fault"
        try:
            if not self.down(node.name):
                before = await self._signs_of_life(node)
        except _PROBE_ERRORS as error:
            observed = f"the probe failed before the fault: {error}"
        act = self.run.journal.intent(self.name, target=node.name, undo="")
        files = self.context.instance(_FaultFiles)
        await files.add(node, f"{self.name}/{fault_id}", self.action, self.component)
        self.run.journal.done(act)
        try:
            if before:
                effective, observed = await self._confirm(node, before)
        except _PROBE_ERRORS as error:
            observed = f"the probe failed: {error}"
        cause = self.ledger.disturbance(
            (node.name,), Harm.DEAD | Harm.PAUSED, since_event=since_event
        )
        if cause is None and effective is None:
            others = (
                each.fault for each in self.ledger.active_entries() if each.id != fault_id
            )
            cause = next(others, None)
        if cause:
            return Proof(target=node.name, masked=cause, observed=observed)
        return self.proof(node.name, effective, observed)

    async def _heal(self, nodes: Sequence[Node], fault_id: str) -> None:
        for node in nodes:
            await self.context.instance(_FaultFiles).remove(node, f"{self.name}/{fault_id}")

    def _subject(self) -> str:
        return self.component

    async def _signs_of_life(self, node: Node) -> set[str]:
        """Return the observations that the fault must end: by default, the running processes."""
        return {
            pid for pid, is_stopped in (await self._processes(node)).items() if not is_stopped
        }

    async def _confirm(self, node: Node, before: set[str]) -> tuple[bool | None, str]:
        for _ in range(_EFFECT_POLLS):
            await asyncio.sleep(_POLL_S)
            processes = await self._processes(node)
            if self.action == "kill":
                if before.isdisjoint(processes):
                    return True, f"the processes of {self.component} no longer exist"
            elif not processes:
                return None, f"{self.component} has exited"
            elif all(processes.values()):
                return True, f"all processes of {self.component} are stopped"
        return False, f"{self.component} is still running"

    async def _processes(self, node: Node) -> dict[str, bool]:
        result = await node.exec(node_command(node, "processes", self.component))
        if result.code:
            raise HostError(result.err.decode(errors="replace"))
        return dict(json.loads(result.out))


class KillPatroni(ComponentFault):
    """Kills Patroni with SIGKILL, and restarts it later. PostgreSQL keeps running.

    To confirm the fault, splitbrain checks that the processes of Patroni no longer exist.
    """

    name = "kill-patroni"
    description = "Kills only Patroni on some nodes of a Patroni cluster."
    legend = "Patroni killed"
    wording = FaultWording("Patroni kill", "Patroni was killed on {nodes}")
    kind = Fault.KILL
    action = "kill"
    component = "patroni"


class PausePatroni(ComponentFault):
    """Suspends Patroni with SIGSTOP while PostgreSQL keeps running.

    To confirm the fault, splitbrain checks that the processes of Patroni are stopped.
    """

    name = "pause-patroni"
    description = "Pauses only Patroni on some nodes of a Patroni cluster."
    legend = "Patroni paused"
    wording = FaultWording("Patroni pause", "Patroni was paused on {nodes}")
    kind = Fault.PAUSE
    action = "pause"
    component = "patroni"


class KillPostgres(ComponentFault):
    """Kills PostgreSQL with SIGKILL, and leaves its recovery to Patroni.

    To confirm the fault, splitbrain checks that the processes of PostgreSQL no longer exist.
    """

    name = "kill-postgres"
    description = "Kills only PostgreSQL on some nodes of a Patroni cluster."
    legend = "PostgreSQL killed"
    wording = FaultWording("PostgreSQL kill", "PostgreSQL was killed on {nodes}")
    kind = Fault.KILL
    action = "kill"
    component = "postgres"
    one_shot = True


class PausePostgres(ComponentFault):
    """Suspends PostgreSQL with SIGSTOP while Patroni keeps running.

    To confirm the fault, splitbrain checks that the processes of PostgreSQL are stopped.
    """

    name = "pause-postgres"
    description = "Pauses only PostgreSQL on some nodes of a Patroni cluster."
    legend = "PostgreSQL paused"
    wording = FaultWording("PostgreSQL pause", "PostgreSQL was paused on {nodes}")
    kind = Fault.PAUSE
    action = "pause"
    component = "postgres"


class KillEtcd(ComponentFault):
    """Kills the etcd members of some Patroni nodes, and restarts them later.

    To confirm the fault, splitbrain checks that the processes of etcd no longer exist.
    """

    name = "kill-etcd"
    description = "Kills only etcd on some nodes of a Patroni cluster."
    legend = "etcd killed"
    wording = FaultWording("etcd kill", "etcd was killed on {nodes}")
    kind = Fault.KILL
    action = "kill"
    component = "etcd"


class PauseEtcd(ComponentFault):
    """Suspends the etcd members of some Patroni nodes with SIGSTOP.

    To confirm the fault, splitbrain checks that the processes of etcd are stopped.
    """

    name = "pause-etcd"
    description = "Pauses only etcd on some nodes of a Patroni cluster."
    legend = "etcd paused"
    wording = FaultWording("etcd pause", "etcd was paused on {nodes}")
    kind = Fault.PAUSE
    action = "pause"
    component = "etcd"


class PartitionEtcd(ComponentFault):
    """Cuts Patroni off from all etcd members. Replication and Patroni's REST API keep working.

    To confirm the fault, splitbrain checks that the time of the last contact with etcd, which
    Patroni reports as ``dcs_last_seen``, advances before the cut and not after it.
    """

    name = "partition-etcd"
    description = "Cuts Patroni off from etcd on some nodes, but not from the other members."
    legend = "Patroni cut off from etcd"
    wording = FaultWording(
        "partition from etcd",
        "Patroni on {nodes} was cut off from etcd",
        plural="partitions from etcd",
    )
    kind = Fault.PARTITION
    action = "pause"
    component = "relay"

    def _subject(self) -> str:
        return "Patroni's link to etcd"

    async def _signs_of_life(self, node: Node) -> set[str]:
        """Return the time of Patroni's next contact with etcd, unless it misses several cycles."""
        first = await self._last_contact(node)
        for _ in range(_CONTACT_POLLS):
            await asyncio.sleep(_POLL_S)
            if (latest := await self._last_contact(node)) != first:
                return {latest}
        return set()

    async def _confirm(self, node: Node, before: set[str]) -> tuple[bool | None, str]:
        for _ in range(_CACHED_CYCLES):
            if not await self._signs_of_life(node):
                return True, "Patroni's dcs_last_seen has stopped advancing"
        return False, "Patroni still reaches etcd"

    async def _last_contact(self, node: Node) -> str:
        response = await RestApi(self.run.testbed, node.name).get("/patroni")
        return str(response.fields().get("dcs_last_seen"))


FAULTS: Final = (
    KillPatroni,
    PausePatroni,
    KillPostgres,
    PausePostgres,
    KillEtcd,
    PauseEtcd,
    PartitionEtcd,
)
