"""``splitbrain replay``: repeats a stored run and compares the result with the original.

A simulated run must reproduce its history byte for byte, except for messages that another release
worded differently, unless an older version of the simulator recorded it.

Runs on real nodes are never identical, so the replay issues the recorded faults
and operations at their original times and compares only the verdicts. A fault that an
event triggered waits for the same event again. Fault sequences are played again instead, because
their steps depend on which nodes win the elections.
"""

from __future__ import annotations

import platform
from collections.abc import Callable, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.campaigns.shrink.spec import at_recorded_events, repeated_spec
from splitbrain.checkers.bands import phase_marks
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.durations import duration_as_number
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.jsonl import encode_op
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.hunts import Difference, ReplayOutput
from splitbrain.results.logs import simulated_lines
from splitbrain.results.provenance import current_build
from splitbrain.results.runs import StoredRun, is_run, read_run, read_spec
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.checking.evaluation import stored_verdict
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import run
from splitbrain.substrates.sim.python.debugging import Breakpoint

NONDETERMINISM_CAUSES = (
    "Likely causes are a clock or random numbers that C code reads (such as those of "
    "OpenSSL), an order that depends on memory addresses (such as that of a set of objects), "
    "and files that are kept outside the node's data directory."
)


class ReplayResult(ReplayOutput, frozen=True, kw_only=True):
    """The result of a replay. On real nodes, ``finished`` holds the new run."""

    finished: RunResult | None = None

    @property
    def output(self) -> ReplayOutput:
        """The machine-readable part of the result."""
        return ReplayOutput(
            **{name: getattr(self, name) for name in ReplayOutput.__struct_fields__}
        )


def replay(
    directory: Path, catalog: Catalog, store: Path, pdb: str | None = None
) -> ReplayResult:
    """Repeat a stored run.

    Args:
        catalog: must include the plugins that the run used.
        store: the results directory for the new run, if it runs on real nodes.
        pdb: the node and the time at which to stop in the debugger, such as ``n1@3.07``.

    Raises:
        RequestError: the directory does not contain a run, its history is empty, or the debugger
            cannot stop at ``pdb``.
        NewerStore: the run was written by a newer version of splitbrain.
    """
    original = stored_run(directory)
    if pdb is not None:
        return _replay_in_debugger(original, catalog, pdb)
    if original.spec.is_simulated:
        return _replay_simulated(original, catalog)
    return _replay_on_nodes(original, catalog, store)


def stored_catalog(directory: Path, load: Sequence[str]) -> Catalog:
    """Return a catalog with the plugins in ``load``, or by default those that the run used."""
    if not is_run(directory):
        raise RequestError(f"{directory}: not a run directory (it has no spec.json)")
    return catalogs.load(load or read_spec(directory / "spec.json").load, catalogs.builtin())


def stored_run(directory: Path) -> StoredRun:
    """Read the run in a directory.

    Raises:
        RequestError: its history is empty.
    """
    original = read_run(directory)
    if not len(original.history):
        raise RequestError(
            f"{directory}: there is nothing to replay, because the run ended before its first "
            "operation"
        )
    return original


# --- in simulation --------------------------------------------------------------------------------


def _replay_simulated(original: StoredRun, catalog: Catalog) -> ReplayResult:
    stored, partial = _comparable_part(original.history)
    repeated = run(original.spec, catalog, store=None).history
    index = _first_difference(stored, repeated, whole=not partial)
    if index is None:
        return ReplayResult(outcome="same", events=len(stored), partial=partial)
    if not original.has_older_simulator and _is_nondeterministic(original, repeated, catalog):
        causes = "A plugin may be reading the wall clock or iterating over a set"
        if capabilities_of(catalogs.make_system(original.spec, catalog)).has_program:
            causes = NONDETERMINISM_CAUSES
        why = f"two replays also differ from each other, so the test is not deterministic. {causes}"
    else:
        index = _first_difference(stored, repeated, whole=not partial, encode=_without_messages)
        if index is None:
            return ReplayResult(
                outcome="same", events=len(stored), partial=partial, reworded=True
            )
        why = _why_recording_differs(original)
    difference = Difference(
        index=index, stored=_line(stored, index), repeated=_line(repeated, index), why=why
    )
    return ReplayResult(
        outcome="different", events=index, difference=difference, partial=partial
    )


def _is_nondeterministic(original: StoredRun, repeated: History, catalog: Catalog) -> bool:
    second_repetition = run(original.spec, catalog, store=None).history
    return _first_difference(repeated, second_repetition, whole=True) is not None


def _why_recording_differs(original: StoredRun) -> str:
    if original.has_older_simulator:
        return (
            "the run was recorded by an older version of the simulator, so it cannot repeat "
            "exactly. To find out whether a failure still occurs, use `splitbrain verify`"
        )
    why = (
        "two replays match each other, so the stored run was probably recorded with a "
        "different version of splitbrain, Python, a plugin or the program. This is splitbrain "
        f"{current_build()} on Python {platform.python_version()}"
    )
    if original.recorded_by is not None:
        why += f", and the run was recorded by splitbrain {original.recorded_by}"
    return why


