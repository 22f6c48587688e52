"""Lays out the sequence diagram of an attempt.

Each service has a lifeline, and the labels have a column beside the lifelines. Requests, replies and
notes follow each other in the order of their times, at even distances, because a stall of seconds
may lie between calls that take microseconds. A reply that directly follows its request shares its row.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Final

import msgspec

from splitbrain.checkers.runs.attempts import ACT, CHECK, EXITED, MISSED, UNHEALTHY
from splitbrain.errors import MalformedFile
from splitbrain.history.op import Op
from splitbrain.results.attempt_calls import CLIENT, MISSING, AttemptComparison, StoredCall
from splitbrain.results.attempts import FAULT_NOUNS
from splitbrain.results.call_effects import CallEffect
from splitbrain.results.runs import StoredRun
from splitbrain.results.text import plural

_OPEN_CALLS_MAX: Final = 30
"""How many calls are unfolded, besides the test's own requests and those with a fault."""
_FOLDED_ROWS_MIN: Final = 3
_FOLDED_ROWS_MAX: Final = 2000
_NEIGHBORS: Final = 2
_REPETITIONS_MAX: Final = 5
_NOTES_MAX: Final = 60
_ACTOR_COLORS: Final = (1, 4, 0, 2, 5, 6, 7, 3)
"""The numbers of the CSS colors for the racing actions A, B and so on."""
_LOST_REPLIES: Final = frozenset(
    {"lost-reply", "kill", "error-reply", "error-500", "error-504"}
)
_LOST_REQUESTS: Final = frozenset(
    {
        "dropped-request",
        "rejected-request",
        "partition",
        "rate-limit",
        "rejected-500",
        "rejected-504",
    }
)
_AT_SERVERS: Final = ("server-restart", "data-loss", "replica-lag")
"""These faults name a service in place of a node."""
_FAULT_NOTES: Final = {
    "start-kill": "{node} was killed",
    "stop-kill": "{node} was restarted",
    "start-callee-kill": "{node} was killed",
    "stop-callee-kill": "{node} was restarted",
    "start-graceful-stop": "{node} got its stop signal",
    "stop-graceful-stop": "{node} was restarted",
    "start-server-restart": "{node} was shut down",
    "stop-server-restart": "{node} was ready again",
    "start-data-loss": "{node} was shut down",
    "stop-data-loss": "{node} was ready again, without its data",
    "start-replica-lag": "the replicas of {node} stopped applying changes",
    "stop-replica-lag": "the replicas of {node} had caught up",
    "stop-sqlite-busy": "the database was unlocked",
    "start-power": "the power failed",
    "stop-power": "the programs were restarted",
    "stop-disk-full": "the disk had space again",
    "stop-disk-error": "the disk worked again",
    "start-pause": "{node} was paused",
    "stop-pause": "{node} was resumed",
    "stop-late-request": "the late request was delivered",
    "start-partition": "the partition began",
    "stop-partition": "the partition was healed",
    "stop-outage": "the outage ended",
    "stop-long-outage": "the outage ended",
    EXITED: "{node} exited",
    UNHEALTHY: "{node} did not become ready again",
}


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


class DiagramRow(msgspec.Struct, kw_only=True):
    """One line of the diagram.

    Attributes:
        kind: ``request``, ``reply`` or ``note``.
        source: the service at which an arrow starts, or a note stands.
        style: CSS classes.
        is_cut: whether a fault ended the arrow before it reached its target.
        mark: how the call differs from the attempt without faults.
        reply: the reply, unless it is in a separate row.
    """

    kind: str
    time_ns: int
    text: str
    source: str = CLIENT
    target: str = CLIENT
    style: str = ""
    is_cut: bool = False
    call: StoredCall | None = None
    mark: str = ""
    reply: str = ""


class RowStretch(msgspec.Struct, frozen=True):
    """Consecutive rows. They are folded if they have a ``summary``, and may then be omitted."""

    rows: Sequence[DiagramRow]
    summary: str = ""


class Diagram(msgspec.Struct, frozen=True, kw_only=True):
    """A diagram. ``lanes`` has the number of each service's lifeline."""

    lanes: dict[str, int]
    stretches: Sequence[RowStretch]

    @property
    def first_struck(self) -> DiagramRow | None:
        """The request of the first call at which a fault struck."""
        rows = (row for stretch in self.stretches for row in stretch.rows)
        return next((row for row in rows if row.call and row.call.fault), None)


