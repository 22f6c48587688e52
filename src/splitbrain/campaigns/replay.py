"""``splitbrain replay``: repeats a stored run, and compares the two.

A simulated run must have the same history, byte for byte.  On real nodes no two runs are the same:
there the faults and operations of the run are repeated at their times, and only the verdicts are
compared.
"""

from __future__ import annotations

import platform
from collections.abc import Sequence
from itertools import zip_longest
from pathlib import Path

import splitbrain
from splitbrain.campaigns.shrink.spec import repeated_spec
from splitbrain.checkers.bands import phase_marks
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.jsonl import encode_op
from splitbrain.results.hunts import Difference, ReplayOutput
from splitbrain.results.runs import StoredRun, is_run, read_run, read_spec
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.evaluation import stored_verdict
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import run


class ReplayResult(ReplayOutput, frozen=True, kw_only=True):
    """The result of the repetition; ``finished`` is the new run on real nodes."""

    finished: RunResult | None = None

    @property
    def output(self) -> ReplayOutput:
        """What is printed for other programs."""
        return ReplayOutput(
            **{name: getattr(self, name) for name in ReplayOutput.__struct_fields__}
        )


def replay(directory: Path, catalog: Catalog, store: Path) -> ReplayResult:
    """Repeat a stored run.

    Args:
        catalog: with the plug-ins of that run.
        store: where the new run on real nodes has its directory.

    Raises:
        RequestError: the directory holds no run, or its history is empty.
        NewerStore: a newer version wrote it.
    """
    original = stored_run(directory)
    if original.spec.substrate == "sim":
        return _replay_simulated(original, catalog)
    return _replay_on_nodes(original, catalog, store)


def stored_catalog(directory: Path, load: Sequence[str]) -> Catalog:
    """The catalog with the plug-ins in ``load``; if there are none, with those of the run."""
    if not is_run(directory):
        raise RequestError(f"{directory}: not a run directory (it has no spec.json)")
    return catalogs.load(load or read_spec(directory / "spec.json").load, catalogs.builtin())


def stored_run(directory: Path) -> StoredRun:
    """The run in a directory.

    Raises:
        RequestError: its history is empty.
    """
    original = read_run(directory)
    if not len(original.history):
        raise RequestError(f"{directory}: the run ended before its first operation")
    return original


# --- in simulation --------------------------------------------------------------------------------


def _replay_simulated(original: StoredRun, catalog: Catalog) -> ReplayResult:
    stored, partial = _comparable_part(original.history)
    repeated = run(original.spec, catalog, store=None).history
    index = _first_difference(stored, repeated, whole=not partial)
    if index is None:
        return ReplayResult(outcome="same", events=len(stored), partial=partial)
    second_repetition = run(original.spec, catalog, store=None).history
    if _first_difference(repeated, second_repetition, whole=True) is not None:
        why = (
            "two repetitions differ from each other, too: something in the test is not deterministic, "
            "such as a plug-in that asks for the time or iterates over a set"
        )
    else:
        why = (
            f"each repetition is the same, so the run was made by another version than this "
            f"({splitbrain.__version__}, Python {platform.python_version()}), of splitbrain, Python "
            "or a plug-in"
        )
    difference = Difference(
        index=index, stored=_line(stored, index), repeated=_line(repeated, index), why=why
    )
    return ReplayResult(
        outcome="different", events=index, difference=difference, partial=partial
    )


def _comparable_part(history: History) -> tuple[History, str]:
    """The part of a history that a repetition has, too, and why it is not the whole history."""
    marks = phase_marks(history)
    if "end" not in marks:
        return history, "the stored run was cut short"
    if not any(op.f == "phase" and op.value.get("interrupted") for op in reversed(history)):
        return history, ""
    end_ns = marks.get("heal", marks["end"])
    end_index = next(op.index for op in history if op.time_ns >= end_ns)
    return history[:end_index], "the stored run was interrupted"


def _first_difference(stored: History, repeated: History, *, whole: bool) -> int | None:
    for index, (stored_op, repeated_op) in enumerate(zip_longest(stored, repeated)):
        if stored_op is None and not whole:
            return None
        if (
            stored_op is None
            or repeated_op is None
            or encode_op(stored_op) != encode_op(repeated_op)
        ):
            return index
    return None


def _line(history: History, index: int) -> str | None:
    return encode_op(history[index]).decode() if index < len(history) else None


# --- on real nodes --------------------------------------------------------------------------------


def _replay_on_nodes(original: StoredRun, catalog: Catalog, store: Path) -> ReplayResult:
    result = stored_verdict(original, catalog)
    finished = run(repeated_spec(original.spec, original.history), catalog, store=store)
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
    """A verdict with the kinds of its anomalies.

    >>> _verdict_text("invalid", ["lost-write", "stale-read", "lost-write"])
    'invalid (lost-write, stale-read)'
    """
    return f"{verdict} ({', '.join(dict.fromkeys(kinds))})" if kinds else verdict
