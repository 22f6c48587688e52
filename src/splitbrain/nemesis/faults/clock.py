"""Clock faults: the wall clock jumps or strobes, or both clocks drift.

Each fault reads the node's clock before and after the change (see ``nemesis.clock_gauges``). Drift is
measured over a period long enough to make response times negligible.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, ClassVar

from splitbrain.contracts.fault import Fault, Injection, Limit, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import ClockReading
from splitbrain.env.random import Stream
from splitbrain.env.skewed_clock import RATE_MIN
from splitbrain.nemesis.base import FaultInjector, gather_in_order
from splitbrain.nemesis.clock_gauges import UNREADABLE, Gauge, Purpose, gauges, program_clocks
from splitbrain.nemesis.ledger import Harm

_ROLES = ("one", "minority", "majority", "all", "leader")
_DRIFT_MAX = 0.1
_DRIFT_SAMPLE_S = 0.5
_DRIFT_SAMPLES_MAX = 8
_STROBE_SAMPLES = 16
_STROBE_PERIODS = 3.0
_TOLERANCE_MS = 5.0
_PRECISION = 8
"""A gauge is used only if the expected change is this many times larger than its error."""
_READ_ATTEMPTS = 3
_CENTURY_MS = 3.2e12
_SERVER_DELTA_MS = 10_000.0
"""The smallest random change if only the time that a server reports can confirm it."""


class DriftOptions(Options, owner="nemesis"):
    drift: float | None = option(
        None,
        "Maximum amount by which the clock fault makes a clock run fast or slow, as a "
        "fraction of its normal speed (0.1 means 10%). The default is the largest drift that "
        "the system claims to tolerate.",
        between=(0.001, 0.9),
    )


def beyond_size(
    spec: TestSpec, requested_kinds: Iterable[Fault], model: Mapping[Fault, Limit]
) -> frozenset[Fault]:
    """Return the requested faults whose magnitude exceeds the fault model.

    Only clock drift has such a limit. Its magnitude is set by the ``drift`` option for random
    faults, and by the ``rate`` parameter for scheduled ones.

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
        rates.append(DriftOptions.of(spec).drift or 0.0)
    is_beyond = any(abs(rate) > size for rate in rates)
    return frozenset({Fault.CLOCK_DRIFT} if is_beyond else ())


def _is_precise(reading: ClockReading | str, expected_ms: float) -> bool:
    return not isinstance(reading, str) and reading.error_ns / 1e6 * _PRECISION <= expected_ms


