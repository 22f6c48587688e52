"""A test that consists of commands, for ``splitbrain sweep``."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from splitbrain.checkers.runs.node_crash import last_relevant_line
from splitbrain.errors import CannotError, RequestError
from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.child import describe_exit
from splitbrain.sweeps.applications.action_data import DATA
from splitbrain.sweeps.applications.probing import with_descendants
from splitbrain.sweeps.attempts.handle import Sweep
from splitbrain.sweeps.attempts.observer import DOUBLE_OUTCOME, OUTCOME, outcomes_text
from splitbrain.sweeps.calls import CLIENT, SQLITE_BUSY
from splitbrain.systems.stack.templates import expand, placeholders, words_of

PYTHON: Final = "python"
"""The placeholder for the interpreter that runs splitbrain."""
_TIMEOUT_S: Final = 120.0
_OUTPUT_LINES: Final = 5
_OUTPUT_BYTES: Final = 4096
_CANNOT_RUN: Final = (126, 127)
"""A shell's exit codes for a command that is not executable, or not found."""
_STOP_POLLS: Final = 200


class CommandFailed(Exception):
    """A command was killed, timed out, or could not be run by its shell."""


class _Exit(NamedTuple):
    """How a command has ended, and whether it left processes in its group, which were killed."""

    name: str
    code: int
    output: Sequence[str]
    had_leftovers: bool

    @property
    def status(self) -> str:
        return f"{self.name} ended with {describe_exit(self.code)}"

    def __str__(self) -> str:
        return "\n".join([self.status, *self.output[-_OUTPUT_LINES:]])


class CommandTest:
    """Acts with one command, or races several, and then checks with another, if there is one.

    An action with its own ``{data}`` is the program under test, so it is run again after a kill,
    or after it has failed at a busy SQLite database.

    Raises:
        RequestError: a command is malformed.
    """

    def __init__(
        self, actions: Sequence[str], check: str | None, preparation: str | None = None
    ) -> None:
        self._actions = [_words("--act", action) for action in actions]
        self._check = () if check is None else _words("--check", check)
        self._preparation = () if preparation is None else _words("--prepare", preparation)
        self._process: subprocess.Popen[bytes] | None = None
        self._is_killed = False

    @property
    def placeholders(self) -> set[str]:
        commands = (*self._actions, self._check, self._preparation)
        return {name for words in commands for name in _placeholders_in(words)}

    @property
    def has_one_action(self) -> bool:
        """Whether faults can kill and pause the action. Racing ones are indistinguishable."""
        return len(self._actions) == 1

    def __call__(self, sweep: Sweep, label: str) -> None:
        application = sweep._attempt.application
        for name in sorted(self.placeholders):
            _value(sweep, name)  # rejects an unknown name
        environment = {**os.environ, **application.environment(), procfs.LABEL: label}
        if self._preparation:
            argv = _expand(sweep, self._preparation)
            ending = self._run(self._preparation[0], argv, environment)
            if ending.code:
                raise CommandFailed(f"in --prepare, {ending}")
        sweep._attempt.faults.client = self
        sweep._attempt.commands.has_racing_commands = not self.has_one_action
        actions = [partial(self._act, sweep, words, environment) for words in self._actions]
        outcomes = [sweep.act(*actions)] if self.has_one_action else sweep.race(*actions)
        environment[OUTCOME] = outcomes_text([outcome.ok for outcome in outcomes])
        environment[DOUBLE_OUTCOME] = outcomes_text(outcomes[0].double)

        def check() -> None:
            if not self._check:  # only wait until the application is quiet
                return
            ending = self._run(self._check[0], _expand(sweep, self._check), environment)
            if ending.code < 0 or ending.code in _CANNOT_RUN:
                raise CommandFailed(str(ending))
            if ending.code:
                raise AssertionError(str(ending))

        check.__name__ = "the check" if self._check else "the wait for quiet"
        sweep.eventually(check)

    def _act(self, sweep: Sweep, words: Sequence[str], environment: Mapping[str, str]) -> None:
        control, commands = sweep._attempt.schedule.control, sweep._attempt.commands
        ending = self._run_action(sweep, words, environment)
        if ending.had_leftovers and not sweep._attempt.faults.struck:
            commands.has_leftovers = True
        # A control that kills the command must keep its damage.
        is_interrupted = self._is_killed or (ending.code and _was_locked_out(sweep))
        while is_interrupted and DATA in _placeholders_in(words) and not control:
            commands.has_rerun = True
            ending = self._run_action(sweep, words, environment)
            if ending.code and not self._is_killed:
                error = last_relevant_line(ending.output) or ending.status
                commands.failed_rerun = commands.failed_rerun or error
                raise CommandFailed(f"it failed when it was run again: {error}")
            is_interrupted = self._is_killed
        if ending.code:
            raise CommandFailed(str(ending))

    def _run_action(
        self, sweep: Sweep, words: Sequence[str], environment: Mapping[str, str]
    ) -> _Exit:
        """The files of racing commands are not reported, because no kill could strike them."""
        control = sweep._attempt.schedule.control
        is_alone = self.has_one_action and not (control and control.kind == "double")
        self._is_killed = False
        argv = _expand(sweep, words)
        traced = sweep._attempt.commands.traced(argv) if is_alone else argv
        return self._run(words[0], traced, environment)

    def _run(self, name: str, argv: Sequence[str], environment: Mapping[str, str]) -> _Exit:
        with tempfile.TemporaryFile() as output:
            try:
                process = self._process = subprocess.Popen(
                    argv,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    env=environment,
                    start_new_session=True,
                )
            except OSError as error:
                raise CannotError(f"cannot run {name!r}: {error.strerror}") from error
            try:
                code = process.wait(_TIMEOUT_S)
                had_leftovers = code == 0 and _has_members(process.pid)
            except subprocess.TimeoutExpired:
                raise CommandFailed(f"{name} ran for more than {_TIMEOUT_S:g} s") from None
            finally:
                _signal(process, signal.SIGKILL)
                process.wait()
            output.seek(max(0, output.tell() - _OUTPUT_BYTES))
            lines = output.read().decode(errors="replace").strip().splitlines()
        return _Exit(name, code, lines, had_leftovers)

    async def kill(self) -> bool:
        """Kill the first process last, because the action can be run again once that has exited."""
        self._is_killed = True
        process = self._process
        if process is None or process.returncode is not None:
            return False
        _signal(process, signal.SIGSTOP)
        has_no_others = await _kill_other_processes(process.pid)
        return await self._change_state(signal.SIGKILL, "ZX") and has_no_others

    async def pause(self) -> bool:
        return await self._change_state(signal.SIGSTOP, "Tt")  # t: stopped under a tracer

    async def resume(self) -> None:
        if self._process is not None:
            _signal(self._process, signal.SIGCONT)

    async def _change_state(self, number: signal.Signals, states: str) -> bool:
        """Signal the running command, and return whether the kernel shows one of the states."""
        process = self._process
        if process is None or process.returncode is not None:
            return False
        _signal(process, number)
        for _ in range(_STOP_POLLS):
            observed = procfs.read_process(process.pid)
            state = "X" if observed is None else observed.state  # X: dead
            if state in states:
                return True
            await asyncio.sleep(0.01)
        return False


