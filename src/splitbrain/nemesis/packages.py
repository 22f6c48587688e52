"""The nemesis of a test, which routes each operation to its injector and heals at the end."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from splitbrain.checkers.bands import ONE_SHOT
from splitbrain.contracts.director import Controls
from splitbrain.contracts.fault import STOPPING_FAULTS, Fault, Injection, Proof
from splitbrain.contracts.fault_wording import WORDING, bundled_wordings
from splitbrain.contracts.generator import Generator
from splitbrain.contracts.test import FaultPackage, RunContext
from splitbrain.errors import HarnessError
from splitbrain.harness.generator.lift import DONE, One
from splitbrain.harness.heal import HEAL_ALL, heal_and_restart
from splitbrain.harness.phases import scheduled_id
from splitbrain.harness.restarts import RestartCheck
from splitbrain.harness.setup import FAULT_LEADERS, ROLE_FALLBACK
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.base import (
    FaultContext,
    FaultInjector,
    FaultSet,
    checked_call,
    declared_wording,
    gather_in_order,
)
from splitbrain.nemesis.chains import chain_schedule
from splitbrain.nemesis.faults.nodes import Kill, PowerLoss
from splitbrain.nemesis.faults.partition import SHAPES, PartitionOptions
from splitbrain.nemesis.ledger import HOLDS
from splitbrain.nemesis.parameters import settable_parameters
from splitbrain.nemesis.rotation import (
    Overrides,
    RotationOptions,
    TriggerPointOptions,
    random_schedule,
)
from splitbrain.nemesis.sequences.faults import SequenceFaults
from splitbrain.nemesis.sequences.player import Player, SequenceProgram
from splitbrain.nemesis.targets import ROLES, follow_leader
from splitbrain.nemesis.triggers.call_actions import CALL_FAULTS
from splitbrain.nemesis.triggers.call_faults import strike_call
from splitbrain.nemesis.triggers.points import WITHIN_S_MAX, WaitingFaults, missed

if TYPE_CHECKING:
    from splitbrain.nemesis.triggers.call_events import Hold

_WITHIN_T = 4.0
"""The longest wait of a random fault for its trigger point, in election timeouts.

Most trigger points are reached during the election that follows the previous fault, or not at all.
"""
_EVENT_WITHIN_I, _EVENT_WITHIN_T = 3.0, 15.0
"""A random fault waits for an event for this many nemesis intervals, or election timeouts if longer.

