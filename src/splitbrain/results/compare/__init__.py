"""Two stored runs side by side: what was set, what was found, and how clients fared under faults.

    comparison = compare_runs(Path("store/register/A"), Path("store/register/B"))
    comparison.summary                  what matters, in sentences
    comparison_page(comparison)         one offline HTML page

``comparing`` makes the ``Comparison``; the terminal's ``text``, ``--json`` and the ``page`` show it.
``fault_effects`` measures what clients saw under each fault, and ``figures`` tests whether chance can
explain a difference.
"""

from __future__ import annotations

from pathlib import Path

from splitbrain.errors import MalformedFile
from splitbrain.results.compare.comparing import compare
from splitbrain.results.compare.page import comparison_page
from splitbrain.results.compare.record import Comparison
from splitbrain.results.runs import StoredRun, is_run, read_run


def compare_runs(first: Path, second: Path) -> Comparison:
    """Compare two stored runs.

    Args:
        first: a run directory, or a file in it, such as its report.
        second: likewise.

    Raises:
        MalformedFile: one cannot be read, or is no run.
        NewerStore: a newer version wrote one of them.
    """
    return compare(_read(first), _read(second))


def _read(path: Path) -> StoredRun:
    directory = path if path.is_dir() else path.parent
    if directory.is_symlink():  # such as ``latest``, which may soon point at another run
        directory = directory.resolve()
    if not path.exists():
        raise MalformedFile(path, None, "no such run")
    if not is_run(directory):
        raise MalformedFile(path, None, _why_not_a_run(directory))
    return read_run(directory)


def _why_not_a_run(directory: Path) -> str:
    """Why a directory cannot be compared, and which run in it can be."""
    for file, kind in (("drill.json", "a drill"), ("experiment.json", "an experiment")):
        if (directory / file).is_file():
            run = next((spec.parent for spec in sorted(directory.rglob("spec.json"))), None)
            example = f", such as {run}" if run is not None else ""
            return f"{kind}, not a run; name one of its runs{example}"
    return "not a run directory (it has no spec.json)"