def _was_locked_out(sweep: Sweep) -> bool:
    """Whether the action has found its SQLite database busy. That lock ends with its tracer."""
    calls = sweep._attempt.traffic.calls
    return any(call.fault == SQLITE_BUSY and call.node == CLIENT for call in list(calls))


async def _kill_other_processes(first: int) -> bool:
    """Kill a command's other processes, even in other groups. Return whether none is left."""
    others: set[tuple[int, int]] = set()
    for _ in range(_STOP_POLLS):
        others |= await asyncio.to_thread(_other_processes, first)
        others = {identity for identity in others if procfs.is_running(*identity)}
        if not others:
            return True
        for number in (signal.SIGSTOP, signal.SIGKILL):  # none may react to another's death
            for identity in others:
                with contextlib.suppress(PermissionError):
                    procfs.send_signal(*identity, number)
        await asyncio.sleep(0.01)
    return False


def _other_processes(first: int) -> set[tuple[int, int]]:
    """Return the PIDs and start times of the descendants. The tracer also shows orphaned ones."""
    family = with_descendants([first]).union(inside.current().traced_with(first))
    return {
        (process.pid, process.start)
        for process in procfs.processes()
        if process.pid != first and process.pid in family
    }


def _has_members(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except OSError:
        return False
    return any(process.group == group and process.alive for process in procfs.processes())


def _placeholders_in(words: Sequence[str]) -> set[str]:
    return {name for word in words for name in placeholders(word)}


def _expand(sweep: Sweep, words: Sequence[str]) -> list[str]:
    return [expand(word, partial(_value, sweep)) for word in words]


def _value(sweep: Sweep, name: str) -> str:
    """A Compose project may have a service with the name of the interpreter's placeholder."""
    is_interpreter = name == PYTHON and name not in sweep._attempt.application.services
    return sys.executable if is_interpreter else sweep.url(name)


def _signal(process: subprocess.Popen[bytes], number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, number)


def _words(flag: str, command: str) -> tuple[str, ...]:
    try:
        words = words_of(command)
    except ValueError as error:
        raise RequestError(f"invalid value for {flag}: {error}") from error
    if not words:
        raise RequestError(f"{flag} is empty. Give it a command")
    return words
