"""Runs a test in this process, and handles signals before, during and after it."""

from __future__ import annotations

import signal
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.signals import take_signals
from splitbrain.runner.catalog import make_system
from splitbrain.runner.run import Finished, run_spec
from splitbrain.runner.specify import rerun_command


class Stop:
    """A context for the time between two runs: after SIGINT or SIGTERM no run starts.

    During a run ``env.signals`` handles them.  A signal that comes just before its handler is
    installed is passed on to it; otherwise the user would wait for a whole run.

    Attributes:
        count: how many signals have arrived.
    """

    def __init__(self) -> None:
        self.count = 0
        self._was_passed_on = False
        self._old_handlers: dict[signal.Signals, Any] = {}

    @property
    def is_requested(self) -> bool:
        """Whether the user has asked to stop."""
        return self.count > 0

    def __enter__(self) -> Stop:
        self._old_handlers = take_signals(self._on_signal)
        return self

    def __exit__(self, *_exception: object) -> None:
        for kind, old_handler in self._old_handlers.items():
            # After a run was abandoned, signals stay ignored, because the process is about to end.
            if signal.getsignal(kind) == self._on_signal:
                signal.signal(kind, old_handler)

    def pass_on(self) -> None:
        """Called during a run: pass on, once, a signal that preceded the run's own handler."""
        if self.is_requested and not self._was_passed_on:
            self._was_passed_on = True
            signal.raise_signal(signal.SIGTERM)

    def _on_signal(self, _number: int, _frame: FrameType | None) -> None:
        self.count += 1


def run_here(
    catalogs: Catalogs,
    stop: Stop,
    spec: TestSpec,
    store: Path,
    *,
    show: Callable[[Any], None] | None = None,
    on_directory: Callable[[Path], None] | None = None,
) -> Finished:
    """Run one test; ``show`` is called with its progress, ``on_directory`` with its new directory."""

    def progress(state: Any) -> None:
        stop.pass_on()
        if show is not None:
            show(state)

    catalog = catalogs.of(spec.load)
    return run_spec(
        spec, catalog, store, progress=progress, own_process=True, on_directory=on_directory
    )


def rerun_command_here(catalogs: Catalogs, spec: TestSpec, directory: Path) -> str:
    """The command line that runs a test again."""
    return rerun_command(spec, make_system(spec, catalogs.of(spec.load)), directory)
