"""Clock faults: the wall clock jumps or strobes, or both clocks drift.

A jump or a strobe is proven by the difference between a node's wall clock and its monotonic clock.
Both are read at the same time, so neither a slow reply nor a drift looks like a jump.  A drift is
proven by comparing the node's monotonic clock with ours, long enough that a slow reply does not
matter.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from functools import partial

from splitbrain.contracts.fault import Fault, Limit, Proof
from splitbrain.contracts.option import Option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import World
from splitbrain.contracts.testbed import Observation
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import Act, Draft, Outcome, gather_in_order, resolve_targets
from splitbrain.nemesis.bundled import BundledFamily, Description
from splitbrain.nemesis.ledger import Harm, Ledger

OPTIONS: Mapping[str, Option] = {
    "drift": Option(
        words="clock: largest drift, as a share of the true speed (default: what the system tolerates)",
        between=(0.001, 0.9),
    )
}

_ROLES = ("one", "minority", "majority", "all", "leader")
_DRIFT_MAX = 0.1
_DRIFT_SAMPLE_S = 0.5
_DRIFT_SAMPLES_MAX = 8
_STROBE_SAMPLES = 16
_STROBE_PERIODS = 3.0
_TOLERANCE_MS = 5.0


def _wall_offset_ms(observation: Observation) -> float | None:
    """How far the node's wall clock is ahead of its monotonic clock, compared with our clocks."""
    if observation.wall_ns is None or observation.monotonic_ns is None:
        return None
    wall_ns = observation.wall_ns - observation.base_wall_ns
    monotonic_ns = observation.monotonic_ns - observation.base_ns
    return (wall_ns - monotonic_ns) / 1e6


def beyond_size(
    spec: TestSpec, requested_kinds: Iterable[Fault], model: Mapping[Fault, Limit]
) -> frozenset[Fault]:
    """The requested kinds whose size exceeds the fault model.  Only clock drifts have a size limit.

    The option ``drift`` sets the size of random faults, the parameter ``rate`` that of scheduled ones.

    >>> model = {Fault.CLOCK_DRIFT: Limit(size=0.1)}
    >>> spec = TestSpec(workload="register", options={"drift": 0.5})
    >>> sorted(beyond_size(spec, {Fault.CLOCK_DRIFT}, model)), sorted(beyond_size(spec, (), model))
    ([<Fault.CLOCK_DRIFT: 'clock-drift'>], [])
    """
    size = model.get(Fault.CLOCK_DRIFT, Limit()).size
    if size is None:
        return frozenset()
    rates = [
        float(fault.parameters.get("rate", 0.0))
        for fault in spec.schedule
        if fault.f == f"start-{Fault.CLOCK_DRIFT}"
    ]
    if Fault.CLOCK_DRIFT in requested_kinds:
        rates.append(float(spec.options.get("drift", 0.0)))
    is_beyond = any(abs(rate) > size for rate in rates)
    return frozenset({Fault.CLOCK_DRIFT} if is_beyond else ())


