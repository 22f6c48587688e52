"""The headline of a valid verdict, and the list of what was checked."""

from __future__ import annotations

from splitbrain.checkers.restating import statement_of
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.verdict import Result
from splitbrain.results.anomalies import leaves
from splitbrain.results.verdict_layout import Entry, Label
from splitbrain.results.verdict_text.lines import opening, wrapped


def valid_opening(result: Result) -> tuple[str, list[Entry]]:
    """Take the headline from the first check that is not routine, and give each other one a line."""
    statements = (statement_of(part) for _, part in leaves(result))
    first, *others = [each for each in statements if not each.is_routine] or [Statement()]
    title, texts = opening(first, "all checks passed")
    for other in others:
        repeats_detail = other.details and other.details[-1:] == first.details[-1:]
        texts.append("; ".join(other.clauses[:-1] if repeats_detail else other.clauses))
    return title, wrapped(Label.CHECKED, dict.fromkeys(filter(None, texts)))
