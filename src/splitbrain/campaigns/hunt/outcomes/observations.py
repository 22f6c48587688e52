"""Summarizes what a hunt needs to know about a run of a program, besides its verdict."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.bands import effect_of, fault_bands, phase_marks
from splitbrain.checkers.runs.plays import PlayRecord, plays
from splitbrain.checkers.runs.redundancy import RedundancyRecord
from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.system import election_s_of
from splitbrain.contracts.test import Test
from splitbrain.harness.driver import Progress
from splitbrain.harness.setup import LINK_DIAGNOSIS
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.runs import StoredRun
from splitbrain.results.stored_result import leaders_by_shard

_STALL_RANGE_S = 0.5, 1.0
"""A run is overloaded after a stall of half an election timeout, limited to this range."""
_PAUSE_MAX_S = 5.0
"""To a system that tolerates pauses, a stall up to this long is merely another pause."""
_UNIMPLEMENTED = ("NotImplementedError", "not-supported")


class Observation(msgspec.Struct, frozen=True, kw_only=True):
    """The summary of one run.

    Attributes:
        faults: the name of each fault that was injected.
        failovers: the leader changes on real nodes, less one for each leader transfer.
        startup_s: the time until the system was ready.
        overloaded: whether the machine stalled for long enough to act as an unplanned fault.
        unimplemented: a function of the workload that the client does not implement, or "".
        obstacle: if no operation succeeded, the likely reason. Otherwise "".
        plays: the plays of the run's fault sequences.
        redundancy: whether the cluster could spare a minority at the end, if that was tried.
        preloads: the libraries of a simulated program that later runs can preload.
    """

    faults: tuple[str, ...] = ()
    failovers: int = 0
    startup_s: float = 0.0
    overloaded: bool = False
    unimplemented: str = ""
    obstacle: str = ""
    plays: tuple[PlayRecord, ...] = ()
    redundancy: RedundancyRecord | None = None
    preloads: tuple[str, ...] = ()


class Observer:
    """Watches one run. Pass its methods to ``run`` as ``on_directory`` and ``progress``.

    Attributes:
        stall_s: the longest time between two progress reports.
    """

    def __init__(self, stall_s: float = 0.0) -> None:
        self.directory: Path | None = None
        self._called_s: float | None = None
        self.stall_s = stall_s

    def on_directory(self, directory: Path) -> None:
        self.directory = directory

    def progress(self, state: Progress) -> None:
        """Note how late this call is."""
        now_s = time.monotonic()
        self.stall_s = max(self.stall_s, now_s - (self._called_s or now_s))
        self._called_s = now_s

    def observation(self, test: Test, run: StoredRun) -> Observation:
        """Summarize the finished run."""
        least_s, most_s = _STALL_RANGE_S
        tolerated_s = min(most_s, max(least_s, election_s_of(test.system, run.spec) / 2))
        if Fault.PAUSE in test.system.faults(run.spec).kinds:
            tolerated_s = _PAUSE_MAX_S
        observation = history_observation(run)
        failovers = 0
        if not isinstance(test.system, SelfManaged) and not test.system.server.sharded:
            failovers = max(
                0, _leader_changes(run.events) - observation.faults.count("transfer")
            )
        return msgspec.structs.replace(
            observation, failovers=failovers, overloaded=self.stall_s > tolerated_s
        )


def history_observation(run: StoredRun) -> Observation:
    """Return the part of a summary that also applies to a simulated program."""
    completions = _completions(run)
    return Observation(
        faults=_injected(run),
        startup_s=phase_marks(run.history).get("main", 0) / 1e9,
        unimplemented=_unimplemented(completions),
        obstacle=_obstacle(completions, run.events),
        plays=plays(run.history) if run.spec.sequences else (),
        redundancy=RedundancyRecord.of(run.history),
    )


def _leader_changes(events: Iterable[Mapping[str, Any]]) -> int:
    return sum(len(leads) - 1 for leads in leaders_by_shard(events).values() if leads)


def _completions(run: StoredRun) -> list[Op]:
    return [op for op in run.history if op.process != NEMESIS and op.type != "invoke"]


def _injected(run: StoredRun) -> tuple[str, ...]:
    """Return the faults whose start completed, and was not shown to have had no effect."""
    return tuple(
        band.fault
        for band in fault_bands(run.history)
        if "proof" in band.value and not band.missed and effect_of(band) != "denied"
    )


def _obstacle(completions: Sequence[Op], events: Iterable[Mapping[str, Any]]) -> str:
    if not completions or any(op.type == "ok" for op in completions):
        return ""
    diagnoses = (event["text"] for event in events if event.get("kind") == LINK_DIAGNOSIS)
    ((error, _),) = Counter(op.error for op in completions).most_common(1)
    return next(diagnoses, f"the most frequent error was {error}")


def _unimplemented(completions: Sequence[Op]) -> str:
    """Return a function that never succeeded because the client does not implement it."""
    succeeded = {op.f for op in completions if op.type == "ok"}
    functions = (
        op.f
        for op in completions
        if op.f not in succeeded and any(name in str(op.error) for name in _UNIMPLEMENTED)
    )
    return next(functions, "")