class _ClockFault(FaultInjector):
    """Changes the targets' clocks, and reads them before and after the change."""

    is_instant = True
    parameter_ranges: ClassVar[Mapping[str, tuple[float, float]]] = {
        "delta_ms": (-_CENTURY_MS, _CENTURY_MS),
        "period_ms": (0.001, _CENTURY_MS),
        "rate": (RATE_MIN, 1000),
    }
    optional_parameters = ()
    recorded_parameters = ("survives_restart",)

    _purpose: Purpose = "step"

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        raise NotImplementedError

    async def _apply(self, sizes: Mapping[str, Any], name: str) -> None:
        raise NotImplementedError

    def _expected_ms(self, sizes: Mapping[str, Any]) -> float:
        """Return the size of the change that the proof must detect."""
        return abs(float(sizes["delta_ms"]))

    async def _prove(
        self, sizes: Mapping[str, Any], name: str, gauge: Gauge, before: ClockReading
    ) -> Proof:
        raise NotImplementedError

    def draw(self, stream: Stream) -> Injection:
        role, sizes = stream.choice(_ROLES), self._draw_sizes(stream)
        readers = (program_clocks(self.run, name) for name in self.run.spec.nodes)
        if "delta_ms" in sizes and any(each and not each.is_observable for each in readers):
            sizes["delta_ms"] += math.copysign(_SERVER_DELTA_MS, sizes["delta_ms"])
        return Injection(self.name, (role,), sizes)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        names = await self.resolve_targets(injection)
        if any(program_clocks(self.run, name) for name in names):
            injection.parameters["survives_restart"] = True
        if not self.one_shot:
            repeat = partial(self._apply, injection.parameters)
            undo = partial(self._correct_clocks, names)
            self.record(injection, nodes=names, undo=undo, start_data=repeat)
        return await gather_in_order([self._start_on_node(name, injection) for name in names])

    async def _start_on_node(self, name: str, injection: Injection) -> Proof:
        sizes = injection.parameters
        readings = await self._read_before(name, self._expected_ms(sizes))
        if isinstance(problem := readings[0][1], str) and not program_clocks(self.run, name):
            return self.proof(name, None, problem)
        try:
            await self._apply(sizes, name)
        except (ConnectionError, TimeoutError) as error:
            return self.proof(name, None, f"the node's clock could not be set: {error}")
        if not self._expected_ms(sizes) and program_clocks(self.run, name):
            return self.proof(name, False, "the requested change is zero")
        for gauge, before in readings:  # until one is conclusive
            if isinstance(before, str):
                proof = self.proof(name, None, before)
            elif before.bypass:
                proof = self.proof(name, False, before.bypass)
            else:
                masked = self._masked_proof(name, gauge.rivals, injection.id)
                proof = masked or await self._prove(sizes, name, gauge, before)
            if proof.effective is not None:
                break
        return proof

    async def _read_before(
        self, name: str, expected_ms: float
    ) -> list[tuple[Gauge, ClockReading | str]]:
        """Read all gauges, and return those that work, or else the last one with its problem."""
        available = gauges(self.run, name, self._purpose)
        if program_clocks(self.run, name) and self.down(name):
            return [(available[-1], UNREADABLE)]
        readings = [(gauge, await gauge.read()) for gauge in available]
        return [each for each in readings if _is_precise(each[1], expected_ms)] or readings[-1:]

    async def _read_precisely(self, gauge: Gauge, expected_ms: float) -> ClockReading | str:
        """Read a gauge, and try again if a slow response makes the reading useless."""
        for _ in range(_READ_ATTEMPTS):
            reading = await gauge.read()
            if isinstance(reading, str) or _is_precise(reading, expected_ms):
                return reading
        return "the server responded too slowly to measure its clock"

    def _masked_proof(self, name: str, harm: Harm, except_id: str = "") -> Proof | None:
        """Return a masked proof if another fault with this harm affects the node's clock."""
        if other := self.ledger.disturbance((name,), harm, except_id=except_id):
            return Proof(
                target=name,
                masked=other,
                observed=f"the clock was affected by the {other} fault",
            )
        return None

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Reset the targets' clocks, and verify that they are correct."""
        await self.undo(injection)
        return await gather_in_order(
            [self._correction_proof(name) for name in injection.targets]
        )

    async def _correction_proof(self, name: str) -> Proof:
        if masked := self._masked_proof(name, Harm.WALL_CLOCK | Harm.SPEED):
            return masked
        (gauge,) = gauges(self.run, name, "offset")
        reading = await gauge.read()
        if isinstance(reading, str):
            return self.proof(name, None, reading)
        offset_ms = reading.offset_ns / 1e6
        is_correct = abs(offset_ms) <= _TOLERANCE_MS + reading.error_ns / 1e6
        return self.proof(name, is_correct, f"{gauge.clock} is off by {offset_ms:.1f} ms")

    async def _correct_clocks(self, names: tuple[str, ...]) -> None:
        await gather_in_order([self._correct_clock(name) for name in names])

    async def _correct_clock(self, name: str) -> None:
        """Reset the node's clocks, and then reapply its other active clock faults."""
        try:
            await self.run.testbed.clock.reset(name)
            for fault in (ClockStrobe.name, ClockDrift.name):
                for entry in self.ledger.active_entries(fault):
                    if name in entry.nodes:
                        await entry.start_data(name)
        except TimeoutError:  # the node is paused
            self.ledger.heal_later(name, partial(self._correct_clock, name))
        except ConnectionError:
            return  # a dead node restarts with correct clocks