def _replay_in_debugger(original: StoredRun, catalog: Catalog, text: str) -> ReplayResult:
    point = _breakpoint(original, catalog, text)
    with point.activated():
        repeated = run(original.spec, catalog, store=None).history
    if point.stopped_ns is None:
        raise RequestError(
            f"--pdb {text} was never reached, because node {point.node} ran none of your code "
            f"at or after that time. {_earlier_time_advice(original, point)}"
        )
    stored, partial = _comparable_part(original.history)
    index = _first_difference(stored, repeated, whole=not partial)
    if index is None:
        return ReplayResult(outcome="same", events=len(stored), partial=partial)
    undisturbed = _replay_simulated(original, catalog)
    if undisturbed.outcome != "same" or undisturbed.reworded:
        return undisturbed
    difference = Difference(
        index=index,
        stored=_line(stored, index),
        repeated=_line(repeated, index),
        why="debugging changed the state of the node. A replay without --pdb matches the stored run",
    )
    return ReplayResult(
        outcome="different", events=index, difference=difference, partial=partial
    )


def _earlier_time_advice(original: StoredRun, point: Breakpoint) -> str:
    log = original.path / "logs" / f"{point.node}.log"
    times_ns = (line.time_ns for line in simulated_lines(log)) if log.is_file() else ()
    last_ns = max((time_ns for time_ns in times_ns if time_ns < point.time_ns), default=0)
    example = f", such as {last_ns / 1e9:.6f}, when it last logged a line" if last_ns else ""
    return f"Choose an earlier time{example}."


def _breakpoint(original: StoredRun, catalog: Catalog, text: str) -> Breakpoint:
    """Parse the value of ``--pdb``, and reject it if it does not fit the run."""
    point = Breakpoint(_with_time_in_seconds(text))
    spec = original.spec
    if not spec.is_simulated:
        raise RequestError(
            f"--pdb requires a simulated run, but {original.path} ran on {spec.substrate}. "
            "Reproduce the failure with --on sim first."
        )
    if not capabilities_of(catalogs.make_system(spec, catalog)).simulates_program:
        raise RequestError(
            f"--pdb requires nodes that run your own Python program, but {original.path} tested "
            f"{spec.system}, which runs inside splitbrain. Use python -m pdb -m splitbrain instead."
        )
    if point.node not in spec.nodes:
        raise RequestError(
            f"unknown node {point.node!r} in --pdb {text}. The nodes of this run are "
            f"{', '.join(spec.nodes)}."
        )
    end_ns = original.history[-1].time_ns
    if point.time_ns > end_ns:
        raise RequestError(
            f"--pdb {text} is never reached, because the run ended at {end_ns / 1e9:.3f} s. "
            "Choose an earlier time."
        )
    return point


def _with_time_in_seconds(text: str) -> str:
    """Convert the time in ``NODE@TIME`` if it has units.

    >>> _with_time_in_seconds("n1@1m500ms"), _with_time_in_seconds("n1@3.07")
    ('n1@60.500000000', 'n1@3.07')
    """
    node, _, time_text = text.rpartition("@")
    seconds = duration_as_number(time_text)
    return f"{node}@{seconds:.9f}" if node and isinstance(seconds, float) else text


def _comparable_part(history: History) -> tuple[History, str]:
    """Return the prefix of a history that a replay must match, and why the rest is excluded."""
    marks = phase_marks(history)
    if "end" not in marks:
        return history, "the stored run is incomplete"
    if not any(op.f == "phase" and op.value.get("interrupted") for op in reversed(history)):
        return history, ""
    end_ns = marks.get("heal", marks["end"])
    end_index = next(op.index for op in history if op.time_ns >= end_ns)
    return history[:end_index], "the stored run was interrupted"


def _first_difference(
    stored: History,
    repeated: History,
    *,
    whole: bool,
    encode: Callable[[Op], bytes] = encode_op,
) -> int | None:
    for index, (stored_op, repeated_op) in enumerate(zip_longest(stored, repeated)):
        if stored_op is None and not whole:
            return None
        if stored_op is None or repeated_op is None or encode(stored_op) != encode(repeated_op):
            return index
    return None


def _without_messages(op: Op) -> bytes:
    """Encode an event without the details of its error, and without a fault's descriptions."""
    value = (
        _without_sentences(msgspec.to_builtins(op.value)) if op.process == NEMESIS else op.value
    )
    error = op.error and _without_sentences(op.error.partition(":")[0])
    return encode_op(msgspec.structs.replace(op, value=value, error=error))


def _without_sentences(value: Any) -> Any:
    """Replace each string of several words, at any depth, with a placeholder."""
    if isinstance(value, dict):
        return {key: _without_sentences(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_without_sentences(item) for item in value]
    return "..." if isinstance(value, str) and " " in value else value


def _line(history: History, index: int) -> str | None:
    return encode_op(history[index]).decode() if index < len(history) else None


# --- on real nodes --------------------------------------------------------------------------------


def _replay_on_nodes(original: StoredRun, catalog: Catalog, store: Path) -> ReplayResult:
    result = stored_verdict(original, catalog)
    spec = original.spec
    if not spec.sequences:
        spec = at_recorded_events(repeated_spec(spec, original.history), original.history)
    finished = run(spec, catalog, store=store)
    before = _verdict_text(result.verdict, [anomaly.kind for anomaly in result.evidence])
    now = _verdict_text(finished.verdict, finished.kinds_in_order)
    return ReplayResult(
        outcome="same" if result.verdict == finished.verdict else "different",
        before=before,
        now=now,
        run=str(finished.directory),
        finished=finished,
    )


def _verdict_text(verdict: str, kinds: Sequence[str]) -> str:
    """Format a verdict with its anomaly kinds.

    >>> _verdict_text("invalid", ["lost-write", "stale-read", "lost-write"])
    'invalid (lost-write, stale-read)'
    """
    return f"{verdict} ({', '.join(dict.fromkeys(kinds))})" if kinds else verdict
