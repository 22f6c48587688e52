"""Faults that wait for a *trigger point*, which is a rare state of the protocol.

Some bugs require a fault within a window of a millisecond, for example during a leader transfer or
a membership change. A fault with the parameter ``at`` waits until a simulated node reaches one of
the named trigger points (see ``splitbrain list trigger-points``). It is then injected on that node,
before the messages that the node has just sent are delivered:

    {"time_ns":3000000000,"f":"start-power","parameters":{"at":"vote-granted"},"id":"p1"}

The completion records the trigger point (``at``), the node (``node``) and the time (``struck_ns``),
so a replay injects the fault on the same node at the same time. If no trigger point is reached
within ``within_s``, or before the fault is stopped, nothing is injected and the proof records the
miss.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

from splitbrain.checkers.bands import NO_TRIGGER
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.system import System
from splitbrain.contracts.test import RunContext
from splitbrain.contracts.testbed import Substrate
from splitbrain.env.coverage import CoveragePoint


class TriggerOptions(Options, owner="nemesis"):
    moments: float = option(
        0,
        "Fraction of random faults whose injection is postponed until a node reaches a "
        "trigger point, which is a rare state of the protocol (simulation only).",
        between=(0, 1),
    )
    at: tuple[str, ...] | None = option(
        None,
        "Comma-separated list of the trigger points (rare protocol states) that random "
        "faults wait for when the trigger-points option is above 0. See splitbrain list "
        "trigger-points for the names. By default, a few trigger points are chosen at random "
        "for each fault.",
    )


OPTIONS = TriggerOptions.declarations()

WITHIN_T = 10.0
"""The default wait for a trigger point, in election timeouts."""

TRIGGER_PARAMETERS = frozenset({"at", "node", "within_s", "struck_ns", "proof"})
"""The parameters of triggered faults. ``proof`` disables probes, which would take too long."""

WaitForTrigger = Callable[[Collection[str], Collection[str]], Awaitable[tuple[str, str]]]
"""A method of simulated testbeds that waits until a node reaches a trigger point.

It takes the trigger points and the nodes to watch (empty for all), and returns the trigger point
and the node. Requests to nodes at that instant take no time.
"""


def names_of(at: Any) -> tuple[str, ...]:
    """Return the trigger points in the ``at`` parameter, which is one name or a list.

    >>> names_of("elected"), names_of(["elected"])
    (('elected',), ('elected',))
    """
    return (at,) if isinstance(at, str) else tuple(at)


def trigger_point_names(places: Mapping[str, CoveragePoint]) -> tuple[str, ...]:
    """Return the names of the coverage points that are also trigger points."""
    return tuple(name for name, place in places.items() if place.moment)


def supports_trigger_points(system: System, substrate: Substrate) -> bool:
    """Whether this system's faults can wait for trigger points on this substrate."""
    return bool(trigger_point_names(system.places)) and getattr(substrate, "has_moments", False)


class WaitingFaults:
    """The faults of a run that are waiting for a trigger point."""

    def __init__(self, run: RunContext) -> None:
        self._run = run
        self._end_ns = run.testbed.time_ns() + round(run.spec.time_limit_s * 1e9)
        self._timeouts: dict[tuple[str, str], asyncio.Timeout] = {}

    async def wait_for(self, injection: Injection) -> str | None:
        """Wait for a trigger point, record it in the parameters, and return its node or None."""
        run, parameters = self._run, injection.parameters
        moment: WaitForTrigger | None = getattr(run.testbed, "moment", None)
        if moment is None:  # only in a dry run; real runs are rejected earlier
            return None
        node = parameters.get("node")
        within_s = float(parameters.get("within_s", WITHIN_T * run.election_s))
        remaining_s = (self._end_ns - run.testbed.time_ns()) / 1e9
        try:
            async with asyncio.timeout(max(0.0, min(within_s, remaining_s))) as timeout:
                self._timeouts[injection.fault, injection.id] = timeout
                name, node = await moment(names_of(parameters["at"]), (node,) if node else ())
        except TimeoutError:
            return None
        finally:
            self._timeouts.pop((injection.fault, injection.id), None)
        parameters.update(at=name, node=node, struck_ns=run.testbed.time_ns())
        return node

    def give_up(self, injection: Injection) -> bool:
        """Cancel the wait of a fault that is being stopped, and return whether it was waiting."""
        timeout = self._timeouts.get((injection.fault, injection.id))
        if timeout is not None and not timeout.expired():
            timeout.reschedule(0)
        return timeout is not None

    def give_up_all(self) -> None:
        for timeout in self._timeouts.values():
            if not timeout.expired():
                timeout.reschedule(0)


def missed(injection: Injection) -> Proof:
    """Mark a fault whose trigger point was never reached, and return its proof."""
    injection.targets = ()
    injection.parameters["struck_ns"] = None
    names = ", ".join(names_of(injection.parameters["at"]))
    return Proof(
        target="cluster", masked=NO_TRIGGER, observed=f"no node reached {names} in time"
    )
