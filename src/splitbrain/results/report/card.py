"""The content of an anomaly's card, as data for the page's template, and as plain text for copying."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec
from markupsafe import Markup

from splitbrain.results.report.advice import Advice
from splitbrain.results.report.size_limits import cut
from splitbrain.results.report.states import Reasoning, State
from splitbrain.results.report.versions import Versions
from splitbrain.results.text import clock, visible

_TEXT_LINE_MAX = 400
_LOG_LINES_MAX = 40


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """One operation of a table, as text.

    Attributes:
        value: argument, arrow, result; shortened.
        full: a longer version, if there is one.
        where: the lines of the history that have the full values, if this row shortens any.
        anchor: whether links to the operation lead here.
    """

    index: int
    events: str
    time: str
    took: str
    process: int
    node: str
    f: str
    key: str
    value: str
    full: str
    where: str = ""
    outcome: str
    error: str
    culprit: bool = False
    anchor: bool = True


class NodeMessage(msgspec.Struct, frozen=True, kw_only=True):
    """One message of a node: a line of its log, or an ``event``."""

    time_ns: int
    node: str
    text: str
    event: bool = False


class Card(msgspec.Struct, frozen=True, kw_only=True):
    """One anomaly, ready for the template.

    Attributes:
        around: the faults that triggered it, or were in force.
        unversioned: versions are not listed, because values of its key are shortened.
        smaller: it is shortened, to keep the page small.
    """

    number: int
    kind: str
    key: str | None
    checker: str
    explanation: str
    around: str
    faults: tuple[str, ...] = ()
    rows: tuple[Row, ...] = ()
    more_rows: int = 0
    transactions: Markup | None = None
    picture: Markup | None = None
    reasoning: Reasoning = Reasoning()
    versions: Versions | None = None
    messages: Sequence[NodeMessage] = ()
    more_messages: int = 0
    answers: tuple[tuple[str, str], ...] = ()
    advice: Advice | None = None
    node: str | None = None
    log: tuple[str, ...] = ()
    extra: tuple[tuple[str, str], ...] = ()
    json: Markup = Markup("[]")
    lines: str = ""
    edn: str = ""
    text: str = ""
    unversioned: bool = False
    smaller: bool = False


def card_text(card: Card) -> str:
    """The card as text; each section has its own heading."""
    key_clause = f" of key {card.key}" if card.key is not None else ""
    lines = [f"{card.kind}{key_clause}", card.explanation]
    if card.around:
        lines.append(f"{card.around}.")
    if card.advice is not None:
        lines += [f"It means: {card.advice.means}.", f"Where to look: {card.advice.look}."]
    sections = (
        ("Operations", [_row_line(row) for row in card.rows]),
        ("Shortened here, in full in", [row.where for row in card.rows if row.where]),
        ("Possible states before it", list(_state_lines(card.reasoning))),
        ("Versions", list(_version_lines(card.versions)) if card.versions else []),
        ("Last answers", [f"{node}: {answer}" for node, answer in card.answers]),
        (f"End of the log of {card.node}", list(card.log)),
        (
            "Node logs and events",
            [f"{clock(s.time_ns)} {s.node}: {s.text}" for s in card.messages[:_LOG_LINES_MAX]],
        ),
    )
    for title, body in sections:
        if body:
            lines += ["", f"{title}:", *(f"  {line}" for line in body)]
    return "\n".join(cut(visible(line), _TEXT_LINE_MAX) for line in lines)


def _row_line(row: Row) -> str:
    words = [f"#{row.events}", row.time, f"process {row.process}", row.node, row.f, row.value]
    end = f"{row.outcome} {row.error}".strip()
    remark = "  <- impossible" if row.culprit else ""
    return " ".join(word for word in words if word) + f": {end}{remark}"


def _state_lines(reasoning: Reasoning) -> Iterator[str]:
    if reasoning.about:
        yield reasoning.about
    for state in reasoning.states:
        yield _state_line(state)
    if reasoning.more_states:
        yield f"and {reasoning.more_states} more states"
    for step in reasoning.impossible:
        yield " ".join(word for word in (step.what, step.state, step.why) if word)
    if reasoning.unstated:
        yield reasoning.unstated


def _state_line(state: State) -> str:
    order = ", ".join(f"#{index}" for index in state.order)
    order_clause = f" after {'... ' if state.earlier else ''}{order}" if order else ""
    reasons = "; ".join(step.why for step in state.impossible if step.why) or state.why
    return f"{state.state}{order_clause}" + (f": {reasons}" if reasons else "")


def _version_lines(versions: Versions) -> Iterator[str]:
    for row in versions.rows:
        if row.marks or row.culprit:
            branch = "  | " if row.branch else ""
            marks = "; ".join(f"{word}: {text}" if text else word for word, text in row.marks)
            first = f", read by {row.first.text}" if row.first else ""
            origin = ", ".join(word for word in (row.writer, row.known) if word)
            yield f"{branch}{row.value} ({origin}{first})" + (f" {marks}" if marks else "")