def diagram_of(
    run: StoredRun, calls: Sequence[StoredCall], comparison: AttemptComparison
) -> Diagram:
    """Lay out the diagram of an attempt, or raise MalformedFile."""
    try:
        ops = [(op, msgspec.convert(op.value or {}, _Value)) for op in run.history]
    except msgspec.ValidationError as error:
        raise MalformedFile(run.path, None, f"malformed operation: {error}") from error
    notes = (_note(op, value, calls) for op, value in ops)
    rows = [note for note in notes if note is not None]
    if len(rows) > _NOTES_MAX:  # plain notes are dropped first
        rows = sorted(rows, key=lambda note: "plain" not in note.style)[-_NOTES_MAX:]
    busy = [call for call in calls if not call.is_background]
    struck = {call.key for call in busy if call.fault}
    for call in busy:
        rows += _arrows(call, comparison.marks.get(call, ""), is_related=call.key in struck)
    rows += (_missing_arrow(call, due_ns) for call, due_ns in comparison.missing.items())
    rows = _join_replies(sorted(rows, key=lambda row: row.time_ns))
    # A service that polls would otherwise come before the service that the client calls.
    first = [call.callee for call in busy if call.caller == CLIENT]
    names = (name for row in rows for name in (row.source, row.target))
    services = dict.fromkeys([CLIENT, *first, *names])
    return Diagram(
        lanes={name: n for n, name in enumerate(services)},
        stretches=list(_fold(rows, _open_calls(rows))),
    )


def _open_calls(rows: Sequence[DiagramRow]) -> set[StoredCall]:
    """Choose the calls that are not folded.

    Rank 0 has the neighbors and repetitions of a call with a fault, 1 the writes that differ from the
    attempt without faults, 2 other writes and racing calls, and 3 the remaining reads. Within a
    rank, the calls nearest to a fault are preferred.
    """
    marks = {row.call: row.mark for row in rows if row.call and row.kind == "request"}
    calls = [call for call in marks if call.fault or not call.is_sqlite_step]
    faults = [n for n, call in enumerate(calls) if call.fault][:_OPEN_CALLS_MAX]
    struck = {calls[n].key for n in faults}
    repetitions = [n for n, call in enumerate(calls) if call.key in struck and n > faults[0]]
    is_short = sum(not call.startup for call in calls) <= _OPEN_CALLS_MAX
    ranked = []
    for n, call in enumerate(calls):
        distance = min((abs(n - fault) for fault in faults), default=n)
        if n in repetitions[:_REPETITIONS_MAX] or (faults and distance <= _NEIGHBORS):
            ranked.append((0, distance, n))
        elif marks[call] and call.writes:
            ranked.append((1, distance, n))
        elif call.startup:
            continue
        elif call.writes or call.actor:
            ranked.append((2, distance, n))
        elif is_short or marks[call] not in ("", MISSING):
            ranked.append((3, distance, n))
    chosen = {calls[n] for _, _, n in sorted(ranked)[:_OPEN_CALLS_MAX]}
    return chosen | {call for call in calls if call.fault or call.is_own_request}


def _fold(rows: Sequence[DiagramRow], open_calls: set[StoredCall]) -> Iterator[RowStretch]:
    room = _FOLDED_ROWS_MAX
    for is_open, group in groupby(rows, lambda row: row.call is None or row.call in open_calls):
        stretch = list(group)
        if is_open or len(stretch) < _FOLDED_ROWS_MIN:
            yield RowStretch(stretch)
        elif len(stretch) > room:
            yield RowStretch((), _summary(stretch))
        else:
            room -= len(stretch)
            yield RowStretch(stretch, _summary(stretch))


def _summary(rows: Sequence[DiagramRow]) -> str:
    """Describe folded rows, as in ``40 calls during startup (3 writes, 2 new)``."""
    requests = [row for row in rows if row.kind == "request"]
    if not requests:
        return plural(len(rows), "reply", "replies")
    calls = [row.call for row in requests if row.call]
    marks = Counter(row.mark for row in requests if row.mark)
    text = plural(len(calls), "call")
    if marks[MISSING] == len(calls):
        text = plural(marks.pop(MISSING), "missing call")
    if all(call.is_sqlite_step for call in calls):
        text += " within SQLite"
    if all(call.startup for call in calls):
        text += " during startup"
    remarks = [f"{count:,} {mark}" for mark, count in marks.items()]
    if writes := sum(call.writes for call in calls):
        remarks.insert(0, plural(writes, "write"))
    return f"{text} ({', '.join(remarks)})" if remarks else text


