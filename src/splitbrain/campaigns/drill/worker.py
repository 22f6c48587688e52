"""The program of a process that makes simulated runs for a drill, one after the other.

    RunRequest  ->  Started, InProgress, InProgress ..., RunOutcome

Signals have the same meaning as in a drill that makes its runs itself; the drill passes them on.
"""

from __future__ import annotations

import sys
import time
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs, Scenario
from splitbrain.campaigns.drill.runner import (
    RunOutcome,
    Stop,
    make_run,
    rerun_command_here,
    run_here,
)
from splitbrain.harness.driver import Progress
from splitbrain.runner.pool import requests_of

_PROGRESS_INTERVAL_S = 0.1
"""The shortest interval between two reports of a run's progress."""


class RunRequest(msgspec.Struct, frozen=True):
    """Requests one run, with the seed in the scenario's spec."""

    scenario: Scenario
    store: str


class Ready(msgspec.Struct, frozen=True, tag=True):
    """The process can handle signals from now on."""


class Started(msgspec.Struct, frozen=True, tag=True):
    """The run has a directory."""

    directory: str


class InProgress(msgspec.Struct, frozen=True, tag=True):
    """The progress of the run."""

    state: Progress


Message = Ready | Started | InProgress | RunOutcome


def serve(fd: int) -> None:
    """Make the requested runs, until the other end of the connection is closed."""
    connection = Connection(fd)
    requests = requests_of(connection, RunRequest)
    catalogs = Catalogs()

    def send(message: Message) -> None:
        connection.send_bytes(msgspec.msgpack.encode(message))

    with Stop() as stop:
        send(Ready())
        while True:
            request = requests.get()
            send(_make(request, catalogs, stop, send))


def _make(request: RunRequest, catalogs: Catalogs, stop: Stop, send: Any) -> RunOutcome:
    directories: list[Path] = []
    last_sent_s = 0.0

    def on_directory(directory: Path) -> None:
        directories.append(directory)
        send(Started(str(directory)))

    def show(state: Progress) -> None:
        nonlocal last_sent_s
        if time.monotonic() - last_sent_s >= _PROGRESS_INTERVAL_S:
            last_sent_s = time.monotonic()
            send(InProgress(state))

    outcome = make_run(
        request.scenario,
        Path(request.store),
        run=partial(run_here, catalogs, stop, show=show, on_directory=on_directory),
        rerun_command=partial(rerun_command_here, catalogs),
        clock=time.monotonic,
        find_newest_run=lambda _: directories[-1] if directories else None,
    )
    sys.stdout.flush()  # what a plug-in has printed
    return outcome
