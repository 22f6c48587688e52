"""Decides whether a lost reply or a late request ever reached a write.

The proxy does not understand its traffic, so it may have struck only a search for the leader, or a
redirect. A fault is known to have reached a write if that write's value was later read.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Any, Final

from splitbrain.checkers.bands import Band
from splitbrain.checkers.first_write import is_write
from splitbrain.checkers.result_text import counted
from splitbrain.checkers.statement import Note
from splitbrain.checkers.verdict import VALID
from splitbrain.history.excerpt import overview_of
from splitbrain.history.history import History
from splitbrain.history.op import Op

STRUCK_WRITES: Final = "struck_writes"
"""The parameter of a fault's stop that lists the invocations of the writes that it struck."""

PROXY_BYPASSED: Final = "the clients did not send their operations through the proxy"
"""The proof of a client fault that had no effect.  Stored histories contain this exact text."""

BYPASS_ADVICE: Final = (
    "make the client connect over TCP to the address that splitbrain passes to it; if it looks up "
    "the leader, it must still use that address whenever its own node is the leader"
)


def unreached_write_notes(history: History, bands: Sequence[Band]) -> tuple[Note, ...]:
    """Return a note if the run had such faults, but none is known to have reached a write."""
    parameters = [band.stop_value.get("parameters") or {} for band in bands]
    lists = [each[STRUCK_WRITES] for each in parameters if STRUCK_WRITES in each]
    struck = {index for indexes in lists for index in indexes}
    if struck and any(op.f == "acquire" and op.index in struck for op in history):
        text = "whether an interrupted acquire took effect, if the client reported it as failed"
        return (Note(label="skipped", lines=(text,), verdicts=(VALID,)),)
    if not lists or (struck and _may_have_taken_effect(history, struck)):
        return ()
    text = "no client fault reached a write"
    if struck:
        text = (
            "no client fault is known to have reached a write, because no read returned the value "
            f"of the {counted(len(struck), 'write')} that they interrupted"
        )
    return (
        Note(
            label="skipped", lines=(text, f"run longer, or {BYPASS_ADVICE}"), verdicts=(VALID,)
        ),
    )


def _may_have_taken_effect(history: History, struck: set[int]) -> bool:
    """Whether a struck write was read, or the history cannot show that of any write."""
    if overview_of(history):
        return True
    read = {value for op in history if op.type == "ok" for value in _values(op, is_read=True)}
    is_traceable = False
    for op, completion in history.invocations():
        was_read = not read.isdisjoint(_values(op, is_read=False))
        if was_read and op.index in struck:
            return True
        is_traceable |= was_read and completion is not None and completion.type == "ok"
    return not is_traceable


def _values(op: Op, *, is_read: bool) -> Iterator[Hashable]:
    """Yield the values that an operation read or wrote, with their keys if it has several."""
    if op.f == "txn" and isinstance(op.value, list | tuple):
        for step in op.value:
            if (
                isinstance(step, list | tuple)
                and len(step) == 3
                and (step[0] == "r") == is_read
            ):
                yield from ((str(step[1]), value) for value in _scalars(step[2]))
    elif is_write(op) != is_read:
        value = (
            op.value[-1:] if op.f == "cas" and isinstance(op.value, list | tuple) else op.value
        )
        yield from _scalars(value)


def _scalars(value: Any) -> Iterable[Hashable]:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple | set | frozenset):
        return [scalar for item in value for scalar in _scalars(item)]
    return () if value is None else (value,)
