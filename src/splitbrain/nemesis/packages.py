"""The nemesis of a test and its schedule.

You can make a fault of your own from three functions with ``splitbrain.fault``, or write a class
with the members of :class:`splitbrain.nemesis.base.Family`, made from a ``World``.  A file given by
``--load`` exports it as ``NEMESES = {"my-fault": MyFamily}``.  Then ``--nemesis my-fault`` selects it;
it takes turns with the others, and must be proven to take effect.  The results of such a family are
checked, see ``check_family``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from types import MappingProxyType
from typing import Any, Literal

import msgspec

from splitbrain._compat.faults import CheckedFamily, check_family, describe_family
from splitbrain.checkers.bands import ONE_SHOT
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Pending
from splitbrain.contracts.nemesis import FaultPackage
from splitbrain.contracts.test import World
from splitbrain.errors import HarnessError
from splitbrain.harness.heal import HEAL_ALL, heal_and_restart
from splitbrain.harness.phases import scheduled_id
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis import schedulable
from splitbrain.nemesis.base import (
    Act,
    Family,
    MakeFamily,
    Outcome,
    completion,
    gather_in_order,
    unpack,
)
from splitbrain.nemesis.bundled import BundledFamily, families
from splitbrain.nemesis.custom import CustomFault
from splitbrain.nemesis.ledger import Ledger
from splitbrain.nemesis.moments import WaitingFaults, missed_outcome
from splitbrain.nemesis.rotation import (
    OVERLAPPING,
    MomentOptions,
    NoOperations,
    Overrides,
    rotation,
    waves,
)
from splitbrain.nemesis.targets import retarget
from splitbrain.systems.minitikv.faults.cluster_view import resolve_cluster_roles


class FaultNemesis:
    """Passes each operation to the family that knows its fault, and heals everything at the end.

    Args:
        custom: plug-ins: functions that make families, by the names that ``--nemesis`` uses.

    Raises:
        HarnessError: one of them is not a family, or two families have the same fault.
    """

    def __init__(self, world: World, custom: Mapping[str, MakeFamily]) -> None:
        self._world = world
        self._ledger = Ledger()
        self._bundled: dict[type[BundledFamily], BundledFamily] = {}
        self._custom = {name: self._make(make) for name, make in custom.items()}
        self._by_fault: dict[str, Family] = {}
        for family in self._custom.values():
            for fault in sorted(family.faults):
                package = self._by_fault.get(fault) or families().get(fault)
                if package is not None:
                    raise HarnessError(
                        f"two families have the fault {fault!r}: {describe_family(package)}, and "
                        f"{describe_family(family)}; rename it in one of them"
                    )
                self._by_fault[fault] = family
        self._waiting_faults = WaitingFaults(world)
        self._missed_faults: set[tuple[str, str]] = set()
        """Faults whose moment never came, so there is nothing to stop."""
        self._start_results: dict[
            tuple[str, str], tuple[tuple[str, ...], Mapping[str, Any]]
        ] = {}
        """The resolved targets and parameters of each start, by fault and id, until its stop."""
        self._starts_in_progress: dict[tuple[str, str], asyncio.Event] = {}
        """Faults that are being started; each event is set when the start has ended."""

    def _make(self, make: MakeFamily) -> CheckedFamily:
        world = self._world
        family = make(world, self._ledger) if isinstance(make, CustomFault) else make(world)
        return check_family(family, world.spec.nodes, getattr(make, "faults", None))

    def family(self, name: str) -> Family:
        """The family with this fault or group; a bundled one is made when it is first needed."""
        if name in self._custom:
            return self._custom[name]
        kind = families()[name]
        if kind not in self._bundled:
            self._bundled[kind] = kind(self._world, self._ledger)
        return self._bundled[kind]

    @property
    def functions(self) -> frozenset[str]:
        """start- of every fault, stop- of every fault that is not one-shot, and ``heal-all``."""
        starts = schedulable().keys() | self._by_fault.keys()
        one_shot = {name for name, description in schedulable().items() if description.once}
        one_shot = one_shot.union(*(family.one_shot for family in self._custom.values()))
        return frozenset(
            {
                *(f"start-{name}" for name in starts),
                *(f"stop-{name}" for name in starts - one_shot),
                HEAL_ALL,
            }
        )

    async def setup(self) -> None:
        """Nothing to prepare."""

    async def invoke(self, op: Op) -> Op:
        """Carry out one operation."""
        if op.f == HEAL_ALL:
            await self.teardown()
            return msgspec.structs.replace(op, type="info")
        act = unpack(op)
        if op.f not in self.functions:
            raise HarnessError(
                f"no fault {act.fault!r}; known: {', '.join(sorted(self.functions))}"
            )
        family = self._by_fault.get(act.fault) or self.family(act.fault)
        key = act.fault, act.id
        if act.start:
            outcome = await self._start(family, act)
        elif self._waiting_faults.give_up(act) or key in self._missed_faults:
            outcome = (), act.parameters, ()
        else:
            if key in self._starts_in_progress:
                await self._starts_in_progress[key].wait()
            targets, parameters = self._start_results.pop(key, (act.targets, act.parameters))
            act = msgspec.structs.replace(act, targets=targets, parameters=parameters)
            outcome = await family.stop(act)
        completed_op = completion(op, act, outcome)
        one_shot = act.start and f"stop-{act.fault}" not in self.functions
        if one_shot and act.fault not in ONE_SHOT:  # readers know those by their names
            completed_op.value["over"] = True
        return completed_op

    async def _start(self, family: Family, act: Act) -> Outcome:
        self._missed_faults.discard((act.fault, act.id))
        if "at" in act.parameters:
            aimed_act = await self._waiting_faults.wait_for(act)
            if aimed_act is None:
                self._missed_faults.add((act.fault, act.id))
                return missed_outcome(act)
            act = aimed_act
        elif self._world.spec.options.get("follow-leader"):
            act = await retarget(self._world, act)
        key = act.fault, act.id
        start_ended = self._starts_in_progress[key] = asyncio.Event()
        try:
            outcome = await family.start(await resolve_cluster_roles(self._world, act))
            self._start_results[key] = tuple(outcome[0]), outcome[1]
        finally:
            del self._starts_in_progress[key]
            start_ended.set()
        return outcome

    async def teardown(self) -> None:
        """Heal everything, even if one part fails; then raise the first failure."""
        self._waiting_faults.give_up_all()
        self._start_results.clear()
        failures = [*await self._ledger.heal()]
        for heal in (*(family.heal for family in self._custom.values()), self._restore_testbed):
            try:
                await heal()
            except Exception as exc:  # noqa: BLE001 - the others must still heal
                failures.append(exc)
        if failures:
            raise failures[0]

    async def _restore_testbed(self) -> None:
        """Heal all links, restart all nodes and correct all clocks, whatever the ledger says."""
        testbed = self._world.testbed
        await heal_and_restart(testbed, testbed.time_ns())
        await gather_in_order([self._correct_clock(name) for name in testbed.nodes])

    async def _correct_clock(self, node: str) -> None:
        """Correct a clock: a jump is a one-shot fault, so the clock has been wrong since then."""
        with suppress(ConnectionError, TimeoutError):  # a dead node starts with correct clocks
            await self._world.testbed.clock.reset(node)


_WITHIN_T = 4.0
"""How many election timeouts a random fault waits for its moment at most.  Most states are reached
during an election after the last fault, or not at all."""


class HealAll(msgspec.Struct, frozen=True):
    """One operation: heal everything."""

    def op(
        self, test: Mapping[str, Any], ctx: Context
    ) -> Emit | Literal[Pending.PENDING] | None:
        """``heal-all`` as soon as the nemesis is free."""
        if ctx.some_free_process() is None:
            return PENDING
        op = Op(time_ns=ctx.time_ns, process=NEMESIS, type="invoke", f=HEAL_ALL)
        return Emit(op, NoOperations())

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Ignore the event."""
        return self


