"""Faults that wait for a *moment*: a rare state of the protocol, in which they strike.

Some bugs need a fault within a millisecond: during a leader transfer, for example, or during a
change of members.  A fault with the parameter ``at`` waits until a simulated node reaches one of the
places that it names (``splitbrain list moments``), and strikes that node before the messages that it
has just sent arrive:

    {"time_ns":3000000000,"f":"start-power","parameters":{"at":"vote-granted"},"id":"p1"}

The completion contains the moment (``at``), the node (``node``) and the time (``struck_ns``), so a
replay strikes the same node at the same time.  If no moment comes within ``within_s``, or before the
stop of the fault, nothing happens, and the proof says so.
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
        "Share of random faults that wait for a trigger point, which is a rare state of the "
        "protocol, and strike there (simulation only).",
        between=(0, 1),
    )
    at: tuple[str, ...] | None = option(
        None,
        "Trigger points for which random faults wait, separated by commas (splitbrain list "
        "moments). By default each fault chooses a few at random.",
    )


OPTIONS = TriggerOptions.declarations()

WITHIN_T = 10.0
"""How many election timeouts a fault waits if it does not say how long."""

MOMENT_PARAMETERS = frozenset({"at", "node", "within_s", "struck_ns", "proof"})
"""Parameters that only such faults have; ``proof`` disables probes, for which there is no time."""

Moment = Callable[[Collection[str], Collection[str]], Awaitable[tuple[str, str]]]
"""A method of simulated testbeds: waits until a node (of the given ones, if there are any) reaches one
of the places, and returns the place and the node.  Requests to nodes at that instant take no time."""


def names_of(at: Any) -> tuple[str, ...]:
    """The places in the parameter ``at``: one name, or a list.

    >>> names_of("elected"), names_of(["elected"])
    (('elected',), ('elected',))
    """
    return (at,) if isinstance(at, str) else tuple(at)


def moments(places: Mapping[str, CoveragePoint]) -> tuple[str, ...]:
    """The names of the places at which a fault may strike."""
    return tuple(name for name, place in places.items() if place.moment)


def can_strike(system: System, substrate: Substrate) -> bool:
    """Whether faults of this system can wait for moments on this substrate."""
    return bool(moments(system.places)) and getattr(substrate, "has_moments", False)


class WaitingFaults:
    """The faults of a run that wait for their moment."""

    def __init__(self, world: RunContext) -> None:
        self._world = world
        self._end_ns = world.testbed.time_ns() + round(world.spec.time_limit_s * 1e9)
        self._timeouts: dict[tuple[str, str], asyncio.Timeout] = {}

    async def wait_for(self, injection: Injection) -> str | None:
        """Wait for the moment and add it to the parameters; returns its node, or None."""
        world, parameters = self._world, injection.parameters
        moment: Moment | None = getattr(world.testbed, "moment", None)
        if moment is None:  # in a rehearsal: a run refuses it before the start
            return None
        node = parameters.get("node")
        within_s = float(parameters.get("within_s", WITHIN_T * world.election_s))
        remaining_s = (self._end_ns - world.testbed.time_ns()) / 1e9
        try:
            async with asyncio.timeout(max(0.0, min(within_s, remaining_s))) as timeout:
                self._timeouts[injection.fault, injection.id] = timeout
                name, node = await moment(names_of(parameters["at"]), (node,) if node else ())
        except TimeoutError:
            return None
        finally:
            self._timeouts.pop((injection.fault, injection.id), None)
        parameters.update(at=name, node=node, struck_ns=world.testbed.time_ns())
        return node

    def give_up(self, injection: Injection) -> bool:
        """End the wait of a fault that is stopped; returns whether it was waiting."""
        timeout = self._timeouts.get((injection.fault, injection.id))
        if timeout is not None and not timeout.expired():
            timeout.reschedule(0)
        return timeout is not None

    def give_up_all(self) -> None:
        for timeout in self._timeouts.values():
            if not timeout.expired():
                timeout.reschedule(0)


def missed(injection: Injection) -> Proof:
    """Mark a fault whose moment never came, and return its proof."""
    injection.targets = ()
    injection.parameters["struck_ns"] = None
    names = ", ".join(names_of(injection.parameters["at"]))
    return Proof(
        target="cluster", masked=NO_TRIGGER, observed=f"no node came to {names} in time"
    )
