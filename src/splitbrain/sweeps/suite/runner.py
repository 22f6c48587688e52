"""Runs one test of a suite as an attempt, with at most one fault."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.tools.procfs import LABEL
from splitbrain.sweeps.applications.application import Bypass
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.calls import NO_FAULTS, Observed
from splitbrain.sweeps.observing.exclusions import Exclusions
from splitbrain.sweeps.observing.traffic import Habits
from splitbrain.sweeps.parallel.copies import CopyCommand
from splitbrain.sweeps.searching.executor import Assignment, Executor
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.states.changes import StateChange
from splitbrain.sweeps.suite.messages import (
    Caller,
    Collection,
    Ending,
    Order,
    Reaction,
    verb_of,
)
from splitbrain.sweeps.suite.migration import failure_with_log, redirect
from splitbrain.sweeps.suite.plan import Job, Place, command_of
from splitbrain.sweeps.suite.process import LOG, TEARDOWN_S, ProcessEnded, TestProcess
from splitbrain.sweeps.suite.servers import SuiteServers

_FIXTURES_S: Final = 300.0
"""The time limit of the collection, and of each setup. It may include a database's migrations."""
_NO_REACTION: Final = Reaction()
_UNPREPARED: Final = Ending("unprepared")


class OutOfTime(Exception):
    """The time limit of the whole suite has passed."""


@dataclass
class Trial:
    """One execution of a test.

    Attributes:
        calls: those of its body, which took ``seconds``. A recording has the caller of each.
        began_ns: the monotonic time from which the times of those calls count.
        struck: the call that got the fault.
        is_traced: whether an exception from that call would have been observed.
        change: what the body has done to the data, if that was read.
    """

    ending: Ending = _UNPREPARED
    seconds: float = 0.0
    calls: list[tuple[Observed, Caller | None]] = field(default_factory=list)
    began_ns: int = 0
    struck: Observed | None = None
    reaction: Reaction = _NO_REACTION
    is_traced: bool = False
    change: StateChange | None = None

    @property
    def is_repeated_by_driver(self) -> bool:
        """Whether a request ran twice, although the project's code has not handled any error."""
        is_lost = self.struck is not None and self.struck.fault == "lost-reply"
        if not is_lost or self.ending.outcome == "hung":
            return False
        if self.reaction.has_returned_to_driver:  # as in a callback of redis-py's transaction()
            return True
        return self.is_traced and self.is_repeated and not self.reaction.has_reached_project

    @property
    def is_repeated(self) -> bool:
        """Whether the request that got the fault was sent again, before the test had its response."""
        struck = self.struck
        if struck is None:
            return False
        responded_ns = self.reaction.responded_ns
        end_ns = responded_ns - self.began_ns if responded_ns else math.inf
        return any(
            struck.sent_ns < call.sent_ns < end_ns
            and (call.name, call.request_digests) == (struck.name, struck.request_digests)
            for call, _ in self.calls
        )


