"""Runs a simulated program twice with one seed, and describes the first difference."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import zip_longest
from pathlib import Path

from splitbrain.campaigns.replay import NONDETERMINISM_CAUSES
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.removal import temporary_directory
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.run import run

_CONTEXT = 100
"""How many characters of a line are shown on each side of its first difference."""


def nondeterminism_of(spec: TestSpec, catalog: Catalog) -> str:
    """Return a description of how two runs of a spec differ, or "" if they are identical."""
    with temporary_directory() as temporary:
        first, second = (
            run(spec, catalog, store=Path(temporary, name), report=False).directory
            for name in "ab"
        )
        assert first is not None
        assert second is not None
        history = _first_difference(first, second, "history.jsonl")
        logs = {
            node: difference
            for node in spec.nodes
            if (difference := _first_difference(first, second, f"logs/{node}.log"))
        }
    if not history and not logs:
        return ""
    lines = [
        f"{spec.system} is not deterministic: two runs with the seed {spec.seed} had different "
        "histories. Findings may not replay or shrink."
        if history
        else f"{spec.system} is not deterministic: two runs with the seed {spec.seed} had the "
        "same history, but different logs."
    ]
    if logs:
        node = min(logs, key=lambda name: min(map(_log_time_s, logs[name][1:])))
        number, *texts = logs[node]
        lines += [f"  first differing log line (line {number} of {node})", *_excerpts(*texts)]
    if history:
        number, *texts = history
        lines += [f"  first differing operation (event {number - 1})", *_excerpts(*texts)]
    return "\n".join((*lines, f"  {NONDETERMINISM_CAUSES}"))


def _first_difference(first: Path, second: Path, file: str) -> tuple[int, str, str] | None:
    """Return the number and both versions of the first line in which two runs' files differ."""
    versions = [
        (directory / file).read_text(encoding="utf-8", errors="replace").splitlines()
        for directory in (first, second)
    ]
    for number, (one, other) in enumerate(zip_longest(*versions, fillvalue=""), start=1):
        if one != other:
            return number, one, other
    return None


def _log_time_s(line: str) -> float:
    try:
        return float(line.split()[0])
    except (IndexError, ValueError):
        return float("inf")


def _excerpts(one: str, other: str) -> Iterator[str]:
    """Format two versions of a line, shortened to the part around their first difference."""
    column = next(i for i, (a, b) in enumerate(zip_longest(one, other)) if a != b)
    start, end = max(0, column - _CONTEXT), column + _CONTEXT
    for number, line in enumerate((one, other), start=1):
        prefix = "..." if start else ""
        suffix = "..." if len(line) > end else ""
        text = f"{prefix}{line[start:end].strip()}{suffix}"
        yield f"    run {number}: {text if line else '(end of file)'}"
