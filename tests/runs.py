"""Helpers that run a test while storing as little as possible."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Test
from splitbrain.contracts.testbed import NullJournal, RunInfo
from splitbrain.env.random import Random
from splitbrain.harness.driver import drive
from splitbrain.harness.memory_recorder import InMemoryRecorder
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import run


def run_in_memory(spec: TestSpec, catalog: Catalog) -> RunResult:
    return run(spec, catalog, store=None)


def run_stored(
    test: Test | TestSpec, catalog: Catalog, store: Path, **options: Any
) -> RunResult:
    return run(test, catalog, store=store, **options)


def run_info(spec: TestSpec, directory: object = None, **changes: Any) -> RunInfo:
    """Build a RunInfo. By default it has no directory or journal, and it ignores events."""
    defaults = {
        "directory": None if directory is None else str(directory),
        "label": f"test-{os.getpid()}",
        "random": Random(spec.seed),
        "journal": NullJournal(),
        "events": lambda _: None,
    }
    return RunInfo(spec=spec, **{**defaults, **changes})


def record_run(test: Test, directory: object = None) -> InMemoryRecorder:
    """Run the whole test, and return what it recorded."""
    spec, recorder = test.spec, InMemoryRecorder()
    power = "power" in spec.nemesis or any("power" in fault.f for fault in spec.schedule)
    ports = tuple(getattr(test.system, "ports", ()))
    info = run_info(spec, directory, events=recorder.event, power=power, ports=ports)
    test.substrate.run(lambda: drive(test, info, recorder))
    return recorder