class ClockJump(_ClockFault):
    """Moves the wall clock of each target node forward or backward by ``delta_ms`` milliseconds.

    To confirm that the fault took effect, splitbrain reads the node's wall clock before and after
    the jump. A jump is not undone after a set time. The wall clock stays wrong until the node's
    clocks are reset, which happens at the latest when all faults are healed near the end of the test.
    """

    name = "clock-jump"
    description = "Moves the wall clock of some nodes forward or backward."
    legend = "wall clock jumped"
    wording = FaultWording(
        "clock jump",
        (
            "the clock of {node} jumped {jump}",
            "the clocks of {nodes} jumped {jump}",
            "a clock jumped",
        ),
    )
    one_shot = True
    kind = Fault.CLOCK_JUMP
    required_parameters = ("delta_ms",)

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        """Draw a jump of 11 ms to 288 s, forward or backward."""
        return {"delta_ms": round(stream.choice((-1, 1)) * 1.5 ** stream.uniform(6, 31), 3)}

    async def _apply(self, sizes: Mapping[str, Any], name: str) -> None:
        await self.run.testbed.clock.jump(name, float(sizes["delta_ms"]))

    async def _prove(
        self, sizes: Mapping[str, Any], name: str, gauge: Gauge, before: ClockReading
    ) -> Proof:
        delta_ms = float(sizes["delta_ms"])
        after = await self._read_precisely(gauge, abs(delta_ms))
        if isinstance(after, str) or before.started != after.started:
            return self.proof(name, None, after if isinstance(after, str) else UNREADABLE)
        if after.bypass:
            return self.proof(name, False, after.bypass)
        moved_ms = after.offset_ns / 1e6 - before.offset_ns / 1e6
        tolerance_ms = min(max(_TOLERANCE_MS, abs(delta_ms) * 0.2), abs(delta_ms) * 0.5)
        error_ms = (before.error_ns + after.error_ns) / 1e6
        effective = abs(moved_ms - delta_ms) <= max(tolerance_ms, error_ms)
        return self.proof(name, effective, f"{gauge.clock} moved by {moved_ms:.1f} ms")


class ClockStrobe(_ClockFault):
    """Shifts each target node's wall clock by ``delta_ms`` and back again, every ``period_ms``.

    To confirm that the fault took effect, splitbrain reads the node's clock repeatedly, and checks
    that it sees both shifted and unshifted times. When the fault ends, the node's clocks are reset.
    """

    name = "clock-strobe"
    description = "Makes the wall clock of some nodes oscillate between two offsets."
    legend = "wall clock strobes"
    wording = FaultWording(
        "clock strobe",
        (
            "the clock of {node} jumped back and forth",
            "the clocks of {nodes} jumped back and forth",
        ),
    )
    kind = Fault.CLOCK_STROBE
    required_parameters = ("delta_ms", "period_ms")
    harm = Harm.WALL_CLOCK

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        return {
            "delta_ms": round(2 ** stream.uniform(2, 18), 3),
            "period_ms": round(2 ** stream.uniform(3, 10), 3),
        }

    async def _apply(self, sizes: Mapping[str, Any], name: str) -> None:
        await self.run.testbed.clock.strobe(
            name, float(sizes["delta_ms"]), float(sizes["period_ms"])
        )

    async def _prove(
        self, sizes: Mapping[str, Any], name: str, gauge: Gauge, before: ClockReading
    ) -> Proof:
        """Sample the clock for three periods, or until both offsets have been observed."""
        delta_ms, period_ms = abs(float(sizes["delta_ms"])), float(sizes["period_ms"])
        offsets_ms: list[float] = []
        pause_s = max(_STROBE_PERIODS * period_ms / _STROBE_SAMPLES, 3.0) / 1000
        spread_ms = 0.0
        for _ in range(_STROBE_SAMPLES + 1):
            reading = await gauge.read()
            if isinstance(reading, str) and program_clocks(self.run, name):
                break  # each further attempt could take seconds
            if not isinstance(reading, str) and _is_precise(reading, delta_ms):
                offsets_ms.append(reading.offset_ns / 1e6)
                spread_ms = max(offsets_ms) - min(offsets_ms)
            if spread_ms >= delta_ms * 0.5 and len(offsets_ms) > 1:
                break
            await asyncio.sleep(pause_s)
        if len(offsets_ms) < 2:
            return self.proof(name, None, UNREADABLE)
        observed_text = (
            f"{gauge.clock} jumped back and forth by {spread_ms:.1f} ms"
            if program_clocks(self.run, name)
            else f"the wall clock offset varied by {spread_ms:.1f} ms"
        )
        if spread_ms >= delta_ms * 0.5:
            return self.proof(name, True, observed_text)
        has_enough_samples = len(offsets_ms) >= _STROBE_SAMPLES // 2
        return self.proof(name, False if has_enough_samples else None, observed_text)


