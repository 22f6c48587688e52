"""Runs the command that prepares the servers of a suite, with the tests' variables and ports."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from splitbrain.errors import CannotError
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.tools.procfs import LABEL

_LOG: Final = "logs/migration.log"
_LOG_LINES: Final = 15


def redirect(addresses: Mapping[int, str]) -> None:
    """Lead all connections to these ports of this machine to the given addresses."""
    inside.current().redirect({port: split_address(each) for port, each in addresses.items()})


def failure_with_log(problem: str, log: Path) -> CannotError:
    lines = log.read_text(errors="replace").splitlines()
    failure = CannotError(f"{problem}. See {log}")
    failure.add_note("\n".join(lines[-_LOG_LINES:]))
    return failure


class Migration(NamedTuple):
    command: str
    limit_s: float

    async def run(
        self,
        variables: Mapping[str, str],
        redirections: Mapping[int, str],
        directory: Path,
        label: str,
    ) -> None:
        """Raise CannotError unless the command succeeds. ``directory`` is that of the sweep."""
        redirect(redirections)
        with (directory / _LOG).open("ab") as log:
            process = await asyncio.create_subprocess_shell(
                self.command,
                env={**os.environ, **variables, LABEL: label},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        try:
            status = await asyncio.wait_for(process.wait(), self.limit_s)
            problem = f"exited with status {status}" if status else ""
        except TimeoutError:
            problem = "did not finish within --splitbrain-minutes"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
        if problem:
            text = f"the command of --splitbrain-migrate {problem}"
            raise failure_with_log(text, directory / _LOG)
