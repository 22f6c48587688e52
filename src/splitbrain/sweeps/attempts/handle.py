"""``Sweep``, the object through which a test acts on the application and checks it."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import linecache
import re
import reprlib
import string
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, TypeVar

from splitbrain.checkers.runs.attempts import ACT, CHECK
from splitbrain.errors import CannotError, RequestError
from splitbrain.history.op import OpType
from splitbrain.substrates.sandbox.inside import mark_thread
from splitbrain.sweeps.assertions import assertion_in, is_assertion
from splitbrain.sweeps.attempts.attempt import SweepAttempt
from splitbrain.sweeps.attempts.deadline import AttemptEnded
from splitbrain.sweeps.attempts.horizon import PendingCheck
from splitbrain.sweeps.attempts.loop import BackgroundLoop
from splitbrain.sweeps.calls import WARM_UP, Control

T = TypeVar("T")


@dataclass(frozen=True)
class Outcome:
    """The result of an action.

    Attributes:
        ok: whether the action returned. If it raised an exception, it may or may not have taken
            effect.
        value: what it returned.
        error: what it raised.
        double: in a double submission, whether each of the two returned. The other attributes then
            describe one that did, if there is one.
    """

    ok: bool
    value: Any = field(default=None, repr=False)
    error: BaseException | None = field(default=None, repr=False)
    double: tuple[bool, ...] = field(default=(), repr=False)

    def __bool__(self) -> bool:
        return self.ok


class _ReplayedOutcome(Outcome):
    """An outcome from an attempt without faults. It notes whether the test has used its value."""

    def __init__(self, outcome: Outcome, on_use: Callable[[], None]) -> None:
        vars(self).update(vars(outcome), _on_use=on_use)

    def __getattribute__(self, name: str) -> Any:
        if name == "value":
            vars(self)["_on_use"]()
        return super().__getattribute__(name)


Outcomes = Mapping[tuple[int, str], Outcome]
"""By the number of the call of ``act`` or ``race``, and the letter of a racing action."""


def failure_of(error: BaseException) -> tuple[OpType, str]:
    """Return the type and the text with which the history records an exception of a check."""
    assertion = assertion_in(error)
    if assertion is None:
        return "info", _describe(error)
    text = str(assertion).strip()
    if text not in ("", "assert False") or assertion.__traceback__ is None:
        return "fail", text or "AssertionError"
    # pytest does not show the values in a conditional expression, nor in a helper module.
    *_, (frame, number) = traceback.walk_tb(assertion.__traceback__)
    line = linecache.getline(frame.f_code.co_filename, number).strip()
    names = [name for name in dict.fromkeys(re.findall(r"\w+", line)) if name in frame.f_locals]
    values = [f"  where {name} = {reprlib.repr(frame.f_locals[name])}" for name in names]
    return "fail", "\n".join([line or "AssertionError", *values])


def _describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}".removesuffix(": ")


class Sweep:
    """The pytest fixture ``sweep``, in a test with the marker ``@pytest.mark.sweep(STACK)``.

    The test runs once for each attempt, with new fixtures and a newly started application. See
    docs/guides/sweeps.md.
    """

    def __init__(
        self, attempt: SweepAttempt, loop: BackgroundLoop, usual: Outcomes | None = None
    ) -> None:
        self._usual = usual or {}
        """The outcomes without faults, which a control reports instead of the real ones."""
        self._outcomes: dict[tuple[int, str], Outcome] = {}
        self._attempt = attempt
        self._loop = loop
        self._checks: dict[int, Callable[[], Any]] = {}
        """Those that have passed since the latest action, by their numbers."""
        self._reported: BaseException | None = None
        """The exception of a check that is already in the history."""
        self._around_check: Callable[[], AbstractContextManager[object]] = nullcontext
        """Encloses each try of a check. The pytest plugin makes it raise soft failures."""

    def url(self, service: str) -> str:
        """Return the URL of a service such as ``web``, or of one of its nodes such as ``web-2``.

        Calls to it get faults only while ``act`` or ``race`` is running. The parts of a URL have the
        names of the stack's placeholders, such as ``db.port``. In a stack, ``web.data`` returns the
        path of that command's data directory.
        """
        return self._attempt.application.value(service)

    def act(self, action: Callable[[], Any]) -> Outcome:
        """Perform a user's action, and return an object with ``ok``, ``value`` and ``error``.

        After a fault, an exception only makes ``ok`` false, which means that the outcome is unknown.
        Without a fault, the exception is raised. The method returns when no fault is active.
        After a server's restart, an action that has failed without any effect is repeated.
        """
        __tracebackhide__ = True
        _require_functions("act", action)
        attempt = self._attempt
        is_warmed = attempt.schedule.control == WARM_UP
        if is_warmed:
            self._act(action)
            self._loop.run(attempt.quiet.await_quiet(PendingCheck(time.monotonic())))
        attempt.actions.append("act")
        self._checks.clear()
        if attempt.schedule.control == Control("double", len(attempt.actions)):
            both = self._race([action, action])
            preferred = both[::-1] if attempt.request.reports_second else both
            return replace(max(preferred, key=bool), double=tuple(map(bool, both)))
        outcome = self._act(action)
        if is_warmed:
            self._reported = AttemptEnded("the check does not apply to two submissions")
            raise self._reported
        if outcome.error is not None and not (
            attempt.faults.struck or attempt.schedule.control
        ):
            raise outcome.error
        return outcome

    def _act(self, action: Callable[[], Any]) -> Outcome:
        __tracebackhide__ = True
        self._loop.run(self._attempt.begin_action())
        outcome = self._perform(action, "")
        self._loop.run(self._attempt.end_action())
        return outcome

    def race(self, *actions: Callable[[], Any]) -> list[Outcome]:
        """Perform actions concurrently, in another order of their calls in each attempt.

        Each action runs in its own thread. The results are those of ``act``. An exception is raised
        only if every action raises one, although they ran one after the other without faults.
        """
        __tracebackhide__ = True
        _require_functions("race", *actions)
        if not 2 <= len(actions) <= len(string.ascii_uppercase):
            raise RequestError(f"race takes 2 to 26 functions, not {len(actions)}")
        attempt = self._attempt
        attempt.actions.append("race")
        self._checks.clear()
        results = self._race(actions)
        _, order, control = attempt.schedule
        if not (any(results) or attempt.faults.struck or order or control):
            raise results[0].error or AssertionError
        return results

    def _race(self, actions: Sequence[Callable[[], Any]]) -> list[Outcome]:
        __tracebackhide__ = True
        attempt = self._attempt
        outcomes = dict[str, Outcome]()

        def perform(letter: str, action: Callable[[], Any]) -> None:
            mark_thread(is_own=False)  # the sweep's loop has started this thread
            try:
                outcomes[letter] = self._perform(action, letter)
            except BaseException as error:  # noqa: BLE001 - such as SystemExit, in this thread
                outcomes[letter] = Outcome(False, error=error)
            self._loop.call_soon(race.finish, letter)

        threads = {
            letter: threading.Thread(target=perform, args=(letter, action), daemon=True)
            for letter, action in zip(string.ascii_uppercase, actions, strict=False)
        }
        race = attempt.router.new_race(threads, len(attempt.actions))
        self._loop.run(attempt.begin_action())
        self._loop.run(attempt.router.run_race(race))
        self._loop.run(attempt.end_action())
        return [outcomes[letter] for letter in threads]

    def eventually(self, check: Callable[[], T]) -> T:
        """Require that a check passes once the faults have ended and the application is quiet.

        The check is repeated until then, and its own calls get no faults. It fails by raising
        ``AssertionError``, or by returning a false value other than None. Use the method as a
        decorator to check immediately. If a fault may have left work pending, the test's last checks
        must still pass after the application's timers have fired.
        """
        __tracebackhide__ = True
        _require_functions("eventually", check)
        attempt = self._attempt
        wait = PendingCheck(time.monotonic())
        name = _name_of(check, "the check")
        self._record(0, "invoke", CHECK, {"name": name})
        number, passed = attempt.traffic.stage, Outcome(True)
        while True:
            self._loop.run(attempt.quiet.await_quiet(wait))
            tried, outcome = check, _call(partial(self._try, check))
            if outcome.ok:
                passed = outcome
                tried, outcome = self._try_earlier_checks(wait) or (tried, outcome)
            error = outcome.error
            wait.error = "" if error is None else _describe(error).partition("\n")[0]
            wait.has_raised = error is not None and not is_assertion(error)
            if self._loop.run(attempt.quiet.is_decided(wait)):
                break
        value = {"name": name, "waited_s": attempt.quiet.waited_s(wait)}
        if wait.is_accepted or error is None:
            self._checks[number] = check
            self._record(0, "ok", CHECK, value)
            return passed.value  # type: ignore[no-any-return]
        kind, text = failure_of(error)
        value["name"] = _name_of(tried, "the check")
        if wait.passed_s:
            value["late_s"] = round(max(0, wait.resumed_s - attempt.faults.healed_s), 1)
        self._record(0, kind, CHECK, value, text)
        self._reported = error
        raise error

    def _try_earlier_checks(
        self, wait: PendingCheck
    ) -> tuple[Callable[[], Any], Outcome] | None:
        """Return one that late damage has broken. The long recording selects those that last."""
        __tracebackhide__ = True
        attempt = self._attempt
        lasting = attempt.traffic.habits.timing.lasting_checks
        if wait.passed_s:
            for number in sorted(lasting & self._checks.keys()):
                outcome = _call(partial(self._try, self._checks[number]))
                if not outcome.ok:
                    return self._checks[number], outcome
        elif attempt.is_long_recording and attempt.horizon.is_last_check():
            for number, check in self._checks.items():
                if _call(partial(self._try, check)).ok:
                    lasting.add(number)
        return None

    def _try(self, check: Callable[[], Any]) -> Any:
        """Call a check. One that returns a false condition instead of asserting must not pass."""
        __tracebackhide__ = True
        with self._around_check():
            value = _completed(check())
        if value is not None and not value:
            raise AssertionError(f"the check returned {reprlib.repr(value)}")
        return value

    def _perform(self, action: Callable[[], Any], actor: str) -> Outcome:
        __tracebackhide__ = True
        process = next(self._attempt.history.processes)
        value = {"name": _name_of(action, "the action")}
        if actor:
            value["actor"] = actor
        self._record(process, "invoke", ACT, value)
        key = len(self._attempt.actions), actor
        outcome = self._outcomes[key] = self._call_action(action, self._usual.get(key))
        error = "" if outcome.error is None else _describe(outcome.error)
        self._record(process, "ok" if outcome.ok else "info", ACT, value, error)
        return outcome

    def _call_action(self, action: Callable[[], Any], usual: Outcome | None) -> Outcome:
        """Cause the damage of a control, and hide it from the test."""
        __tracebackhide__ = True
        control, number = self._attempt.schedule.control, len(self._attempt.actions)
        if control in (None, WARM_UP) or usual is None:
            return self._call_until_recovered(action)
        usual = _ReplayedOutcome(usual, self._note_replayed_value)
        if control == Control("skip", number):
            return usual
        outcome = _call(action)
        if control == Control("repeat", number):
            _call(action)
        return usual if control and control.kind == "lose" and not outcome.ok else outcome

    def _call_until_recovered(self, action: Callable[[], Any]) -> Outcome:
        __tracebackhide__ = True
        outcome = _call(action)
        has_restart = bool(self._attempt.faults.servers.restarted)
        while (
            has_restart and not outcome.ok and self._loop.run(self._attempt.may_repeat_action())
        ):
            outcome = _call(action)
        return outcome

    @property
    def _has_unready_program(self) -> bool:
        """Whether a fault during the startup may be the reason why a fixture has failed."""
        return bool(self._attempt.faults.struck and self._attempt.programs.starting)

    def _note_replayed_value(self) -> None:
        self._attempt.has_used_replayed_value = True

    def _record(self, process: int, kind: OpType, f: str, value: Any, error: str = "") -> None:
        self._loop.call_soon(self._attempt.history.record, process, kind, f, value, error)

    def _record_failure(self, error: BaseException) -> None:
        """Record an exception from outside the test's body, and wait until it is in the history."""
        kind, text = failure_of(error)

        async def record() -> None:
            self._attempt.history.record_failure("the teardown", kind, text)

        if error is not self._reported:
            self._loop.run(record())


