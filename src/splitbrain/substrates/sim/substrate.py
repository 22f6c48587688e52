"""The ``sim`` substrate, which runs everything deterministically in one process on virtual time.

    substrate = SimSubstrate()
    result = substrate.run(main)        # main opens a testbed with substrate.open(run)

A run is a pure function of its spec, provided that plugins use only the random streams and clocks
that they are given. They must not depend on id(), hash order or the machine's clock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TypeVar, final

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import DoctorRow, HasTriggerPoints
from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import HarnessError
from splitbrain.substrates.sim.knobs import Knobs
from splitbrain.substrates.sim.loop import SimLoop
from splitbrain.substrates.sim.node import LIMITS_UNSUPPORTED
from splitbrain.substrates.sim.python.support import why_unsupported
from splitbrain.substrates.sim.testbed import SimTestbed

T = TypeVar("T")

_HOUR_NS = 3_600_000_000_000


@final
class SimSubstrate(HasTriggerPoints):
    """Runs nodes in one process on a virtual clock. The seed determines the whole run."""

    name = "sim"
    missing: Mapping[Fault, str] = dict.fromkeys((Fault.CPU, Fault.OOM), LIMITS_UNSUPPORTED)
    supports: frozenset[Fault] = frozenset(Fault) - missing.keys()
    has_moments = True

    @property
    def availability_note(self) -> str:
        problem = why_unsupported()
        return f"minitikv, but not Python programs: {problem}" if problem else ""

    def doctor_rows(self) -> Sequence[DoctorRow]:
        problem = why_unsupported()
        return [
            ("Python programs", "no", problem) if problem else ("Python programs", "yes", "")
        ]

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return an empty mapping, because no option rules out a fault."""
        return {}

    def run(self, main: Callable[[], Awaitable[T]]) -> T:
        """Run ``main`` to completion on a new virtual-time loop."""
        return SimLoop().run(main)  # type: ignore[abstract] # the rest are set dynamically

    async def open(self, run: RunInfo) -> SimTestbed:
        """Create the testbed. Knobs that no option sets are derived from the seed.

        The simulation is aborted once virtual time exceeds ten times the time limit plus one hour.
        """
        loop = asyncio.get_running_loop()
        if not isinstance(loop, SimLoop):
            raise HarnessError(
                "a simulated testbed must be opened inside SimSubstrate.run, which provides "
                "its event loop"
            )
        random = run.random.child("substrate")
        knobs = Knobs.draw(random, run.spec.options)
        if knobs.order == "shuffled":
            loop.shuffle = random.stream("order")
        loop.horizon_ns = loop.now_ns + round(run.spec.time_limit_s * 10e9) + _HOUR_NS
        if run.python_programs:
            from splitbrain.substrates.sim.python.testbed import PythonTestbed  # slow to import

            return PythonTestbed(loop, run, knobs)
        return SimTestbed(loop, run, knobs)