That leaves time for another fault, which may cause the event.
"""
_RESTART_WAIT_NS = 100 * 10**9
"""This is less than the time after which the driver considers a fault to be hung."""


class FaultNemesis:
    """Executes the operations of all faults in a test.

    Args:
        awaited_kinds: the faults whose stop lasts until their targets accept clients again.

    Attributes:
        functions: ``start-NAME`` for every fault, ``stop-NAME`` for every fault that is not
            one-shot, and ``heal-all``.
    """

    def __init__(
        self,
        context: FaultContext,
        injectors: Mapping[str, type[FaultInjector]],
        *,
        counts_disk_calls: bool = False,
        watches_calls: bool = False,
        awaited_kinds: frozenset[Fault] = frozenset(),
    ) -> None:
        self._awaited_kinds = awaited_kinds
        self._restarts: RestartCheck | None = None
        self._counts_disk_calls = counts_disk_calls
        self._run = context.run
        self._context = context
        self._injectors = {name: context.instance(each) for name, each in injectors.items()}
        starts = [f"start-{name}" for name in injectors]
        stops = [f"stop-{name}" for name, each in self._injectors.items() if not each.one_shot]
        self.functions = frozenset({*starts, *stops, HEAL_ALL})
        self._follows_leader = RotationOptions.of(context.run.spec).follow_leader
        self._waiting_faults = WaitingFaults(context.run, context.system)
        if watches_calls:
            self._waiting_faults.watch_calls()
        self._paused_calls: dict[tuple[str, str], Hold] = {}
        """The calls that stay held while their callers are paused."""
        self._missed_faults: set[tuple[str, str]] = set()
        """Faults whose trigger point was never reached, and which therefore need no stop."""
        self._strike_count = 0
        """The number of faults that events have triggered. They can interrupt other starts."""
        self._started: dict[tuple[str, str], Injection] = {}
        """The active injections as updated by ``start``, by fault name and id."""
        self._starts_in_progress: dict[tuple[str, str], asyncio.Event] = {}
        """For each fault that is being started, an event that is set when the start finishes."""

    async def setup(self) -> None:
        """Start observing the disk calls and the restarts that faults will wait for."""
        if self._awaited_kinds:
            self._restarts = RestartCheck(self._run.testbed, self._run.running.accepts_clients)
            await self._restarts.begin()
        if self._counts_disk_calls:
            await self._waiting_faults.count_disk_calls()

    async def invoke(self, op: Op) -> Op:
        if op.f == HEAL_ALL:
            await self.teardown()
            return msgspec.structs.replace(op, type="info")
        injection = injection_of(op)
        if op.f not in self.functions:
            raise HarnessError(
                f"unknown fault {injection.fault!r}. Available fault operations: "
                f"{', '.join(sorted(self.functions))}"
            )
        injector, key = self._injectors[injection.fault], (injection.fault, injection.id)
        proofs: Sequence[Proof] = ()
        ext: dict[str, Any] = {}
        if op.f.startswith("start-"):
            proofs = await self._start(injector, injection)
            ext |= self._report_fallback(injector, injection)
        elif await self._was_never_injected(injection):
            injection.targets = ()
        else:
            injection = self._started.pop(key, injection)
            proofs = await self._call(injector, "stop", injection)
            if hold := self._paused_calls.pop(key, None):
                hold.end()
            if injector.kind in self._awaited_kinds:
                await self._await_restarts()
        completion = completion_of(op, injection, proofs)
        # Readers of the history recognize the ONE_SHOT faults by name, so only others need the
        # flag.
        if injector.one_shot and injection.fault not in ONE_SHOT:
            completion.value["over"] = True
        wording = declared_wording(type(injector)) if op.f.startswith("start-") else None
        if wording is not None and wording != bundled_wordings().get(injection.fault):
            completion.value[WORDING] = json.loads(msgspec.json.encode(wording))
        leaders = self._context.leaders.pop(injection.id, None)
        if leaders is not None:
            ext[FAULT_LEADERS] = list(leaders)
        return msgspec.structs.replace(completion, ext=ext or None)

    def _report_fallback(self, injector: FaultInjector, injection: Injection) -> dict[str, Any]:
        """Add a fault's ``Fallback`` to its parameters, and return the ``ext`` for its event.

        A role that splitbrain drew for a system without leaders was never more than a random node.
        """
        known, spec = self._run.known_leaders, self._run.spec
        fallback = known.fallbacks.pop(injection.id, None)
        if fallback is None:
            return {}
        named = (
            *(RotationOptions.of(spec).targets or ()),
            *(PartitionOptions.of(spec).shapes or ()),
        )
        is_requested = fallback.role in named or injection.id in map(
            scheduled_id, spec.schedule
        )
        if not (is_requested or known.has_any()):
            return {}
        fields = msgspec.to_builtins(fallback)
        # Other faults give a meaning to any parameter, and a simulation must keep its history.
        if settable_parameters(type(injector)) is not None and not spec.is_simulated:
            injection.parameters["fallback"] = fields
            if fallback.last_leader and fallback.role in (*ROLES, *SHAPES):
                injection.parameters["leader"] = fallback.last_leader
        return {ROLE_FALLBACK: {"fault": injection.fault, **fields}}

    async def _await_restarts(self) -> None:
        """Delay the next fault, because a node that is starting still counts toward a minority."""
        assert self._restarts is not None
        now_ns = self._run.testbed.time_ns
        deadline_ns = now_ns() + _RESTART_WAIT_NS
        await self._restarts.stuck_nodes(lambda: now_ns() >= deadline_ns)

    async def _was_never_injected(self, injection: Injection) -> bool:
        """End a fault's wait, or let its start finish. Return whether it missed its trigger."""
        key = injection.fault, injection.id
        if (
            self._waiting_faults.give_up(injection)
            and not self._waiting_faults.waits_for_events
        ):
            return True
        if key in self._starts_in_progress:
            await self._starts_in_progress[key].wait()
        return key in self._missed_faults

    async def _start(self, injector: FaultInjector, injection: Injection) -> Sequence[Proof]:
        key = injection.fault, injection.id
        self._missed_faults.discard(key)
        start_ended = self._starts_in_progress[key] = asyncio.Event()
        try:
            if "at" in injection.parameters:
                return await self._start_at_trigger(injector, injection)
            if self._follows_leader:
                await follow_leader(self._run, injection)
            return await self._inject(injector, injection)
        finally:
            self._starts_in_progress.pop(key, None)
            start_ended.set()

    async def _start_at_trigger(
        self, injector: FaultInjector, injection: Injection
    ) -> Sequence[Proof]:
        kills = isinstance(injector, Kill) and injector.kind in (Kill.kind, PowerLoss.kind)
        key, waiting = (injection.fault, injection.id), self._waiting_faults
        affects_call = injection.fault in CALL_FAULTS
        try:
            node = await waiting.wait_for(
                injection, kills=kills, is_instant=injector.is_instant or affects_call
            )
            if node is None:
                self._missed_faults.add(key)
                return [missed(injection)]
            self._strike_count += "event" in injection.parameters
            hold = waiting.hold(injection)
            if hold and affects_call:
                self._started[key] = injection
                return await strike_call(injection, hold, self._run.election_s)
            injector.aim(injection, node)
            proofs = await self._inject(injector, injection)
            if hold and injector.kind is Fault.PAUSE and node in injection.targets:
                hold.extend(WITHIN_S_MAX)
                self._paused_calls[key] = hold
        finally:
            is_exact = await waiting.release(injection, keeps_hold=key in self._paused_calls)
        if kills and node in injection.targets and not is_exact:
            call = "the call continued" if hold else "the disk call returned"
            observed = f"{call} before the node was killed"
            return [*proofs, Proof(target=node, effective=False, observed=observed)]
        return proofs

    async def _inject(self, injector: FaultInjector, injection: Injection) -> Sequence[Proof]:
        await self._context.system.resolve(self._run, injection)
        since_event, strike_count = self._context.ledger.event_count, self._strike_count
        proofs = await self._call(injector, "start", injection)
        self._started[injection.fault, injection.id] = injection
        if self._strike_count == strike_count and "event" not in injection.parameters:
            return proofs
        return [self._masked_since(proof, injection, since_event) for proof in proofs]

    async def _call(
        self, injector: FaultInjector, method: str, injection: Injection
    ) -> Sequence[Proof]:
        may_probe = not isinstance(injector, Kill) and not injector.needs_client_proxy
        with self._waiting_faults.probing() if may_probe else nullcontext():
            return await checked_call(injector, method, injection)

    def _masked_since(self, proof: Proof, injection: Injection, since_event: int) -> Proof:
        """Mask a failed proof if another fault took its node down while it was being observed."""
        cause = self._context.ledger.disturbance(
            proof.target.split("->"), HOLDS, since_event=since_event, except_id=injection.id
        )
        if proof.effective is not False or cause is None:
            return proof
        return msgspec.structs.replace(proof, effective=None, masked=cause)

    async def play(self, program: SequenceProgram, controls: Controls) -> None:
        """Play fault sequences, whose operations the driver passes back to ``invoke``."""
        injectors = {name: type(each) for name, each in self._injectors.items()}
        faults = SequenceFaults(
            self._context,
            injectors,
            controls,
            self._waiting_faults.give_up,
            program.minority_kinds,
        )
        try:
            await Player(program, faults, controls).play()
        finally:
            self.end_waits()

    def end_waits(self) -> None:
        """Stop waiting for events, because the main phase has ended, possibly early."""
        if self._waiting_faults.waits_for_events:
            self._waiting_faults.give_up_all()

    async def teardown(self) -> None:
        """Heal everything, even if some steps fail, and then raise the first error."""
        self._waiting_faults.give_up_all()
        self._started.clear()
        while self._paused_calls:
            self._paused_calls.popitem()[1].end()
        failures = [*await self._context.ledger.heal()]
        for heal in (*(each.heal for each in self._injectors.values()), self._restore_testbed):
            try:
                await heal()
            except Exception as exc:  # noqa: BLE001  # the other faults must still be healed
                failures.append(exc)
        if failures:
            raise failures[0]

    async def _restore_testbed(self) -> None:
        """Heal all links, restart all nodes and reset all clocks, regardless of the ledger."""
        testbed = self._run.testbed
        await heal_and_restart(testbed, testbed.time_ns())
        await gather_in_order([self._correct_clock(name) for name in testbed.nodes])

    async def _correct_clock(self, node: str) -> None:
        """Reset a clock. A jump is a one-shot fault with no stop, so its offset persists."""
        # A dead node restarts with correct clocks
        with suppress(ConnectionError, TimeoutError):
            await self._run.testbed.clock.reset(node)


