"""Summarizes a run on real nodes by what is visible from outside its programs.

A *behavior* is a short text of one of these kinds:

    log       the template of a line that a node logged while the clients were running
    errors    two successive outcomes of one client, of which at least one is an error
    leaders   a sequence of leaders, with the nodes renamed in order of appearance
    disk      a disk call at which a fault was injected
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any, Literal, get_args

import msgspec

from splitbrain.campaigns.hunt.log_templates import templates_of
from splitbrain.checkers.bands import phase_marks
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.system import fault_model_of
from splitbrain.contracts.test import Test
from splitbrain.harness.driver import Progress
from splitbrain.harness.setup import LINK_DIAGNOSIS
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.events import Event, is_event
from splitbrain.results.runs import StoredRun

Kind = Literal["log", "errors", "leaders", "disk"]
KINDS: tuple[Kind, ...] = get_args(Kind)

_PER_KIND_MAX = 300
_LOG_BYTES_MAX = 2 << 20
"""How much of each log is read. Servers that log every request repeat themselves."""
_PERIOD_S = 1.0
_PERIODS_MIN = 3
"""One event often logs a line several times, so a line recurs only if it is in several periods."""
_LEADERS_MAX = 4
_STALL_RANGE_S = 0.5, 1.0
"""A run is overloaded after a stall of half an election timeout, limited to this range."""
_PAUSE_MAX_S = 5.0
"""To a system that tolerates pauses, a stall up to this long is merely another pause."""
_UNIMPLEMENTED = ("NotImplementedError", "not-supported")


class Observation(msgspec.Struct, frozen=True, kw_only=True):
    """The summary of one run.

    Attributes:
        behaviors: the distinct behaviors of each kind.
        recurring: the log templates that occurred in several periods of the run, but not in all.
            Such a line marks a point in time, and is likely to occur again in a similar run.
        faults: the number of faults that were injected.
        startup_s: the time until the system was ready.
        overloaded: whether the machine stalled for long enough to act as an unplanned fault.
        unimplemented: a function of the workload that the client does not implement, or "".
        obstacle: if no operation succeeded, the likely reason. Otherwise "".
    """

    behaviors: Mapping[Kind, frozenset[str]] = {}
    recurring: frozenset[str] = frozenset()
    faults: int = 0
    startup_s: float = 0.0
    overloaded: bool = False
    unimplemented: str = ""
    obstacle: str = ""


class Observer:
    """Watches one run. Pass its methods to ``run`` as ``on_directory`` and ``progress``.

    Attributes:
        stall_s: the longest time between two progress reports.
    """

    def __init__(self, stall_s: float = 0.0) -> None:
        self.directory: Path | None = None
        self._period_sizes: list[Mapping[Path, int]] = []
        """The sizes of the logs at the start of each period. The last one includes the recovery."""
        self._period_end_s = 0.0
        self._last_sizes: Mapping[Path, int] = {}
        self._called_s: float | None = None
        self.stall_s = stall_s

    def on_directory(self, directory: Path) -> None:
        self.directory = directory

    def progress(self, state: Progress) -> None:
        """Note the sizes of the logs, and how late this call is.

        Calls begin when the system is ready and end before it is stopped, so the lines of the first
        startup and of the shutdown are left out.
        """
        now_s = time.monotonic()
        self.stall_s = max(self.stall_s, now_s - (self._called_s or now_s))
        self._called_s = now_s
        assert self.directory is not None
        with contextlib.suppress(OSError):
            logs = (self.directory / "logs").glob("*.log")
            self._last_sizes = {path: path.stat().st_size for path in logs}
        if not self._period_sizes or (state.phase == "main" and now_s >= self._period_end_s):
            self._period_sizes.append(self._last_sizes)
            self._period_end_s = now_s + _PERIOD_S

    def observation(self, test: Test, run: StoredRun) -> Observation:
        """Summarize the finished run."""
        least_s, most_s = _STALL_RANGE_S
        tolerated_s = min(most_s, max(least_s, test.system.election_timeout_s(run.spec) / 2))
        if Fault.PAUSE in fault_model_of(test.system, run.spec):
            tolerated_s = _PAUSE_MAX_S
        periods = [
            templates_of(self._log_lines(run.spec.nodes, *sizes), _PER_KIND_MAX)
            for sizes in pairwise((*self._period_sizes, self._last_sizes))
        ]
        counts = Counter(text for texts in periods for text in texts)
        recurrences = range(_PERIODS_MIN, len(periods) - 1)
        behaviors: dict[Kind, Iterable[str]] = {
            "log": counts,
            "errors": error_pairs(_completions(run), run.spec.concurrency),
            "leaders": leader_sequences(run.events),
            "disk": _disk_calls(_starts(run)),
        }
        return msgspec.structs.replace(
            history_observation(run),
            behaviors={
                kind: frozenset(sorted(set(texts))[:_PER_KIND_MAX])
                for kind, texts in behaviors.items()
            },
            recurring=frozenset(text for text, count in counts.items() if count in recurrences),
            overloaded=self.stall_s > tolerated_s,
        )

    def _log_lines(
        self, nodes: Sequence[str], starts: Mapping[Path, int], ends: Mapping[Path, int]
    ) -> Iterator[str]:
        bytes_max = _LOG_BYTES_MAX // len(self._period_sizes)
        for path, end in sorted(ends.items()):
            if path.stem not in nodes:
                continue
            start = starts.get(path, 0)
            with contextlib.suppress(OSError), path.open("rb") as file:
                file.seek(max(0, start - 1))
                data = file.read(min(end - start + 1, bytes_max))
                # The first and the last line may be incomplete.
                yield from data.decode(errors="replace").split("\n")[bool(start) : -1]


def history_observation(run: StoredRun) -> Observation:
    """Return the part of a summary that also applies to a simulated program."""
    completions = _completions(run)
    return Observation(
        faults=len(_starts(run)),
        startup_s=phase_marks(run.history).get("main", 0) / 1e9,
        unimplemented=_unimplemented(completions),
        obstacle=_obstacle(completions, run.events),
    )


def _completions(run: StoredRun) -> list[Op]:
    return [op for op in run.history if op.process != NEMESIS and op.type != "invoke"]


def _starts(run: StoredRun) -> list[Mapping[str, Any]]:
    """Return the parameters of each fault that was injected."""
    return [
        fault.parameters
        for fault in run.faults
        if fault.f.startswith("start-") and fault.parameters.get("struck_ns", 0) is not None
    ]


def _code(op: Op) -> str:
    return "ok" if op.type == "ok" else f"{op.type} {str(op.error).partition(':')[0][:60]}"


def error_pairs(completions: Iterable[Op], concurrency: int) -> set[str]:
    """Return each change in the outcome of a worker's operations.

    >>> timeout = Op(process=5, type="info", f="write", error="timeout: 2 s")
    >>> error_pairs([Op(process=0, type="ok", f="read"), timeout], 5)
    {'ok, then info timeout'}
    """
    previous: dict[int, str] = {}
    pairs = set()
    for op in completions:
        worker, code = op.process % concurrency, _code(op)
        if previous.setdefault(worker, code) != code:
            pairs.add(f"{previous[worker]}, then {code}")
            previous[worker] = code
    return pairs


def leader_sequences(events: Iterable[Mapping[str, Any]]) -> set[str]:
    """Return each sequence of up to four successive leaders, ignoring the names of the nodes.

    >>> sorted(leader_sequences({"kind": "leader", "node": node} for node in ("n3", "n1", "n3")))
    ['A, B', 'A, B, A']
    """
    leaders = [event.get("node") for event in events if event.get("kind") == "leader"]
    sequences = set()
    for end in range(2, len(leaders) + 1):
        window = leaders[max(0, end - _LEADERS_MAX) : end]
        order = list(dict.fromkeys(window))
        sequences.add(", ".join(chr(ord("A") + order.index(node)) for node in window))
    return sequences


def _disk_calls(starts: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    for parameters in starts:
        point = parameters.get("at")
        if isinstance(point, str) and is_event(point) and Event.parse(point).is_disk_call:
            yield point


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
