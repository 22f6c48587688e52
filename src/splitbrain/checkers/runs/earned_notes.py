"""What ``earned`` adds to a verdict from its statistics: services, sequences and stray files."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.result_text import name_list
from splitbrain.checkers.runs.outside_files import written_text
from splitbrain.checkers.runs.plays import CUT_SHORT, NOT_STARTED
from splitbrain.checkers.runs.pod_notes import eviction_note
from splitbrain.checkers.statement import Note, Statement
from splitbrain.checkers.verdict import UNKNOWN, VALID

_WIDTH: Final = 120


def earned_notes(
    stats: Mapping[str, Any], *, stated_sequence: str = "", states_files: bool = False
) -> tuple[Note, ...]:
    """Return the notes of a result.

    Args:
        stated_sequence: the incomplete sequence that the summary describes.
        states_files: whether the summary names the files outside the data directory.
    """
    notes = []
    if leads := stats.get("leads"):
        notes.append(Note(label="lead", lines=tuple(leads)))
    if rejected := stats.get("rejected_evictions"):
        notes.append(eviction_note(rejected))
    if text := stats.get("served_elsewhere"):  # other servers can explain an anomaly
        notes.append(Note(label="warning", lines=(text,), repeats_summary=True))
    if stats.get("faults"):
        notes += _service_notes(stats)
    notes += _sequence_notes(stats, stated_sequence)
    if names := stats.get("written_outside"):
        lines = (written_text(names),)
        notes.append(
            Note(label="note", lines=lines, is_footnote=True, repeats_summary=states_files)
        )
    return tuple(note for note in notes if note.lines)


def blaming_sequences(
    statement: Statement, incomplete: Mapping[str, str], total: int
) -> Statement:
    """Declare that the first incomplete sequence failed, or how much more time all of them need."""
    problems = list(incomplete.values())
    if problems[0] not in (CUT_SHORT, NOT_STARTED):
        return replace(statement, conditions=(*statement.conditions, "failed-sequence"))
    started = max(1, total - problems.count(NOT_STARTED))
    return replace(statement, time_factor=max(2.0, 1.5 * total / started))


def _service_notes(stats: Mapping[str, Any]) -> Iterator[Note]:
    """List the faults that reached each service of a stack."""
    services, protected = stats.get("services", {}), stats.get("protected_services", ())
    missed = [name for name, faults in services.items() if not faults and name not in protected]
    lines = tuple(
        f"{name}: {', '.join(faults) or 'protected'}"
        for name, faults in services.items()
        if name not in missed
    )
    yield Note(label="services", lines=lines, verdicts=(VALID,))
    if missed:
        text = f"no fault reached {name_list(missed)}; run longer, or use the option targets"
        yield Note(label="skipped", lines=(text,), verdicts=(VALID,))


def _sequence_notes(stats: Mapping[str, Any], stated_sequence: str) -> Iterator[Note]:
    """List the sequences that counted, and the others with their reasons."""
    counts = stats.get("sequences", {})
    played = (f"{name} ({n} times)" if n > 1 else name for name, n in counts.items())
    yield _sequence_note("played", ", ".join(played))
    if omitted := stats.get("sequences_omitted"):
        yield _sequence_note("skipped", f"the steps that need {' or '.join(omitted)}")
    names_by_problem: dict[str, list[str]] = {}
    for name, problem in stats.get("incomplete_sequences", {}).items():
        if name == stated_sequence:
            yield replace(
                _sequence_note("incomplete", f"{name}: {problem}"), repeats_summary=True
            )
        else:
            names_by_problem.setdefault(problem, []).append(name)
    for problem, names in names_by_problem.items():
        yield _sequence_note("incomplete", f"{', '.join(names)}: {problem}")
    for f in stats.get("never_sent", ()):
        yield _sequence_note("incomplete", f"the sequences sent no {f} operation")


def _sequence_note(label: str, text: str) -> Note:
    lines = textwrap.wrap(text, _WIDTH, break_on_hyphens=False)
    return Note(label=label, lines=tuple(lines), verdicts=(VALID, UNKNOWN))