class ClockFamily(BundledFamily):
    """start-clock-jump (one-shot), start/stop-clock-strobe, start/stop-clock-drift."""

    described = (
        Description(
            "clock",
            "jumps, strobes and drift of clocks",
            members=("clock-jump", "clock-strobe", "clock-drift"),
            in_all=7,
        ),
        Description(
            "clock-jump",
            legend="wall clock jumped",
            once=True,
            is_instant=True,
            required_parameters=("delta_ms",),
        ),
        Description(
            "clock-strobe",
            legend="wall clock strobes",
            harm=Harm.WALL_CLOCK,
            is_instant=True,
            required_parameters=("delta_ms", "period_ms"),
        ),
        Description(
            "clock-drift",
            legend="clocks drift",
            harm=Harm.SPEED,
            is_instant=True,
            required_parameters=("rate",),
        ),
    )

    def __init__(self, world: World, ledger: Ledger | None = None) -> None:
        super().__init__(world, ledger)
        limit = world.limits.get(Fault.CLOCK_DRIFT, Limit())
        size = _DRIFT_MAX if limit.size is None else limit.size
        self._drift_max = float(world.spec.options.get("drift", size))

    def draft(self, name: str, stream: Stream) -> Draft:
        """Jumps from 11 ms to 288 s either way, in powers of 1.5; strobes; drifts up to the limit."""
        fault = stream.choice(self._drawable(name))
        target = (stream.choice(_ROLES),)
        if fault == "clock-jump":
            delta_ms = stream.choice((-1, 1)) * 1.5 ** stream.uniform(6, 31)
            parameters = {"delta_ms": round(delta_ms, 3)}
            return Draft(fault=fault, targets=target, parameters=parameters, lasting=False)
        if fault == "clock-strobe":
            parameters = {
                "delta_ms": round(2 ** stream.uniform(2, 18), 3),
                "period_ms": round(2 ** stream.uniform(3, 10), 3),
            }
            return Draft(fault=fault, targets=target, parameters=parameters)
        rate = stream.choice((-1, 1)) * stream.uniform(self._drift_max / 2, self._drift_max)
        return Draft(fault=fault, targets=target, parameters={"rate": round(rate, 4)})

    async def start(self, act: Act) -> Outcome:
        """Set the clocks, reading them before and after."""
        names = resolve_targets(self._world, act, await self._world.running.primaries())
        if act.fault != "clock-jump":  # a one-shot fault
            self._record_start(
                act, nodes=names, undo=partial(self._correct_clocks, names), start_data=act
            )
        proofs = await gather_in_order([self._start_on_node(name, act) for name in names])
        return names, act.parameters, proofs

    async def _start_on_node(self, name: str, act: Act) -> Proof:
        before = await self._read_clocks(name)
        if before[0].monotonic_ns is None:
            return self._masked(name, None, "its clock could not be read")
        try:
            await self._apply(name, act)
        except (ConnectionError, TimeoutError) as error:
            return self._masked(name, None, f"could not be asked: {error}")
        # An earlier fault of the same kind would have the same effect.
        rival_harm = Harm.SPEED if act.fault == "clock-drift" else Harm.WALL_CLOCK
        other_fault = self._ledger.disturbance((name,), rival_harm, except_id=act.id)
        if other_fault is not None:
            return Proof(
                target=name, masked=other_fault, observed=f"its clock was held by {other_fault}"
            )
        if act.fault == "clock-jump":
            return await self._jump_proof(name, before[0], float(act.parameters["delta_ms"]))
        if act.fault == "clock-strobe":
            delta_ms, period_ms = (act.parameters[key] for key in ("delta_ms", "period_ms"))
            return await self._strobe_proof(name, abs(float(delta_ms)), float(period_ms))
        return await self._drift_proof(name, float(act.parameters["rate"]))

    async def _apply(self, name: str, act: Act) -> None:
        clock = self._world.testbed.clock
        if act.fault == "clock-drift":
            await clock.drift(name, float(act.parameters["rate"]))
            return
        delta_ms = float(act.parameters["delta_ms"])
        if act.fault == "clock-jump":
            await clock.jump(name, delta_ms)
        else:
            await clock.strobe(name, delta_ms, float(act.parameters["period_ms"]))

    async def _read_clocks(self, name: str) -> tuple[Observation, float]:
        """An observation, and the error of its base clock in ns, which is half of its duration."""
        began_ns = self._world.testbed.time_ns()
        observation = await self._world.testbed.node(name).observe()
        return observation, (self._world.testbed.time_ns() - began_ns) / 2

    async def _jump_proof(self, name: str, before: Observation, delta_ms: float) -> Proof:
        after, _ = await self._read_clocks(name)
        old_offset_ms, new_offset_ms = _wall_offset_ms(before), _wall_offset_ms(after)
        if old_offset_ms is None or new_offset_ms is None or before.started != after.started:
            return self._masked(name, None, "its clock could not be read")
        moved_ms = new_offset_ms - old_offset_ms
        tolerance_ms = min(max(_TOLERANCE_MS, abs(delta_ms) * 0.2), abs(delta_ms) * 0.5)
        effective = abs(moved_ms - delta_ms) <= tolerance_ms
        return self._masked(name, effective, f"wall clock moved {moved_ms:.1f} ms")

    async def _strobe_proof(self, name: str, delta_ms: float, period_ms: float) -> Proof:
        """Read the clock for three periods, or until it was seen in both positions."""
        offsets_ms: list[float] = []
        pause_s = max(_STROBE_PERIODS * period_ms / _STROBE_SAMPLES, 3.0) / 1000
        spread_ms = 0.0
        for _ in range(_STROBE_SAMPLES + 1):
            observation, _ = await self._read_clocks(name)
            offset_ms = _wall_offset_ms(observation)
            if offset_ms is not None:
                offsets_ms.append(offset_ms)
                spread_ms = max(offsets_ms) - min(offsets_ms)
            if spread_ms >= delta_ms * 0.5 and len(offsets_ms) > 1:
                break
            await asyncio.sleep(pause_s)
        if len(offsets_ms) < 2:
            return self._masked(name, None, "its clock could not be read")
        words = f"wall clock seen {spread_ms:.1f} ms apart"
        if spread_ms >= delta_ms * 0.5:
            return self._masked(name, True, words)
        return self._masked(
            name, False if len(offsets_ms) >= _STROBE_SAMPLES // 2 else None, words
        )

    async def _drift_proof(self, name: str, rate: float) -> Proof:
        """Compare the clocks' speeds for half a second, or longer if the result is uncertain."""
        first, first_error_ns = await self._read_clocks(name)
        speed, uncertainty = 0.0, 1.0
        for _ in range(_DRIFT_SAMPLES_MAX):
            await asyncio.sleep(_DRIFT_SAMPLE_S)
            last, last_error_ns = await self._read_clocks(name)
            if first.monotonic_ns is None or last.monotonic_ns is None:
                return self._masked(name, None, "its clock could not be read")
            if first.started != last.started:
                return self._masked(name, None, "it was started anew")
            true_ns = max(1, last.base_ns - first.base_ns)
            speed = (last.monotonic_ns - first.monotonic_ns) / true_ns - 1
            uncertainty = (first_error_ns + last_error_ns) / true_ns
            if uncertainty <= abs(rate) * 0.25:
                break
        words = f"ran at {1 + speed:.3f} of true speed"
        if uncertainty > abs(rate) * 0.25:
            return self._masked(name, None, f"{words}, give or take {uncertainty:.3f}")
        return self._masked(name, abs(speed - rate) <= abs(rate) * 0.5, words)

    async def stop(self, act: Act) -> Outcome:
        """Correct the clocks of the targets, and check them."""
        await self._ledger.end(act.fault, act.id)
        proofs = await gather_in_order([self._correction_proof(name) for name in act.targets])
        return act.targets, act.parameters, proofs

    async def _correction_proof(self, name: str) -> Proof:
        other_fault = self._ledger.disturbance((name,), Harm.WALL_CLOCK | Harm.SPEED)
        if other_fault is not None:
            return Proof(
                target=name, masked=other_fault, observed=f"its clock was held by {other_fault}"
            )
        observation, error_ns = await self._read_clocks(name)
        if observation.wall_ns is None:
            return self._masked(name, None, "its clock could not be read")
        offset_ms = (observation.wall_ns - observation.base_wall_ns) / 1e6
        is_correct = abs(offset_ms) <= _TOLERANCE_MS + error_ns / 1e6
        return self._masked(name, is_correct, f"wall clock {offset_ms:.1f} ms off")

    async def _correct_clocks(self, names: tuple[str, ...]) -> None:
        await gather_in_order([self._correct_clock(name) for name in names])

    async def _correct_clock(self, name: str) -> None:
        """Correct the clocks, then repeat other clock faults that are still in force on this node."""
        try:
            await self._world.testbed.clock.reset(name)
            for fault in ("clock-strobe", "clock-drift"):
                for entry in self._ledger.active_entries(fault):
                    if name in entry.nodes:
                        await self._apply(name, entry.start_data)
        except TimeoutError:  # the node is paused
            self._ledger.heal_later(name, partial(self._correct_clock, name))
        except ConnectionError:
            return  # a dead node starts with correct clocks
