"""The nemesis of a test: passes each operation to the injector of its fault, and heals at the end."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress

import msgspec

from splitbrain.checkers.bands import ONE_SHOT
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.test import FaultPackage, RunContext
from splitbrain.errors import HarnessError
from splitbrain.harness.generator.lift import One
from splitbrain.harness.heal import HEAL_ALL, heal_and_restart
from splitbrain.harness.phases import scheduled_id
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.base import (
    FaultContext,
    FaultInjector,
    FaultSet,
    checked_call,
    gather_in_order,
)
from splitbrain.nemesis.rotation import (
    Overrides,
    RotationOptions,
    TriggerPointOptions,
    random_schedule,
)
from splitbrain.nemesis.targets import follow_leader
from splitbrain.nemesis.trigger_points import WaitingFaults, missed

_WITHIN_T = 4.0
"""How many election timeouts a random fault waits for its moment at most.  Most states are reached
during an election after the last fault, or not at all."""


class FaultNemesis:
    """Carries out the operations of all faults of a test.

    Attributes:
        functions: start- of every fault, stop- of every fault that is not one-shot, and ``heal-all``.
    """

    def __init__(
        self, context: FaultContext, injectors: Mapping[str, type[FaultInjector]]
    ) -> None:
        self._world = context.world
        self._context = context
        self._injectors = {name: context.instance(each) for name, each in injectors.items()}
        starts = [f"start-{name}" for name in injectors]
        stops = [f"stop-{name}" for name, each in self._injectors.items() if not each.one_shot]
        self.functions = frozenset({*starts, *stops, HEAL_ALL})
        self._follows_leader = RotationOptions.of(context.world.spec).follow_leader
        self._waiting_faults = WaitingFaults(context.world)
        self._missed_faults: set[tuple[str, str]] = set()
        """Faults whose moment never came, so there is nothing to stop."""
        self._started: dict[tuple[str, str], Injection] = {}
        """The injections as their starts have left them, by fault and id, until their stops."""
        self._starts_in_progress: dict[tuple[str, str], asyncio.Event] = {}
        """Faults that are being started; each event is set when the start has ended."""

    async def setup(self) -> None:
        """Nothing to prepare."""

    async def invoke(self, op: Op) -> Op:
        """Carry out one operation."""
        if op.f == HEAL_ALL:
            await self.teardown()
            return msgspec.structs.replace(op, type="info")
        injection = injection_of(op)
        if op.f not in self.functions:
            raise HarnessError(
                f"no fault {injection.fault!r}; known: {', '.join(sorted(self.functions))}"
            )
        injector, key = self._injectors[injection.fault], (injection.fault, injection.id)
        proofs: Sequence[Proof] = ()
        if op.f.startswith("start-"):
            proofs = await self._start(injector, injection)
        elif self._waiting_faults.give_up(injection) or key in self._missed_faults:
            injection.targets = ()
        else:
            if key in self._starts_in_progress:
                await self._starts_in_progress[key].wait()
            injection = self._started.pop(key, injection)
            proofs = await checked_call(injector, "stop", injection)
        completion = completion_of(op, injection, proofs)
        # Readers recognize the faults of ONE_SHOT by their names.
        if injector.one_shot and injection.fault not in ONE_SHOT:
            completion.value["over"] = True
        return completion

    async def _start(self, injector: FaultInjector, injection: Injection) -> Sequence[Proof]:
        key = injection.fault, injection.id
        self._missed_faults.discard(key)
        if "at" in injection.parameters:
            node = await self._waiting_faults.wait_for(injection)
            if node is None:
                self._missed_faults.add(key)
                return [missed(injection)]
            injector.aim(injection, node)
        elif self._follows_leader:
            await follow_leader(self._world, injection)
        start_ended = self._starts_in_progress[key] = asyncio.Event()
        try:
            await self._context.system.resolve(self._world, injection)
            proofs = await checked_call(injector, "start", injection)
            self._started[key] = injection
        finally:
            del self._starts_in_progress[key]
            start_ended.set()
        return proofs

    async def teardown(self) -> None:
        """Heal everything, even if one part fails; then raise the first failure."""
        self._waiting_faults.give_up_all()
        self._started.clear()
        failures = [*await self._context.ledger.heal()]
        for heal in (*(each.heal for each in self._injectors.values()), self._restore_testbed):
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


def injection_of(op: Op) -> Injection:
    """The injection that an operation starts or stops; raises HarnessError if it does neither."""
    value = op.value if isinstance(op.value, Mapping) else {}
    verb, _, fault = op.f.partition("-")
    if verb not in ("start", "stop") or not fault:
        raise HarnessError(
            f"nemesis operation {op.f!r} is neither start-<fault> nor stop-<fault>"
        )
    targets, parameters = tuple(value.get("targets") or ()), dict(value.get("parameters") or {})
    return Injection(fault, targets, parameters, id=str(value.get("id", op.f)))


def completion_of(op: Op, injection: Injection, proofs: Sequence[Proof]) -> Op:
    value = {
        "id": injection.id,
        "fault": injection.fault,
        "targets": list(injection.targets),
        "parameters": dict(injection.parameters),
        "proof": [msgspec.to_builtins(proof) for proof in proofs],
    }
    return Op(process=op.process, type="info", f=op.f, key=None, value=value)


def fault_packages(
    world: RunContext,
    faults: FaultSet,
    waiting: TriggerPointOptions = TriggerPointOptions(),  # noqa: B008 - frozen
) -> Sequence[FaultPackage]:
    """A single package that schedules the faults of ``--nemesis``, and can inject all ``faults``."""
    context, options = FaultContext(world, faults.system), RotationOptions.of(world.spec)
    injectors = faults.injectors
    nemesis = FaultNemesis(context, injectors)
    nemeses = {name: context.instance(faults.nemeses[name]) for name in world.spec.nemesis}
    waiting = msgspec.structs.replace(waiting, within_s=_WITHIN_T * world.election_s)
    schedule = random_schedule(
        nemeses,
        int(world.interval_s * 1e9),
        world.testbed.time_ns(),
        world.random.child("rotation"),
        kind=options.rotation or "turns",
        overrides=Overrides.from_options(world.spec.options, waiting),
    )
    slow_starts = frozenset(
        f"start-{name}" for name, each in injectors.items() if each.slowness
    )
    scheduled_ids = frozenset(map(scheduled_id, world.spec.schedule))

    def runs_concurrently(op: Op) -> bool:
        """Whether other faults may start while this one waits for its moment or its effect.

        In turns a random fault waits for its effect alone, because the quiet time begins when it ends.
        """
        if not op.f.startswith("start-") or not isinstance(op.value, Mapping):
            return False
        if "at" in op.value.get("parameters", {}):
            return True
        return op.f in slow_starts and (options.in_waves or op.value.get("id") in scheduled_ids)

    package = FaultPackage(
        name=",".join(nemeses) or "none",
        faults=world.faults & {kind for each in nemeses.values() for kind in each.kinds},
        nemesis=nemesis,
        generator=schedule,
        final_generator=One(HEAL_ALL, process=NEMESIS),
        legend={name: each.legend for name, each in injectors.items() if each.legend},
        waits=runs_concurrently,
    )
    return (package,)