class ClockDrift(_ClockFault):
    """Makes the clocks of each target node run at (1 + ``rate``) times their normal speed.

    The fault affects both the wall clock and the monotonic clock. To confirm that the fault took
    effect, splitbrain compares the speed of the node's clock with a clock that the fault does not
    affect. When the fault ends, the node's clocks are reset.
    """

    name = "clock-drift"
    description = "Makes the clocks of some nodes run too fast or too slow."
    legend = "clocks drift"
    wording = FaultWording(
        "clock drift",
        (
            "the clock of {node} ran at the wrong speed",
            "the clocks of {nodes} ran at the wrong speed",
        ),
    )
    kind = Fault.CLOCK_DRIFT
    required_parameters = ("rate",)
    options_type = DriftOptions
    harm = Harm.SPEED
    _purpose = "speed"

    options: DriftOptions

    def _draw_sizes(self, stream: Stream) -> dict[str, Any]:
        """Draw a rate between half of the limit and the limit, fast or slow."""
        tolerated = self.run.limits.get(Fault.CLOCK_DRIFT, Limit()).size
        limit = self.options.drift or (_DRIFT_MAX if tolerated is None else tolerated)
        return {"rate": round(stream.choice((-1, 1)) * stream.uniform(limit / 2, limit), 4)}

    async def _apply(self, sizes: Mapping[str, Any], name: str) -> None:
        await self.run.testbed.clock.drift(name, float(sizes["rate"]))

    def _expected_ms(self, sizes: Mapping[str, Any]) -> float:
        return abs(float(sizes["rate"])) * _DRIFT_SAMPLE_S * _DRIFT_SAMPLES_MAX / 2 * 1000

    async def _prove(
        self, sizes: Mapping[str, Any], name: str, gauge: Gauge, before: ClockReading
    ) -> Proof:
        """Measure the clock's speed for half a second, or longer if the result is uncertain."""
        rate = float(sizes["rate"])
        first = await gauge.read()
        speed, uncertainty = 0.0, 1.0
        for _ in range(_DRIFT_SAMPLES_MAX):
            await asyncio.sleep(_DRIFT_SAMPLE_S)
            last = await gauge.read()
            if isinstance(first, str) or isinstance(last, str):
                return self.proof(name, None, UNREADABLE)
            if last.bypass:
                return self.proof(name, False, last.bypass)
            if first.started != last.started:
                return self.proof(
                    name,
                    None,
                    "the node restarted while the speed of its clock was being measured",
                )
            true_ns = max(1, last.at_ns - first.at_ns)
            speed = (last.offset_ns - first.offset_ns) / true_ns
            uncertainty = (first.error_ns + last.error_ns) / true_ns
            if uncertainty <= abs(rate) * 0.25:
                break
        observed_text = f"{gauge.clock} ran at {1 + speed:.3f} times the true speed"
        if uncertainty > abs(rate) * 0.25:
            return self.proof(name, None, f"{observed_text} (uncertainty {uncertainty:.3f})")
        return self.proof(name, abs(speed - rate) <= abs(rate) * 0.5, observed_text)


class Clock(FaultInjector):
    """Injects ``clock-jump``, ``clock-strobe`` or ``clock-drift``, chosen at random each time.

    To confirm that the fault took effect, splitbrain reads the clocks of the affected nodes. After
    ``clock-strobe`` or ``clock-drift``, the clocks are reset when the fault ends. After
    ``clock-jump``, a clock can stay wrong until all faults are healed near the end of the test.
    """

    name = "clock"
    description = "Makes the clocks of some nodes jump, oscillate or drift."
    wording = FaultWording(
        "clock fault", ("the clock of {node} was wrong", "the clocks of {nodes} were wrong")
    )
    members = (ClockJump, ClockStrobe, ClockDrift)


NEMESES = {fault.name: fault for fault in (Clock, *Clock.members)}
OPTIONS = DriftOptions.declarations()
