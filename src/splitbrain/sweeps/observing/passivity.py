"""Checks that passive services make calls only while they handle a request. It does no I/O.

Checks do not wait for the background work of a passive service. If the declaration is wrong, they
may pass too early, so a call that refutes it makes the verdict unknown.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from splitbrain.nemesis.triggers.call_actions import ERROR_FAULTS
from splitbrain.nemesis.triggers.call_points import BEFORE, Name
from splitbrain.results.text import and_list
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.calls import OUTAGES, Observed
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.remarks import Reason, Remark

_UNDELIVERED: Final = (
    "dropped-request",
    "partition",
    *OUTAGES,
    *(fault for fault, error in ERROR_FAULTS.items() if error.side == BEFORE),
)
"""The faults whose call never reaches its callee."""


class Passivity:
    """The passive programs during one attempt.

    Attributes:
        nodes: those that certainly work only while a request to them is pending. A node is removed
            if a caller stops waiting for it, because the end of that work cannot be seen.
        violations: the calls that they have made by themselves.
    """

    def __init__(self, application: SweptApplication, traffic: AttemptTraffic) -> None:
        self._traffic = traffic
        self.nodes = {
            node
            for node in application.programs
            if traffic.service_of[node] in application.passive
        }
        self.violations: set[Name] = set()

    def observe_request(self, call: Observed) -> None:
        """Examine a call by a program that has finished starting."""
        if call.node not in self.nodes or call.is_excluded:
            return
        if call.is_file and not call.may_write:
            return
        if not any(pending.target == call.node for pending in self._traffic.pending.values()):
            self.violations.add(call.name)
            self.nodes.remove(call.node)

    def observe_abandonment(self, call: Observed) -> None:
        if call.fault not in _UNDELIVERED:
            self.nodes.discard(call.target)


def violation_gap(names: Collection[Name]) -> Reason:
    name = min(names)
    return Reason(
        "unchecked",
        f"{name.caller} is declared passive, but made the call {name} while it was not handling a "
        "request",
        f"remove the declaration that {name.caller} is passive",
    )


def assumption(services: Collection[str]) -> Remark:
    summary = f"{and_list(sorted(services))} (passive) can work only while handling a request"
    return Remark(
        Label.ASSUMED, f"{summary}, so the sweep did not wait for later calls", summary
    )
