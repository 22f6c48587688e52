"""Lays out the sequence diagram of an attempt. The template draws it as SVG.

Each service has a lifeline. Requests, replies and notes follow each other in the order of their
times, at even distances, because a stall of seconds may lie between calls that take microseconds.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from splitbrain.checkers.attempts import ACT, CHECK, EXITED, MISSED, UNHEALTHY
from splitbrain.errors import MalformedFile
from splitbrain.history.op import Op
from splitbrain.results.attempts import CALL, FAULT_NOUNS
from splitbrain.results.runs import StoredRun
from splitbrain.results.text import plural, shorten

CALLS_MAX: Final = 100
_NOTES_MAX: Final = 60
_CLIENT: Final = "client"
_WIDTH, _GUTTER, _LANE_MIN, _LANE_MAX = 1100, 70, 110, 480
_CHARACTER_WIDTH: Final = 7.3
_LABEL_MAX, _NOTE_MAX = 72, 120
_HEIGHTS: Final = {"request": 28, "reply": 21, "note": 30, "gap": 28}
_LOST_REPLIES: Final = frozenset({"lost-reply", "kill", "error-reply"})
_LOST_REQUESTS: Final = frozenset({"dropped-request", "rejected-request", "partition"})
_FAULT_NOTES: Final = {
    "start-kill": "{node} was killed",
    "stop-kill": "{node} was restarted",
    "start-pause": "{node} was paused",
    "stop-pause": "{node} was resumed",
    "stop-late-request": "the late request was delivered",
    "start-partition": "the partition began",
    "stop-partition": "the partition was healed",
    EXITED: "{node} exited",
    UNHEALTHY: "{node} did not become ready again",
}


class _Call(msgspec.Struct, frozen=True, kw_only=True):
    time_ns: int
    caller: str
    callee: str
    shape: str
    node: str = ""
    replied_ns: int | None = None
    outcome: str = ""
    status: str = ""
    writes: bool = False
    idle: bool = False
    fault: str = ""
    actor: str = ""

    @property
    def name(self) -> tuple[str, str, str]:
        return self.caller, self.callee, self.shape


class _Parameters(msgspec.Struct, frozen=True):
    node: str = ""


class _Value(msgspec.Struct, frozen=True):
    """The fields of all operations that the diagram shows."""

    name: str = ""
    actor: str = ""
    node: str = ""
    text: str = ""
    parameters: _Parameters = _Parameters()
    proof: list[object] | None = None


class Row(msgspec.Struct, kw_only=True):
    """One line of the diagram.

    Attributes:
        kind: ``request``, ``reply``, ``note``, or ``gap`` for calls that are omitted.
        source: the service at which an arrow starts, or a note stands.
        style: CSS classes.
        is_cut: whether a fault ended the arrow before it reached its target.
        label: ``text``, shortened to fit.
        x: where the label starts.
        width: the estimated width of the label.
    """

    kind: str
    time_ns: int
    text: str
    source: str = _CLIENT
    target: str = _CLIENT
    style: str = ""
    is_cut: bool = False
    label: str = ""
    x: int = 0
    y: int = 0
    width: int = 0
    start_x: int = 0
    end_x: int = 0


class Diagram(msgspec.Struct, frozen=True, kw_only=True):
    """A diagram. ``lanes`` has the position of each lifeline, and ``idle`` counts hidden calls."""

    width: int
    height: int
    lane_width: int
    lanes: Mapping[str, int]
    rows: Sequence[Row]
    idle: int
    omitted: int

    @property
    def first_struck(self) -> Row | None:
        """The request of the first call at which a fault struck."""
        requests = (row for row in self.rows if row.kind == "request")
        return next((row for row in requests if "struck" in row.style), None)


def diagram_of(run: StoredRun) -> Diagram:
    """Lay out the diagram of an attempt, or raise MalformedFile."""
    try:
        events = [event for event in run.events if event.get("kind") == CALL]
        calls = sorted(msgspec.convert(events, list[_Call]), key=lambda call: call.time_ns)
        ops = [(op, msgspec.convert(op.value or {}, _Value)) for op in run.history]
    except msgspec.ValidationError as error:
        raise MalformedFile(run.path, None, f"malformed call or operation: {error}") from error
    busy = [call for call in calls if call.fault or not call.idle]
    struck = {call.name for call in busy if call.fault}
    shown, omitted = _select(busy, struck)
    notes = [note for op, value in ops if (note := _note(op, value, calls))]
    if len(notes) > _NOTES_MAX:
        notes = sorted(notes, key=lambda note: "plain" not in note.style)[-_NOTES_MAX:]
    rows = [*notes, *(row for call in shown for row in _arrows(call, call.name in struck))]
    rows += _gaps(shown, omitted)
    rows.sort(key=lambda row: row.time_ns)
    names = [_CLIENT, *(name for row in rows for name in (row.source, row.target))]
    # A service that polls would otherwise come before the service that the client calls.
    first = [call.callee for call in shown if call.caller == _CLIENT]
    services = list(dict.fromkeys([_CLIENT, *first, *names]))
    lane_width = max(_LANE_MIN, min(_LANE_MAX, (_WIDTH - _GUTTER) // len(services)))
    width = max(_WIDTH, _GUTTER + lane_width * len(services))
    lanes = {
        name: _GUTTER + lane_width * n + lane_width // 2 for n, name in enumerate(services)
    }
    return Diagram(
        width=width,
        height=_place(rows, lanes, width),
        lane_width=lane_width,
        lanes=lanes,
        rows=rows,
        idle=len(calls) - len(busy),
        omitted=len(omitted),
    )


def _select(
    calls: Sequence[_Call], struck: set[tuple[str, str, str]]
) -> tuple[list[_Call], list[_Call]]:
    """Split the calls into shown and omitted ones. Those near a fault and writes are preferred."""
    faults = [n for n, call in enumerate(calls) if call.fault][:CALLS_MAX] or [0]
    repeated = [n for n, call in enumerate(calls) if call.name in struck and n > faults[0]]
    preferred = {*faults, *repeated[:5]}

    def cost(n: int) -> tuple[bool, int]:
        distance = min(abs(n - fault) for fault in faults)
        return n not in preferred, distance * (1 if calls[n].writes or calls[n].actor else 4)

    chosen = set(sorted(range(len(calls)), key=cost)[:CALLS_MAX])
    return (
        [call for n, call in enumerate(calls) if n in chosen],
        [call for n, call in enumerate(calls) if n not in chosen],
    )


def _gaps(shown: Sequence[_Call], omitted: Sequence[_Call]) -> Iterator[Row]:
    times = [call.time_ns for call in shown]
    counts: Counter[int] = Counter()
    begins: dict[int, int] = {}
    for call in omitted:
        position = bisect(times, call.time_ns)
        counts[position] += 1
        begins.setdefault(position, call.time_ns)
    for position, count in counts.items():
        yield Row(kind="gap", time_ns=begins[position], text=f"{plural(count, 'call')} omitted")


def _actor_style(actor: str) -> str:
    return (
        f" actor f{(1, 4, 0, 2, 5, 6, 7, 3)[(ord(actor[0]) - ord('A')) % 8]}" if actor else ""
    )


def _arrows(call: _Call, is_related: bool) -> Iterator[Row]:
    style = ("write" if call.writes else "read") + _actor_style(call.actor)
    style += " related" * (is_related and not call.fault)
    prefix = f"{call.actor}: " if call.actor else ""
    noun = FAULT_NOUNS.get(call.fault, (call.fault,))[0]
    is_early_kill = call.fault == "kill" and call.replied_ns is None
    is_reply_lost = call.fault in _LOST_REPLIES and not is_early_kill
    suffix = f" ({noun})" if call.fault and not is_reply_lost else ""
    yield Row(
        kind="request",
        time_ns=call.time_ns,
        text=prefix + call.shape + suffix,
        label=shorten(prefix + call.shape, _LABEL_MAX) + shorten(suffix, _LABEL_MAX),
        source=call.caller,
        target=call.callee,
        style=style + " struck" * bool(call.fault),
        is_cut=call.fault in _LOST_REQUESTS or is_early_kill,
    )
    if call.replied_ns is not None and call.fault not in _LOST_REQUESTS:
        status = prefix + (call.status or call.outcome or "no reply")
        yield Row(
            kind="reply",
            time_ns=max(call.replied_ns, call.time_ns),
            text=f"{status} ({noun})" if is_reply_lost else status,
            source=call.callee,
            target=call.caller,
            style=style + " struck" * is_reply_lost,
            is_cut=is_reply_lost,
        )


def _note(op: Op, value: _Value, calls: Sequence[_Call]) -> Row | None:
    note = Row(kind="note", time_ns=op.time_ns, text="", style="plain")
    error = (op.error or "").strip().partition("\n")[0]
    if op.f == ACT:
        ending = {"invoke": "began", "ok": "returned"}.get(op.type, f"raised {error}")
        note.text = f"{value.actor and value.actor + ': '}{value.name} {ending}"
        note.style = ("doubt" if op.type == "info" else "plain") + _actor_style(value.actor)
    elif op.f == CHECK and op.type != "invoke":
        ending = {"ok": "passed", "fail": f"failed: {error}"}.get(op.type, f"raised {error}")
        note.text = f"{value.name or 'the test'} {ending}"
        note.style = {"ok": "plain passed", "fail": "failed"}.get(op.type, "doubt")
    elif op.f == MISSED:
        note.text, note.style = value.text, "doubt"
    elif op.f in _FAULT_NOTES and value.proof is None:
        node = value.node or value.parameters.node
        if (op.f, node) == ("stop-kill", _CLIENT):
            return None  # an action is never restarted
        note.text, note.style = _FAULT_NOTES[op.f].format(node=node), "struck"
        services = (call.caller for call in calls if call.node == node)
        note.source = next(services, node.rpartition("-")[0] or _CLIENT)
        if op.f in ("stop-pause", "stop-late-request"):
            # The end of the fault is recorded only after the callee has had time to reply.
            held = (it for it in calls if f"stop-{it.fault}" == op.f and it.node == node)
            replies = (it.replied_ns or op.time_ns for it in held if it.time_ns < op.time_ns)
            note.time_ns = min(op.time_ns, max(replies, default=op.time_ns))
    return note if note.text else None


def _place(rows: Sequence[Row], lanes: Mapping[str, int], width: int) -> int:
    """Set the coordinates of the rows, and return the height of the diagram."""
    y = 0
    for row in rows:
        y += _HEIGHTS[row.kind]
        row.label = row.label or shorten(row.text, _NOTE_MAX)
        row.y, row.width = y, round(len(row.label) * _CHARACTER_WIDTH)
        row.start_x, row.end_x = lanes[row.source], lanes[row.target]
        x = min(row.start_x, row.end_x) + 12
        if row.is_cut:
            row.end_x += 26 if row.end_x < row.start_x else -26
            x += 28 * (row.end_x < row.start_x)
        if row.kind in ("note", "gap"):
            x = (row.start_x if row.kind == "note" else width // 2) - row.width // 2
        row.x = max(_GUTTER + 10, min(x, width - row.width - 12))
    return y + 16