def make_packages(
    world: World,
    own: Mapping[str, MakeFamily] = MappingProxyType({}),
    waiting: MomentOptions = MomentOptions(),  # noqa: B008 - frozen
) -> Sequence[FaultPackage]:
    """A single package that rotates the faults of ``--nemesis``, and handles every other fault, too.

    ``own``: plug-ins, by the names that ``--nemesis`` uses.  ``waiting``: which faults wait for a
    moment.
    """
    waiting = msgspec.structs.replace(waiting, within_s=_WITHIN_T * world.election_s)
    nemesis, names = FaultNemesis(world, own), world.spec.nemesis
    families_by_name = {name: nemesis.family(name) for name in names}
    rotation_kind = world.spec.options.get("rotation")
    in_waves = rotation_kind in OVERLAPPING
    schedule = (partial(waves, storm=rotation_kind == "storm") if in_waves else rotation)(
        families_by_name,
        int(world.interval_s * 1e9),
        world.testbed.time_ns(),
        world.random.child("rotation"),
        overrides=Overrides.from_options(world.spec.options, waiting),
    )
    return (
        FaultPackage(
            name=",".join(names) or "none",
            faults=frozenset(
                kind for name in names for kind in families_by_name[name].kinds(name)
            ),
            nemesis=nemesis,
            generator=schedule,
            final_generator=HealAll(),
            legend={name: fault.legend for name, fault in schedulable().items()},
            waits=partial(
                _runs_concurrently, in_waves, frozenset(map(scheduled_id, world.spec.schedule))
            ),
        ),
    )


def _runs_concurrently(in_waves: bool, scheduled: frozenset[str], op: Op) -> bool:
    """Whether other faults may start while this one waits for its moment or its effect.

    A random fault waits for its effect alone if faults come one after the other, because there the
    quiet time begins when the last fault ends.
    """
    verb, _, fault = op.f.partition("-")
    if (
        verb == "start"
        and isinstance(op.value, Mapping)
        and "at" in op.value.get("parameters", {})
    ):
        return True
    is_slow = fault in schedulable() and schedulable()[fault].slowness > 0
    if verb != "start" or not is_slow or not isinstance(op.value, Mapping):
        return False
    return in_waves or op.value.get("id") in scheduled
