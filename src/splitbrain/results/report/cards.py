"""Anomaly cards, each of which shows one anomaly with all of its evidence.

A checker can put these optional fields in ``Anomaly.picture``. Other fields are displayed as they
are.

    op       the index of the offending event
    states   the possible states before that event; see the module ``states``, which also describes
        ``impossible``, ``order`` and ``why``
    hidden   the number of other operations involved
    node     for a crash, the node that crashed
    log      for a crash, the last lines of that node's log
    answers  for a divergence, the last response of each node
    graph    transactions and their dependencies; see the module ``transactions``

All cards share a byte budget. The first cards are complete. A card that would take more than a
third of the remaining budget is rebuilt with lower limits (``size_limits.LEVELS``). Once the budget
is used up, the remaining anomalies get no cards.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec
import numpy as np
from markupsafe import Markup

from splitbrain.checkers.time_text import TimeFormat
from splitbrain.checkers.verdict import Anomaly
from splitbrain.history.edn_ops import line_of_op, unmarked
from splitbrain.history.named_process import client_of
from splitbrain.history.op import Op
from splitbrain.results.anomalies import failing_operation, pick
from splitbrain.results.anomaly_kinds import kind_label
from splitbrain.results.bands import Application, describe
from splitbrain.results.logs import UntimedLine, windows_of
from splitbrain.results.report import picture
from splitbrain.results.report.advice import Advice, advice_on
from splitbrain.results.report.embed import script_json
from splitbrain.results.report.frame import Interval, Ints, members_near
from splitbrain.results.report.page import Page
from splitbrain.results.report.size_limits import (
    BARE,
    CARDS_BUDGET,
    FULL,
    LEVELS,
    MESSAGE_MAX,
    NAME_MAX,
    CardLimits,
    abbreviate,
    abbreviate_op,
    cut,
    fits,
    page_size,
)
from splitbrain.results.report.states import (
    Reasoning,
    State,
    as_list,
    drawn_order,
    reasoning_of,
)
from splitbrain.results.report.transactions import draw_transactions
from splitbrain.results.report.versions import Versions, applies, versions_of
from splitbrain.results.text import (
    clock,
    count,
    key_text,
    plural,
    span,
    value_text,
    visible,
)
from splitbrain.results.verdict_text import AFTERMATH_NS, anomaly_text

CARDS_MAX = 30
_ANSWERS_MAX = 60
_COPIED_MAX = 2_000
_LINE_MAX = 1_000
_KEY_OPS_MAX = 50_000
"""The maximum number of operations that are read to list the versions of keys."""
_MOMENTS_MAX = 200

_CAUSE_NOTE = (
    "The cause was confirmed by repeating the run without that fault, which produced no "
    "anomaly up to this point."
)
_SAME_NS = 1_000_000
_CHARTED_EVENTS = {"lease": "left_ms", "timestamp": "ms"}
"""Frequent event kinds that have their own chart, and the field that the chart needs."""
_HANDLED_FIELDS = frozenset({
    "answers", "calls", "graph", "hidden", "left_out", "log", "more_states", "node", "op", "ops",
    "order", "scope", "states", "impossible", "time_ns", "unstated", "why",
})  # fmt: skip


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """One operation as a table row.

    Attributes:
        value: the argument and the result, joined by an arrow and truncated.
        full: a longer version of ``value``, if there is one.
        where: the lines of the history with the full values, if this row truncates any.
        anchor: whether this row is the target of links to the operation.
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
    """A log line or an event from a node. If it is ``untimed``, its time only sets its position."""

    time_ns: int
    node: str
    text: str
    event: bool = False
    untimed: bool = False


class Card(msgspec.Struct, frozen=True, kw_only=True):
    """One anomaly, ready for the template.

    Attributes:
        explanation: the checker's explanation.
        headline: a short description of the anomaly.
        details: the evidence lines below the headline.
        around: a note that explains why a fault is called the cause, if one is.
        faults: the faults that are visible in the diagram.
        unversioned: whether the versions of the key are omitted because its values are truncated.
        smaller: whether the card was shortened to keep the page small.
        picture: the diagram of the clients that are involved in the anomaly.
        full_picture: the diagram that also has the other clients, if any were active.
        other_clients: the number of those clients.
        group: the number of the first card of the same kind. Later ones are collapsed below it.
    """

    number: int
    kind: str
    key: str | None
    checker: str
    explanation: str
    headline: str = ""
    details: tuple[str, ...] = ()
    around: str
    faults: tuple[str, ...] = ()
    rows: tuple[Row, ...] = ()
    more_rows: int = 0
    transactions: Markup | None = None
    picture: Markup | None = None
    full_picture: Markup | None = None
    other_clients: int = 0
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
    group: int = 0