class SuiteRunner:
    """Starts a new session, with empty servers, whenever the previous one has ended.

    Args:
        deadline_s: the monotonic time after which each method raises OutOfTime.

    Attributes:
        has_faults: whether a fault may have damaged the session or its data.
    """

    def __init__(self, servers: SuiteServers, command: CopyCommand, deadline_s: float) -> None:
        self._servers = servers
        self._command = command
        self._deadline_s = deadline_s
        self._executor = Executor(servers, SweepSettings())
        self._process: TestProcess | None = None
        self._collection = Collection({}, {})
        self._first_tests: list[str] = []
        self._sandbox = inside.current()
        self._is_idle = True
        self._needs_fixtures = False
        self.has_faults = False

    def open(self, directory: Path) -> Collection:
        """Start the servers and the first session. ``close`` must follow, even after an error."""
        self._directory = directory
        self._sandbox.layers.keep()
        self._executor.open(directory)
        self._start()
        self._first_tests = list(self._collection.tests)
        return self._collection

    def close(self) -> None:
        try:
            self.end_session()
        finally:
            self._executor.close()

    def outside(self) -> set[Bypass]:
        """Return all that the tests have sent to the outside, or that the sandbox has refused."""
        return self._executor.events.outside()

    def renew_fixtures(self) -> None:
        """Give the next attempt new fixtures of all scopes, but keep the process and the data."""
        self._needs_fixtures = True

    def end_session(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            process.close(is_idle=self._is_idle)
            self._sandbox.layers.reset()
        self._servers.needs_reset = True
        self.has_faults = False

    def _start(self) -> TestProcess:
        servers = self._servers
        variables = {**servers.environment(), LABEL: self._executor.label}
        redirect(servers.redirections)
        self._process = TestProcess(self._command, variables, self._directory)
        self._is_idle = False
        try:
            self._collection = self._receive(_FIXTURES_S)
        except (ProcessEnded, TimeoutError) as error:
            problem = str(error) or f"pytest was still collecting after {_FIXTURES_S:g} s"
            log = self._directory / LOG
            raise failure_with_log(f"no test could run: {problem}", log) from None
        self._is_idle = True
        return self._process

    def _receive(self, limit_s: float) -> Any:
        assert self._process is not None
        left_s = self._deadline_s - time.monotonic()
        try:
            return self._process.receive(min(limit_s, left_s))
        except TimeoutError:
            if left_s < limit_s:
                raise OutOfTime from None
            raise

    def record(self, test: str, limit_s: float) -> Trial:
        """Run a test without a fault, and find the caller of each call."""
        callers: dict[Observed, Caller | None] = {}

        def locate(call: Observed) -> str:
            callers[call] = self._caller_of(call)
            return ""

        trial = self._run(Order(test, "function"), locate, limit_s, compares=False)
        trial.calls = [(call, callers.get(call)) for call, _ in trial.calls]
        return trial

    def attempt(
        self, test: str, job: Job | None, ordinal: int, limit_s: float, *, compares: bool
    ) -> Trial:
        """Run a test, and inject the job's fault at the call with that ordinal at its place."""
        remaining, is_traced = ordinal, False

        def choose(call: Observed) -> str:
            nonlocal remaining, is_traced
            if job is None or command_of(call) != job.target.place.command:
                return ""
            caller = self._caller_of(call)
            if caller and caller.gets_faults:
                remaining -= Place.of(call, caller.site) == job.target.place
                is_traced = caller.is_traced
            if remaining or self._process is None:
                return ""
            self._process.announce_fault()
            return job.fault

        order = Order(test, "session" if self._needs_fixtures else "class")
        self._needs_fixtures = False
        trial = self._run(order, choose, limit_s, compares=compares)
        trial.is_traced = is_traced
        return trial

    def _caller_of(self, call: Observed) -> Caller | None:
        """The sender of a message without a reply does not wait, so its line is unknown."""
        if self._process is None or not call.has_reply:
            return None
        caller = self._process.caller(verb_of(call.name.signature))
        return caller if caller and caller.likelihood.may_wait else None

    def _run(
        self, order: Order, choose: Callable[[Observed], str], limit_s: float, *, compares: bool
    ) -> Trial:
        if time.monotonic() > self._deadline_s:
            raise OutOfTime
        request = NextAttempt(NO_FAULTS, "sweep", choose_fault=choose, compares=compares)
        sweep = self._executor.begin(Assignment(request, Habits(Exclusions(())), {}, False))
        process = self._process or self._start()
        events = self._executor.events
        events.outside()
        earlier_refusals = events.refusals
        trial = Trial()
        self._is_idle = False
        process.send(order._replace(test=self._current_id(order.test)))
        try:
            message = self._receive(_FIXTURES_S)
            if not isinstance(message, Ending):
                sweep.act(lambda: self._await_body(process, trial, limit_s))
        except (ProcessEnded, TimeoutError) as error:
            message = Ending("unprepared", str(error) or "its setup did not end")
        else:
            self._is_idle = isinstance(message, Ending)
        self._executor.end(None)
        trial.calls = [(call, None) for call in self._executor.calls]
        trial.began_ns = self._executor.began_ns
        trial.struck = next((call for call in self._executor.calls if call.fault), None)
        trial.change = self._executor.change
        self.has_faults |= trial.struck is not None
        if isinstance(message, Ending):
            trial.ending = message
        elif trial.ending.outcome == "unprepared":
            trial.ending = self._await_teardown(process)
        events.outside()
        if events.refusals > earlier_refusals:  # that may be the cause of any result
            trial.ending = Ending("unprepared", "a refusal by the sandbox")
        if not self._is_idle:
            self.end_session()
        self._executor.stop()
        return trial

    def _current_id(self, test: str) -> str:
        """A test with random parameters has another ID in each session, but the same position."""
        tests = self._collection.tests
        if test in tests or len(tests) != len(self._first_tests):
            return test
        other = list(tests)[self._first_tests.index(test)]
        is_same_function = other.partition("[")[0] == test.partition("[")[0]
        return other if is_same_function else test

    def _await_body(self, process: TestProcess, trial: Trial, limit_s: float) -> None:
        """Set the trial's ending if the body does not return."""
        began_s = time.monotonic()
        process.send(None)
        try:
            self._receive(limit_s)
        except ProcessEnded as error:
            trial.ending = Ending("failed", str(error))
        except TimeoutError:
            caller = process.caller()
            where = f", at {caller.site}" if caller else ""
            trial.ending = Ending("hung", f"it was still running after {limit_s:.0f} s{where}")
        trial.seconds = time.monotonic() - began_s
        trial.reaction = process.reaction()

    def _await_teardown(self, process: TestProcess) -> Ending:
        process.send(None)
        try:
            ending: Ending = self._receive(TEARDOWN_S)
        except (ProcessEnded, TimeoutError) as error:
            return Ending("unprepared", str(error) or "its teardown did not end")
        self._is_idle = True
        return ending
