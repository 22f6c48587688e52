"""Keeps the proxy informed of the calls that an attempt's faults and races wait for.

During an action, every call counts, so the proxy can count them and strike by itself. That works
even if the test's client keeps Python's global interpreter lock. At other times, a call counts only
if no check has caused it. The proxy then holds each candidate, and ``AttemptTraffic`` numbers it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final

from msgspec.structs import replace

from splitbrain.nemesis.triggers.call_actions import action_of
from splitbrain.nemesis.triggers.call_points import PROXY_SIDES, CallPoint
from splitbrain.substrates.proxy import Action, HeldCall, Trigger
from splitbrain.substrates.proxy.files import BUSY
from splitbrain.substrates.proxy.protocols.base import LOST_ACK
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.calls import (
    CLIENT,
    OUTAGES,
    OVERTAKE,
    PROCESS_FAULTS,
    REDELIVERY,
    SERVER_FAULTS,
    SQLITE_BUSY,
    STORAGE_FAULTS,
    WEBHOOK_REDELIVERY,
    FaultStep,
)
from splitbrain.sweeps.observing.idle import IdleCalls
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.settings import PATIENCE, SweepSettings

_ALL_ID: Final = 0
_LOSS_ID: Final = -1
_INJECTED_BY_SWEEP: Final = PROCESS_FAULTS | STORAGE_FAULTS | SERVER_FAULTS | {OVERTAKE}
UNTIL_RELEASE_S: Final = 1e9


class Triggers:
    """The triggers of one attempt. Each has the position of its step as its ID, counted from 1."""

    def __init__(
        self,
        steps: Sequence[FaultStep],
        application: SweptApplication,
        traffic: AttemptTraffic,
        idle: IdleCalls,
        settings: SweepSettings,
    ) -> None:
        self._steps = dict(enumerate(steps, 1))
        self._application = application
        self._traffic = traffic
        self._idle = idle
        self._settings = settings
        self._uncounted = Counter[int]()

    def update(
        self,
        steps: Collection[FaultStep],
        *,
        may_act: bool,
        holds_all: bool = False,
        lost: CallPoint | None = None,
    ) -> None:
        """Wait for these steps only. ``may_act`` lets the proxy inject their faults by itself.

        All requests with the name of ``lost`` are held.
        """
        triggers = [
            self._trigger(trigger_id, step, may_act=may_act and not holds_all)
            for trigger_id, step in self._steps.items()
            if step in steps and not step.is_between_actions
        ]
        if holds_all:
            triggers.append(Trigger(id=_ALL_ID, links=frozenset(self._application.links)))
        if lost is not None:
            caller, callee, signature = lost.name
            links = frozenset(self.links(caller, callee))
            triggers.append(
                Trigger(id=_LOSS_ID, links=links, side="request", signature=signature)
            )
        self._application.proxies.set_triggers(triggers)

    def compare(self, held: HeldCall, points: Collection[CallPoint]) -> None:
        """Note the triggers that have counted a call which ``AttemptTraffic`` has not counted."""
        counted = {point._replace(occurrence=0) for point in points}
        for trigger_id in self._steps.keys() & held.triggers:
            if self._steps[trigger_id].point._replace(occurrence=0) not in counted:
                self._uncounted[trigger_id] += 1

    def struck_step(self, held: HeldCall, waiting: Collection[FaultStep]) -> FaultStep | None:
        """Return the step whose fault the proxy has injected at a call by itself."""
        if held.state != "struck":
            return None
        steps = (self._steps.get(trigger_id) for trigger_id in held.triggers)
        return next((step for step in steps if step in waiting), None)

    def action(self, step: FaultStep) -> Action:
        """Return the action of a fault that affects no process."""
        name, stall_s = step.point.name, self._settings.short_stall_s
        if step.fault == WEBHOOK_REDELIVERY:
            return Action(ending="copy")
        if step.fault == REDELIVERY:
            return Action(ending="error", error=LOST_ACK)
        if step.fault == SQLITE_BUSY:
            return Action(
                ending="error", error=f"{BUSY} {stall_s} {self._settings.longest_lock_s}"
            )
        links = self.links(name.caller, name.callee)
        if step.fault in OUTAGES:  # the test may be unable to end its own
            limit_s = PATIENCE * self._settings.period_s
            return action_of(
                "partition", limit_s if name.caller == CLIENT else UNTIL_RELEASE_S, links
            )
        action = action_of(step.fault, stall_s, links)
        if step.fault == "read-only":  # the test's checks and fixtures may need its connection
            return replace(action, is_lasting=name.caller != CLIENT)
        return action

    def _trigger(self, trigger_id: int, step: FaultStep, *, may_act: bool) -> Trigger:
        point = step.point
        is_network_fault = step.fault not in _INJECTED_BY_SWEEP
        return Trigger(
            id=trigger_id,
            links=frozenset(self.links(point.name.caller, point.name.callee)),
            side=PROXY_SIDES[point.side],
            signature=point.name.signature,
            outcome=point.outcome,
            unlike=self._idle.likeness(point.name, point.outcome) if point.skips_idle else None,
            earlier_calls=frozenset(
                number for number, call in self._traffic.pending.items() if call.is_observer
            ),
            first=point.occurrence + self._uncounted[trigger_id],
            action=self.action(step) if may_act and is_network_fault else None,
            is_at_lock=step.fault == SQLITE_BUSY,
        )

    def links(self, caller: str, callee: str) -> tuple[str, ...]:
        """Return the names of the proxy's links from one service to another."""
        services = self._traffic.service_of
        return tuple(
            link
            for link, (node, target) in self._application.links.items()
            if (services[node], services[target]) == (caller, callee)
        )