def _require_functions(method: str, *values: object) -> None:
    for value in values:
        if not callable(value):
            raise RequestError(
                f"{method} takes a function, not a {type(value).__name__}. Write "
                f"sweep.{method}(lambda: ...)"
            )


def _name_of(function: object, default: str) -> str:
    name = getattr(function, "__name__", default)
    return default if name.startswith("<") else name  # as in <lambda>


def _call(function: Callable[[], Any]) -> Outcome:
    __tracebackhide__ = True
    try:
        return Outcome(True, _completed(function()))
    except BaseException as error:
        is_own = isinstance(error, RequestError | CannotError)  # such as an unknown service
        is_exit = type(error).__module__ == "_pytest.outcomes" and not is_assertion(error)
        if (isinstance(error, Exception) or is_assertion(error)) and not (is_own or is_exit):
            return Outcome(False, error=error)
        raise


def _completed(value: Any) -> Any:
    """Await the result of an ``async def``, in a thread because the test may have its own loop."""
    if not inspect.isawaitable(value):
        return value
    result = Future[Any]()

    async def wait(awaitable: Awaitable[Any]) -> Any:
        return await awaitable

    def complete() -> None:
        try:
            result.set_result(asyncio.run(wait(value)))
        except BaseException as error:  # noqa: BLE001 - raised again in the test's thread
            result.set_exception(error)

    # The thread is never joined, so that a time limit or Ctrl-C ends the wait.
    context = contextvars.copy_context()
    threading.Thread(target=context.run, args=[complete], daemon=True).start()
    return result.result()
