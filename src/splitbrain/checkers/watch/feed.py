"""Reads the writes and the watches from the history of a ``watch`` run.

    f            key   value
    write        3     17
    delete       3
    write-many         [[3, 18], [4, null]]      null deletes the key

The completion of a write may have its ``revision`` in ``ext``. No key is given the same value twice
or deleted twice, so an event identifies its write.

Each process has one watch at a time. The value of a successful ``watch``, ``resume``, ``poll`` or
``catch-up`` is a list of these entries:

    {"start": {}}                   a new watch, which begins now
    {"start": {"revision": 7}}      a new watch, which begins at revision 7
    {"start": {"token": "..."}}     the previous watch continues on a new stream
    {"events": [[7, 3, 17, 12]], "progress": 9}
                                    a batch. An event is a revision, a key, a value and optionally
                                    the previous value. Either field may be absent.
    {"compacted": true}             the system had discarded the watch's position
    {"behind": 9}                   the watch did not reach revision 9 before the test ended

An operation that receives nothing but a compaction fails with the error ``compacted``.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from splitbrain.checkers.result_text import excerpt, show, unknown_function
from splitbrain.checkers.verdict import ACKNOWLEDGED, Step, WriteOutcome
from splitbrain.errors import BadOperation
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

WRITE_FUNCTIONS: Final = ("write", "delete", "write-many")
WATCH_FUNCTIONS: Final = ("watch", "resume", "poll", "catch-up")

Change = tuple[Any, Any]
"""A key and its new value, which is None for a delete."""


class Write(msgspec.Struct, eq=False, gc=False):
    """One write operation.

    Attributes:
        last: the completion, or the invocation if there is none.
        changes: the changes that must have events if the write took effect. This omits the delete
            of a key that may not have existed.
        reported: the revision in the acknowledgement.
        revision: the revision that the acknowledgement or the first event reported.
        event: the first delivered event of this write.
    """

    invoke: Op
    last: Op
    changes: list[Change]
    reported: int | None = None
    revision: int | None = None
    event: Event | None = None

    @property
    def applied_by(self) -> float:
        """The index of the first history event that shows that the write had taken effect."""
        acknowledged = self.last.index if self.last.type == "ok" else math.inf
        return min(acknowledged, self.event.op.index) if self.event else acknowledged

    def step(self) -> Step:
        """Describe the write and its outcome."""
        keys_of: dict[Any, list[str]] = {}
        for key, value in changes_of(self.invoke):
            keys_of.setdefault(value, []).append(f"key {show(key)}")
        actions = " and ".join(
            ("deleted " if value is None else f"wrote {show(value)} to ") + " and ".join(keys)
            for value, keys in keys_of.items()
        )
        error = f" ({self.last.error})" if self.last.error else ""
        outcome = {"ok": "was acknowledged", "fail": f"failed{error}"}.get(
            self.last.type, "had an unknown outcome"
        )
        at = "" if self.reported is None else f" at revision {self.reported}"
        stated = ACKNOWLEDGED if self.last.type == "ok" else None
        return client_step(self.last, f"{actions}, and the write {outcome}{at}", stated)


class Event(msgspec.Struct, frozen=True, gc=False):
    """One delivered event.

    Attributes:
        op: the completion that contains the event.
        previous: a tuple of the key's previous value, or an empty tuple if it was not reported.
    """

    op: Op
    revision: int
    change: Change
    previous: tuple[Any, ...]

    def step(self, note: str = "") -> Step:
        """Describe the delivery of the event."""
        received = f"{describe(self.change)} at revision {self.revision}"
        return client_step(self.op, f"received {received}{note}")


class Batch(msgspec.Struct, frozen=True, gc=False):
    """One response of a watch.

    Attributes:
        resumed: the operation that last resumed the watch from a token.
        stream: the number of times that the watch had been resumed from a token.
    """

    op: Op
    events: list[Event]
    progress: int | None
    resumed: Op | None
    stream: int

    def progress_step(self) -> Step:
        """Describe the progress notification."""
        claim = f"a progress notification for revision {self.progress}"
        return client_step(self.op, f"received {claim}")


class Watch(msgspec.Struct, eq=False):
    """One watch, including its continuations from resume tokens.

    Attributes:
        op: the completion that contains its first response.
        start: the revision at which it began, or None if it began at the current one.
        follows_gap: whether it is the first watch of its process, or the first after a compaction.
    """

    op: Op
    start: int | None
    follows_gap: bool
    batches: list[Batch] = []
    resumed: Op | None = None
    stream: int = 0

    def step(self) -> Step:
        """Describe the start of the watch."""
        at = "the current revision" if self.start is None else f"revision {self.start}"
        verb = "resumed its watch" if self.op.f == "resume" else "began to watch"
        return client_step(self.op, f"{verb} at {at}")

    def events(self) -> Iterator[Event]:
        for batch in self.batches:
            yield from batch.events


class Feed:
    """The writes and watches of a history.

    Attributes:
        write_of: the write that made each change.
        behind: the final operations of the watches that did not catch up.

    Raises:
        BadOperation: an operation is malformed, or two writes make the same change.
    """

    def __init__(self, history: History) -> None:
        self.writes: list[Write] = []
        self.write_of: dict[Change, Write] = {}
        self.watches: list[Watch] = []
        self.behind: list[Op] = []
        self.compactions = 0
        self._current: dict[int, Watch] = {}
        self._stored_at: dict[Any, int] = {}
        for invoke, end in history.invocations():
            last = end or invoke
            try:
                if invoke.f in WRITE_FUNCTIONS:
                    self._add_write(invoke, last)
                elif invoke.f not in WATCH_FUNCTIONS:
                    functions = (*WRITE_FUNCTIONS, *WATCH_FUNCTIONS)
                    raise unknown_function(invoke, "a change feed", functions)
                elif last.type == "ok":
                    for entry in msgspec.convert(last.value, list[_Entry]):
                        self._add_entry(last, entry)
                elif (last.error or "").partition(":")[0] == "compacted":
                    self._add_entry(last, _Entry(compacted=True))
            except msgspec.ValidationError as error:
                problem = f"malformed {last.f} operation {excerpt(last.value)}: {error}"
                raise BadOperation(last, problem) from None

    def _add_write(self, invoke: Op, last: Op) -> None:
        write = Write(invoke, last, [])
        changes = changes_of(invoke)
        if invoke.f == "write" and invoke.value is None:
            raise BadOperation(invoke, "a write needs a value; use delete to remove a key")
        if not changes or len(dict(changes)) < len(changes):
            problem = "a write-many must list at least one key, and each key once"
            raise BadOperation(invoke, problem)
        for change in changes:
            if self.write_of.setdefault(change, write) is not write:
                problem = f"{describe(change)} occurs twice, so its events are ambiguous"
                raise BadOperation(invoke, problem)
            key, value = change
            stored_at = self._stored_at.get(key, math.inf)
            if value is not None or stored_at < invoke.index:
                write.changes.append(change)
            if value is not None and last.type == "ok" and last.index < stored_at:
                self._stored_at[key] = last.index
        revision = (last.ext or {}).get("revision")
        if last.type == "ok" and write.changes and revision is not None:
            if type(revision) is not int:
                raise BadOperation(last, f"the revision {excerpt(revision)} is not an integer")
            write.reported = write.revision = revision
        self.writes.append(write)

    def _add_entry(self, op: Op, entry: _Entry) -> None:
        watch = self._current.get(op.process)
        if entry.behind is not None:
            self.behind.append(op)
        elif entry.compacted:
            self.compactions += 1
            self._current.pop(op.process, None)
        elif entry.start is not None and entry.start.token is None:
            self._current[op.process] = Watch(op, entry.start.revision, watch is None)
            self.watches.append(self._current[op.process])
        elif watch is None:
            raise BadOperation(op, f"process {op.process} continues a watch that is not open")
        elif entry.start is not None:
            watch.resumed, watch.stream = op, watch.stream + 1
        else:
            events = [
                Event(
                    op,
                    event.revision,
                    (freeze(event.key), freeze(event.value)),
                    () if event.previous is msgspec.UNSET else (freeze(event.previous),),
                )
                for event in entry.events
            ]
            watch.batches.append(Batch(op, events, entry.progress, watch.resumed, watch.stream))


class _Start(msgspec.Struct, forbid_unknown_fields=True):
    revision: int | None = None
    token: str | None = None

    def __post_init__(self) -> None:
        if self.revision is not None and self.token is not None:
            raise ValueError("a start may have a revision or a token, but not both")


class _Event(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    revision: int
    key: Any
    value: Any
    previous: Any = msgspec.UNSET


class _Entry(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    start: _Start | None = None
    events: list[_Event] = []
    progress: int | None = None
    compacted: bool = False
    behind: int | None = None

    def __post_init__(self) -> None:
        is_batch = bool(self.events) or self.progress is not None
        if is_batch + (self.start is not None) + self.compacted + (self.behind is not None) > 1:
            raise ValueError("start, compacted, behind and a batch must be separate entries")


def changes_of(invoke: Op) -> list[Change]:
    """Return the changes that a write requests."""
    if invoke.f == "write-many":
        pairs = msgspec.convert(invoke.value, list[tuple[Any, Any]])
        return [(freeze(key), freeze(value)) for key, value in pairs]
    return [(freeze(invoke.key), None if invoke.f == "delete" else freeze(invoke.value))]


def describe(change: Change) -> str:
    """Name a change.

    >>> describe((3, 17)), describe((3, None))
    ('the write of 17 to key 3', 'the delete of key 3')
    """
    key, value = change
    action = "delete of" if value is None else f"write of {show(value)} to"
    return f"the {action} key {show(key)}"


def name_of(op: Op) -> str:
    return f"process {op.process}" + (f" (via {op.node})" if op.node else "")


def client_step(op: Op, action: str, stated_outcome: WriteOutcome | None = None) -> Step:
    """Return a line of evidence about what a process did, which always names its node."""
    return Step(
        op.index,
        op.time_ns,
        f"{name_of(op)} {action}",
        has_via=bool(op.node),
        stated_outcome=stated_outcome,
    )