def injection_of(op: Op) -> Injection:
    """Return the injection that an operation starts or stops, or raise HarnessError."""
    value = op.value if isinstance(op.value, Mapping) else {}
    verb, _, fault = op.f.partition("-")
    if verb not in ("start", "stop") or not fault:
        raise HarnessError(
            f"invalid fault operation {op.f!r}: its name must have the form start-<fault> or "
            "stop-<fault>"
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
    run: RunContext,
    faults: FaultSet,
    waiting: TriggerPointOptions = TriggerPointOptions(),  # noqa: B008 - frozen
    minority_kinds: frozenset[Fault] = frozenset(),
    program: SequenceProgram | None = None,
    *,
    awaits_restarts: bool = False,
) -> Sequence[FaultPackage]:
    """Return one package that schedules the ``--nemesis`` faults and can inject all ``faults``."""
    context, options = FaultContext(run, faults.system), RotationOptions.of(run.spec)
    injectors = faults.injectors
    nemesis = FaultNemesis(
        context,
        injectors,
        counts_disk_calls=waiting.needs_disk,
        watches_calls=waiting.needs_calls,
        awaited_kinds=minority_kinds & STOPPING_FAULTS if awaits_restarts else frozenset(),
    )
    nemeses = {name: context.instance(faults.nemeses[name]) for name in run.spec.nemesis}
    within_s = _WITHIN_T * run.election_s
    if waiting.are_events:
        within_s = max(_EVENT_WITHIN_I * run.interval_s, _EVENT_WITHIN_T * run.election_s)
        within_s = min(within_s, WITHIN_S_MAX)
    waiting = msgspec.structs.replace(waiting, within_s=within_s)
    overrides = msgspec.structs.replace(
        Overrides.from_options(run.spec.options, waiting), minority_kinds=minority_kinds
    )
    times_ns = int(run.interval_s * 1e9), run.testbed.time_ns()
    random = run.random.child("rotation")
    schedule: Generator
    if program is not None:
        schedule = DONE
    elif options.rotation == "chains":
        schedule = chain_schedule(
            nemeses, *times_ns, random, overrides=overrides, nodes=run.spec.nodes
        )
    else:
        schedule = random_schedule(
            nemeses, *times_ns, random, kind=options.rotation or "turns", overrides=overrides
        )
    slow_starts = frozenset(
        f"start-{name}" for name, each in injectors.items() if each.slowness
    )
    background_starts = frozenset(
        f"start-{name}" for name, each in injectors.items() if each.runs_in_background
    )
    scheduled_ids = frozenset(map(scheduled_id, run.spec.schedule))

    def runs_concurrently(op: Op) -> bool:
        """Whether other faults may start while this one waits for its trigger point or effect.

        With ``rotation=turns``, a random fault that waits for its effect blocks the others, because
        the quiet period begins only when it ends.
        """
        if not op.f.startswith("start-") or not isinstance(op.value, Mapping):
            return False
        if "at" in op.value.get("parameters", {}) or op.f in background_starts:
            return True
        return op.f in slow_starts and (options.in_waves or op.value.get("id") in scheduled_ids)

    package = FaultPackage(
        name=",".join(nemeses) or "none",
        faults=run.faults & {kind for each in nemeses.values() for kind in each.kinds},
        nemesis=nemesis,
        generator=schedule,
        final_generator=One(HEAL_ALL, process=NEMESIS),
        legend={name: each.legend for name, each in injectors.items() if each.legend},
        waits=runs_concurrently,
        end_waits=nemesis.end_waits,
        director=None if program is None else partial(nemesis.play, program),
    )
    return (package,)
