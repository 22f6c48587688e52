"""Compares two stored runs: their settings, their anomalies, and their behavior under faults.

    comparison = compare_runs(Path("store/register/A"), Path("store/register/B"))
    comparison.summary                  the main differences, as sentences
    comparison_page(comparison)         a self-contained HTML page

``comparing`` builds the ``Comparison``, which ``text``, ``page`` and ``--json`` display.
``fault_effects`` measures what clients observed during each fault, and ``figures`` tests whether a
difference could be due to chance.
"""

from __future__ import annotations

from pathlib import Path

from splitbrain.errors import MalformedFile
from splitbrain.results.compare.comparing import compare
from splitbrain.results.compare.page import comparison_page
from splitbrain.results.compare.record import Comparison
from splitbrain.results.runs import StoredRun, is_run, read_run
from splitbrain.results.stored_sweeps import reject_sweep


def compare_runs(first: Path, second: Path) -> Comparison:
    """Compare two stored runs.

    Each argument is a run directory, or a file in one, such as its report.

    Raises:
        MalformedFile: a path cannot be read or is not a run.
        RequestError: a path is a sweep or one of its attempts.
        NewerStore: a run was written by a newer version.
    """
    return compare(_read(first), _read(second))


def _read(path: Path) -> StoredRun:
    directory = path if path.is_dir() else path.parent
    if directory.is_symlink():  # such as ``latest``, which may soon point at another run
        directory = directory.resolve()
    if not path.exists():
        raise MalformedFile(path, None, "no such run")
    reject_sweep(directory, "compare")
    if not is_run(directory):
        raise MalformedFile(path, None, _why_not_a_run(directory))
    return read_run(directory)


def _why_not_a_run(directory: Path) -> str:
    """Explain why a directory cannot be compared, and suggest a run inside it."""
    for file, kind in (("drill.json", "a drill"), ("experiment.json", "an experiment")):
        if (directory / file).is_file():
            run = next((spec.parent for spec in sorted(directory.rglob("spec.json"))), None)
            example = f", such as {run}" if run is not None else ""
            return f"this is {kind}, not a run; specify one of its runs{example}"
    return "not a run directory (it has no spec.json)"
