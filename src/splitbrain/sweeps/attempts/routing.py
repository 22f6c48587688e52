"""Routes each call that the proxy reports to a fault, a control's loss or a race, or releases it."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from threading import Thread

from splitbrain.nemesis.triggers.call_points import BEFORE, CallPoint
from splitbrain.substrates.proxy import CONNECT, HeldCall
from splitbrain.sweeps.applications.actions import ActionCommands
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.faults import AttemptFaults
from splitbrain.sweeps.attempts.programs import Programs
from splitbrain.sweeps.attempts.race import Race
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.calls import (
    CLIENT,
    FAULT_SIDES,
    FILES,
    OVERTAKE,
    SERVER_FAULTS,
    FaultStep,
    Observed,
    RaceChoice,
)
from splitbrain.sweeps.observing.passivity import Passivity
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.observing.triggers import Triggers


class CallRouter:
    """Selects the calls that the proxy holds in one attempt, and decides what happens to each.

    Args:
        recovery_s: how long a control loses the retries of a write while an action is running.

    Attributes:
        lost: the first of the requests that a control loses.
        race: the race that is running.
        choices: the steps of all races so far.
        is_closed: whether the attempt is over, so that calls are released without being recorded.
    """

    def __init__(
        self,
        request: NextAttempt,
        application: SweptApplication,
        traffic: AttemptTraffic,
        programs: Programs,
        faults: AttemptFaults,
        *,
        triggers: Triggers,
        passivity: Passivity,
        commands: ActionCommands,
        recovery_s: float,
    ) -> None:
        self._request = request
        self._application = application
        self._traffic = traffic
        self._programs = programs
        self._faults = faults
        self._triggers = triggers
        self._passivity = passivity
        self._commands = commands
        self._recovery_s = recovery_s
        control = request.schedule.control
        self.lost = control.point if control else None
        self.race: Race | None = None
        self.choices: list[RaceChoice] = []
        self.is_closed = False
        self._is_ready = False
        self._was_blocked = False
        self._first_loss_s = 0.0
        self._chosen: tuple[Observed, str] | None = None
        self._misplaced: list[FaultStep] = []

    async def open(self) -> None:
        """Begin to receive calls, and hold those of the startup that get faults."""
        application, habits = self._application, self._traffic.habits
        await application.proxies.catch_up()  # earlier calls belong to the previous attempt
        self._choose_tracing()
        steps = [step for step in self._request.schedule.steps if step.point.is_startup]
        self._triggers.update(steps, may_act=False)
        await application.proxies.watch(
            list(application.links),
            self._on_call,
            connections=bool(application.programs),
            catalog=habits.catalog,
            random_names=habits.random_names,
        )

    def end_startup(self) -> None:
        self._is_ready = True
        self._triggers.update((), may_act=False)

    def close(self) -> None:
        self.is_closed = True
        self._traffic.end_long_wait()
        self._triggers.update((), may_act=False)

    def update_triggers(self, *, may_act: bool) -> None:
        """Hold the calls of the test that a waiting fault, a loss or a race may need."""
        faults = self._faults
        steps = [step for step in faults.waiting if not step.point.is_startup]
        is_choosing = self._request.choose_fault is not None and not faults.struck
        holds_all = self.race is not None or (is_choosing and may_act)
        self._triggers.update(steps, may_act=may_act, holds_all=holds_all, lost=self.lost)

    def new_race(self, threads: dict[str, Thread], action: int) -> Race:
        """Return the race for the action with this number."""
        application, traffic = self._application, self._traffic
        _, order, control = self._request.schedule
        if control is None or control.kind != "double":
            return Race(application, traffic, threads, order, self.choices)
        if control.action != action:  # the order belongs to the double submission
            return Race(application, traffic, threads, "", [])
        return Race(application, traffic, threads, order, self.choices, orders_files=True)

    async def run_race(self, race: Race) -> None:
        self.race = race
        try:
            self.update_triggers(may_act=False)
            await self._application.proxies.catch_up()
            await race.run()
        finally:
            self.race = None

    @property
    def obstacle(self) -> str:
        """Why a kind of fault at a server may be unable to give a result in this test, or ""."""
        faults = self._faults
        if faults.redeliveries.obstacle:
            return faults.redeliveries.obstacle
        if faults.servers.has_ended_own_connection:
            return "the test needs its own connection; open one in each action and check"
        waiting = {step.fault for step in faults.waiting}
        if self._was_blocked and waiting & {*SERVER_FAULTS, OVERTAKE}:
            return "the test keeps Python's global interpreter lock; act in a subprocess"
        return ""

    def misses(self) -> Iterator[str]:
        """Describe each part of the schedule that has not happened."""
        faults, order = self._faults, self._request.schedule.order
        has_lost_hold = self._application.proxies.has_lost_hold
        if has_lost_hold or (self._was_blocked and (faults.waiting or order)):
            yield (
                "a call could not be held for a kill, a pause or a race, because the test kept "
                "Python's global interpreter lock; perform the action in a subprocess"
            )
        for step in (*faults.waiting, *self._misplaced):
            yield f"the fault {step.fault} found no call at {step.point}"
        if faults.redeliveries.is_dormant:
            yield "the test ended before the old message was to arrive again"
        if not "".join(choice.chosen for choice in self.choices).startswith(order):
            yield f"the race did not follow the order {order}, because its calls vary"

    def _choose_tracing(self) -> None:
        """Trace an attempt without tracers only while a fault waits for a change to a file."""
        is_traced = self._request.is_traced
        names = (step.point.name for step in self._faults.waiting)
        writers = {name.caller for name in names if name.callee == FILES}
        self._application.trace(is_enabled=is_traced or bool(writers))
        self._commands.is_tracing = is_traced or CLIENT in writers

    def _on_call(self, held: HeldCall) -> None:
        proxies = self._application.proxies
        caller, _ = self._application.links[held.link]
        is_late_connection = held.signature == CONNECT and caller not in self._traffic.starting
        if self.is_closed or is_late_connection:
            proxies.release(held)
            return
        call, points = self._traffic.observe(held)
        self._observe_passivity(held, call)
        self._triggers.compare(held, points)
        is_held = proxies.keep(held)
        if held.state == "held" and not is_held:
            self._was_blocked = True
            points = []
        if is_held and points and self._request.choose_fault:
            self._choose_fault(self._request.choose_fault, call, points[0])
        proceed = partial(self._proceed, held, call, points)
        is_ordered = is_held or held.side == "abandoned"
        if self.race is not None and is_ordered and not call.is_observer:
            self.race.hold(held.side, call, proceed)
        else:
            proceed()

    def _observe_passivity(self, held: HeldCall, call: Observed) -> None:
        if held.side == "abandoned":
            self._passivity.observe_abandonment(call)
        elif held.side == "request":
            is_starting = not self._is_ready or call.node in self._programs.starting
            may_be_reconnecting = call.name.callee == self._faults.servers.restarted
            if not (is_starting or may_be_reconnecting):
                self._passivity.observe_request(call)

    def _choose_fault(
        self, choose: Callable[[Observed], str], call: Observed, point: CallPoint
    ) -> None:
        """Add the step for a chosen call, once that has reached the side of its fault."""
        if self._chosen is None and point.side == BEFORE and (fault := choose(call)):
            self._chosen = call, fault
        if self._chosen is not None:
            chosen, fault = self._chosen
            if call is chosen and point.side == FAULT_SIDES[fault]:
                self._faults.waiting.append(FaultStep(fault, point))

    def _proceed(self, held: HeldCall, call: Observed, points: Sequence[CallPoint]) -> None:
        """Drop a call, pass it to its fault, or release it."""
        if held.side == "request" and call.actor:
            call.sent_ns = self._traffic.time_ns()
        if self._is_lost(points):
            self._application.proxies.drop(held)
            return
        step = self._faults.step_at(points)
        if step is None:
            step = self._triggers.struck_step(held, self._faults.waiting)
            if step is not None:  # a check's call in another thread can shift the count
                self._misplaced.append(step)
        if step is None or held.state == "forwarded":
            self._application.proxies.release(held)
            return
        self._traffic.has_fault = True
        self._faults.strike(step, held, call)
        self._choose_tracing()
        if not step.point.is_startup:
            self.update_triggers(may_act=bool(self._traffic.actions))

    def _is_lost(self, points: Sequence[CallPoint]) -> bool:
        """Whether a control loses a call. It also loses all retries, unless an action insists."""
        lost = self.lost
        if lost is None or not any(
            point._replace(occurrence=lost.occurrence) == lost
            for point in points
            if point.occurrence >= lost.occurrence
        ):
            return False
        self._first_loss_s = self._first_loss_s or time.monotonic()
        is_overdue = time.monotonic() > self._first_loss_s + self._recovery_s
        return not (self._traffic.actions and is_overdue)