def cards_of(page: Page, budget: int = CARDS_BUDGET) -> list[Card]:
    """Build cards for the first ``CARDS_MAX`` anomalies, as many as fit in ``budget`` bytes."""
    cards: list[Card] = []
    shown_ops: set[int] = set()
    key_operations = _KeyOperations(page)
    groups = {
        id(example): number
        for number, kind in enumerate(page.kinds, start=1)
        for example in kind.examples
    }
    for number, finding in enumerate(page.findings[:CARDS_MAX], start=1):
        case = _case(finding.anomaly, page, key_operations)
        for level in LEVELS:
            card = _card(number, finding.checker, case, page, level)
            card = msgspec.structs.replace(card, text=card_text(card))
            size = page_size(card)
            if size <= (budget if level is BARE else budget // 3):
                break
        else:
            break
        budget -= size
        # Links to an operation lead to the first card that shows it.
        rows = [msgspec.structs.replace(r, anchor=r.index not in shown_ops) for r in card.rows]
        shown_ops |= {row.index for row in rows}
        cards.append(msgspec.structs.replace(card, rows=tuple(rows), group=groups[id(finding)]))
    return cards


class _KeyOperations:
    """All operations on the keys that have anomalies, up to ``_KEY_OPS_MAX`` in total."""

    def __init__(self, page: Page) -> None:
        self._frame = page.frame
        self._remaining = _KEY_OPS_MAX
        self._operations: dict[int, list[Interval]] = {}

    def rows(self, key: Any) -> Ints:
        """Return the rows of a key's operations, or all rows if no operation has a key."""
        if key is None:
            return np.arange(0 if self._frame.keys else len(self._frame))
        text = cut(key_text(abbreviate(key, NAME_MAX)), NAME_MAX)
        positions = [position for position, name in enumerate(self._frame.keys) if name == text]
        return np.flatnonzero(np.isin(self._frame.key, positions))

    def operations(self, rows: Ints) -> list[Interval]:
        """Return the operations of these rows, or none if that would exceed the total limit."""
        first = int(rows[0]) if len(rows) else -1
        if first not in self._operations:
            fitting_rows = rows.tolist() if len(rows) <= self._remaining else []
            self._remaining -= len(fitting_rows)
            self._operations[first] = [self._frame[row] for row in fitting_rows]
        return self._operations[first]


class _Case(NamedTuple):
    """One anomaly, and the related data from the run.

    Attributes:
        data: the checker's ``Anomaly.picture``.
        neighbor_rows: the rows of the frame from which neighboring operations are chosen.
        key_operations: all operations on its key, if it is a register whose versions can be listed.
        has_long_values: whether some values are too long to list the versions.
        occurred_ns: when the anomaly was observed, or -1 if it involves no operation.
    """

    anomaly: Anomaly
    data: Mapping[str, Any]
    evidence: Sequence[Interval]
    key: Any
    neighbor_rows: Ints
    key_operations: Sequence[Interval]
    has_long_values: bool
    occurred_ns: int

    def first_operations(self, count: int) -> list[Interval]:
        """Return the first operations of the evidence, always including the offending one."""
        first = list(self.evidence[:count])
        blamed_index = self.anomaly.blamed
        culprit = next((i for i in self.evidence[count:] if i.has_event(blamed_index)), None)
        return first if culprit is None else [*first[: count - 1], culprit]


def _case(anomaly: Anomaly, page: Page, all_key_operations: _KeyOperations) -> _Case:
    data = anomaly.picture if isinstance(anomaly.picture, Mapping) else {}
    evidence = [page.frame[row] for row in page.frame.rows_of(anomaly.ops)]
    key = anomaly.key if anomaly.key is not None else (evidence[0].key if evidence else None)
    rows = all_key_operations.rows(key)
    key_operations = all_key_operations.operations(rows)
    key_operations = key_operations if applies(key_operations) else []
    ops = (
        op
        for interval in key_operations
        for op in (interval.begin, interval.end)
        if op is not None
    )
    has_long_values = any(not fits(op.value) or not fits(op.ext) for op in ops)
    neighbor_rows = np.arange(len(page.frame)) if key is None else rows
    events = failing_operation(anomaly, pick(page.data.history, anomaly.ops))
    occurred_ns = -1 if events is None else events[1].time_ns
    return _Case(
        anomaly,
        data,
        evidence,
        key,
        neighbor_rows,
        [] if has_long_values else key_operations,
        has_long_values,
        occurred_ns,
    )


def _card(number: int, checker: str, case: _Case, page: Page, limits: CardLimits) -> Card:
    anomaly, history = case.anomaly, page.data.history
    data = abbreviate(case.data, limits.data)
    hidden_count = data.get("hidden")
    node = data.get("node") if isinstance(data.get("node"), str) else None
    log = as_list(data.get("log")) or list(page.data.log_tails.get(node or "", ()))
    text = anomaly_text(
        anomaly,
        history,
        page.bands,
        page.nodes,
        aftermath_ns=AFTERMATH_NS,
        plays=page.plays,
        suspect=page.suspects.of_anomaly(anomaly),
    )
    has_cause = any(band.caused(case.occurred_ns) for band in page.bands)
    messages, more_messages = _node_messages(case, page, limits)
    shown_operations = case.first_operations(limits.rows)
    operations = [*shown_operations, *case.evidence[:_COPIED_MAX]]
    events = {op.index for i in operations for op in (i.begin, i.end) if op is not None}
    ops = list(pick(history, sorted(events.union(anomaly.ops[:_COPIED_MAX]))).values())
    times = TimeFormat.of(*(interval.begin for interval in shown_operations))
    order = [index for index, _ in drawn_order(case.data)]
    diagrams = _diagrams(case, shown_operations, page, limits)
    return Card(
        number=number,
        kind=kind_label(anomaly),
        key=None if anomaly.key is None else key_text(anomaly.key),
        checker=checker,
        explanation=cut(anomaly.explanation, limits.sentence),
        headline=text.headline,
        details=text.details,
        around=_CAUSE_NOTE if has_cause else "",
        faults=tuple(cut(fault, limits.sentence) for fault in _faults(case, page)),
        rows=tuple(
            row_of(
                interval,
                "" if page.timeless else times.seconds(interval.begin.time_ns),
                anomaly.blamed,
                limits,
            )
            for interval in shown_operations
        ),
        more_rows=len(case.evidence)
        - len(shown_operations)
        + (hidden_count if isinstance(hidden_count, int) else 0),
        transactions=draw_transactions(case.data.get("graph")),
        picture=diagrams.involved,
        full_picture=diagrams.full,
        other_clients=diagrams.other_clients,
        reasoning=reasoning_of(data),
        versions=versions_of(case.key_operations, anomaly.ops, order, timeless=page.timeless)
        if case.key_operations and case.evidence
        else None,
        messages=messages,
        more_messages=more_messages,
        answers=_answers(data.get("answers"), limits),
        advice=advice_on(anomaly, checker),
        node=None if node is None else cut(node, NAME_MAX),
        log=tuple(cut(str(line), _LINE_MAX) for line in log[-40:]),
        extra=tuple(
            (cut(str(name), limits.short), cut(value_text(value), 2 * limits.short))
            for name, value in data.items()
            if name not in _HANDLED_FIELDS
        ),
        json=json_script(ops, limits.copy, limits.copied),
        lines=json_lines(ops, limits.copy, limits.copied),
        edn=edn_lines(ops, limits.copy, limits.copied),
        unversioned=case.has_long_values,
        smaller=limits is not FULL,
    )


def _faults(case: _Case, page: Page) -> list[str]:
    if not case.evidence:
        return []
    start_ns, stop_ns = picture.window_of(case.evidence, page.horizon_ns)
    active_bands = [
        band
        for band in page.bands
        if band.start_ns < stop_ns and band.until_ns(page.horizon_ns) > start_ns
    ]
    texts = []
    for band in active_bands[:6]:
        text = describe(band, page.nodes)
        if not page.timeless:
            text += f" {_period_text(band)}"
        texts.append(f"{text} (cause)" if band.caused(case.occurred_ns) else text)
    return texts


def _period_text(band: Application) -> str:
    """Describe when a fault was active.

    The interval of a crash includes the restart, so the node may respond before the interval ends.
    """
    start = clock(band.start_ns)
    if band.end_ns is None:
        return f"from {start} to the end of the run"
    if band.is_crash:
        return f"at {start} and had been restarted by {clock(band.end_ns)}"
    return f"from {start} to {clock(band.end_ns)}"


class _Diagrams(NamedTuple):
    involved: Markup | None
    full: Markup | None
    other_clients: int


def _diagrams(
    case: _Case, shown_operations: Sequence[Interval], page: Page, limits: CardLimits
) -> _Diagrams:
    """Draw the clients that are involved in an anomaly, and separately all that were active."""
    if not shown_operations:
        return _Diagrams(None, None, 0)
    frame, order = page.frame, drawn_order(case.data)[-limits.rows :]
    rows = np.asarray(
        frame.rows_of(interval.begin.index for interval in shown_operations), np.int64
    )
    neighbor_rows = members_near(
        rows[np.isin(rows, case.neighbor_rows)], case.neighbor_rows, limits.neighbours
    )
    order_operations = [frame[row] for row in frame.rows_of(index for index, _ in order)]
    neighbors = picture.in_window(
        [frame[row] for row in neighbor_rows.tolist()], shown_operations, page.horizon_ns
    )
    draw = partial(
        picture.draw,
        shown_operations,
        bands=page.bands,
        horizon_ns=page.horizon_ns,
        culprit=case.anomaly.blamed,
        showed_ns=case.occurred_ns,
        unit="" if page.timeless else " s",
        order=order,
        order_operations={interval.begin.index: interval for interval in order_operations},
        title_max=limits.title,
    )
    involved = {client_of(interval.begin.process) for interval in shown_operations}
    others = {client_of(interval.begin.process) for interval in neighbors} - involved
    return _Diagrams(
        draw([each for each in neighbors if client_of(each.begin.process) in involved]),
        draw(neighbors) if others else None,
        len(others),
    )


def _answers(value: Any, limits: CardLimits) -> tuple[tuple[str, str], ...]:
    if not isinstance(value, Mapping):
        return ()
    return tuple(
        (
            cut(str(node), limits.short),
            cut(key_text(abbreviate(answer, limits.short)), limits.short),
        )
        for node, answer in list(value.items())[:_ANSWERS_MAX]
    )


# --- an operation as a row ----------------------------------------------------------------------


def _value_text(interval: Interval, value_max: int) -> str:
    """Format the argument and the result, joined by an arrow."""
    argument, end = interval.begin.value, interval.end
    argument_text = "" if argument is None else value_text(abbreviate(argument, value_max))
    if end is None or end is interval.begin or end.value == argument:
        return (
            "nil"
            if argument is None and end is not None and end.type == "ok"
            else argument_text
        )
    if end.value is None:
        return f"{argument_text} \u2192 nil" if argument_text else ""
    return f"{argument_text} \u2192 {value_text(abbreviate(end.value, value_max))}".lstrip()


def row_of(interval: Interval, time: str, culprit: int | None, limits: CardLimits) -> Row:
    """Format an operation as a row. ``time`` is its formatted start time."""
    begin, end = interval.begin, interval.end
    value, full = (_value_text(interval, size) for size in (limits.short, limits.value))
    name_max = min(NAME_MAX, limits.short)
    error = (end.error or "") if end is not None else ""
    is_complete = len(error) <= limits.short and len(begin.f) <= name_max
    events = [op for op in (begin, end) if op is not None]
    shortened = [
        op.index
        for op in events
        if not (is_complete and fits(op.value, limits.value) and fits(op.ext, limits.value))
        or not fits(op.key, NAME_MAX)
    ]
    duration_text = (
        "no response" if end is None else "" if not time else span(end.time_ns - begin.time_ns)
    )
    return Row(
        index=begin.index,
        events="\u2013".join(dict.fromkeys(str(op.index) for op in events)),
        time=time,
        took=duration_text,
        process=begin.process,
        node=cut(interval.node or "", name_max),
        f=cut(begin.f, name_max),
        key="" if interval.key is None else key_text(abbreviate(interval.key, name_max)),
        value=value,
        full=full if full != value else "",
        where=lines_in_history(shortened) if shortened else "",
        outcome=interval.outcome,
        error=cut(error, limits.short),
        culprit=interval.has_event(culprit),
    )


# --- logs and events of the nodes ---------------------------------------------------------------


def _node_messages(
    case: _Case, page: Page, limits: CardLimits
) -> tuple[list[NodeMessage], int]:
    """Return node logs and events within 2 s of the anomaly, and the number omitted.

    An event is skipped if the node logged the same thing at the same time. If there are too many
    messages, those closest to the offending operation are kept.
    """
    ops = pick(page.data.history, case.anomaly.ops[-_MOMENTS_MAX:])
    if page.timeless or not ops:
        return [], 0
    blamed_index = case.anomaly.blamed
    nearest_ns = ops[blamed_index if blamed_index in ops else max(ops)].time_ns
    windows = windows_of(op.time_ns for op in ops.values())

    def is_near(time_ns: int) -> bool:
        return any(start <= time_ns <= stop for start, stop in windows)

    messages = [
        NodeMessage(
            time_ns=line[0], node=node, text=line[1], untimed=isinstance(line, UntimedLine)
        )
        for node, lines in page.data.log_lines.items()
        for line in lines
        if is_near(line[0])
    ]
    log_texts = {
        (message.node, message.time_ns // _SAME_NS): message.text for message in messages
    }
    for event in page.data.events:
        time_ns, node, kind = event.get("time_ns"), event.get("node"), str(event.get("kind"))
        if not isinstance(time_ns, int) or not isinstance(node, str) or not is_near(time_ns):
            continue
        if _CHARTED_EVENTS.get(kind) in event:
            continue
        if kind not in log_texts.get((node, time_ns // _SAME_NS), ""):
            hidden = (
                "time_ns",
                "node",
                "kind",
                *(("polled", "term") if "polled" in event else ()),
            )
            fields_text = ", ".join(
                f"{name} {value_text(value)}"
                for name, value in event.items()
                if name not in hidden and value
            )
            text = cut(": ".join(filter(None, (kind, fields_text))), MESSAGE_MAX)
            messages.append(NodeMessage(time_ns=time_ns, node=node, text=text, event=True))
    messages.sort(key=lambda message: abs(message.time_ns - nearest_ns))
    nearest = sorted(
        messages[: limits.messages], key=lambda message: (message.time_ns, message.node)
    )
    return nearest, len(messages) - len(nearest)


# --- a card as plain text -------------------------------------------------------------------------


_TEXT_LINE_MAX = 400
_LOG_LINES_MAX = 40


def card_text(card: Card) -> str:
    """Format a card as plain text, with a heading for each section."""
    lines = [card.headline, *card.details, "", card.explanation, *filter(None, [card.around])]
    if card.advice is not None:
        lines.append(f"Meaning: {card.advice.means}")
        if card.advice.causes:
            lines.append("Possible causes include:")
        lines += [f"  {cause}" for cause in card.advice.causes]
    sections = (
        ("Operations", [_row_line(row) for row in card.rows]),
        ("Full values of truncated operations", [row.where for row in card.rows if row.where]),
        ("Possible states before the offending operation", list(_state_lines(card.reasoning))),
        ("Versions", list(_version_lines(card.versions)) if card.versions else []),
        ("Last responses", [f"{node}: {answer}" for node, answer in card.answers]),
        (f"From the log of {card.node}", list(card.log)),
        (
            "Node logs and events",
            [
                f"{'?' if s.untimed else clock(s.time_ns)} {s.node}: {s.text}"
                for s in card.messages[:_LOG_LINES_MAX]
            ],
        ),
    )
    for title, body in sections:
        if body:
            lines += ["", f"{title}:", *(f"  {line}" for line in body)]
    return "\n".join(cut(visible(line), _TEXT_LINE_MAX) for line in lines)


def _row_line(row: Row) -> str:
    words = [f"#{row.events}", row.time, f"process {row.process}", row.node, row.f, row.value]
    end = f"{row.outcome} {row.error}".strip()
    remark = "  <- offending operation" if row.culprit else ""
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


# --- operations for copying -----------------------------------------------------------------------


TEXT_MAX = 60_000
"""The maximum length of copyable text. Its last line counts the operations that do not fit."""

VALUE_MAX = 20_000
"""The maximum size in bytes of one value in copyable text."""

_NAMED_MAX = 12


def lines_in_history(indexes: Sequence[int]) -> str:
    """Name the lines that hold these events, such as ``history.jsonl, lines 5 and 9``."""
    lines = [count(index + 1) for index in dict.fromkeys(indexes)]
    unlisted = len(lines) - _NAMED_MAX
    listed = lines if unlisted <= 0 else [*lines[:_NAMED_MAX], f"{count(unlisted)} more"]
    listing = ", ".join(listed[:-1]) + (" and " if listed[1:] else "") + listed[-1]
    return f"history.jsonl, {'line' if len(lines) == 1 else 'lines'} {listing}"


def json_lines(ops: Sequence[Op], budget: int = TEXT_MAX, value_max: int = VALUE_MAX) -> str:
    """Format operations as in history.jsonl, with values truncated to ``value_max`` bytes."""
    return "\n".join(_copy_lines(ops, _json_line, "#", budget, value_max))


def edn_lines(ops: Sequence[Op], budget: int = TEXT_MAX, value_max: int = VALUE_MAX) -> str:
    """Format operations as in ``history.edn``, with values truncated to ``value_max`` bytes.

    Invisible and bidirectional characters are escaped, so that they cannot affect the page or a
    terminal. Trailing comments name the truncated operations and count the omitted ones.

    >>> op = Op(index=3, time_ns=12, process=0, type="ok", f="read", key="x", value=3)
    >>> print(edn_lines([op]))
    {:index 3, :time 12, :type :ok, :process 0, :f :read, :value ["x" 3], :independent true}
    >>> print(edn_lines([op] * 3, budget=100).splitlines()[-1])
    ; 2 more operations are omitted for length; see history.jsonl
    """
    return "\n".join(
        _copy_lines(ops, lambda op: _escape_hidden(line_of_op(op)), ";", budget, value_max)
    )


def json_script(
    ops: Sequence[Op], budget: int = TEXT_MAX, value_max: int = VALUE_MAX
) -> Markup:
    """Format the same operations as ``json_lines``, as an array for a ``<script>`` element."""
    lines = _copy_lines(ops, _json_line, "#", budget, value_max)
    operations = [json.loads(line) for line in lines if not line.startswith("#")]
    notes = [{"note": line[2:]} for line in lines if line.startswith("#")]
    return script_json(operations + notes)


def _json_line(op: Op) -> str:
    plain = msgspec.to_builtins(op, enc_hook=repr)
    return json.dumps(plain, separators=(",", ":"), default=repr)


def _copy_lines(
    ops: Sequence[Op], line_of: Callable[[Op], str], comment: str, budget: int, value_max: int
) -> list[str]:
    copied: list[str] = []
    shortened: list[int] = []
    for op in ops:
        short_op = abbreviate_op(op, value_max)
        # The markers of the original format no longer apply to a truncated operation.
        line = line_of(op if short_op is op else unmarked(short_op))
        budget -= len(line) + 1
        if budget < 0:
            break
        copied.append(line)
        if short_op is not op:
            shortened.append(op.index)
    left_out = len(ops) - len(copied)
    if shortened:
        count_text = plural(len(shortened), "operation")
        copied.append(
            f"{comment} {count_text} truncated; the full values are in "
            f"{lines_in_history(shortened)}"
        )
    if left_out:
        verb_phrase = "operation is" if left_out == 1 else "operations are"
        copied.append(
            f"{comment} {left_out} more {verb_phrase} omitted for length; see history.jsonl"
        )
    return copied


def _escape_hidden(line: str) -> str:
    r"""Escape the invisible characters in an EDN line. They only occur inside strings.

    >>> _escape_hidden('{:value "a\u202eb"}')
    '{:value "a\\u202eb"}'
    """
    if visible(line) == line:
        return line
    # Escape as JSON does, so that characters above U+FFFF become surrogate pairs.
    return "".join(c if visible(c) == c else json.dumps(c)[1:-1] for c in line)
