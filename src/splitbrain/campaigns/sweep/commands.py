"""A test that consists of commands, for ``splitbrain sweep``."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from splitbrain.campaigns.sweep.attempts.handle import Sweep
from splitbrain.campaigns.sweep.attempts.observer import DOUBLE_OUTCOME, OUTCOME, outcomes_text
from splitbrain.errors import CannotError, RequestError
from splitbrain.substrates.tools import procfs
from splitbrain.substrates.tools.child import describe_exit
from splitbrain.systems.stack.templates import expand, placeholders, words_of

_TIMEOUT_S: Final = 120.0
_OUTPUT_LINES: Final = 5
_OUTPUT_BYTES: Final = 4096
_CANNOT_RUN: Final = (126, 127)
"""A shell's exit codes for a command that is not executable, or not found."""
_STOP_POLLS: Final = 200


class CommandFailed(Exception):
    """A command was killed, timed out, or could not be run by its shell."""


class CommandTest:
    """Acts with one command, or races several, and then checks with another, if there is one.

    Raises:
        RequestError: a command is malformed.
    """

    def __init__(self, actions: Sequence[str], check: str | None) -> None:
        self._actions = [_words("--act", action) for action in actions]
        self._check = () if check is None else _words("--check", check)
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def has_one_action(self) -> bool:
        """Whether faults can kill and pause the action. Racing ones are indistinguishable."""
        return len(self._actions) == 1

    def __call__(self, sweep: Sweep, label: str) -> None:
        application = sweep._attempt.application
        for words in (*self._actions, self._check):
            for word in words:
                for name in placeholders(word):
                    application.value(name)  # rejects an unknown name
        environment = {**os.environ, **application.environment(), procfs.LABEL: label}
        sweep._attempt.faults.client = self
        actions = [partial(self._act, sweep, words, environment) for words in self._actions]
        outcomes = [sweep.act(*actions)] if self.has_one_action else sweep.race(*actions)
        environment[OUTCOME] = outcomes_text([outcome.ok for outcome in outcomes])
        environment[DOUBLE_OUTCOME] = outcomes_text(outcomes[0].double)

        def check() -> None:
            if not self._check:  # only wait until the application is quiet
                return
            code, text = self._run(self._check[0], _expand(sweep, self._check), environment)
            if code < 0 or code in _CANNOT_RUN:
                raise CommandFailed(text)
            if code:
                raise AssertionError(text)

        check.__name__ = "the check" if self._check else "the wait for quiet"
        sweep.eventually(check)

    def _act(self, sweep: Sweep, words: Sequence[str], environment: Mapping[str, str]) -> None:
        with sweep._attempt.action_traffic.recording(_expand(sweep, words)) as argv:
            code, text = self._run(words[0], argv, environment)
        if code:
            raise CommandFailed(text)

    def _run(
        self, name: str, argv: Sequence[str], environment: Mapping[str, str]
    ) -> tuple[int, str]:
        """Return a command's exit status, and a description that ends with its output."""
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
            except subprocess.TimeoutExpired:
                raise CommandFailed(f"{name} ran for more than {_TIMEOUT_S:g} s") from None
            finally:
                _signal(process, signal.SIGKILL)
                process.wait()
            output.seek(max(0, output.tell() - _OUTPUT_BYTES))
            lines = output.read().decode(errors="replace").strip().splitlines()
        return code, "\n".join(
            [f"{name} ended with {describe_exit(code)}", *lines[-_OUTPUT_LINES:]]
        )

    async def kill(self) -> bool:
        return await self._change_state(signal.SIGKILL, "ZX")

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


def _expand(sweep: Sweep, words: Sequence[str]) -> list[str]:
    return [expand(word, sweep.url) for word in words]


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