def _actor_style(actor: str) -> str:
    if not actor:
        return ""
    position = ord(actor[0]) - ord("A")
    return f" actor f{_ACTOR_COLORS[position % len(_ACTOR_COLORS)]}"


def _arrows(call: StoredCall, mark: str, *, is_related: bool) -> Iterator[DiagramRow]:
    style = ("write" if call.writes else "read") + _actor_style(call.actor)
    if is_related and not call.fault:
        style += " related"
    prefix = f"{call.actor}: " if call.actor else ""
    noun = FAULT_NOUNS[call.fault][0] if call.fault else ""
    is_early_kill = call.fault in ("kill", "power") and call.replied_ns is None
    is_withdrawn = call.effect == CallEffect.NOT_EXECUTED and not call.is_file
    is_reply_lost = call.fault in _LOST_REPLIES and not is_early_kill
    yield DiagramRow(
        kind="request",
        time_ns=call.time_ns,
        text=prefix + call.text,
        source=call.caller,
        target=call.callee,
        style=f"{style} struck" if call.fault else style,
        is_cut=call.fault in _LOST_REQUESTS or is_early_kill or is_withdrawn,
        call=call,
        mark=noun if call.fault and not is_reply_lost else mark,
    )
    if call.replied_ns is not None and call.fault not in _LOST_REQUESTS:
        yield DiagramRow(
            kind="reply",
            time_ns=max(call.replied_ns, call.time_ns),
            text=f"{prefix}{'end of' if call.is_file else 'reply to'} {call.shape}",
            source=call.callee,
            target=call.caller,
            style=f"{style} struck" if is_reply_lost else style,
            is_cut=is_reply_lost,
            call=call,
            mark=noun if is_reply_lost else "",
            reply=call.reply,
        )


def _missing_arrow(call: StoredCall, due_ns: int) -> DiagramRow:
    return DiagramRow(
        kind="request",
        time_ns=due_ns,
        text=call.text,
        source=call.caller,
        target=call.callee,
        style="write missing" if call.writes else "read missing",
        call=call,
        mark=MISSING,
    )


def _join_replies(rows: Sequence[DiagramRow]) -> list[DiagramRow]:
    joined: list[DiagramRow] = []
    for row in rows:
        if row.kind == "reply" and not row.is_cut and joined[-1].call is row.call:
            joined[-1].reply = row.reply
        else:
            joined.append(row)
    return joined


def _note(op: Op, value: _Value, calls: Sequence[StoredCall]) -> DiagramRow | None:
    note = DiagramRow(kind="note", time_ns=op.time_ns, text="", style="plain")
    error = (op.error or "").strip().partition("\n")[0]
    if op.f == ACT:
        ending = {"invoke": "began", "ok": "returned"}.get(op.type, f"raised {error}")
        prefix = f"{value.actor}: " if value.actor else ""
        note.text = f"{prefix}{value.name} {ending}"
        note.style = ("doubt" if op.type == "info" else "plain") + _actor_style(value.actor)
    elif op.f == CHECK and op.type != "invoke":
        ending = {"ok": "passed", "fail": f"failed: {error}"}.get(op.type, f"raised {error}")
        note.text = f"{value.name or 'the test'} {ending}"
        note.style = {"ok": "plain passed", "fail": "failed"}.get(op.type, "doubt")
    elif op.f == MISSED:
        note.text = value.text
        note.style = "doubt"
    elif op.f in _FAULT_NOTES and value.proof is None:
        node = value.node or value.parameters.node
        if (op.f, node) == ("stop-kill", CLIENT):
            return None  # an action is never restarted
        note.text = _FAULT_NOTES[op.f].format(node=node)
        note.style = "struck"
        services = (call.caller for call in calls if call.node == node)
        is_server = op.f.endswith(_AT_SERVERS)
        service = node if is_server else next(services, node.rpartition("-")[0] or CLIENT)
        note.source = note.target = service
        if op.f in ("stop-pause", "stop-late-request"):
            # The end of the fault is recorded only after the callee has had time to reply.
            held = (
                call for call in calls if f"stop-{call.fault}" == op.f and call.node == node
            )
            replies = (
                call.replied_ns or op.time_ns for call in held if call.time_ns < op.time_ns
            )
            note.time_ns = min(op.time_ns, max(replies, default=op.time_ns))
    return note if note.text else None
